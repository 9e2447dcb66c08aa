//! What the dashboards show, from their JSON and the results of their queries. Grafana does not run.

use std::{collections::BTreeSet, fs, path::Path};

use serde_json::{Value, json};
use warren_tests::{
    Cli as _, DnsServer, EXIT_ON_SIGTERM, Prometheus, World, image_name, repeated_dns_query_script, run, until,
};

use super::{
    first_events::{docker, push_to},
    incidents::{server, visit},
    mixin::{alerts, deploy, metrics, pass_in_promtool, uses_known_metrics},
};

const CLUSTER: &str = "warren.json";
const AGENTS: &str = "warren-agent.json";

/// The rows of Grafana's grid on a screen of 1080 pixels.
const FIRST_SCREEN: u64 = 23;

/// Returns the panels of a dashboard, with the headings of its rows.
fn read(dashboard: &str) -> Vec<Value> {
    let text = fs::read_to_string(deploy().join("grafana").join(dashboard)).expect("readable");
    let dashboard: Value = serde_json::from_str(&text).expect("JSON");
    dashboard["panels"].as_array().expect("panels").clone()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn targets(panel: &Value) -> impl Iterator<Item = &Value> {
    panel["targets"].as_array().into_iter().flatten()
}

/// Returns the queries of a dashboard, each with its panel's title.
pub(super) fn panels(dashboard: &str) -> Vec<(String, String)> {
    let mut queries = Vec::new();
    for panel in read(dashboard) {
        let title = text(&panel["title"]);
        queries.extend(targets(&panel).map(|target| (title.to_owned(), text(&target["expr"]).to_owned())));
    }
    queries
}

/// Fills in the variables of a dashboard's query, and sets the step of subqueries to the tests' scrape interval.
pub(super) fn with_range(query: &str, range: &str) -> String {
    let query = query.replace("$__rate_interval", range).replace("$__interval", range).replace(":15s]", ":1s]");
    ["$node", "$stack", "$namespace", "$workload"].into_iter().fold(query, |query, name| query.replace(name, ".*"))
}

/// A dashboard on one store.
struct Screen<'a> {
    store: &'a Prometheus,
    panels: Vec<Value>,
}

impl<'a> Screen<'a> {
    fn new(dashboard: &str, store: &'a Prometheus) -> Self {
        Self { store, panels: read(dashboard).into_iter().filter(|panel| panel["type"] != "row").collect() }
    }

    fn samples(&self, target: &Value) -> Vec<(Value, f64)> {
        let query = with_range(text(&target["expr"]), "10m");
        self.store.samples(&query).unwrap_or_else(|| panic!("invalid: {query}"))
    }

    /// Returns the entries of a panel's legend, with their present values.
    fn legend(&self, title: &str) -> Vec<(String, f64)> {
        let panel = self.panels.iter().find(|panel| panel["title"] == title).expect(title);
        let mut entries = Vec::new();
        for target in targets(panel) {
            for (labels, value) in self.samples(target) {
                let fill = |word: &'_ str| match word.strip_prefix("{{").and_then(|word| word.strip_suffix("}}")) {
                    Some(label) => text(&labels[label]).to_owned(),
                    None => word.to_owned(),
                };
                let words = text(&target["legendFormat"]).split(' ').map(fill).filter(|word| !word.is_empty());
                entries.push((Vec::from_iter(words).join(" "), value));
            }
        }
        entries
    }

    /// Waits until a panel has an entry that begins with some text, and returns its value.
    fn value(&self, title: &str, entry: &str) -> f64 {
        until(&format!("{title} shows {entry:?}"), || {
            self.legend(title).into_iter().find(|(shown, _)| shown.starts_with(entry)).map(|(_, value)| value)
        })
    }

    /// Waits until each panel has data, and checks that no legend of a graph is filled with series that are 0.
    fn assert_complete(&self) {
        for panel in &self.panels {
            let title = text(&panel["title"]);
            let legend = until(&format!("{title} has data"), || Some(self.legend(title)).filter(|it| !it.is_empty()));
            if panel["type"] == "timeseries" && !title.starts_with("Warren's") {
                assert!(legend.len() <= 20, "{title}: {legend:?}");
                let is_shown = |(entry, value): &(String, f64)| *value > 0.0 || entry.starts_with("none");
                assert!(legend.iter().all(is_shown), "{title}: {legend:?}");
            }
        }
    }
}

