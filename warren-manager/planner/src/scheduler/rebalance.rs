//! Chooses the fewest containers that must move for a service to be spread evenly. Their replacements are placed like
//! any other container.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    sync::Arc,
};

use warren_manager_state::{
    Container, Mode, Service, State,
    ids::{ContainerId, NodeId},
};
use warren_proto::v1::{self, RestartCondition};

use super::{FAILED, Outlook, Round, Wanted, by_slot::has_placement, refusal::words};
use crate::Standing;

/// The result of planning a rebalance.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RebalancePlan {
    /// The containers to replace.
    pub moved: BTreeSet<ContainerId>,
    /// Why nodes can take no more of the service's containers, like `1 cordoned`.
    pub unsuitable_nodes: String,
}

/// Why a service cannot be rebalanced.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Immovable {
    /// It is a global service.
    #[error("it is a global service, with one container on every node")]
    Global,
    /// Its containers must not run again.
    #[error("its restart policy is never, and a moved container would run a second time")]
    RunsOnce,
    /// It is being updated.
    #[error("its containers are being replaced; try again when the update has finished")]
    Updating,
}

/// Plans moves until no node, or group of nodes, has two containers more than another that could take one.
///
/// # Errors
///
/// When the service's containers must not be moved.
pub fn plan(
    state: &State,
    service: &Service,
    standing: impl Fn(&NodeId) -> Standing,
    listens: impl Fn(&NodeId, u32, v1::Protocol) -> bool,
) -> Result<RebalancePlan, Immovable> {
    let movable = movable(state, service, &standing)?;
    let Some(&(_, sample)) = movable.first() else { return Ok(RebalancePlan::default()) };
    let wanted = Wanted::new(state, sample);
    let mut round = Round::begin(state, &[sample], standing);
    round.avoid_processes(&[sample], listens);
    round.avoid_failures(state, &[sample]);
    let moved = if has_placement(service) {
        level_groups(state, service, &movable, &mut round, |round, at, _| round.fits(at, &wanted))
    } else {
        level(&movable, counts(&round, service), |at| {
            let fits = round.fits(at, &wanted);
            if fits {
                round.fill(sample, &wanted, at);
            }
            fits
        })
    };
    Ok(RebalancePlan { moved, unsuitable_nodes: words(&round.refusals(None, &wanted), &wanted.revision).join("; ") })
}

/// Plans moves for a service that has just been scaled down. The highest slots are removed wherever they run, so
/// containers move to the places that those vacate, as if the fullest nodes had lost theirs.
///
/// Nobody asked for these moves, so there are none if they could lose requests, files or the progress of a job.
pub fn after_scale_down(
    state: &State,
    service: &Service,
    standing: impl Fn(&NodeId) -> Standing,
) -> BTreeSet<ContainerId> {
    let spec = &service.spec;
    if !state.starts_first(&service.stack, spec)
        || spec.writes_files()
        || spec.restart.condition() != RestartCondition::Any
    {
        return BTreeSet::new();
    }
    let movable = movable(state, service, &standing).unwrap_or_default();
    let Some(&(most, sample)) = movable.first() else { return BTreeSet::new() };
    let surplus =
        state.containers_of(&service.id).filter(|it| it.is_live() && !state.mode_of(service).has_slot(it.slot));
    let left: Vec<_> = surplus.filter_map(|container| container.node.as_ref()).collect();
    // A round looks at all containers of the cluster, and one apply may scale down many services.
    let fullest = movable.iter().take_while(|(count, _)| count + 1 >= most);
    let fullest: BTreeSet<_> = fullest.filter_map(|(_, container)| container.node.as_ref()).collect();
    if !has_placement(service) && (most < 2 || left.iter().all(|node| fullest.contains(node))) {
        return BTreeSet::new();
    }
    let mut round = Round::begin(state, &[sample], standing);
    round.avoid_failures(state, &[sample]);
    let mut vacated = vec![0_u32; round.candidates.len()];
    for &at in left.into_iter().filter_map(|node| round.by_id.get(node)) {
        let candidate = &round.candidates[at];
        let is_eligible = spec.constraints.iter().all(|constraint| constraint.allows(&candidate.node));
        vacated[at] += u32::from(is_eligible && candidate.closed.is_none());
    }
    if has_placement(service) {
        return level_groups(state, service, &movable, &mut round, |_, at, received| received < vacated[at]);
    }
    level(&movable, counts(&round, service), |at| {
        let is_vacated = vacated[at] > 0;
        vacated[at] -= u32::from(is_vacated);
        is_vacated
    })
}

