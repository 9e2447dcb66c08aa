//! One backup: the volumes on all nodes, then the state with the record of them, and then the cleanup.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, future::join_all, stream};
use tonic::Status;
use warren_proto::v1::{self, BackupState, backup_task::Work, serve_transfer_request::Message as Answer};
use warren_restic::{BackupOptions, Repository};
use warren_spec::Stack;

use super::{
    RunningOperation,
    groups::{self, VolumeGroup},
    mounts,
    outcome::{GroupOutcome, mark_predecessors},
    quiesce::{Quiescence, suspend_verdicts},
    retention, setup,
};
use crate::{
    data::{
        backup,
        repository::{BLOBS, CACHE, STATE, STATE_TAG, VOLUMES_TAG, tags},
    },
    error::{Error, status},
    ids::NodeId,
    state::{BackupChange, Change, MountRestore, Node, State, Volume},
    transfers::{
        link::AgentLink,
        rules,
        turns::{POLL, Turn, VolumeOperation},
    },
    trust::backup_keys::BackupKeys,
};

/// Nodes that back up at a time.
const AT_ONCE: usize = 16;
/// Most characters of a node's error that are stored.
const MAX_ERROR: usize = 600;

/// Which of the expired backups a new one leaves to a later one.
#[derive(Clone, Copy)]
pub(super) enum Spared {
    Nothing,
    /// People back up before they restore, and then want the backup before that one.
    Displaced,
    All,
}

struct BackupRun {
    operation: RunningOperation,
    keys: BackupKeys,
    repository: Repository,
    record: v1::Backup,
    spared: Spared,
    /// Its snapshots that are of no further use.
    drafts: Vec<String>,
}

/// The groups that a node has yet to back up. Those of a stack share a turn, so that no restore comes between them.
type GroupQueue = Vec<(VolumeGroup, Arc<Turn>)>;

/// Starts a backup of all stacks or of one, and returns its id.
pub(super) async fn start(operation: RunningOperation, stack: Option<Stack>, spared: Spared) -> Result<String, Status> {
    let backups = operation.backups.clone();
    let state = backups.context.store.read().await.map_err(status)?;
    let keys = backups.keys(&state)?;
    let stacks = included_stacks(&state, stack.as_ref())?;
    let is_busy = |_| Status::failed_precondition("another backup, or a check, is running: see `warren backup ls`");
    let writing = Arc::clone(&backups.writer).try_acquire_owned().map_err(is_busy)?;

    let id = operation.id.clone();
    let record = v1::Backup {
        id: id.clone(),
        cluster_id: state.lineage(),
        state: BackupState::Running.into(),
        started_at: Some(backups.context.store.now().to_proto()),
        only_stack: stack.map(|stack| stack.to_string()).unwrap_or_default(),
        ..Default::default()
    };
    let mut run =
        BackupRun { operation, repository: backups.open(&keys.repository)?, keys, record, spared, drafts: Vec::new() };
    run.commit().await?;

    tokio::spawn(async move {
        let cancelled = run.operation.cancelled.clone();
        if let Err(status) = backups.unless_cancelled(cancelled, run.perform(stacks)).await.flatten() {
            let record = &mut run.record;
            let error = if record.state_snapshot.is_empty() { &mut record.error } else { &mut record.cleanup_error };
            status.message().clone_into(error);
        }
        run.repository.settle().await;
        run.record = run.concluded();
        // Before the end is recorded, so that a client which has seen it can start the next one.
        drop(writing);
        // Otherwise the next leader records its end.
        if run.commit().await.is_ok() {
            backups.count(run.record.state());
        }
    });
    Ok(id)
}

/// Returns the volumes that backups include, with those that have no node yet.
fn included(state: &State) -> impl Iterator<Item = &Arc<Volume>> {
    state.volumes().filter(|volume| volume.is_directory() && setup(state).is_ok_and(|setup| !setup.excludes(volume)))
}

fn included_stacks(state: &State, only: Option<&Stack>) -> Result<BTreeSet<Stack>, Error> {
    let with_data = included(state).filter(|volume| volume.node.is_some() || volume.is_locked());
    let mut all: BTreeSet<_> = with_data.map(|volume| volume.stack.clone()).collect();
    all.extend(mounts::stacks(state).into_iter().filter(|stack| !mounts::included(state, stack).is_empty()));
    match only {
        None => Ok(all),
        Some(stack) if all.contains(stack) => Ok([stack.clone()].into()),
        Some(stack) => Err(Error::Precondition(format!("stack {stack} has no volume to back up"))),
    }
}

