//! The overlay network: a link, and the routes over it to other nodes' container subnets.

mod choice;

use std::{collections::HashSet, net::IpAddr, ops::Range};

use ipnet::IpNet;
use rtnetlink::LinkVxlan;
use warren_spec::Overlay;

pub(super) use choice::WantedOverlay;

use super::{
    Error,
    netlink::Netlink,
    peer::Peer,
    pool::node_address,
    wireguard::{self, WireGuard},
};

/// Returns the name of an overlay's link on a node.
pub(super) fn link_name(overlay: Overlay, node_id: &str) -> String {
    match overlay {
        Overlay::Vxlan => VXLAN_LINK.to_owned(),
        Overlay::WireGuard => wireguard::link_name(node_id),
    }
}

/// Returns the bytes that an overlay adds to a packet.
pub(super) fn overhead(overlay: Overlay) -> u32 {
    match overlay {
        Overlay::Vxlan => VXLAN_OVERHEAD,
        Overlay::WireGuard => wireguard::OVERHEAD,
    }
}

/// An overlay implementation.
#[derive(Debug)]
pub(super) enum OverlayBackend {
    Vxlan(Vxlan),
    WireGuard(WireGuard),
}

/// The overlay of this node with its configured peers.
#[derive(Debug)]
pub(super) struct OverlayLink {
    backend: OverlayBackend,
    peers: Vec<Peer>,
}

impl OverlayLink {
    /// Creates an overlay without peers.
    pub(super) fn new(backend: OverlayBackend) -> Self {
        Self { backend, peers: Vec::new() }
    }

    /// Returns the name of the overlay's link.
    pub(super) fn link(&self) -> &str {
        match &self.backend {
            OverlayBackend::Vxlan(_) => VXLAN_LINK,
            OverlayBackend::WireGuard(wireguard) => &wireguard.name,
        }
    }

    /// Returns the index of the overlay's link.
    pub(super) fn index(&self) -> u32 {
        match &self.backend {
            OverlayBackend::Vxlan(vxlan) => vxlan.link,
            OverlayBackend::WireGuard(wireguard) => wireguard.link,
        }
    }

    /// Clears the list of peers, so that the next [`Self::set_peers`] configures them again. Used when their kernel
    /// state is incomplete.
    pub(super) fn forget(&mut self) {
        self.peers.clear();
    }

    /// Whether these routes and neighbours of the kernel include those of all peers.
    pub(super) fn is_whole(
        &self,
        routes: &HashSet<(IpNet, u32)>,
        neighbours: &HashSet<(u32, IpAddr, Vec<u8>)>,
    ) -> bool {
        let link = self.index();
        self.peers.iter().all(|peer| {
            let has_neighbours = match (&self.backend, peer.address) {
                (OverlayBackend::Vxlan(_), Some(address)) => {
                    let mut known = peer.subnets.iter().map(IpNet::network).chain([address]);
                    known.all(|neighbour| neighbours.contains(&(link, neighbour, mac(address).to_vec())))
                }
                // WireGuard has no link-layer addresses.
                _ => true,
            };
            has_neighbours && peer.subnets.iter().all(|subnet| routes.contains(&(*subnet, link)))
        })
    }

    /// Removes routes over the overlay that belong to no peer, for example those of an earlier agent process.
    pub(super) async fn remove_others(&self, netlink: &Netlink, routes: &HashSet<(IpNet, u32)>) -> Result<(), Error> {
        let wanted: HashSet<_> = self.peers.iter().flat_map(|peer| &peer.subnets).collect();
        let own = routes.iter().filter(|(_, link)| *link == self.index()).map(|(network, _)| network);
        for network in own.filter(|network| !wanted.contains(network) && !is_link_local(network)) {
            netlink.remove_route(*network, self.index()).await?;
        }
        Ok(())
    }

    /// Configures exactly these peers. A peer that cannot be added or removed does not affect the others and is retried
    /// in the next call.
    ///
    /// # Errors
    ///
    /// The first error.
    pub(super) async fn set_peers(&mut self, netlink: &Netlink, wanted: Vec<Peer>) -> Result<(), Error> {
        if self.peers == wanted {
            return Ok(());
        }
        match &self.backend {
            OverlayBackend::Vxlan(vxlan) => vxlan.set_peers(netlink, &self.peers, &wanted).await?,
            OverlayBackend::WireGuard(wireguard) => wireguard.set_peers(netlink, &self.peers, &wanted).await?,
        }
        self.peers = wanted;
        Ok(())
    }
}

fn is_link_local(network: &IpNet) -> bool {
    matches!(network, IpNet::V6(v6) if v6.network().segments()[0] & 0xff00 >= 0xfe00)
}

