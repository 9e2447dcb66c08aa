//! Pipelines from an agent to a database, as in deploy/otel-collector: the database has the buckets that the agent serves.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::TcpStream,
    path::Path,
    process::Command,
};

use serde_json::{Value, json};
use warren_tests::{Answer, DnsServer, Process, Transport, World, ask, find, free_port, until};

/// A histogram that the kernel measures.
const HISTOGRAM: &str = "warren_dns_query_duration_seconds";
/// Number of queries in it.
const QUERIES: f64 = 43.0;

/// Counts of buckets. The key `k` stands for the upper bound 2^(k/8) seconds; all bounds that the agent exports have
/// this form.
type Buckets = BTreeMap<i32, f64>;

fn bound(seconds: &str) -> i32 {
    let seconds: f64 = seconds.parse().expect("a bound");
    // Infinity becomes the largest integer.
    (seconds.log2() * 8.0).round() as i32
}

fn count(value: &Value) -> f64 {
    value.as_str().and_then(|count| count.parse().ok()).expect("a count")
}

/// Sends queries that take from some microseconds to half a second.
fn send_queries(world: &World) {
    let _server = DnsServer::start(world.dns_port);
    for transport in [Transport::Udp4, Transport::Udp6, Transport::Tcp4, Transport::Tcp6] {
        for id in 0..10 {
            assert_eq!(ask(transport, world.dns_port, id, "ok.test", 1, 1), Answer::Code(0));
        }
    }
    for id in 0..3 {
        assert_eq!(ask(Transport::Udp4, world.dns_port, id, &format!("second{id}.test"), 1, 2), Answer::Code(0));
    }
}

/// Cumulative buckets on the agent's own endpoint.
fn served(world: &World) -> Buckets {
    let metrics = world.agent_metrics();
    let name = format!("{HISTOGRAM}_bucket");
    let buckets = metrics.matching(&name, &[]).map(|(series, count)| {
        let le = series.split("le=\"").nth(1).and_then(|rest| rest.split('"').next());
        (bound(le.expect("a bucket")), count)
    });
    let buckets: Buckets = buckets.collect();
    assert_eq!(buckets.get(&i32::MAX), Some(&QUERIES), "{}", metrics.text);
    buckets
}

/// Converts exponential buckets to cumulative ones with the same bounds as `cumulative`.
fn add_up(exponential: &Buckets, cumulative: &Buckets) -> Buckets {
    let below = |bound: i32| exponential.range(..=bound).map(|(_, count)| count).sum::<f64>();
    cumulative.keys().map(|bound| (*bound, below(*bound))).collect()
}

/// Starts a server and waits until it accepts connections.
fn start(world: &World, name: &str, port: u16, command: &mut Command) -> Process {
    let process = Process::start(name, command, world.directory.path());
    until(&format!("{name} listens"), || TcpStream::connect(("127.0.0.1", port)).ok());
    process
}

/// Builds the command of a program that `cargo xtask setup --tests` has unpacked.
fn unpacked(program: &str) -> Command {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/tools").join(program);
    assert!(path.is_file(), "{program} is missing: run `cargo xtask setup --tests`");
    Command::new(path)
}

/// Starts a collector that receives OTLP by gRPC and sends it on. Returns its port too.
fn collector(world: &World, name: &str, protocol: &str, endpoint: &str) -> (Process, u16) {
    let port = free_port();
    let mut command = unpacked("rotel/rotel/rotel-agent");
    command
        .args(["start", "--exporter", "otlp", "--otlp-exporter-protocol", protocol])
        .args(["--otlp-exporter-endpoint", endpoint])
        .args(["--otlp-grpc-endpoint", &format!("127.0.0.1:{port}")])
        .args(["--otlp-http-endpoint", &format!("127.0.0.1:{}", free_port())])
        .arg("--pid-file")
        .arg(world.path(&format!("{name}.pid")))
        .arg("--log-file")
        .arg(world.path(&format!("{name}-own.log")));
    (start(world, name, port, &mut command), port)
}

/// Starts a Prometheus with native histograms.
fn prometheus(world: &World, name: &str, config: &Value, options: &[&str]) -> (Process, u16) {
    let (port, file) = (free_port(), world.path(&format!("{name}.yml")));
    // JSON is YAML.
    fs::write(&file, config.to_string()).expect("writable");
    let mut command = Command::new(find("prometheus"));
    command
        .arg(format!("--config.file={}", file.display()))
        .arg(format!("--storage.tsdb.path={}", world.path(name).display()))
        .arg(format!("--web.listen-address=127.0.0.1:{port}"))
        .args(["--enable-feature=native-histograms", "--log.level=warn"])
        .args(options);
    (start(world, name, port, &mut command), port)
}

/// Starts a Prometheus that stores what others write to it.
fn store(world: &World) -> (Process, u16) {
    prometheus(world, "store", &json!({}), &["--web.enable-remote-write-receiver"])
}

/// Current series of a metric, from Prometheus or VictoriaMetrics.
fn query(world: &World, port: u16, metric: &str) -> Vec<Value> {
    let Some((200, body)) = world.get(port, &format!("/api/v1/query?query={metric}")) else { return Vec::new() };
    let answer: Value = serde_json::from_str(&body).expect("JSON");
    answer["data"]["result"].as_array().cloned().unwrap_or_default()
}

