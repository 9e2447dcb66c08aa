//! Decides which complaints are due to a deployment; see ADR 69.
//!
//! A release can be broken without a failure that the kernel sees, as with a wrong body. Then the diagnosis still finds
//! trouble at the service or at its callers. Such a complaint is *attributed* to the deployment if all of this holds:
//!
//! - Clients are exposed to the new containers.
//! - It began with a change of containers: not before the first, and at most 30 s after the latest.
//! - It points to the deployed service, or to no other culprit.
//!
//! An attributed complaint prolongs the watch. It makes the verdict "worse" only if it is serious and still goes on 15
//! s after the latest change, because a good release also cuts connections.
//!
//! Complaints can speak for a deployment too: if those of its callers all lead to other culprits, they *excuse* what
//! the callers' own counts show.

use std::{collections::BTreeSet, time::Duration};

use warren_manager_state::clock::Timestamp;
use warren_measurements::Complaint;

/// The time by which an onset may precede its cause: the diagnosis dates it to the beginning of a step of reports.
/// A judgement: a shorter time would take a release's own trouble for an older one, and a longer one the reverse.
const ONSET_ERROR: Duration = Duration::from_secs(5);

/// Trouble that begins later than this after a change of containers is not due to it. A longer time would blame more
/// coincidences on a release. See "Incidents" in docs/reference/deployments.md.
pub(super) const MAX_ONSET_DELAY: Duration = Duration::from_secs(30);

/// The time after a change of containers in which clients reconnect and caches fill, also after a good release. See
/// "Incidents" in docs/reference/deployments.md.
const SETTLING_TIME: Duration = Duration::from_secs(15);

/// The rise in the share of failures, from 0 to 1, that stands in for a complaint about slow requests. It is the
/// largest, so only a threshold of 100 % tolerates it.
const RISE_IF_ONLY_SLOW: f64 = 1.0;

/// What a service with a complaint is to the deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// It is the service that is being deployed.
    Deployed,
    /// It calls that service, and nothing else changes for it.
    Caller,
    /// It calls that service, but its own containers change too, or those of another of its peers.
    DisturbedCaller,
}

/// A complaint of the deployed service, or of one of its callers.
#[derive(Clone, Debug)]
pub(super) struct RelatedComplaint {
    pub(super) relation: Relation,
    pub(super) complaint: Complaint,
}

/// How far the replacement of containers has got. Any change of it may disturb clients for a while.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RolloutState {
    /// The number of containers of earlier revisions that have not ended.
    pub(super) old_running: usize,
    /// How many of these are on their way out.
    pub(super) old_leaving: usize,
    /// Whether a new container is ready.
    pub(super) does_new_serve: bool,
    /// Whether a new container has had a request.
    pub(super) is_new_called: bool,
    /// Whether a backup pauses a service of the stack.
    pub(super) is_suspended: bool,
}

/// What the new containers' own counts leave possible. A complaint that they contradict is not attributed.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnSymptoms {
    /// Whether they look worse than the old ones, or cannot be compared.
    pub(super) may_be_worse: bool,
    /// Whether they have kept a request waiting, or that might not show.
    pub(super) may_delay: bool,
}

/// The changes of a deployment's containers, and the complaints that are due to them.
#[derive(Debug, Default)]
pub(super) struct Attribution {
    rollout: Option<RolloutState>,
    changes: Option<ChangeTimes>,
    /// The complaints that did not begin with a change. They are remembered, because onsets move and changes follow.
    unrelated: BTreeSet<ComplaintKey>,
    attributed: Vec<RelatedComplaint>,
    /// Whether callers have complaints, and all of them lead to other culprits.
    pub(super) excuses_delays: bool,
    /// Whether, in addition, one of those complaints is about failures. The cause of a delay excuses no failures.
    pub(super) excuses_failures: bool,
}

/// The times of the first and the latest change of containers that clients can notice.
#[derive(Clone, Copy, Debug)]
struct ChangeTimes {
    first: Timestamp,
    last: Timestamp,
}

/// What identifies a complaint from one period to the next.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ComplaintKey {
    service: String,
    culprit: Option<String>,
}

// === impl RelatedComplaint ===

impl RelatedComplaint {
    /// Whether the deployed service, which has this qualified name, may be the cause.
    fn points_to(&self, service: &str, symptoms: OwnSymptoms) -> bool {
        // Counts over all requests cannot show that a rare route works.
        let may_be_worse = symptoms.may_be_worse || self.complaint.is_of_route;
        match (&self.complaint.culprit, self.relation) {
            (Some(culprit), _) => culprit == service && may_be_worse,
            (None, Relation::Deployed) => may_be_worse,
            // A response may be wrong in ways that only its caller sees. But a delay would show at the service too.
            (None, Relation::Caller) => !self.complaint.has_waits || symptoms.may_delay,
            (None, Relation::DisturbedCaller) => false,
        }
    }

    /// Whether it has a culprit, and the service with this qualified name has no part in that.
    fn blames_other_than(&self, service: &str) -> bool {
        let Some(culprit) = &self.complaint.culprit else { return false };
        // A culprit that answers only this service with errors may be getting bad requests from it.
        culprit != service && self.complaint.sole_victim.as_deref() != Some(service)
    }
}

