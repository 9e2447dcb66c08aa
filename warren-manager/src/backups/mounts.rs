//! Which mounts a backup asks the nodes for.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use warren_proto::v1;
use warren_spec::Stack;

use crate::{
    ids::NodeId,
    state::{Container, Service, State},
};

/// A mount that is, or may be, written to.
#[derive(Clone, Debug)]
pub(super) struct WrittenMount {
    pub(super) mount: v1::BackupMount,
    pub(super) hostname: String,
    /// Whether it is known to hold data. Nodes report the first write to a copy with a delay.
    pub(super) is_certain: bool,
    pub(super) is_left_behind: bool,
    pub(super) is_unreplaced: bool,
    /// Those that can write to it.
    pub(super) services: Vec<Arc<Service>>,
}

/// By their keys.
type MountTable = BTreeMap<String, v1::BackupMount>;

/// Returns what operations on a stack's mounts take turns for. Several stacks may have one host path.
pub(super) fn turn_names<'a>(mounts: impl Iterator<Item = &'a v1::BackupMount>) -> BTreeSet<String> {
    let names =
        mounts.flat_map(|mount| [Some(format!("{}:*", mount.stack)), mount.host_path.then(|| mount.source.clone())]);
    names.flatten().collect()
}

/// Returns the stacks that may have mounts.
pub(super) fn stacks(state: &State) -> BTreeSet<Stack> {
    let writers =
        state.services().filter(|service| !state.writable_mounts(&service.stack, &service.spec.container).is_empty());
    let mut stacks = state.stacks_with_saved_mounts();
    stacks.extend(writers.map(|service| &service.stack).chain(state.stacks_with_copies()).cloned());
    stacks
}

/// Returns the mounts of a stack that backups include.
pub(super) fn included(state: &State, stack: &Stack) -> Vec<WrittenMount> {
    let Some(setup) = &state.catalogue().setup else { return Vec::new() };
    let mut mounts = written(state, stack);
    mounts.retain(|written| setup.covers(state, &written.mount, &written.hostname));
    mounts
}

/// Returns the mounts of a stack, whatever the settings say.
pub(super) fn written(state: &State, stack: &Stack) -> Vec<WrittenMount> {
    let in_use = in_use(state, stack);
    let saved: BTreeMap<_, _> = state.saved_mounts(stack).into_iter().map(|saved| (saved.mount.key(), saved)).collect();
    let mut all = MountTable::new();
    for (key, saved) in &saved {
        let is_lost = state.is_absent(&saved.node()) && saved.source.is_some() && state.is_missed(saved);
        // Nothing else remembers the host path of a service that has no container.
        if is_lost || (saved.mount.host_path && !state.is_absent(&saved.node()) && state.is_wanted(&saved.mount)) {
            all.insert(key.clone(), saved.mount.clone());
        }
    }
    all.extend(in_use.clone());
    all.extend(state.written_copies(stack).map(|copy| state.mount_of(stack, copy)).map(|mount| (mount.key(), mount)));

    let is_certain = |mount: &v1::BackupMount| mount.host_path || !mount.copy_id.is_empty();
    let was_in_use = |key: &String| saved.get(key).is_some_and(|saved| !saved.is_left_behind);
    let standing = |key: &String| (in_use.contains_key(key), was_in_use(key));
    let mut found = Vec::new();
    for (key, mount) in &all {
        let node = NodeId::from(mount.node_id.as_str());
        let is_lost = state.is_absent(&node) && was_in_use(key);
        let has_successor = || {
            all.iter()
                .any(|(its_key, other)| other.is_like(mount) && is_certain(other) && standing(its_key) > standing(key))
        };
        let is_left_behind = !in_use.contains_key(key) && ((!is_lost && has_successor()) || !state.is_wanted(mount));
        let is_certain = is_lost || is_certain(mount);
        if state.is_absent(&node) && (is_left_behind || !is_certain) {
            continue;
        }
        let hostname =
            state.node(&node).map(|node| &node.description.hostname).or(saved.get(key).map(|saved| &saved.hostname));
        let services = if is_left_behind { Vec::new() } else { writers(state, mount, &node) };
        found.push(WrittenMount {
            mount: mount.clone(),
            hostname: hostname.cloned().unwrap_or_default(),
            is_certain,
            is_left_behind,
            is_unreplaced: saved.contains_key(key) && state.is_wanted(mount),
            services,
        });
    }
    found
}

/// Returns the mounts of the last container that each replica has started.
fn in_use(state: &State, stack: &Stack) -> MountTable {
    let mut mounts = MountTable::new();
    for service in state.services().filter(|service| service.stack == *stack) {
        let mut started: Vec<_> =
            state.containers_of(&service.id).filter(|own| own.status.started_at.is_some()).collect();
        started.sort_by_key(|container| container.creation_order());
        let last: BTreeMap<_, _> =
            started.into_iter().map(|own| ((state.replica_of(own).slot, &own.pinned), own)).collect();
        for container in last.into_values() {
            let Some(node) = container.node.as_ref().and_then(|node| state.node(node)) else { continue };
            let replica = state.replica_of(container);
            for mount in state.writable_mounts(stack, &container.revision.spec) {
                let mount = v1::BackupMount { node_id: node.id.to_string(), replicas: vec![replica.clone()], ..mount };
                let known = mounts.entry(mount.key()).or_insert(mount);
                if !known.replicas.contains(&replica) {
                    known.replicas.push(replica.clone());
                }
            }
        }
    }
    mounts
}

fn writers(state: &State, mount: &v1::BackupMount, node: &NodeId) -> Vec<Arc<Service>> {
    let writes = |container: &&Arc<Container>| {
        let mut paths = state.data_paths(container.stack(), &container.revision.spec);
        container.holds_resources() && state.could_use(container, mount) && paths.any(|(own, _)| !own.read_only)
    };
    // Those of other stacks have backups of their own, with their own commands and pauses.
    let neighbours =
        state.containers_on(node).filter(|container| container.stack().as_str() == mount.stack).filter(writes);
    let neighbours = neighbours.filter_map(|container| state.service(&container.service));
    state.services_with(mount).into_iter().chain(neighbours).cloned().collect()
}

impl WrittenMount {
    pub(super) fn name(&self) -> String {
        self.mount.name(&self.hostname)
    }

    pub(super) fn node(&self) -> NodeId {
        self.mount.node_id.as_str().into()
    }

    pub(super) fn has_writer(&self, service: &Service) -> bool {
        self.services.iter().any(|writer| writer.id == service.id)
    }
}
