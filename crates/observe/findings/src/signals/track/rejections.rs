//! Rejected requests count as failed while they take the place of accepted ones.

use serde::{Deserialize, Serialize};
use warren_measurements::Acceptance;

use super::{Counts, Departure, Mark, ROUND, STEP, Seconds, Track, onset, unusual_from};

/// A displacement shows within this time from the onset of the rejections. Later, visitors may just have left.
const SOON: Seconds = 3 * ROUND;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Displacement {
    onset: Seconds,
    /// Per second.
    before: Acceptance,
}

impl Track {
    /// Whether most of the failures among some of its counts are rejections.
    pub(crate) fn rejects(&self, counts: Counts) -> bool {
        self.displacement.is_some() && counts.failed > 0.0 && counts.rejected > counts.failed / 2.0
    }

    /// Returns since when more is rejected than usual, in place of successes or not.
    pub(crate) fn rejecting(&self, now: Seconds, interval: Seconds) -> Option<Departure> {
        let marks = self.steps.iter().rev().map(|&(at, counts)| Mark {
            at,
            bad: counts.rejected,
            all: counts.all.max(counts.rejected),
        });
        let departure = onset::find(marks, self.usual.unwrap_or_default().rejected_share, 2, now, interval)?;
        self.rejects_unusually(self.since(departure.onset)).then_some(departure)
    }

    /// Returns the failures of a step.
    pub(super) fn failures(&self, at: Seconds, counts: Counts) -> f32 {
        let is_displacing = self.displacement.is_some_and(|found| at >= found.onset) && self.rejects_unusually(counts);
        counts.failed + if is_displacing { counts.rejected } else { 0.0 }
    }

    /// Judges the steps so far, which end at `now`.
    pub(super) fn judge_rejections(&mut self, now: Seconds) {
        let from = self.last.saturating_sub(2 * ROUND - STEP);
        self.displacement = match self.displacement {
            Some(found) => {
                let from = from.max(found.onset);
                let recent = self.since(from);
                let expected = found.before * (now - from.min(now)) as f32;
                let is_back = recent.acceptance().accepted >= expected.accepted;
                (self.rejects_unusually(recent) && !is_back).then_some(found)
            }
            None => self.find_displacement(now),
        };
    }

    fn rejects_unusually(&self, counts: Counts) -> bool {
        counts.rejected_share() >= unusual_from(self.usual.unwrap_or_default().rejected_share)
    }

    fn find_displacement(&self, now: Seconds) -> Option<Displacement> {
        self.steps.back().filter(|(_, latest)| self.usual.is_some() && self.rejects_unusually(*latest))?;
        let onset = self.rejecting(self.last, STEP)?.onset;

        // The median of three rounds: one visit is no steady traffic.
        let mut rounds = [0, ROUND, 2 * ROUND]
            .map(|age| self.sum(onset.saturating_sub(age + ROUND)..onset.saturating_sub(age)).acceptance());
        rounds.sort_by(|a, b| a.accepted.total_cmp(&b.accepted));
        let before = rounds[1] * (1.0 / ROUND as f32);

        let seconds = now.checked_sub(onset).filter(|seconds| (3 * STEP..=SOON).contains(seconds))?;
        self.since(onset).acceptance().displaces(before * seconds as f32).then_some(Displacement { onset, before })
    }
}
