//! Sessions of agents. Managers send assignments; agents send heartbeats, status and telemetry.

mod assignments;
mod confirmations;
pub(crate) mod directory;
mod hello;
pub(crate) mod pace;
mod relay;
mod reports;
mod scaling;
mod telemetry_queue;

use std::{collections::HashSet, sync::Arc, time::Duration};

use opentelemetry::KeyValue;
use prost::Message as _;
use tokio::sync::{Mutex, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use warren_proto::v1::{self, agent_message, dispatcher_server, manager_message};
use warren_telemetry::signals;

use crate::{
    agents::pace::{Pace, Throttle},
    caller::Caller,
    clock::Timestamp,
    control::{
        drain,
        liveness::{Liveness, RESTIC_MISSING},
        reconciler::Moment,
    },
    history::History,
    ids::NodeId,
    metrics::ManagerMetrics,
    state::{ContainerState, Secret, State},
    store::Store,
    telemetry::{Collected, NotAccepted, SessionNumber},
    trust::vault::Vault,
};
use assignments::Assigned;
pub(crate) use confirmations::Confirmations;
use directory::{Directory, Followed};
pub(crate) use relay::{Relay, TransferCall};
use reports::Reports;
pub(crate) use scaling::{ScalingInbox, WakeLock};
use telemetry_queue::TelemetryQueue;

/// Capacity of the queue of messages to one agent.
const QUEUE: usize = 16;
/// Rate limit for the messages of one agent. A message of more than `BYTES_OF_ONE` bytes counts as several. An agent
/// that starts hundreds of containers per second stays within the limit.
const MESSAGES: Pace = Pace { burst: 2000, pause: Duration::from_millis(2) };
const BYTES_OF_ONE: usize = 16 << 10;
/// Interval between looks at the containers of a node that is shutting down.
const MOVES_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Exports a span for each traced container that is sent to its node: from the scheduler's decision until now,
/// including the Raft commit.
fn trace_dispatch(message: &v1::Assignments, state: &State, now: Timestamp) {
    for assignment in message.changed.iter().filter(|assignment| !assignment.traceparent.is_empty()) {
        let id = assignment.container_id.as_str();
        let status = state.container(&id.into()).map(|container| &container.status);
        if let Some(status) = status.filter(|status| status.state == ContainerState::Assigned) {
            let times = [status.changed_at, now].map(Timestamp::to_system);
            signals::record(
                &assignment.traceparent,
                "dispatch container",
                times,
                &[("container.id", id), (signals::TARGET, module_path!())],
            );
        }
    }
}

/// The gRPC service for agents.
#[derive(Clone, Debug)]
pub(crate) struct Dispatcher {
    store: Store,
    liveness: Liveness,
    collected: Collected,
    history: History,
    telemetry_queue: TelemetryQueue,
    metrics: Arc<ManagerMetrics>,
    reports: Reports,
    directory: watch::Receiver<Directory>,
    followed: watch::Receiver<Followed>,
    managers: watch::Receiver<v1::ManagerList>,
    vault: Vault,
    relay: Relay,
    leads: watch::Receiver<bool>,
    seen: Arc<Mutex<HashSet<NodeId>>>,
    confirmations: Confirmations,
    scaling: ScalingInbox,
}

impl Dispatcher {
    /// Creates the service and starts its background tasks.
    #[must_use]
    pub(crate) fn new(
        store: Store,
        liveness: Liveness,
        (collected, history): (Collected, History),
        metrics: Arc<ManagerMetrics>,
        vault: Vault,
        relay: Relay,
        leads: watch::Receiver<bool>,
    ) -> Self {
        let reports = Reports::start(store.clone());
        let (directory, followed) = directory::keep(&store, liveness.clone(), leads.clone());
        let confirmations = Confirmations::new(liveness.clone(), followed.clone());
        Self {
            managers: follow_managers(store.raft().clone()),
            scaling: ScalingInbox::new(store.clone()),
            store,
            liveness,
            collected,
            history,
            telemetry_queue: TelemetryQueue::new(),
            metrics,
            reports,
            directory,
            followed,
            vault,
            relay,
            leads,
            seen: Arc::default(),
            confirmations,
        }
    }

    /// Returns the record of how far each node has applied the network directory.
    pub(crate) fn confirmations(&self) -> Confirmations {
        self.confirmations.clone()
    }

    /// Returns the network directory that the nodes are sent.
    pub(crate) fn directory(&self) -> watch::Receiver<Directory> {
        self.directory.clone()
    }

    /// Returns the loads and the waiting clients that agents report.
    pub(crate) fn scaling_inbox(&self) -> ScalingInbox {
        self.scaling.clone()
    }

    /// Decrypts a secret for a node that needs it.
    fn open(&self, secret: &Secret) -> Option<v1::SecretValue> {
        let opened = self.vault.open_sealed(&secret.id, secret.sequence, &secret.sealed);
        let result = if opened.is_ok() { "delivered" } else { "failed" };
        self.metrics.secret_deliveries.add(1, &[KeyValue::new("result", result)]);
        match opened {
            Ok(data) => Some(v1::SecretValue {
                id: secret.id.to_string(),
                kind: secret.kind.into(),
                name: secret.qualified_name(),
                sequence: secret.sequence,
                data: data.to_vec(),
            }),
            Err(error) => {
                tracing::error!(secret = secret.qualified_name(), %error, "cannot decrypt a secret for a node");
                None
            }
        }
    }

    async fn opened(&self, node: &NodeId, hostname: &str) {
        if !self.seen.lock().await.insert(node.clone()) {
            self.metrics.session_reconnects.add(hostname, 1);
        }
    }

    /// Returns `now` together with the time at which this manager became the leader.
    fn moment(&self, now: Timestamp) -> Moment {
        let led = i64::try_from(self.liveness.leads_for().as_millis()).unwrap_or(i64::MAX);
        Moment { now, leads_since: now.shifted(-led) }
    }

    fn periods(&self, min_telemetry_interval: Option<Duration>) -> v1::HeartbeatPeriod {
        v1::HeartbeatPeriod {
            period: Some(self.liveness.period().into()),
            min_telemetry_interval: min_telemetry_interval.map(Into::into),
        }
    }

    /// Sends assignments, authorities, the heartbeat period and the network directory as they change, until the agent
    /// disconnects, its node is removed or this manager loses the leadership.
    async fn send(self, node: NodeId, mut assigned: Assigned, to: mpsc::Sender<Result<v1::ManagerMessage, Status>>) {
        let mut state = self.store.watch();
        let mut telemetry_interval = self.telemetry_queue.interval();
        let mut sent_periods = self.periods(None);
        let (mut directory, mut followed) = (self.directory.clone(), self.followed.clone());
        let mut managers = self.managers.clone();
        // The agent asks for the managers when its session begins.
        managers.mark_unchanged();
        let mut position = None;
        let mut leads = self.leads.clone();
        let (mut sent_bundle, mut sent_revision) = (None, None);
        let schema = self.store.view().schema();
        loop {
            let view = state.borrow_and_update().clone();
            if view.node(&node).is_none() {
                // An agent that still runs registers again.
                let _ = to.send(Err(Status::not_found("this node was removed from the cluster"))).await;
                return;
            }
            if view.schema() != schema {
                // Its statuses were cut to the earlier schema. It reports them again in its next session.
                let _ = to.send(Err(Status::unavailable("the cluster's schema was raised"))).await;
                return;
            }
            let (revision, now) = (view.assignments_revision(&node), self.store.now());
            // Most changes of the cluster concern other nodes.
            let is_due =
                sent_revision.replace(revision) != Some(revision) || assigned.next_at().is_some_and(|at| at <= now);
            let assignments =
                is_due.then(|| assigned.next(&view, &node, self.moment(now), |secret| self.open(secret))).flatten();
            let needed = assignments.as_ref().map_or(0, |message| directory::revision_for(message, &view));
            if followed.wait_for(|(reflected, _)| *reflected >= needed).await.is_err() {
                return;
            }
            let known = directory.borrow_and_update().clone();
            for part in known.updates_since(position) {
                if to.send(Ok(wrap(manager_message::Message::Network(part)))).await.is_err() {
                    return;
                }
            }
            position = Some(known.position());
            if let Some(message) = assignments {
                trace_dispatch(&message, &view, now);
                if to.send(Ok(wrap(manager_message::Message::Assignments(message)))).await.is_err() {
                    return;
                }
            }
            let bundle = view.is_admitted(&node).then(|| TrustBundle::of(&view)).flatten();
            if bundle != sent_bundle {
                sent_bundle = bundle;
                if let Some(message) = sent_bundle.as_ref().map(TrustBundle::announcement)
                    && to.send(Ok(wrap(manager_message::Message::Authorities(message)))).await.is_err()
                {
                    return;
                }
            }
            let periods = self.periods(*telemetry_interval.borrow_and_update());
            if periods != sent_periods {
                sent_periods = periods;
                if to.send(Ok(wrap(manager_message::Message::HeartbeatPeriod(periods)))).await.is_err() {
                    return;
                }
            }
            let until_next = assigned.next_at().map(|at| at.since(self.store.now()));
            tokio::select! {
                changed = state.changed() => if changed.is_err() { return },
                changed = directory.changed() => if changed.is_err() { return },
                changed = telemetry_interval.changed() => if changed.is_err() { return },
                changed = leads.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(until_next.unwrap_or_default()), if until_next.is_some() => {}
                Ok(()) = managers.changed() => {
                    let message = manager_message::Message::Managers(managers.borrow_and_update().clone());
                    if to.send(Ok(wrap(message))).await.is_err() {
                        return;
                    }
                }
                () = to.closed() => return,
            }
            if !*leads.borrow_and_update() {
                // The agent reconnects to the new leader.
                let _ = to.send(Err(Status::unavailable("this manager no longer leads"))).await;
                return;
            }
        }
    }

    async fn receive(
        self,
        session: SessionNumber,
        node: &NodeId,
        hostname: &str,
        mut from: Streaming<v1::AgentMessage>,
    ) -> Option<Status> {
        let telemetry = self.telemetry_queue.open({
            let (dispatcher, node, hostname) = (self.clone(), node.clone(), hostname.to_owned());
            move |snapshot| dispatcher.add_telemetry(session, &node, &hostname, snapshot)
        });
        let allowance = Throttle::new(MESSAGES);
        loop {
            let message = match from.message().await {
                Ok(Some(message)) => {
                    // Messages above the rate limit are read more slowly.
                    let weight = 1 + message.encoded_len() / BYTES_OF_ONE;
                    allowance.wait_for(u32::try_from(weight).unwrap_or(u32::MAX)).await;
                    message.message
                }
                Ok(None) => return None,
                Err(status) => {
                    tracing::info!(node = hostname, message = status.message(), "connection to an agent lost");
                    // If the connection still works, the agent receives the reason.
                    return Some(Status::new(status.code(), format!("a message was refused: {}", status.message())));
                }
            };
            self.liveness.heard(node);
            match message {
                Some(agent_message::Message::Status(report)) => {
                    self.compare_clock(node, report.sent_at);
                    if let Err(why) = self.reports.add(node, report, self.liveness.clock_shift(node)) {
                        self.liveness.set_refused(node, &why, self.store.now());
                    }
                }
                Some(agent_message::Message::Telemetry(snapshot)) => {
                    self.compare_clock(node, snapshot.taken_at);
                    telemetry.send(snapshot).await.ok()?;
                }
                Some(agent_message::Message::Usage(usage)) => self.history.add_usage(node, usage),
                Some(agent_message::Message::Load(report)) => self.scaling.add_load(node, report),
                Some(agent_message::Message::Wake(request)) => self.scaling.add_clients(hostname, request),
                Some(agent_message::Message::Conditions(report)) => self.set_conditions(node, report),
                Some(agent_message::Message::NetworkApplied(applied)) => {
                    self.confirmations.confirmed(node, session, applied.version);
                }
                Some(agent_message::Message::Heartbeat(heartbeat)) => self.compare_clock(node, heartbeat.sent_at),
                Some(agent_message::Message::Hello(_)) | None => {}
            }
        }
    }

    fn add_telemetry(&self, session: SessionNumber, node: &NodeId, hostname: &str, snapshot: v1::TelemetrySnapshot) {
        let term = self.store.raft().status().term;
        let record = |readings| self.history.add_telemetry(node, readings);
        let accepted = self.collected.accept(term, session, node, hostname, snapshot, record);
        if accepted == Err(NotAccepted::TooMuch) {
            self.liveness.set_refused(node, "it has too many metric series", self.store.now());
        }
        match accepted {
            Ok(()) => self.metrics.accepted_telemetry.add(hostname, 1),
            Err(_) => self.metrics.rejected_telemetry.add(hostname, 1),
        }
    }

    fn set_conditions(&self, node: &NodeId, mut report: v1::NodeConditions) {
        report.conditions.extend(report.lacks_restic.then(|| v1::NodeCondition {
            r#type: RESTIC_MISSING.to_owned(),
            message: "its volumes cannot be backed up: install the package restic".to_owned(),
            ..Default::default()
        }));
        self.liveness.set_listeners(node, &report.listeners);
        self.liveness.set_overlay(node, report.overlay.unwrap_or_default(), report.reach);
        self.liveness.set_conditions(node, report.conditions, self.store.now());
    }

    fn compare_clock(&self, node: &NodeId, clock: Option<pbjson_types::Timestamp>) {
        if let Some(clock) = clock {
            self.liveness.set_clock(node, Timestamp::from_proto(&clock), self.store.now());
        }
    }

    /// Runs a session until either direction ends. When the node is removed, sending ends, and receiving with it.
    async fn keep(
        self,
        session: SessionNumber,
        (node, hostname): (NodeId, String),
        assigned: Assigned,
        to: mpsc::Sender<Result<v1::ManagerMessage, Status>>,
        from: Streaming<v1::AgentMessage>,
    ) {
        let why = tokio::select! {
            () = self.clone().send(node.clone(), assigned, to.clone()) => None,
            why = self.clone().receive(session, &node, &hostname, from) => why,
        };
        self.relay.closed(&node, &to);
        if let Some(why) = why {
            // The queue is full only if the agent does not read.
            let _ = to.try_send(Err(why));
        }
        self.collected.closed(&node);
        tracing::info!(node = hostname, "agent disconnected");
    }
}

/// Watches the ids and addresses of the managers.
fn follow_managers(raft: warren_raft::Node) -> watch::Receiver<v1::ManagerList> {
    let (sender, receiver) = watch::channel(v1::ManagerList::default());
    tokio::spawn(async move {
        let update = |status: warren_raft::Status| {
            let listed = |member: warren_raft::Member| v1::Manager {
                id: member.id,
                address: member.address,
                ..Default::default()
            };
            let managers = status.members.into_iter().map(listed).collect();
            sender.send_if_modified(|known| std::mem::replace(&mut known.managers, managers) != known.managers);
        };
        raft.watch(update).await;
    });
    receiver
}

/// The certificates that members trust. Each session compares it after each change of the state, which is much cheaper
/// than computing its digest.
#[derive(PartialEq, Eq)]
struct TrustBundle {
    pem: String,
    is_rotating: bool,
}

impl TrustBundle {
    /// Returns `None` if the cluster has no certificate authority.
    fn of(state: &State) -> Option<Self> {
        let cluster = state.cluster().filter(|cluster| cluster.authority.is_some())?;
        Some(Self { pem: cluster.authorities(), is_rotating: cluster.rotation.is_some() })
    }

    fn announcement(&self) -> v1::Authorities {
        v1::Authorities { digest: warren_pki::authorities_digest(&self.pem), confirm: self.is_rotating }
    }
}

fn wrap(message: manager_message::Message) -> v1::ManagerMessage {
    v1::ManagerMessage { message: Some(message) }
}

#[warren_handlers::handlers]
impl dispatcher_server::Dispatcher for Dispatcher {
    type SessionStream = ReceiverStream<Result<v1::ManagerMessage, Status>>;
    type ServeExecStream = ReceiverStream<Result<v1::ExecRequest, Status>>;
    type ServeTransferStream = ReceiverStream<Result<v1::ServeTransferResponse, Status>>;

    async fn upload_logs(
        &self,
        request: Request<Streaming<v1::UploadLogsRequest>>,
    ) -> Result<Response<v1::UploadLogsResponse>, Status> {
        self.relay.receive_logs(request).await?;
        Ok(Response::new(v1::UploadLogsResponse {}))
    }

    async fn upload_stats(
        &self,
        request: Request<Streaming<v1::UploadStatsRequest>>,
    ) -> Result<Response<v1::UploadStatsResponse>, Status> {
        self.relay.receive_stats(request).await?;
        Ok(Response::new(v1::UploadStatsResponse {}))
    }

    async fn serve_exec(
        &self,
        request: Request<Streaming<v1::ServeExecRequest>>,
    ) -> Result<Response<Self::ServeExecStream>, Status> {
        Ok(Response::new(self.relay.serve_exec(request).await?))
    }

    async fn serve_transfer(
        &self,
        request: Request<Streaming<v1::ServeTransferRequest>>,
    ) -> Result<Response<Self::ServeTransferStream>, Status> {
        Ok(Response::new(self.relay.serve_transfer(request).await?))
    }

    async fn renew_lease(
        &self,
        request: Request<v1::RenewLeaseRequest>,
    ) -> Result<Response<v1::RenewLeaseResponse>, Status> {
        let node = NodeId::from(request.get_ref().node_id.as_str());
        Caller::of(&request)?.check_node(&node)?;
        // A manager that has lost the leadership fails here and cannot renew the lease: the new leader may already have
        // reassigned the node's containers.
        let state = self.store.read().await.map_err(crate::error::status)?;
        if state.node(&node).is_none() {
            return Err(Status::not_found(format!("node {node} is not registered")));
        }
        if !*self.leads.borrow() {
            return Err(Status::unavailable("this manager does not lead"));
        }
        self.liveness.heard(&node);
        Ok(Response::new(v1::RenewLeaseResponse {}))
    }

    async fn await_moves(
        &self,
        request: Request<v1::AwaitMovesRequest>,
    ) -> Result<Response<v1::AwaitMovesResponse>, Status> {
        let node = NodeId::from(request.get_ref().node_id.as_str());
        Caller::of(&request)?.check_node(&node)?;
        let standing = |node: &NodeId| self.liveness.standing(node);
        // The agent ends the call when it has waited long enough.
        while *self.leads.borrow() {
            let moment = self.moment(self.store.now());
            if !standing(&node).is_shutting_down {
                return Err(Status::failed_precondition("the node has not reported that it is shutting down"));
            }
            if !drain::has_moving(&self.store.view(), &node, &standing, moment) {
                return Ok(Response::new(v1::AwaitMovesResponse {}));
            }
            tokio::time::sleep(MOVES_POLL_INTERVAL).await;
        }
        Err(Status::unavailable("this manager does not lead"))
    }

    async fn session(
        &self,
        request: Request<Streaming<v1::AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let caller = Caller::of(&request)?.clone();
        let mut from = request.into_inner();
        let first = from.message().await?.and_then(|message| message.message);
        let Some(agent_message::Message::Hello(hello)) = first else {
            return Err(Status::invalid_argument("a session begins with a hello"));
        };
        let node = NodeId::from(hello.node_id.as_str());
        caller.check_node(&node)?;
        let state = self.store.read().await.map_err(crate::error::status)?;
        let Some(known) = state.node(&node) else {
            return Err(Status::not_found(format!("node {node} is not registered")));
        };
        hello::check_version(&self.store, known, &hello).await?;
        let hostname = known.description.hostname.clone();
        // Before the node counts as reachable, and gets containers.
        hello::record(&self.store, &node, &hello).await.map_err(crate::error::status)?;
        if let Some(report) = hello.conditions {
            self.set_conditions(&node, report);
        }
        self.liveness.heard(&node);
        self.opened(&node, &hostname).await;
        let session = self.collected.opened(&node);
        self.confirmations.opened(&node, session);
        tracing::info!(node = hostname, "agent connected");

        let (to, outgoing) = mpsc::channel(QUEUE);
        let welcome = v1::Welcome {
            term: self.store.raft().status().term,
            heartbeat_period: Some(self.liveness.period().into()),
            incremental_telemetry: true,
            usage_interval: Some(History::usage_interval(self.liveness.period()).into()),
        };
        // The queue is empty, so this does not block.
        let _ = to.send(Ok(wrap(manager_message::Message::Welcome(welcome)))).await;
        if let Some(before) = self.relay.opened(&node, to.clone()) {
            // The connection of the earlier session is broken, which was not detected yet; or another machine runs with
            // a copy of this one's data directory.
            let _ = before.try_send(Err(Status::aborted(
                "this node has connected again; if this repeats, two machines use the same data directory",
            )));
            tracing::info!(node = hostname, "agent connected again; closing its previous connection");
        }
        tokio::spawn(self.clone().keep(session, (node, hostname), Assigned::new(hello.ended), to, from));
        Ok(Response::new(ReceiverStream::new(outgoing)))
    }
}
