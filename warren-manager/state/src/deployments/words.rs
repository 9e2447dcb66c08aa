//! Deployments in words. Events are part of the state, so all managers of a schema must write the same text.

use warren_proto::v1::{DeploymentPhase, DeploymentStrategy};

use super::Deployment;

impl Deployment {
    /// Returns one sentence for people, like "rolled back: 41 % of 212 requests failed, before 0 %".
    #[must_use]
    pub fn message(&self) -> String {
        let status = if self.paused { "paused".to_owned() } else { self.activity() };
        let Some(failure) = self.failure().map(|verdict| &verdict.message) else { return status };
        match &self.obstacle {
            Some(obstacle) if self.paused && !failure.contains(obstacle) => format!("{status}: {failure}; {obstacle}"),
            _ if self.paused || self.phase == DeploymentPhase::RolledBack => format!("{status}: {failure}"),
            _ if self.is_failing => format!("failed, and stays: {failure}"),
            _ if failure.contains(&status) => failure.clone(),
            _ => format!("{status}, but {failure}"),
        }
    }

    fn activity(&self) -> String {
        let subject = match (self.step_weight(), self.strategy) {
            (Some(weight), _) => format!("canary step {} of {} ({weight} %)", self.step, self.steps.len()),
            (None, DeploymentStrategy::BlueGreen) => "the new containers".to_owned(),
            (None, _) => "the first new container".to_owned(),
        };
        match (self.phase, self.restored()) {
            (DeploymentPhase::Waiting | DeploymentPhase::Unspecified, _) => {
                self.obstacle.clone().unwrap_or_else(|| "waits for its dependencies".to_owned())
            }
            (DeploymentPhase::Starting, _) => format!("starting {subject}"),
            (DeploymentPhase::Watching, _) => format!("watching {subject}"),
            (DeploymentPhase::AwaitingPromotion, _) => format!("awaiting promotion of {subject}"),
            (DeploymentPhase::Switched, _) => "switched to the new containers, and keeping the old ones".to_owned(),
            (DeploymentPhase::Rolling, Some(restored)) => format!("rolling back to {restored}"),
            (DeploymentPhase::Rolling, None) if self.is_failing => "nearly all its requests fail".to_owned(),
            (DeploymentPhase::Rolling, None) => "replacing the old containers".to_owned(),
            (DeploymentPhase::Succeeded, Some(restored)) => format!("restored {restored}"),
            (DeploymentPhase::Succeeded, None) => "succeeded".to_owned(),
            (DeploymentPhase::RolledBack, _) => "rolled back".to_owned(),
            (DeploymentPhase::Superseded, _) => "superseded by a later change".to_owned(),
        }
    }

    fn restored(&self) -> Option<String> {
        self.restores.map(|number| match number {
            0 => "an earlier revision".to_owned(),
            _ => format!("revision {number}"),
        })
    }

    /// Returns kind and message of the events for its changes. A container that fails again and again moves it between
    /// starting and watching, which is therefore no event.
    pub(super) fn events_since(&self, before: Option<&Self>) -> Vec<(&'static str, String)> {
        let event = |kind, words: &str| (kind, format!("revision {}: {words}", self.to));
        let Some(before) = before else {
            let words = match (self.restored(), self.strategy) {
                (Some(restored), _) => format!("rollback to {restored}"),
                (None, DeploymentStrategy::Canary) => format!("canary deployment from revision {}", self.from),
                (None, DeploymentStrategy::BlueGreen) => format!("blue-green deployment from revision {}", self.from),
                (None, _) => format!("rolling update from revision {}", self.from),
            };
            return vec![event("started", &words)];
        };
        let moved = match self.phase {
            _ if self.is_active() && self.paused != before.paused => {
                Some(if self.paused { "paused" } else { "resumed" })
            }
            phase if (phase, self.step) == (before.phase, before.step) => None,
            DeploymentPhase::AwaitingPromotion => Some("awaiting_promotion"),
            DeploymentPhase::Switched => Some("switched"),
            DeploymentPhase::Succeeded => Some("succeeded"),
            DeploymentPhase::RolledBack => Some("rolled_back"),
            DeploymentPhase::Superseded => Some("superseded"),
            DeploymentPhase::Rolling => self.promoted_at.and(Some("promoted")),
            _ => (self.step != before.step).then_some("promoted"),
        };
        let failed = self.failure().filter(|_| before.failure().is_none());
        let failed = failed.map(|verdict| event("failed", &verdict.message));
        failed.into_iter().chain(moved.map(|kind| event(kind, &self.message()))).collect()
    }
}
