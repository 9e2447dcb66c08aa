//! When a deployment has failed, and what follows.

use warren_manager_state::{Deployment, Rollback};
use warren_proto::v1::{self, FailureAction, VerdictOutcome, VerdictReason};
use warren_spec::coarse;

use super::{
    last_good::is_rollback_futile,
    survey::{Survey, SurveyedSlot},
};

/// Returns the verdict on a deployment with a slot that is not going to be ready, which no comparison can outweigh.
pub(super) fn dead_end(deployment: &Deployment, survey: &Survey<'_>) -> Option<v1::Verdict> {
    let mut failures = survey.slots.iter().filter(|it| !it.is_ready).filter_map(|it| {
        if let Some(container) = it.unhealthy {
            return Some((VerdictReason::Unhealthy, format!("is unhealthy: {}", container.status.health_message)));
        }
        let what = match it.slot.final_failure(survey.view) {
            Some(container) => format!("failed and is not restarted: {}", container.status.message),
            None if deployment.served > 0 && it.slot.keeps_exiting() => "keeps exiting with code 0".to_owned(),
            None => return None,
        };
        Some((VerdictReason::Restarts, what))
    });
    let (reason, what) = failures.find(|(reason, _)| !deployment.accepted.contains(reason))?;
    Some(of_container(reason, &what))
}

/// Returns the verdict "worse", because of `what` a new container does.
pub(super) fn of_container(reason: VerdictReason, what: &str) -> v1::Verdict {
    let message = format!("a new container {}", what.trim_end_matches(": "));
    v1::Verdict { outcome: VerdictOutcome::Worse.into(), reason: reason.into(), message }
}

/// Updates a deployment's progress and verdict.
pub(super) fn detect(deployment: &mut Deployment, survey: &Survey<'_>, measured: Option<&v1::Verdict>) {
    let (moment, limit) = (survey.view.moment, survey.policy.progress_deadline);
    let milestones: usize = survey.slots.iter().map(SurveyedSlot::milestones).sum();
    let has_progressed = milestones > deployment.progress.milestones;
    if has_progressed || survey.slots.len() != deployment.progress.slots {
        (deployment.progress.slots, deployment.progress.milestones) = (survey.slots.len(), milestones);
    }
    // A paused deployment keeps the failure that it was paused for.
    if deployment.paused && needs_reaction(deployment) {
        return;
    }
    if has_progressed {
        deployment.note_progress();
    }
    if survey.count(|slot| slot.unhealthy.is_some()) == 0 {
        deployment.verdict.take_if(|verdict| verdict.reason() == VerdictReason::Unhealthy);
    }
    let is_overdue = deployment.failure().is_some_and(|verdict| verdict.reason() == VerdictReason::Deadline);
    // A new leader has no samples at first, which says nothing against an earlier verdict.
    let is_conclusive = |verdict: &v1::Verdict| verdict.outcome() != VerdictOutcome::Inconclusive;
    if let Some(measured) = measured.filter(|_| !is_overdue)
        && (is_conclusive(measured) || !deployment.verdict.as_ref().is_some_and(is_conclusive))
    {
        deployment.verdict = Some(measured.clone());
    }
    // The time without a leader is not the new revision's fault, and nobody knows how long it was.
    let stalled_for = deployment.stalled_for(moment.now).min(moment.now.since(moment.leads_since));
    // The node ends a start after the same limit. But the starts of several crash loops may overlap for ever.
    let awaits_start = stalled_for < limit * 2 && survey.view.has_starting_container();
    if deployment.deadline.is_some() && stalled_for >= limit && !is_overdue && !awaits_start {
        let cause = match deployment.obstacle.clone().or_else(|| cause(survey)) {
            Some(cause) => format!(" ({cause})"),
            None if deployment.is_failing => " (nearly all its requests fail)".to_owned(),
            None => String::new(),
        };
        deployment.verdict = Some(v1::Verdict {
            outcome: VerdictOutcome::Worse.into(),
            reason: VerdictReason::Deadline.into(),
            message: format!("no progress for {}{cause}", coarse(limit)),
        });
    }
}

/// Describes a new container that is not ready. A rollback deletes the records that would tell later.
fn cause(survey: &Survey<'_>) -> Option<String> {
    let slot = survey.slots.iter().find(|slot| slot.has_begun && !slot.is_ready)?.slot;
    let status = &slot.containers.iter().find(|container| container.revision.number == slot.target)?.status;
    let state = match status.why_not_ready() {
        Some(why) => format!("is not ready: {why}"),
        None if status.state.is_terminal() => format!("has ended: {}", status.message),
        None => format!("is {}: {}", status.state.name(), status.message),
    };
    Some(format!("a new container {}", state.trim_end_matches(": ")))
}

/// Whether a deployment has a failure that no operator has accepted.
fn needs_reaction(deployment: &Deployment) -> bool {
    deployment.failure().is_some_and(|verdict| !deployment.accepted.contains(&verdict.reason()))
}

/// Does what `onFailure` says. A deployment that cannot be rolled back is paused until it can.
pub(super) fn react(deployment: &mut Deployment, survey: &Survey<'_>, lost_blob: Option<&String>) -> Option<Rollback> {
    if !deployment.is_trial || !needs_reaction(deployment) {
        return None;
    }
    match survey.policy.on_failure {
        FailureAction::Continue | FailureAction::Unspecified => {}
        FailureAction::Pause => deployment.pause(),
        FailureAction::Rollback if is_rollback_futile(deployment) => {}
        FailureAction::Rollback => {
            let rollback = deployment.rollback(survey.view.moment.now);
            let rejection = survey.view.state.check_rollback(&rollback).err().map(|rejection| rejection.to_string());
            let Some(why) = rejection.as_ref().or(lost_blob) else { return Some(rollback) };
            deployment.obstacle = Some(format!("it cannot be rolled back: {why}"));
            deployment.pause();
        }
    }
    None
}

/// Starts or stops the stopwatch of the progress deadline.
pub(super) fn count_time(deployment: &mut Deployment, survey: &Survey<'_>, counts: bool) {
    let moment = survey.view.moment;
    if !counts {
        deployment.progress.counted = deployment.stalled_for(moment.now);
    }
    let progress = &mut deployment.progress;
    progress.counts_since = counts.then(|| progress.counts_since.map_or(moment.now, |since| moment.past(since)));
    let left = survey.policy.progress_deadline.saturating_sub(progress.counted);
    deployment.deadline = progress.counts_since.map(|since| since.after(left));
}
