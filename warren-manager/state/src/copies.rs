//! Copies of project files that containers have written to. Their nodes keep them, and their records outlive their
//! services, as volumes do. See ADR 50.

use std::{collections::BTreeSet, sync::Arc};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use warren_proto::v1::{self, MountType};
use warren_spec::{PROJECT_LABEL, Stack};

use super::{Container, Mode, Service, ServiceSpec, State, Volume, events::EventDraft};
use crate::{
    clock::Timestamp,
    ids::{ContainerId, NodeId, VolumeId},
};

/// A slot's copy of a file or directory of a project, on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenCopy {
    /// Chosen by its node.
    pub id: VolumeId,
    /// The node that keeps it.
    pub node: NodeId,
    /// Name of the service that has had it last.
    pub service: String,
    /// That service's Compose project. Unknown if the service was gone before its first write was reported.
    pub project: Option<String>,
    /// 0 for a job, whose runs share it.
    pub(crate) slot: u32,
    /// Path in the project.
    pub source: String,
    /// Path in the container.
    pub(crate) target: String,
    /// Whether it is a single file, which cannot become a volume.
    pub is_file: bool,
    /// When the first container that reported it was created.
    since: Timestamp,
    /// Services that have mounted the same source beside its own, and so are not that one under a new name.
    siblings: BTreeSet<String>,
    /// Whether only its node has reported it. Its service may then be yet to come, and not renamed.
    is_recalled: bool,
}

