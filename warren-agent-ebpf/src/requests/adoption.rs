//! Lists the sockets that are older than the programs, when their clients next send data.
//!
//! Such a socket reports no changes of its state, so the agent finds its end.

use core::ptr::read_volatile;

use aya_ebpf::{
    bindings::{__sk_buff, BPF_NOEXIST, BPF_TCP_ESTABLISHED, bpf_sock},
    helpers::generated::bpf_sk_fullsock,
};
use warren_agent_ebpf::{
    abi::{
        group,
        requests::{SERVED, Socket},
        tcp::{Address, Destination, Edge, mapped},
    },
    conversation::Conversation,
};

use super::{Direction, REQUEST_SOCKETS, segment::DataSegment};
use crate::{
    kernel::constant,
    maps::{CONFIG, group_of},
    tcp::{
        self, peers,
        socket::{AF_INET6, TcpSocket},
    },
};

/// Lists the socket of a segment, as it was before that segment.
#[inline(always)]
pub(super) fn adopt(packet: *mut __sk_buff, segment: &DataSegment, direction: Direction) -> Option<()> {
    // A socket keeps its edge, so it must wait until workloads and peers have their names.
    let fields = established(packet).filter(|_| peers::are_named())?;
    let (is_to_itself, destination) = remote_end(fields);
    let kernels = TcpSocket::of_fields(fields)?;
    let is_server = kernels.was_accepted();
    let cgroup = kernels.cgroup();
    let group = group_of(cgroup);

    let is_from_client = is_server == (direction == Direction::Ingress);
    let is_cluster = constant(&CONFIG.registered_only) != 0;
    let is_ignored = is_cluster && (group == group::HOST || (is_server && is_to_itself));
    if !is_from_client || is_ignored {
        return None;
    }
    let edge = if is_server {
        Edge { group, kind: SERVED, peer: 0 }
    } else {
        tcp::adopt(segment.cookie(), kernels, destination)?
    };
    let socket = Socket {
        edge,
        cgroup: if is_server && is_cluster { cgroup } else { 0 },
        is_local: 0,
        is_adopted: 1,
        address: kernels.0,
        sent_to: if is_server { segment.acknowledged } else { segment.sequence },
        received_to: if is_server { segment.sequence } else { segment.acknowledged },
        conversation: Conversation::joined(segment),
    };
    REQUEST_SOCKETS.insert(segment.cookie(), socket, BPF_NOEXIST.into()).ok()
}

/// Returns the socket of a packet, if it is established.
#[inline(always)]
fn established(packet: *mut __sk_buff) -> Option<*mut bpf_sock> {
    // SAFETY: the program's own context, and its socket.
    unsafe {
        let socket = (*packet).__bindgen_anon_2.sk;
        if socket.is_null() {
            return None;
        }
        let socket = bpf_sk_fullsock(socket);
        (!socket.is_null() && (*socket).state == BPF_TCP_ESTABLISHED).then_some(socket)
    }
}

/// Returns whether a socket is connected to its own address, and what it is connected to.
#[inline(always)]
fn remote_end(socket: *mut bpf_sock) -> (bool, Destination) {
    // SAFETY: a packet's socket. The verifier accepts only single words at fixed offsets, hence volatile.
    unsafe {
        let remote = |index: usize| read_volatile(&raw const (*socket).dst_ip6[index]);
        let ipv6: Address = [remote(0), remote(1), remote(2), remote(3)];
        let ipv4 = read_volatile(&raw const (*socket).dst_ip4);
        let difference = |index: usize| read_volatile(&raw const (*socket).src_ip6[index]) ^ ipv6[index];
        let ipv6_difference = difference(0) | difference(1) | difference(2) | difference(3);
        let ipv4_difference = read_volatile(&raw const (*socket).src_ip4) ^ ipv4;
        let port = u16::from_be(read_volatile(&raw const (*socket).dst_port)).into();
        if (*socket).family == AF_INET6 {
            (ipv6_difference == 0, Destination { address: ipv6, port })
        } else {
            (ipv4_difference == 0, Destination { address: mapped(ipv4), port })
        }
    }
}
