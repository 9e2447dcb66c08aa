//! Finds the peer that an address belongs to, and limits the peers of a group.

use aya_ebpf::{
    bindings::{BPF_ANY, BPF_F_NO_PREALLOC, BPF_NOEXIST},
    macros::map,
    maps::{Array, HashMap, LruHashMap},
};
use warren_agent_ebpf::abi::tcp::{
    Address, Destination, Edge, MAX_PEERS, Peer, ResolvedKey, Totals, kind, mapped, unnamed,
};

use super::{MAX_EDGES, TCP_TOTALS};
use crate::{
    kernel::constant,
    maps::{CONFIG, add, entry, group_of},
};

/// Addresses of services and workloads. Only the agent writes them.
#[map]
static TCP_DIRECTORY: HashMap<Address, Peer> = HashMap::with_max_entries(32_768, BPF_F_NO_PREALLOC);
/// Ports of the host that lead to workloads of another engine.
#[map]
static TCP_PUBLISHED: HashMap<Destination, Peer> = HashMap::with_max_entries(32_768, BPF_F_NO_PREALLOC);
/// 1 once the agent has filled these two.
#[map]
static TCP_NAMED: Array<u32> = Array::with_max_entries(1, 0);
/// Addresses from DNS answers. LRU rather than by their time to live, which many clients ignore.
#[map]
static TCP_RESOLVED: LruHashMap<ResolvedKey, Peer> = LruHashMap::with_max_entries(4096, 0);
/// The peers of all edges, by id: their names are needed for longer than their addresses.
#[map]
static TCP_PEERS: HashMap<u64, Peer> = HashMap::with_max_entries(MAX_EDGES, BPF_F_NO_PREALLOC);
/// Number of edges, by [`Edge::quota`].
#[map]
static TCP_QUOTAS: HashMap<Edge, u64> = HashMap::with_max_entries(MAX_EDGES, BPF_F_NO_PREALLOC);

#[inline(always)]
pub(crate) fn are_named() -> bool {
    TCP_NAMED.get(0).is_some_and(|flag| *flag != 0)
}

/// Records that a name was resolved to an address. Of several names for an address, the latest counts.
#[inline(always)]
pub(crate) fn resolved(key: &ResolvedKey, peer: &Peer) {
    if TCP_DIRECTORY.get_ptr(key.address).is_none() {
        // An LRU map always has room.
        let _ = TCP_RESOLVED.insert(key, peer, BPF_ANY.into());
    }
}

/// Returns the edge of a cgroup's connections to an address, and adds it if it is new; `None` if there is no room.
#[inline(always)]
pub(super) fn edge(cgroup: u64, destination: Destination, now: u64) -> Option<Edge> {
    let group = group_of(cgroup);
    let peer = match find(cgroup, &destination) {
        Some((kind, peer)) => match admit(Edge { group, kind, peer: peer.id }, peer, now) {
            Some(edge) => return Some(edge),
            None => unnamed::OTHER,
        },
        None if is_loopback(destination.address) => unnamed::LOCALHOST,
        None => unnamed::EXTERNAL,
    };
    let edge = Edge { group, kind: kind::UNNAMED, peer };
    entry(&TCP_TOTALS, &edge, &Totals::default()).map(|_| edge)
}

/// Returns the peer that has an address, with its kind.
#[inline(always)]
fn find(cgroup: u64, destination: &Destination) -> Option<(u32, &'static Peer)> {
    let address = destination.address;
    // SAFETY: map values, whose memory stays valid while the program runs.
    unsafe {
        match TCP_DIRECTORY.get(address).or_else(|| TCP_PUBLISHED.get(destination)) {
            Some(peer) => Some((kind::WORKLOAD, peer)),
            None if constant(&CONFIG.dns_names) == 0 => None,
            None => TCP_RESOLVED.get(ResolvedKey { cgroup, address }).map(|peer| (kind::DNS, peer)),
        }
    }
}

/// Adds an edge if it is new, and marks its peer as used. Returns `None` if the group has too many peers.
#[inline(always)]
fn admit(edge: Edge, peer: &Peer, now: u64) -> Option<Edge> {
    // SAFETY: map values.
    unsafe {
        if TCP_TOTALS.get_ptr(edge).is_none() {
            let edges = entry(&TCP_QUOTAS, &edge.quota(), &0)?;
            if *edges < MAX_PEERS && TCP_TOTALS.insert(edge, Totals::default(), BPF_NOEXIST.into()).is_ok() {
                add(edges, 1);
            }
            // Another CPU may have added it.
            TCP_TOTALS.get_ptr(edge)?;
        }
        (*entry(&TCP_PEERS, &edge.peer, peer)?).used_ns = now;
    }
    Some(edge)
}

#[inline(always)]
fn is_loopback(address: Address) -> bool {
    const IPV4: u32 = mapped(0)[2];
    match address {
        [0, 0, 0, last] => u32::from_be(last) == 1,
        [0, 0, IPV4, last] => u32::from_be(last) >> 24 == 127,
        _ => false,
    }
}
