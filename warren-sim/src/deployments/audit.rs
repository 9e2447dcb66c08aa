//! The invariants of deployments and jobs, checked from each committed state to the next. They count containers
//! themselves, and call none of the planners.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use warren_manager::{
    clock::Timestamp,
    ids::{ContainerId, ServiceId},
    state::{Container, ContainerState, Deployment, Mode, Service, State},
};
use warren_proto::v1::{DeploymentPhase, DeploymentStrategy, OverlapPolicy};

use super::apps::{APPS, App, PERIOD, RETRIES};
use crate::{
    program::{self, Program},
    shared::Shared,
};

/// A plan that was made before a container failed may be committed up to this much later.
const PLAN_AGE: Duration = Duration::from_millis(500);

/// The latest committed state, and what is remembered of earlier ones.
#[derive(Default)]
pub(super) struct Audit {
    pub(super) state: State,
    /// The first violation by each service or job. They are independent, so the run goes on for the others.
    pub(super) violations: BTreeMap<ServiceId, String>,
    records: BTreeMap<ServiceId, Record>,
    /// The completed migrations, by stack and version.
    migrated: BTreeSet<(&'static str, Option<u32>)>,
}

/// The past of a service or job.
#[derive(Default)]
struct Record {
    /// Slots whose last ready container the managers have taken away.
    emptied: BTreeSet<u32>,
    /// By slot: when a ready container last failed.
    failed_at: BTreeMap<u32, Duration>,
    /// The number of the run for each scheduled time.
    scheduled: BTreeMap<Timestamp, u32>,
    /// The containers of each run, as they were last seen.
    attempts: BTreeMap<u32, BTreeMap<ContainerId, ContainerState>>,
}

/// The change of a service or job between two states.
struct Step<'a> {
    app: &'a App,
    service: &'a Service,
    before: &'a State,
    after: &'a State,
}

fn is_ready(container: &Container) -> bool {
    container.is_live() && container.status.serves()
}

fn ensure(holds: bool, why: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(why()) }
}

impl Audit {
    /// Checks the step to a later state.
    pub(super) fn observe(&mut self, after: State, now: Duration, shared: &Shared) {
        let before = std::mem::replace(&mut self.state, after.clone());
        let mut services: Vec<_> = after.services().collect();
        services.sort_by_key(|service| service.spec.mode != Mode::Job);
        for service in services {
            let Some(app) = APPS.iter().find(|app| app.stack == service.stack.as_str()) else { continue };
            let step = Step { app, service, before: &before, after: &after };
            step.trace(shared);
            if let Err(why) = self.check(&step, now) {
                let violation = format!("after {:.3} s: {} {why}", now.as_secs_f64(), service.qualified_name());
                self.violations.entry(service.id.clone()).or_insert(violation);
            }
        }
    }

    /// Returns the latest time for which a job's schedule has started a run.
    pub(super) fn last_scheduled(&self, job: &ServiceId) -> Option<Timestamp> {
        self.records.get(job)?.scheduled.keys().next_back().copied()
    }

    fn check(&mut self, step: &Step<'_>, now: Duration) -> Result<(), String> {
        self.check_migrations(step)?;
        let record = self.records.entry(step.service.id.clone()).or_default();
        if step.service.spec.mode == Mode::Job {
            return step.check_runs(record);
        }
        step.check_surge()?;
        step.check_availability(record, now)?;
        step.check_old_are_kept()?;
        step.check_max_per_node()
    }

    /// Checks that each migration runs once, and before its version. Rollbacks wait for nothing.
    fn check_migrations(&mut self, step: &Step<'_>) -> Result<(), String> {
        let key = |container: &Container| (step.app.stack, program::version(&container.revision.spec.image));
        let is_migration = Program::of(&step.service.spec.container.image) == Program::Migration;
        for container in step.created().filter(|_| step.app.migrates) {
            let (image, is_migrated) = (&container.revision.spec.image, self.migrated.contains(&key(container)));
            if is_migration {
                ensure(!is_migrated, || format!("runs {image} again"))?;
            } else if container.revision.number == step.service.generation && !step.is_rollback() {
                ensure(is_migrated, || format!("starts {image} before its migration has completed"))?;
            }
        }
        let completed = step.containers().filter(|it| is_migration && it.status.state == ContainerState::Complete);
        self.migrated.extend(completed.map(key));
        Ok(())
    }
}

