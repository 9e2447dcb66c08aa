//! Containers: instances of services, with their node, desired state and observed status.

mod roots;
mod starts;
mod status;
mod stored;

use status::is_zero;
pub use status::{ContainerState, Readiness, Status, Timing};
pub(super) use stored::StoredContainer;

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_rollout::{container::keeps_unhealthy, restart::Exit};
use warren_spec::Stack;

use super::{HISTORY, Mode, Record as _, Rejection, Revision, SCHEMA_19, SCHEMA_21, Service, State, Volume};
use crate::{
    clock::Timestamp,
    ids::{ContainerId, NodeId, ServiceId},
};

/// One instance of a service. Its replacement is another container in the same slot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "StoredContainer", into = "StoredContainer")]
pub struct Container {
    /// Its id.
    pub id: ContainerId,
    /// The state revision of its last write.
    pub version: u64,
    /// Its service.
    pub service: ServiceId,
    /// The service's name, kept after the service was deleted.
    pub service_name: String,
    /// Replica number, from 1; 0 for a global service.
    pub slot: u32,
    /// The only node that may run it, for a global service.
    pub pinned: Option<NodeId>,
    /// The node that it is assigned to.
    pub node: Option<NodeId>,
    /// When it was created.
    pub created_at: Timestamp,
    /// The state revision of its creation; `None` if that was before schema 19.
    pub created_in: Option<u64>,
    /// The desired state.
    pub desired: Desired,
    /// The observed status.
    pub status: Status,
    /// The revision of its service that it runs.
    pub revision: Arc<Revision>,
    /// Consecutive failures in its slot before it.
    pub failures: u32,
    /// Set if restarts keep its root file system and hostname: the first container that had them.
    pub root: Option<ContainerId>,
    /// The container of its slot that must end before it starts. It is prepared on that one's node meanwhile (ADR 83).
    pub predecessor: Option<ContainerId>,
    /// Whether it was told to stop when its service had lost its slot.
    pub is_scaled_in: bool,
}

impl Container {
    /// Returns the stack of its service, also after the service was deleted.
    #[must_use]
    pub fn stack(&self) -> &Stack {
        &self.revision.stack
    }

    /// Returns the name of its service, qualified with its stack.
    #[must_use]
    pub fn qualified_service_name(&self) -> String {
        self.stack().qualify(&self.service_name)
    }

    /// Returns a key that sorts containers from the oldest to the newest, even if the leaders' clocks differed.
    pub fn creation_order(&self) -> (Option<u64>, Timestamp) {
        (self.created_in, self.created_at)
    }

    /// Whether it should run and has not ended.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.desired == Desired::Running && !self.status.state.is_terminal()
    }

    /// Whether it should run, and [is starting](Status::is_starting).
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.is_live() && self.status.is_starting()
    }

    /// Whether it is to start when `other` has ended.
    #[must_use]
    pub fn follows(&self, other: &Self) -> bool {
        self.predecessor.as_ref() == Some(&other.id)
    }

    /// Whether it is not ready because it is unhealthy, and is not replaced for that.
    pub fn stays_unhealthy(&self) -> bool {
        let is_unhealthy = self.status.health == v1::Health::Unhealthy && !self.status.serves();
        self.is_live() && is_unhealthy && keeps_unhealthy(&self.revision.spec)
    }

    /// Returns how it has ended, for the restart rule.
    pub fn exit(&self) -> Exit {
        let ran = self.status.started_at.zip(self.status.finished_at);
        Exit {
            has_failed: self.status.state.is_failure(),
            ran_for: ran.map_or(Duration::ZERO, |(from, to)| to.since(from)),
            earlier_failures: self.status.failures.unwrap_or(self.failures),
        }
    }

    /// Whether it holds its resource reservations: it is assigned to a node and has not ended.
    #[must_use]
    pub fn holds_resources(&self) -> bool {
        self.node.is_some() && !self.status.state.is_terminal()
    }
}

/// A container to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewContainer {
    /// Its id.
    pub id: ContainerId,
    /// Its service.
    pub service: ServiceId,
    /// The service's generation that the writer saw. Rejected if it has changed.
    pub generation: u64,
    /// Its slot.
    pub slot: u32,
    /// The only node that may run it, for a global service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned: Option<NodeId>,
    /// Consecutive failures in its slot before it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failures: u32,
    /// The container of its slot that keeps running until this one is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub beside: Option<ContainerId>,
    /// Whether `beside` is its [predecessor](Container::predecessor), and so runs only until this one is prepared.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub starts_after: bool,
    /// Time of creation.
    pub at: Timestamp,
}

