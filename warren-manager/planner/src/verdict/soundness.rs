//! Asks whether a release works at all, whatever the other cohort does meanwhile; see ADR 84.
//!
//! All other tests ask whether the new containers are *worse*. That misleads if the old ones fail too: because they always
//! have, or because another change of the stack has broken them. So the old cohort is also judged by its counts at the
//! beginning of the deployment alone, and the new one by its latest.

use warren_measurements::limits::{MOST, SEVERAL};

use super::{
    cohort::Cohort,
    growth::Growth,
    ratio::Ratio,
    significance::{Compared, MIN_SAMPLES, Strata},
};

/// The share of failures, from 0 to 1, that is nearly all.
const NEARLY_ALL: f64 = 0.9;

/// The number of worst periods that are left out. A dependency that comes back ends its clients' connections.
const SPARED_PERIODS: usize = 2;

/// A few requests that fail within so many periods of the first may have met an application that was still starting.
const WARM_UP_PERIODS: u32 = 15;

/// The requests of both cohorts, as far as they tell whether each has worked.
#[derive(Debug, Default)]
pub(super) struct Soundness {
    /// The old cohort's first readings: from the start of its containers to that of the deployment.
    before: Ratio,
    /// The new cohort's counts of the current period.
    current: Ratio,
    /// Its counts of the earlier periods, with most weight on the latest.
    latest: Ratio,
    /// Its periods since the other services of the stack have come to rest.
    at_rest: Strata,
    /// The number of periods since its first request, and how many of them came before its latest.
    periods_in_use: u32,
    latest_period: u32,
}

impl Soundness {
    pub(super) fn add(&mut self, cohort: Cohort, growth: Growth) {
        match (cohort, growth) {
            (Cohort::Old, Growth::Undated(ratio)) => self.before = self.before + ratio,
            (Cohort::New, Growth::Grown(ratio)) => self.current = self.current + ratio,
            _ => {}
        }
    }

    pub(super) fn end_period(&mut self) {
        if self.current.count > 0.0 {
            self.latest_period = self.periods_in_use;
        }
        self.latest = self.latest_counts();
        self.periods_in_use += u32::from(self.has_new_counts());
        self.at_rest.push_alone(std::mem::take(&mut self.current), SPARED_PERIODS);
    }

    /// Excuses all failures so far in the comparison with the time before, because another service is still changing.
    pub(super) fn excuse(&mut self) {
        self.at_rest = Strata::default();
    }

    /// Returns the new cohort's counts, of which all earlier periods together weigh no more than a small sample.
    fn latest_counts(&self) -> Ratio {
        if self.current.count == 0.0 {
            return self.latest;
        }
        Ratio::with_share(self.latest.count.min(MIN_SAMPLES), self.latest.share()) + self.current
    }

    pub(super) fn has_new_counts(&self) -> bool {
        self.latest_counts().count > 0.0
    }

    /// Returns the number of periods since the new cohort's first request.
    pub(super) fn periods_in_use(&self) -> u32 {
        self.periods_in_use
    }

    /// Whether most requests to the old cohort had failed before the deployment.
    pub(super) fn had_old_failed(&self) -> bool {
        self.before.failures >= f64::from(SEVERAL) && self.before.share() > f64::from(MOST)
    }

    /// Whether nearly all of the new cohort's latest requests have failed. A few in its warm-up are forgotten if no others
    /// follow: a rollback must not rest on them alone.
    pub(super) fn does_new_fail(&self) -> bool {
        let latest = self.latest_counts();
        let is_of_warm_up = latest.count < MIN_SAMPLES && self.latest_period < WARM_UP_PERIODS;
        let is_forgotten = is_of_warm_up && self.periods_in_use > self.latest_period + WARM_UP_PERIODS;
        latest.failures >= f64::from(SEVERAL) && self.may_new_fail() && !is_forgotten
    }

    /// Whether nearly all of the new cohort's latest requests have failed, however few. The next ones are then worth a wait.
    pub(super) fn may_new_fail(&self) -> bool {
        self.latest_counts().share() >= NEARLY_ALL
    }

    /// Whether the new cohort looks broken beside the old one as it was before, proven or not.
    pub(super) fn differs_from_before(&self) -> bool {
        self.latest_counts().exceeds_markedly(self.before)
    }

    /// Compares the new cohort with the old one as it was before. `None` unless it fails more often even now.
    pub(super) fn compare_with_before(&self, threshold: f64) -> Option<Compared> {
        let is_comparable = self.at_rest.new_counts().count > 0.0 && self.before.count > 0.0;
        let still_fails = self.latest_counts().share() > self.before.share() + threshold;
        (is_comparable && still_fails).then(|| self.at_rest.against(self.before).conclude(threshold))
    }
}
