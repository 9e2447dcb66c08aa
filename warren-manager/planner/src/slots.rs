//! The slot reconciler: brings each slot to its target revision, at a given pace. It knows nothing of deployments and
//! their strategies.
//!
//! Managers never restart a container that has ended, but replace it by a new one in its slot. (Only a node that
//! reaches no manager restarts containers in place, ADR 23.) To replace a container that serves, the new one is started
//! beside it and must be ready before the old one is stopped. Where the two would conflict, the new one is only
//! prepared beside it, and starts when the old one has ended.

pub(super) mod slot;
pub(super) mod turns;

use std::{cmp::Reverse, collections::BTreeMap};

use warren_manager_state::{Container, Desired, Mode};

use self::{
    slot::{KEPT_PER_SLOT, Slot},
    turns::{Pace, Turns},
};
use super::{
    fencing::free_volumes,
    plan::ReconcilePlan,
    view::{ServiceView, is_eligible},
};

/// Slots whose containers take turns to be replaced.
#[derive(Debug)]
pub(super) struct SlotGroup<'a> {
    pub(super) slots: Vec<Slot<'a>>,
    pub(super) pace: Pace,
}

/// Returns the slots that a service should have, and those that only its containers still have. Their target is the
/// service's current revision.
pub(super) fn wanted_and_surplus<'a>(view: &ServiceView<'a>) -> (Vec<Slot<'a>>, Vec<Slot<'a>>) {
    let (service, state) = (view.service, view.state);
    let mut containers = BTreeMap::<_, Vec<&Container>>::new();
    for container in state.containers_of(&service.id) {
        containers.entry((container.slot, container.pinned.as_ref())).or_default().push(container);
    }
    let slot = |(number, pinned), mut containers: Vec<&'a Container>| {
        // Containers from before schema 19 have only a time. If their leader's clock was ahead, they must not count as
        // the newest for long.
        containers.sort_by_key(|&it| Reverse((it.created_in, view.moment.past(it.created_at), it.created_at, &it.id)));
        Slot { number, pinned, containers, target: service.generation }
    };
    let keys = match state.mode_of(service) {
        _ if state.is_stopped(service) => Vec::new(),
        Mode::Replicated(replicas) => (1..=replicas).map(|number| (number, None)).collect(),
        Mode::Global => {
            let own = state.nodes().filter(|node| is_eligible(node, &service.spec.constraints));
            own.map(|node| (0, Some(&node.id))).collect()
        }
        Mode::Job => Vec::new(),
    };
    let wanted = keys.into_iter().map(|key| slot(key, containers.remove(&key).unwrap_or_default())).collect();
    (wanted, containers.into_iter().map(|(key, containers)| slot(key, containers)).collect())
}

/// Plans the containers of a service's slots.
pub(super) fn reconcile(
    plan: &mut ReconcilePlan,
    view: &ServiceView<'_>,
    groups: &[SlotGroup<'_>],
    surplus: &[Slot<'_>],
) {
    // Surplus containers leave first: a replacement may need their room.
    let is_shrinking = surplus
        .iter()
        .flat_map(|slot| &slot.containers)
        .any(|it| it.desired == Desired::Running || view.is_leaving(it));
    for SlotGroup { slots, pace } in groups {
        let mut turns = Turns::new(view, pace);
        for slot in slots {
            turns.add(slot, slot.reconcile(plan, view, &pace.watch, pace.bounds.surge > 0));
        }
        if !is_shrinking {
            turns.begin_next(plan);
        }
    }
    for slot in surplus {
        for container in &slot.containers {
            view.release(plan, container);
            if let Some(node) = &container.node {
                free_volumes(plan, view.state, container, (view.standing)(node), view.moment.now);
            }
        }
        let returns = view.state.is_stopped(view.service) && view.state.mode_of(view.service).has_slot(slot.number);
        slot.tidy(plan, if returns { KEPT_PER_SLOT } else { 0 });
    }
}