impl Step<'_> {
    fn containers(&self) -> impl Iterator<Item = &Container> {
        self.after.containers_of(&self.service.id).map(Arc::as_ref)
    }

    fn created(&self) -> impl Iterator<Item = &Container> {
        self.containers().filter(|container| self.before.container(&container.id).is_none())
    }

    fn no_longer_ready(&self) -> impl Iterator<Item = &Container> {
        self.containers().filter(|it| !is_ready(it) && self.before.container(&it.id).is_some_and(|was| is_ready(was)))
    }

    /// Returns the ready containers that the managers drain or stop in this step.
    fn released(&self) -> impl Iterator<Item = &Container> {
        self.no_longer_ready().filter(|container| container.status.serves())
    }

    fn had_traffic(&self, container: &Container) -> bool {
        let deployment = self.before.deployment(&self.service.id);
        deployment.is_none_or(|it| it.weight != Some(if container.revision.number == it.to { 0 } else { 100 }))
    }

    fn deployment(&self) -> Option<&Arc<Deployment>> {
        self.after.deployment(&self.service.id)
    }

    fn is_rollback(&self) -> bool {
        self.deployment().is_some_and(|deployment| deployment.restores.is_some())
    }

    fn trace(&self, shared: &Shared) {
        let trace = |what: String| shared.trace(format!("{}: {what}", self.service.qualified_name()));
        if let Some(it) = self.deployment().filter(|it| it.version > self.before.revision()) {
            trace(format!("revision {} to {} is {:?}: {}", it.from, it.to, it.phase, it.message()));
        }
        for (verb, it) in self.created().map(|it| ("creates", it)).chain(self.released().map(|it| ("releases", it))) {
            trace(format!("{verb} {} in slot {}, {}", it.id, it.slot, it.revision.spec.image));
        }
    }

    /// Checks that a successor is created only within the surge. Containers that are being stopped count.
    fn check_surge(&self) -> Result<(), String> {
        let present = || self.containers().filter(|it| it.is_live() || it.holds_resources());
        let is_successor = |new: &Container| {
            new.revision.number == self.service.generation && present().any(|it| it.slot == new.slot && it.id != new.id)
        };
        let most = self.app.replicas + if self.is_rollback() { self.app.replicas } else { self.app.surge };
        let count = present().count();
        ensure(count <= most || !self.created().any(is_successor), || format!("has {count} containers, above {most}"))
    }

    /// Checks that the managers empty no more slots than they may. Containers that fail are not their doing.
    fn check_availability(&self, record: &mut Record, now: Duration) -> Result<(), String> {
        let Record { emptied, failed_at, .. } = record;
        failed_at.extend(self.no_longer_ready().filter(|it| !it.status.serves()).map(|it| (it.slot, now)));
        let is_informed = |slot: &u32| failed_at.get(slot).is_none_or(|at| now > *at + PLAN_AGE);
        emptied.extend(self.released().filter(|it| self.had_traffic(it)).map(|it| it.slot).filter(is_informed));
        emptied.retain(|slot| !self.containers().any(|it| it.slot == *slot && is_ready(it)));
        ensure(emptied.len() <= self.app.unavailable, || {
            format!("was left without a ready container in slots {emptied:?}")
        })
    }

    /// Checks that canary and blue-green deployments can return at once until their last phase.
    fn check_old_are_kept(&self) -> Result<(), String> {
        let keeps = self.app.strategy != DeploymentStrategy::Rolling && !self.is_rollback();
        let early = self.deployment().filter(|it| keeps && it.is_active() && it.phase != DeploymentPhase::Rolling);
        let Some(Deployment { from, phase, .. }) = early.map(Arc::as_ref) else { return Ok(()) };
        ensure(self.released().all(|it| it.revision.number != *from), || format!("stops an old container in {phase:?}"))
    }

    fn check_max_per_node(&self) -> Result<(), String> {
        let Some(max) = self.app.max_per_node else { return Ok(()) };
        self.after.nodes().try_for_each(|node| {
            let own = self.containers().filter(|it| it.is_live() && it.node.as_ref() == Some(&node.id));
            let slots: BTreeSet<_> = own.map(|container| container.slot).collect();
            ensure(slots.len() <= max, || format!("has slots {slots:?} on {}", node.id))
        })
    }

    /// Checks that each scheduled time gets at most one run, and each run one container, plus the retries of failed ones.
    fn check_runs(&self, record: &mut Record) -> Result<(), String> {
        for run in self.after.runs_of(&self.service.id) {
            let Some(due) = run.scheduled_for else { continue };
            ensure(due.0.is_multiple_of(PERIOD * 1000), || format!("has a run for {due:?}, off its schedule"))?;
            let first = *record.scheduled.entry(due).or_insert(run.number);
            ensure(first == run.number, || format!("has runs {first} and {} for {due:?}", run.number))?;
        }
        for container in self.containers() {
            let attempts = record.attempts.entry(container.slot).or_default();
            attempts.insert(container.id.clone(), container.status.state);
        }
        for Container { slot: run, .. } in self.created() {
            let attempts = &record.attempts[run];
            let failed = attempts.values().filter(|state| state.is_failure()).count();
            ensure(attempts.len() <= 1 + failed.min(RETRIES as usize), || format!("repeats run {run}: {attempts:?}"))?;
        }
        let running = self.containers().filter(|container| container.holds_resources()).count();
        ensure(running <= 1 || self.app.report == Some(OverlapPolicy::Allow), || "has overlapping runs".to_owned())
    }
}
