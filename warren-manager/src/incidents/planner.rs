//! Decides which causes are one incident, and when its record is written. No I/O.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use warren_findings::cause::witnesses;
use warren_proto::v1;
use warren_spec::Stack;

use crate::{
    clock::Timestamp,
    findings::{Explained, Explanations},
    ids::IncidentId,
    state::{Incident, IncidentChange, State, stack_named, time_of},
};

/// An incident has ended when nothing has shown for this long. A new leader waits longer for its first reports.
const QUIET: Duration = Duration::from_secs(12);
const WARM_UP: Duration = Duration::from_secs(45);
/// A first cause may lack its replica and its log lines, or be premature. Within this time, a later one replaces it.
const SETTLING: Duration = Duration::from_secs(20);
/// The sightings in a row that make another culprit the cause. Signals do not return to the usual all at once.
const SIGHTINGS: usize = 6;
/// A service that has had this many incidents within the time gets its last one reopened instead.
const FLAPS: usize = 5;
const FLAPPING: Duration = Duration::from_secs(3600);
/// After a burst of writes, there is one per interval. Each record is also deleted once.
const BURST: u32 = 200;
const WRITE_INTERVAL: Duration = Duration::from_secs(30);
const MEASURE_INTERVAL: Duration = Duration::from_secs(6);

pub(super) const KEPT: Duration = Duration::from_secs(30 * 24 * 3600);
pub(super) const MAX_INCIDENTS: usize = 500;
const MAX_OPEN: usize = 50;
const MAX_PARTS: usize = 4;
const MAX_SERVICES: usize = 20;
const MAX_EARLIER_CAUSES: usize = 3;

/// The open incidents of one leader.
#[derive(Debug)]
pub(crate) struct IncidentPlanner {
    open: Vec<OpenIncident>,
    /// When a whole burst of writes is allowed again.
    rested_at: Timestamp,
}

#[derive(Debug)]
struct OpenIncident {
    /// It is ahead of the state.
    record: Incident,
    /// When its trouble last showed, and when it ends unless that shows again.
    last_seen: Timestamp,
    ends_at: Timestamp,
    /// Until then a cause replaces the one before. `None` once the result is written.
    settles_at: Option<Timestamp>,
    /// The latest causes of each stack, oldest first.
    sightings: BTreeMap<Stack, VecDeque<v1::RootCause>>,
    measured_at: Timestamp,
    is_unwritten: bool,
}

impl IncidentPlanner {
    /// Takes over the open incidents of an earlier leader.
    pub(crate) fn new(state: &State, now: Timestamp) -> Self {
        let open = state.open_incidents().map(|incident| OpenIncident {
            settles_at: None,
            is_unwritten: false,
            ..OpenIncident::new(Incident::clone(incident), now, now.after(WARM_UP))
        });
        Self { open: open.collect(), rested_at: now }
    }

