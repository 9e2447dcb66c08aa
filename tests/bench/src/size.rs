//! Benchmark of the leader of a busy cluster, and of one that has ten times as many nodes, services and containers.

use std::{
    thread,
    time::{Duration, Instant},
};

use tokio::runtime::Runtime;
use tonic::transport::Channel;
use warren_pki::Dialer;
use warren_proto::v1::{
    self, history_client::HistoryClient, problems_client::ProblemsClient, service_spec, services_client::ServicesClient,
};
use warren_tests::{Metrics, until_within};

use crate::{
    measuring::{PROTOBUF, median, ms, resident_mib, scrape},
    report::{Report, Table, count, mib, millis},
    section::Section,
    simulated::{
        HEARTBEAT, MAX_WAIT,
        fleet::{Fleet, process_id},
        traffic::{Application, REQUESTS},
    },
};

pub(crate) const SECTION: Section = Section { name: "size", measure, programs: &[], keys: &["size"], headline: None };

const CONTAINERS_PER_NODE: usize = 10;
const REPLICAS: usize = 50;
/// The leader asks all nodes for their findings once in this time.
const MEASURED: Duration = Duration::from_secs(60);
/// Number of times that each call is timed.
const CALLS: usize = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// The leader's API on its Unix socket. Its calls block, and panic if they fail.
struct Api<'a> {
    runtime: &'a Runtime,
    channel: Channel,
}

fn measure() -> Report {
    let small = measure_cluster(100);
    let large = measure_cluster(1000);

    let mut table = Table::new("size", "", &["100 nodes", "1000 nodes"]);
    for ((label, small), (_, large)) in small.into_iter().zip(large) {
        table.row(label, [small, large]);
    }
    Report::new([table])
}

/// Returns the figures of a cluster with their labels.
fn measure_cluster(nodes: usize) -> Vec<(&'static str, String)> {
    let containers = nodes * CONTAINERS_PER_NODE;
    let application = Application::new(containers / REPLICAS);
    let fleet = Fleet::start("bench-size");
    fleet.join(nodes, Some(&application));

    let leader = fleet.leader();
    let channel = fleet.runtime.block_on(async { Dialer::socket(leader.socket()).expect("a path").lazy() });
    let api = Api { runtime: &fleet.runtime, channel };
    for service in application.services.iter() {
        api.create_service(service);
    }
    until_within(MAX_WAIT, "all containers start", || (application.started_containers() >= containers).then_some(()));
    fleet.settle();

    // Before any reader: a call for problems makes the leader ask the nodes more often, and a scrape takes memory.
    let [leader_cpu, followers_cpu] = fleet.core_percent(MEASURED);
    let interval = application.heartbeats_per_report() * HEARTBEAT.as_secs();
    let memory = resident_mib(process_id(leader));

    let sent = containers as f64 * REQUESTS as f64 / HEARTBEAT.as_secs_f64();
    let recorded = recorded_request_rate(&api);
    assert!(recorded > 0.0, "the history has none of {sent} requests per second, at {leader_cpu} % CPU");
    let ready = fleet.ready_nodes();

    let detection = detect_failure(&api, &application);
    let problems = time_call(|| api.problems());
    let history = time_call(|| api.history());
    let map = time_call(|| api.service_map());
    let scraping = time_call(|| scrape(leader.metrics_port(), PROTOBUF, "gzip"));
    let later_memory = resident_mib(process_id(leader));
    assert_eq!(process_id(fleet.leader()), process_id(leader), "another manager has become the leader");
    assert_reports_accepted(leader.metrics_port());
    assert_eq!(application.started_containers(), containers, "the leader has replaced containers of healthy nodes");

    vec![
        ("ready nodes", ready.to_string()),
        ("services; containers", format!("{}; {}", application.services.len(), count(containers as f64))),
        ("requests per second at the ingress: simulated; in the history", [sent, recorded].map(count).join("; ")),
        ("interval between a node's reports", format!("{interval} s")),
        ("CPU of the leader", format!("{leader_cpu:.1} % of a core")),
        ("CPU of both followers together", format!("{followers_cpu:.1} % of a core")),
        ("memory of the leader", mib(memory)),
        ("until a failing service is listed as a problem", detection),
        ("call for the problems", millis(problems)),
        ("call for the cluster's history", millis(history)),
        ("call for the service map", millis(map)),
        ("scrape, protobuf with gzip", millis(scraping)),
        ("memory of the leader after these", mib(later_memory)),
    ]
}

