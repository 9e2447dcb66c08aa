//! Gives the diagnosis its evidence, and completes its causes.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use warren_findings::{Diagnosis, Evidence, cause};
use warren_proto::v1;
use warren_spec::Stack;

use super::changes::RecentChanges;
use crate::{
    clock::Timestamp,
    control::liveness::Liveness,
    history::History,
    state::{State, stack_named},
};

/// The seconds within which a new leader has had reports of all nodes.
const FIRST_REPORTS: i64 = 30;
/// The number of services whose causes one survey has.
const MAX_SURVEYED: usize = 200;

/// Explains services by the leader's signals, and by findings that the nodes were asked for.
pub(crate) struct Examiner<'a> {
    pub(crate) state: &'a State,
    pub(crate) history: &'a History,
    pub(crate) liveness: &'a Liveness,
    pub(crate) findings: &'a [v1::ServiceFindings],
    /// See [`Evidence::window`].
    pub(crate) window: Option<Duration>,
}

/// The cause of a service's trouble, before it is [confined](cause::confine) to a reader.
#[derive(Clone, Debug)]
pub(crate) struct Explained {
    pub(crate) cause: v1::RootCause,
    /// When the trouble last showed, if it is enough for an incident.
    pub(crate) serious_at: Option<Timestamp>,
}

/// By the qualified names of the services.
pub(crate) type Explanations = BTreeMap<String, Explained>;

impl Examiner<'_> {
    /// Explains these services, if there is anything to explain.
    pub(crate) fn explain(&self, services: &[String]) -> Explanations {
        self.diagnose(|_| services.iter().map(|name| (name.clone(), None)).collect())
    }

    /// Also explains all at which something unusual shows.
    pub(crate) fn survey(&self, services: Vec<String>) -> Explanations {
        self.diagnose(|diagnosis| {
            let troubled = diagnosis.troubled().map(|(name, last)| (name.to_owned(), last));
            let mut all = Vec::from_iter(
                services.into_iter().map(|name| (name, None)).chain(troubled).collect::<BTreeMap<_, _>>(),
            );
            all.sort_by_key(|(_, last)| last.is_none());
            all.truncate(MAX_SURVEYED);
            all
        })
    }

    /// Returns the causes that come with the findings of a single node.
    pub(super) fn causes_of_node(&self, services: &[String]) -> Explanations {
        let causes = self.findings.iter().filter_map(|report| {
            // They have only the services that the caller may see.
            let cause = v1::RootCause { within_stack: report.cause.clone().map(Box::new), ..report.cause.clone()? };
            let explained = Explained { cause, serious_at: None };
            Some((stack_named(&report.stack).qualify(&report.name), explained))
        });
        causes.filter(|(name, _)| services.contains(name)).collect()
    }

    /// Returns the evidence about some stacks as JSON.
    pub(super) fn export(&self, is_visible: impl Fn(&Stack) -> bool) -> String {
        let is_visible = |name: &str| is_visible(&Stack::split(name).0);
        self.with_evidence(|mut evidence| {
            evidence.signals.to_mut().retain(is_visible);
            evidence.inherited.retain(|name, _| is_visible(name));
            evidence.running.retain(|name| is_visible(name));
            serde_json::to_string(&evidence).unwrap_or_default()
        })
    }

    fn diagnose(&self, select: impl FnOnce(&Diagnosis<'_>) -> Vec<(String, Option<i64>)>) -> Explanations {
        let mut explanations = Explanations::new();
        let now = self.with_evidence(|evidence| {
            let diagnosis = Diagnosis::new(&evidence, None);
            let mut confined = BTreeMap::new();
            for (name, last) in select(&diagnosis) {
                let (stack, own_name) = Stack::split(&name);
                let service = self.state.service_named(&stack, own_name);
                let Some((mut cause, service)) = diagnosis.cause(&name).zip(service) else { continue };
                if cause::stacks(&cause, &stack).any(|other| other != stack) {
                    let diagnosis =
                        confined.entry(stack).or_insert_with(|| Diagnosis::new(&evidence, Some(&service.stack)));
                    cause.within_stack = diagnosis.cause(&name).map(Box::new);
                }
                // A job's failure is told by its result.
                let serious_at = last.filter(|_| service.spec.job.is_none()).map(|last| Timestamp(last as u64 * 1000));
                explanations.insert(name, Explained { cause, serious_at });
            }
            Timestamp(u64::from(evidence.now) * 1000).shifted(evidence.clock_offset * 1000)
        });
        let changes = RecentChanges { state: self.state, liveness: self.liveness, now };
        for_each_cause(&mut explanations, |cause, stack, witnesses| {
            if let Some(onset) = &cause.since {
                cause.changes = changes.before(Timestamp::from_proto(onset), stack, witnesses);
            }
        });
        explanations
    }

    /// See [`Evidence::inherited`].
    fn inherited(&self, now: i64) -> BTreeMap<String, Range<i64>> {
        let elected = now - self.liveness.leads_for().as_secs() as i64;
        let mut inherited = BTreeMap::new();
        for part in self.state.open_incidents().flat_map(|incident| &incident.parts) {
            let Some(v1::RootCause { since: Some(since), chain, .. }) = &part.cause else { continue };
            for name in part.services.iter().chain(chain).filter(|_| since.seconds < elected) {
                let (stack, name) = stack_named(&part.stack).resolve(name);
                inherited.insert(stack.qualify(name), since.seconds..elected + FIRST_REPORTS);
            }
        }
        inherited
    }

    fn with_evidence<T>(&self, read: impl FnOnce(Evidence<'_>) -> T) -> T {
        let silent = self.state.nodes().filter(|node| !self.liveness.health(&node.id).is_reachable());
        let unheard =
            silent.flat_map(|node| self.state.containers_on(&node.id)).filter(|container| container.is_live());
        let unheard = BTreeSet::from_iter(unheard.map(|container| &container.service));
        let running = self
            .state
            .services_without_jobs()
            .filter(|service| !service.spec.runs_once() && !service.spec.is_idle() && !unheard.contains(&service.id))
            .filter(|service| self.state.phase_of(&service.id) == v1::ScalingPhase::Awake);
        let running = running.map(|service| service.qualified_name()).collect();
        let findings = self
            .findings
            .iter()
            .map(|report| (stack_named(&report.stack).qualify(&report.name), report.findings.clone()));
        let findings = findings.collect();
        self.history.evidence(|measured| {
            read(Evidence {
                inherited: self.inherited(i64::from(measured.now) + measured.clock_offset),
                findings,
                running,
                window: self.window.map(|window| window.as_secs() as u32),
                ..measured
            })
        })
    }
}

/// Visits all causes, each with its stack and the [witnesses](cause::witnesses) that its readers may hear.
pub(super) fn for_each_cause(
    explanations: &mut Explanations,
    mut visit: impl FnMut(&mut v1::RootCause, &Stack, &[String]),
) {
    for (name, explained) in explanations {
        let (stack, _) = Stack::split(name);
        let mut todo = vec![(&mut explained.cause, false)];
        while let Some((cause, is_confined)) = todo.pop() {
            let witnesses = cause::witnesses(cause).filter(|name| !is_confined || stack.resolve(name).0 == stack);
            let witnesses = Vec::from_iter(witnesses.cloned());
            visit(cause, &stack, &witnesses);
            todo.extend(cause.others.iter_mut().map(|other| (other, is_confined)));
            todo.extend(cause.within_stack.as_deref_mut().map(|confined| (confined, true)));
        }
    }
}
