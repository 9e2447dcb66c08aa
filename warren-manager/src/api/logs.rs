//! gRPC service `Logs`: streams containers' logs from their nodes.

use std::{
    collections::{BTreeMap, HashSet},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use tokio::{sync::mpsc, task::JoinSet};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Request, Response, Status};
use warren_findings::logs::Search;
use warren_proto::v1::{self, logs_server};
use warren_spec::Stack;

use super::{Context, Error};
use crate::{
    access::disclosure,
    agents::Relay,
    caller::Caller,
    ids::{ContainerId, NodeId},
    lookup,
    messages::validate::Invalid,
    state::{Container, ContainerState, Service, State},
};

#[derive(Clone, Debug)]
pub(super) struct Logs(pub(super) Context, pub(super) Relay);

/// Capacity of the queue of lines to the client.
const QUEUE_LENGTH: usize = 256;
/// Delay between attempts to reach a node, and between checks that this manager still leads.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The container, service or stack whose logs are requested.
enum Whose {
    Container(ContainerId),
    Service(crate::ids::ServiceId),
    Stack(Stack),
}

impl Whose {
    /// Returns the services of which all logs are requested.
    fn services<'a>(&self, state: &'a State) -> Vec<&'a Arc<Service>> {
        match self {
            Self::Container(_) => Vec::new(),
            Self::Service(id) => state.service(id).into_iter().collect(),
            Self::Stack(stack) => state.services().filter(|service| service.stack == *stack).collect(),
        }
    }
}

type LogSender = mpsc::Sender<Result<v1::StreamLogsResponse, Status>>;

/// Logs that a node did not deliver.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MissingLogs {
    hostname: String,
    /// Whose logs they are.
    of: String,
    why: String,
}

/// Returns the error that names the missing logs, node by node; `None` if there are none.
fn incomplete(mut missing: Vec<MissingLogs>) -> Option<Status> {
    /// How many are named: the message is sent in a header, whose size is limited.
    const NAMED: usize = 10;
    missing.sort();
    let mut nodes = BTreeMap::<_, Vec<&str>>::new();
    for MissingLogs { hostname, of, why } in missing.iter().take(NAMED) {
        nodes.entry((hostname, why)).or_default().push(of);
    }
    let mut parts: Vec<_> =
        nodes.iter().map(|((node, why), of)| format!("of {} on node {node}: {why}", of.join(", "))).collect();
    if missing.len() > NAMED {
        parts.push(format!("and of {} more", missing.len() - NAMED));
    }
    (!parts.is_empty()).then(|| Status::unavailable(format!("cannot read the logs {}", parts.join("; "))))
}

/// Whether the caller may ask the nodes for the logs of a deleted container. Its id does not tell its stack.
fn may_read_gone(state: &State, reference: &str) -> bool {
    let scope = lookup::Scope::visible();
    scope.is_everything() || slot_of(state, reference).is_some_and(|(service, _)| scope.includes(&service.stack))
}

/// Returns the service and the slot that a name like `prod/web-1` stands for.
fn slot_of(state: &State, reference: &str) -> Option<(Arc<Service>, u32)> {
    let (stack, name) = Stack::split(reference);
    let (service, slot) = warren_spec::slot(name)?;
    Some((Arc::clone(state.service_named(&stack, service)?), slot))
}

/// Returns a request to a node for the same lines, of no container yet.
fn selection(request: &v1::StreamLogsRequest) -> v1::LogRequest {
    let v1::StreamLogsRequest { tail, since, until, masked, .. } = *request;
    v1::LogRequest { tail, since, until, masked, search: request.search.clone(), ..Default::default() }
}

