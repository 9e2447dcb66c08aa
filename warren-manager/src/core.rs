//! A manager without sockets: state, control loops and API, on a given clock, random source, storage and transport.
//! [`crate::run`] provides the real implementations, the simulation its own. Timers are tokio's.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::service::Routes;
use warren_raft::{Node, Profile, Storage, Transport};
use warren_telemetry::{Checks, Meters};
use warren_watchdog::vital;

pub use crate::trust::founding::{Founding, Networks};
use crate::{
    acme::{self, Issuer},
    admission::{Admission, digests::DigestResolver},
    agents::{Dispatcher, Relay},
    api::{self, Context, MetricsLayer},
    backups::{BackupContext, Backups},
    blobs::{BlobStorage, BlobStore, Upkeep},
    clock::Environment,
    control::{
        controller::Controller,
        draining,
        liveness::{self, Liveness},
        monitor::Monitor,
        notifications::Notifications,
        samples::SampleCollector,
        scaling::ScalingLoop,
        scheduler::Explanations,
        sessions,
        tags::TagLoop,
        verdict::Verdicts,
    },
    faults,
    findings::FindingsCollector,
    history::History,
    ids,
    messages::validate::Policy,
    metrics::ManagerMetrics,
    problems::{ProblemMemory, ProblemSources},
    state::{
        Actor, Change, Cluster, ClusterNetwork, InvalidNetwork, JoinToken, Machine, Manager, OLDEST_RUNNING_SCHEMA,
        Origin, State, Transaction,
    },
    store::{self, Store},
    telemetry::{self, Collected, feed::Feed},
    transfers::Transfers,
    trust::{founding::TOKEN_LIFETIME, vault::Vault},
};

/// The external dependencies of a manager.
#[derive(Clone)]
pub struct Seams {
    /// Clock and random source.
    pub environment: Arc<dyn Environment>,
    /// Storage of the Raft log and snapshots.
    pub storage: Arc<dyn Storage>,
    /// Connections to other managers.
    pub transport: Arc<dyn Transport>,
    /// Storage of pushed images and files. Without it, nothing can be pushed.
    pub blobs: Option<BlobStorage>,
}

impl std::fmt::Debug for Seams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Seams").field("storage", &self.storage).finish_non_exhaustive()
    }
}

/// Identity and configuration of a manager.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Raft id; never reused.
    pub id: u64,
    /// Address at which other managers reach it.
    pub address: String,
    /// Maximum number of log entries between snapshots.
    pub snapshot_after: u64,
    /// Approximate size of the log between snapshots, in bytes.
    pub snapshot_after_bytes: u64,
    /// Raft timeouts, chosen for the network latency between managers and the speed of their disks.
    pub profile: Profile,
    /// Timing of agents' heartbeats.
    pub liveness: liveness::HeartbeatOptions,
    /// Newest schema of the state to read and write. With an earlier one than this version's newest, a downgrade to an
    /// earlier version stays possible.
    pub newest_schema: u32,
    /// Privileges that services may request.
    pub policy: Policy,
    /// Resolves image names to digests.
    pub registries: Arc<dyn DigestResolver>,
    /// Encrypts and decrypts secrets.
    pub vault: Vault,
    /// The cluster to create; `None` for a manager of an existing cluster.
    pub founding: Option<Founding>,
}

/// How long a stopping manager waits for a new leader, and for its tasks.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

