//! Metrics of this process, like its CPU time and open files. Also protects its memory from other users.

use std::{fs, time::SystemTime};

use crate::{
    series::{Measurement, Series},
    source::Source,
};

/// Exports Prometheus's standard `process_*` metrics of this process, from `/proc/self`.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessSource;

impl Source for ProcessSource {
    fn collect(&self) -> Vec<Series> {
        let mut series = Vec::new();
        let mut gauge = |name, value: f64| series.push(Series::new(name, &[], Measurement::Gauge(value)));
        if let Some(files) = open_files() {
            gauge("process_open_fds", files);
        }
        if let Some(limit) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
            gauge("process_max_fds", limit as f64);
        }
        if let Some(stat) = Stat::read() {
            gauge("process_threads", stat.threads);
            gauge("process_virtual_memory_bytes", stat.virtual_bytes);
            gauge("process_resident_memory_bytes", stat.resident_bytes());
            if let Some(start) = stat.start_time_seconds() {
                gauge("process_start_time_seconds", start);
            }
            let cpu = Measurement::Counter(stat.cpu_seconds());
            series.push(Series::new("process_cpu_seconds_total", &[], cpu));
        }
        series
    }
}

/// The fields of `/proc/self/stat` that are exported (proc(5)).
pub(crate) struct Stat {
    cpu_ticks: f64,
    pub(crate) threads: f64,
    start_ticks: f64,
    pub(crate) virtual_bytes: f64,
    resident_pages: f64,
}

impl Stat {
    pub(crate) fn read() -> Option<Self> {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        // The second field, the process name, may contain spaces. The third field is the first one after the closing
        // parenthesis.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<f64>().ok();
        Some(Self {
            cpu_ticks: field(14)? + field(15)?,
            threads: field(20)?,
            start_ticks: field(22)?,
            virtual_bytes: field(23)?,
            resident_pages: field(24)?,
        })
    }

    pub(crate) fn resident_bytes(&self) -> f64 {
        self.resident_pages * rustix::param::page_size() as f64
    }

    pub(crate) fn cpu_seconds(&self) -> f64 {
        self.cpu_ticks / ticks_per_second()
    }

    /// In seconds since the Unix epoch.
    fn start_time_seconds(&self) -> Option<f64> {
        Some(boot_time()? + self.start_ticks / ticks_per_second())
    }

    pub(crate) fn uptime_seconds(&self) -> Option<f64> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs_f64();
        Some((now - self.start_time_seconds()?).max(0.0))
    }
}

fn ticks_per_second() -> f64 {
    rustix::param::clock_ticks_per_second() as f64
}

/// Number of open file descriptors of this process.
pub(crate) fn open_files() -> Option<f64> {
    let entries = fs::read_dir("/proc/self/fd").ok()?;
    // Excludes the descriptor of the directory itself.
    Some(entries.count().saturating_sub(1) as f64)
}

/// Boot time in seconds since the Unix epoch.
fn boot_time() -> Option<f64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

/// Marks this process as not dumpable, because its memory contains keys and secrets: the kernel writes no core dumps,
/// and only root can inspect the process. On other systems than Linux, it only turns core dumps off.
pub fn keep_memory_private() {
    use rustix::process;

    #[cfg(target_os = "linux")]
    let outcome = process::set_dumpable_behavior(process::DumpableBehavior::NotDumpable);
    #[cfg(not(target_os = "linux"))]
    let outcome = process::setrlimit(process::Resource::Core, process::Rlimit { current: Some(0), maximum: Some(0) });
    if let Err(error) = outcome {
        tracing::warn!(%error, "core dumps cannot be disabled; one of this process would contain secrets");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_metrics_report_memory_files_and_threads() {
        let series = ProcessSource.collect();
        for name in
            ["process_resident_memory_bytes", "process_open_fds", "process_threads", "process_start_time_seconds"]
        {
            let value = series.iter().find(|s| s.metric == name).map(|s| s.value.clone());
            assert!(matches!(value, Some(Measurement::Gauge(value)) if value > 0.0), "{name}: {value:?}");
        }
    }
}
