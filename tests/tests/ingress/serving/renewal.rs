//! Certificates are issued and renewed although some hosts fail, or the ACME server is behind a proxy.

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    thread,
    time::Duration,
};

use serde_json::{Value, json};
use warren_tests::{Cli as _, World, run, until, until_within};

use super::{Acme, curl};

/// Timeout for an attempt, which may take several orders.
const ATTEMPT: Duration = Duration::from_secs(120);

/// Applies the ingress `site`, whose certificate is requested.
fn apply_site(world: &World, hosts: &[&str]) {
    let rule = |host| json!({"host": host, "paths": [{"respond": {"body": "up"}}]});
    let spec = json!({"rules": Vec::from_iter(hosts.iter().map(rule)), "tls": {"autoIssue": true}});
    let manifest = json!({"apiVersion": "warren.io/v1", "kind": "Ingress", "metadata": {"name": "site"}, "spec": spec});
    let _ = world.apply(&manifest.to_string(), &[]).succeeded();
}

/// Waits until a failed attempt has been recorded for a host. Returns the ingress `site`.
fn failed(world: &World, host: &str) -> Value {
    until_within(ATTEMPT, "the failure is shown", || failure(world, host))
}

fn failure(world: &World, host: &str) -> Option<Value> {
    let listed = world.warren(&["ingress", "ls", "--format", "json"]).succeeded();
    let site = serde_json::from_str::<Value>(&listed).expect("JSON")[0].take();
    let problems = site["problems"].to_string();
    (problems.contains(&format!(" {host}: ")) && !problems.contains("retrying now")).then_some(site)
}

#[test]
fn a_failing_host_does_not_harm_the_others() {
    let mut world = World::with_containerd("ingress-hosts");
    let acme = Acme { reused: 0, ..Acme::new(&world) };
    let (_servers, roots) = acme.start(&world, json!({"domainBlocklist": ["forbidden.example"]}));
    world.start_manager_as(acme.manager_command(&world, acme.api));
    world.start_agent(&[]);
    world.wait_ready();
    let dns_of_b = |action: &str| {
        let url = format!("http://127.0.0.1:{}/{action}", acme.names);
        let _ = curl(&["--fail", "--data", r#"{"host": "b.example."}"#, &url]).succeeded();
    };
    let certificate = |host: &str| {
        let answer = curl(&["--cacert", &roots, "--write-out", "%{certs}", &format!("https://{host}/")]);
        (answer.code == 0).then_some(answer.stdout)
    };
    let over_http =
        |host: &str| curl(&["--output", "/dev/null", "--write-out", "%{http_code}", &format!("http://{host}/")]).stdout;
    let renew = |name: &str| world.warren(&["certificate", "renew", name]).succeeded();
    let issued = || world.manager_metrics().sum("warren_acme_operations_total", &["result=\"success\""]);

    // The server refuses to take one host, and cannot validate another.
    dns_of_b("set-servfail");
    apply_site(&world, &["a.example", "b.example", "forbidden.example"]);
    let site = failed(&world, "forbidden.example");
    assert!(site["hostCertificatesNotAfter"]["a.example"].is_string(), "{site}");
    assert!(site["certificateRetryAt"].is_string() && site.to_string().contains("next attempt at 20"), "{site}");
    until("the good host has HTTPS", || certificate("a.example").filter(|_| over_http("a.example") == "308"));
    assert_eq!((over_http("b.example").as_str(), certificate("b.example")), ("308", None));

    // Further attempts cost the good host none of the server's certificates.
    apply_site(&world, &["a.example", "b.example"]);
    failed(&world, "b.example");
    assert_eq!(renew("site"), "renewal requested; `warren ingress inspect site` shows the result\n");
    failed(&world, "b.example");
    assert_eq!(issued(), 1.0);

    dns_of_b("clear-servfail");
    renew("site-certificate");
    let common = until_within(ATTEMPT, "the corrected host has HTTPS", || certificate("b.example"));
    assert_eq!((over_http("b.example").as_str(), certificate("a.example")), ("308", Some(common)));
    until("no problem is left", || (world.warren(&["cluster", "health"]).code == 0).then_some(()));

    // A host stops pointing here. Now and then, the server reuses a validation whatever its settings.
    dns_of_b("set-servfail");
    let mut renewed_at = 0.0;
    until_within(ATTEMPT, "the host fails", || {
        let count = issued();
        let failure = failure(&world, "b.example");
        if failure.is_none() && count > renewed_at {
            renewed_at = count;
            renew("site");
        }
        failure
    });
    until("the good host has a new certificate", || certificate("a.example").filter(|it| !it.contains("b.example")));
    assert!(certificate("b.example").is_some(), "the other one keeps its certificate");
    let expiries = &failed(&world, "b.example")["hostCertificatesNotAfter"];
    let first = run("date", &["+%s", "--date", expiries["b.example"].as_str().expect("a time")]).succeeded();
    let exported = world.manager_metrics().sum("warren_certificate_expiry_timestamp_seconds", &[]);
    assert_eq!(exported.to_string(), first.trim(), "alerts see the certificate that expires first: {expiries}");
}

/// Starts a proxy that connects every tunnel to this local port. Returns its URL.
fn proxy_to(port: u16) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    thread::spawn(move || -> io::Result<()> {
        loop {
            let (mut client, server) = (listener.accept()?.0, TcpStream::connect(("127.0.0.1", port))?);
            BufReader::new(&client).lines().map_while(Result::ok).find(String::is_empty);
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
            for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
                thread::spawn(move || io::copy(&mut from, &mut to));
            }
        }
    });
    url
}

#[test]
fn the_acme_server_is_reached_through_a_proxy() {
    let mut world = World::empty("ingress-proxy");
    let acme = Acme::new(&world);
    let _servers = acme.start(&world, json!({}));
    // Only the proxy knows this name.
    let mut manager = world.manager_command();
    manager.args(["--acme-directory", "https://acme.example/dir", "--acme-ca", &acme.authority]);
    manager.env("HTTPS_PROXY", proxy_to(acme.api)).env_remove("NO_PROXY").env_remove("no_proxy");
    world.start_manager_as(manager);
    apply_site(&world, &["a.example"]);
    until("the cluster has an account", || {
        world.warren(&["secret", "ls"]).succeeded().contains("acme-account").then_some(())
    });
}

#[test]
fn certificates_of_a_former_acme_server_are_replaced() {
    let mut world = World::with_containerd("ingress-former");
    let wait_trusted = |roots: &str| {
        until_within(ATTEMPT, "the site has this server's certificate", || {
            (curl(&["--cacert", roots, "https://a.example/"]).code == 0).then_some(())
        });
    };
    let former = Acme::new(&world);
    let (servers, roots) = former.start(&world, json!({}));
    world.start_manager_as(former.manager_command(&world, former.api));
    world.start_agent(&[]);
    world.wait_ready();
    apply_site(&world, &["a.example"]);
    wait_trusted(&roots);

    let _ = world.manager.take().expect("it runs").terminate();
    drop(servers);
    let next = Acme::new(&world);
    let (_servers, roots) = next.start(&world, json!({}));
    world.start_manager_as(next.manager_command(&world, next.api));
    wait_trusted(&roots);
}
