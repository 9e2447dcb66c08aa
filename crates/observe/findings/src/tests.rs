mod causes;
mod recorded;
mod routes;

use std::{
    borrow::Cow,
    time::{Duration, Instant},
};

use warren_histogram::Histogram;
use warren_measurements::{Baselines, topic};
use warren_proto::v1;
use warren_telemetry::{Measurement, Series, exponential, table};

use super::*;

/// A node whose window has had its first reading.
struct Node {
    window: Window,
    latest: Reading,
}

impl Node {
    fn new(series: Vec<Series>) -> Self {
        let mut node =
            Self { window: Window::default(), latest: Reading { at: Instant::now(), series, is_complete: true } };
        node.window.record(&node.latest);
        node
    }

    /// Records a reading after one interval.
    fn then(mut self, series: Vec<Series>) -> Self {
        self.latest = Reading { at: self.latest.at + INTERVAL, series, is_complete: true };
        self.window.record(&self.latest);
        self
    }

    fn idle(self, intervals: u32) -> Self {
        let series = self.latest.series.clone();
        (0..intervals).fold(self, |node, _| node.then(series.clone()))
    }

    fn activity(&self) -> v1::Activity {
        self.window.activity(&self.latest, LENGTH, None)
    }

    fn counted(&self) -> f64 {
        self.activity().increases.iter().map(|increase| increase.amount).sum()
    }

    /// Returns what `warren-agent why` reports.
    fn report(&self) -> v1::GetFindingsResponse {
        let mut summary = Summary::new(self.latest.workloads(), Duration::ZERO);
        summary.add("n1", self.activity());
        let mut report = summary.report();

        let (signals, now) = self.window.signals(&self.latest);
        let findings = report.services.iter().map(|own| (own.name.clone(), own.findings.clone())).collect();
        let evidence = Evidence { signals: Cow::Owned(signals), now, findings, ..Default::default() };
        let diagnosis = Diagnosis::new(&evidence, None);
        for workload in &mut report.services {
            diagnosis.complete(&workload.name.clone(), workload);
        }
        report
    }

    fn findings(&self) -> Vec<String> {
        text::lines(&self.report())[1..].iter().map(|line| line.trim().to_owned()).collect()
    }
}

fn findings(series: Vec<Series>) -> Vec<String> {
    Node::new(Vec::new()).idle(6).then(series).findings()
}

/// Returns a series of the service `web`, with a name and labels that the table of metrics has.
fn series(metric: &str, labels: &[(&str, &str)], value: Measurement) -> Series {
    let metric = table::find(&format!("warren_{metric}")).expect("a metric");
    assert!(labels.iter().all(|(label, _)| metric.labels.contains(label)), "{labels:?}");
    let owner = if metric.labels.contains(&"backend") { "backend" } else { "service" };
    Series::new(metric.name, labels, value).with_label(owner, "web")
}

fn counter(metric: &str, labels: &[(&str, &str)], count: impl Into<f64>) -> Series {
    series(&format!("{metric}_total"), labels, Measurement::Counter(count.into()))
}

/// Returns a histogram with this many observations of each duration in milliseconds.
fn durations(metric: &str, labels: &[(&str, &str)], counts: &[(u32, u64)]) -> Series {
    let mut histogram = Histogram::EMPTY;
    for (count, milliseconds) in counts {
        (0..*count).for_each(|_| histogram.observe(milliseconds * 1_000_000));
    }
    series(&format!("{metric}_duration_seconds"), labels, exponential(&histogram).into())
}

/// Adds all that a series has counted to a service's step.
fn add_series(signals: &mut Signals, at: crate::clock::Seconds, service: &str, series: &Series) {
    let topic = topic::Topic::new(topic::signal(series.metric).unwrap(), &series.labels);
    let increase = Baselines::default().increase(series, true, Duration::ZERO).unwrap();
    signals.of(service.to_owned()).add(at, topic.signal, &topic, &increase);
}

fn nxdomain(name: &str, count: u32) -> Series {
    counter("dns_name_failures", &[("name", name), ("reason", "nxdomain")], count)
}

fn connects(result: &str, count: u32) -> Series {
    counter("tcp_connects", &[("peer", "redis"), ("result", result)], count)
}

fn responses(code: &str, count: u32) -> Series {
    counter("ingress_responses", &[("code", code)], count)
}

fn ran(slot: &str, seconds: f64) -> Series {
    counter("container_cpu_seconds", &[("slot", slot)], seconds)
}

