use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use http::Response;
use http_body_util::BodyExt as _;
use hyper::server::conn::http1;
use tokio::{
    io::{AsyncWriteExt as _, DuplexStream},
    task::JoinHandle,
};
use warren_proto::v1;

use super::*;
use crate::body::empty;

/// Starts a container that accepts every request. Returns its port, and the paths that it has received.
async fn container() -> (u16, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (port, paths) = (listener.local_addr().expect("an address").port(), Arc::<Mutex<Vec<String>>>::default());
    let received = Arc::clone(&paths);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let paths = Arc::clone(&received);
            let service = service_fn(move |request: Request<Incoming>| {
                paths.lock().push(request.uri().path().to_owned());
                async { request.into_body().collect().await.map(|_| Response::new(empty())) }
            });
            tokio::spawn(
                http1::Builder::new().max_headers(2 * MAX_HEADERS).serve_connection(TokioIo::new(stream), service),
            );
        }
    });
    (port, paths)
}

/// Returns a server that forwards to this port, except for `/admin`, which no client may request.
fn server(port: u16) -> Server {
    let ingress = |name: &str, paths: &[(&str, v1::PathType)], allowed: &[&str]| {
        let backend = Some(v1::IngressBackend { service_name: "web".to_owned(), port: port.into(), weight: None });
        let path = |(path, kind): &(&str, v1::PathType)| v1::IngressPath {
            path: (*path).to_owned(),
            path_type: (*kind).into(),
            backend: backend.clone(),
            ..Default::default()
        };
        let rules = vec![v1::IngressRule { host: String::new(), paths: paths.iter().map(path).collect() }];
        let allowed_clients = allowed.iter().map(|client| (*client).to_owned()).collect();
        let spec =
            v1::IngressSpec { name: name.to_owned(), rules, allowed_clients, compress: true, ..Default::default() };
        v1::IngressEntry { spec: Some(spec), ..Default::default() }
    };
    let public = [("/", v1::PathType::Prefix), ("/a", v1::PathType::Exact), (r"/\d+", v1::PathType::RegularExpression)];
    let endpoint = v1::Endpoint { addresses: vec!["127.0.0.1".to_owned()], healthy: true, ..Default::default() };
    let proxy = Arc::new(Proxy::default());
    let problems = proxy.config.set(&v1::IngressConfig {
        ingresses: vec![
            ingress("site", &public, &[]),
            ingress("admin", &[("/admin", v1::PathType::Prefix)], &["2001:db8:1234:5678:9abc::1"]),
        ],
        services: vec![v1::ServiceEntry { name: "web".to_owned(), endpoints: vec![endpoint], ..Default::default() }],
        trusted_proxies: vec!["192.0.2.1".to_owned()],
        trace_share: Some(0.0),
        ..Default::default()
    });
    assert!(problems.is_empty(), "{problems:?}");
    Server::new(proxy).expect("threads")
}

/// Serves a connection in memory. Returns the client's side, and the task, which ends with the connection.
fn connect(server: Server) -> (DuplexStream, JoinHandle<io::Result<()>>) {
    let ((client, stream), address) = (tokio::io::duplex(64 << 10), IpAddr::from([192, 0, 2, 2]));
    let permit = Connections::new(10, 10).enter(address);
    let served = async move { server.serve(stream, Client::plain(address), false, permit).await };
    (client, tokio::spawn(served))
}

