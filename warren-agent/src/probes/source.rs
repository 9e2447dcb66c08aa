//! The probes' counts, as metrics.

use std::{
    collections::BTreeMap,
    fs,
    os::fd::{AsFd as _, AsRawFd as _},
    sync::{Arc, Mutex, PoisonError},
};

use aya::programs::ProgramInfo;
use warren_agent_ebpf::abi::{
    container::{duration, outcome},
    counter,
    dns::{self, qtype, rcode, transport},
    group,
};
use warren_histogram::Histogram;
use warren_telemetry::{Exemplars, Exponential, Measurement, Series, Source, exponential};

use super::{Error, GroupLabels, Groups, Maps, PROGRAMS, groups::Timed, loader};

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

/// Exports the probes' counts as metrics without a `node` label. Reads the maps at every scrape.
#[derive(Debug)]
pub struct ProbeSource {
    maps: Arc<Maps>,
    groups: Arc<Mutex<Groups>>,
}

impl ProbeSource {
    /// Creates a source of these maps' counts.
    #[must_use]
    pub fn new(maps: Arc<Maps>, groups: Arc<Mutex<Groups>>) -> Self {
        Self { maps, groups }
    }

    fn read(&self) -> Result<Vec<Series>, Error> {
        let mut series = Vec::new();
        self.lifecycle(&mut series);
        self.dns(&mut series)?;
        self.losses(&mut series)?;
        self.programs(&mut series);
        Ok(series)
    }

    fn count(
        &self,
        series: &mut Vec<Series>,
        metric: &'static str,
        labels: &[(&str, &str)],
        index: u32,
    ) -> Result<(), Error> {
        let count = self.maps.counter(index)?;
        series.push(Series::new(metric, labels, Measurement::Counter(count as f64)));
        Ok(())
    }

    fn lifecycle(&self, series: &mut Vec<Series>) {
        let groups = self.groups.lock().unwrap_or_else(PoisonError::into_inner);
        series.push(Series::new(
            "warren_workload_overflows_total",
            &[],
            Measurement::Counter(groups.overflows() as f64),
        ));
        let mut durations = BTreeMap::<(u32, GroupLabels), (Histogram, Exemplars)>::new();
        for (key, histogram) in self.maps.container_durations() {
            if histogram.count() > 0 {
                let which = u32::from(key.kind);
                let entry = durations.entry((which, groups.labels(key.group)));
                let (sum, exemplars) = entry.or_insert((Histogram::EMPTY, Exemplars::default()));
                sum.merge(&histogram);
                exemplars.extend(groups.exemplars(key.group, Timed::Container(which)));
            }
        }
        for ((which, labels), (histogram, exemplars)) in durations {
            let Some((_, metric)) = DURATIONS.iter().find(|(duration, _)| *duration == which) else { continue };
            let labels = with(&labels, &[("source", "kernel")]);
            let histogram = Exponential { exemplars, ..exponential(&histogram) };
            series.push(Series::new(metric, &labels, Measurement::from(histogram)));
        }
        let mut counts = BTreeMap::<(u32, GroupLabels), u64>::new();
        for (key, count) in self.maps.container_counts() {
            // Counters begin with 0, so that the first event is an increase.
            if count > 0 || key.group >= group::FIRST_ASSIGNED {
                *counts.entry((u32::from(key.kind), groups.labels(key.group))).or_default() += count;
            }
        }
        for ((which, labels), count) in counts {
            let Some((_, metric, reason)) = OUTCOMES.iter().find(|(outcome, ..)| *outcome == which) else { continue };
            let reason = reason.map(|reason| ("reason", reason));
            series.push(Series::new(metric, &with(&labels, reason.as_slice()), Measurement::Counter(count as f64)));
        }
    }

    fn dns(&self, series: &mut Vec<Series>) -> Result<(), Error> {
        let groups = self.groups.lock().unwrap_or_else(PoisonError::into_inner);
        let mut durations = BTreeMap::<_, (Histogram, Exemplars)>::new();
        let mut queries = BTreeMap::<_, u64>::new();
        let mut failures = BTreeMap::<_, u64>::new();
        let mut count = |key: &dns::HistogramKey, count: u64| {
            let labels = groups.labels(key.group);
            let code = name(&rcode::NAMES, key.rcode);
            let kind = (name(&qtype::NAMES, key.qtype), code, name(&transport::NAMES, key.transport));
            *queries.entry((labels.clone(), kind)).or_default() += count;
            if key.rcode != rcode::NOERROR {
                *failures.entry((labels, code)).or_default() += count;
            }
        };
        for (key, histogram) in self.maps.dns_durations().into_iter().filter(|(_, histogram)| histogram.count() > 0) {
            count(&key, histogram.count());
            let kind = (name(&qtype::NAMES, key.qtype), name(&rcode::NAMES, key.rcode));
            let entry = durations.entry((groups.labels(key.group), kind));
            let (sum, exemplars) = entry.or_insert((Histogram::EMPTY, Exemplars::default()));
            sum.merge(&histogram);
            exemplars.extend(groups.exemplars(key.group, Timed::Query(key.qtype, key.rcode)));
        }
        for (key, timeouts) in self.maps.dns_timeouts().into_iter().filter(|(_, timeouts)| *timeouts > 0) {
            count(&key, timeouts);
        }
        for ((labels, (qtype, rcode)), (histogram, exemplars)) in durations {
            series.push(Series::new(
                "warren_dns_query_duration_seconds",
                &with(&labels, &[("type", qtype), ("rcode", rcode)]),
                Measurement::from(Exponential { exemplars, ..exponential(&histogram) }),
            ));
        }
        for ((labels, (qtype, rcode, transport)), count) in queries {
            series.push(Series::new(
                "warren_dns_queries_total",
                &with(&labels, &[("type", qtype), ("rcode", rcode), ("transport", transport)]),
                Measurement::Counter(count as f64),
            ));
        }
        for ((labels, reason), count) in failures {
            series.push(Series::new(
                "warren_dns_failures_total",
                &with(&labels, &[("reason", reason)]),
                Measurement::Counter(count as f64),
            ));
        }
        self.count(series, "warren_dns_sent_total", &[], counter::DNS_QUERIES)?;
        self.count(series, "warren_dns_retransmits_total", &[], counter::DNS_RETRANSMITS)?;
        self.count(series, "warren_dns_unmatched_responses_total", &[], counter::DNS_UNMATCHED)
    }

