//! Counts and times requests at the sockets of clients and servers; see ADR 52.
//!
//! [`request_sockets`] lists the sockets, and two programs pass their data to a [`Conversation`].

mod adoption;
mod segment;

use core::ptr::read_volatile;

use aya_ebpf::{
    bindings::{
        __sk_buff, BPF_ANY, BPF_F_NO_PREALLOC, BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB, BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB,
        BPF_SOCK_OPS_STATE_CB, BPF_SOCK_OPS_STATE_CB_FLAG, BPF_TCP_CLOSE, BPF_TCP_CLOSE_WAIT, BPF_TCP_ESTABLISHED,
        BPF_TCP_FIN_WAIT1,
    },
    helpers::bpf_ktime_get_ns,
    macros::{cgroup_skb, classifier, map, sock_ops},
    maps::{Array, HashMap},
    programs::{SkBuffContext, SockOpsContext, TcContext},
};
use warren_agent_ebpf::{
    abi::{
        counter, group,
        requests::{Ending, MAX_SOCKETS, Requests, SERVED, Socket, protocol::is_readable},
        tcp::Edge,
    },
    conversation::{Conversation, Observation},
};

use self::segment::DataSegment;
use crate::{
    duty::is_paused,
    kernel::constant,
    maps::{CONFIG, add, count, entry, group_of, observe},
    tcp::{
        edge_of,
        socket::{TcpSocket, cookie, is_to_itself},
    },
};

/// Lets the kernel go on as it would without these programs.
const PROCEED: u8 = 1;

/// Established sockets, by cookie. Not socket storage, in which the agent could not look for pending requests.
#[map]
static REQUEST_SOCKETS: HashMap<u64, Socket> = HashMap::with_max_entries(MAX_SOCKETS, BPF_F_NO_PREALLOC);
/// What clients have asked of their peers, and what servers were asked.
#[map]
static REQUESTS: HashMap<Edge, Requests> = HashMap::with_max_entries(8192, BPF_F_NO_PREALLOC);
/// What containers were asked, by cgroup. The agent removes them.
#[map]
static REQUESTS_SERVED: HashMap<u64, Requests> = HashMap::with_max_entries(8192, BPF_F_NO_PREALLOC);
/// The value from which new ones are inserted: it is too large for the stack.
#[map]
static NO_REQUESTS: Array<Requests> = Array::with_max_entries(1, 0);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Egress,
    Ingress,
}

/// Follows sockets from the end of their handshake until they are closed.
#[sock_ops]
pub(crate) fn request_sockets(ctx: SockOpsContext) -> u32 {
    match ctx.op() {
        BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB | BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB => established(&ctx),
        BPF_SOCK_OPS_STATE_CB => closing(&ctx),
        _ => None,
    };
    PROCEED.into()
}

#[cgroup_skb(egress)]
pub(crate) fn request_egress(ctx: SkBuffContext) -> i32 {
    passing(ctx.skb.skb, Direction::Egress);
    PROCEED.into()
}

#[cgroup_skb(ingress)]
pub(crate) fn request_ingress(ctx: SkBuffContext) -> i32 {
    passing(ctx.skb.skb, Direction::Ingress);
    PROCEED.into()
}

/// Counts a request as unanswered, or removes its socket if that is gone. Attached to nothing: the agent runs it on a
/// packet with a cookie and [`Conversation::asked_ns`].
#[classifier]
pub(crate) fn request_expire(ctx: TcContext) -> i32 {
    if let Ok([cookie, asked_ns]) = ctx.load::<[u64; 2]>(0) {
        expire(cookie, asked_ns);
    }
    0
}

#[inline(always)]
fn now() -> u64 {
    // SAFETY: no arguments, no requirements.
    unsafe { bpf_ktime_get_ns() }
}

#[inline(always)]
fn lost(reason: u32) -> Option<()> {
    count(reason);
    None
}

#[inline(always)]
fn listed(cookie: u64) -> Option<&'static mut Socket> {
    // SAFETY: a map value of integers, whose memory stays valid while the program runs. Both directions change it at once
    // only if client and server do not take turns, and then a turn may be miscounted.
    REQUEST_SOCKETS.get_ptr_mut(cookie).map(|socket| unsafe { &mut *socket })
}

