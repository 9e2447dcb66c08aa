//! Moves of containers that keep a service spread evenly when it is scaled down.

use crate::{
    admission::Admission,
    control::scheduler::rebalance,
    state::{Change, Mode, State},
};

/// Returns a change, and the moves that keep its service spread if it scales one down.
pub(crate) fn with_moves(admission: &Admission, change: Change) -> Vec<Change> {
    let before = admission.store.view();
    let mut after = before.clone();
    let moves = after.preview(&change).ok().and_then(|()| moves_after(admission, &change, &before, &after));
    [change].into_iter().chain(moves).collect()
}

/// Returns the moves that keep a service spread if `change`, which was made between the two states, scales it down.
pub(crate) fn moves_after(admission: &Admission, change: &Change, before: &State, after: &State) -> Option<Change> {
    let Change::PutService { service, .. } = change else { return None };
    let modes = (before.mode_of(before.service(&service.id)?), after.mode_of(service));
    // A single container is spread evenly anywhere.
    let shrinks = matches!(modes, (Mode::Replicated(old), Mode::Replicated(new)) if (2..old).contains(&new));
    if !shrinks {
        return None;
    }
    let moved =
        rebalance::after_scale_down(after, after.service(&service.id)?, |node| admission.liveness.standing(node));
    (!moved.is_empty()).then(|| Change::RebalanceService { id: service.id.clone(), moved })
}
