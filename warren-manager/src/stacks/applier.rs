//! Makes plans and commits them, one at a time.
//!
//! A transaction checks only the versions of the objects that it writes, but a plan also relies on those that it found
//! unchanged or absent. So the leader lets plans take turns, from reading the state until the commit.

use std::{sync::Arc, time::Instant};

use tokio::sync::{Mutex, OwnedMutexGuard};
use tracing::Instrument as _;
use warren_proto::v1::{self, PlanAction};
use warren_raft::MAX_COMMAND;
use warren_spec::Stack;

use super::planner::Planner;
use crate::{
    admission::{
        Admission,
        images::{self, Digests},
    },
    caller::Caller,
    confinement,
    error::Error,
    messages::validate::{self, Invalid},
    state::{self, Change, Origin, RevisionSource, StackChange, State, Transaction},
    store,
};

/// How many plans are proposed if calls for single objects, which take no turns, keep invalidating them.
const ATTEMPTS: u32 = 5;

/// Runs planners. All its clones take turns.
#[derive(Clone, Debug)]
pub(crate) struct Applier {
    admission: Admission,
    turn: Arc<Mutex<()>>,
}

impl Applier {
    pub(crate) fn new(admission: Admission) -> Self {
        Self { admission, turn: Arc::default() }
    }

    /// Calls `plan`, possibly several times, and commits its last result unless this is a dry run. Returns `None` if
    /// the request has been applied before.
    pub(crate) async fn run(
        &self,
        stack: &Stack,
        request_id: &str,
        dry_run: bool,
        plan: impl Fn(&mut Planner<'_>) -> Result<(), Error>,
    ) -> Result<Option<v1::Plan>, Error> {
        validate::request_id(request_id)?;
        let (admission, began) = (&self.admission, Instant::now());
        let (mut digests, mut attempt) = (Digests::default(), 1);
        loop {
            let turn = Arc::clone(&self.turn).lock_owned().await;
            let state = admission.store.read().await?;
            if !dry_run && applied_at(&state, request_id).is_some() {
                return Ok(None);
            }
            let planned_at = Some(admission.environment.now().to_proto());
            let mut planner = Planner::new(admission, stack, &state, &mut digests);
            let planned = plan(&mut planner).and_then(|()| planner.finish());
            if !digests.is_complete() {
                // A slow registry must not delay other plans.
                drop(turn);
                digests.resolve(admission).await;
                continue;
            }
            let (changes, mut objects) = planned?;
            // The store sees neither a dry run, nor the caller of a commit in another task.
            confinement::check(&state, &changes)?;
            let transaction = self.transaction(&changes, attempt_id(request_id, attempt), state.schema())?;
            // The dry run of an apply comes before its push, but no push follows that of a rollback.
            let is_rollback =
                |change: &Change| matches!(change, Change::Stack(_, StackChange::Record(RevisionSource::Rollback(..))));
            if !dry_run || changes.iter().any(is_rollback) {
                images::require_blobs(admission, &changes).await?;
            }
            if dry_run {
                objects.iter_mut().filter(|it| it.action() == PlanAction::Create).for_each(|it| it.id.clear());
                return Ok(Some(v1::Plan { objects, planned_at, revision: 0 }));
            }
            match self.commit(transaction, turn, began).await {
                Err(store::Error::Rejected(_)) if attempt < ATTEMPTS => attempt += 1,
                committed => return Ok(Some(v1::Plan { objects, planned_at, revision: committed? })),
            }
        }
    }

    /// Returns the transaction with these changes, if the log can take it.
    fn transaction(&self, changes: &[Change], request_id: String, schema: u32) -> Result<Transaction, Error> {
        let origin = Caller::current().map(|it| Origin { actor: it.actor(), at: self.admission.environment.now() });
        let transaction = Transaction { origin, changes: changes.to_vec(), request_id };
        let size = state::encode(&transaction, schema).map_err(store::Error::from)?.len();
        if size > MAX_COMMAND {
            let limit = format!("the limit of one apply is {MAX_COMMAND} bytes ({} MiB)", MAX_COMMAND >> 20);
            let why = format!("the changes take {size} bytes, and {limit}: apply some of the objects first");
            return Err(Invalid::new("objects", why).into());
        }
        Ok(transaction)
    }

    /// Commits in a task of its own: if the client gives up, the turn must still last until the outcome is known.
    async fn commit(
        &self,
        transaction: Transaction,
        turn: OwnedMutexGuard<()>,
        began: Instant,
    ) -> Result<u64, store::Error> {
        if transaction.changes.is_empty() {
            return Ok(0);
        }
        let store = self.admission.store.clone();
        let committed = async move {
            let _turn = turn;
            store.transact_timed(&transaction, began).await
        };
        tokio::spawn(committed.in_current_span()).await.map_err(|_| warren_raft::Error::Unknown)?
    }
}

/// Returns the revision at which any attempt of a request was applied.
pub(super) fn applied_at(state: &State, request_id: &str) -> Option<u64> {
    (1..=ATTEMPTS).find_map(|attempt| state.applied_at(&attempt_id(request_id, attempt)))
}

/// Returns the request id of an attempt. Each needs its own, because the state repeats rejections too.
fn attempt_id(request_id: &str, attempt: u32) -> String {
    if attempt == 1 || request_id.is_empty() { request_id.to_owned() } else { format!("{request_id}\0{attempt}") }
}
