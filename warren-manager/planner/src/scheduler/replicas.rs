//! Where the replicas of a service are, and the limit on their number per node. Nodes are indices of a round.
//!
//! The limit counts slots, not containers: a successor may stand beside its predecessor. A service that fills all nodes
//! can thus be updated without stopping anything first, and is within the limit wherever that update ends.

use std::collections::{BTreeMap, BTreeSet};

use warren_manager_state::{Container, Service, State, clock::Timestamp};

/// The placed containers of a service that should run.
#[derive(Debug, Default)]
pub(super) struct Replicas {
    max_per_node: Option<u32>,
    by_slot: BTreeMap<u32, Vec<Replica>>,
    slots_by_node: BTreeMap<usize, BTreeSet<u32>>,
}

#[derive(Debug)]
struct Replica {
    revision: u64,
    created_at: Timestamp,
    node: usize,
}

impl Replicas {
    /// Collects those of the service's containers for which `node_of` returns a node.
    pub(super) fn new<'a>(
        state: &State,
        service: &Service,
        containers: impl Iterator<Item = &'a Container>,
        node_of: impl Fn(&Container) -> Option<usize>,
    ) -> Self {
        let max_per_node = service.spec.placement.as_ref().map(|it| it.max_per_node).filter(|max| *max > 0);
        let mut replicas = Self { max_per_node, ..Self::default() };
        for container in containers.filter(|it| it.is_live() && state.mode_of(service).has_slot(it.slot)) {
            if let Some(node) = node_of(container) {
                replicas.add(container, node);
            }
        }
        replicas
    }

    pub(super) fn add(&mut self, container: &Container, node: usize) {
        let replica = Replica { revision: container.revision.number, created_at: container.created_at, node };
        self.by_slot.entry(container.slot).or_default().push(replica);
        self.slots_by_node.entry(node).or_default().insert(container.slot);
    }

    /// Returns the limit, if it keeps a container of this slot (`None`: of a further one) off a node.
    pub(super) fn limit_reached(&self, node: usize, slot: Option<u32>) -> Option<u32> {
        let (max, slots) = (self.max_per_node?, self.slots_by_node.get(&node)?);
        (slots.len() >= max as usize && slot.is_none_or(|slot| !slots.contains(&slot))).then_some(max)
    }

    /// Returns the node at which a slot counts when a container of `revision` is placed: that of its container of the
    /// same revision, or else of its newest. Each side of a deployment is thus spread evenly, whichever remains.
    pub(super) fn home(&self, slot: u32, revision: u64) -> Option<usize> {
        let replicas = self.by_slot.get(&slot)?.iter();
        replicas.max_by_key(|it| (it.revision == revision, it.revision, it.created_at)).map(|it| it.node)
    }

    /// Returns the [`Self::home`] of each slot that has one.
    pub(super) fn homes(&self, revision: u64) -> impl Iterator<Item = usize> {
        self.by_slot.keys().filter_map(move |slot| self.home(*slot, revision))
    }
}
