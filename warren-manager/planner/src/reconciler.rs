//! Reconciliation: decides what must change so that the containers match what the services ask for. This is a pure
//! function of the state, the nodes' health and the time, and can be interrupted and repeated at any point.
//!
//! For each service, the updater moves its deployment on and gives each slot a target revision, and the slot reconciler
//! plans the containers. Jobs have a planner of their own.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use warren_manager_state::{
    Change, Container, Desired, Mode, Service, State,
    clock::Timestamp,
    ids::{NodeId, ServiceId},
};
use warren_proto::v1::ScalingPhase;

use super::{
    dependencies,
    fencing::free_volumes,
    jobs,
    slots::{self, slot::restarted_at},
    updater::{self, Insight},
    view::ServiceView,
};
pub use super::{
    plan::{Creation, Moment, ReconcilePlan},
    view::is_eligible,
};
use crate::Standing;

#[cfg(test)]
mod tests;

/// The services that must be reconciled.
#[derive(Debug, PartialEq, Eq)]
pub enum Stale {
    /// All services.
    All,
    /// They may have been deleted.
    Services(BTreeSet<ServiceId>),
}

/// Plans the changes for all services, as if nothing were measured about their deployments.
#[must_use]
pub fn plan<S: Into<Standing>>(
    state: &State,
    standing: impl Fn(&NodeId) -> S,
    moment: impl Into<Moment>,
) -> ReconcilePlan {
    let insight = Insight {
        judge: &|_| None,
        doubts: &|_| Default::default(),
        baseline: &|_| None,
        lost_blobs: &BTreeMap::new(),
    };
    plan_stale(state, &Stale::All, &|node| standing(node).into(), insight, moment.into())
}

/// Plans the changes for some services. The result for each does not depend on which others are planned.
pub fn plan_stale(
    state: &State,
    stale: &Stale,
    standing: &impl Fn(&NodeId) -> Standing,
    insight: Insight<'_>,
    moment: Moment,
) -> ReconcilePlan {
    let mut plan = ReconcilePlan::default();
    let plan_one = |plan: &mut ReconcilePlan, service: &Arc<Service>| match service.spec.mode {
        Mode::Job => jobs::plan(plan, state, service, standing, moment),
        _ => plan_service(plan, &ServiceView::new(service, state, standing, moment), insight),
    };
    match stale {
        Stale::All => {
            state.services().for_each(|service| plan_one(&mut plan, service));
            let orphaned = state.containers().filter(|container| state.service(&container.service).is_none());
            orphans(&mut plan, state, orphaned, standing, moment.now);
        }
        Stale::Services(services) => {
            for id in services {
                match state.service(id) {
                    Some(service) => plan_one(&mut plan, service),
                    None => orphans(&mut plan, state, state.containers_of(id), standing, moment.now),
                }
            }
        }
    }
    plan
}

fn plan_service(plan: &mut ReconcilePlan, view: &ServiceView<'_>, insight: Insight<'_>) {
    let (service, state) = (view.service, view.state);
    state.cut_off(service).for_each(|container| plan.remove(container));
    let is_held_up = match (state.active_deployment(&service.id), state.phase_of(&service.id)) {
        (None, _) => dependencies::holding_up(state, service).is_some(),
        (Some(_), ScalingPhase::Waking) => dependencies::holding_up_return(state, service).is_some(),
        (Some(_), _) => false,
    };
    let (wanted, surplus) = slots::wanted_and_surplus(view);
    let groups = if is_held_up { Vec::new() } else { updater::plan(plan, view, wanted, insight) };
    slots::reconcile(plan, view, &groups, &surplus);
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
        Mode::Replicated(_) => container.slot <= service.spec.max_slots(),
        Mode::Global => true,
        Mode::Job => false,
    };
    restarted_at(service, container, moment).filter(|at| is_last && is_wanted && *at > moment.now)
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
