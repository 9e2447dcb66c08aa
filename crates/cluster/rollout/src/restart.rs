//! The restart rule: whether a container that has ended by itself gets a successor, and after which delay.

use std::time::Duration;

use warren_backoff::Backoff;
use warren_proto::v1::{self, ContainerState, RestartCondition};

use crate::time::unix;

/// Default delay before the first restart.
pub const DELAY: Duration = Duration::from_secs(1);
/// The delay doubles up to this, unless the policy's own is longer.
const MAX_DELAY: Duration = Duration::from_secs(300);
/// A container that ran for at least this long was healthy: its failure counts as the first of a new series.
pub const HEALTHY_AFTER: Duration = Duration::from_secs(30);

/// How a container has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exit {
    /// Whether it has failed, or could not be started.
    pub has_failed: bool,
    /// How long its process ran.
    pub ran_for: Duration,
    /// Consecutive failures in its slot before this end.
    pub earlier_failures: u32,
}

impl Exit {
    /// Reads the status of an ended container.
    #[must_use]
    pub fn new(status: &v1::ContainerStatus, earlier_failures: u32) -> Self {
        let ran = status.started_at.zip(status.finished_at);
        Self {
            has_failed: matches!(status.state(), ContainerState::Failed | ContainerState::Rejected),
            ran_for: ran.map_or(Duration::ZERO, |(from, to)| unix(Some(to)).saturating_sub(unix(Some(from)))),
            earlier_failures,
        }
    }

    /// Returns the number of consecutive failures, including this one.
    #[must_use]
    pub fn failures(self) -> u32 {
        match self.has_failed {
            false => 0,
            true if self.ran_for >= HEALTHY_AFTER => 1,
            true => self.earlier_failures.saturating_add(1),
        }
    }

    /// Returns the time from the end to the restart; `None` if there is no restart.
    #[must_use]
    pub fn restart_after(self, policy: &v1::RestartPolicy) -> Option<Duration> {
        let is_wanted = match policy.condition() {
            RestartCondition::Any | RestartCondition::Unspecified => true,
            RestartCondition::OnFailure => self.has_failed,
            RestartCondition::Never => false,
        };
        let has_attempts_left = policy.max_attempts == 0 || self.failures() < policy.max_attempts;
        let delay = policy.delay.and_then(|delay| delay.try_into().ok()).unwrap_or(DELAY);
        (is_wanted && has_attempts_left).then(|| backoff(delay, self.failures()))
    }
}

/// Counts the failures after which the container's node has restarted it without a manager, too.
impl From<&v1::Container> for Exit {
    fn from(ended: &v1::Container) -> Self {
        let unknown = v1::ContainerStatus::default();
        let status = ended.status.as_ref().unwrap_or(&unknown);
        Self::new(status, status.failures.unwrap_or(ended.failures))
    }
}

/// Returns the delay after a number of consecutive failures: `delay` after the first, doubled with each further one.
#[must_use]
pub fn backoff(delay: Duration, failures: u32) -> Duration {
    Backoff::new(delay, MAX_DELAY.max(delay)).after_failures(failures)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_that_a_node_has_counted_use_up_the_attempts() {
        let policy = v1::RestartPolicy { max_attempts: 3, ..Default::default() };
        let restart_after = |failures| {
            let status = v1::ContainerStatus { state: ContainerState::Failed.into(), failures, ..Default::default() };
            Exit::from(&v1::Container { status: Some(status), ..Default::default() }).restart_after(&policy)
        };
        assert_eq!([None, Some(1), Some(2)].map(restart_after), [Some(DELAY), Some(2 * DELAY), None]);
    }
}
