//! The problems of services and jobs that their records show, without any measurement.
//!
//! A service has at most one problem that fails `cluster health`. The first of these that holds is the one:
//!
//! | the service | problem | severity |
//! |---|---|---|
//! | sleeps, and cannot wake | `service_degraded` | critical |
//! | has fewer ready containers than it should | the same | critical with none, a warning with some, info while new ones start |
//! | has a container that has just replaced a failed one | the same | warning |
//! | has new containers that fail while the old ones serve | `rollout_failing` | warning |
//! | runs different images under one name | `mixed_images` | warning |
//!
//! [`of_applications`] finds those on which Warren has done its part: a failed job, a closed port, a slow crash loop.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use warren_manager_planner::{Condition, Health, status};
use warren_manager_state::{
    Container, ContainerState, Desired, Service, State, clock::Timestamp, ids::NodeId, time_of,
};
use warren_proto::v1::{self, JobRunState, Problem, Severity};
use warren_spec::{CLIENT_WAIT, Stack};

use super::{kind::ProblemKind, problem::ProblemSubject, section::Section};
use crate::inputs::Scope;

/// One kind for all stages from a crash to a stable replacement, so that these are one problem.
const DEGRADED: ProblemKind = ProblemKind::ServiceDegraded;

/// How long the replacement of a failed container must serve before its service counts as healthy. Most programs that
/// crash at their start do so sooner, so the problem does not end between two crashes.
const PROVEN: Duration = Duration::from_secs(30);

/// How long a new container may wait for a node before its rollout counts as failing. Its room may be that of an old one,
/// whose drain takes up to as long.
const STUCK: Duration = Duration::from_secs(30);

/// How long new containers may take to become ready before that is worth a warning: the time that a client waits for a
/// sleeping service.
const STARTING: Duration = CLIENT_WAIT;

/// A slot whose containers crash twice within this time is in a crash loop, however long each of them runs. Kubernetes
/// forgets a crash after the same ten minutes.
const CRASH_LOOP: Duration = Duration::from_secs(600);

/// The number of a crashed container's lifetimes after which the next crash is overdue, and the loop is over.
const OVERDUE: u32 = 3;

/// A service, and the newest container of each slot that should keep running.
struct Slots<'a> {
    service: &'a Service,
    status: &'a v1::ServiceStatus,
    state: &'a State,
    now: Timestamp,
    serving: Vec<&'a Container>,
    not_serving: Vec<&'a Container>,
}