impl BackupRun {
    async fn perform(&mut self, mut stacks: BTreeSet<Stack>) -> Result<(), Status> {
        // A stack that is being restored must not delay the others.
        while !stacks.is_empty() {
            let turns = self.take_free(&stacks)?;
            stacks.retain(|stack| !turns.contains_key(stack));
            if turns.is_empty() {
                tokio::time::sleep(POLL).await;
            } else {
                self.save_stacks(turns).await;
                if self.record.failure().is_some() {
                    // It is a problem from now on, however long the rest takes to fail.
                    self.commit().await?;
                }
            }
        }

        match self.save_state().await {
            Ok(()) => self.verify().await,
            Err(error) => self.record.error = error.to_string(),
        }
        // Before anything is deleted in its favour.
        self.commit().await?;
        self.repository.settle().await;
        // Also after a failure: a shorter retention is the way out of a full repository.
        if let Err(status) = self.clean_up().await {
            self.record.cleanup_error = status.message().to_owned();
        }
        Ok(())
    }

    /// Returns turns for those stacks whose volumes no other operation has.
    fn take_free(&self, stacks: &BTreeSet<Stack>) -> Result<BTreeMap<Stack, Arc<Turn>>, Error> {
        let state = self.state();
        let mut turns = BTreeMap::new();
        for stack in stacks {
            let own = included(&state).filter(|volume| volume.stack == *stack);
            let mut names = mounts::turn_names(mounts::included(&state, stack).iter().map(|written| &written.mount));
            names.extend(own.map(|volume| volume.qualified_name()));
            let turn =
                self.operation.backups.transfers.turns.try_take(VolumeOperation::Backup, &names, Duration::ZERO)?;
            turns.extend(turn.map(|turn| (stack.clone(), Arc::new(turn))));
        }
        Ok(turns)
    }

    async fn save_stacks(&mut self, turns: BTreeMap<Stack, Arc<Turn>>) {
        let before = self.state();
        let read_at = self.operation.backups.context.store.now();
        let saving: Vec<_> = queues(&before, turns).map(|(node, queue)| self.save_node(node, queue)).collect();
        let saved: Vec<_> = stream::iter(saving).buffer_unordered(AT_ONCE).concat().await;
        let after = self.state();
        for (group, report) in saved {
            GroupOutcome { before: &before, after: &after, read_at, group: &group, report: &report }
                .add_to(&mut self.record);
            self.drafts.extend(report.drafts);
        }
        mark_predecessors(&mut self.record.mounts);
        for parts in [&mut self.record.volumes, &mut self.record.mounts] {
            parts.sort_by(|one, other| one.name.cmp(&other.name));
        }
    }

    async fn commit(&self) -> Result<(), Status> {
        self.operation.commit(vec![Change::Backup(BackupChange::Record(Box::new(self.record.clone())))]).await
    }

    fn state(&self) -> State {
        self.operation.backups.context.store.view()
    }

    /// Returns its record as it is if nothing more happens.
    fn concluded(&self) -> v1::Backup {
        let record = &self.record;
        let has_volumes = record.parts().any(|volume| !volume.snapshot.is_empty());
        let state = match record.failure() {
            None => BackupState::Succeeded,
            Some(_) if has_volumes || record.error.is_empty() => BackupState::Partial,
            Some(_) => BackupState::Failed,
        };
        let ended_at = Some(self.operation.backups.context.store.now().to_proto());
        v1::Backup { state: state.into(), ended_at, ..record.clone() }
    }

    /// Backs up one group after another, so that one service at most is paused for a node's disk and link.
    async fn save_node(&self, node: NodeId, queue: GroupQueue) -> Vec<(VolumeGroup, v1::SaveReport)> {
        let state = self.state();
        let mut lasting_failure = None;
        let mut saved = Vec::new();
        for (group, turn) in queue {
            let outcome = match (lasting_failure.clone(), state.node(&node)) {
                (Some(error), _) => Err(error),
                (None, None) => Err("its node was removed".to_owned()),
                (None, Some(node)) => match turn.unless_interrupted(self.save_group(node, &group)).await {
                    Some(outcome) => outcome.map_err(|status| status.message().to_owned()),
                    None => Err("a restore of its stack went first".to_owned()),
                },
            };
            let report = outcome.unwrap_or_else(|error| v1::SaveReport { error, ..Default::default() });
            if report.repository_failed {
                lasting_failure = Some(report.error.clone());
            }
            saved.push((group, report));
        }
        saved
    }

