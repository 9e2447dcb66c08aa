//! How long containers wait for a CPU, and behind which neighbours.

use std::collections::{BTreeMap, BTreeSet};

use warren_agent_ebpf::abi::{
    counter, group,
    runqueue::{Culprits, Delays, Rivals, SchedulerOffsets},
};
use warren_telemetry::{Exemplars, Exponential, Measurement, Series};

use super::{
    Error, Groups, Maps,
    btf::Btf,
    pinned::{Hash, pinned_maps},
    probe::{Constant, Hook, Probe, Program, with},
};

pub(super) const PROBE: Probe = Probe {
    programs: &[Program { name: "on_switch", hook: Hook::Tracepoint("sched_switch") }],
    is_enabled: |options| options.signals.runqueue_delay,
    pins: RunqueueMaps::pins,
    constants: |btf, _| Ok(vec![Constant::new("SCHEDULER", &offsets(btf)?)]),
    losses: &[("map_full", counter::RUNQUEUE_MAP_FULL), ("reload", counter::RUNQUEUE_RELOAD)],
    series,
    ..Probe::optional("runqueue")
};

pinned_maps! {
    struct RunqueueMaps {
        delays: Hash<u32, Delays> = "RUNQUEUE_DELAYS".copied().merged(|group| [group]).by_group(|group| *group),
        preempted: Hash<Rivals, u64> = "PREEMPTED".copied().by_group(|rivals| rivals.group),
        culprits: Hash<u32, Culprits> = "CULPRITS".copied().by_group(|group| *group),
    }
}

fn offsets(btf: &Btf) -> Result<SchedulerOffsets, Error> {
    let queue = |field| btf.offset("cfs_rq", field);
    let (queue_throttle_count, queue_throttled_time) = if queue("runtime_enabled").is_ok() {
        // From the newest kernels to the oldest.
        let time = queue("throttled_clock_self_time")
            .or_else(|_| queue("throttled_clock_pelt_time"))
            .or_else(|_| queue("throttled_clock_task_time"));
        (queue("throttle_count")?, time?)
    } else {
        (0, 0)
    };
    Ok(SchedulerOffsets {
        task_last_queued: btf.offset("task_struct", "sched_info")? + btf.offset("sched_info", "last_queued")?,
        task_queue: btf.offset("task_struct", "se")? + btf.offset("sched_entity", "cfs_rq")?,
        queue_rq: queue("rq")?,
        rq_clock: btf.offset("rq", "clock")?,
        queue_throttle_count,
        queue_throttled_time,
    })
}

fn series(maps: &Maps, groups: &Groups, series: &mut Vec<Series>) -> Result<(), Error> {
    let mut pinned = RunqueueMaps::open(maps.directory())?;
    pinned.rank_culprits(groups)?;
    let existing: BTreeSet<u32> = (0..group::FIRST_ASSIGNED).chain(groups.numbers()).collect();
    for (group, delays) in pinned.delays(groups) {
        let labels = groups.labels(group);
        series.push(Series::new("warren_container_runqueue_delay_seconds", &with(&labels, &[]), histogram(&delays)));
        let Culprits { listed, other_ns } = pinned.culprits.get(&group, 0).unwrap_or_default();
        let listed = listed.iter().filter(|it| it.ns > 0 && existing.contains(&it.group)).map(|it| (it.group, it.ns));
        // A service may have the name of a reserved group.
        let mut by_name = BTreeMap::<String, u64>::new();
        for (by, ns) in listed.chain([(group::OVERFLOW, other_ns)]) {
            let name = groups.name(by).trim_matches('/');
            let name = if by < group::FIRST_ASSIGNED { name.to_owned() } else { groups.relative_name(group, name) };
            *by_name.entry(name).or_default() += ns;
        }
        series.extend(by_name.into_iter().map(|(by, ns)| {
            let seconds = Measurement::Counter(ns as f64 / 1e9);
            Series::new("warren_container_preempted_seconds_total", &with(&labels, &[("by", &by)]), seconds)
        }));
    }
    Ok(())
}

impl RunqueueMaps {
    /// Moves what the program has counted by pairs of groups, which may be very many, to each group's [`Culprits`].
    fn rank_culprits(&mut self, groups: &Groups) -> Result<(), Error> {
        let pairs: Vec<Rivals> = self.preempted.keys().flatten().collect();
        for rivals in pairs {
            let (Some(group), Some(by)) = (groups.resolve(rivals.group), groups.resolve(rivals.by)) else { continue };
            let Ok(ns @ 1..) = self.preempted.get(&rivals, 0) else { continue };
            self.preempted.remove(&rivals).map_err(Error::map("PREEMPTED"))?;
            let mut culprits = self.culprits.get(&group, 0).unwrap_or_default();
            if by == group::OVERFLOW {
                culprits.other_ns += ns;
            } else {
                culprits.add(by, ns);
            }
            self.culprits.insert(group, culprits, 0).map_err(Error::map("CULPRITS"))?;
        }
        Ok(())
    }

    fn delays(&self, groups: &Groups) -> BTreeMap<u32, Delays> {
        let mut sums: BTreeMap<_, _> = groups.numbers().map(|group| (group, Delays::EMPTY)).collect();
        for (group, delays) in self.delays.iter().flatten() {
            let Some(group) = groups.resolve(group) else { continue };
            let sum = sums.entry(group).or_insert(Delays::EMPTY);
            sum.sum_ns += delays.sum_ns;
            sum.slots.iter_mut().zip(delays.slots).for_each(|(sum, count)| *sum += count);
        }
        sums
    }
}

fn histogram(delays: &Delays) -> Measurement {
    let end = delays.slots.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
    Measurement::from(Exponential {
        scale: Delays::SCALE,
        offset: Delays::FIRST_INDEX,
        buckets: delays.slots[..end].to_vec(),
        sum: delays.sum_ns as f64 / 1e9,
        exemplars: Exemplars::default(),
    })
}
