//! Forwards the packets of busy TCP connections from link to link, as the network stack has just done with one of them
//! (ADR 70). The links of containers and that of VXLAN each have a program for what arrives, and one for what leaves.
//!
//! They decide nothing. A packet that leaves by one of these links has passed all rules, and leaves a [`Lease`] that says
//! how it was translated and where it went. Whatever has no [`Grant`] with a valid lease takes the long way.

mod segment;

use aya_ebpf::{
    bindings::{BPF_F_NO_PREALLOC, TC_ACT_SHOT, TC_ACT_UNSPEC},
    helpers::{
        bpf_get_prandom_u32, bpf_ktime_get_ns,
        generated::{bpf_redirect, bpf_redirect_peer},
    },
    macros::{classifier, map},
    maps::{Array, HashMap, PerCpuArray, RingBuf},
    programs::TcContext,
};
use warren_agent_ebpf::abi::shortcut::{Direction, Grant, LEASE_NS, Lease, Sightings, Transit};

use segment::{Frame, IpHeader, Ipv4, Ipv6, TcpSegment};

/// Only the agent adds to them.
#[map]
static SHORTCUT_GRANTS: HashMap<Direction, Grant> = HashMap::with_max_entries(16384, BPF_F_NO_PREALLOC);
/// By the top bits of a direction's hash.
#[map]
static SHORTCUT_SIGHTINGS: Array<Sightings> = Array::with_max_entries(1 << SLOT_BITS, 0);
/// The directions that need the agent: busy ones without bytes, and those that were reset.
#[map]
static SHORTCUT_REQUESTS: RingBuf = RingBuf::with_byte_size(64 << 10, 0);
#[map]
static SHORTCUT_TRANSIT: PerCpuArray<Transit> = PerCpuArray::with_max_entries(1, 0);

const SLOT_BITS: u32 = 10;
/// One in so many packets without a grant is counted, at random. So two directions that share a slot take turns.
const SAMPLING: u32 = 8;
/// A direction is busy if so many are counted within this time.
const BUSY: u32 = 4;
const BUSY_WITHIN_NS: u64 = 250_000_000;

/// Leaves a packet to the link's other filters and to the network stack.
const PASS: i32 = TC_ACT_UNSPEC;

/// Sees every packet that arrives on a link.
#[classifier]
fn shortcut_take(ctx: TcContext) -> i32 {
    let (frame, Some(transit)) = (Frame(ctx.skb.skb), transit()) else { return PASS };
    transit.link = 0;
    let verdict = match frame.protocol() {
        Ipv4::PROTOCOL => take::<Ipv4>(frame, transit),
        Ipv6::PROTOCOL => take::<Ipv6>(frame, transit),
        _ => None,
    };
    verdict.unwrap_or(PASS)
}

/// Sees every packet that leaves by a link.
#[classifier]
fn shortcut_learn(ctx: TcContext) -> i32 {
    leave(&ctx, false)
}

/// Takes the place of [`shortcut_learn`] on a link that packets may skip.
#[classifier]
fn shortcut_learn_peer(ctx: TcContext) -> i32 {
    leave(&ctx, true)
}

#[inline(always)]
fn leave(ctx: &TcContext, to_peer: bool) -> i32 {
    let (frame, Some(transit)) = (Frame(ctx.skb.skb), transit()) else { return PASS };
    if transit.link != 0 && transit.link == frame.arrival_link() {
        match frame.protocol() {
            Ipv4::PROTOCOL => learn::<Ipv4>(frame, transit, to_peer),
            Ipv6::PROTOCOL => learn::<Ipv6>(frame, transit, to_peer),
            _ => None,
        };
    }
    PASS
}

#[inline(always)]
fn take<Ip: IpHeader>(frame: Frame, transit: &mut Transit) -> Option<i32> {
    let mut segment = TcpSegment::<Ip>::read(frame)?;
    transit.direction = Direction { ip_version: Ip::VERSION, ends: segment.ends() };
    let grant = grant(&transit.direction);
    transit.has_grant = grant.is_some().into();

    if let Some(Grant { bytes, lease, .. }) = grant
        && *bytes != 0
        && (lease.from_link, lease.from_ports) == (frame.link(), transit.direction.ends.ports)
        && !segment.changes_state()
        && segment.wire_len(frame) <= lease.max_len
        && segment.ip.may_be_forwarded()
        && now_ns() < lease.since_ns + LEASE_NS
    {
        *bytes = bytes.saturating_sub(frame.len());
        transit.short += 1;
        // SAFETY: they take no pointers.
        return Some(match segment.rewrite(frame, lease) {
            Some(()) if lease.to_peer != 0 => unsafe { bpf_redirect_peer(lease.to_link, 0) as i32 },
            Some(()) => unsafe { bpf_redirect(lease.to_link, 0) as i32 },
            None => TC_ACT_SHOT,
        });
    }
    (transit.link, transit.numbers) = (frame.link(), segment.numbers());
    None
}

