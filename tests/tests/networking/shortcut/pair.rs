//! A TCP connection between two containers, with both of its sockets in the test's hands.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;
use warren_tests::{Cli as _, Inside, World, run, until};

use crate::networking::answers::node::inside;

pub(crate) const MIB: usize = 1 << 20;
const LONG: Duration = Duration::from_secs(60);
/// The time within which a rule acts on an open connection.
pub(crate) const LIMIT: Duration = Duration::from_secs(2);
/// In seconds. The kernel's default is 300.
const SHORT_TIMEOUT: u64 = 8;

/// The services `client` and `server`, in whose containers the test makes its own sockets.
pub(crate) struct Pair {
    pub(crate) client: Inside,
    pub(crate) server: Inside,
    /// The server's virtual addresses.
    pub(crate) addresses: Vec<IpAddr>,
    listener: TcpListener,
}

/// Both ends of a connection.
pub(crate) struct Connection {
    pub(crate) client: TcpStream,
    pub(crate) server: TcpStream,
}

pub(crate) fn within<T: Send>(container: &Inside, work: impl FnOnce() -> T + Send) -> T {
    inside(Path::new(&format!("/proc/{}/ns/net", container.pid)), work)
}

impl Pair {
    pub(crate) fn new(world: &World, [client, server]: [&[&str]; 2]) -> Self {
        let (client, server) = (Inside::of(world, "client", client), Inside::of(world, "server", server));
        let mut shown: Value =
            serde_json::from_str(&world.warren_line("service inspect server --format json").succeeded()).expect("JSON");
        let addresses = serde_json::from_value(shown["virtualAddresses"].take()).expect("addresses");
        let listener = within(&server, || TcpListener::bind("[::]:80").expect("a port"));
        Self { client, server, addresses, listener }
    }

    pub(crate) fn connect(&self, address: IpAddr) -> Connection {
        self.connect_to((address, 80).into())
    }

    pub(crate) fn connect_to(&self, address: SocketAddr) -> Connection {
        let connect = || TcpStream::connect_timeout(&address, LIMIT).ok();
        let client = within(&self.client, || until("the service is reached", connect));
        let connection = Connection { client, server: self.listener.accept().expect("a connection").0 };
        connection.set_timeout(LONG);
        connection
    }
}

impl Connection {
    pub(crate) fn set_timeout(&self, timeout: Duration) {
        for end in [&self.client, &self.server] {
            end.set_read_timeout(Some(timeout)).and(end.set_write_timeout(Some(timeout))).expect("a socket");
        }
    }

    pub(crate) fn exchange(&self) -> io::Result<()> {
        for (mut from, mut to) in [(&self.client, &self.server), (&self.server, &self.client)] {
            from.write_all(b"?")?;
            to.read_exact(&mut [0])?;
        }
        Ok(())
    }

    /// Keeps it busy until nine of ten packets take the shortcut on the node whose [`packets`] these are.
    pub(crate) fn speed_up(&self, packets: impl Fn() -> [f64; 2]) {
        until("it takes the shortcut", || {
            let [short, long] = packets();
            (0..100).for_each(|_| self.exchange().expect("it works"));
            let [now_short, now_long] = packets();
            (now_short - short >= 180.0 && now_long - long <= 20.0).then_some(())
        });
    }

    /// Sends so many MiB to the server, each with its number, and checks what arrives.
    pub(crate) fn transfer(&self, count: u32) {
        let pattern = Vec::from_iter((0..MIB).map(|at| (at % 251) as u8));
        let (mut sent, mut received) = (pattern.clone(), vec![0; MIB]);
        thread::scope(|scope| {
            scope.spawn(|| {
                for number in 0..count {
                    sent[..4].copy_from_slice(&number.to_be_bytes());
                    (&self.client).write_all(&sent).expect("sent");
                }
            });
            for number in 0..count {
                (&self.server).read_exact(&mut received).expect("received");
                assert!(received[..4] == number.to_be_bytes() && received[4..] == pattern[4..], "MiB {number} differs");
            }
        });
    }

    /// Checks that the client's next packet is answered with a reset.
    pub(crate) fn check_refused(&self) {
        (&self.client).write_all(b"?").expect("sent");
        assert_eq!((&self.client).read(&mut [0]).map_err(|error| error.kind()), Err(io::ErrorKind::ConnectionReset));
    }

    /// Has the client reset it, and checks that the server learns of that.
    pub(crate) fn check_reset(self) {
        rustix::net::sockopt::set_socket_linger(&self.client, Some(Duration::ZERO)).expect("a socket");
        drop(self.client);
        assert_eq!((&self.server).read(&mut [0]).map_err(|error| error.kind()), Err(io::ErrorKind::ConnectionReset));
    }

    /// Checks that it works after a pause that is longer than the short timeouts of [`with_strict_tracking`].
    pub(crate) fn check_after_pause(&self) {
        // The time is what is tested.
        thread::sleep(Duration::from_secs(SHORT_TIMEOUT + 1));
        self.set_timeout(5 * LIMIT);
        self.exchange().expect("it is still tracked");
    }

    /// Checks that nothing passes from [`LIMIT`] on.
    pub(crate) fn check_stopped(&self) {
        let began = Instant::now();
        self.set_timeout(LIMIT);
        loop {
            let age = began.elapsed();
            if self.exchange().is_err() {
                return;
            }
            assert!(age < LIMIT, "packets still pass");
        }
    }
}

/// Returns the numbers of a node's packets on the short way and on the long one.
pub(crate) fn packets(node: &World) -> [f64; 2] {
    let metrics = node.agent_metrics();
    ["short", "long"].map(|way| metrics.sum("warren_network_packets_total", &[&format!("way=\"{way}\"")]))
}

/// Has this thread's machine do something with each forwarded packet, as its own firewall would.
pub(crate) fn add_rule(rule: &str) {
    let table = format!("table inet admin {{ chain forward {{ type filter hook forward priority 9; {rule}; }}; }}");
    let _ = run("nft", &[&table]).succeeded();
}

/// Starts a node that soon forgets a connection that seems to be in trouble, and drops all packets of a forgotten one.
pub(crate) fn with_strict_tracking(name: &str) -> World {
    let world = World::with_containerd(name);
    for name in ["unacknowledged", "max_retrans"] {
        let setting = format!("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_{name}");
        fs::write(setting, SHORT_TIMEOUT.to_string()).expect("writable");
    }
    add_rule("ct state new tcp flags & syn == 0 drop; ct state invalid drop");
    world.and_warren()
}
