//! Reads TCP sockets.

use core::ptr::read_volatile;

use aya_ebpf::{
    bindings::{
        BPF_TCP_CLOSING, BPF_TCP_ESTABLISHED, BPF_TCP_FIN_WAIT1, BPF_TCP_FIN_WAIT2, BPF_TCP_LAST_ACK, bpf_sock,
    },
    helpers::generated::{bpf_get_socket_cookie, bpf_skc_to_tcp_sock},
    programs::SockOpsContext,
};
use warren_agent_ebpf::abi::tcp::{Destination, SocketOffsets, Traffic, mapped};

use crate::kernel::{self, Cgroup, constant, read};

pub(crate) const AF_INET6: u32 = 10;
/// Flag of a socket that has received a FIN.
const SOCK_DONE: u64 = 1 << 1;

/// Field offsets of the running kernel. The agent sets them before loading.
#[unsafe(no_mangle)]
// SAFETY: integers only.
static TCP_OFFSETS: SocketOffsets = unsafe { core::mem::zeroed() };

/// Returns the cookie of an event's socket, which no other socket ever has.
#[inline(always)]
pub(crate) fn cookie(ctx: &SockOpsContext) -> u64 {
    // SAFETY: the program's own context.
    unsafe { bpf_get_socket_cookie(ctx.ops.cast()) }
}

/// Returns what an event's socket connects to, before any translation by netfilter.
#[inline(always)]
pub(super) fn destination(ctx: &SockOpsContext) -> Destination {
    // SAFETY: the program's own context. The verifier accepts only single words at fixed offsets, hence volatile.
    unsafe {
        let word = |index: usize| read_volatile(&raw const (*ctx.ops).remote_ip6[index]);
        let (ipv4, ipv6) = (read_volatile(&raw const (*ctx.ops).remote_ip4), [word(0), word(1), word(2), word(3)]);
        let port = u32::from_be(read_volatile(&raw const (*ctx.ops).remote_port));
        Destination { address: if ctx.family() == AF_INET6 { ipv6 } else { mapped(ipv4) }, port }
    }
}

/// Whether an event's socket connects to its own address, as it does for `localhost`.
#[inline(always)]
pub(crate) fn is_to_itself(ctx: &SockOpsContext) -> bool {
    // SAFETY: as in `destination`.
    unsafe {
        let difference = |local: *const u32, remote: *const u32| read_volatile(local) ^ read_volatile(remote);
        let word = |i: usize| difference(&raw const (*ctx.ops).local_ip6[i], &raw const (*ctx.ops).remote_ip6[i]);
        let ipv4 = difference(&raw const (*ctx.ops).local_ip4, &raw const (*ctx.ops).remote_ip4);
        let ipv6 = word(0) | word(1) | word(2) | word(3);
        if ctx.family() == AF_INET6 { ipv6 == 0 } else { ipv4 == 0 }
    }
}

/// A socket, by the address of its `tcp_sock`.
#[derive(Clone, Copy)]
pub(crate) struct TcpSocket(pub(crate) u64);

impl TcpSocket {
    #[inline(always)]
    pub(crate) fn of(ctx: &SockOpsContext) -> Option<Self> {
        // SAFETY: the program's own context.
        let socket = unsafe { (*ctx.ops).__bindgen_anon_2.sk };
        if socket.is_null() { None } else { Self::of_fields(socket) }
    }

    /// Returns the socket of which programs see these fields.
    #[inline(always)]
    pub(crate) fn of_fields(socket: *mut bpf_sock) -> Option<Self> {
        // SAFETY: the verifier checks that it is a socket.
        let socket = unsafe { bpf_skc_to_tcp_sock(socket.cast()) };
        (!socket.is_null()).then_some(Self(socket as u64))
    }

    #[inline(always)]
    fn field<T: Copy + Default>(self, offset: &'static u32) -> T {
        read(self.0 as kernel::Address, constant(offset) as usize).unwrap_or_default()
    }

    #[inline(always)]
    pub(crate) fn cookie(self) -> u64 {
        self.field(&TCP_OFFSETS.cookie)
    }

    #[inline(always)]
    pub(crate) fn state(self) -> u32 {
        self.field::<u8>(&TCP_OFFSETS.state).into()
    }

    /// Whether it is a server's. Only these have a backlog, which they inherit from their listener.
    #[inline(always)]
    pub(crate) fn was_accepted(self) -> bool {
        self.field::<u32>(&TCP_OFFSETS.backlog) != 0
    }

    /// Whether it waits in its listener's queue. A socket that its process has closed has no owner either, but is in
    /// another state.
    #[inline(always)]
    pub(crate) fn is_queued(self) -> bool {
        self.state() == BPF_TCP_ESTABLISHED && self.field::<u64>(&TCP_OFFSETS.owner) == 0
    }

    /// Returns the id of the cgroup in which the socket was created; 0 if unknown. Before Linux 5.15, the field is no
    /// address once `net_cls` or `net_prio` is in use, and the kernel too treats the socket as the root cgroup's.
    #[inline(always)]
    pub(crate) fn cgroup(self) -> u64 {
        Cgroup(self.field::<u64>(&TCP_OFFSETS.cgroup) as kernel::Address).id()
    }

    /// Returns the socket's error number, or 0. An ICMP error is only a soft one if it arrives before `connect` has
    /// released the socket, as those of the container's own host do.
    #[inline(always)]
    pub(crate) fn error(self) -> i32 {
        match self.field(&TCP_OFFSETS.error) {
            0 => self.field(&TCP_OFFSETS.soft_error),
            error => error,
        }
    }

    /// Returns what a socket in this state has transferred. The kernel counts sequence numbers, of which the client's
    /// SYN and each FIN take one.
    #[inline(always)]
    pub(super) fn traffic(self, state: u32) -> Traffic {
        let (acked, received): (u64, u64) =
            (self.field(&TCP_OFFSETS.bytes_acked), self.field(&TCP_OFFSETS.bytes_received));
        let is_fin_acked = matches!(state, BPF_TCP_FIN_WAIT1 | BPF_TCP_FIN_WAIT2 | BPF_TCP_CLOSING | BPF_TCP_LAST_ACK)
            && self.field::<u32>(&TCP_OFFSETS.snd_una) == self.field::<u32>(&TCP_OFFSETS.write_seq);
        let is_fin_received = self.field::<u64>(&TCP_OFFSETS.flags) & SOCK_DONE != 0;
        Traffic {
            sent: acked.saturating_sub(1 + u64::from(is_fin_acked)),
            received: received.saturating_sub(is_fin_received.into()),
            retransmits: self.field::<u32>(&TCP_OFFSETS.total_retrans).into(),
        }
    }
}
