//! Lets a new container wait for its predecessor, and for writers that the managers no longer know.
//!
//! The scheduler orders all other writers that have records. After a restore or a new join, the node gets in one message the
//! containers to start and the news that others, still running on the same files, are not assigned. The same
//! holds for a restart, whose predecessor must have unmounted their root file system.

use std::{collections::BTreeMap, path::PathBuf};

use tokio::sync::watch;
use warren_proto::v1::{self, MountType};

/// The node's containers that can write to volumes or host paths.
#[derive(Debug, Default)]
pub(super) struct Writers(watch::Sender<BTreeMap<String, ContainerWrites>>);

#[derive(Debug)]
struct ContainerWrites {
    /// Host paths, and as relative paths the ids of other volumes and of a kept root.
    places: Vec<PathBuf>,
    is_assigned: bool,
    has_exited: bool,
}

impl Writers {
    /// Records an assigned container, until [`Self::remove`].
    pub(super) fn add(&self, assignment: &v1::Assignment) {
        let mounts = assignment.spec.iter().flat_map(|spec| &spec.mounts).filter(|mount| !mount.read_only);
        let root = Some(&assignment.root_id).filter(|root| !root.is_empty()).map(PathBuf::from);
        let places = mounts.filter_map(|mount| place(mount, &assignment.volumes)).chain(root).collect();
        let writes = ContainerWrites { places, is_assigned: true, has_exited: false };
        self.0.send_modify(|all| {
            all.insert(assignment.container_id.clone(), writes);
        });
    }

    pub(super) fn unassign(&self, id: &str) {
        self.0.send_modify(|all| all.get_mut(id).into_iter().for_each(|writer| writer.is_assigned = false));
    }

    pub(super) fn note_exit(&self, id: &str) {
        self.0.send_modify(|all| all.get_mut(id).into_iter().for_each(|writer| writer.has_exited = true));
    }

    /// Records that a container has been cleaned up.
    pub(super) fn remove(&self, id: &str) {
        self.0.send_if_modified(|all| all.remove(id).is_some());
    }

    /// Whether a container has this root.
    pub(super) fn has_root(&self, root: &str) -> bool {
        self.0.borrow().values().any(|writer| writer.places.iter().any(|place| place == root))
    }

    /// Returns when a container has no process any more, and will get none.
    pub(super) async fn exit_of(&self, id: &str) {
        let _ = self.0.subscribe().wait_for(|all| all.get(id).is_none_or(|writer| writer.has_exited)).await;
    }

    /// Returns when a container has been cleaned up.
    pub(super) async fn removal_of(&self, id: &str) {
        let _ = self.0.subscribe().wait_for(|all| !all.contains_key(id)).await;
    }

    /// Returns when no unassigned container can write where this one will.
    pub(super) async fn turn_of(&self, id: &str) {
        let is_free = |all: &BTreeMap<String, ContainerWrites>| {
            let own = all.get(id).map_or(&[][..], |writer| &writer.places);
            let mut taken = all.values().filter(|other| !other.is_assigned).flat_map(|other| &other.places);
            !taken.any(|taken| own.iter().any(|own| own.starts_with(taken) || taken.starts_with(own)))
        };
        // Never closed: `self` is the sender.
        let _ = self.0.subscribe().wait_for(is_free).await;
    }
}

fn place(mount: &v1::Mount, volumes: &[v1::Volume]) -> Option<PathBuf> {
    match mount.r#type() {
        MountType::Bind => Some(mount.source.as_str().into()),
        MountType::Volume => {
            let volume = volumes.iter().find(|volume| volume.name == mount.source)?;
            let device = volume.driver_options.get("device").filter(|device| device.contains('/'));
            Some(device.unwrap_or(&volume.id).into())
        }
        _ => None,
    }
}
