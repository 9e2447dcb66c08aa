//! Background tasks for the probes, with and without a manager: they read single events, count unanswered DNS queries
//! and requests, and clean up the maps.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use warren_telemetry::{Series, Source};
use warren_watchdog::vital;

use super::{
    DnsEvent, Error, Groups, LifecycleEvent, Maps, SearchList, describe, drain_dns, drain_lifecycle, monotonic_now,
    requests, sweep::Sweep,
};

/// Number of events that are buffered. If they are not processed in time, the ring buffers fill up, and the kernel
/// counts the events that it drops.
const EVENTS_AHEAD: usize = 1024;

/// Single events from the probes.
#[derive(Debug)]
pub struct Events {
    /// Those of containers.
    pub lifecycle: mpsc::Receiver<LifecycleEvent>,
    /// Those of DNS queries.
    pub dns: mpsc::Receiver<DnsEvent>,
}

/// Starts to read single events, until their receivers are dropped.
///
/// # Errors
///
/// When the ring buffers cannot be opened. Counts and histograms do not need them.
pub fn read_events(maps: &Maps, tasks: &TaskTracker) -> Result<Events, Error> {
    let (lifecycle_ring, dns_ring) = maps.rings()?;
    let (lifecycle_sender, lifecycle) = mpsc::channel(EVENTS_AHEAD);
    let (dns_sender, dns) = mpsc::channel(EVENTS_AHEAD);
    tasks.spawn(vital(drain_lifecycle(lifecycle_ring, lifecycle_sender)));
    tasks.spawn(vital(drain_dns(dns_ring, maps.options().signals.dns_names, dns_sender)));
    Ok(Events { lifecycle, dns })
}

/// Adds the `node` label to the series of a source.
#[derive(Debug)]
pub struct Labelled<S> {
    /// The node's hostname, which may change.
    pub hostname: Arc<ArcSwap<String>>,
    /// The source without labels.
    pub source: S,
}

impl<S: Source> Source for Labelled<S> {
    fn collect(&self) -> Vec<Series> {
        let hostname = self.hostname.load();
        self.source.collect().into_iter().map(|series| series.with_label("node", &hostname)).collect()
    }
}

/// Once a second, counts unanswered DNS queries and attributes containers' records; once a minute, cleans up the maps.
/// `search` is assumed for containers whose own search list cannot be read.
///
/// Waits for the first pass, so that what has happened while no agent ran does not look recent.
pub async fn start_sweep(
    maps: &Arc<Maps>,
    groups: &Arc<Mutex<Groups>>,
    search: SearchList,
    tasks: &TaskTracker,
    shutdown: &CancellationToken,
) {
    const MAX_WAIT: Duration = Duration::from_secs(2);
    let (passed, mut passes) = watch::channel(());
    tasks.spawn(vital(sweep(Arc::clone(maps), Arc::clone(groups), search, passed, shutdown.clone())));
    tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(requests::count_overdue(Arc::clone(maps)))));
    // The agent starts in any case.
    let _ = tokio::time::timeout(MAX_WAIT, passes.changed()).await;
}

async fn sweep(
    maps: Arc<Maps>,
    groups: Arc<Mutex<Groups>>,
    search: SearchList,
    passed: watch::Sender<()>,
    shutdown: CancellationToken,
) {
    const TIDY: u32 = 60;
    let mut tick = tokio::time::interval(Duration::from_secs(1));
    // After a stall, ticks in a burst would leave no time between the steps of cleaning up.
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut ticks: u32 = 0;
    let queries = Arc::new(Mutex::new(Sweep::new(search)));
    while shutdown.run_until_cancelled(tick.tick()).await.is_some() {
        let (maps, groups, queries) = (Arc::clone(&maps), Arc::clone(&groups), Arc::clone(&queries));
        ticks = ticks.wrapping_add(1);
        let swept = tokio::task::spawn_blocking(move || {
            let now = monotonic_now();
            // No step depends on the success of another: a full map must not prevent what makes room in it.
            let counted = queries.lock().run(&maps, &groups, now);
            let attributed = maps.attribute_unnamed(now);
            let tidied = if ticks.is_multiple_of(TIDY) { tidy(&maps, &groups, now) } else { Ok(()) };
            counted.and(attributed).and(tidied)
        });
        if let Ok(Err(error)) = swept.await {
            tracing::warn!(error = describe(&error), "DNS queries or containers could not be counted");
        }
        passed.send_replace(());
    }
}

/// Removes the entries of containers, groups and peers that are gone.
fn tidy(maps: &Maps, groups: &Mutex<Groups>, now: Duration) -> Result<(), Error> {
    maps.remove_stale_operations(now);
    let closed = requests::remove_closed(maps);
    // The lock keeps scrapes from seeing half of a change.
    let mut groups = groups.lock();
    let merged = maps.merge_provisional();
    let count = groups.forget_unused(maps, Instant::now())?;
    if count > 0 {
        tracing::info!(count, "removed the metrics of services or workloads that no longer run on this node");
    }
    closed.and(merged).and(super::expire_peers(maps, now)).and(maps.expire_samples(now))
}
