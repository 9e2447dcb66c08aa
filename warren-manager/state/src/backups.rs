//! The settings of scheduled backups, and the catalogue of what they have stored. Only the snapshots in the catalogue are
//! known to be complete and consistent.

mod mount_restores;
mod mounts;

use std::{collections::BTreeSet, sync::Arc};

use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};
use warren_proto::v1::{self, BackupState};
use warren_spec::Stack;

pub use self::{
    mount_restores::{MountChange, MountRestore, MountStage},
    mounts::{SavedMount, names_mount},
};
use super::{Rejection, Sealed, State, Volume, events::EventDraft};
use crate::{
    clock::Timestamp,
    ids::{NodeId, ServiceId, VolumeId},
};

/// A volume that has this label with the value `false` is not backed up.
const LABEL: &str = "warren.io/backup";
/// Number of ended restores that are kept.
const KEPT_RESTORES: usize = 20;

/// Where and when backups are made.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackupSetup {
    /// With their defaults.
    pub settings: v1::BackupSettings,
    /// The repository's passwords and credentials.
    pub keys: Sealed,
    /// Times of the schedule up to this one are done with.
    pub scheduled_until: Timestamp,
    /// When the schedule was set.
    pub since: Timestamp,
}

/// All that the state has on backups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Catalogue {
    /// What [`State::lineage`] appends to the cluster's id.
    suffix: String,
    pub setup: Option<Arc<BackupSetup>>,
    /// While backups are off. With the default retention in their place, the next backup would delete others.
    pub former_settings: Option<Arc<v1::BackupSettings>>,
    /// Oldest first.
    pub backups: Vector<Arc<v1::Backup>>,
    pub restores: Vector<Arc<v1::BackupRestore>>,
    pub last_check: Option<Arc<v1::BackupCheck>>,
    /// The services that a restore or a sleep has stopped and that have no new container yet, with what each waits for.
    pub start_order: OrdMap<ServiceId, Vec<v1::Dependency>>,
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub unfinished: OrdMap<VolumeId, UnfinishedRestore>,
    /// Oldest first. Those that are done stay for as long as their backups.
    #[serde(default, skip_serializing_if = "Vector::is_empty")]
    pub mount_restores: Vector<MountRestore>,
}

/// A volume or mount in a backup.
#[derive(Clone, Debug)]
pub struct VolumeSource {
    /// The backup that has it.
    pub backup: Arc<v1::Backup>,
    /// Its part of that backup.
    pub copy: v1::VolumeBackup,
}

/// What a volume must get before a container may mount it again: others may have their part of the restore already.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfinishedRestore {
    /// Of the first attempt.
    pub restore_id: String,
    /// The backup that is restored.
    pub backup_id: String,
    /// Qualified name of the volume in that backup.
    pub source: String,
}

/// A change of the settings or the catalogue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum BackupChange {
    /// Turns backups on, or replaces their settings.
    Enable(Box<BackupSetup>),
    /// Turns them off. The catalogue stays.
    Disable,
    /// Adds backups that were found in the repository.
    Import(Vec<v1::Backup>),
    /// Removes the backups with these ids.
    Forget(BTreeSet<String>),
    /// Adds or replaces a backup.
    Record(Box<v1::Backup>),
    /// Adds or replaces a restore.
    RecordRestore(Box<v1::BackupRestore>),
    /// Replaces the result of the last check.
    RecordCheck(v1::BackupCheck),
    /// Lets the next containers of a service wait for others.
    StartAfter(ServiceId, Vec<v1::Dependency>),
    /// Takes a step in a restore of mounts.
    Mounts(MountChange),
}

/// Converts a time of the catalogue; one that is not set is the epoch.
pub fn time_of(wire: Option<pbjson_types::Timestamp>) -> Timestamp {
    Timestamp::from_proto(&wire.unwrap_or_default())
}

/// Returns the stack that the field `stack` of a message names.
pub fn stack_named(field: &str) -> Stack {
    field.parse().unwrap_or_default()
}

