//! Places containers that are prepared while their predecessors serve (ADR 83). Such a container goes to its predecessor's
//! node or waits. The two never run together, so it may use that one's reservations, ports and exclusive volumes.

use std::sync::Arc;

use warren_manager_state::{Amounts, Container, State, ids::NodeId};

use super::{Refusal, Round, Wanted, Writers, count, explain, fits_without, host_ports, missing_data};
use crate::Standing;

/// Returns what a container reserves beyond its predecessor, while that has not ended.
pub(super) fn own_reservations(state: &State, container: &Container) -> Amounts {
    let own = container.revision.resources.reservations;
    let Some(predecessor) = state.awaited_predecessor(container) else { return own };
    let shared = predecessor.revision.resources.reservations;
    Amounts {
        cpu_millis: own.cpu_millis.saturating_sub(shared.cpu_millis),
        memory_bytes: own.memory_bytes.saturating_sub(shared.memory_bytes),
    }
}

/// Whether a container that cannot be prepared beside its predecessor could run if that one stopped first.
pub fn waits_for_predecessors_end(
    state: &State,
    predecessor: &Container,
    waiting: &Container,
    standing: impl Fn(&NodeId) -> Standing,
) -> bool {
    if missing_data::obstacle(state, waiting).is_some() {
        return false;
    }
    // The other writer may in turn wait for the predecessor, as when two services exchange their volumes.
    let awaits_writer = Writers::new(state, &standing).obstacle(waiting).is_some();
    let mut nodes = state.nodes().filter(|node| awaits_writer || predecessor.node.as_ref() != Some(&node.id));
    nodes.any(|node| fits_without(state, node, standing(&node.id), predecessor, waiting))
}

impl Round {
    /// Places or refuses the containers whose predecessors have not ended, and leaves only the others in `waiting`.
    pub(super) fn place_successors(&mut self, state: &State, waiting: &mut Vec<&Arc<Container>>) {
        waiting.retain(|container| {
            let Some(predecessor) = state.awaited_predecessor(container) else { return true };
            self.place_after(state, container, predecessor);
            false
        });
    }

    fn place_after(&mut self, state: &State, container: &Container, predecessor: &Container) {
        let Some(&at) = predecessor.node.as_ref().and_then(|node| self.by_id.get(node)) else { return };
        let wanted = Wanted { reservations: own_reservations(state, container), ..Wanted::new(state, container) };
        let Some(refusal) = self.refusal_in_place_of(state, predecessor, at, &wanted) else {
            let load = self.candidates[at].load();
            self.fill(container, &wanted, at);
            return self.reorder(&container.service, at, load, 1);
        };
        let (why, reason) = explain(1, &count(std::iter::once(refusal)), &container.revision);
        if why != container.status.message {
            self.plan.refusals.push((container.id.clone(), why, reason));
        }
    }

    fn refusal_in_place_of(&self, state: &State, gone: &Container, at: usize, wanted: &Wanted) -> Option<Refusal> {
        let mut candidate = self.candidates[at].clone();
        for port in host_ports(gone) {
            candidate.ports.remove(&port);
        }

        let mut claims = self.claims.clone();
        for volume in state.mounted_volumes(gone) {
            claims.held.remove(&volume.id);
        }
        candidate.refuses(wanted, &claims)
    }
}
