//! The OpenTelemetry Collector with the configurations of deploy/otel-collector. `cargo xtask test --all` builds it.

use std::{fs, net::TcpStream, process::Command};

use axum::{body::Bytes, http::Uri};
use serde_json::{Value, json};
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, Metrics, Process, Prometheus, World, free_port, image_name, tool, until,
};

use crate::monitoring::otlp::Backend;

/// Reads a shipped configuration, and moves its receivers to these ports of the loopback address.
fn shipped(name: &str, ports: &[(&str, u16)]) -> Value {
    let file = format!("{}/../deploy/otel-collector/{name}.yaml", env!("CARGO_MANIFEST_DIR"));
    let mut config: Value = serde_saphyr::from_str(&fs::read_to_string(file).expect("readable")).expect("YAML");
    for (protocol, port) in ports {
        let endpoint = config.pointer_mut(&format!("/receivers/otlp/protocols/{protocol}/endpoint"));
        *endpoint.expect("a receiver") = json!(format!("127.0.0.1:{port}"));
    }
    // Each collector would serve its own metrics on the same port.
    config["service"]["telemetry"]["metrics"]["level"] = json!("none");
    config
}

/// Removes a component that only the contrib distribution has.
fn remove(config: &mut Value, kind: &str, component: &str) {
    config[kind].as_object_mut().and_then(|all| all.remove(component)).expect("a component");
    for pipeline in config["service"]["pipelines"].as_object_mut().expect("pipelines").values_mut() {
        pipeline[kind].as_array_mut().expect("components").retain(|used| used != component);
    }
}

fn start(world: &World, name: &str, port: u16, config: &Value, variables: &[(&str, &str)]) -> Process {
    let file = world.path(&format!("{name}.yaml"));
    // JSON is YAML.
    fs::write(&file, config.to_string()).expect("writable");
    let mut command = Command::new(tool("collector/otelcol"));
    command.arg("--config").arg(file).envs(variables.iter().copied());
    let mut process = Process::start(name, &mut command, world.directory.path());
    until(&format!("{name} listens"), || {
        assert!(process.is_running(), "{}", process.log());
        TcpStream::connect(("127.0.0.1", port)).ok()
    });
    process
}

/// Starts the gateway, which sends all signals to `backend` as JSON.
fn gateway(world: &World, [grpc, http]: [u16; 2], backend: &str) -> Process {
    let mut config = shipped("gateway", &[("grpc", grpc), ("http", http)]);
    remove(&mut config, "exporters", "prometheus_remote_write");
    config["exporters"]["otlp_http/metrics"] = json!({"endpoint": backend});
    config["service"]["pipelines"]["metrics"]["exporters"] = json!(["otlp_http/metrics"]);
    for exporter in config["exporters"].as_object_mut().expect("exporters").values_mut() {
        exporter["encoding"] = json!("json");
        exporter["compression"] = json!("none");
    }
    start(world, "gateway", http, &config, &[("TRACES", backend), ("LOGS", backend)])
}

/// Starts the collector of a node.
fn of_node(world: &World, port: u16, gateway: u16) -> Process {
    let mut config = shipped("agent", &[("grpc", port)]);
    remove(&mut config, "processors", "resource_detection");
    start(world, "collector", port, &config, &[("GATEWAY", &format!("127.0.0.1:{gateway}"))])
}

