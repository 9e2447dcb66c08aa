//! Restores volumes. The nodes download all of them first, so a failure until then changes nothing, and the services are
//! stopped only for the exchange of directories. That is decided in one transaction, and repeated until it is done (ADR 62).

mod caveats;
mod target;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::{join_all, try_join_all};
use tonic::Status;
use warren_backoff::Backoff;
use warren_proto::v1::{self, BackupState};
use warren_spec::{PROJECT_LABEL, Stack};

use self::target::RestoreTarget;
use super::{
    Backups, INTERVAL, RunningOperation, as_manager,
    placement::{self, VolumePlacer},
    quiesce::await_end,
    selection::{self, VolumeSource},
};
use crate::{
    api::{
        Error, lookup,
        volumes::{
            new_volume,
            transfers::{
                link::AgentLink,
                rules::{has_schema_19, holders},
            },
            turns::{Turn, VolumeOperation},
        },
    },
    confinement,
    control::liveness::Health,
    ids::NodeId,
    messages::convert,
    state::{BackupChange, Change, ContainerState, Node, Record as _, State, Volume},
};

const POLL: Duration = Duration::from_millis(100);
/// Between the attempts to finish an interrupted restore, each of which downloads its volumes.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));
pub(super) const RESUMED: &str = "it is retried, and its services wait until all volumes are restored";

struct RestoreRun {
    operation: RunningOperation,
    record: v1::BackupRestore,
    force: bool,
    /// Whether the managers and its nodes are new enough to finish it after an interruption.
    is_resumable: bool,
    targets: Vec<RestoreTarget>,
    /// Of the volumes that do not exist.
    creations: Vec<Change>,
    /// Nodes of a lost cluster, which are removed once the data is downloaded.
    gone: Vec<NodeId>,
}

/// Returns once the nodes have accepted the restore.
pub(super) async fn start(
    backups: &Backups,
    request: &v1::RestoreBackupRequest,
) -> Result<v1::RestoreBackupResponse, Status> {
    let reading = Arc::clone(&backups.readers).read_owned().await;
    let state = settled_state(backups).await?;
    let (mut run, mut response) = RestoreRun::plan(backups.begin(), state, request)?;
    if request.dry_run {
        return Ok(response);
    }
    let turn = run.take_turn().await?;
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

/// Finishes interrupted restores whenever this manager leads. Never returns.
pub(super) async fn keep_resuming(backups: &Backups) {
    let mut backoff = BACKOFF;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let state = backups.context.store.view();
        if !*backups.leads.borrow() || state.catalogue().unfinished.is_empty() {
            backoff = BACKOFF;
            continue;
        }
        let stacks: BTreeSet<_> = state.half_restored().map(|volume| volume.stack.clone()).collect();
        let mut has_failed = false;
        for stack in stacks {
            if let Err(status) = resume(backups, &stack).await {
                tracing::warn!(%stack, why = status.message(), "cannot finish an interrupted restore; retrying");
                has_failed = true;
            }
        }
        if has_failed {
            let mut states = backups.context.store.watch();
            let has_news = |now: &State| now.catalogue().unfinished != state.catalogue().unfinished;
            let _ = tokio::time::timeout(backoff.next_delay(), states.wait_for(has_news)).await;
        }
    }
}

async fn resume(backups: &Backups, stack: &Stack) -> Result<(), Status> {
    let _reading = backups.readers.read().await;
    let state = settled_state(backups).await?;
    let volumes: Vec<_> = state.half_restored().filter(|volume| volume.stack == *stack).collect();
    // Only a user gives up a node.
    if volumes.is_empty() || volumes.iter().any(|volume| volume.is_locked() || !is_reachable(backups, &state, volume)) {
        return Ok(());
    }
    let volumes = volumes.iter().map(|volume| volume.name.clone()).collect();
    let request = v1::RestoreBackupRequest { stack: stack.to_string(), volumes, force: true, ..Default::default() };
    let (mut run, _) = RestoreRun::plan(backups.begin(), state, &request)?;
    let turn = run.take_turn().await?;
    run.prepare().await?;
    run.complete(turn).await
}

