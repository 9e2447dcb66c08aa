//! Counts TCP connections at the client's socket, by workload and peer.
//!
//! Nothing runs per packet: the kernel counts bytes and retransmissions in each socket anyway. They are added to the
//! totals when a connection ends, and until then the agent reads them through [`tcp_sample`]. See ADR 35.

pub(crate) mod peers;
pub(crate) mod socket;

use aya_ebpf::{
    bindings::{
        BPF_ANY, BPF_F_NO_PREALLOC, BPF_SOCK_OPS_STATE_CB, BPF_SOCK_OPS_STATE_CB_FLAG, BPF_SOCK_OPS_TCP_CONNECT_CB,
        BPF_TCP_CLOSE, BPF_TCP_ESTABLISHED, BPF_TCP_SYN_RECV, BPF_TCP_SYN_SENT,
    },
    helpers::bpf_ktime_get_ns,
    macros::{classifier, map, sock_ops},
    maps::HashMap,
    programs::{SockOpsContext, TcContext},
};
use warren_agent_ebpf::abi::{
    attempts::Handshakes,
    counter,
    tcp::{Connection, Destination, Edge, MAX_CONNECTIONS, Totals, Traffic},
};
use warren_histogram::Histogram;

use self::socket::{TcpSocket, cookie, destination, is_to_itself};
use crate::{
    duty::is_paused,
    kernel::constant,
    maps::{CONFIG, add, count, entry, histogram, observe},
};

const MAX_EDGES: u32 = 4096;
/// The [`Connection::began_ns`] of one that is older than the programs.
const ADOPTED: u64 = 0;

const ETIMEDOUT: i32 = 110;
const ECONNREFUSED: i32 = 111;

/// Open connections and attempts, by the socket's cookie.
#[map]
static TCP_OPEN: HashMap<u64, Connection> = HashMap::with_max_entries(MAX_CONNECTIONS, BPF_F_NO_PREALLOC);
/// What those that are older than the programs had transferred when they were found.
#[map]
static TCP_UNCOUNTED: HashMap<u64, Traffic> = HashMap::with_max_entries(MAX_CONNECTIONS, BPF_F_NO_PREALLOC);
/// Failed attempts, and the traffic of closed connections. An edge is here from its first attempt.
#[map]
static TCP_TOTALS: HashMap<Edge, Totals> = HashMap::with_max_entries(MAX_EDGES, BPF_F_NO_PREALLOC);
/// Durations of successful handshakes, and so their number.
#[map]
static TCP_DURATIONS: HashMap<Edge, Histogram> = HashMap::with_max_entries(MAX_EDGES, BPF_F_NO_PREALLOC);
/// Outcomes of attempts, by cgroup. The agent removes them.
#[map]
static TCP_HANDSHAKES: HashMap<u64, Handshakes> = HashMap::with_max_entries(8192, BPF_F_NO_PREALLOC);

/// Follows connections. The kernel reports changes of state only for sockets that subscribe.
#[sock_ops]
pub(crate) fn tcp_events(ctx: SockOpsContext) -> u32 {
    /// Lets the kernel go on as it would without this program.
    const PROCEED: u32 = 1;
    match (ctx.op(), ctx.arg(1)) {
        (BPF_SOCK_OPS_TCP_CONNECT_CB, _) => unless_paused(|| connecting(&ctx).or_else(no_room)),
        (BPF_SOCK_OPS_STATE_CB, BPF_TCP_ESTABLISHED) => unless_paused(|| established(&ctx)),
        (BPF_SOCK_OPS_STATE_CB, BPF_TCP_CLOSE) => unless_paused(|| closed(&ctx)),
        _ => {}
    }
    PROCEED
}

/// Updates [`Connection::sampled`]. Attached to nothing: the agent runs it on a packet that begins with a cookie.
#[classifier]
pub(crate) fn tcp_sample(ctx: TcContext) -> i32 {
    if let Ok(cookie) = ctx.load(0) {
        sample(cookie);
    }
    0
}

/// Returns the edge of a client's socket.
#[inline(always)]
pub(crate) fn edge_of(cookie: u64) -> Option<Edge> {
    // SAFETY: the value is copied at once.
    unsafe { TCP_OPEN.get(cookie) }.map(|connection| connection.edge)
}

/// Returns the edge of a client's socket that may be older than the programs, and counts its traffic from now on.
#[inline(always)]
pub(crate) fn adopt(cookie: u64, socket: TcpSocket, destination: Destination) -> Option<Edge> {
    if let Some(edge) = edge_of(cookie) {
        return Some(edge);
    }
    // SAFETY: no arguments, no requirements.
    let edge = peers::edge(socket.cgroup(), destination, unsafe { bpf_ktime_get_ns() })?;
    TCP_UNCOUNTED.insert(cookie, socket.traffic(BPF_TCP_ESTABLISHED), BPF_ANY.into()).ok()?;
    let connection = Connection { edge, socket: socket.0, began_ns: ADOPTED, sampled: Traffic::default() };
    if TCP_OPEN.insert(cookie, connection, BPF_ANY.into()).is_err() {
        TCP_UNCOUNTED.remove(cookie).ok()?;
    }
    Some(edge)
}

