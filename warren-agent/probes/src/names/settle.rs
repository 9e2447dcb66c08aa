//! Adds the programs' tallies to the ledgers.
//!
//! A ledger names the batch that was added last, and that batch is marked as settled before another is added. So each
//! is added once, wherever an agent is killed.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap},
    path::PathBuf,
    time::Duration,
};

use aya::maps::MapError;
use parking_lot::Mutex;
use warren_agent_ebpf::abi::{
    attempts::{SenderKey, SenderTally},
    dns::{
        names::{Batch, BatchKey, Ledger, Outcomes, TallyKey},
        rcode,
    },
    group,
};

use super::{
    NameMaps, SearchList, fold, label, resolv_conf,
    rows::{Candidates, add, total},
    search::{PAUSE, Queries, RecentQueries},
};
use crate::{Error, Groups, Maps};

/// Time after which resolver libraries give up a query, and may go on with the search: two attempts of five seconds.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long what is known about a workload is kept after its last failure.
const RETENTION: Duration = Duration::from_secs(3600);
/// Time between attempts to find a workload's `resolv.conf`.
const FIND_AGAIN: Duration = Duration::from_secs(10);

/// Ends rounds, and settles their batches.
#[derive(Debug)]
pub(crate) struct Settler {
    /// The search list that is assumed at first where a workload's own cannot be read.
    default: SearchList,
    workloads: HashMap<u32, Asker>,
}

/// What is known about a group with failed queries.
#[derive(Debug)]
struct Asker {
    search: SearchList,
    resolv_conf: Option<PathBuf>,
    find_at: Duration,
    candidates: Candidates,
    failed_at: Duration,
    /// Whether it answers queries, like CoreDNS. It then asks for the names of its clients, on any node, and only they
    /// know which are steps of a search.
    is_server: bool,
}

/// A batch, as read from the maps.
#[derive(Default)]
struct Reading {
    is_settled: bool,
    /// When the last query was sent or answered.
    last: Duration,
    /// When the first tally began that still waits for an answer.
    waits_since: Option<Duration>,
    /// The tallies, with their [`TallyKey::name`].
    tallies: Vec<(u64, Queries)>,
    /// The cgroups' parts of the tallies, by [`TallyKey::name`].
    senders: HashMap<u64, Vec<(u64, SenderTally)>>,
}

type Readings = BTreeMap<BatchKey, Reading>;

// === impl Settler ===

impl Settler {
    pub(crate) fn new(default: SearchList) -> Self {
        Self { default, workloads: HashMap::new() }
    }

    /// Settles the batches whose look-ups are over, and begins the next round. Timeouts must be counted up to `now`.
    ///
    /// # Errors
    ///
    /// When a map cannot be written. The next call continues where this one stopped.
    pub(crate) fn run(
        &mut self,
        maps: &Maps,
        names: &mut NameMaps,
        groups: &Mutex<Groups>,
        now: Duration,
    ) -> Result<(), Error> {
        self.workloads.retain(|_, workload| now < workload.failed_at + RETENTION);
        let readings = names.read(now, maps.options().dns_timeout);
        if readings.is_empty() {
            return Ok(());
        }
        let round = names.current_round()?;
        let mut tallies: usize = readings.values().map(|reading| reading.tallies.len()).sum();
        let resolve = |group| groups.lock().resolve(group);
        let mut by_group = BTreeMap::<u32, Readings>::new();
        for (key, reading) in readings {
            if let Some(group) = resolve(key.group) {
                by_group.entry(group).or_default().insert(key, reading);
            }
        }
        for (group, readings) in &by_group {
            let (failed, clean): (Vec<_>, Vec<_>) =
                due(readings, round, now).partition(|(_, reading)| reading.queries().any(Queries::has_failures));
            for (key, reading) in clean {
                names.mark_settled(*key)?;
                reading.count_by_cgroup(maps, |_| 0);
            }
            if !failed.is_empty() {
                let history = RecentQueries::new(readings.values().flat_map(Reading::named));
                let workload = self.workloads.entry(*group).or_insert_with(|| {
                    let (stack, _) = groups.lock().split_name(*group);
                    Asker::new(self.default.in_stack(&stack))
                });
                workload.update_search(&history, now, || find_resolv_conf(maps, *group, resolve));
                let mut servers = names.servers.keys().flatten().filter_map(|cgroup| resolve(maps.group(cgroup)?));
                workload.is_server |= *group >= group::FIRST_ASSIGNED && servers.any(|server| server == *group);
                for (key, reading) in failed {
                    names.settle(*group, *key, |ledger| workload.account(ledger, reading, &history, now))?;
                    reading.count_by_cgroup(maps, |queries| total(&workload.search.judge(queries, &history).failures));
                }
            }
            for (key, reading) in obsolete(readings, now) {
                names.remove(*key, reading);
                tallies -= reading.tallies.len();
            }
        }
        names.begin_round(round + 1, tallies)
    }
}

