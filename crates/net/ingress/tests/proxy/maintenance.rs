//! Starts and replacements of the process, and paused ingresses.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_draining_process_closes_connections_after_their_requests() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    world.forward_to(&[server]).await;
    let mut client = TcpStream::connect(world.http).await.expect("it listens");
    let request = "GET / HTTP/1.1\r\nhost: a.example\r\n\r\n";
    client.write_all(request.as_bytes()).await.expect("sent");
    assert!(head(&mut client).await.expect("an answer").starts_with("HTTP/1.1 200"));
    let drain = v1::IngressControl { drain: true, ..Default::default() };
    let report = call(&world.control, &drain).await.expect("it answers");
    assert!(report.series.iter().any(|series| series.metric == "warren_ingress_requests_total"), "{report:?}");
    let mut rest = Vec::new();
    let read = client.read_to_end(&mut rest);
    tokio::time::timeout(SOON, read).await.expect("it closes the connection").expect("read");
    assert!(TcpStream::connect(world.http).await.is_err(), "it accepts no more");
}

/// Sends a request, and returns what comes back until the connection is closed.
async fn ask_last(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> String {
    stream.write_all(b"GET / HTTP/1.1\r\nhost: a.example\r\n\r\n").await.expect("sent");
    let mut answer = String::new();
    let read = stream.read_to_string(&mut answer);
    tokio::time::timeout(SOON, read).await.expect("it closes the connection").expect("read");
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn a_draining_process_answers_requests_that_are_on_their_way() {
    let (mut world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    let site = rcgen::generate_simple_self_signed(vec!["a.example".to_owned()]).expect("a certificate");
    let pem = site.cert.pem() + &site.signing_key.serialize_pem();
    world.settings.secrets = [("site".to_owned(), pem.into_bytes())].into();
    let with_tls = |spec: &mut v1::IngressSpec| {
        spec.rules[0].host = "a.example".to_owned();
        spec.tls = Some(v1::IngressTls { secret_name: "site".to_owned(), allow_http: true, ..Default::default() });
    };
    world.forward_as(&[server], with_tls).await;
    let mut kept = TcpStream::connect(world.http).await.expect("it listens");
    kept.write_all(b"GET / HTTP/1.1\r\nhost: a.example\r\n\r\n").await.expect("sent");
    // The body is the head of the request.
    for part in ["an answer", "its body"] {
        assert!(head(&mut kept).await.is_some(), "{part}");
    }
    let tls = trusting(&[site.cert.der()]).with_no_client_auth();
    let new = TcpStream::connect(world.https).await.expect("it listens");
    let name = ServerName::try_from("a.example").expect("valid");
    let mut new = TlsConnector::from(Arc::new(tls)).connect(name, new).await.expect("a certificate");

    call(&world.control, &v1::IngressControl { drain: true, ..Default::default() }).await.expect("it answers");
    until("it accepts no more", async || TcpStream::connect(world.http).await.is_err()).await;
    // Sent concurrently: a draining process waits only two seconds for a last request on each connection.
    let (new, kept) = tokio::join!(ask_last(&mut new), ask_last(&mut kept));
    for answer in [new, kept] {
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_wait_for_the_first_configuration() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 1).await);
    let (answer, ()) = tokio::join!(world.send(GET), async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        world.forward_to(&[server]).await;
    });
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

/// Waits until this many requests wait because their ingress is paused.
async fn until_waiting(world: &World, count: f64) {
    until_value(world, "warren_ingress_paused_requests", None, v1::series::Value::Gauge(count)).await;
}

/// Pauses an ingress, whose requests then wait for up to `longest`.
fn pauses(longest: Duration) -> impl FnOnce(&mut v1::IngressSpec) {
    move |spec| spec.pause = Some(longest.into())
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_wait_while_their_ingress_is_paused() {
    let (world, (old, connections)) = (start().await, echo("127.0.0.1:0", 9).await);
    let (new, _) = echo("127.0.0.1:0", 9).await;
    world.forward_as(&[old], pauses(Duration::from_secs(60))).await;
    let mut requests = Vec::new();
    for count in [1.0, 2.0] {
        let mut stream = TcpStream::connect(world.http).await.expect("it listens");
        stream.write_all(GET.as_bytes()).await.expect("sent");
        until_waiting(&world, count).await;
        requests.push(stream);
    }
    drop(requests.pop());
    until_waiting(&world, 1.0).await;
    // The time that a request waits does not count for its timeout.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    world.forward_as(&[new], |spec| spec.request_timeout = Some(Duration::from_secs(1).into())).await;
    let (mut waiting, mut answer) = (requests.remove(0), String::new());
    let read = tokio::time::timeout(SOON, waiting.read_to_string(&mut answer)).await;
    assert!(read.is_ok() && answer.starts_with("HTTP/1.1 200"), "{read:?}: {answer}");
    assert_eq!(connections.load(Ordering::Relaxed), 0, "the new configuration has another container");

    world.forward_as(&[old], pauses(Duration::from_millis(50))).await;
    let answer = world.send(GET).await;
    assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("retry-after: 1\r\n"), "{answer}");
    assert_eq!(connections.load(Ordering::Relaxed), 0, "it is not forwarded");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_pause_does_not_overload_containers() {
    let world = start().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let server = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            head(&mut stream).await.expect("a request");
            tokio::time::sleep(Duration::from_millis(200)).await;
            let answer = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
            stream.write_all(answer.as_bytes()).await.expect("sent");
        }
    });
    world.forward_as(&[server], pauses(Duration::from_secs(60))).await;
    let resume = async {
        until_waiting(&world, 3.0).await;
        world.forward_as(&[server], |spec| spec.max_concurrent_requests = 1).await;
    };
    let (first, second, third, ()) = tokio::join!(world.send(GET), world.send(GET), world.send(GET), resume);
    for answer in [first, second, third] {
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_overflow_a_containers_backlog_after_a_pause_are_not_refused() {
    let (world, socket) = (start().await, tokio::net::TcpSocket::new_v4().expect("a socket"));
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let listener = socket.listen(0).expect("it listens");
    let server = listener.local_addr().expect("an address");
    world.forward_as(&[server], pauses(Duration::from_secs(60))).await;
    let resume = async {
        until_waiting(&world, 2.0).await;
        world.forward_to(&[server]).await;
        // The container is busy for longer than a connection may usually take.
        tokio::time::sleep(Duration::from_secs(3)).await;
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                head(&mut stream).await.expect("a request");
                stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").await.expect("sent");
            }
        });
    };
    let (first, second, ()) = tokio::join!(world.send(GET), world.send(GET), resume);
    for answer in [first, second] {
        assert!(answer.starts_with("HTTP/1.1 204"), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_draining_process_refuses_requests_of_paused_ingresses() {
    let (world, (server, connections)) = (start().await, echo("127.0.0.1:0", 9).await);
    world.forward_as(&[server], pauses(Duration::from_secs(60))).await;
    let mut stream = TcpStream::connect(world.http).await.expect("it listens");
    let drain = async {
        until_waiting(&world, 1.0).await;
        call(&world.control, &v1::IngressControl { drain: true, ..Default::default() }).await.expect("it answers")
    };
    // The process would not notice the end of the pause.
    let (answer, _) = tokio::join!(ask_last(&mut stream), drain);
    assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("retry-after: 1\r\n"), "{answer}");
    assert_eq!(connections.load(Ordering::Relaxed), 0, "it is not forwarded");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_while_a_thousand_rules_are_replaced() {
    let (world, (server, connections)) = (start().await, echo("127.0.0.1:0", usize::MAX).await);
    let configure = async |version: usize| {
        let others = (0..1000).map(|i| ingress(&format!("host-{i}.example"), &format!("/v{version}"), server));
        let ingresses = others.chain([ingress("a.example", "/", server)]).collect();
        world.apply(ingresses, vec![service("web", &[server])]).await;
    };
    configure(0).await;
    let mut client = TcpStream::connect(world.http).await.expect("it listens");
    let answered = AtomicUsize::new(0);
    let requests = async {
        loop {
            client.write_all(b"GET / HTTP/1.1\r\nhost: a.example\r\n\r\n").await.expect("it stays open");
            let answer = head(&mut client).await.expect("it stays open");
            assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
            // The body is the head of the request.
            head(&mut client).await.expect("a body");
            answered.fetch_add(1, Ordering::Relaxed);
        }
    };
    let changes = async {
        for version in 1..=10 {
            let before = answered.load(Ordering::Relaxed);
            configure(version).await;
            until("requests are answered", async || answered.load(Ordering::Relaxed) > before).await;
        }
    };
    tokio::select! {
        () = requests => {}
        () = changes => {}
    }
    assert!(connections.load(Ordering::Relaxed) < 10, "connections to the container stay too");
}
