//! The leader's control loop. It reconciles and schedules whenever the state or the health of nodes changes, and also
//! periodically, as a safeguard.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt::Debug,
    sync::Arc,
    time::{Duration, Instant},
};

use opentelemetry::KeyValue;
use tokio_util::sync::CancellationToken;
use warren_manager_planner::Insight;
use warren_spec::Controllers;
use warren_telemetry::signals;

use crate::{
    clock::{Environment, Timestamp},
    control::{
        liveness::{Health, LastSeen, Liveness},
        reconciler::{self, Creation, Moment, Stale},
        scheduler::{self, Explanations},
        verdict::Verdicts,
    },
    ids::{ContainerId, NodeId, ServiceId},
    metrics::ManagerMetrics,
    state::{Change, ContainerChange, ContainerState, Deployment, State},
    store::{self, Error, Store},
};

/// The longest pause between two rounds. This is also how often silent nodes are detected.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The shortest pause between two rounds. The changes within it are handled in one.
const MIN_PAUSE: Duration = Duration::from_millis(1);

/// Interval at which active deployments are reconciled without a change, for their verdicts and deadlines.
const REVIEW_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which all services are reconciled, even without a change.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// Each multiple of this many pending containers adds [`RESYNC_INTERVAL`] to the interval once more. Unlike running
/// containers, they are not limited by the size of the cluster.
const PENDING_PER_RESYNC: usize = 1000;
/// Minimum interval between updates of a refusal in which only numbers of nodes have changed.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(30);

/// Everything that the scheduler's plan depends on.
#[derive(Debug, PartialEq, Eq)]
struct SchedulerInputs {
    revision: u64,
    nodes: Vec<(Health, Controllers)>,
    /// For each node and each host port that a pending container needs, whether a process listens on it.
    listeners: Vec<bool>,
}

impl SchedulerInputs {
    fn read(state: &State, liveness: &Liveness) -> Self {
        let ports = state.queue_heads().flat_map(|container| container.revision.node_ports());
        let ports: BTreeSet<_> = ports.map(|port| (port.host_port, scheduler::protocol(port))).collect();
        let mut inputs = Self { revision: state.revision(), nodes: Vec::new(), listeners: Vec::new() };
        for node in state.nodes() {
            let standing = liveness.standing(&node.id);
            inputs.nodes.push((standing.health, standing.absent_controllers));
            inputs.listeners.extend(ports.iter().map(|&(port, protocol)| liveness.listens(&node.id, port, protocol)));
        }
        inputs
    }
}

/// Whether `at` was less than `interval` ago. A time in the future is not: if the clock was set back, nothing must be
/// delayed indefinitely.
fn is_within(interval: Duration, at: Timestamp, now: Timestamp) -> bool {
    at <= now && now.since(at) < interval
}

/// What the last round has seen. By default nothing, so that everything counts as changed.
#[derive(Debug, Default)]
struct LastRound {
    revision: u64,
    all_at: Option<Timestamp>,
    /// The versions of the services, or of their runs or scalings if those are later.
    services: HashMap<ServiceId, u64>,
    /// The versions of the deployments that are active or on probation.
    deployments: BTreeMap<ServiceId, u64>,
    /// When all of them were last reconciled.
    reviewed_at: Timestamp,
    /// The nodes' versions and health.
    nodes: LastSeen<(u64, Health)>,
    /// When services must be reconciled again, even without a change.
    due: BTreeMap<ServiceId, Timestamp>,
    /// When the scheduler last ran to its end, and with what.
    scheduled: Option<(Timestamp, SchedulerInputs)>,
    /// When this manager became the leader.
    leads_since: Timestamp,
}

impl LastRound {
    /// Creates an empty record for a manager that has led since this time.
    fn none(leads_since: Timestamp) -> Self {
        Self { leads_since, ..Self::default() }
    }