/// Returns a group's batches that can be settled: their round has ended, and so have all queries that may be next steps.
fn due(readings: &Readings, round: u32, now: Duration) -> impl Iterator<Item = (&BatchKey, &Reading)> {
    let known_until = readings.values().filter_map(|reading| reading.waits_since).fold(now, Duration::min);
    readings.iter().filter(move |(key, it)| !it.is_settled && key.round < round && it.last + PAUSE < known_until)
}

/// Returns a group's settled batches that no other one needs as its history.
fn obsolete(readings: &Readings, now: Duration) -> impl Iterator<Item = (&BatchKey, &Reading)> {
    let unsettled = readings.values().filter(|reading| !reading.is_settled).flat_map(Reading::queries);
    let needed_from = unsettled.map(|queries| queries.began).fold(now, Duration::min);
    readings.iter().filter(move |(_, it)| it.is_settled && it.queries().all(|old| old.ended + PAUSE < needed_from))
}

/// Finds the `resolv.conf` of one of a group's containers. Those of the reserved groups have nothing in common.
fn find_resolv_conf(maps: &Maps, group: u32, resolve: impl Fn(u32) -> Option<u32>) -> Option<PathBuf> {
    if group < group::FIRST_ASSIGNED {
        return None;
    }
    let cgroups: Vec<_> = maps.written().groups.iter().flatten().collect();
    cgroups.into_iter().filter(|(_, number)| resolve(*number) == Some(group)).find_map(|(cgroup, _)| {
        let pid = maps.written().containers.get(&cgroup, 0).ok()?.init_tgid;
        resolv_conf::find(&maps.options().host.process(pid))
    })
}

// === impl Asker ===

impl Asker {
    fn new(search: SearchList) -> Self {
        let (find_at, failed_at) = (Duration::ZERO, Duration::ZERO);
        Self { search, resolv_conf: None, find_at, candidates: Candidates::default(), failed_at, is_server: false }
    }

    /// Reads the search list, or else infers it from the queries.
    fn update_search(&mut self, history: &RecentQueries<'_>, now: Duration, find: impl FnOnce() -> Option<PathBuf>) {
        if now >= self.find_at {
            (self.resolv_conf, self.find_at) = (find(), now + FIND_AGAIN);
        }
        let own = self.resolv_conf.as_deref().and_then(SearchList::read);
        if let Some(own) = &own {
            self.search.clone_from(own);
        }
        self.search.infer_kubernetes(history);
        if own.is_none() {
            self.search.infer(history);
        }
    }

    /// Adds the failed queries of a batch to the ledger.
    fn account(&mut self, ledger: &mut Ledger, reading: &Reading, history: &RecentQueries<'_>, now: Duration) {
        let mut by_name = BTreeMap::<String, Outcomes>::new();
        for (name, queries) in reading.tallies.iter().filter(|(_, queries)| queries.has_failures()) {
            let mut queries = Cow::Borrowed(queries);
            if self.is_server {
                ledger.forwarded += std::mem::take(&mut queries.to_mut().outcomes[usize::from(rcode::NXDOMAIN)]);
            }
            match *name {
                TallyKey::FORWARDED => ledger.forwarded += total(&queries.failures()),
                TallyKey::REST => {
                    add(&mut ledger.failures, &queries.failures());
                    add(&mut ledger.other, &queries.failures());
                }
                _ => {
                    let verdict = self.search.judge(&queries, history);
                    ledger.search_misses += verdict.search_misses;
                    add(&mut ledger.failures, &verdict.failures);
                    add(by_name.entry(fold(verdict.name).to_owned()).or_default(), &verdict.failures);
                }
            }
        }
        self.candidates.record(
            ledger,
            by_name.iter().map(|(name, failures)| (name.as_str(), *failures)).collect(),
            now,
        );
        self.failed_at = now;
    }
}

// === impl Reading ===