#[test]
fn the_first_screen_says_what_is_wrong_and_then_how_services_do() {
    let services = ["Requests", "Errors", "Rejected requests", "Response time", "CPU", "Memory"];
    let units = ["reqps", "short", "percentunit", "s", "percentunit", "bytes", "s", "s", "s", "s"];
    for (dashboard, first) in [(CLUSTER, "Critical problems"), (AGENTS, "Agents down")] {
        let all = read(dashboard);
        let rows = Vec::from_iter(all.split(|panel| panel["type"] == "row").skip(1));
        assert_eq!((text(&all[0]["title"]), text(&rows[0][0]["title"])), ("Is anything wrong?", first));
        let next = [rows[1], rows[2]].concat();
        let titles = Vec::from_iter(next.iter().map(|panel| text(&panel["title"])));
        assert_eq!(titles, [&services[..], &["Create", "Start", "Stop", "DNS"]].concat());
        assert_eq!(Vec::from_iter(next.iter().map(|panel| text(&panel["fieldConfig"]["defaults"]["unit"]))), units);

        let (mut cells, mut titles) = (BTreeSet::new(), BTreeSet::new());
        for panel in all.iter().filter(|panel| panel["type"] != "row") {
            let title = text(&panel["title"]);
            assert!(titles.insert(title), "{title} is there twice");
            let [x, y, width, height] = ["x", "y", "w", "h"].map(|key| panel["gridPos"][key].as_u64().expect(key));
            let mut covered = (x..x + width).flat_map(|column| (y..y + height).map(move |row| (column, row)));
            assert!(covered.all(|cell| cell.0 < 24 && cells.insert(cell)), "{title} has no place of its own");
            assert!(y + height <= FIRST_SCREEN || !services.contains(&title), "{title} is below the first screen");
        }
        panels(dashboard).iter().for_each(uses_known_metrics);
    }
}

/// vmagent makes a label of each attribute of a resource. Other collectors leave them to `target_info`.
#[test]
fn a_process_that_pushes_is_named_by_the_hostname_in_target_info() {
    let (_, query) = panels(AGENTS).into_iter().find(|(title, _)| title == "Warren's memory").expect("a panel");
    let series = |series: &str| json!({"series": series, "values": "1"});
    let test = json!({"tests": [{
        "interval": "1m",
        "input_series": [
            series("process_resident_memory_bytes{job='warren-agent', instance='k3f9'}"),
            series("target_info{job='warren-agent', instance='k3f9', host_name='edge-1'}"),
            series("process_resident_memory_bytes{job='warren-agent', instance='edge-2:9465'}"),
        ],
        "promql_expr_test": [{
            "expr": format!("sum by (machine) ({query})"),
            "exp_samples": [{"labels": "{machine='edge-1'}", "value": 1}, {"labels": "{machine='edge-2:9465'}", "value": 1}],
        }],
    }]});
    pass_in_promtool(&test);
}

/// Runs a site whose requests all fail, an inner service that answers 404, and one container that exits.
fn break_site(world: &World) {
    let _ = world.warren_line("volume create data").succeeded();
    world.create(
        "web",
        1,
        &["--publish=target=8000", "--mount=type=volume,source=data,target=/data"],
        &server("false"),
    );
    world.create("inner", 1, &["--publish=target=80"], &format!("httpd -h /tmp; {EXIT_ON_SIGTERM}"));
    let calls = format!("while :; do wget -qO - http://inner/gone; sleep 0.3; done 2>/dev/null & {EXIT_ON_SIGTERM}");
    world.create("client", 1, &[], &calls);
    let _ = world.warren_line("service restart client --wait").succeeded();

    let pem = world.path("tls.pem");
    fs::write(&pem, crate::ingress::suites::certificate()).expect("writable");
    let _ = world.warren(&["secret", "create", "tls", &pem.display().to_string()]).succeeded();
    let _ =
        world.warren_line("ingress create site --service web --port 8000 --tls-secret tls --allow-http").succeeded();
}

/// Starts a Prometheus in a directory, for some jobs and with some rules.
type Scraper = fn(&Path, &[(&str, u16)], &Path) -> Prometheus;

