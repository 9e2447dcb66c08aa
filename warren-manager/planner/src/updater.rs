//! The updater: moves a service's deployment on, and tells the slot reconciler which revision each slot should run and
//! how fast. Pure; it never plans a container itself. See ADR 39.
//!
//! ```text
//! rolling     Waiting -> Starting <-> Watching ------------------------------------> Rolling -> Succeeded
//! canary      Waiting -> Starting <-> Watching -> [AwaitingPromotion] -> next step, or Rolling -> Succeeded
//! blue-green  Waiting -> Starting <-> Watching -> [AwaitingPromotion] -> Switched -> Rolling -> Succeeded
//! ```

mod failure;
mod last_good;
mod phases;
mod probation;
mod survey;
mod targets;

use std::collections::BTreeMap;

use warren_manager_state::{Baseline, Change, Deployment, SCHEMA_21, ids::ServiceId};
use warren_proto::v1::{self, VerdictOutcome::NoWorse};

use self::survey::Survey;
use super::{
    plan::ReconcilePlan,
    slots::{SlotGroup, slot::Slot},
    verdict::Doubts,
    view::ServiceView,
};

/// What the leader knows about deployments beyond the state.
#[derive(Clone, Copy)]
pub struct Insight<'a> {
    /// Compares the new containers of a deployment with the old ones; `None` if nothing is measured.
    pub judge: &'a dyn Fn(&Deployment) -> Option<v1::Verdict>,
    /// Why its verdict may be premature.
    pub doubts: &'a dyn Fn(&Deployment) -> Doubts,
    /// How the old containers have done.
    pub baseline: &'a dyn Fn(&Deployment) -> Option<Baseline>,
    /// For each service whose rollback needs a blob that is gone, the error that names it.
    pub lost_blobs: &'a BTreeMap<ServiceId, String>,
}

/// Plans the next move of a service's deployment. Returns the slots with the targets that they have after it.
pub(super) fn plan<'a>(
    plan: &mut ReconcilePlan,
    view: &ServiceView<'_>,
    slots: Vec<Slot<'a>>,
    insight: Insight<'_>,
) -> Vec<SlotGroup<'a>> {
    let Insight { judge, doubts, baseline, lost_blobs } = insight;
    let (policy, now) = (view.service.spec.update_policy(), view.moment.now);
    let Some(stored) = view.state.active_deployment(&view.service.id) else {
        match probation::review(view, &policy, insight) {
            Some(rollback @ Change::RollBack(_)) => {
                plan.deployments.push(rollback);
                return Vec::new();
            }
            end => plan.deployments.extend(end),
        }
        return vec![SlotGroup { pace: targets::default_pace(view, &policy, &slots), slots }];
    };
    let mut next = Deployment::clone(stored);
    if stored.is_judged()
        && let Some(measured) = baseline(stored)
    {
        next.baseline = Some(Box::new(last_good::baseline(stored, measured, view)));
    }
    if let Some(retargeted) = last_good::pass_over_failed(&next, view) {
        plan.deployments.push(stored.move_to(retargeted, now));
        return Vec::new();
    }

    let mut survey = Survey::new(view, &policy, &slots, stored);
    if stored.is_judged() {
        let doubts = doubts(stored);
        survey.doubts = if stored.failure().is_none() { doubts } else { Doubts::default() };
        survey.doubts.is_failing = doubts.is_failing.filter(|_| view.state.schema() >= SCHEMA_21);
    }
    let measured = stored.is_judged().then(|| failure::dead_end(stored, &survey).or_else(|| judge(stored))).flatten();
    // A difference too small for a suspicion takes the whole watch to prove. The stored verdict may be an earlier one.
    survey.doubts.is_handover_complete &= measured.as_ref().is_some_and(|verdict| verdict.outcome() == NoWorse);
    if view.service.spec.stopped {
        // Without slots it would count as complete, and an unproven revision would have succeeded.
        failure::count_time(&mut next, &survey, false);
        plan.deployments.extend(is_worth_writing(&next, stored).then(|| stored.move_to(next, now)));
        return Vec::new();
    }

    // Failures come first: a watch that ends with a bad verdict must not replace anything.
    failure::detect(&mut next, &survey, measured.as_ref());
    if let Some(rollback) = failure::react(&mut next, &survey, lost_blobs.get(&view.service.id)) {
        plan.deployments.push(Change::RollBack(rollback));
        return Vec::new();
    }
    if !next.paused {
        let awaited = phases::advance(&mut next, &survey);
        if let phases::Awaited::Time(at) = awaited {
            plan.wake(&view.service.id, at);
        }
        failure::count_time(&mut next, &survey, awaited == phases::Awaited::Progress);
    }
    if !next.is_active() {
        probation::begin(&mut next, view, &policy, insight);
    }
    // The figures of a verdict change with every request, which is no reason to write.
    let gist = |it: &Deployment| it.verdict.as_ref().map(|verdict| (verdict.outcome, verdict.reason));
    if next.stage() == stored.stage() && gist(&next) == gist(stored) {
        next.verdict.clone_from(&stored.verdict);
    }
    let groups = targets::groups(&next, &survey, &slots);
    plan.deployments.extend(is_worth_writing(&next, stored).then(|| stored.move_to(next, now)));
    groups
}

/// A baseline changes with every request too. It goes with other writes.
fn is_worth_writing(next: &Deployment, stored: &Deployment) -> bool {
    *stored != Deployment { baseline: stored.baseline.clone(), ..next.clone() }
}
