//! What a cumulative count of a sample adds to a comparison.

use warren_measurements::{Cumulative as _, Fall};
use warren_proto::v1;

use super::comparison::{Cohort, Comparison, Ratio};

/// What a counter shows since its previous reading.
#[derive(Clone, Copy)]
pub(super) enum Growth {
    /// There is no previous reading, so the counts have no time.
    Undated(Ratio),
    Grown(Ratio),
    /// It has grown in an old container that has been told to stop.
    Stopping(Ratio),
}

impl Growth {
    /// Replaces the last reading of a counter.
    pub(super) fn read(last: &mut Option<v1::Attempts>, current: v1::Attempts, fall: Fall) -> Self {
        match last.replace(current) {
            None => Self::Undated(current.into()),
            Some(last) => Self::Grown(current.since(&last, fall).into()),
        }
    }

    pub(super) fn stopping_if(self, is_stopping: bool) -> Self {
        match self {
            Self::Grown(ratio) if is_stopping => Self::Stopping(ratio),
            other => other,
        }
    }

    pub(super) fn add_to(self, comparison: &mut Comparison, cohort: Cohort) {
        match (self, cohort) {
            (Self::Stopping(ratio), _) => comparison.count_stopping(ratio),
            (Self::Grown(ratio), _) => comparison.count(cohort, ratio),
            (Self::Undated(ratio), Cohort::Old) => comparison.count_earlier(ratio),
            // These may be from an outage that the old containers have had too.
            (Self::Undated(_), Cohort::New) => {}
        }
    }
}
