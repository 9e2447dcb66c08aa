//! Outgoing packets: records when queries are sent.

use aya_ebpf::{
    bindings::BPF_ANY,
    helpers::{
        bpf_ktime_get_ns,
        generated::{bpf_get_socket_cookie, bpf_skb_cgroup_id},
    },
};
use warren_agent_ebpf::abi::{
    counter,
    dns::{PendingKey, transport},
};

use super::{
    Scratch,
    message::{self, FLAG_RESPONSE, OPCODE},
    names,
    packet::{Packet, Segment},
    verifier_barrier, with_scratch,
};
use crate::{
    duty::is_paused,
    maps::{DNS_PENDING, count, group_of},
};

#[inline(always)]
pub(super) fn handle(packet: Packet) {
    let Some(segment) = packet.segment() else { return };
    if segment.is_to_server {
        // SAFETY: the program's own context.
        let cookie = unsafe { bpf_get_socket_cookie(packet.0.cast()) };
        with_scratch(|scratch| {
            // SAFETY: a map value.
            let segment = unsafe { verifier_barrier(&raw mut (*scratch).segment, segment) };
            message::for_each(packet, &segment, cookie, false, scratch, |start| {
                sent(packet, &segment, start, cookie, scratch)
            });
        });
    } else {
        // SAFETY: the program's own context.
        names::served(unsafe { bpf_skb_cgroup_id(packet.0) });
    }
}

#[inline(always)]
fn sent(packet: Packet, segment: &Segment, start: u32, cookie: u64, scratch: *mut Scratch) {
    let Some(loaded) = message::load(packet, segment, start, cookie, scratch) else { return };
    // SAFETY: the scratch is a map value; the helpers take the program's own context.
    unsafe {
        let flags = u16::from_be((*scratch).header[1]);
        let questions = u16::from_be((*scratch).header[2]);
        // Servers only accept queries with exactly one question.
        if flags & (FLAG_RESPONSE | OPCODE) != 0 || questions != 1 {
            message::reject(segment, cookie);
            return;
        }
        let Some((name_len, qtype)) = message::question(packet, start, scratch, loaded) else {
            // Over TCP the question's rest may be in the next segment.
            message::reject(segment, cookie);
            return;
        };
        if is_paused() {
            count(counter::DNS_RELOAD);
            return;
        }
        count(counter::DNS_QUERIES);

        let key = PendingKey { cookie, id: (*scratch).header[0], tcp: segment.is_tcp.into(), _reserved: 0 };
        let query = &mut (*scratch).query;
        query.qtype = qtype;
        query.name = names::hash(scratch, verifier_barrier(&raw mut query.name_len, name_len));
        if let Some(earlier) = DNS_PENDING.get_ptr_mut(key) {
            // A retransmission: the time counts from the first query, because the client has been waiting since.
            if (*earlier).qtype == query.qtype {
                (*earlier).retransmits += 1;
                count(counter::DNS_RETRANSMITS);
                return;
            }
            count(counter::DNS_SUPERSEDED);
        }
        query.sent_ns = bpf_ktime_get_ns();
        query.cgroup = bpf_skb_cgroup_id(packet.0);
        query.group = group_of(query.cgroup);
        query.retransmits = 0;
        query.transport =
            if segment.is_tcp { transport::TCP } else { 0 } | if packet.is_ipv4() { 0 } else { transport::IPV6 };
        names::sent(&key, query, scratch);
        if DNS_PENDING.insert(key, *query, BPF_ANY.into()).is_err() {
            count(counter::DNS_PENDING_FULL);
        }
    }
}