    fn losses(&self, series: &mut Vec<Series>) -> Result<(), Error> {
        for (probe, reason, index) in [
            ("lifecycle", "ring_full", counter::LIFECYCLE_RING_FULL),
            ("lifecycle", "map_full", counter::LIFECYCLE_MAP_FULL),
            ("dns", "ring_full", counter::DNS_RING_FULL),
            ("dns", "map_full", counter::DNS_PENDING_FULL),
            ("dns", "histogram_full", counter::DNS_HISTOGRAM_FULL),
            ("dns", "superseded", counter::DNS_SUPERSEDED),
            ("dns", "malformed", counter::DNS_MALFORMED),
            ("dns", "tcp_partial", counter::DNS_TCP_PARTIAL),
            ("dns", "nested", counter::DNS_NESTED),
        ] {
            self.count(series, "warren_probe_events_lost_total", &[("probe", probe), ("reason", reason)], index)?;
        }
        let statistics = self.maps.dns_statistics()?;
        series.push(Series::new("warren_dns_pending", &[], Measurement::Gauge(statistics.pending as f64)));
        series.push(Series::new(
            "warren_probe_events_lost_total",
            &[("probe", "dns"), ("reason", "evicted")],
            Measurement::Counter(self.maps.evicted(&statistics) as f64),
        ));
        Ok(())
    }

    /// Adds how often and how long the programs have run, and whether they are attached.
    fn programs(&self, series: &mut Vec<Series>) {
        series.push(Series::new("warren_probes_absent", &[("reason", "none")], Measurement::Gauge(0.0)));
        let mut recursions = [("lifecycle", 0), ("dns", 0)];
        for program in PROGRAMS {
            let pin = loader::program_pin(self.maps.directory(), program.name);
            let Ok(info) = ProgramInfo::from_pin(pin) else { continue };
            let labels = [("program", program.name)];
            let runs = Measurement::Counter(info.run_count() as f64);
            series.push(Series::new("warren_probe_runs_total", &labels, runs));
            let seconds = Measurement::Counter(info.run_time().as_secs_f64());
            series.push(Series::new("warren_probe_run_seconds_total", &labels, seconds));
            if let Ok(fd) = info.fd()
                && let Some(misses) = recursion_misses(fd.as_fd().as_raw_fd())
            {
                for (probe, total) in &mut recursions {
                    if *probe == program.probe {
                        *total += misses;
                    }
                }
            }
        }
        for (probe, misses) in recursions {
            series.push(Series::new(
                "warren_probe_events_lost_total",
                &[("probe", probe), ("reason", "recursion")],
                Measurement::Counter(misses as f64),
            ));
            let mut programs = PROGRAMS.iter().filter(|program| program.probe == probe);
            let attached = programs.all(|program| loader::link_pin(self.maps.directory(), program.name).exists());
            series.push(Series::new(
                "warren_probe_up",
                &[("probe", probe)],
                Measurement::Gauge(f64::from(u8::from(attached))),
            ));
        }
    }
}

impl Source for ProbeSource {
    fn collect(&self) -> Vec<Series> {
        self.read().unwrap_or_else(|error| {
            tracing::error!(error = super::describe(&error), "the probes' counts cannot be read");
            Vec::new()
        })
    }
}

/// Reports that the probes are not loaded, with the name of the reason.
pub(crate) struct ProbesAbsent(pub(crate) String);

impl Source for ProbesAbsent {
    fn collect(&self) -> Vec<Series> {
        let down = |probe| Series::new("warren_probe_up", &[("probe", probe)], Measurement::Gauge(0.0));
        let absent = Series::new("warren_probes_absent", &[("reason", &self.0)], Measurement::Gauge(1.0));
        vec![down("lifecycle"), down("dns"), absent]
    }
}

/// Returns how often the kernel skipped a program because it was already running on that CPU (since 5.12).
fn recursion_misses(fd: i32) -> Option<u64> {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{fd}")).ok()?;
    info.lines().find_map(|line| line.strip_prefix("recursion_misses:"))?.trim().parse().ok()
}

/// Returns the labels of a group and others.
fn with<'a>(group: &'a GroupLabels, others: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    group.iter().map(|(label, value)| (*label, &**value)).chain(others.iter().copied()).collect()
}

fn name(names: &'static [&'static str], index: u8) -> &'static str {
    names.get(usize::from(index)).copied().unwrap_or("other")
}
