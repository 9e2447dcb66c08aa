//! Backups and restores, and the leader's loop that starts backups on their schedule (ADR 58).
//!
//! [`groups`], [`mounts`], [`retention`], [`selection`], [`placement`] and [`listing`] decide, without I/O. The others drive
//! restic and the agents. Their work ends with this manager's leadership, and the next leader records it as failed.

pub(crate) mod cancel;
pub(crate) mod check;
pub(crate) mod enable;
mod groups;
pub(crate) mod listing;
mod mounts;
mod outcome;
mod placement;
mod quiesce;
pub(crate) mod restore;
mod retention;
mod run;
mod selection;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use opentelemetry::{KeyValue, metrics::Counter};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{RwLock, Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use warren_proto::v1::{self, BackupState};
use warren_restic::Repository;
use warren_spec::Stack;
use warren_telemetry::Meters;

use crate::{
    agents::ScalingInbox,
    blobs::BlobStore,
    caller::Caller,
    clock::Environment,
    control::{liveness::Liveness, schedule::Schedule, verdict::Verdicts},
    data::repository::CACHE,
    error::{Error, status},
    state::{Actor, BackupChange, BackupSetup, Change, MountStage, State},
    store::Store,
    transfers::Transfers,
    trust::{backup_keys::BackupKeys, vault::Vault},
};

const INTERVAL: Duration = Duration::from_secs(1);
const LEADER_LOST: &str = "it was interrupted, because the leader has changed or restarted";
/// The values of the label `result`.
const RESULTS: [(BackupState, &str); 3] =
    [(BackupState::Succeeded, "success"), (BackupState::Partial, "partial"), (BackupState::Failed, "failure")];

/// What backups need of their manager.
#[derive(Clone, Debug)]
pub(crate) struct BackupContext {
    pub(crate) store: Store,
    pub(crate) liveness: Liveness,
    pub(crate) environment: Arc<dyn Environment>,
    pub(crate) vault: Vault,
    /// `None` in a simulation.
    pub(crate) blobs: Option<BlobStore>,
    /// A pause must not count against a deployment.
    pub(crate) verdicts: Verdicts,
    /// A dump needs a running container.
    pub(crate) scaling: ScalingInbox,
    /// For the volumes that a restore creates.
    pub(crate) policy: warren_spec::Policy,
}

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Backups {
    context: BackupContext,
    transfers: Transfers,
    leads: watch::Receiver<bool>,
    total: Counter<u64>,
    /// The backups and restores that this manager runs, by id. Any other running one is abandoned.
    running: Arc<Mutex<BTreeMap<String, CancellationToken>>>,
    /// Admits one backup, check or change of the repository at a time.
    writer: Arc<Semaphore>,
    /// Restores share it, and pruning takes it for itself.
    readers: Arc<RwLock<()>>,
}

/// A backup or restore of this manager. Dropping it abandons it.
struct RunningOperation {
    backups: Backups,
    id: String,
    actor: Actor,
    cancelled: CancellationToken,
}

// === impl Backups ===

impl Backups {
    /// Creates it, and registers its metrics.
    pub(crate) fn new(
        context: BackupContext,
        transfers: Transfers,
        leads: watch::Receiver<bool>,
        meters: &Meters,
    ) -> Self {
        let store = context.store.clone();
        meters.gauge("warren_backup_last_success_timestamp_seconds", move |gauge| {
            let ended_at = store.view().last_complete_backup().and_then(|backup| backup.ended_at);
            gauge.observe(ended_at.unwrap_or_default().seconds as f64, &[]);
        });
        let total = meters.counter("warren_backups_total");
        RESULTS.iter().for_each(|(_, result)| total.add(0, &[KeyValue::new("result", *result)]));
        let writer = Arc::new(Semaphore::new(1));
        Self { context, transfers, leads, total, running: Arc::default(), writer, readers: Arc::default() }
    }

    /// Does the leader's work whenever this manager leads. Never returns.
    pub(crate) async fn run(self) {
        if self.data_dir().is_ok() {
            warren_restic::remove_abandoned_credentials();
        }
        // They hold several states, and unoptimised code would copy them on the stack until that overflows.
        tokio::join!(Box::pin(self.keep_schedule()), Box::pin(restore::keep_resuming(&self)));
    }

    /// Starts a backup of all stacks or of one, and returns its id.
    pub(crate) async fn start(&self, stack: Option<Stack>, keep_all: bool) -> Result<String, Status> {
        let spared = if keep_all { run::Spared::All } else { run::Spared::Displaced };
        as_manager(run::start(self.begin(), stack, spared)).await
    }

    /// Starts the backups that are due, and closes abandoned records.
    async fn keep_schedule(&self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let state = self.context.store.view();
            self.context.liveness.set_needs_restic(state.catalogue().setup.is_some());
            let has_work = *self.leads.borrow() && (self.is_due(&state) || !self.closures(&state).is_empty());
            if has_work && let Err(status) = self.catch_up().await {
                tracing::warn!(why = status.message(), "cannot start or record a backup; retrying");
            }
        }
    }

