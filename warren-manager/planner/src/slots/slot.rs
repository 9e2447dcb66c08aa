//! One slot: keeps a container of the target revision running in it.

use std::{collections::BTreeSet, ops::RangeInclusive, sync::Arc, time::Duration};

use warren_manager_state::{Change, Container, ContainerState, Desired, Service, clock::Timestamp, ids::NodeId};
use warren_proto::v1::{RestartCondition, ScalingPhase};
use warren_rollout::restart::backoff;

use crate::{
    plan::{Creation, Moment, ReconcilePlan},
    view::ServiceView,
};

/// Default of a service's `update_config.monitor`.
const MONITOR: Duration = Duration::from_secs(5);
/// Factor by which `update_config.monitor` is longer for a container whose predecessor has failed.
const MONITOR_FACTOR_AFTER_FAILURE: u32 = 6;
/// Number of other nodes to try if a container with the restart condition `Never` cannot be started.
const OTHER_NODES: u32 = 2;
/// Maximum number of nodes per slot that are remembered because a container could not start there.
const FAILED_KEPT: usize = 16;
/// Range of the delay between the starts of a service that clients wait for. It doubles with each failure.
const WAKE_RETRY: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(16);
/// Number of ended containers that are kept per slot, for troubleshooting.
pub(crate) const KEPT_PER_SLOT: usize = 2;

/// A place for one container of a service.
#[derive(Clone, Debug)]
pub(crate) struct Slot<'a> {
    /// From 1; 0 for a global service.
    pub(crate) number: u32,
    /// The node, for a global service.
    pub(crate) pinned: Option<&'a NodeId>,
    /// The containers that it has had, newest first.
    pub(crate) containers: Vec<&'a Container>,
    /// The revision that it should run.
    pub(crate) target: u64,
}

/// How long a ready container is watched. The one that it replaces is kept meanwhile, in case it fails.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Watch {
    pub(crate) lasts: Duration,
    /// For a container whose predecessor has failed.
    pub(crate) lasts_after_failure: Duration,
    /// Time before this does not count.
    pub(crate) since: Timestamp,
    /// Containers that were ready by this time are not watched.
    pub(crate) waived_until: Option<Timestamp>,
}

