//! Times DNS queries at the client's socket.
//!
//! The programs are attached to a v2 cgroup and see the packets of all sockets below it, in both directions and in
//! every network namespace. The time is measured from when a query leaves the socket's network stack until its answer
//! is delivered. DNS servers on the same host send *from* and receive *on* the port; their packets are not timed.

mod addresses;
mod egress;
mod ingress;
mod message;
mod names;
mod packet;

use aya_ebpf::{
    macros::{cgroup_skb, map},
    maps::PerCpuArray,
    programs::SkBuffContext,
};
use warren_agent_ebpf::abi::{
    counter,
    dns::{Pending, QUESTION_LEN, QueryRecord, names::Tally},
};

use crate::maps::{add, count};

/// Lets the packet pass; the programs never do anything else.
const PASS: i32 = 1;

/// Length of a DNS message's header in 16-bit words.
const HEADER_WORDS: usize = 6;
/// Length of a DNS message's header in bytes.
const HEADER_LEN: u32 = 12;

/// Copy of a message from a packet, and the records that are made of it. Too large for the stack.
#[repr(C)]
struct Scratch {
    // Aligns the question to 8 bytes.
    _reserved: u32,
    header: [u16; HEADER_WORDS],
    question: [u8; QUESTION_LEN],
    query: Pending,
    tally: Tally,
    unread: addresses::Unread,
    event: QueryRecord,
    /// For any number that passes a [`verifier_barrier`].
    word: u64,
    segment: packet::Segment,
    position: message::Position,
}

/// Copies the scratch buffer's question, a word at a time.
///
/// # Safety
///
/// Both must be map values, and `to` aligned to 8 bytes.
#[inline(always)]
unsafe fn copy_question(scratch: *const Scratch, to: *mut [u8; QUESTION_LEN]) {
    // SAFETY: as above.
    unsafe {
        core::ptr::copy_nonoverlapping(
            (&raw const (*scratch).question).cast::<[u64; QUESTION_LEN / 8]>(),
            to.cast(),
            1,
        );
    }
}

/// Writes a value to memory and reads it back, so that the verifier drops the range it has tracked for the value and
/// merges paths that differ only in it. Without this, verification takes thirty times as long.
///
/// # Safety
///
/// `memory` must be writable.
#[inline(always)]
unsafe fn verifier_barrier<T: Copy>(memory: *mut T, value: T) -> T {
    // SAFETY: as above.
    unsafe {
        memory.write_volatile(value);
        memory.read_volatile()
    }
}

/// Messages that can be parsed at the same time on one CPU: while a process sends, another one may preempt it, or a
/// softirq may receive.
const SCRATCHES: u32 = 2;

#[map]
static DNS_SCRATCH: PerCpuArray<Scratch> = PerCpuArray::with_max_entries(SCRATCHES, 0);
/// Number of claims on each scratch buffer. A program may use the buffer if its claim is the only one.
#[map]
static DNS_CLAIMS: PerCpuArray<u64> = PerCpuArray::with_max_entries(SCRATCHES, 0);

/// Runs `work` with a scratch buffer that no other program uses. Claims are atomic additions, so that it does not
/// matter which program interrupts which.
#[inline(always)]
fn with_scratch(work: impl FnOnce(*mut Scratch)) {
    let mut slot = 0;
    while slot < SCRATCHES {
        let Some(claims) = DNS_CLAIMS.get_ptr_mut(slot) else { return };
        // SAFETY: this CPU's map value.
        unsafe {
            add(claims, 1);
            if core::ptr::read_volatile(claims) == 1 {
                break;
            }
            add(claims, u64::MAX);
        }
        slot += 1;
    }
    if slot >= SCRATCHES {
        count(counter::DNS_NESTED);
        return;
    }
    if let Some(scratch) = DNS_SCRATCH.get_ptr_mut(slot) {
        work(scratch);
    }
    if let Some(claims) = DNS_CLAIMS.get_ptr_mut(slot) {
        // SAFETY: this CPU's map value. Adding `u64::MAX` subtracts 1.
        unsafe { add(claims, u64::MAX) };
    }
}

#[cgroup_skb(egress)]
pub(crate) fn dns_egress(ctx: SkBuffContext) -> i32 {
    let packet = packet::Packet(ctx.skb.skb);
    if packet.may_be_dns() {
        egress::handle(packet);
    }
    PASS
}

#[cgroup_skb(ingress)]
pub(crate) fn dns_ingress(ctx: SkBuffContext) -> i32 {
    let packet = packet::Packet(ctx.skb.skb);
    if packet.may_be_dns() {
        ingress::handle(packet);
    }
    PASS
}

/// Does nothing: the baseline in the benchmark of the other programs.
#[cgroup_skb(egress)]
pub(crate) fn empty(_ctx: SkBuffContext) -> i32 {
    PASS
}
