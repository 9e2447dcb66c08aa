//! What a signal has counted in some time.
//!
//! Counts only add up, so those of steps, nodes and replicas can be summed in any order. That is why times are kept as a
//! sum, and give means rather than quantiles: only means add up along a chain of calls. They are `f32`, because a cluster
//! has millions of steps, and no figure is shown with more than three digits.

use std::{iter::Sum, ops::Add};

use serde::{Deserialize, Serialize};
use warren_measurements::Acceptance;
use warren_proto::v1;

/// Saved evidence has them as an array, in the order of the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(into = "[f32; 9]")]
pub(crate) struct Counts {
    /// Operations.
    pub(crate) all: f32,
    /// Those in a protocol whose results cannot be read.
    pub(crate) unreadable: f32,
    pub(crate) failed: f32,
    /// The failed ones whose clients have waited in vain.
    pub(crate) unanswered: f32,
    /// Those whose time is known.
    pub(crate) timed: f32,
    /// The time of the timed ones, or that of running or waiting.
    pub(crate) seconds: f32,
    /// Those with an error that applications expect, like 404.
    #[serde(default)]
    pub(crate) rejected: f32,
    /// The timed ones that were [long](warren_measurements::limits::LONG), and their time.
    #[serde(default)]
    pub(crate) long: f32,
    #[serde(default)]
    pub(crate) long_seconds: f32,
}

impl Counts {
    pub(super) fn between(before: v1::ServedTotals, after: v1::ServedTotals) -> Self {
        Self {
            all: after.count.saturating_sub(before.count) as f32,
            failed: after.failures.saturating_sub(before.failures) as f32,
            timed: after.timed.saturating_sub(before.timed) as f32,
            seconds: after.micros.saturating_sub(before.micros) as f32 / 1e6,
            ..Self::default()
        }
    }

    /// Returns the share that has failed. Failures may be reported before their operations.
    pub(crate) fn failed_share(self) -> f32 {
        self.failed / self.all.max(self.failed).max(1.0)
    }

    pub(crate) fn rejected_share(self) -> f32 {
        self.rejected / self.all.max(self.rejected).max(1.0)
    }

    pub(super) fn acceptance(self) -> Acceptance {
        Acceptance { accepted: (self.all - self.rejected).max(0.0), rejected: self.rejected }
    }

    /// Returns the operations, also those that were cancelled, which are only timed.
    pub(crate) fn begun(self) -> f32 {
        self.all.max(self.timed)
    }

    pub(crate) fn mean(self) -> f32 {
        if self.timed > 0.0 { self.seconds / self.timed } else { 0.0 }
    }

    pub(crate) fn has_success(self) -> bool {
        self.all > self.failed
    }

    /// Whether most failures are operations without a response, rather than with an error.
    pub(crate) fn is_mostly_unanswered(self) -> bool {
        self.unanswered > self.failed / 2.0
    }

    /// Whether the results of most operations cannot be read.
    pub(crate) fn is_unreadable(self) -> bool {
        self.unreadable > self.all / 2.0
    }
}

impl From<[f32; 9]> for Counts {
    fn from([all, unreadable, failed, unanswered, timed, seconds, rejected, long, long_seconds]: [f32; 9]) -> Self {
        Self { all, unreadable, failed, unanswered, timed, seconds, rejected, long, long_seconds }
    }
}

impl From<Counts> for [f32; 9] {
    fn from(
        Counts { all, unreadable, failed, unanswered, timed, seconds, rejected, long, long_seconds }: Counts,
    ) -> Self {
        [all, unreadable, failed, unanswered, timed, seconds, rejected, long, long_seconds]
    }
}

impl Add for Counts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        let [own, other]: [[f32; 9]; 2] = [self.into(), other.into()];
        std::array::from_fn(|field| own[field] + other[field]).into()
    }
}

impl Sum for Counts {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Self::add)
    }
}
