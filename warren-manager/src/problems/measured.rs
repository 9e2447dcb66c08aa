//! The problems of services that their measurements show.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use warren_proto::v1::{self, FindingKind, Problem, Severity};

use super::problem::{ProblemSubject, REQUESTS_FAILING};
use crate::{
    clock::Timestamp,
    findings::Explanations,
    history::{RequestCounts, Vantage},
    ids::ServiceId,
    lookup::Scope,
    state::State,
};

/// The share from which failures at containers are critical. A database also fails the inserts that violate a constraint.
const MOST: f64 = 0.5;
/// How long after a failure the leader may hear of it.
const REPORT_DELAY: Duration = Duration::from_secs(10);
/// Maximum number of lines that explain a problem.
const WHY_LINES: usize = 3;

/// Returns the failing services: first those behind the ingress, and then by their number of failures.
pub(super) fn failing_requests(
    state: &State,
    scope: &Scope,
    failing: &BTreeMap<ServiceId, (Vantage, RequestCounts)>,
    explanations: &Explanations,
) -> Vec<Problem> {
    let mut failing = Vec::from_iter(failing);
    failing.sort_by(|(_, a), (_, b)| a.0.cmp(&b.0).then(b.1.failed.total_cmp(&a.1.failed)));
    let problems = failing.into_iter().filter_map(|(id, (vantage, counts))| {
        let service = state.service(id).filter(|service| scope.includes(&service.stack))?;
        let (severity, way) = match vantage {
            Vantage::Ingress => (Severity::Critical, " through the ingress"),
            Vantage::Containers if counts.share() >= MOST => (Severity::Critical, ""),
            Vantage::Containers => (Severity::Warning, ""),
        };
        // The same figure as in the line below it.
        let explained = explanations.get(&service.qualified_name()).and_then(|explained| explained.cause.failed_share);
        let share = warren_findings::text::percent(explained.unwrap_or(counts.share()));
        let message = format!("{share} of the requests to {}{way} fail", service.qualified_name());
        Some(ProblemSubject::service(service).has(REQUESTS_FAILING, severity, message))
    });
    problems.collect()
}

/// Keeps the problem of a service whose clients have given up, unless it has a newer container that may work.
pub(super) fn unresolved_outages(
    state: &State,
    scope: &Scope,
    outages: &BTreeMap<ServiceId, Duration>,
    now: Timestamp,
) -> Vec<Problem> {
    let problems = outages.iter().filter_map(|(id, age)| {
        let service = state.service(id).filter(|service| scope.includes(&service.stack))?;
        let serving = state.containers_of(id).filter(|container| container.status.serves());
        let newest = serving.map(|container| container.status.serves_since()).max();
        newest
            .map_or(!state.is_idle(service) && !service.spec.runs_once(), |newest| {
                now.since(newest) > *age + REPORT_DELAY
            })
            .then(|| {
                let message = format!("the last requests to {} have failed", service.qualified_name());
                let subject = ProblemSubject::service(service).advise("send it a request; one that succeeds ends this");
                subject.has(REQUESTS_FAILING, Severity::Warning, message)
            })
    });
    problems.collect()
}

/// Adds the `earlier` findings of the services on nodes that have not answered.
pub(super) fn keep_unanswered(found: &mut v1::GetFindingsResponse, earlier: &[v1::ServiceFindings], state: &State) {
    let is_silent = |hostname: &str| found.gaps.iter().any(|gap| gap.window.is_none() && gap.hostname == hostname);
    for old in earlier {
        let Some(service) = old.stack.parse().ok().and_then(|stack| state.service_named(&stack, &old.name)) else {
            continue;
        };
        let live = state.containers_of(&service.id).filter(|container| container.is_live());
        if live
            .filter_map(|container| state.node(container.node.as_ref()?))
            .any(|node| is_silent(&node.description.hostname))
            && let Some(new) = found.services.iter_mut().find(|new| new.stack == old.stack && new.name == old.name)
        {
            let kinds = Vec::from_iter(new.findings.iter().map(|finding| finding.kind));
            new.findings.extend(old.findings.iter().filter(|finding| !kinds.contains(&finding.kind)).cloned());
        }
    }
}

/// Explains the problems of each service by its findings. The serious findings become problems too, and so does
/// the worst one of a service that has no other.
pub(super) fn add_findings(problems: &mut Vec<Problem>, state: &State, scope: &Scope, reports: &[v1::ServiceFindings]) {
    for report in reports.iter().filter(|report| scope.includes_named(&report.stack)) {
        let Some(service) = report.stack.parse().ok().and_then(|stack| state.service_named(&stack, &report.name))
        else {
            continue;
        };
        let is_about = |problem: &Problem| problem.name == report.name && problem.stack == report.stack;
        // A kill is over at once, and would be missed.
        let ongoing = || {
            report
                .findings
                .iter()
                .filter(|finding| finding.over_for.is_none() || finding.kind() == FindingKind::OomKills)
        };
        let why = || ongoing().map(|finding| finding.message.clone()).take(WHY_LINES);
        for problem in problems.iter_mut().filter(|problem| is_about(problem)) {
            problem.why = why().collect();
        }

        // A warning stays beside the outage that it causes, or notifiers would be told that it has ended.
        let mut listed: Vec<_> = ongoing().filter_map(|finding| Some((severity(finding)?, finding))).collect();
        listed.sort_by_key(|(severity, _)| Reverse(*severity));
        for (severity, finding) in listed {
            let kind = finding.kind().as_str_name().trim_start_matches("FINDING_KIND_").to_lowercase();
            let hides_it =
                |problem: &Problem| is_about(problem) && (severity == Severity::Info || problem.kind == kind);
            if !problems.iter().any(hides_it) {
                let message = format!("{}: {}", service.qualified_name(), finding.message);
                let why = why().filter(|line| !message.ends_with(line)).collect();
                problems.push(Problem { why, ..ProblemSubject::service(service).has(&kind, severity, message) });
            }
        }
    }
}

/// Returns `None` for the kinds that other rules see sooner.
fn severity(finding: &v1::Finding) -> Option<Severity> {
    use FindingKind::{
        ConnectFailures, CrashLoop, DiskFull, NotAllowed, OomKills, OpenFiles, RequestFailures, SlowRequests,
    };
    match finding.kind() {
        RequestFailures | CrashLoop => None,
        DiskFull | OomKills | OpenFiles | NotAllowed => Some(Severity::Warning),
        ConnectFailures | SlowRequests if finding.share >= MOST => Some(Severity::Warning),
        _ => Some(Severity::Info),
    }
}
