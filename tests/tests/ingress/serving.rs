//! HTTP requests reach services through the nodes' ingress.

mod renewal;

use std::{fs, net::SocketAddr, os::unix::fs::MetadataExt as _, path::Path, process::Command, time::Duration};

use rustix::process::Signal;
use warren_tests::{
    Cli as _, ExternalHost, Output, Process, Requests, Server, Target, World,
    cluster::{self, Manager},
    free_port, run, start_second_agent, until, until_within, wait_both_ready,
};

/// Fetches a URL with curl; the host names resolve to this node.
pub(crate) fn curl(arguments: &[&str]) -> Output {
    let names = ["a.example:80", "a.example:443", "b.example:80", "b.example:443"].map(|it| format!("{it}:127.0.0.1"));
    let names: Vec<_> = names.iter().flat_map(|name| ["--resolve", name.as_str()]).collect();
    run("curl", &[&["--silent", "--max-time", "5"][..], &names, arguments].concat())
}

pub(crate) fn page(world: &World, name: &str) {
    let script = format!(
        "mkdir -p /tmp/sub; echo {name} | tee /tmp/index.html > /tmp/sub/index.html; exec httpd -f -p 80 -h /tmp"
    );
    world.create(name, 1, &["--publish", "name=http,target=80"], &script);
}

#[test]
fn a_node_can_opt_out_of_serving_ingresses() {
    let mut world = World::with_warren("no-ingress");
    page(&world, "one");
    let _ = world.warren(&["ingress", "create", "site", "--service", "one", "--port", "80"]).succeeded();
    let answers = || (curl(&["http://a.example/"]).stdout == "one\n").then_some(());
    until("it answers", answers);

    let _ = world.agent.take().expect("it runs").terminate();
    world.start_agent(&["--no-ingress"]);
    until("the earlier process has ended", || world.ingress_processes().is_empty().then_some(()));
    // An update waits until all nodes have confirmed the new endpoints, so a node with `--no-ingress` must confirm them
    // too.
    let _ = world.warren(&["service", "restart", "one", "--wait"]).succeeded();
    assert_eq!(curl(&["http://a.example/"]).code, 7, "nobody listens");

    let _ = world.agent.take().expect("it runs").terminate();
    world.start_agent(&[]);
    until("it answers again", answers);
}

