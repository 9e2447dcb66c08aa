//! Turns the increases of a node's series into the history's tallies.

use std::{sync::Arc, time::Duration};

use warren_measurements::{Baselines, topic};
use warren_proto::v1::ActivitySignal as Signal;
use warren_spec::Stack;
use warren_telemetry::{Labels, Series};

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
    pub(super) lacks_probes: bool,
}

impl Intake {
    /// Replaces the values, and calls `increased` for each series that has grown.
    pub(super) fn advance(
        &mut self,
        readings: Readings,
        now: Millis,
        mut increased: impl FnMut(&Labels, Topic, &Tally),
    ) {
        if readings.epoch != self.epoch {
            self.baselines.reset_probes();
            self.epoch = readings.epoch;
        }
        if !readings.is_incremental {
            self.baselines.begin_reading(Duration::from_millis(now));
        }
        let knows_ingress = now >= *self.knows_ingress_at.get_or_insert(now + INGRESS_DELAY);
        for series in readings.series {
            self.lacks_probes = topic::lacks_probes(&series).unwrap_or(self.lacks_probes);
            let was_complete = knows_ingress || !topic::is_of_ingress(series.metric);
            if !was_complete {
                self.knows_ingress_at = Some(now);
            }
            let Some((topic, counts)) = meaning(series.metric, &series.labels) else { continue };
            if let Some(increase) = self.baselines.increase(&series, was_complete, Duration::from_millis(now)) {
                let mut tally = Tally::from(increase.durations);
                counts.iter().for_each(|count| tally.add(*count as usize, increase.amount as u64));
                increased(&series.labels, topic, &tally);
            }
            self.baselines.record(series);
        }
    }

    /// Returns the edges that have ever worked and still have series, which they do while a connection is open.
    pub(super) fn edges(&self) -> impl Iterator<Item = (&Labels, Topic)> {
        topic::EDGES.into_iter().flat_map(|metric| {
            self.baselines.present(metric).filter_map(move |labels| match meaning(metric, labels)? {
                (topic, [Count::Attempts]) => Some((labels, topic)),
                _ => None,
            })
        })
    }
}

/// Returns the service that a series is about.
pub(super) fn service_of<'a>(state: &'a State, labels: &Labels) -> Option<&'a Arc<Service>> {
    let stack: Stack = labels.get("stack").unwrap_or_default().parse().ok()?;
    state.service_named(&stack, labels.get("service").or_else(|| labels.get("backend"))?)
}

/// Returns the topic of a series that the history keeps and, for a counter, what it counts.
fn meaning(metric: &str, labels: &Labels) -> Option<(Topic, &'static [Count])> {
    use Count::{Attempts, Failed, ReceivedBytes, Refused, Retransmits, SentBytes, TimedOut, Unanswered, Unreachable};
    let topic::Topic { signal, subject, fault } = topic::Topic::new(topic::signal(metric)?, labels);
    let peer = || Topic::Peer(subject.as_str().into());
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
