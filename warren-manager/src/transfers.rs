//! Backs up, restores and moves volumes.
//!
//! The leader passes archives on as they arrive. Each transfer has a task of its own, which outlives its call and
//! unlocks the volume. What that task cannot clean up, `cleanup` does.

mod cleanup;
mod detach;
pub(crate) mod link;
pub(crate) mod rules;
pub(crate) mod turns;

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};
use tonic::{Status, Streaming};
use warren_proto::v1::{
    self, TransferOperation, backup_volume_response as backup, move_volume_response as moving,
    restore_volume_request as restore,
};

use crate::{
    agents::Relay,
    caller::Caller,
    clock::Environment,
    confinement,
    control::liveness::Liveness,
    error::{Error, status},
    ids::NodeId,
    lookup,
    messages::validate::Invalid,
    state::{Change, Record as _, State, TransferStep, Volume},
    store::Store,
};
use link::{AgentLink, ArchivePart, unless_stalled};
use rules::MovePlan;
use turns::{Turn, TurnTable, VolumeOperation};

type Responses<T> = mpsc::Sender<Result<T, Status>>;

/// Runs the transfers of volumes. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Transfers {
    store: Store,
    liveness: Liveness,
    environment: Arc<dyn Environment>,
    relay: Relay,
    leads: watch::Receiver<bool>,
    /// Ids of the restores and moves that this manager runs. Any other lock is abandoned.
    running: Arc<Mutex<BTreeSet<String>>>,
    pub(crate) turns: TurnTable,
}

/// The lock of a volume. Dropping it abandons it.
pub(crate) struct VolumeLock {
    transfers: Transfers,
    id: String,
    /// The volume as it was before, but with its current version.
    volume: Volume,
}

impl Transfers {
    pub(crate) fn new(
        store: Store,
        liveness: Liveness,
        environment: Arc<dyn Environment>,
        relay: Relay,
        leads: watch::Receiver<bool>,
    ) -> Self {
        Self { store, liveness, environment, relay, leads, running: Arc::default(), turns: TurnTable::default() }
    }

    fn running(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.running.lock()
    }

    fn is_running(&self, volume: &Volume) -> bool {
        volume.transfers.lock.as_ref().is_some_and(|id| self.running().contains(id))
    }

    fn new_id(&self) -> String {
        format!("{:032x}", self.environment.random())
    }

    /// Waits for an operation's turn, and returns its volume as it is then.
    async fn begin(&self, operation: VolumeOperation, reference: &str) -> Result<(Turn, State, Arc<Volume>), Error> {
        let name = self.find(reference).await?.1.qualified_name();
        let turn = self.turns.take(operation, [name.clone()].into()).await?;
        let (state, volume) = self.find(&name).await?;
        Ok((turn, state, volume))
    }

    /// Returns a volume whose data the caller can transfer.
    async fn find(&self, reference: &str) -> Result<(State, Arc<Volume>), Error> {
        let state = self.store.read().await?;
        let volume = lookup::find::<Volume>(&state, reference)?;
        confinement::protected(&state, &volume.stack).check_volume(&volume)?;
        rules::check_type(&volume)?;
        Ok((state, volume))
    }

    /// Commits a step, and returns the volume's new version.
    async fn commit(&self, volume: &Volume, step: TransferStep) -> Result<u64, Status> {
        self.commit_all(vec![Change::transfer(volume, step)]).await
    }

    /// Commits the steps of several volumes and other `changes`, or none.
    pub(crate) async fn advance_all(
        &self,
        steps: Vec<(&mut VolumeLock, TransferStep)>,
        mut changes: Vec<Change>,
    ) -> Result<(), Status> {
        changes.extend(steps.iter().map(|(lock, step)| Change::transfer(&lock.volume, step.clone())));
        if changes.is_empty() {
            return Ok(());
        }
        let version = self.commit_all(changes).await?;
        steps.into_iter().for_each(|(lock, _)| lock.volume.version = version);
        Ok(())
    }

