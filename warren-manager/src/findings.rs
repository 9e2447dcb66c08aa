//! Asks the nodes what they have counted lately, and turns it into findings. Managers keep none of it.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};
use tonic::Status;
use warren_findings::{LENGTH, Summary};
use warren_proto::v1;
use warren_spec::{AllowedClient, Stack};

use crate::{
    agents::Relay,
    clock::Environment,
    control::liveness::Liveness,
    error::Error,
    ids::NodeId,
    lookup,
    messages::{convert, validate::Invalid},
    state::{Service, State},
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
        // Only a service that has peers is worth asking the nodes about all others.
        if !request.service.is_empty()
            && let [service] = report.services.as_mut_slice()
            && has_peers(service)
        {
            let stack = service.stack.clone();
            let request =
                v1::GetFindingsRequest { service: String::new(), stack, all_stacks: false, ..request.clone() };
            let mut members = self.gather(state, &request).await?.services.into_iter();
            if let Some(cause) = members.find(|member| member.name == service.name).and_then(|member| member.cause) {
                service.cause = Some(cause);
            }
        }
        for service in report.services.iter_mut().filter(|_| !request.all_kinds) {
            service.findings.retain(|finding| finding.kind() <= v1::FindingKind::ClientNotAllowed);
        }
        Ok(report)
    }

    async fn gather(&self, state: &State, request: &v1::GetFindingsRequest) -> Result<v1::GetFindingsResponse, Error> {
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
        Ok(summary.report_by_stack(|client, target| is_isolated(state, client, target)))
    }

    async fn activity(&self, node: &NodeId, query: v1::ActivityQuery) -> Result<v1::Activity, Status> {
        let Self { relay, liveness, environment } = self;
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

/// A name that does not resolve may be that of a peer, too.
fn has_peers(service: &v1::ServiceFindings) -> bool {
    service.peers.iter().any(|peer| peer != "localhost")
        || service.dns_queries.is_some_and(|queries| queries.failures > 0)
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