const HAND_OVER_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Why a manager cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The networks of the new cluster are invalid.
    #[error(transparent)]
    Network(#[from] InvalidNetwork),
    /// Raft could not start, or has no quorum.
    #[error(transparent)]
    Raft(#[from] warren_raft::Error),
    /// The new cluster could not be written to the state.
    #[error(transparent)]
    Store(#[from] store::Error),
}

/// A running manager, which is reachable only through [`Core::routes`].
#[derive(Debug)]
pub struct Core {
    store: Store,
    liveness: Liveness,
    routes: Routes,
    measured: MetricsLayer,
    issuer: Issuer,
    monitor: Monitor,
    notifications: Notifications,
    history: History,
    feed: Feed,
    tasks: TaskTracker,
}

impl Core {
    /// Starts a manager: opens its storage, takes part in Raft, and reconciles and schedules until `shutdown`.
    ///
    /// # Errors
    ///
    /// If the storage cannot be used, or a new cluster cannot be created. This does not wait for other managers.
    pub fn start(
        settings: Settings,
        seams: Seams,
        meters: &Meters,
        shutdown: CancellationToken,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(Self::assemble(settings, seams, meters, shutdown))
    }

    async fn assemble(
        settings: Settings,
        seams: Seams,
        meters: &Meters,
        shutdown: CancellationToken,
    ) -> Result<Self, Error> {
        let Seams { environment, storage, transport, blobs } = seams;
        let metrics = Arc::new(ManagerMetrics::new(meters));
        let raft_options = warren_raft::Options {
            id: settings.id,
            address: settings.address,
            profile: settings.profile,
            snapshot_after: settings.snapshot_after,
            snapshot_after_bytes: settings.snapshot_after_bytes,
        };
        let (machine, view) = Machine::of_schema(settings.newest_schema);
        let observer: Arc<dyn warren_raft::Observer> = metrics.clone();
        let machine = Box::new(machine);
        let raft = match settings.founding {
            Some(_) => Node::start(&raft_options, storage, machine, transport, observer).await?,
            None => Node::join(&raft_options, storage, machine, transport, observer).await?,
        };
        let store = Store::new(raft.clone(), view, Arc::clone(&metrics), Arc::clone(&environment));
        // Only a manager that is alone or founds the cluster waits here. With other voters, API calls wait for the
        // quorum instead.
        if settings.founding.is_some() || raft.is_alone() {
            raft.recovered().await?;
        }
        if raft.is_alone() && store.view().needs_conversion() {
            // Before the first call arrives.
            raise_schema_once(&store, settings.id).await;
        }
        let history = History::new(store.clone(), settings.founding.is_some() && store.view().cluster().is_none());
        if let Some(founding) = settings.founding {
            create_cluster(&store, &*environment, settings.id, settings.newest_schema, founding).await?;
        }
        let liveness = Liveness::new(settings.liveness);
        let leads = leadership(&store, liveness.clone(), shutdown.clone());
        let collected = Collected::default();
        telemetry::export(meters, &store, &collected, &liveness, &metrics);
        let explanations = Explanations::default();
        let feed =
            Feed::new(store.clone(), liveness.clone(), Arc::clone(&metrics), leads.clone(), explanations.clone());
        let relay = Relay::default();
        let dispatcher = Dispatcher::new(
            store.clone(),
            liveness.clone(),
            (collected, history.clone()),
            Arc::clone(&metrics),
            settings.vault.clone(),
            relay.clone(),
            leads.clone(),
        );
        let scaling = ScalingLoop {
            store: store.clone(),
            inbox: dispatcher.scaling_inbox(),
            liveness: liveness.clone(),
            confirmations: dispatcher.confirmations(),
            metrics: Arc::clone(&metrics),
        };
        let draining = draining::run(
            store.clone(),
            dispatcher.directory(),
            dispatcher.confirmations(),
            liveness.clone(),
            relay.clone(),
            leads.clone(),
        );
        let verdicts = Verdicts::default();
        let vault = settings.vault;
        let blobs = blobs.map(|storage| BlobStore::new(storage, store.clone()));
        let notifications = Notifications::new(store.clone(), vault.clone(), Arc::clone(&metrics));
        faults::export(meters, store.clone(), vault.clone());

        let admission = Admission {
            store: store.clone(),
            liveness: liveness.clone(),
            environment: Arc::clone(&environment),
            policy: settings.policy.clone(),
            registries: Arc::clone(&settings.registries),
            vault: vault.clone(),
            blobs: blobs.clone(),
        };
        let issuer = Issuer::new(admission.clone(), dispatcher.confirmations(), Arc::clone(&metrics), leads.clone());

        let transfers =
            Transfers::new(store.clone(), liveness.clone(), Arc::clone(&environment), relay.clone(), leads.clone());
        let backup_context = BackupContext {
            store: store.clone(),
            liveness: liveness.clone(),
            environment: Arc::clone(&environment),
            vault: vault.clone(),
            blobs: blobs.clone(),
            verdicts: verdicts.clone(),
            scaling: dispatcher.scaling_inbox(),
            policy: settings.policy.containers.clone(),
        };
        let backups = Backups::new(backup_context, transfers.clone(), leads.clone(), meters);

        let findings = FindingsCollector {
            history: history.clone(),
            relay: relay.clone(),
            liveness: liveness.clone(),
            environment: Arc::clone(&environment),
        };
        let problems = ProblemSources {
            store: store.clone(),
            liveness: liveness.clone(),
            vault: vault.clone(),
            blobs: blobs.clone(),
            history: history.clone(),
            notifications: notifications.clone(),
            memory: ProblemMemory::default(),
        };
        let tags = TagLoop { admission: admission.clone(), memory: problems.memory.clone() };
        let monitor = Monitor::new(problems.clone(), findings.clone(), meters);

        let context = Context {
            store: store.clone(),
            liveness: liveness.clone(),
            metrics: Arc::clone(&metrics),
            environment: Arc::clone(&environment),
            policy: settings.policy,
            registries: settings.registries,
            vault,
            blobs,
            confirmations: dispatcher.confirmations(),
            scaling: dispatcher.scaling_inbox(),
            verdicts: verdicts.clone(),
            history,
            admission,
            findings,
            problems,
            notifications,
        };
        let routes = api::router(&context, dispatcher, relay.clone(), transfers.clone(), backups.clone(), feed.clone());
        let tasks = TaskTracker::new();
        let collector = SampleCollector {
            store: store.clone(),
            relay,
            history: context.history.clone(),
            verdicts: verdicts.clone(),
            environment: Arc::clone(&environment),
        };
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(draining)));
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(scaling.run(leads.clone()))));
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(tags.run(leads.clone()))));
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(sessions::expire(store.clone(), leads.clone()))));
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(collector.run(leads))));
        let controller = Controller::new(
            store.clone(),
            liveness.clone(),
            Arc::clone(&metrics),
            environment,
            explanations,
            verdicts.clone(),
            Box::new(context.admission.clone()),
        );
        tasks.spawn(vital(controller.run(shutdown.clone())));
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(feed.clone().run())));
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(transfers.clean_up())));
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(reconcile_members(store.clone(), settings.id))));
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(log_manager_changes(store.raft().clone()))));
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(backups.run())));
        if let Some(blobs) = context.blobs {
            tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(Upkeep::new(blobs).run())));
        }
        let raising = raise_schema(store.clone(), settings.id, settings.newest_schema);
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(raising)));
        tasks.spawn(vital(count_leader_changes(raft, Arc::clone(&metrics), shutdown)));
        Ok(Self {
            store,
            liveness,
            routes,
            measured: MetricsLayer::new(&metrics),
            issuer,
            monitor,
            notifications: context.notifications,
            history: context.history,
            feed,
            tasks,
        })
    }

    /// Requests certificates for HTTPS from an ACME server, and renews them, while this manager leads. Ends with
    /// `shutdown`.
    pub fn issue_certificates(&self, options: acme::Options, shutdown: CancellationToken) {
        self.tasks.spawn(vital(shutdown.run_until_cancelled_owned(self.issuer.clone().run(options))));
    }

    /// Follows the cluster's problems and tells the notifiers, while this manager leads. Ends with `shutdown`.
    pub fn watch_problems(&self, shutdown: &CancellationToken) {
        self.tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(self.monitor.clone().run())));
    }

    pub(crate) fn notifications(&self) -> &Notifications {
        &self.notifications
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    pub(crate) fn feed(&self) -> &Feed {
        &self.feed
    }

    /// Returns the API's routes.
    #[must_use]
    pub fn routes(&self) -> Routes {
        self.routes.clone()
    }

    /// Returns the layer that counts, times and traces API calls.
    #[must_use]
    pub fn measured(&self) -> MetricsLayer {
        self.measured.clone()
    }

    /// Returns the state as currently applied on this manager.
    #[must_use]
    pub fn state(&self) -> State {
        self.store.view()
    }

    /// Returns this manager's Raft node.
    #[must_use]
    pub fn raft(&self) -> &Node {
        self.store.raft()
    }

    /// Returns the liveness of nodes, which is tracked while this manager leads.
    #[must_use]
    pub fn liveness(&self) -> Liveness {
        self.liveness.clone()
    }

    /// Watches the state.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<State> {
        self.store.watch()
    }

    /// Returns the health checks, which fail if Raft has stopped.
    #[must_use]
    pub fn health(&self) -> Checks {
        health(self.store.raft())
    }

    /// Returns the readiness checks, which fail without a leader and quorum, or while 1000 or more log entries wait to
    /// be applied.
    #[must_use]
    pub fn ready(&self) -> Checks {
        ready(&self.store)
    }

    /// Transfers leadership to another voter, if this manager leads and there is one. Called before a manager stops, to
    /// avoid the time without a leader until an election.
    pub async fn transfer_leadership(&self) {
        let raft = self.raft();
        let status = raft.status();
        let is_other = |member: &warren_raft::Member| member.voter && member.id != status.id;
        if !status.is_leader || !status.members.iter().any(is_other) {
            return;
        }
        if let Err(error) = raft.transfer_leadership().await {
            tracing::warn!(%error, "could not transfer leadership");
            return;
        }
        let end = tokio::time::Instant::now() + STOP_TIMEOUT;
        while raft.status().leader.is_none_or(|leader| leader == status.id) && tokio::time::Instant::now() < end {
            tokio::time::sleep(HAND_OVER_POLL_INTERVAL).await;
        }
    }

    /// Waits for the manager's tasks, which end with `shutdown`, and stops Raft.
    pub async fn stop(self) {
        self.tasks.close();
        // A task that waits for a quorum may never end.
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.tasks.wait()).await;
        self.store.raft().shutdown().await;
    }
}

