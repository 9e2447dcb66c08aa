//! Export by OTLP to a collector (rotel).

use std::{
    collections::{BTreeSet, HashMap},
    fs,
    path::PathBuf,
    process::Command,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use axum::{
    body::Bytes,
    http::{StatusCode, Uri},
    response::IntoResponse,
};
use warren_tests::{Answer, Cli as _, DnsServer, Process, Transport, World, ask, find, free_port, until};

use crate::ingress::serving::curl;

/// Starts a collector that prints what it receives.
pub(super) fn collector(world: &World, port: u16) -> Process {
    collector_at(world, port, free_port())
}

fn collector_at(world: &World, port: u16, http: u16) -> Process {
    let binary = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../target/tools/rotel/rotel/rotel-agent");
    assert!(binary.is_file(), "the collector is missing: run `cargo xtask setup --tests`");
    let mut command = Command::new(binary);
    command
        .arg("start")
        .args([
            "--debug-log",
            "metrics",
            "--debug-log",
            "traces",
            "--debug-log",
            "logs",
            "--debug-log-verbosity",
            "detailed",
            "--exporter",
            "blackhole",
        ])
        .args([
            "--otlp-grpc-endpoint",
            &format!("127.0.0.1:{port}"),
            "--otlp-http-endpoint",
            &format!("127.0.0.1:{http}"),
        ])
        .arg("--pid-file")
        .arg(world.path("rotel.pid"))
        .arg("--log-file")
        .arg(world.path("rotel.log"));
    Process::start("collector", &mut command, world.directory.path())
}

/// An HTTP server that keeps its requests, and gives the same response to all.
pub(crate) struct Backend {
    pub(crate) url: String,
    requests: Arc<Mutex<Vec<Request>>>,
    _runtime: tokio::runtime::Runtime,
}

/// When a request has arrived, its path and its body.
type Request = (Instant, Uri, Bytes);

impl Backend {
    pub(crate) fn start(response: impl IntoResponse + Clone + Send + Sync + 'static) -> Self {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let requests = Arc::new(Mutex::new(Vec::new()));
        let kept = Arc::clone(&requests);
        let router = axum::Router::new().fallback(move |uri: Uri, body: Bytes| async move {
            kept.lock().expect("no panic").push((Instant::now(), uri, body));
            response
        });
        runtime.spawn(async { axum::serve(listener, router).await });
        Self { url, requests, _runtime: runtime }
    }

    pub(crate) fn requests(&self) -> Vec<Request> {
        self.requests.lock().expect("no panic").clone()
    }
}

/// Parses the spans that the collector has printed, each as a map of fields.
fn spans(printed: &str) -> Vec<HashMap<&str, &str>> {
    let blocks = printed.split("\nSpan #").skip(1);
    blocks
        .map(|block| {
            // Keeps the first value of each field: the last span is followed by records of the next block.
            let mut span = HashMap::new();
            for (name, value) in block.lines().filter_map(|line| line.split_once(':')) {
                span.entry(name.trim()).or_insert(value.trim());
            }
            span
        })
        .collect()
}

#[test]
fn a_collector_receives_all_metrics_traces_and_logs() {
    let mut world = World::with_containerd("otlp");
    let port = free_port();
    let endpoint = format!("http://127.0.0.1:{port}");
    let push = ["--otlp-endpoint", &endpoint, "--otlp-interval-s", "1"];
    // Exports spans every 200 ms instead of the longer default.
    let mut manager = world.manager_command();
    manager.args(push).arg("--otlp-semantic-conventions").env("OTEL_BSP_SCHEDULE_DELAY", "200");
    world.start_manager_as(manager);
    // The collector is not running at first: no count is lost, and the failure is logged once.
    world.start_agent(&push);
    world.wait_ready();
    until("exports have failed", || {
        (world.agent_metrics().sum("warren_otlp_exports_total", &["result=\"failure\"", "signal=\"metrics\""]) >= 2.0)
            .then_some(())
    });
    let collector = collector(&world, port);
    until("exports succeed", || {
        (world.agent_metrics().sum("warren_otlp_exports_total", &["result=\"success\"", "signal=\"metrics\""]) >= 2.0)
            .then_some(())
    });
    // The service is created only now: its spans might have been dropped while the collector was not running yet.
    let script = "trap 'exit 0' TERM; httpd -f -p 8000 & wait";
    world.create("web", 2, &["--publish", "name=http,target=8000"], script);
    let received = || collector.log() + &fs::read_to_string(world.path("rotel.log")).unwrap_or_default();
    until("the starts are counted", || {
        world.agent_metrics().names().contains("warren_container_start_duration_seconds").then_some(())
    });
    for name in world.agent_metrics().names() {
        until(&format!("the collector has {name}"), || received().contains(&name).then_some(()));
    }
    assert!(received().contains("ExponentialHistogram"), "kernel histograms are exponential\n{}", received());
    let log = world.agent.as_ref().expect("it runs").log();
    assert_eq!(log.matches("metrics cannot be exported by OTLP").count(), 1, "{log}");
    assert_eq!(log.matches("metrics are exported by OTLP again").count(), 1, "{log}");

    // No container listens on this port: the ingress answers itself.
    let _ = world.warren(&["ingress", "create", "web", "--service", "web", "--port", "80"]).succeeded();
    let client = "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    until("the ingress answers", || (curl(&["--header", client, "http://a.example/"]).code == 0).then_some(()));

    // Both processes export spans: for the call, for the state change within it, and for the work on the container.
    let _ = world.warren(&["service", "rm", "web", "--wait"]).succeeded();
    for sought in [
        "warren.v1.Services/DeleteService",
        "propose",
        "container stop",
        "container clean",
        "rpc.server.call.duration",
        "process.cpu.time",
        "0af7651916cd43dd8448eb211c80319c",
        "the manager has started",
    ] {
        until(&format!("the collector has {sought}: {}", received()), || received().contains(sought).then_some(()));
    }
    // One trace leads from the call to the container's process, as the kernel saw it.
    let steps = [
        "propose",
        "schedule container",
        "dispatch container",
        "start container",
        "pull image",
        "unpack image",
        "prepare network",
        "create task",
        "runtime create (kernel)",
        "start task",
        "runtime start until exec (kernel)",
        "exec until listening (kernel)",
    ];
    until("the collector has the last step", || received().contains(steps[11]).then_some(()));
    let created = received();
    let spans = self::spans(&created);
    let trace =
        &spans.iter().find(|span| span["Name"] == "warren.v1.Services/CreateService").expect("the call")["Trace ID"];
    let names: BTreeSet<_> = spans.iter().filter(|span| span["Trace ID"] == *trace).map(|span| span["Name"]).collect();
    assert_eq!(Vec::from_iter(steps.into_iter().filter(|step| !names.contains(step))), [""; 0], "{names:?}");
    // Exemplars of the histogram lead to the same spans.
    let starts = spans.iter().filter(|span| span["Name"] == "runtime start until exec (kernel)");
    let starts: Vec<_> = starts.filter(|span| span["Trace ID"] == *trace).map(|span| span["ID"]).collect();
    assert!(starts.iter().any(|id| created.contains(&format!("-> Span ID: {id}"))), "{starts:?}");
    for port in [world.agent_port, world.manager_port] {
        until("a bucket has the span of a start", || {
            let (_, text) = world.get_as(port, "/metrics", "application/openmetrics-text;version=1.0.0")?;
            let name = "warren_container_start_duration_seconds_bucket";
            let buckets: Vec<_> = text.lines().filter(|line| line.starts_with(name)).collect();
            let mut exemplars = starts.iter().map(|id| format!(" # {{trace_id=\"{trace}\",span_id=\"{id}\"}} "));
            exemplars.any(|exemplar| buckets.iter().any(|line| line.contains(&exemplar))).then_some(())
        });
    }
    // The span of the state change is a child of the call's.
    let printed = received();
    let spans = self::spans(&printed);
    let call = spans.iter().find(|span| span["Name"] == "warren.v1.Services/DeleteService").expect("the call");
    assert!(spans.iter().any(|span| span["Name"] == "propose" && span["Parent ID"] == call["ID"]), "{spans:?}");
    let request = spans.iter().find(|span| span["Name"] == "GET /").expect("a request through the ingress");
    assert_eq!(request["Parent ID"], "b7ad6b7169203331", "it continues the client's trace");
    for signal in ["metrics", "traces", "logs"] {
        let labels = ["result=\"success\"".to_owned(), format!("signal=\"{signal}\"")];
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        assert!(world.manager_metrics().sum("warren_otlp_exports_total", &labels) >= 1.0, "{signal}");
    }
    // Metrics that are exported under semantic-convention names are not on the Prometheus endpoint.
    assert!(world.manager_metrics().names().iter().all(|name| !name.starts_with("rpc_")));
}

#[test]
fn a_slow_dns_query_is_a_trace_with_an_exemplar() {
    let mut world = World::empty("otlp-dns");
    let http = free_port();
    let collector = collector_at(&world, free_port(), http);
    let _server = DnsServer::start(world.dns_port);
    let mut observer = world.observer_command();
    observer
        .args([
            "--otlp-endpoint",
            &format!("http://127.0.0.1:{http}"),
            "--otlp-interval-s",
            "1",
            "--dns-slow-ms",
            "300",
        ])
        .env("OTEL_BSP_SCHEDULE_DELAY", "200")
        .env("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")
        .env("OTEL_EXPORTER_OTLP_COMPRESSION", "none")
        .env("OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", "delta");
    world.start_observer_as(observer);
    // The server answers only when this is sent again.
    assert_eq!(ask(Transport::Udp4, world.dns_port, 1, "second.test", 12, 2), Answer::Code(0));
    let received = || collector.log() + &fs::read_to_string(world.path("rotel.log")).unwrap_or_default();
    let (trace, id) = until("the collector has the span", || {
        let printed = received();
        let span = spans(&printed).into_iter().find(|span| span.get("Name") == Some(&"DNS query (kernel)"))?;
        span.values()
            .any(|value| value.contains("second.test."))
            .then(|| (span["Trace ID"].to_owned(), span["ID"].to_owned()))
    });
    let openmetrics = "application/openmetrics-text;version=1.0.0";
    let (_, text) = world.get_as(world.agent_port, "/metrics", openmetrics).expect("metrics");
    let exemplar = format!(" # {{trace_id=\"{trace}\",span_id=\"{id}\"}} ");
    let line = text.lines().find(|line| line.contains(&exemplar)).unwrap_or_else(|| panic!("no {exemplar} in {text}"));
    assert!(line.starts_with("warren_dns_query_duration_seconds_bucket") && line.contains("type=\"PTR\""), "{line}");
    until("the collector has the exemplar", || received().contains(&format!("-> Span ID: {id}")).then_some(()));
    assert!(received().contains("AGGREGATION_TEMPORALITY_DELTA"), "{}", received());
}

#[test]
fn a_collector_that_asks_for_a_pause_gets_it() {
    let mut world = World::empty("otlp-throttled");
    let collector = Backend::start((StatusCode::TOO_MANY_REQUESTS, [("retry-after", "3")]));
    let mut manager = world.manager_command();
    manager.args(["--otlp-endpoint", &collector.url, "--otlp-interval-s", "1"]);
    manager.env("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf").env("OTEL_BSP_SCHEDULE_DELAY", "200");
    world.start_manager_as(manager);
    let _ = world.warren(&["volume", "create", "traced"]).succeeded();
    for path in ["/v1/metrics", "/v1/traces", "/v1/logs"] {
        let pause = until(&format!("{path} is retried"), || {
            let mut times = collector.requests().into_iter().filter(|(_, uri, _)| uri == path).map(|(at, ..)| at);
            times.next().zip(times.next()).map(|(first, second)| second - first)
        });
        assert!(pause >= Duration::from_secs(3), "{path}: {pause:?}");
    }
}

#[test]
fn a_silent_collector_does_not_delay_agent_shutdown() {
    let mut world = World::with_containerd("silent");
    // Accepts connections, but never responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoint = format!("http://{}", silent.local_addr().expect("an address"));
    let (connected, connections) = std::sync::mpsc::channel();
    let accepting = std::thread::spawn(move || {
        let keep = |stream| drop(connected.send(stream));
        silent.incoming().flatten().for_each(keep);
    });
    world.start_manager();
    let mut agent = world.agent_command();
    // A request lasts for an hour, far longer than `terminate` waits.
    agent.args(["--otlp-endpoint", &endpoint, "--otlp-interval-s", "1"]).env("OTEL_EXPORTER_OTLP_TIMEOUT", "3600000");
    world.agent = Some(Process::start("agent", &mut agent, world.directory.path()));
    world.wait_ready();
    let _connection = connections.recv_timeout(Duration::from_secs(60)).expect("it is asked");
    assert!(world.agent.take().expect("it runs").terminate().success());
    assert!(!accepting.is_finished(), "the collector was there");
}

/// nginx in front of a collector: it requires TLS, a client certificate and a token, for gRPC on one port and for HTTP
/// on another.
fn guard(world: &World, [grpc, http]: [u16; 2], [tls_grpc, tls_http]: [u16; 2]) -> Process {
    for name in ["server", "client"] {
        let certified = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).expect("a certificate");
        fs::write(world.path(&format!("{name}.pem")), certified.cert.pem()).expect("writable");
        fs::write(world.path(&format!("{name}.key")), certified.signing_key.serialize_pem()).expect("writable");
    }
    let directory = world.directory.path().display();
    let config = format!(
        "daemon off;\nmaster_process off;\npid {directory}/nginx.pid;\nerror_log stderr;\nevents {{}}\nhttp {{\n  access_log off;\n  \
         client_body_temp_path {directory}/body;\n  proxy_temp_path {directory}/proxy;\n  fastcgi_temp_path {directory}/f;\n  \
         uwsgi_temp_path {directory}/u;\n  scgi_temp_path {directory}/s;\n  client_max_body_size 8m;\n  \
         ssl_certificate {directory}/server.pem;\n  ssl_certificate_key {directory}/server.key;\n  \
         ssl_client_certificate {directory}/client.pem;\n  ssl_verify_client on;\n  \
         server {{ listen 127.0.0.1:{tls_grpc} ssl http2; location / {{\n    \
         if ($http_authorization != 'Bearer sesame') {{ return 401; }}\n    grpc_pass grpc://127.0.0.1:{grpc}; }} }}\n  \
         server {{ listen 127.0.0.1:{tls_http} ssl; location / {{\n    \
         if ($http_authorization != 'Bearer sesame') {{ return 401; }}\n    proxy_pass http://127.0.0.1:{http}; }} }}\n}}\n"
    );
    let file = world.path("nginx.conf");
    fs::write(&file, config).expect("writable");
    let mut command = Command::new(find("nginx"));
    Process::start("nginx", command.arg("-c").arg(&file), world.directory.path())
}

