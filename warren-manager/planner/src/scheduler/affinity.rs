//! Places a container on the node that has its slot's files, if that can take it. Unlike a volume, they do not keep the
//! slot from moving when the node is lost, drained or no longer eligible.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use warren_manager_state::{Container, MountRestore, State, WrittenCopy, ids::NodeId, writable_copies};
use warren_proto::v1::ScalingPhase;

use super::{Refusal, Round, Wanted, by_slot, host_ports};

/// After this many failures in a row, a slot leaves its files on a node where its last container could not start.
const MAX_FAILURES: u32 = 3;

impl Round {
    /// Places those of the containers that have files on a node, or lets them wait for it. Returns the others.
    pub(super) fn place_with_files<'a>(
        &mut self,
        state: &State,
        containers: &[&'a Arc<Container>],
        wanted: &Wanted,
    ) -> Vec<&'a Arc<Container>> {
        let mut is_decided =
            |container: &Container| container.pinned.is_none() && self.decide(state, container, wanted);
        containers.iter().copied().filter(|container| !is_decided(container)).collect()
    }

    fn decide(&mut self, state: &State, container: &Container, wanted: &Wanted) -> bool {
        if state.restore_for(container).is_some_and(|restore| self.follow(restore, container, wanted)) {
            return true;
        }
        let mut copies = written_for(state, container, wanted);
        copies.retain(|copy| !cannot_start_on(state, container, &copy.node));
        if copies.is_empty() {
            let home = has_root(state, container)
                .or_else(|| has_saved_path(state, container))
                .or_else(|| may_have_files(state, container))
                .or_else(|| has_slept_on(state, container));
            return home.is_some_and(|node| self.try_node(container, wanted, node));
        }
        // After a failover, both nodes have a copy. The slot stays with the one that it has now.
        let last_node =
            predecessor(state, container).and_then(|last| last.node.as_ref()).or_else(|| saved_node(state, container));
        copies.sort_by_key(|copy| Some(&copy.node) != last_node);
        copies.into_iter().any(|copy| match self.reason_to_wait(state, container, wanted, copy) {
            Some(why) => {
                self.plan.refusals.push((container.id.clone(), why, Some(Refusal::Volume)));
                true
            }
            None => self.try_node(container, wanted, &copy.node),
        })
    }

    /// Places a container with its restored mount, or lets it wait for that node, unless that can never take it.
    fn follow(&mut self, restore: &MountRestore, container: &Container, wanted: &Wanted) -> bool {
        let Some(candidate) = self.by_id.get(&restore.node()).map(|at| &self.candidates[*at]) else { return false };
        let awaited = match candidate.refuses(wanted, &self.claims) {
            _ if candidate.is_unheard => "to connect",
            Some(Refusal::Cpu | Refusal::Memory | Refusal::Port) => "to have room",
            Some(Refusal::Cordoned | Refusal::Unsteady | Refusal::NotReady) => "to take containers",
            _ => return self.try_node(container, wanted, &restore.node()),
        };
        let why = format!("waits for node {} {awaited}: {} is restored there", restore.hostname, restore.mount.source);
        self.plan.refusals.push((container.id.clone(), why, Some(Refusal::Volume)));
        true
    }

    /// Says why the node of a copy cannot take a container now, if it soon can.
    fn reason_to_wait(
        &self,
        state: &State,
        container: &Container,
        wanted: &Wanted,
        copy: &WrittenCopy,
    ) -> Option<String> {
        let candidate = &self.candidates[*self.by_id.get(&copy.node)?];
        let has_copy = |other: &&Arc<Container>| {
            other.holds_resources() && other.status.written_copies.iter().any(|own| own.id == copy.id.as_str())
        };
        let holder = state.containers_on(&copy.node).find(has_copy);
        let awaited = match (candidate.refuses(wanted, &self.claims), holder) {
            _ if candidate.is_unheard => "to connect",
            // The update makes room by stopping the old container first.
            (Some(Refusal::Cpu | Refusal::Memory | Refusal::Port), Some(holder))
                if may_stop_first(state, container)
                    && super::has_room_without(state, holder, container, |_| super::Health::Ready.into()) =>
            {
                "to have room"
            }
            // The node's list of listeners lags behind the end of a container in its network.
            (Some(Refusal::Port), None) if has_just_freed_ports(state, container, wanted, &copy.node) => {
                "to free its ports"
            }
            (None, Some(holder)) if holder.service != container.service && !holder.is_live() => {
                "to end the earlier container"
            }
            _ => return None,
        };
        let hostname = &candidate.node.description.hostname;
        Some(format!("waits for node {hostname} {awaited}: it has what was written to {}", copy.source))
    }

    fn try_node(&mut self, container: &Container, wanted: &Wanted, node: &NodeId) -> bool {
        let Some(at) = self.by_id.get(node).copied().filter(|at| self.fits(*at, wanted)) else { return false };
        if let Some(replicas) = self.replicas.get_mut(&container.service) {
            if replicas.limit_reached(at, Some(container.slot)).is_some() {
                return false;
            }
            replicas.add(container, at);
        }
        self.give(container, wanted, at);
        true
    }
}

