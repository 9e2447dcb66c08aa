//! Ingresses that forward a TCP port.

use std::{io, net::SocketAddr, time::Duration};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use warren_ingress::control::{call, hand_over};
use warren_proto::v1;

use crate::{
    SOON, until, until_value,
    world::{World, service, start},
};

const GREETING: &[u8] = b"220 ready\r\n";

/// Starts a server that speaks first, like those for mail. When the client has ended its side, it repeats all it got.
async fn greeter() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut received = Vec::new();
                stream.write_all(GREETING).await?;
                stream.read_to_end(&mut received).await?;
                stream.write_all(&received).await
            });
        }
    });
    address
}

/// Creates an ingress for a new port, as the agent does. Returns its address.
async fn forward(world: &World, to: &[SocketAddr], change: impl FnOnce(&mut v1::IngressSpec)) -> SocketAddr {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let backends =
        vec![v1::IngressBackend { service_name: "mail".to_owned(), port: to[0].port().into(), weight: None }];
    let tcp = v1::IngressTcp { port: address.port().into(), backends, ..Default::default() };
    let mut spec = v1::IngressSpec { name: "mail".to_owned(), tcp: Some(tcp), ..Default::default() };
    change(&mut spec);
    world.apply(vec![spec], vec![service("mail", to)]).await;
    let report = call(&world.control, &v1::IngressControl::default()).await.expect("it answers");
    assert_eq!(report.missing_ports, [u32::from(address.port())]);
    assert!(hand_over(&world.control, listener).await.expect("it answers").missing_ports.is_empty());
    address
}

/// Connects, and waits for the greeting.
async fn greeted(address: SocketAddr) -> TcpStream {
    let (mut stream, mut greeting) = (TcpStream::connect(address).await.expect("it listens"), [0; GREETING.len()]);
    timeout(SOON, stream.read_exact(&mut greeting)).await.expect("in time").expect("a greeting");
    assert_eq!(greeting, GREETING);
    stream
}

/// Sends bytes, ends this side, and returns all that comes back; nothing after a reset.
async fn finish(mut stream: TcpStream, bytes: &[u8]) -> Vec<u8> {
    let mut answer = Vec::new();
    let exchange = async {
        stream.write_all(bytes).await?;
        stream.shutdown().await?;
        stream.read_to_end(&mut answer).await
    };
    timeout(SOON, exchange).await.expect("in time").map(|_| answer).unwrap_or_default()
}

async fn until_counted(world: &World, result: &str, count: u64) {
    let count = v1::series::Value::Counter(count);
    until_value(world, "warren_ingress_tcp_connections_total", Some(("result", result)), count).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_outlive_their_ingress_whose_port_is_closed() {
    let (mut world, server) = (start().await, greeter().await);
    // The greeting must arrive even though the peer is a trusted proxy: this ingress does not wait for a PROXY header.
    world.settings.trusted_proxies = vec!["127.0.0.1".to_owned()];
    let address = forward(&world, &[server], |_| {}).await;
    let stream = greeted(address).await;
    assert!(world.send(crate::GET).await.starts_with("HTTP/1.1 404"), "it is no rule for HTTP");
    world.apply(Vec::new(), Vec::new()).await;
    until("the port is closed", async || TcpStream::connect(address).await.is_err()).await;
    assert_eq!(finish(stream, b"QUIT").await, b"QUIT");
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_avoid_containers_that_cannot_be_reached() {
    let (world, server) = (start().await, greeter().await);
    let gone = SocketAddr::from(([127, 0, 0, 2], server.port()));
    let address = forward(&world, &[gone, server], |_| {}).await;
    for _ in 0..4 {
        greeted(address).await;
    }
    until_counted(&world, "forwarded", 4).await;
    let address = forward(&world, &[gone], |_| {}).await;
    assert_eq!(finish(TcpStream::connect(address).await.expect("it listens"), b"").await, b"");
    until_counted(&world, "unreachable", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_address_from_a_load_balancer_is_checked_and_passed_on() {
    let (mut world, server) = (start().await, greeter().await);
    world.settings.trusted_proxies = vec!["127.0.0.1".to_owned()];
    let settings = |spec: &mut v1::IngressSpec| {
        let tcp = spec.tcp.get_or_insert_default();
        (tcp.proxy_protocol, tcp.accept_proxy_protocol) = (true, true);
        spec.denied_clients = vec!["198.51.100.0/24".to_owned()];
    };
    let address = forward(&world, &[server], settings).await;
    let send = async |text: &str| finish(TcpStream::connect(address).await.expect("it listens"), text.as_bytes()).await;
    let answer = send("PROXY TCP4 192.0.2.7 192.0.2.1 4000 25\r\nEHLO").await;
    let header = answer.strip_prefix(GREETING).and_then(|rest| rest.strip_suffix(b"EHLO")).expect("it is forwarded");
    assert!(
        header.starts_with(b"\r\n\r\n\0\r\nQUIT\n") && header[16..] == [192, 0, 2, 7, 192, 0, 2, 1, 15, 160, 0, 25],
        "{header:?}"
    );
    assert_eq!(send("PROXY TCP4 198.51.100.7 192.0.2.1 4000 25\r\nEHLO").await, b"");
    assert_eq!(send("EHLO without a header").await, b"");
    until_counted(&world, "denied", 1).await;
    until_counted(&world, "invalid_header", 1).await;
}

/// Envoy's issue 44148: a reset became an ordinary end.
#[tokio::test(flavor = "multi_thread")]
async fn a_reset_arrives_as_a_reset_after_the_last_bytes() {
    let (world, server) = (start().await, TcpListener::bind("127.0.0.1:0").await.expect("a port"));
    let address = forward(&world, &[server.local_addr().expect("an address")], |_| {}).await;
    for is_uploading in [false, true] {
        let mut client = TcpStream::connect(address).await.expect("it listens");
        let (mut container, _) = server.accept().await.expect("it is forwarded");
        // A reset before the ingress has noticed the connection would count as a failure to connect.
        client.write_u8(0).await.expect("sent");
        container.read_u8().await.expect("received");
        // Until all buffers are full, so that the ingress is writing.
        while is_uploading && let Ok(sent) = timeout(Duration::from_millis(200), client.write_all(&[0; 1 << 16])).await
        {
            sent.expect("sent");
        }
        container.write_all(b"550 too big").await.expect("sent");
        rustix::net::sockopt::set_socket_linger(&container, Some(Duration::ZERO)).expect("set");
        drop(container);
        let mut answer = Vec::new();
        let ended = timeout(SOON, client.read_to_end(&mut answer)).await.expect("in time");
        assert_eq!(
            (&*answer, ended.map_err(|error| error.kind())),
            (&b"550 too big"[..], Err(io::ErrorKind::ConnectionReset))
        );
    }
}
