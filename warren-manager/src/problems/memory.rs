//! What the leader remembers for the list of problems: since when each has lasted, and the answers of other machines.

use std::{sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use warren_manager_monitor::{
    causes::LogLines,
    problems::{BlobSurvey, CommitWatch, FirstSeen, Quorum},
};
use warren_manager_planner::tags::TagWatch;
use warren_proto::v1::{self, Problem};

use crate::clock::Timestamp;

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProblemMemory(Arc<Mutex<Remembered>>);

#[derive(Debug, Default)]
struct Remembered {
    first_seen: FirstSeen,
    commits: CommitWatch,
    findings: Arc<[v1::ServiceFindings]>,
    log_lines: Arc<LogLines>,
    blobs: Option<Arc<BlobSurvey>>,
    tags: TagWatch,
    has_reader: bool,
}

impl ProblemMemory {
    fn lock(&self) -> MutexGuard<'_, Remembered> {
        self.0.lock()
    }

    /// Forgets everything, because another manager leads.
    pub(crate) fn clear(&self) {
        *self.lock() = Remembered::default();
    }

    /// See [`FirstSeen::date`].
    pub(crate) fn date(&self, problems: &mut [Problem], now: Timestamp) {
        self.lock().first_seen.date(problems, now);
    }

    /// See [`FirstSeen::expire`].
    pub(crate) fn expire(&self, now: Timestamp) {
        self.lock().first_seen.expire(now);
    }

    /// See [`CommitWatch::stalled_for`].
    pub(super) fn stalled_for(&self, quorum: &Quorum, uptime: Duration) -> Duration {
        self.lock().commits.stalled_for(quorum, uptime)
    }

    pub(crate) fn findings(&self) -> Arc<[v1::ServiceFindings]> {
        Arc::clone(&self.lock().findings)
    }

    pub(crate) fn set_findings(&self, mut reports: Vec<v1::ServiceFindings>) {
        reports.retain(|report| !report.findings.is_empty());
        self.lock().findings = reports.into();
    }

    pub(super) fn log_lines(&self) -> Arc<LogLines> {
        Arc::clone(&self.lock().log_lines)
    }

    pub(crate) fn set_log_lines(&self, lines: LogLines) {
        self.lock().log_lines = Arc::new(lines);
    }

    pub(super) fn blobs(&self) -> Option<Arc<BlobSurvey>> {
        self.lock().blobs.clone()
    }

    pub(super) fn set_blobs(&self, blobs: Option<BlobSurvey>) {
        self.lock().blobs = blobs.map(Arc::new);
    }

    /// Reads or changes what registries have answered about followed tags.
    pub(crate) fn tags<T>(&self, access: impl FnOnce(&mut TagWatch) -> T) -> T {
        access(&mut self.lock().tags)
    }

    pub(crate) fn note_reader(&self) {
        self.lock().has_reader = true;
    }

    /// Whether the list was read since the last call.
    pub(crate) fn take_reader(&self) -> bool {
        std::mem::take(&mut self.lock().has_reader)
    }
}
