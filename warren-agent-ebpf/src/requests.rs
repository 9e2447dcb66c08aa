//! Counts and times requests at the sockets of clients and servers; see ADR 52.
//!
//! [`request_sockets`] lists the sockets, and two programs pass their data to a [`Conversation`].

mod adoption;
mod counts;
mod segment;
mod streams;

use core::ptr::read_volatile;

use aya_ebpf::{
    bindings::{
        __sk_buff, BPF_ANY, BPF_F_NO_PREALLOC, BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB, BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB,
        BPF_SOCK_OPS_STATE_CB, BPF_SOCK_OPS_STATE_CB_FLAG, BPF_TCP_CLOSE, BPF_TCP_CLOSE_WAIT, BPF_TCP_ESTABLISHED,
        BPF_TCP_FIN_WAIT1,
    },
    helpers::bpf_ktime_get_ns,
    macros::{cgroup_skb, classifier, map, sock_ops},
    maps::HashMap,
    programs::{SkBuffContext, SockOpsContext, TcContext},
};
use warren_agent_ebpf::{
    abi::{
        counter, group,
        requests::{Ending, MAX_SOCKETS, SERVED, Socket, StreamKey, protocol},
        tcp::Edge,
    },
    conversation::{Conversation, http2::Side},
};

use self::{
    counts::{lost, record},
    segment::DataSegment,
};
use crate::{
    duty::is_paused,
    kernel::constant,
    maps::{CONFIG, group_of},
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Egress,
    Ingress,
}

/// What is still to be read of a packet. That takes a call of its own, for which the stack must be free.
#[derive(Clone, Copy)]
enum Rest {
    /// It has data of HTTP/2 from this side.
    Frames(Side),
    /// It has made a client's request fail.
    Reason,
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
    read_rest(ctx.skb.skb, count_sent(ctx.skb.skb));
    PROCEED.into()
}

#[cgroup_skb(ingress)]
pub(crate) fn request_ingress(ctx: SkBuffContext) -> i32 {
    read_rest(ctx.skb.skb, count_received(ctx.skb.skb));
    PROCEED.into()
}

/// Takes the place of [`request_egress`] on a kernel that refuses the reader of HTTP/2.
#[cgroup_skb(egress)]
pub(crate) fn turns_egress(ctx: SkBuffContext) -> i32 {
    if let Some(Rest::Frames(http2_sender)) = count_sent(ctx.skb.skb) {
        count_turn(ctx.skb.skb, http2_sender);
    }
    PROCEED.into()
}

/// The same for [`request_ingress`].
#[cgroup_skb(ingress)]
pub(crate) fn turns_ingress(ctx: SkBuffContext) -> i32 {
    if let Some(Rest::Frames(http2_sender)) = count_received(ctx.skb.skb) {
        count_turn(ctx.skb.skb, http2_sender);
    }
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

/// The same for a stream of HTTP/2, on a packet with its key.
#[classifier]
pub(crate) fn request_expire_stream(ctx: TcContext) -> i32 {
    if let Ok(key) = ctx.load::<StreamKey>(0) {
        streams::expire(key);
    }
    0
}

/// Returns 1 if no process has accepted a connection yet. The agent runs it on a packet with a cookie.
#[classifier]
pub(crate) fn request_is_queued(ctx: TcContext) -> i32 {
    let Ok(cookie) = ctx.load::<u64>(0) else { return 0 };
    let Some(socket) = listed(cookie) else { return 0 };
    let kernels = TcpSocket(socket.address);
    (kernels.cookie() == cookie && kernels.is_queued()).into()
}

#[inline(always)]
fn now() -> u64 {
    // SAFETY: no arguments, no requirements.
    unsafe { bpf_ktime_get_ns() }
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
    let is_aborted = state == BPF_TCP_CLOSE && ctx.arg(0) == BPF_TCP_ESTABLISHED && is_reset_by_client(socket);
    if socket.conversation.protocol == protocol::HTTP2 {
        let side = if is_aborted || state == after_clients_fin { Side::Client } else { Side::Server };
        streams::leave(cookie(ctx), side, now());
        let is_settled = state == BPF_TCP_CLOSE && streams::close(cookie(ctx));
        return if is_settled { REQUEST_SOCKETS.remove(cookie(ctx)).ok() } else { None };
    }
    let observation = match state {
        _ if is_aborted => socket.conversation.client_aborted(now()),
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
fn read_rest(packet: *mut __sk_buff, rest: Option<Rest>) -> i32 {
    match rest {
        Some(Rest::Frames(sender)) => streams::read_frames(packet, sender as u64),
        Some(Rest::Reason) => counts::count_reason(packet),
        None => 0,
    }
}

/// [`passing`] for a packet that is sent.
///
/// Not inlined, so that its stack is free again when the frames of HTTP/2 are read. A chain of calls has 512 bytes.
#[inline(never)]
fn count_sent(packet: *mut __sk_buff) -> Option<Rest> {
    passing(packet, Direction::Egress)
}

/// The same for a packet that is received.
#[inline(never)]
fn count_received(packet: *mut __sk_buff) -> Option<Rest> {
    passing(packet, Direction::Ingress)
}

/// Passes a packet's data to its socket's [`Conversation`], and returns what is left to the caller.
#[inline(always)]
fn passing(packet: *mut __sk_buff, direction: Direction) -> Option<Rest> {
    let segment = DataSegment::of(packet)?;
    if is_paused() {
        lost(counter::REQUESTS_RELOAD);
        return None;
    }
    let socket = match listed(segment.cookie()) {
        Some(socket) => socket,
        None => {
            adoption::adopt(packet, &segment, direction)?;
            listed(segment.cookie())?
        }
    };
    let is_from_server = (socket.edge.kind == SERVED) == (direction == Direction::Egress);
    let latest = if direction == Direction::Egress { &mut socket.sent_to } else { &mut socket.received_to };
    if segment.advances(latest) && socket.conversation.protocol != protocol::HTTP2 {
        let conversation = &mut socket.conversation;
        let observation =
            if is_from_server { conversation.server_sent(&segment) } else { conversation.client_sent(&segment) };
        record(socket, observation);
        if matches!(observation.ending, Some(Ending::Failed | Ending::Denied)) && socket.edge.kind != SERVED {
            return Some(Rest::Reason);
        }
    }
    if socket.conversation.protocol != protocol::HTTP2 {
        return None;
    }
    Some(Rest::Frames(if is_from_server { Side::Server } else { Side::Client }))
}

/// Handles data of HTTP/2 without reading it.
#[inline(always)]
fn count_turn(packet: *mut __sk_buff, from: Side) -> Option<()> {
    let socket = listed(DataSegment::of(packet)?.cookie())?;
    let observation = socket.conversation.sent_unread_frames(from);
    record(socket, observation)
}

#[inline(always)]
fn expire(cookie: u64, asked_ns: u64) -> Option<()> {
    let socket = listed(cookie)?;
    let kernels = TcpSocket(socket.address);
    if kernels.state() == BPF_TCP_CLOSE || kernels.cookie() != cookie {
        if socket.conversation.protocol == protocol::HTTP2 && !streams::close(cookie) {
            return None;
        }
        // Any other was closed during an upgrade, or another program has reset its flags.
        let is_expected = socket.is_adopted != 0;
        REQUEST_SOCKETS.remove(cookie).ok()?;
        return if is_expected { None } else { lost(counter::REQUESTS_CLOSE_MISSED) };
    }
    // The client may be at its next request by now.
    let observation = (socket.conversation.asked_ns == asked_ns).then(|| socket.conversation.give_up())?;
    record(socket, observation)
}
