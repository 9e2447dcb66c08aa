//! The problems of services that their measurements show. Nothing is judged here: shares and severities are those of the
//! [`Survey`].
//!
//! | problem | is listed for |
//! |---|---|
//! | `requests_failing` | a fault with failures that is a warning or critical |
//! | the same, as a warning | an outage after which no request has succeeded, although the clients have given up |
//! | `incident` | any other incident that goes on: slow requests, a peer that is down behind a fallback, a stalled worker |
//! | a finding's kind | each finding that is a warning; and the worst one of a service that has no other problem |

use std::{cmp::Reverse, time::Duration};

use warren_findings::{LOCALHOST, LastRequests, text};
use warren_manager_state::{Incident, Service, State, clock::Timestamp, stack_named};
use warren_proto::v1::{self, CauseKind, FindingKind, Problem, Severity};
use warren_spec::short_id;

use super::{kind::ProblemKind, problem::ProblemSubject, services::is_down};
use crate::{
    causes::{Survey, Surveyed, onsets_coincide},
    inputs::Scope,
};

/// How long an outage stays a problem if no request shows whether it is over. After an hour without a visitor, the site has
/// none who could suffer.
const UNRESOLVED: Duration = Duration::from_secs(3600);

/// How long after a failure the leader may hear of it: the longest interval of reports, and one step.
const REPORT_DELAY: Duration = Duration::from_secs(10);

/// The time within which a new leader finds a lasting delay again: the 20 s that it must last, and 15 s for first reports.
const RELEARNING: Duration = Duration::from_secs(35);

/// How long after a container has become ready the findings of its start may still be reported as ongoing.
const AFTER_START: Duration = Duration::from_secs(120);

/// The most findings below a problem. A notification should fit on a phone's screen.
const MAX_FINDINGS: usize = 3;

/// The measurements of the services in a scope.
pub(super) struct Measured<'a> {
    pub(super) state: &'a State,
    pub(super) scope: &'a dyn Scope,
    pub(super) survey: &'a Survey,
    pub(super) now: Timestamp,
    pub(super) leads_for: Duration,
}

/// A service with its qualified name and its measurements.
struct MeasuredService<'a> {
    service: &'a Service,
    name: String,
    surveyed: &'a Surveyed,
}

