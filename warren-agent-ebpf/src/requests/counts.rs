//! Adds requests to the counts of their edges and containers.

use core::ptr::read_volatile;

use aya_ebpf::{
    bindings::{__sk_buff, BPF_F_NO_PREALLOC},
    macros::map,
    maps::{Array, HashMap},
};
use warren_agent_ebpf::{
    abi::{
        counter,
        requests::{
            Ending, Rejections, Requests, SERVED, Socket,
            protocol::{TLS, is_readable},
            reason::ReasonCounts,
        },
        tcp::Edge,
    },
    conversation::Observation,
};

use super::{listed, segment::DataSegment};
use crate::maps::{add, count, entry, observe};

/// What clients have asked of their peers, and what servers were asked.
#[map]
static REQUESTS: HashMap<Edge, Requests> = HashMap::with_max_entries(8192, BPF_F_NO_PREALLOC);
/// What containers were asked, by cgroup. The agent removes them.
#[map]
static REQUESTS_SERVED: HashMap<u64, Requests> = HashMap::with_max_entries(8192, BPF_F_NO_PREALLOC);
/// The rejected ones among those two.
#[map]
static REJECTED: HashMap<Edge, Rejections> = HashMap::with_max_entries(8192, BPF_F_NO_PREALLOC);
#[map]
static REJECTED_SERVED: HashMap<u64, Rejections> = HashMap::with_max_entries(8192, BPF_F_NO_PREALLOC);
/// The value from which new ones are inserted: it is too large for the stack.
#[map]
static NO_REQUESTS: Array<Requests> = Array::with_max_entries(1, 0);

/// Why the requests of clients have failed.
#[map]
static REASONS: HashMap<Edge, ReasonCounts> = HashMap::with_max_entries(8192, BPF_F_NO_PREALLOC);
#[map]
static NO_REASONS: Array<ReasonCounts> = Array::with_max_entries(1, 0);

#[inline(always)]
pub(super) fn lost(reason: u32) -> Option<()> {
    count(reason);
    None
}

#[inline(always)]
pub(super) fn record(socket: &Socket, observation: Observation) -> Option<()> {
    let is_denied = observation.ending == Some(Ending::Denied);
    let protocol = socket.conversation.protocol;
    // Health checks like `mysqladmin ping` take a refused login for a sign of life, and any scanner can abort a handshake.
    let is_no_fault_of_server = socket.is_local != 0 || (protocol == TLS && socket.edge.kind == SERVED);
    if observation == Observation::default() || (is_denied && is_no_fault_of_server) {
        return None;
    }
    // Verdicts must not blame a new container for its start, nor for a client that waits for an event.
    if socket.cgroup != 0 && !is_denied {
        let took_ns = if is_readable(protocol) { observation.took_ns } else { 0 };
        add_to(&REQUESTS_SERVED, &REJECTED_SERVED, &socket.cgroup, protocol, Observation { took_ns, ..observation });
    }
    add_to(&REQUESTS, &REJECTED, &socket.edge, protocol, observation)
}

/// Counts why a client's request has failed with the data of a packet.
///
/// It is a global function, so the verifier checks it once, and not for each way in which a request can fail.
#[unsafe(no_mangle)]
#[inline(never)]
pub(super) extern "C" fn count_reason(packet: *mut __sk_buff) -> i32 {
    let Some(segment) = DataSegment::of(packet) else { return 0 };
    let Some(socket) = listed(segment.cookie()) else { return 0 };
    let Some(index) = socket.conversation.reason(&segment) else { return 0 };
    let Some(counts) = NO_REASONS.get(0).and_then(|none| entry(&REASONS, &socket.edge, none)) else {
        count(counter::REQUESTS_MAP_FULL);
        return 0;
    };
    // SAFETY: as in `add_to`.
    unsafe { add(&raw mut (*counts)[read_volatile(&raw const index) & 63], 1) };
    1
}

#[inline(always)]
fn add_to<K>(
    map: &HashMap<K, Requests>,
    rejected: &HashMap<K, Rejections>,
    key: &K,
    protocol: u8,
    observation: Observation,
) -> Option<()> {
    let Some(requests) = entry(map, key, NO_REQUESTS.get(0)?) else { return lost(counter::REQUESTS_MAP_FULL) };
    // SAFETY: a map value. The volatile copy keeps the mask, by which the verifier knows that the index is in range.
    unsafe {
        if let Some(ending) = observation.ending {
            let ending = read_volatile(&ending.column()) & 3;
            add(&raw mut (*requests).counts[usize::from(protocol & 7)][ending], 1);
        }
        if observation.took_ns > 0 {
            observe(&raw mut (*requests).durations, observation.took_ns);
        }
        if observation.ending == Some(Ending::Rejected) {
            let Some(rejections) = entry(rejected, key, &[0; 8]) else { return lost(counter::REQUESTS_MAP_FULL) };
            add(&raw mut (*rejections)[usize::from(protocol & 7)], 1);
        }
    }
    Some(())
}
