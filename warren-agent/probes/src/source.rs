//! The probes' counts, as metrics.

use std::{
    fs,
    os::fd::{AsFd as _, AsRawFd as _},
    sync::Arc,
};

use aya::programs::ProgramInfo;
use parking_lot::Mutex;
use warren_telemetry::{Measurement, Series, Source};

use super::{
    Error, Groups, Maps, catalog, describe,
    probe::{Probe, lost},
};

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

    /// Adds what a probe has counted and lost, and how often and how long its programs have run.
    fn read(&self, probe: &Probe, series: &mut Vec<Series>) -> Result<(), Error> {
        let mut recursions = 0;
        for program in probe.all_programs() {
            let Some(Ok(info)) = self.maps.program(program.name).map(ProgramInfo::from_pin) else { continue };
            let labels = [("program", program.name)];
            let runs = Measurement::Counter(info.run_count() as f64);
            series.push(Series::new("warren_probe_runs_total", &labels, runs));
            let seconds = Measurement::Counter(info.run_time().as_secs_f64());
            series.push(Series::new("warren_probe_run_seconds_total", &labels, seconds));
            recursions += info.fd().ok().and_then(|fd| recursion_misses(fd.as_fd().as_raw_fd())).unwrap_or(0);
        }
        series.push(lost(probe.name, "recursion", recursions));
        for (reason, index) in probe.losses {
            series.push(lost(probe.name, reason, self.maps.counter(*index)?));
        }
        let groups = self.groups.lock();
        (probe.series)(&self.maps, &groups, series)
    }
}

impl Source for ProbeSource {
    fn collect(&self) -> Vec<Series> {
        let mut series = vec![Series::new("warren_probes_absent", &[("reason", "none")], Measurement::Gauge(0.0))];
        for probe in catalog::enabled(self.maps.options()) {
            for (name, _) in probe.itself_and_parts() {
                let up = Measurement::Gauge(f64::from(u8::from(self.maps.is_up(name))));
                series.push(Series::new("warren_probe_up", &[("probe", name)], up));
            }
            if (probe.is_required || self.maps.is_up(probe.name))
                && let Err(error) = self.read(probe, &mut series)
            {
                tracing::error!(probe = probe.name, error = describe(&error), "a probe's counts cannot be read");
            }
        }
        series
    }
}

/// Reports that the probes are not loaded, with the name of the reason.
pub struct ProbesAbsent(pub String);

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
