//! How logs and snapshots of every schema store containers.

use std::{collections::BTreeMap, io, sync::Arc};

use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_spec::Stack;

use super::{Container, Desired, Status};
use crate::{
    Resources, Revision, State,
    clock::Timestamp,
    ids::{ContainerId, NodeId, ServiceId},
};

/// A container as stored in logs and snapshots: with the number of its revision, and before schema
/// [`crate::REVISIONS`] with the revision's content.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredContainer {
    id: ContainerId,
    version: u64,
    service: ServiceId,
    service_name: String,
    slot: u32,
    pinned: Option<NodeId>,
    node: Option<NodeId>,
    created_at: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    created_in: Option<u64>,
    desired: Desired,
    status: Status,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    spec: Option<Arc<v1::ContainerSpec>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    resources: Option<Resources>,
    generation: u64,
    failures: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    root: Option<ContainerId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    predecessor: Option<ContainerId>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_scaled_in: bool,
    /// Host-mode ports that the container holds on its node. Stored only after its service was deleted; until then they
    /// are the service's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ports: Vec<v1::Port>,
}

impl StoredContainer {
    /// Stores only the number of the revision.
    fn by_number(container: &Container) -> Self {
        Self {
            id: container.id.clone(),
            version: container.version,
            service: container.service.clone(),
            service_name: container.service_name.clone(),
            slot: container.slot,
            pinned: container.pinned.clone(),
            node: container.node.clone(),
            created_at: container.created_at,
            created_in: container.created_in,
            desired: container.desired,
            status: container.status.clone(),
            spec: None,
            resources: None,
            generation: container.revision.number,
            failures: container.failures,
            root: container.root.clone(),
            predecessor: container.predecessor.clone(),
            is_scaled_in: container.is_scaled_in,
            ports: Vec::new(),
        }
    }

    /// Stores the revision's content too, for schemas before [`crate::REVISIONS`]. `is_orphan`: the service was
    /// deleted.
    fn whole(container: &Container, is_orphan: bool) -> Self {
        let revision = &container.revision;
        let ports = if is_orphan { revision.node_ports().cloned().collect() } else { Vec::new() };
        let (spec, resources) = (Some(Arc::clone(&revision.spec)), Some(revision.resources));
        Self { spec, resources, ports, ..Self::by_number(container) }
    }

    /// Creates the revision from the content stored with the container. Schemas that store it have no stacks.
    fn own_revision(&self) -> Revision {
        Revision {
            service: self.service.clone(),
            stack: Stack::DEFAULT,
            number: self.generation,
            made_at: 0,
            spec: self.spec.clone().unwrap_or_default(),
            resources: self.resources.unwrap_or_default(),
            ports: self.ports.clone(),
            constraints: Vec::new(),
            values: BTreeMap::new(),
        }
    }

    /// Returns the container, with this revision.
    pub(crate) fn with(self, revision: Arc<Revision>) -> Container {
        Container {
            id: self.id,
            version: self.version,
            service: self.service,
            service_name: self.service_name,
            slot: self.slot,
            pinned: self.pinned,
            node: self.node,
            created_at: self.created_at,
            created_in: self.created_in,
            desired: self.desired,
            status: self.status,
            revision,
            failures: self.failures,
            root: self.root,
            predecessor: self.predecessor,
            is_scaled_in: self.is_scaled_in,
        }
    }
}

impl From<StoredContainer> for Container {
    fn from(stored: StoredContainer) -> Self {
        let revision = Arc::new(stored.own_revision());
        stored.with(revision)
    }
}

impl From<Container> for StoredContainer {
    fn from(container: Container) -> Self {
        Self::whole(&container, false)
    }
}

impl State {
    pub(crate) fn stored_containers(&self) -> Vec<StoredContainer> {
        let by_number = self.numbers_revisions();
        let stored = |container: &Arc<Container>| {
            if by_number {
                StoredContainer::by_number(container)
            } else {
                StoredContainer::whole(container, !self.services.contains(&container.service))
            }
        };
        self.containers.values().map(stored).collect()
    }

    /// Returns the revision of a container from a snapshot.
    pub(crate) fn restored_revision(&mut self, container: &StoredContainer) -> io::Result<Arc<Revision>> {
        let key = (container.service.clone(), container.generation);
        if let Some(known) = self.revisions.get(&key) {
            return Ok(Arc::clone(known));
        }
        if container.spec.is_none() {
            let why = format!("container {} has no revision {}", container.id, container.generation);
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        let mut revision = container.own_revision();
        // Ports and constraints are not stored with the container: they are the service's.
        if let Some(service) = self.services.get(&container.service) {
            (revision.ports, revision.constraints) = (service.spec.ports.clone(), service.spec.constraints.clone());
        }
        let revision = Arc::new(revision);
        self.revisions.insert(key, Arc::clone(&revision));
        Ok(revision)
    }
}