/// Returns what a connection has transferred since it was listed.
#[inline(always)]
fn counted(cookie: u64, connection: &Connection, state: u32) -> Traffic {
    let all = TcpSocket(connection.socket).traffic(state);
    if connection.began_ns != ADOPTED {
        return all;
    }
    // SAFETY: the value is copied at once.
    let before = unsafe { TCP_UNCOUNTED.get(cookie) }.copied().unwrap_or(all);
    Traffic {
        sent: all.sent.saturating_sub(before.sent),
        received: all.received.saturating_sub(before.received),
        retransmits: all.retransmits.saturating_sub(before.retransmits),
    }
}

#[inline(always)]
fn unless_paused(handle: impl FnOnce() -> Option<()>) {
    if is_paused() {
        count(counter::TCP_RELOAD);
    } else {
        handle();
    }
}

#[inline(always)]
fn no_room<T>() -> Option<T> {
    count(counter::TCP_MAP_FULL);
    None
}

#[inline(always)]
fn connecting(ctx: &SockOpsContext) -> Option<()> {
    let socket = TcpSocket::of(ctx)?;
    // SAFETY: no arguments, no requirements.
    let now = unsafe { bpf_ktime_get_ns() };
    let edge = peers::edge(socket.cgroup(), destination(ctx), now)?;
    let connection = Connection { edge, socket: socket.0, began_ns: now, sampled: Traffic::default() };
    TCP_OPEN.insert(cookie(ctx), connection, BPF_ANY.into()).ok()?;
    // The flags are shared with other programs.
    ctx.set_cb_flags((ctx.cb_flags() | BPF_SOCK_OPS_STATE_CB_FLAG) as i32).ok()
}

#[inline(always)]
fn established(ctx: &SockOpsContext) -> Option<()> {
    // SAFETY: map values. The socket is locked, so the connection cannot end meanwhile.
    unsafe {
        let connection = TCP_OPEN.get(cookie(ctx))?;
        let took = bpf_ktime_get_ns() - connection.began_ns;
        if let Some(handshakes) = handshakes(ctx, TcpSocket(connection.socket)) {
            add(&raw mut (*handshakes).established, 1);
        }
        observe(histogram(&TCP_DURATIONS, &connection.edge).or_else(no_room)?, took);
    }
    Some(())
}

#[inline(always)]
fn closed(ctx: &SockOpsContext) -> Option<()> {
    let (cookie, state) = (cookie(ctx), ctx.arg(0));
    // SAFETY: the value is copied at once.
    let connection = *unsafe { TCP_OPEN.get(cookie) }?;
    let socket = TcpSocket(connection.socket);
    let totals = finish(cookie, &connection, counted(cookie, &connection, state))?;
    if matches!(state, BPF_TCP_SYN_SENT | BPF_TCP_SYN_RECV) {
        // SAFETY: map values.
        unsafe {
            if let Some(handshakes) = handshakes(ctx, socket) {
                add(&raw mut (*handshakes).failed, 1);
            }
            match socket.error() {
                ECONNREFUSED => add(&raw mut (*totals).refused, 1),
                // Without an error, the client has given up. Few wait for the two minutes that the kernel does.
                0 | ETIMEDOUT => add(&raw mut (*totals).timeout, 1),
                _ => add(&raw mut (*totals).unreachable, 1),
            }
        }
    }
    Some(())
}

/// Returns the counters of a socket's cgroup. Connections of a container to itself, like those of a health check's
/// command, are not counted.
#[inline(always)]
fn handshakes(ctx: &SockOpsContext, socket: TcpSocket) -> Option<*mut Handshakes> {
    if constant(&CONFIG.registered_only) == 0 || is_to_itself(ctx) {
        return None;
    }
    entry(&TCP_HANDSHAKES, &socket.cgroup(), &Handshakes::default())
}

#[inline(always)]
fn sample(cookie: u64) -> Option<()> {
    let connection = TCP_OPEN.get_ptr_mut(cookie)?;
    // SAFETY: a map value.
    let listed = unsafe { *connection };
    let socket = TcpSocket(listed.socket);
    // Nothing keeps the socket alive: what was read is valid only if it is still the same open one afterwards.
    let traffic = counted(cookie, &listed, socket.state());
    if socket.state() != BPF_TCP_CLOSE && socket.cookie() == cookie {
        // SAFETY: a map value.
        unsafe { (*connection).sampled = traffic };
    } else {
        finish(cookie, &listed, listed.sampled)?;
        if listed.began_ns != ADOPTED {
            // It was closed during an upgrade, or another program has reset its flags.
            count(counter::TCP_CLOSE_MISSED);
        }
    }
    Some(())
}

/// Moves a connection's traffic to the totals of its edge, and returns them. The connection is removed first, so that
/// only one caller accounts for it, and the agent never finds its traffic in both places.
#[inline(always)]
fn finish(cookie: u64, connection: &Connection, traffic: Traffic) -> Option<*mut Totals> {
    TCP_OPEN.remove(cookie).ok()?;
    if connection.began_ns == ADOPTED {
        // It can only be missing.
        let _ = TCP_UNCOUNTED.remove(cookie);
    }
    let totals = TCP_TOTALS.get_ptr_mut(connection.edge)?;
    // SAFETY: a map value.
    unsafe {
        add(&raw mut (*totals).traffic.sent, traffic.sent);
        add(&raw mut (*totals).traffic.received, traffic.received);
        add(&raw mut (*totals).traffic.retransmits, traffic.retransmits);
    }
    Some(totals)
}