fn is_reachable(backups: &Backups, state: &State, volume: &Volume) -> bool {
    state.is_placed(volume) && volume.node.iter().all(|node| backups.context.liveness.health(node).is_reachable())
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
    /// Returns it with its response, on behalf of the caller.
    fn plan(
        operation: RunningOperation,
        mut state: State,
        request: &v1::RestoreBackupRequest,
    ) -> Result<(Self, v1::RestoreBackupResponse), Error> {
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
            let unfinished = state.unfinished_restore(&volume).cloned();
            Some(RestoreTarget { volume, node, source, leaves_data, unfinished, link: None, lock: None })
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
        let uncovered = caveats::uncovered(&state, &targets, choice.is_recovery);
        warnings.extend(uncovered.iter().map(|data| format!("the backup does not include {data}")));
        warnings.extend(caveats::undone_jobs(&state, &targets));
        let response = v1::RestoreBackupResponse { restore: Some(record.clone()), warnings, uncovered };

        let gone = gone.into_iter().map(|node| node.id.clone()).collect();
        let is_resumable = targets.iter().all(|target| has_schema_19(&state, &target.node));
        Ok((Self { operation, record, force: request.force, is_resumable, targets, creations, gone }, response))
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
            target.reserve(backups, &repository, self.force, self.is_resumable).await?;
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
        Ok(())
    }

    /// Makes sure that each node can exchange its directories, before any does.
    async fn confirm(&mut self) -> Result<(), Status> {
        for link in self.targets.iter_mut().filter_map(|target| target.link.as_mut()) {
            if self.is_resumable {
                link.proceed().await;
                link.ready().await?;
            } else {
                link.unless_failed(async {}).await?;
            }
        }
        Ok(())
    }

    /// Does what a later attempt would not know of.
    async fn leave_lost_nodes(&mut self) -> Result<(), Status> {
        // Their containers have the old directory at most, so nothing need wait for their end.
        let state = self.operation.backups.context.store.view();
        let lost = self.targets.iter().flat_map(|target| holders(&state, &target.volume));
        let lost: BTreeSet<_> = lost.map(|holder| holder.id.clone()).collect();
        let mut changes: Vec<_> = lost.into_iter().map(|id| Change::DeleteContainer { id }).collect();
        let gone = self.gone.iter().filter(|id| state.is_unreported(id));
        changes.extend(gone.map(|id| Change::DeleteNode { id: id.clone() }));
        if !changes.is_empty() {
            self.operation.commit(changes).await?;
        }

        let mut empty: Vec<_> = self.targets.extract_if(.., |target| target.source.is_none()).collect();
        let completions = empty.iter_mut().filter_map(RestoreTarget::completion).collect();
        self.operation.backups.transfers.advance_all(completions).await
    }

    async fn decide(&mut self) -> Result<(), Status> {
        if !self.is_resumable {
            return Ok(());
        }
        let decisions = self.targets.iter_mut().filter_map(|target| target.decision(&self.record.id)).collect();
        self.operation.backups.transfers.advance_all(decisions).await
    }

    async fn exchange(&mut self) -> Result<(), Status> {
        let exchanges: Vec<_> = self.targets.iter_mut().map(RestoreTarget::exchange).collect();
        join_all(exchanges).await.into_iter().collect::<Result<(), _>>()?;
        let completions = self.targets.iter_mut().filter_map(RestoreTarget::completion).collect();
        self.operation.backups.transfers.advance_all(completions).await
    }

    async fn finish(&mut self) -> Result<(), Status> {
        self.leave_lost_nodes().await?;
        self.decide().await?;
        if let Err(failure) = self.exchange().await {
            let next = if self.is_resumable { RESUMED } else { "some volumes may be restored: repeat it with --force" };
            return Err(Status::new(failure.code(), format!("{}; {next}", failure.message())));
        }
        Ok(())
    }
}