#[inline(always)]
fn established(ctx: &SockOpsContext) -> Option<()> {
    if is_paused() {
        return lost(counter::REQUESTS_RELOAD);
    }
    let socket = TcpSocket::of(ctx)?;
    let is_cluster = constant(&CONFIG.registered_only) != 0;
    let (edge, cgroup) = if ctx.op() == BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB {
        (edge_of(cookie(ctx))?, 0)
    } else if is_cluster && is_to_itself(ctx) {
        // Health checks come from the container's own network namespace.
        return None;
    } else {
        let cgroup = socket.cgroup();
        let group = group_of(cgroup);
        (Edge { group, kind: SERVED, peer: 0 }, if is_cluster || group != group::HOST { cgroup } else { 0 })
    };
    // SAFETY: the program's own context. The verifier accepts only single words, hence volatile.
    let (sent_to, received_to) =
        unsafe { (read_volatile(&raw const (*ctx.ops).snd_nxt), read_volatile(&raw const (*ctx.ops).rcv_nxt)) };
    let conversation = Conversation::new(now());
    let is_local = (edge.kind == SERVED && edge.group != group::HOST && is_to_itself(ctx)).into();
    let socket =
        Socket { edge, cgroup, is_local, is_adopted: 0, address: socket.0, sent_to, received_to, conversation };
    if REQUEST_SOCKETS.insert(cookie(ctx), socket, BPF_ANY.into()).is_err() {
        return lost(counter::REQUESTS_MAP_FULL);
    }
    // The flags are shared with other programs.
    ctx.set_cb_flags((ctx.cb_flags() | BPF_SOCK_OPS_STATE_CB_FLAG) as i32).ok()
}

#[inline(always)]
fn closing(ctx: &SockOpsContext) -> Option<()> {
    let state = ctx.arg(1);
    if !matches!(state, BPF_TCP_FIN_WAIT1 | BPF_TCP_CLOSE_WAIT | BPF_TCP_CLOSE) || is_paused() {
        return None;
    }
    let socket = listed(cookie(ctx))?;
    let after_clients_fin = if socket.edge.kind == SERVED { BPF_TCP_CLOSE_WAIT } else { BPF_TCP_FIN_WAIT1 };
    let observation = match state {
        BPF_TCP_CLOSE if ctx.arg(0) == BPF_TCP_ESTABLISHED && is_reset_by_client(socket) => {
            socket.conversation.client_aborted(now())
        }
        BPF_TCP_CLOSE => socket.conversation.closed(now()),
        _ if state == after_clients_fin => socket.conversation.client_left(now()),
        _ => return None,
    };
    record(socket, observation);
    if state == BPF_TCP_CLOSE {
        REQUEST_SOCKETS.remove(cookie(ctx)).ok()?;
    }
    Some(())
}

/// Only the socket that receives a reset has an error.
#[inline(always)]
fn is_reset_by_client(socket: &Socket) -> bool {
    let has_received_it = TcpSocket(socket.address).error() != 0;
    has_received_it == (socket.edge.kind == SERVED)
}

#[inline(always)]
fn passing(packet: *mut __sk_buff, direction: Direction) -> Option<()> {
    let segment = DataSegment::of(packet)?;
    if is_paused() {
        return lost(counter::REQUESTS_RELOAD);
    }
    let socket = match listed(segment.cookie()) {
        Some(socket) => socket,
        None => {
            adoption::adopt(packet, &segment, direction)?;
            listed(segment.cookie())?
        }
    };
    if !segment.advances(if direction == Direction::Egress { &mut socket.sent_to } else { &mut socket.received_to }) {
        return None;
    }
    let from_server = if socket.edge.kind == SERVED { Direction::Egress } else { Direction::Ingress };
    let conversation = &mut socket.conversation;
    let observation =
        if direction == from_server { conversation.server_sent(&segment) } else { conversation.client_sent(&segment) };
    record(socket, observation)
}

#[inline(always)]
fn expire(cookie: u64, asked_ns: u64) -> Option<()> {
    let socket = listed(cookie)?;
    let kernels = TcpSocket(socket.address);
    if kernels.state() == BPF_TCP_CLOSE || kernels.cookie() != cookie {
        // Any other was closed during an upgrade, or another program has reset its flags.
        let is_expected = socket.is_adopted != 0;
        REQUEST_SOCKETS.remove(cookie).ok()?;
        return if is_expected { None } else { lost(counter::REQUESTS_CLOSE_MISSED) };
    }
    // The client may be at its next request by now.
    let observation = (socket.conversation.asked_ns == asked_ns).then(|| socket.conversation.give_up())?;
    record(socket, observation)
}

#[inline(always)]
fn record(socket: &Socket, observation: Observation) -> Option<()> {
    let is_denied = observation.ending == Some(Ending::Denied);
    // Health checks like `mysqladmin ping` take a refused login for a sign of life.
    if observation == Observation::default() || (is_denied && socket.is_local != 0) {
        return None;
    }
    let protocol = socket.conversation.protocol;
    // Verdicts must not blame a new container for its start, nor for a client that waits for an event.
    if socket.cgroup != 0 && !is_denied {
        let took_ns = if is_readable(protocol) { observation.took_ns } else { 0 };
        add_to(&REQUESTS_SERVED, &socket.cgroup, protocol, Observation { took_ns, ..observation });
    }
    add_to(&REQUESTS, &socket.edge, protocol, observation)
}

#[inline(always)]
fn add_to<K>(map: &HashMap<K, Requests>, key: &K, protocol: u8, observation: Observation) -> Option<()> {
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
    }
    Some(())
}