/// Creates the cluster, unless it exists.
async fn create_cluster(
    store: &Store,
    environment: &dyn Environment,
    manager: u64,
    schema: u32,
    founding: Founding,
) -> Result<(), Error> {
    if store.view().cluster().is_some() {
        return Ok(());
    }
    let now = environment.now();
    let id = founding.cluster_id.unwrap_or_else(|| ids::NodeId::generate(environment).to_string());
    let network = founding.networks.complete(ClusterNetwork::of_random(environment.random()))?;
    let authority = founding.authority;
    let overlay = (schema >= crate::state::SCHEMA_21).then_some(founding.overlay);
    let cluster = Cluster { id, created_at: now, network, authority, lock: None, rotation: None, overlay };
    let mut changes = vec![Change::RaiseSchema(schema), Change::CreateCluster(Box::new(cluster))];
    let founder = Manager { id: manager, hostname: founding.hostname, created_at: now, voter: true };
    changes.push(Change::AdmitManager(founder));
    changes.extend(founding.tokens.into_iter().map(|(hash, role)| {
        Change::PutToken(JoinToken { hash, role, created_at: now, expires_at: now.after(TOKEN_LIFETIME) })
    }));
    let actor = Actor { id: manager.to_string(), role: "manager".to_owned(), address: String::new() };
    let origin = Some(Origin { actor, at: now });
    store.transact(&Transaction { changes, origin, ..Transaction::default() }).await?;
    Ok(())
}

