//! Asks the nodes what they have counted lately, and answers `GetFindings` with that and the faults in the signals.

mod log_lines;

use std::{sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};
use tonic::Status;
use warren_findings::{Evidence, LENGTH, Summary, cause};
use warren_manager_monitor::causes::{self, Examiner, Explanations};
use warren_proto::v1;
use warren_spec::{AllowedClient, Stack};

use crate::{
    agents::Relay,
    clock::Environment,
    control::liveness::Liveness,
    error::Error,
    history::History,
    ids::NodeId,
    lookup::{self, Scope},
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

/// What the nodes are asked for.
#[derive(Clone, Copy)]
struct Question<'a> {
    /// `None` for all services.
    service: Option<&'a Service>,
    /// `None` for all nodes.
    node: Option<&'a NodeId>,
    window: Duration,
    with_signals: bool,
}

/// What the nodes have answered.
struct Replies {
    /// It is not confined to the caller's stacks.
    report: v1::GetFindingsResponse,
    /// The signals of each node that was asked for them.
    node_signals: Vec<Evidence<'static>>,
    /// Whether only one node was asked. The leader's own signals are then of no use: they are sums over all nodes.
    is_of_one_node: bool,
}

impl FindingsCollector {
    pub(crate) async fn findings(
        &self,
        state: &State,
        request: &v1::GetFindingsRequest,
    ) -> Result<v1::GetFindingsResponse, Error> {
        let mut window = request.window.as_ref().map_or(LENGTH, convert::duration);
        if !(MIN_WINDOW..=LENGTH).contains(&window) {
            return Err(Invalid::new("window", "must be between 1 s and 5 min").into());
        }
        let visible = Scope::visible();
        let (service, scope) = if request.service.is_empty() {
            (None, Scope::new(&request.stack, request.all_stacks)?)
        } else {
            (Some(lookup::find::<Service>(state, &request.service)?), visible.clone())
        };
        let node = if request.node.is_empty() { None } else { Some(lookup::node(state, &request.node)?) };
        let node = node.as_ref().map(|node| &node.id);
        let everything = Question { service: None, node, window, with_signals: node.is_some() };
        let leads_for = self.liveness.leads_for();
        let mut question = everything;
        if let Some(service) = &service {
            // What is older than the service belongs to an earlier one of its name.
            window = window.min(self.environment.now().since(service.created_at));
            question = Question { service: Some(service), node, window, with_signals: leads_for < window };
        }

        let mut replies = self.ask(state, question).await;
        let mut found = replies.report.clone();
        found.services.retain(|service| scope.includes_named(&service.stack));
        let (mut report, mut explanations) = self.complete(state, &replies, found.clone(), window);
        let earlier_signals = if service.is_some() { std::mem::take(&mut replies.node_signals) } else { Vec::new() };

        // A cause may lie with another service, also with one that has only findings. Asking many nodes about all services
        // is costly, so it is done for trouble, and for a caller who wants the whole explanation.
        let has_peers = found.services.iter().any(|service| !service.peers.is_empty());
        let wants_all = request.with_evidence || (request.with_log_lines && has_peers);
        if service.is_some() && (wants_all || node.is_some() || !explanations.is_empty()) {
            replies = self.ask(state, everything).await;
            (report, explanations) = self.complete(state, &replies, found, window);
        }
        for signals in earlier_signals {
            let signals = Evidence { window: Some(window.as_secs() as u32), ..signals };
            report.services.iter_mut().for_each(|service| causes::add_earlier_faults(service, &signals, leads_for));
        }
        if service.is_some() {
            self.with_signals(&replies, |measured| {
                report.services.iter_mut().for_each(|own| own.routes = measured.routes(&causes::qualified_name(own)));
            });
        }
        if request.with_log_lines {
            let lines = self.log_lines(state, causes::wanted_logs(&explanations)).await;
            causes::add_log_lines(&mut explanations, &lines);
        }
        if request.with_evidence {
            let examiner = self.examiner(state, &replies, window);
            report.evidence = self.with_signals(&replies, |measured| examiner.export(measured, &visible));
        }

        for service in &mut report.services {
            let cause = explanations.remove(&causes::qualified_name(service)).map(|explained| explained.cause);
            let confine = |cause| cause::confine(cause, &stack_named(&service.stack), |stack| visible.includes(stack));
            service.cause = cause.and_then(confine);
        }
        Ok(report)
    }

