//! `GetRollout`: judges a service or job, together with what it depends on, and holds the call until there is a result.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use warren_proto::v1::{self, DeploymentPhase, JobRunState, RolloutState};
use warren_rollout::{
    Judgement,
    time::{span, unix},
};

use crate::{
    api::{CONFIRMATION_TIMEOUT, Context, Error, containers, jobs},
    control::dependencies,
    ids::ServiceId,
    lookup,
    messages::validate::Invalid,
    state::{Mode, Service, State},
};

/// Maximum time for which a call is held.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// How often a held call is judged although its service is unchanged: its nodes and dependencies matter too.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two looks of a held call at the state, however often that changes: for each service of the cluster
/// up to a limit, since each may have such a call, and for each container to judge.
const PACE_PER_SERVICE: Duration = Duration::from_micros(250);
const MAX_PACED_SERVICES: usize = 100;
const PACE_PER_CONTAINER: Duration = Duration::from_micros(100);
/// Maximum length of a chain of dependencies that is followed.
const MAX_DEPTH: usize = 100;

pub(super) async fn get(context: &Context, request: v1::GetRolloutRequest) -> Result<v1::Rollout, Error> {
    let stable = duration("stable", request.stable)?;
    let until = Instant::now() + duration("wait", request.wait)?.unwrap_or_default().min(MAX_WAIT);
    let id = lookup::find::<Service>(&context.store.read().await?, &request.service)?.id.clone();
    let (mut revision, mut confirmed) = (request.revision, None);
    loop {
        let state = context.store.view();
        let service = lookup::find::<Service>(&state, id.as_str())?;
        let Judgement { rollout, expires_in } = judge(context, &state, &service, revision, stable);
        // If a later change has taken the place of the caller's, its rollback undoes both.
        revision = service.generation;
        let left = until.saturating_duration_since(Instant::now());
        match rollout.state() {
            RolloutState::Complete | RolloutState::AwaitingPromotion if confirmed != Some(revision) => {
                context.confirmations.applied(&context.store, state.revision(), CONFIRMATION_TIMEOUT).await;
                confirmed = Some(revision);
            }
            RolloutState::Progressing if !left.is_zero() => {
                confirmed = None;
                let at_most = expires_in.unwrap_or(left).min(left).min(RECHECK_INTERVAL);
                let services = state.services().take(MAX_PACED_SERVICES).count() as u32;
                let pace = PACE_PER_SERVICE * services + PACE_PER_CONTAINER * rollout.desired;
                let _ = timeout(at_most, changed(context, &id, versions(&state, &id), pace)).await;
            }
            _ => return Ok(rollout),
        }
    }
}

fn duration(field: &'static str, given: Option<pbjson_types::Duration>) -> Result<Option<Duration>, Invalid> {
    given.map(Duration::try_from).transpose().map_err(|_| Invalid::new(field, "must not be negative"))
}

/// Returns the number of a service's records and their latest version, one of which changes with each of them.
fn versions(state: &State, id: &ServiceId) -> (usize, u64) {
    let own = state.service(id).map(|it| it.version).into_iter().chain(state.deployment(id).map(|it| it.version));
    let all = own.chain(state.containers_of(id).map(|it| it.version));
    all.fold((0, 0), |(count, latest), version| (count + 1, latest.max(version)))
}

/// Returns when a service, its deployment or one of its containers has changed.
async fn changed(context: &Context, id: &ServiceId, known: (usize, u64), pace: Duration) {
    let mut views = context.store.watch();
    loop {
        sleep(pace).await;
        let is_changed = versions(&views.borrow_and_update(), id) != known;
        if is_changed || views.changed().await.is_err() || versions(&views.borrow(), id) != known {
            return;
        }
    }
}

/// Judges the rollout of a revision. While it waits for a dependency, it shares that one's progress and failure.
fn judge(context: &Context, state: &State, service: &Service, revision: u64, stable: Option<Duration>) -> Judgement {
    // A job that runs on a schedule or on request has nothing to wait for, nor has one that a rollback has settled.
    if service.spec.mode == Mode::Job
        && (!service.spec.runs_on_change() || state.job_state(service) == JobRunState::Succeeded)
    {
        let (service, state) = (Some(context.show(service, state)), RolloutState::Complete.into());
        return Judgement { rollout: v1::Rollout { service, state, ..Default::default() }, expires_in: None };
    }
    let mut judged = judge_alone(context, state, service, stable);
    let rollout = &mut judged.rollout;
    if let Some(undone) =
        state.deployment_to(&service.id, revision).filter(|it| it.phase == DeploymentPhase::RolledBack)
    {
        // One that was unhealthy, or failed requests, has been stopped in good order. Its log still says why.
        let tried = state.containers_of(&service.id).filter(|it| it.revision.number == revision);
        let suspects = tried.filter(|it| it.status.state.is_failure() || undone.failure().is_some());
        let failed = suspects.max_by_key(|container| {
            let status = &container.status;
            (status.state.is_failure(), !status.health_message.is_empty(), container.created_at)
        });
        rollout.failed = failed.map(|it| containers::shown(context, state, it));
        (rollout.message, rollout.reasons) = (undone.message(), Vec::new());
        rollout.set_state(RolloutState::Failed);
    }
    if rollout.state() != RolloutState::Progressing {
        return judged;
    }
    let chain = std::iter::successors(dependencies::holding_up(state, service), |unmet| {
        dependencies::holding_up(state, &unmet.dependency).filter(|_| !unmet.has_failed)
    });
    let chain: Vec<_> = chain.take(MAX_DEPTH).collect();
    let Some(last) = chain.last() else { return judged };
    let waits = chain.iter().map(ToString::to_string).collect::<Vec<_>>().join(", which ");
    let cause = judge_alone(context, state, &last.dependency, stable).rollout;
    match cause.state() {
        _ if last.has_failed => rollout.set_state(RolloutState::Failed),
        RolloutState::Paused | RolloutState::AwaitingPromotion => rollout.state = cause.state,
        _ => {}
    }
    rollout.reasons = Some(cause.message).filter(|it| !it.is_empty()).into_iter().chain(cause.reasons).collect();
    (rollout.failed, rollout.stalled_for) = (cause.failed, cause.stalled_for);
    match rollout.state() {
        RolloutState::Progressing => rollout.reasons.insert(0, waits),
        _ => rollout.message = waits,
    }
    judged
}

fn judge_alone(context: &Context, state: &State, service: &Service, stable: Option<Duration>) -> Judgement {
    let (shown, now) = (context.show(service, state), unix(Some(context.store.now().to_proto())));
    if service.spec.mode != Mode::Job {
        let own: Vec<_> = state.containers_of(&service.id).map(|it| containers::shown(context, state, it)).collect();
        let mut judged = warren_rollout::judge(shown, &own, stable, now);
        // Its containers do not show that a deployment is in a step or a grace period.
        if let Some(active) = state.active_deployment(&service.id) {
            let stalled_for = span(judged.rollout.stalled_for).min(active.stalled_for(context.store.now()));
            judged.rollout.stalled_for = Some(stalled_for.into());
        }
        return judged;
    }
    let run = state.latest_run(&service.id);
    let attempt =
        run.and_then(|run| state.container(run.attempts.last()?)).map(|it| containers::shown(context, state, it));
    warren_rollout::judge_run(shown, jobs::wire(service, state).runs.last(), attempt.as_ref(), now)
}
