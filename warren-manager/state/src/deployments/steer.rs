//! The moves of a deployment, which the updater and operators share.

use std::time::Duration;

use warren_proto::v1::{DeploymentAction, DeploymentPhase, DeploymentStrategy, VerdictReason};

use super::Deployment;
use crate::{Change, Rollback, Service, clock::Timestamp};

impl Deployment {
    /// Returns the change that carries out an operator's action.
    ///
    /// # Errors
    ///
    /// With a sentence for the operator, if the deployment's stage does not allow the action.
    pub fn steer(&self, action: DeploymentAction, service: &Service, at: Timestamp) -> Result<Change, String> {
        use DeploymentAction::{Abort, Pause, Promote, PromoteFully, Resume, Unspecified};
        use DeploymentPhase::{AwaitingPromotion, Rolling, Starting, Switched, Watching};

        let refuse = |why: &str| Err(format!("the deployment of service {:?} {why}", service.qualified_name()));
        let mut next = self.clone();
        match (action, self.phase) {
            (Unspecified, _) => return refuse("needs an action: promote, pause, resume or abort"),
            _ if !self.is_active() => return refuse(&format!("has ended ({})", self.message())),
            (Abort, _) if self.restores.is_some() => return refuse("is a rollback already"),
            (Abort, _) => return Ok(Change::RollBack(Rollback { verdict: None, ..self.rollback(at) })),
            (Pause, _) => next.pause(),
            (Resume, _) if self.paused => next.resume(at),
            (Resume, _) => {}
            _ if self.paused => return refuse("is paused: resume it first"),
            (PromoteFully, Starting | Watching | AwaitingPromotion) if self.strategy == DeploymentStrategy::Canary => {
                next.step = self.steps.len() as u32;
                next.promote(at);
            }
            (Promote | PromoteFully, Watching | AwaitingPromotion | Switched) => next.promote(at),
            (_, Rolling) => return refuse("has nothing left to promote"),
            _ => return refuse(&format!("cannot be promoted until its new containers are ready ({})", self.message())),
        }
        Ok(self.move_to(next, at))
    }

    /// Returns the change that stores `next`, unless this deployment's stage is over by then.
    pub fn move_to(&self, next: Self, at: Timestamp) -> Change {
        Change::MoveDeployment { from: self.stage(), to: Box::new(next), at }
    }

    /// Returns the rollback that undoes it.
    pub fn rollback(&self, at: Timestamp) -> Rollback {
        let verdict = self.failure().cloned();
        Rollback { service: self.service.clone(), generation: self.to, to: self.from, verdict, at }
    }

    /// Begins a phase.
    pub fn enter(&mut self, phase: DeploymentPhase, at: Timestamp) {
        if self.phase != phase {
            (self.phase, self.phase_since) = (phase, at);
        }
    }

    /// Ends the current watch, step or grace period.
    pub fn promote(&mut self, at: Timestamp) {
        let phase = match self.strategy {
            // The weight rises once the step's containers are ready.
            DeploymentStrategy::Canary if (self.step as usize) < self.steps.len() => {
                self.step += 1;
                DeploymentPhase::Starting
            }
            DeploymentStrategy::BlueGreen if self.phase == DeploymentPhase::Switched => DeploymentPhase::Rolling,
            DeploymentStrategy::BlueGreen => {
                self.weight = Some(100);
                DeploymentPhase::Switched
            }
            _ => {
                self.weight = self.weight.filter(|weight| *weight == 100);
                DeploymentPhase::Rolling
            }
        };
        self.enter(phase, at);
        self.promoted_at = (phase == DeploymentPhase::Rolling).then_some(at);
        self.note_progress();
    }

    /// Holds it where it is.
    pub fn pause(&mut self) {
        self.paused = true;
        self.reset_stopwatch();
    }

    /// Continues with a new deadline. The failure that is known, if any, does not stop it again.
    fn resume(&mut self, at: Timestamp) {
        (self.paused, self.phase_since, self.obstacle) = (false, at, None);
        self.note_progress();
        let known = self.failure().map(|verdict| verdict.reason());
        self.accepted.extend(known.filter(|reason| !self.accepted.contains(reason)));
    }

    /// Ends it in a final phase.
    pub fn end(&mut self, phase: DeploymentPhase, at: Timestamp) {
        self.enter(phase, at);
        (self.ended_at, self.paused, self.weight, self.obstacle) = (Some(at), false, None, None);
        self.is_failing = false;
        self.reset_stopwatch();
    }

    /// Stops judging it.
    pub fn end_probation(&mut self) {
        self.probation_until = None;
    }

    /// Starts the progress deadline anew, and forgets that it has passed.
    pub fn note_progress(&mut self) {
        self.reset_stopwatch();
        self.verdict.take_if(|verdict| verdict.reason() == VerdictReason::Deadline);
    }

    fn reset_stopwatch(&mut self) {
        (self.progress.counted, self.progress.counts_since, self.deadline) = (Duration::ZERO, None, None);
    }
}
