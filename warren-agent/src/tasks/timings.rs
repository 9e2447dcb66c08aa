//! Durations that the agent measures: the phases of bringing a container up and, without probes, its create, start and
//! stop around the runtime's calls, marked `source="runtime"`.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use warren_histogram::Histogram;
use warren_telemetry::{Exemplar, Exemplars, Exponential, Measurement, Series, Source};

use crate::probes::{RETENTION, exponential};

/// A phase of bringing a container up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuntimePhase {
    /// Finding the image, and pulling it if it is not on this node.
    Pull,
    /// Unpacking its layers and creating the container's snapshots.
    Unpack,
    /// Giving the container its network namespace and addresses.
    Network,
    /// Making its volumes available.
    Volumes,
    /// containerd's create call, which starts the shim and executes the runtime's create.
    Create,
    /// containerd's start call.
    Start,
}

impl RuntimePhase {
    /// Returns the name of the phase's trace span.
    pub(super) fn span(self) -> &'static str {
        match self {
            Self::Pull => "pull image",
            Self::Unpack => "unpack image",
            Self::Volumes => "prepare volumes",
            Self::Network => "prepare network",
            Self::Create => "create task",
            Self::Start => "start task",
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Pull => "pull",
            Self::Unpack => "unpack",
            Self::Volumes => "volumes",
            Self::Network => "network",
            Self::Create => "create",
            Self::Start => "start",
        }
    }
}

/// A histogram with its exemplars.
#[derive(Debug)]
struct Durations {
    histogram: Histogram,
    exemplars: Exemplars,
}

impl Default for Durations {
    fn default() -> Self {
        Self { histogram: Histogram::EMPTY, exemplars: Exemplars::default() }
    }
}

impl Durations {
    fn observe(&mut self, took: Duration, exemplar: Option<Exemplar>) {
        self.histogram.observe(ns(took));
        self.exemplars.extend(exemplar);
    }

    fn measurement(&self) -> Measurement {
        Measurement::from(Exponential { exemplars: self.exemplars.clone(), ..exponential(&self.histogram) })
    }
}

