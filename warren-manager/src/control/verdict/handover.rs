//! Finds out whether clients stay with the old containers until these stop, as those with open connections do.

use super::comparison::Cohort;
use crate::clock::Timestamp;

/// The old containers serve this many times as much as the new ones, if clients stay with them.
const IMBALANCE: u64 = 4;

/// The responses of both cohorts during a deployment, in any protocol.
#[derive(Debug, Default)]
pub(super) struct Handover {
    old: u64,
    new: u64,
    /// When the old containers have last responded, if the new ones had hardly been tried by then.
    pub(super) at: Option<Timestamp>,
}

impl Handover {
    pub(super) fn count(&mut self, cohort: Cohort, responses: u64, now: Timestamp) {
        if cohort == Cohort::New {
            self.new = self.new.saturating_add(responses);
        } else if responses > 0 {
            self.old = self.old.saturating_add(responses);
            self.at = (self.old / IMBALANCE > self.new).then_some(now);
        }
    }
}
