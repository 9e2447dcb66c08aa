//! An incident that goes on: which causes belong to it, and which of them its record keeps.
//!
//! The record keeps one cause for each stack: that of the service nearest to the users, **at its worst time**. Three
//! things make the latest cause a bad choice:
//!
//! - The first is often premature: its chain is short, and it lacks the replica and the log lines. So for a while, the
//!   incident *settles*, and any later cause replaces it.
//! - The last is of a fault that is half mended, and has milder figures, or another end of its chain.
//! - The diagnosis may name another culprit for a moment. One that stays, further up or down the same chain, replaces the
//!   recorded one, which becomes an *earlier cause*. One on another chain gets an incident of its own.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use warren_findings::cause::witnesses;
use warren_manager_state::{Incident, clock::Timestamp, stack_named, time_of};
use warren_proto::v1::{self, Severity};
use warren_spec::Stack;

use super::retention::for_record;
use crate::causes::onsets_coincide;

/// The time in which nothing may show before an incident has ended. Then the history has its last step of 10 s in full.
const QUIET: Duration = Duration::from_secs(12);

/// The time that a new leader waits instead: for its first reports, and then for the 20 s that a delay must last.
const WARM_UP: Duration = Duration::from_secs(45);

/// The time for which an incident settles. Calls that hang, replicas and log lines each take about 10 s to show.
const SETTLING: Duration = Duration::from_secs(20);

/// The healthy time after which a fault is another one, even with the same culprit: four steps. A single fault that comes
/// and goes with its requests has shorter pauses.
const RECOVERY: Duration = Duration::from_secs(8);

/// The number of causes in a row that confirm another culprit: 12 s. Signals do not return to the usual all at once.
const SIGHTINGS: usize = 6;

/// The part of its worst figures that a later cause must reach to replace the recorded one. Figures scatter by about that
/// much, and the later cause knows more.
const ABOUT_AS_BAD: f64 = 0.8;

/// The most stacks in one record, the most services in one part, and the most earlier causes. A record is one log entry,
/// and hundreds are kept in every manager's memory.
const MAX_PARTS: usize = 4;
const MAX_SERVICES: usize = 20;
const MAX_EARLIER_CAUSES: usize = 3;

/// The cause of a service whose trouble is enough for an incident.
pub(super) struct Sighted<'a> {
    /// That of the service. The names in the cause are relative to it.
    pub(super) stack: Stack,
    pub(super) cause: &'a v1::RootCause,
    /// When its trouble last showed.
    pub(super) at: Timestamp,
    /// Whether its chain has had so many incidents lately that it gets no further one.
    pub(super) is_flapping: bool,
}

/// What a cause has in common with an incident, the closest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    /// It has the same culprit, or follows the loss or the drain of the same node.
    Culprit,
    /// It began at the same time, and the culprit of one is on the chain of the other.
    Path,
    /// It explains the same fault of the same service by a culprit elsewhere.
    Symptom,
}

#[derive(Debug)]
pub(super) struct OpenIncident {
    /// It is ahead of the state.
    pub(super) record: Incident,
    /// When its trouble last showed.
    pub(super) last_seen: Timestamp,
    /// When it ends, unless that shows again.
    ends_at: Timestamp,
    /// `None` once it has settled.
    settles_at: Option<Timestamp>,
    presence: Presence,
    /// The number of rounds since its own culprit last showed in which another has explained its symptom.
    rivals: usize,
    recent: BTreeMap<Stack, RecentCauses>,
    pub(super) measured_at: Timestamp,
    pub(super) is_unwritten: bool,
}

/// Whether the trouble of an incident shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    /// This leader has yet to see it.
    Inherited,
    /// It has shown in this round.
    Seen,
    /// It has shown before, or a problem still names it.
    Lingering,
    /// There has been a round without it.
    Recovered,
}

/// What has lately been seen of one stack's part.
#[derive(Debug, Default)]
struct RecentCauses {
    /// Oldest first.
    causes: VecDeque<v1::RootCause>,
    /// The worst figures of the recorded culprit since the incident has settled.
    worst: Option<Gravity>,
}

/// How bad a cause says that its fault is.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
struct Gravity {
    severity: Severity,
    failed_share: f64,
    mean_seconds: f64,
}

// === impl OpenIncident ===

impl OpenIncident {
    pub(super) fn new(record: Incident, last_seen: Timestamp, now: Timestamp) -> Self {
        Self {
            record,
            last_seen,
            ends_at: now.after(QUIET),
            settles_at: Some(now.after(SETTLING)),
            presence: Presence::Seen,
            rivals: 0,
            recent: BTreeMap::new(),
            measured_at: now,
            is_unwritten: true,
        }
    }

    pub(super) fn taken_over(record: Incident, now: Timestamp) -> Self {
        Self {
            ends_at: now.after(WARM_UP),
            settles_at: None,
            presence: Presence::Inherited,
            is_unwritten: false,
            ..Self::new(record, now, now)
        }
    }

    pub(super) fn is_settling(&self) -> bool {
        self.settles_at.is_some()
    }