    async fn commit_all(&self, changes: Vec<Change>) -> Result<u64, Status> {
        self.store
            .transact_as(Caller::current().map(|caller| caller.actor()).unwrap_or_default(), changes)
            .await
            .map_err(status)
    }

    async fn lock(&self, state: &State, volume: &Volume) -> Result<VolumeLock, Status> {
        rules::check_unmounted(state, volume)?;
        self.lock_with(volume, TransferStep::Lock).await
    }

    /// Keeps new containers from a volume, during the turn of an operation.
    pub(crate) async fn hold(&self, volume: &Volume) -> Result<VolumeLock, Status> {
        self.lock_with(volume, TransferStep::Hold).await
    }

    async fn lock_with(&self, volume: &Volume, step: fn(String) -> TransferStep) -> Result<VolumeLock, Status> {
        let mut lock = VolumeLock { transfers: self.clone(), id: self.new_id(), volume: volume.clone() };
        self.running().insert(lock.id.clone());
        lock.advance(step(lock.id.clone())).await?;
        Ok(lock)
    }

    pub(crate) async fn back_up(
        &self,
        reference: &str,
        to: &Responses<v1::BackupVolumeResponse>,
    ) -> Result<(), Status> {
        let send = |message| async move {
            let sent = to.send(Ok(v1::BackupVolumeResponse { message: Some(message) }));
            unless_stalled("the client", sent).await?.map_err(|_| disconnected())
        };
        let (_turn, state, volume) = self.begin(VolumeOperation::Export, reference).await?;
        let node = volume.node.as_ref().ok_or_else(|| rules::no_data(&volume, &v1::VolumeCopy::default()))?;
        let mut source = AgentLink::open(self, &volume, node, TransferOperation::Backup).await?;
        if !source.copy.exists {
            return Err(rules::no_data(&volume, &source.copy).into());
        }
        if let Some(warning) = rules::backup_warning(&state, &volume) {
            send(backup::Message::Warning(warning)).await?;
        }
        source.proceed().await;
        let summary = loop {
            match source.next().await? {
                ArchivePart::Data(data) => send(backup::Message::Data(data)).await?,
                ArchivePart::End(summary) => break summary,
            }
        };
        if let Err(status) = self.commit(&volume, TransferStep::BackedUp).await {
            tracing::warn!(volume = volume.qualified_name(), why = status.message(), "volume backup not recorded");
        }
        send(backup::Message::End(summary)).await
    }

    pub(crate) async fn restore(
        &self,
        mut from: Streaming<v1::RestoreVolumeRequest>,
    ) -> Result<v1::TransferSummary, Status> {
        let restore::Message::Start(start) = next_request(&mut from).await? else {
            return Err(Error::from(Invalid::new("start", "is missing: the first message names the volume")).into());
        };
        let (_turn, state, volume) = self.begin(VolumeOperation::Change, &start.volume).await?;
        let node = rules::restore_node(&state, &volume, &start.node)?;
        let lock = self.lock(&state, &volume).await?;
        let outcome = self.upload(&volume, &node, start.force, from).await;
        lock.release(outcome, TransferStep::Restored(node)).await
    }

    /// Passes a client's archive on to a node.
    async fn upload(
        &self,
        volume: &Volume,
        node: &NodeId,
        force: bool,
        mut from: Streaming<v1::RestoreVolumeRequest>,
    ) -> Result<v1::TransferSummary, Status> {
        let mut target = AgentLink::open(self, volume, node, TransferOperation::Restore).await?;
        if target.copy.has_files && !force {
            let why = format!("{} is not empty: use --force to replace its content", volume.label());
            return Err(rules::refuse_occupied(&why));
        }
        target.proceed().await;
        loop {
            match target.unless_failed(next_request(&mut from)).await?? {
                restore::Message::Data(data) => target.write(data).await?,
                restore::Message::End(bytes) => return target.finish(bytes).await,
                restore::Message::Start(_) => return Err(Error::from(Invalid::new("start", "is repeated")).into()),
            }
        }
    }

