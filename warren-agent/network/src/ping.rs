//! Pings other nodes through the overlay, and tells the directory which are silent. Their kernels answer, whatever their
//! agents do.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use libc::{BPF_B, BPF_H, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET, BPF_W};
use rustix::net::sockopt;
use socket2::{Domain, Protocol, SockFilter, SockRef, Socket, Type};
use tokio::{net::TcpStream, task::JoinSet};
use warren_proto::v1;

use super::{
    Network, narrow_mtu, overlay,
    paths::{Breakage, Echoes, Paths},
    silence::{Detector, ROUND},
};

/// Type and code of ICMP messages (RFC 792).
const ECHO: u16 = 0x0800;
const ECHO_REPLY: u16 = 0;
/// Size limit of the socket's buffers, in bytes. Pings to lost machines stay in one for seconds, until ARP gives up.
const BUFFER: usize = 2 << 20;
/// Size of the IP and ICMP headers, in bytes.
const HEADERS: u32 = 28;
/// Timeout of a connection to a peer that does not answer pings.
const KNOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps the directory's silent nodes, and the node's broken paths, up to date.
pub(super) async fn watch(network: Network) {
    let directory = &network.0.directory;
    let open = || Pinger::open(rand::random());
    let (pinger, mut large_pinger) = match open().and_then(|small| Ok((small, open()?))) {
        Ok(pingers) => pingers,
        Err(error) => {
            tracing::warn!(%error, "cannot ping other nodes: a lost one gets connections until it is marked down");
            return directory.set_silent(BTreeSet::new());
        }
    };
    let (mut tables, mut detector) = (directory.tables(), Detector::default());
    let mut paths = Paths::default();
    let mut knocks = JoinSet::new();
    loop {
        detector.follow(&tables.borrow_and_update());
        paths.retain(|peer| detector.node_id(*peer).is_some());
        network.report_paths(&paths, &detector);
        directory.set_silent(detector.silent());
        if directory.addressing().is_none() || detector.is_idle() {
            // It cannot fail: `directory` holds the sender.
            let _ = tables.changed().await;
            continue;
        }
        let link = network.overlay_link();
        loop {
            let due = detector.next_round();
            let pinged = pinger.ping(&link, due.clone());
            let narrow = paths.narrow();
            let mtu = network.changing().mtu;
            let (on_narrow_paths, others) =
                paths.due_for_large(&pinged).into_iter().partition(|peer| narrow.contains(peer));
            large_pinger.pad(mtu.saturating_sub(HEADERS));
            let mut sent = large_pinger.ping(&link, others);
            large_pinger.pad(narrow_mtu(mtu).saturating_sub(HEADERS));
            sent.extend(large_pinger.ping(&link, on_narrow_paths));
            tokio::time::sleep(ROUND).await;

            let answers = pinger.answers();
            let small = Echoes { sent: due, answered: answers.iter().copied().collect() };
            detector.record(&pinged, &small.answered);
            network.0.loss.record(&detector.answering(), &pinged, &answers);
            directory.set_silent(detector.silent());

            paths.record(&small, &Echoes { sent, answered: large_pinger.answers().into_iter().collect() });
            for peer in paths.in_doubt(&small.sent) {
                knocks.spawn(knock(peer, network.0.options.metrics_port));
            }
            while let Some(knocked) = knocks.try_join_next() {
                knocked.into_iter().flatten().for_each(|peer| paths.acquit(peer));
            }
            network.report_paths(&paths, &detector);
            if tables.has_changed().unwrap_or(false) {
                break;
            }
        }
    }
}

/// Returns the peer if it accepts or refuses a connection.
async fn knock(peer: Ipv4Addr, port: u16) -> Option<Ipv4Addr> {
    let outcome = tokio::time::timeout(KNOCK_TIMEOUT, TcpStream::connect((peer, port))).await.ok()?;
    outcome.err().is_none_or(|error| error.kind() == io::ErrorKind::ConnectionRefused).then_some(peer)
}