    /// Takes the causes that show now, and returns what must be written. An incident lasts while a problem names it.
    pub(crate) fn plan(
        &mut self,
        state: &State,
        explanations: &Explanations,
        problems: &[v1::Problem],
        now: Timestamp,
        new_id: impl Fn() -> IncidentId,
        measure: impl Fn(&mut v1::Incident),
    ) -> Vec<IncidentChange> {
        let mut serious = Vec::from_iter(
            explanations.iter().filter_map(|(name, explained)| Some((name, explained, explained.serious_at?))),
        );
        // The longest chain begins nearest to the users.
        serious.sort_by_key(|(_, explained, _)| Reverse(explained.cause.chain.len()));
        let mut changes = Vec::from_iter(expired(state, now).map(IncidentChange::Delete));
        let mut sighted = BTreeSet::new();
        for (name, Explained { cause, .. }, at) in serious {
            let (stack, _) = Stack::split(name);
            let known = self.open.iter().position(|open| open.includes(&stack, cause));
            if known.is_none() && self.open.len() < MAX_OPEN {
                let record =
                    flapping(state, &stack, cause, now).unwrap_or_else(|| Incident { id: new_id(), parts: Vec::new() });
                self.open.push(OpenIncident::new(record, at, now));
            } else if known.is_none() {
                continue;
            }
            let index = known.unwrap_or(self.open.len() - 1);
            // In the first seconds, two ends of one chain may each have got an incident.
            let room = MAX_PARTS - self.open[index].record.parts.len();
            let twins = self.open.extract_if(index + 1.., |other| {
                let is_young = now.since(other.record.started_at()) <= WARM_UP;
                is_young && other.record.parts.len() <= room && other.includes(&stack, cause)
            });
            let written = twins.map(|twin| twin.record.id).filter(|id| state.incidents().any(|known| known.id == *id));
            changes.extend(written.map(IncidentChange::Delete));
            let open = &mut self.open[index];
            open.last_seen = open.last_seen.max(at);
            open.ends_at = now.after(QUIET);
            open.add(&stack, cause, sighted.insert((open.record.id.clone(), stack.clone())));
        }

        self.open.retain_mut(|open| {
            let has_ended =
                now >= open.ends_at && problems.iter().all(|problem| problem.incident != open.record.id.as_str());
            open.is_unwritten |= has_ended || open.settles_at.take_if(|at| now >= *at).is_some();
            for part in &mut open.record.parts {
                part.ended_at = has_ended.then(|| open.last_seen.to_proto());
            }
            // Also between writes: the history of a service goes when that is removed.
            if open.is_unwritten || now.since(open.measured_at) >= MEASURE_INTERVAL {
                open.measured_at = now;
                open.record.parts.iter_mut().for_each(&measure);
            }
            open.is_unwritten |= has_last_count(&open.record, state);
            if !open.is_unwritten || self.rested_at > now.after(WRITE_INTERVAL * BURST) {
                return true;
            }
            self.rested_at = self.rested_at.max(now).after(WRITE_INTERVAL);
            open.is_unwritten = false;
            changes.push(IncidentChange::Put(open.record.clone()));
            !has_ended
        });
        changes
    }
}

impl OpenIncident {
    fn new(record: Incident, last_seen: Timestamp, ends_at: Timestamp) -> Self {
        Self {
            record,
            last_seen,
            ends_at,
            settles_at: Some(ends_at.after(SETTLING)),
            sightings: BTreeMap::new(),
            measured_at: last_seen,
            is_unwritten: true,
        }
    }

    /// Whether a cause belongs to its record, or to one that is not recorded yet, and fits into it.
    fn includes(&self, stack: &Stack, cause: &v1::RootCause) -> bool {
        let parts = &self.record.parts;
        let fits = parts.len() < MAX_PARTS || parts.iter().any(|part| stack_named(&part.stack) == *stack);
        let is_sighted = self.sightings.iter().any(|(own, causes)| {
            let mut services = causes.iter().flat_map(|sighted| &sighted.chain);
            services.any(|name| own.resolve(name) == stack.resolve(&cause.chain[0]))
        });
        fits && (is_sighted || includes(&self.record, stack, cause))
    }

