//! Counts DNS queries that were not answered.
//!
//! The kernel programs only track pending queries. Once a second the agent looks for those that have waited too long,
//! removes them and counts them. A query is counted by whoever removes its entry: the kernel program as answered, or
//! the agent as timed out. An answer that arrives after the timeout does not remove the entry, and is counted as
//! unmatched. Removing and counting are two system calls. An intent that is written before them lets the next agent
//! complete the operation if this one is killed in between, so that no query is lost or counted twice.

use std::time::Duration;

use parking_lot::Mutex;
use warren_agent_ebpf::abi::{SweepIntent, dns, group};

use super::{
    DnsEvent, Error, Groups, Maps,
    maps::Written,
    names::{NameMaps, SearchList, Settler},
    pinned::insert_new,
    report_dns,
};

/// Sweeps over the pending queries, and over the tallies by name.
#[derive(Debug)]
pub(super) struct Sweep {
    /// Opened by the first run.
    names: Option<NameMaps>,
    settler: Settler,
}

impl Sweep {
    /// Creates a sweep that assumes `search` for workloads whose own search list cannot be read.
    pub(super) fn new(search: SearchList) -> Self {
        Self { names: None, settler: Settler::new(search) }
    }

    /// Counts and reports the queries that have timed out by `now`, which is `CLOCK_MONOTONIC` time.
    ///
    /// # Errors
    ///
    /// When a map cannot be written. The next sweep continues where this one stopped.
    pub(super) fn run(&mut self, maps: &Maps, groups: &Mutex<Groups>, now: Duration) -> Result<(), Error> {
        let names = match &mut self.names {
            Some(names) => names,
            none => none.insert(NameMaps::open(maps.directory())?),
        };
        let options = maps.options();
        recover(&mut maps.written())?;
        let has_expired = |query: &dns::Pending| Duration::from_nanos(query.sent_ns) + options.dns_timeout < now;
        let mut expired: Vec<_> =
            maps.written().dns_pending.iter().flatten().filter(|(_, query)| has_expired(query)).collect();
        // In this order, the next agent begins with the query at which this one is killed.
        expired.sort_by_key(|(_, query)| query.sent_ns);
        for (key, query) in expired {
            let name = names.time_out(key, &query)?.filter(|_| options.signals.dns_names);
            let is_counted = count_timeout(&mut maps.written(), key, query)?;
            if is_counted && !options.dns_slow.is_zero() {
                report_dns(&DnsEvent::unanswered(&query, name, options.dns_timeout), groups);
            }
        }
        self.settler.run(maps, names, groups, now)
    }
}

fn histogram_key(query: &dns::Pending) -> dns::HistogramKey {
    dns::HistogramKey {
        group: query.group,
        qtype: dns::qtype::of(query.qtype),
        rcode: dns::rcode::TIMEOUT,
        transport: query.transport,
        _reserved: 0,
    }
}

/// Counts one query. Returns false if its answer arrived first.
fn count_timeout(written: &mut Written, query: dns::PendingKey, pending: dns::Pending) -> Result<bool, Error> {
    let failed = |source| Error::Map { map: "DNS_TIMEOUTS", source };
    let mut key = histogram_key(&pending);
    // The counter must exist before the query is removed. If there is no room for it, the overflow group has one.
    if insert_new(&mut written.dns_timeouts, key, 0).is_err() {
        key.group = group::OVERFLOW;
    }
    let count = written.dns_timeouts.get(&key, 0).map_err(failed)? + 1;
    let intent = SweepIntent { query, sent_ns: pending.sent_ns, key, count };
    set_intent(written, intent)?;
    let removed = written.dns_pending.remove(&query).is_ok();
    if removed {
        set_count(written, key, count)?;
    }
    set_intent(written, SweepIntent::default())?;
    Ok(removed)
}

/// Completes an operation that an earlier agent process did not finish.
fn recover(written: &mut Written) -> Result<(), Error> {
    let intent = written.sweep_intent.get(&0, 0).map_err(|source| Error::Map { map: "SWEEP_INTENT", source })?;
    if intent.sent_ns == 0 {
        return Ok(());
    }
    let waits = written.dns_pending.get(&intent.query, 0).is_ok_and(|query| query.sent_ns == intent.sent_ns);
    if !waits {
        // It was removed, and counted or not: setting the same value again does no harm.
        set_count(written, intent.key, intent.count)?;
    }
    set_intent(written, SweepIntent::default())
}

fn set_intent(written: &mut Written, intent: SweepIntent) -> Result<(), Error> {
    written.sweep_intent.set(0, intent, 0).map_err(|source| Error::Map { map: "SWEEP_INTENT", source })
}

fn set_count(written: &mut Written, key: dns::HistogramKey, count: u64) -> Result<(), Error> {
    written.dns_timeouts.insert(key, count, 0).map_err(|source| Error::Map { map: "DNS_TIMEOUTS", source })
}

/// Returns the current `CLOCK_MONOTONIC` time, which the programs use too.
#[must_use]
pub fn monotonic_now() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    Duration::new(u64::try_from(now.tv_sec).unwrap_or(0), u32::try_from(now.tv_nsec).unwrap_or(0))
}