#[test]
fn exponential_histograms_are_exact_behind_a_gateway_and_after_remote_write() {
    let mut world = World::empty("gateway");
    // Agent, collector of the node, gateway, VictoriaMetrics.
    let port = free_port();
    let mut command = unpacked("victoria-metrics/usr/bin/victoria-metrics");
    command
        .arg(format!("-storageDataPath={}", world.path("victoria").display()))
        .arg(format!("-httpListenAddr=127.0.0.1:{port}"))
        // Otherwise queries omit the latest 30 seconds.
        .args(["-search.latencyOffset=0", "-loggerLevel=WARN"]);
    let _victoria = start(&world, "victoria-metrics", port, &mut command);
    let (_gateway, gateway) = collector(&world, "gateway", "http", &format!("http://127.0.0.1:{port}/opentelemetry"));
    let (_node, node) = collector(&world, "node", "grpc", &format!("http://127.0.0.1:{gateway}"));
    world.start_observer(&["--otlp-endpoint", &format!("http://127.0.0.1:{node}"), "--otlp-interval-s", "1"]);
    // Agent, Prometheus that scrapes it, remote write, Prometheus that stores.
    let (_store, stored) = store(&world);
    let config = json!({
        "global": {"scrape_interval": "1s"},
        "scrape_configs": [{
            "job_name": "warren-agent",
            "static_configs": [{"targets": [format!("127.0.0.1:{}", world.agent_port)]}],
        }],
        "remote_write": [{
            "url": format!("http://127.0.0.1:{stored}/api/v1/write"),
            "send_native_histograms": true,
            "queue_config": {"batch_send_deadline": "1s"},
        }],
    });
    let _scraper = prometheus(&world, "scraper", &config, &[]);

    send_queries(&world);
    let written = until("Prometheus has all queries", || {
        let series = query(&world, stored, HISTOGRAM);
        let histogram = &series.first()?["histogram"][1];
        let buckets = histogram["buckets"].as_array()?.iter();
        // A bucket has the kind of its bounds, the bounds and the count.
        let buckets = buckets.map(|bucket| (bound(bucket[2].as_str().expect("a bound")), count(&bucket[3])));
        (count(&histogram["count"]) == QUERIES).then(|| buckets.collect::<Buckets>())
    });
    let pushed = until("VictoriaMetrics has all queries", || {
        let series = query(&world, port, &format!("{HISTOGRAM}_bucket"));
        let buckets = series.iter().map(|series| {
            let range = series["metric"]["vmrange"].as_str().expect("an exponential bucket");
            (bound(range.split("...").nth(1).expect("two bounds")), count(&series["value"][1]))
        });
        let buckets: Buckets = buckets.collect();
        (buckets.values().sum::<f64>() == QUERIES).then_some(buckets)
    });
    assert_eq!(pushed, written);
    assert!(pushed.len() > 3, "{pushed:?}");
    let served = served(&world);
    assert_eq!(add_up(&pushed, &served), served);
}

#[test]
fn fixed_buckets_are_exact_after_a_collector_and_remote_write() {
    let mut world = World::empty("remote-write");
    let (_store, stored) = store(&world);
    let port = free_port();
    let mut command = unpacked("victoria-metrics/usr/bin/vmagent");
    command
        .arg(format!("-remoteWrite.url=http://127.0.0.1:{stored}/api/v1/write"))
        .arg(format!("-remoteWrite.tmpDataPath={}", world.path("vmagent").display()))
        .arg(format!("-httpListenAddr=127.0.0.1:{port}"))
        .args(["-remoteWrite.forcePromProto", "-remoteWrite.flushInterval=1s", "-loggerLevel=WARN"]);
    let _collector = start(&world, "vmagent", port, &mut command);
    let mut observer = world.observer_command();
    observer
        .args(["--otlp-endpoint", &format!("http://127.0.0.1:{port}/opentelemetry")])
        .args(["--otlp-interval-s", "1", "--otlp-signals", "metrics"])
        .env("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")
        .env("OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION", "explicit_bucket_histogram");
    world.start_observer_as(observer);

    send_queries(&world);
    let written = until("Prometheus has all queries", || {
        let series = query(&world, stored, &format!("{HISTOGRAM}_bucket"));
        let buckets = series
            .iter()
            .map(|series| (bound(series["metric"]["le"].as_str().expect("a bound")), count(&series["value"][1])));
        let buckets: Buckets = buckets.collect();
        (buckets.get(&i32::MAX) == Some(&QUERIES)).then_some(buckets)
    });
    assert_eq!(written, served(&world));
}

/// The collector itself refuses a configuration that uses an undefined component, and ignores one that is not used.
#[test]
fn configurations_define_the_components_that_they_use() {
    for name in ["agent", "gateway", "scrape"] {
        let file = format!("{}/../deploy/otel-collector/{name}.yaml", env!("CARGO_MANIFEST_DIR"));
        let config = fs::read_to_string(file).expect("readable");
        let config: Value = serde_saphyr::from_str(&config).expect("YAML");
        let pipelines = config["service"]["pipelines"].as_object().expect("pipelines");
        for kind in ["receivers", "processors", "exporters"] {
            let used = pipelines.values().filter_map(|pipeline| pipeline[kind].as_array()).flatten();
            let used: BTreeSet<_> = used.filter_map(Value::as_str).collect();
            let defined = config[kind].as_object().into_iter().flatten();
            let defined: BTreeSet<_> = defined.map(|(component, _)| component.as_str()).collect();
            assert_eq!(used, defined, "{kind} of {name}.yaml");
        }
    }
}