/// The desired state of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Desired {
    /// Run until it ends by itself.
    Running,
    /// Run until no node sends new connections to it, then be removed.
    Draining,
    /// Be stopped and removed.
    Removed,
}

/// A change of a container's record.
#[derive(Clone, Debug)]
pub enum ContainerChange {
    /// The container was created or changed.
    Changed(Arc<Container>),
    /// The record was deleted.
    Deleted(ContainerId, ServiceId, Stack),
}

/// Identifies a slot of a service; a global service has one per node.
pub(super) type SlotKey = (ServiceId, u32, Option<NodeId>);

fn slot_key(container: &Container) -> SlotKey {
    (container.service.clone(), container.slot, container.pinned.clone())
}

fn conflict(container: &Container) -> Rejection {
    Rejection::Conflict(format!("service {:?}", container.qualified_service_name()))
}

impl State {
    /// All containers, by id.
    pub fn containers(&self) -> impl Iterator<Item = &Arc<Container>> {
        self.containers.values()
    }

    /// A container by id.
    #[must_use]
    pub fn container(&self, id: &ContainerId) -> Option<&Arc<Container>> {
        self.containers.get(id)
    }

    /// A service's containers.
    pub fn containers_of<'a>(&'a self, service: &'a ServiceId) -> impl Iterator<Item = &'a Arc<Container>> {
        let first = (service.clone(), ContainerId::from(""));
        let containers = self.by_service.range(first..).map(|(_, container)| container);
        containers.take_while(move |container| container.service == *service)
    }

    /// A node's containers.
    pub fn containers_on<'a>(&'a self, node: &'a NodeId) -> impl Iterator<Item = &'a Arc<Container>> {
        let first = (node.clone(), ContainerId::from(""));
        let ids = self.by_node.range(first..).take_while(move |(owner, _)| owner == node);
        ids.filter_map(|(_, id)| self.containers.get(id))
    }