impl Measured<'_> {
    /// Adds to the problems that the records of services show, and explains all of them.
    pub(super) fn complete(&self, problems: &mut Vec<Problem>) {
        let in_scope = self.state.services().filter(|service| self.scope.includes(&service.stack));
        let mut services = Vec::from_iter(in_scope.filter_map(|service| {
            let name = service.qualified_name();
            Some(MeasuredService { service, surveyed: self.survey.services.get(&name)?, name })
        }));
        // The order of the list, within one severity: first what users see, and then by the number of failures.
        services.sort_by_key(|own| (!own.surveyed.is_at_ingress, Reverse(failures(own.surveyed))));
        let open = Vec::from_iter(self.state.open_incidents().map(|incident| &**incident));

        for own in &services {
            let outage = failing_requests(own).or_else(|| self.unresolved_outage(own, &open));
            let is_listed = outage.is_some() || problems.iter().any(|problem| own.has(problem) && is_down(problem));
            problems.extend(outage);
            if !is_listed {
                problems.extend(self.other_incident(own, &open));
            }
            let lasting = own.surveyed.findings.iter().filter(|finding| !self.is_part_of_start(own.service, finding));
            add_findings(own, lasting, problems);

            for problem in problems.iter_mut().filter(|problem| own.has(problem)) {
                self.explain(own, problem);
                self.name_incident(own, &open, problem);
            }
        }
    }

    /// Whether a finding is about refused connections to `localhost` while one of the service's containers is starting, or has
    /// just done so. A health check asks there, and is refused until the application listens.
    fn is_part_of_start(&self, service: &Service, finding: &v1::Finding) -> bool {
        if finding.kind() != FindingKind::ConnectFailures || finding.subject != LOCALHOST {
            return false;
        }
        let mut live = self.state.containers_of(&service.id).filter(|container| container.is_live());
        live.any(|container| {
            container.status.is_starting() || self.now.since(container.status.serves_since()) < AFTER_START
        })
    }

    /// Keeps the problem of a service whose clients have given up, unless it has a newer container that may work.
    fn unresolved_outage(&self, own: &MeasuredService<'_>, open: &[&Incident]) -> Option<Problem> {
        // An earlier leader has seen them fail, and has left that in the incident.
        let have_failed_earlier = || own.recorded_cause(open).is_some_and(|cause| cause.failed_share.is_some());
        let age = match own.surveyed.last_requests {
            LastRequests::Failed { age } => age,
            // They are at least as old as this leader.
            LastRequests::Unknown if have_failed_earlier() => self.leads_for,
            LastRequests::Unknown | LastRequests::Succeeded => return None,
        };
        let service = own.service;
        let serving = self.state.containers_of(&service.id).filter(|container| container.status.serves());
        let may_work = match serving.map(|container| container.status.serves_since()).max() {
            Some(newest) => self.now.since(newest) <= age.saturating_add(REPORT_DELAY),
            // Without a container, it is as it should be only if it is meant to have none.
            None => self.state.is_idle(service) || service.spec.runs_once(),
        };
        if age > UNRESOLVED || may_work {
            return None;
        }
        let subject = ProblemSubject::service(service).advise("send it a request; one that succeeds ends this");
        let message = format!("the last requests to {} have failed", own.name);
        Some(subject.has(ProblemKind::RequestsFailing, Severity::Warning, message))
    }

    /// Returns the problem of a service with an open incident that goes on without failing requests.
    fn other_incident(&self, own: &MeasuredService<'_>, open: &[&Incident]) -> Option<Problem> {
        let recorded = own.recorded_cause(open)?;
        let cause = match self.survey.explanations.get(&own.name) {
            Some(current) if current.incident_at.is_some() => &current.cause,
            _ if recorded.failed_share.is_none() && self.leads_for < RELEARNING => recorded,
            // A stalled worker is not well again just because its queue has got no job for a while.
            _ if recorded.kind() == CauseKind::Stalled
                && own.surveyed.is_silent
                && !self.state.is_idle(own.service) =>
            {
                recorded
            }
            _ => return None,
        };
        // That a service has no container is for its records to say.
        if cause.kind() == CauseKind::NoContainer {
            return None;
        }
        let how = if cause.mean_seconds.is_some() { "is slower than usual" } else { "does not work as usual" };
        let message = format!("{} {how}", own.name);
        Some(ProblemSubject::service(own.service).has(ProblemKind::Incident, Severity::Warning, message))
    }

    /// Sets the cause of a problem, and the lines that explain it: first those of the cause, and then findings.
    fn explain(&self, own: &MeasuredService<'_>, problem: &mut Problem) {
        let explained = self.survey.explanations.get(&own.name).filter(|_| own.service.spec.job.is_none());
        problem.cause = explained.map(|explained| explained.cause.clone());
        problem.why = problem.cause.iter().flat_map(text::brief).collect();

        let has_cause = problem.cause.is_some();
        if has_cause && matches!(ProblemKind::of(problem), Some(ProblemKind::RequestsFailing | ProblemKind::Incident)) {
            return;
        }
        let adds_something = |finding: &&v1::Finding| {
            let is_told_by_cause = has_cause && text::is_about_requests(finding);
            !is_told_by_cause && !problem.message.ends_with(&finding.message)
        };
        let findings = own.surveyed.findings.iter().filter(adds_something).take(MAX_FINDINGS);
        problem.why.extend(Vec::from_iter(findings.map(|finding| finding.message.clone())));
    }

    /// Names the incident that a problem is a part of. That keeps the incident open.
    fn name_incident(&self, own: &MeasuredService<'_>, open: &[&Incident], problem: &mut Problem) {
        let is_chronic = own.surveyed.fault.is_some_and(|fault| fault.since.is_none());
        let is_of_outage = match ProblemKind::of(problem) {
            Some(ProblemKind::RequestsFailing) => !is_chronic,
            Some(ProblemKind::Incident) => true,
            _ => is_down(problem),
        };
        if !is_of_outage {
            return;
        }

        // Rejections are a problem 20 s before they are an incident. Meanwhile they must not keep the last outage open.
        let is_no_incident_yet = self.survey.explanations.get(&own.name).is_some_and(|own| own.incident_at.is_none());
        let new_onset = own.surveyed.fault.and_then(|fault| fault.since).filter(|_| is_no_incident_yet);
        let new_onset = new_onset.as_ref().map(Timestamp::from_proto);

        let culprit = problem.cause.as_ref().and_then(|cause| cause.chain.last());
        let candidates = open.iter().filter(|incident| incident.touches(&own.name)).filter_map(|incident| {
            let part = incident.parts.iter().find(|part| part.stack == problem.stack)?;
            let has_same_culprit = part.cause.as_ref().is_some_and(|cause| cause.chain.last() == culprit);
            let began_apart = || new_onset.is_some_and(|onset| !onsets_coincide(onset, incident.started_at()));
            (has_same_culprit || !began_apart()).then_some(((has_same_culprit, incident.started_at()), &incident.id))
        });
        if let Some((_, id)) = candidates.max_by_key(|(preference, _)| *preference) {
            problem.incident = id.to_string();
            problem.next_step += &format!(", or `warren incident inspect {}`", short_id(&problem.incident));
        }
    }
}

