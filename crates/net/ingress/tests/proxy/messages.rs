//! What reaches containers and clients: paths, headers, bodies, upgrades and compression.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn requests_arrive_without_the_headers_of_their_hop() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 1).await);
    world.forward_to(&[server]).await;
    let answer = world
        .send(
            "GET http://b.example/%61/b?c=%64 HTTP/1.1\r\nhost: b.example\r\nconnection: close, x-hidden\r\n\
             x-hidden: 1\r\nx-forwarded-for: 10.0.0.1\r\naccept: */*\r\n\r\n",
        )
        .await;
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
    let head = answer.split_once("\r\n\r\n").expect("a body").1;
    assert!(head.starts_with("GET /%61/b?c=%64 HTTP/1.1\r\n"), "{head}");
    for line in ["host: b.example", "x-forwarded-for: 127.0.0.1", "x-forwarded-proto: http", "accept: */*"] {
        assert!(head.lines().any(|known| known == line), "no {line} in {head}");
    }
    assert!(!head.contains("x-hidden") && !head.contains("connection"), "{head}");
}

#[tokio::test(flavor = "multi_thread")]
async fn ambiguous_requests_are_rejected_and_never_forwarded() {
    let (world, (server, connections)) = (start().await, echo("127.0.0.1:0", 1).await);
    world.forward_to(&[server]).await;
    for request in [
        "GET / HTTP/1.1\r\nconnection: close\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: a\r\nhost: b\r\nconnection: close\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: a\"><script>\r\nconnection: close\r\n\r\n",
        "GET /a/../b HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
        "GET /a/%2e%2E/b HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
        "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\nab",
        "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked, identity\r\n\r\n0\r\n\r\n",
        "GET / HTTP/1.1\r\nhost : a\r\n\r\n",
    ] {
        let answer = world.send(request).await;
        assert!(answer.starts_with("HTTP/1.1 400"), "{request:?}: {answer}");
    }
    assert_eq!(connections.load(Ordering::Relaxed), 0, "none of them was forwarded");
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_with_other_transfer_codings_are_not_forwarded() {
    let (world, (server, connections)) = (start().await, echo("127.0.0.1:0", 1).await);
    world.forward_to(&[server]).await;
    for codings in ["gzip, chunked", ", chunked", "chunked\r\ntransfer-encoding: chunked"] {
        let request = format!("POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: {codings}\r\n\r\n0\r\n\r\n");
        let answer = world.send(&request).await;
        assert!(answer.starts_with("HTTP/1.1 501"), "{codings:?}: {answer}");
    }
    assert_eq!(connections.load(Ordering::Relaxed), 0, "none of them was forwarded");
}

#[tokio::test(flavor = "multi_thread")]
async fn upgraded_connections_last_until_both_sides_close() {
    let world = start().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    world.forward_to(&[listener.local_addr().expect("an address")]).await;
    let server = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let head = head(&mut stream).await.expect("a request");
        assert!(head.contains("upgrade: websocket\r\n") && head.contains("connection: upgrade\r\n"), "{head}");
        let answer = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
        stream.write_all(answer.as_bytes()).await.expect("sent");
        let mut received = String::new();
        // The client ends its side first; the last words still arrive.
        stream.read_to_string(&mut received).await.expect("the client's words");
        stream.write_all(format!("heard {received}").as_bytes()).await.expect("sent");
    });
    let mut client = TcpStream::connect(world.http).await.expect("it listens");
    let request = "GET /chat HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n";
    client.write_all(request.as_bytes()).await.expect("sent");
    let answer = head(&mut client).await.expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 101") && answer.contains("upgrade: websocket"), "{answer}");
    // A new configuration does not end it.
    let (other, _) = echo("127.0.0.1:0", 1).await;
    world.forward_to(&[other]).await;
    client.write_all(b"hello").await.expect("sent");
    client.shutdown().await.expect("half closed");
    let mut answer = String::new();
    client.read_to_string(&mut answer).await.expect("the last words");
    assert_eq!(answer, "heard hello");
    server.await.expect("no panic");
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_and_headers_arrive_whole() {
    let world = start().await;
    let (server, received) =
        scripted("127.0.0.1:0", "0\r\n\r\n", "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n".to_owned()).await;
    world.forward_to(&[server]).await;
    let search = "GET /_search HTTP/1.1\r\nhost: a\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n4\r\nabcd\r\n0\r\n\r\n";
    assert!(world.send(search).await.starts_with("HTTP/1.1 200"));
    assert!(received.lock().expect("no panic").ends_with("\r\n\r\n4\r\nabcd\r\n0\r\n\r\n"), "{received:?}");

    // The length is wrong where both are given.
    let both = "HTTP/1.1 200 OK\r\ncontent-length: 3\r\ntransfer-encoding: chunked\r\n\r\n6\r\nabcdef\r\n0\r\n\r\n";
    world.forward_to(&[scripted("127.0.0.1:0", "\r\n\r\n", both.to_owned()).await.0]).await;
    let answer = world.send(GET).await;
    assert!(answer.contains("abcdef") && !answer.contains("content-length"), "{answer}");

    let cookies: String = (0..150).map(|i| format!("set-cookie: c{i}=1\r\n")).collect();
    let many = format!("HTTP/1.1 200 OK\r\n{cookies}content-length: 0\r\n\r\n");
    world.forward_to(&[scripted("127.0.0.1:0", "\r\n\r\n", many).await.0]).await;
    assert_eq!(world.send(GET).await.matches("set-cookie").count(), 150);
}