    /// Returns what must be reconciled, and records this state as seen.
    fn stale(&mut self, state: &State, health: impl Fn(&NodeId) -> Health, now: Timestamp) -> Stale {
        let since = std::mem::replace(&mut self.revision, state.revision());
        let nodes_changed = self.nodes.observe(state, |node| (node.version, health(&node.id)), |_, _| {});
        let mut stale = BTreeSet::new();
        self.services.retain(|id, _| {
            let is_there = state.service(id).is_some();
            if !is_there {
                stale.insert(id.clone());
            }
            is_there
        });
        for service in state.services() {
            let version = state.version_of(service).max(state.runs_version(&service.id));
            if self.services.insert(service.id.clone(), version) != Some(version) {
                stale.insert(service.id.clone());
            }
        }
        let active = state.undecided_deployments().map(|it| (it.service.clone(), it.version)).collect();
        let mut known = std::mem::replace(&mut self.deployments, active);
        let moved = self.deployments.iter().filter(|(id, version)| known.remove(*id) != Some(**version));
        stale.extend(moved.map(|(id, _)| id.clone()));
        stale.extend(known.into_keys());
        let intervals = u32::try_from(1 + state.waiting().len() / PENDING_PER_RESYNC).unwrap_or(u32::MAX);
        let is_recent = |at| is_within(RESYNC_INTERVAL * intervals, at, now);
        let changes = state.changes_since(since).filter(|_| !nodes_changed && self.all_at.is_some_and(is_recent));
        let Some(changes) = changes else {
            self.all_at = Some(now);
            return Stale::All;
        };
        stale.extend(changes.map(|(_, change)| match change {
            ContainerChange::Changed(container) => container.service.clone(),
            ContainerChange::Deleted(_, service, _) => service.clone(),
        }));
        let changed = stale.iter().filter_map(|id| state.service(id));
        let dependants: Vec<_> = changed.flat_map(|it| state.dependants_of(it)).map(|it| it.id.clone()).collect();
        stale.extend(dependants);
        stale.extend(state.catalogue().start_order.keys().cloned());
        if !is_within(REVIEW_INTERVAL, self.reviewed_at, now) {
            self.reviewed_at = now;
            stale.extend(self.deployments.keys().cloned());
        }
        stale.extend(self.due.iter().filter(|(_, at)| **at <= now).map(|(id, _)| id.clone()));
        Stale::Services(stale)
    }
}

/// Access to the managers' blobs, which are not part of the state.
#[tonic::async_trait]
pub(crate) trait BlobCheck: Debug + Send + Sync {
    /// Names a blob that a change needs and that no manager has.
    async fn lost_blob(&self, change: &Change) -> Option<String>;
}

/// Reconciles and schedules while this manager leads.
#[derive(Debug)]
pub(crate) struct Controller {
    store: Store,
    liveness: Liveness,
    metrics: Arc<ManagerMetrics>,
    environment: Arc<dyn Environment>,
    explanations: Explanations,
    verdicts: Verdicts,
    blobs: Box<dyn BlobCheck>,
}

impl Controller {
    /// Creates a controller for this manager's store.
    #[must_use]
    pub(crate) fn new(
        store: Store,
        liveness: Liveness,
        metrics: Arc<ManagerMetrics>,
        environment: Arc<dyn Environment>,
        explanations: Explanations,
        verdicts: Verdicts,
        blobs: Box<dyn BlobCheck>,
    ) -> Self {
        Self { store, liveness, metrics, environment, explanations, verdicts, blobs }
    }