    /// Whether it may still turn out to be a part of another incident.
    pub(super) fn is_young(&self, now: Timestamp) -> bool {
        now.since(self.record.started_at()) <= WARM_UP
    }

    /// Returns the number of stacks that its record has room for.
    pub(super) fn room(&self) -> usize {
        MAX_PARTS.saturating_sub(self.record.parts.len())
    }

    /// Says how a cause is related to it. `None` if the cause is of another incident, or does not fit into this one.
    pub(super) fn relation(&self, Sighted { stack, cause, is_flapping, .. }: &Sighted<'_>) -> Option<Relation> {
        let onset = time_of(cause.since);
        let has_part = self.record.parts.iter().any(|part| stack_named(&part.stack) == *stack);
        let is_next_fault = self.presence == Presence::Recovered && onset >= self.last_seen.after(RECOVERY);
        if (is_next_fault && !is_flapping) || !(has_part || self.room() > 0) {
            return None;
        }

        let chain = qualified_chain(stack, cause);
        let relations = self.known_causes().filter_map(|(own, known)| {
            let known_chain = qualified_chain(&own, known);
            if chain.last() == known_chain.last() || follow_same_node(cause, known) {
                return Some(Relation::Culprit);
            }
            if !began_together(cause, known) {
                return None;
            }
            if known_chain.contains(chain.last()?) || chain.contains(known_chain.last()?) {
                return Some(Relation::Path);
            }
            known_chain.contains(&chain[0]).then_some(Relation::Symptom)
        });
        relations.min()
    }

    /// Notes that another culprit explains its symptom, and returns whether that is still in doubt.
    pub(super) fn doubts_other_culprit(&mut self, now: Timestamp) -> bool {
        // Several services of the new chain may say so in one round. Only the first of them postpones the end, and counts.
        let ends_at = now.after(QUIET);
        if self.rivals < SIGHTINGS && self.ends_at < ends_at {
            self.rivals += 1;
            self.ends_at = ends_at;
        }
        self.rivals < SIGHTINGS
    }

    /// Adds the cause of a service. `is_nearest_to_users` says that no other of its stack has a longer chain now.
    pub(super) fn add(
        &mut self,
        sighted: &Sighted<'_>,
        started_at: Timestamp,
        is_nearest_to_users: bool,
        now: Timestamp,
    ) {
        let Sighted { stack, cause, at, .. } = sighted;
        self.last_seen = self.last_seen.max(*at);
        self.ends_at = now.after(QUIET);
        self.presence = Presence::Seen;
        self.rivals = 0;

        let is_settling = self.is_settling();
        let Some(part) = self.record.parts.iter_mut().find(|part| stack_named(&part.stack) == *stack) else {
            return self.add_part(stack, cause, started_at);
        };
        let recent = self.recent.entry(stack.clone()).or_default();

        let is_behind_another =
            |name: &String| part.cause.iter().chain(&recent.causes).any(|known| known.chain[1..].contains(name));
        let is_inner = is_behind_another(&cause.chain[0]);
        if cause.chain.iter().all(is_behind_another) {
            // It is the tail of a chain that is known.
            return;
        }

        // The record lists the services that no other affected one calls, so that no failure is counted twice.
        part.services.retain(|known| !cause.chain[1..].contains(known));
        if !is_inner && !part.services.contains(&cause.chain[0]) && part.services.len() < MAX_SERVICES {
            part.services.push(cause.chain[0].clone());
            self.is_unwritten = true;
        }
        if is_nearest_to_users {
            self.is_unwritten |= recent.update(part, cause, is_settling);
        }
    }

    /// Ends a round, and returns whether the incident has ended. `is_named` says that a problem names it.
    pub(super) fn end_round(&mut self, is_named: bool, now: Timestamp) -> bool {
        self.presence = match self.presence {
            Presence::Seen => Presence::Lingering,
            Presence::Lingering if !is_named => Presence::Recovered,
            unchanged => unchanged,
        };
        let has_ended = now >= self.ends_at && !is_named;
        let has_settled = self.settles_at.take_if(|at| now >= *at).is_some();
        self.is_unwritten |= has_ended || has_settled;
        for part in &mut self.record.parts {
            part.ended_at = has_ended.then(|| self.last_seen.to_proto());
        }
        has_ended
    }

    fn add_part(&mut self, stack: &Stack, cause: &v1::RootCause, started_at: Timestamp) {
        let Incident { id, parts } = &mut self.record;
        parts.push(v1::Incident {
            id: id.to_string(),
            stack: stack.to_proto(),
            services: vec![cause.chain[0].clone()],
            started_at: Some(started_at.to_proto()),
            cause: Some(for_record(cause.clone())),
            ..Default::default()
        });
        // The first part is the one nearest to the users.
        parts.sort_by_key(|part| Reverse(part.cause.as_ref().map(|cause| cause.chain.len())));
        self.is_unwritten = true;
    }

