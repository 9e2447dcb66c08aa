//! Deployments: the replacement of a service's containers by those of another revision.
//!
//! The transaction that creates the revision opens the deployment. From then on, the updater and operators move it by
//! compare-and-swap. It is kept as long as its revision. One that has succeeded without evidence is *on probation*: it has
//! ended, but is still judged, and can still be rolled back (ADR 75).

mod baseline;
mod open;
mod steer;
pub(super) mod stored;
mod words;

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use warren_proto::v1::{self, DeploymentPhase, DeploymentStrategy, VerdictOutcome, VerdictReason};

pub use self::baseline::{Baseline, RequestBaseline};
use super::{Record as _, Rejection, State, events::EventDraft};
use crate::{clock::Timestamp, ids::ServiceId};

/// The replacement of a service's containers. Those of revision `to` are called new, all others old.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Deployment {
    /// Its service.
    pub service: ServiceId,
    /// The last revision that was in service before it and has not been found failing, to which a rollback returns.
    pub from: u64,
    /// The new revision. While the deployment is active, this is the service's generation.
    pub to: u64,
    /// The state revision of its last write.
    pub version: u64,
    /// Its strategy, which later changes of the service's `UpdateConfig` do not affect.
    pub strategy: DeploymentStrategy,
    /// Its phase.
    pub phase: DeploymentPhase,
    /// When it entered the phase, or was resumed in it.
    pub phase_since: Timestamp,
    /// Whether it replaces no further containers until it is resumed.
    pub paused: bool,
    /// The weights of a canary deployment's steps.
    pub steps: Vec<u32>,
    /// Number of the canary step, from 1; 0 for other strategies.
    pub step: u32,
    /// Percentage of the traffic that the new containers get; `None` if all ready containers get equal shares.
    pub weight: Option<u32>,
    /// When it was promoted to [`DeploymentPhase::Rolling`]. Containers that were ready by then are watched no longer.
    pub promoted_at: Option<Timestamp>,
    /// Whether `to` has yet to prove itself: not in a rebalance, a certificate's renewal, or a return.
    pub is_trial: bool,
    /// The verdict when its outcome or the phase last changed.
    pub verdict: Option<v1::Verdict>,
    /// The old containers' counts at its last write. Since schema 18. Since 21 they outlast it: if `to` fails, the next
    /// deployment is compared with them too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<Box<Baseline>>,
    /// The failures that operators have accepted by resuming it.
    pub accepted: Vec<VerdictReason>,
    /// The dependency that it waits for, or why it cannot be rolled back, for people.
    pub obstacle: Option<String>,
    /// If it is a rollback: the revision of which `to` is a copy, or 0 if that is no longer kept.
    pub restores: Option<u64>,
    /// The number of containers that served when it was opened.
    pub served: usize,
    /// How far it has come.
    pub progress: DeploymentProgress,
    /// When it fails unless it makes progress; `None` while time does not count.
    pub deadline: Option<Timestamp>,
    /// When it was opened.
    pub started_at: Timestamp,
    /// When it ended.
    pub ended_at: Option<Timestamp>,
    /// Set while it is on probation: when that ends at the latest. Since schema 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probation_until: Option<Timestamp>,
    /// Whether it would have ended, if its new containers did not fail nearly all requests. Since schema 21.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_failing: bool,
}

/// The furthest that a deployment has come, and a stopwatch for the time since. A container that becomes ready in place
/// of one that was ready before is no progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentProgress {
    /// The number of slots for which `milestones` was counted.
    pub slots: usize,
    /// A slot has three milestones: its new container is starting, that is ready, and its old one is gone.
    pub milestones: usize,
    /// The time that was counted before `counts_since`.
    pub counted: Duration,
    /// When the stopwatch was last started; `None` while it is stopped.
    pub counts_since: Option<Timestamp>,
}

/// Everything about a deployment that decides which containers may be started and stopped. Writers name the stage that
/// they saw, and are rejected if it is over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentStage {
    service: ServiceId,
    to: u64,
    phase: DeploymentPhase,
    step: u32,
    paused: bool,
}

/// Why a service has a new revision.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Trigger {
    /// A change of its spec, or a restart.
    Change,
    /// A new value of a secret or config. A renewed certificate comes without an operator who could promote it.
    Value {
        is_renewal: bool,
    },
    /// A change that needs no new containers, like another published port.
    InPlace,
    Rebalance,
    /// `verdict` is the reason, if the updater has decided it.
    Rollback {
        restores: u64,
        verdict: Option<v1::Verdict>,
    },
}

