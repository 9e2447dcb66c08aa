//! Finds the failures that a workload lives with, like those of its connections to a collector that is gone.

use std::{collections::BTreeMap, time::Duration};

use warren_measurements::topic::{Topic, is_readable};
use warren_proto::v1::ActivitySignal as Signal;

use crate::tally::{Tallies, Tally};

/// The signals that it reads.
pub(crate) const SIGNALS: [Signal; 4] =
    [Signal::Connects, Signal::NameFailures, Signal::Served, Signal::ServedDurations];
/// One is too few: a peer may have failed after the interval's last request.
const MIN_GOOD_INTERVALS: u32 = 2;
/// The share of failed or slow requests up to which an interval is good.
const MAX_BAD_SHARE: f64 = 0.01;
/// A run of failures ends after this long without one.
const MAX_PAUSE: Duration = Duration::from_secs(300);

/// The runs of failures that no success has ended, by workload. They may be older than the window.
#[derive(Debug, Default)]
pub(crate) struct Tolerance(BTreeMap<String, BTreeMap<Topic, Run>>);

#[derive(Debug, Default)]
struct Run {
    /// The intervals in which its workload has served well all the same.
    good_intervals: u32,
    latest: Duration,
}

impl Tolerance {
    /// Adds the increases of an interval that ends at `now`.
    pub(crate) fn record(&mut self, workloads: BTreeMap<String, Tallies>, now: Duration) {
        for (workload, tallies) in workloads {
            let runs = self.0.entry(workload).or_default();
            let is_good = serves_well(&tallies);
            for (topic, _) in tallies.faults(Signal::Connects).chain(tallies.faults(Signal::NameFailures)) {
                let run = runs.entry(topic.clone()).or_default();
                run.good_intervals += u32::from(is_good);
                run.latest = now;
            }
            for (success, _) in tallies.of(Signal::Connects).filter(|(topic, _)| topic.fault.is_empty()) {
                runs.retain(|topic, _| topic.subject != success.subject);
            }
        }
        self.0.retain(|_, runs| {
            runs.retain(|_, run| now - run.latest < MAX_PAUSE);
            !runs.is_empty()
        });
    }

    pub(crate) fn covers(&self, workload: &str, topic: &Topic) -> bool {
        let run = self.0.get(workload).and_then(|runs| runs.get(topic));
        run.is_some_and(|run| run.good_intervals >= MIN_GOOD_INTERVALS)
    }
}

fn serves_well(tallies: &Tallies) -> bool {
    let readable: Tally =
        tallies.of(Signal::Served).filter(|(topic, _)| is_readable(&topic.subject)).map(|(_, tally)| tally).sum();
    let bad = tallies.total_faults(Signal::Served).amount + tallies.total_faults(Signal::ServedDurations).amount;
    bad < MAX_BAD_SHARE * readable.amount
}
