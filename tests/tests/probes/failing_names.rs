//! Names that fail are counted per workload, apart from steps through the search list and forwarded repeats.

use std::{collections::BTreeMap, process::Command};

use aya::maps::HashMap;
use warren_agent_ebpf::abi::{
    dns::names::{Batch, BatchKey, MAX_ROWS},
    group,
};
use warren_tests::{
    Answer, DnsServer, Docker, EXIT_ON_SIGTERM, Inside, Metrics, Process, Transport, World, ask, find, image_name,
    send_unanswered_queries, until,
};

use crate::probes::dns::pinned;

const BY_NAME: &str = "warren_dns_name_failures_total";
const FAILURES: &str = "warren_dns_lookup_failures_total";
const MISSES: &str = "warren_dns_search_misses_total";
const FORWARDED: &str = "warren_dns_forwarded_failures_total";
const HOST: &str = "workload=\"host\"";

/// Waits until all failed queries of a workload are judged. Returns the counts by `NAME REASON`, and the search misses.
fn settled(world: &World, workload: &str) -> (BTreeMap<String, f64>, f64) {
    let metrics = until("the failed queries are judged", || {
        let metrics = world.agent_metrics();
        let sum = |metric| metrics.sum(metric, &[workload]);
        let all = sum("warren_dns_failures_total");
        (all > 0.0 && all == sum(FAILURES) + sum(MISSES) + sum(FORWARDED)).then_some(metrics)
    });
    (by_name(&metrics, workload), metrics.sum(MISSES, &[workload]))
}

fn by_name(metrics: &Metrics, workload: &str) -> BTreeMap<String, f64> {
    let value = |series: &str, label| Some(series.split_once(label)?.1.split_once('"')?.0.to_owned());
    let key = |series: &str| ["name=\"", "reason=\""].map(|label| value(series, label).expect("a label")).join(" ");
    let labels = [workload];
    metrics.matching(BY_NAME, &labels).filter(|(_, n)| *n > 0.0).map(|(series, n)| (key(series), n)).collect()
}

fn counts(counts: &[(&str, u32)]) -> BTreeMap<String, f64> {
    counts.iter().map(|(name, count)| ((*name).to_owned(), f64::from(*count))).collect()
}

/// Starts a DNS server that knows only `there.example` and `wiki.b.corp`.
fn upstream(world: &World, address: &str, port: u16) -> Process {
    let mut command = Command::new(find("dnsmasq"));
    command
        .args(["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--bind-interfaces"])
        .args(["--address=/#/", "--host-record=there.example,wiki.b.corp,127.0.0.1,::1"])
        .args([format!("--listen-address={address}"), format!("--port={port}")]);
    let process = Process::start("dnsmasq", &mut command, world.directory.path());
    until("dnsmasq has started", || process.log().contains("started").then_some(()));
    process
}

/// Returns a script that runs commands five times. `nc` uses glibc's resolver, `nslookup` that of BusyBox; both ask for A
/// and AAAA.
fn five_times(commands: &str) -> String {
    format!("for i in 1 2 3 4 5; do {commands}; done; true")
}

#[test]
fn services_failures_have_the_names_that_they_asked_for() {
    const ARGUMENTS: [&str; 4] = ["--dns-upstreams", "127.0.0.1:5353", "--dns-ports", "53"];
    let mut world = World::with_containerd("failing-names");
    let _upstream = upstream(&world, "127.0.0.1", 5353);
    world.start_manager();
    world.start_agent(&ARGUMENTS);
    world.wait_ready();
    let [web, noisy] = ["web", "noisy"].map(|name| Inside::of(&world, name, &[]));
    let service = "service=\"web\"";
    for metric in ["warren_dns_failures_total", FAILURES] {
        let series = format!("{metric}{{node=\"node-1\",reason=\"servfail\",{service}}}");
        assert_eq!(world.agent_metrics().get(&series), Some(0.0), "the first failure must be an increase");
    }

    let _ = noisy.shell(&world, "for i in $(seq 100); do nslookup random-$i; done");
    let _ = web.shell(&world, &five_times("nc DB.prod 1; nc cahce 1; nslookup redsi; nc there.example 1"));
    world.agent.take().expect("it runs").kill();
    world.start_agent(&ARGUMENTS);
    world.wait_ready();
    let expected = counts(&[("db.prod nxdomain", 10), ("cahce nxdomain", 10), ("redsi nxdomain", 10)]);
    assert_eq!(settled(&world, service), (expected.clone(), 20.0));
    until("the manager has them", || (by_name(&world.manager_metrics(), service) == expected).then_some(()));
    assert!(settled(&world, "service=\"noisy\"").0.contains_key("other nxdomain"));
}

