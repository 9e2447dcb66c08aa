//! Gives the problems of services their causes and their incidents.

use std::time::Duration;

use warren_findings::text;
use warren_proto::v1::{CauseKind, Problem, Severity};
use warren_spec::short_id;

use super::{
    problem::{ProblemSubject, REQUESTS_FAILING},
    services::is_down,
};
use crate::{
    findings::Explanations,
    lookup::Scope,
    state::{State, stack_named},
};

const INCIDENT: &str = "incident";
/// The time within which a new leader sees that a delay has lasted.
const RELEARNING: Duration = Duration::from_secs(35);

/// Also adds a problem for each open incident that no other rule sees. `is_silent` says whether a service makes no calls.
pub(super) fn explain(
    problems: &mut Vec<Problem>,
    state: &State,
    scope: &Scope,
    explanations: &Explanations,
    leads_for: Duration,
    is_silent: impl Fn(&str) -> bool,
) {
    let open = Vec::from_iter(state.open_incidents());
    for part in open.iter().flat_map(|incident| &incident.parts).filter(|part| scope.includes_named(&part.stack)) {
        let Some(cause) = &part.cause else { continue };
        let Some(service) = state.service_named(&stack_named(&part.stack), &cause.chain[0]) else { continue };
        let name = service.qualified_name();
        // A stalled worker is not well again just because its queue has got no job for a while.
        let goes_on = explanations.get(&name).is_some_and(|explained| explained.serious_at.is_some())
            || (cause.failed_share.is_none() && leads_for < RELEARNING)
            || (cause.kind() == CauseKind::Stalled && !state.is_idle(service) && is_silent(&name));
        let is_listed = problems
            .iter()
            .any(|problem| is_of_outage(problem) && problem.name == service.spec.name && problem.stack == part.stack);
        // That a service has no container is for the other rules to say.
        if goes_on && !is_listed && cause.kind() != CauseKind::NoContainer {
            let how = if cause.mean_seconds.is_some() { "is slower than usual" } else { "does not work as usual" };
            problems.push(ProblemSubject::service(service).has(INCIDENT, Severity::Warning, format!("{name} {how}")));
        }
    }

    for problem in problems.iter_mut().filter(|problem| problem.object_kind == "service") {
        let service = stack_named(&problem.stack).qualify(&problem.name);
        if let Some(explained) = explanations.get(&service) {
            // The shares of findings include the time before the onset.
            let replaced = if is_of_outage(problem) && !is_down(problem) { problem.why.len() } else { 0 };
            problem.why.splice(..replaced, text::brief(&explained.cause));
            problem.cause = Some(explained.cause.clone());
        }
        let mut of_stack = open.iter().filter(|incident| incident.parts.iter().any(|part| part.stack == problem.stack));
        if let Some(incident) = of_stack.find(|incident| is_of_outage(problem) && incident.touches(&service)) {
            problem.incident = incident.id.to_string();
            problem.next_step += &format!(", or `warren incident inspect {}`", short_id(&problem.incident));
        }
    }
}

fn is_of_outage(problem: &Problem) -> bool {
    matches!(problem.kind.as_str(), REQUESTS_FAILING | INCIDENT) || is_down(problem)
}

#[cfg(test)]
mod tests {
    use warren_proto::v1;

    use super::*;
    use crate::state::{Change, Incident, IncidentChange, SCHEMA, fixtures::*};

    #[test]
    fn a_slow_service_stays_a_problem_until_a_new_leader_can_tell() {
        let cause = Some(v1::RootCause { chain: vec!["web".into()], mean_seconds: Some(1.0), ..Default::default() });
        let incident = Incident { id: "1".into(), parts: vec![v1::Incident { cause, ..Default::default() }] };
        let mut state = founded();
        let open = Change::Incident(IncidentChange::Put(incident));
        apply(&mut state, [Change::RaiseSchema(SCHEMA), put(service("web", "web", 1)), open]);
        for (leads_for, count) in [(Duration::ZERO, 1), (RELEARNING, 0)] {
            let mut problems = Vec::new();
            explain(&mut problems, &state, &Scope::Everything, &Explanations::new(), leads_for, |_| false);
            assert_eq!(problems.len(), count);
        }
    }
}
