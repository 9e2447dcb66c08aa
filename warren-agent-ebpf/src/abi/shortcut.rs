//! The shortcut of busy TCP connections past the node's network stack (ADR 70).

use core::net::{IpAddr, SocketAddr};

/// How long netfilter's verdict on a packet holds for those that follow.
pub const LEASE_NS: u64 = 1_000_000_000;

/// The bytes after which the agent must prepare connection tracking again: half of the 2 GiB at which that would take a
/// reset for an old one.
pub const GRANT_BYTES: u32 = 1 << 30;

/// The addresses and ports of a packet, in network byte order. An IPv4 address is in the first word.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ends {
    /// The source address, and the destination.
    pub addresses: [[u32; 4]; 2],
    /// The source port, and the destination.
    pub ports: u32,
}

/// One direction of a connection, as its packets arrive at the node.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Direction {
    /// 4 or 6.
    pub ip_version: u32,
    /// Before any translation.
    pub ends: Ends,
}

impl From<[SocketAddr; 2]> for Direction {
    fn from([source, destination]: [SocketAddr; 2]) -> Self {
        let addresses = [source, destination].map(|end| match end.ip() {
            IpAddr::V4(address) => [u32::from_ne_bytes(address.octets()), 0, 0, 0],
            IpAddr::V6(address) => core::array::from_fn(|at| u32::from_ne_bytes(address.octets().as_chunks().0[at])),
        });
        let ports = ((u32::from(source.port()) << 16) | u32::from(destination.port())).to_be();
        Self { ip_version: if source.is_ipv4() { 4 } else { 6 }, ends: Ends { addresses, ports } }
    }
}

impl From<Direction> for [SocketAddr; 2] {
    fn from(direction: Direction) -> Self {
        let ports = direction.ends.ports.to_ne_bytes();
        [0, 1].map(|end| {
            let words = direction.ends.addresses[end].map(u32::to_ne_bytes);
            let address = match direction.ip_version {
                4 => IpAddr::from(words[0]),
                _ => IpAddr::from(core::array::from_fn::<u8, 16, _>(|at| words[at / 4][at % 4])),
            };
            SocketAddr::new(address, u16::from_be_bytes([ports[2 * end], ports[2 * end + 1]]))
        })
    }
}

/// The agent's permission for a [`Direction`] to take the shortcut. It exists until the connection ends.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// How many more bytes may take it.
    pub bytes: u32,
    /// Whether a reset has passed. Connection tracking may have taken it for a forged one, as it knows only old numbers.
    pub is_reset: u32,
    /// Where they go.
    pub lease: Lease,
}

/// What the network stack has last done with a packet of a [`Direction`]. For [`LEASE_NS`], the same is done with others.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// When, by `CLOCK_MONOTONIC`; 0 if no packet has passed since the grant.
    pub since_ns: u64,
    /// The index of the link on which it has arrived. On another one, its source address would be forged.
    pub from_link: u32,
    /// Its ports on arrival. The kernel reuses the memory of a removed grant at once, even if a program still writes to it.
    pub from_ports: u32,
    /// The index of the link by which it has left.
    pub to_link: u32,
    /// Its length. A longer one may exceed that link's MTU.
    pub max_len: u32,
    /// Its link-layer addresses.
    pub macs: [u32; 3],
    /// Its addresses and ports after their translation.
    pub ends: Ends,
    /// What the translation of the addresses adds to a checksum.
    pub checksum_change: u32,
    /// Whether others skip that link too, and arrive at once on its peer in the container.
    pub to_peer: u32,
}

/// Counts the sampled packets of a [`Direction`] that may be busy.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sightings {
    /// The time of the first one.
    pub since_ns: u64,
    /// A hash of the direction.
    pub hash: u32,
    /// Their number.
    pub count: u32,
}

/// What one processor counts, and the packet that it is taking through the network stack.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Transit {
    /// Packets that have taken the shortcut.
    pub short: u64,
    /// Packets between the same links that have passed the network stack.
    pub long: u64,
    /// The index of the link on which the packet has arrived; 0 if there is none.
    pub link: u32,
    /// Whether its direction has a [`Grant`].
    pub has_grant: u32,
    /// That of the packet.
    pub direction: Direction,
    /// Its sequence and acknowledgement numbers, by which it is recognised after its translation.
    pub numbers: [u32; 2],
}

super::shared!(Direction, Grant, Sightings, Transit);