/// Returns the stack in the qualified name of a volume or service, or in the name of a mount.
pub fn stack_of(name: &str) -> Stack {
    name.split_once(':').map_or_else(|| Stack::split(name).0, |(stack, _)| stack.parse().unwrap_or_default())
}

/// Whether `STACK/NAME` or `STACK/*` stands for a volume.
pub fn names_volume(pattern: &str, volume: &Volume) -> bool {
    let (stack, name) = Stack::split(pattern);
    stack == volume.stack && (name == "*" || name == volume.name)
}

impl BackupSetup {
    /// Whether a volume has opted out.
    pub fn excludes(&self, volume: &Volume) -> bool {
        volume.labels.get(LABEL).is_some_and(|value| value == "false")
            || self.settings.excluded.iter().any(|entry| names_volume(entry, volume))
    }
}

impl Catalogue {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn is_restoring(&self, id: &str) -> bool {
        self.restores.iter().any(|restore| restore.id == id && restore.state() == BackupState::Running)
    }

    fn fork(&mut self, now: Timestamp) {
        self.suffix += &format!("-{:08x}", now.0 / 1000);
    }

    fn put(&mut self, backup: &v1::Backup) {
        match self.backups.iter().position(|known| known.id == backup.id) {
            Some(at) => self.backups[at] = Arc::new(backup.clone()),
            None => self.backups.push_back(Arc::new(backup.clone())),
        }
    }
}

impl State {
    /// Returns the settings and records of backups.
    pub fn catalogue(&self) -> &Catalogue {
        &self.catalogue
    }

    /// Returns the id under which this cluster stores backups: its own, with the times when they were first turned on and
    /// when it was restored since. The cluster that it was restored from may still run, and use the same repository.
    pub fn lineage(&self) -> String {
        format!("{}{}", self.cluster().map_or("", |cluster| &cluster.id), self.catalogue.suffix)
    }

    /// Gives a restored state a lineage of its own. One that never had backups gets it when they are turned on.
    pub fn fork_lineage(&mut self, now: Timestamp) {
        if !self.catalogue.is_empty() {
            self.catalogue.fork(now);
        }
    }

    /// Returns the ended backups of this cluster, and those in the state that it was restored from, newest first.
    pub fn own_backups(&self) -> impl Iterator<Item = &v1::Backup> + Clone {
        let all = self.catalogue.backups.iter().rev().map(Arc::as_ref);
        all.filter(|backup| !backup.foreign && backup.state() != BackupState::Running)
    }

    /// Returns the last backup that has all of this cluster.
    pub fn last_complete_backup(&self) -> Option<&v1::Backup> {
        self.own_backups().find(|backup| backup.only_stack.is_empty() && backup.state() == BackupState::Succeeded)
    }

    /// Returns the last backup from which a volume can be restored.
    pub fn last_backup_of(&self, volume: &Volume) -> Option<&v1::Backup> {
        let name = volume.qualified_name();
        self.own_backups().find(|backup| backup.copy_of(&name).is_some())
    }

    /// Returns the restore that a volume's services wait for.
    pub fn unfinished_restore(&self, volume: &Volume) -> Option<&UnfinishedRestore> {
        self.catalogue.unfinished.get(&volume.id)
    }

    /// Returns the volumes whose restore has failed after its decision.
    pub fn half_restored(&self) -> impl Iterator<Item = &Arc<Volume>> {
        let failed =
            self.catalogue.unfinished.iter().filter(|(_, restore)| !self.catalogue.is_restoring(&restore.restore_id));
        failed.filter_map(|(id, _)| self.volumes.get(id))
    }

    /// Whether a volume's node was removed, or is recorded as down.
    pub fn is_lost(&self, volume: &Volume) -> bool {
        volume.node.as_ref().is_some_and(|node| self.is_absent(node))
    }

    /// Whether a node was removed, or is recorded as down.
    pub fn is_absent(&self, node: &NodeId) -> bool {
        self.is_down(node) || !self.nodes.contains(node)
    }

    /// Stores a backup in a copy of the state that is part of it, or was read from it.
    pub fn put_backup(&mut self, backup: &v1::Backup) {
        self.catalogue.put(backup);
    }

