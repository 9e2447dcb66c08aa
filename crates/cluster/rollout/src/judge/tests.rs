use v1::ContainerState::{self, Complete, Failed, Pending, Running};

use super::*;
use crate::{
    fixtures::{one, service},
    time::span,
};

fn at(seconds: i64) -> Option<pbjson_types::Timestamp> {
    Some(pbjson_types::Timestamp { seconds, nanos: 0 })
}

/// A container of the current revision that was created, and entered its state, at this second.
fn since(seconds: i64, slot: u32, state: ContainerState) -> v1::Container {
    let mut container = v1::Container { created_at: at(seconds), ..one((slot, 2, state)) };
    container.status.get_or_insert_default().changed_at = at(seconds);
    container
}

fn web(deployment: Option<v1::Deployment>) -> v1::Service {
    v1::Service { deployment, ..service(2, v1::RestartCondition::Any) }
}

fn in_phase(phase: DeploymentPhase) -> v1::Deployment {
    v1::Deployment { phase: phase.into(), ..Default::default() }
}

const NOW: Duration = Duration::from_secs(100);

#[test]
fn by_default_only_the_first_container_of_a_deployment_must_be_stable() {
    let containers = [since(90, 1, Running), since(98, 2, Running)];
    let outcome = |service, stable| {
        let Judgement { rollout, expires_in } = judge(service, &containers, stable, NOW);
        (rollout.state(), expires_in)
    };
    let deployed = |end| web(Some(v1::Deployment { ended_at: at(end), ..in_phase(DeploymentPhase::Succeeded) }));
    let not_yet = (RolloutState::Progressing, Some(Duration::from_secs(3)));
    assert_eq!(outcome(deployed(99), None), (RolloutState::Complete, None));
    assert_eq!(outcome(deployed(99), Some(STABLE)), not_yet);
    assert_eq!(outcome(deployed(95), None), not_yet, "scaled up after the deployment");
    assert_eq!(outcome(web(None), None), not_yet);
}

#[test]
fn an_active_deployment_decides_the_state() {
    let containers = [since(1, 1, Running), since(1, 2, Running)];
    let state = |deployment| judge(web(Some(deployment)), &containers, None, NOW).rollout.state();
    let rolling = || in_phase(DeploymentPhase::Rolling);
    let verdict = Some(v1::Verdict { reason: VerdictReason::Deadline.into(), ..Default::default() });
    let overdue = |deadline| v1::Deployment { verdict: verdict.clone(), deadline: at(deadline), ..rolling() };
    assert_eq!(state(rolling()), RolloutState::Progressing);
    assert_eq!(state(in_phase(DeploymentPhase::AwaitingPromotion)), RolloutState::AwaitingPromotion);
    assert_eq!(state(v1::Deployment { paused: true, ..rolling() }), RolloutState::Paused);
    assert_eq!(state(overdue(99)), RolloutState::Failed);
    assert_eq!(state(overdue(700)), RolloutState::Progressing, "it has made progress since");
}

#[test]
fn planned_waits_are_progress_and_repeated_attempts_are_not() {
    let stalled = |containers: &[v1::Container]| {
        span(judge(web(None), containers, Some(Duration::from_secs(20)), NOW).rollout.stalled_for).as_secs()
    };
    let again = [since(80, 1, Failed), v1::Container { failures: 3, ..since(99, 1, Running) }];
    assert_eq!(stalled(&[since(10, 1, Running), since(70, 2, Running)]), 10);
    assert_eq!(stalled(&[v1::Container { created_at: at(10), ..since(99, 1, Pending) }]), 90);
    assert_eq!(stalled(&again), 100);
    assert_eq!(stalled(&[since(98, 1, Complete), since(99, 1, Running)]), 100);
}

