//! Reconciliation: decides what must change so that the containers match what the services ask for. This is a pure
//! function of the state, the nodes' health and the time, and can be interrupted and repeated at any point.
//!
//! Managers never restart a container that has ended, but replace it by a new one in its slot. (Only a node that
//! reaches no manager restarts containers in place, ADR 23.) To replace a container that serves, the new one is started
//! beside it and must be ready before the old one is stopped. Where the two would conflict, the old one is stopped
//! first. On reachable nodes, a service never has more than one container above its desired number.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use warren_proto::v1::RestartCondition;
use warren_spec::{HEALTHY_AFTER, backoff};

use crate::{
    clock::Timestamp,
    control::{
        liveness::{Health, Standing},
        scheduler,
    },
    ids::{ContainerId, NodeId, ServiceId},
    state::{
        Availability, Change, Constraint, Container, ContainerState, DRAINING, Desired, Mode, NewContainer, Node,
        Service, State, Status, Volume, duration,
    },
};

#[cfg(test)]
mod tests;

/// Default of a service's `update_config.monitor`: how long a new container must have been ready before old ones are
/// stopped.
const MONITOR: Duration = Duration::from_secs(5);
/// Factor by which `update_config.monitor` is longer for a container whose predecessor has failed.
const MONITOR_FACTOR_AFTER_FAILURE: u32 = 6;
/// This long after the lease of a container or of its volume has expired, the unreachable node has certainly killed the
/// container.
const FENCED: Duration = Duration::from_secs(10);
/// Number of other nodes to try if a container with the restart condition `Never` cannot be started.
const OTHER_NODES: u32 = 2;
/// Maximum number of nodes per slot that are remembered because a container could not start there.
const FAILED_KEPT: usize = 16;
/// Number of ended containers that are kept per slot, for troubleshooting.
const KEPT_PER_SLOT: usize = 2;

/// A container to create.
#[derive(Clone, Debug, PartialEq)]
pub struct Creation {
    /// The service that it belongs to.
    pub service: Arc<Service>,
    /// Its slot.
    pub slot: u32,
    /// The only node that it may run on, for a global service.
    pub pinned: Option<NodeId>,
    /// Whether it replaces a container that ended by itself.
    pub replaces: bool,
    /// Number of consecutive failures before it.
    pub failures: u32,
    /// The container of the same slot that keeps serving until this one is ready.
    pub beside: Option<ContainerId>,
}

impl Creation {
    /// Returns the change that creates the container with this id.
    #[must_use]
    pub fn change(&self, id: ContainerId, at: Timestamp) -> Change {
        Change::Create(NewContainer {
            id,
            service: self.service.id.clone(),
            generation: self.service.generation,
            slot: self.slot,
            pinned: self.pinned.clone(),
            failures: self.failures,
            beside: self.beside.clone(),
            at,
        })
    }
}

/// The result of reconciliation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReconcilePlan {
    /// Containers to create.
    pub create: Vec<Creation>,
    /// Other changes.
    pub changes: Vec<Change>,
    /// When each of these services must be reconciled again, if nothing happens before.
    pub wakes: BTreeMap<ServiceId, Timestamp>,
}

impl ReconcilePlan {
    fn wake(&mut self, service: &ServiceId, at: Timestamp) {
        self.wakes.entry(service.clone()).and_modify(|known| *known = at.min(*known)).or_insert(at);
    }

    /// Returns the earliest time in [`Self::wakes`].
    #[must_use]
    pub fn wake_at(&self) -> Option<Timestamp> {
        self.wakes.values().min().copied()
    }

    fn remove(&mut self, container: &Container) {
        if container.desired != Desired::Removed {
            self.changes.push(Change::Remove { id: container.id.clone() });
        }
    }
}

/// The current time, by this leader's clock. The previous leader's clock may have been ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The current time.
    pub now: Timestamp,
    /// When this manager began to lead.
    pub leads_since: Timestamp,
}

impl From<Timestamp> for Moment {
    fn from(now: Timestamp) -> Self {
        Self { now, leads_since: now }
    }
}

impl Moment {
    /// Returns when a recorded event happened. A time in the future must be from an earlier leader's clock, and is
    /// replaced by the time at which this manager began to lead.
    fn past(self, at: Timestamp) -> Timestamp {
        if at > self.now { self.leads_since } else { at }
    }
}