/// Returns the containers in the order in which they would move, each with the number of the service's containers that
/// its node has until then.
fn movable<'a>(
    state: &'a State,
    service: &'a Service,
    standing: impl Fn(&NodeId) -> Standing,
) -> Result<Vec<(u32, &'a Arc<Container>)>, Immovable> {
    if service.spec.mode == Mode::Global {
        return Err(Immovable::Global);
    }
    if service.spec.runs_once() {
        return Err(Immovable::RunsOnce);
    }
    let mut by_node = BTreeMap::<&NodeId, Vec<_>>::new();
    for container in state.containers_of(&service.id).filter(|container| container.is_live()) {
        if container.revision.number != service.generation {
            return Err(Immovable::Updating);
        }
        if let Some(node) = &container.node
            && standing(node).health.is_reachable()
            && Outlook::of(state, container) == Outlook::Current
        {
            by_node.entry(node).or_default().push(container);
        }
    }
    let mut movable = Vec::new();
    for mut containers in by_node.into_values() {
        // Those that have written to project files count, but would be replaced on the same node.
        let can_move = |container: &Container| container.status.written_copies.is_empty();
        containers.sort_by_key(|container| (can_move(container), container.slot));
        movable.extend((1_u32..).zip(containers).filter(|(_, container)| can_move(container)));
    }
    movable.sort_by_key(|(count, container)| Reverse((*count, container.slot)));
    Ok(movable)
}

/// Returns the number of a service's containers on each node, with the penalties for failed starts.
fn counts(round: &Round, service: &Service) -> Vec<u32> {
    (0..round.candidates.len()).map(|at| round.count(&service.id, at).current).collect()
}

/// Moves containers to the emptiest nodes while that improves the spread. `reserve` takes the room for one on a node,
/// and returns whether there was any.
fn level(
    movable: &[(u32, &Arc<Container>)],
    counts: Vec<u32>,
    mut reserve: impl FnMut(usize) -> bool,
) -> BTreeSet<ContainerId> {
    let mut targets: BinaryHeap<_> = counts.into_iter().zip(0_usize..).map(Reverse).collect();
    let mut moved = BTreeSet::new();
    while let Some(&(at_source, container)) = movable.get(moved.len())
        && let Some(Reverse((at_target, target))) = targets.pop()
        && at_target + 1 < at_source
    {
        if reserve(target) {
            moved.insert(container.id.clone());
            targets.push(Reverse((at_target + 1, target)));
        }
    }
    moved
}

/// Like [`level`], for a service with a `placement`: moves containers off nodes above the limit, then out of the fullest
/// groups. `has_room` tells whether a node that has received so many can take another.
fn level_groups(
    state: &State,
    service: &Service,
    movable: &[(u32, &Arc<Container>)],
    round: &mut Round,
    has_room: impl Fn(&Round, usize, u32) -> bool,
) -> BTreeSet<ContainerId> {
    let mut ranking = round.ranking(state, service, service.generation);
    let mut sources = BTreeMap::<usize, Vec<&Container>>::new();
    for (_, container) in movable.iter().rev() {
        if let Some(at) = round.home(container)
            && container.node.as_ref() == Some(&round.candidates[at].node.id)
        {
            sources.entry(at).or_default().push(container);
        }
    }
    let mut received = vec![0; round.candidates.len()];
    let mut moved = BTreeSet::new();
    while let Some(source) = ranking.topology.fullest(sources.keys().copied()) {
        ranking.topology.remove(source);
        let is_better = |at| {
            let penalty = |node| if node == source { 0 } else { ranking.penalty(node) };
            ranking.topology.exceeds_limit(source, 1)
                || ranking.topology.compare([at, source], Some(source), penalty).is_lt()
        };
        let fits =
            |at| at != source && ranking.penalty(at) < FAILED && is_better(at) && has_room(round, at, received[at]);
        if let Some(container) = sources.get_mut(&source).and_then(Vec::pop)
            && let Some(target) = round.best(&ranking, container, fits)
        {
            ranking.topology.add(target);
            round.settle(container, &Wanted::new(state, container), target);
            received[target] += 1;
            moved.insert(container.id.clone());
            sources.retain(|_, containers| !containers.is_empty());
        } else {
            ranking.topology.add(source);
            sources.remove(&source);
        }
    }
    moved
}