/// Checks the dashboard and the alerts of a cluster in an outage, by scrape and by push. `typical` is the statistic of
/// times that the scraper's histograms give.
fn assert_outage_is_shown(name: &str, options: &[&str], scraper: Scraper, typical: &str) {
    let mut world = World::with_containerd(name);
    let rules = deploy().join("prometheus/alerts.yaml");
    let pushed = Prometheus::behind_collector(&world.path("pushed"), &rules);
    let url = pushed.otlp_url();
    let options = [options, &push_to(&url)].concat();
    let mut manager = world.manager_command();
    manager.args(&options);
    world.start_manager_as(manager);
    world.start_agent(&[&options[..], &["--dns-ports=53"]].concat());
    world.wait_ready();
    let jobs = [("warren-manager", world.manager_port), ("warren-agent", world.agent_port)];
    let scraped = scraper(&world.path("scraped"), &jobs, &rules);
    let screens = [&scraped, &pushed].map(|store| Screen::new(CLUSTER, store));
    for screen in &screens {
        assert_eq!(screen.value("Critical problems", ""), 0.0);
        assert_eq!(screen.value("Errors", "none"), 0.0);
    }
    alerts(&scraped).iter().for_each(uses_known_metrics);

    break_site(&world);
    until("the ingress is open", || (run("curl", &["--silent", "http://127.0.0.1/"]).code == 0).then_some(()));
    let _visits = visit(80);
    for screen in &screens {
        let firing = "ALERTS{alertname='WarrenServiceFails', alertstate='firing', severity='critical', name='web'}";
        until("a critical alert fires", || screen.store.query(firing));
        assert!(screen.value("Critical problems", "") >= 1.0);
        let table = screen.panels.iter().find(|panel| panel["title"] == "Problems").expect("a table");
        let problems = screen.samples(&table["targets"][0]);
        let (_, since) = problems.iter().find(|(labels, _)| labels["name"] == "web").expect("the site is listed");
        let age = screen.store.query("vector(time())").expect("a time") - since / 1000.0;
        assert!((0.0..600.0).contains(&age), "{age}");

        assert!(screen.value("Failing requests", "web") > 0.9);
        assert!(screen.value("Rejected requests", "inner") > 0.9);
        assert_eq!(screen.value("Exits", "client"), 1.0);
        for title in ["Requests", "Errors", "Response time", "CPU", "Memory", "Disks of services"] {
            screen.value(title, "web");
        }
        // The kernel answers in microseconds. The first of the lean buckets ends at 2 ms, so its middle would be 977 µs.
        let seconds = screen.value("DNS", "client me");
        assert!(seconds < 0.0009, "{seconds}");
        screen.assert_complete();
    }

    for title in ["Create", "Start", "Stop", "DNS"] {
        screens[0].value(title, &format!("client {typical}"));
    }
    let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    screens[1].value("Warren's memory", &format!("warren-manager {hostname}"));
    screens[1].value("Commit", &hostname);
}

#[test]
fn an_outage_is_shown_with_only_native_histograms() {
    assert_outage_is_shown("dashboard", &[], Prometheus::with_native_histograms, "median");
}

#[test]
fn an_outage_is_shown_with_lean_metrics() {
    assert_outage_is_shown("dashboard-lean", &["--metrics-lean"], Prometheus::with, "mean");
}

#[test]
fn the_dashboard_of_agents_shows_workloads_without_a_manager() {
    let mut world = World::with_containerd("dashboard-agent");
    let _server = DnsServer::start(world.dns_port);
    let (docker, socket) = docker(&world);
    let rules = deploy().join("prometheus/agent-alerts.yaml");
    let pushed = Prometheus::behind_collector(&world.path("pushed"), &rules);
    // The agent sees the containers of other tests too.
    world
        .start_observer(&[&[&socket, "--include-workloads=namespace=shop"], &push_to(&pushed.otlp_url())[..]].concat());
    let jobs = [("warren-agent", world.agent_port)];
    let native = Prometheus::with_native_histograms(&world.path("native"), &jobs, &rules);
    for (name, query) in alerts(&native) {
        let exported = world.agent_metrics().text;
        assert!(metrics(&query).iter().all(|metric| exported.contains(&format!("# TYPE {metric} "))), "{name}");
        assert!(!query.contains("job=\"warren-manager") && native.series(&query).is_some(), "{name}: {query}");
    }

    let serve = "httpd -p 8000; while :; do wget -q -O - http://127.0.0.1:8000/; sleep 1; done >/dev/null 2>&1 &";
    let script = format!("{serve} {}", repeated_dns_query_script(world.dns_port));
    for name in ["api-1", "api-2"] {
        let labels = ["--label=com.docker.compose.project=shop", "--label=com.docker.compose.service=api"];
        let options = ["run", "--detach", "--network=host", "--name", name];
        let _ = docker.run(&[&options[..], &labels, &[image_name(), "sh", "-c", &script]].concat()).succeeded();
    }
    let starts = || world.agent_metrics().sum("warren_container_start_duration_seconds_count", &["workload=\"api\""]);
    until("the containers' names are known", || (starts() == 2.0).then_some(()));
    let _ = docker.run(&["stop", "api-2"]).succeeded();
    for store in [&native, &pushed] {
        let screen = Screen::new(AGENTS, store);
        for title in
            ["Requests", "Rejected requests", "Response time", "CPU", "Memory", "Create", "Start", "Stop", "DNS"]
        {
            screen.value(title, "shop api");
        }
        assert_eq!([screen.value("Exits", "shop api"), screen.value("Agents down", "")], [1.0, 0.0]);
        screen.assert_complete();
    }
    let _ = docker.run(&["rm", "--force", "api-1", "api-2"]).succeeded();
    let _ = world.agent.take().expect("it runs").terminate();
}
