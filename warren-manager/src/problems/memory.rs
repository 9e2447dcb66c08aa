//! What the leader remembers for the list of problems: since when each has lasted, and the answers of other machines.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;
use warren_proto::v1::{self, Problem};

use super::section::Section;
use crate::{
    clock::Timestamp,
    findings::{Explanations, LogLines},
};

/// A problem that is back within this time keeps its beginning.
const GAP: Duration = Duration::from_secs(10);

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProblemMemory(Arc<Mutex<Remembered>>);

#[derive(Debug, Default)]
struct Remembered {
    /// When each problem was first and last seen, by its id.
    seen: BTreeMap<String, (Timestamp, Timestamp)>,
    /// The applied index at which later entries were first seen to wait, and when.
    waiting: Option<(u64, Instant)>,
    findings: Arc<[v1::ServiceFindings]>,
    log_lines: LogLines,
    explanations: Arc<Explanations>,
    blobs: Option<Section>,
    has_reader: bool,
}

impl ProblemMemory {
    fn lock(&self) -> MutexGuard<'_, Remembered> {
        // Its fields do not depend on each other.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets everything, because another manager leads.
    pub(super) fn clear(&self) {
        *self.lock() = Remembered::default();
    }

    /// Sets since when these problems have lasted.
    pub(super) fn date(&self, problems: &mut [Problem], now: Timestamp) {
        let seen = &mut self.lock().seen;
        for problem in problems {
            let (first, last) = seen.entry(problem.id.clone()).or_insert((now, now));
            *last = now;
            problem.since = Some(first.to_proto());
        }
    }

    /// Forgets the problems that are over. All others must have been dated at `now` or later.
    pub(super) fn expire(&self, now: Timestamp) {
        self.lock().seen.retain(|_, (_, last)| now.since(*last) < GAP);
    }

    /// Returns for how long entries have been seen to wait while none was applied.
    pub(super) fn stalled_for(&self, status: &warren_raft::Status) -> Duration {
        let waiting = &mut self.lock().waiting;
        let known = waiting.take().filter(|(applied, _)| *applied == status.applied_index);
        if status.last_log_index > status.applied_index {
            *waiting = known.or(Some((status.applied_index, Instant::now())));
        }
        waiting.map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    pub(super) fn findings(&self) -> Arc<[v1::ServiceFindings]> {
        Arc::clone(&self.lock().findings)
    }

    pub(super) fn set_findings(&self, mut reports: Vec<v1::ServiceFindings>) {
        reports.retain(|report| !report.findings.is_empty());
        self.lock().findings = reports.into();
    }

    pub(super) fn explanations(&self) -> Arc<Explanations> {
        Arc::clone(&self.lock().explanations)
    }

    /// Completes them with the log lines that were last read.
    pub(super) fn set_explanations(&self, mut explanations: Explanations) {
        let mut remembered = self.lock();
        remembered.log_lines.add_to(&mut explanations);
        remembered.explanations = Arc::new(explanations);
    }

    pub(super) fn set_log_lines(&self, lines: LogLines) {
        self.lock().log_lines = lines;
    }

    pub(super) fn blobs(&self) -> Option<Section> {
        self.lock().blobs.clone()
    }

    pub(super) fn set_blobs(&self, blobs: Option<Section>) {
        self.lock().blobs = blobs;
    }

    pub(crate) fn note_reader(&self) {
        self.lock().has_reader = true;
    }

    /// Whether the list was read since the last call.
    pub(super) fn take_reader(&self) -> bool {
        std::mem::take(&mut self.lock().has_reader)
    }
}
