//! One mount's part in a restore.

use std::sync::Arc;

use tonic::Status;
use warren_proto::v1::{self, backup_task::Work};
use warren_spec::files::COPY_ID_PREFIX;

use crate::{
    backups::{Backups, RunningOperation, selection::ChosenMount},
    data::repository::mount_path,
    state::{Container, MountRestore, MountStage, Node, State, VolumeSource},
    transfers::{link::AgentLink, rules::refuse_occupied},
};

pub(super) struct MountTarget {
    pub(super) record: MountRestore,
    pub(super) node: Arc<Node>,
    pub(super) source: VolumeSource,
    /// Whether the copy that was backed up is still there.
    pub(super) is_intact: bool,
    was_lost: bool,
    pub(super) link: Option<AgentLink>,
    displaced: String,
}

impl MountTarget {
    pub(super) fn new(operation: &RunningOperation, state: &State, chosen: ChosenMount, node: &Arc<Node>) -> Self {
        let context = &operation.backups.context;
        let ChosenMount { stack, former, source, keeps_newer } = chosen;
        let is_intact = former.source.is_some()
            && state.written_copies(&stack).any(|copy| {
                copy.node == node.id
                    && state.mount_of(&stack, copy).key() == former.mount.key()
                    && ["", copy.id.as_str()].contains(&former.mount.copy_id.as_str())
            });
        let was_lost = !context.liveness.health(&former.node()).is_reachable() || state.is_absent(&former.node());
        let copy_id =
            (!former.mount.host_path).then(|| format!("{COPY_ID_PREFIX}{:032x}", context.environment.random()));
        let record = MountRestore {
            hostname: node.description.hostname.clone(),
            replaces: former.mount.key(),
            restore_id: operation.id.clone(),
            backup_id: source.backup.id.clone(),
            source: source.copy.mount.iter().map(v1::BackupMount::key).collect(),
            // What another node has is not what the user has agreed to replace.
            keeps_newer: keeps_newer || former.node() != node.id,
            stage: MountStage::Held,
            at: context.store.now(),
            awaited: former.mount.replicas.clone(),
            mount: v1::BackupMount {
                node_id: node.id.to_string(),
                copy_id: copy_id.unwrap_or_default(),
                ..former.mount
            },
        };
        Self { record, node: Arc::clone(node), source, is_intact, was_lost, link: None, displaced: String::new() }
    }

    pub(super) fn shown(&self) -> v1::VolumeRestore {
        v1::VolumeRestore {
            name: self.record.name(),
            hostname: self.record.hostname.clone(),
            backup_id: self.source.backup.id.clone(),
            taken_at: self.source.backup.ended_at,
            displaced: self.displaced.clone(),
        }
    }

    pub(super) async fn reserve(
        &mut self,
        backups: &Backups,
        repository: &v1::BackupRepository,
        force: bool,
    ) -> Result<(), Status> {
        let copy = &self.source.copy;
        let fetch = v1::FetchTask {
            snapshot: copy.snapshot.clone(),
            path: mount_path(&copy.name),
            force,
            confirms: true,
            // The machine may just have joined again.
            may_be_intact: copy.hostname == self.record.hostname || !self.was_lost,
            mount: Some(self.record.mount.clone()),
            keeps_since: self.record.keeps_newer.then(|| copy.read_at.unwrap_or_default()),
        };
        let task = v1::BackupTask { repository: Some(repository.clone()), work: Some(Work::Fetch(fetch)) };
        let label = format!("mount {}", self.record.name());
        let link = self.link.insert(AgentLink::assign(&backups.transfers, &self.node, None, task).await?);
        link.subject.clone_from(&label);
        if (link.ready().await?.has_files || self.is_intact) && !force {
            let why = format!("{label} is not empty: copy what you need of it, and use --force to replace its content");
            return Err(refuse_occupied(&why));
        }
        Ok(())
    }

    /// Returns the containers of its replicas, wherever they are, and the others that have its files.
    pub(super) fn holders<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Container> {
        let mount = &self.record.mount;
        state.containers().map(Arc::as_ref).filter(move |container| {
            let is_near = mount.host_path && container.node.as_ref() == Some(&self.node.id);
            container.holds_resources()
                && state.could_use(container, mount)
                && (is_near || state.is_replica_of(container, mount))
        })
    }

    pub(super) async fn exchange(&mut self) -> Result<(), Status> {
        // A host path within another one has come with that.
        let Some(mut link) = self.link.take() else { return Ok(()) };
        link.proceed().await;
        // All managers store it.
        self.displaced = format!("{:.1000}", link.done().await?.warnings.concat());
        Ok(())
    }
}
