//! The problems of services and jobs that their records show.

use std::{collections::BTreeMap, time::Duration};

use warren_proto::{
    legacy,
    v1::{self, JobRunState, Problem, Severity},
};
use warren_spec::{Stack, WAKE_TIMEOUT};

use super::{problem::ProblemSubject, section::Section};
use crate::{
    clock::Timestamp,
    control::liveness::{Condition, Health},
    ids::NodeId,
    lookup::Scope,
    messages::convert,
    state::{Container, ContainerState, Desired, Service, State, time_of},
};

/// One kind for all stages from a crash to a stable replacement, so that these are one problem.
const DEGRADED: &str = "service_degraded";
/// How long the replacement of a failed container must serve before its service counts as healthy.
const PROVEN: Duration = Duration::from_secs(30);
/// How long a new container may wait for a node before its rollout counts as failing.
const STUCK: Duration = Duration::from_secs(30);
/// How long new containers may take to become ready before that is worth a warning.
const STARTING: Duration = Duration::from_secs(60);
/// A slot whose containers crash twice within this time is in a crash loop, however long each of them runs.
const CRASH_LOOP: Duration = Duration::from_secs(600);

/// Checks that every service has its desired number of containers that are ready or have completed.
pub(super) fn section(
    state: &State,
    scope: &Scope,
    now: Timestamp,
    health: impl Fn(&NodeId) -> Health,
    conditions: impl Fn(&NodeId) -> Vec<Condition>,
) -> Section {
    let mut cut_off = BTreeMap::new();
    for node in state.nodes().filter(|node| conditions(&node.id).iter().any(|it| it.kind == "network_failed")) {
        let serving = state.containers_on(&node.id).filter(|it| it.status.serves() && it.desired == Desired::Running);
        cut_off.extend(serving.map(|container| (&container.service, &node.description.hostname)));
    }
    let (mut whole, mut unknown) = (0, 0);
    let mut troubles = Vec::new();
    let services = || state.services_without_jobs().filter(|it| scope.includes(&it.stack));
    for service in services() {
        let status = convert::status(service, state, &health);
        if let Some(trouble) = service_trouble(service, &status, state, now) {
            troubles.push(trouble);
        } else if let Some(node) = cut_off.get(&service.id) {
            let message =
                format!("{} may be unreachable on {node}, whose network has failed", service.qualified_name());
            troubles.push(ProblemSubject::service(service).has(DEGRADED, Severity::Warning, message));
        } else if status.unknown > 0 {
            unknown += 1;
        } else {
            whole += 1;
        }
    }
    troubles.sort_by(|a, b| a.message.cmp(&b.message));
    let not_yet = if unknown == 0 { String::new() } else { format!(", {unknown} on nodes not heard from yet") };
    let well = format!("{whole} of {} have all their containers{not_yet}", services().count());
    Section::new("services", well, unknown, troubles)
}

/// Whether these problems say that a service lacks containers only because they are starting.
pub(super) fn is_starting(stack: &Stack, name: &str, problems: &[Problem]) -> bool {
    let mut own = problems.iter().filter(|problem| problem.name == name && problem.stack == stack.to_proto());
    own.any(|problem| problem.kind == DEGRADED && problem.severity() == Severity::Info)
}

/// Whether a problem says that a service has lost all its containers.
pub(super) fn is_down(problem: &Problem) -> bool {
    problem.kind == DEGRADED && problem.severity() == Severity::Critical
}

/// Whether the latest failure in a container's slot is that of one that ran and left no exit code, as when its machine
/// restarts. That is no reason to doubt the application.
fn follows_reboot(container: &Container, state: &State) -> bool {
    let slot =
        state.containers_of(&container.service).filter(|it| it.slot == container.slot && it.pinned == container.pinned);
    let failed = slot.filter(|it| it.status.state.is_failure()).max_by_key(|it| it.creation_order());
    failed.is_some_and(|it| it.status.started_at.is_some() && it.status.exit_code.is_none())
}

/// Whether a restore has just restarted the service with this qualified name.
fn follows_restore(service: &str, state: &State, now: Timestamp) -> bool {
    let restores = state.catalogue().restores.iter();
    let mut recent = restores.filter(|restore| now.since(time_of(restore.ended_at.or(restore.started_at))) < STARTING);
    recent.any(|restore| restore.services.iter().any(|restarted| restarted == service))
}

