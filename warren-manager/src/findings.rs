//! Asks the nodes what they have counted lately, and turns it into findings and their causes.

mod causes;
mod changes;
mod log_lines;

use std::{sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};
use tonic::Status;
use warren_findings::{LENGTH, Summary, cause};
use warren_proto::v1;
use warren_spec::{AllowedClient, Stack};

pub(crate) use self::{
    causes::{Examiner, Explained, Explanations},
    log_lines::LogLines,
};
use crate::{
    agents::Relay,
    clock::Environment,
    control::liveness::Liveness,
    error::Error,
    history::History,
    ids::NodeId,
    lookup,
    messages::{convert, validate::Invalid},
    state::{Service, State, stack_named},
};

const MIN_WINDOW: Duration = Duration::from_secs(1);
/// How long a report waits for a node.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Nodes are asked about many services at this interval. A thousand answers at once would hold up Raft; see ADR 60.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(2);
/// Maximum size of a node's activity in bytes, as it is encoded.
const MAX_ACTIVITY: usize = 16 << 20;

#[derive(Clone, Debug)]
pub(crate) struct FindingsCollector {
    pub(crate) history: History,
    pub(crate) relay: Relay,
    pub(crate) liveness: Liveness,
    pub(crate) environment: Arc<dyn Environment>,
}

impl FindingsCollector {
    pub(crate) async fn findings(
        &self,
        state: &State,
        request: &v1::GetFindingsRequest,
    ) -> Result<v1::GetFindingsResponse, Error> {
        let mut report = self.gather(state, request).await?;
        let names =
            Vec::from_iter(report.services.iter().map(|service| stack_named(&service.stack).qualify(&service.name)));
        let window = request.window.as_ref().map(convert::duration);
        let Self { history, liveness, .. } = self;
        let mut examiner = Examiner { state, history, liveness, findings: &report.services, window };
        let explain = |examiner: &Examiner<'_>| {
            if request.node.is_empty() { examiner.explain(&names) } else { examiner.causes_of_node(&names) }
        };
        let mut explanations = explain(&examiner);

        // Only trouble is worth asking the nodes about all other services.
        let everything;
        let has_everything = request.service.is_empty() && request.all_stacks;
        if !has_everything && (request.with_evidence || !explanations.is_empty()) {
            let request = v1::GetFindingsRequest { service: String::new(), all_stacks: true, ..request.clone() };
            everything = self.gather(state, &request).await?;
            examiner.findings = &everything.services;
            explanations = explain(&examiner);
        }
        if request.with_log_lines {
            self.log_lines(state, explanations.clone()).await.add_to(&mut explanations);
        }