/// Returns the mean rate of requests in the last complete steps of the history, and checks that it has the rest too.
fn recorded_request_rate(api: &Api<'_>) -> f64 {
    const STEPS: usize = 3;
    let history = api.history();
    assert!(history.cpu_cores.iter().any(|cores| *cores > 0.0), "the history has no CPU time");
    let has_requests = |edge: &v1::MapEdge| edge.requests.as_ref().is_some_and(|requests| requests.count > 0);
    assert!(api.service_map().edges.iter().any(has_requests), "the history has no requests between services");

    let known: Vec<_> = history.request_rate.into_iter().rev().filter(|rate| !rate.is_nan()).take(STEPS).collect();
    f64::from(known.iter().sum::<f32>()) / known.len() as f64
}

/// Makes a service fail, and returns the time until the leader lists that as a problem.
fn detect_failure(api: &Api<'_>, application: &Application) -> String {
    let failing = || -> Vec<String> {
        let problems = api.problems().into_iter().filter(|problem| problem.kind == "requests_failing");
        problems.map(|problem| problem.name).collect()
    };
    assert!(failing().is_empty(), "requests fail before any failure is reported");

    let broken = application.break_service();
    let began = Instant::now();
    while failing() != [broken] {
        assert!(began.elapsed() < DETECTION_TIMEOUT, "{broken} fails, but the leader lists {:?}", failing());
        thread::sleep(POLL_INTERVAL);
    }
    format!("{:.1} s", began.elapsed().as_secs_f64())
}

/// Checks that the leader knows all simulated series. It drops others, which would make it look faster.
fn assert_reports_accepted(port: u16) {
    const METRIC: &str = "warren_telemetry_snapshots_total";
    let (body, _) = scrape(port, "text/plain", "identity");
    let text = String::from_utf8_lossy(&body);
    let lines: Vec<_> = text.lines().filter(|line| line.starts_with(METRIC)).collect();
    let metrics = Metrics::parse(&lines.join("\n"));

    let accepted = metrics.sum(METRIC, &["result=\"accepted\""]);
    let rejected = metrics.sum(METRIC, &["result=\"rejected\""]);
    // The last reports of a session that has been replaced are rejected too.
    assert!(rejected < accepted / 100.0, "the leader has rejected {rejected} reports, and accepted {accepted}");
}

/// Returns the median duration of a call in milliseconds.
fn time_call<T>(call: impl Fn() -> T) -> f64 {
    let mut times = [(); CALLS].map(|()| {
        let began = Instant::now();
        let _response = call();
        ms(began.elapsed())
    });
    median(&mut times)
}

// === impl Api ===

impl Api<'_> {
    fn create_service(&self, name: &str) {
        let container = v1::ContainerSpec {
            image: "demo".to_owned(),
            pull_policy: v1::PullPolicy::Never.into(),
            ..Default::default()
        };
        let spec = v1::ServiceSpec {
            name: name.to_owned(),
            mode: Some(service_spec::Mode::Replicated(v1::Replicated { replicas: REPLICAS as i64 })),
            container: Some(container),
            ..Default::default()
        };
        let request = v1::CreateServiceRequest { spec: Some(spec), ..Default::default() };
        let mut client = ServicesClient::new(self.channel.clone());
        self.runtime.block_on(client.create_service(request)).expect("created");
    }

    fn problems(&self) -> Vec<v1::Problem> {
        let mut client = ProblemsClient::new(self.channel.clone());
        let response = self.runtime.block_on(client.list_problems(v1::ListProblemsRequest::default()));
        response.expect("the leader answers").into_inner().problems
    }

    fn history(&self) -> v1::GetHistoryResponse {
        let mut client = HistoryClient::new(self.channel.clone());
        let response = self.runtime.block_on(client.get_history(v1::GetHistoryRequest::default()));
        response.expect("the leader answers").into_inner()
    }

    fn service_map(&self) -> v1::GetServiceMapResponse {
        let mut client = HistoryClient::new(self.channel.clone());
        let response = self.runtime.block_on(client.get_service_map(v1::GetServiceMapRequest::default()));
        response.expect("the leader answers").into_inner()
    }
}
