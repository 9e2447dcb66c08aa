//! Incidents: the records of faults with one culprit (ADR 66).
//!
//! An [`IncidentPlanner`] turns the causes that the leader sees into records, which go through Raft. This file reads them.
//! A record has one *part* for each stack that has suffered, so that each reader gets what it may see.

mod open;
mod planner;
mod retention;
#[cfg(test)]
mod tests;

use std::time::Duration;

use warren_findings::cause;
use warren_manager_state::{Incident, State, clock::Timestamp, stack_named, time_of};
use warren_proto::v1;
use warren_spec::Stack;

pub use self::planner::IncidentPlanner;
use crate::{
    history::{Excerpt, WINDOWS},
    inputs::Scope,
};

/// The time before an incident that its chart shows: as far back as its changes are looked for.
const LEAD: Duration = Duration::from_secs(120);

/// Returns the first part of an incident that is `wanted`, with as much of its causes as is `visible`.
#[must_use]
pub fn part_in(incident: &Incident, wanted: &dyn Scope, visible: &dyn Scope) -> Option<v1::Incident> {
    let mut part = incident.parts.iter().find(|part| wanted.includes_named(&part.stack))?.clone();
    let confine = |cause| cause::confine(cause, &stack_named(&part.stack), |stack| visible.includes(stack));
    part.cause = part.cause.and_then(confine);
    part.earlier_causes = part.earlier_causes.into_iter().filter_map(confine).collect();
    Some(part)
}

/// Returns the latest incident that has touched a service, as far as it is `visible`.
#[must_use]
pub fn last_of(state: &State, stack: &Stack, name: &str, visible: &dyn Scope) -> Option<v1::IncidentSummary> {
    let service = stack.qualify(name);
    let touching = state.incidents().filter(|incident| incident.touches(&service));
    let parts = touching.filter_map(|incident| part_in(incident, visible, visible));
    let v1::Incident { id, started_at, ended_at, cause, .. } = parts.max_by_key(|part| time_of(part.started_at))?;
    Some(v1::IncidentSummary { id, started_at, ended_at, message: cause.unwrap_or_default().message })
}

/// Returns the window of the history that [`measure`] needs.
#[must_use]
pub fn window(part: &v1::Incident, now: Timestamp) -> Duration {
    (now.since(time_of(part.started_at)) + LEAD).min(*WINDOWS.end())
}

/// Sets the chart and the failed requests from the history, unless that has lost some of them. An incident that has not
/// ended is counted `until` a time.
pub fn measure(part: &mut v1::Incident, state: &State, history: &Excerpt<'_>, until: Timestamp) {
    let period = time_of(part.started_at)..part.ended_at.as_ref().map_or(until, Timestamp::from_proto);
    let kind = part.cause.as_ref().map(v1::RootCause::kind).unwrap_or_default();
    let stack = stack_named(&part.stack);
    let outage_of = |name: &String| Some(history.outage(state.service_named(&stack, name)?, &period, kind));
    let (mut charts, failed): (Vec<_>, Vec<u64>) = part.services.iter().filter_map(outage_of).unzip();
    let mut failed: u64 = failed.iter().sum();

    // A service may answer 200 although its calls fail. The failures are then those of the culprit.
    if failed == 0
        && let Some(cause) = part.cause.as_ref().filter(|cause| cause.mean_seconds.is_none())
        && let Some((chart, of_culprit @ 1..)) = cause.chain.last().and_then(outage_of)
    {
        (charts, failed) = (vec![chart], of_culprit);
    }

    // After the crash of a leader, the record knows of more failures than the history.
    if !charts.is_empty() && failed >= part.failed_requests {
        part.failed_requests = failed;
        part.chart = charts.into_iter().next();
    }
}
