//! The leader's loop around the autoscaler, and what it is told: loads, and who needs a service that may sleep.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use tokio::{
    sync::{Notify, watch},
    time::{Instant, MissedTickBehavior, interval, timeout},
};
use warren_proto::v1::{self, ScalingPhase};
use warren_spec::WAKE_TIMEOUT;

use super::{Confirmations, directory::Followed};
use crate::{
    control::{
        autoscaler::{Autoscaler, NodeLoad, Observed, REPORT_LASTS, TICK},
        liveness::Liveness,
    },
    ids::{NodeId, ServiceId},
    metrics::ManagerMetrics,
    state::{Change, SCHEMA_19, State},
    store::Store,
};

/// How long a client counts as waiting. A step that another write has overtaken is planned again within this time.
const CALL_LASTS: Duration = Duration::from_secs(2);
/// How long an obstacle must last before it wakes all services. A node that joins counts as old until its hello is stored.
const OBSTACLE_DELAY: Duration = Duration::from_secs(3);

/// The way to the autoscaler. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ScalingDesk {
    store: Store,
    started: Instant,
    notes: Arc<Mutex<Notes>>,
    called: Arc<Notify>,
}

/// Keeps a service awake until it is dropped.
#[derive(Debug)]
pub(crate) struct WakeLock {
    _alive: Arc<()>,
}

/// Runs the autoscaler while this manager leads.
#[derive(Debug)]
pub(crate) struct ScalingLoop {
    pub(crate) desk: ScalingDesk,
    pub(crate) liveness: Liveness,
    pub(crate) confirmations: Confirmations,
    pub(crate) metrics: Arc<ManagerMetrics>,
}

#[derive(Debug, Default)]
struct Notes {
    loads: BTreeMap<NodeId, NodeLoad>,
    clients: BTreeMap<ServiceId, WaitingClient>,
    locks: Vec<HeldLock>,
    remarks: BTreeMap<ServiceId, String>,
}

#[derive(Debug)]
struct WaitingClient {
    hostname: String,
    at: Duration,
}

#[derive(Debug)]
struct HeldLock {
    service: ServiceId,
    why: &'static str,
    alive: Weak<()>,
}

/// What the loop remembers while this manager leads.
#[derive(Debug, Default)]
struct Term {
    autoscaler: Autoscaler,
    /// The directory that the nodes are to confirm next. It is fixed until they have, since a busy one always moves on.
    awaited: Option<Followed>,
    confirmed: u64,
    obstructed_since: Option<Duration>,
    /// The state up to which changes are in the metrics.
    counted: Option<State>,
}

// === impl ScalingDesk ===

impl ScalingDesk {
    pub(crate) fn new(store: Store) -> Self {
        Self { store, started: Instant::now(), notes: Arc::default(), called: Arc::default() }
    }

    fn notes(&self) -> MutexGuard<'_, Notes> {
        // Every change is one call, so a panic leaves them consistent.
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add_load(&self, node: &NodeId, report: v1::LoadReport) {
        let containers = report.containers.into_iter().map(|load| (load.container_id.clone(), load)).collect();
        self.notes().loads.insert(node.clone(), NodeLoad { at: self.started.elapsed(), containers });
    }

    pub(super) fn add_clients(&self, hostname: &str, request: v1::WakeRequest) {
        let state = self.store.view();
        let services = request.service_ids.into_iter().map(ServiceId::from).filter(|id| state.scaling(id).is_some());
        let at = self.started.elapsed();
        self.notes().clients.extend(services.map(|id| (id, WaitingClient { hostname: hostname.to_owned(), at })));
        self.called.notify_one();
    }

    /// Wakes a service that may sleep, and waits until it is ready or has had its time for that.
    pub(crate) async fn wake(&self, service: &ServiceId, why: &'static str) -> Option<WakeLock> {
        let mut states = self.store.watch();
        states.borrow().service(service).filter(|service| service.spec.may_sleep())?;
        let alive = Arc::default();
        self.notes().locks.push(HeldLock { service: service.clone(), why, alive: Arc::downgrade(&alive) });
        self.called.notify_one();
        // The caller finds out what has no container.
        let _ = timeout(WAKE_TIMEOUT, states.wait_for(|state| state.phase_of(service) == ScalingPhase::Awake)).await;
        Some(WakeLock { _alive: alive })
    }

    /// Returns what the autoscaler sees of a service, for people.
    pub(crate) fn remark(&self, service: &ServiceId) -> String {
        self.notes().remarks.get(service).cloned().unwrap_or_default()
    }
}

