//! Dashboards and alerts: the committed files are those that the mixin renders, the alerts pass their own tests, and
//! queries use only metrics that Warren exports.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use regex::Regex;
use rustix::process::Signal;
use serde_json::{Value, json};
use warren_telemetry::table::{self, Kind};
use warren_tests::{
    Cli as _, DnsServer, EXIT_ON_SIGTERM, Prometheus, World,
    cluster::{Manager, found, leader},
    find, framed_query, until,
};

use super::dashboards::{panels, with_range};

pub(crate) fn deploy() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy")
}

fn succeed(command: &mut Command) {
    let output = World::run(command);
    assert_eq!(output.code, 0, "{}{}", output.stdout, output.stderr);
}

/// Queries of the alerts, each with its alert's name.
pub(crate) fn alerts(prometheus: &Prometheus) -> Vec<(String, String)> {
    let rules = prometheus.api("rules").expect("rules");
    let groups = rules["data"]["groups"].as_array().expect("groups").iter();
    let rules = groups.flat_map(|group| group["rules"].as_array().cloned().unwrap_or_default());
    rules
        .map(|rule| {
            let text = |field: &str| rule[field].as_str().unwrap_or_default().to_owned();
            (text("name"), text("query"))
        })
        .collect()
}

#[test]
fn rendered_alerts_and_dashboards_match_the_mixin() {
    succeed(Command::new("python3").arg(deploy().join("mixin/render.py")).arg("--check"));
}

#[test]
fn alert_rules_pass_their_promtool_tests() {
    for promtool in [find("promtool"), warren_tests::tool("promtool-3/usr/bin/promtool")] {
        let mut promtool = Command::new(promtool);
        succeed(
            promtool
                .args(["test", "rules", "alerts.test.yaml", "agent-alerts.test.yaml"])
                .current_dir(deploy().join("prometheus")),
        );
    }
}

#[test]
fn the_documented_query_finds_an_oom_kill_before_the_first_scrape() {
    let page = fs::read_to_string(deploy().join("../docs/standalone-agent.md")).expect("readable");
    let query = page.lines().find(|line| line.contains(" unless ")).expect("the query").trim();
    let kills = |workload: &str, values: &str| json!({"series": format!("warren_container_exits_total{{workload=\"{workload}\",reason=\"oom\"}}"), "values": values});
    let test = json!({"tests": [{
        "interval": "1m",
        "input_series": [kills("new", "_x100 1+0x20"), kills("old", "1+0x120")],
        "promql_expr_test": [
            {"expr": query, "eval_time": "2h", "exp_samples": [{"labels": "{workload=\"new\"}", "value": 1}]},
        ],
    }]});
    pass_in_promtool(&test);
}

/// Checks that promtool passes a file of tests.
pub(super) fn pass_in_promtool(test: &Value) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, test.to_string()).expect("writable");
    succeed(Command::new(find("promtool")).args(["test", "rules"]).arg(file.path()));
}

/// Metrics that a query uses, by their names in the table.
pub(super) fn metrics(query: &str) -> BTreeSet<&str> {
    let words = query.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    words
        .filter(|word| word.starts_with("warren_") || word.starts_with("process_"))
        .map(|word| {
            let family = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| word.strip_suffix(suffix));
            family
                .filter(|family| table::find(family).is_some_and(|metric| metric.kind == Kind::Histogram))
                .unwrap_or(word)
        })
        .collect()
}

/// Checks that Warren exports the metrics of a query.
pub(super) fn uses_known_metrics((title, query): &(String, String)) {
    for name in metrics(query) {
        assert!(table::find(name).is_some(), "{title} asks for {name}, which nobody emits");
    }
}

/// Queries in the manual, each with its page: indented lines, and code within sentences.
fn documented() -> Vec<(String, String)> {
    const START: &str = "(?:sum|max|topk|rate|increase|histogram_quantile)[ (]";
    let query = Regex::new(&format!("(?m)^ {{4,}}{START}.*warren_.*|`{START}[^`]*warren_[^`]*`")).expect("valid");
    let mut queries = Vec::new();
    for page in crate::install::manual::pages() {
        let text = crate::install::manual::read(&page);
        let found = query.find_iter(&text).map(|found| found.as_str().trim_matches([' ', '`']).to_owned());
        queries.extend(found.map(|query| (page.display().to_string(), query)));
    }
    queries
}