/// Interval between checks of leadership: a leader that loses its quorum is not notified.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Watches whether this manager leads, with a quorum and a converted state. When it begins to, this resets the nodes'
/// health: agents send no heartbeats to followers, so their nodes must not count as down yet.
fn leadership(store: &Store, liveness: Liveness, shutdown: CancellationToken) -> watch::Receiver<bool> {
    let (sender, leads) = watch::channel(false);
    let store = store.clone();
    tokio::spawn(vital(async move {
        let raft = store.raft();
        let check = || {
            let now = telemetry::leads(&raft.status()) && !store.view().needs_conversion();
            sender.send_if_modified(|known| {
                if now && !*known {
                    liveness.reset();
                }
                std::mem::replace(known, now) != now
            });
        };
        let follow = async {
            tokio::join!(raft.watch(|_| check()), async {
                loop {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    check();
                }
            })
        };
        shutdown.run_until_cancelled(follow).await;
    }));
    leads
}

/// Interval between checks of the Raft members.
const MEMBERS_PERIOD: Duration = Duration::from_secs(1);
/// If Raft stays in a joint configuration for this many checks, the leader completes the change of members itself: the
/// caller that started it has failed.
const JOINT_CHECKS: u32 = 3;

/// While this manager leads, reconciles the Raft members with the managers in the state, and advances a CA rotation.
/// Never ends.
async fn reconcile_members(store: Store, own: u64) {
    let raft = store.raft();
    let mut joint_for = 0;
    loop {
        tokio::time::sleep(MEMBERS_PERIOD).await;
        let status = raft.status();
        joint_for = if status.is_leader && status.is_joint { joint_for + 1 } else { 0 };
        let done = if joint_for >= JOINT_CHECKS {
            joint_for = 0;
            raft.complete_membership_change().await
        } else if status.is_leader && !status.is_joint {
            let state = store.view();
            let is_demoted = |member: &&warren_raft::Member| {
                member.voter && member.id != status.id && state.manager(member.id).is_some_and(|manager| !manager.voter)
            };
            let is_promoted = |member: &&warren_raft::Member| {
                !member.voter
                    && status.answers(member.id)
                    && state.manager(member.id).is_some_and(|manager| manager.voter)
            };
            // A manager may have rejoined the Raft group while it was being removed. If not even this manager is in the
            // state, the state does not list managers, and none is removed.
            let is_stranger = |state: &State, member: &&warren_raft::Member| {
                member.id != status.id && state.manager(status.id).is_some() && state.manager(member.id).is_none()
            };
            let strange = status.members.iter().any(|member| is_stranger(&state, &member));
            // The state applied here may be older than the Raft members: read the latest one before removing a manager.
            let certain = if strange { store.read().await.ok() } else { None };
            let stranger = certain.and_then(|state| status.members.iter().find(|member| is_stranger(&state, member)));
            if let Some(member) = stranger {
                raft.remove(member.id).await
            } else if let Some(member) = status.members.iter().find(is_demoted) {
                raft.demote(member.id).await
            } else if let Some(member) = status.members.iter().find(is_promoted) {
                raft.add_voter(member.id, &member.address).await
            } else {
                Ok(())
            }
        } else {
            Ok(())
        };
        if status.is_leader
            && let Err(error) = advance_rotation(&store, own).await
        {
            tracing::warn!(%error, "a step of the CA rotation failed; retrying");
        }
        if let Err(error) = done {
            tracing::warn!(%error, "the members of the Raft group could not be updated; trying again");
        }
    }
}