/// The containers that a slot has had, newest first.
type Slot = Vec<Arc<Container>>;

/// Whether a node is eligible for containers with these constraints, regardless of its health and load.
pub(crate) fn is_eligible(node: &Node, constraints: &[Constraint]) -> bool {
    node.availability != Availability::Drained && constraints.iter().all(|constraint| constraint.allows(node))
}

/// A service that is being reconciled, with cached information about the nodes.
struct ServiceView<'a, F> {
    service: &'a Arc<Service>,
    state: &'a State,
    standing: &'a F,
    /// The nodes that its volumes are bound to.
    volumes_at: BTreeSet<&'a NodeId>,
    /// Whether any node would accept one of its containers now.
    taken_somewhere: OnceCell<bool>,
}

impl<'a, F: Fn(&NodeId) -> Standing> ServiceView<'a, F> {
    fn new(service: &'a Arc<Service>, state: &'a State, standing: &'a F) -> Self {
        let volumes_at = state
            .volumes_of(&service.stack, &service.spec.container)
            .filter_map(|volume| volume.node.as_ref())
            .collect();
        Self { service, state, standing, volumes_at, taken_somewhere: OnceCell::new() }
    }

    /// Whether a node would accept one of the service's containers now, regardless of the node's other containers.
    fn accepts_container(&self, node: &Node) -> bool {
        node.availability == Availability::Active
            && (self.standing)(&node.id).health == Health::Ready
            && is_eligible(node, &self.service.spec.constraints)
            && self.volumes_at.iter().all(|at| **at == node.id)
    }

    /// Whether a node would also run it. A global service's container is created for a node that would not, and stays
    /// pending to show the reason.
    fn can_take_over(&self, node: &Node) -> bool {
        self.accepts_container(node) && node.can_run(&self.service.stack)
    }

    fn is_taken_somewhere(&self) -> bool {
        *self.taken_somewhere.get_or_init(|| self.state.nodes().any(|node| self.can_take_over(node)))
    }

    /// Whether a container probably serves. After a change of leader, nodes that have not been heard from yet
    /// still receive requests.
    fn may_serve(&self, container: &Container) -> bool {
        let is_down = |node: &NodeId| (self.standing)(node).health == Health::Down;
        container.status.serves() && !container.node.as_ref().is_some_and(is_down)
    }

    fn is_reachable(&self, node: &NodeId) -> bool {
        (self.standing)(node).health.is_reachable()
    }

    /// Whether a container is lost with its node. `Err` contains the time until it will be, if the node stays down.
    ///
    /// A container is only lost if another node could run its replacement. Otherwise it is better left alone, because
    /// its node may come back first.
    fn lost(&self, container: &Container) -> Result<bool, Duration> {
        let Some(node) = &container.node else { return Ok(false) };
        let standing = (self.standing)(node);
        if standing.health != Health::Down || container.pinned.is_some() || !self.is_taken_somewhere() {
            return Ok(false);
        }
        let Some(fenced_after) = fenced_after(self.state, container) else { return Ok(false) };
        match duration(&self.service.spec.lost_after.unwrap_or_default())
            .max(fenced_after)
            .checked_sub(standing.down_for)
        {
            None | Some(Duration::ZERO) => Ok(true),
            Some(left) => Err(left),
        }
    }

    fn is_lost(&self, container: &Container) -> bool {
        self.lost(container) == Ok(true)
    }

    /// Whether a container is on a node that is not, or no longer, eligible for it.
    fn must_move(&self, container: &Container) -> bool {
        let node = container.node.as_ref().and_then(|node| self.state.node(node));
        node.is_some_and(|node| !is_eligible(node, &container.revision.constraints))
    }

    /// Whether a container has the service's current revision and is on an eligible node.
    fn is_current(&self, container: &Container) -> bool {
        container.revision.number == self.service.generation && !self.must_move(container)
    }

    /// Whether a container of the current revision has ended without being stopped by Warren.
    fn ended_by_itself(&self, container: &Container) -> bool {
        container.status.state.is_terminal()
            && container.desired == Desired::Running
            && container.revision.number == self.service.generation
    }

