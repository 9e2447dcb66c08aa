//! Counts of exported batches of metrics, traces and logs.

use std::{
    fmt::Display,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

/// Export counts of one signal.
#[derive(Debug)]
pub(crate) struct Exports {
    name: &'static str,
    succeeded: AtomicU64,
    failed: AtomicU64,
    fails: AtomicBool,
    is_partial: AtomicBool,
}

// Static: a process has only one tracing subscriber.
pub(crate) static TRACES: Exports = Exports::new("traces");
pub(crate) static LOGS: Exports = Exports::new("logs");

impl Exports {
    pub(crate) const fn new(name: &'static str) -> Self {
        Self {
            name,
            succeeded: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            fails: AtomicBool::new(false),
            is_partial: AtomicBool::new(false),
        }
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

    /// Logs what a collector has objected to in a request that it has accepted; `None` if nothing. Only the first of
    /// consecutive objections is logged.
    pub(crate) fn log_partial_success(&self, partial: Option<(i64, String)>) {
        let partial = partial.filter(|(refused, why)| *refused > 0 || !why.is_empty());
        if self.is_partial.swap(partial.is_some(), Ordering::Relaxed) {
            return;
        }
        match partial {
            Some((0, why)) => tracing::warn!(why, "the collector accepted the {} with a warning", self.name),
            Some((refused, why)) => tracing::warn!(refused, why, "the collector refused some of the {}", self.name),
            None => {}
        }
    }

    /// Counts an export as failed without logging it.
    pub(crate) fn count_failure(&self) {
        self.failed.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns each count with its labels.
    pub(crate) fn counts(&self) -> [(u64, [(&'static str, &'static str); 2]); 2] {
        [("success", &self.succeeded), ("failure", &self.failed)]
            .map(|(result, count)| (count.load(Ordering::Relaxed), [("result", result), ("signal", self.name)]))
    }
}