impl Deployment {
    /// Whether it has not ended.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.ended_at.is_none()
    }

    /// Whether it has succeeded, but is still judged.
    #[must_use]
    pub fn is_on_probation(&self) -> bool {
        self.probation_until.is_some()
    }

    /// Whether its new containers are being compared with the old ones.
    #[must_use]
    pub fn is_judged(&self) -> bool {
        self.is_measured() && self.phase != DeploymentPhase::Waiting
    }

    /// Whether its old containers are measured: also while it waits for its dependencies, whose changes may break them.
    #[must_use]
    pub fn is_measured(&self) -> bool {
        self.is_on_probation() || (self.is_trial && self.is_active())
    }

    /// Whether all old containers stay for now, and get successors of the old revision if they fail.
    #[must_use]
    pub fn keeps_old(&self) -> bool {
        self.is_active() && (self.paused || self.phase == DeploymentPhase::Waiting || self.is_side_by_side())
    }

    /// Whether it runs new containers in addition to all old ones.
    pub fn is_side_by_side(&self) -> bool {
        use DeploymentPhase::{AwaitingPromotion, Starting, Switched, Watching};
        self.strategy != DeploymentStrategy::Rolling
            && matches!(self.phase, Starting | Watching | AwaitingPromotion | Switched)
    }

    /// Returns the weight of the current canary step.
    pub fn step_weight(&self) -> Option<u32> {
        self.steps.get(self.step.checked_sub(1)? as usize).copied()
    }

    /// Returns its verdict, if that is "worse".
    #[must_use]
    pub fn failure(&self) -> Option<&v1::Verdict> {
        self.verdict.as_ref().filter(|verdict| verdict.outcome() == VerdictOutcome::Worse)
    }

    /// Returns the time since its last progress, without pauses and the waits that the spec asks for.
    #[must_use]
    pub fn stalled_for(&self, now: Timestamp) -> Duration {
        self.progress.counted + self.progress.counts_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Returns its stage.
    #[must_use]
    pub fn stage(&self) -> DeploymentStage {
        let Self { to, phase, step, paused, .. } = *self;
        DeploymentStage { service: self.service.clone(), to, phase, step, paused }
    }

    /// Returns it as the API shows it.
    #[must_use]
    pub fn to_proto(&self) -> v1::Deployment {
        v1::Deployment {
            from_revision: self.from,
            to_revision: self.to,
            strategy: self.strategy.into(),
            phase: self.phase.into(),
            paused: self.paused,
            step: self.step,
            steps: self.steps.len() as u32,
            weight: self.weight,
            started_at: Some(self.started_at.to_proto()),
            ended_at: self.ended_at.map(Timestamp::to_proto),
            deadline: self.deadline.map(Timestamp::to_proto),
            verdict: self.verdict.clone(),
            message: self.message(),
            restores_revision: self.restores.unwrap_or(0),
            is_failing: self.is_failing,
            probation_until: self.probation_until.map(Timestamp::to_proto),
        }
    }
}

