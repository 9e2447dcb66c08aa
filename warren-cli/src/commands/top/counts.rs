//! What a node's probes have counted in the last minute, for the table of nodes in `warren top`.

use std::{collections::VecDeque, time::Duration};

use warren_measurements::{Baselines, Distribution, Increase, topic};
use warren_proto::v1::{self, ActivitySignal as Signal};
use warren_telemetry::Series;

use super::WINDOW;

/// Measurements of a node's probes.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) start: Distribution,
    pub(super) stop: Distribution,
    pub(super) dns: Distribution,
    pub(super) dns_failures: u64,
}

/// The increases of a node's series within [`WINDOW`]. By default, the first reading is only their baseline.
#[derive(Debug, Default)]
pub(super) struct NodeWindow {
    baselines: Baselines,
    has_baseline: bool,
    /// Each with the time of its reading, oldest first.
    increases: VecDeque<(Duration, Signal, Increase)>,
}

impl NodeWindow {
    /// Returns a window in which all of the first reading counts.
    pub(super) fn from_zero() -> Self {
        Self { has_baseline: true, ..Self::default() }
    }

    /// Adds a reading, and returns the sums of the window.
    pub(super) fn advance(&mut self, reading: &[v1::Series], now: Duration) -> Counts {
        self.increases.retain(|(at, ..)| now - *at < WINDOW);
        self.baselines.begin_reading(now);
        for (signal, series) in signals(reading) {
            let increase = self.baselines.increase(&series, self.has_baseline, now);
            self.increases.extend(increase.map(|increase| (now, signal, increase)));
            self.baselines.record(series);
        }
        self.has_baseline = true;

        let mut counts = Counts::default();
        for (_, signal, increase) in &self.increases {
            match signal {
                Signal::StartDurations => counts.start.merge(&increase.durations),
                Signal::StopDurations => counts.stop.merge(&increase.durations),
                Signal::QueryDurations => counts.dns.merge(&increase.durations),
                Signal::LookupFailures => counts.dns_failures += increase.amount as u64,
                _ => {}
            }
        }
        counts
    }
}

/// Returns the series of a reading that count, each with its signal.
fn signals(reading: &[v1::Series]) -> impl Iterator<Item = (Signal, Series)> {
    let is_from = |series: &v1::Series, source: &str| series.labels.get("source").is_some_and(|own| own == source);
    let has_kernel_times = reading.iter().any(|series| is_from(series, "kernel"));
    // With kernel timings, the agent's timings of the same events are ignored.
    reading.iter().filter(move |series| !has_kernel_times || !is_from(series, "runtime")).filter_map(move |series| {
        let signal = topic::signal(&series.metric)?;
        let mut series = series.clone();
        series.labels.remove("node");
        Some((signal, Series::from_proto(series)?))
    })
}

#[cfg(test)]
mod tests {
    use v1::series::Value;

    use super::*;

    fn starts(source: &str, count: u64) -> v1::Series {
        v1::Series {
            start_unix_millis: 0,
            metric: "warren_container_start_duration_seconds".to_owned(),
            labels: [("source".to_owned(), source.to_owned())].into(),
            value: Some(Value::Histogram(v1::ExponentialHistogram { buckets: vec![count], ..Default::default() })),
        }
    }

    fn totals(reading: &[v1::Series]) -> Counts {
        NodeWindow::from_zero().advance(reading, Duration::ZERO)
    }

    #[test]
    fn only_counts_of_the_last_minute_are_shown() {
        let mut window = NodeWindow::default();
        let mut at =
            |second, count| window.advance(&[starts("kernel", count)], Duration::from_secs(second)).start.count();
        assert_eq!(at(0, 100), 0, "nothing was seen before");
        assert_eq!(at(30, 130), 30);
        assert_eq!(at(60, 150), 50);
        assert_eq!(at(95, 160), 30, "since 130, which was seen more than a minute ago");
        assert_eq!(at(100, 90), 30, "what remains of a sum is old");
    }

    #[test]
    fn runtime_durations_are_shown_without_kernel_durations() {
        assert_eq!(totals(&[starts("runtime", 2)]).start.count(), 2);
        assert_eq!(totals(&[starts("runtime", 2), starts("kernel", 3)]).start.count(), 3);
    }

    #[test]
    fn misses_of_the_search_list_are_no_failures() {
        let reading =
            [("warren_dns_failures_total", 23), ("warren_dns_lookup_failures_total", 3)].map(|(metric, count)| {
                v1::Series { metric: metric.to_owned(), value: Some(Value::Counter(count)), ..Default::default() }
            });
        assert_eq!(totals(&reading).dns_failures, 3);
    }
}
