//! `warren top`.

mod services;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use clap::Args;
use tokio::{sync::watch, time::Instant};
use warren_proto::v1::{self, series::Value};

use crate::{
    client::ClientArguments,
    error::Error,
    output::{self, say, size::bytes},
    views::stats::{self, Nodes, Row, WatchArguments, percentage},
};

#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    #[command(flatten)]
    watch: WatchArguments,
}

/// Time window of the measurements that are shown.
const WINDOW: Duration = Duration::from_secs(60);
/// Minimum time between requests for the rates of services: for each, every node opens a connection.
const MIN_REFRESH: Duration = Duration::from_secs(5);

/// Histogram with exponential buckets.
#[derive(Clone, Debug, Default, PartialEq)]
struct Distribution {
    scale: i32,
    buckets: BTreeMap<i32, u64>,
}

impl Distribution {
    fn coarsen(&mut self, scale: i32) {
        let by = u32::try_from(self.scale - scale).unwrap_or(0).min(31);
        if by > 0 {
            let fine = std::mem::take(&mut self.buckets);
            for (index, count) in fine {
                *self.buckets.entry(index >> by).or_default() += count;
            }
            self.scale = scale;
        }
    }

    fn add(&mut self, histogram: &v1::ExponentialHistogram) {
        let buckets = (histogram.offset..).zip(histogram.buckets.iter().copied()).filter(|(_, count)| *count > 0);
        let mut other = Self { scale: histogram.scale, buckets: buckets.collect() };
        if self.buckets.is_empty() {
            *self = other;
            return;
        }
        let scale = self.scale.min(other.scale);
        self.coarsen(scale);
        other.coarsen(scale);
        for (index, count) in other.buckets {
            *self.buckets.entry(index).or_default() += count;
        }
    }

    /// Returns the observations since `before`; all of them if the counters were reset.
    fn since(&self, before: &Self) -> Self {
        let fewer = |(index, count): (&i32, &u64)| self.buckets.get(index).is_none_or(|now| now < count);
        if self.scale != before.scale || before.buckets.iter().any(fewer) {
            return self.clone();
        }
        let increase = |(index, count): (&i32, &u64)| (*index, count - before.buckets.get(index).copied().unwrap_or(0));
        Self { scale: self.scale, buckets: self.buckets.iter().map(increase).filter(|(_, count)| *count > 0).collect() }
    }

    fn count(&self) -> u64 {
        self.buckets.values().sum()
    }

    /// Estimates a quantile as the middle of its bucket; `None` without observations.
    fn quantile(&self, quantile: f64) -> Option<f64> {
        let rank = (quantile * self.count() as f64).ceil().max(1.0) as u64;
        let mut counted = 0;
        let (index, _) = self.buckets.iter().find(|(_, count)| {
            counted += **count;
            counted >= rank
        })?;
        Some(((f64::from(*index) + 0.5) * 2f64.powi(-self.scale)).exp2())
    }
}

/// Measurements of a node's probes.
#[derive(Clone, Debug, Default, PartialEq)]
struct Counts {
    start: Distribution,
    stop: Distribution,
    dns: Distribution,
    dns_failures: u64,
}

impl Counts {
    fn new(series: &[v1::Series]) -> Self {
        let mut counts = Self::default();
        // With kernel timings, the agent's timings of the same events are ignored.
        let is_from = |series: &v1::Series, source| series.labels.get("source").is_some_and(|own| own == source);
        let kernel = series.iter().any(|series| is_from(series, "kernel"));
        for one in series.iter().filter(|series| !kernel || !is_from(series, "runtime")) {
            match (one.metric.as_str(), &one.value) {
                ("warren_container_start_duration_seconds", Some(Value::Histogram(h))) => counts.start.add(h),
                ("warren_container_stop_duration_seconds", Some(Value::Histogram(h))) => counts.stop.add(h),
                ("warren_dns_query_duration_seconds", Some(Value::Histogram(h))) => counts.dns.add(h),
                ("warren_dns_failures_total", Some(Value::Counter(count))) => counts.dns_failures += count,
                _ => {}
            }
        }
        counts
    }