fn validate(request: &v1::StreamLogsRequest) -> Result<(), Invalid> {
    if request.until.is_some() && request.follow {
        return Err(Invalid::new("until", "cannot be combined with follow"));
    }
    if let Some((since, until)) = request.since.zip(request.until)
        && (until.seconds, until.nanos) < (since.seconds, since.nanos)
    {
        return Err(Invalid::new("until", "must not be before since"));
    }
    match request.search.as_ref().map(Search::new) {
        Some(Err(why)) => Err(Invalid::new("search.text", why.to_string())),
        Some(Ok(_)) | None => Ok(()),
    }
}

/// Names a container as tables do, with its short id.
fn label(container: &Container) -> String {
    let (service, id) = (&container.service_name, warren_spec::short_id(container.id.as_str()));
    match container.slot {
        0 => format!("{service} ({id})"),
        slot => format!("{service}-{slot} ({id})"),
    }
}

impl Logs {
    fn containers(whose: &Whose, state: &State) -> Vec<Arc<Container>> {
        // Containers that have not started have no logs.
        let started = |container: &&Arc<Container>| container.status.state >= ContainerState::Starting;
        match whose {
            Whose::Container(id) => state.container(id).into_iter().filter(started).cloned().collect(),
            Whose::Service(id) => state.containers_of(id).filter(started).cloned().collect(),
            Whose::Stack(stack) => {
                state.containers().filter(|it| it.stack() == stack).filter(started).cloned().collect()
            }
        }
    }

