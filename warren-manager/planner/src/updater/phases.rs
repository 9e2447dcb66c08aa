//! When a deployment moves from one phase to the next.

use warren_manager_state::{Deployment, clock::Timestamp};
use warren_proto::v1::{DeploymentPhase, DeploymentStrategy, Promotion, ScalingPhase, VerdictReason};

use super::{survey::Survey, targets};
use crate::{dependencies, slots::slot::Watch};

/// What a deployment waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    /// Its containers, or a dependency that is stuck. Only this counts towards the progress deadline.
    Progress,
    /// The end of a wait that the spec asks for.
    Time(Timestamp),
    /// An operator, a dependency that is on its way, or nothing any more.
    Others,
}

/// Moves a deployment on, by one phase at most: once that is stored, the updater runs again.
pub(super) fn advance(deployment: &mut Deployment, survey: &Survey<'_>) -> Awaited {
    match deployment.phase {
        _ if survey.slots.is_empty() => roll(deployment, survey),
        DeploymentPhase::Waiting => await_dependencies(deployment, survey),
        DeploymentPhase::Rolling => roll(deployment, survey),
        _ if deployment.is_side_by_side() => watch_side_by_side(deployment, survey),
        _ => watch_first(deployment, survey),
    }
}

fn await_dependencies(deployment: &mut Deployment, survey: &Survey<'_>) -> Awaited {
    let unmet = dependencies::unmet(survey.view.state, survey.view.service);
    deployment.obstacle = unmet.as_ref().map(ToString::to_string);
    if let Some(unmet) = unmet {
        return if unmet.is_under_way(survey.view.state) { Awaited::Others } else { Awaited::Progress };
    }
    // The update may be the remedy for an old version that does not start.
    let has_crashed =
        survey.count(|it| it.slot.containers.first().is_some_and(|last| last.status.state.is_failure())) > 0;
    if survey.view.state.phase_of(&deployment.service) == ScalingPhase::Waking && !has_crashed {
        deployment.obstacle = Some("waits until the old version is awake".to_owned());
        return Awaited::Others;
    }
    deployment.enter(DeploymentPhase::Starting, survey.view.moment.now);
    deployment.note_progress();
    Awaited::Progress
}

/// A rolling update goes on when any new container is stable, or has completed its task.
fn watch_first(deployment: &mut Deployment, survey: &Survey<'_>) -> Awaited {
    let (view, now) = (survey.view, survey.view.moment.now);
    let pace = targets::pace(deployment, survey);
    let ready = || survey.slots.iter().filter(|slot| slot.is_ready);
    let confirmed = ready().filter(|slot| slot.serving.is_none_or(|container| view.serves(container)));
    let stable_at = confirmed.map(|slot| slot.serving.map_or(now, |it| pace.watch.stable_at(it, view.moment))).min();
    if stable_at.is_some_and(|at| at <= now) {
        deployment.weight = None;
        deployment.enter(DeploymentPhase::Rolling, now);
        deployment.note_progress();
        return Awaited::Progress;
    }
    // A wave of several gets the traffic of one further container, and that of the old ones that are missing.
    let (all, old) = (survey.slots.len(), survey.count(|slot| slot.old_serves));
    let is_wave = deployment.is_trial && old > 1 && pace.bounds.surge.min(pace.bounds.parallelism) > 1;
    deployment.weight = is_wave.then(|| (100 * (all + 1 - old) / (all + 1)).max(1) as u32);
    deployment.enter(if ready().next().is_some() { DeploymentPhase::Watching } else { DeploymentPhase::Starting }, now);
    stable_at.map_or(Awaited::Progress, Awaited::Time)
}

