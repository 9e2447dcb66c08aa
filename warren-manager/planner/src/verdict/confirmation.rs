//! Decides when a verdict of "worse" on probation has lasted for long enough to act on it; see ADR 75.
//!
//! On probation, no old containers run beside the new ones, so an outage looks like a broken revision. What tells them
//! apart is that an outage ends. From the first "worse" on, good requests earn credit and bad ones take it away:
//!
//! - After [`CONFIRMING_PERIODS`] of "worse", the verdict stands whenever there is no credit.
//! - With a credit of [`RECOVERY_REQUESTS`], the trouble was an outage, and the probation ends without a rollback.

use warren_proto::v1::{self, VerdictOutcome};

use super::{ratio::Ratio, wording::inconclusive};

/// The number of consecutive periods for which a verdict must be "worse" (ADR 75). That is the time in which a node is
/// found down, or another culprit.
const CONFIRMING_PERIODS: u32 = 10;

/// The number of good requests in a row that show an outage to be over: a broken revision does not heal. A revision
/// that fails half of its requests has such a run once in 1,024 tries. See "Probation" in
/// docs/reference/deployments.md.
const RECOVERY_REQUESTS: f64 = 10.0;

/// The number of good requests that one bad request cancels. Credit then grows only while under a fifth of the requests
/// are bad, and a rare failure after an outage does not look as if the outage went on. The tests of `small_sites` check
/// both cases.
const BAD_REQUEST_WEIGHT: f64 = 4.0;

/// What is noted during a probation, besides the counts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Probation {
    /// The consecutive periods after which the verdict was "worse".
    worse_periods: u32,
    /// The counts behind the latest such verdict.
    counts: Option<SignalCounts>,
    /// The good requests since the first such verdict that no bad one has cancelled.
    credit: f64,
    /// Whether the service has had trouble that its revision does not explain. It is never reset.
    pub(super) has_other_culprit: bool,
}

/// A verdict that has not been confirmed yet.
pub(super) struct Assessment {
    pub(super) verdict: v1::Verdict,
    /// Set if the verdict rests on a comparison of requests.
    pub(super) counts: Option<SignalCounts>,
}

/// What one signal has counted for the new cohort.
#[derive(Clone, Copy, Debug)]
pub(super) struct SignalCounts {
    /// Its number among the signals of a probation.
    pub(super) signal: usize,
    pub(super) new: Ratio,
}

impl Probation {
    /// Returns the state after a period that has ended with this assessment.
    pub(super) fn after_period(self, assessment: &Assessment) -> Self {
        if assessment.verdict.outcome() != VerdictOutcome::Worse {
            return Self { has_other_culprit: self.has_other_culprit, ..Self::default() };
        }
        let counts = assessment.counts;
        let credit = self.credit_after(counts);
        let has_other_culprit = self.has_other_culprit || credit >= RECOVERY_REQUESTS;
        Self { worse_periods: self.worse_periods + 1, counts, credit, has_other_culprit }
    }

    /// Returns the credit once the new cohort's counts have grown to `counts`.
    fn credit_after(self, counts: Option<SignalCounts>) -> f64 {
        // Only counts that go on from earlier ones tell which requests are new. The first "worse" has no earlier ones, a
        // crash has none at all, and each signal counts other requests.
        let Some((before, after)) = self.counts.zip(counts).filter(|(before, after)| before.signal == after.signal)
        else {
            return 0.0;
        };
        let bad = after.new.failures - before.new.failures;
        let good = after.new.count - before.new.count - bad;
        let is_continued = bad >= 0.0 && good >= 0.0;
        if is_continued { (self.credit + good - BAD_REQUEST_WEIGHT * bad).max(0.0) } else { 0.0 }
    }

    /// Returns the verdict. It is "worse" only if it has been so for long enough, and the trouble still goes on.
    pub(super) fn confirm(self, assessment: Assessment) -> v1::Verdict {
        let verdict = assessment.verdict;
        let is_confirmed = self.worse_periods >= CONFIRMING_PERIODS && self.credit <= 0.0;
        if verdict.outcome() == VerdictOutcome::Worse && !is_confirmed {
            return inconclusive(verdict.message);
        }
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worse(counts: Option<(usize, f64, f64)>) -> Assessment {
        let verdict = v1::Verdict { outcome: VerdictOutcome::Worse.into(), ..Default::default() };
        let counts = counts.map(|(signal, count, failures)| SignalCounts { signal, new: Ratio { count, failures } });
        Assessment { verdict, counts }
    }

    #[test]
    fn a_crash_or_another_signal_after_bad_requests_is_no_recovery() {
        let failing = Probation::default().after_period(&worse(Some((1, 30.0, 30.0))));
        for (what, next) in
            [("a crash", None), ("fewer requests", Some((3, 32.0, 16.0))), ("more requests", Some((0, 46.0, 30.0)))]
        {
            assert!(!failing.after_period(&worse(next)).has_other_culprit, "{what}");
        }
        assert!(failing.after_period(&worse(Some((1, 40.0, 30.0)))).has_other_culprit, "ten good requests");
    }
}
