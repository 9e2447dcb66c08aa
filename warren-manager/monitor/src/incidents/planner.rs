//! Decides which causes are one incident, and when its record is written.
//!
//! Every two seconds, the planner gets the causes of all services whose trouble is enough for an incident. It takes the
//! longest chain first, which begins nearest to the users. Each cause joins the open incident to which it is
//! [related](Relation), or begins one. An incident ends when nothing of it has shown for a while, and no problem names it.
//!
//! A record is written when it begins, once its cause has settled, when that changes, and when it ends. In between, the
//! leader's copy is ahead of the state.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use warren_findings::cause;
use warren_manager_state::{Incident, IncidentChange, State, clock::Timestamp, ids::IncidentId, stack_named, time_of};
use warren_proto::v1;
use warren_spec::Stack;

use super::{
    open::{OpenIncident, Relation, Sighted, began_together},
    retention,
};
use crate::causes::{Explained, Explanations};

/// The most incidents that are open at a time. Beyond that the cluster has one large outage, and more records say no more.
const MAX_OPEN: usize = 50;

/// The number of writes that may follow each other at once: the beginning, the settled cause, one change and the end of
/// [`MAX_OPEN`] incidents.
const BURST: u32 = 200;

/// The time between two writes after such a burst. Services that flap must not keep Raft busy.
const WRITE_INTERVAL: Duration = Duration::from_secs(30);

/// The time between two readings of an open incident's counts: three reports of a node. That much is lost if its service is
/// removed, whose history goes with it.
const MEASURE_INTERVAL: Duration = Duration::from_secs(6);

/// The open incidents of one leader.
#[derive(Debug)]
pub struct IncidentPlanner {
    /// Oldest first.
    open: Vec<OpenIncident>,
    /// When a whole burst of writes is allowed again.
    rested_at: Timestamp,
}

impl IncidentPlanner {
    /// Takes over the open incidents of an earlier leader.
    #[must_use]
    pub fn new(state: &State, now: Timestamp) -> Self {
        let open = state.open_incidents().map(|incident| OpenIncident::taken_over(Incident::clone(incident), now));
        Self { open: open.collect(), rested_at: now }
    }

    /// Takes the causes that show now, and returns what must be written. `measure` sets the counts of a record's part,
    /// up to a time.
    pub fn plan(
        &mut self,
        state: &State,
        explanations: &Explanations,
        problems: &[v1::Problem],
        now: Timestamp,
        new_id: impl Fn() -> IncidentId,
        measure: impl Fn(&mut v1::Incident, Timestamp),
    ) -> Vec<IncidentChange> {
        let mut changes = Vec::from_iter(retention::expired(state, now).map(IncidentChange::Delete));

        let mut sighted = Vec::new();
        for (service, explained) in explanations {
            sighted.extend(self.causes_of_incidents(state, service, explained, now));
        }
        sighted.sort_by_key(|sighted| Reverse(sighted.cause.chain.len()));

        // The parts of incidents that have had a cause in this round.
        let mut parts_with_cause = BTreeSet::new();
        for sighted in sighted {
            let Some(id) = self.assign(state, &sighted, now, &new_id) else { continue };
            let twins = self.remove_twins(&id, &sighted, now);
            let written = twins.into_iter().filter(|twin| state.incidents().any(|known| known.id == *twin));
            changes.extend(written.map(IncidentChange::Delete));

            let started_at = self.beginning(state, &id, &sighted);
            let is_nearest_to_users = parts_with_cause.insert((id.clone(), sighted.stack.clone()));
            if let Some(incident) = self.open.iter_mut().find(|incident| incident.record.id == id) {
                incident.add(&sighted, started_at, is_nearest_to_users, now);
            }
        }

        for mut incident in std::mem::take(&mut self.open) {
            let is_named = problems.iter().any(|problem| problem.incident == incident.record.id.as_str());
            let has_ended = incident.end_round(is_named, now);
            if incident.is_unwritten || now.since(incident.measured_at) >= MEASURE_INTERVAL {
                incident.measured_at = now;
                // While it only waits for its end, failures are those of the next outage.
                let until = if is_named { now } else { incident.last_seen };
                incident.record.parts.iter_mut().for_each(|part| measure(part, until));
            }
            incident.is_unwritten |= has_last_count(&incident.record, state);

            if incident.is_unwritten && self.take_write(now) {
                incident.is_unwritten = false;
                changes.push(IncidentChange::Put(incident.record.clone()));
                if has_ended {
                    continue;
                }
            }
            self.open.push(incident);
        }
        changes
    }