    /// Passes on a container's log lines until they end. While a service is followed, a container whose node becomes
    /// unavailable, for example because its agent restarts, is resumed after the last line once the node is back.
    async fn pass(
        self,
        container: Arc<Container>,
        node: NodeId,
        request: v1::StreamLogsRequest,
        to: LogSender,
    ) -> Result<(), MissingLogs> {
        let missing = |why: Status| self.missing(&node, label(&container), &why);
        let wanted =
            v1::LogRequest { container_id: container.id.to_string(), follow: request.follow, ..selection(&request) };
        let about = v1::StreamLogsResponse {
            container_id: container.id.to_string(),
            service_name: container.service_name.clone(),
            stack: container.stack().to_proto(),
            slot: container.slot,
            ..Default::default()
        };
        let is_service = !request.service.is_empty() || request.container.is_empty();
        let mut wanted = wanted;
        loop {
            let mut last = None;
            let passed = self.pass_lines(&node, wanted.clone(), about.clone(), &to, &mut last).await;
            let runs = || {
                let state = self.0.store.view();
                state.container(&container.id).is_some_and(|known| !known.status.state.is_terminal())
            };
            if request.follow && is_service && passed.is_err() && !to.is_closed() && runs() {
                if let Some(mut since) = last {
                    // Resume right after the last line that was passed on.
                    since.nanos += 1;
                    if since.nanos == 1_000_000_000 {
                        (since.seconds, since.nanos) = (since.seconds + 1, 0);
                    }
                    (wanted.since, wanted.tail) = (Some(since), None);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            return passed.map_err(missing);
        }
    }

    /// Passes on the logs that a node still has of the service's deleted containers. A node that is down or not
    /// connected is skipped.
    async fn pass_kept(
        self,
        service: Arc<Service>,
        node: NodeId,
        request: v1::StreamLogsRequest,
        to: LogSender,
    ) -> Result<(), MissingLogs> {
        if self.1.reach(&node, &self.0.liveness).await.is_err() {
            return Ok(());
        }
        let known = self.0.store.view();
        let wanted = v1::LogRequest {
            service_id: service.id.to_string(),
            except: known.containers_of(&service.id).map(|container| container.id.to_string()).collect(),
            ..selection(&request)
        };
        let about = v1::StreamLogsResponse {
            service_name: service.spec.name.clone(),
            stack: service.stack.to_proto(),
            ..Default::default()
        };
        let passed = self.pass_lines(&node, wanted, about, &to, &mut None).await;
        passed.map_err(|why| self.missing(&node, "deleted containers".to_owned(), &why))
    }

    /// Passes on the logs that nodes still have of a deleted container. The request names it by its id, or by service
    /// and slot.
    async fn pass_gone(self, request: v1::StreamLogsRequest, to: LogSender) {
        let (state, name) = (self.0.store.view(), request.container.clone());
        let slot = slot_of(&state, &name);
        let asked = state.nodes().map(|node| self.clone().pass_gone_of(node.id.clone(), slot.clone(), &request, &to));
        let outcomes = futures::future::join_all(asked).await;
        if outcomes.contains(&Some(true)) || to.is_closed() {
            return;
        }
        let silent = state.nodes().zip(&outcomes).find(|(_, outcome)| outcome.is_none());
        let status = match silent {
            Some((node, _)) => {
                let node = &node.description.hostname;
                Status::unavailable(format!(
                    "there is no container {name:?}; node {node} may still have its logs, but does not answer"
                ))
            }
            None => Error::NotFound { kind: "container", name }.into(),
        };
        // This fails if the client has disconnected.
        let _ = to.send(Err(status)).await;
    }

    /// Passes on a deleted container's logs from one node. Returns whether there were any; `None` if the node did not
    /// answer.
    async fn pass_gone_of(
        self,
        node: NodeId,
        slot: Option<(Arc<Service>, u32)>,
        request: &v1::StreamLogsRequest,
        to: &LogSender,
    ) -> Option<bool> {
        let hostname = self.hostname(&node);
        let (stack, id) = Stack::split(&request.container);
        let wanted = v1::LogRequest {
            id: format!("{:032x}", self.0.environment.random()),
            container_id: if slot.is_none() { id.to_owned() } else { String::new() },
            service_id: slot.as_ref().map(|(service, _)| service.id.to_string()).unwrap_or_default(),
            ..selection(request)
        };
        self.1.reach(&node, &self.0.liveness).await.ok()?;
        let mut lines = self.1.logs(&node, wanted).await.ok()?;
        let mut is_found = false;
        while let Some(line) = lines.recv().await {
            let line = line.ok()?;
            if slot.as_ref().is_some_and(|(_, slot)| *slot != line.slot) {
                continue;
            }
            is_found = true;
            let service_name = slot.as_ref().map(|(service, _)| service.spec.name.clone()).unwrap_or_default();
            let response =
                v1::StreamLogsResponse { service_name, stack: stack.to_proto(), hostname: hostname.clone(), ..line };
            if to.send(Ok(response)).await.is_err() {
                break;
            }
        }
        Some(is_found)
    }

    fn missing(&self, node: &NodeId, of: String, why: &Status) -> MissingLogs {
        MissingLogs { hostname: self.hostname(node), of, why: why.message().to_owned() }
    }

    fn hostname(&self, node: &NodeId) -> String {
        self.0.store.view().node(node).map(|node| node.description.hostname.clone()).unwrap_or_default()
    }

    /// Passes on log lines, with the fields of `about`, until they end. Sets `last` to the time of the last line.
    async fn pass_lines(
        &self,
        node: &NodeId,
        wanted: v1::LogRequest,
        about: v1::StreamLogsResponse,
        to: &LogSender,
        last: &mut Option<pbjson_types::Timestamp>,
    ) -> Result<(), Status> {
        self.1.reach(node, &self.0.liveness).await?;
        let wanted = v1::LogRequest { id: format!("{:032x}", self.0.environment.random()), ..wanted };
        let hostname = self.hostname(node);
        let mut lines = self.1.logs(node, wanted).await?;
        loop {
            let line = tokio::select! {
                line = lines.recv() => match line {
                    Some(line) => line?,
                    None => return Ok(()),
                },
                () = to.closed() => return Ok(()),
            };
            let mut response = v1::StreamLogsResponse { hostname: hostname.clone(), line: line.line, ..about.clone() };
            if response.container_id.is_empty() {
                (response.container_id, response.slot) = (line.container_id, line.slot);
            }
            let at = response.line.as_ref().and_then(|line| line.time);
            if to.send(Ok(response)).await.is_err() {
                return Ok(());
            }
            *last = at.or(*last);
        }
    }

    /// Resolves when this manager no longer leads. The agents then move their sessions to the new leader.
    async fn until_deposed(&self) {
        while self.0.store.raft().status().is_leader {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Passes on the logs of all requested containers and, when following, of those that start later. If the logs of
    /// one cannot be read, its error is sent at the end, so that the others are complete.
    async fn run(self, whose: Whose, mut request: v1::StreamLogsRequest, to: LogSender) {
        let mut views = self.0.store.watch();
        let mut begun = HashSet::new();
        let mut passing = JoinSet::new();
        let mut state = views.borrow_and_update().clone();
        for service in whose.services(&state) {
            for node in state.nodes() {
                let (service, node) = (Arc::clone(service), node.id.clone());
                passing.spawn(self.clone().pass_kept(service, node, request.clone(), to.clone()));
            }
        }
        loop {
            for container in Self::containers(&whose, &state) {
                let Some(node) = container.node.clone().filter(|_| begun.insert(container.id.clone())) else {
                    continue;
                };
                passing.spawn(self.clone().pass(container, node, request.clone(), to.clone()));
            }
            // Containers that start later are read from their first line.
            request.tail = None;
            let over = match &whose {
                Whose::Container(id) => !begun.is_empty() || state.container(id).is_none(),
                Whose::Service(_) | Whose::Stack(_) => whose.services(&state).is_empty(),
            };
            if !request.follow || over {
                break;
            }
            tokio::select! {
                changed = views.changed() => if changed.is_err() { break },
                () = self.until_deposed() => {
                    // This fails if the client has disconnected.
                    let _ = to.send(Err(Status::unavailable("this manager no longer leads"))).await;
                    return;
                }
                () = to.closed() => return,
            }
            state = views.borrow_and_update().clone();
        }
        let mut missing = Vec::new();
        while let Some(passed) = passing.join_next().await {
            missing.extend(passed.ok().and_then(Result::err));
        }
        if let Some(status) = incomplete(missing) {
            // This fails if the client has disconnected.
            let _ = to.send(Err(status)).await;
        }
    }
}

#[warren_handlers::handlers]
impl logs_server::Logs for Logs {
    type StreamLogsStream = Pin<Box<dyn Stream<Item = Result<v1::StreamLogsResponse, Status>> + Send>>;

    async fn stream_logs(
        &self,
        request: Request<v1::StreamLogsRequest>,
    ) -> Result<Response<Self::StreamLogsStream>, Status> {
        let caller = Caller::of(&request)?.clone();
        let mut request = request.into_inner();
        validate(&request).map_err(Error::from)?;
        let state = self.0.store.read().await.map_err(super::status)?;
        request.masked |= disclosure::masks_logs(&caller, &state);
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let responses = Response::new(Box::pin(ReceiverStream::new(receiver)) as Self::StreamLogsStream);
        let whose = match (request.service.as_str(), request.container.as_str()) {
            ("", "") if !request.stack.is_empty() => {
                let whose = Whose::Stack(lookup::stack(&request.stack)?);
                if whose.services(&state).is_empty() {
                    return Err(Error::NotFound { kind: "service in stack", name: request.stack }.into());
                }
                whose
            }
            ("", "") => {
                let why = "either service or container must be given";
                return Err(Error::from(Invalid::new("service", why)).into());
            }
            ("", container) => match lookup::container(&state, container) {
                Ok(container) => Whose::Container(container.id.clone()),
                Err(Error::NotFound { .. }) if may_read_gone(&state, container) => {
                    tokio::spawn(self.clone().pass_gone(request, sender));
                    return Ok(responses);
                }
                Err(error) => return Err(error.into()),
            },
            (service, _) => Whose::Service(lookup::find::<Service>(&state, service)?.id.clone()),
        };
        tokio::spawn(self.clone().run(whose, request, sender));
        Ok(responses)
    }
}
