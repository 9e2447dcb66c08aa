//! What the containers of each group use and lack: CPU time, memory, throttling, pressure and OOM kills.
//!
//! The counters in a cgroup's files vanish with it. So what they have grown by is added to the totals of the container's
//! group, at each scrape and when the container ends. Totals and last readings are pinned, and outlive the agent.
//! Readers exclude each other by the lock of [`Groups`].

use std::{
    array,
    collections::{BTreeMap, HashMap, VecDeque},
    fs,
    os::unix::fs::{DirEntryExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use warren_agent_ebpf::abi::{
    Usage,
    container::{Container, flag, state},
    group,
};
use warren_agent_host::cgroup::{Hierarchies, Waits, everywhere};
use warren_telemetry::{Measurement, Series};

use super::{
    Error, Groups, LifecycleEvent, LifecycleEventKind, Maps, describe,
    pinned::{Hash, pinned_maps},
    probe::with,
};

/// The controllers whose files are read.
const CONTROLLERS: &str = "cpu,cpuacct,memory";

/// The name of the part of the probe `lifecycle` that sees the OOM killer.
pub(super) const OOM_PART: &str = "oom";

pinned_maps! {
    pub(super) struct UsageMaps {
        oom_kills: Hash<u32, u64> = "OOM_KILLS".copied().merged(|group| [group]).by_group(|group| *group),
        totals: Hash<u32, Usage> = "USAGE".copied().merged(|group| [group]).by_group(|group| *group),
        last: Hash<u64, Usage> = "USAGE_READ".copied(),
    }
}

/// The content of a container's cgroup files.
struct CgroupReading {
    cgroup: u64,
    group: u32,
    /// Whether the container ran before the probes were loaded, when nothing was counted.
    is_seeded: bool,
    usage: Usage,
    /// Working set and limit in bytes, while the container runs; a limit of 0 means none.
    memory: Option<(u64, u64)>,
}

/// Adds the series of all groups to a scrape.
pub(super) fn series(maps: &Maps, groups: &Groups, series: &mut Vec<Series>) -> Result<(), Error> {
    let mut pinned = UsageMaps::open(maps.directory())?;
    let containers = maps.written().containers.iter().flatten().collect();
    let readings = read(maps, containers);
    pinned.forget_removed(maps);
    readings.iter().try_for_each(|reading| pinned.add(reading))?;

    // Under a manager, CPU time and memory are exported by slot, and the host's processes are not counted.
    let is_observing = !maps.options().registered_only;
    let has_pressure = fs::read("/proc/pressure/cpu").is_ok();
    let mut push = |metric, group, label: Option<(&str, &str)>, value| {
        series.push(Series::new(metric, &with(&groups.labels(group), label.as_slice()), value));
    };
    let count = |count: u64| Measurement::Counter(count as f64);
    let seconds = |nanos: u64| Measurement::Counter(nanos as f64 / 1e9);

    let kills = pinned.oom_kills.iter().flatten().chain([(group::HOST, 0)]);
    let kills = kills.filter(|(group, _)| is_observing || *group != group::HOST).map(|(group, kills)| (group, [kills]));
    // Otherwise a zero would claim that there were none.
    if maps.is_up(OOM_PART) {
        for (group, [kills]) in sums(groups, kills) {
            push("warren_container_oom_kills_total", group, None, count(kills));
        }
    }
    for (group, usage) in sums(groups, pinned.totals.iter().flatten()) {
        let [used, throttled, periods, throttled_periods, pressure @ ..] = usage;
        push("warren_container_cpu_throttled_seconds_total", group, None, seconds(throttled));
        push("warren_container_cpu_periods_total", group, None, count(periods));
        push("warren_container_cpu_throttled_periods_total", group, None, count(throttled_periods));
        if has_pressure {
            for (resource, nanos) in ["cpu", "memory", "io"].into_iter().zip(pressure) {
                push("warren_container_pressure_seconds_total", group, Some(("resource", resource)), seconds(nanos));
            }
        }
        if is_observing {
            push("warren_container_cpu_seconds_total", group, None, seconds(used));
        }
    }
    if is_observing {
        let running = readings.iter().filter_map(|reading| groups.resolve(reading.group).zip(reading.memory));
        let mut counts = BTreeMap::<_, u32>::new();
        for (group, _) in running.clone() {
            *counts.entry(group).or_default() += 1;
        }
        for (group, count) in counts {
            push("warren_workload_containers", group, None, Measurement::Gauge(count.into()));
        }
        for (group, (used, limit)) in memory(running) {
            for (kind, bytes) in [("working_set", used)].into_iter().chain(limit.map(|limit| ("limit", limit))) {
                push("warren_container_memory_bytes", group, Some(("kind", kind)), Measurement::Gauge(bytes as f64));
            }
        }
    }
    Ok(())
}

/// Takes the last reading of a container that has stopped, before its runtime removes the cgroup. Ignores other events.
pub fn settle_usage(event: &LifecycleEvent, maps: &Maps, groups: &Mutex<Groups>) {
    if event.kind != LifecycleEventKind::Stopped {
        return;
    }
    let _exclusive = groups.lock();
    if let Some(reading) = read(maps, HashMap::from([(event.cgroup, event.container)])).first()
        && let Err(error) = UsageMaps::open(maps.directory()).and_then(|mut pinned| pinned.add(reading))
    {
        tracing::warn!(container = event.id, error = describe(&error), "a container's last usage is not counted");
    }
}

impl UsageMaps {
    /// Adds to a group's totals what a container's counters have grown by.
    fn add(&mut self, reading: &CgroupReading) -> Result<(), Error> {
        let known = self.last.get(&reading.cgroup, 0).ok();
        let last = known.unwrap_or(if reading.is_seeded { reading.usage } else { Usage::default() });
        // A file that has just vanished reads as 0.
        let current: Usage = array::from_fn(|i| reading.usage[i].max(last[i]));
        // In this order, a crash counts nothing twice.
        if known != Some(current) {
            self.last.insert(reading.cgroup, current, 0).map_err(Error::map("USAGE_READ"))?;
        }
        if current != last {
            let before = self.totals.get(&reading.group, 0).unwrap_or_default();
            let total: Usage = array::from_fn(|i| before[i] + current[i] - last[i]);
            self.totals.insert(reading.group, total, 0).map_err(Error::map("USAGE"))?;
        }
        Ok(())
    }

    fn forget_removed(&mut self, maps: &Maps) {
        let removed: Vec<u64> = self.last.keys().flatten().filter(|cgroup| maps.group(*cgroup).is_none()).collect();
        for cgroup in removed {
            let _ = self.last.remove(&cgroup);
        }
    }
}

/// Reads the files of containers, which are given by cgroup. Leaves out those that are gone.
fn read(maps: &Maps, containers: HashMap<u64, Container>) -> Vec<CgroupReading> {
    let options = maps.options();
    let Some(mount) = options.host.cgroup2() else { return Vec::new() };
    let hierarchies = Hierarchies::beside(&mount, CONTROLLERS);
    // A runtime may create the parents of a container's cgroup, each of which stands for the container for a moment.
    let created = containers.into_iter().filter(|(_, container)| container.state != state::CREATING);
    let wanted = created.filter_map(|(cgroup, container)| {
        Some((cgroup, (cgroup, maps.group(cgroup)?, container.flags, container.state)))
    });
    let found = locate(&mount, parent(maps), wanted.collect());
    let readings = found.into_iter().map(|(path, (cgroup, group, flags, state))| {
        let cgroups = everywhere(&path, CONTROLLERS);
        let (used, memory) = if options.registered_only { (0, None) } else { hierarchies.cpu_and_memory(&cgroups) };
        let Waits { throttled_nanos, periods, throttled_periods, pressure_nanos: some } = hierarchies.waits(&cgroups);
        CgroupReading {
            cgroup,
            group,
            is_seeded: flags & flag::SEEDED != 0,
            usage: [used, throttled_nanos, periods, throttled_periods, some[0], some[1], some[2]],
            memory: memory.filter(|_| state != state::EXITED),
        }
    });
    readings.collect()
}

/// Returns the cgroup below which all measured containers are.
pub(super) fn parent(maps: &Maps) -> &Path {
    if maps.options().registered_only { &maps.options().dns_cgroup } else { Path::new("/") }
}

/// Searches the cgroups below `parent` for those with the wanted ids, and returns their paths in the hierarchy. Their
/// processes would not tell: these may have ended, or be in a namespace that the agent cannot see.
pub(super) fn locate<T>(mount: &Path, parent: &Path, mut wanted: HashMap<u64, T>) -> Vec<(PathBuf, T)> {
    let mut found = Vec::new();
    let mut todo = VecDeque::from([parent.strip_prefix("/").unwrap_or(parent).to_owned()]);
    while !wanted.is_empty()
        && let Some(below) = todo.pop_front()
    {
        let directory = mount.join(&below);
        // Most cgroups have no children, but dozens of files.
        if fs::metadata(&directory).is_ok_and(|metadata| metadata.nlink() == 2) {
            continue;
        }
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
            let child = below.join(entry.file_name());
            found.extend(wanted.remove(&entry.ino()).map(|value| (Path::new("/").join(&child), value)));
            todo.push_back(child);
        }
    }
    found
}

/// Sums counters by group. Those of every service or workload begin at 0.
fn sums<const N: usize>(groups: &Groups, rows: impl Iterator<Item = (u32, [u64; N])>) -> BTreeMap<u32, [u64; N]> {
    let mut sums: BTreeMap<_, _> = groups.numbers().map(|group| (group, [0; N])).collect();
    for (group, row) in rows {
        let Some(group) = groups.resolve(group) else { continue };
        sums.entry(group).or_insert([0; N]).iter_mut().zip(row).for_each(|(sum, value)| *sum += value);
    }
    sums
}

/// Sums working sets and limits by group. A group has a limit only if each of its containers has one.
fn memory(containers: impl Iterator<Item = (u32, (u64, u64))>) -> BTreeMap<u32, (u64, Option<u64>)> {
    let mut sums = BTreeMap::new();
    for (group, (used, limit)) in containers {
        let (all_used, all_limits) = sums.entry(group).or_insert((0, Some(0_u64)));
        *all_used += used;
        *all_limits = all_limits.filter(|_| limit > 0).map(|sum| sum.saturating_add(limit));
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroups_are_found_by_id_at_any_depth() {
        let mount = tempfile::tempdir().expect("a directory");
        let id = |path| {
            fs::create_dir_all(mount.path().join(path)).expect("writable");
            fs::metadata(mount.path().join(path)).expect("it exists").ino()
        };
        let wanted = HashMap::from([(id("docker/a"), 1), (id("docker/a/pods/b"), 2), (id("outside/c"), 3), (0, 4)]);
        let found = locate(mount.path(), Path::new("/docker"), wanted);
        assert_eq!(found, [(PathBuf::from("/docker/a"), 1), (PathBuf::from("/docker/a/pods/b"), 2)]);
    }

    #[test]
    fn a_group_with_an_unlimited_container_has_no_memory_limit() {
        let containers = [(3, (1, 10)), (3, (2, 20)), (4, (1, 0)), (4, (2, 20))];
        assert_eq!(memory(containers.into_iter()), BTreeMap::from([(3, (3, Some(30))), (4, (3, None))]));
    }
}
