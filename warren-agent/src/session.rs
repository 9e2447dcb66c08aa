//! The session with a manager: registers the node, follows its assignments, reports statuses and telemetry. It
//! reconnects by itself, and nothing is lost meanwhile: the latest status of each container is kept until it is sent,
//! telemetry is cumulative.

mod departure;
mod link;
mod liveness;
mod load;
mod registration;
mod requests;
mod schedule;
mod sent;
mod usage;

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use prost::Message as _;
use tokio::{
    sync::{Notify, mpsc, watch},
    time::{Instant, sleep_until},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::{Code, Status, Streaming, transport::Channel};
use warren_backoff::{Backoff, with_jitter};
use warren_proto::v1::{
    self, agent_message, cluster_client::ClusterClient, dispatcher_client::DispatcherClient, manager_message,
};
use warren_telemetry::{Series, Source, is_private};

use crate::{
    backups::Backups,
    conditions::Conditions,
    directory::{Directory, Parts},
    exec::Execs,
    files::KeptCopies,
    findings::Recorder,
    lease::Leases,
    logs::Logs,
    masks::Masks,
    membership::{Managers, Route},
    network::Network,
    runtime::{self, Containerd},
    stats::Sampler,
    tasks::{self, Board, Supervisor},
    volumes::Volumes,
};
pub(crate) use departure::Departure;
pub use link::SessionStatus;
use liveness::{heartbeats, renew_leases};
pub(crate) use registration::Registration;
use registration::Whereabouts;
use requests::Requests;
use schedule::SnapshotSchedule;
use sent::{MAX_PART, SentTelemetry};

/// The latest schema whose fields of containers, and steps of transfers, this agent knows.
const SCHEMA: u32 = 21;

/// Settings and components of the session.
pub struct Options {
    /// Connects to the managers.
    pub(crate) managers: Managers,
    /// The node's id.
    pub node_id: String,
    /// What the node says about itself.
    pub(crate) registration: Registration,
    /// Interval between telemetry snapshots; at least the heartbeat period.
    pub telemetry_interval: Duration,
    /// Sources of telemetry.
    pub sources: Vec<Arc<dyn Source>>,
    /// The last minutes of the measurements.
    pub(crate) recorder: Arc<Recorder>,
    /// Counts by container, for the verdicts on deployments.
    pub(crate) sampler: Sampler,
    /// Identifies the current set of telemetry counters. It changes when they begin at zero again.
    pub epoch: String,
    /// Conditions that the node may have.
    pub(crate) conditions: Conditions,
    /// The node's copy of the network directory, which the session updates.
    pub directory: Directory,
    /// The node's network, which reports the ports on which the node listens.
    pub network: Network,
    /// Containers' logs.
    pub logs: Logs,
    /// The values to hide where logs are quoted.
    pub masks: Masks,
    /// Commands that run in containers.
    pub(crate) execs: Execs,
    /// The agent's data directory, whose disk space is part of the node's resource usage.
    pub(crate) data_dir: PathBuf,
    /// The node's volumes.
    pub(crate) volumes: Volumes,
    /// Backs them up.
    pub(crate) backups: Backups,
    /// The node's images.
    pub(crate) images: runtime::Images,
    /// The node's writable copies of project files.
    pub(crate) copies: KeptCopies,
    /// Leases of services and exclusive volumes.
    pub(crate) leases: Leases,
    /// The progress of the machine's shutdown.
    pub(crate) departure: Departure,
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("managers", &self.managers)
            .field("node_id", &self.node_id)
            .finish_non_exhaustive()
    }
}

