//! Incidents: the [`planner`] makes records of the causes that the leader sees, and this file reads them (ADR 66).

mod planner;
#[cfg(test)]
mod tests;

use std::time::Duration;

use warren_findings::cause;
use warren_proto::v1;
use warren_spec::Stack;

pub(crate) use self::planner::IncidentPlanner;
use crate::{
    clock::Timestamp,
    history::{History, WINDOWS},
    lookup::Scope,
    state::{Incident, State, stack_named, time_of},
};

/// The time before an incident that its chart shows.
const LEAD: Duration = Duration::from_secs(120);

/// Returns the first part of an incident that is in a scope, with as much of its causes as the caller may see.
pub(crate) fn part_in(incident: &Incident, scope: &Scope) -> Option<v1::Incident> {
    let mut part = incident.parts.iter().find(|part| scope.includes_named(&part.stack))?.clone();
    let visible = Scope::visible();
    let confine = |cause| cause::confine(cause, &stack_named(&part.stack), |stack| visible.includes(stack));
    part.cause = part.cause.and_then(confine);
    part.earlier_causes = part.earlier_causes.into_iter().filter_map(confine).collect();
    Some(part)
}

/// Returns the latest incident that has touched a service, as far as the caller may see it.
pub(crate) fn last_of(state: &State, stack: &Stack, name: &str) -> Option<v1::IncidentSummary> {
    let service = stack.qualify(name);
    let touching = state.incidents().filter(|incident| incident.touches(&service));
    let parts = touching.filter_map(|incident| part_in(incident, &Scope::visible()));
    let v1::Incident { id, started_at, ended_at, cause, .. } = parts.max_by_key(|part| time_of(part.started_at))?;
    Some(v1::IncidentSummary { id, started_at, ended_at, message: cause.unwrap_or_default().message })
}

/// Sets the chart and the failed requests from the history, unless that has lost some of them.
pub(crate) fn measure(part: &mut v1::Incident, state: &State, history: &History, now: Timestamp) {
    let period = time_of(part.started_at)..part.ended_at.as_ref().map_or(now, Timestamp::from_proto);
    let window = (now.since(period.start) + LEAD).min(*WINDOWS.end());
    let services = part.services.iter().filter_map(|name| state.service_named(&stack_named(&part.stack), name));
    let kind = part.cause.as_ref().map(v1::RootCause::kind).unwrap_or_default();
    let (charts, failed): (Vec<_>, Vec<u64>) =
        history.read(window, |excerpt| services.map(|service| excerpt.outage(service, &period, kind)).unzip());
    if !charts.is_empty() && failed.iter().sum::<u64>() >= part.failed_requests {
        part.failed_requests = failed.iter().sum();
        part.chart = charts.into_iter().next();
    }
}