#[test]
fn ingresses_route_hosts_and_paths_to_services() {
    let world = World::with_warren("ingress");
    for name in ["one", "two"] {
        page(&world, name);
    }
    assert_eq!(curl(&["http://a.example/"]).code, 7, "without an ingress nobody listens");
    let refused = world.warren(&["ingress", "create", "site", "--service", "none", "--port", "80"]).failed(2);
    assert!(refused.contains("there is no service \"none\""), "{refused}");

    // A certificate for HTTPS, in one secret with its key.
    let made = rcgen::generate_simple_self_signed(vec!["a.example".to_owned()]).expect("a certificate");
    let (pem, certificate) = (world.path("site.pem"), world.path("ca.pem"));
    fs::write(&certificate, made.cert.pem()).expect("writable");
    fs::write(&pem, made.cert.pem() + &made.signing_key.serialize_pem()).expect("writable");
    let _ = world.warren(&["secret", "create", "site", &pem.display().to_string()]).succeeded();
    let text = "apiVersion: warren.io/v1\nkind: Ingress\nmetadata: {name: site}\nspec:\n  rules:\n  - host: a.example\n    paths:\n    \
                - {path: /, serviceName: one, servicePort: 80}\n    - {path: /sub, serviceName: two, servicePort: 80}\n  \
                tls: {secretName: site}\n";
    // A secret without a usable certificate is rejected when the ingress is created.
    let junk = world.path("junk.pem");
    fs::write(&junk, made.cert.pem()).expect("writable");
    let _ = world.warren(&["secret", "create", "junk", &junk.display().to_string()]).succeeded();
    let with_tls = |host: &str, secret: &str| {
        let create = ["ingress", "create", "x", "--host", host, "--service", "one", "--port", "80"];
        world.warren(&[&create[..], &["--tls-secret", secret]].concat()).failed(2)
    };
    assert!(with_tls("a.example", "junk").contains("it contains no private key"));
    assert!(with_tls("b.example", "site").contains("its certificate is not for b.example"));
    let apply = |text: &str| world.apply(text, &[]).succeeded();
    assert_eq!(apply(text), "ingress site created\n");
    assert_eq!(apply(text), "ingress site unchanged\n");
    let of_b = ["ingress", "create", "other", "--host", "b.example", "--service", "two", "--port", "80"];
    let _ = world.warren(&of_b).succeeded();
    let again = of_b.map(|word| if word == "other" { "again" } else { word });
    assert!(world.warren(&again).failed(2).contains("is already used by ingress \"other\""));
    let broken = world.warren(&["secret", "update", "site", &junk.display().to_string()]).failed(2);
    assert!(broken.contains("used for the certificate of ingress site"), "{broken}");
    let https = |path: &str| {
        curl(&["--cacert", &certificate.display().to_string(), &format!("https://a.example{path}")]).stdout
    };
    until("it answers", || (https("/") == "one\n").then_some(()));
    assert_eq!((https("/sub/"), https("/subway")), ("two\n".to_owned(), https("/none")));
    assert_eq!(curl(&["http://b.example/"]).stdout, "two\n");
    for service in ["one", "two"] {
        let update = ["ingress", "update", "other", "--service", service];
        assert_eq!(world.warren(&update).succeeded(), "other updated\n");
        let page = format!("{service}\n");
        until("the other service answers", || (curl(&["http://b.example/"]).stdout == page).then_some(()));
    }
    let shown =
        curl(&["--output", "/dev/null", "--write-out", "%{http_code} %{redirect_url}", "http://a.example/x?y=z"]);
    assert_eq!(shown.stdout, "308 https://a.example/x?y=z");
    let version =
        ["--cacert", &certificate.display().to_string(), "--write-out", " %{http_version}", "https://a.example/"];
    assert_eq!(curl(&version).stdout, "one\n 2");
    assert!(curl(&["--write-out", "%{http_code}", "http://127.0.0.1/"]).stdout.ends_with("404"));
    let listed = world.warren(&["ingress", "ls"]).succeeded();
    assert!(
        listed.contains("a.example/ -> one:80, a.example/sub -> two:80") && listed.contains("b.example/"),
        "{listed}"
    );
    let metrics = until("requests are counted", || {
        let metrics = world.agent_metrics();
        let of_host = ["host=\"a.example\"", "backend=\"one\""];
        (metrics.sum("warren_ingress_requests_total", &of_host) >= 2.0).then_some(metrics)
    });
    assert!(metrics.sum("warren_ingress_responses_total", &["code=\"404\""]) >= 1.0);

    // The process has no privileges and writes no core dump, and the key is in no log or other file in plain text.
    let [process] = world.ingress_processes()[..] else { panic!("there is one process") };
    let status = fs::read_to_string(format!("/proc/{process}/status")).expect("it runs");
    for line in ["Uid:\t65533\t65533\t65533\t65533", "CapEff:\t0000000000000000", "NoNewPrivs:\t1"] {
        assert!(status.contains(line), "no {line:?} in {status}");
    }
    let key = made.signing_key.serialize_pem().lines().nth(1).expect("a line").to_owned();
    let found = run("grep", &["-rlF", "--devices=skip", &key, &world.directory.path().display().to_string()]);
    assert_eq!(found.stdout.trim_end(), pem.display().to_string());
    // The files of a process that is not dumpable belong to root.
    assert_eq!(fs::metadata(format!("/proc/{process}/status")).expect("it runs").uid(), 0);
    let in_use = world.warren(&["secret", "rm", "site"]).failed(1);
    assert!(in_use.contains("ingress site"), "{in_use}");

    // The output of `inspect` can be applied. A missing service is reported as a problem.
    let printed = world.warren(&["ingress", "inspect", "site", "--format", "yaml"]).succeeded();
    assert_eq!(apply(&printed), "ingress site unchanged\n", "{printed}");
    assert!(world.warren(&["cluster", "health"]).stdout.contains("2 of 2 have no problems"));
    let _ = world.warren(&["service", "rm", "two", "--wait"]).succeeded();
    let health = world.warren(&["cluster", "health"]).failed(1);
    let health = format!("{health}{}", world.warren(&["cluster", "health"]).stdout);
    assert!(health.contains("ingress other: service two does not exist"), "{health}");

    let _ = world.warren(&["ingress", "rm", "other"]).succeeded();
    until("its rule is gone", || {
        curl(&["--write-out", "%{http_code}", "http://b.example/"]).stdout.ends_with("404").then_some(())
    });
    let directory = world.directory.path().to_owned();
    drop(world);
    until("the process ends with its node", || (!Path::new(&format!("/proc/{process}")).exists()).then_some(()));
    assert!(!directory.exists());
}