/// Number of checks after an election before unreachable managers are reported. By then, every running one has
/// answered.
const FIRST_CHECKS: u32 = 6;

/// Logs changes of the leader and, while this manager leads, which managers stop or resume answering. Never ends.
async fn log_manager_changes(raft: Node) {
    let (mut silent, mut checks, mut known) = (BTreeSet::new(), 0, None);
    // The first tick is at once: a manager that is alone leads from its start.
    let mut period = tokio::time::interval(MEMBERS_PERIOD);
    period.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        period.tick().await;
        let status = raft.status();
        let leader = telemetry::leader(&status);
        if leader != known {
            match leader {
                Some(id) if id == status.id => tracing::info!(term = status.term, "this manager is the leader"),
                Some(id) => tracing::info!(manager = id, term = status.term, "the leader has changed"),
                None => tracing::warn!("no leader is known; writes are rejected"),
            }
            known = leader;
        }
        if !status.is_leader {
            (silent, checks) = (BTreeSet::new(), 0);
            continue;
        }
        checks += 1;
        if checks < FIRST_CHECKS {
            continue;
        }
        for member in &status.members {
            let (manager, address) = (member.id, &member.address);
            if status.answers(manager) {
                if silent.remove(&manager) {
                    tracing::info!(manager, address, "a manager answers again");
                }
            } else if silent.insert(manager) {
                tracing::warn!(manager, address, "a manager does not answer");
            }
        }
        silent.retain(|id| status.members.iter().any(|member| member.id == *id));
    }
}

