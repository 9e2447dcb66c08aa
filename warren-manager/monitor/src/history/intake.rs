//! Turns the cumulative series of one node into increases, and says which quantity each belongs to.
//!
//! An [`Intake`] keeps the latest value of each series that the history or the signals use. [`Baselines`] does the
//! subtraction, and knows a reset from a sum that has lost a part. A series that is new has begun at zero: a service's
//! first start creates its series.
//!
//! The ingress needs two exceptions, because it is a process of its own. It counts on while its agent restarts, and the
//! new agent gets its series only some seconds later:
//!
//! - In a node's first reports, a new series of the ingress may have counted for days. It only sets a baseline.
//! - After a handover, the ingress's first increases reach back to the last leader. They are marked as *late*.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use warren_findings::{FULL, ServiceSignals};
use warren_manager_state::{Service, State};
use warren_measurements::{
    Baselines, Increase,
    topic::{self, Topic},
};
use warren_proto::v1::{self, ActivitySignal as Signal};
use warren_spec::Stack;
use warren_telemetry::{Labels, Measurement, Series};

use super::{
    clock::{Millis, SECOND},
    quantity::Quantity,
    sums::{Count, Sums},
};

/// The milliseconds after a node's first report within which its agent gets the series of an older ingress process. If
/// none have come by then, the node is taken to have had no ingress.
const INGRESS_DELAY: Millis = 10 * SECOND;

/// A node's telemetry snapshot, or a part of a large one.
#[derive(Debug)]
pub struct Readings {
    /// Changes when the node's probes begin to count from zero again.
    pub epoch: String,
    /// When the snapshot was taken, in milliseconds on the node's clock.
    pub taken_at: Option<u64>,
    /// Whether it only adds to the previous readings. Otherwise, a series that it lacks is missing.
    pub is_incremental: bool,
    /// The series, with their cumulative values.
    pub series: Vec<Series>,
}

/// The latest values of a node's series. Histograms are shared with the exported telemetry.
#[derive(Debug, Default)]
pub(super) struct Intake {
    epoch: String,
    baselines: Baselines,
    /// From when a new series of the ingress is trusted to have begun at zero.
    knows_ingress_at: Option<Millis>,
    /// Whether the ingress's baselines are still those of another leader.
    awaits_ingress: bool,
    /// Whether the node has no kernel probes, so that it counts no DNS queries or connects.
    pub(super) lacks_probes: bool,
    /// The labels of the series of containers' disks that are full.
    pub(super) full_disks: BTreeSet<Labels>,
}

/// An [`Intake`] in a handover.
///
/// A series that it lacks counts from zero. So a release that begins to follow an existing metric must not trust an
/// earlier release's handover for that metric.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SavedIntake {
    epoch: String,
    series: Vec<v1::Series>,
    knows_ingress: bool,
}

/// What a series has grown by, and what it is about.
pub(super) struct Growth {
    pub(super) topic: Topic,
    pub(super) increase: Increase,
    /// Whether it reaches back to another leader's time, although the node may have reported other series meanwhile.
    pub(super) is_late: bool,
    /// The result of [`archived_as`].
    archived: Option<(Quantity, &'static [Count])>,
}

// === impl Intake ===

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

        // Both hold for all of these readings, although the first series of the ingress changes them for the next.
        let knows_ingress = now >= *self.knows_ingress_at.get_or_insert(now + INGRESS_DELAY);
        let awaited_ingress = self.awaits_ingress;

