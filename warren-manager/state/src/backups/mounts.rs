//! Mounts in backups: written copies of project files, and host paths. A replica that loses its node starts elsewhere
//! without them, so only the catalogue tells which ones hold a stack's data (ADR 63).

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use warren_proto::v1::{self, BackupState};
use warren_spec::Stack;

use super::{BackupSetup, MountRestore, MountStage, VolumeSource, stack_of, time_of};
use crate::{Container, Mode, Service, State, WrittenCopy, clock::Timestamp, ids::NodeId, writable_copies};

/// A mount that holds data of a stack, as of the last backup or a later restore.
#[derive(Clone, Debug)]
pub struct SavedMount {
    /// Its source, node and replicas.
    pub mount: v1::BackupMount,
    /// That of its node, which may have been removed.
    pub hostname: String,
    /// Its last good backup, or that of its unfinished restore.
    pub source: Option<VolumeSource>,
    /// When it was first backed up or restored there, as far as the catalogue goes back.
    pub since: Timestamp,
    /// Whether its replicas had gone on without it.
    pub is_left_behind: bool,
}

/// By their keys.
type SavedMounts = BTreeMap<String, SavedMount>;

/// Whether `STACK/*`, `STACK:SOURCE`, or that with a hostname and a replica, stands for the mount with this name.
pub fn names_mount(pattern: &str, name: &str) -> bool {
    let separator = if pattern.contains('@') { '/' } else { '@' };
    Stack::split(pattern) == (stack_of(name), "*")
        || name
            .strip_prefix(pattern.trim_end_matches('/'))
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(['@', separator]))
}

impl SavedMount {
    /// Returns its name in the catalogue.
    pub fn name(&self) -> String {
        self.mount.name(&self.hostname)
    }

    /// Returns the node that has it.
    pub fn node(&self) -> NodeId {
        self.mount.node_id.as_str().into()
    }
}

impl BackupSetup {
    /// Whether a mount has opted out, by itself or as a bind volume.
    pub fn excludes_mount(&self, state: &State, mount: &v1::BackupMount, hostname: &str) -> bool {
        let name = mount.name(hostname);
        let mut volumes = state.volumes().filter(|volume| volume.stack.as_str() == mount.stack);
        self.settings.excluded.iter().any(|entry| names_mount(entry, &name))
            || (mount.host_path
                && volumes.any(|volume| volume.host_path() == Some(Path::new(&mount.source)) && self.excludes(volume)))
    }

    /// Whether backups include a mount.
    pub fn covers(&self, state: &State, mount: &v1::BackupMount, hostname: &str) -> bool {
        (!mount.host_path || self.settings.host_paths()) && !self.excludes_mount(state, mount, hostname)
    }
}

impl State {
    /// Returns the replica that a container is of. All runs of a job are one.
    pub fn replica_of(&self, container: &Container) -> v1::BackupReplica {
        let mode = self.service(&container.service).map(|service| service.spec.mode);
        let slot = if mode == Some(Mode::Job) { 0 } else { container.slot };
        v1::BackupReplica { service: container.service_name.clone(), slot, global: mode == Some(Mode::Global) }
    }

    /// Returns a written copy as backups know it.
    pub fn mount_of(&self, stack: &Stack, copy: &WrittenCopy) -> v1::BackupMount {
        let global = self.service_named(stack, &copy.service).is_some_and(|service| service.spec.mode == Mode::Global);
        v1::BackupMount {
            stack: stack.to_string(),
            source: copy.source.clone(),
            host_path: false,
            node_id: copy.node.to_string(),
            replicas: vec![v1::BackupReplica { service: copy.service.clone(), slot: copy.slot, global }],
            copy_id: copy.id.to_string(),
            target: if copy.is_file { String::new() } else { copy.target.clone() },
        }
    }

    /// Returns the mounts that containers with a spec can write to, without a node or replicas.
    pub fn writable_mounts(&self, stack: &Stack, spec: &v1::ContainerSpec) -> Vec<v1::BackupMount> {
        let copies = writable_copies(spec).map(|mount| (mount.source.clone(), false));
        let paths = self.data_paths(stack, spec).filter(|(mount, _)| !mount.read_only);
        let paths = paths.map(|(_, path)| (path.components().as_path().display().to_string(), true));
        copies
            .chain(paths)
            .map(|(source, host_path)| v1::BackupMount {
                stack: stack.to_string(),
                source,
                host_path,
                ..Default::default()
            })
            .collect()
    }

