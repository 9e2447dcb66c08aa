//! Reads and writes the replicated state.

use std::{fmt, sync::Arc, time::Instant};

use opentelemetry::metrics::BoundHistogram;
use tokio::sync::watch;
use tracing::Instrument as _;
use warren_raft::Node;
use warren_telemetry::signals;

use crate::{
    caller::Caller,
    clock::{Environment, Timestamp},
    confinement::{self, Denial},
    metrics::ManagerMetrics,
    state::{self, Actor, Change, Expected, OLDEST_RUNNING_SCHEMA, Origin, Rejection, Reply, State, Transaction},
};

/// Maximum number of changes in one log entry, and their size in bytes. More are split into several entries.
const MAX_CHANGES: usize = 200;
const MAX_BYTES: usize = 1 << 20;

/// Why the state could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Raft has no leader or quorum, or has failed.
    #[error(transparent)]
    Raft(#[from] warren_raft::Error),
    /// The state is of an earlier release than the latest, and has not been converted yet.
    #[error(
        "the cluster's data is of schema {0}, and is converted once no manager from before 0.3.0 runs: upgrade or stop \
         the other managers, and remove their --max-schema"
    )]
    Unconverted(u32),
    /// The state rejected the transaction.
    #[error("{0}")]
    Rejected(Rejection),
    /// The caller may not make one of the changes.
    #[error(transparent)]
    Denied(#[from] Denial),
    /// The command or its reply could not be encoded.
    #[error("a transaction could not be encoded: {0}")]
    Encoding(#[from] serde_json::Error),
}

/// Reads and writes the cluster's state. Cheap to clone.
#[derive(Clone)]
pub struct Store {
    node: Node,
    view: watch::Receiver<State>,
    metrics: Arc<ManagerMetrics>,
    environment: Arc<dyn Environment>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

impl Store {
    /// Creates a store for this manager's copy of the state.
    #[must_use]
    pub fn new(
        node: Node,
        view: watch::Receiver<State>,
        metrics: Arc<ManagerMetrics>,
        environment: Arc<dyn Environment>,
    ) -> Self {
        Self { node, view, metrics, environment }
    }

    /// Returns this manager's Raft node.
    #[must_use]
    pub fn raft(&self) -> &Node {
        &self.node
    }

    /// Returns this manager's copy of the state, which may be behind the leader's.
    #[must_use]
    pub fn view(&self) -> State {
        self.view.borrow().clone()
    }

    /// Returns the state with every write that was acknowledged before this call: a linearizable read.
    ///
    /// # Errors
    ///
    /// If this manager is not the leader, no majority answers, or the state has yet to be converted.
    pub async fn read(&self) -> Result<State, Error> {
        self.node.linearize().await?;
        let state = self.view();
        if state.needs_conversion() {
            return Err(Error::Unconverted(state.schema()));
        }
        Ok(state)
    }

    /// Returns the newest schema that all managers read; `None` while that is not known.
    pub(crate) async fn supported_schema(&self) -> Option<u32> {
        self.node.min_supported_schema(self.schema_of_stopped_managers()).await
    }

    /// A cluster does nothing until it is converted, so the conversion cannot wait for a manager that is stopped. That
    /// one must be upgraded before it returns. All later changes of the schema wait for it.
    fn schema_of_stopped_managers(&self) -> Option<u32> {
        if self.view().needs_conversion() { Some(OLDEST_RUNNING_SCHEMA) } else { None }
    }

    /// Like [`Self::read`], but a leader that cannot commit its first entry returns its own copy: that must be reported.
    pub(crate) async fn read_despite_stall(&self) -> Result<State, Error> {
        /// Longer than a read waits for a quorum with the default profile.
        const STALL: std::time::Duration = std::time::Duration::from_secs(3);
        let mut read = std::pin::pin!(self.read());
        loop {
            if let Ok(outcome) = tokio::time::timeout(STALL, &mut read).await {
                return outcome;
            }
            let status = self.node.status();
            if status.is_leader && status.quorum_age.is_some_and(|age| age < STALL) {
                return Ok(self.view());
            }
        }
    }

    /// Returns the current time.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.environment.now()
    }

    /// Returns a watch of the state.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<State> {
        self.view.clone()
    }

    /// Commits changes in the name of the current caller.
    pub(crate) async fn commit(&self, changes: Vec<Change>) -> Result<u64, Error> {
        self.transact(&Transaction { changes, ..Transaction::default() }).await
    }

    /// Commits changes in the name of an actor whose call may have ended, and returns the new revision.
    pub(crate) async fn transact_as(&self, actor: Actor, changes: Vec<Change>) -> Result<u64, Error> {
        let origin = Some(Origin { actor, at: self.now() });
        self.transact(&Transaction { changes, origin, ..Transaction::default() }).await
    }

    /// Commits a transaction and returns the revision it created. Its changes are applied completely or not at all. If
    /// the transaction has no origin, the caller of the current API request is recorded as its actor.
    ///
    /// # Errors
    ///
    /// If the caller may not make it, if it is rejected, or if it cannot be committed.
    pub async fn transact(&self, transaction: &Transaction) -> Result<u64, Error> {
        let state = self.view();
        if state.needs_conversion() && transaction.raises_schema_to() < OLDEST_RUNNING_SCHEMA {
            return Err(Error::Unconverted(state.schema()));
        }
        confinement::check(&state, &transaction.changes)?;
        let command = match Caller::current().filter(|_| transaction.origin.is_none()) {
            Some(caller) => {
                let origin = Some(Origin { actor: caller.actor(), at: self.environment.now() });
                state::encode(&Transaction { origin, ..transaction.clone() }, state.schema())
            }
            None => state::encode(transaction, state.schema()),
        };
        // Callers must not make changes that the cluster's schema does not support. Panic in tests if one does: in
        // production, a control loop would retry the change until all managers are upgraded.
        debug_assert!(command.is_ok(), "a transaction could not be encoded: {command:?}");
        let command = command?;
        let span = tracing::info_span!("propose", changes = transaction.changes.len());
        let began = Instant::now();
        let schema = transaction.raises_schema_to();
        let proposed = if schema > state.schema() {
            self.node.propose_newer(schema, self.schema_of_stopped_managers(), command).instrument(span.clone()).await
        } else {
            self.node.propose(command).instrument(span.clone()).await
        };
        let reply = proposed.inspect_err(|_| signals::fail(&span, "not_committed"))?;
        self.metrics.commit_duration.record(began.elapsed().as_secs_f64());
        serde_json::from_str::<Reply>(&reply)?
            .map_err(Error::Rejected)
            .inspect_err(|_| signals::fail(&span, "rejected"))
    }

    /// Like [`Self::transact`], and records the time since `began` for each service and ingress that it changes.
    pub(crate) async fn transact_timed(&self, transaction: &Transaction, began: Instant) -> Result<u64, Error> {
        let before = self.view();
        let revision = self.transact(transaction).await?;
        if !before.is_applied(&transaction.request_id) {
            for histogram in transaction.changes.iter().filter_map(|change| self.histogram_of(change, &before)) {
                histogram.record(began.elapsed().as_secs_f64());
            }
        }
        Ok(revision)
    }

    /// Returns the histogram that times a change of this state, if there is one.
    fn histogram_of(&self, change: &Change, state: &State) -> Option<&BoundHistogram<f64>> {
        match change {
            Change::PutService { service, .. } => match state.service(&service.id) {
                None => Some(&self.metrics.service_create),
                Some(known) if known.spec == service.spec && known.generation == service.generation => None,
                Some(_) => Some(&self.metrics.service_update),
            },
            Change::DeleteService { .. } => Some(&self.metrics.service_delete),
            Change::PutIngress { expected: Expected::Absent, .. } => Some(&self.metrics.ingress_create),
            Change::PutIngress { .. } => Some(&self.metrics.ingress_update),
            _ => None,
        }
    }

    /// Commits changes that do not depend on one another. Each is applied or rejected by itself.
    ///
    /// # Errors
    ///
    /// If changes cannot be committed. Rejected ones are only logged: the control loops plan again anyway.
    pub async fn transact_each(&self, changes: Vec<Change>) -> Result<(), Error> {
        let mut batches = batches(changes)?;
        batches.reverse();
        let mut checks_each = false;
        while let Some(mut changes) = batches.pop() {
            if checks_each {
                self.keep_possible(&mut changes);
            }
            if changes.is_empty() {
                continue;
            }
            match self.transact(&Transaction { changes: changes.clone(), ..Transaction::default() }).await {
                Ok(_) => {}
                // The state has changed since they were planned, for example by a service's deletion: drop what it
                // rejects now.
                Err(Error::Rejected(_)) if changes.len() > 1 && !checks_each => {
                    checks_each = true;
                    batches.push(changes);
                }
                // One of them is still rejected: find it by bisection.
                Err(Error::Rejected(_)) if changes.len() > 1 => {
                    let (left, right) = changes.split_at(changes.len() / 2);
                    batches.push(right.to_vec());
                    batches.push(left.to_vec());
                }
                Err(Error::Rejected(rejection)) => {
                    tracing::debug!(%rejection, "planned change rejected; skipping");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl Store {
    /// Removes the changes that the current state would reject.
    fn keep_possible(&self, changes: &mut Vec<Change>) {
        let mut state = self.view();
        changes.retain(|change| {
            let transaction = Transaction { changes: vec![change.clone()], ..Transaction::default() };
            state.apply(state.revision() + 1, &transaction).is_ok()
        });
    }
}

/// Splits changes into batches for one log entry each. A change above the size limit gets a batch of its own.
fn batches(changes: Vec<Change>) -> Result<Vec<Vec<Change>>, serde_json::Error> {
    let mut batches: Vec<Vec<Change>> = Vec::new();
    let mut bytes = usize::MAX;
    for change in changes {
        let size = serde_json::to_vec(&change)?.len();
        match batches.last_mut() {
            Some(batch) if batch.len() < MAX_CHANGES && bytes.saturating_add(size) <= MAX_BYTES => {
                bytes += size;
                batch.push(change);
            }
            _ => {
                bytes = size;
                batches.push(vec![change]);
            }
        }
    }
    Ok(batches)
}

/// Whether writes are expected to succeed: a follower has recently heard from the leader, or the leader from a
/// majority.
#[must_use]
pub(crate) fn quorum_ok(status: &warren_raft::Status) -> bool {
    /// The longest time that a profile waits before an election.
    const STALE: std::time::Duration = std::time::Duration::from_secs(10);
    let heard = if status.is_leader { status.quorum_age } else { status.leader_silent_for };
    status.failure.is_none() && status.leader.is_some() && heard.is_some_and(|age| age < STALE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ContainerId;

    #[test]
    fn log_entries_are_limited_in_changes_and_bytes() {
        let change = |len: usize| Change::Remove { id: ContainerId::from("x".repeat(len)) };
        let sizes = |changes: Vec<Change>| {
            let batches = batches(changes).expect("encodes");
            batches.iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert_eq!(sizes(vec![]), [0usize; 0]);
        assert_eq!(sizes(vec![change(10); 450]), [200, 200, 50]);
        assert_eq!(sizes(vec![change(MAX_BYTES / 3); 4]), [2, 2]);
        assert_eq!(sizes(vec![change(3 * MAX_BYTES), change(1)]), [1, 1]);
    }
}
