//! Predicts which containers leave a node that is drained, or that shuts down.

use std::{collections::BTreeMap, sync::Arc};

use warren_manager_state::{
    Availability, Change, Container, ContainerState, Desired, Mode, NewContainer, State, Transaction, clock::Timestamp,
    ids::NodeId,
};

use crate::{Standing, plan::Moment, scheduler::Placements, view::ServiceView};

/// Whether a node that is shutting down still has containers that are on their way to other nodes.
pub fn has_moving(state: &State, node: &NodeId, standing: &dyn Fn(&NodeId) -> Standing, moment: Moment) -> bool {
    let is_moving = |container: &Container| {
        let Some(service) = state.service(&container.service) else { return false };
        // A service's containers move in turns, so one that finds no room or fails holds up the others.
        let is_stuck = state.containers_of(&service.id).any(|other| other.status.state == ContainerState::Pending)
            || state.later_in_slot(container).any(|later| later.status.state.is_failure());
        !is_stuck && ServiceView::new(service, state, standing, moment).moves_for_shutdown(container)
    };
    let mut running = state.containers_on(node).filter(|container| !container.status.state.is_terminal());
    running.any(|container| match container.desired {
        Desired::Running => is_moving(container),
        Desired::Draining => true,
        Desired::Removed => false,
    })
}

/// Returns the containers of a node for which `schedule` finds no other node, each with the reason. It runs on a copy of
/// the state.
pub fn unmovable<'a>(
    state: &'a State,
    node: &'a NodeId,
    now: Timestamp,
    schedule: impl FnOnce(&State) -> Placements,
) -> Vec<(&'a Arc<Container>, String)> {
    // A drain lets the runs of jobs finish.
    let is_run = |it: &Container| state.service(&it.service).is_some_and(|service| service.spec.mode == Mode::Job);
    let leaving: Vec<_> =
        state.containers_on(node).filter(|it| (it.is_live() || state.sleeps(it)) && !is_run(it)).collect();
    let refusals = schedule(&drained(state, node, &leaving, now)).refusals;
    let refusals: BTreeMap<_, _> = refusals.into_iter().map(|(id, why, _)| (id, why)).collect();
    let reason = |container: &Container| {
        let local = state.mounted_volumes(container).find(|volume| volume.node.as_ref() == Some(node));
        match local {
            Some(volume) => Some(format!("its volume {} is on this node", volume.name)),
            // A global service has its containers on the other nodes already.
            None if container.pinned.is_some() => None,
            None => refusals.get(&container.id).cloned(),
        }
    };
    leaving.into_iter().filter_map(|container| Some((container, reason(container)?))).collect()
}

/// Returns a state in which the node is drained, and the containers that leave it wait for a node under their ids.
fn drained(state: &State, node: &NodeId, leaving: &[&Arc<Container>], now: Timestamp) -> State {
    let drain =
        Change::SetNode { id: node.clone(), availability: Some(Availability::Drained), labels: BTreeMap::new() };
    let deletions = leaving.iter().map(|container| Change::DeleteContainer { id: container.id.clone() });
    let replacements = leaving.iter().filter_map(|container| {
        Some(Change::Create(NewContainer {
            id: container.id.clone(),
            service: container.service.clone(),
            generation: state.service(&container.service)?.generation,
            slot: container.slot,
            pinned: container.pinned.clone(),
            failures: 0,
            beside: None,
            starts_after: false,
            at: now,
        }))
    });
    let mut copy = state.clone();
    for change in [drain].into_iter().chain(deletions).chain(replacements) {
        // A replacement is rejected if its slot has one already.
        let _ = copy.apply(copy.revision() + 1, &Transaction { changes: vec![change], ..Transaction::default() });
    }
    copy
}

#[cfg(test)]
mod tests {
    use warren_manager_state::fixtures::{apply, container, founded, node, put, service};

    use super::*;
    use crate::{Health, scheduler};

    #[test]
    fn containers_that_leave_a_node_compete_for_the_remaining_room() {
        let mut state = founded();
        let mut web = service("s1", "web", 2);
        web.spec.resources.reservations.memory_bytes = 60;
        apply(&mut state, [node("a", 1000, 200), node("b", 1000, 100)].map(|it| Change::PutNode(Box::new(it))));
        apply(&mut state, [put(web.clone())]);
        for (id, slot) in [("c1", 1), ("c2", 2)] {
            let assign = Change::Assign { id: id.into(), node: "a".into(), at: Timestamp(1) };
            apply(&mut state, [Change::CreateContainer(Box::new(container(id, &web, slot, 1))), assign]);
        }
        let a = NodeId::from("a");
        let found = |health| unmovable(&state, &a, Timestamp(2), |state| scheduler::plan(state, |_| health));
        let left = found(Health::Ready);
        assert!(matches!(&left[..], [(it, why)] if it.slot == 2 && why.contains("1 not enough memory")), "{left:?}");
        assert_eq!(found(Health::Down).len(), 2);
    }
}