    /// Forgets the backups other than these, in a state that was read from the repository.
    pub fn retain_backups(&mut self, ids: &BTreeSet<String>) {
        self.catalogue.backups.retain(|backup| ids.contains(&backup.id));
    }

    /// Replaces the location and the credentials of the repository in a state that was read from there.
    pub fn relocate_backups(&mut self, repository: String, keys: Sealed) {
        if let Some(setup) = self.catalogue.setup.as_mut().map(Arc::make_mut) {
            setup.settings.repository = repository;
            setup.keys = keys;
        }
    }

    /// Lets the schedule go on with its next time after `now`.
    pub fn skip_due_backups(&mut self, now: Timestamp) {
        if let Some(setup) = self.catalogue.setup.as_mut().map(Arc::make_mut) {
            setup.scheduled_until = now;
        }
    }

    pub(super) fn change_backups(&mut self, change: &BackupChange) -> Result<Option<EventDraft>, Rejection> {
        let lineage = self.lineage();
        let catalogue = &mut self.catalogue;
        match change {
            BackupChange::Enable(setup) => {
                if catalogue.suffix.is_empty() {
                    catalogue.fork(setup.since);
                }
                catalogue.former_settings = None;
                let former = catalogue.setup.replace(Arc::new(BackupSetup::clone(setup)));
                if former.is_some_and(|former| former.settings.repository != setup.settings.repository) {
                    catalogue.last_check = None;
                }
                return Ok(Some(EventDraft::new("backup.enabled", "", "", &setup.settings.repository)));
            }
            BackupChange::Disable => {
                let Some(setup) = catalogue.setup.take() else { return Ok(None) };
                catalogue.former_settings = Some(Arc::new(setup.settings.clone()));
                return Ok(Some(EventDraft::new("backup.disabled", "", "", "")));
            }
            BackupChange::Import(found) => {
                for backup in found {
                    catalogue.put(&v1::Backup { foreign: backup.cluster_id != lineage, ..backup.clone() });
                }
                let mut all = Vec::from_iter(catalogue.backups.iter().cloned());
                all.sort_by_key(|backup| time_of(backup.started_at));
                catalogue.backups = all.into();
            }
            BackupChange::Forget(ids) => {
                catalogue.backups.retain(|backup| !ids.contains(&backup.id));
                catalogue
                    .mount_restores
                    .retain(|restore| restore.stage != MountStage::Done || !ids.contains(&restore.backup_id));
            }
            BackupChange::Mounts(change) => self.change_mounts(change)?,
            BackupChange::Record(backup) => return Ok(self.record_backup(backup)),
            BackupChange::RecordRestore(restore) => {
                if restore.state() != BackupState::Running {
                    catalogue
                        .mount_restores
                        .retain(|mount| mount.stage != MountStage::Held || mount.restore_id != restore.id);
                }
                let restores = &mut catalogue.restores;
                restores.retain(|known| known.id != restore.id);
                restores.push_back(Arc::new(v1::BackupRestore::clone(restore)));
                let oldest = restores.iter().position(|known| known.state() != BackupState::Running);
                if let Some(oldest) = oldest.filter(|_| restores.len() > KEPT_RESTORES) {
                    restores.remove(oldest);
                }
            }
            BackupChange::RecordCheck(check) => catalogue.last_check = Some(Arc::new(check.clone())),
            BackupChange::StartAfter(service, others) => {
                self.services.find(service)?;
                catalogue.start_order.insert(service.clone(), others.clone());
            }
        }
        Ok(None)
    }

    fn record_backup(&mut self, backup: &v1::Backup) -> Option<EventDraft> {
        let before = self.catalogue.backups.iter().find(|known| known.id == backup.id).map(|known| known.state());
        self.catalogue.put(backup);
        if before.is_none() && backup.only_stack.is_empty() {
            self.skip_due_backups(time_of(backup.started_at));
        }
        let word = if backup.state() == BackupState::Running { "started" } else { backup.state().word() };
        let event =
            EventDraft::new(format!("backup.{word}"), &backup.id, &backup.id, backup.failure().unwrap_or_default());
        (before != Some(backup.state())).then_some(event)
    }
}