impl MeasuredService<'_> {
    fn has(&self, problem: &Problem) -> bool {
        problem.name == self.service.spec.name && stack_named(&problem.stack) == self.service.stack
    }

    /// Returns the cause of the latest open incident that is told from this service.
    fn recorded_cause<'a>(&self, open: &[&'a Incident]) -> Option<&'a v1::RootCause> {
        let parts = open.iter().flat_map(|incident| &incident.parts);
        let causes = parts.filter(|part| stack_named(&part.stack) == self.service.stack).flat_map(|part| &part.cause);
        let own = causes.filter(|cause| cause.chain.first() == Some(&self.service.spec.name));
        own.max_by_key(|cause| cause.since.map(|since| since.seconds))
    }
}

fn failing_requests(own: &MeasuredService<'_>) -> Option<Problem> {
    let fault = own.surveyed.fault.filter(|fault| fault.severity() >= Severity::Warning)?;
    let share = text::percent(fault.failed_share?);
    let way = if own.surveyed.is_at_ingress { " through the ingress" } else { "" };
    let as_usual = if fault.since.is_none() { ", as usual" } else { "" };
    let message = format!("{share} of the requests to {}{way} {}{as_usual}", own.name, text::failure_verb(&fault));
    Some(ProblemSubject::service(own.service).has(ProblemKind::RequestsFailing, fault.severity(), message))
}

/// Returns the number of failed requests in a service's fault.
fn failures(surveyed: &Surveyed) -> u64 {
    let finding = surveyed.findings.iter().find(|finding| finding.kind() == FindingKind::RequestFailures);
    finding.map_or(0, |finding| finding.amount as u64)
}