#[test]
fn a_start_is_progress_unless_it_is_one_of_a_crash_loop() {
    let starting = |seconds, failures| {
        let mut container = v1::Container { failures, ..since(seconds, 1, Running) };
        let status = container.status.get_or_insert_default();
        status.readiness = Some(v1::Readiness::default());
        status.startup = Some(v1::Startup { is_starting: true, ..Default::default() });
        container
    };
    let failed_after = |seconds| {
        let mut container = since(0, 1, Failed);
        let status = container.status.get_or_insert_default();
        (status.started_at, status.finished_at) = (at(0), at(seconds));
        container
    };
    let stalled =
        |containers: &[v1::Container]| span(judge(web(None), containers, None, NOW).rollout.stalled_for).as_secs();
    assert_eq!(stalled(&[starting(10, 0)]), 0);
    assert_eq!(stalled(&[failed_after(1), starting(10, 1)]), 0, "it gets further");
    assert_eq!(stalled(&[failed_after(1), starting(99, 1)]), 100, "a fast loop");
    assert_eq!(stalled(&[failed_after(50), starting(60, 1)]), 100, "a slow loop");
    assert_eq!(stalled(&[v1::Container { silent_node: Some(Default::default()), ..starting(10, 0) }]), 90);
}

#[test]
fn a_run_makes_progress_while_its_process_runs() {
    let run = v1::JobRun { state: JobRunState::Running.into(), ..Default::default() };
    let stalled = |state| span(judge_run(web(None), Some(&run), Some(&since(10, 1, state)), NOW).rollout.stalled_for);
    assert_eq!([Running, Pending].map(|state| stalled(state).as_secs()), [0, 90]);
}

#[test]
fn a_container_that_stays_unhealthy_fails_the_rollout_unless_a_rollback_follows() {
    let outcome = |deployment, health| {
        let (mut service, mut container) = (web(deployment), since(1, 1, Running));
        let spec = service.spec.get_or_insert_default();
        spec.container.get_or_insert_default().health_check.get_or_insert_default().keep_unhealthy = true;
        spec.update_config.get_or_insert_default().set_on_failure(FailureAction::Rollback);
        container.status.get_or_insert_default().set_health(health);
        let rollout = judge(service, [&container], None, NOW).rollout;
        (rollout.state(), span(rollout.stalled_for))
    };
    let (update, goes_on) = (in_phase(DeploymentPhase::Rolling), (RolloutState::Progressing, Duration::ZERO));
    assert_eq!(outcome(None, v1::Health::Starting), goes_on);
    assert_eq!(outcome(Some(update.clone()), v1::Health::Unhealthy), goes_on);
    for deployment in [None, Some(v1::Deployment { restores_revision: 1, ..update })] {
        assert_eq!(outcome(deployment, v1::Health::Unhealthy).0, RolloutState::Failed);
    }
}

#[test]
fn a_download_is_progress_but_a_silent_registry_is_not() {
    for (downloading, stalled) in [(true, 0), (false, 99)] {
        let mut container = since(1, 1, ContainerState::Preparing);
        container.status.get_or_insert_default().downloading = downloading;
        assert_eq!(span(judge(web(None), [&container], None, NOW).rollout.stalled_for).as_secs(), stalled);

        let of_job = |attempt: &v1::Container| span(judge_run(web(None), None, Some(attempt), NOW).rollout.stalled_for);
        assert_eq!(of_job(&container).as_secs(), stalled);
        container.silent_node = Some(v1::SilentNode::default());
        assert_eq!(of_job(&container).as_secs(), 99, "its node is silent");
    }
}

#[test]
fn a_failure_waits_for_the_rollback_that_is_the_default_of_its_strategy() {
    for (strategy, on_failure, expected) in [
        (DeploymentStrategy::Canary, FailureAction::Unspecified, RolloutState::Progressing),
        (DeploymentStrategy::BlueGreen, FailureAction::Unspecified, RolloutState::Progressing),
        (DeploymentStrategy::Canary, FailureAction::Continue, RolloutState::Failed),
        (DeploymentStrategy::Rolling, FailureAction::Unspecified, RolloutState::Failed),
    ] {
        let mut service = service(1, v1::RestartCondition::Never);
        service.deployment = Some(v1::Deployment { strategy: strategy.into(), ..in_phase(DeploymentPhase::Rolling) });
        let config = service.spec.get_or_insert_default().update_config.get_or_insert_default();
        config.set_strategy(DeploymentStrategy::Canary);
        config.set_on_failure(on_failure);
        let rollout = judge(service, [&since(1, 1, Failed)], None, NOW).rollout;
        assert_eq!(rollout.state(), expected, "{strategy:?}, {on_failure:?}");
    }
}