#[test]
fn searches_and_dockers_repeats_are_no_failures() {
    const GATEWAY: &str = "192.0.2.1";
    let mut world = World::with_containerd("failing-docker");
    let docker = Docker::start(&world, &["--bridge", "none", "--cgroup-parent", &world.cgroup_parent()]);
    let run = |words: &str, script: &[&str]| {
        let _ = docker.run(&words.split(' ').chain(script.iter().copied()).collect::<Vec<_>>()).succeeded();
    };
    run("network create --subnet 192.0.2.0/24 shop", &[]);
    let _upstream = upstream(&world, GATEWAY, 53);
    let arguments = ["--docker-socket", docker.socket.trim_start_matches("unix://"), "--dns-ports", "53"];
    world.start_observer(&arguments);
    let pod = "--dns-search shop.svc.cluster.local --dns-search svc.cluster.local --dns-search cluster.local";
    for (name, search) in [("pod", pod), ("office", "--dns-search a.corp --dns-search b.corp")] {
        let options = format!("--network shop --name {name} --dns {GATEWAY} --dns-option ndots:5 {search}");
        run(&format!("run --detach {options} {} sh -c", image_name()), &[EXIT_ON_SIGTERM]);
    }

    run("exec office sh -c", &[&five_times("nc wiki 1; nslookup wkii")]);
    let script = five_times("nc there.example 1; nc db.staging 1");
    run("exec pod sh -c", &[&script]);
    world.agent.take().expect("it runs").kill();
    run("exec pod sh -c", &[&script]);
    world.start_observer(&arguments);
    assert_eq!(settled(&world, "workload=\"pod\""), (counts(&[("db.staging nxdomain", 20)]), 120.0));
    assert_eq!(settled(&world, "workload=\"office\""), (counts(&[("wkii nxdomain", 10)]), 20.0));
    assert_eq!(settled(&world, HOST), (counts(&[]), 0.0));
    assert_eq!(world.agent_metrics().sum(FORWARDED, &[]), 170.0);
    run("rm --force pod office", &[]);
    run("network rm shop", &[]);
}

#[test]
fn hostile_names_and_floods_hide_no_failure() {
    let mut world = World::empty("failing-flood");
    let port = world.dns_port;
    let _server = DnsServer::start(port);
    let fail = |name: &str| assert_eq!(ask(Transport::Udp4, port, 1, name, 1, 1), Answer::Code(3));
    world.start_observer(&[]);
    let longest = format!("nx{}{}", "a".repeat(59), format!(".{}", "b".repeat(63)).repeat(3));
    for name in ["nx\"}\n\u{1b}é.test", "nx.1.in-addr.arpa", "nx.2.IN-ADDR.arpa", &longest] {
        fail(name);
    }
    let expected = counts(&[
        (r"nx\\034\\125\\010\\027\\195\\169.test nxdomain", 1),
        ("in-addr.arpa nxdomain", 2),
        (&format!("{longest} nxdomain"), 1),
    ]);
    assert_eq!(settled(&world, HOST), (expected, 0.0));
    let servfails = format!("{{node=\"node-1\",rcode=\"servfail\",transport=\"udp\",type=\"A\",{HOST}}}");
    assert_eq!(world.agent_metrics().get(&format!("warren_dns_queries_total{servfails}")), Some(0.0));

    world.agent.take().expect("it runs").kill();
    (0..3000).for_each(|i| fail(&format!("nx{i}.test")));
    world.start_observer(&[]);
    assert_eq!(settled(&world, HOST).0.values().sum::<f64>(), 3004.0);
    fail("nx-later.test");
    let (names, _) = settled(&world, HOST);
    assert!(names.len() <= MAX_ROWS + 1 && names.get("nx-later.test nxdomain") == Some(&1.0), "{names:?}");
    let batches: HashMap<_, BatchKey, Batch> = pinned(&world, "DNS_BATCHES");
    until("the kernel's memory is freed", || {
        batches.keys().flatten().all(|key| key.group != group::HOST).then_some(())
    });
}

#[test]
fn unanswered_names_are_counted_and_logged_unless_names_are_off() {
    let mut world = World::empty("failing-timeout");
    let _server = DnsServer::start(world.dns_port);
    let log_with = |world: &World, text: &str, lines: usize| {
        let log = || world.agent.as_ref().expect("it runs").log();
        until("the queries are logged", || Some(log()).filter(|log| log.matches(text).count() >= lines))
    };
    world.start_observer(&["--dns-slow-ms", "1000"]);
    send_unanswered_queries(world.dns_port, 3);
    let before = log_with(&world, "name=\"drop.test.\" qtype=1 result=\"timeout\"", 3);
    assert_eq!(settled(&world, HOST).0, counts(&[("drop.test timeout", 3)]));

    // As if the agent was killed after it had written the ledger, and before it had marked the batch.
    world.agent.take().expect("it runs").kill();
    let mut batches: HashMap<_, BatchKey, Batch> = pinned(&world, "DNS_BATCHES");
    let of_host = batches.iter().flatten().filter(|(key, _)| key.group == group::HOST);
    if let Some((key, batch)) = of_host.max_by_key(|(key, _)| *key) {
        batches.insert(key, Batch { is_settled: 0, ..batch }, 0).expect("writable");
    }

    world.start_observer(&["--dns-slow-ms", "1000", "--no-dns-names"]);
    send_unanswered_queries(world.dns_port, 1);
    assert_eq!(ask(Transport::Tcp6, world.dns_port, 1, "fail.test", 1, 1), Answer::Code(2));
    until("it times out", || (world.agent_metrics().sum("warren_dns_failures_total", &[HOST]) == 5.0).then_some(()));
    assert_eq!(settled(&world, HOST).0, counts(&[("other timeout", 4), ("other servfail", 1)]));
    let log = log_with(&world, "workload=\"host\" qtype=1", 2);
    assert!(!log.trim_start_matches(&before).contains(".test"), "{log}");
}
