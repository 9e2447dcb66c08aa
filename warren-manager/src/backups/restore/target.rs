//! One volume's part in a restore.

use std::sync::Arc;

use tonic::Status;
use warren_proto::v1::{self, backup_task::Work};

use crate::{
    backups::Backups,
    data::repository::volume_path,
    state::{Node, Record as _, TransferStep, UnfinishedRestore, Volume, VolumeSource},
    transfers::{VolumeLock, link::AgentLink, rules::refuse_occupied},
};

pub(super) struct RestoreTarget {
    pub(super) volume: Volume,
    pub(super) node: Arc<Node>,
    pub(super) source: Option<VolumeSource>,
    /// Whether its data is on another node that is up.
    pub(super) leaves_data: bool,
    /// An earlier restore that this one was planned to finish or replace.
    pub(super) unfinished: Option<UnfinishedRestore>,
    pub(super) link: Option<AgentLink>,
    pub(super) lock: Option<VolumeLock>,
}

impl RestoreTarget {
    /// Whether it is restored on the node that it is on.
    pub(super) fn stays(&self) -> bool {
        self.volume.node.as_ref() == Some(&self.node.id)
    }

    pub(super) fn shown(&self) -> v1::VolumeRestore {
        let backup = self.source.as_ref().map(|source| &source.backup);
        v1::VolumeRestore {
            name: self.volume.qualified_name(),
            hostname: self.node.description.hostname.clone(),
            backup_id: backup.map(|backup| backup.id.clone()).unwrap_or_default(),
            taken_at: backup.and_then(|backup| backup.ended_at),
            ..Default::default()
        }
    }

    pub(super) async fn reserve(
        &mut self,
        backups: &Backups,
        repository: &v1::BackupRepository,
        force: bool,
    ) -> Result<(), Status> {
        // The node may have had the volume before it was lost, and so writes that no backup has.
        backups.transfers.detach_copy(&self.volume.id, &self.node.id).await?;
        let Some(VolumeSource { copy, .. }) = &self.source else { return Ok(()) };
        let fetch = v1::FetchTask {
            snapshot: copy.snapshot.clone(),
            path: volume_path(&copy.name),
            force,
            confirms: true,
            ..Default::default()
        };
        let task = v1::BackupTask { repository: Some(repository.clone()), work: Some(Work::Fetch(fetch)) };
        let link = self.link.insert(AgentLink::assign(&backups.transfers, &self.node, Some(&self.volume), task).await?);
        if (link.ready().await?.has_files || self.leaves_data) && !force {
            let why = format!("{} is not empty: use --force to replace its content", self.volume.label());
            return Err(refuse_occupied(&why));
        }
        Ok(())
    }

    /// Keeps new containers from the volume, if it is still where it was.
    pub(super) async fn hold(&mut self, backups: &Backups) -> Result<(), Status> {
        let state = backups.context.store.view();
        let current = Volume::table(&state).get(&self.volume.id).filter(|current| current.node == self.volume.node);
        let current = current
            .ok_or_else(|| Status::aborted(format!("{} was moved or deleted meanwhile", self.volume.label())))?;
        if self.unfinished.as_ref() != state.unfinished_restore(current) {
            return Err(Status::aborted(format!("{} was restored meanwhile", self.volume.label())));
        }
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

    /// Returns the step after which it gets its new content, whatever fails. Without content, that is its last.
    pub(super) fn decision(&mut self, restore_id: &str) -> Option<(&mut VolumeLock, TransferStep)> {
        let Some(VolumeSource { backup, copy }) = &self.source else { return self.completion() };
        let restore = UnfinishedRestore {
            restore_id: self.unfinished.as_ref().map_or(restore_id, |first| &first.restore_id).to_owned(),
            backup_id: backup.id.clone(),
            source: copy.name.clone(),
        };
        // Data that can be reached stays the volume's until the other node has the new one.
        let node = self.volume.node.as_ref().filter(|_| self.leaves_data).unwrap_or(&self.node.id);
        Some((self.lock.as_mut()?, TransferStep::Decide(node.clone(), restore)))
    }

    pub(super) async fn exchange(&mut self) -> Result<(), Status> {
        let Some(mut link) = self.link.take() else { return Ok(()) };
        link.proceed().await;
        link.done().await.map(drop)
    }

    /// Returns the step that gives it back to its containers.
    pub(super) fn completion(&mut self) -> Option<(&mut VolumeLock, TransferStep)> {
        // Only a move has the former directory deleted. That of a lost node may be newer, and can be adopted.
        let step = if self.leaves_data { TransferStep::Moved } else { TransferStep::Restored };
        Some((self.lock.as_mut()?, step(self.node.id.clone())))
    }
}