#[derive(Debug, Default)]
struct Recorded {
    phases: BTreeMap<RuntimePhase, Durations>,
    /// By metric and service.
    operations: BTreeMap<(&'static str, String), Durations>,
    /// By reason and service.
    exits: BTreeMap<(&'static str, String), u64>,
    /// By reason and service.
    failures: BTreeMap<(&'static str, String), u64>,
    /// The service of each existing container, by the container's ID.
    containers: BTreeMap<String, String>,
    /// Services that have no container, and since when.
    unused: BTreeMap<String, Instant>,
}

impl Recorded {
    /// Removes the series of services that have had no container for [`RETENTION`].
    fn forget_unused(&mut self, now: Instant) {
        for (service, _) in self.unused.extract_if(.., |_, since| now.saturating_duration_since(*since) >= RETENTION) {
            self.operations.retain(|(_, of), _| *of != service);
            self.exits.retain(|(_, of), _| *of != service);
            self.failures.retain(|(_, of), _| *of != service);
        }
    }
}

/// Histograms and counts since the agent's start.
#[derive(Debug)]
pub struct Timings {
    /// Whether to measure operations too, because there are no probes.
    without_probes: bool,
    recorded: Mutex<Recorded>,
}

const CREATE: &str = "warren_container_create_duration_seconds";
const START: &str = "warren_container_start_duration_seconds";
const READY: &str = "warren_container_ready_duration_seconds";
const STOP: &str = "warren_container_stop_duration_seconds";

fn ns(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Timings {
    /// Creates empty histograms. With `without_probes`, operations are recorded too, in place of the probes.
    #[must_use]
    pub fn new(without_probes: bool) -> Self {
        Self { without_probes, recorded: Mutex::default() }
    }

    fn record(&self, change: impl FnOnce(&mut Recorded)) {
        change(&mut self.recorded.lock());
    }

    /// Records that a container exists, which keeps the series of its service.
    pub(super) fn container_added(&self, id: &str, service: &str) {
        self.record(|recorded| {
            recorded.unused.remove(service);
            recorded.containers.insert(id.to_owned(), service.to_owned());
        });
    }

    /// Records that a container no longer exists.
    pub(super) fn container_removed(&self, id: &str, now: Instant) {
        self.record(|recorded| {
            let service = recorded.containers.remove(id);
            let last_of = service.filter(|service| !recorded.containers.values().any(|other| other == service));
            recorded.unused.extend(last_of.map(|service| (service, now)));
            recorded.forget_unused(now);
        });
    }

    /// Records the duration of a phase, with an exemplar if it was traced.
    pub fn phase(&self, service: &str, phase: RuntimePhase, took: Duration, exemplar: Option<Exemplar>) {
        self.record(|recorded| recorded.phases.entry(phase).or_default().observe(took, exemplar));
        match phase {
            RuntimePhase::Pull | RuntimePhase::Unpack | RuntimePhase::Network | RuntimePhase::Volumes => {}
            RuntimePhase::Create => self.operation(CREATE, service, took, exemplar),
            RuntimePhase::Start => self.operation(START, service, took, exemplar),
        }
    }

    /// Records how long a container took from its start until it was ready for requests.
    pub fn ready(&self, service: &str, took: Duration) {
        self.operation(READY, service, took, None);
    }

    /// Records the duration of a stop.
    pub fn stopped(&self, service: &str, took: Duration) {
        self.operation(STOP, service, took, None);
    }

    fn operation(&self, metric: &'static str, service: &str, took: Duration, exemplar: Option<Exemplar>) {
        if self.without_probes {
            let key = (metric, service.to_owned());
            self.record(|recorded| recorded.operations.entry(key).or_default().observe(took, exemplar));
        }
    }

    /// Records the exit of a container.
    pub fn exited(&self, service: &str, code: i32, stopped: bool) {
        if self.without_probes {
            let reason = match code {
                0 => "completed",
                128.. if stopped => "killed",
                _ => "error",
            };
            self.record(|recorded| *recorded.exits.entry((reason, service.to_owned())).or_default() += 1);
        }
    }

    /// Records that a container could not be created or started.
    pub fn failed(&self, service: &str, what: &'static str) {
        if self.without_probes {
            self.record(|recorded| *recorded.failures.entry((what, service.to_owned())).or_default() += 1);
        }
    }
}

impl Source for Timings {
    fn collect(&self) -> Vec<Series> {
        let mut recorded = self.recorded.lock();
        recorded.forget_unused(Instant::now());
        let mut series = Vec::new();
        for (phase, durations) in &recorded.phases {
            let labels = [("phase", phase.label())];
            series.push(Series::new("warren_container_phase_duration_seconds", &labels, durations.measurement()));
        }
        for ((metric, service), durations) in &recorded.operations {
            let labels = [("service", &**service), ("source", "runtime")];
            series.push(Series::new(metric, &labels, durations.measurement()));
        }
        let mut count = |metric, counts: &BTreeMap<(&'static str, String), u64>| {
            for ((reason, service), count) in counts {
                let labels = [("service", &**service), ("reason", reason)];
                series.push(Series::new(metric, &labels, Measurement::Counter(*count as f64)));
            }
        };
        count("warren_container_exits_total", &recorded.exits);
        count("warren_container_start_failures_total", &recorded.failures);
        series
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_of_a_service_end_some_time_after_its_last_container() {
        let (timings, start) = (Timings::new(true), Instant::now());
        for (id, service) in [("w1", "web"), ("w2", "web"), ("j1", "job"), ("c1", "cron")] {
            timings.container_added(id, service);
            timings.stopped(service, Duration::from_secs(1));
            timings.exited(service, 0, true);
            timings.failed(service, "start");
        }
        let series_of =
            |service| timings.collect().iter().filter(|it| it.labels.get("service") == Some(service)).count();
        for id in ["w1", "j1", "c1"] {
            timings.container_removed(id, start);
        }
        assert_eq!(["web", "job", "cron"].map(series_of), [3, 3, 3]);
        timings.container_added("c2", "cron");
        timings.container_removed("c2", start + RETENTION);
        assert_eq!(["web", "job", "cron"].map(series_of), [3, 0, 3]);
    }
}
