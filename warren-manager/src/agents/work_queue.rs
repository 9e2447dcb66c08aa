//! Keeps the nodes' telemetry from starving the manager's other tasks.
//!
//! The runtime serves tasks in order. With a report waiting in each of a thousand sessions, every step of a Raft heartbeat
//! would wait for seconds, and the leader would lose its quorum.

use std::sync::Arc;

use tokio::{sync::Mutex, task::yield_now};

/// A queue for costly work, outside the runtime's own. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct WorkQueue(Arc<Mutex<()>>);

impl WorkQueue {
    /// Does the work after that of all earlier callers, and after the other tasks that are ready.
    pub(super) async fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let _turn = self.0.lock().await;
        yield_now().await;
        work()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn another_task_does_not_wait_for_all_queued_work() {
        let queue = WorkQueue::default();
        let done = Arc::new(AtomicUsize::new(0));
        let mut sessions = JoinSet::new();
        for _ in 0..1000 {
            let (queue, done) = (queue.clone(), Arc::clone(&done));
            sessions.spawn(async move { queue.run(|| done.fetch_add(1, Ordering::Relaxed)).await });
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
}
