//! The leader's loop around the autoscaler.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval},
};
use warren_proto::v1::ScalingPhase;

use super::{
    autoscaler::{Autoscaler, Observed, ScalingPlan, TICK},
    liveness::Liveness,
};
use crate::{
    agents::{Confirmations, ScalingInbox, directory::Followed},
    metrics::ManagerMetrics,
    state::{Change, State},
    store::Store,
};

/// How long an obstacle must last before it wakes all services. A node that joins counts as old until its hello is stored.
const OBSTACLE_DELAY: Duration = Duration::from_secs(3);

/// Runs the autoscaler while this manager leads.
#[derive(Debug)]
pub(crate) struct ScalingLoop {
    pub(crate) store: Store,
    pub(crate) inbox: ScalingInbox,
    pub(crate) liveness: Liveness,
    pub(crate) confirmations: Confirmations,
    pub(crate) metrics: Arc<ManagerMetrics>,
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

impl ScalingLoop {
    /// Runs until the manager stops.
    pub(crate) async fn run(self, mut leads: watch::Receiver<bool>) -> Result<(), watch::error::RecvError> {
        let mut states = self.store.watch();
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
                self.inbox.clear();
            }
            // The state of a large cluster changes all the time. Only those who wait for a service need more than ticks.
            let is_waking = self.store.view().autoscaled().any(|(_, it)| it.phase == ScalingPhase::Waking);
            tokio::select! {
                biased;
                changed = leads.changed() => {
                    changed?;
                    term = Term::default();
                }
                () = self.inbox.round_requested() => {}
                _ = tick.tick(), if has_work => {}
                changed = states.changed(), if is_leader && (is_waking || !has_work) => changed?,
            }
        }
    }

    async fn round(&self, state: &State, term: &mut Term) {
        let (store, uptime) = (&self.store, self.inbox.uptime());
        if let Some(before) = term.counted.replace(state.clone()) {
            self.metrics.scaling.count(&before, state, store.now());
        }
        self.follow_confirmations(state, term);
        let obstacle = self.obstacle(state);
        term.obstructed_since = obstacle.as_ref().map(|_| term.obstructed_since.unwrap_or(uptime));
        let obstacle = obstacle.filter(|_| term.obstructed_since.is_some_and(|since| uptime - since >= OBSTACLE_DELAY));
        let ScalingPlan { steps, .. } = self.inbox.plan(|loads, calls| {
            let (obstacle, confirmed) = (obstacle.as_deref(), term.confirmed);
            term.autoscaler.plan(state, &Observed { now: store.now(), uptime, loads, calls, obstacle, confirmed })
        });
        if steps.is_empty() {
            return;
        }
        match store.transact_each(steps.into_iter().map(Change::Scale).collect()).await {
            Ok(()) if store.view().revision() > state.revision() => self.inbox.request_round(),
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
            let is_unable = self.liveness.conditions(&node.id).iter().any(|it| it.kind == "wake_unavailable");
            is_unable.then(|| format!("node {hostname} has wake_unavailable"))
        })
    }
}
