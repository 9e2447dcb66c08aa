//! Uses the node's data path as containers and clients do, from network namespaces that exist for that moment.

use std::{
    collections::BTreeSet,
    fmt,
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    time::Duration,
};

use futures::future::join_all;
use hickory_proto::{
    op::{Message, MessageType, OpCode, Query},
    rr::{Name, RecordType},
};
use tokio::{net::UdpSocket, time::timeout};

use crate::{Error, Network, RESOLVER, attach::link_name, namespace};

/// The ids of two stand-ins for containers. Their links match [`crate::PROBE_LINKS`].
const CLIENT: &str = "-probe-a";
const SERVER: &str = "-probe-b";
/// The link of the stand-in for another host, and its address: the dummy address of RFC 7600.
const VISITOR: &str = "warren-probe";
const VISITOR_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// Time for a packet and its first retransmission.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// Maximum number of ports that are dialled.
const MAX_DIALLED: usize = 256;
/// Stands in for the node's own network namespace.
const NODE: &str = "/proc/thread-self/ns/net";

/// A port at which clients should reach the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OpenPort {
    pub(super) number: u16,
    pub(super) is_udp: bool,
    /// Whether it is a published port, and not the ingress's.
    pub(super) is_forwarded: bool,
}

/// What did not get through.
#[derive(Debug, Default)]
pub(super) struct Proof {
    pub(super) lookup_fails: bool,
    pub(super) forwarding_fails: bool,
    /// The node, and so its ingress, cannot connect to a container.
    pub(super) node_fails: bool,
    pub(super) closed: Vec<OpenPort>,
}

impl OpenPort {
    pub(super) fn protocol(self) -> &'static str {
        if self.is_udp { "udp" } else { "tcp" }
    }
}

impl fmt::Display for OpenPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol())
    }
}

impl Network {
    pub(super) async fn prove(&self, ports: &BTreeSet<OpenPort>) -> Result<Proof, Error> {
        let subnets = self.0.directory.addressing().unwrap_or_default().subnets;
        let subnet = subnets.into_iter().find(|subnet| subnet.addr().is_ipv4()).ok_or(Error::NoSubnet)?;
        // No container gets the first or the last address of a subnet.
        let stand_ins = [
            (CLIENT, link_name(CLIENT), subnet.network()),
            (SERVER, link_name(SERVER), subnet.broadcast()),
            (VISITOR, VISITOR.to_owned(), VISITOR_ADDRESS.into()),
        ];
        let proof = async {
            for (id, link, address) in &stand_ins {
                self.0.netlink.remove_link(link).await?;
                self.disconnect(id).await?;
                self.connect(link, &self.namespace(id), &[*address]).await?;
            }
            let tried = self.try_paths(subnet.broadcast(), ports).await;
            tried.map_err(|source| Error::Io { action: "opening a socket".to_owned(), source })
        };
        let proof = proof.await;
        for (id, link, _) in &stand_ins {
            self.0.netlink.remove_link(link).await?;
            self.disconnect(id).await?;
        }
        proof
    }

    async fn try_paths(&self, server: IpAddr, ports: &BTreeSet<OpenPort>) -> io::Result<Proof> {
        let [client, visitor] = [CLIENT, VISITOR].map(|id| self.namespace(id));
        let node = Path::new(NODE);
        let socket = namespace::tcp_socket(&self.namespace(SERVER), true)?;
        socket.bind((server, 0).into())?;
        let listener = socket.listen(8)?;
        let server = listener.local_addr()?;

        // What the node itself cannot reach is no matter of a firewall.
        let domain = &self.0.options.domain;
        let lookup_fails = async { !is_answered(&client, domain).await && is_answered(node, domain).await };
        let own = self.0.directory.tables().borrow().own_address().filter(IpAddr::is_ipv4);
        let if_closed = async |port: OpenPort| {
            let address = SocketAddr::new(own?, port.number);
            (!connects(&visitor, address).await && connects(node, address).await).then_some(port)
        };
        let dialled: Vec<_> = ports.iter().copied().filter(|port| !port.is_udp).take(MAX_DIALLED).collect();
        let (lookup_fails, forwards, is_reached, closed) = tokio::join!(
            lookup_fails,
            connects(&client, server),
            connects(node, server),
            join_all(dialled.into_iter().map(if_closed))
        );
        Ok(Proof {
            lookup_fails,
            forwarding_fails: !forwards,
            node_fails: !is_reached,
            closed: closed.into_iter().flatten().collect(),
        })
    }
}

async fn connects(from: &Path, to: SocketAddr) -> bool {
    let connection = async { namespace::tcp_socket(from, true)?.connect(to).await };
    matches!(timeout(TIMEOUT, connection).await, Ok(Ok(_)))
}

/// Whether the resolver answers a query that neither the kernel nor an upstream server is asked.
async fn is_answered(from: &Path, domain: &str) -> bool {
    let exchange = async {
        let mut query = Message::new(rand::random(), MessageType::Query, OpCode::Query);
        query.add_query(Query::query(Name::from_ascii(domain).map_err(io::Error::other)?, RecordType::SOA));
        let socket = namespace::inside(File::open(from)?, || std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
        socket.set_nonblocking(true)?;
        let socket = UdpSocket::from_std(socket)?;
        socket.connect((RESOLVER, 53)).await?;
        socket.send(&query.to_vec().map_err(io::Error::other)?).await?;
        socket.recv(&mut [0]).await
    };
    matches!(timeout(TIMEOUT, exchange).await, Ok(Ok(_)))
}
