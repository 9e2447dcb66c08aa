//! The threads that serve connections. Each has a runtime of its own, so that a request rarely wakes another thread.

use std::{
    io,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::Duration,
};

use tokio::{
    runtime::{Builder, Handle},
    time::timeout,
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Interval of a timer that does nothing. tokio wakes its runtime with a system call whenever a timer is set that expires
/// before all others; without this one, almost half of all requests would cause such a call when they set their
/// timeout.
const TICK: Duration = Duration::from_secs(5);

/// Threads that run until this is dropped.
#[derive(Debug)]
pub(crate) struct Workers {
    runtimes: Vec<Handle>,
    /// Round-robin counter for the threads.
    next: AtomicUsize,
    _running: DropGuard,
}

impl Workers {
    /// Starts a thread for each processor.
    ///
    /// # Errors
    ///
    /// When a thread or its runtime cannot be created.
    pub(crate) fn start() -> io::Result<Self> {
        let end = CancellationToken::new();
        let count = thread::available_parallelism().map_or(1, usize::from);
        let start = |i: usize| -> io::Result<Handle> {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let (handle, end) = (runtime.handle().clone(), end.clone());
            thread::Builder::new().name(format!("worker-{i}")).spawn(move || runtime.block_on(run(end)))?;
            Ok(handle)
        };
        let runtimes = (0..count).map(start).collect::<io::Result<Vec<_>>>()?;
        Ok(Self { runtimes, next: AtomicUsize::new(0), _running: end.drop_guard() })
    }

    /// Returns the runtime for a new connection. They take turns.
    pub(crate) fn next(&self) -> &Handle {
        &self.runtimes[self.next.fetch_add(1, Ordering::Relaxed) % self.runtimes.len()]
    }
}

/// Keeps a runtime running until `end` is cancelled.
async fn run(end: CancellationToken) {
    while timeout(TICK, end.cancelled()).await.is_err() {}
}
