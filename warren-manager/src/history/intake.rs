//! Turns the increases of a node's series into the history's tallies.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use warren_findings::{FULL, ServiceSignals};
use warren_measurements::{Baselines, Increase, topic};
use warren_proto::v1::{self, ActivitySignal as Signal};
use warren_spec::Stack;
use warren_telemetry::{Labels, Measurement, Series};

use super::{
    archive::Millis,
    tally::{Count, Tally, Topic},
};
use crate::state::{Service, State};

/// Time in which a new agent gets the series of an ingress process that is older than it.
const INGRESS_DELAY: Millis = 10_000;

/// A telemetry snapshot, or a part of a large one.
#[derive(Debug)]
pub(crate) struct Readings {
    pub(crate) epoch: String,
    /// Milliseconds on the node's clock.
    pub(crate) taken_at: Option<u64>,
    pub(crate) is_incremental: bool,
    pub(crate) series: Vec<Series>,
}

/// The latest values of a node's series. Histograms are shared with the exported telemetry.
#[derive(Debug, Default)]
pub(super) struct Intake {
    epoch: String,
    baselines: Baselines,
    /// From when a new series of the ingress has begun at zero.
    knows_ingress_at: Option<Millis>,
    /// Whether the ingress's values are still those of another leader.
    awaits_ingress: bool,
    pub(super) lacks_probes: bool,
    /// The labels of the series of containers' disks that are full.
    pub(super) full_disks: BTreeSet<Labels>,
}

/// A series that it lacks counts from zero. So a release that begins to follow an existing metric must not trust it for that.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SavedIntake {
    epoch: String,
    series: Vec<v1::Series>,
    knows_ingress: bool,
}

/// What a series has grown by.
pub(super) struct Growth {
    pub(super) signal: Signal,
    pub(super) subject: topic::Topic,
    pub(super) increase: Increase,
    /// Whether it is since another leader's time, although the node may have reported other series meanwhile.
    pub(super) is_late: bool,
    archived: Option<(Topic, &'static [Count])>,
}

impl Growth {
    /// Returns what the archive keeps of it.
    pub(super) fn into_tally(self) -> Option<(Topic, Tally)> {
        let (topic, counts) = self.archived?;
        let mut tally = Tally::from(self.increase.durations);
        counts.iter().for_each(|count| tally.add(*count as usize, self.increase.amount as u64));
        Some((topic, tally))
    }
}

impl Intake {
    /// Replaces the values, and calls `increased` for each series that has grown.
    pub(super) fn advance(&mut self, readings: Readings, now: Millis, mut increased: impl FnMut(Growth)) {
        if readings.epoch != self.epoch {
            self.baselines.reset_probes();
            self.epoch = readings.epoch;
        }
        if !readings.is_incremental {
            self.baselines.begin_reading(Duration::from_millis(now));
            self.full_disks.clear();
        }
        let knows_ingress = now >= *self.knows_ingress_at.get_or_insert(now + INGRESS_DELAY);
        let awaited_ingress = self.awaits_ingress;
        for series in readings.series {
            let is_late = awaited_ingress && topic::is_of_ingress(series.metric);
            self.awaits_ingress &= !is_late;
            self.lacks_probes = topic::lacks_probes(&series).unwrap_or(self.lacks_probes);
            let was_complete = knows_ingress || !topic::is_of_ingress(series.metric);
            if !was_complete {
                self.knows_ingress_at = Some(now);
            }
            let Some(signal) = topic::signal(series.metric) else { continue };
            if let (Signal::DiskUsage, Measurement::Gauge(share)) = (signal, &series.value) {
                self.full_disks.remove(&series.labels);
                self.full_disks.extend((*share >= FULL).then(|| series.labels.clone()));
            }
            let subject = topic::Topic::new(signal, &series.labels);
            let archived = meaning(&subject, &series.labels);
            if archived.is_none() && !ServiceSignals::follows(signal) {
                continue;
            }
            if let Some(increase) = self.baselines.increase(&series, was_complete, Duration::from_millis(now)) {
                increased(Growth { signal, subject, increase, is_late, archived });
            }
            self.baselines.record(series);
        }
    }

    pub(super) fn series(&self) -> impl Iterator<Item = Series> {
        self.baselines.series()
    }

    pub(super) fn save(&self, now: Millis) -> SavedIntake {
        SavedIntake {
            epoch: self.epoch.clone(),
            series: self.series().map(|series| series.to_proto()).collect(),
            knows_ingress: self.knows_ingress_at.is_some_and(|at| at <= now),
        }
    }