    /// Returns what all nodes have counted for all services, without faults and causes.
    pub(crate) async fn of_cluster(&self, state: &State, window: Duration) -> v1::GetFindingsResponse {
        self.ask(state, Question { service: None, node: None, window, with_signals: false }).await.report
    }

    /// Adds their faults to the services in a report, and returns their causes with it.
    fn complete(
        &self,
        state: &State,
        replies: &Replies,
        mut report: v1::GetFindingsResponse,
        window: Duration,
    ) -> (v1::GetFindingsResponse, Explanations) {
        let examiner = self.examiner(state, replies, window);
        let mut explanations = self.with_signals(replies, |measured| examiner.complete(measured, &mut report.services));
        examiner.add_changes(&mut explanations, self.environment.now());
        (report, explanations)
    }

    fn examiner<'a>(&'a self, state: &'a State, replies: &Replies, window: Duration) -> Examiner<'a> {
        Examiner::new(state, &self.liveness, &replies.report.services, (window < LENGTH).then_some(window))
    }

    /// Reads the signals that go with some replies.
    fn with_signals<T>(&self, replies: &Replies, read: impl FnOnce(Evidence<'_>) -> T) -> T {
        if !replies.is_of_one_node {
            return self.history.evidence(read);
        }
        read(replies.node_signals.first().cloned().unwrap_or_default())
    }

    async fn ask(&self, state: &State, question: Question<'_>) -> Replies {
        let query = &v1::ActivityQuery {
            service: question.service.map(Service::qualified_name).unwrap_or_default(),
            window: Some(convert::wire_duration(question.window)),
            with_signals: question.with_signals,
        };
        // Also nodes without containers of the service: their ingresses count its requests.
        let nodes = state.nodes().filter(|node| question.node.is_none_or(|wanted| *wanted == node.id));
        let mut answers = FuturesUnordered::new();
        for (turn, node) in (0_u32..).zip(nodes) {
            answers.push(async move {
                if query.service.is_empty() {
                    sleep(INTERVAL_PER_NODE * turn).await;
                }
                (&node.description.hostname, timeout(TIMEOUT, self.activity(&node.id, query.clone())).await)
            });
        }

        let names = match question.service {
            Some(service) => vec![service.qualified_name()],
            None => state.services().map(|service| service.qualified_name()).collect(),
        };
        let mut summary = Summary::new(names, question.window);
        let mut node_signals = Vec::new();
        let is_of_one_node = question.node.is_some();
        while let Some((hostname, answer)) = answers.next().await {
            match answer {
                Ok(Ok(activity)) => {
                    match serde_json::from_str(&activity.signals) {
                        Ok(signals) => node_signals.push(signals),
                        Err(_) if is_of_one_node && query.with_signals => {
                            summary.add_missing(hostname, "its report of failed and slow requests cannot be read");
                        }
                        Err(_) => {}
                    }
                    summary.add(hostname, activity);
                }
                Ok(Err(status)) => summary.add_missing(hostname, status.message()),
                Err(_) => summary.add_missing(hostname, "the node does not answer"),
            }
        }
        let report = summary.report_by_stack(|client, target| is_isolated(state, client, target));
        Replies { report, node_signals, is_of_one_node }
    }

    async fn activity(&self, node: &NodeId, query: v1::ActivityQuery) -> Result<v1::Activity, Status> {
        let Self { relay, liveness, environment, .. } = self;
        relay.reach(node, liveness).await?;
        let id = format!("{:032x}", environment.random());
        let mut parts =
            relay.stats(node, v1::AgentStatsRequest { id, activity: Some(query), ..Default::default() }).await?;
        let (mut whole, mut size) = (v1::Activity::default(), 0);
        while let Some(part) = parts.recv().await {
            let mut part = part?.activity.ok_or_else(|| Status::internal("the node has sent no activity"))?;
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

/// Whether nodes refuse the connections of one service to another. Both names are qualified.
fn is_isolated(state: &State, client: &str, target: &str) -> bool {
    let [client, target] = [client, target].map(Stack::split).map(|(stack, name)| state.service_named(&stack, name));
    let Some((client, target)) = client.zip(target) else { return false };
    let mut allowed = target.spec.allow_from.iter().filter_map(|entry| entry.parse::<AllowedClient>().ok());
    client.stack != target.stack
        && [client, target].iter().all(|service| service.spec.container.network() != v1::NetworkMode::Host)
        && !allowed.any(|allowed| allowed.includes(&client.stack, &client.spec.name))
}
