//! Derives a container's health from the results of its checks. No I/O.

use std::time::Duration;

/// A container's health, according to its checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    /// No check has passed yet, but the container may still be starting.
    Starting,
    /// Its checks pass.
    Healthy,
    /// Several checks in a row have failed.
    Unhealthy,
}

/// Derives a container's health from the results of its checks. Reads no clock: the caller passes how long the
/// container has been checked.
#[derive(Clone, Debug)]
pub(crate) struct Tracker {
    health: Health,
    failures: u32,
    retries: u32,
    /// While the container starts, at most one failure counts per interval, even if it is checked more often.
    interval: Duration,
    /// While the container starts, failures count from this time on.
    counts_from: Duration,
}

impl Tracker {
    /// Starts with the health that the container had before the agent's restart, or with [`Health::Starting`].
    pub(crate) fn new(health: Health, retries: u32, interval: Duration, start_period: Duration) -> Self {
        Self { health, failures: 0, retries, interval, counts_from: interval.max(start_period) }
    }

    pub(crate) fn health(&self) -> Health {
        self.health
    }

    /// Whether the reason would be shown if the next check failed.
    pub(crate) fn reports_next_failure(&self) -> bool {
        match self.health {
            Health::Starting => true,
            Health::Healthy => self.failures + 1 >= self.retries,
            Health::Unhealthy => false,
        }
    }

    /// Records the result of a check, and returns the health if that changes. `up` is the time since the first check
    /// began. Until a check has passed, failures within the start period do not count, and later ones at most once per
    /// interval.
    pub(crate) fn on(&mut self, passed: bool, up: Duration) -> Option<Health> {
        let before = self.health;
        if passed {
            self.failures = 0;
            self.health = Health::Healthy;
        } else if self.health != Health::Starting || up >= self.counts_from {
            self.failures += 1;
            self.counts_from = up + self.interval;
            if self.failures >= self.retries {
                self.health = Health::Unhealthy;
            }
        }
        (self.health != before).then_some(self.health)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: fn(u64) -> Duration = Duration::from_secs;

    #[test]
    fn a_container_is_unhealthy_after_consecutive_failures() {
        let mut tracker = Tracker::new(Health::Starting, 3, S(1), S(0));
        assert_eq!(tracker.on(true, S(1)), Some(Health::Healthy));
        let results = [false, false, true, false, false, false, false, true];
        let changes: Vec<_> = results.into_iter().map(|passed| tracker.on(passed, S(9))).collect();
        let (bad, good) = (Some(Health::Unhealthy), Some(Health::Healthy));
        assert_eq!(changes, [None, None, None, None, None, bad, None, good]);
    }

    #[test]
    fn the_start_period_ends_with_the_first_success() {
        let mut tracker = Tracker::new(Health::Starting, 1, S(1), S(10));
        assert_eq!(tracker.on(false, S(9)), None);
        assert_eq!(tracker.on(false, S(10)), Some(Health::Unhealthy));
        let mut tracker = Tracker::new(Health::Starting, 1, S(1), S(10));
        assert_eq!(tracker.on(true, S(2)), Some(Health::Healthy));
        assert_eq!(tracker.on(false, S(3)), Some(Health::Unhealthy), "its first answer ends the period");
    }

    #[test]
    fn starting_containers_count_one_failure_per_interval() {
        let mut tracker = Tracker::new(Health::Starting, 3, S(10), S(0));
        for half_seconds in 0..59 {
            assert_eq!(tracker.on(false, Duration::from_millis(500 * half_seconds)), None, "{half_seconds}");
        }
        assert_eq!(tracker.on(false, S(30)), Some(Health::Unhealthy));
    }
}