fn throttled(seconds: f64) -> Series {
    counter("container_cpu_throttled_seconds", &[], seconds)
}

fn behind(neighbour: &str, seconds: f64) -> Series {
    counter("container_preempted_seconds", &[("by", neighbour)], seconds)
}

fn pressure(resource: &str, seconds: f64) -> Series {
    counter("container_pressure_seconds", &[("resource", resource)], seconds)
}

#[test]
fn causes_come_before_symptoms_and_the_worst_first() {
    let series = vec![
        responses("200", 88),
        responses("500", 12),
        durations("ingress_upstream", &[], &[(95, 10), (5, 2500)]),
        counter("dns_queries", &[], 100),
        nxdomain("db.prod", 40),
        durations("dns_query", &[], &[(96, 1), (4, 2500)]),
        connects("established", 69),
        connects("refused", 31),
        durations("tcp_connect", &[("peer", "redis")], &[(62, 1), (7, 1020)]),
        counter("tcp_retransmits", &[("peer", "redis")], 60),
        counter("container_oom_kills", &[], 1),
        throttled(6.0),
        behind("batch", 2.9),
        behind("cron", 0.1),
        pressure("cpu", 9.0),
        pressure("io", 5.0),
    ];
    let expected = [
        "out of memory: 1 process killed",
        "db.prod: 40 NXDOMAIN",
        "31 % of connections to redis refused",
        "throttled 60 % of the time by its CPU limit",
        "waits for disk I/O 50 % of the time",
        "waits for CPU behind batch, 30 % of the time",
        "7 of 69 handshakes with redis took over 500 ms, p99 1.1 s",
        "4 of 100 DNS queries took over 500 ms, p99 2.5 s",
        "12 % of requests answered 500",
        "60 segments to redis retransmitted",
    ];
    assert_eq!(findings(series), expected);
}

#[test]
fn a_healthy_service_has_no_findings() {
    let series = vec![
        responses("200", 9000),
        responses("404", 1000),
        responses("502", 9),
        durations("ingress_upstream", &[], &[(50, 900), (2, 5000)]),
        durations("ingress_request", &[], &[(50, 60_000)]),
        counter("dns_queries", &[("rcode", "nxdomain")], 600),
        counter("dns_search_misses", &[], 500),
        nxdomain("once.example", 2),
        nxdomain("in-addr.arpa", 98),
        connects("refused", 2),
        counter("tcp_connects", &[("peer", "localhost"), ("result", "refused")], 50),
        counter("tcp_connects", &[("peer", "localhost"), ("result", "established")], 50),
        counter("tcp_retransmits", &[("peer", "redis")], 500),
        counter("tcp_bytes", &[("peer", "redis")], 1e9),
        counter("container_oom_kills", &[], 0),
        throttled(0.3),
        counter("container_cpu_periods", &[], 5),
        counter("container_cpu_throttled_periods", &[], 4),
        behind("batch", 0.8),
        pressure("io", 2.0),
    ];
    assert_eq!(findings(series), [""; 0]);
}

#[test]
fn a_hung_site_is_a_finding_and_a_closed_tab_is_not() {
    let abandoned = |count| findings(vec![responses("499", 80), counter("ingress_abandoned_requests", &[], count)]);
    assert_eq!(abandoned(80), ["100 % of requests got no answer before their clients gave up"]);
    assert_eq!(abandoned(1), [""; 0]);
}

#[test]
fn waiting_is_a_share_of_the_time_of_all_replicas_and_threads() {
    let replicas = vec![ran("1", 1.0), ran("2", 1.0), ran("3", 1.0), throttled(6.0)];
    assert_eq!(findings(replicas), ["throttled 20 % of the time by its CPU limit"]);
    assert_eq!(findings(vec![ran("1", 20.0), throttled(60.0)]), ["throttled 75 % of the time by its CPU limit"]);
    let threads = vec![ran("1", 20.0), behind("web", 15.0), behind("host", 5.0)];
    assert_eq!(findings(threads), ["waits for CPU behind its own threads and processes of the host, 50 % of the time"]);
    assert_eq!(findings(vec![pressure("cpu", 7.0)]), ["waits for CPU 70 % of the time"]);
}

#[test]
fn calm_minutes_do_not_hide_a_new_problem() {
    let calm = (1..=50).fold(Node::new(Vec::new()), |node, i| node.then(vec![behind("batch", f64::from(i) / 50.0)]));
    assert_eq!(calm.then(vec![behind("batch", 9.0)]).findings(), ["waits for CPU behind batch, 80 % of the time"]);
}

