//! The node's DNS resolver: answers service names for containers, and forwards everything else to the node's upstream
//! servers.

use std::{
    collections::BTreeSet,
    fs,
    process::{Command, Stdio},
};

use warren_tests::{Cli as _, EXIT_ON_SIGTERM, Inside, Process, World, find, run, until};

const RESOLVER: &str = "@169.254.1.1";

/// Queries the resolver; returns the answers in order, or the response code if it is not NOERROR.
fn dig(arguments: &[&str]) -> String {
    let mut words = vec![RESOLVER, "+tries=1", "+timeout=5", "+noall", "+answer", "+comments"];
    words.extend(arguments);
    let output = run("dig", &words).stdout;
    let status = output.split("status: ").nth(1).and_then(|rest| rest.split(',').next()).unwrap_or("NOTHING");
    if status != "NOERROR" {
        return status.to_owned();
    }
    let data = output.lines().filter(|line| !line.starts_with(';') && !line.is_empty());
    data.map(|line| line.split_whitespace().skip(4).collect::<Vec<_>>().join(" ")).collect::<Vec<_>>().join(", ")
}

/// Like [`dig`], with the answers sorted.
fn sorted(arguments: &[&str]) -> Vec<String> {
    let mut answers: Vec<_> = dig(arguments).split(", ").map(str::to_owned).collect();
    answers.sort();
    answers
}

/// An upstream DNS server (dnsmasq) that logs its queries.
struct Upstream {
    _process: Process,
    log: std::path::PathBuf,
}

impl Upstream {
    const ADDRESS: &'static str = "127.0.0.1:5353";

    fn start(world: &World) -> Self {
        let log = world.path("upstream.log");
        let mut command = Command::new(find("dnsmasq"));
        command
            .args(["--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--user=root"])
            .args(["--port=5353", "--listen-address=127.0.0.1", "--bind-interfaces", "--log-queries"])
            .arg(format!("--log-facility={}", log.display()))
            .arg(format!("--pid-file={}", world.path("upstream.pid").display()))
            .args(["--host-record=there.example,192.0.2.7,60", "--local-ttl=60", "--neg-ttl=60", "--local=/example/"])
            .args(["--mx-host=there.example,mail.there.example,10"]);
        // These records do not fit into one packet.
        for i in 0..40 {
            command.arg(format!("--txt-record=big.example,{}-{}", i, "x".repeat(100)));
        }
        let process = Process::start("dnsmasq", &mut command, world.directory.path());
        until("the upstream answers", || {
            let asked = run("dig", &["@127.0.0.1", "-p", "5353", "+tries=1", "+timeout=1", "+short", "there.example"]);
            asked.stdout.contains("192.0.2.7").then_some(())
        });
        fs::write(&log, "").expect("writable");
        Self { _process: process, log }
    }

    /// Queries received since the last call.
    fn asked(&self) -> Vec<String> {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        fs::write(&self.log, "").expect("writable");
        let asked = log.lines().filter_map(|line| line.split(" query[").nth(1));
        asked.map(|rest| rest.replace(']', "").split(" from").next().unwrap_or_default().to_owned()).collect()
    }
}

fn with_upstream(name: &str, arguments: &[&str]) -> (World, Upstream) {
    let mut world = World::empty(name).and_containerd();
    let upstream = Upstream::start(&world);
    world.start_manager();
    let mut all = vec!["--dns-upstreams", Upstream::ADDRESS, "--dns-ports", "53"];
    all.extend(arguments);
    world.start_agent(&all);
    world.wait_ready();
    (world, upstream)
}