    /// Returns its recorded causes and the latest ones, each with the stack to which its names are relative.
    fn known_causes(&self) -> impl Iterator<Item = (Stack, &v1::RootCause)> {
        let recorded =
            self.record.parts.iter().filter_map(|part| Some((stack_named(&part.stack), part.cause.as_ref()?)));
        let latest =
            self.recent.iter().flat_map(|(stack, recent)| recent.causes.iter().map(|cause| (stack.clone(), cause)));
        recorded.chain(latest)
    }
}

// === impl RecentCauses ===

impl RecentCauses {
    /// Takes the latest cause of a part, and updates the recorded one. Returns whether that must be written.
    fn update(&mut self, part: &mut v1::Incident, latest: &v1::RootCause, is_settling: bool) -> bool {
        if self.causes.len() == SIGHTINGS {
            self.causes.pop_front();
        }
        self.causes.push_back(latest.clone());
        // One from 6 s ago, a third into the queue: the latest may be of a fault that is half mended.
        let candidate = for_record(self.causes[self.causes.len() / 3].clone());
        let recorded = part.cause.get_or_insert_default();

        let mut must_be_written = false;
        if recorded.chain.last() == candidate.chain.last() {
            if self.is_about_worst(recorded, &candidate, is_settling) {
                // A bad release begins at one replica, which must not keep the blame.
                must_be_written = recorded.kind != candidate.kind || recorded.replica != candidate.replica;
                replace_keeping_details(recorded, candidate, is_settling);
            }
        } else if self.all_blame(&candidate) {
            let earlier = std::mem::replace(recorded, candidate);
            self.worst = None;
            part.earlier_causes.retain(|earlier| earlier.chain != recorded.chain);
            if !is_settling {
                // The first ones stay, because they tell how it began.
                part.earlier_causes.truncate(MAX_EARLIER_CAUSES - 1);
                part.earlier_causes.push(earlier);
            }
            must_be_written = true;
        }

        part.services.sort_by_key(|service| Some(service) != recorded.chain.first());
        must_be_written
    }

    /// Whether a cause with the recorded culprit is of the incident's worst time so far, or about as bad.
    fn is_about_worst(&mut self, recorded: &v1::RootCause, candidate: &v1::RootCause, is_settling: bool) -> bool {
        let gravity = Gravity::of(candidate);
        // The figures of a service nearer to the users cannot be compared with those behind it.
        if is_settling || candidate.chain.len() > recorded.chain.len() {
            self.worst = Some(gravity);
            return true;
        }
        let worst = self.worst.get_or_insert(Gravity::of(recorded));
        if gravity > *worst {
            *worst = gravity;
        }
        gravity.is_about_as_bad_as(*worst)
    }

    fn all_blame(&self, cause: &v1::RootCause) -> bool {
        self.causes.len() == SIGHTINGS && self.causes.iter().all(|other| other.chain.last() == cause.chain.last())
    }
}

// === impl Gravity ===

impl Gravity {
    fn of(cause: &v1::RootCause) -> Self {
        Self {
            severity: cause.severity(),
            failed_share: cause.failed_share.unwrap_or_default(),
            mean_seconds: cause.mean_seconds.unwrap_or_default(),
        }
    }

    fn is_about_as_bad_as(self, worst: Self) -> bool {
        // Times matter only while nothing fails.
        let are_figures_alike = if worst.failed_share > 0.0 {
            self.failed_share >= ABOUT_AS_BAD * worst.failed_share
        } else {
            self.mean_seconds >= ABOUT_AS_BAD * worst.mean_seconds
        };
        self.severity >= worst.severity && are_figures_alike
    }
}

/// Replaces a cause with a later one, but keeps the changes and log lines that it has lost: containers and their logs are
/// deleted.
fn replace_keeping_details(recorded: &mut v1::RootCause, mut later: v1::RootCause, is_settling: bool) {
    // The lines of other witnesses may be for other readers.
    if witnesses(recorded).eq(witnesses(&later)) {
        if later.changes.len() < recorded.changes.len() {
            later.changes = std::mem::take(&mut recorded.changes);
        }
        // The lines of the first seconds say how it began.
        if !recorded.log_lines.is_empty() && (later.log_lines.is_empty() || !is_settling) {
            later.log_lines = std::mem::take(&mut recorded.log_lines);
        }
    }
    *recorded = later;
}

pub(super) fn began_together(one: &v1::RootCause, other: &v1::RootCause) -> bool {
    onsets_coincide(time_of(one.since), time_of(other.since))
}

fn qualified_chain(own: &Stack, cause: &v1::RootCause) -> Vec<String> {
    Vec::from_iter(cause.chain.iter().map(|name| {
        let (stack, name) = own.resolve(name);
        stack.qualify(name)
    }))
}

/// Whether two causes follow the loss or the drain of one node. Then the node is their culprit.
fn follow_same_node(one: &v1::RootCause, other: &v1::RootCause) -> bool {
    let mut nodes = one.changes.iter().map(|change| &change.node).filter(|node| !node.is_empty());
    nodes.any(|node| other.changes.iter().any(|change| change.node == *node))
}
