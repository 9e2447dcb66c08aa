//! Decides whether a rollout is complete, has failed, or goes on.

use std::time::Duration;

use warren_proto::v1::{
    self, DeploymentPhase, DeploymentStrategy, FailureAction, JobRunState, RolloutState, VerdictReason,
};

use crate::{
    assess::{Assessment, assess},
    container::{self, changed_at},
    progress,
    time::unix,
};

/// Default of how long a container without a health check must have run.
pub const STABLE: Duration = Duration::from_secs(5);
/// Grace period before a failure is reported as final: the container may be retried on another node.
const RETRY_GRACE: Duration = Duration::from_secs(1);

/// The state of a rollout at one moment.
#[derive(Clone, Debug)]
pub struct Judgement {
    /// What clients are told.
    pub rollout: v1::Rollout,
    /// Set if its state changes after this long even if nothing else does.
    pub expires_in: Option<Duration>,
}

/// Judges the rollout of a service's current revision. `stable` is as in `GetRolloutRequest`, and `now` is by the
/// leader's clock.
pub fn judge<'a>(
    service: v1::Service,
    containers: impl IntoIterator<Item = &'a v1::Container>,
    stable: Option<Duration>,
    now: Duration,
) -> Judgement {
    let containers: Vec<_> = containers.into_iter().collect();
    let mut found = assess(&service, containers.iter().copied(), now);
    let active = service.deployment.as_ref().filter(|deployment| deployment.ended_at.is_none());
    let halted = active.and_then(|deployment| Some((halt(deployment, now)?, deployment.message.clone())));
    // A failure is reported together with the rollback that it causes.
    let config = service.spec.as_ref().and_then(|spec| spec.update_config.as_ref());
    let rolls_back = config.zip(active).is_some_and(|(config, active)| {
        // The deployment's own strategy: a rebalance is rolling, whatever the spec says.
        active.restores_revision == 0 && failure_action(config, active.strategy()) == FailureAction::Rollback
    });
    // The state that it is going to have, and from when.
    let outlook = match (&halted, found.stuck.filter(|_| !rolls_back)) {
        (Some((state, _)), _) => Some((*state, now)),
        (None, Some(stuck)) => {
            Some((RolloutState::Failed, changed_at(stuck).max(unix(service.updated_at)) + RETRY_GRACE))
        }
        (None, None) if found.is_ready() && active.is_none() => {
            Some((RolloutState::Complete, proven_at(&service, &found, stable)))
        }
        (None, None) => None,
    };
    let state = outlook.filter(|(_, from)| *from <= now).map_or(RolloutState::Progressing, |(state, _)| state);
    let stable = stable.unwrap_or(STABLE);
    match state {
        RolloutState::Complete => (found.reasons, found.failed) = (Vec::new(), None),
        RolloutState::Progressing => explain(&mut found, active, stable),
        _ => {}
    }
    let [desired, ready, old] =
        [found.desired, found.ready, found.old].map(|count| count.try_into().unwrap_or(u32::MAX));
    let rollout = v1::Rollout {
        state: state.into(),
        desired,
        ready,
        old,
        reasons: found.reasons,
        failed: found.failed.cloned(),
        stalled_for: Some(progress::stalled_for(&service, &containers, stable, now).into()),
        message: halted.map(|(_, message)| message).unwrap_or_default(),
        service: Some(service),
    };
    Judgement { rollout, expires_in: outlook.filter(|(_, from)| *from > now).map(|(_, from)| from - now) }
}

/// Returns what follows the failure of a deployment: `onFailure`, or else the default of its strategy.
#[must_use]
pub fn failure_action(config: &v1::UpdateConfig, strategy: DeploymentStrategy) -> FailureAction {
    match (config.on_failure(), strategy) {
        (FailureAction::Unspecified, DeploymentStrategy::Unspecified | DeploymentStrategy::Rolling) => {
            FailureAction::Continue
        }
        (FailureAction::Unspecified, _) => FailureAction::Rollback,
        (action, _) => action,
    }
}