// === impl RolloutState ===

impl RolloutState {
    /// Whether clients can have noticed the deployment. A new container that is still starting disturbs none.
    fn is_noticeable(self) -> bool {
        self.does_new_serve || self.old_leaving > 0 || self.old_running == 0
    }

    /// Whether clients depend on the new containers now.
    fn exposes_clients(self) -> bool {
        // Without old containers they do, even if none of their requests gets through.
        let is_new_needed = self.is_new_called || self.old_running == 0;
        self.does_new_serve && is_new_needed && !self.is_suspended
    }
}

// === impl Attribution ===

impl Attribution {
    /// Replaces the state of the rollout, and notes the time if it has changed.
    pub(super) fn set_rollout(&mut self, rollout: RolloutState, now: Timestamp) {
        let has_changed = self.rollout != Some(rollout);
        self.rollout = Some(rollout);
        if has_changed && rollout.is_noticeable() {
            let first = self.changes.map_or(now, |changes| changes.first);
            self.changes = Some(ChangeTimes { first, last: now });
        }
    }

    /// Replaces the complaints about the deployment of the service with this qualified name.
    pub(super) fn set_complaints(&mut self, service: &str, complaints: &[RelatedComplaint], symptoms: OwnSymptoms) {
        // A complaint that has ended gets a new chance to be attributed when it comes back.
        self.unrelated.retain(|key| complaints.iter().any(|related| ComplaintKey::of(&related.complaint) == *key));

        self.attributed.clear();
        let are_clients_exposed = self.rollout.is_some_and(RolloutState::exposes_clients);
        for related in complaints {
            let key = ComplaintKey::of(&related.complaint);
            if self.began_before_changes(&related.complaint) || self.began_long_after_changes(&related.complaint) {
                self.unrelated.insert(key);
            } else if are_clients_exposed && related.points_to(service, symptoms) && !self.unrelated.contains(&key) {
                self.attributed.push(related.clone());
            }
        }
        self.update_excuses(service, complaints);
    }

    fn update_excuses(&mut self, service: &str, complaints: &[RelatedComplaint]) {
        // Older trouble is in the callers' baseline, so it explains no difference.
        let of_callers: Vec<_> = complaints
            .iter()
            .filter(|related| related.relation != Relation::Deployed && !self.began_before_changes(&related.complaint))
            .collect();
        let all_blame_others = of_callers.iter().all(|related| related.blames_other_than(service));
        let have_failures = of_callers.iter().any(|related| related.complaint.failure_rise.is_some());
        self.excuses_delays = !of_callers.is_empty() && all_blame_others;
        self.excuses_failures = self.excuses_delays && have_failures;
    }

    /// Whether a complaint began before the first change, or there has been no change yet.
    fn began_before_changes(&self, complaint: &Complaint) -> bool {
        let Some(changes) = self.changes else { return true };
        timestamp(complaint.onset).after(ONSET_ERROR) < changes.first
    }

    fn began_long_after_changes(&self, complaint: &Complaint) -> bool {
        let Some(changes) = self.changes else { return false };
        timestamp(complaint.onset) > changes.last.after(MAX_ONSET_DELAY)
    }

    /// Returns the time of the latest change of containers that clients can notice.
    pub(super) fn last_change_at(&self) -> Option<Timestamp> {
        self.changes.map(|changes| changes.last)
    }

    /// Whether all old containers are leaving or gone, and none of their clients has reached a new one.
    pub(super) fn are_clients_missing(&self) -> bool {
        let Some(rollout) = self.rollout else { return false };
        !rollout.is_new_called && rollout.old_leaving == rollout.old_running
    }

    /// Whether any complaint is attributed to the deployment, serious or not.
    pub(super) fn has_attributed_complaints(&self) -> bool {
        !self.attributed.is_empty()
    }

    /// Returns an attributed complaint that makes the verdict "worse". `threshold` is the tolerated rise of failures.
    pub(super) fn incident(&self, threshold: f64) -> Option<&RelatedComplaint> {
        let settled_at = self.last_change_at()?.after(SETTLING_TIME);
        self.attributed.iter().find(|related| {
            let complaint = &related.complaint;
            let last_seen = timestamp(complaint.last);
            let outlasts_change = last_seen >= settled_at;
            let outlasts_onset = last_seen >= timestamp(complaint.onset).after(ONSET_ERROR);
            let exceeds_threshold = complaint.failure_rise.unwrap_or(RISE_IF_ONLY_SLOW) > threshold;
            complaint.is_serious && outlasts_change && outlasts_onset && exceeds_threshold
        })
    }
}

// === impl ComplaintKey ===

impl ComplaintKey {
    fn of(complaint: &Complaint) -> Self {
        Self { service: complaint.service.clone(), culprit: complaint.culprit.clone() }
    }
}

/// Converts a time of a complaint.
pub(super) fn timestamp(unix_seconds: i64) -> Timestamp {
    Timestamp(0).after(Duration::from_secs(unix_seconds.max(0) as u64))
}