    /// Returns those causes of a service that belong to incidents: the first, and further ones of other outages.
    ///
    /// If a second backend fails while the first is still down, each has a cause and an incident. Two that fail together
    /// are one outage.
    fn causes_of_incidents<'a>(
        &self,
        state: &State,
        service: &str,
        explained: &'a Explained,
        now: Timestamp,
    ) -> Vec<Sighted<'a>> {
        let Some(at) = explained.incident_at else { return Vec::new() };
        let (stack, _) = Stack::split(service);
        // A chronic fault may come first, and is not what has happened.
        let mut all = cause::all(&explained.cause).filter(|cause| cause.since.is_some()).map(|cause| {
            let is_flapping = retention::last_flap(state, &stack, cause, now).is_some();
            Sighted { stack: stack.clone(), cause, at, is_flapping }
        });
        let Some(first) = all.next() else { return Vec::new() };

        let further = Vec::from_iter(all.filter(|other| {
            // The remaining causes are those of its peers, which have their own turn.
            let explains_own_failures = other.cause.failed_share.is_some();
            let is_of_own_calls = other.cause.kind() == v1::CauseKind::Calls && other.cause.chain.len() == 2;
            let is_open = self.open.iter().any(|incident| incident.relation(other) == Some(Relation::Culprit));
            if is_open {
                explains_own_failures || is_of_own_calls
            } else {
                explains_own_failures && !began_together(first.cause, other.cause)
            }
        }));
        [first].into_iter().chain(further).collect()
    }

    /// Finds or opens the incident of a cause. `None` if there is no room, or the cause may be a passing error of the
    /// diagnosis.
    fn assign(
        &mut self,
        state: &State,
        sighted: &Sighted<'_>,
        now: Timestamp,
        new_id: impl Fn() -> IncidentId,
    ) -> Option<IncidentId> {
        let related = self.open.iter_mut().filter_map(|incident| Some((incident.relation(sighted)?, incident)));
        // The closest relation wins. Among young incidents the oldest does, because the others will be merged into it:
        // of equal keys, `min_by_key` returns the first.
        let closest = related.min_by_key(|(relation, incident)| match relation {
            Relation::Path if incident.is_young(now) => Relation::Culprit,
            relation => *relation,
        });
        if let Some((relation, incident)) = closest {
            if relation != Relation::Symptom || incident.is_settling() {
                return Some(incident.record.id.clone());
            }
            if incident.doubts_other_culprit(now) {
                return None;
            }
        }

        if self.open.len() >= MAX_OPEN {
            return None;
        }
        let reopened = retention::flapping(state, &sighted.stack, sighted.cause, now);
        let record = reopened.unwrap_or_else(|| Incident { id: new_id(), parts: Vec::new() });
        let id = record.id.clone();
        self.open.push(OpenIncident::new(record, sighted.at, now));
        Some(id)
    }

    /// Drops the young incidents that a cause joins with the one that is kept. In the first seconds of an outage, the two
    /// ends of a chain may each have got one.
    fn remove_twins(&mut self, kept: &IncidentId, sighted: &Sighted<'_>, now: Timestamp) -> Vec<IncidentId> {
        let room = self.open.iter().find(|incident| incident.record.id == *kept).map_or(0, OpenIncident::room);
        let twins = self.open.extract_if(.., |other| {
            let is_related = other.relation(sighted).is_some_and(|relation| relation <= Relation::Path);
            other.record.id != *kept && is_related && other.is_young(now) && other.record.parts.len() <= room
        });
        twins.map(|twin| twin.record.id).collect()
    }

    /// Returns from when a service's failures belong to an incident: its onset, unless another incident has them by then.
    fn beginning(&self, state: &State, id: &IncidentId, sighted: &Sighted<'_>) -> Timestamp {
        let counts_it = |record: &Incident| {
            let mut parts = record.parts.iter().filter(|part| stack_named(&part.stack) == sighted.stack);
            record.id != *id && parts.any(|part| part.services.contains(&sighted.cause.chain[0]))
        };
        let open = self.open.iter().filter(|other| counts_it(&other.record)).map(|other| other.last_seen);
        let ended = state.incidents().filter(|other| counts_it(other)).filter_map(|other| other.ended_at());
        open.chain(ended).fold(time_of(sighted.cause.since), Timestamp::max).min(sighted.at)
    }

    /// Takes one write from the budget, if that has one.
    fn take_write(&mut self, now: Timestamp) -> bool {
        if self.rested_at > now.after(WRITE_INTERVAL * BURST) {
            return false;
        }
        self.rested_at = self.rested_at.max(now).after(WRITE_INTERVAL);
        true
    }
}

/// Whether only this record knows of some failures: they are not written, and their service is gone with its history.
fn has_last_count(record: &Incident, state: &State) -> bool {
    let written = state.open_incidents().filter(|known| known.id == record.id).flat_map(|known| &known.parts);
    written.zip(&record.parts).any(|(written, part)| {
        let is_gone = |name: &String| state.service_named(&stack_named(&part.stack), name).is_none();
        written.failed_requests < part.failed_requests && part.services.iter().all(is_gone)
    })
}
