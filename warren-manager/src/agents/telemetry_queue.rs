//! Keeps the nodes' telemetry from overloading the leader; see ADR 60.
//!
//! Reports wait in a queue of their own, so that neither Raft's tasks nor a node's heartbeats wait behind them. Each node
//! has one place in it. If the queue stays busy, nodes are asked to report less often.

use std::{collections::HashSet, pin::pin, sync::Arc, time::Duration};

use tokio::{
    sync::{Mutex, mpsc, watch},
    task::yield_now,
    time::Instant,
};
use warren_proto::v1::TelemetrySnapshot;

/// Twice the nodes' default interval.
const MIN_INTERVAL: Duration = Duration::from_secs(4);
/// Failing requests are judged over ten seconds, in which every node must report.
const MAX_INTERVAL: Duration = Duration::from_secs(8);
/// The interval is doubled if the queue is busy for more than this share of the time.
const HIGH_LOAD: f64 = 0.5;
/// It is halved below this share. Twice as much is still not high.
const LOW_LOAD: f64 = 0.2;
/// A waiting report with this many series takes in no later ones, which bounds its memory.
const MAX_MERGED_SERIES: usize = 100_000;

/// The queue for the reports of all sessions. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct TelemetryQueue {
    load: Arc<Mutex<Load>>,
    interval: watch::Sender<Option<Duration>>,
}

/// The time for which the queue has held reports since the interval was last reviewed.
#[derive(Debug)]
struct Load {
    since: Instant,
    busy: Duration,
    busy_until: Instant,
    interval: Option<Duration>,
}

// === impl TelemetryQueue ===

impl TelemetryQueue {
    pub(super) fn new() -> Self {
        Self { load: Arc::new(Mutex::new(Load::new(Instant::now(), None))), interval: watch::Sender::new(None) }
    }

    /// Returns the sender for a session's reports. Those that were sent are processed even if it is dropped.
    pub(super) fn open(
        &self,
        process: impl FnMut(TelemetrySnapshot) + Send + 'static,
    ) -> mpsc::Sender<TelemetrySnapshot> {
        let (sender, reports) = mpsc::channel(1);
        tokio::spawn(self.clone().serve(reports, process));
        sender
    }

    /// Watches the shortest interval at which nodes are to report; `None` while the leader keeps up without one.
    pub(super) fn interval(&self) -> watch::Receiver<Option<Duration>> {
        self.interval.subscribe()
    }

    async fn serve(self, mut reports: mpsc::Receiver<TelemetrySnapshot>, mut process: impl FnMut(TelemetrySnapshot)) {
        while let Some(mut report) = reports.recv().await {
            let arrived = Instant::now();
            let mut turn = pin!(self.load.lock());
            let mut load = loop {
                tokio::select! {
                    biased;
                    load = &mut turn => break load,
                    Some(later) = reports.recv(), if report.series.len() < MAX_MERGED_SERIES => merge(&mut report, later),
                }
            };

            // The other tasks that are ready come first.
            yield_now().await;
            process(report);
            self.pace(&mut load, arrived);
        }
    }

    fn pace(&self, load: &mut Load, arrived: Instant) {
        let before = load.interval;
        load.add(arrived, Instant::now());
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
}

/// Makes one report of two, as if their node had a longer interval. An increment leaves the time of the earlier one, by
/// which the history recognises the parts of a large snapshot.
fn merge(report: &mut TelemetrySnapshot, later: TelemetrySnapshot) {
    if later.incremental {
        let replaced: HashSet<_> = later.series.iter().map(|series| (&series.metric, &series.labels)).collect();
        report.series.retain(|series| !replaced.contains(&(&series.metric, &series.labels)));
        report.series.extend(later.series);
    } else {
        *report = later;
    }
}

// === impl Load ===

impl Load {
    fn new(since: Instant, interval: Option<Duration>) -> Self {
        Self { since, busy: Duration::ZERO, busy_until: since, interval }
    }