        let visible = lookup::Scope::visible();
        if request.with_evidence {
            report.evidence = examiner.export(|stack| visible.includes(stack));
        }
        for (service, name) in report.services.iter_mut().zip(names) {
            let cause = explanations.remove(&name).map(|explained| explained.cause);
            let confine = |cause| cause::confine(cause, &stack_named(&service.stack), |stack| visible.includes(stack));
            service.cause = cause.and_then(confine);
            service.findings.retain(|finding| request.all_kinds || finding.kind() <= v1::FindingKind::ClientNotAllowed);
        }
        Ok(report)
    }

    /// Returns findings. They have causes only if they are of one node.
    pub(crate) async fn gather(
        &self,
        state: &State,
        request: &v1::GetFindingsRequest,
    ) -> Result<v1::GetFindingsResponse, Error> {
        let window = request.window.as_ref().map_or(LENGTH, convert::duration);
        if !(MIN_WINDOW..=LENGTH).contains(&window) {
            return Err(Invalid::new("window", "must be between 1 s and 5 min").into());
        }
        let (service, window, names) = if request.service.is_empty() {
            let scope = lookup::Scope::new(&request.stack, request.all_stacks)?;
            let services = state.services().filter(|service| scope.includes(&service.stack));
            (String::new(), window, services.map(|service| service.qualified_name()).collect())
        } else {
            let service = lookup::find::<Service>(state, &request.service)?;
            // What is older than the service belongs to an earlier one of its name.
            let age = self.environment.now().since(service.created_at);
            (service.qualified_name(), window.min(age), vec![service.qualified_name()])
        };
        let wanted = if request.node.is_empty() { None } else { Some(lookup::node(state, &request.node)?) };
        let query = &v1::ActivityQuery { service, window: Some(convert::wire_duration(window)) };
        // Also nodes without containers of the service: their ingresses count its requests.
        let nodes = state.nodes().filter(|node| wanted.as_ref().is_none_or(|wanted| wanted.id == node.id));
        let mut answers = FuturesUnordered::new();
        for (turn, node) in (0_u32..).zip(nodes) {
            answers.push(async move {
                if query.service.is_empty() {
                    sleep(INTERVAL_PER_NODE * turn).await;
                }
                (&node.description.hostname, timeout(TIMEOUT, self.activity(&node.id, query.clone())).await)
            });
        }
        let mut summary = Summary::new(names, window);
        while let Some((hostname, answer)) = answers.next().await {
            match answer {
                Ok(Ok(activity)) => summary.add(hostname, activity),
                Ok(Err(status)) => summary.add_missing(hostname, status.message()),
                Err(_) => summary.add_missing(hostname, "the node does not answer"),
            }
        }
        // The leader's signals are sums over all nodes.
        let summary = if wanted.is_none() { summary.without_causes() } else { summary };
        let mut report = summary.report_by_stack(|client, target| is_isolated(state, client, target));
        report.services.iter_mut().for_each(|service| excuse_wakes(state, service));
        Ok(report)
    }

    async fn activity(&self, node: &NodeId, query: v1::ActivityQuery) -> Result<v1::Activity, Status> {
        let Self { relay, liveness, environment, .. } = self;
        relay.reach(node, liveness).await?;
        let id = format!("{:032x}", environment.random());
        let mut parts =
            relay.stats(node, v1::AgentStatsRequest { id, activity: Some(query), ..Default::default() }).await?;
        let (mut whole, mut size) = (v1::Activity::default(), 0);
        while let Some(part) = parts.recv().await {
            let mut part = part?.activity.ok_or_else(|| Status::unimplemented("the node's agent needs an upgrade"))?;
            size += prost::Message::encoded_len(&part);
            if size > MAX_ACTIVITY {
                return Err(Status::resource_exhausted("the node has too many series"));
            }
            whole.increases.append(&mut part.increases);
            whole = v1::Activity { increases: whole.increases, ..part };
        }
        Ok(whole)
    }
}

/// Drops the findings of a client that has waited for a service to wake, as have its own clients.
fn excuse_wakes(state: &State, client: &mut v1::ServiceFindings) {
    let stack = stack_named(&client.stack);
    let is_wake = |finding: &v1::Finding| {
        let (stack, peer) = stack.resolve(&finding.subject);
        finding.kind() == v1::FindingKind::SlowConnects
            && state.service_named(&stack, peer).is_some_and(|peer| peer.spec.may_sleep())
    };
    if client.findings.iter().any(is_wake) {
        client.findings.retain(|finding| !is_wake(finding) && finding.kind() != v1::FindingKind::SlowRequests);
    }
}

/// Whether nodes refuse the connections of one service to another. Both names are qualified.
fn is_isolated(state: &State, client: &str, target: &str) -> bool {
    let [client, target] = [client, target].map(Stack::split).map(|(stack, name)| state.service_named(&stack, name));
    let Some((client, target)) = client.zip(target) else { return false };
    let mut allowed = target.spec.allow_from.iter().filter_map(|entry| entry.parse::<AllowedClient>().ok());
    client.stack != target.stack
        && [client, target].iter().all(|service| service.spec.container.network() != v1::NetworkMode::Host)
        && !allowed.any(|allowed| allowed.includes(&client.stack, &client.spec.name))
}
