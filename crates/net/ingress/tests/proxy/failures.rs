//! Containers that fail or are slow: retries and timeouts.

use std::convert::Infallible;

use hyper::{server::conn, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};

use super::*;

/// Like httproute-retry-connection-error of the Gateway API.
#[tokio::test(flavor = "multi_thread")]
async fn unreachable_or_disconnecting_servers_lose_no_request() {
    let world = start().await;
    let (server, connections) = echo("127.0.0.1:0", 2).await;
    // Nobody listens at this address.
    let gone = SocketAddr::from(([127, 0, 0, 77], server.port()));
    world.forward_to(&[gone, server]).await;
    for i in 0..20 {
        let answer = world.send(GET).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{i}: {answer}");
    }
    assert!(connections.load(Ordering::Relaxed) >= 10);
    world.forward_to(&[gone]).await;
    let answer = world.send(GET).await;
    assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("retry-after: 1"), "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_is_not_lost_when_a_container_cannot_be_reached() {
    let world = start().await;
    let ok = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n".to_owned();
    let (server, received) = scripted("127.0.0.1:0", "whole", ok).await;
    // Nobody listens at the first address, which gets the first or second request.
    world.forward_to(&[SocketAddr::from(([127, 0, 0, 77], server.port())), server]).await;
    let post = "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 5\r\n\r\nwhole";
    for count in 1..=2 {
        let answer = world.send(post).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        assert_eq!(received.lock().expect("no panic").matches("\r\n\r\nwhole").count(), count);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_retried_when_the_only_server_disconnects() {
    let world = start().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    world.forward_to(&[listener.local_addr().expect("an address")]).await;
    let closed = Arc::<AtomicUsize>::default();
    let count = Arc::clone(&closed);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let count = Arc::clone(&count);
            tokio::spawn(async move {
                head(&mut stream).await.expect("a request");
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.expect("sent");
                // The connection is closed while the next request is being sent.
                if head(&mut stream).await.is_some() {
                    count.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    });
    for i in 0..10 {
        let answer = world.send(GET).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{i}: {answer}");
    }
    assert!(closed.load(Ordering::Relaxed) > 0, "no connection was used twice");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_can_serve_one_connection_at_a_time() {
    let world = start().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    world.forward_to(&[listener.local_addr().expect("an address")]).await;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            while head(&mut stream).await.is_some() {
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.expect("sent");
            }
        }
    });
    // Each request is forwarded by another thread, if there are several processors.
    for i in 0..4 {
        let answer = world.send(GET).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{i}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn status_codes_distinguish_client_and_server_errors() {
    let world = start().await;
    let (silent, requests) = closing("").await;
    world.forward_to(&[silent]).await;
    assert!(world.send(GET).await.starts_with("HTTP/1.1 502"));
    // With one container there is no other one to try.
    assert_eq!(requests.load(Ordering::Relaxed), 1);
    for wrong in ["HTTP/1.1 200 OK\r\nfolded: a\r\n b\r\n\r\n", "hello\r\n\r\n"] {
        let (server, requests) = closing(wrong).await;
        world.forward_to(&[server]).await;
        let answer = world.send(GET).await;
        assert!(answer.starts_with("HTTP/1.1 502") && answer.contains("is invalid"), "{answer}");
        assert_eq!(requests.load(Ordering::Relaxed), 1);
    }
    // Errors that the client causes.
    let (server, _) = echo("127.0.0.1:0", 9).await;
    world.forward_as(&[server], |spec| spec.max_body_bytes = 3).await;
    let chunked = "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\nconnection: close\r\n\r\n";
    for (request, status) in [
        ("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\nconnection: close\r\n\r\nabcd".to_owned(), 413),
        ("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 3\r\nconnection: close\r\n\r\nabc".to_owned(), 200),
    ] {
        let answer = world.send(&request).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{request:?}: {answer}");
    }
    // A server that reads the whole body before it answers.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let reading = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    });
    world.forward_as(&[reading], |spec| spec.max_body_bytes = 3).await;
    for (body, status) in [("4\r\nabcd\r\n0\r\n\r\n", 413), ("2\r\nab\n0\n\r\n", 400)] {
        let answer = world.send(&format!("{chunked}{body}")).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{body:?}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_that_does_not_respond_is_avoided() {
    let world = start().await;
    // Connections are accepted by the kernel, and nobody reads.
    let hung = TcpListener::bind("127.0.0.66:0").expect("a port");
    let port = hung.local_addr().expect("an address").port();
    let (server, _) = echo(&format!("127.0.0.1:{port}"), 9).await;
    let timeout = Some(Duration::from_secs(1).into());
    world.forward_as(&[hung.local_addr().expect("an address"), server], |spec| spec.response_timeout = timeout).await;
    let mut late = 0;
    for _ in 0..10 {
        let answer = world.send(GET).await;
        late += usize::from(answer.starts_with("HTTP/1.1 504"));
    }
    assert_eq!(late, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_repeated_after_the_chosen_responses() {
    let world = start().await;
    let busy = "HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    let (busy, requests) = closing(busy).await;
    let retry = |spec: &mut v1::IngressSpec| {
        spec.retry = Some(v1::Retry { codes: vec![503], attempts: 2, ..Default::default() });
    };
    world.forward_as(&[busy], retry).await;
    assert!(world.send(GET).await.starts_with("HTTP/1.1 503"));
    assert_eq!(requests.load(Ordering::Relaxed), 3);
    let post = "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
    assert!(world.send(post).await.starts_with("HTTP/1.1 503"));
    assert_eq!(requests.load(Ordering::Relaxed), 4, "it may not be safe to repeat it");

    let (other, _) = echo(&format!("127.0.0.2:{}", busy.port()), 9).await;
    world.forward_as(&[busy, other], retry).await;
    for _ in 0..4 {
        assert!(world.send(GET).await.starts_with("HTTP/1.1 200"));
    }
    assert!(requests.load(Ordering::Relaxed) > 4, "it still gets some requests first");

    let slowly = |spec: &mut v1::IngressSpec| {
        let backoff = Some(Duration::from_secs(10).into());
        spec.retry = Some(v1::Retry { codes: vec![503], attempts: 1, backoff });
        spec.request_timeout = Some(Duration::from_secs(5).into());
    };
    world.forward_as(&[busy], slowly).await;
    assert!(world.send(GET).await.starts_with("HTTP/1.1 503"), "the pause is longer than the request may take");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_repeated_if_a_container_does_not_respond_in_time() {
    let world = start().await;
    let (silent, received) = scripted("127.0.0.1:0", "never", String::new()).await;
    let (other, _) = echo(&format!("127.0.0.2:{}", silent.port()), 9).await;
    let change = |spec: &mut v1::IngressSpec| {
        spec.retry = Some(v1::Retry { codes: vec![504], attempts: 1, ..Default::default() });
        spec.response_timeout = Some(Duration::from_secs(1).into());
    };
    world.forward_as(&[silent, other], change).await;
    for _ in 0..4 {
        let answer = world.send(GET).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    assert!(received.lock().expect("no panic").starts_with("GET"), "it got a request first");
}

/// Like httproute-retry-with-timeouts of the Gateway API.
#[tokio::test(flavor = "multi_thread")]
async fn each_repetition_has_the_whole_timeout_of_a_response() {
    let world = start().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let change = |spec: &mut v1::IngressSpec| {
        spec.retry = Some(v1::Retry { codes: vec![503], attempts: 1, ..Default::default() });
        spec.response_timeout = Some(Duration::from_millis(1500).into());
    };
    world.forward_as(&[listener.local_addr().expect("an address")], change).await;
    tokio::spawn(async move {
        for status in ["503 Service Unavailable", "200 OK"] {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            head(&mut stream).await.expect("a request");
            // Both together take longer than the timeout.
            tokio::time::sleep(Duration::from_millis(800)).await;
            let answer = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
            stream.write_all(answer.as_bytes()).await.expect("sent");
        }
    });
    let answer = world.send(GET).await;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

/// Like httproute-timeout-request of the Gateway API.
#[tokio::test(flavor = "multi_thread")]
async fn the_timeout_of_a_request_includes_its_response() {
    let world = start().await;
    let within = |milliseconds| {
        let timeout = Some(Duration::from_millis(milliseconds).into());
        move |spec: &mut v1::IngressSpec| spec.request_timeout = timeout
    };
    let (silent, _) = scripted("127.0.0.1:0", "never", String::new()).await;
    world.forward_as(&[silent], within(300)).await;
    assert!(world.send(GET).await.starts_with("HTTP/1.1 504"));

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    world.forward_as(&[listener.local_addr().expect("an address")], within(1000)).await;
    let server = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        head(&mut stream).await.expect("a request");
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nbegun").await.expect("sent");
        let _ = stream.read_to_end(&mut Vec::new()).await;
    });
    let answer = world.send(GET).await;
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("\r\n\r\nbegun"), "{answer}");
    let closed = tokio::time::timeout(SOON, server).await;
    assert!(matches!(closed, Ok(Ok(()))), "the container's connection is closed too: {closed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn error_pages_replace_only_the_bodies_that_they_are_for() {
    let world = start().await;
    let of_body = [
        "content-type: text/css",
        "content-encoding: gzip",
        "etag: \"1\"",
        "content-digest: a=:Yg==:",
        "digest: a=Yg==",
    ];
    let answer = format!("HTTP/1.1 503 No\r\n{}\r\nx-a: 1\r\ncontent-length: 4\r\n\r\nbusy", of_body.join("\r\n"));
    let (server, _) = scripted("127.0.0.1:0", "\r\n\r\n", answer).await;
    let page = |codes: &[u32], body: &str, for_containers| v1::ErrorPage {
        codes: codes.to_vec(),
        body: body.to_owned(),
        content_type: "text/html".to_owned(),
        for_containers,
    };
    let fixed = v1::IngressPath {
        path: "/fixed".to_owned(),
        respond: Some(v1::FixedResponse { status: 503, body: "fixed".to_owned(), content_type: "text/css".to_owned() }),
        ..Default::default()
    };
    let ask = async |request: &str| {
        let answer = world.send(request).await;
        let (head, body) = answer.split_once("\r\n\r\n").expect("a body");
        (head.to_owned(), body.to_owned())
    };
    let too_long = "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 2\r\n";
    let own = vec![page(&[413, 503], "ingress", false)];
    let all = vec![page(&[413], "ingress", false), page(&[503], "container", true)];
    for (pages, expected) in [(own, "busy"), (all, "container")] {
        let change = |spec: &mut v1::IngressSpec| {
            (spec.error_pages, spec.max_body_bytes) = (pages, 1);
            spec.rules[0].paths.push(fixed.clone());
        };
        world.forward_as(&[server], change).await;
        let (head, body) = ask(GET).await;
        assert!(head.starts_with("HTTP/1.1 503") && head.contains("x-a: 1") && body == expected, "{head}\n{body}");
        for line in of_body {
            assert_eq!(head.lines().any(|known| known == line), expected == "busy", "{line}: {head}");
        }
        let (head, body) = ask(&format!("{too_long}\r\nok")).await;
        assert!(head.starts_with("HTTP/1.1 413") && head.contains("text/html") && body == "ingress", "{head}\n{body}");
        assert_eq!(ask(&GET.replace("/ ", "/fixed ")).await.1, "fixed");
    }
    let (head, body) = ask(&GET.replace("GET", "HEAD")).await;
    assert!(head.contains("text/html") && !head.contains("content-length: 4") && body.is_empty(), "{head}\n{body}");
    let (head, _) = ask(&format!("{too_long}content-type: application/grpc\r\n\r\nok")).await;
    assert!(head.starts_with("HTTP/1.1 413") && !head.contains("text/html"), "{head}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_container_gets_a_request_twice_while_another_has_not() {
    let world = start().await;
    let busy = "HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    let mut servers = vec![scripted("127.0.0.1:0", "\r\n\r\n", busy.to_owned()).await];
    let port = servers[0].0.port();
    for host in [2, 3] {
        servers.push(scripted(&format!("127.0.0.{host}:{port}"), "\r\n\r\n", busy.to_owned()).await);
    }
    // By hash, a request prefers the same container at each attempt.
    let change = |spec: &mut v1::IngressSpec| {
        spec.retry = Some(v1::Retry { codes: vec![503], attempts: 2, ..Default::default() });
        spec.set_balancing(v1::Balancing::Hash);
    };
    world.forward_as(&servers.iter().map(|(address, _)| *address).collect::<Vec<_>>(), change).await;
    assert!(world.send(GET).await.starts_with("HTTP/1.1 503"));
    let requests = servers.iter().map(|(_, received)| received.lock().expect("no panic").matches("GET /").count());
    assert_eq!(requests.collect::<Vec<_>>(), [1, 1, 1]);
}

/// Starts a server that sends `response` after the head of each request, and closes the connection without reading
/// more.
async fn responding_early(response: &'static str) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            head(&mut stream).await.expect("a request");
            stream.write_all(response.as_bytes()).await.expect("sent");
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_can_reject_an_upload_without_reading_it() {
    const LENGTH: usize = 8 << 20;
    let world = start().await;
    let server = responding_early("HTTP/1.1 413 Too Large\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").await;
    world.forward_to(&[server]).await;
    let request = format!("PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: {LENGTH}\r\n\r\n{}", "x".repeat(LENGTH));
    for i in 0..100 {
        let mut stream = TcpStream::connect(world.http).await.expect("it listens");
        let (mut from, mut to) = stream.split();
        let mut status = [0; 12];
        // The upload may fail.
        let (_, received) = tokio::join!(to.write_all(request.as_bytes()), from.read_exact(&mut status));
        received.expect("a response");
        assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 413", "request {i}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_gets_the_head_of_a_truncated_response() {
    let world = start().await;
    let server = responding_early("HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: 5000\r\n\r\n").await;
    for (compress, header) in [(false, "content-length: 5000"), (true, "content-encoding: gzip")] {
        world.forward_as(&[server], |spec| spec.compress = compress).await;
        for i in 0..200 {
            let answer = world.send("GET / HTTP/1.1\r\nhost: a\r\naccept-encoding: gzip\r\n\r\n").await;
            assert!(answer.starts_with("HTTP/1.1 200") && answer.contains(header), "{i}: {answer:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_408_for_an_idle_connection_is_not_forwarded() {
    let (world, listener) = (start().await, tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port"));
    world.forward_to(&[listener.local_addr().expect("an address")]).await;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            for status in ["200 OK", "408 Request Timeout\r\nconnection: close"] {
                head(&mut stream).await.expect("a request");
                let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
                stream.write_all(response.as_bytes()).await.expect("sent");
            }
        }
    });
    for i in 0..3 {
        let answer = world.send(GET).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{i}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_timeout_of_a_request_cuts_off_a_client_that_does_not_read() {
    let (world, listener) = (start().await, tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port"));
    let timeout = Some(Duration::from_secs(2).into());
    world.forward_as(&[listener.local_addr().expect("an address")], |spec| spec.request_timeout = timeout).await;
    let mut client = TcpStream::connect(world.http).await.expect("it listens");
    client.write_all(GET.as_bytes()).await.expect("sent");
    let (mut container, _) = listener.accept().await.expect("a connection");
    head(&mut container).await.expect("a request");
    container.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.expect("sent");
    let sending = async { while container.write_all(&[0; 8192]).await.is_ok() {} };
    tokio::time::timeout(SOON, sending).await.expect("the container's connection is closed");
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_to_containers_are_closed() {
    let is_closed = async |protocol: v1::BackendProtocol| {
        let (world, listener) = (start().await, tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port"));
        let address = listener.local_addr().expect("an address");
        world.forward_as(&[address], |spec| spec.set_backend_protocol(protocol)).await;
        let served = async {
            let io = TokioIo::new(listener.accept().await.expect("a connection").0);
            let ok = service_fn(async |_| Ok::<_, Infallible>(http::Response::new(String::new())));
            match protocol {
                v1::BackendProtocol::H2c => {
                    conn::http2::Builder::new(TokioExecutor::new()).serve_connection(io, ok).await
                }
                _ => conn::http1::Builder::new().serve_connection(io, ok).await,
            }
        };
        let (answer, ended) = tokio::join!(world.send(GET), tokio::time::timeout(MAX_WAIT, served));
        answer.starts_with("HTTP/1.1 200") && ended.is_ok()
    };
    let both = tokio::join!(is_closed(v1::BackendProtocol::default()), is_closed(v1::BackendProtocol::H2c));
    assert_eq!(both, (true, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_that_accepts_no_connection_is_skipped_after_a_timeout() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 99).await);
    // The kernel drops attempts to connect while the backlog is full.
    let (socket, full) = (tokio::net::TcpSocket::new_v4().expect("a socket"), ([127, 0, 0, 77], server.port()).into());
    socket.bind(full).expect("a port");
    let _listener = socket.listen(0).expect("it listens");
    let _pending = TcpStream::connect(full).await.expect("there is room for one");
    world.forward_to(&[full, server]).await;
    for i in 0..4 {
        let answer = world.send(GET).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{i}: {answer}");
    }
}
