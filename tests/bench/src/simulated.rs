//! Simulated agents, for clusters that one machine cannot run. They speak the agents' protocol, but start nothing.

pub(crate) mod agent;
pub(crate) mod fleet;
pub(crate) mod series;
pub(crate) mod traffic;

use std::time::{Duration, Instant};

use tokio::runtime;

/// The heartbeat period until the leader sets another one, which it does beyond 1000 nodes.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(2);
/// Time over which an idle cluster is measured.
pub(crate) const IDLE: Duration = Duration::from_secs(30);
/// The cluster counts as idle after this time without a log entry or a message to an agent.
const QUIET: Duration = Duration::from_secs(5);
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(600);

/// Starts a runtime whose threads have this name, and the network namespace of the calling thread.
pub(crate) fn named_runtime(name: &'static str) -> runtime::Runtime {
    runtime::Builder::new_multi_thread().worker_threads(2).thread_name(name).enable_all().build().expect("a runtime")
}

/// Waits until nothing is written to the log or sent to agents, since that is not idle load; returns how long it took.
pub(crate) fn settle(mut state: impl FnMut() -> (u64, usize)) -> Duration {
    let began = Instant::now();
    let mut before = state();
    let mut quiet_since = Instant::now();
    while quiet_since.elapsed() < QUIET {
        assert!(began.elapsed() < MAX_WAIT, "the cluster does not become idle");
        std::thread::sleep(Duration::from_millis(500));
        let now = state();
        if now != before {
            (before, quiet_since) = (now, Instant::now());
        }
    }
    quiet_since.duration_since(began)
}