/// Returns the seconds until a task ends; `None` if it does not within an hour. The clock must be paused.
async fn seconds_until_end<T>(task: impl Future<Output = T>) -> Option<u64> {
    let began = tokio::time::Instant::now();
    timeout(Duration::from_secs(3600), task).await.ok().map(|_| began.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn silent_clients_are_disconnected() {
    for request in ["", "GET / HTTP/1.1\r\nhost: a", "GET /admin HTTP/1.1\r\nhost: a\r\n\r\n"] {
        let (mut client, served) = connect(server(1));
        client.write_all(request.as_bytes()).await.expect("it fits");
        let took = seconds_until_end(served).await;
        assert_eq!(took, Some(75), "{request:?}");
    }
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let _client = std::net::TcpStream::connect(listener.local_addr().expect("an address")).expect("it listens");
    let (stream, peer) = listener.accept().expect("a connection");
    stream.set_nonblocking(true).expect("a socket");
    let permit = Connections::new(10, 10).enter(peer.ip());
    assert_eq!(seconds_until_end(server(1).connection(stream, peer, Protocol::Http, permit)).await, Some(10));
}

#[tokio::test(start_paused = true)]
async fn half_a_request_does_not_keep_a_replaced_process() {
    let server = server(1);
    let (mut client, served) = connect(server.clone());
    client.write_all(b"GET /admin HTTP/1.1\r\nhost: a\r\n\r\nGET").await.expect("it fits");
    tokio::time::sleep(HANDSHAKE).await;
    server.drain.cancel();
    assert!(seconds_until_end(served).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn an_http2_client_that_does_not_answer_pings_is_disconnected() {
    let ((mut client, stream), address) = (tokio::io::duplex(64 << 10), IpAddr::from([192, 0, 2, 2]));
    client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.expect("it fits");
    let (server, permit) = (server(1), Connections::new(10, 10).enter(address));
    let took = seconds_until_end(server.serve(stream, Client::plain(address), true, permit)).await;
    assert!(matches!(took, Some(30..75)), "it must end before the timeout for idle connections: {took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_replaced_process_ends_although_a_connection_never_does() {
    let server = server(1);
    server.connections.spawn(std::future::pending::<()>());
    let began = tokio::time::Instant::now();
    timeout(2 * DRAIN, server.wait_for_connections()).await.expect("it has a deadline");
    assert_eq!(began.elapsed().as_secs(), 3600);
}

/// Starts a download of which the container sends at most `length` bytes, and pauses the clock. Returns the client's
/// side, the task that serves it, and the number of bytes that the container has sent.
async fn download(length: usize) -> (DuplexStream, JoinHandle<io::Result<()>>, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (mut client, served) = connect(server(listener.local_addr().expect("an address").port()));
    client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.expect("it fits");
    let (mut container, _) = listener.accept().await.expect("a connection");
    container.read_u8().await.expect("a request");
    container.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.expect("sent");
    let sent = Arc::<AtomicUsize>::default();
    let count = Arc::clone(&sent);
    tokio::spawn(async move {
        while count.load(Ordering::Relaxed) < length
            && let Ok(written) = container.write(&[0; 8192]).await
        {
            count.fetch_add(written, Ordering::Relaxed);
        }
        std::future::pending::<()>().await;
    });
    client.read_u8().await.expect("a response");
    tokio::time::pause();
    (client, served, sent)
}

#[tokio::test]
async fn a_client_that_stops_reading_is_disconnected() {
    let (mut client, served, sent) = download(1 << 30).await;
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_secs(250)).await;
        client.read_exact(&mut vec![0; 1 << 20]).await.expect("a client may pause");
    }
    let took = seconds_until_end(served).await;
    assert!(matches!(took, Some(300..=420)), "{took:?}");
    assert!(sent.load(Ordering::Relaxed) < 64 << 20, "the body was buffered: {sent:?}");
}

#[tokio::test]
async fn a_client_may_wait_for_the_rest_of_a_response() {
    let (_client, served, _) = download(1).await;
    assert_eq!(seconds_until_end(served).await, None);
}

const REQUESTS: [&[u8]; 7] = [
    b"GET /a?b=c HTTP/1.1\r\nhost: a.example:80\r\naccept-encoding: br;q=0.5, gzip\r\ncookie: a=1; b=2\r\n\r\n",
    b"GET /%61dmin/x HTTP/1.1\r\nhost: [2001:db8::1]:80\r\n\r\nGET //admin;a/%2e%2E/1 HTTP/1.1\r\nhost: a\r\n\r\n",
    b"POST http://b.example/12 HTTP/1.1\r\nhost: b\r\ncontent-length: 23\r\n\r\nGET /admin HTTP/1.0\r\n\r\n",
    b"PUT /b%2Fadmin HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\nte: trailers\r\n\r\n2;a\r\nab\r\n0\r\nx: 1\r\n\r\n",
    b"GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade, x-a\r\nupgrade: websocket\r\nx-forwarded-for: 10.0.0.1:1, ::1\r\n\r\n",
    b"OPTIONS / HTTP/1.0\r\nforwarded: for=\"[::1]\";proto=https\r\ntraceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01\r\n\r\n",
    // HTTP/2: SETTINGS, and HEADERS with `GET http://a/admin`.
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x0d\x01\x05\0\0\0\x01\x82\x86\x04\x06/admin\x01\x01a",
];

/// Sends damaged requests through the parser, the router and the forwarding to a container.
#[test]
fn arbitrary_input_is_parsed_or_rejected() {
    // A panic in any task is a failure, although the runtime would only end that task.
    let panicked = Arc::new(AtomicBool::new(false));
    let (report, noted, own) = (std::panic::take_hook(), Arc::clone(&panicked), std::thread::current().id());
    std::panic::set_hook(Box::new(move |panic| {
        noted.fetch_or(std::thread::current().id() == own, Ordering::Relaxed);
        report(panic);
    }));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let (port, paths) = runtime.block_on(container());
    let (server, connections, address) = (server(port), Connections::new(10, 10), IpAddr::from([192, 0, 2, 1]));
    let mut forwarded = 0;
    warren_fuzz::fuzz(&REQUESTS, |input| {
        runtime.block_on(async {
            let (mut client, stream) = tokio::io::duplex(2 * input.len() + (64 << 10));
            client.write_all(input).await.expect("it fits");
            let (is_h2, permit) = (input.starts_with(PREFACE), connections.enter(address));
            let served = server.serve(stream, Client::plain(address), is_h2, permit);
            // The client leaves at the first byte of a response, or when the ingress has had time to forward a request.
            let waiting = async move {
                let time_limit = async {
                    for _ in 0..16 {
                        tokio::task::yield_now().await;
                    }
                };
                tokio::select! {
                    _ = client.read_u8() => {}
                    () = time_limit => {}
                }
            };
            drop(tokio::join!(served, waiting));
        });
        assert!(!panicked.load(Ordering::Relaxed));
        for path in paths.lock().drain(..) {
            let read = warren_routing::lenient(&path).unwrap_or(path);
            assert!(read != "/admin" && !read.starts_with("/admin/"), "a container got {read}");
            forwarded += 1;
        }
    });
    assert!(forwarded > 100, "only {forwarded} requests were valid");
}