#[test]
fn variables_that_are_meant_for_any_sdk_do_not_stop_the_export() {
    let mut world = World::empty("otlp-variables");
    let collector = Backend::start(());
    let mut manager = world.manager_command();
    manager.args(["--otlp-endpoint", &format!("{}/v1/metrics", collector.url)]).envs([
        ("OTEL_PROPAGATORS", "b3"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "0"),
        ("OTEL_BLRP_MAX_QUEUE_SIZE", "0"),
    ]);
    world.start_manager_as(manager);
    for path in ["/v1/metrics", "/v1/logs"] {
        until(path, || collector.requests().into_iter().find(|(_, uri, _)| uri == path));
    }
    let log = world.manager.as_ref().expect("it runs").log();
    assert_eq!(log.matches("OTEL_PROPAGATORS: \"b3\" is ignored").count(), 1, "{log}");
}

#[test]
fn otlp_supports_tls_client_certificates_and_tokens() {
    let mut world = World::empty("otlp-tls");
    let (plain, tls) = ([free_port(), free_port()], [free_port(), free_port()]);
    let collector = collector_at(&world, plain[0], plain[1]);
    let nginx = guard(&world, plain, tls);
    let token = world.path("token");
    fs::write(&token, "# for the gateway\nauthorization=Bearer wrong\n").expect("writable");
    // Metrics and logs by gRPC, traces by HTTP.
    let mut manager = world.manager_command();
    manager
        .arg("--otlp-headers-file")
        .arg(&token)
        .args(["--otlp-interval-s", "1"])
        .env("OTEL_BSP_SCHEDULE_DELAY", "200")
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("https://localhost:{}", tls[0]))
        .env("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", format!("https://localhost:{}/v1/traces", tls[1]))
        .env("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/protobuf")
        .env("OTEL_EXPORTER_OTLP_CERTIFICATE", world.path("server.pem"))
        .env("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", world.path("client.pem"))
        .env("OTEL_EXPORTER_OTLP_CLIENT_KEY", world.path("client.key"));
    world.start_manager_as(manager);
    let exports = |signal: &str, result: &str| {
        let labels = [format!("signal=\"{signal}\""), format!("result=\"{result}\"")];
        let _ = world.warren(&["service", "ls"]);
        world.manager_metrics().sum("warren_otlp_exports_total", &labels.each_ref().map(String::as_str))
    };
    for signal in ["metrics", "traces", "logs"] {
        until(&format!("{signal} are refused"), || (exports(signal, "failure") >= 1.0).then_some(()));
        assert_eq!(exports(signal, "success"), 0.0, "{signal}");
    }
    let log = world.manager.as_ref().expect("it runs").log();
    assert_eq!(log.matches("HTTP status 401 Unauthorized").count(), 3, "{log}");
    // The token is reloaded without a restart.
    fs::write(&token, "authorization=Bearer sesame\n").expect("writable");
    for signal in ["metrics", "traces", "logs"] {
        until(&format!("{signal} are taken: {}", nginx.log()), || (exports(signal, "success") >= 1.0).then_some(()));
    }
    let received = || collector.log() + &fs::read_to_string(world.path("rotel.log")).unwrap_or_default();
    for sought in ["warren_raft_term", "warren.v1.Services/ListServices"] {
        until(&format!("the collector has {sought}"), || received().contains(sought).then_some(()));
    }
    // Without the authority's certificate the collector is not trusted, and the reason is in the log.
    let _ = world.manager.take().expect("it runs").terminate();
    let mut manager = world.manager_command();
    manager.args(["--otlp-endpoint", &format!("https://localhost:{}", tls[0]), "--otlp-interval-s", "1"]);
    world.start_manager_as(manager);
    until("the reason is in the log", || {
        let log = world.manager.as_ref().expect("it runs").log();
        log.contains("is not trusted: give it, or that of its CA, to OTEL_EXPORTER_OTLP_CERTIFICATE").then_some(())
    });
}
