//! Access to the probes' maps.

mod carry;

use std::{
    collections::BTreeSet,
    fmt,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use aya::maps::{Array, MapData, MapError, PerCpuArray, RingBuf};
use parking_lot::{Mutex, MutexGuard};
use warren_agent_ebpf::abi::{
    ContainerId, GroupName, ID_LEN, Meta, Registration, SweepIntent,
    container::{self, RecordKey, Unnamed, UnnamedKey},
    counter, dns, group,
    provisional::Provisional,
};
use warren_histogram::Histogram;

pub(super) use super::pinned::insert_new;
use super::{
    Error, Options,
    pinned::{Hash, Pin, open, or_absent, pinned_maps},
};

/// Handles of the pinned maps.
pub struct Maps {
    directory: PathBuf,
    options: Options,
    epoch: u64,
    /// Why optional probes could not be loaded by this process.
    failures: Vec<String>,
    counters: PerCpuArray<MapData, u64>,
    /// The highest number of evicted queries so far; see [`Maps::evicted`].
    evicted: AtomicU64,
    pub(super) tcp_exported: Mutex<super::tcp::Exported>,
    pub(super) cgroup_records: Mutex<super::attempts::CgroupRecords>,
    // Written by the agent. `aya` requires mutable access, and there is only one writer at a time anyway.
    written: Mutex<Written>,
    // Released when the agent exits, even if it crashes.
    _lock: OwnedFd,
}

pinned_maps! {
    /// The maps of containers, groups and DNS queries.
    pub(super) struct Written {
        registry: Hash<ContainerId, Registration> = "REGISTRY",
        operations: Hash<u32, container::Operation> = "OPERATIONS",
        containers: Hash<u64, container::Container> = "CONTAINERS".copied_with(carry::copy_started),
        ids: Hash<ContainerId, u64> = "IDS",
        aliases: Hash<u64, u64> = "ALIASES",
        _listeners: Hash<u64, container::Listener> = "LISTENERS",
        groups: Hash<u64, u32> = "GROUPS".copied(),
        durations: Hash<RecordKey, Histogram> = "CONTAINER_DURATIONS".copied().by_group(|key| key.group),
        counts: Hash<RecordKey, u64> = "CONTAINER_COUNTS".copied().by_group(|key| key.group),
        unnamed: Hash<UnnamedKey, Unnamed> = "UNNAMED".copied(),
        dns_pending: Hash<dns::PendingKey, dns::Pending> = "DNS_PENDING".copied_with(carry::copy_pending),
        dns_durations: Hash<dns::HistogramKey, Histogram> = "DNS_DURATIONS".copied().merged(|key| [&mut key.group]).by_group(|key| key.group),
        dns_timeouts: Hash<dns::HistogramKey, u64> = "DNS_TIMEOUTS".copied().merged(|key| [&mut key.group]).forget_with(move_to_overflow),
        sweep_intent: Array<MapData, SweepIntent> = "SWEEP_INTENT".copied(),
        merge_intent: Array<MapData, u64> = "MERGE_INTENT".copied(),
        provisional: Hash<u32, Provisional> = "PROVISIONAL".copied().by_group(|group| *group),
        /// Last, so that a group keeps its name until all its entries are removed.
        group_names: Hash<u32, GroupName> = "GROUP_NAMES".copied().by_group(|group| *group),
    }
}

pinned_maps! {
    /// The maps that only the loader writes.
    pub(super) struct Control {
        meta: Array<MapData, Meta> = "META",
        on_duty: Array<MapData, u64> = "ON_DUTY",
        runtimes: Array<MapData, u64> = "RUNTIMES",
        /// Copied by [`super::migrate`], because the indices depend on the format.
        counters: PerCpuArray<MapData, u64> = "COUNTERS",
    }
}

pinned_maps! {
    struct Rings {
        lifecycle: RingBuf<MapData> = "LIFECYCLE_RING",
        dns: RingBuf<MapData> = "DNS_RING",
    }
}

/// Returns the maps that are declared here.
pub(super) fn pins() -> impl Iterator<Item = Pin> {
    [Control::pins(), Rings::pins(), Written::pins()].into_iter().flatten()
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
    /// Queries that were replaced by another one with the same socket and id, found no room in the map, or were
    /// dropped by an upgrade.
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
    pub(super) fn from_pins(
        directory: &Path,
        options: &Options,
        failures: Vec<String>,
        lock: OwnedFd,
    ) -> Result<Self, Error> {
        Ok(Self {
            epoch: read_meta(directory)?.epoch,
            failures,
            counters: Control::open(directory)?.counters,
            evicted: AtomicU64::new(0),
            tcp_exported: Mutex::default(),
            cgroup_records: Mutex::default(),
            written: Mutex::new(Written::open(directory)?),
            directory: directory.to_owned(),
            options: options.clone(),
            _lock: lock,
        })
    }

    /// Returns the settings of the probes.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Returns a message for each optional probe, and each part of a probe, that [`Maps::open`] could not load.
    #[must_use]
    pub fn failures(&self) -> &[String] {
        &self.failures
    }

    pub(super) fn written(&self) -> MutexGuard<'_, Written> {
        self.written.lock()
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
        Rings::open(&self.directory).map(|rings| (rings.lifecycle, rings.dns))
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

    /// Returns the counts of containers' outcomes. There may be two for a group and outcome: one written by the
    /// programs, one by the agent.
    #[must_use]
    pub fn container_counts(&self) -> Vec<(RecordKey, u64)> {
        self.written().counts.iter().flatten().collect()
    }

    /// Returns all DNS histograms.
    #[must_use]
    pub fn dns_durations(&self) -> Vec<(dns::HistogramKey, Histogram)> {
        self.written().dns_durations.iter().flatten().collect()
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
            superseded: self.counter(counter::DNS_SUPERSEDED)?
                + self.counter(counter::DNS_PENDING_FULL)?
                + self.counter(counter::DNS_ABANDONED)?,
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
        let awaits_name = group == group::UNASSIGNED && !self.options.registered_only;
        let group = if awaits_name { written.add_provisional(cgroup, key) } else { group };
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
        or_absent(self.written().groups.insert(cgroup, group, BPF_EXIST)).map_err(Error::map("GROUPS"))
    }

    /// Removes a container that was added by [`Maps::seed`] and has ended unnoticed.
    pub fn forget(&self, id: &str, cgroup: u64) {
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
    pub fn group(&self, cgroup: u64) -> Option<u32> {
        self.written().groups.get(&cgroup, 0).ok()
    }

    /// Returns the containers in the wanted groups, each with the cgroup that is accounted to the group: the
    /// container's own, or one inside that.
    pub fn in_group(&self, is_wanted: impl Fn(u32) -> bool) -> Vec<(String, u64)> {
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
}

/// Adds the unanswered queries of these groups to the overflow group.
fn move_to_overflow(timeouts: &mut Hash<dns::HistogramKey, u64>, groups: &BTreeSet<u32>) -> Result<(), MapError> {
    let moved: Vec<_> = timeouts.iter().flatten().filter(|(key, _)| groups.contains(&key.group)).collect();
    for (key, count) in moved {
        let overflow = dns::HistogramKey { group: group::OVERFLOW, ..key };
        let all = timeouts.get(&overflow, 0).unwrap_or(0) + count;
        timeouts.insert(overflow, all, 0)?;
        timeouts.remove(&key)?;
    }
    Ok(())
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

/// Reads the metadata of any layout.
pub(super) fn read_meta(directory: &Path) -> Result<Meta, Error> {
    let meta: Array<MapData, Meta> = open(directory, "META")?;
    meta.get(&0, 0).map_err(|source| Error::Map { map: "META", source })
}

impl Control {
    pub(super) fn set_meta(&mut self, meta: Meta) -> Result<(), Error> {
        self.meta.set(0, meta, 0).map_err(Error::map("META"))
    }

    /// Adds to a counter that no program writes.
    pub(super) fn count(&mut self, index: u32, events: usize) -> Result<(), Error> {
        let added = self.counters.get(&index, 0).and_then(|by_cpu| {
            let mut by_cpu = by_cpu.to_vec();
            by_cpu[0] += events as u64;
            self.counters.set(index, by_cpu.try_into().map_err(MapError::IoError)?, 0)
        });
        added.map_err(Error::map("COUNTERS"))
    }

    /// Lets the tracepoint programs of this build count, and no others.
    pub(super) fn put_on_duty(&mut self, build: u64) -> Result<(), Error> {
        self.on_duty.set(0, build, 0).map_err(Error::map("ON_DUTY"))
    }
}

/// Creates the overflow group's entries in advance: there is no room for them once the maps are full.
pub(super) fn make_room_for_overflow(directory: &Path) -> Result<(), Error> {
    let Written { dns_durations: mut durations, dns_timeouts: mut timeouts, .. } = Written::open(directory)?;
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
