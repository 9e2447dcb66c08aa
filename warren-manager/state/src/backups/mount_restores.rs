//! Restores of mounts. Unlike a volume, a mount has no record to lock or to bind to a node, so its restore holds its
//! replicas back, and then leads them to its node (ADR 63).

use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_spec::Stack;

use crate::{Container, Rejection, State, clock::Timestamp, ids::NodeId};

/// One mount's part in a restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MountRestore {
    /// On the node that gets it.
    pub mount: v1::BackupMount,
    /// That of the node that gets it.
    pub hostname: String,
    /// The key of the mount whose place it takes.
    pub replaces: String,
    /// The restore that it is part of.
    pub restore_id: String,
    /// The backup that it comes from.
    pub backup_id: String,
    /// The key of the mount in that backup.
    pub source: String,
    /// Whether a copy keeps what was written since.
    pub keeps_newer: bool,
    /// How far it has come.
    pub stage: MountStage,
    /// When its mount was held.
    pub at: Timestamp,
    /// The replicas that have had no container since.
    pub awaited: Vec<v1::BackupReplica>,
}

/// How far the restore of a mount has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountStage {
    /// Containers wait while its restore runs.
    Held,
    /// They also wait after a failure, until it is repeated.
    Decided,
    /// Its files are in place.
    Done,
}

/// A step in a restore of mounts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MountChange {
    /// Keeps new containers from them.
    Hold(Vec<MountRestore>),
    /// Keeps containers from those of this restore until they have their content, whatever fails.
    Decide(String),
    /// Records that they have it.
    Complete(String),
    /// Gives up the interrupted restore of the one with this key.
    Abandon(String),
}

impl MountRestore {
    /// Returns its mount's name in the catalogue.
    pub fn name(&self) -> String {
        self.mount.name(&self.hostname)
    }

    /// Returns the stack that gets it.
    pub fn stack(&self) -> Stack {
        self.mount.stack.parse().unwrap_or_default()
    }

    /// Returns the node that gets it.
    pub fn node(&self) -> NodeId {
        self.mount.node_id.as_str().into()
    }
}

impl State {
    /// Returns the mounts whose restore has failed after its decision.
    pub fn half_restored_mounts(&self) -> impl Iterator<Item = &MountRestore> {
        let decided = self.catalogue.mount_restores.iter().filter(|restore| restore.stage == MountStage::Decided);
        decided.filter(|restore| !self.catalogue.is_restoring(&restore.restore_id))
    }

    /// Returns the restore that a new container must wait for, since it may get the node of that.
    pub fn restore_before(&self, container: &Container) -> Option<&MountRestore> {
        let mut under_way = self.catalogue.mount_restores.iter().filter(|restore| restore.stage != MountStage::Done);
        under_way.find(|restore| {
            container.pinned.iter().all(|node| *node == restore.node()) && self.could_use(container, &restore.mount)
        })
    }

    /// Returns the restore to whose node a container is the first of its replica to go.
    pub fn restore_for(&self, container: &Container) -> Option<&MountRestore> {
        self.catalogue.mount_restores.iter().rev().find(|restore| {
            restore.mount.stack == container.stack().as_str() && restore.awaited.contains(&self.replica_of(container))
        })
    }

    pub(crate) fn note_arrival(&mut self, container: &Container) {
        if self.restore_for(container).is_some() {
            let replica = self.replica_of(container);
            let of_stack =
                self.catalogue.mount_restores.iter_mut().filter(|restore| restore.stack() == *container.stack());
            of_stack.for_each(|restore| restore.awaited.retain(|awaited| *awaited != replica));
        }
    }

    pub(super) fn change_mounts(&mut self, change: &MountChange) -> Result<(), Rejection> {
        match change {
            MountChange::Hold(restores) => self.catalogue.mount_restores.extend(restores.iter().cloned()),
            MountChange::Decide(id) => {
                for restore in self.advance_mounts(id, MountStage::Decided)? {
                    self.supersede_restores(&restore);
                }
            }
            MountChange::Complete(id) => {
                for restore in
                    self.advance_mounts(id, MountStage::Done)?.iter().filter(|restore| !restore.mount.host_path)
                {
                    self.record_restored_copy(restore);
                }
            }
            MountChange::Abandon(key) => {
                let abandoned = self.half_restored_mounts().find(|restore| restore.mount.key() == *key).cloned();
                let abandoned = abandoned.ok_or_else(|| Rejection::Conflict("the restore".to_owned()))?;
                self.catalogue.mount_restores.retain(|restore| *restore != abandoned);
            }
        }
        Ok(())
    }

    fn advance_mounts(&mut self, id: &str, stage: MountStage) -> Result<Vec<MountRestore>, Rejection> {
        if !self.catalogue.is_restoring(id) {
            return Err(Rejection::Conflict("the restore".to_owned()));
        }
        let mut advanced = Vec::new();
        for restore in self.catalogue.mount_restores.iter_mut().filter(|restore| restore.restore_id == id) {
            self.nodes.find(&restore.node())?;
            restore.stage = stage;
            advanced.push(restore.clone());
        }
        Ok(advanced)
    }

    /// Ends the earlier restores of a mount. Those that have moved it stay, to show that its former node is replaced.
    fn supersede_restores(&mut self, new: &MountRestore) {
        let is_earlier = |old: &MountRestore| old.restore_id != new.restore_id && old.mount.key() == new.replaces;
        let restores = &mut self.catalogue.mount_restores;
        let failed = restores.iter().find(|old| is_earlier(old) && old.stage == MountStage::Decided);
        let replaces = failed.unwrap_or(new).replaces.clone();
        restores.retain(|old| !is_earlier(old) || (old.stage == MountStage::Done && old.replaces != new.replaces));
        for restore in restores.iter_mut() {
            if restore == new {
                restore.replaces.clone_from(&replaces);
            } else if is_earlier(restore) {
                restore.awaited.clear();
            }
        }
    }

    fn record_restored_copy(&mut self, restore: &MountRestore) {
        let (stack, mount) = (restore.stack(), &restore.mount);
        let replaced = self.written_copies(&stack).filter(|copy| self.mount_of(&stack, copy).key() == mount.key());
        let replaced: Vec<_> = replaced.map(|copy| copy.id.clone()).filter(|id| id.as_str() != mount.copy_id).collect();
        self.forget_copies(|copy| replaced.contains(&copy.id));
        replaced.iter().for_each(|id| self.delete_data(id));

        for replica in &mount.replicas {
            let stored = v1::StoredCopy {
                id: mount.copy_id.clone(),
                service: stack.qualify(&replica.service),
                slot: replica.slot,
                source: mount.source.clone(),
                target: mount.target.clone(),
            };
            self.recall_copy(&restore.node(), &stored);
        }
    }
}