#[test]
fn an_ingress_restricts_rewrites_and_redirects_requests() {
    let mut world = World::with_containerd("ingress-policy");
    world.start_manager();
    world.start_agent(&["--ingress-trusted-proxies", "127.0.0.1", "--ingress-access-log"]);
    world.wait_ready();
    page(&world, "one");
    let users = world.path("users");
    // The password is "secret".
    fs::write(&users, "eve:$2y$05$XBSv7pnrOTVj4dwMbsVDBu9795WAMkV0kDUZD93FVsIUzuDHolTCO\n").expect("writable");
    let _ = world.warren(&["secret", "create", "users", &users.display().to_string()]).succeeded();
    let text = "apiVersion: warren.io/v1\nkind: Ingress\nmetadata: {name: site}\nspec:\n  rules:\n  - host: a.example\n    paths:\n    \
                - {path: /deep, serviceName: one, servicePort: 80, replacePath: /sub}\n    \
                - {path: /old, replacePath: /, redirect: {host: b.example, status: 301}}\n  \
                allowedClients: [198.51.100.0/24]\n  basicAuthSecret: users\n  responseHeaders: {set: {X-Frame-Options: DENY}}\n";
    let _ = world.apply(text, &[]).succeeded();
    let client = ["--header", "X-Forwarded-For: 198.51.100.7"];
    let status = ["--output", "/dev/null", "--write-out", "%{http_code} %{redirect_url}"];
    let ask = |arguments: &[&str]| curl(arguments).stdout;
    until("it answers", || {
        (ask(&["--user", "eve:secret", client[0], client[1], "http://a.example/deep/"]) == "one\n").then_some(())
    });
    let with =
        |arguments: &[&str], path: &str| ask(&[&status[..], arguments, &[&format!("http://a.example{path}")]].concat());
    assert_eq!(with(&["--user", "eve:secret"], "/deep/"), "403 ");
    assert_eq!(with(&client, "/deep/"), "401 ");
    assert_eq!(with(&[client[0], client[1], "--user", "eve:wrong"], "/deep/"), "401 ");
    assert_eq!(with(&[client[0], client[1], "--user", "eve:secret"], "/old/x"), "301 http://b.example/x");
    let forwarded = ["--header", "Forwarded: for=198.51.100.7", "--user", "eve:secret"];
    assert_eq!(with(&forwarded, "/old/y"), "301 http://b.example/y");
    let head = ask(&["--head", "--user", "eve:secret", client[0], client[1], "http://a.example/deep/"]);
    assert!(head.to_lowercase().contains("x-frame-options: deny"), "{head}");
    let log = world.agent.as_ref().expect("it runs").log();
    let line = log.lines().find(|line| line.contains("GET /old/x HTTP/1.1")).expect("it is logged");
    assert!(line.contains("client=198.51.100.7") && line.contains("status=301"), "{line}");
}

#[test]
fn no_request_through_the_ingress_is_lost() {
    let mut world = World::with_warren("ingress-load");
    let mut server = Server { delay_ms: 500, ..Server::new(2) };
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
    let create = ["ingress", "create", "all", "--service", "api", "--port", "8000"];
    let _ = world.warren(&create).succeeded();
    let target = Target::Address(SocketAddr::from(([127, 0, 0, 1], 80)));
    until("it answers", || (curl(&["http://127.0.0.1/"]).stdout == "version=1\n").then_some(()));
    let [new, kept] = [false, true].map(|keep| Requests::start(&target, keep, 2, Duration::from_millis(2)));
    let process = world.ingress_processes();

    // An update, scaling down, and a restart of the agent.
    server.version = 2;
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
    let _ = world.warren(&["service", "scale", "api", "1", "--wait"]).succeeded();
    world.agent.take().expect("it runs").kill();
    let before = kept.answered();
    until("it goes on without an agent", || (kept.answered() > before + 500).then_some(()));
    world.start_agent(&[]);
    world.wait_ready();
    server.version = 3;
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
    until_within(Duration::from_secs(60), "the new version answers", || {
        (kept.last_answer() == "version=3").then_some(())
    });
    assert_eq!(world.ingress_processes(), process, "it is the same process");
    for requests in [new, kept] {
        let outcome = requests.stop();
        assert!(outcome.failed.is_empty() && outcome.requests > 1000, "{outcome:?}");
    }
}

