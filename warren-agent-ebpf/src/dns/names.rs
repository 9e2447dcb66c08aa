//! Tallies queries and their answers by name; see [`warren_agent_ebpf::abi::dns::names`].

use aya_ebpf::{
    bindings::{BPF_ANY, BPF_F_NO_PREALLOC},
    macros::map,
    maps::{Array, HashMap, LruHashMap},
};
use warren_agent_ebpf::abi::{
    attempts::{SenderKey, SenderTally},
    counter,
    dns::{
        Pending, PendingKey, QUESTION_LEN,
        names::{Batch, BatchKey, Ledger, MAX_TALLIES, Round, Tally, TallyKey, Timeouts},
        rcode,
    },
    group,
};

use super::{Scratch, verifier_barrier};
use crate::{
    kernel::constant,
    maps::{CONFIG, DNS_PENDING, add, count, entry},
};

#[map]
static DNS_ROUND: Array<Round> = Array::with_max_entries(1, 0);
#[map]
static DNS_BATCHES: HashMap<BatchKey, Batch> = HashMap::with_max_entries(MAX_TALLIES / 2, BPF_F_NO_PREALLOC);
#[map]
static DNS_TALLIES: HashMap<TallyKey, Tally> = HashMap::with_max_entries(MAX_TALLIES, BPF_F_NO_PREALLOC);
/// Each cgroup's part of the tallies.
#[map]
static DNS_SENDERS: HashMap<SenderKey, SenderTally> = HashMap::with_max_entries(MAX_TALLIES, BPF_F_NO_PREALLOC);
/// Used by the agent only.
#[map]
static DNS_UNANSWERED: HashMap<TallyKey, Timeouts> = HashMap::with_max_entries(MAX_TALLIES, BPF_F_NO_PREALLOC);
/// Used by the agent only, by group.
#[map]
static DNS_LEDGERS: HashMap<u32, Ledger> = HashMap::with_max_entries(2048, BPF_F_NO_PREALLOC);
/// The last query of a container, by a hash of name and type.
#[map]
static DNS_ASKED: LruHashMap<u64, PendingKey> = LruHashMap::with_max_entries(1024, 0);
/// The cgroups that have answered a query.
#[map]
static DNS_SERVERS: LruHashMap<u64, u8> = LruHashMap::with_max_entries(1024, 0);

/// Records that a cgroup has sent from a port of DNS.
#[inline(always)]
pub(super) fn served(cgroup: u64) {
    if DNS_SERVERS.get_ptr(cgroup).is_none() {
        // An LRU map always has room.
        let _ = DNS_SERVERS.insert(cgroup, 1, BPF_ANY.into());
    }
}

/// Returns a hash of the first `len` bytes of the question, the same for upper and lower case.
#[inline(always)]
pub(super) fn hash(scratch: *mut Scratch, len: u8) -> u64 {
    /// The bit of each byte in which the two cases of a letter differ.
    const CASE: u64 = 0x2020_2020_2020_2020;
    /// 2^64 divided by the golden ratio.
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    let mix = |hash: u64, word: u64| (hash ^ (word | CASE)).wrapping_mul(MULTIPLIER).rotate_left(29);
    // SAFETY: the scratch is a map value; its question is aligned, and longer than any `u8`.
    unsafe {
        let words = (&raw const (*scratch).question).cast::<u64>();
        let (whole, spare_bits) = (usize::from(len / 8), len % 8 * 8);
        let mut hash = mix(0, *words.add(whole) & ((1 << spare_bits) - 1));
        let mut i = 0;
        while i < QUESTION_LEN / 8 && (i as u64) < verifier_barrier(&raw mut (*scratch).word, whole as u64) {
            hash = mix(hash, *words.add(i));
            i += 1;
        }
        hash
    }
}

/// Tallies a new query, whose question is in the scratch buffer, and notes in the query where.
#[inline(always)]
pub(super) fn sent(key: &PendingKey, query: &mut Pending, scratch: *mut Scratch) {
    let Some(round) = DNS_ROUND.get(0) else { return };
    query.round = round.number;
    query.tally = if is_forwarded(key, query) { TallyKey::FORWARDED } else { query.name };
    match DNS_TALLIES.get_ptr_mut(query.tally_key()).or_else(|| begin_tally(query, round, scratch)) {
        // SAFETY: a map value.
        Some(tally) => unsafe {
            (*tally).last_ns = query.sent_ns;
            add(&raw mut (*tally).sent, 1);
            if constant(&CONFIG.registered_only) != 0
                && let Some(sender) = entry(&DNS_SENDERS, &sender_key(query), &SenderTally { sent: 0, resolved: 0 })
            {
                add(&raw mut (*sender).sent, 1);
            }
        },
        None => count(counter::DNS_NAMES_FULL),
    }
}

/// Tallies the answer to a query. `code` is one of [`warren_agent_ebpf::abi::dns::rcode`].
#[inline(always)]
pub(super) fn answered(query: &Pending, code: u8, now: u64, scratch: *mut Scratch) {
    let Some(tally) = DNS_TALLIES.get_ptr_mut(query.tally_key()) else { return };
    // SAFETY: map values.
    unsafe {
        (*tally).last_ns = now;
        let code = verifier_barrier(&raw mut (*scratch).word, code.into());
        if let Some(answers) = (*tally).answers.get_mut(code as usize) {
            add(answers, 1);
        }
        if constant(&CONFIG.registered_only) != 0
            && code == u64::from(rcode::NOERROR)
            && let Some(sender) = DNS_SENDERS.get_ptr_mut(sender_key(query))
        {
            add(&raw mut (*sender).resolved, 1);
        }
    }
}

#[inline(always)]
fn sender_key(query: &Pending) -> SenderKey {
    SenderKey { tally: query.tally_key(), cgroup: query.cgroup }
}

/// Whether the host asks what a container is waiting for, as Docker's embedded DNS server does.
#[inline(always)]
fn is_forwarded(key: &PendingKey, query: &Pending) -> bool {
    let question = query.name ^ u64::from(query.qtype);
    // SAFETY: map values.
    unsafe {
        if query.group != group::HOST {
            // Writing in place is much cheaper than replacing the entry.
            match DNS_ASKED.get_ptr_mut(question) {
                Some(last) => *last = *key,
                None => _ = DNS_ASKED.insert(question, key, BPF_ANY.into()),
            }
            return false;
        }
        let Some(asked) = DNS_ASKED.get(question) else { return false };
        let Some(original) = DNS_PENDING.get(asked) else { return false };
        query.sent_ns.wrapping_sub(original.sent_ns) < constant(&CONFIG.dns_timeout_ns)
    }
}

/// Inserts a tally for a query. Once its group has used up the quota, the query is redirected to the group's rest.
#[inline(always)]
fn begin_tally(query: &mut Pending, round: &Round, scratch: *mut Scratch) -> Option<*mut Tally> {
    let batch = entry(&DNS_BATCHES, &query.tally_key().batch, &Batch { tallies: 0, is_settled: 0 })?;
    // SAFETY: map values. The counts of the scratch's tally are never written, and so are zero.
    unsafe {
        if (*batch).tallies < round.quota.into() {
            add(&raw mut (*batch).tallies, 1);
        } else if query.tally != TallyKey::FORWARDED {
            query.tally = TallyKey::REST;
        }
        let new = &raw mut (*scratch).tally;
        (*new).first_ns = query.sent_ns;
        (*new).last_ns = query.sent_ns;
        super::copy_question(scratch, &raw mut (*new).question);
        entry(&DNS_TALLIES, &query.tally_key(), &*new)
    }
}
