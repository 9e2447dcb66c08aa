//! Attempts on nodes that are down. Usually only the agent or the link is gone, and the program goes on. To give it up
//! means to kill it when the node is back, so that is done only if it lets something else run.

use std::time::Duration;

use warren_manager_state::Container;
use warren_proto::v1::OverlapPolicy;

use crate::{fencing::fenced_after, plan::ReconcilePlan, schedule::Schedule, view::ServiceView};

/// How long a node must have been down, unless the job sets `lost_after`. It covers the restart or upgrade of an agent.
const LOST_AFTER: Duration = Duration::from_secs(60);

/// Gives up the attempt of an active run if it is lost, or plans to look again when it will be.
pub(super) fn give_up_if_it_helps(plan: &mut ReconcilePlan, view: &ServiceView<'_>, attempt: &Container) {
    let has_lease = fenced_after(view.state, attempt).is_some_and(|after| !after.is_zero());
    if has_lease || view.service.spec.lost_after.is_some() {
        return view.give_up_if_lost(plan, attempt);
    }
    let Some(node) = attempt.node.as_ref().filter(|_| view.is_lost(attempt) && is_in_the_way(view, attempt)) else {
        return;
    };
    match LOST_AFTER.saturating_sub((view.standing)(node).down_for) {
        Duration::ZERO => view.give_up_if_lost(plan, attempt),
        left => plan.wake(&view.service.id, view.moment.now.after(left)),
    }
}

/// Whether a retry or a later run would start without this attempt.
fn is_in_the_way(view: &ServiceView<'_>, attempt: &Container) -> bool {
    let ServiceView { state, service: job, .. } = *view;
    let Some((config, run)) = job.spec.job.as_ref().zip(state.run(&job.id, attempt.slot)) else { return false };
    let has_retry = run.has_retry(config) && !state.is_run_outdated(&job.id, run);

    let has_later_run = state.runs_of(&job.id).any(|later| later.number > run.number && later.is_active());
    let next_time = Schedule::of(config).and_then(|schedule| schedule.after(state.scheduled_until(job)));
    let is_next_due = next_time.is_some_and(|time| time <= view.moment.now);
    has_retry || (config.overlap() != OverlapPolicy::Allow && (has_later_run || is_next_due))
}