#[test]
fn a_problem_that_is_over_comes_last_and_expires() {
    let node = Node::new(Vec::new()).idle(6).then(vec![nxdomain("db", 40)]).idle(1);
    let node = node.then(vec![nxdomain("db", 40), responses("503", 5), responses("502", 4)]);
    assert_eq!(node.findings(), ["100 % of requests answered 503", "db: 40 NXDOMAIN; last seen 20s ago"]);
    assert_eq!(node.window.activity(&node.latest, INTERVAL, None).increases.len(), 2);
    let activity = node.idle(30).activity();
    assert_eq!((activity.window_seconds, activity.increases.len()), (300.0, 0));
}

#[test]
fn a_rare_problem_is_not_over_between_its_occurrences() {
    let kill = |node: Node, count: u32| node.then(vec![counter("container_oom_kills", &[], count)]).idle(5);
    assert_eq!((1..=3).fold(Node::new(Vec::new()), kill).findings(), ["out of memory: 3 processes killed"]);
}

#[test]
fn old_counts_never_look_recent() {
    let old = || Node::new(vec![nxdomain("db", 1000)]).idle(6);
    assert_eq!(old().then(vec![nxdomain("db", 1004)]).counted(), 4.0, "from before the agent's start");
    assert_eq!(old().then(Vec::new()).then(vec![nxdomain("db", 1004)]).counted(), 4.0, "missing for a while");
    assert_eq!(old().then(vec![nxdomain("db", 900)]).then(vec![nxdomain("db", 904)]).counted(), 4.0, "a part is lost");

    let mut suspended = old().then(vec![nxdomain("db", 1004)]);
    suspended.latest.at += LENGTH;
    assert_eq!(suspended.then(vec![nxdomain("db", 2000)]).activity(), v1::Activity::default());

    let mut incomplete = old();
    incomplete.latest.is_complete = false;
    incomplete.window.record(&incomplete.latest);
    assert_eq!(incomplete.then(vec![responses("500", 1000)]).then(vec![responses("500", 1004)]).counted(), 4.0);
}

#[test]
fn failures_that_a_new_agent_names_late_are_not_recent() {
    let failed = |count: u32| counter("dns_queries", &[("rcode", "nxdomain")], count);
    let node = Node::new(vec![failed(1000)]).then(vec![failed(1004), nxdomain("old", 1000)]);
    assert_eq!(
        node.then(vec![failed(1004), nxdomain("old", 1000), nxdomain("new", 4)]).findings(),
        ["new: 4 NXDOMAIN"]
    );
}

#[test]
fn a_restarted_ingress_counts_from_zero() {
    assert_eq!(Node::new(vec![responses("500", 1000)]).then(vec![responses("500", 4)]).counted(), 4.0);
    let upstream = |counts| vec![durations("ingress_upstream", &[], counts)];
    let node = Node::new(upstream(&[(5, 10)])).then(upstream(&[(1, 1), (7, 10)]));
    assert_eq!(node.counted(), 3.0);
    assert_eq!(node.then(upstream(&[(9, 2500)])).counted(), 12.0);
}

#[test]
fn nodes_are_added_up_and_their_gaps_named() {
    let mut summary = Summary::new(["web".to_owned(), "idle".to_owned()], LENGTH);
    let absent = Series::new("warren_probes_absent", &[("reason", "disabled")], Measurement::Gauge(1.0));
    summary.add_missing("n3", "the node is down");
    summary.add("n2", Node::new(Vec::new()).then(vec![responses("500", 100)]).activity());
    summary.add("n1", Node::new(Vec::new()).idle(40).then(vec![responses("200", 300), absent]).activity());
    let report = summary.report();
    let expected = [
        // Requests are judged by the diagnosis.
        "no findings in the last 5m",
        "measurements are missing:",
        "   n1: runs without the kernel probes",
        "   n2: has only the last 10s",
        "   n3: the node is down",
    ];
    assert_eq!(text::lines(&report), expected);
    let rates = v1::Rates { count: 400, failures: 100, per_second: 11.0, ..Default::default() };
    assert_eq!(Vec::from_iter(report.services.iter().map(|service| service.requests)), [None, Some(rates)]);
}

