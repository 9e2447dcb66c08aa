//! Keeps the nodes' telemetry from overloading the leader; see ADR 60.
//!
//! Reports wait in a queue of their own, so that Raft's tasks do not wait behind them in the runtime's. If they keep
//! that queue busy, nodes are asked to report less often.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Mutex, watch},
    task::yield_now,
    time::Instant,
};

/// Twice the nodes' default interval.
const MIN_INTERVAL: Duration = Duration::from_secs(4);
/// Failing requests are judged over ten seconds, in which every node must report.
const MAX_INTERVAL: Duration = Duration::from_secs(8);
/// The interval is doubled if reports take more than this share of the time.
const HIGH_LOAD: f64 = 0.5;
/// It is halved below this share. Twice as much is still not high.
const LOW_LOAD: f64 = 0.2;

/// The queue for the reports of all sessions. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct TelemetryQueue {
    load: Arc<Mutex<Load>>,
    interval: watch::Sender<Option<Duration>>,
}

/// The time that reports have taken since the interval was last reviewed.
#[derive(Debug)]
struct Load {
    since: Instant,
    busy: Duration,
    interval: Option<Duration>,
}

// === impl TelemetryQueue ===

impl TelemetryQueue {
    pub(super) fn new() -> Self {
        Self { load: Arc::new(Mutex::new(Load::new(Instant::now(), None))), interval: watch::Sender::new(None) }
    }

    /// Processes a report after those of all earlier callers, and after the other tasks that are ready.
    pub(super) async fn run(&self, process: impl FnOnce()) {
        let mut load = self.load.lock().await;
        yield_now().await;
        let began = Instant::now();
        process();

        let before = load.interval;
        load.add(began.elapsed(), Instant::now());
        if load.interval != before {
            match load.interval {
                Some(interval) => {
                    tracing::warn!(?interval, "the leader is busy with telemetry; nodes report less often")
                }
                None => tracing::info!("nodes report telemetry at their own interval again"),
            }
            self.interval.send_replace(load.interval);
        }
    }

    /// Watches the shortest interval at which nodes are to report; `None` while the leader keeps up without one.
    pub(super) fn interval(&self) -> watch::Receiver<Option<Duration>> {
        self.interval.subscribe()
    }
}

// === impl Load ===

impl Load {
    fn new(since: Instant, interval: Option<Duration>) -> Self {
        Self { since, busy: Duration::ZERO, interval }
    }

    fn add(&mut self, took: Duration, now: Instant) {
        self.busy += took;
        // A node's next report is still due by the previous interval.
        let elapsed = now - self.since;
        if elapsed < 2 * self.interval.unwrap_or(MIN_INTERVAL) {
            return;
        }

        let interval = match self.busy.div_duration_f64(elapsed) {
            HIGH_LOAD.. => Some(self.interval.map_or(MIN_INTERVAL, |interval| MAX_INTERVAL.min(interval * 2))),
            LOW_LOAD.. => self.interval,
            _ => self.interval.map(|interval| interval / 2).filter(|interval| *interval >= MIN_INTERVAL),
        };
        *self = Self::new(now, interval);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn another_task_does_not_wait_for_all_queued_reports() {
        let queue = TelemetryQueue::new();
        let done = Arc::new(AtomicUsize::new(0));
        let mut sessions = JoinSet::new();
        for _ in 0..1000 {
            let (queue, done) = (queue.clone(), Arc::clone(&done));
            sessions.spawn(async move { queue.run(|| _ = done.fetch_add(1, Ordering::Relaxed)).await });
        }

        let heartbeat = tokio::spawn(async move {
            for _ in 0..3 {
                yield_now().await;
            }
            done.load(Ordering::Relaxed)
        });
        let done_before = heartbeat.await.expect("no panic");
        assert!(done_before < 10, "{done_before}");
        assert_eq!(sessions.join_all().await.len(), 1000);
    }

    #[test]
    fn the_interval_follows_the_load_up_and_down() {
        let mut now = Instant::now();
        let mut load = Load::new(now, None);
        // Returns the intervals in seconds, while one report of all nodes takes this long.
        let mut intervals = |millis| {
            let took = Duration::from_millis(millis);
            let mut seen = Vec::new();
            for _ in 0..50 {
                now += load.interval.unwrap_or(Duration::from_secs(2)).max(took);
                load.add(took, now);
                seen.push(load.interval.unwrap_or_default().as_secs());
            }
            seen.dedup();
            seen
        };
        assert_eq!(intervals(900), [0]);
        assert_eq!(intervals(3000), [0, 4, 8]);
        assert_eq!(intervals(7000), [8]);
        assert_eq!(intervals(100), [8, 4, 0]);
    }
}
