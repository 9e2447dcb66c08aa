//! Resource usage of containers, as metrics of the agent.

use std::{
    collections::HashMap,
    fs,
    sync::Once,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use warren_telemetry::{Measurement, Series, Source};

use crate::{
    cgroup::Hierarchies,
    tasks::{Board, RunningContainer},
};

/// How long a slot's CPU time is kept after its last container, so that a restart does not reset the counter.
const KEPT: Duration = Duration::from_secs(300);

/// Number of CPU times kept per slot. Beyond that, those of containers that no longer exist are removed.
const REMEMBERED: usize = 16;

/// Name of a service in metrics, and a slot of it.
type Slot = (String, u32);

/// Exports the resource usage of each slot's containers on this node. A slot's CPU counter continues from one container
/// to the next.
#[derive(Debug)]
pub(crate) struct Used {
    board: Board,
    slots: Mutex<HashMap<Slot, SlotCpuTime>>,
    begun: Once,
}

/// CPU time of a slot.
#[derive(Debug)]
struct SlotCpuTime {
    nanos: u64,
    /// CPU time of each container when it was last read, in nanoseconds.
    running: HashMap<String, u64>,
    seen: Instant,
}

/// Current resource usage of a container.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    cpu_nanos: u64,
    /// Usage and limit in bytes, if the kernel accounts for memory; a limit of 0 means none.
    memory: Option<(u64, u64)>,
}

impl Used {
    /// Counts from the first reading on, when the board has the containers from before the agent's restart: what they
    /// have used until then has been counted already.
    pub(crate) fn new(board: Board) -> Self {
        Self { board, slots: Mutex::default(), begun: Once::new() }
    }

    fn begin(&self, found: Vec<(RunningContainer, Usage)>, now: Instant) {
        let mut slots = self.slots.lock();
        for (container, usage) in found {
            let slot = (container.metric_name, container.slot);
            let spent =
                slots.entry(slot).or_insert_with(|| SlotCpuTime { nanos: 0, running: HashMap::new(), seen: now });
            spent.running.insert(container.id, usage.cpu_nanos);
        }
    }

    fn sample(&self) -> Vec<(RunningContainer, Usage)> {
        let hierarchies = Hierarchies::of_this_process();
        let running = self.board.running().into_iter().filter(|container| !container.service.is_empty());
        let found = running.filter_map(|container| {
            let cgroups = fs::read_to_string(format!("/proc/{}/cgroup", container.pid)).ok()?;
            // The PID belongs to another process by now.
            let used = cgroups.contains(&container.id).then(|| hierarchies.cpu_and_memory(&cgroups))?;
            Some((container, Usage { cpu_nanos: used.0, memory: used.1 }))
        });
        found.collect()
    }

    fn series(&self, found: Vec<(RunningContainer, Usage)>, now: Instant) -> Vec<Series> {
        let mut slots = self.slots.lock();
        let mut memory = HashMap::<Slot, Option<(u64, u64)>>::new();
        for (container, usage) in found {
            let slot = (container.metric_name, container.slot);
            let spent = slots.entry(slot.clone()).or_insert_with(|| SlotCpuTime {
                nanos: 0,
                running: HashMap::new(),
                seen: now,
            });
            let before = spent.running.entry(container.id).or_insert(0);
            spent.nanos += usage.cpu_nanos.saturating_sub(*before);
            *before = usage.cpu_nanos.max(*before);
            spent.seen = now;
            let sum = memory.entry(slot).or_default();
            if let Some((used, limit)) = usage.memory {
                let (all_used, all_limits) = sum.unwrap_or_default();
                *sum = Some((all_used + used, all_limits + limit));
            }
        }
        slots.retain(|_, spent| now - spent.seen < KEPT);
        for spent in slots.values_mut().filter(|spent| spent.running.len() > REMEMBERED) {
            spent.running.retain(|id, _| self.board.get(id).is_some());
        }
        let mut series = Vec::new();
        for ((service, slot), memory) in memory {
            let number = slot.to_string();
            let labels = [("service", service.as_str()), ("slot", number.as_str())];
            let nanos = slots.get(&(service.clone(), slot)).map_or(0, |spent| spent.nanos);
            let seconds = Measurement::Counter(nanos as f64 / 1e9);
            series.push(Series::new("warren_container_cpu_seconds_total", &labels, seconds));
            let bytes =
                memory.map(|(used, limit)| [("working_set", Some(used)), ("limit", Some(limit).filter(|it| *it > 0))]);
            for (kind, bytes) in bytes.into_iter().flatten() {
                let Some(bytes) = bytes else { continue };
                let labels = [labels[0], labels[1], ("kind", kind)];
                series.push(Series::new("warren_container_memory_bytes", &labels, Measurement::Gauge(bytes as f64)));
            }
        }
        series
    }
}