/// Describes what is known to be wrong with a service.
fn service_trouble(service: &Service, status: &v1::ServiceStatus, state: &State, now: Timestamp) -> Option<Problem> {
    let name = service.qualified_name();
    let subject = ProblemSubject::service(service);
    let warning = |kind, message| Some(subject.has(kind, Severity::Warning, message));
    if state.phase_of(&service.id) != v1::ScalingPhase::Awake
        && let Some(why) = state.obstacle_to_waking(service)
    {
        return Some(subject.has(DEGRADED, Severity::Critical, format!("{name} cannot wake ({why})")));
    }
    let may_end = service.spec.restart.condition() != v1::RestartCondition::Any;
    let is_done = |it: &Container| may_end && it.status.state == ContainerState::Complete;
    let newest = convert::newest(service, state).into_values();
    let (serving, others): (Vec<_>, Vec<_>) =
        newest.filter(|it| it.desired == Desired::Running && !is_done(it)).partition(|it| it.status.serves());
    let reasons = others.iter().map(|it| match it.status.why_not_ready() {
        Some(why) => warren_spec::not_ready_after(why, now.since(it.status.serves_since())),
        None => it.status.message.clone(),
    });
    let why = reasons.filter(|why| !why.is_empty()).min().map_or(String::new(), |why| format!(" ({why})"));
    let well = status.ready + status.completed;
    let is_stuck = |it: &Container| match it.status.state {
        _ if it.failures > 0 => true,
        ContainerState::Pending => now.since(it.status.changed_at) > STUCK,
        state => state.is_terminal(),
    };
    if well + status.unknown < status.desired {
        let is_pulling = others.iter().any(|it| it.status.downloading || legacy::is_downloading(&it.status.message));
        let is_new = now.since(service.updated_at) < STARTING || is_pulling || follows_restore(&name, state, now);
        let has_lost_some = serving.len() > (status.ready + status.unknown) as usize;
        let is_on_its_way = !has_lost_some && !others.iter().any(|it| is_stuck(it));
        let scaled_at = state.scaling(&service.id).map(|scaling| scaling.changed_at);
        let is_just_scaled = scaled_at.is_some_and(|at| service.updated_at < at && now.since(at) < WAKE_TIMEOUT);
        let severity = match well + status.unknown {
            // That happens all day, and nobody has asked for it.
            _ if is_on_its_way && is_just_scaled => return None,
            _ if is_on_its_way && is_new => Severity::Info,
            0 => Severity::Critical,
            _ => Severity::Warning,
        };
        return Some(subject.has(
            DEGRADED,
            severity,
            format!("{name} has {well} of {} containers ready{why}", status.desired),
        ));
    }
    // Its containers exit with success, but before they answer.
    if let Some(why) = state.scaling(&service.id).and_then(|scaling| scaling.refusal) {
        return Some(subject.has(DEGRADED, Severity::Critical, format!("{name} cannot wake ({why})")));
    }
    let mut restarted = serving.iter().filter(|it| it.failures > 0 && now < it.status.serves_since().after(PROVEN));
    if let Some(new) = restarted.find(|it| !follows_reboot(it, state)) {
        let (failures, plural) = (new.failures, if new.failures == 1 { "" } else { "s" });
        return warning(
            DEGRADED,
            format!("{name}: a container restarted after {failures} failure{plural} and is not stable yet"),
        );
    }
    // While the old container of a slot serves, the number of ready containers does not show that the new one is stuck.
    // The failures of a revision that was rolled back are over.
    if others.iter().any(|it| it.revision.number == service.generation && is_stuck(it)) {
        return warning("rollout_failing", format!("rollout of {name} is failing; old containers still serve{why}"));
    }
    if let Some(deployment) = state.active_deployment(&service.id).filter(|it| it.failure().is_some()) {
        return warning("rollout_failing", format!("rollout of {name} is failing ({})", deployment.message()));
    }
    if status.mixed_images {
        return warning(
            "mixed_images",
            format!("{name} runs different images under one name (`warren service ps {name}`)"),
        );
    }
    None
}

/// Returns the problems of jobs, and those that a service can have although all its containers are ready.
pub(super) fn of_applications(state: &State, scope: &Scope, now: Timestamp) -> Vec<Problem> {
    let mut problems = Vec::new();
    for service in state.services().filter(|service| scope.includes(&service.stack)) {
        let found = match service.spec.job {
            Some(_) => vec![("job_failed", Severity::Warning, failed_run(service, state))],
            None => vec![
                ("not_listening", Severity::Warning, not_listening(service, state)),
                ("crash_loop", Severity::Warning, crash_loop(service, state, now)),
                ("rollout_waiting", Severity::Info, waiting_rollout(service, state)),
            ],
        };
        problems.extend(found.into_iter().filter_map(|(kind, severity, what)| {
            let message = format!("{}: {}", service.qualified_name(), what?);
            Some(ProblemSubject::service(service).has(kind, severity, message))
        }));
    }
    problems
}

fn failed_run(job: &Service, state: &State) -> Option<String> {
    // A run that is in progress, or was stopped, has not made up for a failure.
    let results =
        state.runs_of(&job.id).filter(|run| matches!(run.state, JobRunState::Succeeded | JobRunState::Failed));
    let run = results.last().filter(|run| run.state == JobRunState::Failed)?;
    Some(format!("run {} failed ({})", run.number, run.message))
}

fn not_listening(service: &Service, state: &State) -> Option<String> {
    let serving = state.containers_of(&service.id).filter(|container| container.is_live() && container.status.serves());
    let mut messages = serving.filter_map(|container| Some(&container.status.readiness.as_ref()?.message));
    messages.find(|message| !message.is_empty()).cloned()
}

fn crash_loop(service: &Service, state: &State, now: Timestamp) -> Option<String> {
    let mut crashes = BTreeMap::<_, Vec<&Container>>::new();
    for container in
        state.containers_of(&service.id).filter(|container| container.revision.number == service.generation)
    {
        let status = &container.status;
        if status.state.is_failure() && status.exit_code.is_some() && now.since(status.changed_at) < CRASH_LOOP {
            crashes.entry((container.slot, &container.pinned)).or_default().push(container);
        }
    }
    let repeated = crashes.into_values().find(|slot| slot.len() > 1)?;
    let last = repeated.into_iter().max_by_key(|container| container.status.changed_at)?;

    // A faster loop keeps the service degraded. This one is over when the next crash is long overdue.
    let lasted = last.status.changed_at.since(last.created_at);
    let memory = if last.status.oom_killed { " (out of memory)" } else { "" };
    let message = format!("crashes again and again, last with exit code {}{memory}", last.status.exit_code?);
    (lasted >= PROVEN && now.since(last.status.changed_at) < 3 * lasted).then_some(message)
}

fn waiting_rollout(service: &Service, state: &State) -> Option<String> {
    let deployment = state.active_deployment(&service.id).filter(|deployment| deployment.failure().is_none())?;
    let needs_operator = deployment.paused || deployment.phase == v1::DeploymentPhase::AwaitingPromotion;
    needs_operator.then(|| format!("its deployment is {}", deployment.message()))
}