/// Heartbeat period if the manager names none.
const DEFAULT_PERIOD: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), MAX_BACKOFF);
/// Interval between listings of all containers, in case an event was missed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// Heartbeat periods between queries for the cluster's managers.
const LEARN: u32 = 15;
/// Timeout of requests that hold up the session.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a question to this machine's manager during a session with another one.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(500);
/// Minimum time between two reports of statuses.
const QUIET: Duration = Duration::from_millis(2);
/// Maximum size of a message from a manager, in bytes. A complete set of assignments is one message.
const MAX_MESSAGE: usize = 256 << 20;
/// Timeout from connecting until a manager's welcome message.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(20);
/// A shorter session counts as a failed attempt, so that a manager that ends each one is not asked again at once.
const MIN_SESSION: Duration = Duration::from_secs(1);

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error(transparent)]
    Unreachable(#[from] crate::membership::Error),
    #[error("the manager at {manager} cannot be reached: {}", warren_pki::reason(.why))]
    Connect { manager: String, why: tonic::transport::Error },
    #[error("no manager answers on this machine ({}); to use managers on other machines, run `warren cluster join`", warren_pki::reason(.0))]
    Alone(tonic::transport::Error),
    #[error("{}", why(.0))]
    Refused(Box<Status>),
    #[error("the manager closed the connection")]
    Closed,
    #[error("the leader has changed; connecting to it directly")]
    Moves,
    #[error("this machine has another address or hostname; registering again")]
    Changed,
    #[error("this machine's manager belongs to another cluster; following it")]
    Left,
    #[error("timed out waiting for the manager to accept the connection")]
    NoWelcome,
    #[error(transparent)]
    OutOfSequence(#[from] crate::tasks::OutOfSequence),
}

/// Returns the manager's message, or why the connection broke.
fn why(status: &Status) -> String {
    std::error::Error::source(status).map_or_else(|| status.message().to_owned(), warren_pki::reason)
}

impl From<Status> for Ended {
    fn from(status: Status) -> Self {
        Self::Refused(Box::new(status))
    }
}

/// Time without a manager after which the node restarts containers by itself.
const ALONE_AFTER: Duration = Duration::from_secs(10);
/// Interval between checks of the containers while there is no session.
const OFFLINE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Waits for `what` while there is no session, and meanwhile stops containers whose lease has expired. After
/// [`ALONE_AFTER`], also restarts containers according to their restart policy. `since` is `None` if the cluster has
/// removed the node: then nothing is restarted.
async fn alone<T>(supervisor: &mut Supervisor, since: Option<Instant>, what: impl Future<Output = T>) -> T {
    let mut what = std::pin::pin!(what);
    loop {
        tokio::select! {
            done = &mut what => return done,
            () = tokio::time::sleep(OFFLINE_CHECK_INTERVAL) => {
                supervisor.stop_expired();
                if since.is_some_and(|since| since.elapsed() >= ALONE_AFTER) {
                    supervisor.restart_ended();
                }
            }
        }
    }
}

/// Keeps up a session with a manager until `shutdown` is cancelled.
pub async fn run(
    options: Options,
    mut supervisor: Supervisor,
    board: Board,
    link: SessionStatus,
    shutdown: CancellationToken,
) {
    let mut backoff = BACKOFF;
    let mut alone_since = Some(Instant::now());
    for number in 1.. {
        // Any manager will do; it may be another one than last time.
        let ended = match options.managers.any() {
            Ok(manager) => {
                let session = Session { number, options: &options, manager: &manager, board: &board, link: &link };
                let opened = alone(&mut supervisor, alone_since, session.open());
                let Some(opened) = shutdown.run_until_cancelled(opened).await else { return };
                match opened {
                    Ok(opened) => {
                        let began = Instant::now();
                        let ran = session.run(opened, &mut supervisor);
                        let Some(ended) = shutdown.run_until_cancelled(ran).await else { return };
                        if began.elapsed() >= MIN_SESSION
                            || matches!(ended, Ended::Moves | Ended::Changed | Ended::Left)
                        {
                            backoff = BACKOFF;
                        }
                        alone_since = Some(Instant::now());
                        ended
                    }
                    Err(ended) => {
                        if matches!(&ended, Ended::Refused(status) if status.code() == Code::PermissionDenied) {
                            alone_since = None;
                            supervisor.handle_node_removal();
                        }
                        ended
                    }
                }
            }
            Err(error) => error.into(),
        };
        supervisor.disconnected();
        let why = crate::probes::describe(&ended);
        match link.check() {
            Ok(()) if matches!(ended, Ended::Moves | Ended::Changed) => tracing::info!("{ended}"),
            Ok(()) => tracing::warn!(why, "disconnected from the manager; containers keep running"),
            // Each reason is logged once, because retries never end.
            Err(known) if known == why => tracing::debug!(why, "no session with a manager"),
            Err(_) => tracing::warn!(why, "not connected to a manager; retrying"),
        }
        link.down(&why);
        // Jitter keeps a cluster's agents from reconnecting all at once.
        let pause = with_jitter(backoff.next_delay(), rand::random());
        let pause = alone(&mut supervisor, alone_since, tokio::time::sleep(pause));
        if shutdown.run_until_cancelled(pause).await.is_none() {
            return;
        }
    }
}

struct Session<'a> {
    /// Counts the sessions of this agent's run, from 1.
    number: u64,
    options: &'a Options,
    manager: &'a Route,
    board: &'a Board,
    link: &'a SessionStatus,
}

