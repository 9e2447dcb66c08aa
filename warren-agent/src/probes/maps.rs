//! Access to the probes' maps.

use std::{
    collections::BTreeSet,
    fmt, io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use aya::maps::{Array, HashMap, Map, MapData, MapError, PerCpuArray, RingBuf};
use warren_agent_ebpf::abi::{
    ContainerId, GroupName, ID_LEN, Meta, Registration, SweepIntent,
    container::{self, RecordKey, Unnamed, UnnamedKey},
    counter, dns, group,
};
use warren_histogram::Histogram;

use super::Error;

/// Names of the pinned maps: those that hold state or counts.
pub(super) const NAMES: [&str; 21] = [
    "LIFECYCLE_RING",
    "DNS_RING",
    "REGISTRY",
    "OPERATIONS",
    "CONTAINERS",
    "IDS",
    "ALIASES",
    "LISTENERS",
    "GROUPS",
    "RUNTIMES",
    "CONTAINER_DURATIONS",
    "CONTAINER_COUNTS",
    "UNNAMED",
    "COUNTERS",
    "DNS_PENDING",
    "DNS_DURATIONS",
    "DNS_TIMEOUTS",
    "EMPTY_HISTOGRAM",
    "META",
    "GROUP_NAMES",
    "SWEEP_INTENT",
];

pub(super) type Hash<K, V> = HashMap<MapData, K, V>;

/// Handles of the pinned maps.
pub struct Maps {
    directory: PathBuf,
    epoch: u64,
    counters: PerCpuArray<MapData, u64>,
    dns_durations: Hash<dns::HistogramKey, Histogram>,
    /// The highest number of evicted queries so far; see [`Maps::evicted`].
    evicted: AtomicU64,
    // Written by the agent. `aya` requires mutable access, and there is only one writer at a time anyway.
    written: Mutex<Written>,
    // Released when the agent exits, even if it crashes.
    _lock: OwnedFd,
}

pub(super) struct Written {
    pub(super) registry: Hash<ContainerId, Registration>,
    pub(super) containers: Hash<u64, container::Container>,
    pub(super) ids: Hash<ContainerId, u64>,
    pub(super) groups: Hash<u64, u32>,
    aliases: Hash<u64, u64>,
    pub(super) records: Records,
    pub(super) unnamed: Hash<UnnamedKey, Unnamed>,
    group_names: Hash<u32, GroupName>,
    pub(super) operations: Hash<u32, container::Operation>,
    /// Only to remove entries: the programs write the histograms.
    dns_durations: Hash<dns::HistogramKey, Histogram>,
    pub(super) dns_pending: Hash<dns::PendingKey, dns::Pending>,
    pub(super) dns_timeouts: Hash<dns::HistogramKey, u64>,
    pub(super) sweep_intent: Array<MapData, SweepIntent>,
}

impl fmt::Debug for Maps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Maps").field("directory", &self.directory).finish_non_exhaustive()
    }
}

/// Counts of DNS queries by the programs and the sweep. While no counts change, `sent - retransmits = matched +
/// timeouts + pending + superseded + evicted`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DnsStatistics {
    /// Queries sent, retransmissions included.
    pub sent: u64,
    /// Retransmissions among these.
    pub retransmits: u64,
    /// Queries that were answered.
    pub matched: u64,
    /// Queries that timed out.
    pub timeouts: u64,
    /// Queries that wait for an answer.
    pub pending: u64,
    /// Queries that were replaced by another one with the same socket and id, or found no room in the map.
    pub superseded: u64,
}

impl DnsStatistics {
    /// Returns the number of queries that the LRU map has dropped: the remainder of the equation above.
    #[must_use]
    pub fn evicted(&self) -> u64 {
        (self.sent - self.retransmits.min(self.sent))
            .saturating_sub(self.matched + self.timeouts + self.pending + self.superseded)
    }
}