    /// Returns when a container that ended by itself is replaced; `None` for never.
    fn replaced_at(&self, slot: &Slot, ended: &Container, moment: Moment) -> Option<Timestamp> {
        let by_policy = replaced_at(self.service, ended, moment);
        by_policy.or_else(|| self.may_start_elsewhere(slot, ended).then_some(moment.now))
    }

    /// Whether a container could not be started, and there is still a node to try on which it has not failed. Its
    /// program never ran, so this is no restart.
    fn may_start_elsewhere(&self, slot: &Slot, ended: &Container) -> bool {
        let never_started = |it: &Container| {
            it.status.state == ContainerState::Failed
                && it.status.started_at.is_none()
                && it.status.exit_code.is_none()
                && it.revision.number == ended.revision.number
        };
        let has_failed_on = |node: &NodeId| slot.iter().any(|it| it.node.as_ref() == Some(node) && never_started(it));
        self.service.spec.restart.condition() == RestartCondition::Never
            && never_started(ended)
            && ended.pinned.is_none()
            && ended.failures < OTHER_NODES
            && self.state.nodes().any(|node| self.can_take_over(node) && !has_failed_on(&node.id))
    }

    /// Whether a container is being drained or stopped on a reachable node.
    fn is_leaving(&self, container: &Container) -> bool {
        container.desired != Desired::Running
            && !container.status.state.is_terminal()
            && container.node.as_ref().is_some_and(|node| self.is_reachable(node))
    }

    /// Returns the position of the outdated container to replace next.
    ///
    /// A container whose node has no room for a second one comes first. Its successor starts on another node, and a
    /// later one takes its place; if it came last, its node would be left with too few.
    fn next_to_replace<'c>(&self, mut outdated: impl Iterator<Item = &'c Container>) -> usize {
        let spec = &self.service.spec;
        if !self.state.starts_first(&self.service.stack, spec) {
            return 0;
        }
        let mut seen = BTreeSet::new();
        let mut is_full = |node: &'c NodeId| {
            seen.insert(node) && !scheduler::can_reserve(self.state, node, spec.resources.reservations)
        };
        outdated.position(|container| container.node.as_ref().is_some_and(&mut is_full)).unwrap_or(0)
    }

    /// Returns when a container that serves counts as stable. Old containers are kept until then, in case the new one
    /// fails shortly after it became ready.
    fn stable_at(&self, container: &Container, moment: Moment) -> Timestamp {
        let monitor = self.service.spec.update_config.unwrap_or_default().monitor.as_ref().map_or(MONITOR, duration);
        let proven = if container.failures > 0 { monitor * MONITOR_FACTOR_AFTER_FAILURE } else { monitor };
        moment.past(container.status.serves_since()).after(proven)
    }

    /// Stops a container. One that serves is drained first, unless its node is down and receives no connections anyway.
    fn release(&self, plan: &mut ReconcilePlan, container: &Container) {
        if container.desired != Desired::Running {
            return;
        }
        let id = container.id.clone();
        let drains = self.may_serve(container) && self.state.schema() >= DRAINING;
        plan.changes.push(if drains { Change::Drain { id } } else { Change::Remove { id } });
    }

    /// Whether a container that serves must be stopped before its successor is ready: no node has room for both, or the
    /// container must leave its node in any case.
    fn must_stop_first(&self, former: &Container, successor: &Container) -> bool {
        // After a change of leader, nodes that have not been heard from yet may have room.
        let is_complete = || self.state.nodes().all(|node| (self.standing)(&node.id).health != Health::Unknown);
        successor.status.state == ContainerState::Pending
            && is_complete()
            && (self.must_move(former)
                || scheduler::has_room_without(self.state, former, successor, |node| (self.standing)(node)))
    }

    /// Plans a container for a slot. `after` is the one that ended by itself, `beside` the one that serves until the
    /// new one is ready.
    fn creation(
        &self,
        (slot, pinned): &(u32, Option<NodeId>),
        after: Option<&Arc<Container>>,
        beside: Option<&Arc<Container>>,
    ) -> Creation {
        Creation {
            service: Arc::clone(self.service),
            slot: *slot,
            pinned: pinned.clone(),
            replaces: after.is_some(),
            failures: after.map_or(0, |last| failures_in_a_row(last)),
            beside: beside.map(|container| container.id.clone()),
        }
    }
}