#[test]
fn queries_count_once_when_a_leader_returns() {
    let mut world = World::with_containerd("mixin-leaders");
    let _server = DnsServer::start(world.dns_port);
    let mut managers = ["m1", "m2", "m3"].map(|name| Manager::new(&world, name).with(&["--allow-host-network"]));
    let token = found(&mut managers);
    world.join(&token, &managers[0].address());
    world.use_manager(managers[0].socket());
    world.start_agent(&[]);
    world.create("web", 1, &["--network", "host"], EXIT_ON_SIGTERM);
    let ask = |name: &str, times: u32| {
        let query = String::from_iter(framed_query(1, name, 1).iter().map(|byte| format!("\\{byte:03o}")));
        let script =
            format!("for i in $(seq {times}); do printf '{query}' | nc 127.0.0.1 {} >/dev/null; done", world.dns_port);
        let _ = world.warren(&["container", "exec", "web-1", "--", "sh", "-c", &script]).succeeded();
    };
    const FAILURES: &str = "warren_dns_lookup_failures_total";
    let ports = managers.each_ref().map(Manager::metrics_port);
    ask("fail-early.example", 20);
    let first = leader(&managers);
    until("they are reported", || (world.metrics(ports[first]).sum(FAILURES, &[]) == 20.0).then_some(()));
    let targets = ports.map(|port| ("warren-manager", port));
    let prometheus = Prometheus::with(&world.path("m1"), &targets, &deploy().join("prometheus/alerts.yaml"));
    let wait_scraped = |manager: usize, count: f64| {
        // With the offset, a step of the subqueries has the value too.
        let query = format!("sum({FAILURES}{{instance='127.0.0.1:{}'}} offset 2s)", ports[manager]);
        until(&format!("{query} is {count}"), || (prometheus.query(&query) == Some(count)).then_some(()));
    };
    wait_scraped(first, 20.0);

    let paused = managers[first].process.take().expect("it runs");
    paused.signal(Signal::STOP);
    let second = leader(&managers);
    paused.signal(Signal::CONT);
    managers[first].process = Some(paused);
    wait_scraped(second, 20.0);
    ask("fail.example", 100);
    wait_scraped(second, 120.0);
    // The third manager misses an entry, so only the first can be elected.
    let third = 3 - first - second;
    managers[third].kill();
    let _ = world.warren(&["node", "label", "node-1", "missed=yes"]).succeeded();
    managers[second].kill();
    managers[third].start();
    wait_scraped(first, 120.0);
    assert_eq!(prometheus.query(&format!("sum(resets(max without (instance) ({FAILURES})[10m:1s]))")), Some(0.0));

    let queries = [documented(), panels("warren.json"), alerts(&prometheus)].concat();
    for named @ (title, query) in &queries {
        uses_known_metrics(named);
        assert!(prometheus.series(&with_range(query, "5m")).is_some(), "{title}: {query}");
    }
    for (title, metric, seconds) in [
        ("monitoring.md", "warren_dns_queries_total", 1.0),
        ("DNS queries", "warren_dns_queries_total", 300.0),
        ("Failed DNS queries", FAILURES, 1.0),
        ("Failing names", "warren_dns_name_failures_total", 1.0),
        ("WarrenDnsNameFails", "warren_dns_name_failures_total", 1.0),
    ] {
        let (_, query) = queries.iter().find(|it| it.0.ends_with(title) && it.1.contains(metric)).expect(title);
        let counted = prometheus.query(&format!("sum({})", with_range(query, "5m"))).expect(title) * seconds;
        // Prometheus extrapolates by up to a step at each end.
        assert!((99.0..125.0).contains(&counted), "{title}: {counted}");
    }
}
