//! Events of consensus, for metrics: log syncs, applied entries and snapshots.

use std::time::Duration;

/// A kind of snapshot operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotOperation {
    /// A snapshot was built from the state machine.
    Build,
    /// A snapshot was received from the leader, or loaded at start.
    Install,
}

/// Receives events of consensus and their durations, for metrics.
pub trait Observer: Send + Sync + 'static {
    /// Appended entries are durable.
    fn log_synced(&self, took: Duration);
    /// One entry was applied.
    fn applied(&self, took: Duration);
    /// A snapshot was built or installed, or could not be; `bytes` is its file's size.
    fn snapshot(&self, operation: SnapshotOperation, succeeded: bool, took: Duration, bytes: u64);
}

/// Observes nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unobserved;

impl Observer for Unobserved {
    fn log_synced(&self, _: Duration) {}
    fn applied(&self, _: Duration) {}
    fn snapshot(&self, _: SnapshotOperation, _: bool, _: Duration, _: u64) {}
}