impl Maps {
    pub(super) fn from_pins(directory: &Path, lock: OwnedFd) -> Result<Self, Error> {
        Ok(Self {
            epoch: read_meta(directory)?.epoch,
            counters: open(directory, "COUNTERS")?,
            dns_durations: open(directory, "DNS_DURATIONS")?,
            evicted: AtomicU64::new(0),
            written: Mutex::new(Written {
                registry: open(directory, "REGISTRY")?,
                containers: open(directory, "CONTAINERS")?,
                ids: open(directory, "IDS")?,
                groups: open(directory, "GROUPS")?,
                aliases: open(directory, "ALIASES")?,
                records: Records::open(directory)?,
                unnamed: open(directory, "UNNAMED")?,
                group_names: open(directory, "GROUP_NAMES")?,
                operations: open(directory, "OPERATIONS")?,
                dns_durations: open(directory, "DNS_DURATIONS")?,
                dns_pending: open(directory, "DNS_PENDING")?,
                dns_timeouts: open(directory, "DNS_TIMEOUTS")?,
                sweep_intent: open(directory, "SWEEP_INTENT")?,
            }),
            directory: directory.to_owned(),
            _lock: lock,
        })
    }

    pub(super) fn written(&self) -> MutexGuard<'_, Written> {
        // Every write is a system call, which a panic cannot interrupt halfway.
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the directory of the pins.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the id of this run of counts. It changes whenever counting begins at zero again.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the lifecycle and the DNS ring buffer for reading. Each must have only one reader.
    ///
    /// # Errors
    ///
    /// When the pins are gone.
    pub fn rings(&self) -> Result<(RingBuf<MapData>, RingBuf<MapData>), Error> {
        Ok((open(&self.directory, "LIFECYCLE_RING")?, open(&self.directory, "DNS_RING")?))
    }

    /// Returns a counter's total over all CPUs. `index` is one of [`counter`].
    ///
    /// # Errors
    ///
    /// When the kernel refuses the read.
    pub fn counter(&self, index: u32) -> Result<u64, Error> {
        let values = self.counters.get(&index, 0).map_err(|source| Error::Map { map: "COUNTERS", source })?;
        Ok(values.iter().sum())
    }

    /// Returns the histograms of containers' durations. There may be two for a group and duration: one written by the
    /// programs, one by the agent.
    #[must_use]
    pub fn container_durations(&self) -> Vec<(RecordKey, Histogram)> {
        // With the lock: an entry that is written meanwhile could be listed twice, or not at all.
        self.written().records.durations.iter().flatten().collect()
    }

    /// Returns the counts of containers' outcomes. There may be two for a group and outcome: one written by the
    /// programs, one by the agent.
    #[must_use]
    pub fn container_counts(&self) -> Vec<(RecordKey, u64)> {
        self.written().records.counts.iter().flatten().collect()
    }

    /// Returns all DNS histograms.
    #[must_use]
    pub fn dns_durations(&self) -> Vec<(dns::HistogramKey, Histogram)> {
        self.dns_durations.iter().flatten().collect()
    }

    /// Returns all counts of unanswered DNS queries.
    #[must_use]
    pub fn dns_timeouts(&self) -> Vec<(dns::HistogramKey, u64)> {
        self.written().dns_timeouts.iter().flatten().collect()
    }

    /// Returns the totals of DNS queries.
    ///
    /// # Errors
    ///
    /// When the kernel refuses the read.
    pub fn dns_statistics(&self) -> Result<DnsStatistics, Error> {
        // Read the sent queries first, and their outcomes afterwards: a query in flight may be counted twice, but never
        // as evicted.
        let sent = self.counter(counter::DNS_QUERIES)?;
        let (pending, timeouts) = {
            let written = self.written();
            let timeouts = written.dns_timeouts.iter().flatten().map(|(_, count)| count).sum();
            (written.dns_pending.keys().count() as u64, timeouts)
        };
        Ok(DnsStatistics {
            sent,
            retransmits: self.counter(counter::DNS_RETRANSMITS)?,
            matched: self.counter(counter::DNS_MATCHED)?,
            timeouts,
            pending,
            superseded: self.counter(counter::DNS_SUPERSEDED)? + self.counter(counter::DNS_PENDING_FULL)?,
        })
    }

    /// Returns the number of queries evicted so far. It is derived from counts that are read one after the other, so
    /// the highest result is kept: an exported counter must not decrease.
    #[must_use]
    pub fn evicted(&self, statistics: &DnsStatistics) -> u64 {
        let found = statistics.evicted();
        self.evicted.fetch_max(found, Ordering::Relaxed).max(found)
    }

