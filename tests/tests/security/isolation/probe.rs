//! Sends packets between network namespaces. A packet that is neither answered nor refused fails the test.

use std::{
    fs::File,
    io::{self, ErrorKind},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::fd::AsFd as _,
    path::Path,
    thread,
    time::Duration,
};

use warren_agent_network::Attachment;
use warren_tests::{run, until};

pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// Does something in a network namespace.
pub(super) fn inside<T: Send>(namespace: &Path, work: impl FnOnce() -> T + Send) -> T {
    let enter = || {
        let namespace = File::open(namespace).expect("a namespace");
        rustix::thread::move_into_link_name_space(namespace.as_fd(), None).expect("permitted");
        work()
    };
    thread::scope(|scope| scope.spawn(enter).join().expect("it does not panic"))
}

/// Lifts the rate limit of ICMP errors, with which the node in this thread's namespace refuses datagrams.
pub(super) fn unlimit_icmp() {
    for setting in ["ipv4/icmp_ratemask", "ipv6/icmp/ratelimit"] {
        std::fs::write(format!("/proc/sys/net/{setting}"), "0").expect("a setting");
    }
}

fn unless_refused<T>(result: io::Result<T>) -> Option<T> {
    result.inspect_err(|error| assert_eq!(error.kind(), ErrorKind::ConnectionRefused)).ok()
}

pub(super) fn connect(client: &Attachment, to: SocketAddr) -> Option<TcpStream> {
    unless_refused(inside(&client.namespace, || TcpStream::connect_timeout(&to, TIMEOUT)))
}

/// Returns both ends of a new TCP connection to an address of `server`.
pub(super) fn tcp(client: &Attachment, server: &Attachment, address: IpAddr) -> Option<[TcpStream; 2]> {
    let listener = inside(&server.namespace, || TcpListener::bind("[::]:0")).expect("a port");
    let stream = connect(client, (address, listener.local_addr().expect("bound").port()).into())?;
    listener.set_nonblocking(true).expect("a socket option");
    let (accepted, _) = until(&format!("the connection to {address} arrives"), || listener.accept().ok());
    Some([stream, accepted])
}

pub(super) fn udp_socket(container: &Attachment, port: u16) -> UdpSocket {
    let socket = inside(&container.namespace, || UdpSocket::bind(("::", port))).expect("a port");
    socket.set_read_timeout(Some(Duration::from_millis(5))).expect("a timeout");
    socket
}

/// Whether a datagram of a connected socket arrives at `server`, and the answer comes back.
pub(super) fn echoes(client: &UdpSocket, server: &UdpSocket) -> bool {
    client.send(b"?").expect("a route");
    let mut has_arrived = false;
    let answer = until("a datagram is answered or refused", || {
        if let Ok((_, from)) = server.recv_from(&mut [0]) {
            has_arrived = true;
            server.send_to(b"!", from).expect("a route");
        }
        Some(client.recv(&mut [0])).filter(|it| !it.as_ref().is_err_and(|it| it.kind() == ErrorKind::WouldBlock))
    });
    assert_eq!(unless_refused(answer).is_some(), has_arrived);
    has_arrived
}

/// Returns the sockets for [`echoes`].
pub(super) fn udp(client: &Attachment, server: &Attachment, address: IpAddr) -> [UdpSocket; 2] {
    let [client, server] = [client, server].map(|container| udp_socket(container, 0));
    client.connect((address, server.local_addr().expect("bound").port())).expect("a route");
    [client, server]
}

/// Whether `client` reaches `server`. TCP and UDP must agree on that, at all of its addresses.
#[track_caller]
pub(super) fn reaches(client: &Attachment, server: &Attachment) -> bool {
    let both = |address: &IpAddr| {
        let [from, to] = udp(client, server, *address);
        [tcp(client, server, *address).is_some(), echoes(&from, &to)]
    };
    let reached: Vec<_> = server.addresses.iter().flat_map(both).collect();
    assert!(reached.iter().all(|one| *one == reached[0]), "{reached:?} from {client:?} to {server:?}");
    reached[0]
}

/// Returns how many addresses of `server` answer a ping.
pub(super) fn pings(client: &Attachment, server: &Attachment) -> usize {
    let answers = |address: &&IpAddr| run("busybox", &["ping", "-c1", "-W1", &address.to_string()]).code == 0;
    inside(&client.namespace, || server.addresses.iter().filter(answers).count())
}
