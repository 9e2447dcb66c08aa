//! The lock and the clock around a manager's [`Recording`]: the measurements of the last day (ADR 47).
//!
//! [`warren_manager_monitor::history`] explains the method. This shell passes it the time, the state and the Raft term
//! with each call, and runs nothing between reports and queries.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use warren_findings::Evidence;
pub(crate) use warren_manager_monitor::history::{Entity, Handover, Readings, Segment, WINDOWS, replica_name};
use warren_manager_monitor::{
    history::{Excerpt, Present, Recording, usage_interval},
    incidents,
};
use warren_proto::v1;

use crate::{clock::Timestamp, ids::NodeId, state::State, store::Store};

/// The milliseconds to which the difference between the wall clock and the history's clock is rounded. The two are read
/// at slightly different moments, which would make steps jitter from one response to the next.
const SHIFT_PRECISION: i64 = 1000;

/// A manager's history. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct History {
    recording: Arc<Mutex<Recording>>,
    store: Store,
    /// The history's clock begins at this time of the wall clock.
    began_at: Timestamp,
    /// The same moment on the monotonic clock, which the history's clock follows from there.
    began: Instant,
    is_founder: bool,
}

impl History {
    /// Creates an empty history. `is_founder` says that the cluster is new, so that it has no past to miss.
    pub(crate) fn new(store: Store, is_founder: bool) -> Self {
        Self { recording: Arc::default(), began_at: store.now(), began: Instant::now(), store, is_founder }
    }

    /// Returns how often nodes are to report their usage. Like the heartbeat period, it grows with the cluster.
    pub(crate) fn usage_interval(heartbeat_period: Duration) -> Duration {
        usage_interval(heartbeat_period)
    }

    /// Records a node's telemetry.
    pub(crate) fn add_telemetry(&self, node: &NodeId, readings: Readings) {
        self.with(|recording, present| recording.add_telemetry(present, node, readings));
    }

    /// Records the CPU and memory of a node and its containers.
    pub(crate) fn add_usage(&self, node: &NodeId, stats: v1::StreamStatsResponse) {
        self.with(|recording, present| recording.add_usage(present, node, stats));
    }

    /// Notes the qualified names of all services without a ready container.
    pub(crate) fn note_down(&self, services: impl Iterator<Item = String>) {
        self.with(|recording, present| recording.note_down(present, services));
    }

    /// Returns the qualified names of the services that write to a full disk.
    pub(crate) fn with_full_disk(&self) -> BTreeSet<String> {
        self.with(|recording, present| recording.with_full_disk(present.state))
    }

    /// Reads the part of a diagnosis's evidence that is measured.
    pub(crate) fn evidence<T>(&self, read: impl FnOnce(Evidence<'_>) -> T) -> T {
        self.with(|recording, present| read(recording.evidence(present)))
    }

    /// Reads one of the [`WINDOWS`].
    pub(crate) fn read<T>(&self, window: Duration, read: impl FnOnce(&Excerpt<'_>) -> T) -> T {
        let id = self.store.raft().status().id;
        self.with(|recording, present| {
            let leader = present.state.manager(id).map_or("", |manager| manager.hostname.as_str());
            read(&recording.excerpt(present, window, leader, self.is_founder))
        })
    }

    /// Sets the chart and the number of failed requests of an incident's part, counted `until` a time.
    pub(crate) fn measure(&self, part: &mut v1::Incident, state: &State, until: Timestamp, now: Timestamp) {
        self.read(incidents::window(part, now), |excerpt| incidents::measure(part, state, excerpt, until));
    }

    /// Returns what was recorded since the last call, if this manager has led. `is_last` says that it leads no longer.
    pub(crate) fn take_segment(&self, is_last: bool) -> Option<Segment> {
        self.with(|recording, present| recording.take_segment(present, is_last))
    }

    /// Leaves all further reports to the next leader. Segments then have a [`Handover`].
    pub(crate) fn close(&self) {
        self.with(|recording, _| recording.close());
    }

    /// Takes the counters of a leader that has stopped.
    pub(crate) fn receive(&self, handover: Handover) {
        self.with(|recording, _| recording.receive(handover));
    }

    /// Adds the measurements of another process.
    pub(crate) fn load_segment(&self, segment: Segment) {
        self.with(|recording, present| recording.load_segment(present, segment));
    }

    /// Runs an action on the locked recording, after telling it whether this manager leads.
    fn with<T>(&self, action: impl FnOnce(&mut Recording, Present<'_>) -> T) -> T {
        let state = self.store.view();
        let status = self.store.raft().status();
        let mut recording = self.recording.lock();

        // The clock is read with the lock held, so that the recording never sees it go back.
        let Timestamp(now) = self.began_at.after(self.began.elapsed());
        let shift = (self.store.now().0 as i64 - now as i64) / SHIFT_PRECISION * SHIFT_PRECISION;
        let present = Present { state: &state, now, shift };
        if status.is_leader {
            recording.lead(present, status.term);
        }
        action(&mut recording, present)
    }
}
