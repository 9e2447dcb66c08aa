//! Keeps the records of incidents small and few. They are in the state, so every manager and every backup has all of them.

use std::{cmp::Reverse, time::Duration};

use warren_manager_state::{Incident, State, clock::Timestamp, ids::IncidentId, stack_named, time_of};
use warren_proto::v1;
use warren_spec::Stack;

/// How long an incident is kept after its end: long enough for a monthly review.
pub(super) const KEPT: Duration = Duration::from_secs(30 * 24 * 3600);

/// The most incidents that are kept. With their charts, they take a few megabytes.
pub(super) const MAX_INCIDENTS: usize = 500;

/// The number of incidents with the same chain, within [`FLAPPING`], from which the last one is reopened. A list with more
/// of them would hide all others.
const FLAPS: usize = 5;

/// The time within which they count: the hour after which notifiers forget a problem too.
const FLAPPING: Duration = Duration::from_secs(3600);

/// The most log lines of a recorded cause: those of the culprit and of its client.
const MAX_LOG_LINES: usize = 6;

/// Returns the last incident with the same chain as a cause, if there have been too many.
pub(super) fn flapping(state: &State, stack: &Stack, cause: &v1::RootCause, now: Timestamp) -> Option<Incident> {
    let last = last_flap(state, stack, cause, now)?;

    // Reopened, it would span another incident of these services, and count its failures too.
    let shares_service = |other: &Incident| {
        cause.chain.iter().map(|name| stack.resolve(name)).any(|(stack, name)| other.touches(&stack.qualify(name)))
    };
    let has_successor = state.incidents().any(|other| other.started_at() > last.started_at() && shares_service(other));
    (!has_successor).then(|| Incident::clone(last))
}

/// Returns the last incident with a cause's chain, if there have been [`FLAPS`] of them lately.
pub(super) fn last_flap<'a>(
    state: &'a State,
    stack: &Stack,
    cause: &v1::RootCause,
    now: Timestamp,
) -> Option<&'a Incident> {
    let has_same_chain = |part: &v1::Incident| {
        stack_named(&part.stack) == *stack && part.cause.as_ref().is_some_and(|known| known.chain == cause.chain)
    };
    let recent = state.incidents().filter(|incident| incident.ended_at().is_some_and(|end| now.since(end) < FLAPPING));
    let same = Vec::from_iter(recent.filter(|incident| incident.parts.iter().any(has_same_chain)));
    if same.len() < FLAPS {
        return None;
    }
    same.into_iter().map(|incident| &**incident).max_by_key(|incident| incident.started_at())
}

/// Returns an incident that is too old or, if there are too many, the oldest of the stack that has most.
pub(super) fn expired(state: &State, now: Timestamp) -> Option<IncidentId> {
    let first_parts = state.incidents().filter_map(|incident| incident.parts.first());
    let ended = Vec::from_iter(first_parts.filter(|part| part.ended_at.is_some()));
    if let Some(too_old) = ended.iter().find(|part| now.since(time_of(part.ended_at)) > KEPT) {
        return Some(too_old.id.as_str().into());
    }
    if state.incidents().count() <= MAX_INCIDENTS {
        return None;
    }
    let count_of = |stack: &str| ended.iter().filter(|other| other.stack == stack).count();
    let surplus = ended.iter().min_by_key(|part| (Reverse(count_of(&part.stack)), time_of(part.ended_at)))?;
    Some(surplus.id.as_str().into())
}

/// Drops what has no bound, the details of other faults, and the commands to undo, which the next change makes wrong.
pub(super) fn for_record(mut cause: v1::RootCause) -> v1::RootCause {
    visit_all(&mut cause, &|cause| {
        cause.findings.clear();
        for change in &mut cause.changes {
            change.undo.clear();
            change.service_undo = None;
        }
        cause.log_lines.truncate(MAX_LOG_LINES);
        cause.others.iter_mut().for_each(|other| other.log_lines.clear());
    });
    cause
}

/// Visits a cause and those within it.
fn visit_all(cause: &mut v1::RootCause, visit: &dyn Fn(&mut v1::RootCause)) {
    visit(cause);
    for inner in cause.others.iter_mut().chain(cause.within_stack.as_deref_mut()) {
        visit_all(inner, visit);
    }
}
