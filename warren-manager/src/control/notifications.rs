//! Tells notifiers of problems, and of failed deployments and jobs (ADR 56).
//!
//! [`warren_manager_monitor::notifications`] decides what is worth telling and when, and words it. One [`courier`] for
//! each notifier runs that, and [`receiver`] sends the result.

mod courier;
mod receiver;

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use warren_manager_monitor::notifications::payload;
use warren_proto::v1;
use warren_watchdog::vital;

use self::receiver::Undelivered;
pub(crate) use self::receiver::{parse_url, trust};
use crate::{
    clock::Timestamp,
    ids::NotifierId,
    metrics::ManagerMetrics,
    state::{Ledger, Notification, Notifier, State},
    store::Store,
    trust::vault::Vault,
};

/// The latest list of problems; `None` while this manager does not speak for the cluster.
pub(crate) type LatestProblems = Option<Arc<v1::ListProblemsResponse>>;

pub(crate) type Ledgers = BTreeMap<NotifierId, Ledger>;

/// Sends notifications. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Notifications {
    store: Store,
    vault: Vault,
    metrics: Arc<ManagerMetrics>,
    attempts: watch::Sender<BTreeMap<NotifierId, DeliveryAttempt>>,
    /// The ledgers of the couriers, which may be ahead of the state.
    ledgers: Arc<Mutex<BTreeMap<NotifierId, watch::Sender<Ledger>>>>,
}

/// The latest attempt to send to a notifier.
#[derive(Clone, Debug)]
pub(crate) struct DeliveryAttempt {
    pub(crate) at: Timestamp,
    pub(crate) error: Option<String>,
}

impl Notifications {
    pub(crate) fn new(store: Store, vault: Vault, metrics: Arc<ManagerMetrics>) -> Self {
        Self { store, vault, metrics, attempts: watch::Sender::default(), ledgers: Arc::default() }
    }

    /// Returns what the notifiers have been told, whether or not that is stored.
    pub(crate) fn told(&self) -> Ledgers {
        self.ledgers().iter().map(|(id, ledger)| (id.clone(), ledger.borrow().clone())).collect()
    }

    /// Goes on from what an earlier process has [told](Self::told). Must precede [`Self::run`].
    pub(crate) fn resume(&self, told: Ledgers) {
        self.ledgers().extend(told.into_iter().map(|(id, ledger)| (id, watch::Sender::new(ledger))));
    }

    fn ledgers(&self) -> MutexGuard<'_, BTreeMap<NotifierId, watch::Sender<Ledger>>> {
        self.ledgers.lock()
    }

    /// Keeps a courier for each notifier while there are lists.
    pub(crate) async fn run(self, mut lists: watch::Receiver<LatestProblems>) {
        let mut couriers = BTreeMap::new();
        let mut known_term = 0;
        while lists.changed().await.is_ok() {
            let status = self.store.raft().status();
            let speaks = lists.borrow_and_update().is_some();
            if !speaks || status.term != known_term {
                // Another leader may have written the ledgers, and a new one may not have applied that yet.
                if !std::mem::take(&mut couriers).is_empty() {
                    self.attempts.send_replace(BTreeMap::new());
                    self.ledgers().clear();
                }
                if !speaks
                    || self.store.view().notifiers().next().is_none()
                    || self.store.read_despite_stall().await.is_err()
                {
                    continue;
                }
                known_term = status.term;
            }

            let state = self.store.view();
            couriers.retain(|id, _| state.notifiers().any(|notifier| notifier.id == *id));
            for notifier in state.notifiers() {
                couriers.entry(notifier.id.clone()).or_insert_with(|| {
                    let stored = || watch::Sender::new(notifier.ledger.clone());
                    let ledger = self.ledgers().entry(notifier.id.clone()).or_insert_with(stored).clone();
                    let courier = courier::run(self.clone(), Arc::clone(notifier), ledger, lists.clone());
                    AbortOnDropHandle::new(tokio::spawn(vital(courier)))
                });
            }
            self.attempts.send_modify(|attempts| attempts.retain(|id, _| couriers.contains_key(id)));
            self.ledgers().retain(|id, _| couriers.contains_key(id));
        }
    }

    pub(crate) fn last_attempt(&self, notifier: &NotifierId) -> Option<DeliveryAttempt> {
        self.attempts.borrow().get(notifier).cloned()
    }

    /// Returns the names of the notifiers whose last message was not delivered.
    pub(crate) fn failing(&self, state: &State) -> Vec<String> {
        let has_failed = |id| self.last_attempt(id).is_some_and(|attempt| attempt.error.is_some());
        state.notifiers().filter(|notifier| has_failed(&notifier.id)).map(|notifier| notifier.name.clone()).collect()
    }

    /// Sends a test message, and returns why that has failed.
    pub(crate) async fn test(&self, notifier: &Notifier) -> Result<(), String> {
        let test = Notification {
            event: "test".to_owned(),
            at: self.store.now(),
            severity: v1::Severity::Info,
            object_kind: "notifier".to_owned(),
            name: notifier.name.clone(),
            message: format!("this is a test of the notifier {}", notifier.name),
            ..Notification::default()
        };
        self.deliver(notifier, &[test], 0).await.map_err(|undelivered| undelivered.why)
    }

    /// Sends one message, and records the attempt.
    async fn deliver(&self, notifier: &Notifier, batch: &[Notification], omitted: usize) -> Result<(), Undelivered> {
        let payload = {
            let state = self.store.view();
            let cluster = state.cluster().map_or("", |cluster| &cluster.id);
            payload(notifier.kind, cluster, state.ui_host(), batch, omitted)
        };
        let at = self.store.now();
        let outcome = receiver::send(notifier, &self.vault, payload, at).await;

        let error = outcome.as_ref().err().map(|undelivered| undelivered.why.clone());
        match &error {
            Some(error) => {
                tracing::warn!(notifier = notifier.name, error, "a notification was not delivered");
                self.metrics.failed_notifications.add(&notifier.name, 1);
            }
            None => self.metrics.sent_notifications.add(&notifier.name, 1),
        }
        self.attempts.send_modify(|attempts| drop(attempts.insert(notifier.id.clone(), DeliveryAttempt { at, error })));
        outcome
    }
}