    fn since(&self, before: &Self) -> Self {
        Self {
            start: self.start.since(&before.start),
            stop: self.stop.since(&before.stop),
            dns: self.dns.since(&before.dns),
            dns_failures: self.dns_failures.checked_sub(before.dns_failures).unwrap_or(self.dns_failures),
        }
    }
}

/// Measurements of the nodes over the last [`WINDOW`].
#[derive(Debug, Default)]
struct History(BTreeMap<String, VecDeque<(Instant, Counts)>>);

impl History {
    /// Adds a node's latest measurements, and returns their increase within the window.
    fn lately(&mut self, node: &str, counts: Counts, now: Instant) -> Counts {
        let past = self.0.entry(node.to_owned()).or_default();
        while past.len() > 1 && past.get(1).is_some_and(|(at, _)| now.duration_since(*at) >= WINDOW) {
            past.pop_front();
        }
        let lately = past.front().map_or_else(Counts::default, |(_, before)| counts.since(before));
        past.push_back((now, counts));
        lately
    }
}

/// Formats the count, the median and the 99th percentile.
fn shown(distribution: &Distribution) -> String {
    let latency = latency(distribution.quantile(0.5), distribution.quantile(0.99));
    latency.map_or_else(|| "0".to_owned(), |latency| format!("{}  {latency}", distribution.count()))
}

/// Formats a median and a 99th percentile, given in seconds.
fn latency(median: Option<f64>, slow: Option<f64>) -> Option<String> {
    let [median, slow] = [median?, slow?].map(|seconds| format!("{:.3}", seconds * 1000.0));
    Some(format!("{} / {} ms", cut(&median), cut(&slow)))
}

/// Cuts a number to about three digits.
fn cut(number: &str) -> &str {
    let end = if number.find('.').is_some_and(|point| point >= 3) { number.find('.') } else { Some(4) };
    number[..end.unwrap_or(number.len()).min(number.len())].trim_end_matches('.')
}

/// Whether a node's agent measures DNS queries, for which it needs the kernel probes.
fn measures_dns(node: &v1::NodeStats) -> bool {
    node.series.iter().any(|series| series.metric.starts_with("warren_dns_"))
}

fn node_lines(nodes: &Nodes, counts: &mut impl FnMut(&v1::NodeStats) -> Counts, since: &str) -> Vec<String> {
    let starts = format!("STARTS {since}");
    let header = ["NODE", "CPU", "MEMORY", "CONTAINERS", &starts, "STOPS", "DNS", "DNS FAILED"];
    output::render(
        header,
        nodes.all().map(|seen| {
            let node = seen.node();
            let counts = counts(&node);
            let dns = |shown: String| if measures_dns(&node) { shown } else { "-".to_owned() };
            let memory = format!("{} / {}", bytes(node.memory_bytes), bytes(node.memory_total_bytes));
            [
                node.hostname.clone(),
                percentage(seen.cpu_percent()),
                memory,
                seen.latest.containers.len().to_string(),
                shown(&counts.start),
                shown(&counts.stop),
                dns(shown(&counts.dns)),
                dns(counts.dns_failures.to_string()),
            ]
        }),
    )
}

