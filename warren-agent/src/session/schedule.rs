//! When a session sends its telemetry. A busy leader asks for it less often; see ADR 60.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Snapshots follow each other at the longest of three intervals.
#[derive(Debug)]
pub(super) struct SnapshotSchedule {
    configured: Duration,
    heartbeat: Duration,
    /// What the leader asks for; zero while it keeps up.
    asked: Duration,
    next: Instant,
}

impl SnapshotSchedule {
    /// The first snapshot is due at once.
    pub(super) fn new(configured: Duration, heartbeat: Duration) -> Self {
        Self { configured, heartbeat, asked: Duration::ZERO, next: Instant::now() }
    }

    pub(super) fn pace(&mut self, heartbeat: Duration, asked: Duration) {
        self.heartbeat = heartbeat;
        if asked != self.asked {
            self.asked = asked;
            // All nodes are asked at once, and must not report at once.
            self.next = Instant::now() + self.interval().mul_f64(rand::random());
        }
    }

    /// Waits until a snapshot is due. Cancel safe.
    pub(super) async fn tick(&mut self) {
        sleep_until(self.next).await;
        self.next = Instant::now() + self.interval();
    }

    fn interval(&self) -> Duration {
        self.configured.max(self.heartbeat).max(self.asked)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn snapshots_follow_the_leader_but_not_below_the_configured_interval() {
        let mut schedule = SnapshotSchedule::new(5 * SECOND, 2 * SECOND);
        for (heartbeat, asked, expected) in [(2, 8, 8), (2, 4, 5), (6, 4, 6), (2, 0, 5)] {
            schedule.pace(heartbeat * SECOND, asked * SECOND);
            schedule.tick().await;
            let last = Instant::now();
            schedule.tick().await;
            assert_eq!(last.elapsed().as_secs(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_new_interval_spreads_the_nodes() {
        let mut seconds = HashSet::new();
        for _ in 0..1000 {
            let mut schedule = SnapshotSchedule::new(SECOND, SECOND);
            schedule.pace(SECOND, 4 * SECOND);
            let next = schedule.next;
            seconds.insert((next - Instant::now()).as_secs());

            // The heartbeat period changes with each node that joins a large cluster.
            schedule.pace(2 * SECOND, 4 * SECOND);
            assert_eq!(schedule.next, next);
        }
        assert_eq!(seconds, [0, 1, 2, 3].into());
    }
}
