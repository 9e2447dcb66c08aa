//! What a signal is read without, because long polls pass through it. [`super::polls`] decides that once a round.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::Counts;
use crate::clock::Seconds;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Excuse {
    /// Whether it is read without the times of its long operations.
    pub(super) times: bool,
    /// Where only a part of these is excused. Boxed, because few tracks have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) mixture: Option<Box<Mixture>>,
    /// Whether it is read without the failures of operations that were not answered in time.
    pub(super) waits: bool,
}

/// Steps that have long operations besides the polls. One step cannot tell them apart, so each loses the same share.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Mixture {
    pub(super) steps: RangeInclusive<Seconds>,
    /// The share of the polls in the number of long operations.
    pub(super) of_count: f32,
    /// That in their time.
    pub(super) of_time: f32,
}

impl Excuse {
    pub(super) fn is_none(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn apply(&self, at: Seconds, mut counts: Counts) -> Counts {
        if self.times {
            let mixture = self.mixture.as_ref().filter(|mixture| mixture.steps.contains(&at));
            let (of_count, of_time) = mixture.map_or((1.0, 1.0), |mixture| (mixture.of_count, mixture.of_time));
            counts.timed -= of_count * counts.long;
            counts.seconds = (counts.seconds - of_time * counts.long_seconds).max(0.0);
        }
        if self.waits {
            counts.failed -= counts.unanswered;
            counts.unanswered = 0.0;
        }
        counts
    }
}