    /// Registers a container with the programs before the runtime creates it. `ports` are those on which it must listen
    /// to be ready.
    ///
    /// # Errors
    ///
    /// When the map is full.
    pub fn register(&self, id: &str, group: u32, stop_signals: u64, ports: &[u16]) -> Result<(), Error> {
        let mut registration = Registration { stop_signals, group, _reserved: 0, ports: [0; container::MAX_PORTS] };
        registration.ports.iter_mut().zip(ports).for_each(|(slot, port)| *slot = *port);
        self.written()
            .registry
            .insert(container_key(id), registration, 0)
            .map_err(|source| Error::Map { map: "REGISTRY", source })
    }

    /// Removes the registration of a container that is gone.
    pub fn unregister(&self, id: &str) {
        // It may not be registered.
        let _ = self.written().registry.remove(&container_key(id));
    }

    /// Returns the cgroup and state of the container with this id, as tracked by the programs.
    #[must_use]
    pub fn container(&self, id: &str) -> Option<(u64, container::Container)> {
        let written = self.written();
        let cgroup = written.ids.get(&container_key(id), 0).ok()?;
        written.containers.get(&cgroup, 0).ok().map(|container| (cgroup, container))
    }

    /// Adds a container that was started before the probes, so that its stop is timed. `stop_signals` has a bit for
    /// each signal that begins a stop. Does nothing if the container is known already.
    ///
    /// # Errors
    ///
    /// When a map is full.
    pub fn seed(&self, id: &str, cgroup: u64, init_tgid: u32, group: u32, stop_signals: u64) -> Result<(), Error> {
        let key = container_key(id);
        // SAFETY: integers and bytes only, for which zero is a value.
        let mut entry: container::Container = unsafe { std::mem::zeroed() };
        entry.state = container::state::RUNNING;
        entry.flags = container::flag::SEEDED;
        entry.init_tgid = init_tgid;
        entry.group = group;
        entry.stop_signals = stop_signals;
        entry.id = key;
        let mut written = self.written();
        // Its processes may have moved into a cgroup inside the container's own.
        let is_known = written.containers.get(&cgroup, 0).is_ok()
            || written.aliases.get(&cgroup, 0).is_ok()
            || written.ids.get(&key, 0).is_ok();
        if is_known {
            return Ok(());
        }
        let failed = |map| move |source| Error::Map { map, source };
        written.ids.insert(key, cgroup, 0).map_err(failed("IDS"))?;
        written.groups.insert(cgroup, group, 0).map_err(failed("GROUPS"))?;
        // Last: from here on the programs count the container.
        written.containers.insert(cgroup, entry, 0).map_err(failed("CONTAINERS"))
    }

    /// Accounts a container's DNS queries, durations and outcomes to `group` from now on. Does nothing for a container
    /// that is gone, because its entry would never be removed.
    ///
    /// # Errors
    ///
    /// When the kernel refuses it.
    pub fn set_group(&self, cgroup: u64, group: u32) -> Result<(), Error> {
        match self.written().groups.insert(cgroup, group, BPF_EXIST) {
            Err(MapError::SyscallError(error)) if error.io_error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.map_err(|source| Error::Map { map: "GROUPS", source }),
        }
    }

    /// Removes a container that was added by [`Maps::seed`] and has ended unnoticed.
    pub(crate) fn forget(&self, id: &str, cgroup: u64) {
        let mut written = self.written();
        // The programs may have removed it already.
        let _ = written.containers.remove(&cgroup);
        let _ = written.groups.remove(&cgroup);
        // After a restart, the container has another cgroup.
        if written.ids.get(&container_key(id), 0).is_ok_and(|current| current == cgroup) {
            let _ = written.ids.remove(&container_key(id));
        }
    }

    /// Returns the group that a cgroup is accounted to.
    pub(crate) fn group(&self, cgroup: u64) -> Option<u32> {
        self.written().groups.get(&cgroup, 0).ok()
    }