/// Makes problems of a service's findings, the most severe first.
fn add_findings<'a>(
    own: &MeasuredService<'_>,
    findings: impl Iterator<Item = &'a v1::Finding>,
    problems: &mut Vec<Problem>,
) {
    // The records of its containers show a crash loop sooner.
    let mut findings = Vec::from_iter(findings.filter(|finding| finding.kind() != FindingKind::CrashLoop));
    findings.sort_by_key(|finding| Reverse(finding.severity()));

    for finding in findings {
        let kind = ProblemKind::Finding(finding.kind());
        // A fact stays beside the outage that it causes, or notifiers would be told that it has ended. A fault is listed
        // once: another problem of the service has it as its cause.
        let stands_alone = finding.severity() > Severity::Info && !text::is_about_requests(finding);
        let is_covered_by = |other: &Problem| {
            ProblemKind::of(other) == Some(kind) || (!stands_alone && other.severity() >= finding.severity())
        };
        if !problems.iter().any(|other| own.has(other) && is_covered_by(other)) {
            let message = format!("{}: {}", own.name, finding.message);
            problems.push(ProblemSubject::service(own.service).has(kind, finding.severity(), message));
        }
    }
}

#[cfg(test)]
mod tests {
    use warren_manager_state::{Change, IncidentChange, SCHEMA, fixtures::*};

    use super::*;
    use crate::{causes::Explained, inputs::Everything};

    /// Returns the problems that measurements of `web` show.
    fn problems_of_web(
        state: &State,
        now: Timestamp,
        fault: Option<v1::Fault>,
        findings: Vec<v1::Finding>,
    ) -> Vec<Problem> {
        let cause = v1::RootCause { chain: vec!["web".to_owned()], ..Default::default() };
        let explanation = fault.map(|_| ("web".to_owned(), Explained { cause, incident_at: None }));
        let surveyed =
            Surveyed { fault, is_at_ingress: false, findings, last_requests: LastRequests::Unknown, is_silent: false };
        let survey =
            Survey { explanations: explanation.into_iter().collect(), services: [("web".to_owned(), surveyed)].into() };
        let mut problems = Vec::new();
        Measured { state, scope: &Everything, survey: &survey, now, leads_for: UNRESOLVED }.complete(&mut problems);
        problems
    }

    /// Returns the incident that is named for requests to `web` that are rejected since a second. One that began at second 0,
    /// with the culprit `db`, is still open.
    fn incident_of_rejections(since: u64) -> String {
        let earlier = v1::Incident {
            services: vec!["web".to_owned()],
            started_at: Some(Timestamp(0).to_proto()),
            cause: Some(v1::RootCause { chain: vec!["web".to_owned(), "db".to_owned()], ..Default::default() }),
            ..Default::default()
        };
        let incident = Change::Incident(IncidentChange::Put(Incident { id: "earlier".into(), parts: vec![earlier] }));
        let mut state = founded();
        apply(&mut state, [Change::RaiseSchema(SCHEMA), put(service("web", "web", 1)), incident]);

        let now = Timestamp(since * 1000);
        let fault = v1::Fault {
            severity: Severity::Warning.into(),
            since: Some(now.to_proto()),
            failed_share: Some(1.0),
            is_rejecting: true,
            ..Default::default()
        };
        problems_of_web(&state, now, Some(fault), Vec::new()).remove(0).incident
    }

    #[test]
    fn refused_connections_to_localhost_are_no_problem_around_a_start() {
        let (mut state, web) = (founded(), service("web", "web", 1));
        let created = Change::CreateContainer(Box::new(container("web-1", &web, 1, 0)));
        apply(&mut state, [Change::RaiseSchema(SCHEMA), put(web), created]);
        let problems_at = |second: u64, peer: &str| {
            let finding = v1::Finding {
                kind: FindingKind::ConnectFailures.into(),
                subject: peer.to_owned(),
                severity: Severity::Warning.into(),
                ..Default::default()
            };
            problems_of_web(&state, Timestamp(second * 1000), None, vec![finding]).len()
        };
        assert_eq!([problems_at(30, LOCALHOST), problems_at(300, LOCALHOST), problems_at(30, "db")], [0, 1, 1]);
    }

    #[test]
    fn a_fault_that_is_no_incident_yet_does_not_keep_an_earlier_one_open() {
        assert_eq!([incident_of_rejections(4), incident_of_rejections(40)], ["earlier", ""]);
    }
}
