//! What the autoscaler is told: the loads of containers, and who needs a service that may sleep.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};
use warren_proto::v1::{self, ScalingPhase};
use warren_spec::CLIENT_WAIT;

use crate::{
    control::autoscaler::{Call, NodeLoad, REPORT_LASTS, ScalingPlan},
    ids::{NodeId, ServiceId},
    state::duration,
    store::Store,
};

/// How long a client counts as waiting. A step that another write has overtaken is planned again within this time.
const CALL_LASTS: Duration = Duration::from_secs(2);

/// Collects what the autoscaler is told between its rounds. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ScalingInbox {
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
    waited: Duration,
}

#[derive(Debug)]
struct HeldLock {
    service: ServiceId,
    why: &'static str,
    alive: Weak<()>,
}

// === impl ScalingInbox ===

impl ScalingInbox {
    pub(crate) fn new(store: Store) -> Self {
        Self { store, started: Instant::now(), notes: Arc::default(), called: Arc::default() }
    }

    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock()
    }

    pub(super) fn add_load(&self, node: &NodeId, report: v1::LoadReport) {
        let containers = report.containers.into_iter().map(|load| (load.container_id.clone(), load)).collect();
        self.notes().loads.insert(node.clone(), NodeLoad { at: self.started.elapsed(), containers });
    }

    pub(super) fn add_clients(&self, hostname: &str, request: v1::WakeRequest) {
        let state = self.store.view();
        let (at, mut notes) = (self.started.elapsed(), self.notes());
        for id in request.service_ids.into_iter().map(ServiceId::from).filter(|id| state.scaling(id).is_some()) {
            let reported = request.waited.get(id.as_str()).map_or(Duration::ZERO, duration);
            // The clients of another node may have come sooner.
            let waited = notes.clients.get(&id).map_or(reported, |known| known.waited.max(reported));
            notes.clients.insert(id, WaitingClient { hostname: hostname.to_owned(), at, waited });
        }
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
        let _ = timeout(CLIENT_WAIT, states.wait_for(|state| state.phase_of(service) == ScalingPhase::Awake)).await;
        Some(WakeLock { _alive: alive })
    }

    /// Returns the time on the clock that loads and calls are dated by.
    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Asks for a round of the autoscaler now.
    pub(crate) fn request_round(&self) {
        self.called.notify_one();
    }

    /// Waits until a round is asked for.
    pub(crate) async fn round_requested(&self) {
        self.called.notified().await;
    }

    /// Forgets everything, because nothing is scaled.
    pub(crate) fn clear(&self) {
        *self.notes() = Notes::default();
    }

    /// Hands the current loads, and why each service is needed, to `plan`. Keeps the remarks of its result.
    pub(crate) fn plan(
        &self,
        plan: impl FnOnce(&BTreeMap<NodeId, NodeLoad>, &BTreeMap<ServiceId, Call>) -> ScalingPlan,
    ) -> ScalingPlan {
        let mut notes = self.notes();
        notes.expire(self.uptime());
        let mut plan = plan(&notes.loads, &notes.calls());
        notes.remarks = std::mem::take(&mut plan.remarks);
        plan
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

    fn calls(&self) -> BTreeMap<ServiceId, Call> {
        let mut calls = BTreeMap::new();
        for (id, client) in &self.clients {
            calls.insert(
                id.clone(),
                Call { why: format!("a connection on node {}", client.hostname), waited: client.waited },
            );
        }
        for lock in &self.locks {
            let waited = calls.get(&lock.service).map_or(Duration::ZERO, |call: &Call| call.waited);
            calls.insert(lock.service.clone(), Call { why: lock.why.to_owned(), waited });
        }
        calls
    }
}