#[test]
fn services_and_containers_resolve_by_name() {
    let (mut world, upstream) = with_upstream("names", &[]);
    let ports = ["--publish", "name=http,target=80", "--publish", "name=dns,target=53,protocol=udp"];
    let addresses = ["--endpoint-mode", "dnsrr", "--readiness", "running"];
    world.create("web", 3, &[&ports[..], &addresses[..]].concat(), EXIT_ON_SIGTERM);
    world.create("db", 1, &[], EXIT_ON_SIGTERM);
    let web = Inside::all(&world, "web");
    let of = |i: usize| web.iter().map(|container| container.addresses[i].clone()).collect::<BTreeSet<_>>();
    let set = |list: Vec<String>| list.into_iter().collect::<BTreeSet<_>>();
    until("all three are known", || (set(sorted(&["web"])) == of(0)).then_some(()));
    for name in ["web", "web.warren", "WEB.Warren."] {
        assert_eq!(set(sorted(&[name])), of(0), "{name}");
        assert_eq!(set(sorted(&["+tcp", name])), of(0), "{name} by TCP");
        assert_eq!(set(sorted(&[name, "AAAA"])), of(1), "{name}");
    }
    // The order of the addresses varies: each is the first one in some responses.
    let firsts = || dig(&["web"]).split(", ").next().unwrap_or_default().to_owned();
    let firsts: BTreeSet<_> = (0..60).map(|_| firsts()).collect();
    assert_eq!(firsts, of(0));
    let slots: BTreeSet<_> = (1..=3).map(|slot| dig(&[&format!("web-{slot}")])).collect();
    assert_eq!(slots, of(0));
    let virtuals = |service: &str| dig(&[&format!("vip.{service}")]);
    assert!(virtuals("web").starts_with("10.127.0."), "{}", virtuals("web"));
    assert_eq!(dig(&["db"]), virtuals("db"), "it wants its virtual address");
    let srv = sorted(&["_http._tcp.web.warren", "SRV"]);
    let expected = ["0 10 80 web-1.warren.", "0 10 80 web-2.warren.", "0 10 80 web-3.warren."];
    assert_eq!(srv, expected);
    assert!(dig(&["_dns._udp.web", "SRV"]).contains("0 10 53 web-"));
    let reverse = dig(&["-x", &web[0].addresses[0]]);
    assert!(reverse.starts_with("web-") && reverse.ends_with(".warren."), "{reverse}");
    assert_eq!(dig(&["-x", &virtuals("web")]), "web.warren.");
    // A name without records of this type, and names that do not exist.
    assert_eq!(
        (dig(&["web", "TXT"]), dig(&["nobody.warren"]), dig(&["nobody"])),
        ("".into(), "NXDOMAIN".into(), "NXDOMAIN".into())
    );
    assert_eq!(dig(&["-x", "10.128.0.99"]), "NXDOMAIN");
    let soa = run("dig", &[RESOLVER, "+noall", "+authority", "web", "TXT"]).stdout;
    assert!(soa.contains("SOA") && soa.split_whitespace().nth(1) == Some("5"), "a short negative TTL: {soa}");
    let ttl = run("dig", &[RESOLVER, "+noall", "+answer", "web"]).stdout;
    assert_eq!(ttl.split_whitespace().nth(1), Some("5"), "{ttl}");
    // None of these names was forwarded.
    assert_eq!(upstream.asked(), Vec::<String>::new());

    // From a container, through its C library.
    let (_, found) = web[0].shell(&world, "nslookup db; nslookup web.warren");
    assert!(found.contains(&virtuals("db")) && found.contains(&web[1].addresses[0]), "{found}");
    until("the query is its service's, seen in the kernel", || {
        let queries = world.agent_metrics().sum("warren_dns_queries_total", &["service=\"web\"", "type=\"A\""]);
        (queries >= 2.0).then_some(())
    });

    // Names are answered without a manager, also after a restart of the agent.
    world.manager.take().expect("it runs").kill();
    world.agent.take().expect("it runs").kill();
    world.start_agent(&["--dns-upstreams", Upstream::ADDRESS]);
    until("names are answered again", || (set(sorted(&["web"])) == of(0)).then_some(()));
    world.start_manager();
    world.wait_ready();
    // A stopped container is removed from the answers.
    let _ = world.warren(&["service", "scale", "web", "1", "--wait"]).succeeded();
    until("one is left", || (sorted(&["web"]).len() == 1).then_some(()));
    let _ = world.warren(&["service", "rm", "web", "--wait"]).succeeded();
    until("the name is gone", || (dig(&["web"]) == "NXDOMAIN").then_some(()));
}

#[test]
fn external_names_are_forwarded_to_upstream_resolvers() {
    let (world, upstream) = with_upstream("forward", &["--dns-rate", "50"]);
    assert_eq!(dig(&["there.example"]), "192.0.2.7");
    assert_eq!(dig(&["there.example", "MX"]), "10 mail.there.example.");
    assert_eq!(dig(&["nobody.example"]), "NXDOMAIN");
    assert_eq!(dig(&["there.example", "AAAA"]), "", "there is nothing of the kind");
    let asked = upstream.asked();
    let expected = ["A there.example", "MX there.example", "A nobody.example", "AAAA there.example"];
    assert_eq!(asked, expected);
    // Answers are cached, including negative ones.
    for _ in 0..3 {
        assert_eq!((dig(&["there.example"]), dig(&["nobody.example"])), ("192.0.2.7".into(), "NXDOMAIN".into()));
    }
    assert_eq!(upstream.asked(), Vec::<String>::new());
    // Answers that do not fit into a packet use TCP, from the upstream server and to the client.
    let whole = run("dig", &[RESOLVER, "+short", "big.example", "TXT"]).stdout;
    assert_eq!(whole.lines().count(), 40, "{whole}");
    let cut = run("dig", &[RESOLVER, "+ignore", "+noedns", "big.example", "TXT"]).stdout;
    assert!(cut.contains(" tc "), "a client that does not ask again sees that it is cut: {cut}");

    let requests = |source: &str| {
        let label = format!("source=\"{source}\"");
        world.agent_metrics().sum("warren_dns_server_requests_total", &[&label])
    };
    assert_eq!((requests("forwarded"), requests("cached")), (5.0, 8.0));
    let nothing = ["source=\"forwarded\"", "rcode=\"nxdomain\"", "type=\"A\""];
    assert_eq!(world.agent_metrics().sum("warren_dns_server_requests_total", &nothing), 1.0);

    // A container that exceeds the rate limit is refused, and others are not.
    world.create("greedy", 1, &[], EXIT_ON_SIGTERM);
    let greedy = Inside::only(&world, "greedy");
    let mut flood = Command::new("nsenter");
    let queries = world.path("queries");
    fs::write(&queries, "there.example A\n").expect("writable");
    flood.args(["--target", &greedy.pid.to_string(), "--net", "dnsperf", "-s", "169.254.1.1", "-l", "3", "-d"]);
    let mut flood = flood.arg(&queries).stdout(Stdio::piped()).spawn().expect("dnsperf");
    let mut asked = 0;
    while flood.try_wait().expect("a child").is_none() {
        assert_eq!(dig(&["there.example"]), "192.0.2.7", "meanwhile, after {asked}");
        asked += 1;
    }
    let flooded = flood.wait_with_output().expect("dnsperf");
    let flooded = String::from_utf8_lossy(&flooded.stdout).into_owned();
    assert!(flooded.contains("REFUSED") && asked > 3, "{asked} were answered meanwhile; {flooded}");
}