/// A signal's path, and the fields that lead to its items.
type Signal = [&'static str; 4];
const METRICS: Signal = ["/v1/metrics", "resourceMetrics", "scopeMetrics", "metrics"];
const SPANS: Signal = ["/v1/traces", "resourceSpans", "scopeSpans", "spans"];
const LOGS: Signal = ["/v1/logs", "resourceLogs", "scopeLogs", "logRecords"];

fn each(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns attributes like the labels of a series.
fn labels(of: &Value) -> Vec<String> {
    let label = |pair: &Value| format!("{}={}", pair["key"].as_str().expect("a key"), pair["value"]["stringValue"]);
    each(&of["attributes"]).map(label).collect()
}

/// Returns what the backend has received from a program, latest first.
fn received(backend: &Backend, [path, resources, scopes, items]: Signal, program: &str) -> impl Iterator<Item = Value> {
    let decode =
        move |(_, uri, body): (_, Uri, Bytes)| (uri == path).then(|| serde_json::from_slice(&body).expect("JSON"));
    backend.requests().into_iter().rev().filter_map(decode).flat_map(move |request: Value| {
        let name = format!("service.name=\"{program}\"");
        let own = each(&request[resources]).filter(|it| labels(&it["resource"]).contains(&name));
        own.flat_map(|it| each(&it[scopes])).flat_map(|scope| each(&scope[items])).cloned().collect::<Vec<_>>()
    })
}

/// Asserts that an exponential histogram has the labels and buckets of a series on an endpoint.
fn assert_served(name: &str, point: &Value, served: &Metrics) {
    assert_eq!(point["scale"], 3, "{name}");
    let offset = point["positive"]["offset"].as_i64().unwrap_or(0);
    let count = |count: &Value| count.as_str().and_then(|count| count.parse::<f64>().ok()).expect("a count");
    let up_to = |bound: f64| -> f64 {
        let buckets = (offset + 1..).zip(each(&point["positive"]["bucketCounts"]));
        buckets.filter(|(end, _)| *end as f64 <= (bound.log2() * 8.0).round()).map(|(_, it)| count(it)).sum()
    };
    let (name, labels) = (format!("{name}_bucket"), labels(point));
    let labels: Vec<_> = labels.iter().map(String::as_str).collect();
    let buckets: Vec<_> = served.matching(&name, &labels).collect();
    assert!(buckets.len() >= 20, "{name} {labels:?}");
    for (series, count) in buckets {
        let bound = series.split("le=\"").nth(1).and_then(|rest| rest.split('"').next()?.parse().ok());
        assert_eq!(up_to(bound.expect("a bound")), count, "{series}: {point}");
    }
}

/// The agent sends by gRPC through the collector of its node, the manager by HTTP straight to the gateway.
#[test]
fn metrics_traces_and_logs_pass_through_the_shipped_pipelines() {
    let mut world = World::with_containerd("collector");
    let backend = Backend::start(());
    let [node, grpc, http] = [(); 3].map(|()| free_port());
    let _collectors = [gateway(&world, [grpc, http], &backend.url), of_node(&world, node, grpc)];
    let mut manager = world.manager_command();
    manager.args(["--otlp-endpoint", &format!("http://127.0.0.1:{http}"), "--otlp-interval-s", "1"]);
    manager.env("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf");
    world.start_manager_as(manager);
    world.start_agent(&["--otlp-endpoint", &format!("http://127.0.0.1:{node}"), "--otlp-interval-s", "1"]);
    world.wait_ready();
    let _ = world.warren(&["volume", "create", "data"]).succeeded();
    let options =
        ["--mount", "type=volume,source=data,target=/data", "--health", "exec:true", "--health-interval", "1h"];
    world.create("web", 2, &options, "trap 'exit 0' TERM; sleep 1000 & wait");

    let latest = |signal, program: &str, name: &str| received(&backend, signal, program).find(|it| it["name"] == name);
    let (agent, manager) = ("warren-agent", "warren-manager");
    let served = |program: &str| if program == agent { world.agent_metrics() } else { world.manager_metrics() };
    // Of the SDK, of the kernel, and of the kernel by way of the leader.
    for (program, name) in [
        (agent, "warren_health_check_duration_seconds"),
        (agent, "warren_volume_operation_duration_seconds"),
        (agent, "warren_container_start_duration_seconds"),
        (manager, "warren_container_start_duration_seconds"),
    ] {
        let point = until(&format!("{name} of {program} has both containers"), || {
            let metric = latest(METRICS, program, name)?;
            each(&metric["exponentialHistogram"]["dataPoints"]).find(|point| point["count"] == "2").cloned()
        });
        assert_served(name, &point, &served(program));
    }
    for (program, started) in [(agent, "the agent has started"), (manager, "the manager has started")] {
        let mut missing = served(program).names();
        until(&format!("all metrics of {program} have arrived"), || {
            let names: Vec<_> = received(&backend, METRICS, program).map(|mut metric| metric["name"].take()).collect();
            missing.retain(|name| !names.contains(&json!(name)));
            missing.is_empty().then_some(())
        });
        until(started, || received(&backend, LOGS, program).find(|record| record["body"]["stringValue"] == started));
    }
    let call = until("the call has a span", || latest(SPANS, manager, "warren.v1.Services/CreateService"));
    let start = until("a start has a span", || latest(SPANS, agent, "runtime start until exec (kernel)"));
    assert_eq!(call["traceId"].as_str().expect("an id"), start["traceId"]);
    for program in [agent, manager] {
        assert_eq!(served(program).sum("warren_otlp_exports_total", &["result=\"failure\""]), 0.0, "{program}");
    }
}

#[test]
fn dashboards_work_behind_the_shipped_gateway() {
    let mut world = World::with_containerd("collector-store");
    let store = Prometheus::for_pushes(world.directory.path());
    let port = free_port();
    let mut config = shipped("gateway", &[("grpc", port), ("http", free_port())]);
    config["exporters"] = json!({"otlp_http": {"metrics_endpoint": store.otlp_url()}});
    config["service"]["pipelines"] = json!({"metrics": config["service"]["pipelines"]["metrics"]});
    config["service"]["pipelines"]["metrics"]["exporters"] = json!(["otlp_http"]);
    let _gateway = start(&world, "gateway", port, &config, &[]);
    super::first_events::restart_in_a_cluster(&mut world, &store, &format!("http://127.0.0.1:{port}"));
}

#[test]
fn warren_up_has_the_same_resources_in_all_signals_and_a_failed_start_is_an_error() {
    let world = World::with_containerd("collector-up");
    let backend = Backend::start(());
    let port = free_port();
    let _gateway = gateway(&world, [port, free_port()], &backend.url);
    let mut up = World::binary("warren");
    // The directories `manager` and `agent` are then those of the world.
    up.arg("up").args(world.agent_command().get_args().skip(1)).arg("--data-dir").arg(world.directory.path());
    up.args([
        &format!("--otlp-endpoint=http://127.0.0.1:{port}"),
        "--otlp-interval-s=1",
        "--otlp-resources",
        "--otlp-container-logs",
    ]);
    let _up = Process::start("up", &mut up, world.directory.path());
    until("it is up", || (world.warren_line("cluster health").code == 0).then_some(()));
    world.create("web", 1, &[], &format!("echo hello; {EXIT_ON_SIGTERM}"));
    let _ = world
        .warren_line(&format!("service create typo --image {} --restart never -- missing", image_name()))
        .succeeded();

    let error = ("/status/code", json!(2));
    for (signal, service, text, condition) in [
        (METRICS, "warren-manager", "warren_raft_term", None),
        (SPANS, "warren-manager", "schedule container", None),
        (SPANS, "warren-manager", "propose", None),
        (LOGS, "warren-manager", "the manager has started", None),
        (METRICS, "warren-agent", "warren_probe_up", None),
        (SPANS, "warren-agent", "start container", Some(error.clone())),
        (SPANS, "warren-agent", "runtime create (kernel)", Some(error)),
        (LOGS, "warren-agent", "a container has failed", Some(("/severityText", json!("ERROR")))),
        (METRICS, "web", "warren_container_start_duration_seconds", None),
        (LOGS, "web", "hello", None),
    ] {
        until(&format!("{service} has {text}"), || {
            let mut named = received(&backend, signal, service)
                .filter(|item| item["name"] == text || item["body"]["stringValue"] == text);
            named.find(|item| condition.as_ref().is_none_or(|(field, value)| item.pointer(field) == Some(value)))
        });
    }
}
