//! What a stage of a deployment asks of the slot reconciler.

use std::{collections::BTreeSet, time::Duration};

use warren_manager_state::{Container, Deployment, Desired, RollingBounds, UpdatePolicy};
use warren_proto::v1::DeploymentPhase;

use super::survey::Survey;
use crate::{
    slots::{
        SlotGroup,
        slot::{Slot, Watch},
        turns::Pace,
    },
    view::ServiceView,
};

/// How much longer the first new container is watched while it looks broken.
pub(super) const OVERTIME: Duration = Duration::from_secs(30);

/// Gives each slot its target revision.
///
/// A slot that runs an old and a new container side by side appears twice, each time with its containers of one side.
/// Each side is then restarted and moved like any other slot, and neither replaces the other.
pub(super) fn groups<'a>(deployment: &Deployment, survey: &Survey<'_>, slots: &[Slot<'a>]) -> Vec<SlotGroup<'a>> {
    if !deployment.keeps_old() {
        return vec![SlotGroup { slots: slots.to_vec(), pace: pace(deployment, survey) }];
    }
    let starts_first = starts_first(survey.view);
    // What a superseded deployment has left beside the old containers goes first.
    let may_begin = !deployment.paused && survey.slots.iter().all(|slot| slot.old <= 1);
    let chosen = survey.side_by_side(deployment).into_iter().filter(|it| it.has_begun || may_begin);
    let chosen: BTreeSet<_> = chosen.map(|it| (it.slot.number, it.slot.pinned)).collect();
    let (mut old_slots, mut new_slots) = (Vec::new(), Vec::new());
    for slot in slots {
        let (new, old): (Vec<&Container>, Vec<&Container>) =
            slot.containers.iter().partition(|container| container.revision.number == deployment.to);
        let sides = match deployment.is_side_by_side() {
            true if chosen.contains(&(slot.number, slot.pinned)) => Sides::Both,
            true => Sides::Old,
            false => Sides::reached(&old, &new, starts_first),
        };
        let target = old_revision(deployment, &old, starts_first);
        match sides {
            Sides::Old => old_slots.push(Slot { target, ..slot.clone() }),
            Sides::New => new_slots.push(slot.clone()),
            Sides::Both => {
                old_slots.push(Slot { target, containers: old, ..*slot });
                new_slots.push(Slot { containers: new, ..*slot });
            }
        }
    }
    let pace = moving(bounds(survey.view, survey.policy, slots.len()));
    // New containers that fail must not keep old ones on a drained node. But if a move leaves a gap, all take turns.
    if pace.bounds.surge == 0 {
        old_slots.append(&mut new_slots);
    }
    vec![SlotGroup { slots: old_slots, pace }, SlotGroup { slots: new_slots, pace }]
}

/// The revisions that a slot runs while a deployment keeps the old containers.
enum Sides {
    Old,
    New,
    Both,
}

impl Sides {
    /// Returns what a slot with these containers runs while a rolling update stands still.
    fn reached(old: &[&Container], new: &[&Container], starts_first: bool) -> Self {
        let runs = |side: &[&Container]| side.iter().any(|container| container.is_live());
        let old_has_crashed = old.first().is_some_and(|last| last.desired == Desired::Running);
        match (runs(old), runs(new)) {
            (true, true) => Self::Both,
            (true, false) => Self::Old,
            (false, false) if new.is_empty() || (starts_first && old_has_crashed) => Self::Old,
            (false, _) => Self::New,
        }
    }
}

/// Returns the revision of a slot's old side, which superseded deployments may have left at another than `from`. If
/// containers stop first, it never goes back by itself: the later revision may have changed the files that they share.
fn old_revision(deployment: &Deployment, old: &[&Container], starts_first: bool) -> u64 {
    let live = old.iter().rev().filter(|container| container.is_live());
    let kept = live.min_by_key(|it| (!it.status.serves(), it.revision.number != deployment.from));
    kept.or(old.first().filter(|_| !starts_first)).map_or(deployment.from, |container| container.revision.number)
}

/// Returns the pace at which a deployment replaces old containers.
pub(super) fn pace(deployment: &Deployment, survey: &Survey<'_>) -> Pace {
    let (view, policy) = (survey.view, survey.policy);
    let bounds = bounds(view, policy, survey.slots.len());
    if deployment.restores.is_some() {
        let all = survey.slots.len() as u32;
        let full_surge = RollingBounds { surge: all, unavailable: 0, parallelism: all };
        let bounds = if bounds.surge > 0 { full_surge } else { bounds };
        return Pace { bounds, watch: Watch::default(), delay: Duration::ZERO };
    }
    let is_proven = !matches!(deployment.phase, DeploymentPhase::Starting | DeploymentPhase::Watching);
    let mut pace = rolling(policy, bounds, is_proven);
    pace.watch.waived_until = deployment.promoted_at;
    if !is_proven && deployment.is_trial {
        // Samples are in the leader's memory, so a new leader watches anew.
        pace.watch.since = view.moment.leads_since;
        if survey.doubts.is_suspect {
            pace.watch.lasts += OVERTIME;
            pace.watch.lasts_after_failure += OVERTIME;
        }
    }
    pace
}

/// Returns the pace for a service without an active deployment. It can still have old containers: if the schema had no
/// deployments when it was changed, or on a node that a global service's deployment could not wait for.
pub(super) fn default_pace(view: &ServiceView<'_>, policy: &UpdatePolicy, slots: &[Slot<'_>]) -> Pace {
    let live = || slots.iter().flat_map(|slot| slot.live());
    let is_new = |container: &Container| container.revision.number == view.service.generation;
    let bounds = bounds(view, policy, slots.len());
    if live().all(is_new) {
        return moving(bounds);
    }
    let is_stable = |it: &Container| Watch::new(policy.monitor).stable_at(it, view.moment) <= view.moment.now;
    rolling(policy, bounds, live().any(|it| is_new(it) && view.serves(it) && is_stable(it)))
}

/// Until one new container has proven itself, nothing that serves is stopped, or only one if there is no surge.
fn rolling(policy: &UpdatePolicy, mut bounds: RollingBounds, is_proven: bool) -> Pace {
    let mut watch = Watch::new(policy.monitor);
    if is_proven {
        watch.lasts = policy.monitor.unwrap_or_default();
    } else {
        bounds.unavailable = (bounds.surge == 0).into();
    }
    Pace { bounds, watch, delay: policy.delay }
}

/// Containers that only move to another node do so one at a time, and are not watched.
fn moving(bounds: RollingBounds) -> Pace {
    Pace { bounds: RollingBounds { parallelism: 1, ..bounds }, watch: Watch::default(), delay: Duration::ZERO }
}

fn bounds(view: &ServiceView<'_>, policy: &UpdatePolicy, slots: usize) -> RollingBounds {
    policy.bounds(slots as u32, starts_first(view))
}

fn starts_first(view: &ServiceView<'_>) -> bool {
    view.state.starts_first(&view.service.stack, &view.service.spec)
}
