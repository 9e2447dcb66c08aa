//! The one list of problems (ADR 56), the gRPC service `Problems`, and the rows of `cluster health`.
//!
//! Each submodule with rules is a pure function of the state and of what the leader has heard. The list is derived anew
//! for each reader; [`memory`] has the little that takes time to observe.

mod backups;
mod blobs;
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

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, problems_server};

use self::section::Section;
pub(crate) use self::{memory::ProblemMemory, monitor::Monitor};
use super::{Context, ingresses, lookup::Scope};
use crate::{control::liveness::Health, ids::NodeId, notifications::stack_of, state::State};

#[derive(Clone, Debug)]
pub(super) struct ProblemsApi(pub(super) Context);

#[warren_handlers::handlers]
impl problems_server::Problems for ProblemsApi {
    async fn list_problems(
        &self,
        request: Request<v1::ListProblemsRequest>,
    ) -> Result<Response<v1::ListProblemsResponse>, Status> {
        let stack = &request.get_ref().stack;
        let scope = Scope::new(stack, stack.is_empty())?;
        let state = self.0.store.read_despite_stall().await.map_err(super::status)?;
        self.0.problems.note_reader();
        Ok(Response::new(list(&self.0, &state, &scope)))
    }
}

/// Returns the rows of `cluster health`. Objects count only if the caller may see them.
pub(super) async fn checks(context: &Context, state: &State) -> Vec<v1::ClusterCheck> {
    survey_blobs(context, state).await;
    sections(context, state, &Scope::visible()).iter().map(Section::row).collect()
}

/// Returns the problems, worst first.
fn list(context: &Context, state: &State, scope: &Scope) -> v1::ListProblemsResponse {
    let sections = sections(context, state, scope);
    let incomplete = sections.iter().any(|section| section.unknown > 0);
    let mut problems: Vec<_> = sections.into_iter().flat_map(|section| section.problems).collect();
    if scope.is_everything() {
        problems.extend(objects::notifiers(state, &context.notifications));
    } else if let Some(blobs) = context.problems.blobs() {
        problems.extend(
            blobs.problems.into_iter().filter(|problem| stack_of(problem).is_some_and(|stack| scope.includes(&stack))),
        );
    }
    problems.extend(backups::problems(state, scope, context.store.now()));
    problem::sort(&mut problems);
    context.problems.date(&mut problems, context.store.now());
    v1::ListProblemsResponse { problems, incomplete }
}

fn sections(context: &Context, state: &State, scope: &Scope) -> Vec<Section> {
    let Context { liveness, problems: memory, store, .. } = context;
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
    let failing = context.history.failing_requests();
    let mut unresolved = context.history.unresolved_outages();
    unresolved.retain(|service, _| !failing.contains_key(service));
    services.problems.extend(measured::failing_requests(state, scope, &failing));
    services.problems.extend(measured::unresolved_outages(state, scope, &unresolved, now));
    measured::add_findings(&mut services.problems, state, scope, &memory.findings());

    // Nodes run the ingresses, and report their problems.
    let unheard = state.nodes().filter(|node| health(&node.id) == Health::Unknown).count();
    let ingresses =
        objects::ingresses(state, scope, unheard, |ingress| ingresses::problems::of(ingress, state, context));
    let certificates = objects::certificates(state, scope, |certificate| {
        ingresses::problems::of_certificate(certificate, state, &context.vault, now)
    });
    // Its messages have digests of all stacks.
    let blobs = memory.blobs().filter(|_| scope.is_everything());
    [managers, nodes, services].into_iter().chain(ingresses).chain(certificates).chain(blobs).collect()
}

/// Asks the managers which blobs they have, and remembers the result.
async fn survey_blobs(context: &Context, state: &State) {
    let needed = state.needed_blobs();
    context.problems.set_blobs(match context.blobs.as_ref().filter(|_| !needed.is_empty()) {
        Some(store) => Some(blobs::section(state, &needed, &store.survey(&needed).await)),
        None => None,
    });
}
