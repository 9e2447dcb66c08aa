//! Says what speaks against the new containers before any comparison proves it.
//!
//! A default watch lasts 5 s, which is often too short for a proof. So each kind of evidence has a rule of thumb, and
//! any one of them makes the new containers *suspect*:
//!
//! - They answer nothing, or keep twice as many requests waiting as the old ones.
//! - Their failed, rejected or slow requests, or their callers', are markedly above the old share; see `ratio`.
//! - Their failed DNS queries or connections are grossly above it.
//! - Their stack has changed with them, and their failed requests are markedly above the share before that.
//! - The clients of the old containers have not arrived.
//! - An incident may have begun with them.
//!
//! A suspicion fails no deployment by itself: it prolongs the watch, and lets a complaint be attributed to the
//! deployment.

use warren_manager_state::{Container, clock::Timestamp};
use warren_measurements::limits::SEVERAL;

use super::Evidence;
use crate::verdict::{
    attribution::{OwnSymptoms, RelatedComplaint, RolloutState},
    cohort::Cohort,
    company::Company,
    significance::MIN_SAMPLES,
};

/// The factor by which a new container's open requests must exceed the most that an old one has had, with [`SEVERAL`]
/// on top. It leaves room for uneven load.
const BACKLOG_FACTOR: u64 = 2;

impl Evidence {
    /// Replaces the complaints of the service with this qualified name, and of its callers. `containers` are those of
    /// the service.
    pub(in crate::verdict) fn set_complaints<'a>(
        &mut self,
        service: &str,
        complaints: &[RelatedComplaint],
        containers: impl IntoIterator<Item = &'a Container>,
        now: Timestamp,
    ) {
        let symptoms = self.own_symptoms();
        let rollout = self.rollout_state(containers, now);
        self.attribution.set_rollout(rollout, now);
        self.attribution.set_complaints(service, complaints, symptoms);
    }

    fn own_symptoms(&self) -> OwnSymptoms {
        let are_unreadable = self.are_results_unreadable();
        let cannot_be_compared = are_unreadable || !self.is_new_called;
        OwnSymptoms {
            may_be_worse: cannot_be_compared || self.do_requests_look_broken(),
            may_delay: self.has_new_kept_waiting || are_unreadable,
        }
    }

    fn rollout_state<'a>(&self, containers: impl IntoIterator<Item = &'a Container>, now: Timestamp) -> RolloutState {
        let mut rollout = RolloutState {
            is_new_called: self.is_new_called,
            is_suspended: self.is_suspended(now),
            ..RolloutState::default()
        };
        for container in containers {
            if container.status.state.is_terminal() {
                continue;
            }
            if self.key.cohort(container) == Some(Cohort::New) {
                rollout.does_new_serve |= container.status.serves();
            } else {
                // Clients also notice the end of a container that is left from another deployment.
                rollout.old_running += 1;
                rollout.old_leaving += usize::from(!container.is_live());
            }
        }
        rollout
    }

    /// Whether the new containers look broken, or have gone unwatched during a backup.
    pub(in crate::verdict) fn is_suspect(&self) -> bool {
        self.looks_broken() || self.suspended_until.is_some()
    }

    /// Whether anything speaks against the new containers, proven or not.
    pub(in crate::verdict) fn looks_broken(&self) -> bool {
        self.do_requests_look_broken()
            || self.may_hang_unreadably()
            || self.attribution.has_attributed_complaints()
            || self.have_clients_not_arrived()
            || self.do_callers_suffer()
            || self.dns_queries.differs_grossly()
            || self.connects.differs_grossly()
    }

    /// Whether requests to the new containers fail, are rejected, are slow or pile up.
    fn do_requests_look_broken(&self) -> bool {
        let has_changed_for_worse =
            self.company != Company::None && self.main_traffic().soundness.differs_from_before();
        self.forwarded.is_suspect() || self.served.is_suspect() || self.has_backlog() || has_changed_for_worse
    }

    /// Whether requests pile up at a new container. If only some hang, no other signal counts them for a while.
    fn has_backlog(&self) -> bool {
        let limit = self.old_backlog.saturating_mul(BACKLOG_FACTOR).saturating_add(u64::from(SEVERAL));
        self.readings.values().any(|reading| reading.open_requests >= limit)
    }

    /// Whether the new containers have only kept requests waiting, where the old ones gave unreadable responses.
    fn may_hang_unreadably(&self) -> bool {
        let has_new_answered = self.unreadable_responses.new > 0 || self.served.has_responses(Cohort::New);
        self.has_new_kept_waiting && !has_new_answered && self.unreadable_responses.old > 0
    }

    /// Whether the old containers had clients, of which none has reached a new container.
    fn have_clients_not_arrived(&self) -> bool {
        let had_clients = self.handover.responses.old as f64 >= MIN_SAMPLES;
        had_clients && self.attribution.are_clients_missing()
    }

    /// Whether the callers' requests fail or have slowed, and no other culprit explains that.
    fn do_callers_suffer(&self) -> bool {
        if self.callers.failures.differs_markedly() && !self.attribution.excuses_failures {
            return true;
        }
        // Where the service's own times can be read, they are the better evidence.
        self.are_results_unreadable() && self.callers.have_slowed() && !self.attribution.excuses_delays
    }

    /// Whether the results of most requests to the new containers cannot be seen, as under TLS.
    pub(in crate::verdict) fn are_results_unreadable(&self) -> bool {
        // An ingress sees the result of each request that it forwards.
        if self.forwarded.has_responses(Cohort::New) {
            return false;
        }
        let readable = self.main_traffic().failures.totals().new.count;
        let are_most_unreadable = self.unreadable_responses.new as f64 > readable;
        // Until the new containers respond, the old ones tell what to expect.
        let are_expected_unreadable = readable == 0.0 && self.unreadable_responses.old > 0;
        are_most_unreadable || are_expected_unreadable
    }
}