#[inline(always)]
fn learn<Ip: IpHeader>(frame: Frame, transit: &mut Transit, to_peer: bool) -> Option<()> {
    let segment = TcpSegment::<Ip>::read(frame)?;
    let [sequence, acknowledgement] = segment.numbers();
    // Another packet may have been held up in a queue of netfilter.
    if sequence != transit.numbers[0] || acknowledgement != transit.numbers[1] {
        return None;
    }
    let (from_link, direction) = (core::mem::take(&mut transit.link), &transit.direction);
    transit.long += 1;

    let grant = if transit.has_grant != 0 { grant(direction) } else { None };
    if segment.changes_state() {
        return end(grant?, direction, segment.is_reset());
    }
    if grant.as_ref().is_none_or(|grant| grant.bytes == 0) {
        ask_if_busy(direction);
    }

    // Connection tracking must see a closed window open again, or it keeps a short timeout for good.
    let (lease, ends) = (&mut grant.filter(|_| !segment.closes_window())?.lease, segment.ends());
    *lease = Lease {
        since_ns: now_ns(),
        from_link,
        from_ports: direction.ends.ports,
        to_link: frame.link(),
        max_len: segment.wire_len(frame),
        macs: frame.read(0)?,
        checksum_change: segment::checksum_change(&direction.ends, &ends)?,
        ends,
        to_peer: to_peer.into(),
    };
    Some(())
}

/// Ends a grant. The next connection with these ports needs its own.
#[inline(always)]
fn end(grant: &mut Grant, direction: &Direction, is_reset: bool) -> Option<()> {
    if !is_reset {
        return SHORTCUT_GRANTS.remove(direction).ok();
    }
    grant.bytes = 0;
    if core::mem::replace(&mut grant.is_reset, 1) == 0 {
        let _ = SHORTCUT_REQUESTS.output::<Direction>(direction, 0);
    }
    Some(())
}

/// Counts a packet, and asks the agent for a grant at most once in [`BUSY_WITHIN_NS`].
#[inline(always)]
fn ask_if_busy(direction: &Direction) -> Option<()> {
    // SAFETY: takes no arguments.
    if !unsafe { bpf_get_prandom_u32() }.is_multiple_of(SAMPLING) {
        return None;
    }
    // Fibonacci hashing. An IPv4 address is in the first word, and containers' IPv6 addresses differ in the last.
    let [source, _] = &direction.ends.addresses;
    let hash = (direction.ends.ports ^ (source[0] ^ source[3]).rotate_left(8)).wrapping_mul(0x9e37_79b9);
    // SAFETY: a map value. A race loses a count.
    let seen = unsafe { &mut *SHORTCUT_SIGHTINGS.get_ptr_mut(hash >> (u32::BITS - SLOT_BITS))? };

    let now_ns = now_ns();
    if seen.hash != hash || now_ns > seen.since_ns + BUSY_WITHIN_NS {
        *seen = Sightings { since_ns: now_ns, hash, count: 0 };
    }
    seen.count += 1;
    if seen.count == BUSY {
        let _ = SHORTCUT_REQUESTS.output::<Direction>(direction, 0);
    }
    Some(())
}

#[inline(always)]
fn grant(direction: &Direction) -> Option<&'static mut Grant> {
    // SAFETY: a map value. If two processors have packets of one direction, each writes what netfilter has allowed.
    SHORTCUT_GRANTS.get_ptr_mut(direction).map(|grant| unsafe { &mut *grant })
}

#[inline(always)]
fn transit() -> Option<&'static mut Transit> {
    // SAFETY: this processor's value. Packets are forwarded one at a time.
    SHORTCUT_TRANSIT.get_ptr_mut(0).map(|transit| unsafe { &mut *transit })
}

#[inline(always)]
fn now_ns() -> u64 {
    // SAFETY: takes no arguments.
    unsafe { bpf_ktime_get_ns() }
}
