//! Whether the dependencies of a service or job have reached their conditions.

use std::{fmt, sync::Arc};

use warren_manager_state::{Container, ContainerState, Desired, Mode, Service, State};
use warren_proto::v1::{Dependency, DependencyCondition, DeploymentPhase, JobRunState, ScalingPhase, VerdictReason};

/// A dependency that has not reached its condition.
#[derive(Clone, Debug)]
pub struct Unmet {
    /// The service that it waits for.
    pub dependency: Arc<Service>,
    condition: DependencyCondition,
    /// Whether it will not reach it unless it is changed or run again.
    pub has_failed: bool,
}

impl Unmet {
    /// Whether the dependency, or the one that it waits for in turn, runs as a job or is being deployed. Both have
    /// deadlines of their own.
    pub(crate) fn is_under_way(&self, state: &State) -> bool {
        let dependency = &self.dependency;
        match holding_up(state, dependency) {
            _ if self.has_failed => false,
            Some(next) => next.is_under_way(state),
            None if dependency.spec.mode == Mode::Job => {
                state.containers_of(&dependency.id).any(|it| it.is_live() && it.status.state == ContainerState::Running)
            }
            None => state.active_deployment(&dependency.id).is_some(),
        }
    }
}

impl fmt::Display for Unmet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let goal = match self.condition {
            DependencyCondition::Started => "start",
            DependencyCondition::Completed => "complete",
            DependencyCondition::Ready | DependencyCondition::Unspecified => "be ready",
        };
        let (spec, failure) = (&self.dependency.spec, if self.has_failed { ", but it has failed" } else { "" });
        write!(f, "waits for {} {} to {goal}{failure}", spec.kind().word(), spec.name)
    }
}

/// How far a dependency is from its condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    Reached,
    NotYet,
    Failed,
}

/// Returns the first dependency that has failed or, if none has, the first that has not reached its condition.
pub(crate) fn unmet(state: &State, service: &Service) -> Option<Unmet> {
    unmet_among(state, service, &service.spec.depends_on)
}

fn unmet_among(state: &State, service: &Service, dependencies: &[Dependency]) -> Option<Unmet> {
    let unmet = dependencies.iter().filter_map(|wanted| {
        let dependency = state.service_named(&service.stack, &wanted.name)?;
        let (condition, reach) = match (dependency.spec.mode, wanted.condition()) {
            (Mode::Job, started @ DependencyCondition::Started) => (started, of_job(state, dependency, Reach::Reached)),
            (Mode::Job, _) => (DependencyCondition::Completed, of_job(state, dependency, Reach::NotYet)),
            (_, condition) if has_returned(state, dependency, service) => (condition, Reach::Failed),
            (_, condition) => (condition, of_service(state, dependency, condition)),
        };
        let has_failed = reach == Reach::Failed;
        if wanted.optional && (has_failed || is_crashing(state, dependency)) {
            return None;
        }
        (reach != Reach::Reached).then(|| Unmet { dependency: Arc::clone(dependency), condition, has_failed })
    });
    unmet.min_by_key(|unmet| !unmet.has_failed)
}

/// Returns the dependency that holds up a first start, a deployment, a run, or the start after a restore.
pub fn holding_up(state: &State, service: &Service) -> Option<Unmet> {
    let waits = match (service.spec.mode, state.deployment(&service.id)) {
        (Mode::Job, _) => state.latest_run(&service.id).is_some_and(|run| run.is_active() && run.attempts.is_empty()),
        _ if state.phase_of(&service.id) == ScalingPhase::Asleep => return None,
        _ if service.spec.is_idle() => false,
        (_, Some(it)) if it.is_active() => it.phase == DeploymentPhase::Waiting,
        _ => state.is_unstarted(&service.id),
    };
    if waits { unmet(state, service) } else { holding_up_return(state, service) }
}

/// Returns the dependency that must be back first, after a restore or a sleep.
pub(crate) fn holding_up_return(state: &State, service: &Service) -> Option<Unmet> {
    let mut awaited = state.catalogue().start_order.get(&service.id)?.clone();
    // Any revision will do: a deployment may take long, or be paused.
    awaited.retain(|dependency| {
        let other = state.service_named(&service.stack, &dependency.name);
        let mut containers = other.into_iter().flat_map(|other| state.containers_of(&other.id));
        dependency.condition() == DependencyCondition::Completed
            || !containers.any(|it| it.is_live() && it.status.serves())
    });
    unmet_among(state, service, &awaited)
}