    async fn save_group(&self, node: &Node, group: &VolumeGroup) -> Result<v1::SaveReport, Status> {
        group.volumes.iter().try_for_each(|volume| rules::check_whole(&self.state(), volume))?;
        let is_own = |restore: &&MountRestore| group.mounts.iter().any(|own| own.mount.key() == restore.mount.key());
        if let Some(restore) = self.state().half_restored_mounts().find(is_own) {
            return Err(Status::failed_precondition(format!("the restore of {} has not finished", restore.name())));
        }
        let backups = &self.operation.backups;
        let dumping =
            group.with_command().map(|service| backups.context.scaling.wake(&service.id, "a backup runs its command"));
        let _awake = join_all(Vec::from_iter(dumping)).await;
        let hostname = &node.description.hostname;
        let task = v1::BackupTask {
            repository: Some(self.keys.for_nodes(&backups.context.vault)),
            work: Some(Work::Save(group.task(hostname, tags(VOLUMES_TAG, &self.record)))),
        };
        let mut link = AgentLink::assign(&backups.transfers, node, None, task).await?;
        let mut report = match next_report(&mut link).await? {
            Some(report) => report,
            None => tokio::select! {
                biased;
                never = suspend_verdicts(backups, &group.stack) => match never {},
                report = self.pause(&mut link, group, node) => report?,
            },
        };

        // These reach restic's command line and the state.
        let is_id = |id: &String| (8..=64).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !report.drafts.iter().all(is_id) || !(report.snapshot.is_empty() || is_id(&report.snapshot)) {
            return Err(link.unexpected());
        }
        for error in report.refused.values_mut().chain([&mut report.error]).filter(|error| !error.is_empty()) {
            *error = format!("node {hostname}: {error:.MAX_ERROR$}");
        }
        Ok(report)
    }

    async fn pause(&self, link: &mut AgentLink, group: &VolumeGroup, node: &Node) -> Result<v1::SaveReport, Status> {
        let mut outages = Vec::new();
        loop {
            let quiescence = Quiescence::begin(&self.operation, group, node).await?;
            link.proceed().await;
            let (report, outage) = quiescence.during(next_report(link)).await?;
            outages.extend(outage);
            if let Some(report) = report {
                let outage = outages.into_iter().reduce(Duration::saturating_add);
                return Ok(v1::SaveReport { pause: outage.map(Into::into).or(report.pause), ..report });
            }
        }
    }

    async fn save_state(&mut self) -> Result<(), Error> {
        let backups = &self.operation.backups;
        let context = &backups.context;
        let root = backups.data_dir()?;
        let mut state = context.store.read().await?;
        let missing = match &context.blobs {
            Some(blobs) => blobs.gather(&state.needed_blobs()).await?,
            None => Default::default(),
        };
        // Those of earlier revisions do not count: nobody may be able to push them again.
        let lacks_blobs = state
            .services()
            .flat_map(|service| state.blobs_of(&service.spec.container))
            .any(|(blob, _)| missing.contains(&blob));
        if lacks_blobs {
            "it lacks pushed images or files: see `warren cluster health`".clone_into(&mut self.record.error);
        }
        state.put_backup(&self.concluded());

        let (keys, vault, now, directory) =
            (self.keys.clone(), context.vault.clone(), context.store.now(), root.to_owned());
        let writing = tokio::task::spawn_blocking(move || {
            let encrypted = keys.encrypt_state(&backup::encode(&state, &vault, now)?).map_err(io::Error::other)?;
            [BLOBS, CACHE].iter().try_for_each(|path| fs::create_dir_all(directory.join(path)))?;
            fs::write(directory.join(STATE), encrypted)
        });
        let written = writing.await.map_err(io::Error::other).flatten();
        written
            .map_err(|error| Error::Precondition(format!("cannot write the state to {}: {error}", root.display())))?;

        let tags = tags(STATE_TAG, &self.record);
        let hostname = format!("manager-{}", context.store.raft().status().id);
        let options = BackupOptions { root, paths: vec![STATE, BLOBS], hostname: &hostname, tags: &tags, setup: None };
        let summary = self.repository.prepare_backup(&options).await?.run().await?;
        self.record.state_snapshot = summary.snapshot_id;
        self.record.bytes = self.record.bytes.saturating_add(summary.total_bytes_processed);
        self.record.added_bytes = self.record.added_bytes.saturating_add(summary.data_added);

        // An unused blob may be deleted at any time.
        match summary.unread.iter().find(|path| root.join(path).exists()) {
            Some(path) => Err(Error::Precondition(format!("cannot read {}", path.display()))),
            None => Ok(()),
        }
    }

