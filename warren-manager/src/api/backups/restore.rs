//! Restores volumes. The nodes download all of them first, so a failure until then changes nothing, and the services are
//! stopped only for the exchange of directories.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::{join_all, try_join_all};
use tonic::Status;
use warren_proto::v1::{self, BackupState, backup_task::Work};
use warren_spec::{PROJECT_LABEL, Stack};

use super::{
    Backups, RunningOperation, as_manager,
    placement::{self, VolumePlacer},
    quiesce::await_end,
    selection::{self, VolumeSource},
};
use crate::{
    api::{
        Error, lookup,
        volumes::{
            new_volume,
            transfers::{VolumeLock, link::AgentLink, rules::holders},
            turns::{Turn, VolumeOperation},
        },
    },
    confinement,
    control::liveness::Health,
    data::repository::volume_path,
    ids::NodeId,
    messages::convert,
    state::{BackupChange, Change, ContainerState, Node, Record as _, State, TransferStep, Volume},
};

const POLL: Duration = Duration::from_millis(100);

struct RestoreRun {
    operation: RunningOperation,
    record: v1::BackupRestore,
    force: bool,
    targets: Vec<RestoreTarget>,
    /// Of the volumes that do not exist.
    creations: Vec<Change>,
    /// Nodes of a lost cluster, which are removed at the end.
    gone: Vec<NodeId>,
}

struct RestoreTarget {
    volume: Volume,
    node: Arc<Node>,
    source: Option<VolumeSource>,
    /// Whether its data is on another node that is up.
    leaves_data: bool,
    link: Option<AgentLink>,
    lock: Option<VolumeLock>,
}