/// A session that a manager has accepted.
struct Opened {
    sender: mpsc::Sender<v1::AgentMessage>,
    incoming: Streaming<v1::ManagerMessage>,
    channel: Channel,
    whereabouts: Whereabouts,
    dispatcher: DispatcherClient<Channel>,
    welcome: v1::Welcome,
}

impl Session<'_> {
    async fn run(&self, opened: Opened, supervisor: &mut Supervisor) -> Ended {
        match self.try_run(opened, supervisor).await {
            Ok(never) => match never {},
            Err(ended) => ended,
        }
    }

    /// Connects to the manager, and opens a session.
    async fn open(&self) -> Result<Opened, Ended> {
        let channel = self.manager.dialer.connect().await.map_err(|why| match self.manager.is_local {
            true => Ended::Alone(why),
            false => Ended::Connect { manager: self.manager.dialer.to_string(), why },
        })?;
        tokio::time::timeout(WELCOME_TIMEOUT, self.greet(channel)).await.unwrap_or(Err(Ended::NoWelcome))
    }

    /// Registers the node, says hello, and waits for the welcome.
    async fn greet(&self, channel: Channel) -> Result<Opened, Ended> {
        let whereabouts = self.options.registration.whereabouts();
        let addressing = self.options.registration.send(channel.clone(), &self.options.node_id, &whereabouts).await?;
        self.options.directory.set_addressing(addressing);

        let (sender, outgoing) = mpsc::channel(16);
        let volumes = tokio::task::block_in_place(|| self.options.volumes.inventory())
            .inspect_err(|error| tracing::warn!(%error, "cannot list the volumes of this node"));
        let hello = v1::Hello {
            node_id: self.options.node_id.clone(),
            boot_id: self.options.epoch.clone(),
            confirms_network: true,
            supports_stacks: true,
            schema: SCHEMA,
            supports_transfers: true,
            lists_volumes: volumes.is_ok(),
            volumes: volumes.unwrap_or_default(),
            copies: tokio::task::block_in_place(|| self.options.copies.inventory()),
            ended: self.board.ended(),
            conditions: Some(self.conditions()),
        };
        send(&sender, agent_message::Message::Hello(hello)).await?;
        let mut dispatcher = DispatcherClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE);
        let incoming = dispatcher.session(ReceiverStream::new(outgoing)).await?;
        let mut incoming = incoming.into_inner();
        let welcome = welcome(&mut incoming).await?;
        Ok(Opened { sender, incoming, channel, whereabouts, dispatcher, welcome })
    }

    async fn try_run(&self, opened: Opened, supervisor: &mut Supervisor) -> Result<std::convert::Infallible, Ended> {
        let Opened { sender, mut incoming, channel, whereabouts, dispatcher, welcome } = opened;
        let mut period = positive(welcome.heartbeat_period, DEFAULT_PERIOD);
        let mut snapshots = SnapshotSchedule::new(self.options.telemetry_interval, period);
        let mut sent_conditions = self.conditions();
        send(&sender, agent_message::Message::Conditions(sent_conditions.clone())).await?;
        self.link.up();
        tracing::info!(manager = %self.manager.dialer, "connected to the manager");
        self.options.directory.catch_up(self.number);
        self.board.resend();
        let (set_period, periods) = watch::channel(period);
        let message_sent = Arc::new(Notify::new());
        // In a task of its own, so that the node does not seem to be down while containerd is slow to respond.
        let _heartbeats =
            AbortOnDropHandle::new(tokio::spawn(heartbeats(sender.clone(), periods, Arc::clone(&message_sent))));
        let maps = self.options.sampler.probes.as_ref().map(|(maps, _)| Arc::clone(maps));
        let loads = load::report(sender.clone(), self.board.clone(), maps.clone(), self.options.directory.tables());
        let _loads = AbortOnDropHandle::new(tokio::spawn(loads));
        let _wakes = AbortOnDropHandle::new(tokio::spawn(load::wake(sender.clone(), self.options.network.clone())));
        let _usage = welcome.usage_interval.map(|interval| {
            let reports = usage::report(sender.clone(), self.board.clone(), maps, positive(Some(interval), period));
            AbortOnDropHandle::new(tokio::spawn(reports))
        });
        let mut sent_telemetry = SentTelemetry::default();
        let moves = self.options.departure.clone().await_moves(dispatcher.clone(), self.options.node_id.clone());
        let _moves = AbortOnDropHandle::new(tokio::spawn(moves));
        let (leased, shortest) = watch::channel(supervisor.shortest_lease());
        let renewals = renew_leases(self.options.leases.clone(), dispatcher, self.options.node_id.clone(), shortest);
        let _renewals = AbortOnDropHandle::new(tokio::spawn(renewals));
        let mut next_question = Instant::now();
        let mut next_report = Instant::now();
        let mut reap = tokio::time::interval(Duration::from_secs(1));
        let mut repair = tokio::time::interval(RESYNC_INTERVAL);
        let requests = Requests::new(self.manager.dialer.clone(), self.options, self.board.clone());
        let mut parts = Parts::default();
        let mut applied = self.options.directory.applied();
        let mut confirmed = None;
        let mut must_enroll = self.manager.is_local;
        let (hints, mut started) = mpsc::channel(1);
        // When a container that is not the agent's own starts, the agent lists all containers. That is expensive, so
        // starts of its own containers are ignored.
        let board = self.board.clone();
        let is_own = move |id: &str| board.get(id).is_some();
        let _watcher = AbortOnDropHandle::new(tokio::spawn(follow_starts(supervisor.containerd(), hints, is_own)));
        loop {
            tokio::select! {
                message = incoming.message() => {
                    match message?.ok_or(Ended::Closed)?.message {
                        Some(manager_message::Message::Assignments(message)) => supervisor.assign(message)?,
                        Some(manager_message::Message::HeartbeatPeriod(message)) => {
                            period = positive(message.period, period);
                            set_period.send_replace(period);
                            snapshots.pace(period, positive(message.min_telemetry_interval, Duration::ZERO));
                        }
                        Some(manager_message::Message::Network(part)) => {
                            if let Some(update) = parts.add_part(part) {
                                self.options.directory.update(update, self.number);
                            }
                        }
                        Some(manager_message::Message::Logs(request)) => requests.logs(request),
                        Some(manager_message::Message::Stats(request)) => requests.stats(request),
                        Some(manager_message::Message::Exec(request)) => requests.exec(request),
                        Some(manager_message::Message::Transfer(request)) => requests.transfer(request),
                        Some(manager_message::Message::Authorities(wanted)) => {
                            self.options.managers.follow_trust_bundle(wanted.digest, wanted.confirm);
                        }
                        Some(manager_message::Message::Managers(list)) => self.set_managers(list.managers),
                        Some(manager_message::Message::Welcome(_)) | None => {}
                    }
                }
                // The directory outlives sessions: only updates that came with this one are confirmed.
                _ = applied.changed() => {
                    let version = applied.borrow_and_update().of_session(self.number);
                    if version != confirmed && let Some(version) = version {
                        send(&sender, agent_message::Message::NetworkApplied(v1::NetworkApplied { version })).await?;
                    }
                    confirmed = version;
                }
                () = self.board.changed() => {
                    sleep_until(next_report).await;
                    next_report = Instant::now() + QUIET;
                    for statuses in in_parts(self.board.take_unsent()) {
                        let report = v1::StatusReport { statuses, sent_at: Some(tasks::now()) };
                        send(&sender, agent_message::Message::Status(report)).await?;
                    }
                }
                () = snapshots.tick() => {
                    for part in sent_telemetry.next(self.collect().await) {
                        let (epoch, taken_at) = (self.options.epoch.clone(), Some(tasks::now()));
                        let snapshot = v1::TelemetrySnapshot { epoch, taken_at, ..part };
                        send(&sender, agent_message::Message::Telemetry(snapshot)).await?;
                    }
                    message_sent.notify_one();
                }
                _ = reap.tick() => {
                    if self.options.registration.whereabouts() != whereabouts {
                        return Err(Ended::Changed);
                    }
                    supervisor.reap();
                    supervisor.stop_expired();
                    supervisor.note_conflicts();
                    leased.send_replace(supervisor.shortest_lease());
                    let conditions = self.conditions();
                    if conditions != sent_conditions {
                        send(&sender, agent_message::Message::Conditions(conditions.clone())).await?;
                        sent_conditions = conditions;
                    }
                }
                Some(()) = started.recv() => remove_unassigned(supervisor).await,
                _ = repair.tick() => remove_unassigned(supervisor).await,
                () = sleep_until(next_question) => {
                    must_enroll = must_enroll && !self.enroll(&channel).await;
                    next_question = Instant::now() + if must_enroll { period } else { period * LEARN };
                    self.ask_for_managers(&channel).await?;
                    self.ask_for_hostname(&channel, &whereabouts).await?;
                }
            }
        }
    }

    /// Gets a certificate for the other managers from the local one. Returns whether it has.
    async fn enroll(&self, channel: &Channel) -> bool {
        let enrolled = self.options.managers.enroll(ClusterClient::new(channel.clone()));
        let Ok(enrolled) = tokio::time::timeout(REQUEST_TIMEOUT, enrolled).await else { return false };
        enrolled.inspect_err(|why| tracing::debug!(why, "no certificate for the other managers yet")).is_ok()
    }

    /// Updates the managers' addresses. Ends the session if the leader should be tried instead.
    async fn ask_for_managers(&self, channel: &Channel) -> Result<(), Ended> {
        let mut cluster = ClusterClient::new(channel.clone());
        let asked = cluster.get_cluster_info(v1::GetClusterInfoRequest {});
        let Ok(Ok(info)) = tokio::time::timeout(REQUEST_TIMEOUT, asked).await else { return Ok(()) };
        let has_left = self.options.managers.has_local_left(self.manager, &info.get_ref().cluster_id);
        if tokio::time::timeout(LOCAL_TIMEOUT, has_left).await == Ok(true) {
            return Err(Ended::Left);
        }
        let mut is_outside = false;
        if let Some(advertised) = private_address(info.get_ref()) {
            // A guess could replace the only address that works.
            let Ok(Ok(public)) = tokio::time::timeout(REQUEST_TIMEOUT, self.manager.outer_address(advertised)).await
            else {
                return Ok(());
            };
            self.options.directory.set_public_manager(advertised, public);
            is_outside = public.is_some();
        }
        let moves = self.options.managers.learn(self.manager, info.get_ref(), is_outside);
        self.set_managers(info.into_inner().managers);
        self.options.managers.registered();
        if moves { Err(Ended::Moves) } else { Ok(()) }
    }

    fn set_managers(&self, managers: Vec<v1::Manager>) {
        self.options.managers.keep(&managers);
        // Looking up the managers' host names may be slow, which must not hold up the session.
        tokio::spawn(self.options.directory.clone().set_managers(managers));
    }

    /// Asks again for a hostname that was refused. Ends the session if it is granted: a session has one name.
    async fn ask_for_hostname(&self, channel: &Channel, whereabouts: &Whereabouts) -> Result<(), Ended> {
        let Options { registration, node_id, .. } = self.options;
        if registration.hostname.check().is_ok() {
            return Ok(());
        }
        // After a failure, the name stays refused.
        let _ = tokio::time::timeout(REQUEST_TIMEOUT, registration.send(channel.clone(), node_id, whereabouts)).await;
        if registration.hostname.check().is_ok() { Err(Ended::Changed) } else { Ok(()) }
    }

    fn conditions(&self) -> v1::NodeConditions {
        v1::NodeConditions {
            conditions: self.options.conditions.holding(std::time::Instant::now()),
            listeners: self.options.network.listeners(),
            overlay: self.options.network.overlay_report(),
            reach: Some(self.options.network.reach()),
            lacks_restic: !warren_restic::is_installed(),
        }
    }

    async fn collect(&self) -> Vec<Series> {
        let sources = self.options.sources.clone();
        // Reading maps takes system calls, which must not block the runtime's threads.
        let read = move || sources.iter().flat_map(|source| source.collect()).collect();
        tokio::task::spawn_blocking(read).await.unwrap_or_default()
    }
}

