//! Volumes that must be on a container's node although it does not mount them.
//!
//! A local volume stays where its first container ran. If `db` and `app` took theirs to two nodes, a `backup` that mounts
//! both could never start. So volumes are *linked* if a service mounts them together, or services that share a network
//! namespace do.

use std::{collections::BTreeMap, iter, sync::Arc};

use warren_manager_state::{Container, Service, State, Volume, ids::VolumeId};

type Group<'a> = BTreeMap<&'a VolumeId, &'a Arc<Volume>>;

/// Returns the volumes whose node a container must follow, unless one of its own has decided that already.
pub(super) fn volumes(state: &State, container: &Container) -> Vec<Arc<Volume>> {
    let is_bound = state.mounted_volumes(container).any(|volume| volume.node.is_some());
    let Some(service) = state.service(&container.service).filter(|_| !is_bound) else { return Vec::new() };
    let mut linked = group(state, service);
    // Placement in `default` stays as released.
    if !linked.is_empty() && !service.stack.is_default() && linked.values().all(|volume| volume.node.is_none()) {
        let others = state.services().filter(|other| other.stack == service.stack);
        let mut groups: Vec<_> = others.map(|other| group(state, other)).filter(|it| it.len() > 1).collect();
        while let Some(at) = groups.iter().position(|group| group.keys().any(|id| linked.contains_key(id))) {
            linked.extend(groups.swap_remove(at));
        }
    }
    linked.into_values().cloned().collect()
}

/// Returns the local volumes of a service and its guests.
pub fn group<'a>(state: &'a State, service: &'a Arc<Service>) -> Group<'a> {
    let services = iter::once(service).chain(state.guests_of(&service.stack, &service.spec.name));
    let volumes = services.flat_map(|it| state.volumes_of(&it.stack, &it.spec.container));
    volumes.filter(|volume| volume.is_local()).map(|volume| (&volume.id, volume)).collect()
}
