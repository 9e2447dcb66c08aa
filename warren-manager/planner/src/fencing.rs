//! Fencing: when a container on a node that is down has certainly ended.

use std::{sync::Arc, time::Duration};

use warren_manager_state::{Change, Container, ContainerState, State, Status, Volume, clock::Timestamp};

use super::plan::ReconcilePlan;
use crate::{Health, Standing};

/// This long after the lease of a container or of its volume has expired, the unreachable node has certainly killed the
/// container.
const FENCED: Duration = Duration::from_secs(10);

/// How long a node must have been down before a container has certainly ended: its node kills it when the shortest of
/// its lease and those of its exclusive volumes expires. Zero if it may run twice; `None` if this is never certain.
pub(super) fn fenced_after(state: &State, container: &Container) -> Option<Duration> {
    let exclusive: Vec<_> =
        state.mounted_volumes(container).filter(|volume| volume.exclusive).map(Arc::as_ref).collect();
    // If a volume was deleted and created again, its lease does not apply to older containers.
    let lease = |volume: &&Volume| volume.lease().filter(|_| volume.created_at <= container.created_at);
    match exclusive.iter().filter_map(lease).chain(container.revision.lease()).min() {
        Some(lease) => Some(lease + FENCED),
        None => exclusive.is_empty().then_some(Duration::ZERO),
    }
}

/// Gives up a container whose node is lost. If it had a lease, it is recorded as failed: it has been killed when the
/// lease expired, but its node cannot report that.
pub(super) fn give_up(plan: &mut ReconcilePlan, state: &State, container: &Container, now: Timestamp) {
    plan.remove(container);
    let is_fenced = fenced_after(state, container).is_some_and(|after| !after.is_zero());
    if let Some(node) = container.node.clone().filter(|_| is_fenced) {
        let message = "its node lost contact, and its lease has expired";
        let status = Box::new(Status::new(ContainerState::Failed, message, now));
        plan.changes.push(Change::Observe { id: container.id.clone(), node, status });
    }
}

/// Releases the exclusive volumes of a container that is not needed any more and whose node is down.
pub(super) fn free_volumes(
    plan: &mut ReconcilePlan,
    state: &State,
    container: &Container,
    standing: Standing,
    now: Timestamp,
) {
    let fenced = fenced_after(state, container).filter(|after| !after.is_zero());
    if let Some(after) = fenced.filter(|_| standing.health == Health::Down && !container.status.state.is_terminal()) {
        match after.checked_sub(standing.down_for) {
            None | Some(Duration::ZERO) => give_up(plan, state, container, now),
            Some(left) => plan.wake(&container.service, now.after(left)),
        }
    }
}
