//! What speaks against the new containers before any comparison proves it.

use warren_manager_state::{Container, clock::Timestamp};
use warren_measurements::Complaint;

use super::Evidence;
use crate::verdict::{
    comparison::{Cohort, MIN_SAMPLES, SEVERAL},
    witnesses::{Census, Corroboration, Relation},
};

impl Evidence {
    /// Replaces the complaints of the service with this qualified name, and of its callers.
    pub(in crate::verdict) fn hear<'a>(
        &mut self,
        service: &str,
        heard: &[(Relation, &Complaint)],
        containers: impl IntoIterator<Item = &'a Container>,
        now: Timestamp,
    ) {
        let counts = Corroboration {
            may_be_worse: self.is_blind()
                || !self.is_called
                || self.has_backlog()
                || self.forwarded.is_suspect()
                || self.served.is_suspect(),
            may_delay: self.has_kept_waiting || self.is_blind(),
        };
        let mut census =
            Census { is_called: self.is_called, is_suspended: self.is_suspended(now), ..Census::default() };
        for container in containers.into_iter().filter(|container| !container.status.state.is_terminal()) {
            match self.subject.cohort(container) {
                Some(Cohort::New) => census.does_new_serve |= container.status.serves(),
                _ => {
                    census.old_running += 1;
                    census.old_leaving += usize::from(!container.is_live());
                }
            }
        }
        self.witnesses.follow(census, now);
        self.witnesses.hear(service, heard, counts);
    }

    /// Whether the new containers look broken, or have gone unwatched for a while.
    pub(in crate::verdict) fn is_suspect(&self) -> bool {
        self.looks_broken() || self.suspended_until.is_some()
    }

    /// Whether anything speaks against the new containers, proven or not.
    pub(in crate::verdict) fn looks_broken(&self) -> bool {
        self.forwarded.is_suspect()
            || self.served.is_suspect()
            || self.may_hang_unreadably()
            || self.has_backlog()
            || self.witnesses.accuse()
            || (self.witnesses.miss_clients() && self.handover.old as f64 >= MIN_SAMPLES)
            || (self.callers.failures.differs_markedly() && !self.witnesses.excuses_failures)
            || (self.is_blind() && self.callers.have_slowed() && !self.witnesses.excuses_delays)
            || self.dns_queries.differs_grossly()
            || self.connects.differs_grossly()
    }

    /// Whether requests pile up at a new container. If only some hang, nothing counts them for a while.
    fn has_backlog(&self) -> bool {
        self.sampled
            .values()
            .any(|sampled| sampled.open_requests >= self.old_backlog.saturating_mul(2).saturating_add(SEVERAL))
    }

    /// Whether the results of most requests to the new containers cannot be seen. Until these respond, the old ones tell.
    pub(in crate::verdict) fn is_blind(&self) -> bool {
        let seen = self.main_traffic().failures.clone().counted(Cohort::New).count;
        let is_forwarded = self.forwarded.times[Cohort::New as usize].count() > 0;
        let unreadable = |cohort: Cohort| self.unreadable_responses[cohort as usize] as f64;
        !is_forwarded && (unreadable(Cohort::New) > seen || (seen == 0.0 && unreadable(Cohort::Old) > 0.0))
    }

    /// Whether the new containers have only kept requests waiting, where the old ones gave responses that cannot be read.
    fn may_hang_unreadably(&self) -> bool {
        let responses = |cohort: Cohort| self.unreadable_responses[cohort as usize];
        let has_answered = responses(Cohort::New) > 0 || self.served.times[Cohort::New as usize].count() > 0;
        self.has_kept_waiting && !has_answered && responses(Cohort::Old) > 0
    }
}