#[test]
fn a_node_reports_why_its_ingress_fails() {
    let world = World::with_warren("ingress-taken");
    page(&world, "web");
    let taken = std::net::TcpListener::bind("0.0.0.0:80").expect("the port is free");
    let _ = world.warren(&["ingress", "create", "all", "--service", "web", "--port", "80"]).succeeded();
    let said = |what: &str| {
        until(what, || {
            let health = world.warren(&["cluster", "health"]).stdout;
            (health.contains("ingress_failed") && health.contains(what)).then_some(())
        });
    };
    said("cannot listen on [::]:80");
    drop(taken);
    until("it works", || (curl(&["http://127.0.0.1/"]).stdout == "web\n").then_some(()));
    until("the condition is gone", || {
        (!world.warren(&["cluster", "health"]).stdout.contains("ingress_failed")).then_some(())
    });

    // Ports of TCP ingresses.
    let create = |name: &str, port: &str| {
        world.warren(&["ingress", "create", name, "--tcp-port", port, "--service", "web", "--port", "80"])
    };
    let refused = create("raw", &world.api_port.to_string()).failed(2);
    assert!(refused.contains("is used by Warren itself"), "{refused}");
    // The manager is not told of listeners on loopback addresses, so it accepts an ingress on this port. This listener
    // sets `SO_REUSEPORT`, which would let other sockets of root share its port; the ingress must not do so.
    let taken = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
    rustix::net::sockopt::set_socket_reuseport(&taken, true).expect("set");
    taken
        .bind(&std::net::SocketAddr::from(([127, 0, 0, 1], 25)).into())
        .and_then(|()| taken.listen(1))
        .expect("it is free");
    let _ = create("raw", "25").succeeded();
    until("the ingress has a problem", || {
        world.warren(&["ingress", "ls"]).stdout.contains("node node-1: cannot listen on [::]:25").then_some(())
    });
    drop(taken);
    until("it is forwarded", || (curl(&["http://127.0.0.1:25/"]).stdout == "web\n").then_some(()));
    let refused = create("second", "25").failed(2);
    assert!(refused.contains("--tcp-port: 25/tcp is already used by ingress \"raw\""), "{refused}");
    let refused = world.warren(&["service", "create", "mail", "--image", "x", "--publish", "25:25"]).failed(2);
    assert!(refused.contains("25/tcp is already used by ingress"), "{refused}");
    assert!(world.warren(&["ingress", "test", "localhost:25"]).succeeded().contains("25/tcp"));
    // The port can be used again at once.
    let _ = world.warren(&["ingress", "rm", "raw"]).succeeded();
    let _ = create("raw", "25").succeeded();
    let _ = world.warren(&["ingress", "rm", "raw"]).succeeded();
    until("the port is free", || std::net::TcpListener::bind("0.0.0.0:25").ok());
}

/// An ACME server that resolves all hosts to this machine.
pub(crate) struct Acme {
    pub(crate) api: u16,
    management: u16,
    /// Ports of the DNS server, and of the API that changes its records.
    dns: u16,
    names: u16,
    certificate: rcgen::CertifiedKey<rcgen::KeyPair>,
    authority: String,
    /// Share of the validated hosts that a later order need not validate again, in percent.
    reused: u8,
}

impl Acme {
    pub(crate) fn new(world: &World) -> Self {
        let certificate = rcgen::generate_simple_self_signed(["localhost", "acme.example"].map(str::to_owned))
            .expect("a certificate");
        let authority = world.path("acme.pem").display().to_string();
        fs::write(&authority, certificate.cert.pem()).expect("writable");
        let [api, management, dns, names] = std::array::from_fn(|_| free_port());
        Self { api, management, dns, names, certificate, authority, reused: 50 }
    }

    /// Builds the command of a manager that reaches the ACME server at `port`.
    pub(crate) fn manager_command(&self, world: &World, port: u16) -> Command {
        let mut manager = world.manager_command();
        manager.args(self.manager_arguments(port));
        manager
    }

    pub(crate) fn manager_arguments(&self, port: u16) -> [String; 2] {
        [format!("--acme-directory=https://localhost:{port}/dir"), format!("--acme-ca={}", self.authority)]
    }

    /// Starts the server and its DNS server, and waits until it answers. Also returns the file with the certificate of
    /// its CA.
    pub(crate) fn start(&self, world: &World, more_settings: serde_json::Value) -> ([Process; 2], String) {
        let mut names = Command::new("pebble-challtestsrv");
        names.args(["-http01", "", "-https01", "", "-tlsalpn01", "", "-defaultIPv4", "127.0.0.1", "-defaultIPv6", ""]);
        let (dns, management) = (format!("127.0.0.1:{}", self.dns), format!("127.0.0.1:{}", self.names));
        names.args(["-dns01", &dns, "-management", &management]);
        let (key, config) = (world.path("acme.key"), world.path("acme.json"));
        fs::write(&key, self.certificate.signing_key.serialize_pem()).expect("writable");
        let mut settings = serde_json::json!({
            "listenAddress": format!("127.0.0.1:{}", self.api),
            "managementListenAddress": format!("127.0.0.1:{}", self.management),
            "certificate": self.authority, "privateKey": key, "httpPort": 80, "tlsPort": 443,
        });
        if let (Some(settings), serde_json::Value::Object(more)) = (settings.as_object_mut(), more_settings) {
            settings.extend(more);
        }
        fs::write(&config, serde_json::json!({"pebble": settings}).to_string()).expect("writable");
        let mut server = Command::new("pebble");
        server.env("PEBBLE_VA_NOSLEEP", "1").arg("-config").arg(&config);
        server.env("PEBBLE_AUTHZREUSE", self.reused.to_string()).args(["-dnsserver", &dns]);
        let servers = [("names", names), ("acme", server)]
            .map(|(name, mut command)| Process::start(name, &mut command, world.directory.path()));
        let roots = world.path("roots.pem").display().to_string();
        let root = format!("https://localhost:{}/roots/0", self.management);
        until("the server answers", || {
            (curl(&["--cacert", &self.authority, "--output", &roots, &root]).code == 0).then_some(())
        });
        (servers, roots)
    }
}