        for series in readings.series {
            let is_late = awaited_ingress && topic::is_of_ingress(series.metric);
            if is_late {
                self.awaits_ingress = false;
            }
            let is_first_of_ingress = !knows_ingress && topic::is_of_ingress(series.metric);
            if is_first_of_ingress {
                self.knows_ingress_at = Some(now);
            }
            if let Some(lacks_probes) = topic::lacks_probes(&series) {
                self.lacks_probes = lacks_probes;
            }

            let Some(signal) = topic::signal(series.metric) else { continue };
            if let (Signal::DiskUsage, Measurement::Gauge(share)) = (signal, &series.value) {
                self.note_disk(&series.labels, *share >= FULL);
            }
            let topic = Topic::new(signal, &series.labels);
            let archived = archived_as(&topic, &series.labels);
            // A baseline takes memory, so only series with a use get one.
            if archived.is_none() && !ServiceSignals::follows(signal) {
                continue;
            }

            let counts_from_zero = !is_first_of_ingress;
            if let Some(increase) = self.baselines.increase(&series, counts_from_zero, Duration::from_millis(now)) {
                increased(Growth { topic, increase, is_late, archived });
            }
            self.baselines.record(series);
        }
    }

    /// Returns the latest value of each series.
    pub(super) fn series(&self) -> impl Iterator<Item = Series> {
        self.baselines.series()
    }

    /// Returns what the next leader needs to count on.
    pub(super) fn save(&self, now: Millis) -> SavedIntake {
        SavedIntake {
            epoch: self.epoch.clone(),
            series: self.series().map(|series| series.to_proto()).collect(),
            knows_ingress: self.knows_ingress_at.is_some_and(|at| at <= now),
        }
    }

    /// Returns the edges of the service map that have ever worked and still have series, as they do while a connection
    /// is open.
    pub(super) fn edges(&self) -> impl Iterator<Item = (&Labels, Quantity)> {
        topic::EDGES.into_iter().flat_map(|metric| {
            self.baselines.present(metric).filter_map(move |labels| {
                let topic = Topic::new(topic::signal(metric)?, labels);
                match archived_as(&topic, labels)? {
                    // Attempts without a failure are successes.
                    (quantity, [Count::Attempts]) => Some((labels, quantity)),
                    _ => None,
                }
            })
        })
    }

    fn note_disk(&mut self, labels: &Labels, is_full: bool) {
        self.full_disks.remove(labels);
        if is_full {
            self.full_disks.insert(labels.clone());
        }
    }
}

impl From<SavedIntake> for Intake {
    fn from(SavedIntake { epoch, series, knows_ingress }: SavedIntake) -> Self {
        let mut intake = Self { epoch, knows_ingress_at: knows_ingress.then_some(0), ..Self::default() };
        for mut series in series {
            // Only managers may set this label, so it must bypass the conversion, which is meant for the series of
            // nodes.
            let node = series.labels.remove("node").unwrap_or_default();
            if let Some(series) = Series::from_proto(series) {
                intake.awaits_ingress |= topic::is_of_ingress(series.metric);
                intake.baselines.record(series.with_label("node", &node));
            }
        }
        intake
    }
}

// === impl Growth ===

impl Growth {
    /// Returns what the archive keeps of it, if anything.
    pub(super) fn into_sums(self) -> Option<(Quantity, Sums)> {
        let (quantity, counts) = self.archived?;
        let mut sums = Sums::from(self.increase.durations);
        for &count in counts {
            sums.add(count, self.increase.amount as u64);
        }
        Some((quantity, sums))
    }
}

/// Returns the service that a series is about. The ingress calls it the backend.
pub(super) fn service_of<'a>(state: &'a State, labels: &Labels) -> Option<&'a Arc<Service>> {
    let stack: Stack = labels.get("stack").unwrap_or_default().parse().ok()?;
    let name = labels.get("service").or_else(|| labels.get("backend"))?;
    if name.ends_with('*') { one_off_job(state, &stack, name) } else { state.service_named(&stack, name) }
}

/// Returns the job behind a name that one-off jobs share in metrics. With several at once, none can be blamed.
fn one_off_job<'a>(state: &'a State, stack: &Stack, shared_name: &str) -> Option<&'a Arc<Service>> {
    let mut jobs = state.services().filter(|job| {
        job.stack == *stack && warren_spec::metric_name(&job.spec.name, &job.spec.container.labels) == shared_name
    });
    jobs.next().filter(|_| jobs.next().is_none())
}