    /// Runs until `shutdown`.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let mut state = self.store.watch();
        let mut health = self.liveness.watch();
        let mut led = false;
        let mut last = LastRound::default();
        loop {
            let status = self.store.raft().status();
            let is_cut_off = status.is_leader && status.quorum_age.is_some() && !store::quorum_ok(&status);
            if is_cut_off {
                // Without a quorum, this manager has no sessions and hears from no nodes, so they get as much time to
                // reconnect as after an election.
                self.liveness.reset();
            }
            let mut leads = status.is_leader && !is_cut_off;
            if leads && !led {
                // This manager may not have applied all changes of the previous leader yet; a plan without them would
                // repeat them.
                leads = self.store.read().await.is_ok();
                self.liveness.reset();
                last = LastRound::none(self.environment.now());
            }
            led = leads;
            state.mark_unchanged();
            let pause = if leads { self.cycle(&mut last).await } else { MAX_PAUSE };
            tokio::time::sleep(MIN_PAUSE).await;
            tokio::select! {
                () = shutdown.cancelled() => return,
                changed = state.changed() => if changed.is_err() { return },
                _ = health.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Runs one round. Returns how long to wait for the next one at most.
    async fn cycle(&self, last: &mut LastRound) -> Duration {
        let began = Instant::now();
        // Scheduling comes first: a pending container that fits somewhere by now needs no other one to be stopped.
        let outcome = match self.schedule(last).await {
            Ok(()) => self.reconcile(last).await,
            Err(error) => Err(error),
        };
        if outcome.is_err() {
            // Planned changes may not have been made, so the next round reconciles everything.
            *last = LastRound::none(last.leads_since);
        }
        self.metrics.reconciliations.add(1);
        self.metrics.reconciliation_duration.record(began.elapsed().as_secs_f64());
        let scheduled = match outcome {
            Ok(pause) => self.schedule(last).await.map(|()| pause),
            Err(error) => Err(error),
        };
        scheduled.unwrap_or_else(|error| {
            tracing::warn!(%error, "the state could not be changed; trying again");
            MAX_PAUSE
        })
    }

    async fn reconcile(&self, last: &mut LastRound) -> Result<Duration, Error> {
        let (state, now) = (self.store.view(), self.environment.now());
        let moment = Moment { now, leads_since: last.leads_since };
        self.liveness.keep_only(&state);
        let standing = |node: &NodeId| self.liveness.standing(node);
        let stale = last.stale(&state, |node| self.liveness.health(node), now);
        last.due.retain(|id, _| matches!(&stale, Stale::Services(services) if !services.contains(id)));
        let judge = |deployment: &Deployment| Some(self.verdicts.of(&state, deployment));
        let doubts = |deployment: &Deployment| self.verdicts.doubts(deployment);
        let baseline = |deployment: &Deployment| self.verdicts.baseline(deployment);
        let plan_with = |lost_blobs: &BTreeMap<_, _>| {
            reconciler::plan_stale(
                &state,
                &stale,
                &standing,
                Insight { judge: &judge, doubts: &doubts, baseline: &baseline, lost_blobs },
                moment,
            )
        };
        // Blobs are looked up only when a rollback is due.
        let mut plan = plan_with(&BTreeMap::new());
        let lost_blobs = self.lost_blobs(&plan.deployments).await;
        if !lost_blobs.is_empty() {
            plan = plan_with(&lost_blobs);
        }
        last.due.extend(std::mem::take(&mut plan.wakes));
        plan.changes.extend(changed_nodes(&state, |node| self.liveness.health(node)));
        let mut restarts = Vec::new();
        let new_id = |creation: &Creation| {
            let id = ContainerId::generate(&*self.environment);
            restarts.extend(creation.replaces.then(|| id.clone()));
            id
        };
        let changes = plan.into_changes(&state, new_id, now);
        let written = self.store.transact_each(changes).await;
        // Only what is stored counts: the rest is planned again.
        let stored = self.store.view();
        for container in restarts.iter().filter_map(|id| stored.container(id)) {
            self.metrics.restarts.add(&container.qualified_service_name(), 1);
        }
        written?;
        let until_due = last.due.values().min().map_or(MAX_PAUSE, |at| at.since(now));
        Ok(until_due.min(if last.deployments.is_empty() { MAX_PAUSE } else { REVIEW_INTERVAL }))
    }

    /// Returns what the rollbacks among these changes lack, by service.
    async fn lost_blobs(&self, changes: &[Change]) -> BTreeMap<ServiceId, String> {
        let mut lost = BTreeMap::new();
        for change in changes {
            if let Change::RollBack(rollback) = change
                && let Some(why) = self.blobs.lost_blob(change).await
            {
                lost.insert(rollback.service.clone(), why);
            }
        }
        lost
    }

    /// Runs the scheduler, unless it would come to the same result as last time.
    async fn schedule(&self, last: &mut LastRound) -> Result<(), Error> {
        let (state, now) = (self.store.view(), self.environment.now());
        if state.waiting().len() == 0 {
            return Ok(());
        }
        let inputs = SchedulerInputs::read(&state, &self.liveness);
        // It also runs at intervals, for the refusals whose update was put off.
        if !last.scheduled.as_ref().is_some_and(|(at, seen)| *seen == inputs && is_within(REFUSAL_INTERVAL, *at, now)) {
            self.place(state).await?;
            last.scheduled = Some((now, inputs));
        }
        Ok(())
    }

    async fn place(&self, state: State) -> Result<(), Error> {
        let listens = |node: &NodeId, port, protocol| self.liveness.listens(node, port, protocol);
        let plan = scheduler::plan_beside(&state, |node| self.liveness.standing(node), listens);
        let batch = plan.assignments.len() + plan.refusals.len();
        if batch == 0 {
            return Ok(());
        }
        self.metrics.scheduling_batch.record(batch as f64);
        self.explanations.add(plan.elsewhere);
        let at = self.environment.now();
        let assignments =
            plan.assignments.iter().map(|(id, node)| Change::Assign { id: id.clone(), node: node.clone(), at });
        let new_refusals: Vec<_> =
            plan.refusals.iter().filter(|(id, message, _)| should_record_refusal(&state, id, message, at)).collect();
        let refusals =
            new_refusals.iter().map(|(id, message, _)| Change::Refuse { id: id.clone(), message: message.clone(), at });
        let written = self.store.transact_each(assignments.chain(refusals).collect()).await;

        let stored = self.store.view();
        let is_assigned = |id: &ContainerId| stored.container(id).is_some_and(|container| container.node.is_some());
        for (id, _) in plan.assignments.iter().filter(|(id, _)| is_assigned(id)) {
            self.metrics.scheduled.add(1);
            self.decided("placed", "none");
            if let Some(container) = state.container(id) {
                self.metrics.scheduling_latency.record(at.since(container.created_at).as_secs_f64());
                let times = [container.created_at, at].map(Timestamp::to_system);
                signals::record(
                    state.trace_of(container),
                    "schedule container",
                    times,
                    &[("container.id", id.as_str()), (signals::TARGET, module_path!())],
                );
            }
        }
        written?;
        for (_, _, reason) in new_refusals {
            self.metrics.placements_failed.add(1, &[]);
            self.decided("refused", reason.map_or("no_nodes", scheduler::Refusal::label));
        }
        Ok(())
    }

    fn decided(&self, result: &'static str, reason: &'static str) {
        let labels = [KeyValue::new("reason", reason), KeyValue::new("result", result)];
        self.metrics.scheduling_decisions.add(1, &labels);
    }
}

/// Returns the changes for nodes that went down or came back, so that the next leader sends no connections to those
/// that are down.
fn changed_nodes(state: &State, health: impl Fn(&NodeId) -> Health) -> impl Iterator<Item = Change> {
    state.nodes().filter_map(move |node| {
        let (id, health) = (node.id.clone(), health(&node.id));
        let is_down = health == Health::Down;
        (health != Health::Unknown && is_down != state.is_down(&id)).then_some(Change::SetNodeDown { id, is_down })
    })
}

/// Whether a refusal must be written to the container's status. Refusals contain numbers of nodes, which change with
/// every node, and each update adds a log entry per pending container. If only the numbers differ, the status is
/// therefore updated at most every [`REFUSAL_INTERVAL`].
fn should_record_refusal(state: &State, id: &ContainerId, message: &str, now: Timestamp) -> bool {
    let words = |text: &str| text.chars().filter(|c| !c.is_ascii_digit()).collect::<String>();
    state.container(id).is_some_and(|container| {
        let known = &container.status;
        let is_recent = is_within(REFUSAL_INTERVAL, known.changed_at, now);
        known.state != ContainerState::Pending
            || (known.message != message && !(is_recent && words(&known.message) == words(message)))
    })
}

#[cfg(test)]
mod tests {
    use warren_proto::v1;

    use super::*;
    use crate::{
        control::liveness::HeartbeatOptions,
        state::fixtures::{apply, container, founded, node, observe, put, service},
    };

    #[test]
    fn the_scheduler_runs_again_when_a_node_answers_or_frees_a_port() {
        let (mut state, mut web) = (founded(), service("w", "web", 1));
        web.spec.ports =
            vec![v1::Port { host_port: 80, publish_mode: v1::PublishMode::Host.into(), ..Default::default() }];
        let pending = Change::CreateContainer(Box::new(container("c", &web, 1, 1)));
        apply(&mut state, [Change::PutNode(Box::new(node("n", 1, 1))), put(web), pending]);
        let (liveness, id) = (Liveness::new(HeartbeatOptions::default()), NodeId::from("n"));
        let with_listener = |port| {
            liveness
                .set_listeners(&id, &[v1::NodeListener { port, protocol: v1::Protocol::Tcp.into(), ingress: false }]);
            SchedulerInputs::read(&state, &liveness)
        };
        assert_eq!(with_listener(22), with_listener(25));
        let taken = with_listener(80);
        assert_ne!(with_listener(22), taken);
        liveness.heard(&id);
        assert_ne!(with_listener(80), taken);
    }

    #[test]
    fn only_changed_services_are_reconciled() {
        let mut state = founded();
        let (web, db) = (service("w", "web", 1), service("d", "db", 1));
        apply(
            &mut state,
            [
                Change::PutNode(Box::new(node("n", 1, 1))),
                put(web.clone()),
                put(db.clone()),
                Change::CreateContainer(Box::new(container("c", &web, 1, 1))),
                Change::Assign { id: "c".into(), node: "n".into(), at: Timestamp(1) },
            ],
        );
        let mut last = LastRound::default();
        let mut stale = |state: &State, health, seconds: u64| last.stale(state, |_| health, Timestamp(seconds * 1000));
        let some = |ids: &[&str]| Stale::Services(ids.iter().map(|id| ServiceId::from(*id)).collect());
        assert_eq!(stale(&state, Health::Ready, 100), Stale::All);
        assert_eq!(stale(&state, Health::Ready, 101), some(&[]));
        apply(&mut state, [observe("c", "n", ContainerState::Running, 5)]);
        assert_eq!(stale(&state, Health::Ready, 102), some(&["w"]));
        apply(&mut state, [put(service("d", "db", 2))]);
        assert_eq!(stale(&state, Health::Ready, 103), some(&["d"]));
        apply(
            &mut state,
            [Change::DeleteService { id: "w".into(), expected: crate::state::Expected::Any, ports_stay: true }],
        );
        assert_eq!(stale(&state, Health::Ready, 104), some(&["w"]));
        assert_eq!(stale(&state, Health::Down, 105), Stale::All, "a node went");
        assert_eq!(stale(&state, Health::Down, 106), some(&[]));
        assert_eq!(stale(&state, Health::Down, 135), Stale::All, "it is time");
        assert_eq!(stale(&state, Health::Down, 10), Stale::All, "the clock was set back");
        let mut due = LastRound { due: BTreeMap::from([("d".into(), Timestamp(7))]), ..LastRound::default() };
        due.stale(&state, |_| Health::Ready, Timestamp(1));
        assert_eq!(due.stale(&state, |_| Health::Ready, Timestamp(6)), some(&[]));
        assert_eq!(due.stale(&state, |_| Health::Ready, Timestamp(7)), some(&["d"]));
    }
}