/// A canary step, a blue-green deployment and its grace period go on when all their new containers have been ready
/// throughout, under the eyes of this leader.
fn watch_side_by_side(deployment: &mut Deployment, survey: &Survey<'_>) -> Awaited {
    let (view, policy, now) = (survey.view, survey.policy, survey.view.moment.now);
    let slots = survey.side_by_side(deployment);
    let serving = || slots.iter().filter_map(|slot| slot.serving);
    let is_switched = deployment.phase == DeploymentPhase::Switched;
    if !slots.iter().all(|slot| slot.is_ready) {
        if !is_switched {
            deployment.enter(DeploymentPhase::Starting, now);
        }
        return Awaited::Progress;
    }
    if deployment.phase == DeploymentPhase::AwaitingPromotion && policy.promotion == Promotion::Manual {
        return Awaited::Others;
    }
    if !serving().all(|container| view.serves(container)) {
        return Awaited::Progress;
    }
    let begins = deployment.phase == DeploymentPhase::Starting;
    if begins {
        deployment.weight = deployment.step_weight().or(deployment.weight);
        deployment.enter(DeploymentPhase::Watching, now);
    }
    let lasts = match (deployment.strategy, policy.promotion) {
        _ if is_switched => policy.blue_green_grace_period,
        (DeploymentStrategy::Canary, Promotion::Auto) => policy.canary_stability_window,
        _ => Watch::new(policy.monitor).lasts,
    };
    let starts = serving().map(|container| container.status.serves_since()).chain([deployment.phase_since]);
    let since = starts.map(|at| view.moment.past(at)).fold(view.moment.leads_since, Timestamp::max);
    if begins || since.after(lasts) > now {
        Awaited::Time(since.after(lasts))
    } else if policy.promotion == Promotion::Manual && !is_switched {
        deployment.enter(DeploymentPhase::AwaitingPromotion, now);
        Awaited::Others
    } else {
        deployment.promote(now);
        Awaited::Progress
    }
}

/// A deployment has succeeded when all new containers are stable and all old ones are gone, unless nearly all requests
/// fail.
fn roll(deployment: &mut Deployment, survey: &Survey<'_>) -> Awaited {
    let (moment, pace) = (survey.view.moment, targets::pace(deployment, survey));
    let is_complete = survey.is_complete(deployment);
    let is_accepted = deployment.accepted.contains(&VerdictReason::RequestFailures);
    deployment.is_failing = is_complete && survey.doubts.is_failing.unwrap_or(deployment.is_failing) && !is_accepted;
    let waits = survey.slots.iter().filter_map(|slot| match slot.serving? {
        // No delay follows the last slot.
        container if is_complete || slot.old > 0 => Some(pace.watch.stable_at(container, moment)),
        container => Some(pace.turn_ends_at(slot.slot, container, moment)),
    });
    let last_watch = end_of_last_watch(deployment, survey).filter(|_| is_complete);
    match waits.chain(last_watch).filter(|until| *until > moment.now).min() {
        Some(until) => Awaited::Time(until),
        // An outage that hits any revision may end. Then it succeeds after all, and otherwise fails at its deadline.
        None if deployment.is_failing && deployment.failure().is_none() => Awaited::Progress,
        None if deployment.is_failing => Awaited::Others,
        None if is_complete => {
            deployment.note_progress();
            deployment.end(DeploymentPhase::Succeeded, moment.now);
            Awaited::Others
        }
        None => Awaited::Progress,
    }
}

/// If clients have stayed with the old containers, the new ones are watched again once they have the requests. A
/// leader that has taken the deployment over cannot know whether they have stayed. A suspicion that has arisen after the
/// first watch gets its time here too.
fn end_of_last_watch(deployment: &Deployment, survey: &Survey<'_>) -> Option<Timestamp> {
    let (doubts, moment) = (survey.doubts, survey.view.moment);
    let usual = Watch::new(survey.policy.monitor).lasts.min(targets::OVERTIME);
    let lasts = if doubts.is_suspect { usual + targets::OVERTIME } else { usual };

    let suspected_at =
        doubts.suspect_alone_since.filter(|_| deployment.failure().is_none() && deployment.promoted_at.is_none());
    let is_settled = doubts.is_handover_complete && !doubts.is_suspect && survey.policy.monitor.is_none();
    // Samples arrive during a round, so that time may be just ahead. If it is far ahead, the clock was set back.
    let handed_over_at =
        doubts.handed_over_at.max(suspected_at).filter(|at| !is_settled && *at <= moment.now.after(targets::OVERTIME));

    let has_clients = deployment.baseline.as_ref().is_some_and(|baseline| baseline.has_requests());
    let is_taken_over = (deployment.started_at..=moment.now).contains(&moment.leads_since);
    let taken_over_at = (has_clients && is_taken_over && deployment.failure().is_none()).then(|| {
        let latest = moment.leads_since.after(targets::OVERTIME);
        doubts.first_sample_at.map_or(latest, |at| at.min(latest))
    });
    handed_over_at.max(taken_over_at).map(|at| at.after(lasts))
}