#[test]
fn queries_to_silent_resolvers_fail_in_time() {
    let mut world = World::empty("silent").and_containerd();
    // An upstream server that never responds, and one that does not exist.
    let silent = std::net::UdpSocket::bind("127.0.0.1:5353").expect("a port");
    world.start_manager();
    world.start_agent(&["--dns-upstreams", "127.0.0.1:5353,127.0.0.1:5354"]);
    world.wait_ready();
    // `dig` gives up after five seconds, like most clients.
    assert_eq!(dig(&["somewhere.example"]), "SERVFAIL");
    assert!(world.agent_metrics().sum("warren_dns_server_upstream_failures_total", &[]) >= 1.0);
    // Names of the cluster do not wait for upstream servers.
    let began = std::time::Instant::now();
    assert_eq!(dig(&["nobody"]), "NXDOMAIN");
    assert!(began.elapsed().as_secs_f64() < 1.0, "{:?}", began.elapsed());
    // Nor do they while containers continuously query different external names.
    world.create("web", 3, &[], EXIT_ON_SIGTERM);
    let queries = world.path("queries");
    fs::write(&queries, (0..20_000).map(|i| format!("name-{i}.example A\n")).collect::<String>()).expect("writable");
    let mut floods: Vec<_> = Inside::all(&world, "web")
        .iter()
        .map(|container| {
            let mut flood = Command::new("nsenter");
            flood.args(["--target", &container.pid.to_string(), "--net", "dnsperf", "-s", "169.254.1.1", "-l", "5"]);
            // More than the resolver forwards for one container: each query lasts for three seconds.
            flood.args(["-Q", "400", "-q", "1000", "-d"]).arg(&queries).stdout(Stdio::null());
            flood.spawn().expect("dnsperf")
        })
        .collect();
    let mut durations = Vec::new();
    while floods.iter_mut().any(|flood| flood.try_wait().expect("a child").is_none()) {
        let began = std::time::Instant::now();
        assert!(dig(&["web"]).starts_with("10.127."), "after {durations:?}");
        assert!(!dig(&["web", "AAAA"]).contains("NOTHING"), "after {durations:?}");
        durations.push(began.elapsed());
    }
    // Single ones can take longer on a busy machine.
    let slow = durations.iter().filter(|duration| duration.as_secs_f64() > 1.0).count();
    assert!(durations.len() > 10 && slow * 10 < durations.len(), "{durations:?}");
    let failed = |reason: &str| {
        let label = format!("reason=\"{reason}\"");
        world.agent_metrics().sum("warren_dns_server_upstream_failures_total", &[&label])
    };
    assert!(failed("overloaded") > 0.0, "what was not even asked is counted");
    drop(silent);
}

/// A service that listens only on IPv4 must not have IPv6 addresses: clients that prefer IPv6 would treat it as down.
#[test]
fn services_listening_only_on_ipv4_have_no_aaaa_record() {
    let world = World::with_warren("families");
    world.create("old", 1, &[], "httpd -f -p 0.0.0.0:8000");
    world.create("new", 1, &[], "httpd -f -p 8000");
    let count = |name: &str, kind: &str| dig(&[name, kind]).lines().count();
    until("no client is led to it by IPv6", || (count("old", "AAAA") == 0).then_some(()));
    assert_eq!([count("old", "A"), count("new", "A"), count("new", "AAAA")], [1, 1, 1]);
}