/// Source ports of VXLAN packets: enough to spread flows over queues and paths. With the kernel's 28,000, nearly every
/// connection would add two more entries to the connection tracking of both nodes.
const VXLAN_SOURCE_PORTS: Range<u16> = 49_152..49_408;
/// VXLAN network identifier (VNI) of the cluster.
pub(super) const VXLAN_ID: u32 = 0x57_41;
/// Name of the VXLAN link.
pub(super) const VXLAN_LINK: &str = "warren-vxlan";
/// Bytes that VXLAN adds to a packet: outer IPv6, UDP, VXLAN and inner Ethernet headers.
const VXLAN_OVERHEAD: u32 = 70;

/// VXLAN tunnels between nodes, without learning or flooding: forwarding entries come from the manager's tables.
#[derive(Debug)]
pub(super) struct Vxlan {
    pub(super) link: u32,
    own: Vec<IpAddr>,
}

/// Derives a node's link-layer address in the overlay from its IP address outside, so that every node can compute those
/// of all others.
fn mac(address: IpAddr) -> [u8; 6] {
    let octets = match address {
        IpAddr::V4(v4) => v4.octets(),
        IpAddr::V6(v6) => {
            let octets = v6.octets();
            std::array::from_fn(|i| octets[i] ^ octets[i + 4] ^ octets[i + 8] ^ octets[i + 12])
        }
    };
    // A locally administered address with a prefix of Warren's own.
    [0x02, 0x57, octets[0], octets[1], octets[2], octets[3]]
}

impl Vxlan {
    /// Creates the link on the node's address `local`. An existing link with the same properties is kept, so that its
    /// traffic is not interrupted. `own` are the source addresses of the node's own traffic.
    pub(super) async fn create(netlink: &Netlink, local: IpAddr, mtu: u32, own: Vec<IpAddr>) -> Result<Self, Error> {
        if let Some(link) = netlink.link(VXLAN_LINK).await? {
            // The link-layer address is derived from `local`, so this compares that too.
            if link.mac == mac(local) && link.mtu == mtu && link.is_vxlan {
                return Ok(Self { link: netlink.set_up(VXLAN_LINK).await?, own });
            }
            netlink.remove_link(VXLAN_LINK).await?;
        }
        let link = LinkVxlan::new(VXLAN_LINK, VXLAN_ID).port(Overlay::Vxlan.port()).learning(false);
        let link = link.port_range(VXLAN_SOURCE_PORTS.start, VXLAN_SOURCE_PORTS.end);
        let link = match local {
            IpAddr::V4(v4) => link.local(v4),
            IpAddr::V6(v6) => link.local6(v6),
        };
        let link = link.mtu(mtu).address(mac(local).to_vec()).up().build();
        let made = netlink.handle().link().add(link).execute().await;
        made.map_err(|source| Error::Netlink { action: "making the overlay's link", source: Box::new(source) })?;
        let link = netlink.index(VXLAN_LINK).await?.ok_or_else(|| Error::NoLink(VXLAN_LINK.to_owned()))?;
        Ok(Self { link, own })
    }

    async fn set_peers(&self, netlink: &Netlink, before: &[Peer], wanted: &[Peer]) -> Result<(), Error> {
        let [before, wanted] = [before, wanted].map(HashSet::<&Peer>::from_iter);
        let mut outcome = Ok(());
        for peer in before.difference(&wanted) {
            outcome = outcome.and(self.remove_peer(netlink, peer).await);
        }
        for peer in wanted.difference(&before) {
            outcome = outcome.and(self.add(netlink, peer).await);
        }
        outcome
    }

    async fn remove_peer(&self, netlink: &Netlink, peer: &Peer) -> Result<(), Error> {
        let Some(address) = peer.address else { return Ok(()) };
        for subnet in &peer.subnets {
            netlink.remove_route(*subnet, self.link).await?;
            netlink.remove_neighbour(self.link, subnet.network()).await?;
            if let IpNet::V4(subnet) = subnet {
                // A ping that was sent before the route existed has left an unresolved entry.
                netlink.remove_neighbour(self.link, node_address(*subnet).into()).await?;
            }
        }
        netlink.remove_forwarding(self.link, mac(address), address).await
    }

    /// Adds a peer: one forwarding entry, and for each subnet a route through its network address, which has a
    /// neighbour entry.
    async fn add(&self, netlink: &Netlink, peer: &Peer) -> Result<(), Error> {
        let Some(address) = peer.address else { return Ok(()) };
        let mac = mac(address);
        netlink.add_forwarding(self.link, mac, address).await?;
        for subnet in &peer.subnets {
            let gateway = subnet.network();
            netlink.add_neighbour(self.link, gateway, mac).await?;
            let source = self.own.iter().copied().find(|own| own.is_ipv4() == gateway.is_ipv4());
            netlink.add_route_with_mtu(*subnet, self.link, Some(gateway), source, peer.mtu).await?;
        }
        Ok(())
    }
}