    /// Returns all stored containers of this one's slot, including those that have ended. The service's other containers
    /// are not read, so this may be called for each of them.
    pub fn containers_in_slot<'a>(
        &'a self,
        container: &Container,
    ) -> impl Iterator<Item = &'a Arc<Container>> + use<'a> {
        let key = slot_key(container);
        let first = (key.clone(), ContainerId::from(""));
        let ids = self.by_slot.range(first..).take_while(move |(slot, _)| *slot == key);
        ids.filter_map(|(_, id)| self.containers.get(id))
    }

    /// Returns the containers that were created in a container's slot after it, including those that have ended.
    pub fn later_in_slot<'a>(&'a self, container: &'a Container) -> impl Iterator<Item = &'a Arc<Container>> {
        self.containers_in_slot(container).filter(|other| other.creation_order() > container.creation_order())
    }

    /// Returns the containers of a slot that should run and have not ended: one, or two while one replaces the other.
    fn live_in_slot(&self, container: &Container) -> impl Iterator<Item = &Arc<Container>> {
        self.containers_in_slot(container).filter(|other| other.is_live())
    }

    /// Returns a container's predecessor, unless that has ended.
    pub fn awaited_predecessor(&self, container: &Container) -> Option<&Arc<Container>> {
        self.container(container.predecessor.as_ref()?).filter(|predecessor| predecessor.holds_resources())
    }

    /// Whether a container's slot has a live container of a later revision.
    pub fn has_successor(&self, container: &Container) -> bool {
        self.live_in_slot(container).any(|live| live.revision.number > container.revision.number)
    }

    /// Returns the `traceparent` of the call that caused a container's start: the call that created or updated the
    /// service less than 10 minutes before the container was created. Otherwise empty, and also for a container that
    /// replaces a failed one.
    #[must_use]
    pub fn trace_of(&self, container: &Container) -> &str {
        const MOMENT: Duration = Duration::from_secs(600);
        let is_its = |service: &&Arc<Service>| {
            service.generation == container.revision.number
                && container.failures == 0
                && container.created_at.since(service.updated_at) < MOMENT
        };
        self.services.get(&container.service).filter(is_its).map_or("", |service| &service.trace)
    }

    /// Returns the changes of containers after `revision`; `None` if some of them are no longer kept.
    #[must_use]
    pub fn changes_since(&self, revision: u64) -> Option<impl Iterator<Item = &(u64, ContainerChange)>> {
        if revision < self.forgotten {
            return None;
        }
        // Watchers are usually few changes behind: search from the end.
        let newer = self.history.iter().rev().take_while(|(at, _)| *at > revision).count();
        Some(self.history.iter().skip(self.history.len() - newer))
    }

    fn remember(&mut self, change: ContainerChange) {
        self.history.push_back((self.revision, change));
        while self.history.len() > HISTORY {
            if let Some((revision, _)) = self.history.pop_front() {
                self.forgotten = revision;
            }
        }
    }

    /// Creates a container from a revision of its service. Rejected if the service's generation has changed.
    pub(super) fn create(&mut self, new: &NewContainer, revision: u64) -> Result<(), Rejection> {
        let NewContainer { id, service, generation, slot, pinned, failures, beside, starts_after, at } = new;
        let gone = || Rejection::Conflict(format!("service {service}"));
        let owner = self.services.get(service).ok_or_else(gone)?;
        let revision = self.revisions.get(&(service.clone(), revision)).filter(|_| owner.generation == *generation);
        let container = Container {
            id: id.clone(),
            version: 0,
            service: owner.id.clone(),
            service_name: owner.spec.name.clone(),
            slot: *slot,
            pinned: pinned.clone(),
            node: None,
            created_at: *at,
            created_in: None,
            desired: Desired::Running,
            status: Status::new(ContainerState::New, "", *at),
            revision: revision.cloned().ok_or_else(|| Rejection::Conflict(owner.label()))?,
            failures: *failures,
            root: None,
            predecessor: beside.clone().filter(|_| *starts_after),
            is_scaled_in: false,
        };
        self.add_to_slot(container, beside.as_ref())
    }

    /// Creates a container of its service's current revision.
    pub(super) fn create_container(&mut self, container: Container) -> Result<(), Rejection> {
        // The service may have changed or been deleted since this was planned; the container is then not needed.
        let number = container.revision.number;
        let current = self.services.get(&container.service).filter(|service| service.generation == number);
        let revision = current.and_then(|service| self.current_revision(service).ok());
        let revision = revision.ok_or_else(|| conflict(&container))?;
        self.add_to_slot(Container { revision, ..container }, None)
    }

    /// Stores a new container. Rejected if its slot has a live container other than `beside`, which another leader may
    /// have created. While a deployment keeps the old containers, old and new ones do not compete for slots.
    fn add_to_slot(&mut self, container: Container, beside: Option<&ContainerId>) -> Result<(), Rejection> {
        let new = self.active_deployment(&container.service).filter(|it| it.keeps_old()).map(|it| it.to);
        let is_new = |it: &Container| Some(it.revision.number) == new;
        let competes = |live: &Arc<Container>| Some(&live.id) != beside && is_new(live) == is_new(&container);
        if self.live_in_slot(&container).any(competes) || self.containers.contains_key(&container.id) {
            return Err(conflict(&container));
        }
        self.record_attempt(&container)?;
        self.catalogue.start_order.remove(&container.service);
        if self.service(&container.service).is_some_and(|service| service.generation == container.revision.number) {
            self.unstarted.remove(&container.service);
        }
        let created_in = (self.schema() >= SCHEMA_19).then_some(self.revision);
        let root = self.root_for(&container);
        self.put_container(Container { version: self.revision, created_in, root, ..container });
        Ok(())
    }

    /// Assigns a container to a node. Does nothing if the container is no longer waiting, or the node was removed or
    /// cannot run it.
    pub(super) fn assign(&mut self, id: &ContainerId, node: &NodeId, at: Timestamp) {
        let Some(container) = self.containers.get(id).cloned() else { return };
        if !self.node(node).is_some_and(|node| node.can_run(container.stack(), &container.revision.spec)) {
            return;
        }
        // If two assignments were planned on the same state, the first determines the node of a volume and the user of
        // an exclusive one.
        let volumes: Vec<_> = self.mounted_volumes(&container).cloned().collect();
        let elsewhere = |volume: &Arc<Volume>| volume.node.as_ref().is_some_and(|at| at != node);
        if container.node.is_none()
            && volumes.iter().any(|volume| {
                elsewhere(volume)
                    || volume.is_locked()
                    || self.unfinished_restore(volume).is_some()
                    || (volume.exclusive && self.holders(volume).any(|holder| !container.follows(holder)))
            })
        {
            return;
        }
        let waits = container.status.state < ContainerState::Assigned && container.desired == Desired::Running;
        if waits && self.restore_before(&container).is_some() {
            return;
        }
        if waits {
            self.note_arrival(&container);
            self.note_left_behind(&container, node, at);
            volumes.iter().for_each(|volume| self.inventory.mark_present(&volume.id));
        }
        for volume in volumes.into_iter().filter(|volume| waits && volume.is_local() && volume.node.is_none()) {
            let mut volume = Volume::clone(&volume);
            volume.node = Some(node.clone());
            self.volumes.put(volume, self.revision);
            self.shared_revision = self.revision;
        }
        self.update(id, |container| {
            if container.status.state < ContainerState::Assigned && container.desired == Desired::Running {
                container.node = Some(node.clone());
                container.status = Status::new(ContainerState::Assigned, "", at);
            }
        });
    }

    pub(super) fn refuse(&mut self, id: &ContainerId, message: &str, at: Timestamp) {
        self.update(id, |container| {
            if container.node.is_none() && !container.status.state.is_terminal() {
                container.status = Status::new(ContainerState::Pending, message, at);
            }
        });
    }

    pub(super) fn want_drained(&mut self, id: &ContainerId) {
        self.want(id, Desired::Draining);
    }

    pub(super) fn want_removed(&mut self, id: &ContainerId) {
        self.want(id, Desired::Removed);
    }

    fn want(&mut self, id: &ContainerId, desired: Desired) {
        let Some(known) = self.container(id).filter(|known| known.desired != Desired::Removed) else { return };
        let service = self.service(&known.service).filter(|it| self.schema() >= SCHEMA_21 && it.spec.mode != Mode::Job);
        let is_scaled_in = service.is_some_and(|service| !self.mode_of(service).has_slot(known.slot));
        self.update(id, |container| {
            container.desired = desired;
            container.is_scaled_in |= is_scaled_in;
        });
    }

    pub(super) fn observe(&mut self, id: &ContainerId, node: &NodeId, status: &Status) {
        self.update(id, |container| {
            let newer = status.state >= container.status.state && !container.status.state.is_terminal();
            // The final state does not change; a later report of it may add measurements from the kernel.
            let adds = status.state == container.status.state;
            if container.node.as_ref() == Some(node) && (newer || adds) {
                container.status = status.clone();
            }
        });
        self.record_copies(id);
        self.record_listened_ports(id);
    }

    fn update(&mut self, id: &ContainerId, change: impl FnOnce(&mut Container)) {
        let Some(known) = self.containers.get(id) else { return };
        let mut container = (**known).clone();
        change(&mut container);
        if container != **known {
            container.version = self.revision;
            self.put_container(container);
        }
    }

    pub(super) fn put_container(&mut self, container: Container) {
        let id = container.id.clone();
        let before = self.containers.get(&id).map(|old| Arc::clone(&old.revision));
        if before.as_ref() != Some(&container.revision) {
            self.count_user(&container.revision, true);
            if let Some(before) = before {
                self.count_user(&before, false);
            }
        }
        if let Some(old) = self.containers.get(&id)
            && let Some(node) = &old.node
            && container.node.as_ref() != Some(node)
        {
            self.by_node.remove(&(node.clone(), id.clone()));
            self.node_revisions.insert(node.clone(), self.revision);
        }
        if let Some(node) = &container.node {
            self.by_node.insert((node.clone(), id.clone()));
            self.node_revisions.insert(node.clone(), self.revision);
        }
        self.by_slot.insert((slot_key(&container), id.clone()));
        let container = Arc::new(container);
        self.by_service.insert((container.service.clone(), id.clone()), Arc::clone(&container));
        if let Some(old) = self.containers.insert(id, Arc::clone(&container)) {
            self.dequeue(&old);
        }
        self.enqueue(&container);
        self.remember(ContainerChange::Changed(container));
    }

    pub(super) fn delete_container(&mut self, id: &ContainerId) {
        let Some(container) = self.containers.remove(id) else { return };
        if let Some(node) = &container.node {
            self.by_node.remove(&(node.clone(), id.clone()));
            self.node_revisions.insert(node.clone(), self.revision);
        }
        self.by_service.remove(&(container.service.clone(), id.clone()));
        self.by_slot.remove(&(slot_key(&container), id.clone()));
        self.dequeue(&container);
        self.count_user(&container.revision, false);
        self.remember(ContainerChange::Deleted(id.clone(), container.service.clone(), container.stack().clone()));
    }
}
