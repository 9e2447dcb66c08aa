//! Places the containers whose best node depends on their slot: those of a service with a `placement`, and those of an
//! earlier revision. Unlike the others, each costs a look at every node.
//!
//! A slot is taken out of the counts, and put where it makes the spread most even. Doing so once for each slot, in any
//! order and however many at a time, leaves an even service where it is and makes an uneven one even.

use std::{collections::BTreeMap, sync::Arc};

use warren_manager_state::{Container, Service, State};

use super::{FAILED, Round, Wanted, replicas::Replicas, topology::Topology};

/// Returns the service of a container that is placed by slot.
pub(super) fn service_of<'a>(state: &'a State, container: &Container) -> Option<&'a Arc<Service>> {
    let service = state.service(&container.service).filter(|_| container.pinned.is_none())?;
    (has_placement(service) || container.revision.number != service.generation).then_some(service)
}

pub(super) fn has_placement(service: &Service) -> bool {
    service.spec.placement.as_ref().is_some_and(|it| it.max_per_node > 0 || !it.spread.is_empty())
}

/// What decides between the nodes that can take a container of one revision.
pub(super) struct Ranking {
    pub(super) topology: Topology,
    penalties: BTreeMap<usize, u32>,
}

impl Ranking {
    pub(super) fn penalty(&self, node: usize) -> u32 {
        self.penalties.get(&node).copied().unwrap_or(0)
    }
}

impl Round {
    /// Finds the replicas of those services whose waiting containers are placed by slot.
    pub(super) fn locate_replicas(&mut self, state: &State, waiting: &[&Arc<Container>]) {
        for service in waiting.iter().filter_map(|container| service_of(state, container)) {
            self.replicas.entry(service.id.clone()).or_insert_with(|| {
                let containers = state.containers_of(&service.id).map(Arc::as_ref);
                Replicas::new(state, service, containers, |it| self.by_id.get(it.node.as_ref()?).copied())
            });
        }
    }

    pub(super) fn ranking(&self, state: &State, service: &Service, revision: u64) -> Ranking {
        let nodes = self.candidates.iter().map(|candidate| &*candidate.node);
        let mut topology = Topology::new(nodes, &service.spec.placement.clone().unwrap_or_default());
        self.replicas[&service.id].homes(revision).for_each(|node| topology.add(node));
        Ranking { topology, penalties: self.penalties(state, &service.id, revision) }
    }

    pub(super) fn home(&self, container: &Container) -> Option<usize> {
        self.replicas.get(&container.service)?.home(container.slot, container.revision.number)
    }

    /// Whether a container of a queue fits beside the other one of its slot, though the limit refuses the queue's head.
    pub(super) fn any_fits_at_home(&self, state: &State, head: &Container, wanted: &Wanted) -> bool {
        self.replicas.contains_key(&head.service)
            && state.queue_of(head).filter_map(|it| self.home(it)).any(|node| self.fits(node, wanted))
    }

    /// Returns the best node for a container, of those that the limit allows and `fits` accepts. Its slot must have been
    /// taken out of the ranking.
    pub(super) fn best(&self, ranking: &Ranking, container: &Container, fits: impl Fn(usize) -> bool) -> Option<usize> {
        let (replicas, home) = (&self.replicas[&container.service], self.home(container));
        let is_allowed = |node: &usize| replicas.limit_reached(*node, Some(container.slot)).is_none() && fits(*node);
        let last_resort = |node| (ranking.penalty(node) >= FAILED, ranking.topology.exceeds_limit(node, 1));
        // Of equal nodes the first wins, which is the least loaded.
        self.order.iter().map(|(_, node)| *node).filter(is_allowed).min_by(|&one, &other| {
            let by_spread = || ranking.topology.compare([one, other], home, |node| ranking.penalty(node));
            last_resort(one).cmp(&last_resort(other)).then_with(by_spread)
        })
    }

    /// Places a container on a node, where its slot counts from now on.
    pub(super) fn settle(&mut self, container: &Container, wanted: &Wanted, node: usize) {
        let load = self.candidates[node].load();
        self.fill(container, wanted, node);
        self.reorder(&container.service, node, load, 0);
        self.replicas.entry(container.service.clone()).or_default().add(container, node);
    }

    /// Places containers of one revision.
    pub(super) fn place_by_slot(&mut self, mut ranking: Ranking, containers: &[&Arc<Container>], wanted: &Wanted) {
        let mut refused: Vec<&Container> = Vec::new();
        for container in containers {
            let home = self.home(container);
            home.into_iter().for_each(|node| ranking.topology.remove(node));
            let best = if refused.is_empty() {
                self.best(&ranking, container, |node| self.fits(node, wanted))
            } else {
                // No node takes a further slot.
                home.filter(|node| self.fits(*node, wanted))
            };
            best.or(home).into_iter().for_each(|node| ranking.topology.add(node));
            match best {
                Some(node) => self.settle(container, wanted, node),
                None => refused.push(container),
            }
        }
        if !refused.is_empty() {
            self.refuse(&refused, wanted);
        }
    }
}
