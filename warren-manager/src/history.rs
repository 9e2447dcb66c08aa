//! The measurements of the last day, in the leader's memory; see ADR 47. A [`Segment`] takes them to the next leader.
//!
//! Nodes report cumulative values. [`intake`] turns them into increases, [`recording`] attributes those to services
//! and notes which times they cover, and [`archive`] keeps them by step. An [`Excerpt`] answers queries. Only this file
//! reads a clock, and nothing runs between reports and queries.

mod archive;
mod charts;
mod coverage;
mod excerpt;
mod frames;
mod handover;
mod intake;
mod map;
mod recent;
mod recording;
mod segment;
mod tally;
#[cfg(test)]
mod tests;
mod usage;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;
use warren_findings::Evidence;
use warren_proto::v1;

pub(crate) use self::{
    archive::Entity,
    intake::Readings,
    recent::{RequestCounts, Vantage},
    recording::{Handover, replica_name},
    segment::Segment,
};
use self::{
    archive::Tier,
    excerpt::Excerpt,
    recording::{Present, Recording},
};
use crate::{
    clock::Timestamp,
    ids::{NodeId, ServiceId},
    store::Store,
};

/// The bound on the memory of all steps, in bytes. A day of 1,000 busy services fits.
const MAX_MEMORY_SIZE: usize = 144 << 20;
/// The windows that can be read.
pub(crate) const WINDOWS: RangeInclusive<Duration> =
    Duration::from_millis(Tier::Fine.step())..=Duration::from_millis(Tier::Coarse.retention());

/// A manager's history. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct History {
    recording: Arc<Mutex<Recording>>,
    store: Store,
    /// The history's clock begins at the wall clock's time, and follows the monotonic clock from there.
    began: (Timestamp, Instant),
    is_founder: bool,
}

impl History {
    /// Creates an empty history. `is_founder` says that the cluster is new, so that it has no past to miss.
    pub(crate) fn new(store: Store, is_founder: bool) -> Self {
        let recording = Arc::new(Mutex::new(Recording::new(MAX_MEMORY_SIZE)));
        Self { recording, began: (store.now(), Instant::now()), store, is_founder }
    }

    /// Returns how often nodes are to report their usage. Like the heartbeat period, it grows with the cluster.
    pub(crate) fn usage_interval(heartbeat_period: Duration) -> Duration {
        (3 * heartbeat_period).clamp(Duration::from_secs(5), Duration::from_millis(coverage::MAX_PAUSE / 2))
    }

    /// Records a node's telemetry.
    pub(crate) fn add_telemetry(&self, node: &NodeId, readings: Readings) {
        self.with(|recording, present| {
            if let Some(node) = present.state.node(node).filter(|_| !recording.is_closed) {
                recording.add_telemetry(present, node, readings);
            }
        });
    }

    /// Records the CPU and memory of a node and its containers.
    pub(crate) fn add_usage(&self, node: &NodeId, stats: v1::StreamStatsResponse) {
        self.with(|recording, present| {
            if let Some(node) = present.state.node(node).filter(|_| !recording.is_closed) {
                recording.add_usage(present, node, stats);
            }
        });
    }

    /// Returns the services whose requests fail now.
    pub(crate) fn failing_requests(&self) -> BTreeMap<ServiceId, (Vantage, RequestCounts)> {
        self.with(|recording, present| recording.recent.failing(present.now))
    }

    /// Returns the services whose outage no request has shown to be over, with the time since the last failure.
    pub(crate) fn unresolved_outages(&self) -> BTreeMap<ServiceId, Duration> {
        self.with(|recording, present| recording.recent.unresolved(present.now))
    }

    /// Notes the qualified names of all services without a ready container.
    pub(crate) fn note_down(&self, services: impl Iterator<Item = String>) {
        self.with(|recording, present| recording.signals.note_down(services, recording::seconds(present.now)));
    }

    /// Returns the qualified names of the services that write to a full disk.
    pub(crate) fn with_full_disk(&self) -> BTreeSet<String> {
        self.with(|recording, present| recording.with_full_disk(present.state))
    }

    /// Reads the part of a diagnosis's evidence that is measured.
    pub(crate) fn evidence<T>(&self, read: impl FnOnce(Evidence<'_>) -> T) -> T {
        self.with(|recording, present| {
            read(Evidence {
                signals: Cow::Borrowed(&recording.signals),
                now: recording::seconds(present.now),
                clock_offset: present.shift / 1000,
                has_stacks: true,
                ..Default::default()
            })
        })
    }

    /// Reads one of the [`WINDOWS`].
    pub(crate) fn read<T>(&self, window: Duration, read: impl FnOnce(&Excerpt<'_>) -> T) -> T {
        let (id, window) = (self.store.raft().status().id, window.as_millis() as u64);
        self.with(|recording, present| {
            let leader = present.state.manager(id).map_or("", |manager| manager.hostname.as_str());
            read(&Excerpt { recording, present, window, leader, is_founder: self.is_founder })
        })
    }

    /// Returns what was recorded since the last call, if this manager has led. `is_last` says that it leads no longer.
    pub(crate) fn take_segment(&self, is_last: bool) -> Option<Segment> {
        self.with(|recording, present| recording.take_segment(present, is_last))
    }

    /// Leaves all further reports to the next leader. Segments then have a [`Handover`].
    pub(crate) fn close(&self) {
        self.with(|recording, _| recording.is_closed = true);
    }

    /// Takes the counters of a leader that has stopped.
    pub(crate) fn receive(&self, handover: Handover) {
        self.with(|recording, _| recording.receive(handover));
    }

    /// Adds the measurements of another process.
    pub(crate) fn load_segment(&self, segment: Segment) {
        self.with(|recording, present| recording.load_segment(present, segment));
    }

    fn with<T>(&self, action: impl FnOnce(&mut Recording, Present<'_>) -> T) -> T {
        let (state, status) = (self.store.view(), self.store.raft().status());
        // A panic loses a part of one report.
        let mut recording = self.recording.lock().unwrap_or_else(PoisonError::into_inner);
        // The clock is read with the lock held, so that the recording never sees it go back.
        let Timestamp(now) = self.began.0.after(self.began.1.elapsed());
        // In whole seconds, so that steps do not jitter from one response to the next.
        let shift = (self.store.now().0 as i64 - now as i64) / 1000 * 1000;
        let present = Present { state: &state, now, shift };
        if status.is_leader {
            recording.lead(present, status.term);
        }
        action(&mut recording, present)
    }
}
