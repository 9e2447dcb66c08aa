//! Compares the shares of rejected requests.
//!
//! These depend on who asks: while a pool stays with the old containers, a crawler may be the new ones' only client. So a
//! larger share is worse only if the numbers of requests bear it out.

use std::collections::VecDeque;

use warren_measurements::Acceptance;

use super::{
    comparison::{Cohort, Compared, Comparison, Conclusion, MIN_SAMPLES, SEVERAL},
    growth::Growth,
};

/// Number of periods over which rates are taken.
const WINDOW: usize = 10;
/// A crawler that visits old and new containers alike gets at most this many times as much from the new ones.
const IMBALANCE: f32 = 4.0;
/// Containers that reject this many times as much as they accept have hardly a satisfied client.
const NEARLY_ALL: f32 = 20.0;
/// Periods without an accepted request after which a site that has visitors is gone.
const GONE_AFTER: u32 = 30;

#[derive(Debug)]
pub(super) struct Rejections {
    pub(super) shares: Comparison,
    /// By cohort.
    current: [Acceptance; 2],
    recent: VecDeque<[Acceptance; 2]>,
    /// The requests of both cohorts while the old one served and nothing looked wrong, and the periods of that time.
    before: Acceptance,
    periods_before: f32,
    /// The periods since the old cohort's first request.
    periods: f32,
    has_differed: bool,
    /// The most that the old containers have rejected in a window.
    old_peak: f32,
    has_new_accepted: bool,
    /// What the new containers have rejected since they last accepted a request, and in how many periods.
    streak: f32,
    streak_periods: u32,
}

impl Rejections {
    pub(super) fn new() -> Self {
        Self {
            shares: Comparison::incoming(),
            current: Default::default(),
            recent: VecDeque::new(),
            before: Acceptance::default(),
            periods_before: 0.0,
            periods: 0.0,
            has_differed: false,
            old_peak: 0.0,
            has_new_accepted: false,
            streak: 0.0,
            streak_periods: 0,
        }
    }

    /// Adds requests, with the rejected ones as their failures.
    pub(super) fn add(&mut self, cohort: Cohort, growth: Growth) {
        growth.add_to(&mut self.shares, cohort);
        if let Growth::Grown(ratio) | Growth::Stopping(ratio) = growth {
            let sum = &mut self.current[cohort as usize];
            sum.accepted += (ratio.count - ratio.failures) as f32;
            sum.rejected += ratio.failures as f32;
        }
    }

    pub(super) fn end_period(&mut self) {
        self.shares.end_period();
        let [old, new] = std::mem::take(&mut self.current);
        let does_old_serve = old.accepted + old.rejected > 0.0;
        self.periods += f32::from(does_old_serve || self.periods > 0.0);
        self.has_differed |= self.shares.differs_markedly();
        if does_old_serve && !self.has_differed {
            self.before = self.before + old + new;
            self.periods_before = self.periods;
        }
        self.has_new_accepted |= new.accepted > 0.0;
        self.streak = if new.accepted > 0.0 { 0.0 } else { self.streak + new.rejected };
        self.streak_periods = if self.streak > 0.0 { self.streak_periods + 1 } else { 0 };
        self.recent.push_front([old, new]);
        self.recent.truncate(WINDOW);
        self.old_peak = self.old_peak.max(self.recent(Cohort::Old).rejected);
    }

    /// Returns nothing if they speak neither for nor against the new containers.
    pub(super) fn conclude(&self, threshold: f64) -> Option<Compared> {
        let compared = self.shares.clone().conclude(threshold);
        match compared.conclusion {
            Conclusion::Worse if self.is_borne_out() => Some(compared),
            Conclusion::Worse | Conclusion::Doubtful if self.shares.differs_markedly() => {
                Some(Compared { conclusion: Conclusion::Doubtful, ..compared })
            }
            _ => None,
        }
    }

    /// Like [`Self::conclude`], for a small site. Its rates tell nothing, and a scanner may well send most of its requests.
    /// So the new containers are worse only if they have stopped accepting any.
    pub(super) fn conclude_on_probation(&self, threshold: f64) -> Option<Compared> {
        if self.streak < SEVERAL as f32 || !self.shares.differs_markedly() {
            return None;
        }
        // A scanner that is alone with a sound site is let in at `/`, and nowhere else.
        let has_visitors = self.shares.has_recent_counts() || !self.has_new_accepted;
        let is_gone = has_visitors && self.streak_periods >= GONE_AFTER && f64::from(self.streak) >= MIN_SAMPLES;
        let compared = self.shares.clone().conclude(threshold);
        Some(if is_gone { compared } else { Compared { conclusion: Conclusion::Doubtful, ..compared } })
    }

    fn is_borne_out(&self) -> bool {
        let [old, new] = [Cohort::Old, Cohort::New].map(|cohort| self.recent(cohort));
        let expected = self.before * (self.periods.min(WINDOW as f32) / self.periods_before.max(1.0));
        if (old + new).displaces(expected) {
            return true;
        }
        // The first of many containers displaces too little to show, and the rates before may be unknown.
        let do_old_accept = self.recent.iter().take(2).any(|[old, _]| old.accepted > 0.0);
        let knows_rates = self.periods_before >= SEVERAL as f32;
        let rejects_all = new.rejected > NEARLY_ALL * new.accepted;
        let is_evident = if knows_rates { do_old_accept && rejects_all } else { do_old_accept || rejects_all };
        is_evident && new.rejected > IMBALANCE * self.old_peak
    }

    fn recent(&self, cohort: Cohort) -> Acceptance {
        self.recent.iter().map(|period| period[cohort as usize]).sum()
    }
}