/// Returns once the nodes have accepted the restore.
pub(super) async fn start(
    backups: &Backups,
    request: &v1::RestoreBackupRequest,
) -> Result<v1::RestoreBackupResponse, Status> {
    let reading = Arc::clone(&backups.readers).read_owned().await;
    let state = settled_state(backups).await?;
    let (mut run, warnings) = RestoreRun::plan(backups.begin(), state, request)?;
    let response = v1::RestoreBackupResponse { restore: Some(run.record.clone()), warnings };
    if request.dry_run {
        return Ok(response);
    }
    let turn = run.take_turn().await?;
    as_manager(async move {
        run.prepare().await?;
        tokio::spawn(async move {
            run.complete(turn).await;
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

// === impl RestoreRun ===

impl RestoreRun {
    /// Returns it with warnings, on behalf of the caller.
    fn plan(
        operation: RunningOperation,
        mut state: State,
        request: &v1::RestoreBackupRequest,
    ) -> Result<(Self, Vec<String>), Error> {
        let context = &operation.backups.context;
        let up: BTreeSet<_> =
            state.nodes().map(|node| node.id.clone()).filter(|id| context.liveness.health(id).is_reachable()).collect();
        let choice =
            selection::choose(&state, request, |volume| volume.node.as_ref().is_some_and(|node| !up.contains(node)))?;
        let mut warnings = choice.warnings;

        let mut creations = Vec::new();
        let mut chosen = Vec::new();
        for selection::ChosenVolume { stack, name, source } in choice.volumes {
            let volume = match state.volume_named(&stack, &name) {
                Some(known) => Volume::clone(known),
                None => {
                    let copy = source.as_ref().map(|source| source.copy.clone()).unwrap_or_default();
                    let mut labels = copy.labels;
                    // Another stack belongs to another project.
                    labels.retain(|label, _| label != PROJECT_LABEL || Stack::split(&copy.name).0 == stack);
                    let request = v1::CreateVolumeRequest {
                        name,
                        labels,
                        exclusive: copy.exclusive,
                        stack: stack.to_proto(),
                        ..Default::default()
                    };
                    let volume = new_volume(context, &state, request)?;
                    creations.push(Change::CreateVolume(Box::new(volume.clone())));
                    volume
                }
            };
            chosen.push((volume, source));
        }
        confinement::check(&state, &creations)?;
        creations.iter().try_for_each(|creation| state.preview(creation))?;

        let wanted = Some(&request.node)
            .filter(|name| !name.is_empty())
            .map(|name| lookup::current_node(&state, name))
            .transpose()?;
        let former =
            |source: &Option<VolumeSource>| source.iter().map(|source| source.copy.hostname.as_str()).collect();
        let placer = VolumePlacer {
            state: &state,
            restored: chosen.iter().map(|(volume, source)| (volume.id.clone(), former(source))).collect(),
            nodes: state.nodes().filter(|node| up.contains(&node.id)).collect(),
            wanted: wanted.as_ref(),
        };
        let mut nodes = placer.place()?;
        let target = |(volume, source): (Volume, _)| {
            let node = nodes.remove(&volume.id)?;
            let leaves_data = volume.node.as_ref().is_some_and(|own| *own != node.id && up.contains(own));
            Some(RestoreTarget { volume, node, source, leaves_data, link: None, lock: None })
        };
        let targets: Vec<_> = chosen.into_iter().filter_map(target).collect();

        // They keep containers from all new volumes, because they might have their data.
        let may_remove = choice.is_recovery && confinement::current().is_none();
        let gone: Vec<_> = state
            .nodes()
            .filter(|node| may_remove && state.is_unreported(&node.id) && !up.contains(&node.id))
            .collect();
        if !gone.is_empty() {
            let names = Vec::from_iter(gone.iter().map(|node| node.description.hostname.as_str())).join(", ");
            warnings
                .push(format!("the nodes that have not connected since the cluster was restored are removed: {names}"));
        } else if targets.is_empty() {
            return Err(Error::Precondition(warnings.pop().unwrap_or_else(|| "no volume is lost".to_owned())));
        }

        let restarted = placement::restarted(&state, &Vec::from_iter(targets.iter().map(|target| &target.volume)));
        let mut services: Vec<_> = restarted.iter().map(|service| service.qualified_name()).collect();
        services.sort();
        let record = v1::BackupRestore {
            id: operation.id.clone(),
            state: BackupState::Running.into(),
            started_at: Some(context.store.now().to_proto()),
            volumes: targets.iter().map(RestoreTarget::shown).collect(),
            services,
            ..Default::default()
        };
        let gone = gone.into_iter().map(|node| node.id.clone()).collect();
        Ok((Self { operation, record, force: request.force, targets, creations, gone }, warnings))
    }

    async fn take_turn(&mut self) -> Result<Turn, Error> {
        // A restore that the nodes are likely to refuse must not cost a backup.
        let needs_force = self.targets.iter().any(|target| target.leaves_data || target.stays());
        let operation = if needs_force && !self.force { VolumeOperation::Change } else { VolumeOperation::Restore };
        let volumes = self.targets.iter().map(|target| target.volume.qualified_name()).collect();
        self.operation.backups.transfers.turns.take(operation, volumes).await
    }

    /// Has the nodes reserve the volumes, and records the start.
    async fn prepare(&mut self) -> Result<(), Status> {
        let backups = &self.operation.backups;
        let repository = backups.keys(&backups.context.store.view())?.for_nodes(&backups.context.vault);
        for target in &mut self.targets {
            target.reserve(backups, &repository, self.force).await?;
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

    async fn complete(mut self, turn: Turn) {
        let backups = self.operation.backups.clone();
        let readying = async {
            self.download().await?;
            self.stop_services().await
        };
        let outcome = match backups.unless_cancelled(readying).await.flatten() {
            Ok(()) => self.exchange().await,
            Err(failure) => Err(Status::new(failure.code(), format!("{}; no volume was changed", failure.message()))),
        };

        // These release the nodes' reservations, and abandon the remaining locks.
        self.targets.clear();
        // Before the end is recorded, so that a client which has seen it can start the next one.
        drop(turn);
        self.record.ended_at = Some(backups.context.store.now().to_proto());
        self.record.set_state(if outcome.is_ok() { BackupState::Succeeded } else { BackupState::Failed });
        self.record.error = outcome.err().map(|failure| failure.message().to_owned()).unwrap_or_default();
        // Otherwise the next leader records its end.
        let _ = self.operation.commit(vec![Change::Backup(BackupChange::RecordRestore(Box::new(self.record)))]).await;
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
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        for target in &mut self.targets {
            by_node.entry(&target.node.id).or_default().extend(&mut target.link);
        }
        try_join_all(Vec::from_iter(by_node.into_values().map(in_turn))).await.map(drop)
    }

    /// Ends the containers. Their successors wait for the volumes, and then for one another.
    async fn stop_services(&mut self) -> Result<(), Status> {
        let backups = &self.operation.backups;
        for target in self.targets.iter_mut().filter(|target| target.lock.is_none()) {
            target.hold(backups).await?;
        }
        let state = backups.context.store.view();
        let volumes = Vec::from_iter(self.targets.iter().map(|target| &target.volume));
        let mut containers = BTreeSet::new();
        for holder in volumes.iter().flat_map(|volume| holders(&state, volume)) {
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

        let services = placement::restarted(&state, &volumes);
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

        // A node that has lost its download meanwhile must be noticed before another one exchanges anything.
        for link in self.targets.iter_mut().filter_map(|target| target.link.as_mut()) {
            link.unless_failed(async {}).await?;
        }
        Ok(())
    }

    async fn exchange(&mut self) -> Result<(), Status> {
        let exchanges: Vec<_> = self.targets.iter_mut().map(|target| target.exchange(&self.operation)).collect();
        let outcomes = join_all(exchanges).await;
        let done = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
        if let Some(Err(failure)) = outcomes.iter().find(|outcome| outcome.is_err()) {
            let why = format!("{}; {done} of {} volumes were restored: repeat it", failure.message(), outcomes.len());
            return Err(Status::new(failure.code(), why));
        }
        if self.gone.is_empty() {
            return Ok(());
        }
        let state = self.operation.backups.context.store.view();
        let removals =
            self.gone.iter().filter(|id| state.is_unreported(id)).map(|id| Change::DeleteNode { id: id.clone() });
        self.operation.commit(removals.collect()).await
    }
}

// === impl RestoreTarget ===

impl RestoreTarget {
    /// Whether it is restored on the node that it is on.
    fn stays(&self) -> bool {
        self.volume.node.as_ref() == Some(&self.node.id)
    }

    fn shown(&self) -> v1::VolumeRestore {
        let backup = self.source.as_ref().map(|source| &source.backup);
        v1::VolumeRestore {
            name: self.volume.qualified_name(),
            hostname: self.node.description.hostname.clone(),
            backup_id: backup.map(|backup| backup.id.clone()).unwrap_or_default(),
            taken_at: backup.and_then(|backup| backup.ended_at),
        }
    }

    async fn reserve(
        &mut self,
        backups: &Backups,
        repository: &v1::BackupRepository,
        force: bool,
    ) -> Result<(), Status> {
        let Some(VolumeSource { copy, .. }) = &self.source else { return Ok(()) };
        let fetch = v1::FetchTask { snapshot: copy.snapshot.clone(), path: volume_path(&copy.name), force };
        let task = v1::BackupTask { repository: Some(repository.clone()), work: Some(Work::Fetch(fetch)) };
        let link = self.link.insert(AgentLink::assign(&backups.transfers, &self.node, Some(&self.volume), task).await?);
        if (link.ready().await?.has_files || self.leaves_data) && !force {
            let why = format!("{} is not empty: use --force to replace its content", self.volume.label());
            return Err(Status::failed_precondition(why));
        }
        Ok(())
    }

    /// Keeps new containers from the volume, if it is still where it was.
    async fn hold(&mut self, backups: &Backups) -> Result<(), Status> {
        let state = backups.context.store.view();
        let current = Volume::table(&state).get(&self.volume.id).filter(|current| current.node == self.volume.node);
        let current = current
            .ok_or_else(|| Status::aborted(format!("{} was moved or deleted meanwhile", self.volume.label())))?;
        if !self.leaves_data
            && let Some(former) = current.node.as_ref().filter(|former| **former != self.node.id)
            && backups.context.liveness.health(former).is_reachable()
            && state.is_placed(current)
        {
            return Err(Status::aborted(format!("the node of {} is back", self.volume.label())));
        }
        self.lock = Some(backups.transfers.hold(current).await?);
        Ok(())
    }

    async fn exchange(&mut self, operation: &RunningOperation) -> Result<(), Status> {
        if let Some(mut link) = self.link.take() {
            link.proceed().await;
            link.done().await?;
        }
        // Those on a lost node have the old directory at most, so nothing need wait for their end.
        let state = operation.backups.context.store.view();
        let lost: Vec<_> =
            holders(&state, &self.volume).map(|holder| Change::DeleteContainer { id: holder.id.clone() }).collect();
        if !lost.is_empty() {
            operation.commit(lost).await?;
        }
        // Only a move has the former directory deleted. That of a lost node may be newer, and can be adopted.
        let step = if self.leaves_data { TransferStep::Moved } else { TransferStep::Restored };
        match self.lock.take() {
            Some(lock) => lock.release(Ok(()), step(self.node.id.clone())).await,
            None => Ok(()),
        }
    }
}
