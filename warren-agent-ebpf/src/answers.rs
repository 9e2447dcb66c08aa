//! Answers containers' queries for the addresses of the cluster's names, as they arrive on the node's end of their
//! links. Whatever is not answered here goes on to the resolver unchanged.

mod datagram;
mod query;

use aya_ebpf::{
    bindings::{BPF_F_NO_PREALLOC, TC_ACT_SHOT, TC_ACT_UNSPEC},
    helpers::{bpf_get_prandom_u32, bpf_ktime_get_ns},
    macros::{classifier, map},
    maps::{Array, HashMap, PerCpuArray, ProgramArray},
    programs::TcContext,
};
use warren_agent_ebpf::abi::answers::{Addresses, Client, Key, MAX_NAMES, Multiple, Single, Template};
use warren_histogram::Histogram;

use crate::maps::observe;
use datagram::{Datagram, opaque};
use query::Query;

/// Holds `answer_query` while the names are valid. The kernel empties a program array when its pin is removed, so the
/// filters, which stay on their links, never answer from maps that an agent of another version has abandoned.
#[map]
static ANSWER_PROGRAM: ProgramArray = ProgramArray::with_max_entries(1, 0);
#[map]
static ANSWER_TEMPLATE: Array<Template> = Array::with_max_entries(1, 0);
/// Names with at most one address of each family.
#[map]
static ANSWER_SINGLE: HashMap<Key, Single> = HashMap::with_max_entries(MAX_NAMES, BPF_F_NO_PREALLOC);
/// The other names, whose entries are much larger.
#[map]
static ANSWER_MULTIPLE: HashMap<Key, Multiple> = HashMap::with_max_entries(1024, BPF_F_NO_PREALLOC);
/// The latest container that had each address of the node's subnet.
#[map]
static ANSWER_CLIENTS: Array<Client> = Array::with_max_entries(256, 0);
/// Durations of the answers to A and AAAA queries.
#[map]
static ANSWER_DURATIONS: PerCpuArray<Histogram> = PerCpuArray::with_max_entries(2, 0);
/// Used by the agent only: those of the durations that it has added to its metrics.
#[map]
static ANSWER_REPORTED: Array<Histogram> = Array::with_max_entries(2, 0);

/// Leaves a packet to the link's other filters and to the network stack.
const PASS: i32 = TC_ACT_UNSPEC;

/// Sees every IPv4 packet that a container sends.
#[classifier]
fn answer_filter(ctx: TcContext) -> i32 {
    if datagram::is_to_resolver(&ctx) {
        // SAFETY: there is nothing to drop if the call does not return.
        unsafe { ANSWER_PROGRAM.tail_call(&ctx, 0) };
    }
    PASS
}

/// Sees the UDP packets to the resolver.
#[classifier]
fn answer_query(ctx: TcContext) -> i32 {
    look_up(Datagram(ctx.skb.skb)).unwrap_or(PASS)
}

#[inline(always)]
fn look_up(datagram: Datagram) -> Option<i32> {
    let began_ns = now_ns();
    let sender = datagram.sender()?;
    // SAFETY: a map value. Queries on two processors at the same instant may be charged as one.
    let client = unsafe { &mut *ANSWER_CLIENTS.get_ptr_mut(Client::index(sender))? };
    // The nftables rules, which drop packets with another container's address, come after this program.
    if client.link != datagram.link() || u32::from_ne_bytes(client.address) != u32::from_ne_bytes(sender) {
        return None;
    }
    let template = ANSWER_TEMPLATE.get(0)?;
    let query = Query::read(datagram)?;
    let key = &mut Key { host: query::empty_name(), stack: query::empty_name() };
    query.read_key(template, &client.stack, key)?;
    let key = &*key;
    let exchange = Exchange { query, key, template, client, began_ns };
    // SAFETY: map values, which stay readable if the agent replaces them meanwhile.
    unsafe {
        match ANSWER_SINGLE.get(key) {
            Some(addresses) => exchange.answer(addresses),
            None => exchange.answer(ANSWER_MULTIPLE.get(key)?),
        }
    }
}

/// A query for a known name.
struct Exchange<'a> {
    query: Query,
    key: &'a Key,
    template: &'a Template,
    client: &'a mut Client,
    began_ns: u64,
}

impl Exchange<'_> {
    /// Turns the query into its answer. Returns `None` if the resolver has to truncate or refuse it.
    #[inline(always)]
    fn answer<const N: usize>(self, entry: &Addresses<N>) -> Option<i32> {
        if self.query.is_aaaa { self.answer_with(1, entry, &entry.v6) } else { self.answer_with(0, entry, &entry.v4) }
    }

    #[inline(always)]
    fn answer_with<A, const N: usize>(self, kind: usize, entry: &Addresses<N>, addresses: &[A; N]) -> Option<i32> {
        let Self { query, key, template, client, began_ns } = self;
        let (datagram, count, header) = (query.datagram, entry.counts[kind], &template.record_headers[kind]);
        if count as usize > N {
            return None;
        }
        let record_len = (header.len() + size_of::<A>()) as u32;
        let records_len = if count == 0 { template.soa_len } else { count * record_len };
        let len = query.answer_len(records_len)?;
        client.paid_ns = client.charge(began_ns)?;
        datagram.resize(len)?;

        let written = match count {
            0 => datagram.write_prefix(query.end, &template.soa, records_len),
            _ => write_records(datagram, query.end, header, addresses, count),
        };
        // The memory of an entry that the agent has just replaced may hold another name's addresses by now.
        let is_current = query::is_same(&key.host, &entry.key.host) && query::is_same(&key.stack, &entry.key.stack);
        let written = written.filter(|()| is_current);
        if written.is_none() || query.finish_answer(count, records_len).is_none() || datagram.reverse().is_none() {
            return Some(TC_ACT_SHOT);
        }
        if let Some(durations) = ANSWER_DURATIONS.get_ptr_mut(kind as u32) {
            // SAFETY: a map value.
            unsafe { observe(durations, now_ns() - began_ns) };
        }
        Some(datagram.send_back())
    }
}

/// Writes a record for each of the first `count` addresses, rotated by a random number of places.
#[inline(always)]
fn write_records<A>(datagram: Datagram, start: u32, header: &[u8; 12], addresses: &[A], count: u32) -> Option<()> {
    // SAFETY: takes no arguments.
    let rotation = unsafe { bpf_get_prandom_u32() } / 2;
    for (i, address) in (0..).zip(addresses) {
        if i >= opaque(count) {
            break;
        }
        let at = start + (i + rotation).checked_rem(count)? * (header.len() + size_of::<A>()) as u32;
        datagram.write(at, header)?;
        datagram.write(at + header.len() as u32, address)?;
    }
    Some(())
}

#[inline(always)]
fn now_ns() -> u64 {
    // SAFETY: takes no arguments.
    unsafe { bpf_ktime_get_ns() }
}