    pub(crate) async fn relocate(
        &self,
        request: &v1::MoveVolumeRequest,
        to: &Responses<v1::MoveVolumeResponse>,
    ) -> Result<v1::TransferSummary, Status> {
        let (_turn, state, volume) = self.begin(VolumeOperation::Change, &request.volume).await?;
        let node = lookup::node(&state, &request.node)?.id.clone();
        if volume.node.as_ref() == Some(&node) {
            return Ok(v1::TransferSummary::default());
        }
        rules::check_whole(&state, &volume)?;
        let mut lock = self.lock(&state, &volume).await?;
        let outcome = tokio::select! {
            outcome = self.copy(&mut lock, &node, request.force, to) => outcome,
            () = to.closed() => Err(disconnected()),
        };
        lock.release(outcome, TransferStep::Moved(node)).await
    }

    /// Gives a node a durable copy of a locked volume.
    async fn copy(
        &self,
        lock: &mut VolumeLock,
        node: &NodeId,
        force: bool,
        progress: &Responses<v1::MoveVolumeResponse>,
    ) -> Result<v1::TransferSummary, Status> {
        let volume = &lock.volume;
        let mut target = AgentLink::open(self, volume, node, TransferOperation::MoveIn).await?;
        let Some(origin) = &volume.node else { return Ok(v1::TransferSummary::default()) };
        let mut source = AgentLink::open(self, volume, origin, TransferOperation::MoveOut).await?;
        let may_replace = force || volume.transfers.leftovers.contains(node);
        match MovePlan::new(&source.copy, &target.copy, may_replace) {
            MovePlan::Copy => {}
            MovePlan::Rebind => return Ok(v1::TransferSummary::default()),
            MovePlan::Elsewhere => return Err(rules::no_data(volume, &source.copy).into()),
            MovePlan::Occupied => return Err(rules::occupied(volume, &target.hostname).into()),
        }
        target.proceed().await;
        source.proceed().await;
        let mut bytes = 0;
        let mut summary = loop {
            match target.unless_failed(source.next()).await?? {
                ArchivePart::Data(data) => {
                    bytes += data.len() as u64;
                    target.write(data).await?;
                    // A slow client misses progress instead of delaying the move.
                    let message = Some(moving::Message::Progress(bytes));
                    let _ = progress.try_send(Ok(v1::MoveVolumeResponse { message }));
                }
                ArchivePart::End(summary) => break summary,
            }
        };
        lock.advance(TransferStep::Copy(node.clone())).await?;
        let installed = target.finish(summary.bytes).await?;
        summary.warnings.extend(installed.warnings);
        Ok(summary)
    }
}

impl VolumeLock {
    async fn advance(&mut self, step: TransferStep) -> Result<(), Status> {
        self.volume.version = self.transfers.commit(&self.volume, step).await?;
        Ok(())
    }

    /// Unlocks the volume: with `success` if the transfer has succeeded.
    pub(crate) async fn release<T>(mut self, outcome: Result<T, Status>, success: TransferStep) -> Result<T, Status> {
        match &outcome {
            Ok(_) => self.advance(success).await?,
            // If this fails too, the lock is abandoned.
            Err(status) => drop(self.advance(TransferStep::Abort(status.message().to_owned())).await),
        }
        outcome
    }
}

impl Drop for VolumeLock {
    fn drop(&mut self) {
        self.transfers.running().remove(&self.id);
    }
}

fn disconnected() -> Status {
    Status::cancelled("the client disconnected before the end of the transfer")
}

async fn next_request(from: &mut Streaming<v1::RestoreVolumeRequest>) -> Result<restore::Message, Status> {
    match unless_stalled("the client", from.message()).await? {
        Ok(request) => request.and_then(|request| request.message).ok_or_else(disconnected),
        Err(too_large) if too_large.code() == tonic::Code::OutOfRange => Err(too_large),
        Err(_) => Err(disconnected()),
    }
}
