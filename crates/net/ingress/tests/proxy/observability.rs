//! Trace context, spans and the access log.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn containers_get_the_trace_of_a_request() {
    let (mut world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    let valid = "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00\r\ntracestate: a=1\r\n";
    // The second one samples almost none.
    for share in [None, Some(f64::MIN_POSITIVE)] {
        world.settings.trace_share = share;
        world.forward_to(&[server]).await;
        // Returns the headers about the trace that arrive.
        let arriving = async |headers: &str| {
            let answer = world.send(&format!("GET / HTTP/1.1\r\nhost: a\r\n{headers}connection: close\r\n\r\n")).await;
            let lines = answer.lines().filter(|line| line.starts_with("trace"));
            lines.map(|line| format!("{line}\r\n")).collect::<String>()
        };
        let arrived = arriving(valid).await;
        assert!(valid.lines().all(|line| arrived.contains(line)) && arrived.len() == valid.len(), "{arrived}");
        for without in ["", "traceparent: 1\r\ntracestate: a=1\r\n"] {
            let new = arriving(without).await;
            if share.is_none() {
                assert_eq!(new, "", "otherwise the container would not begin a trace of its own");
            } else {
                assert!(new.starts_with("traceparent: 00-") && new.ends_with("-00\r\n") && new.len() == 70, "{new}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sampled_requests_have_spans() {
    let (mut world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    world.settings.trace_share = Some(0.0);
    world.forward_to(&[server]).await;
    let ask = async |flags: &str| {
        let trace = format!("traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-{flags}\r\n");
        world.send(&format!("GET /a?b HTTP/1.1\r\nhost: a.example\r\n{trace}connection: close\r\n\r\n")).await
    };
    assert!(ask("00").await.contains("-b7ad6b7169203331-00\r\n"));
    let answer = ask("01").await;
    let request = v1::IngressControl { take_spans: true, ..Default::default() };
    let report = call(&world.control, &request).await.expect("it answers");
    let scope = ScopeSpans::decode(&report.spans[..]).expect("spans");
    let [span] = &scope.spans[..] else { panic!("there is one span: {scope:?}") };
    assert_eq!((span.name.as_str(), &span.parent_span_id[..]), ("GET /", &b"\xb7\xad\x6b\x71\x69\x20\x33\x31"[..]));
    let id: String = span.span_id.iter().map(|byte| format!("{byte:02x}")).collect();
    assert!(answer.contains(&format!("-{id}-01\r\n")), "the container gets {id} as parent: {answer}");
    let value = |key: &str| {
        let attribute = span.attributes.iter().find(|attribute| attribute.key == key);
        attribute.and_then(|attribute| attribute.value.clone()?.value)
    };
    for (key, expected) in [
        ("http.request.method", "GET"),
        ("url.path", "/a"),
        ("server.address", "a.example"),
        ("client.address", "127.0.0.1"),
        ("warren.container", "web-1"),
    ] {
        assert_eq!(value(key), Some(Value::StringValue(expected.to_owned())), "{key}");
    }
    assert_eq!(value("http.response.status_code"), Some(Value::IntValue(200)));
    let report = call(&world.control, &request).await.expect("it answers");
    assert!(report.spans.is_empty(), "each span is reported once");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_access_log_has_a_json_object_for_each_request() {
    let (mut world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    // The program itself, because the log is its standard error. It replaces the ingress in this process.
    let [http, https] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    world.http = http.local_addr().expect("an address");
    world.https = https.local_addr().expect("an address");
    world.control = world.control.with_file_name("program.sock");
    let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_warren-ingress"));
    program.arg("--control").arg(&world.control).kill_on_drop(true);
    program.stdin(OwnedFd::from(http)).stdout(OwnedFd::from(https)).stderr(Stdio::piped());
    let mut program = program.spawn().expect("it starts");
    until("it listens", async || UnixStream::connect(&world.control).await.is_ok()).await;
    world.settings.set_access_log(v1::AccessLog::Json);
    world.settings.access_log_share = 1.0;
    world.forward_to(&[server]).await;

    let trace = "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";
    let headers = format!("host: a.example\r\nuser-agent: \"}}\\\t{{\r\n{trace}\r\nconnection: close");
    let _ = world.send(&format!("GET /a?b=%0A HTTP/1.1\r\n{headers}\r\n\r\n")).await;
    let mut lines = BufReader::new(program.stderr.take().expect("a pipe")).lines();
    let mut logged = async || {
        let next = async {
            loop {
                let line = lines.next_line().await.expect("readable").expect("it runs");
                // Other messages are text.
                if line.starts_with('{') {
                    break line;
                }
            }
        };
        tokio::time::timeout(MAX_WAIT, next).await.expect("it is logged")
    };
    let line = logged().await;
    let fields: serde_json::Value = serde_json::from_str(&line).expect("JSON");
    assert!(fields["path"] == "/a?b=%0A" && fields["user_agent"] == "\"}\\\t{", "{line}");
    assert!(fields["status"] == 200 && fields["container"] == "web-1" && fields["upstream_ms"].is_number(), "{line}");
    assert_eq!(fields["trace_id"], "0af7651916cd43dd8448eb211c80319c");

    // A connection whose TLS the container terminates is logged too. This container never answers.
    let passed = |spec: &mut v1::IngressSpec| {
        spec.rules[0].host = "*.example".to_owned();
        spec.tls = Some(v1::IngressTls { passthrough: true, ..Default::default() });
    };
    world.forward_as(&[server], passed).await;
    let tls = trusting(&[]).with_no_client_auth();
    let name = ServerName::try_from("b.example").expect("valid");
    let stream = TcpStream::connect(world.https).await.expect("it listens");
    let _client = tokio::spawn(TlsConnector::from(Arc::new(tls)).connect(name, stream));
    let line = logged().await;
    let fields: serde_json::Value = serde_json::from_str(&line).expect("JSON");
    assert!(fields["host"] == "b.example" && fields["protocol"] == "TLS" && fields["container"] == "web-1", "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_that_cannot_be_reached_are_reported() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    let report = async || call(&world.control, &v1::IngressControl::default()).await.expect("it answers");
    let up = |report: &v1::IngressReport| -> Vec<_> {
        report.containers.iter().map(|container| (container.name.clone(), container.up)).collect()
    };
    // Nobody listens at the first address.
    world.forward_to(&[SocketAddr::from(([127, 0, 0, 77], server.port())), server]).await;
    let noticed = async {
        loop {
            assert!(world.send(GET).await.starts_with("HTTP/1.1 200"));
            let report = report().await;
            let is_timed = |series: &v1::Series| {
                series.metric == "warren_ingress_upstream_duration_seconds" && series.labels["backend"] == "web"
            };
            if up(&report) == [("web-1".to_owned(), false), ("web-2".to_owned(), true)]
                && report.series.iter().any(is_timed)
            {
                break;
            }
        }
    };
    tokio::time::timeout(MAX_WAIT, noticed).await.expect("the failure is reported");
    world.forward_to(&[server]).await;
    assert_eq!(up(&report().await), [("web-1".to_owned(), true)], "the other container is gone");
}