/// The manifest of an ingress whose certificate is requested.
const ISSUED: &str = "apiVersion: warren.io/v1\nkind: Ingress\nmetadata: {name: site}\nspec:\n  rules:\n  - host: a.example\n    paths:\n    \
                      - {path: /, serviceName: one, servicePort: 80}\n  tls: {autoIssue: true, email: admin@a.example}\n";

/// Creates an ingress whose certificate is requested.
fn create_issued(world: &World) {
    let create =
        ["ingress", "create", "site", "--host", "a.example", "--service", "one", "--port", "80", "--auto-issue"];
    let _ = world.warren(&create).succeeded();
}

#[test]
fn an_acme_server_issues_certificates() {
    let mut world = World::with_containerd("ingress-acme");
    let acme = Acme::new(&world);
    world.start_manager_as(acme.manager_command(&world, acme.api));
    world.start_agent(&[]);
    world.wait_ready();
    page(&world, "one");

    // The ACME server is not running yet, which `cluster health` reports. The manifest applied below adds an email
    // address to `tls`, which makes the manager retry immediately.
    create_issued(&world);
    let said = until_within(Duration::from_secs(60), "the problem is shown", || {
        let health = world.warren(&["cluster", "health"]);
        health.stdout.contains("ingress site: it has not obtained its certificate").then_some(health)
    });
    assert!(said.code == 1 && said.stdout.contains(&format!("https://localhost:{}/dir", acme.api)), "{said:?}");
    let inspect = || world.warren(&["ingress", "inspect", "site"]).succeeded();
    assert!(inspect().contains("not issued yet"), "{}", inspect());
    until("HTTP is redirected", || {
        curl(&["--write-out", "%{http_code}", "http://a.example/"]).stdout.ends_with("308").then_some(())
    });
    let (_servers, roots) = acme.start(&world, serde_json::json!({}));
    assert_eq!(world.apply(ISSUED, &[]).succeeded(), "ingress site updated\n");
    let https = ["--cacert", &roots, "https://a.example/"];
    until_within(Duration::from_secs(60), "the site has a certificate", || {
        (curl(&https).stdout == "one\n").then_some(())
    });
    assert!(inspect().contains("valid until 20"), "{}", inspect());
    let json = world.warren(&["ingress", "inspect", "site", "--format", "json"]).succeeded();
    let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    let expected = serde_json::json!([{
        "host": "a.example",
        "resolvesTo": [],
        "certificate": {"state": "valid", "notAfter": json["certificateNotAfter"]},
        "services": [{"name": "one", "exists": true, "ready": 1, "desired": 1}],
    }]);
    assert_eq!(json["hosts"], expected);
    let health = world.warren(&["cluster", "health"]).succeeded();
    assert!(health.contains("1 of 1 have no problems"), "{health}");
    let secrets = world.warren(&["secret", "ls"]).succeeded();
    assert!(secrets.contains("site-certificate") && secrets.contains("acme-account"), "{secrets}");
    let requests =
        |result: &str| world.manager_metrics().sum("warren_acme_operations_total", &[&format!("result=\"{result}\"")]);
    assert_eq!((requests("success"), requests("failure") >= 1.0), (1.0, true));
    // ACME servers limit how many certificates they issue for a host, so a second ingress for the same host reuses this
    // certificate.
    let create = ["ingress", "create", "sub", "--host", "a.example", "--path", "/sub", "--service", "one"];
    let _ = world.warren(&[&create[..], &["--port", "80", "--auto-issue"]].concat()).succeeded();
    until("the other ingress has the certificate too", || {
        world.warren(&["secret", "ls"]).succeeded().contains("sub-certificate").then_some(())
    });
    assert_eq!(requests("success"), 1.0);

    // A new host needs a new certificate. A secret that a user has created is never overwritten.
    let _ = world.apply(&ISSUED.replace("a.example\n    paths", "b.example\n    paths"), &[]).succeeded();
    until_within(Duration::from_secs(60), "the new host has one too", || (requests("success") >= 2.0).then_some(()));
    fs::write(world.path("password"), "secret").expect("writable");
    let _ = world.warren(&["secret", "create", "password", &world.path("password").display().to_string()]).succeeded();
    let _ = world.apply(&ISSUED.replace("autoIssue: true", "autoIssue: true, secretName: password"), &[]).succeeded();
    until_within(Duration::from_secs(60), "the secret is kept", || {
        world.warren(&["ingress", "inspect", "site"]).stdout.contains("secret password exists").then_some(())
    });
}

