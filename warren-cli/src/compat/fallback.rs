//! Stands in for `GetRollout` while the leader runs a version without it.

use std::time::{Duration, Instant};

use warren_proto::v1::{self, RolloutState};
use warren_rollout::{Judgement, container, judge, time::unix};

use crate::{
    client::ClientArguments,
    error::Error,
    objects::{
        follower::{Follower, REFETCH_INTERVAL},
        service,
    },
};

/// Judges one service from a watch of its containers.
pub(crate) struct Fallback {
    follower: Follower,
    /// A time by the leader's clock, and when it had passed. This machine's own clock may differ.
    clock: (Duration, Instant),
}

impl Fallback {
    pub(crate) async fn start(client: &ClientArguments, service: &v1::Service) -> Result<Self, Error> {
        let clock = (unix(service.updated_at), Instant::now());
        Ok(Self { follower: Follower::start(client, &service.id).await?, clock })
    }

    /// Returns the rollout once it is no longer in progress, or after `wait` at the latest.
    pub(crate) async fn rollout(
        &mut self,
        client: &ClientArguments,
        id: &str,
        stable: Option<Duration>,
        wait: Duration,
    ) -> Result<v1::Rollout, Error> {
        let until = Instant::now() + wait.min(REFETCH_INTERVAL);
        let mut service = service::get(client, id).await?;
        loop {
            let mut judged = self.judge(&service, stable)?;
            if judged.rollout.state() == RolloutState::Complete {
                // The watch does not show whether a node is down, or whether all nodes send requests to the ready
                // containers yet, so the manager is asked.
                service = service::get_applied(client, id).await?;
                judged = self.judge(&service, stable)?;
                let reported = self.follower.containers.values().filter(|it| container::runs(it)).count();
                if judged.rollout.reasons.is_empty() && (service.status.unwrap_or_default().running as usize) < reported
                {
                    judged.rollout.set_state(RolloutState::Progressing);
                    judged.rollout.reasons.push("a node is down".to_owned());
                }
            }
            if judged.rollout.state() != RolloutState::Progressing || Instant::now() >= until {
                return Ok(judged.rollout);
            }
            self.follower.changed(until.min(Instant::now() + judged.expires_in.unwrap_or(wait).min(wait))).await?;
        }
    }

    fn judge(&mut self, service: &v1::Service, stable: Option<Duration>) -> Result<Judgement, Error> {
        self.follower.catch_up()?;
        let containers = self.follower.containers.values();
        let (known, since) = self.clock;
        let now = containers.clone().map(container::changed_at).fold(known + since.elapsed(), Duration::max);
        self.clock = (now, Instant::now());
        Ok(judge(service.clone(), containers, stable, now))
    }
}
