//! Volumes: directories that outlive containers.

mod inventory;
mod transfers;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_spec::Stack;

use super::{
    DELETED_VOLUMES, DRAINING, OLDEST_WRITTEN_SCHEMA, Record, Rejection, SCHEMA_17, SCHEMA_18, State, Table,
    events::EventDraft, schema_of,
};
use crate::{
    clock::Timestamp,
    ids::{NodeId, VolumeId},
};
pub(super) use inventory::Inventory;
pub use inventory::{InventoryChange, StoredVolumes, Unclaimed};
pub use transfers::{TransferState, TransferStep};

/// A directory that outlives containers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Its id.
    pub id: VolumeId,
    /// The revision of its last write.
    pub version: u64,
    /// Its stack.
    #[serde(default, skip_serializing_if = "Stack::is_default")]
    pub stack: Stack,
    /// Name, unique in its stack.
    pub name: String,
    /// Options of the driver `local`, the only driver.
    pub options: BTreeMap<String, String>,
    /// Labels set by the user.
    pub labels: BTreeMap<String, String>,
    /// When it was created.
    pub created_at: Timestamp,
    /// The node that has its data: set by the user, or when the first container that uses it is assigned.
    pub node: Option<NodeId>,
    /// Whether only one container at a time can use it.
    pub exclusive: bool,
    /// Its restore or move, and what earlier moves have left behind.
    #[serde(default, skip_serializing_if = "TransferState::is_idle")]
    pub transfers: TransferState,
    /// The revision at which a service of its Compose project last began to mount it, if it is exclusive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attached: Option<u64>,
}

impl Record for Volume {
    type Id = VolumeId;
    type Name = String;
    const KIND: &'static str = "volume";

    fn table(state: &State) -> &Table<Self> {
        &state.volumes
    }

    fn id(&self) -> &VolumeId {
        &self.id
    }

    fn name(&self) -> Option<String> {
        Some(self.qualified_name())
    }

    fn stack(&self) -> &Stack {
        &self.stack
    }

    fn label(&self) -> String {
        format!("volume {:?}", self.qualified_name())
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn set_version(&mut self, revision: u64) {
        self.version = revision;
    }
}

impl Volume {
    /// Returns its name, qualified with its stack.
    #[must_use]
    pub fn qualified_name(&self) -> String {
        self.stack.qualify(&self.name)
    }

    /// Returns the first schema that supports everything in it.
    pub(super) fn since(&self) -> u32 {
        // Lists every field, so that a new one does not compile until its schema has been decided.
        let Self {
            id: _,
            version: _,
            stack,
            name: _,
            options: _,
            labels: _,
            created_at: _,
            node: _,
            exclusive: _,
            transfers,
            attached,
        } = self;
        if attached.is_some() {
            return SCHEMA_18;
        }
        if !transfers.is_idle() {
            return SCHEMA_17;
        }
        schema_of(stack).max(if self.lease().is_some() { DRAINING } else { OLDEST_WRITTEN_SCHEMA })
    }

    /// Whether its data is on one node. NFS volumes, and directories with a lease, are on a file system that all nodes
    /// have.
    #[must_use]
    pub fn is_local(&self) -> bool {
        let is_nfs = self.options.get("type").is_some_and(|kind| kind.starts_with("nfs"));
        !is_nfs && !self.options.contains_key(warren_spec::LEASE)
    }

    /// Whether it is being restored or moved. Containers that use it are not assigned meanwhile.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        self.transfers.lock.is_some()
    }

    /// How long a node that cannot reach the managers may use the volume, if it is exclusive; `None` means without
    /// limit.
    #[must_use]
    pub fn lease(&self) -> Option<Duration> {
        warren_spec::lease(&self.options)
    }
}

/// The volumes that a container needs, by name.
pub fn needed_volumes(spec: &v1::ContainerSpec) -> impl Iterator<Item = &str> {
    let volumes = spec.mounts.iter().filter(|mount| mount.r#type() == v1::MountType::Volume);
    volumes.map(|mount| mount.source.as_str())
}

impl State {
    /// All volumes, by id.
    pub fn volumes(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.volumes.values()
    }

    /// A volume by name.
    #[must_use]
    pub fn volume_named(&self, stack: &Stack, name: &str) -> Option<&Arc<Volume>> {
        self.volumes.named_in(stack, &stack.qualify(name))
    }

    /// Returns the volumes deleted after a revision, as far back as deletions are kept.
    pub fn volumes_deleted_since(&self, revision: u64) -> impl Iterator<Item = &VolumeId> {
        self.deleted_volumes.iter().filter(move |(at, _)| *at > revision).map(|(_, id)| id)
    }

    /// Returns the volumes that a container's spec names and that exist in its stack.
    pub fn volumes_of<'a>(
        &'a self,
        stack: &'a Stack,
        spec: &'a v1::ContainerSpec,
    ) -> impl Iterator<Item = &'a Arc<Volume>> {
        needed_volumes(spec).filter_map(|name| self.volume_named(stack, name))
    }

    pub(super) fn create_volume(&mut self, volume: &Volume) -> Result<EventDraft, Rejection> {
        self.volumes.create(volume.clone(), self.revision)?;
        self.shared_revision = self.revision;
        Ok(EventDraft::new("volume.created", &volume.id, &volume.name, "").in_stack(&volume.stack))
    }

    pub(super) fn delete_volume(&mut self, id: &VolumeId, force: bool) -> Result<EventDraft, Rejection> {
        let known = self.volumes.remove(id)?;
        let users = self.users_of_volume(&known);
        if !users.is_empty() && !force {
            return Err(Rejection::InUse { what: known.label(), users });
        }
        self.delete_data(id);
        Ok(EventDraft::new("volume.deleted", id, &known.name, if force { "by force" } else { "" })
            .in_stack(&known.stack))
    }

    /// Has the nodes delete the data of a volume, or a written copy of project files.
    pub(super) fn delete_data(&mut self, id: &VolumeId) {
        self.shared_revision = self.revision;
        self.deleted_volumes.insert((self.revision, id.clone()));
        self.inventory.remove_volume(id);
        self.catalogue.unfinished.remove(id);
        // No node has heard of this transaction's deletions yet, however many there are.
        while self.deleted_volumes.len() > DELETED_VOLUMES
            && let Some(oldest) = self.deleted_volumes.get_min().cloned()
            && (oldest.0 < self.revision || self.schema() < SCHEMA_17)
        {
            self.deleted_volumes.remove(&oldest);
        }
    }
}