/// Checks that every service has its desired number of containers that are ready or have completed.
pub(super) fn section(
    state: &State,
    scope: &dyn Scope,
    now: Timestamp,
    health: impl Fn(&NodeId) -> Health,
    conditions: impl Fn(&NodeId) -> Vec<Condition>,
) -> Section {
    let mut cut_off = BTreeMap::new();
    for node in state.nodes().filter(|node| conditions(&node.id).iter().any(|own| own.kind == "network_failed")) {
        let containers = state.containers_on(&node.id);
        let serving = containers.filter(|container| container.status.serves() && container.desired == Desired::Running);
        cut_off.extend(serving.map(|container| (&container.service, &node.description.hostname)));
    }

    let (mut whole, mut unknown) = (0, 0);
    let mut troubles = Vec::new();
    let services = || state.services_without_jobs().filter(|service| scope.includes(&service.stack));
    for service in services() {
        let status = status::of(service, state, &health);
        if let Some(trouble) = Slots::new(service, &status, state, now).problem() {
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
    own.any(|problem| ProblemKind::of(problem) == Some(DEGRADED) && problem.severity() == Severity::Info)
}

/// Whether a problem says that a service has lost all its containers.
#[must_use]
pub fn is_down(problem: &Problem) -> bool {
    ProblemKind::of(problem) == Some(DEGRADED) && problem.severity() == Severity::Critical
}

/// Whether the latest failure in a container's slot is that of one that ran and left no exit code, as when its machine
/// restarts. That is no reason to doubt the application.
fn follows_reboot(container: &Container, state: &State) -> bool {
    let failed = state.containers_in_slot(container).filter(|other| other.status.state.is_failure());
    let latest = failed.max_by_key(|failed| failed.creation_order());
    latest.is_some_and(|latest| latest.status.started_at.is_some() && latest.status.exit_code.is_none())
}

/// Whether a restore has just restarted the service with this qualified name.
fn follows_restore(service: &str, state: &State, now: Timestamp) -> bool {
    let restores = state.catalogue().restores.iter();
    let mut recent = restores.filter(|restore| now.since(time_of(restore.ended_at.or(restore.started_at))) < STARTING);
    recent.any(|restore| restore.services.iter().any(|restarted| restarted == service))
}

impl<'a> Slots<'a> {
    fn new(service: &'a Service, status: &'a v1::ServiceStatus, state: &'a State, now: Timestamp) -> Self {
        let may_end = service.spec.restart.condition() != v1::RestartCondition::Any;
        let should_run = |container: &&Container| {
            container.desired == Desired::Running && !(may_end && container.status.state == ContainerState::Complete)
        };
        let newest = status::newest(service, state).into_values().map(|container| &**container).filter(should_run);
        let (serving, not_serving) = newest.partition(|container| container.status.serves());
        Self { service, status, state, now, serving, not_serving }
    }

    /// Returns the first problem in the module's table.
    fn problem(&self) -> Option<Problem> {
        let Self { service, status, state, .. } = *self;
        let name = service.qualified_name();
        let subject = ProblemSubject::service(service);
        let cannot_wake =
            |why: &dyn Display| subject.has(DEGRADED, Severity::Critical, format!("{name} cannot wake ({why})"));

        if state.phase_of(&service.id) != v1::ScalingPhase::Awake
            && let Some(why) = state.obstacle_to_waking(service)
        {
            return Some(cannot_wake(&why));
        }
        let well = status.ready + status.completed;
        if well + status.unknown < status.desired {
            let message = format!("{name} has {well} of {} containers ready{}", status.desired, self.why_not_serving());
            return Some(subject.has(DEGRADED, self.severity_of_shortage()?, message));
        }
        // Its containers exit with success, but before they answer.
        if let Some(why) = state.scaling(&service.id).and_then(|scaling| scaling.refusal) {
            return Some(cannot_wake(&why));
        }

        let (kind, message) = if let Some(Container { failures, .. }) = self.unproven_replacement() {
            let plural = if *failures == 1 { "" } else { "s" };
            (DEGRADED, format!("{name}: a container restarted after {failures} failure{plural} and is not stable yet"))
        } else if let Some(how) = self.failing_rollout() {
            (ProblemKind::RolloutFailing, format!("rollout of {name} is failing{how}"))
        } else if status.mixed_images {
            (
                ProblemKind::MixedImages,
                format!("{name} runs different images under one name (`warren service ps {name}`)"),
            )
        } else {
            return None;
        };
        Some(subject.has(kind, Severity::Warning, message))
    }

    /// Says how bad it is that containers are missing. `None` if that is no problem.
    fn severity_of_shortage(&self) -> Option<Severity> {
        let Self { service, status, state, now, .. } = *self;
        // A container that still serves by its record is on a node that is down.
        let has_lost_some = self.serving.len() > (status.ready + status.unknown) as usize;
        let are_on_their_way = !has_lost_some && !self.not_serving.iter().any(|container| self.is_stuck(container));

        // The autoscaler adds containers all day, and nobody waits for those.
        let scaled_at = state.scaling(&service.id).map(|scaling| scaling.changed_at);
        if are_on_their_way && scaled_at.is_some_and(|at| service.updated_at < at && now.since(at) < STARTING) {
            return None;
        }

        let mut statuses = self.not_serving.iter().map(|container| &container.status);
        let is_pulling = statuses.any(|status| status.downloading);
        let is_new = now.since(service.updated_at) < STARTING || follows_restore(&service.qualified_name(), state, now);
        if are_on_their_way && (is_new || is_pulling) {
            return Some(Severity::Info);
        }
        let may_have_some = status.ready + status.completed + status.unknown > 0;
        Some(if may_have_some { Severity::Warning } else { Severity::Critical })
    }

    /// Returns a container that has replaced a failed one, and has not served for long.
    fn unproven_replacement(&self) -> Option<&'a Container> {
        self.serving.iter().copied().find(|container| {
            let is_young = self.now < container.status.serves_since().after(PROVEN);
            container.failures > 0 && is_young && !follows_reboot(container, self.state)
        })
    }

    /// Says how a rollout fails, as the end of a sentence. The number of ready containers does not show that while the old
    /// container of each slot serves.
    fn failing_rollout(&self) -> Option<String> {
        // The failures of a revision that was rolled back are over.
        let mut current =
            self.not_serving.iter().filter(|container| container.revision.number == self.service.generation);
        if current.any(|container| self.is_stuck(container)) {
            return Some(format!("; old containers still serve{}", self.why_not_serving()));
        }
        let deployment = self.state.active_deployment(&self.service.id)?;
        deployment.failure().map(|_| format!(" ({})", deployment.message()))
    }

    /// Whether a container that does not serve will not do so by waiting.
    fn is_stuck(&self, container: &Container) -> bool {
        let status = &container.status;
        let has_no_node = status.state == ContainerState::Pending && self.now.since(status.changed_at) > STUCK;
        container.failures > 0 || status.state.is_terminal() || has_no_node
    }

    /// Returns one container's reason in parentheses, or nothing.
    fn why_not_serving(&self) -> String {
        let reasons = self.not_serving.iter().map(|Container { status, .. }| match status.why_not_ready() {
            Some(why) => warren_spec::not_ready_after(why, self.now.since(status.serves_since())),
            None => status.message.clone(),
        });
        reasons.filter(|why| !why.is_empty()).min().map(|why| format!(" ({why})")).unwrap_or_default()
    }
}

/// Returns the problems of jobs, and those that a service can have although all its containers are ready.
pub(super) fn of_applications(state: &State, scope: &dyn Scope, now: Timestamp) -> Vec<Problem> {
    let mut problems = Vec::new();
    for service in state.services().filter(|service| scope.includes(&service.stack)) {
        let found = match service.spec.job {
            Some(_) => vec![(ProblemKind::JobFailed, Severity::Warning, failed_run(service, state))],
            None => vec![
                (ProblemKind::NotListening, Severity::Warning, not_listening(service, state)),
                (ProblemKind::CrashLoop, Severity::Warning, crash_loop(service, state, now)),
                (ProblemKind::RolloutWaiting, Severity::Info, waiting_rollout(service, state)),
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

/// Returns the warning of a container that counts as ready although one of its ports is closed.
fn not_listening(service: &Service, state: &State) -> Option<String> {
    // `--wait` fails for this problem, and must not blame a fix for the containers that it replaces.
    let current = state.containers_of(&service.id).filter(|container| container.revision.number == service.generation);
    let serving = current.filter(|container| container.is_live() && container.status.serves());
    let mut messages = serving.filter_map(|container| Some(&container.status.readiness.as_ref()?.message));
    messages.find(|message| !message.is_empty()).cloned()
}

/// Finds a slot whose containers each run for long enough to count as healthy, and then crash.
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
    (lasted >= PROVEN && now.since(last.status.changed_at) < OVERDUE * lasted).then_some(message)
}

fn waiting_rollout(service: &Service, state: &State) -> Option<String> {
    let deployment = state.active_deployment(&service.id).filter(|deployment| deployment.failure().is_none())?;
    let needs_operator = deployment.paused || deployment.phase == v1::DeploymentPhase::AwaitingPromotion;
    needs_operator.then(|| format!("its deployment is {}", deployment.message()))
}