    /// Whether a container's service has a mount, or would see or change its files on the node of that.
    pub fn could_use(&self, container: &Container, mount: &v1::BackupMount) -> bool {
        if !mount.host_path {
            let is_own = |replica: &v1::BackupReplica| replica.service == container.service_name;
            return mount.stack == container.stack().as_str() && mount.replicas.iter().any(is_own);
        }
        let source = Path::new(&mount.source);
        let mut paths = self.data_paths(container.stack(), &container.revision.spec);
        paths.any(|(own, path)| path.starts_with(source) || (source.starts_with(path) && !own.read_only))
    }

    /// Whether a container is of a replica that writes to a mount.
    pub fn is_replica_of(&self, container: &Container, mount: &v1::BackupMount) -> bool {
        let replica = self.replica_of(container);
        let is_near = !replica.global || container.node.iter().any(|node| node.as_str() == mount.node_id);
        mount.stack == container.stack().as_str() && is_near && mount.replicas.contains(&replica)
    }

    /// Returns the services of those of a mount's replicas that still have it.
    pub fn services_with(&self, mount: &v1::BackupMount) -> Vec<&Arc<Service>> {
        let stack = mount.stack.parse().unwrap_or_default();
        let service_of = |replica: &v1::BackupReplica| {
            let service = self.service_named(&stack, &replica.service)?;
            let spec = &service.spec;
            let exists = spec.mode == Mode::Job || spec.is_idle() || self.mode_of(service).has_slot(replica.slot);
            let has_it = self.writable_mounts(&stack, &spec.container).iter().any(|own| own.source == mount.source);
            (exists && has_it).then_some(service)
        };
        mount.replicas.iter().filter_map(service_of).collect()
    }

    /// Whether a service has a mount, or is likely to: its stack was taken down without its data.
    pub fn is_wanted(&self, mount: &v1::BackupMount) -> bool {
        !self.services_with(mount).is_empty() || self.services().all(|service| service.stack.as_str() != mount.stack)
    }

    /// Returns the stacks that have mounts in the catalogue.
    pub fn stacks_with_saved_mounts(&self) -> BTreeSet<Stack> {
        let saved = self.own_backups().flat_map(|backup| &backup.mounts).flat_map(|copy| &copy.mount);
        let restored = self.catalogue.mount_restores.iter().map(|restore| &restore.mount);
        let names: BTreeSet<_> = saved.chain(restored).map(|mount| &mount.stack).collect();
        names.into_iter().filter_map(|name| name.parse().ok()).collect()
    }

    /// Returns a mount of a backup, with the present names of services that have been renamed since.
    pub fn mount_in(&self, backup: &v1::Backup, copy: &v1::VolumeBackup) -> Option<v1::BackupMount> {
        let mut mount = copy.mount.clone()?;
        let stack = mount.stack.parse().ok()?;
        let is_heir = |service: &&Arc<Service>| {
            let of_stack =
                backup.mounts.iter().flat_map(|other| &other.mount).filter(|other| other.stack == mount.stack);
            service.stack == stack
                && service.created_at > time_of(backup.started_at)
                && self.writable_mounts(&stack, &service.spec.container).iter().any(|own| own.source == mount.source)
                && of_stack.flat_map(|other| &other.replicas).all(|replica| replica.service != service.spec.name)
        };
        for replica in
            mount.replicas.iter_mut().filter(|replica| self.service_named(&stack, &replica.service).is_none())
        {
            if let [heir] = Vec::from_iter(self.services().filter(is_heir))[..] {
                replica.service.clone_from(&heir.spec.name);
            }
        }
        Some(mount)
    }