/// Returns the state of a rollout whose active deployment needs an operator.
fn halt(deployment: &v1::Deployment, now: Duration) -> Option<RolloutState> {
    let was_overdue = deployment.verdict.as_ref().is_some_and(|verdict| verdict.reason() == VerdictReason::Deadline);
    let is_worse = deployment.verdict.as_ref().is_some_and(|verdict| verdict.outcome() == v1::VerdictOutcome::Worse);
    match deployment.phase() {
        _ if deployment.paused => Some(RolloutState::Paused),
        DeploymentPhase::AwaitingPromotion => Some(RolloutState::AwaitingPromotion),
        _ if deployment.is_failing && is_worse => Some(RolloutState::Failed),
        // Later progress moves the deadline.
        _ => (was_overdue && unix(deployment.deadline) <= now).then_some(RolloutState::Failed),
    }
}

/// Returns when the containers without a health check have run for long enough.
fn proven_at(service: &v1::Service, found: &Assessment<'_>, stable: Option<Duration>) -> Duration {
    let deployed_at = service.deployment.as_ref().and_then(|it| it.ended_at).filter(|_| stable.is_none());
    let is_deployed = |it: &v1::Container| it.failures == 0 && unix(it.created_at) < unix(deployed_at);
    let started =
        |deployed| found.unproven.iter().filter(move |it| is_deployed(it) == deployed).map(|it| changed_at(it));
    // The first container of a deployment stands for all of them.
    let last = started(false).chain(started(true).min()).max();
    match stable.unwrap_or(STABLE) {
        Duration::ZERO => Duration::ZERO,
        stable => last.map_or(Duration::ZERO, |at| at.saturating_add(stable)),
    }
}

/// Adds the reasons that no slot has.
fn explain(found: &mut Assessment<'_>, active: Option<&v1::Deployment>, stable: Duration) {
    let is_holding = |it: &v1::Deployment| matches!(it.phase(), DeploymentPhase::Watching | DeploymentPhase::Switched);
    let reason = match active {
        Some(it) if found.failed.is_none() && (is_holding(it) || found.is_ready()) => it.message.clone(),
        _ if !found.reasons.is_empty() => return,
        _ if found.is_ready() => format!("its containers have not run for {} s yet (--stable)", stable.as_secs()),
        _ => format!("old containers that have not stopped yet: {}", found.leaving),
    };
    found.reasons.insert(0, reason);
}

/// Judges a job by the run that is waited for; `None` if that has not been created yet. `attempt` is the run's latest
/// container. A run makes progress for as long as its image is downloaded or its process runs.
#[must_use]
pub fn judge_run(
    job: v1::Service,
    run: Option<&v1::JobRun>,
    attempt: Option<&v1::Container>,
    now: Duration,
) -> Judgement {
    let mut rollout = v1::Rollout { state: RolloutState::Progressing.into(), desired: 1, ..Default::default() };
    let describe = |what: &str| match run {
        None => "its run has not been created yet".to_owned(),
        Some(run) if run.message.is_empty() => format!("run {} {what}", run.number),
        Some(run) => format!("run {} {what}: {}", run.number, run.message),
    };
    match run.map(v1::JobRun::state).unwrap_or_default() {
        JobRunState::Succeeded => (rollout.state, rollout.ready) = (RolloutState::Complete.into(), 1),
        JobRunState::Failed => (rollout.state, rollout.message) = (RolloutState::Failed.into(), describe("failed")),
        JobRunState::Stopped => {
            (rollout.state, rollout.message) = (RolloutState::Failed.into(), describe("was stopped"))
        }
        JobRunState::Running => rollout.reasons.push(describe("is running")),
        JobRunState::Pending | JobRunState::Unspecified => rollout.reasons.push(describe("is pending")),
    }
    let progressed_at = match attempt {
        Some(it) if (container::runs(it) || container::is_downloading(it)) && it.silent_node.is_none() => now,
        Some(it) if it.node_id.is_empty() => unix(it.created_at),
        Some(it) => changed_at(it),
        None => unix(run.map_or(job.updated_at, |run| run.created_at)),
    };
    rollout.stalled_for = Some(now.saturating_sub(progressed_at).into());
    rollout.failed = attempt.filter(|it| container::has_failed(it)).cloned();
    rollout.service = Some(job);
    Judgement { rollout, expires_in: None }
}

#[cfg(test)]
mod tests;
