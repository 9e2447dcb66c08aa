//! Restores volumes and mounts. The nodes download all first, so a failure until then changes nothing, and the services are
//! stopped only for the exchange of directories. That is decided in one transaction, and repeated until it is done (ADR 62).

mod caveats;
mod mount_target;
mod plan;
mod resume;
mod target;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::{join_all, try_join_all};
use tonic::Status;
use warren_proto::v1::{self, BackupState};

pub(super) use self::resume::keep_resuming;
use self::{mount_target::MountTarget, target::RestoreTarget};
use super::{Backups, RunningOperation, as_manager, mounts, placement, quiesce::await_end};
use crate::{
    control::liveness::Health,
    error::Error,
    ids::NodeId,
    messages::convert,
    state::{
        BackupChange, Change, Container, ContainerState, MountChange, MountRestore, Node, Record as _, Service, State,
    },
    transfers::{
        link::AgentLink,
        rules::holders,
        turns::{Turn, VolumeOperation},
    },
};

const POLL: Duration = Duration::from_millis(100);
pub(super) const RESUMED: &str = "it is retried, and its services wait until all volumes are restored";

struct RestoreRun {
    operation: RunningOperation,
    record: v1::BackupRestore,
    force: bool,
    targets: Vec<RestoreTarget>,
    mounts: Vec<MountTarget>,
    /// Of the volumes that do not exist.
    creations: Vec<Change>,
    /// Nodes of a lost cluster, which are removed once the data is downloaded.
    gone: Vec<NodeId>,
}

/// Returns once the nodes have accepted the restore.
pub(crate) async fn start(
    backups: &Backups,
    request: &v1::RestoreBackupRequest,
) -> Result<v1::RestoreBackupResponse, Status> {
    let reading = Arc::clone(&backups.readers).read_owned().await;
    let state = settled_state(backups).await?;
    let (mut run, mut response) = RestoreRun::plan(backups.begin(), state, request)?;
    if request.dry_run {
        return Ok(response);
    }
    // A restore that the nodes are likely to refuse must not cost a backup.
    let needs_force = run.targets.iter().any(|target| target.leaves_data || target.stays())
        || run.mounts.iter().any(|target| target.is_intact);
    let turn = run
        .take_turn(if needs_force && !run.force { VolumeOperation::Change } else { VolumeOperation::Restore })
        .await?;
    if turn.has_interrupted {
        response.warnings.push("a running backup was cut short, and may lack what this restore replaces".to_owned());
    }
    as_manager(async move {
        run.prepare().await?;
        tokio::spawn(async move {
            // Clients find a failure in its record.
            let _ = run.complete(turn).await;
            drop(reading);
        });
        Ok(response)
    })
    .await
}

/// Returns the state once it is known of each node whether it is down. That takes a while after an election.
async fn settled_state(backups: &Backups) -> Result<State, Error> {
    let context = &backups.context;
    loop {
        let state = context.store.read().await?;
        let is_known = |node: &Arc<Node>| context.liveness.health(&node.id) != Health::Unknown;
        if state.catalogue().setup.is_none() || state.nodes().all(is_known) {
            return Ok(state);
        }
        tokio::time::sleep(POLL).await;
    }
}

impl RestoreRun {
    async fn take_turn(&mut self, operation: VolumeOperation) -> Result<Turn, Error> {
        let mut names = mounts::turn_names(self.mounts.iter().map(|target| &target.record.mount));
        names.extend(self.targets.iter().map(|target| target.volume.qualified_name()));
        self.operation.backups.transfers.turns.take(operation, names).await
    }

