//! How far the slots of a service are on their way to its current revision.

use std::cmp::Reverse;

use warren_manager_state::{Container, ContainerState, Deployment, Desired, UpdatePolicy};

use crate::{Health, slots::slot::Slot, verdict::Doubts, view::ServiceView};

/// Everything that the updater decides by, except for the deployment and its verdict.
pub(super) struct Survey<'a> {
    pub(super) view: &'a ServiceView<'a>,
    pub(super) policy: &'a UpdatePolicy,
    /// The slots that a deployment waits for.
    pub(super) slots: Vec<SurveyedSlot<'a>>,
    pub(super) doubts: Doubts,
}

/// A slot's old and new containers. Those on nodes that a new leader has not heard from count as they were reported.
pub(super) struct SurveyedSlot<'a> {
    pub(super) slot: &'a Slot<'a>,
    /// Whether it has a new container that Warren has not stopped.
    pub(super) has_begun: bool,
    /// The new container that serves.
    pub(super) serving: Option<&'a Container>,
    /// Whether a new container serves, has completed its task, or is accepted although it stays unhealthy.
    pub(super) is_ready: bool,
    /// The new container that stays unhealthy.
    pub(super) unhealthy: Option<&'a Container>,
    pub(super) old_serves: bool,
    /// The number of old containers that should run, or are being stopped on a node that is not down.
    pub(super) old: usize,
}

impl<'a> Survey<'a> {
    pub(super) fn new(
        view: &'a ServiceView<'a>,
        policy: &'a UpdatePolicy,
        slots: &'a [Slot<'a>],
        deployment: &Deployment,
    ) -> Self {
        let is_awaited = |slot: &Slot<'_>| {
            !slot.is_postponed(view) || slot.pinned.is_some_and(|node| (view.standing)(node).health == Health::Unknown)
        };
        // A deployment that can update no slot has not succeeded.
        let awaits_all = !slots.iter().any(is_awaited);
        let awaited = slots.iter().filter(|slot| awaits_all || is_awaited(slot));
        // Otherwise a service whose health check never succeeds could not be updated, nor a rollback to it end.
        let accepts_unhealthy = deployment.served == 0 || deployment.restores.is_some();
        Self {
            view,
            policy,
            doubts: Doubts::default(),
            slots: awaited.map(|slot| SurveyedSlot::new(view, slot, accepts_unhealthy)).collect(),
        }
    }

    pub(super) fn count(&self, is_counted: impl Fn(&SurveyedSlot<'_>) -> bool) -> usize {
        self.slots.iter().filter(|slot| is_counted(slot)).count()
    }

    /// Whether all slots are updated. Those for which the cluster had no room before either need not be.
    pub(super) fn is_complete(&self, deployment: &Deployment) -> bool {
        let is_pending = |it: &Container| it.status.state == ContainerState::Pending;
        let may_be_pending = self.count(|it| it.is_ready) >= deployment.served.max(1);
        self.slots.iter().all(|it| it.is_updated() || (may_be_pending && it.old == 0 && it.slot.live().any(is_pending)))
    }

    /// Returns the slots that run a new container beside the old one: the share of a canary step, or all.
    pub(super) fn side_by_side(&self, deployment: &Deployment) -> Vec<&SurveyedSlot<'a>> {
        let mut chosen: Vec<_> = self.slots.iter().collect();
        chosen.sort_by_key(|slot| Reverse((slot.has_begun, slot.old_serves && !slot.has_begun)));
        chosen.truncate((chosen.len() * deployment.step_weight().unwrap_or(100) as usize).div_ceil(100));
        chosen
    }
}

impl<'a> SurveyedSlot<'a> {
    fn new(view: &ServiceView<'_>, slot: &'a Slot<'a>, accepts_unhealthy: bool) -> Self {
        let is_new = |container: &Container| container.revision.number == slot.target;
        let old = slot.containers.iter().filter(|it| !is_new(it) && (it.is_live() || view.is_leaving(it)));
        let serving = slot.live().rfind(|container| is_new(container) && view.may_serve(container));
        let unhealthy = slot.live().find(|container| is_new(container) && container.stays_unhealthy());
        Self {
            slot,
            has_begun: slot.containers.iter().any(|it| is_new(it) && it.desired == Desired::Running),
            serving,
            is_ready: serving.is_some() || slot.has_completed(view) || (accepts_unhealthy && unhealthy.is_some()),
            unhealthy,
            old_serves: slot.live().any(|container| !is_new(container) && view.may_serve(container)),
            old: old.count(),
        }
    }

    /// Counts how many of these it has reached: a new container is starting, it is ready, and the old one is gone. The first
    /// gives a start its whole time, however long the pull has taken.
    pub(super) fn milestones(&self) -> usize {
        let is_starting = self.slot.live().any(|new| new.revision.number == self.slot.target && new.is_starting());
        usize::from(is_starting || self.is_ready) + usize::from(self.is_ready) + usize::from(self.is_updated())
    }

    pub(super) fn is_updated(&self) -> bool {
        self.is_ready && self.old == 0
    }
}