    /// Adds the cause of a service. `is_first` says that no other of its stack is nearer to the users now.
    fn add(&mut self, stack: &Stack, cause: &v1::RootCause, is_first: bool) {
        let Incident { id, parts } = &mut self.record;
        let service = &cause.chain[0];
        let Some(part) = parts.iter_mut().find(|part| stack_named(&part.stack) == *stack) else {
            parts.push(v1::Incident {
                id: id.to_string(),
                stack: stack.to_proto(),
                services: vec![service.clone()],
                started_at: cause.since,
                cause: Some(for_record(cause.clone())),
                ..Default::default()
            });
            parts.sort_by_key(|part| Reverse(part.cause.as_ref().map(|cause| cause.chain.len())));
            self.is_unwritten = true;
            return;
        };

        let sightings = self.sightings.entry(stack.clone()).or_default();
        let is_behind =
            |name: &String| part.cause.iter().chain(&*sightings).any(|known| known.chain[1..].contains(name));
        let is_inner = is_behind(service);
        if is_inner && cause.chain.iter().all(is_behind) {
            return;
        }
        part.services.retain(|known| !cause.chain[1..].contains(known));
        if !is_inner && !part.services.contains(service) && part.services.len() < MAX_SERVICES {
            part.services.push(service.clone());
            self.is_unwritten = true;
        }
        if !is_first {
            return;
        }
        if sightings.len() == SIGHTINGS {
            sightings.pop_front();
        }
        sightings.push_back(cause.clone());

        // Not the latest, which may be of a fault that is half mended.
        let mut cause = for_record(sightings[sightings.len() / 3].clone());
        let known = part.cause.get_or_insert_default();
        if known.chain.last() == cause.chain.last() {
            // Containers and their logs are deleted. Those of other witnesses may be for other readers.
            let is_alike = witnesses(known).eq(witnesses(&cause));
            if is_alike && cause.changes.len() < known.changes.len() {
                cause.changes = std::mem::take(&mut known.changes);
            }
            if is_alike && !known.log_lines.is_empty() && (cause.log_lines.is_empty() || self.settles_at.is_none()) {
                cause.log_lines = std::mem::take(&mut known.log_lines);
            }
            self.is_unwritten |= known.kind != cause.kind;
            *known = cause;
        } else if sightings.len() == SIGHTINGS && sightings.iter().all(|other| other.chain.last() == cause.chain.last())
        {
            let earlier = std::mem::replace(known, cause);
            part.earlier_causes.retain(|earlier| earlier.chain != known.chain);
            if self.settles_at.is_none() {
                // The first tells how it began.
                part.earlier_causes.truncate(MAX_EARLIER_CAUSES - 1);
                part.earlier_causes.push(earlier);
            }
            self.is_unwritten = true;
        }
        part.services.sort_by_key(|service| *service != known.chain[0]);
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

/// Whether a cause shares a service with an incident, or the loss or drain of a node.
fn includes(incident: &Incident, stack: &Stack, cause: &v1::RootCause) -> bool {
    let mut services = cause.chain.iter().map(|name| stack.resolve(name));
    let mut changes = incident.parts.iter().flat_map(|part| &part.cause).flat_map(|cause| &cause.changes);
    services.any(|(stack, name)| incident.touches(&stack.qualify(name)))
        || changes.any(|change| cause.changes.iter().any(|own| own.node == change.node && !own.node.is_empty()))
}

/// Returns the last incident with the same chain, if there have been too many.
fn flapping(state: &State, stack: &Stack, cause: &v1::RootCause, now: Timestamp) -> Option<Incident> {
    let is_same = |part: &v1::Incident| {
        stack_named(&part.stack) == *stack && part.cause.as_ref().is_some_and(|known| known.chain == cause.chain)
    };
    let recent = state.incidents().filter(|incident| incident.ended_at().is_some_and(|end| now.since(end) < FLAPPING));
    let same = Vec::from_iter(recent.filter(|incident| incident.parts.iter().any(is_same)));
    let last = same.iter().max_by_key(|incident| incident.started_at())?;
    let is_latest =
        !state.incidents().any(|other| other.started_at() > last.started_at() && includes(other, stack, cause));
    (same.len() >= FLAPS && is_latest).then(|| Incident::clone(last))
}

/// Returns an incident that is too old or, if there are too many, the oldest of the stack that has most.
fn expired(state: &State, now: Timestamp) -> Option<IncidentId> {
    let ended =
        || state.incidents().filter_map(|incident| incident.parts.first()).filter(|part| part.ended_at.is_some());
    let too_old = ended().find(|part| now.since(time_of(part.ended_at)) > KEPT);
    let surplus = || {
        state.incidents().nth(MAX_INCIDENTS)?;
        ended().min_by_key(|part| {
            (Reverse(ended().filter(|other| other.stack == part.stack).count()), time_of(part.ended_at))
        })
    };
    too_old.or_else(surplus).map(|part| part.id.as_str().into())
}

/// Drops what has no bound, the details of other faults, and the commands to undo, which the next change makes wrong.
fn for_record(mut cause: v1::RootCause) -> v1::RootCause {
    const LOG_LINES: usize = 6;
    cause.findings.clear();
    cause.changes.iter_mut().for_each(|change| change.undo.clear());
    cause.log_lines.truncate(LOG_LINES);
    for other in &mut cause.others {
        *other = for_record(std::mem::take(other));
        other.log_lines.clear();
    }
    cause.within_stack = cause.within_stack.map(|confined| Box::new(for_record(*confined)));
    cause
}