fn cannot_start_on(state: &State, container: &Container, node: &NodeId) -> bool {
    let is_alike = |other: &&Arc<Container>| {
        other.node.as_ref() == Some(node) && other.revision.number == container.revision.number
    };
    let last = || state.containers_in_slot(container).filter(is_alike).max_by_key(|other| other.creation_order());
    container.failures >= MAX_FAILURES && last().is_some_and(|last| last.status.started_at.is_none())
}

/// Whether an update may make room for a container by stopping the one that it replaces.
fn may_stop_first(state: &State, container: &Container) -> bool {
    !state.service(&container.service).is_some_and(|service| service.spec.asks_to_start_first())
        && !state.active_deployment(&container.service).is_some_and(|active| active.keeps_old())
}

/// Whether a container's predecessor had its host ports on a node, and no container has taken one since.
fn has_just_freed_ports(state: &State, container: &Container, wanted: &Wanted, node: &NodeId) -> bool {
    let mut taken =
        state.containers_on(node).filter(|other| other.holds_resources()).flat_map(|other| host_ports(other));
    predecessor(state, container)
        .is_some_and(|last| last.node.as_ref() == Some(node) && host_ports(last) == wanted.ports)
        && !taken.any(|port| wanted.ports.contains(&port))
}

/// Returns the written copies that a container takes over, or that one of its new volumes will.
fn written_for<'a>(state: &'a State, container: &'a Container, wanted: &Wanted) -> Vec<&'a WrittenCopy> {
    let stack = container.stack();
    let fills_a_volume = |copy: &&WrittenCopy| {
        let writer = state.owner_of(stack, copy);
        let successor = writer.and_then(|writer| state.volume_in_place_of(copy, stack, &writer.spec.container));
        successor.is_some_and(|(_, volume)| {
            volume.node.is_none() && wanted.volumes.iter().chain(&wanted.linked).any(|own| own.id == volume.id)
        })
    };
    let own = state.inheritance(container).into_iter().map(|(_, copy)| copy);
    own.chain(state.written_copies(stack).filter(fills_a_volume)).collect()
}

/// Returns the node with the root that a restarted container takes over, unless the last start has failed there.
fn has_root<'a>(state: &'a State, container: &'a Container) -> Option<&'a NodeId> {
    container.root.as_ref().filter(|root| **root != container.id)?;
    let earlier =
        state.containers_in_slot(container).filter(|other| other.root == container.root && other.node.is_some());
    earlier.max_by_key(|other| other.creation_order()).filter(|last| last.status.started_at.is_some())?.node.as_ref()
}

/// Returns the node of a container's predecessor, if it writes to a host path that counts as data, since it is backed up.
fn has_saved_path<'a>(state: &'a State, container: &'a Container) -> Option<&'a NodeId> {
    let setup = state.catalogue().setup.as_ref().filter(|setup| setup.settings.host_paths())?;
    let mounts = state.writable_mounts(container.stack(), &container.revision.spec);
    mounts.iter().find(|mount| mount.host_path && setup.covers(state, mount, ""))?;
    // The runs of a job are one replica.
    let replica = state.replica_of(container);
    let saved = saved_node(state, container);
    // A start that fails beside the data is no reason to leave that.
    let started = state
        .containers_of(&container.service)
        .filter(|other| other.status.started_at.is_some() || (saved.is_some() && other.node.as_ref() == saved));
    let last = started.filter(|other| state.replica_of(other) == replica).max_by_key(|other| other.creation_order());
    last.and_then(|last| last.node.as_ref()).or(saved)
}

/// Returns the node on which the backups have last seen a container's replica. That outlasts its service.
fn saved_node<'a>(state: &'a State, container: &Container) -> Option<&'a NodeId> {
    let own =
        state.saved_mounts(container.stack()).into_iter().filter(|saved| state.is_replica_of(container, &saved.mount));
    Some(&state.node(&own.max_by_key(|saved| (!saved.is_left_behind, saved.since))?.node())?.id)
}

/// Returns the node of a container's predecessor, if that may write to project files before it ends.
fn may_have_files<'a>(state: &'a State, container: &'a Container) -> Option<&'a NodeId> {
    writable_copies(&container.revision.spec).next()?;
    // Without known writes, the spread that an operator has asked for counts for more.
    let is_rebalanced =
        state.active_deployment(&container.service).is_some_and(|active| !active.is_trial && active.restores.is_none());
    if is_rebalanced || state.service(&container.service).is_some_and(|service| by_slot::has_placement(service)) {
        return None;
    }
    predecessor(state, container).filter(|last| last.holds_resources())?.node.as_ref()
}

/// Returns the node of a waking container's predecessor. It has kept the image, so the wake-up needs no registry.
fn has_slept_on<'a>(state: &'a State, container: &'a Container) -> Option<&'a NodeId> {
    if state.phase_of(&container.service) != ScalingPhase::Waking {
        return None;
    }
    let node = predecessor(state, container)?.node.as_ref()?;
    (!cannot_start_on(state, container, node)).then_some(node)
}

/// Returns the latest container of a slot that has started.
fn predecessor<'a>(state: &'a State, container: &'a Container) -> Option<&'a Arc<Container>> {
    let started = state.containers_in_slot(container).filter(|other| other.status.started_at.is_some());
    started.max_by_key(|other| other.creation_order())
}