#[test]
fn a_certificate_is_issued_although_the_leader_dies_during_the_order() {
    let world = World::empty("ingress-leader");
    let other = ExternalHost::new(&world);
    let mut world = world.and_containerd();
    let acme = Acme::new(&world);
    let ([names, server], roots) = acme.start(&world, serde_json::json!({}));
    // The host name resolves to the second node, so the ACME server sends its challenge there. The test later checks
    // the certificate on both nodes.
    let record = format!(r#"{{"host": "a.example", "addresses": ["{}"]}}"#, ExternalHost::THERE);
    let _ = curl(&["--fail", "--data", &record, &format!("http://127.0.0.1:{}/add-a", acme.names)]).succeeded();
    let directory = format!("https://localhost:{}/dir", acme.api);
    let options = ["--acme-directory", &directory, "--acme-ca", &acme.authority];
    let mut managers =
        ["m1", "m2", "m3"].map(|name| Manager::at(&world, name, ExternalHost::HERE, None).with(&options));
    let token = cluster::found(&mut managers);
    world.join(&token, &managers[0].address());
    world.start_agent(&["--advertise-addr", ExternalHost::HERE]);
    let mut join = other.command(&World::binary("warren").get_program().to_string_lossy());
    join.args(["cluster", "join", "--token", &token, &managers[0].address(), "--data-dir"]).arg(world.path("second"));
    let _ = World::run(&mut join).succeeded();
    fs::rename(world.path("second/agent"), world.path("node-2")).expect("its data directory");
    let _second = start_second_agent(&world, &other, &[]);
    let first = cluster::leader(&managers);
    world.use_manager(managers[(first + 1) % 3].socket());
    wait_both_ready(&world);
    page(&world, "one");

    // Without its DNS server, the ACME server cannot finish the order.
    names.signal(Signal::STOP);
    create_issued(&world);
    until("the server has been asked to validate the host", || server.log().contains("Pulled a task").then_some(()));
    managers[first].kill();
    names.signal(Signal::CONT);
    for node in ["127.0.0.1", ExternalHost::THERE] {
        let https = ["--connect-to", &format!("::{node}:"), "--cacert", &roots, "https://a.example/"];
        until(&format!("{node} has the certificate"), || (curl(&https).stdout == "one\n").then_some(()));
    }
    let leader = &managers[cluster::leader(&managers)];
    let issued = world.metrics(leader.metrics_port()).sum("warren_acme_operations_total", &["result=\"success\""]);
    assert_eq!(issued, 1.0, "by the new leader");
}

#[test]
fn ingresses_share_a_certificate_from_an_acme_server() {
    let mut world = World::with_containerd("ingress-shared");
    let acme = Acme::new(&world);
    let (_servers, roots) = acme.start(&world, serde_json::json!({}));
    world.start_manager_as(acme.manager_command(&world, acme.api));
    world.start_agent(&[]);
    world.wait_ready();
    page(&world, "one");

    // It is issued without an ingress.
    let hosts = ["--host", "a.example", "--host", "b.example"];
    let _ = world.warren(&[&["certificate", "create", "shared"][..], &hosts].concat()).succeeded();
    until_within(Duration::from_secs(60), "it is issued", || {
        world.warren(&["certificate", "ls"]).succeeded().contains("Pebble").then_some(())
    });
    for (name, host) in [("first", "a.example"), ("second", "b.example")] {
        let create = ["ingress", "create", name, "--host", host, "--service", "one", "--port", "80"];
        let _ = world.warren(&[&create[..], &["--certificate", "shared"]].concat()).succeeded();
    }
    for url in ["https://a.example/", "https://b.example/"] {
        until("the host has the certificate", || (curl(&["--cacert", &roots, url]).stdout == "one\n").then_some(()));
    }
    let create = ["ingress", "create", "third", "--host", "c.example", "--service", "one", "--port", "80"];
    let refused = world.warren(&[&create[..], &["--certificate", "shared"]].concat()).failed(2);
    assert!(refused.contains("certificate \"shared\" is not for c.example"), "{refused}");
    let listed = world.warren(&["certificate", "ls"]).succeeded();
    assert!(["a.example, b.example", "(automatic)", "first, second"].iter().all(|it| listed.contains(it)), "{listed}");
    let shown = world.warren(&["certificate", "inspect", "shared", "--format", "json"]).succeeded();
    assert!(shown.contains("notAfter") && !shown.contains("privateKey"), "{shown}");
    let metrics = world.manager_metrics();
    assert!(metrics.sum("warren_certificate_expiry_timestamp_seconds", &["name=\"shared\""]) > 1e9);
    assert!(metrics.sum("warren_acme_operations_total", &[]) <= 1.0, "there is one certificate");
    let health = world.warren(&["cluster", "health"]).succeeded();
    assert!(health.contains("certificates") && health.contains("1 of 1 have no problems"), "{health}");

    let used = world.warren(&["certificate", "rm", "shared"]).failed(1);
    assert!(used.contains("is in use by ingress first, ingress second"), "{used}");
    let _ = world.warren(&["ingress", "rm", "first", "second"]).succeeded();
    let _ = world.warren(&["certificate", "rm", "shared"]).succeeded();
    assert!(!world.warren(&["secret", "ls"]).succeeded().contains("shared"));
}

#[test]
fn an_acme_server_can_validate_hosts_without_port_80() {
    let mut world = World::with_containerd("ingress-alpn");
    let acme = Acme::new(&world);
    // The ACME server would send HTTP challenges to an unused port, so only validation by TLS can succeed.
    let (_servers, roots) = acme.start(&world, serde_json::json!({"httpPort": free_port()}));
    let mut manager = acme.manager_command(&world, acme.api);
    manager.args(["--acme-challenge", "tls-alpn-01"]);
    world.start_manager_as(manager);
    world.start_agent(&[]);
    world.wait_ready();
    page(&world, "one");
    create_issued(&world);
    until_within(Duration::from_secs(60), "the site has a certificate", || {
        (curl(&["--cacert", &roots, "https://a.example/"]).stdout == "one\n").then_some(())
    });
    assert_eq!(world.manager_metrics().sum("warren_acme_operations_total", &["result=\"failure\""]), 0.0);
}

#[test]
fn certificates_of_wildcard_hosts_are_issued_with_dns_records() {
    const USER: &str = "warren:secret";
    let mut world = World::with_containerd("ingress-dns");
    let acme = Acme::new(&world);
    let (_servers, roots) = acme.start(&world, serde_json::json!({}));
    let port = free_port().to_string();
    let mut hook = Command::new("python3");
    hook.args(["-c", include_str!("dns_hook.py"), &port, &acme.names.to_string(), USER]);
    let hook = Process::start("hook", &mut hook, world.directory.path());
    let url = format!("http://127.0.0.1:{port}");
    until("the hook answers", || (curl(&[&url]).code == 0).then_some(()));
    let credentials = world.path("credentials").display().to_string();
    fs::write(&credentials, format!("{USER}\n")).expect("writable");
    let mut manager = acme.manager_command(&world, acme.api);
    manager.args(["--acme-challenge", "dns-01", "--acme-dns-hook", &url, "--acme-dns-hook-credentials", &credentials]);
    manager.args(["--acme-dns-resolver", &format!("127.0.0.1:{}", acme.dns)]);
    world.start_manager_as(manager);
    world.start_agent(&[]);
    world.wait_ready();
    page(&world, "one");

    // The DNS-01 challenges of both hosts use TXT records with the same name, `_acme-challenge.b.example`.
    let hosts = ["--host", "*.b.example", "--host", "b.example"];
    let _ = world.warren(&[&["certificate", "create", "shared"][..], &hosts].concat()).succeeded();
    let create = ["ingress", "create", "site", "--host", "*.b.example", "--service", "one", "--port", "80"];
    let _ = world.warren(&[&create[..], &["--tls-secret", "shared"]].concat()).succeeded();
    let https = ["--resolve", "www.b.example:443:127.0.0.1", "--cacert", &roots, "https://www.b.example/"];
    until_within(Duration::from_secs(60), "the site has a certificate", || {
        (curl(&https).stdout == "one\n").then_some(())
    });
    until("the records are removed", || {
        (hook.log().matches("/cleanup _acme-challenge.b.example.").count() == 2).then_some(())
    });
    assert_eq!(hook.log().matches("/present _acme-challenge.b.example.").count(), 2, "{}", hook.log());
}

#[test]
fn an_acme_server_may_require_an_external_account() {
    const KEY: &str = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W";
    let mut world = World::with_containerd("ingress-eab");
    let acme = Acme::new(&world);
    let settings =
        serde_json::json!({"externalAccountBindingRequired": true, "externalAccountMACKeys": {"customer": KEY}});
    let (_servers, roots) = acme.start(&world, settings);
    world.start_manager_as(acme.manager_command(&world, acme.api));
    world.start_agent(&[]);
    world.wait_ready();
    page(&world, "one");
    // No ACME account is created while a user's secret has the name under which it would be stored: the key of the
    // external account can often be used only once.
    let own = world.path("own").display().to_string();
    fs::write(&own, "secret").expect("writable");
    let _ = world.warren(&["secret", "create", "acme-account", &own]).succeeded();
    create_issued(&world);
    until_within(Duration::from_secs(60), "the name is taken", || {
        world.warren(&["cluster", "health"]).stdout.contains("secret acme-account exists").then_some(())
    });
    let _ = world.warren(&["ingress", "rm", "site"]).succeeded();
    let _ = world.warren(&["secret", "rm", "acme-account"]).succeeded();
    create_issued(&world);
    until_within(Duration::from_secs(60), "the missing option is named", || {
        let health = world.warren(&["cluster", "health"]).stdout;
        health.contains("requires an external account: set --acme-eab-key-id and --acme-eab-key-file").then_some(())
    });

    let _ = world.manager.take().expect("it runs").terminate();
    let key = world.path("eab.key").display().to_string();
    fs::write(&key, format!("{KEY}\n")).expect("writable");
    let mut manager = acme.manager_command(&world, acme.api);
    manager.args(["--acme-eab-key-id", "customer", "--acme-eab-key-file", &key]);
    world.start_manager_as(manager);
    world.wait_ready();
    let _ = world.apply(ISSUED, &[]).succeeded();
    until_within(Duration::from_secs(60), "the site has a certificate", || {
        (curl(&["--cacert", &roots, "https://a.example/"]).stdout == "one\n").then_some(())
    });
    assert!(!world.manager.as_ref().expect("it runs").log().contains(KEY));
}

#[test]
fn an_acme_server_decides_when_certificates_are_renewed() {
    let mut world = World::with_containerd("ingress-ari");
    let acme = Acme::new(&world);
    let (_servers, roots) = acme.start(&world, serde_json::json!({}));
    let port = free_port();
    let mut front = Command::new("python3");
    front.args(["-c", include_str!("acme.py"), &port.to_string(), &acme.api.to_string(), &acme.authority]);
    let front = Process::start("front", front.arg(world.path("acme.key")), world.directory.path());
    let directory = format!("https://localhost:{port}/dir");
    until("it answers", || (curl(&["--fail", "--cacert", &acme.authority, &directory]).code == 0).then_some(()));
    let mut manager = acme.manager_command(&world, port);
    manager.args(["--acme-profile", "shortlived"]);
    world.start_manager_as(manager);
    world.start_agent(&[]);
    world.wait_ready();
    page(&world, "one");

    // The server refuses the first order for two hours.
    create_issued(&world);
    until_within(Duration::from_secs(60), "the limit is shown", || {
        world.warren(&["cluster", "health"]).stdout.contains("too many orders").then_some(())
    });
    let log = world.manager.as_ref().expect("it runs").log();
    let (_, delay) = log.split_once("retry_s=").expect("it is logged");
    let delay: String = delay.chars().take_while(char::is_ascii_digit).collect();
    assert!((7100..=7200).contains(&delay.parse::<u32>().expect("a number")), "{delay}");

    // A restarted manager waits too.
    world.manager.take().expect("it runs").kill();
    let mut manager = acme.manager_command(&world, port);
    manager.args(["--acme-profile", "shortlived"]);
    world.start_manager_as(manager);
    world.wait_for_reports(3);
    assert_eq!(front.log().matches("identifiers").count(), 1, "{}", front.log());

    let apply = |text: &str| {
        let _ = world.apply(text, &[]).succeeded();
    };
    apply(ISSUED);
    until_within(Duration::from_secs(60), "the site has a certificate", || {
        (curl(&["--cacert", &roots, "https://a.example/"]).stdout == "one\n").then_some(())
    });
    let orders = front.log();
    assert!(orders.contains(r#""profile": "shortlived""#) && !orders.contains("replaces"), "{orders}");
    assert_eq!(orders.matches("rejected a nonce").count(), 3, "{orders}");

    // The server wants the new certificate to be renewed at once. The manager would wait for 15 minutes after its last
    // request, so the test changes the ingress's email address, which ends the wait.
    until_within(Duration::from_secs(60), "the first request is over", || {
        (world.manager_metrics().sum("warren_acme_operations_total", &["result=\"success\""]) >= 1.0).then_some(())
    });
    apply(&ISSUED.replace("admin@", "root@"));
    until_within(Duration::from_secs(60), "it is renewed", || {
        (world.manager_metrics().sum("warren_acme_operations_total", &["result=\"success\""]) >= 2.0).then_some(())
    });
    let orders = front.log();
    assert!(orders.contains(r#""replaces": ""#), "{orders}");
}