    /// Returns the containers in the wanted groups, each with the cgroup that is accounted to the group: the
    /// container's own, or one inside that.
    pub(crate) fn in_group(&self, is_wanted: impl Fn(u32) -> bool) -> Vec<(String, u64)> {
        let written = self.written();
        let cgroups = written.groups.iter().flatten().filter(|(_, group)| is_wanted(*group)).map(|(cgroup, _)| cgroup);
        let named = cgroups.filter_map(|cgroup| {
            let owner = written.aliases.get(&cgroup, 0).unwrap_or(cgroup);
            let id = written.containers.get(&owner, 0).ok()?.id;
            Some((String::from_utf8_lossy(&id).trim_end_matches('\0').to_owned(), cgroup))
        });
        named.collect()
    }

    /// Removes operations of runtimes that began more than ten minutes before `now`: their exit must have been missed.
    /// Returns how many were removed.
    pub fn remove_stale_operations(&self, now: Duration) -> usize {
        let mut written = self.written();
        let oldest = u64::try_from(now.saturating_sub(LONGEST_OPERATION).as_nanos()).unwrap_or(u64::MAX);
        let stale: Vec<_> = written.operations.iter().flatten().filter(|(_, it)| it.began_ns < oldest).collect();
        stale.iter().filter(|(process, _)| written.operations.remove(process).is_ok()).count()
    }

    /// Returns the names of all groups, by number.
    pub(super) fn group_names(&self) -> Vec<(u32, GroupName)> {
        self.written().group_names.iter().flatten().collect()
    }

    /// Adds a group: the entries for its containers' durations and outcomes, and its name.
    pub(super) fn add_group(&self, group: u32, name: GroupName) -> Result<(), Error> {
        let mut written = self.written();
        written.records.add(group)?;
        written.group_names.insert(group, name, 0).map_err(|source| Error::Map { map: "GROUP_NAMES", source })
    }

    /// Returns the groups that containers are accounted to, including registered containers that do not exist yet.
    #[must_use]
    pub fn used_groups(&self) -> BTreeSet<u32> {
        let written = self.written();
        let registered = written.registry.iter().flatten().map(|(_, registration)| registration.group);
        registered.chain(written.groups.iter().flatten().map(|(_, group)| group)).collect()
    }

    /// Whether one of the maps with entries per group is more than three quarters full.
    #[must_use]
    pub fn is_filling_up(&self) -> bool {
        let written = self.written();
        let full = MAX_HISTOGRAMS * 3 / 4;
        written.dns_durations.keys().count() > full
            || written.dns_timeouts.keys().count() > full
            || written.group_names.keys().count() > full
    }

    /// Removes groups with their counts. Their unanswered queries are added to the overflow group, so that all sent
    /// queries stay accounted for.
    ///
    /// # Errors
    ///
    /// When a map cannot be written. The next call continues where this one stopped.
    pub fn forget_groups(&self, groups: &BTreeSet<u32>) -> Result<(), Error> {
        let failed = |map| move |source| Error::Map { map, source };
        let mut written = self.written();
        let durations: Vec<_> =
            written.dns_durations.keys().flatten().filter(|key| groups.contains(&key.group)).collect();
        for key in durations {
            // The entry may be gone already, here and below.
            let _ = written.dns_durations.remove(&key);
        }
        let timeouts: Vec<_> =
            written.dns_timeouts.iter().flatten().filter(|(key, _)| groups.contains(&key.group)).collect();
        for (key, count) in timeouts {
            let overflow = dns::HistogramKey { group: group::OVERFLOW, ..key };
            let all = written.dns_timeouts.get(&overflow, 0).unwrap_or(0) + count;
            written.dns_timeouts.insert(overflow, all, 0).map_err(failed("DNS_TIMEOUTS"))?;
            let _ = written.dns_timeouts.remove(&key);
        }
        for number in groups {
            written.records.remove(*number);
            let _ = written.group_names.remove(number);
        }
        Ok(())
    }
}

/// Longest time that a runtime may take to create a container.
const LONGEST_OPERATION: Duration = Duration::from_secs(600);
/// Size of the maps of histograms, timeouts and group names.
const MAX_HISTOGRAMS: usize = 4096;
/// Flag of the kernel: only an existing entry is written.
pub(super) const BPF_EXIST: u64 = 2;

/// Returns a container id as a key of the maps. Longer ids are truncated, as by the programs.
pub(super) fn container_key(id: &str) -> ContainerId {
    let mut key = [0; ID_LEN];
    let len = id.len().min(ID_LEN - 1);
    key[..len].copy_from_slice(&id.as_bytes()[..len]);
    key
}