    /// Returns the edges that have ever worked and still have series, which they do while a connection is open.
    pub(super) fn edges(&self) -> impl Iterator<Item = (&Labels, Topic)> {
        topic::EDGES.into_iter().flat_map(|metric| {
            self.baselines.present(metric).filter_map(move |labels| {
                match meaning(&topic::Topic::new(topic::signal(metric)?, labels), labels)? {
                    (topic, [Count::Attempts]) => Some((labels, topic)),
                    _ => None,
                }
            })
        })
    }
}

impl From<SavedIntake> for Intake {
    fn from(SavedIntake { epoch, series, knows_ingress }: SavedIntake) -> Self {
        let mut intake = Self { epoch, knows_ingress_at: knows_ingress.then_some(0), ..Self::default() };
        for mut series in series {
            // Only managers may set it.
            let node = series.labels.remove("node").unwrap_or_default();
            if let Some(series) = Series::from_proto(series) {
                intake.awaits_ingress |= topic::is_of_ingress(series.metric);
                intake.baselines.record(series.with_label("node", &node));
            }
        }
        intake
    }
}

/// Returns the service that a series is about.
pub(super) fn service_of<'a>(state: &'a State, labels: &Labels) -> Option<&'a Arc<Service>> {
    let stack: Stack = labels.get("stack").unwrap_or_default().parse().ok()?;
    state.service_named(&stack, labels.get("service").or_else(|| labels.get("backend"))?)
}

/// Returns the topic of a series that the history keeps and, for a counter, what it counts.
fn meaning(
    topic::Topic { signal, subject, fault }: &topic::Topic,
    labels: &Labels,
) -> Option<(Topic, &'static [Count])> {
    use Count::{Attempts, Failed, ReceivedBytes, Refused, Retransmits, SentBytes, TimedOut, Unanswered, Unreachable};
    let subject = subject.as_str();
    let peer = || Topic::Peer(subject.into());
    Some(match (signal, fault.as_str()) {
        (Signal::CreateDurations, _) => (Topic::Creates, &[]),
        (Signal::StartDurations, _) => (Topic::Starts, &[]),
        (Signal::ReadyDurations, _) => (Topic::Readiness, &[]),
        (Signal::StopDurations, _) => (Topic::Stops, &[]),
        (Signal::Queries, _) => (Topic::Queries, &[Attempts]),
        (Signal::LookupFailures, _) => (Topic::Queries, &[Failed]),
        (Signal::QueryDurations, _) => (Topic::Queries, &[]),
        (Signal::NameFailures, reason) => (Topic::Name { name: subject.into(), reason: reason.into() }, &[Failed]),
        (Signal::Requests, "") => (Topic::Requests, &[Attempts]),
        (Signal::Requests, _) => (Topic::Requests, &[Attempts, Failed]),
        (Signal::AbandonedRequests, _) => (Topic::Requests, &[Unanswered]),
        (Signal::RequestDurations, _) => (Topic::Requests, &[]),
        (Signal::Served, "" | topic::MAYBE_UNANSWERED) => (Topic::Served, &[Attempts]),
        (Signal::Served, _) => (Topic::Served, &[Attempts, Failed]),
        (Signal::RejectedServed, _) => (Topic::Rejected, &[Attempts]),
        (Signal::ServedDurations, _) => (Topic::Served, &[]),
        (Signal::Streams, "") => (Topic::Streams, &[Attempts]),
        (Signal::Streams, "unreachable") => (Topic::Streams, &[Attempts, Unreachable]),
        (Signal::Connects, "") => (peer(), &[Attempts]),
        (Signal::Connects, topic::REFUSED) => (peer(), &[Attempts, Refused]),
        (Signal::Connects, "timeout") => (peer(), &[Attempts, TimedOut]),
        (Signal::Connects, _) => (peer(), &[Attempts, Unreachable]),
        (Signal::ConnectDurations, _) => (peer(), &[]),
        (Signal::Calls, "" | topic::MAYBE_UNANSWERED) => (Topic::Calls(subject.into()), &[Attempts]),
        (Signal::Calls, _) => (Topic::Calls(subject.into()), &[Attempts, Failed]),
        (Signal::CallDurations, _) => (Topic::Calls(subject.into()), &[]),
        (Signal::Retransmits, _) => (peer(), &[Retransmits]),
        (Signal::Bytes, _) if labels.get("direction")? == "sent" => (peer(), &[SentBytes]),
        (Signal::Bytes, _) => (peer(), &[ReceivedBytes]),
        _ => return None,
    })
}
