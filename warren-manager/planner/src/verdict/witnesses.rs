//! Holds an incident against a deployment, if it began with it and nothing else explains it; see ADR 69.

use std::{collections::BTreeSet, ops::RangeInclusive, time::Duration};

use warren_manager_state::clock::Timestamp;
use warren_measurements::Complaint;

/// An onset is the beginning of a step of reports, which may be this much before its cause.
const ONSET_ERROR: Duration = Duration::from_secs(5);
/// Trouble that begins later than this after a change of containers is not due to it.
pub(super) const COINCIDENT: Duration = Duration::from_secs(30);
/// The time after a change of containers in which clients reconnect, and caches fill.
const RECOVERY: Duration = Duration::from_secs(15);

/// What a service with a complaint is to the deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    Deployed,
    Caller,
    /// Its own containers change too, or those of another of its peers.
    DisturbedCaller,
}

/// The containers of a deployment at one time. Any change of it may disturb clients for a while.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Census {
    pub(super) old_running: usize,
    pub(super) old_leaving: usize,
    pub(super) does_new_serve: bool,
    /// Whether a new one has had a request.
    pub(super) is_called: bool,
    pub(super) is_suspended: bool,
}

/// What the counts of the new containers add to complaints.
#[derive(Clone, Copy, Debug)]
pub(super) struct Corroboration {
    /// They look worse than the old ones, or cannot be compared.
    pub(super) may_be_worse: bool,
    /// They have kept a request waiting, or that might not show.
    pub(super) may_delay: bool,
}

#[derive(Debug, Default)]
pub(super) struct Witnesses {
    census: Option<Census>,
    /// From the first change that clients can notice to the latest.
    changes: Option<RangeInclusive<Timestamp>>,
    /// The complaints that did not begin with a change. They are remembered, because onsets move and changes follow.
    unrelated: BTreeSet<(String, Option<String>)>,
    accusations: Vec<(Relation, Complaint)>,
    /// Whether the callers' trouble leads only to others, and whether failures are a part of it.
    pub(super) excuses_delays: bool,
    pub(super) excuses_failures: bool,
}

impl Witnesses {
    pub(super) fn follow(&mut self, census: Census, now: Timestamp) {
        let has_begun = census.does_new_serve || census.old_leaving > 0 || census.old_running == 0;
        if self.census.replace(census) != Some(census) && has_begun {
            self.changes = Some(self.changes.as_ref().map_or(now, |changes| *changes.start())..=now);
        }
    }

    /// Replaces the complaints about the deployment of a service.
    pub(super) fn hear(&mut self, service: &str, heard: &[(Relation, &Complaint)], counts: Corroboration) {
        self.unrelated.retain(|known| heard.iter().any(|(_, complaint)| identity(complaint) == *known));
        self.accusations.clear();
        let mut of_callers = Vec::new();
        let census = self.census.unwrap_or_default();
        let is_exposed = census.does_new_serve && !census.is_suspended && (census.is_called || census.old_running == 0);
        for &(relation, complaint) in heard {
            let points_here = match (&complaint.culprit, relation) {
                (Some(culprit), _) => culprit == service && counts.may_be_worse,
                (None, Relation::Deployed) => counts.may_be_worse,
                // A response may be wrong in ways that only its caller sees.
                (None, Relation::Caller) => !complaint.has_waits || counts.may_delay,
                (None, Relation::DisturbedCaller) => false,
            };
            let onset = time(complaint.onset);
            let is_older = self.changes.as_ref().is_none_or(|changes| onset.after(ONSET_ERROR) < *changes.start());
            if is_older || self.changed_at().is_some_and(|at| onset > at.after(COINCIDENT)) {
                self.unrelated.insert(identity(complaint));
            }
            if points_here && is_exposed && !self.unrelated.contains(&identity(complaint)) {
                self.accusations.push((relation, complaint.clone()));
            }
            if relation != Relation::Deployed && !is_older {
                let is_involved =
                    [&complaint.culprit, &complaint.sole_victim].into_iter().flatten().any(|name| name == service);
                of_callers.push((complaint, complaint.culprit.is_some() && !is_involved));
            }
        }
        self.excuses_delays = !of_callers.is_empty() && of_callers.iter().all(|(_, blames_others)| *blames_others);
        self.excuses_failures =
            self.excuses_delays && of_callers.iter().any(|(complaint, _)| complaint.failure_rise.is_some());
    }

    pub(super) fn changed_at(&self) -> Option<Timestamp> {
        self.changes.as_ref().map(|changes| *changes.end())
    }

    /// Whether the old containers are leaving, and none of their clients has reached a new one.
    pub(super) fn miss_clients(&self) -> bool {
        self.census.is_some_and(|census| !census.is_called && census.old_leaving == census.old_running)
    }

    pub(super) fn accuse(&self) -> bool {
        !self.accusations.is_empty()
    }

    /// Returns an incident that has outlasted the change itself. `threshold` is the tolerated rise of failures.
    pub(super) fn incident(&self, threshold: f64) -> Option<&(Relation, Complaint)> {
        let recovered_at = self.changed_at()?.after(RECOVERY);
        self.accusations.iter().find(|(_, complaint)| {
            let lasts = time(complaint.last) >= recovered_at.max(time(complaint.onset).after(ONSET_ERROR));
            complaint.is_serious && lasts && complaint.failure_rise.unwrap_or(1.0) > threshold
        })
    }
}

fn identity(complaint: &Complaint) -> (String, Option<String>) {
    (complaint.service.clone(), complaint.culprit.clone())
}

pub(super) fn time(unix_seconds: i64) -> Timestamp {
    Timestamp(unix_seconds.max(0) as u64 * 1000)
}