/// Whether a service is being restarted after a failure, which may go on for ever.
fn is_crashing(state: &State, service: &Service) -> bool {
    let current = state.containers_of(&service.id).filter(|it| it.revision.number == service.generation);
    let newest = current.max_by_key(|container| container.creation_order()).filter(|it| it.desired == Desired::Running);
    service.spec.mode != Mode::Job && newest.is_some_and(|container| container.failures > 0)
}

fn of_job(state: &State, job: &Service, while_running: Reach) -> Reach {
    match state.job_state(job) {
        JobRunState::Succeeded => Reach::Reached,
        JobRunState::Running => while_running,
        JobRunState::Failed | JobRunState::Stopped => Reach::Failed,
        JobRunState::Pending | JobRunState::Unspecified => Reach::NotYet,
    }
}

/// Whether a dependency was rolled back during the deployment of a service, which may need the abandoned version.
fn has_returned(state: &State, dependency: &Service, service: &Service) -> bool {
    let both = state.deployment(&dependency.id).zip(state.deployment(&service.id));
    both.is_some_and(|(theirs, own)| own.is_active() && theirs.restores.is_some() && theirs.started_at > own.started_at)
}

/// One container is enough to be started or ready, so that a replica without a node does not hold up a whole stack.
fn of_service(state: &State, service: &Service, condition: DependencyCondition) -> Reach {
    let own = state.containers_of(&service.id).map(Arc::as_ref);
    let current: Vec<_> =
        own.filter(|it| it.revision.number == service.generation && it.desired == Desired::Running).collect();
    let completed = current.iter().filter(|it| it.status.state == ContainerState::Complete).count();
    let deployment = state.active_deployment(&service.id);
    let is_overdue = deployment.and_then(|it| it.failure()).is_some_and(|it| it.reason() == VerdictReason::Deadline);
    let is_idle = !current.iter().any(|it| it.is_live());
    let is_reached = match (condition, service.spec.mode) {
        _ if service.spec.is_idle() => true,
        (DependencyCondition::Completed, Mode::Replicated(replicas)) => completed >= replicas as usize,
        (DependencyCondition::Completed, _) => completed > 0 && is_idle,
        (DependencyCondition::Started, _) => {
            completed > 0 || current.iter().any(|it| it.status.state == ContainerState::Running)
        }
        (DependencyCondition::Ready | DependencyCondition::Unspecified, _) => {
            current.iter().any(|it| it.status.serves()) && deployment.is_none()
        }
    };
    let is_final = |it: &&Container| it.exit().restart_after(&service.spec.restart).is_none();
    match is_reached {
        true => Reach::Reached,
        false if is_idle && current.iter().filter(|it| it.status.state.is_failure()).any(is_final) => Reach::Failed,
        false if is_overdue => Reach::Failed,
        false if !is_idle && current.iter().all(|it| it.stays_unhealthy()) => Reach::Failed,
        false => Reach::NotYet,
    }
}

#[cfg(test)]
mod tests {
    use warren_manager_state::{
        Change, Rollback, SCHEMA,
        clock::Timestamp,
        fixtures::{apply, container, founded, node, observe, put, service},
    };
    use warren_proto::v1;

    use super::*;

    #[test]
    fn a_service_waits_for_the_version_of_its_dependency_that_came_with_it() {
        let (mut state, mut db, mut web) = (founded(), service("d", "db", 1), service("w", "web", 1));
        web.spec.depends_on = vec![v1::Dependency { name: "db".to_owned(), condition: 0, optional: false }];
        let wait = |state: &State, web: &Service| unmet(state, web).map(|it| it.to_string()).unwrap_or_default();
        apply(&mut state, [Change::RaiseSchema(SCHEMA)]);
        apply(&mut state, [Change::PutNode(Box::new(node("n", 1, 1))), put(db.clone()), put(web.clone())]);
        assert_eq!(wait(&state, &web), "waits for service db to be ready");
        for (id, service) in [("d1", &db), ("w1", &web)] {
            let create = Change::CreateContainer(Box::new(container(id, service, 1, 1)));
            let assign = Change::Assign { id: id.into(), node: "n".into(), at: Timestamp(1) };
            apply(&mut state, [create, assign, observe(id, "n", ContainerState::Running, 2)]);
        }
        assert_eq!(wait(&state, &web), "");
        for service in [&mut db, &mut web] {
            service.generation += 1;
            Arc::make_mut(&mut service.spec.container).image = "next".to_owned();
            apply(&mut state, [put(service.clone())]);
        }
        assert_eq!(wait(&state, &web), "waits for service db to be ready");
        let back = Rollback { service: db.id, generation: 2, to: 1, verdict: None, at: Timestamp(9000) };
        apply(&mut state, [Change::RollBack(back)]);
        assert_eq!(wait(&state, &web), "waits for service db to be ready, but it has failed");
    }
}
