//! A counter and a histogram for operations of a few known kinds.

use std::time::Duration;

use opentelemetry::{
    KeyValue,
    metrics::{Counter, Histogram},
};

/// Counts operations by kind and `result`, and records their durations by kind. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Operations {
    total: Counter<u64>,
    duration: Histogram<f64>,
    label: &'static str,
}

impl Operations {
    /// Starts the counts of all `kinds` at zero, so that the first operation is an increase. They are the values of
    /// `label`.
    #[must_use]
    pub fn new(total: Counter<u64>, duration: Histogram<f64>, label: &'static str, kinds: &[&'static str]) -> Self {
        let operations = Self { total, duration, label };
        for kind in kinds {
            operations.count(kind, true, 0);
            operations.count(kind, false, 0);
        }
        operations
    }

    /// Records an operation that has ended.
    pub fn record(&self, kind: &'static str, has_succeeded: bool, took: Duration) {
        self.duration.record(took.as_secs_f64(), &[KeyValue::new(self.label, kind)]);
        self.count(kind, has_succeeded, 1);
    }

    fn count(&self, kind: &'static str, has_succeeded: bool, count: u64) {
        let result = if has_succeeded { "success" } else { "failure" };
        self.total.add(count, &[KeyValue::new(self.label, kind), KeyValue::new("result", result)]);
    }
}