/// Returns the address of the manager that has answered, if it advertises a private one.
fn private_address(info: &v1::GetClusterInfoResponse) -> Option<IpAddr> {
    let answering = info.managers.iter().find(|manager| manager.id == info.manager_id)?;
    let advertised: SocketAddr = answering.address.parse().ok()?;
    Some(advertised.ip()).filter(|address| is_private(*address))
}

/// Splits statuses into messages that managers accept: after a reconnect all of them are sent at once, and each may
/// have a long error of the runtime.
fn in_parts(statuses: Vec<v1::ReportedStatus>) -> Vec<Vec<v1::ReportedStatus>> {
    let mut parts: Vec<Vec<v1::ReportedStatus>> = Vec::new();
    let mut bytes = 0;
    for status in statuses {
        bytes += status.encoded_len();
        match parts.last_mut().filter(|_| bytes <= MAX_PART) {
            Some(part) => part.push(status),
            None => {
                bytes = status.encoded_len();
                parts.push(vec![status]);
            }
        }
    }
    parts
}

/// Removes containers that are not assigned. If containerd does not respond in time, the next call tries again.
async fn remove_unassigned(supervisor: &mut Supervisor) {
    match tokio::time::timeout(REQUEST_TIMEOUT, supervisor.remove_unassigned()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "containers could not be listed"),
        Err(_) => tracing::debug!("containers could not be listed in time"),
    }
}