/// While this manager leads, raises the cluster's schema to the newest that every manager can read. Ends when that is
/// `newest`.
async fn raise_schema(store: Store, own: u64, newest: u32) {
    while store.view().schema() < newest {
        tokio::time::sleep(MEMBERS_PERIOD).await;
        // The schema is not raised until the cluster has been created in the state.
        if store.raft().status().is_leader && store.view().cluster().is_some() {
            raise_schema_once(&store, own).await;
        }
    }
}

async fn raise_schema_once(store: &Store, own: u64) {
    let Some(schema) = store.supported_schema().await else { return };
    if schema < OLDEST_RUNNING_SCHEMA || schema <= store.view().schema() {
        return;
    }
    match store.transact(&own_transaction(store, own, Change::RaiseSchema(schema))).await {
        Ok(_) => tracing::info!(schema, "all managers support this schema: the cluster's state now uses it"),
        Err(error) => tracing::warn!(%error, "the schema of the cluster's state could not be raised; retrying"),
    }
}

/// Returns a transaction with this manager as its actor.
fn own_transaction(store: &Store, own: u64, change: Change) -> Transaction {
    let actor = Actor { id: own.to_string(), role: "manager".to_owned(), address: String::new() };
    let origin = Some(Origin { actor, at: store.now() });
    Transaction { origin, changes: vec![change], ..Transaction::default() }
}

/// Moves a CA rotation to its next step, once every member has confirmed the current one.
async fn advance_rotation(store: &Store, own: u64) -> Result<(), store::Error> {
    let state = store.view();
    let Some(cluster) = state.cluster() else { return Ok(()) };
    let Some(rotation) = &cluster.rotation else { return Ok(()) };
    let digest = warren_pki::authorities_digest(&cluster.authorities());
    if state.unconfirmed_members(&digest).next().is_some() {
        return Ok(());
    }
    let advance = Change::AdvanceRotation { from: rotation.phase };
    store.transact(&own_transaction(store, own, advance)).await.map(drop)
}

async fn count_leader_changes(raft: Node, metrics: Arc<ManagerMetrics>, shutdown: CancellationToken) {
    let mut known = None;
    let count = raft.watch(|status| {
        // A reelected leader counts too: it had lost its quorum in between.
        let leads = status.leader.map(|leader| (status.term, leader));
        if leads.is_some() && leads != known {
            known = leads;
            metrics.leader_changes.add(1);
        }
    });
    shutdown.run_until_cancelled(count).await;
}

fn health(raft: &Node) -> Checks {
    let mut checks = Checks::default();
    let raft = raft.clone();
    checks.add("raft", move || raft.status().failure.map_or(Ok(()), Err));
    checks
}

fn ready(store: &Store) -> Checks {
    let mut checks = Checks::default();
    let raft = store.raft().clone();
    checks.add("raft", move || {
        let status = raft.status();
        if let Some(failure) = status.failure {
            return Err(failure);
        }
        if !store::quorum_ok(&status) {
            return Err("no leader with a majority is known".to_owned());
        }
        match status.last_log_index.saturating_sub(status.applied_index) {
            0..1000 => Ok(()),
            behind => Err(format!("{behind} log entries are not applied yet")),
        }
    });
    checks
}