#[test]
fn a_busy_node_has_a_shorter_window_with_exact_counts() {
    let mut series: Vec<_> = (0..10_000).map(|i| nxdomain(&i.to_string(), 1)).collect();
    let mut node = Node::new(series.clone()).idle(30);
    assert_eq!(node.activity().window_seconds, 300.0, "idle series take no room");
    for count in 2..22 {
        series.iter_mut().for_each(|series| series.value = Measurement::Counter(count.into()));
        node = node.then(series.clone());
    }
    let activity = node.activity();
    assert!((100.0..200.0).contains(&activity.window_seconds), "{}", activity.window_seconds);
    assert!(activity.increases.iter().all(|increase| increase.amount * 10.0 == activity.window_seconds));
}

/// Returns what a summary finds for one service, in a cluster where only `ops/open` allows other stacks.
fn findings_in_cluster(service: &str, node: &Node) -> Vec<String> {
    let mut summary = Summary::new([service.to_owned()], Duration::ZERO);
    summary.add("n1", node.window.activity(&node.latest, LENGTH, Some(service)));
    let stack = |name: &str| warren_spec::Stack::split(name).0;
    let report = summary.report_by_stack(|client, target| stack(client) != stack(target) && target != "ops/open");
    report.services[0].findings.iter().map(|finding| finding.message.clone()).collect()
}

#[test]
fn refusals_by_isolation_are_told_from_closed_ports() {
    let refused = |stack, peer, count: u32| {
        counter("tcp_connects", &[("stack", stack), ("peer", peer), ("result", "refused")], count)
    };
    let series = vec![refused("test", "default/db", 1), refused("prod", "db", 4), refused("prod", "ops/open", 3)];
    let node = Node::new(Vec::new()).then(series);
    let advice = "allowFrom; to allow it, add test or test/web";
    assert_eq!(
        findings_in_cluster("test/web", &node),
        [format!("1 connection to default/db refused: stack test is not in its {advice}")]
    );
    assert_eq!(
        findings_in_cluster("db", &node),
        [format!("1 connection from test/web refused: stack test is not in this service's {advice}")]
    );
    assert_eq!(
        findings_in_cluster("prod/web", &node),
        ["4 of 4 connections to db refused", "3 of 3 connections to ops/open refused"]
    );
    for healthy in ["web", "prod/db", "ops/open"] {
        assert_eq!(findings_in_cluster(healthy, &node), [""; 0]);
    }
}

#[test]
fn a_namesake_in_another_stack_is_a_neighbour() {
    let series = [behind("web", 3.0), behind("default/web", 2.0)].map(|series| series.with_label("stack", "prod"));
    assert_eq!(
        findings_in_cluster("prod/web", &Node::new(Vec::new()).then(series.into())),
        ["waits for CPU behind its own threads and default/web, 50 % of the time"]
    );
}

#[test]
fn waiting_behind_the_host_comes_last() {
    let expected = ["100 % of requests answered 500", "waits for CPU behind processes of the host, 90 % of the time"];
    assert_eq!(findings(vec![behind("host", 9.0), responses("500", 9)]), expected);
}

#[test]
fn an_error_code_after_a_stop_signal_is_no_crash() {
    let exits = counter("container_exits", &[("reason", "error")], 5);
    assert_eq!(findings(vec![exits, durations("container_stop", &[], &[(5, 100)])]), [""; 0]);
}

#[test]
fn a_container_that_is_stopped_and_started_again_and_again_is_a_finding_and_a_rollout_is_not() {
    let restarts = |containers: f64| {
        findings(vec![
            durations("container_stop", &[], &[(10, 100)]),
            durations("container_start", &[], &[(10, 100)]),
            series("workload_containers", &[], Measurement::Gauge(containers)),
        ])
    };
    assert_eq!(restarts(1.0), ["was stopped and started 10 times, as when a liveness probe fails"]);
    assert_eq!(restarts(10.0), [""; 0]);
}

#[test]
fn a_worker_that_waits_for_an_encrypted_queue_has_no_findings() {
    let calls = counter("tcp_requests", &[("peer", "db"), ("protocol", "tls"), ("result", "unanswered")], 100);
    assert_eq!(findings(vec![calls, durations("tcp_request", &[("peer", "db")], &[(100, 30_000)])]), [""; 0]);
}

#[test]
fn what_fails_while_requests_succeed_is_tolerated() {
    let is_tolerated_beside = |result| {
        let served = |count| counter("container_requests", &[("protocol", "http"), ("result", result)], count);
        let node =
            (1..=2).fold(Node::new(Vec::new()), |node, n| node.then(vec![connects("refused", 9 * n), served(9 * n)]));
        node.report().services[0].findings.iter().any(|finding| finding.tolerated)
    };
    assert_eq!(["ok", "failed"].map(is_tolerated_beside), [true, false]);
}
