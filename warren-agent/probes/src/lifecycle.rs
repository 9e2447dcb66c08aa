//! The probe that follows containers: their durations and outcomes, as metrics.

use std::{collections::BTreeMap, path::Path};

use warren_agent_ebpf::abi::{
    RUNTIMES,
    container::{self, RecordKey, duration, outcome},
    counter, group,
};
use warren_histogram::Histogram;
use warren_telemetry::{Exponential, Measurement, Series, exponential};

use super::{
    Error, GroupLabels, Groups, Maps,
    groups::Timed,
    maps::{Control, Written},
    pinned::insert_new,
    probe::{Hook, Part, Probe, Program, with},
    usage::{self, UsageMaps},
};

/// The name of the part that reports changes of containers' listeners.
pub const LISTENERS_PART: &str = "listeners";

pub(super) const PROBE: Probe = Probe {
    programs: &[
        Program { name: "on_exec", hook: Hook::Tracepoint("sched_process_exec") },
        Program { name: "on_exit", hook: Hook::Tracepoint("sched_process_exit") },
        Program { name: "on_signal", hook: Hook::Tracepoint("signal_generate") },
        Program { name: "on_cgroup_mkdir", hook: Hook::Tracepoint("cgroup_mkdir") },
        Program { name: "on_cgroup_attach", hook: Hook::Tracepoint("cgroup_attach_task") },
        Program { name: "on_cgroup_populated", hook: Hook::Tracepoint("cgroup_notify_populated") },
        Program { name: "on_cgroup_rmdir", hook: Hook::Tracepoint("cgroup_rmdir") },
    ],
    parts: &[
        Part {
            name: usage::OOM_PART,
            loss: "kills for lack of memory are not told from other kills",
            programs: &[Program { name: "on_oom", hook: Hook::Tracepoint("mark_victim") }],
            substitutes: &[],
        },
        Part {
            name: LISTENERS_PART,
            loss: "the time until a container listens is not measured",
            programs: &[Program { name: "on_socket_state", hook: Hook::Tracepoint("inet_sock_set_state") }],
            substitutes: &[],
        },
    ],
    pins: UsageMaps::pins,
    prepare: name_runtimes,
    add_group,
    losses: &[
        ("ring_full", counter::LIFECYCLE_RING_FULL),
        ("map_full", counter::LIFECYCLE_MAP_FULL),
        ("reload", counter::LIFECYCLE_RELOAD),
        ("abandoned", counter::LIFECYCLE_ABANDONED),
    ],
    series: |maps, groups, all| series(maps, groups, all).and_then(|()| usage::series(maps, groups, all)),
    ..Probe::required("lifecycle")
};

/// Metrics of containers' durations.
const DURATIONS: [(u32, &str); 4] = [
    (duration::CREATE, "warren_container_create_duration_seconds"),
    (duration::START, "warren_container_start_duration_seconds"),
    (duration::STOP, "warren_container_stop_duration_seconds"),
    (duration::READY, "warren_container_ready_duration_seconds"),
];
/// Metrics of containers' outcomes, with the value of their `reason` label.
const OUTCOMES: [(u32, &str, Option<&str>); 8] = [
    (outcome::COMPLETED, "warren_container_exits_total", Some("completed")),
    (outcome::ERROR, "warren_container_exits_total", Some("error")),
    (outcome::OOM, "warren_container_exits_total", Some("oom")),
    (outcome::KILLED, "warren_container_exits_total", Some("killed")),
    (outcome::CREATE_FAILED, "warren_container_start_failures_total", Some("create")),
    (outcome::START_FAILED, "warren_container_start_failures_total", Some("start")),
    (outcome::SIGNAL_IGNORED, "warren_container_sigterm_ignored_total", None),
    (outcome::ESCALATED, "warren_container_stop_escalations_total", None),
];

fn name_runtimes(directory: &Path) -> Result<(), Error> {
    let mut runtimes = Control::open(directory)?.runtimes;
    for (index, name) in (0..).zip(RUNTIMES) {
        let mut bytes = [0; 8];
        bytes[..name.len()].copy_from_slice(name.as_bytes());
        runtimes.set(index, u64::from_ne_bytes(bytes), 0).map_err(Error::map("RUNTIMES"))?;
    }
    Ok(())
}

/// Inserts a group's entries, without which the programs cannot record anything.
fn add_group(directory: &Path, group: u32) -> Result<(), Error> {
    let Written { mut durations, mut counts, .. } = Written::open(directory)?;
    for kind in 0..container::outcome::END as u16 {
        let key = RecordKey { group, kind, by_agent: 0 };
        if u32::from(kind) < container::DURATIONS {
            insert_new(&mut durations, key, Histogram::EMPTY).map_err(Error::map("CONTAINER_DURATIONS"))?;
        } else {
            insert_new(&mut counts, key, 0).map_err(Error::map("CONTAINER_COUNTS"))?;
        }
    }
    Ok(())
}

fn series(maps: &Maps, groups: &Groups, series: &mut Vec<Series>) -> Result<(), Error> {
    series.push(Series::new("warren_workload_overflows_total", &[], Measurement::Counter(groups.overflows() as f64)));
    add_durations(maps, groups, series);
    let mut counts = BTreeMap::<(u32, GroupLabels), u64>::new();
    for (key, count) in maps.container_counts() {
        // Counters begin with 0, so that the first event is an increase.
        if count > 0 || key.group >= group::FIRST_ASSIGNED {
            *counts.entry((u32::from(key.kind), groups.labels(key.group))).or_default() += count;
        }
    }
    if !maps.is_up(usage::OOM_PART) {
        // A zero would claim that there were none.
        counts.retain(|(which, _), _| *which != outcome::OOM);
    }
    for ((which, labels), count) in counts {
        let Some((_, metric, reason)) = OUTCOMES.iter().find(|(outcome, ..)| *outcome == which) else { continue };
        let reason = reason.map(|reason| ("reason", reason));
        series.push(Series::new(metric, &with(&labels, reason.as_slice()), Measurement::Counter(count as f64)));
    }
    Ok(())
}

/// Reads one series at a time: a histogram takes 2 KiB until its empty buckets are dropped, and each group has four.
fn add_durations(maps: &Maps, groups: &Groups, series: &mut Vec<Series>) {
    let written = maps.written();
    let mut keys = BTreeMap::<(u32, GroupLabels), Vec<RecordKey>>::new();
    for key in written.durations.keys().flatten() {
        keys.entry((key.kind.into(), groups.labels(key.group))).or_default().push(key);
    }

    for ((which, labels), keys) in keys {
        let Some((_, metric)) = DURATIONS.iter().find(|(duration, _)| *duration == which) else { continue };
        let mut sum = Histogram::EMPTY;
        keys.iter().flat_map(|key| written.durations.get(key, 0)).for_each(|histogram| sum.merge(&histogram));
        // Only containers with declared ports become ready.
        if sum.count() > 0 || (which != duration::READY && keys.iter().any(|key| key.group >= group::FIRST_ASSIGNED)) {
            let exemplars = keys.iter().flat_map(|key| groups.exemplars(key.group, Timed::Container(which))).collect();
            let histogram = Exponential { exemplars, ..exponential(&sum) };
            series.push(Series::new(metric, &with(&labels, &[("source", "kernel")]), histogram.into()));
        }
    }
}