    /// Counts a report that is done. Its wait counts too: a leader that has other work has less time for reports.
    fn add(&mut self, arrived: Instant, now: Instant) {
        self.busy += now - arrived.max(self.busy_until);
        self.busy_until = now;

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

    use tokio::time::{sleep, timeout};
    use warren_proto::v1::{Series, series::Value};

    use super::*;

    fn complete(counts: &[(&str, u64)]) -> TelemetrySnapshot {
        let series = counts.iter().map(|(service, count)| Series {
            metric: "warren_dns_queries_total".to_owned(),
            labels: [("service".to_owned(), (*service).to_owned())].into(),
            value: Some(Value::Counter(*count)),
            start_unix_millis: 0,
        });
        TelemetrySnapshot { series: series.collect(), ..Default::default() }
    }

    fn increment(counts: &[(&str, u64)]) -> TelemetrySnapshot {
        TelemetrySnapshot { incremental: true, ..complete(counts) }
    }

    /// Runs a session with a report every 2 s, which ends before it gets a turn. Returns what is processed afterwards.
    async fn send_while_busy(queue: &TelemetryQueue, reports: &[TelemetrySnapshot]) -> Vec<TelemetrySnapshot> {
        let (sender, mut processed) = mpsc::unbounded_channel();
        let session = queue.open(move |report| sender.send(report).unwrap());
        let turn = queue.load.lock().await;
        for report in reports {
            timeout(Duration::from_secs(1), session.send(report.clone())).await.expect("the session goes on").unwrap();
            sleep(Duration::from_secs(2)).await;
        }
        drop((session, turn));

        let mut all = Vec::new();
        while processed.recv_many(&mut all, reports.len()).await > 0 {}
        all
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_reports_are_merged_and_do_not_hold_up_their_session() {
        let queue = TelemetryQueue::new();
        let reports =
            [increment(&[("a", 1), ("b", 1)]), increment(&[("b", 2)]), increment(&[]), increment(&[("c", 1)])];
        assert_eq!(send_while_busy(&queue, &reports).await, [increment(&[("a", 1), ("b", 2), ("c", 1)])]);

        let reports = [increment(&[("removed", 1)]), complete(&[("a", 1), ("b", 2)]), increment(&[("b", 3)])];
        assert_eq!(send_while_busy(&queue, &reports).await, [complete(&[("a", 1), ("b", 3)])]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_report_does_not_grow_without_bound() {
        let large = TelemetrySnapshot { series: vec![Series::default(); MAX_MERGED_SERIES], ..Default::default() };
        let processed = send_while_busy(&TelemetryQueue::new(), &[large, increment(&[("a", 1)])]).await;
        let lengths: Vec<_> = processed.iter().map(|report| report.series.len()).collect();
        assert_eq!(lengths, [MAX_MERGED_SERIES, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_are_paced_if_reports_wait_although_they_take_no_time() {
        let queue = TelemetryQueue::new();
        send_while_busy(&queue, &vec![increment(&[]); 5]).await;
        assert_eq!(*queue.interval().borrow(), Some(MIN_INTERVAL));
    }

    #[tokio::test]
    async fn another_task_does_not_wait_for_all_queued_reports() {
        let queue = TelemetryQueue::new();
        let done = Arc::new(AtomicUsize::new(0));
        for _ in 0..1000 {
            let done = Arc::clone(&done);
            queue.open(move |_| _ = done.fetch_add(1, Ordering::Relaxed)).try_send(increment(&[])).unwrap();
        }

        let counted = Arc::clone(&done);
        let heartbeat = tokio::spawn(async move {
            for _ in 0..3 {
                yield_now().await;
            }
            counted.load(Ordering::Relaxed)
        });
        let done_before = heartbeat.await.expect("no panic");
        assert!(done_before < 10, "{done_before}");

        let _last = queue.load.lock().await;
        assert_eq!(done.load(Ordering::Relaxed), 1000);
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
                // They all wait at the same time.
                (0..3).for_each(|_| load.add(now - took, now));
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
