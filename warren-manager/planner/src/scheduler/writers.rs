//! One writer after another: a container waits for the one whose place it takes at a volume or host path.
//!
//! Within a slot, the reconciler sees to that. This module covers the routes that leave the slot: a service is renamed,
//! removed, scaled to 0 or made global, or its volume goes to another service. See ADR 48.

#[cfg(test)]
mod tests;

use std::{cell::OnceCell, collections::BTreeSet};

use warren_manager_state::{Container, Mode, Service, State, Storage, ids::NodeId};
use warren_rollout::container::name_of;

use crate::{Health, Standing, view::is_eligible};

/// The containers of a state that write to storage, or will.
pub(super) struct Writers<'a> {
    state: &'a State,
    /// Nodes that get no container in this round. The state says that a node is down until after its first round.
    absent: BTreeSet<&'a NodeId>,
    /// Collected when the first waiting container turns out to write.
    all: OnceCell<Vec<Writer<'a>>>,
}

/// A container with one of its writable mounts.
struct Writer<'a> {
    container: &'a Container,
    storage: Storage<'a>,
}

impl<'a> Writers<'a> {
    pub(super) fn new(state: &'a State, standing: impl Fn(&NodeId) -> Standing) -> Self {
        let is_absent =
            |id: &&NodeId| state.is_down(id) && matches!(standing(id).health, Health::Down | Health::Unknown);
        Self { state, absent: state.nodes().map(|node| &node.id).filter(is_absent).collect(), all: OnceCell::new() }
    }

    /// Whether the writers on a node's host paths are disregarded, so that it must not get a container.
    pub(super) fn disregards(&self, node: &NodeId) -> bool {
        self.absent.contains(node)
    }

    /// Says which writer a container without a node must wait for, if any.
    pub(super) fn obstacle(&self, waiting: &'a Container) -> Option<String> {
        self.of(waiting).find_map(|own| {
            let other = self.all().iter().find(|other| self.must_wait(&own, other))?;
            Some(self.describe(&own, other.container))
        })
    }

    fn of(&self, container: &'a Container) -> impl Iterator<Item = Writer<'a>> + use<'a> {
        let written = self.state.written_storage(container.stack(), &container.revision.spec);
        written.map(move |storage| Writer { container, storage })
    }

    fn all(&self) -> &[Writer<'a>] {
        self.all.get_or_init(|| {
            let current =
                self.state.containers().filter(|container| container.holds_resources() || container.is_live());
            current.flat_map(|container| self.of(container)).collect()
        })
    }

    fn must_wait(&self, own: &Writer<'_>, other: &Writer<'_>) -> bool {
        if !own.storage.overlaps(&other.storage) {
            return false;
        }
        let comes_first = if self.is_superseded(other, own.container) {
            other.container.holds_resources()
        } else {
            // The replacement of a failed container of an earlier revision must not join the new writer either.
            own.container.service != other.container.service && self.is_superseded(own, other.container)
        };
        comes_first && self.may_meet(own, other.container) && !self.has_shared(own, other.container)
    }

    /// Whether the cluster's services no longer ask for a writer to run beside `rival`.
    fn is_superseded(&self, writer: &Writer<'_>, rival: &Container) -> bool {
        let Some(service) = self.state.service(&writer.container.service) else { return true };
        if service.id == rival.service {
            return !self.state.mode_of(service).has_slot(writer.container.slot);
        }
        if service.spec.is_idle() {
            return true;
        }
        if self.state.writes_to(&service.stack, &service.spec.container, &writer.storage) {
            return false;
        }
        !writer.container.is_live() || self.updates_without(service, rival)
    }

    /// Whether a service's update ends its old container even while `rival` waits. Otherwise each could wait for the
    /// other: two services exchange volumes, or the update has the rival as a dependency.
    fn updates_without(&self, service: &Service, rival: &Container) -> bool {
        let overlaps_itself = !service.spec.is_single() || self.state.starts_first(&service.stack, &service.spec);
        let needs_rival = self.state.service(&rival.service).is_some_and(|rival| self.state.depends_on(service, rival));
        service.spec.mode == Mode::Job || !(overlaps_itself || needs_rival)
    }

    /// Whether a waiting writer could get the same files as `other`. If it could run on the node of that one's host
    /// path, it waits rather than start on another node, where the path lacks the data.
    fn may_meet(&self, own: &Writer<'_>, other: &Container) -> bool {
        let node = other.node.as_ref().and_then(|node| self.state.node(node));
        let Some(node) = node.filter(|_| own.storage.is_host_path()) else { return true };
        let is_it = |required: &NodeId| *required == node.id;
        own.container.pinned.iter().all(is_it)
            && self.state.mounted_volumes(own.container).filter_map(|volume| volume.node.as_ref()).all(is_it)
            && is_eligible(node, &own.container.revision.constraints)
            && !self.disregards(&node.id)
    }

    /// Whether a writer's service has already used the storage while `other` ran. Then it is no successor of that one,
    /// and its restarts and updates need not wait.
    fn has_shared(&self, own: &Writer<'_>, other: &Container) -> bool {
        let ran_beside = |sibling: &Container| match (other.status.started_at, sibling.status.finished_at) {
            _ if sibling.holds_resources() => other.holds_resources(),
            (Some(began), Some(ended)) => sibling.status.started_at.is_some() && ended > began,
            _ => false,
        };
        let mut siblings = self.state.containers_of(&own.container.service).filter(|sibling| sibling.id != other.id);
        siblings.any(|sibling| {
            let has_same_files = !own.storage.is_per_node() || sibling.node == other.node;
            has_same_files
                && ran_beside(sibling)
                && self.state.writes_to(sibling.stack(), &sibling.revision.spec, &own.storage)
        })
    }

    fn describe(&self, own: &Writer<'_>, other: &Container) -> String {
        // Operators who are confined to this stack read the message.
        let name = match other.stack() == own.container.stack() {
            true => name_of(&other.service_name, other.slot),
            false => "a container of another stack".to_owned(),
        };
        let waits = format!("waits for {name} to end, which writes to {}", own.storage);
        match other.node.as_ref().filter(|node| self.state.is_down(node)).and_then(|node| self.state.node(node)) {
            Some(node) => format!("{waits}; its node {} is down: start or remove that node", node.description.hostname),
            None => waits,
        }
    }
}