    /// Replays a stack's backups and restores.
    pub fn saved_mounts(&self, stack: &Stack) -> Vec<SavedMount> {
        let is_decided = |restore: &&MountRestore| restore.stage != MountStage::Held && restore.stack() == *stack;
        let mut restores = self.catalogue.mount_restores.iter().filter(is_decided).peekable();
        let mut saved = SavedMounts::new();
        for backup in
            self.catalogue.backups.iter().filter(|backup| !backup.foreign && backup.state() != BackupState::Running)
        {
            let own = backup.mounts.iter().filter(|copy| copy.mount.iter().any(|mount| mount.stack == stack.as_str()));
            let copies: Vec<_> = own.filter_map(|copy| Some((copy, self.mount_in(backup, copy)?))).collect();
            let read_at = time_of(copies.first().map_or(backup.started_at, |(copy, _)| copy.read_at));
            while let Some(restore) =
                restores.next_if(|restore| restore.at < read_at && restore.stage == MountStage::Done)
            {
                self.replay_restore(&mut saved, restore);
            }

            // One that was cut short says nothing about what it lacks.
            let lists_all =
                !backup.state_snapshot.is_empty() && ["", stack.as_str()].contains(&backup.only_stack.as_str());
            let mut earlier = std::mem::take(&mut saved);
            for (copy, mount) in copies {
                let own = (!copy.snapshot.is_empty())
                    .then(|| VolumeSource { backup: Arc::clone(backup), copy: copy.clone() });
                let known = earlier.remove(&mount.key());
                let since = known.as_ref().map_or(read_at, |known| known.since);
                let source = own.or(known.and_then(|known| known.source));
                if !copy.left_behind || copy.unreplaced {
                    saved.insert(
                        mount.key(),
                        SavedMount {
                            mount: mount.clone(),
                            hostname: copy.hostname.clone(),
                            source,
                            since,
                            is_left_behind: copy.left_behind,
                        },
                    );
                }
            }
            if !lists_all {
                saved.append(&mut earlier);
            }
        }
        restores.for_each(|restore| self.replay_restore(&mut saved, restore));
        saved.into_values().collect()
    }

    fn replay_restore(&self, saved: &mut SavedMounts, restore: &MountRestore) {
        let backup = self.catalogue.backups.iter().find(|backup| backup.id == restore.backup_id);
        let restored = backup.and_then(|backup| {
            let copy =
                backup.mounts.iter().find(|copy| copy.mount.iter().any(|mount| mount.key() == restore.source))?;
            Some(VolumeSource { backup: Arc::clone(backup), copy: copy.clone() })
        });
        // As for volumes, the default is the last backup, also after the restore of an earlier one.
        let last = saved.remove(&restore.replaces).and_then(|replaced| replaced.source);
        let source = last.filter(|_| restore.stage == MountStage::Done).or(restored);
        // What its replicas have written meanwhile on a third node is left behind.
        saved.retain(|_, other| {
            !other.mount.is_like(&restore.mount)
                || !other.mount.replicas.iter().all(|replica| restore.mount.replicas.contains(replica))
        });
        let hostname = restore.hostname.clone();
        saved.insert(
            restore.mount.key(),
            SavedMount { mount: restore.mount.clone(), hostname, source, since: restore.at, is_left_behind: false },
        );
    }

    /// Returns a container of a mount's replicas that runs on another node, if none is on its own.
    pub fn stray_replica(&self, saved: &SavedMount) -> Option<&Arc<Container>> {
        let all = self.services_with(&saved.mount).into_iter().flat_map(|service| self.containers_of(&service.id));
        let own: Vec<_> = all
            .filter(|container| container.holds_resources() && self.is_replica_of(container, &saved.mount))
            .collect();
        own.first().copied().filter(|_| own.iter().all(|container| container.node != Some(saved.node())))
    }

    /// Whether a mount is missed, given that its node is down or removed.
    pub fn is_missed(&self, saved: &SavedMount) -> bool {
        let SavedMount { mount, hostname, .. } = saved;
        let stack = mount.stack.parse().unwrap_or_default();
        let is_removed = self.node(&saved.node()).is_none();
        let has_rejoined = is_removed && self.written_copies(&stack).any(|copy| copy.id.as_str() == mount.copy_id);
        let is_deleted = self.volumes_deleted_since(0).any(|id| id.as_str() == mount.copy_id);
        let is_retired = mount.is_global() && self.nodes().all(|node| node.description.hostname != *hostname);
        let is_covered = self.catalogue.setup.as_ref().is_some_and(|setup| setup.covers(self, mount, hostname));
        is_covered && self.is_wanted(mount) && !has_rejoined && !is_deleted && !is_retired
    }
}