    fn restarted<'a>(&self, state: &'a State) -> Vec<&'a Arc<Service>> {
        let volumes = Vec::from_iter(self.targets.iter().map(|target| &target.volume));
        placement::restarted(state, &volumes, &Vec::from_iter(self.mounts.iter().map(|target| &target.record.mount)))
    }

    /// Returns the containers that have the old data.
    fn holders<'a>(&'a self, state: &'a State) -> Vec<&'a Container> {
        let of_volumes = self.targets.iter().flat_map(|target| holders(state, &target.volume));
        of_volumes.chain(self.mounts.iter().flat_map(|target| target.holders(state))).collect()
    }

    fn links(&mut self) -> BTreeMap<&NodeId, Vec<&mut AgentLink>> {
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        for target in &mut self.targets {
            by_node.entry(&target.node.id).or_default().extend(&mut target.link);
        }
        for target in &mut self.mounts {
            by_node.entry(&target.node.id).or_default().extend(&mut target.link);
        }
        by_node
    }

    /// Returns a step of its mounts, if it has any.
    fn of_mounts(&self, step: MountChange) -> Vec<Change> {
        if self.mounts.is_empty() { Vec::new() } else { vec![Change::Backup(BackupChange::Mounts(step))] }
    }

    /// Has the nodes reserve the volumes, and records the start.
    async fn prepare(&mut self) -> Result<(), Status> {
        let backups = &self.operation.backups;
        let repository = backups.keys(&backups.context.store.view())?.for_nodes(&backups.context.vault);
        for target in &mut self.targets {
            target.reserve(backups, &repository, self.force).await?;
        }
        // A host path comes before those within it, which it brings along.
        self.mounts.sort_by(|one, other| one.record.mount.source.cmp(&other.record.mount.source));
        let mut fetched = Vec::<v1::BackupMount>::new();
        for target in &mut self.mounts {
            if !fetched.iter().any(|outer| outer.contains(&target.record.mount)) {
                target.reserve(backups, &repository, self.force).await?;
                fetched.push(target.record.mount.clone());
            }
        }
        let mut changes = std::mem::take(&mut self.creations);
        changes.push(Change::Backup(BackupChange::RecordRestore(Box::new(self.record.clone()))));
        self.operation.commit(changes).await?;

        // A service that is deployed meanwhile must not start without the data.
        let state = backups.context.store.view();
        for target in self.targets.iter_mut().filter(|target| !state.is_held(&target.volume)) {
            target.hold(backups).await?;
        }
        Ok(())
    }

    async fn complete(mut self, turn: Turn) -> Result<(), Status> {
        let backups = self.operation.backups.clone();
        let cancelled = self.operation.cancelled.clone();
        let readying = async {
            self.download().await?;
            self.stop_services().await?;
            self.confirm().await
        };
        let outcome = match backups.unless_cancelled(cancelled, readying).await.flatten() {
            Ok(()) => self.finish().await,
            Err(failure) => Err(Status::new(failure.code(), format!("{}; no volume was changed", failure.message()))),
        };

        // These release the nodes' reservations, and abandon the remaining locks.
        self.targets.clear();
        self.record.mounts = self.mounts.drain(..).map(|target| target.shown()).collect();
        // Before the end is recorded, so that a client which has seen it can start the next one.
        drop(turn);
        self.record.ended_at = Some(backups.context.store.now().to_proto());
        self.record.set_state(if outcome.is_ok() { BackupState::Succeeded } else { BackupState::Failed });
        self.record.error = outcome.as_ref().err().map(|failure| failure.message().to_owned()).unwrap_or_default();
        // Otherwise the next leader records its end.
        let _ = self.operation.commit(vec![Change::Backup(BackupChange::RecordRestore(Box::new(self.record)))]).await;
        outcome
    }

    /// Lets each node download its volumes, one after another.
    async fn download(&mut self) -> Result<(), Status> {
        async fn in_turn(links: Vec<&mut AgentLink>) -> Result<(), Status> {
            for link in links {
                link.proceed().await;
                link.ready().await?;
            }
            Ok(())
        }
        try_join_all(Vec::from_iter(self.links().into_values().map(in_turn))).await.map(drop)
    }

    /// Ends the containers. Their successors wait for the volumes, and then for one another.
    async fn stop_services(&mut self) -> Result<(), Status> {
        let backups = &self.operation.backups;
        for target in self.targets.iter_mut().filter(|target| target.lock.is_none()) {
            target.hold(backups).await?;
        }
        // With the time of its turn, which orders it among the backups.
        let at = backups.context.store.now();
        let held = self.mounts.iter().map(|target| MountRestore { at, ..target.record.clone() }).collect();
        let hold = self.of_mounts(MountChange::Hold(held));
        backups.transfers.advance_all(Vec::new(), hold).await?;

        let state = backups.context.store.view();
        let mut containers = BTreeSet::new();
        for holder in self.holders(&state) {
            let is_up = holder.node.iter().all(|node| backups.context.liveness.health(node) != Health::Down);
            match state.service(&holder.service).filter(|service| service.spec.runs_once() && holder.is_live()) {
                Some(job) if is_up => {
                    return Err(Status::failed_precondition(format!(
                        "{} is using the data: wait for its end, or stop it",
                        job.label()
                    )));
                }
                Some(_) => {}
                None => drop(containers.insert(holder.id.clone())),
            }
        }

        let services = self.restarted(&state);
        for service in &services {
            // One that has failed for lack of its data gets another start, whatever its restart policy.
            let failed = convert::newest(service, &state)
                .into_values()
                .filter(|newest| newest.status.state == ContainerState::Failed);
            let live = state.containers_of(&service.id).filter(|container| container.is_live());
            containers.extend(live.chain(failed).map(|container| container.id.clone()));
        }
        let mut changes: Vec<_> = containers.iter().map(|id| Change::Remove { id: id.clone() }).collect();
        for service in
            services.iter().filter(|service| state.containers_of(&service.id).any(|own| containers.contains(&own.id)))
        {
            let awaited = placement::awaited(&state, service, &services);
            changes.push(Change::Backup(BackupChange::StartAfter(service.id.clone(), awaited)));
        }
        self.operation.commit(changes).await?;
        await_end(backups, &containers).await;
        Ok(())
    }

    /// Makes sure that each node can exchange its directories, before any does.
    async fn confirm(&mut self) -> Result<(), Status> {
        // Its node has counted as down for a moment. Agents look for the users of volumes, but not of host paths.
        let state = self.operation.backups.context.store.view();
        for target in &self.mounts {
            if target.holders(&state).any(|holder| holder.node.as_ref() == Some(&target.node.id)) {
                return Err(Status::aborted(format!("a container still has mount {}", target.record.name())));
            }
        }

        let volumes = self.targets.iter_mut().filter_map(|target| target.link.as_mut());
        let mounts = self.mounts.iter_mut().filter_map(|target| target.link.as_mut());
        for link in Vec::from_iter(volumes.chain(mounts)) {
            link.proceed().await;
            link.ready().await?;
        }
        Ok(())
    }

    /// Also does what a later attempt would not know of.
    async fn decide(&mut self) -> Result<(), Status> {
        // They are on lost nodes, and have the old directory at most, so nothing need wait for their end.
        let state = self.operation.backups.context.store.view();
        let lost: BTreeSet<_> = self.holders(&state).iter().map(|holder| holder.id.clone()).collect();
        let mut changes: Vec<_> = lost.into_iter().map(|id| Change::DeleteContainer { id }).collect();
        let gone = self.gone.iter().filter(|id| state.is_unreported(id));
        changes.extend(gone.map(|id| Change::DeleteNode { id: id.clone() }));
        if !changes.is_empty() {
            self.operation.commit(changes).await?;
        }

        let of_mounts = self.of_mounts(MountChange::Decide(self.record.id.clone()));
        let decisions = self.targets.iter_mut().filter_map(|target| target.decision(&self.record.id)).collect();
        self.operation.backups.transfers.advance_all(decisions, of_mounts).await?;
        self.targets.retain(|target| target.source.is_some());
        Ok(())
    }

    async fn exchange(&mut self) -> Result<(), Status> {
        let volumes: Vec<_> = self.targets.iter_mut().map(RestoreTarget::exchange).collect();
        let mounts: Vec<_> = self.mounts.iter_mut().map(MountTarget::exchange).collect();
        let (volumes, mounts) = tokio::join!(join_all(volumes), join_all(mounts));
        volumes.into_iter().chain(mounts).collect::<Result<(), _>>()?;

        let of_mounts = self.of_mounts(MountChange::Complete(self.record.id.clone()));
        let completions = self.targets.iter_mut().filter_map(RestoreTarget::completion).collect();
        self.operation.backups.transfers.advance_all(completions, of_mounts).await
    }

    async fn finish(&mut self) -> Result<(), Status> {
        self.decide().await?;
        if let Err(failure) = self.exchange().await {
            return Err(Status::new(failure.code(), format!("{}; {RESUMED}", failure.message())));
        }
        Ok(())
    }
}