/// Like httproute-request-mirror of the Gateway API.
#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_gets_copies_and_delays_nobody() {
    let _alone = MIRRORING.lock().await;
    let world = start().await;
    let ok = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n".to_owned();
    let (server, _) = scripted("127.0.0.1:0", "end", ok).await;
    // It never answers.
    let (mirror, received) = scripted("127.0.0.1:0", "never", String::new()).await;
    let port = |server: SocketAddr| u32::from(server.port());
    let path = v1::IngressPath {
        path: "/".to_owned(),
        backend: Some(v1::IngressBackend { service_name: "web".to_owned(), port: port(server), weight: None }),
        mirror: Some(v1::IngressMirror { service_name: "next".to_owned(), port: port(mirror), percent: None }),
        ..Default::default()
    };
    let rule = v1::IngressRule { host: String::new(), paths: vec![path] };
    let spec = v1::IngressSpec { name: "all".to_owned(), rules: vec![rule], ..Default::default() };
    let post = async |body: &str| {
        let head = format!("POST /a?b HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: {}", body.len());
        let answer = world.send(&format!("{head}\r\n\r\n{body}")).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    };
    let until_copied = async |result: &str, count| {
        let metric = "warren_ingress_mirrored_requests_total";
        until_value(&world, metric, Some(("result", result)), v1::series::Value::Counter(count)).await;
    };
    world.apply(vec![spec.clone()], vec![service("web", &[server])]).await;
    post("the end").await;
    // The mirror has no container.
    until_copied("failed", 1).await;

    world.apply(vec![spec], vec![service("web", &[server]), service("next", &[mirror])]).await;
    post("the end").await;
    until("the copy arrives", async || received.lock().expect("no panic").ends_with("\r\n\r\nthe end")).await;
    assert!(received.lock().expect("no panic").starts_with("POST /a?b HTTP/1.1\r\n"), "{received:?}");
    assert!(received.lock().expect("no panic").contains("\r\nhost: a\r\n"), "the host stays: {received:?}");
    post(&("a".repeat(70_000) + "end")).await;
    until_copied("too_large", 1).await;
    // One copy is in progress already, and there can be 128.
    for _ in 0..130 {
        post("end").await;
    }
    until_copied("too_many", 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_headers_are_refused() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    world.forward_to(&[server]).await;
    for (length, status) in [(96_000, "HTTP/1.1 200"), (100_000, "HTTP/1.1 431")] {
        let request = format!("GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\nx: {}\r\n\r\n", "x".repeat(length));
        assert_eq!(world.send(&request).await.get(..status.len()), Some(status), "{length}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trailers_of_requests_are_forwarded_unless_they_could_replace_a_header() {
    let world = start().await;
    let ok = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n".to_owned();
    let (server, received) = scripted("127.0.0.1:0", "x-sum: 7\r\n\r\n", ok).await;
    let changes = v1::HeaderChanges { remove: vec!["x-admin".to_owned()], ..Default::default() };
    world.forward_as(&[server], |spec| spec.request_headers = Some(changes)).await;
    let forged =
        ["x-real-ip", "x_forwarded_port", "client-cert", "cookie", "x-admin", "x-tenant", "upgrade", "traceparent"];
    let request = format!(
        "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\nx-tenant: own\r\ntrailer: {}, X-Sum\r\n\
         transfer-encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n{}: forged\r\nx-unannounced: forged\r\nx-sum: 7\r\n\r\n",
        forged.join(", "),
        forged.join(": forged\r\n"),
    );
    assert!(world.send(&request).await.starts_with("HTTP/1.1 200"));
    let received = received.lock().expect("no panic");
    assert!(received.contains("\r\ntrailer: x-sum\r\n"), "{received}");
    assert!(received.ends_with("\r\nab\r\n0\r\nx-sum: 7\r\n\r\n"), "{received}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_upload_does_not_count_against_containers() {
    let world = start().await;
    let ok = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n".to_owned();
    let (server, _) = scripted("127.0.0.1:0", "abcdefghij", ok.clone()).await;
    let other = format!("127.0.0.2:{}", server.port());
    let (other, received) = scripted(&other, "abcdefghij", ok).await;
    let timeout = Some(Duration::from_secs(1).into());
    world.forward_as(&[server, other], |spec| spec.response_timeout = timeout).await;
    for _ in 0..2 {
        let answer = world.send("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 10\r\n\r\nabc").await;
        assert!(answer.starts_with("HTTP/1.1 408"), "{answer}");
    }
    let whole = "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 10\r\n\r\nabcdefghij";
    for _ in 0..4 {
        let answer = world.send(whole).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    assert_eq!(received.lock().expect("no panic").matches("abcdefghij").count(), 2, "both containers get requests");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_upload_is_answered_with_413() {
    let (world, (server, _)) = (start().await, echo("127.0.0.1:0", 9).await);
    world.forward_as(&[server], |spec| spec.max_body_bytes = 1000).await;
    const LENGTH: usize = 20_000_000;
    let mut stream = TcpStream::connect(world.http).await.expect("it listens");
    let request = format!("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: {LENGTH}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("sent");
    stream.write_all(&vec![b'a'; LENGTH]).await.expect("it is read to its end");
    let answer = head(&mut stream).await.expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 413"), "{answer}");
}

/// Sends a request that accepts compressed responses. HTTP/1.0 has no chunks, so the body is as the ingress made it.
async fn ask_compressed(world: &World, accepted: &str) -> TcpStream {
    let mut stream = TcpStream::connect(world.http).await.expect("it listens");
    let request = format!("GET / HTTP/1.0\r\nhost: a\r\naccept-encoding: {accepted}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("sent");
    stream
}

/// Returns the text of a body until its end or the first error.
fn decompress(coding: &str, body: &[u8]) -> (std::io::Result<usize>, Vec<u8>) {
    let mut decoder: Box<dyn std::io::Read> = match coding {
        "gzip" => Box::new(flate2::read::GzDecoder::new(body)),
        "br" => Box::new(brotli::Decompressor::new(body, 4096)),
        _ => Box::new(zstd::Decoder::new(body).expect("a decoder")),
    };
    let mut plain = Vec::new();
    let read = std::io::Read::read_to_end(&mut decoder, &mut plain);
    (read, plain)
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_are_compressed_as_the_client_accepts() {
    let world = start().await;
    let text = "a long text ".repeat(1000);
    for (headers, accepted, expected) in [
        ("content-type: text/html\r\netag: \"1\"\r\n", "gzip", Some("gzip")),
        ("content-type: application/json\r\netag: \"1\"\r\n", "gzip, br, zstd", Some("zstd")),
        ("content-type: text/html\r\netag: \"1\"\r\n", "gzip, deflate, br", Some("br")),
        ("content-type: text/html\r\n", "deflate", None),
        ("content-type: image/png\r\n", "gzip", None),
        ("content-type: text/event-stream\r\n", "gzip", None),
        ("content-type: text/html\r\ncache-control: private, no-transform\r\n", "gzip", None),
        ("content-type: text/html\r\ncontent-encoding: br\r\n", "gzip", None),
    ] {
        let answer = format!("HTTP/1.1 200 OK\r\n{headers}content-length: {}\r\n\r\n{text}", text.len());
        let (server, _) = scripted("127.0.0.1:0", "\r\n\r\n", answer).await;
        world.forward_as(&[server], |spec| spec.compress = true).await;
        let mut stream = ask_compressed(&world, accepted).await;
        let head = head(&mut stream).await.expect("an answer");
        let mut body = Vec::new();
        stream.read_to_end(&mut body).await.expect("a body");
        let Some(coding) = expected else {
            assert!(head.contains("content-length: 12000\r\n") && body == text.as_bytes(), "{headers}: {head}");
            continue;
        };
        let encoding = format!("content-encoding: {coding}");
        for line in [encoding.as_str(), "vary: Accept-Encoding", "etag: W/\"1\""] {
            assert!(head.lines().any(|known| known == line), "no {line} in {head}");
        }
        assert!(!head.contains("content-length") && body.len() < 1000, "{head}");
        let (read, plain) = decompress(coding, &body);
        assert!(read.is_ok() && plain == text.as_bytes(), "{coding}: {read:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_streams_are_not_delayed() {
    let world = start().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    world.forward_as(&[listener.local_addr().expect("an address")], |spec| spec.compress = true).await;
    for accepted in ["gzip", "br", "zstd"] {
        let mut client = ask_compressed(&world, accepted).await;
        let (mut server, _) = listener.accept().await.expect("a connection");
        assert!(head(&mut server).await.is_some());
        let answer = "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n";
        server.write_all(answer.as_bytes()).await.expect("sent");
        assert!(head(&mut client).await.expect("an answer").contains(&format!("content-encoding: {accepted}")));
        // The server has not ended its response.
        let (mut body, mut plain) = (Vec::new(), Vec::new());
        while plain != b"hello" {
            let read = tokio::time::timeout(SOON, client.read_buf(&mut body)).await;
            assert!(read.expect("in time").expect("read") > 0, "{body:?}");
            // The end is missing, which is an error after the text.
            (_, plain) = decompress(accepted, &body);
        }
    }
}