// === impl Notes ===

impl Notes {
    fn expire(&mut self, uptime: Duration) {
        self.loads.retain(|_, load| uptime.saturating_sub(load.at) <= REPORT_LASTS);
        self.clients.retain(|_, client| uptime.saturating_sub(client.at) <= CALL_LASTS);
        self.locks.retain(|lock| lock.alive.strong_count() > 0);
    }

    fn calls(&self) -> BTreeMap<ServiceId, String> {
        let clients =
            self.clients.iter().map(|(id, client)| (id.clone(), format!("a connection on node {}", client.hostname)));
        clients.chain(self.locks.iter().map(|lock| (lock.service.clone(), lock.why.to_owned()))).collect()
    }
}

// === impl ScalingLoop ===

impl ScalingLoop {
    /// Runs until the manager stops.
    pub(crate) async fn run(self, mut leads: watch::Receiver<bool>) -> Result<(), watch::error::RecvError> {
        let mut states = self.desk.store.watch();
        let mut term = Term::default();
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let state = states.borrow_and_update().clone();
            let is_leader = *leads.borrow_and_update();
            let has_work = is_leader && state.autoscaled().next().is_some();
            if has_work {
                self.round(&state, &mut term).await;
            } else {
                term = Term::default();
                *self.desk.notes() = Notes::default();
            }
            // The state of a large cluster changes all the time. Only those who wait for a service need more than ticks.
            let is_waking = self.desk.store.view().autoscaled().any(|(_, it)| it.phase == ScalingPhase::Waking);
            tokio::select! {
                biased;
                changed = leads.changed() => {
                    changed?;
                    term = Term::default();
                }
                () = self.desk.called.notified() => {}
                _ = tick.tick(), if has_work => {}
                changed = states.changed(), if is_leader && (is_waking || !has_work) => changed?,
            }
        }
    }

    async fn round(&self, state: &State, term: &mut Term) {
        let (store, uptime) = (&self.desk.store, self.desk.started.elapsed());
        if let Some(before) = term.counted.replace(state.clone()) {
            self.metrics.scaling.count(&before, state, store.now());
        }
        self.follow_confirmations(state, term);
        let obstacle = self.obstacle(state);
        term.obstructed_since = obstacle.as_ref().map(|_| term.obstructed_since.unwrap_or(uptime));
        let obstacle = obstacle.filter(|_| term.obstructed_since.is_some_and(|since| uptime - since >= OBSTACLE_DELAY));
        let steps = {
            let mut notes = self.desk.notes();
            notes.expire(uptime);
            let observed = Observed {
                now: store.now(),
                uptime,
                loads: &notes.loads,
                calls: &notes.calls(),
                obstacle: obstacle.as_deref(),
                confirmed: term.confirmed,
            };
            let plan = term.autoscaler.plan(state, &observed);
            notes.remarks = plan.remarks;
            plan.steps
        };
        if steps.is_empty() {
            return;
        }
        match store.transact_each(steps.into_iter().map(Change::Scale).collect()).await {
            Ok(()) if store.view().revision() > state.revision() => self.desk.called.notify_one(),
            Ok(()) => {}
            Err(error) => tracing::warn!(%error, "cannot scale services; retrying"),
        }
    }

    fn follow_confirmations(&self, state: &State, term: &mut Term) {
        if state.autoscaled().all(|(_, scaling)| scaling.phase != ScalingPhase::FallingAsleep) {
            term.awaited = None;
            return;
        }
        let (revision, position) = *term.awaited.get_or_insert_with(|| self.confirmations.latest());
        if self.confirmations.silent(state, position).next().is_none() {
            term.confirmed = revision;
            term.awaited = None;
        }
    }

    /// Returns why the clients on some node would be refused by a sleeping service.
    fn obstacle(&self, state: &State) -> Option<String> {
        state.autoscaled().find(|(service, _)| service.spec.may_sleep())?;
        state.nodes().filter(|node| self.liveness.health(&node.id).is_reachable()).find_map(|node| {
            let hostname = &node.description.hostname;
            if node.agent_schema.is_none_or(|schema| schema.get() < SCHEMA_19) {
                return Some(format!("the agent of node {hostname} is too old to wake it"));
            }
            let is_unable = self.liveness.conditions(&node.id).iter().any(|it| it.kind == "wake_unavailable");
            is_unable.then(|| format!("node {hostname} has wake_unavailable"))
        })
    }
}