    async fn catch_up(&self) -> Result<(), Status> {
        // A new leader may not have applied the last records yet.
        self.context.store.read().await.map_err(status)?;
        // The ids first: an operation records its end before it leaves them.
        let running = self.running().clone();
        let state = self.context.store.view();
        for (_, closure) in self.closures(&state).into_iter().filter(|(id, _)| !running.contains_key(id)) {
            let is_backup = matches!(closure, BackupChange::Record(_));
            self.context.store.transact_as(Actor::default(), vec![Change::Backup(closure)]).await.map_err(status)?;
            if is_backup {
                self.count(BackupState::Failed);
            }
        }
        if self.is_due(&state) {
            run::start(self.begin(), None, run::Spared::Nothing).await?;
        }
        Ok(())
    }

    fn is_due(&self, state: &State) -> bool {
        let Some(setup) = state.catalogue().setup.as_ref().filter(|_| self.writer.available_permits() > 0) else {
            return false;
        };
        let now = self.context.store.now();
        let Some(schedule) = Schedule::of_backups(&setup.settings) else { return false };
        // After a clock that was far ahead, there would be no backup until its time.
        let is_clock_reset = schedule.after(now).is_some_and(|next| next < setup.scheduled_until);
        is_clock_reset || schedule.after(setup.scheduled_until).is_some_and(|due| due <= now)
    }

    /// Returns the ids of abandoned backups and restores, with the changes that record their failure.
    fn closures(&self, state: &State) -> Vec<(String, BackupChange)> {
        let is_abandoned = |id, state| state == BackupState::Running && !self.running().contains_key(id);
        let failed = BackupState::Failed.into();
        let ended_at = Some(self.context.store.now().to_proto());
        let mut closures = Vec::new();
        for known in state.catalogue().backups.iter().filter(|known| is_abandoned(&known.id, known.state())) {
            let backup =
                v1::Backup { state: failed, ended_at, error: LEADER_LOST.to_owned(), ..v1::Backup::clone(known) };
            closures.push((known.id.clone(), BackupChange::Record(Box::new(backup))));
        }
        for known in state.catalogue().restores.iter().filter(|known| is_abandoned(&known.id, known.state())) {
            let is_decided = state.catalogue().unfinished.values().any(|restore| restore.restore_id == known.id)
                || state
                    .catalogue()
                    .mount_restores
                    .iter()
                    .any(|mount| mount.restore_id == known.id && mount.stage == MountStage::Decided);
            let error = format!("{LEADER_LOST}: {}", if is_decided { restore::RESUMED } else { "repeat it" });
            let restore = v1::BackupRestore { state: failed, ended_at, error, ..v1::BackupRestore::clone(known) };
            closures.push((known.id.clone(), BackupChange::RecordRestore(Box::new(restore))));
        }
        closures
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<String, CancellationToken>> {
        self.running.lock()
    }

    fn begin(&self) -> RunningOperation {
        let id = format!("{:010x}", self.context.environment.random() & 0xff_ffff_ffff);
        let cancelled = CancellationToken::new();
        self.running().insert(id.clone(), cancelled.clone());
        let actor = Caller::current().map(|caller| caller.actor()).unwrap_or_default();
        RunningOperation { backups: self.clone(), id, actor, cancelled }
    }

    fn count(&self, state: BackupState) {
        if let Some((_, result)) = RESULTS.iter().find(|(known, _)| *known == state) {
            self.total.add(1, &[KeyValue::new("result", *result)]);
        }
    }

    fn keys(&self, state: &State) -> Result<BackupKeys, Error> {
        Ok(BackupKeys::open(&setup(state)?.keys, &self.context.vault)?)
    }

    fn data_dir(&self) -> Result<&Path, Error> {
        let directory = self.context.blobs.as_ref().and_then(|blobs| blobs.local.root().parent());
        directory.ok_or_else(|| Error::Precondition("this manager has no data directory".to_owned()))
    }

    fn open(&self, repository: &v1::BackupRepository) -> Result<Repository, Error> {
        Ok(Repository::new(repository.clone(), self.data_dir().ok().map(|root| root.join(CACHE)).as_deref())?)
    }

    /// Runs `work`, unless it is cancelled, this manager stops leading, or backups are turned off.
    async fn unless_cancelled<T>(
        &self,
        cancelled: CancellationToken,
        work: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let mut leads = self.leads.clone();
        let mut states = self.context.store.watch();
        tokio::select! {
            output = work => Ok(output),
            () = cancelled.cancelled() => Err(Status::cancelled("it was cancelled")),
            _ = leads.wait_for(|leads| !leads) => Err(Status::unavailable(LEADER_LOST)),
            _ = states.wait_for(|state| state.catalogue().setup.is_none()) => Err(Status::cancelled("backups were turned off")),
        }
    }
}

// === impl RunningOperation ===

impl RunningOperation {
    async fn commit(&self, changes: Vec<Change>) -> Result<(), Status> {
        self.backups.context.store.transact_as(self.actor.clone(), changes).await.map_err(status).map(drop)
    }
}

impl Drop for RunningOperation {
    fn drop(&mut self) {
        self.backups.running().remove(&self.id);
    }
}

fn setup(state: &State) -> Result<&Arc<BackupSetup>, Error> {
    let why = "backups are off: turn them on with `warren backup enable --repository URL --password-file FILE`";
    state.catalogue().setup.as_ref().ok_or_else(|| Error::Precondition(why.to_owned()))
}

/// Runs work for which the caller has been authorized, with the manager's own permissions. It outlasts the call.
async fn as_manager<T: Send + 'static>(
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    tokio::spawn(work).await.map_err(|error| Status::internal(error.to_string()))?
}