impl Reading {
    fn queries(&self) -> impl Iterator<Item = &Queries> {
        self.tallies.iter().map(|(_, queries)| queries)
    }

    /// Returns the tallies that stand for one name.
    fn named(&self) -> impl Iterator<Item = &Queries> {
        let named = self.tallies.iter().filter(|(name, _)| !matches!(*name, TallyKey::REST | TallyKey::FORWARDED));
        named.map(|(_, queries)| queries)
    }

    /// Adds the queries to the counts of the cgroups that sent them. `failures` returns how many of a tally's unresolved
    /// queries are no misses of the search list; each cgroup gets its part of them.
    fn count_by_cgroup(&self, maps: &Maps, failures: impl Fn(&Queries) -> u64) {
        for (name, queries) in &self.tallies {
            // Without a name, misses cannot be recognized.
            let Some(senders) = self.senders.get(name).filter(|_| *name != TallyKey::REST) else { continue };
            let (failures, unresolved) = (failures(queries), total(&queries.failures()));
            for (cgroup, own) in senders {
                let part = own.sent.saturating_sub(own.resolved).saturating_mul(failures).checked_div(unresolved);
                maps.count_queries(*cgroup, own.resolved, part.unwrap_or(0).min(failures));
            }
        }
    }
}

// === impl NameMaps ===

impl NameMaps {
    fn read(&self, now: Duration, timeout: Duration) -> Readings {
        let mut readings = Readings::new();
        for (key, batch) in self.batches.iter().flatten() {
            readings.entry(key).or_default().is_settled = batch.is_settled != 0;
        }
        // Even an empty map takes time to walk.
        if readings.is_empty() {
            return readings;
        }
        for (key, tally) in self.tallies.iter().flatten() {
            let [began, last] = [tally.first_ns, tally.last_ns].map(Duration::from_nanos);
            let mut queries = Queries { name: label(&tally.question), began, ended: last, outcomes: tally.answers };
            if total(&tally.answers) < tally.sent {
                queries.ended += PATIENCE;
                queries.outcomes[usize::from(rcode::TIMEOUT)] = self.unanswered.get(&key, 0).unwrap_or_default().count;
            }
            let reading = readings.entry(key.batch).or_default();
            // A query without an outcome after the timeout was lost, and is counted as such.
            if total(&queries.outcomes) < tally.sent && now <= last + timeout {
                reading.waits_since = Some(reading.waits_since.map_or(began, |since| since.min(began)));
            }
            reading.last = reading.last.max(last);
            reading.tallies.push((key.name, queries));
        }
        for (SenderKey { tally, cgroup }, own) in self.senders.iter().flatten() {
            if let Some(reading) = readings.get_mut(&tally.batch) {
                reading.senders.entry(tally.name).or_default().push((cgroup, own));
            }
        }
        readings
    }

    /// Has `account` add a batch to a group's ledger, unless an earlier agent has done that.
    fn settle(&mut self, group: u32, batch: BatchKey, account: impl FnOnce(&mut Ledger)) -> Result<(), Error> {
        let failed = Error::map("DNS_LEDGERS");
        let mut ledger = match self.ledgers.get(&group, 0) {
            Err(MapError::KeyNotFound) => Ledger::EMPTY,
            found => found.map_err(failed)?,
        };
        self.mark_settled(ledger.batch)?;
        if self.batches.get(&batch, 0).is_ok_and(|batch| batch.is_settled == 0) {
            account(&mut ledger);
            ledger.batch = batch;
            self.ledgers.insert(group, ledger, 0).map_err(failed)?;
        }
        self.mark_settled(batch)
    }

    fn mark_settled(&mut self, key: BatchKey) -> Result<(), Error> {
        let Ok(batch) = self.batches.get(&key, 0) else { return Ok(()) };
        self.batches.insert(key, Batch { is_settled: 1, ..batch }, 0).map_err(Error::map("DNS_BATCHES"))
    }

    /// Removes a batch after its tallies. Not all entries exist.
    fn remove(&mut self, batch: BatchKey, reading: &Reading) {
        for key in reading.tallies.iter().map(|(name, _)| TallyKey { batch, name: *name }) {
            for (cgroup, _) in reading.senders.get(&key.name).into_iter().flatten() {
                let _ = self.senders.remove(&SenderKey { tally: key, cgroup: *cgroup });
            }
            let _ = self.unanswered.remove(&key);
            let _ = self.tallies.remove(&key);
        }
        let _ = self.batches.remove(&batch);
    }
}
