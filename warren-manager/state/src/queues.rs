//! Indexes of the containers that wait for a node.

use std::sync::Arc;

use super::{Container, ContainerState, Desired, State};
use crate::ids::{NodeId, ServiceId};

/// What the containers of a queue have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueKey {
    service: ServiceId,
    revision: u64,
    pinned: Option<NodeId>,
    /// Why no node could take them; empty until the scheduler has tried.
    refusal: String,
}

impl QueueKey {
    /// Returns the key of a container's queue; `None` if it does not wait for a node.
    fn of(container: &Container) -> Option<Self> {
        let waits = container.status.state < ContainerState::Assigned && container.desired == Desired::Running;
        waits.then(|| Self {
            service: container.service.clone(),
            revision: container.revision.number,
            pinned: container.pinned.clone(),
            refusal: container.status.message.clone(),
        })
    }
}

impl State {
    /// Returns the containers that should run and are not assigned to a node yet.
    pub fn waiting(&self) -> impl ExactSizeIterator<Item = &Arc<Container>> {
        self.waiting.iter().map(|id| &self.containers[id])
    }

    /// Returns one container of each queue: the waiting containers that require the same of a node, and were refused
    /// for the same reason.
    pub fn queue_heads(&self) -> impl Iterator<Item = &Arc<Container>> {
        self.queues.values().filter_map(|queue| self.containers.get(queue.get_min()?))
    }

    /// Returns all containers of a waiting container's queue.
    pub fn queue_of(&self, container: &Container) -> impl Iterator<Item = &Arc<Container>> {
        let queue = QueueKey::of(container).and_then(|key| self.queues.get(&key));
        queue.into_iter().flatten().map(|id| &self.containers[id])
    }

    pub(super) fn enqueue(&mut self, container: &Container) {
        let Some(key) = QueueKey::of(container) else { return };
        self.waiting.insert(container.id.clone());
        self.queues.entry(key).or_default().insert(container.id.clone());
    }

    pub(super) fn dequeue(&mut self, container: &Container) {
        let Some(key) = QueueKey::of(container) else { return };
        self.waiting.remove(&container.id);
        if let Some(queue) = self.queues.get_mut(&key) {
            queue.remove(&container.id);
            if queue.is_empty() {
                self.queues.remove(&key);
            }
        }
    }
}