impl State {
    /// A service's kept deployments, oldest first.
    pub fn deployments_of(&self, service: &ServiceId) -> impl DoubleEndedIterator<Item = &Arc<Deployment>> + use<'_> {
        self.deployments.range((service.clone(), 0)..=(service.clone(), u64::MAX)).map(|(_, deployment)| deployment)
    }

    /// A service's latest deployment. No other one can be active.
    #[must_use]
    pub fn deployment(&self, service: &ServiceId) -> Option<&Arc<Deployment>> {
        let (_, latest) = self.deployments.get_prev(&(service.clone(), u64::MAX))?;
        (latest.service == *service).then_some(latest)
    }

    /// The deployment to a revision of a service.
    #[must_use]
    pub fn deployment_to(&self, service: &ServiceId, revision: u64) -> Option<&Arc<Deployment>> {
        self.deployments.get(&(service.clone(), revision))
    }

    /// Returns the deployment of a revision of a service, if it was judged worse or was undone before its end.
    pub fn failed_deployment(&self, service: &ServiceId, revision: u64) -> Option<&Arc<Deployment>> {
        self.kept_revision(service, revision)?;
        // A change in place moves an active deployment on to the next revision.
        let deployment = self.deployments_of(service).find(|it| it.from < revision && revision <= it.to)?;
        (deployment.failure().is_some() || deployment.phase == DeploymentPhase::RolledBack).then_some(deployment)
    }

    /// Whether a later deployment has passed over a revision of a service, because it has failed or never proved itself.
    pub fn is_passed_over(&self, service: &ServiceId, revision: u64) -> bool {
        let is_deployed = self.deployment_to(service, revision).is_some();
        is_deployed && self.deployments_of(service).any(|later| later.from < revision && revision < later.to)
    }

    /// A service's deployment that has not ended.
    #[must_use]
    pub fn active_deployment(&self, service: &ServiceId) -> Option<&Arc<Deployment>> {
        self.active_deployments.get(service)
    }

    /// All deployments that have not ended, by service.
    pub fn active_deployments(&self) -> impl Iterator<Item = &Arc<Deployment>> {
        self.active_deployments.values()
    }

    /// A service's deployment that is on probation.
    #[must_use]
    pub fn probation(&self, service: &ServiceId) -> Option<&Arc<Deployment>> {
        self.probations.get(service)
    }

    /// All deployments that are active or on probation. No service has both.
    pub fn undecided_deployments(&self) -> impl Iterator<Item = &Arc<Deployment>> {
        self.active_deployments.values().chain(self.probations.values())
    }

    /// Returns the deployment that is in this stage.
    pub(super) fn check_stage(&self, stage: &DeploymentStage) -> Result<&Arc<Deployment>, Rejection> {
        let service = self.services.find(&stage.service)?;
        let undecided = self.active_deployment(&service.id).or_else(|| self.probation(&service.id));
        let found = undecided.filter(|deployment| deployment.stage() == *stage);
        found.ok_or_else(|| Rejection::Conflict(format!("the deployment of {}", service.label())))
    }

    pub(super) fn move_deployment(
        &mut self,
        from: &DeploymentStage,
        to: &Deployment,
        at: Timestamp,
    ) -> Result<(), Rejection> {
        self.check_stage(from)?;
        self.at = at;
        self.put_deployment(to.clone());
        if !to.is_active() {
            self.prune_revisions(&to.service);
        }
        Ok(())
    }

    /// Stores a deployment, with events for what has changed.
    fn put_deployment(&mut self, mut deployment: Deployment) {
        let Some(service) = self.services.get(&deployment.service).cloned() else { return };
        let before = self.active_deployments.remove(&service.id).or_else(|| self.probations.remove(&service.id));
        for (kind, message) in deployment.events_since(before.as_deref()) {
            let draft = EventDraft::new(format!("deployment.{kind}"), &service.id, &service.spec.name, message);
            self.emit(draft.in_stack(&service.stack));
        }
        deployment.version = self.revision;
        let deployment = Arc::new(deployment);
        if deployment.is_active() {
            self.active_deployments.insert(service.id.clone(), Arc::clone(&deployment));
        } else if deployment.is_on_probation() {
            self.probations.insert(service.id.clone(), Arc::clone(&deployment));
        }
        self.deployments.insert((service.id.clone(), deployment.to), deployment);
    }

    /// Removes a service's deployments whose revisions are no longer kept, or all if it was deleted.
    pub(super) fn prune_deployments(&mut self, service: &ServiceId) {
        let is_deleted = !self.services.contains(service);
        if is_deleted {
            self.unstarted.remove(service);
            self.listened_ports.remove(service);
            self.probations.remove(service);
            self.catalogue.start_order.remove(service);
        }
        let keys = self.deployments_of(service).map(|deployment| (service.clone(), deployment.to));
        for key in keys.filter(|key| is_deleted || !self.revisions.contains_key(key)).collect::<Vec<_>>() {
            if self.deployments.remove(&key).is_some_and(|removed| removed.is_active()) {
                self.active_deployments.remove(service);
            }
        }
    }

    /// Finds the undecided deployments among those of a snapshot.
    pub(super) fn index_deployments(&mut self) {
        let [active, probations] = [Deployment::is_active, Deployment::is_on_probation].map(|is_wanted| {
            let wanted = self.deployments.values().filter(|deployment| is_wanted(deployment));
            wanted.map(|it| (it.service.clone(), Arc::clone(it))).collect()
        });
        (self.active_deployments, self.probations) = (active, probations);
    }
}