impl Source for Used {
    fn collect(&self) -> Vec<Series> {
        self.begun.call_once(|| self.begin(self.sample(), Instant::now()));
        self.series(self.sample(), Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_web(id: &str, slot: u32) -> RunningContainer {
        RunningContainer { id: id.to_owned(), pid: 1, service: "web".to_owned(), metric_name: "web".to_owned(), slot }
    }

    fn sample(used: &Used, found: &[(&str, u32, u64, u64)], now: Instant) -> Vec<(String, f64)> {
        let found = found.iter().map(|&(id, slot, cpu, memory)| {
            let container = of_web(id, slot);
            (container, Usage { cpu_nanos: cpu * 1_000_000_000, memory: Some((memory, 0)) })
        });
        let series = used.series(found.collect(), now);
        let mut shown: Vec<_> = series
            .into_iter()
            .map(|series| {
                let values: Vec<_> = series.labels.iter().map(|(_, value)| value).collect();
                let value = match series.value {
                    Measurement::Counter(value) | Measurement::Gauge(value) => value,
                    Measurement::Histogram(_) => panic!("no histogram"),
                };
                (values.join(" "), value)
            })
            .collect();
        shown.sort_by(|a, b| a.partial_cmp(b).expect("numbers"));
        shown
    }

    #[test]
    fn a_slots_cpu_time_continues_across_containers() {
        let used = Used::new(Board::default());
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let cpu = |slot: u32, value: f64| (format!("web {slot}"), value);
        let memory = |slot: u32, value: f64| (format!("working_set web {slot}"), value);
        assert_eq!(sample(&used, &[("a", 1, 5, 10)], start), [cpu(1, 5.0), memory(1, 10.0)]);
        // Two containers of a slot at a time, as while one replaces the other.
        assert_eq!(sample(&used, &[("a", 1, 7, 10), ("b", 1, 1, 5)], after(1)), [cpu(1, 8.0), memory(1, 15.0)]);
        assert_eq!(sample(&used, &[("b", 1, 2, 5)], after(2)), [cpu(1, 9.0), memory(1, 5.0)]);
        // Missing for a moment, as when a file cannot be read, and then back.
        assert_eq!(sample(&used, &[], after(3)), []);
        assert_eq!(sample(&used, &[("b", 1, 2, 5)], after(4)), [cpu(1, 9.0), memory(1, 5.0)]);
        assert_eq!(sample(&used, &[("c", 1, 1, 5)], after(100)), [cpu(1, 10.0), memory(1, 5.0)]);
        let _ = sample(&used, &[], after(1000));
        assert_eq!(sample(&used, &[("d", 1, 3, 5)], after(1001)), [cpu(1, 3.0), memory(1, 5.0)], "long forgotten");
        // CPU time from before the agent's start is not counted.
        let found = of_web("e", 2);
        used.begin(vec![(found, Usage { cpu_nanos: 7_000_000_000, memory: None })], after(1001));
        assert_eq!(sample(&used, &[("e", 2, 9, 5)], after(1002)), [cpu(2, 2.0), memory(2, 5.0)]);
    }
}
