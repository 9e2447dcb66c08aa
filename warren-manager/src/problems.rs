//! The one list of problems (ADR 56), and the rows of `cluster health`.
//!
//! Each submodule with rules is a pure function of the state and of what the leader has heard. The list is derived anew
//! for each reader; [`memory`] has the little that takes time to observe.

mod backups;
mod blobs;
mod explained;
mod managers;
mod measured;
mod memory;
mod monitor;
mod nodes;
mod objects;
mod problem;
mod section;
mod services;
#[cfg(test)]
mod tests;

use warren_proto::v1;

use self::section::Section;
pub(crate) use self::{memory::ProblemMemory, monitor::Monitor};
use super::lookup::Scope;
use crate::{
    blobs::BlobStore,
    control::liveness::{Health, Liveness},
    faults,
    history::History,
    ids::NodeId,
    notifications::{Notifications, stack_of},
    state::State,
    store::Store,
    trust::vault::Vault,
};

/// What problems are derived from. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ProblemSources {
    pub(crate) store: Store,
    pub(crate) liveness: Liveness,
    pub(crate) vault: Vault,
    /// `None` in a simulation.
    pub(crate) blobs: Option<BlobStore>,
    pub(crate) history: History,
    pub(crate) notifications: Notifications,
    pub(crate) memory: ProblemMemory,
}

/// Returns the rows of `cluster health`. Objects count only if the caller may see them.
pub(crate) async fn checks(sources: &ProblemSources, state: &State) -> Vec<v1::ClusterCheck> {
    survey_blobs(sources, state).await;
    sections(sources, state, &Scope::visible()).iter().map(Section::row).collect()
}

/// Returns the problems, worst first.
pub(crate) fn list(sources: &ProblemSources, state: &State, scope: &Scope) -> v1::ListProblemsResponse {
    let sections = sections(sources, state, scope);
    let incomplete = sections.iter().any(|section| section.unknown > 0);
    let mut problems: Vec<_> = sections.into_iter().flat_map(|section| section.problems).collect();
    if scope.is_everything() {
        problems.extend(objects::notifiers(state, &sources.notifications));
    } else if let Some(blobs) = sources.memory.blobs() {
        problems.extend(
            blobs.problems.into_iter().filter(|problem| stack_of(problem).is_some_and(|stack| scope.includes(&stack))),
        );
    }
    problems.extend(backups::problems(state, scope, sources.store.now()));
    problem::sort(&mut problems);
    sources.memory.date(&mut problems, sources.store.now());
    v1::ListProblemsResponse { problems, incomplete }
}

fn sections(sources: &ProblemSources, state: &State, scope: &Scope) -> Vec<Section> {
    let ProblemSources { liveness, memory, store, .. } = sources;
    let now = store.now();
    let health = |node: &NodeId| liveness.health(node);
    let conditions = |node: &NodeId| liveness.conditions(node);

    let status = store.raft().status();
    let mut managers = managers::section(&status, liveness.leads_for(), state);
    managers.fail(managers::stalled_commits(&status, memory.stalled_for(&status)));

    let mut nodes = nodes::section(state, health, conditions);
    nodes.fail(nodes::broken_overlay(state, |node| liveness.overlay(node)));

    let mut services = services::section(state, scope, now, health, conditions);
    services.problems.extend(services::of_applications(state, scope, now));
    let failing = sources.history.failing_requests();
    let mut unresolved = sources.history.unresolved_outages();
    unresolved.retain(|service, _| !failing.contains_key(service));
    let explanations = memory.explanations();
    services.problems.extend(measured::failing_requests(state, scope, &failing, &explanations));
    services.problems.extend(measured::unresolved_outages(state, scope, &unresolved, now));
    measured::add_findings(&mut services.problems, state, scope, &memory.findings());
    explained::explain(&mut services.problems, state, scope, &explanations, liveness.leads_for(), |service| {
        sources.history.evidence(|evidence| evidence.signals.is_silent(service, evidence.now))
    });

    // Nodes run the ingresses, and report their problems.
    let unheard = state.nodes().filter(|node| health(&node.id) == Health::Unknown).count();
    let ingresses = objects::ingresses(state, scope, unheard, |ingress| {
        let mut faults = faults::of(ingress, state, liveness, &sources.vault, now);
        faults.unready.retain(|name| services::is_starting(&ingress.stack, name, &services.problems));
        faults
    });
    let certificates = objects::certificates(state, scope, |certificate| {
        faults::of_certificate(certificate, state, &sources.vault, now)
    });
    // Its messages have digests of all stacks.
    let blobs = memory.blobs().filter(|_| scope.is_everything());
    [managers, nodes, services].into_iter().chain(ingresses).chain(certificates).chain(blobs).collect()
}

/// Asks the managers which blobs they have, and remembers the result.
async fn survey_blobs(sources: &ProblemSources, state: &State) {
    let needed = state.needed_blobs();
    sources.memory.set_blobs(match sources.blobs.as_ref().filter(|_| !needed.is_empty()) {
        Some(store) => Some(blobs::section(state, &needed, &store.survey(&needed).await)),
        None => None,
    });
}