    /// restic does not store again what its index lists, even if the storage has lost that.
    async fn verify(&mut self) {
        // This stays if it is cancelled meanwhile.
        let before = std::mem::replace(&mut self.record.error, "it was not verified".to_owned());
        let own = self.record.parts().map(|part| &part.snapshot).chain([&self.record.state_snapshot]);
        let own = Vec::from_iter(own.map(String::as_str).filter(|id| !id.is_empty()));
        self.record.error = match self.repository.check_snapshots(&own).await {
            Ok(()) => before,
            Err(error) => format!(
                "the repository may be damaged, and this backup with it: {error}; \
                 if `restic rebuild-index` and two more backups do not help, enable a new repository"
            ),
        };
    }

    fn expired(&self, state: &State) -> Result<BTreeSet<String>, Error> {
        let settings = &setup(state)?.settings;
        let expired = retention::expired(state, settings);
        Ok(match self.spared {
            Spared::Nothing => expired,
            Spared::Displaced => &expired - &retention::displaced(state, settings, &self.record),
            Spared::All => BTreeSet::new(),
        })
    }

    /// Removes its drafts, and the expired backups. It never removes what the catalogue does not know.
    async fn clean_up(&self) -> Result<(), Status> {
        let mut state = self.state();
        state.put_backup(&self.concluded());
        let mut expired = self.expired(&state)?;
        // While a restore reads, the next backup will do it.
        let alone = self.operation.backups.readers.try_write().ok().filter(|_| !expired.is_empty());
        expired.retain(|_| alone.is_some());
        let mut unwanted = Vec::from_iter(self.drafts.iter().map(String::as_str));
        if expired.is_empty() {
            return Ok(self.repository.forget(&unwanted).await.map_err(Error::from)?);
        }

        let snapshots = match self.repository.snapshots().await {
            Ok(snapshots) => snapshots,
            Err(error) => {
                // Otherwise the records of failures would grow for as long as the repository is away.
                expired.retain(|id| state.own_backups().any(|known| known.id == *id && known.bytes == 0));
                self.operation.commit(vec![Change::Backup(BackupChange::Forget(expired))]).await?;
                return Err(Error::from(error).into());
            }
        };
        if !self.record.error.is_empty() {
            // Sound backups must not make way for damaged ones.
            self.repository.check_structure().await.map_err(Error::from)?;
        }
        let of_expired = snapshots.iter().filter(|snapshot| expired.contains(snapshot.tag("backup")));
        unwanted.extend(of_expired.map(|snapshot| snapshot.id.as_str()));
        self.repository.forget(&unwanted).await.map_err(Error::from)?;
        self.operation.commit(vec![Change::Backup(BackupChange::Forget(expired))]).await?;
        Ok(self.repository.prune().await.map_err(Error::from)?)
    }
}

/// Divides the volumes and mounts of some stacks among their nodes.
fn queues(state: &State, turns: BTreeMap<Stack, Arc<Turn>>) -> impl Iterator<Item = (NodeId, GroupQueue)> {
    let mut by_node = BTreeMap::<_, Vec<_>>::new();
    for volume in included(state).filter(|volume| turns.contains_key(&volume.stack)) {
        if let Some(node) = &volume.node {
            by_node.entry(node).or_default().push(volume);
        }
    }
    let mut by_node: BTreeMap<_, _> =
        by_node.into_iter().map(|(node, volumes)| (node.clone(), groups::of(state, volumes))).collect();
    for stack in turns.keys() {
        for mount in mounts::included(state, stack) {
            groups::add_mount(by_node.entry(mount.node()).or_default(), stack, mount);
        }
    }

    by_node.into_iter().map(move |(node, groups)| {
        let mut queue = GroupQueue::new();
        for group in groups {
            let turn = Arc::clone(&turns[&group.stack]);
            queue.push((group, turn));
        }
        // A command that hangs must not delay the others.
        queue.sort_by_key(|(group, _)| group.with_command().next().is_some());
        (node, queue)
    })
}

/// Returns a node's report, or `None` if it asks for a pause.
async fn next_report(link: &mut AgentLink) -> Result<Option<v1::SaveReport>, Status> {
    match link.answer().await? {
        Answer::Saved(report) => Ok(Some(report)),
        Answer::Ready(_) => Ok(None),
        _ => Err(link.unexpected()),
    }
}