/// Returns a container's writable mounts of project files.
pub fn writable_copies(spec: &v1::ContainerSpec) -> impl Iterator<Item = &v1::Mount> {
    spec.mounts.iter().filter(|mount| mount.r#type() == MountType::Files && !mount.read_only)
}

/// Whether a container can go on while one with the spec `next` has its copy for a mount. A database's journal would be
/// in only one of them, and a file has only one owner.
pub(super) fn can_share(old: &Container, mount: &v1::Mount, next: &v1::ContainerSpec) -> bool {
    let spec = &old.revision.spec;
    let is_it = |copy: &&v1::WrittenCopy| {
        writable_copies(spec).any(|own| own.target == copy.target && own.source == mount.source)
    };
    old.status.written_copies.iter().filter(is_it).all(|copy| !copy.has_database && spec.user == next.user)
}

/// Whether a volume stands for a directory of its project. `compose up` ends such a name with a hash of the path.
fn is_made_for(volume: &Volume, source: &str) -> bool {
    let hash = digest(&SHA256, source.as_bytes()).as_ref().first_chunk().copied().map(u32::from_be_bytes);
    hash.is_some_and(|hash| volume.name.ends_with(&format!("-{hash:08x}")))
}

impl State {
    /// Returns the copies of a stack.
    pub fn written_copies<'a>(&'a self, stack: &Stack) -> impl Iterator<Item = &'a WrittenCopy> + use<'a> {
        self.copies.get(stack).into_iter().flat_map(|copies| copies.values())
    }

    /// Returns the stacks that have copies.
    pub fn stacks_with_copies(&self) -> impl Iterator<Item = &Stack> {
        self.copies.keys()
    }

    /// Returns the copies, on any node, whose files a container should have, each with the mount that gets them.
    pub fn inheritance<'a>(&'a self, container: &'a Container) -> Vec<(&'a v1::Mount, &'a WrittenCopy)> {
        let stack = container.stack();
        let is_job = self.service(&container.service).is_some_and(|service| service.spec.mode == Mode::Job);
        let slot = if is_job { 0 } else { container.slot };
        let of_slot = || self.written_copies(stack).filter(move |copy| copy.slot == slot);
        let is_own =
            |copy: &&WrittenCopy| self.owner_of(stack, copy).is_some_and(|owner| owner.id == container.service);

        let mut inheritance = Vec::new();
        for mount in writable_copies(&container.revision.spec) {
            let (own, others): (Vec<_>, Vec<_>) = of_slot()
                .filter(|copy| copy.source == mount.source)
                .partition(|copy| copy.service == container.service_name);
            let former = others.into_iter().filter(|copy| own.is_empty() && is_own(copy));
            inheritance.extend(former.chain(own.iter().copied()).map(|copy| (mount, copy)));
        }
        for copy in of_slot().filter(is_own) {
            inheritance
                .extend(self.volume_in_place_of(copy, stack, &container.revision.spec).map(|(mount, _)| (mount, copy)));
        }
        inheritance
    }

    /// Returns the service of a copy: the one that has had it last or, if that is gone, what it has been renamed to.
    pub fn owner_of(&self, stack: &Stack, copy: &WrittenCopy) -> Option<&Arc<Service>> {
        let has_source = |spec: &v1::ContainerSpec| {
            let volume = self.volume_in_place_of(copy, stack, spec);
            writable_copies(spec).any(|mount| mount.source == copy.source)
                || volume.is_some_and(|(_, volume)| is_made_for(volume, &copy.source))
        };
        let is_heir = |service: &&Arc<Service>| {
            service.stack == *stack
                && copy.project.as_ref().is_none_or(|project| service.spec.labels.get(PROJECT_LABEL) == Some(project))
                && !copy.is_recalled
                && !copy.siblings.contains(&service.spec.name)
                && has_source(&service.spec.container)
        };
        self.service_named(stack, &copy.service)
            .or_else(|| self.services().filter(is_heir).min_by_key(|heir| &heir.spec.name))
    }

    fn services_with_copy<'a>(&'a self, stack: &'a Stack, source: &'a str) -> impl Iterator<Item = &'a ServiceSpec> {
        let specs = self.services().filter(move |service| service.stack == *stack).map(|service| &service.spec);
        specs.filter(move |spec| writable_copies(&spec.container).any(|mount| mount.source == source))
    }

    /// Returns the volume that a spec mounts where a copy was, unless that is older and so has data of its own.
    pub fn volume_in_place_of<'a>(
        &'a self,
        copy: &WrittenCopy,
        stack: &Stack,
        spec: &'a v1::ContainerSpec,
    ) -> Option<(&'a v1::Mount, &'a Arc<Volume>)> {
        let mount =
            spec.mounts.iter().find(|mount| mount.target == copy.target && mount.r#type() == MountType::Volume)?;
        let volume = self.volume_named(stack, &mount.source)?;
        (!copy.is_file && volume.is_directory() && volume.created_at > copy.since).then_some((mount, volume))
    }

    /// Returns the copies that a service's containers have had, also under its former name.
    pub fn copies_of<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a WrittenCopy> {
        self.written_copies(&service.stack)
            .filter(|copy| self.owner_of(&service.stack, copy).is_some_and(|owner| owner.id == service.id))
    }

    /// Records the copies in a container's status.
    pub(super) fn record_copies(&mut self, id: &ContainerId) {
        let Some(container) = self.containers.get(id).cloned() else { return };
        let Some(node) = &container.node else { return };
        for mount in writable_copies(&container.revision.spec) {
            let Some(reported) = container.status.written_copies.iter().find(|copy| copy.target == mount.target) else {
                continue;
            };
            let id = VolumeId::from(reported.id.as_str());
            if self.volumes_deleted_since(0).any(|deleted| *deleted == id) {
                continue;
            }
            let siblings = self.service(&container.service).map(|own| {
                self.services_with_copy(&own.stack, &mount.source)
                    .map(|spec| spec.name.clone())
                    .filter(|name| *name != own.spec.name)
                    .collect()
            });
            let project = self.service(&container.service).and_then(|own| own.spec.labels.get(PROJECT_LABEL).cloned());
            let copies = self.copies.entry(container.stack().clone()).or_default();
            let known = copies.get(&id);
            if known.is_some_and(|known| known.node != *node) {
                continue;
            }
            let copy = WrittenCopy {
                since: known.map_or(container.created_at, |known| known.since),
                siblings: siblings.or_else(|| known.map(|known| known.siblings.clone())).unwrap_or_default(),
                project: project.or_else(|| known?.project.clone()),
                id: id.clone(),
                node: node.clone(),
                service: container.service_name.clone(),
                slot: reported.slot,
                is_file: reported.is_file,
                is_recalled: false,
                source: mount.source.clone(),
                target: mount.target.clone(),
            };
            copies.insert(id, copy);
        }
    }

    /// Records a copy that a node has kept through a restore or a new join. Its next container reports the rest.
    pub(super) fn recall_copy(&mut self, node: &NodeId, stored: &v1::StoredCopy) {
        let (id, (stack, service)) = (VolumeId::from(stored.id.as_str()), Stack::split(&stored.service));
        if self.volumes_deleted_since(0).any(|deleted| *deleted == id) {
            return;
        }
        self.copies.entry(stack).or_default().entry(id.clone()).or_insert_with(|| WrittenCopy {
            id,
            node: node.clone(),
            service: service.to_owned(),
            project: None,
            slot: stored.slot,
            source: stored.source.clone(),
            target: stored.target.clone(),
            is_file: stored.target.is_empty(),
            is_recalled: true,
            since: self.at,
            siblings: BTreeSet::new(),
        });
    }

    /// Records an event if a container is assigned to a node that lacks what its slot has written.
    pub(super) fn note_left_behind(&mut self, container: &Container, node: &NodeId, at: Timestamp) {
        let inheritance = self.inheritance(container);
        if container.pinned.is_some() || inheritance.iter().any(|(_, copy)| copy.node == *node) {
            return;
        }
        let Some((_, copy)) = inheritance.first() else { return };
        let hostname = self.node(&copy.node).map_or("", |node| &node.description.hostname);
        let message =
            format!("slot {} starts without what it wrote to {} on node {hostname}", container.slot, copy.source);
        self.at = at;
        self.emit(
            EventDraft::new("service.writes_left_behind", &container.service, &container.service_name, message)
                .in_stack(container.stack()),
        );
    }

    /// Deletes those of these copies of a stack whose services are gone.
    pub(super) fn discard_copies(&mut self, stack: &Stack, ids: &[VolumeId]) {
        let orphaned: Vec<_> =
            self.orphaned_copies(stack).map(|copy| copy.id.clone()).filter(|id| ids.contains(id)).collect();
        self.forget_copies(|copy| orphaned.contains(&copy.id));
        orphaned.iter().for_each(|id| self.delete_data(id));
    }

    /// Returns the copies of a stack whose services are gone.
    pub fn orphaned_copies<'a>(&'a self, stack: &'a Stack) -> impl Iterator<Item = &'a WrittenCopy> {
        self.written_copies(stack).filter(|copy| self.service_named(stack, &copy.service).is_none())
    }

    /// Removes records, and leaves the files on their nodes.
    pub(super) fn forget_copies(&mut self, is_gone: impl Fn(&WrittenCopy) -> bool) {
        for (stack, copies) in std::mem::take(&mut self.copies) {
            for (id, copy) in copies.into_iter().filter(|(_, copy)| !is_gone(copy)) {
                self.copies.entry(stack.clone()).or_default().insert(id, copy);
            }
        }
    }
}
