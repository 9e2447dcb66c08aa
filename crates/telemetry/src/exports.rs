//! Counts of exported batches of traces and logs.

use std::{
    fmt::Display,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use crate::{
    series::{Measurement, Series},
    source::Source,
};

/// Export counts of one signal.
#[derive(Debug)]
pub(crate) struct Exports {
    pub(crate) name: &'static str,
    succeeded: AtomicU64,
    failed: AtomicU64,
    fails: AtomicBool,
}

// Static: a process has only one tracing subscriber.
pub(crate) static TRACES: Exports = Exports::new("traces");
pub(crate) static LOGS: Exports = Exports::new("logs");

impl Exports {
    const fn new(name: &'static str) -> Self {
        Self { name, succeeded: AtomicU64::new(0), failed: AtomicU64::new(0), fails: AtomicBool::new(false) }
    }

    pub(crate) fn count(&self, outcome: Result<(), &dyn Display>) {
        let counter = if outcome.is_ok() { &self.succeeded } else { &self.failed };
        counter.fetch_add(1, Ordering::Relaxed);
        let failed = self.fails.swap(outcome.is_err(), Ordering::Relaxed);
        // Logs only the first failure and the recovery.
        match outcome {
            Err(error) if !failed => tracing::warn!(%error, "{} cannot be exported by OTLP", self.name),
            Ok(()) if failed => tracing::info!("{} are exported by OTLP again", self.name),
            _ => {}
        }
    }

    fn series(&self) -> [Series; 2] {
        let series = |result, counter: &AtomicU64| {
            let value = Measurement::Counter(counter.load(Ordering::Relaxed) as f64);
            Series::new("warren_otlp_exports_total", &[("result", result), ("signal", self.name)], value)
        };
        [series("success", &self.succeeded), series("failure", &self.failed)]
    }
}

/// Contributes the counts of exported batches.
pub(crate) struct ExportSource;

impl Source for ExportSource {
    fn collect(&self) -> Vec<Series> {
        [&TRACES, &LOGS].into_iter().flat_map(Exports::series).collect()
    }
}