/// How long a node must have been down before a container has certainly ended: its node kills it when the shortest of
/// its lease and those of its exclusive volumes expires. Zero if it may run twice; `None` if this is never certain.
fn fenced_after(state: &State, container: &Container) -> Option<Duration> {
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
fn give_up(plan: &mut ReconcilePlan, state: &State, container: &Container, now: Timestamp) {
    plan.remove(container);
    let is_fenced = fenced_after(state, container).is_some_and(|after| !after.is_zero());
    if let Some(node) = container.node.clone().filter(|_| is_fenced) {
        let message = "its node lost contact, and its lease has expired";
        let status = Box::new(Status::new(ContainerState::Failed, message, now));
        plan.changes.push(Change::Observe { id: container.id.clone(), node, status });
    }
}

/// Releases the exclusive volumes of a container that is not needed any more and whose node is down.
fn free_volumes(plan: &mut ReconcilePlan, state: &State, container: &Container, standing: Standing, now: Timestamp) {
    let fenced = fenced_after(state, container).filter(|after| !after.is_zero());
    if let Some(after) = fenced.filter(|_| standing.health == Health::Down && !container.status.state.is_terminal()) {
        match after.checked_sub(standing.down_for) {
            None | Some(Duration::ZERO) => give_up(plan, state, container, now),
            Some(left) => plan.wake(&container.service, now.after(left)),
        }
    }
}

/// Plans the changes for all services.
#[must_use]
pub fn plan<S: Into<Standing>>(
    state: &State,
    standing: impl Fn(&NodeId) -> S,
    moment: impl Into<Moment>,
) -> ReconcilePlan {
    let (mut plan, moment) = (ReconcilePlan::default(), moment.into());
    let standing = |node: &NodeId| standing(node).into();
    for service in state.services() {
        plan_service(&mut plan, &ServiceView::new(service, state, &standing), moment);
    }
    let orphaned = state.containers().filter(|container| state.service(&container.service).is_none());
    orphans(&mut plan, state, orphaned, &standing, moment.now);
    plan
}

/// Plans the changes for these services, which may have been deleted. The result for them is the same as that of
/// [`plan`].
#[must_use]
pub fn plan_some<S: Into<Standing>>(
    state: &State,
    services: &BTreeSet<ServiceId>,
    standing: impl Fn(&NodeId) -> S,
    moment: impl Into<Moment>,
) -> ReconcilePlan {
    let (mut plan, moment) = (ReconcilePlan::default(), moment.into());
    let standing = |node: &NodeId| standing(node).into();
    for id in services {
        match state.service(id) {
            Some(service) => plan_service(&mut plan, &ServiceView::new(service, state, &standing), moment),
            None => orphans(&mut plan, state, state.containers_of(id), &standing, moment.now),
        }
    }
    plan
}

fn plan_service(plan: &mut ReconcilePlan, view: &ServiceView<'_, impl Fn(&NodeId) -> Standing>, moment: Moment) {
    let (service, state) = (view.service, view.state);
    let mut slots = BTreeMap::<(u32, Option<NodeId>), Slot>::new();
    for container in state.containers_of(&service.id) {
        let key = (container.slot, container.pinned.clone());
        slots.entry(key).or_default().push(Arc::clone(container));
    }
    for slot in slots.values_mut() {
        // If an earlier leader's clock was ahead, its containers would otherwise count as the newest for a long time.
        let key = |container: &Arc<Container>| (moment.past(container.created_at), container.created_at);
        slot.sort_by(|a, b| (key(b), &b.id).cmp(&(key(a), &a.id)));
    }
    let wanted: Vec<(u32, Option<NodeId>)> = match service.spec.mode {
        Mode::Replicated(replicas) => (1..=replicas).map(|slot| (slot, None)).collect(),
        Mode::Global => {
            let own = state.nodes().filter(|node| is_eligible(node, &service.spec.constraints));
            own.map(|node| (0, Some(node.id.clone()))).collect()
        }
    };
    service_slots(plan, view, &slots, &wanted, moment);
}

fn service_slots(
    plan: &mut ReconcilePlan,
    view: &ServiceView<'_, impl Fn(&NodeId) -> Standing>,
    slots: &BTreeMap<(u32, Option<NodeId>), Slot>,
    wanted: &[(u32, Option<NodeId>)],
    moment: Moment,
) {
    let now = moment.now;
    let empty = Slot::new();
    // Whether all containers of the service are up and none is being stopped. Only then may the next one be replaced.
    let mut all_up = !slots.values().flatten().any(|container| view.is_leaving(container));
    // A container that no node has room for.
    let mut stranded: Option<Arc<Container>> = None;
    // When all new containers count as stable.
    let mut all_stable_at = Timestamp::default();
    let mut outdated = Vec::new();
    for key in wanted {
        let slot = slots.get(key).unwrap_or(&empty);
        for container in slot.iter().filter(|container| !container.status.state.is_terminal()) {
            match view.lost(container) {
                Ok(true) => give_up(plan, view.state, container, now),
                Ok(false) => {}
                Err(left) => plan.wake(&view.service.id, now.after(left)),
            }
        }
        // On a node that accepts no containers now, a global service's container is updated later and does not delay
        // the others.
        let pinned = key.1.as_ref().and_then(|node| view.state.node(node));
        let counts = pinned.is_none_or(|node| view.accepts_container(node));
        let runs = |container: &&Arc<Container>| {
            container.desired == Desired::Running && !container.status.state.is_terminal() && !view.is_lost(container)
        };
        let running: Vec<_> = slot.iter().filter(runs).collect();
        let planned = plan.changes.len();
        let verdict = if running.is_empty() {
            // A slot that stays empty does not delay the others.
            if counts && vacant(plan, view, key, slot, moment) { SlotProgress::Wait } else { SlotProgress::Up }
        } else if counts {
            occupied(plan, view, key, (slot, &running), moment)
        } else {
            SlotProgress::Up
        };
        match verdict {
            SlotProgress::Up => {}
            SlotProgress::New(stable_at) => all_stable_at = all_stable_at.max(stable_at),
            // Something changes in this slot first.
            SlotProgress::Wait if plan.changes.len() > planned => all_up = false,
            SlotProgress::Wait => {
                let waits = |it: &&&Arc<Container>| it.status.state == ContainerState::Pending && view.is_current(it);
                match running.iter().find(waits) {
                    // It is pinned to its node (global service): containers on other nodes cannot make room for it, so
                    // they do not wait for it either.
                    Some(_) if key.1.is_some() => {}
                    Some(waiting) => drop(stranded.get_or_insert_with(|| Arc::clone(waiting))),
                    None => all_up = false,
                }
            }
            SlotProgress::Outdated(container) => outdated.push((key, container)),
        }
        tidy(plan, slot, KEPT_PER_SLOT);
    }
    let planned = plan.changes.len();
    let wanted: BTreeSet<_> = wanted.iter().collect();
    for slot in slots.iter().filter(|(key, _)| !wanted.contains(key)).map(|(_, slot)| slot) {
        for container in slot {
            view.release(plan, container);
            if let Some(node) = &container.node {
                free_volumes(plan, view.state, container, (view.standing)(node), now);
            }
        }
        tidy(plan, slot, 0);
    }
    // Surplus containers leave first: a replacement may need their room.
    all_up &= plan.changes.len() == planned;
    let next = match &stranded {
        _ if !all_up => None,
        // Only a container that makes room for the stranded one, or must leave its node, is stopped.
        Some(successor) => outdated.into_iter().find(|(_, container)| view.must_stop_first(container, successor)),
        None => outdated.get(view.next_to_replace(outdated.iter().map(|(_, container)| &**container))).cloned(),
    };
    if let Some((key, container)) = next {
        // A container that only moves to another node is replaced by one of the same revision, so there is no new
        // revision to wait for.
        if all_stable_at > now && container.revision.number != view.service.generation {
            plan.wake(&view.service.id, all_stable_at);
        } else if stranded.is_none() && view.state.starts_first(&view.service.stack, &view.service.spec) {
            plan.create.push(view.creation(key, None, Some(&container)));
        } else {
            view.release(plan, &container);
        }
    }
}

/// The progress of a slot.
enum SlotProgress {
    /// The slot is up to date, or cannot make any more progress.
    Up,
    /// The slot is up to date, and its container counts as stable from this time on.
    New(Timestamp),
    /// The slot is being filled. No other container may be replaced meanwhile.
    Wait,
    /// This container serves, and is to be replaced when it is its turn.
    Outdated(Arc<Container>),
}

/// Decides what happens to the containers that run in a slot, which are sorted from newest to oldest.
fn occupied(
    plan: &mut ReconcilePlan,
    view: &ServiceView<'_, impl Fn(&NodeId) -> Standing>,
    key: &(u32, Option<NodeId>),
    (slot, running): (&Slot, &[&Arc<Container>]),
    moment: Moment,
) -> SlotProgress {
    let now = moment.now;
    let serves = |container: &&&Arc<Container>| {
        container.status.serves() && container.node.as_ref().is_none_or(|node| view.is_reachable(node))
    };
    let (current, former): (Vec<_>, Vec<_>) = running.iter().partition(|container| view.is_current(container));
    // If there are several, for example because a drained node is active again, the one that serves is kept.
    if let Some(stays) = current.iter().find(|container| serves(container)).or(current.last()) {
        let (is_up, stable_at) = (serves(&stays), view.stable_at(stays, moment));
        for other in running.iter().filter(|other| other.id != stays.id) {
            let is_replaced = is_up && (stable_at <= now || other.revision == stays.revision);
            if is_replaced || !view.may_serve(other) || view.must_stop_first(other, stays) {
                view.release(plan, other);
            } else if is_up {
                plan.wake(&view.service.id, stable_at);
            }
        }
        return match is_up && running.len() == 1 {
            true if stable_at > now => SlotProgress::New(stable_at),
            true => SlotProgress::Up,
            false => SlotProgress::Wait,
        };
    }
    // If several serve, one that has been stable is kept: the newest may be from an update that was superseded early.
    let is_stable = |container: &&&Arc<Container>| view.stable_at(container, moment) <= now;
    let mut candidates = former.iter().filter(|container| serves(container));
    let Some(serving) = candidates.clone().find(|it| is_stable(it)).or_else(|| candidates.next()) else {
        // Containers on unreachable nodes are kept, because they may still serve.
        for container in former.iter().filter(|it| it.node.as_ref().is_none_or(|node| view.is_reachable(node))) {
            view.release(plan, container);
        }
        return SlotProgress::Wait;
    };
    // These belong to an update that was superseded by another one.
    let overtaken = former.iter().filter(|container| container.id != serving.id);
    overtaken.for_each(|container| view.release(plan, container));
    if former.len() > 1 {
        return SlotProgress::Wait;
    }
    // A successor may have been started and have ended already.
    let mut successors = slot.iter().take_while(|container| container.id != serving.id);
    let Some(last) = successors.find(|container| view.ended_by_itself(container)) else {
        return SlotProgress::Outdated(Arc::clone(serving));
    };
    match view.replaced_at(slot, last, moment) {
        Some(due) if due > now => plan.wake(&view.service.id, due),
        Some(_) => plan.create.push(view.creation(key, Some(last), Some(serving))),
        // The successor has completed its task, so the old container is not needed any more.
        None if !last.status.state.is_failure() => view.release(plan, serving),
        // The restart policy allows no further attempt. The old containers keep running, in the other slots as well.
        None => {}
    }
    SlotProgress::Wait
}

/// Decides whether and when an empty slot gets a container. Returns whether it will get one.
fn vacant(
    plan: &mut ReconcilePlan,
    view: &ServiceView<'_, impl Fn(&NodeId) -> Standing>,
    key: &(u32, Option<NodeId>),
    slot: &Slot,
    moment: Moment,
) -> bool {
    let service = view.service;
    // The previous container must have ended, unless its node is lost. Even then, its removal must have been recorded
    // before: the node may be back by the time this plan is applied, and must then stop the container.
    let stays = |container: &Arc<Container>| {
        !container.status.state.is_terminal()
            && container.node.is_some()
            && (!view.is_lost(container) || container.desired == Desired::Running)
    };
    if slot.iter().any(stays) {
        return true;
    }
    // A container that was removed, or lost with its node, did not end by itself. Its slot is filled immediately.
    let ended_by_itself = slot.first().filter(|last| view.ended_by_itself(last));
    if let Some(last) = ended_by_itself {
        let Some(due) = view.replaced_at(slot, last, moment) else { return false };
        if due > moment.now {
            plan.wake(&service.id, due);
            return true;
        }
    }
    plan.create.push(view.creation(key, ended_by_itself, None));
    true
}

/// Returns when a container that ended by itself is replaced according to the restart policy; `None` for never.
fn replaced_at(service: &Service, ended: &Container, moment: Moment) -> Option<Timestamp> {
    let policy = service.spec.restart;
    let wanted = match policy.condition() {
        RestartCondition::Any | RestartCondition::Unspecified => true,
        RestartCondition::OnFailure => ended.status.state.is_failure(),
        RestartCondition::Never => false,
    };
    let failures = failures_in_a_row(ended);
    if !wanted || (policy.max_attempts > 0 && failures >= policy.max_attempts) {
        return None;
    }
    // `changed_at` is by the leader's clock, but `finished_at` is by the clock of the container runtime.
    Some(moment.past(ended.status.changed_at).after(backoff(duration(&policy.delay.unwrap_or_default()), failures)))
}

/// Returns when a container is replaced, if the restart policy delays this. `None` if the container has not ended, will
/// not be replaced, or has been replaced.
#[must_use]
pub fn next_try(service: &Service, container: &Container, moment: impl Into<Moment>) -> Option<Timestamp> {
    let moment = moment.into();
    let is_last = container.status.state.is_terminal()
        && container.desired == Desired::Running
        && container.revision.number == service.generation;
    let is_wanted = match service.spec.mode {
        Mode::Replicated(replicas) => container.slot <= replicas,
        Mode::Global => true,
    };
    replaced_at(service, container, moment).filter(|at| is_last && is_wanted && *at > moment.now)
}

/// Returns the number of consecutive failures, including this one. If the container ran well for `HEALTHY_AFTER`, the
/// count starts again.
fn failures_in_a_row(last: &Container) -> u32 {
    if !last.status.state.is_failure() {
        return 0;
    }
    let ran = last.status.started_at.zip(last.status.finished_at);
    let before = last.status.failures.unwrap_or(last.failures);
    if ran.is_some_and(|(from, to)| to.since(from) >= HEALTHY_AFTER) { 1 } else { before + 1 }
}

/// Deletes the records of a slot's removed containers that never had a node, and of its ended containers except for the
/// newest `keep`. Unless `keep` is 0, it also keeps, for each node, the latest container that could not start there, so
/// that the scheduler avoids that node.
fn tidy(plan: &mut ReconcilePlan, slot: &Slot, keep: usize) {
    let newest = slot.first().map_or(0, |container| container.revision.number);
    let mut failed_on = BTreeSet::new();
    let mut tells_of_a_node = |container: &Container| {
        let never_started = container.status.state.is_failure() && container.status.started_at.is_none();
        never_started
            && container.revision.number == newest
            && failed_on.len() < FAILED_KEPT
            && failed_on.insert(container.node.clone())
    };
    let ended = slot.iter().filter(|container| container.status.state.is_terminal()).enumerate();
    let ended = ended.filter(|(at, container)| keep == 0 || (!tells_of_a_node(container) && *at >= keep));
    let ended = ended.map(|(_, container)| container);
    let moot = slot.iter().filter(|container| {
        container.desired == Desired::Removed && container.node.is_none() && !container.status.state.is_terminal()
    });
    for container in ended.chain(moot) {
        plan.changes.push(Change::DeleteContainer { id: container.id.clone() });
    }
}

/// Removes the containers of deleted services.
fn orphans<'a>(
    plan: &mut ReconcilePlan,
    state: &State,
    containers: impl Iterator<Item = &'a Arc<Container>>,
    standing: &impl Fn(&NodeId) -> Standing,
    now: Timestamp,
) {
    for container in containers {
        let Some(node) = container.node.as_ref().filter(|_| !container.status.state.is_terminal()) else {
            plan.changes.push(Change::DeleteContainer { id: container.id.clone() });
            continue;
        };
        plan.remove(container);
        free_volumes(plan, state, container, standing(node), now);
    }
}
