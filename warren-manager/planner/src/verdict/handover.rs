//! Finds out whether clients stay with the old containers until these stop, as those with open connections do.

use std::time::Duration;

use warren_manager_state::clock::Timestamp;

use super::comparison::{Cohort, ENOUGH_SAMPLES};

/// The old containers serve this many times as much as the new ones, if clients stay with them.
const IMBALANCE: u64 = 4;
/// A wave with this part of the traffic that its weight allows has had all of it: of a watch's five samples, the first is
/// incomplete.
const MIN_UPTAKE: f64 = 0.75;
/// After the handover, so many responses in at least two samples show what would raise a suspicion.
const AMPLE_RESPONSES: u64 = 1000;
const MIN_TRIAL: Duration = Duration::from_millis(1500);

/// The responses of both cohorts during a deployment, in any protocol.
#[derive(Debug, Default)]
pub(super) struct Handover {
    pub(super) old: u64,
    new: u64,
    /// The percentage of the traffic that a wave of new containers is limited to, while it is watched.
    pub(super) wave_weight: Option<u32>,
    /// The responses of that wave, and those that it would have given if all clients followed the weight.
    wave_served: f64,
    wave_due: f64,
    /// When the old containers have last responded, if the new ones had hardly been tried by then.
    pub(super) at: Option<Timestamp>,
    /// The most responses a second in any window, and the start and the responses of the current one.
    peak_rate: f64,
    window: (Timestamp, f64),
    new_before: u64,
    /// Whether the new ones have been amply tried since then, at about the peak rate.
    pub(super) is_complete: bool,
}

impl Handover {
    pub(super) fn count(&mut self, cohort: Cohort, responses: u64, now: Timestamp) {
        let (since, count) = self.window;
        if now.since(since) >= MIN_TRIAL {
            self.peak_rate = self.peak_rate.max(count / now.since(since).as_secs_f64());
            self.window = (now, 0.0);
        }
        self.window.1 += responses as f64;

        if cohort == Cohort::New {
            self.new = self.new.saturating_add(responses);
        }
        // The first sample of a new container counts nothing, so the old ones' must not count before its second.
        if let Some(weight) = self.wave_weight.filter(|_| self.new > 0) {
            self.wave_due += responses as f64 * f64::from(weight) / 100.0;
            self.wave_served += if cohort == Cohort::New { responses as f64 } else { 0.0 };
        }
        if cohort == Cohort::Old && responses > 0 {
            self.old = self.old.saturating_add(responses);
            self.at = (self.old / IMBALANCE > self.new && !self.is_explained_by_weight()).then_some(now);
            self.new_before = self.new;
        }
        self.is_complete = self.at.is_some_and(|at| {
            let due = (MIN_UPTAKE * self.peak_rate * now.since(at).as_secs_f64()) as u64;
            // A comparison rests on the responses beside the old containers, until those without them are more.
            let needed = due.max(AMPLE_RESPONSES).max(self.new_before + 1);
            now.since(at) >= MIN_TRIAL && self.new - self.new_before >= needed
        });
    }

    /// Whether the old containers have served more because the deployment wanted it so, and not because clients stayed.
    fn is_explained_by_weight(&self) -> bool {
        self.wave_served >= ENOUGH_SAMPLES.max(self.wave_due * MIN_UPTAKE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts a watch, and then a drain in which the old containers still respond.
    fn have_clients_stayed(wave_weight: Option<u32>, old: u64, new: u64) -> bool {
        let mut handover = Handover { wave_weight, ..Default::default() };
        handover.count(Cohort::New, new, Timestamp(1));
        handover.count(Cohort::Old, old, Timestamp(1));
        handover.wave_weight = None;
        handover.count(Cohort::New, 100, Timestamp(2));
        handover.count(Cohort::Old, 500, Timestamp(2));
        handover.at.is_some()
    }

    #[test]
    fn a_handover_is_complete_when_all_clients_have_amply_tried_the_new_containers() {
        let seconds = |before, after| {
            let mut handover = Handover::default();
            (0..10).for_each(|second| handover.count(Cohort::Old, before, Timestamp(1000 * second)));
            (1..=5).find(|second| {
                handover.count(Cohort::New, after, Timestamp(9000 + 1000 * second));
                handover.is_complete
            })
        };
        assert_eq!([5000, 300, 8].map(|rate| seconds(rate, rate)), [Some(2), Some(4), None]);
        assert_eq!(seconds(5000, 2500), None, "half of the clients have not arrived");
    }

    #[test]
    fn a_handover_is_not_complete_before_the_verdict_rests_on_the_requests_since() {
        let mut handover = Handover::default();
        for second in 0..20 {
            handover.count(Cohort::New, 150, Timestamp(1000 * second));
            handover.count(Cohort::Old, 850, Timestamp(1000 * second));
        }
        let complete_after = (1..=5).find(|second| {
            handover.count(Cohort::New, 1000, Timestamp(19_000 + 1000 * second));
            handover.is_complete
        });
        assert_eq!(complete_after, Some(4));
    }

    #[test]
    fn the_small_weight_of_a_wave_is_not_taken_for_clients_that_stay() {
        assert!(have_clients_stayed(None, 900, 100));
        assert!(!have_clients_stayed(Some(10), 900, 100), "its whole share");
        assert!(have_clients_stayed(Some(10), 1900, 100), "half of the clients have stayed");
        assert!(have_clients_stayed(Some(10), 90, 10), "too few to judge");
    }
}
