//! Requests over HTTP/2: many of them share a container's connections.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Request, Response, Version};
use http_body_util::{BodyExt as _, Empty, Full, StreamBody, combinators::BoxBody};
use hyper::{
    body::{Frame, Incoming},
    client::conn::http2::SendRequest,
    server::conn::http2,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{Barrier, Semaphore},
};
use warren_proto::v1;

use crate::world;

type Client = SendRequest<Empty<Bytes>>;

async fn client(address: SocketAddr) -> Client {
    let io = TokioIo::new(TcpStream::connect(address).await.expect("it listens"));
    let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
    let (client, connection) = builder.initial_stream_window_size(1 << 10).handshake(io).await.expect("HTTP/2");
    tokio::spawn(connection);
    client
}

async fn ask(client: &mut Client, path: &str) -> Response<Incoming> {
    let request = Request::post(format!("http://a.example{path}")).version(Version::HTTP_2);
    let request = request.header("content-type", "application/grpc").body(Empty::new()).expect("valid");
    let answer = tokio::time::timeout(Duration::from_secs(30), client.send_request(request)).await;
    answer.expect("an answer in time").expect("an answer")
}

/// Starts an HTTP/2 server that sends 8 MiB for `/flood`, nothing for `/wait`, and a word for other paths. It does not
/// respond to `/never`, and says whether `/trailers` has any. `/echo` returns the body, and a gRPC status as trailer.
/// Like nginx, it rejects `Host` beside `:authority`. Returns its address and the number of its connections.
async fn server(streams: u32) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let connections = Arc::<AtomicUsize>::default();
    let count = Arc::clone(&connections);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::Relaxed);
            let service = service_fn(async |request: Request<Incoming>| {
                assert!(request.uri().authority().is_some() && !request.headers().contains_key("host"), "{request:?}");
                let body: BoxBody<Bytes, Infallible> = match request.uri().path() {
                    "/flood" => Full::new(Bytes::from(vec![0; 8 << 20])).boxed(),
                    "/trailers" => {
                        let has_some = request.into_body().collect().await.is_ok_and(|body| body.trailers().is_some());
                        Full::new(Bytes::from(format!("trailers: {has_some}"))).boxed()
                    }
                    "/echo" => {
                        let status = HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), 5.into())]);
                        let body = request.into_body().map_err(|error| panic!("{error}"));
                        body.with_trailers(std::future::ready(Some(Ok(status)))).boxed()
                    }
                    "/never" => std::future::pending().await,
                    "/wait" => StreamBody::new(futures::stream::pending()).boxed(),
                    _ => Full::new(Bytes::from("word")).boxed(),
                };
                Ok::<_, Infallible>(Response::new(body))
            });
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder.max_concurrent_streams(streams);
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
        }
    });
    (address, connections)
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_do_not_read_block_no_others() {
    let (world, (server, _)) = (world::start().await, server(100).await);
    world.forward_to(&[server]).await;
    let mut slow = client(world.http).await;
    let mut unread = Vec::new();
    for _ in 0..40 {
        unread.push(ask(&mut slow, "/flood").await);
    }
    let mut other = client(world.http).await;
    let answer = ask(&mut other, "/word").await.into_body().collect();
    let answer = tokio::time::timeout(Duration::from_secs(30), answer).await.expect("in time").expect("whole");
    assert_eq!(answer.to_bytes(), "word");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_requests_open_additional_connections() {
    let (world, (server, connections)) = (world::start().await, server(10).await);
    world.forward_to(&[server]).await;
    let mut client = client(world.http).await;
    let mut open = Vec::new();
    for _ in 0..45 {
        open.push(ask(&mut client, "/wait").await);
    }
    assert_eq!(ask(&mut client, "/word").await.into_body().collect().await.expect("whole").to_bytes(), "word");
    let count = connections.load(Ordering::Relaxed);
    assert!((5..=8).contains(&count), "{count} connections for 46 requests, 10 on each");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_request_is_not_reported_as_unavailable() {
    let (world, (server, _)) = (world::start().await, server(10).await);
    let timeout = Some(Duration::from_millis(300).into());
    world.forward_as(&[server], |spec| spec.request_timeout = timeout).await;
    let answer = ask(&mut client(world.http).await, "/never").await;
    assert!(answer.status() == 200 && answer.headers()["grpc-status"] == "4", "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unread_stream_is_reset_when_its_request_expires() {
    let (world, (server, _)) = (world::start().await, server(10).await);
    let change = |spec: &mut v1::IngressSpec| {
        (spec.request_timeout, spec.max_concurrent_requests) = (Some(Duration::from_secs(2).into()), 1);
    };
    world.forward_as(&[server], change).await;
    let client = client(world.http).await;
    let unread = ask(&mut client.clone(), "/flood").await;
    assert_eq!(unread.status(), 200);
    let is_free = async || ask(&mut client.clone(), "/word").await.status() == 200;
    crate::until("the same connection can use the container again", is_free).await;
    assert!(unread.into_body().collect().await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_is_reset_when_it_expires_although_its_request_has_not_ended() {
    let (world, (server, _)) = (world::start().await, server(10).await);
    world.forward_as(&[server], |spec| spec.request_timeout = Some(Duration::from_secs(2).into())).await;
    let io = TokioIo::new(TcpStream::connect(world.http).await.expect("it listens"));
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.expect("HTTP/2");
    tokio::spawn(connection);
    let endless = StreamBody::new(futures::stream::pending::<Result<Frame<Bytes>, Infallible>>());
    let request = Request::post("http://a.example/wait").header("content-type", "application/grpc");
    let response = client.send_request(request.body(endless).expect("valid")).await.expect("a response");
    let ended = tokio::time::timeout(crate::SOON, response.into_body().collect()).await.expect("it ends");
    assert!(format!("{:?}", ended.err()).contains("INTERNAL_ERROR"));
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_that_break_off_together_keep_what_was_received() {
    let world = world::start().await;
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 9999\r\n\r\n{}", "x".repeat(1000));
    world.forward_to(&[crate::scripted("127.0.0.1:0", "\r\n\r\n", response).await.0]).await;
    let client = client(world.http).await;
    let first_part = async |_| {
        let request = Request::get("http://a.example/").body(Empty::new()).expect("valid");
        let mut response = client.clone().send_request(request).await.expect("a response");
        response.frame().await.expect("a part").expect("data").into_data().expect("data").len()
    };
    for _ in 0..10 {
        assert_eq!(futures::future::join_all((0..30).map(first_part)).await, [1000; 30]);
    }
}

/// Connections to containers belong to threads, and each connection of a client is served by another thread.
#[tokio::test(flavor = "multi_thread")]
async fn unused_connections_do_not_block_a_container_with_a_connection_limit() {
    const LIMIT: usize = 12;
    let (world, listener) = (world::start().await, TcpListener::bind("127.0.0.1:0").await.expect("a port"));
    world.forward_to(&[listener.local_addr().expect("an address")]).await;
    tokio::spawn(async move {
        let (open, all) = (Arc::new(Semaphore::new(LIMIT)), Arc::new(Barrier::new(LIMIT)));
        while let (Ok(permit), Ok((mut stream, _))) = (Arc::clone(&open).acquire_owned().await, listener.accept().await)
        {
            let all = Arc::clone(&all);
            tokio::spawn(async move {
                while crate::head(&mut stream).await.is_some() {
                    all.wait().await;
                    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.expect("sent");
                }
                drop(permit);
            });
        }
    });
    for _ in 0..2 {
        let mut client = client(world.http).await;
        let request = || Request::get("http://a.example/").body(Empty::new()).expect("valid");
        let responses = futures::future::try_join_all((0..LIMIT).map(|_| client.send_request(request())));
        // Unused connections are closed after four seconds in any case.
        tokio::time::timeout(Duration::from_secs(3), responses).await.expect("in time").expect("responses");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_head_request_has_no_body() {
    let (world, (server, _)) = (world::start().await, server(10).await);
    world.forward_to(&[server]).await;
    let mut client = client(world.http).await;
    let request = Request::head("http://a.example/a/../b").body(Empty::new()).expect("valid");
    let answer = client.send_request(request).await.expect("an answer");
    assert_eq!(answer.status(), 400);
    assert!(answer.into_body().collect().await.expect("a whole stream").to_bytes().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_without_the_required_certificate_is_closed() {
    let (mut world, (server, _)) = (world::start().await, server(10).await);
    let made = rcgen::generate_simple_self_signed(vec!["a.example".to_owned()]).expect("a certificate");
    let pem = made.cert.pem() + &made.signing_key.serialize_pem();
    world.settings.secrets = [("site".to_owned(), pem.into_bytes())].into();
    // The proxy says that the client used HTTPS.
    world.settings.trusted_proxies = vec!["127.0.0.0/8".to_owned()];
    let (secret_name, client_ca_secret) = ("site".to_owned(), "site".to_owned());
    let tls = v1::IngressTls { secret_name, client_ca_secret, ..Default::default() };
    world.forward_as(&[server], |spec| spec.tls = Some(tls)).await;
    let mut client = client(world.http).await;
    let request = Request::get("http://a.example/").header("x-forwarded-proto", "https");
    let answer = client.send_request(request.body(Empty::new()).expect("valid")).await.expect("an answer");
    assert_eq!(answer.status(), 421);
    drop(answer);
    let closed = async {
        while !client.is_closed() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), closed).await.expect("it closes the connection");
}

/// Like httproute-backend-protocol-h2c of the Gateway API.
#[tokio::test(flavor = "multi_thread")]
async fn containers_can_get_all_requests_over_http2() {
    let (world, (server, _)) = (world::start().await, server(10).await);
    let get = "GET /word HTTP/1.1\r\nhost: a.example\r\nconnection: close\r\n\r\n";
    let post =
        "POST /word HTTP/1.1\r\nhost: a\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n";
    world.forward_as(&[server], |spec| spec.set_backend_protocol(v1::BackendProtocol::H2c)).await;
    for request in [get, post, "GET /word HTTP/1.0\r\n\r\n"] {
        let answer = world.send(request).await;
        assert!(answer.contains(" 200 OK\r\n") && answer.ends_with("\r\nword"), "{answer}");
    }
    let forged = post.replace("/word", "/trailers").replace("0\r\n\r\n", "0\r\nx-real-ip: 10.0.0.1\r\n\r\n");
    assert!(world.send(&forged).await.ends_with("trailers: false"));
    let announced = forged.replace("x-real-ip", "x-sum").replace("host: a", "host: a\r\ntrailer: x-sum");
    assert!(world.send(&announced).await.ends_with("trailers: true"));
    world.forward_to(&[server]).await;
    // The server does not support HTTP/1.1. Its first frame may arrive before or after the request is sent.
    for _ in 0..200 {
        let answer = world.send(get).await;
        assert!(answer.starts_with("HTTP/1.1 502"), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grpc_call_streams_in_both_directions_and_ends_with_its_status() {
    let (world, (server, _)) = (world::start().await, server(10).await);
    world.forward_to(&[server]).await;
    let io = TokioIo::new(TcpStream::connect(world.http).await.expect("it listens"));
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.expect("HTTP/2");
    tokio::spawn(connection);
    let (messages, body) = futures::channel::mpsc::unbounded::<Result<Frame<Bytes>, Infallible>>();
    let request =
        Request::post("http://a.example/echo").header("content-type", "application/grpc").header("te", "trailers");
    let call = async {
        let response = client.send_request(request.body(StreamBody::new(body)).expect("valid")).await;
        let mut replies = response.expect("a response").into_body();
        for message in ["one", "two"] {
            messages.unbounded_send(Ok(Frame::data(message.into()))).expect("the call is open");
            let reply = replies.frame().await.expect("a reply").expect("no error");
            assert_eq!(reply.into_data().expect("data"), message);
        }
        drop(messages);
        replies.collect().await.expect("no error").trailers().expect("trailers")["grpc-status"].clone()
    };
    assert_eq!(tokio::time::timeout(crate::MAX_WAIT, call).await.expect("nothing is buffered"), "5");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_with_status_204_loses_its_length() {
    let world = world::start().await;
    let response = "HTTP/1.1 204 No Content\r\ncontent-length: 5\r\n\r\n".to_owned();
    world.forward_to(&[crate::scripted("127.0.0.1:0", "\r\n\r\n", response).await.0]).await;
    let request = Request::get("http://a.example/").body(Empty::new()).expect("valid");
    let response = client(world.http).await.send_request(request).await.expect("a response");
    assert_eq!((response.status().as_u16(), response.headers().get("content-length")), (204, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_requests_do_not_end_those_of_other_clients() {
    let (world, (server, _)) = (world::start().await, server(100).await);
    world.forward_to(&[server]).await;
    // Each thread of the ingress has its own connections to the container, and gets clients in turn.
    let mut waiting = Vec::new();
    for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
        let mut client = client(world.http).await;
        waiting.push((ask(&mut client, "/wait").await, client));
    }
    for _ in 0..60 {
        let mut impatient = client(world.http).await;
        for _ in 0..10 {
            drop(ask(&mut impatient, "/flood").await);
        }
    }
    for (answer, _) in &mut waiting {
        let next = tokio::time::timeout(Duration::from_millis(100), answer.body_mut().frame()).await;
        assert!(next.is_err(), "it still waits: {next:?}");
    }
}

/// CVE-2023-44487: a client opens streams and resets them at once, so that it never reaches the limit of streams.
#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_resets_ends_its_connection() {
    const STREAMS: u32 = 20_000;
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
        [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    };
    let (world, (server, _)) = (world::start().await, server(100).await);
    world.forward_to(&[server]).await;
    // SETTINGS, then for each stream HEADERS with `GET http://a/`, and RST_STREAM with CANCEL.
    let mut flood = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, b"")].concat();
    for stream in (0..STREAMS).map(|i| 2 * i + 1) {
        flood.extend(frame(1, 5, stream, b"\x82\x86\x84\x01\x01a"));
        flood.extend(frame(3, 0, stream, &8_u32.to_be_bytes()));
    }
    let (mut from, mut to) = TcpStream::connect(world.http).await.expect("it listens").into_split();
    // Both fail if the connection is reset.
    let _ = to.write_all(&flood).await;
    let mut received = Vec::new();
    let closed = tokio::time::timeout(Duration::from_secs(30), from.read_to_end(&mut received)).await;
    assert!(closed.is_ok(), "the connection stays open");
    assert_eq!(ask(&mut client(world.http).await, "/word").await.status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn trailers_after_a_body_of_known_length_reach_a_container_with_http1() {
    let world = world::start().await;
    let ok = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n".to_owned();
    let (server, received) = crate::scripted("127.0.0.1:0", "x-sum: 7\r\n\r\n", ok).await;
    world.forward_to(&[server]).await;
    let io = TokioIo::new(TcpStream::connect(world.http).await.expect("it listens"));
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.expect("HTTP/2");
    tokio::spawn(connection);
    let trailers = HeaderMap::from_iter([(HeaderName::from_static("x-sum"), 7.into())]);
    let body = Full::new(Bytes::from("ab")).with_trailers(std::future::ready(Some(Ok(trailers))));
    let request = Request::post("http://a.example/").header("content-length", 2).header("trailer", "x-sum, X-Sum");
    let answer = tokio::time::timeout(Duration::from_secs(30), client.send_request(request.body(body).expect("valid")));
    assert_eq!(answer.await.expect("in time").expect("an answer").status(), 200);
    let received = received.lock().expect("no panic");
    assert!(received.contains("\r\ntrailer: x-sum\r\n") && !received.contains("content-length"), "{received}");
}
