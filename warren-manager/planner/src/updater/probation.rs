//! Probation: a deployment that has succeeded without evidence is still judged, and is rolled back if it proves worse.
//! See ADR 75.
//!
//! No old container is left to show that an outage would have hit it too. So the probation ends as soon as anything else
//! could explain failures.

use warren_manager_state::{Change, ContainerState, Deployment, Desired, Mode, Rollback, Service, UpdatePolicy};
use warren_proto::v1::{self, FailureAction, ScalingPhase, VerdictOutcome, VerdictReason};

use super::{Insight, failure, last_good::is_rollback_futile};
use crate::{Health, view::ServiceView};

/// Puts a deployment that has just ended on probation, if that could lead to a rollback.
pub(super) fn begin(ended: &mut Deployment, view: &ServiceView<'_>, policy: &UpdatePolicy, insight: Insight<'_>) {
    let is_open = ended.is_trial && ended.failure().is_none() && ended.accepted.is_empty();
    if !is_open || !is_wanted(policy) {
        return;
    }
    let now = view.moment.now;
    let probation_until = Some(now.after(policy.probation));
    let watched = Deployment { probation_until, ..ended.clone() };
    let Some(verdict) = (insight.judge)(&watched) else { return };
    if verdict.outcome() != VerdictOutcome::NoWorse && view.state.check_rollback(&ended.rollback(now)).is_ok() {
        *ended = Deployment { verdict: Some(verdict), ..watched };
    }
}

/// Returns the change that ends a service's probation, if that is due: a rollback, or the record of its last verdict.
pub(super) fn review(view: &ServiceView<'_>, policy: &UpdatePolicy, insight: Insight<'_>) -> Option<Change> {
    let (stored, now) = (view.state.probation(&view.service.id)?, view.moment.now);
    let mut ended = Deployment::clone(stored);
    ended.end_probation();

    let doubts = (insight.doubts)(stored);
    if doubts.has_started_well {
        let message = "its first requests have succeeded".to_owned();
        ended.verdict = Some(v1::Verdict { outcome: VerdictOutcome::NoWorse.into(), message, ..Default::default() });
        return Some(stored.move_to(ended, now));
    }
    let other_cause = doubts.has_other_culprit.then(|| "its trouble has another cause".to_owned());
    if let Some(why) = disturbance(view).or(other_cause) {
        let message = format!("it can no longer be compared: {why}");
        ended.verdict =
            Some(v1::Verdict { outcome: VerdictOutcome::Inconclusive.into(), message, ..Default::default() });
        return Some(stored.move_to(ended, now));
    }

    ended.verdict = dead_end(view, stored).or_else(|| (insight.judge)(stored)).or(ended.verdict);
    // The spec may have changed since, and so may the leader's clock.
    let until = stored.probation_until?.min(view.moment.past(stored.ended_at?).after(policy.probation));
    let is_over = now >= until || !is_wanted(policy);
    // Too few for a test, but the only evidence that it is going to get.
    if now >= until && doubts.is_failing == Some(true) && ended.failure().is_none() {
        ended.verdict = Some(failure::of_container(VerdictReason::RequestFailures, "fails nearly all its requests"));
    }
    let is_useful = is_wanted(policy) && !is_rollback_futile(&ended);
    match ended.verdict.as_ref().map(v1::Verdict::outcome) {
        Some(VerdictOutcome::Worse) if is_useful && can_roll_back(view, &ended.rollback(now), insight) => {
            Some(Change::RollBack(ended.rollback(now)))
        }
        Some(VerdictOutcome::Worse | VerdictOutcome::NoWorse) => Some(stored.move_to(ended, now)),
        _ => is_over.then(|| stored.move_to(ended, now)),
    }
}

/// Returns the verdict on a revision that has broken down for good, and so gets no more requests to be judged by.
fn dead_end(view: &ServiceView<'_>, deployment: &Deployment) -> Option<v1::Verdict> {
    /// The exit codes for SIGINT, SIGKILL and SIGTERM, which somebody else has sent.
    const KILLED: [i32; 3] = [130, 137, 143];
    let own = view.state.containers_of(&view.service.id).filter(|container| container.desired == Desired::Running);
    let own = Vec::from_iter(own);
    if deployment.served == 0 || own.iter().any(|container| container.is_live() && !container.stays_unhealthy()) {
        return None;
    }
    let last = own.into_iter().max_by_key(|container| container.creation_order())?;
    let has_crashed = last.status.state == ContainerState::Failed
        && (last.status.oom_killed || last.status.exit_code.is_some_and(|code| !KILLED.contains(&code)));
    let (reason, what) = if last.stays_unhealthy() {
        (VerdictReason::Unhealthy, format!("is unhealthy: {}", last.status.health_message))
    } else if has_crashed && last.exit().restart_after(&view.service.spec.restart).is_none() {
        (VerdictReason::Restarts, format!("failed and is not restarted: {}", last.status.message))
    } else {
        return None;
    };
    Some(failure::of_container(reason, &what))
}

fn is_wanted(policy: &UpdatePolicy) -> bool {
    policy.on_failure == FailureAction::Rollback && !policy.probation.is_zero()
}

fn can_roll_back(view: &ServiceView<'_>, rollback: &Rollback, insight: Insight<'_>) -> bool {
    view.state.check_rollback(rollback).is_ok() && !insight.lost_blobs.contains_key(&view.service.id)
}

/// Returns what would make any revision of the service fail now.
fn disturbance(view: &ServiceView<'_>) -> Option<String> {
    let (service, state) = (view.service, view.state);
    if service.spec.is_idle() {
        return Some("it was stopped".to_owned());
    }
    let mut nodes = state.containers_of(&service.id).filter(|it| it.is_live()).filter_map(|it| it.node.as_ref());
    if nodes.any(|node| (view.standing)(node).health == Health::Down || (view.standing)(node).is_shutting_down) {
        return Some("one of its nodes has gone down".to_owned());
    }
    let is_missing = |dependency: &Service| {
        let mut containers = state.containers_of(&dependency.id);
        dependency.spec.mode != Mode::Job
            && state.phase_of(&dependency.id) == ScalingPhase::Awake
            && !containers.any(|it| (it.is_live() && view.may_serve(it)) || it.status.state == ContainerState::Complete)
    };
    let mut dependencies =
        service.spec.depends_on.iter().filter_map(|it| state.service_named(&service.stack, &it.name));
    let missing = dependencies.find(|dependency| is_missing(dependency))?;
    Some(format!("{}, which it depends on, has had no ready container", missing.spec.name))
}