impl Network {
    fn report_paths(&self, paths: &Paths, detector: &Detector) {
        let overhead = overlay::overhead(self.overlay_kind());
        let mut changing = self.changing();
        let broken = paths.broken().filter_map(|(peer, breakage)| {
            let lost_size = match breakage {
                Breakage::AllPackets => 0,
                Breakage::LargePackets => narrow_mtu(changing.mtu) + overhead,
            };
            Some(v1::BrokenPath { node_id: detector.node_id(peer)?.to_owned(), lost_size })
        });
        changing.broken_paths = broken.collect();
        let narrow = paths.narrow();
        for peer in narrow.difference(&changing.narrow_paths) {
            tracing::info!(%peer, mtu = narrow_mtu(changing.mtu), "the path to a node drops large packets: lowering its MTU");
        }
        changing.narrow_paths = narrow;

        let unreached = detector.peers().filter(|(peer, _)| !paths.works(*peer)).map(|(_, id)| id.to_owned());
        changing.reach = v1::OverlayReach { peers: detector.peers().len() as u32, unreached: unreached.collect() };
    }
}

/// Sends ICMP echo requests, without ever blocking.
#[derive(Debug)]
struct Pinger {
    /// A raw socket; the type only provides the calls for datagrams.
    socket: UdpSocket,
    request: Vec<u8>,
}

impl Pinger {
    /// `token` is the identifier and sequence number of all requests.
    fn open(token: u32) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::ICMPV4))?;
        socket.attach_filter(&only_replies(token))?;
        // Not permitted in a user namespace. The default sizes are enough for a small cluster.
        let _ = sockopt::set_socket_send_buffer_size_force(&socket, BUFFER);
        let _ = sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER);
        Ok(Self { socket: socket.into(), request: request(token) })
    }

    /// Gives the requests this many bytes of data. They are zeros, which do not change the checksum.
    fn pad(&mut self, bytes: u32) {
        const ICMP_HEADER: usize = 8;
        self.request.resize(ICMP_HEADER + bytes as usize, 0);
    }

    /// Pings these addresses over a link. Returns those to which a ping was sent.
    fn ping(&self, link: &str, mut addresses: BTreeSet<Ipv4Addr>) -> BTreeSet<Ipv4Addr> {
        // Every time, because the link may have been replaced.
        let has_link = !addresses.is_empty() && SockRef::from(&self.socket).bind_device(Some(link.as_bytes())).is_ok();
        addresses.retain(|address| has_link && self.socket.send_to(&self.request, (*address, 0)).is_ok());
        addresses
    }

    /// Returns the sender of each answer since the last call.
    fn answers(&self) -> Vec<Ipv4Addr> {
        let mut answered = Vec::new();
        while let Ok((_, SocketAddr::V4(from))) = self.socket.recv_from(&mut [0]) {
            answered.push(*from.ip());
        }
        answered
    }
}

/// Encodes an echo request, with the checksum of RFC 1071.
fn request(token: u32) -> Vec<u8> {
    let (identifier, sequence) = ((token >> 16) as u16, token as u16);
    let sum = [identifier, sequence].into_iter().fold(ECHO, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    [ECHO, !sum, identifier, sequence].map(u16::to_be_bytes).concat()
}

/// Returns a socket filter for echo replies with this token. A raw socket would also get all other ICMP messages, with
/// which a container could crowd out the replies.
fn only_replies(token: u32) -> [SockFilter; 7] {
    let step = |code: u32, operand| SockFilter::new(code as u16, 0, 0, operand);
    let skip_unless = |value, steps| SockFilter::new((BPF_JMP | BPF_JEQ) as u16, 0, steps, value);
    [
        // Offsets count from the end of the IP header.
        step(BPF_LDX | BPF_B | BPF_MSH, 0),
        step(BPF_LD | BPF_H | BPF_IND, 0),
        skip_unless(u32::from(ECHO_REPLY), 3),
        step(BPF_LD | BPF_W | BPF_IND, 4),
        skip_unless(token, 1),
        step(BPF_RET, u32::MAX),
        step(BPF_RET, 0),
    ]
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn only_replies_to_own_pings_are_received() {
        let [own, other] = [u32::MAX, 7].map(|token| Pinger::open(token).expect("a socket"));
        let target = BTreeSet::from([Ipv4Addr::new(127, 0, 0, 2)]);
        assert!(own.ping("absent", target.clone()).is_empty());
        assert_eq!(own.ping("lo", target.clone()), target);
        let deadline = Instant::now() + Duration::from_secs(30);
        while BTreeSet::from_iter(own.answers()) != target {
            assert!(Instant::now() < deadline, "no reply");
        }
        assert!(!BTreeSet::from_iter(other.answers()).is_superset(&target));
    }
}