/// Watches containerd for started containers that are not the agent's own, and reconnects when containerd restarts.
async fn follow_starts(containerd: Containerd, hints: mpsc::Sender<()>, is_own: impl Fn(&str) -> bool) {
    while !hints.is_closed() {
        if let Err(error) = runtime::watch_starts(&containerd, &hints, &is_own).await {
            tracing::debug!(%error, "could not watch containerd events");
        }
        tokio::time::sleep(MAX_BACKOFF).await;
    }
}

async fn send(to: &mpsc::Sender<v1::AgentMessage>, message: agent_message::Message) -> Result<(), Ended> {
    to.send(v1::AgentMessage { message: Some(message) }).await.map_err(|_| Ended::Closed)
}

/// Waits for the welcome message.
async fn welcome(from: &mut Streaming<v1::ManagerMessage>) -> Result<v1::Welcome, Ended> {
    match from.message().await?.and_then(|message| message.message) {
        Some(manager_message::Message::Welcome(welcome)) => Ok(welcome),
        _ => Err(Ended::NoWelcome),
    }
}

/// Converts a period. Returns `otherwise` if it is missing, invalid or zero.
fn positive(wire: Option<pbjson_types::Duration>, otherwise: Duration) -> Duration {
    let period = wire.and_then(|wire| Duration::try_from(wire).ok());
    period.filter(|period| !period.is_zero()).unwrap_or(otherwise)
}