/// Returns the quantity of a series that the archive keeps, and the counters to which its increase is added. A
/// histogram has no counters, and a success has an empty fault.
fn archived_as(Topic { signal, subject, fault }: &Topic, labels: &Labels) -> Option<(Quantity, &'static [Count])> {
    use Count::{Attempts, Failed, ReceivedBytes, Refused, Retransmits, SentBytes, TimedOut, Unanswered, Unreachable};
    let subject = subject.as_str();
    let peer = || Quantity::Peer(subject.into());
    Some(match (signal, fault.as_str()) {
        (Signal::CreateDurations, _) => (Quantity::Creates, &[]),
        (Signal::StartDurations, _) => (Quantity::Starts, &[]),
        (Signal::ReadyDurations, _) => (Quantity::Readiness, &[]),
        (Signal::StopDurations, _) => (Quantity::Stops, &[]),
        (Signal::Queries, _) => (Quantity::Queries, &[Attempts]),
        (Signal::LookupFailures, _) => (Quantity::Queries, &[Failed]),
        (Signal::QueryDurations, _) => (Quantity::Queries, &[]),
        (Signal::NameFailures, reason) => (Quantity::Name { name: subject.into(), reason: reason.into() }, &[Failed]),
        (Signal::Requests, "") => (Quantity::Requests, &[Attempts]),
        (Signal::Requests, _) => (Quantity::Requests, &[Attempts, Failed]),
        (Signal::AbandonedRequests, _) => (Quantity::Requests, &[Unanswered]),
        (Signal::RequestDurations, _) => (Quantity::Requests, &[]),
        (Signal::Served, "" | topic::MAYBE_UNANSWERED) => (Quantity::Served, &[Attempts]),
        (Signal::Served, _) => (Quantity::Served, &[Attempts, Failed]),
        (Signal::RejectedServed, _) => (Quantity::Rejected, &[Attempts]),
        (Signal::ServedDurations, _) => (Quantity::Served, &[]),
        (Signal::Streams, "") => (Quantity::Streams, &[Attempts]),
        (Signal::Streams, "unreachable") => (Quantity::Streams, &[Attempts, Unreachable]),
        (Signal::Connects, "") => (peer(), &[Attempts]),
        (Signal::Connects, topic::REFUSED) => (peer(), &[Attempts, Refused]),
        (Signal::Connects, "timeout") => (peer(), &[Attempts, TimedOut]),
        (Signal::Connects, _) => (peer(), &[Attempts, Unreachable]),
        (Signal::ConnectDurations, _) => (peer(), &[]),
        (Signal::Calls, "" | topic::MAYBE_UNANSWERED) => (Quantity::Calls(subject.into()), &[Attempts]),
        (Signal::Calls, _) => (Quantity::Calls(subject.into()), &[Attempts, Failed]),
        (Signal::CallDurations, _) => (Quantity::Calls(subject.into()), &[]),
        (Signal::Retransmits, _) => (peer(), &[Retransmits]),
        (Signal::Bytes, _) if labels.get("direction")? == "sent" => (peer(), &[SentBytes]),
        (Signal::Bytes, _) => (peer(), &[ReceivedBytes]),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use warren_manager_state::fixtures::{apply, founded, put, service};

    use super::*;

    #[test]
    fn a_shared_name_stands_for_a_one_off_job_while_it_is_the_only_one() {
        let one_off = |name| {
            let mut job = service(name, name, 1);
            Arc::make_mut(&mut job.spec.container).labels.insert(warren_spec::ONE_OFF_LABEL.to_owned(), String::new());
            put(job)
        };
        let behind = |state: &State| one_off_job(state, &Stack::DEFAULT, "job-*").map(|job| job.spec.name.clone());
        let mut state = founded();
        apply(&mut state, [put(service("named", "job-named", 1)), one_off("web-run-abc"), one_off("job-abc")]);
        assert_eq!(behind(&state).as_deref(), Some("job-abc"));
        apply(&mut state, [one_off("job-def")]);
        assert_eq!(behind(&state), None);
    }
}