pub(crate) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let mut history = History::default();
    let once = arguments.watch.once;
    let services = watch::Sender::new(services::lines(client, &arguments.watch).await);
    let refreshing = async {
        loop {
            tokio::time::sleep(MIN_REFRESH.max(arguments.watch.interval.try_into().unwrap_or_default())).await;
            services.send_replace(services::lines(client, &arguments.watch).await);
        }
    };
    let watching = stats::watch(client, None, &arguments.watch, true, |nodes, screen| {
        let now = Instant::now();
        // With --once there is no earlier sample, so the totals are shown.
        let mut counts = |node: &v1::NodeStats| {
            let counts = Counts::new(&node.series);
            if once { counts } else { history.lately(&node.node_id, counts, now) }
        };
        let mut lines = node_lines(nodes, &mut counts, if once { "(ALL)" } else { "(LAST MINUTE)" });
        lines.push(String::new());
        let mut rows: Vec<Row> = nodes.rows();
        // By CPU usage, highest first, then by name.
        rows.sort_by(|a, b| b.cpu_percent.unwrap_or(0.0).total_cmp(&a.cpu_percent.unwrap_or(0.0)));
        let (containers, services) = (stats::table(&rows, arguments.watch.stacks), services.borrow().clone());
        if let Some(screen) = screen {
            // A screen is cut off at the bottom, and there may be many containers.
            let space = services.first().map(|_| String::new());
            lines.extend(services.into_iter().chain(space).chain(containers));
            screen.show(&lines)?;
        } else {
            // Scripts find the containers after the only empty line.
            let rule = services.first().map(|header| header.replace(|c| c != ' ', "-"));
            lines.iter().chain(&containers).chain(&rule).chain(&services).for_each(|line| say!("{line}"));
        }
        Ok(())
    });
    tokio::select! {
        outcome = watching => outcome,
        never = refreshing => never,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(scale: i32, offset: i32, buckets: &[u64]) -> v1::ExponentialHistogram {
        v1::ExponentialHistogram { scale, offset, buckets: buckets.to_vec(), ..Default::default() }
    }

    #[test]
    fn histograms_of_different_scales_are_merged() {
        let mut all = Distribution::default();
        // (1, 2], (2, 4]
        all.add(&histogram(0, 0, &[1, 2]));
        // (1, sqrt 2], (sqrt 2, 2], (2, 2 sqrt 2], (2 sqrt 2, 4], (4, 4 sqrt 2]
        all.add(&histogram(1, 0, &[1, 1, 0, 1, 5]));
        assert_eq!(all, Distribution { scale: 0, buckets: BTreeMap::from([(0, 3), (1, 3), (2, 5)]) });
        assert_eq!(all.count(), 11);
        let middle = |index: f64| Some((index + 0.5).exp2());
        assert_eq!([0.0, 0.5, 0.99].map(|quantile| all.quantile(quantile)), [middle(0.0), middle(1.0), middle(2.0)]);
        assert_eq!(Distribution::default().quantile(0.5), None);
    }

    #[test]
    fn only_counts_of_the_last_minute_are_shown() {
        let series = |count: u64| v1::Series {
            metric: "warren_dns_query_duration_seconds".to_owned(),
            labels: BTreeMap::new(),
            value: Some(Value::Histogram(histogram(0, 3, &[count]))),
        };
        let counts = |count| Counts::new(&[series(count)]);
        let mut history = History::default();
        let begin = Instant::now();
        let mut at =
            |seconds, count| history.lately("n", counts(count), begin + Duration::from_secs(seconds)).dns.count();
        assert_eq!(at(0, 100), 0, "nothing was seen before");
        assert_eq!(at(30, 130), 30);
        assert_eq!(at(60, 150), 50);
        assert_eq!(at(95, 160), 30, "since 130, which was seen more than a minute ago");
        assert_eq!(at(100, 5), 5, "counting began anew");
    }

    #[test]
    fn runtime_durations_are_shown_without_kernel_durations() {
        let series = |source: &str, count: u64| v1::Series {
            metric: "warren_container_start_duration_seconds".to_owned(),
            labels: BTreeMap::from([("source".to_owned(), source.to_owned())]),
            value: Some(Value::Histogram(histogram(0, 3, &[count]))),
        };
        assert_eq!(Counts::new(&[series("runtime", 2)]).start.count(), 2);
        assert_eq!(Counts::new(&[series("runtime", 2), series("kernel", 3)]).start.count(), 3);
    }

    #[test]
    fn numbers_are_shown_with_three_digits() {
        assert_eq!(
            ["0.123", "1.234", "12.345", "123.456", "1234.567"].map(cut),
            ["0.12", "1.23", "12.3", "123", "1234"]
        );
    }
}