/// The progress of a slot.
#[derive(Clone, Copy, Debug)]
pub(super) enum SlotProgress<'a> {
    /// It stays as it is, and does not delay the others.
    Idle,
    /// Its only running container has the target revision and serves.
    Up(&'a Container),
    /// This container serves, and is to be replaced when it is its turn.
    Outdated(&'a Container),
    /// This container serves, and its successor is prepared to start once it has ended.
    Prepared(&'a Container),
    /// It is being filled, or one container is taking over from another.
    Changing,
    /// No node has room for its container of the target revision. `former` serves meanwhile.
    Stranded { pending: &'a Container, former: Option<&'a Container> },
}

impl Watch {
    /// Returns the watch that a service's `update_config.monitor` asks for.
    pub(crate) fn new(monitor: Option<Duration>) -> Self {
        let lasts = monitor.unwrap_or(MONITOR);
        Self { lasts, lasts_after_failure: lasts * MONITOR_FACTOR_AFTER_FAILURE, ..Self::default() }
    }

    /// Returns when a container that serves counts as stable.
    pub(crate) fn stable_at(&self, container: &Container, moment: Moment) -> Timestamp {
        let ready_at = container.status.serves_since();
        if Some(ready_at) <= self.waived_until {
            return moment.past(ready_at);
        }
        let lasts = if container.failures > 0 { self.lasts_after_failure } else { self.lasts };
        moment.past(ready_at).max(self.since).after(lasts)
    }
}

impl<'a> Slot<'a> {
    /// Its containers that should run and have not ended, newest first.
    pub(crate) fn live(&self) -> impl DoubleEndedIterator<Item = &'a Container> {
        self.containers.iter().copied().filter(|container| container.is_live())
    }

    /// Its containers that have ended, newest first.
    pub(super) fn ended(&self) -> impl Iterator<Item = &'a Container> {
        self.containers.iter().copied().filter(|container| container.status.state.is_terminal())
    }

    /// Whether its newest container has the target revision, has ended with success, and is not restarted.
    pub(crate) fn has_completed(&self, view: &ServiceView<'_>) -> bool {
        self.containers.first().is_some_and(|last| {
            self.ended_by_itself(last) && !last.status.state.is_failure() && self.replaced_at(view, last).is_none()
        })
    }

    /// Returns its newest container of the target revision, if that has failed and gets no successor.
    pub(crate) fn final_failure(&self, view: &ServiceView<'_>) -> Option<&'a Container> {
        let last = self.containers.iter().copied().find(|it| it.revision.number == self.target)?;
        let has_failed = self.ended_by_itself(last) && last.status.state.is_failure();
        (has_failed && self.replaced_at(view, last).is_none()).then_some(last)
    }

    /// Whether it is restarted again and again because its containers exit with success before they are ready.
    pub(crate) fn keeps_exiting(&self) -> bool {
        let completed = self.ended().filter(|it| self.ended_by_itself(it) && !it.status.state.is_failure());
        let unready = completed.filter_map(|it| it.status.readiness.as_ref()).filter(|it| !it.ipv4 && !it.ipv6);
        unready.count() >= KEPT_PER_SLOT
    }

    /// Whether it belongs to a node that accepts no containers now. A global service's container is updated later
    /// there, and does not delay the others.
    pub(crate) fn is_postponed(&self, view: &ServiceView<'_>) -> bool {
        self.pinned.and_then(|node| view.state.node(node)).is_some_and(|node| !view.accepts_container(node))
    }

    /// Plans everything that need not wait for other slots.
    pub(super) fn reconcile(
        &self,
        plan: &mut ReconcilePlan,
        view: &ServiceView<'_>,
        watch: &Watch,
        may_surge: bool,
    ) -> SlotProgress<'a> {
        for container in self.containers.iter().filter(|container| !container.status.state.is_terminal()) {
            view.give_up_if_lost(plan, container);
        }
        let running: Vec<_> = self.live().filter(|container| !view.is_lost(container)).collect();
        let may_stay = |container: &Container| !view.must_move(container) && !view.moves_for_shutdown(container);
        let mut current = running.iter().filter(|it| it.revision.number == self.target && may_stay(it));
        // If there are several, for example because a drained node is active again, the one that serves is kept.
        let stays = current.clone().find(|container| view.serves(container)).or_else(|| current.next_back());
        let progress = match stays {
            _ if self.is_postponed(view) => SlotProgress::Idle,
            Some(stays) => hand_over(plan, view, &running, stays, watch),
            None if running.is_empty() => self.vacant(plan, view),
            None => self.outdated(plan, view, &running, may_surge),
        };
        self.tidy(plan, KEPT_PER_SLOT);
        progress
    }

    /// Decides what happens if all running containers are to be replaced.
    fn outdated(
        &self,
        plan: &mut ReconcilePlan,
        view: &ServiceView<'_>,
        former: &[&'a Container],
        may_surge: bool,
    ) -> SlotProgress<'a> {
        let now = view.moment.now;
        // If several serve, one that has been stable is kept: the newest may be from an update that was superseded.
        let watch = Watch::new(view.service.spec.update_policy().monitor);
        let candidates = former.iter().copied().filter(|container| view.serves(container));
        let Some(serving) = candidates.min_by_key(|container| watch.stable_at(container, view.moment) > now) else {
            // Containers on unreachable nodes are kept, because they may still serve.
            for container in former.iter().filter(|it| it.node.as_ref().is_none_or(|node| view.is_reachable(node))) {
                view.release(plan, container);
            }
            return SlotProgress::Changing;
        };
        // These belong to an update that was superseded by another one.
        let overtaken = former.iter().filter(|container| container.id != serving.id);
        overtaken.for_each(|container| view.release(plan, container));
        if former.len() > 1 {
            return SlotProgress::Changing;
        }
        // A successor may have been started or prepared, and have ended already. Otherwise such a container only seems
        // newer: a leader whose clock was ahead created it before schema 19.
        let is_successor = |container: &Container| may_surge || container.follows(serving);
        let mut later = self.containers.iter().take_while(|container| container.id != serving.id);
        let Some(last) = later.find(|container| is_successor(container) && self.ended_by_itself(container)) else {
            return SlotProgress::Outdated(serving);
        };
        match self.replaced_at(view, last) {
            Some(due) if due > now => plan.wake(&view.service.id, due),
            Some(_) if may_surge => plan.create.push(self.creation(view, Some(last), Some(serving))),
            Some(_) if view.prepares_successor_of(serving) => {
                plan.create.push(self.preparation(view, Some(last), serving));
            }
            Some(_) => return SlotProgress::Outdated(serving),
            // The successor has completed its task, so the old container is not needed any more.
            None if !last.status.state.is_failure() => view.release(plan, serving),
            // The restart policy allows no further attempt. The old container keeps running, and the slot its turn.
            None => {}
        }
        SlotProgress::Changing
    }

    /// Decides whether and when an empty slot gets a container.
    fn vacant(&self, plan: &mut ReconcilePlan, view: &ServiceView<'_>) -> SlotProgress<'a> {
        // The previous container must have ended, unless its node is lost. Even then, its removal must have been
        // recorded before: the node may be back by the time this plan is applied, and must then stop the container.
        let stays = |container: &&Container| {
            !container.status.state.is_terminal()
                && container.node.is_some()
                && (!view.is_lost(container) || container.desired == Desired::Running)
                && !view.may_start_beside(container)
        };
        if self.containers.iter().any(stays) {
            return SlotProgress::Changing;
        }
        // A container that was removed, or lost with its node, did not end by itself. Its slot is filled immediately.
        let ended = self.containers.first().copied().filter(|last| self.ended_by_itself(last));
        match ended.map_or(Some(view.moment.now), |last| self.replaced_at(view, last)) {
            None => return SlotProgress::Idle,
            Some(due) if due > view.moment.now => plan.wake(&view.service.id, due),
            Some(_) => plan.create.push(self.creation(view, ended, None)),
        }
        SlotProgress::Changing
    }

    /// Whether a container of the target revision has ended without being stopped by Warren.
    fn ended_by_itself(&self, container: &Container) -> bool {
        container.status.state.is_terminal()
            && container.desired == Desired::Running
            && container.revision.number == self.target
    }

    /// Returns when a container that ended by itself is replaced; `None` for never.
    fn replaced_at(&self, view: &ServiceView<'_>, ended: &Container) -> Option<Timestamp> {
        let by_policy = restarted_at(view.service, ended, view.moment);
        let earliest = by_policy.into_iter().chain(woken_at(view, ended)).min();
        earliest.or_else(|| self.may_start_elsewhere(view, ended).then_some(view.moment.now))
    }

    /// Whether a container could not be started, and there is still a node to try on which it has not failed. Its
    /// program never ran, so this is no restart.
    fn may_start_elsewhere(&self, view: &ServiceView<'_>, ended: &Container) -> bool {
        let never_started = |it: &Container| {
            it.status.state == ContainerState::Failed
                && it.status.started_at.is_none()
                && it.status.exit_code.is_none()
                && it.revision.number == ended.revision.number
        };
        let has_failed_on =
            |node: &NodeId| self.containers.iter().any(|it| it.node.as_ref() == Some(node) && never_started(it));
        view.service.spec.restart.condition() == RestartCondition::Never
            && never_started(ended)
            && ended.pinned.is_none()
            && ended.failures < OTHER_NODES
            && view.state.nodes().any(|node| view.accepts_container(node) && !has_failed_on(&node.id))
    }

    /// Plans a container. `after` is the one that ended by itself, `beside` the one that serves until it is ready.
    pub(super) fn creation(
        &self,
        view: &ServiceView<'_>,
        after: Option<&Container>,
        beside: Option<&Container>,
    ) -> Creation {
        Creation {
            service: Arc::clone(view.service),
            revision: self.target,
            slot: self.number,
            pinned: self.pinned.cloned(),
            replaces: after.is_some(),
            failures: after.map_or(0, |last| last.exit().failures()),
            beside: beside.map(|container| container.id.clone()),
            starts_after: false,
        }
    }

    /// Like [`Self::creation`], for a container that is only prepared while its predecessor serves.
    pub(super) fn preparation(
        &self,
        view: &ServiceView<'_>,
        after: Option<&Container>,
        predecessor: &Container,
    ) -> Creation {
        Creation { starts_after: true, ..self.creation(view, after, Some(predecessor)) }
    }

    /// Deletes the records of removed containers that never had a node, and of ended containers except for the newest
    /// `keep`. Unless `keep` is 0, it also keeps, for each node, the latest container that could not start there, so
    /// that the scheduler avoids that node.
    pub(super) fn tidy(&self, plan: &mut ReconcilePlan, keep: usize) {
        let newest = self.containers.first().map_or(0, |container| container.revision.number);
        let mut failed_on = BTreeSet::new();
        let mut tells_of_a_node = |container: &Container| {
            let never_started = container.status.state.is_failure() && container.status.started_at.is_none();
            never_started
                && container.revision.number == newest
                && failed_on.len() < FAILED_KEPT
                && failed_on.insert(container.node.clone())
        };
        let ended = self.ended().enumerate();
        let ended = ended.filter(|(at, container)| keep == 0 || (!tells_of_a_node(container) && *at >= keep));
        let ended = ended.map(|(_, container)| container);
        let moot = self.containers.iter().copied().filter(|container| {
            container.desired == Desired::Removed && container.node.is_none() && !container.status.state.is_terminal()
        });
        for container in ended.chain(moot) {
            plan.changes.push(Change::DeleteContainer { id: container.id.clone() });
        }
    }
}

/// Stops the other running containers of a slot as soon as the one that `stays` does not need them any more.
fn hand_over<'a>(
    plan: &mut ReconcilePlan,
    view: &ServiceView<'_>,
    running: &[&'a Container],
    stays: &'a Container,
    watch: &Watch,
) -> SlotProgress<'a> {
    let (is_up, stable_at) = (view.serves(stays), watch.stable_at(stays, view.moment));
    let mut others = running.iter().copied().filter(|other| other.id != stays.id);
    let mut releases_any = false;
    for other in others.clone() {
        let is_replaced = is_up && (stable_at <= view.moment.now || other.revision == stays.revision);
        if is_replaced || !view.may_serve(other) {
            view.release(plan, other);
            releases_any = true;
        } else if is_up {
            plan.wake(&view.service.id, stable_at);
        }
    }
    let is_on_trial = || view.state.active_deployment(&view.service.id).is_some_and(|it| it.is_trial);
    match others.next() {
        None if is_up => SlotProgress::Up(stays),
        // It may never recover, and must not hold up a drain or a rollback.
        None if stays.stays_unhealthy() && !is_on_trial() => SlotProgress::Idle,
        Some(former) if stays.follows(former) && stays.status.is_prepared() && !releases_any => {
            SlotProgress::Prepared(former)
        }
        former if stays.status.state == ContainerState::Pending && !releases_any => {
            SlotProgress::Stranded { pending: stays, former }
        }
        _ => SlotProgress::Changing,
    }
}

/// Returns when a container that ended by itself is replaced because its service is waking, whatever the restart policy.
fn woken_at(view: &ServiceView<'_>, ended: &Container) -> Option<Timestamp> {
    let scaling = view.state.scaling(&view.service.id).filter(|scaling| scaling.phase == ScalingPhase::Waking)?;
    // A deployment must see the failures of the containers that it starts.
    let is_tried =
        ended.status.changed_at > scaling.changed_at && view.state.active_deployment(&view.service.id).is_some();
    let delay = backoff(*WAKE_RETRY.start(), ended.exit().failures()).min(*WAKE_RETRY.end());
    (!is_tried).then(|| view.moment.past(ended.status.changed_at).after(delay))
}

/// Returns when a container that ended by itself is replaced according to the restart policy; `None` for never.
pub(crate) fn restarted_at(service: &Service, ended: &Container, moment: Moment) -> Option<Timestamp> {
    let delay = ended.exit().restart_after(&service.spec.restart)?;
    // `changed_at` is by the leader's clock, but `finished_at` is by the clock of the container runtime.
    Some(moment.past(ended.status.changed_at).after(delay))
}