pub(super) fn open<T>(directory: &Path, name: &'static str) -> Result<T, Error>
where
    T: TryFrom<Map, Error = MapError>,
{
    let failed = |source| Error::Map { map: name, source };
    let data = MapData::from_pin(directory.join(name)).map_err(failed)?;
    Map::from_map_data(data).map_err(failed)?.try_into().map_err(failed)
}

pub(super) fn read_meta(directory: &Path) -> Result<Meta, Error> {
    let meta: Array<MapData, Meta> = open(directory, "META")?;
    meta.get(&0, 0).map_err(|source| Error::Map { map: "META", source })
}

pub(super) fn write_meta(directory: &Path, value: Meta) -> Result<(), Error> {
    let mut meta: Array<MapData, Meta> = open(directory, "META")?;
    meta.set(0, value, 0).map_err(|source| Error::Map { map: "META", source })
}

/// The maps of containers' durations and outcomes, by group.
pub(super) struct Records {
    pub(super) durations: Hash<RecordKey, Histogram>,
    pub(super) counts: Hash<RecordKey, u64>,
}

impl Records {
    pub(super) fn open(directory: &Path) -> Result<Self, Error> {
        Ok(Self { durations: open(directory, "CONTAINER_DURATIONS")?, counts: open(directory, "CONTAINER_COUNTS")? })
    }

    /// Inserts a group's entries, without which the programs cannot record anything. Existing ones are kept.
    fn add(&mut self, group: u32) -> Result<(), Error> {
        for kind in 0..container::outcome::END as u16 {
            let key = RecordKey { group, kind, by_agent: 0 };
            if u32::from(kind) < container::DURATIONS {
                insert_new(&mut self.durations, key, Histogram::EMPTY)
            } else {
                insert_new(&mut self.counts, key, 0)
            }
            .map_err(|source| Error::Map { map: "CONTAINER_DURATIONS", source })?;
        }
        Ok(())
    }

    fn remove(&mut self, group: u32) {
        for key in (0..container::outcome::END as u16)
            .flat_map(|kind| [0, 1].map(|by_agent| RecordKey { group, kind, by_agent }))
        {
            // Each key is in one of the two maps at most.
            let _ = self.durations.remove(&key);
            let _ = self.counts.remove(&key);
        }
    }
}

/// Adds the entries for containers' durations and outcomes of all groups.
pub(super) fn add_records(directory: &Path) -> Result<(), Error> {
    let mut records = Records::open(directory)?;
    let names: Hash<u32, GroupName> = open(directory, "GROUP_NAMES")?;
    [group::UNASSIGNED, group::OVERFLOW]
        .into_iter()
        .chain(names.keys().flatten())
        .try_for_each(|group| records.add(group))
}

/// Creates the overflow group's entries in advance: there is no room for them once the maps are full.
pub(super) fn make_room_for_overflow(directory: &Path) -> Result<(), Error> {
    let mut durations: Hash<dns::HistogramKey, Histogram> = open(directory, "DNS_DURATIONS")?;
    let mut timeouts: Hash<dns::HistogramKey, u64> = open(directory, "DNS_TIMEOUTS")?;
    for qtype in 0..dns::qtype::NAMES.len() as u8 {
        for transport in 0..dns::transport::NAMES.len() as u8 {
            for rcode in 0..dns::rcode::NAMES.len() as u8 {
                let key = dns::HistogramKey { group: group::OVERFLOW, qtype, rcode, transport, _reserved: 0 };
                // Existing entries hold counts, and are kept.
                let made = if rcode == dns::rcode::TIMEOUT {
                    insert_new(&mut timeouts, key, 0)
                } else {
                    insert_new(&mut durations, key, Histogram::EMPTY)
                };
                made.map_err(|source| Error::Map { map: "DNS_DURATIONS", source })?;
            }
        }
    }
    Ok(())
}

/// Inserts a value if there is none for this key.
pub(super) fn insert_new<K: aya::Pod, V: aya::Pod>(map: &mut Hash<K, V>, key: K, value: V) -> Result<(), MapError> {
    match map.get(&key, 0) {
        Err(MapError::KeyNotFound) => map.insert(key, value, 0),
        other => other.map(drop),
    }
}
