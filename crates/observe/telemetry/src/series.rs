//! Series that are created outside the OpenTelemetry SDK.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use warren_histogram::{FIRST_INDEX, Histogram, SCALE};
use warren_proto::v1;

use crate::{
    exemplar::{Exemplar, Exemplars},
    labels::Labels,
    stacks,
    table::{self, Kind, Metric},
};

/// A histogram with base-2 exponential buckets, as aggregated in the kernel.
#[derive(Clone, Debug, PartialEq)]
pub struct Exponential {
    /// Resolution: there are `2^scale` buckets per power of two.
    pub scale: i32,
    /// OpenTelemetry's index of `buckets[0]`: it holds `(base^offset, base^(offset+1)]`, `base = 2^(2^-scale)`.
    pub offset: i32,
    /// Observations per bucket. The total is computed from these: a separate field could disagree, and Prometheus
    /// rejects a whole scrape because of one such histogram.
    pub buckets: Vec<u64>,
    /// Sum of all observations, in the metric's unit.
    pub sum: f64,
    /// Some of the latest observations, with their traces.
    pub exemplars: Exemplars,
}

impl Exponential {
    /// Total number of observations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().copied().fold(0, u64::saturating_add)
    }

    /// Adds the observations of a histogram with the same scale.
    pub(crate) fn add(&mut self, other: &Self) {
        self.sum += other.sum;
        self.exemplars.extend(other.exemplars.iter().copied());
        if other.buckets.is_empty() {
            return;
        }
        let missing = usize::try_from(self.offset - other.offset).unwrap_or(0);
        self.buckets.splice(..0, std::iter::repeat_n(0, missing));
        self.offset = self.offset.min(other.offset);

        let first = other.offset.abs_diff(self.offset) as usize;
        self.buckets.resize(self.buckets.len().max(first + other.buckets.len()), 0);
        for (sum, count) in self.buckets[first..].iter_mut().zip(&other.buckets) {
            *sum = sum.saturating_add(*count);
        }
    }

    /// Returns the number of observations up to and including each of `bounds`, which must be in ascending order. Exact
    /// for those that are bucket boundaries.
    pub fn cumulative(&self, bounds: &[f64]) -> impl Iterator<Item = u64> {
        let (mut included, mut count) = (0, 0u64);
        bounds.iter().map(move |bound| {
            let end = usize::try_from(index_above(*bound, self.scale).saturating_sub(self.offset)).unwrap_or(0);
            while included < end.min(self.buckets.len()) {
                count = count.saturating_add(self.buckets[included]);
                included += 1;
            }
            count
        })
    }
}

/// Returns the index of the first exponential bucket that ends above a positive number.
#[inline]
fn index_above(number: f64, scale: i32) -> i32 {
    const FRACTION_BITS: u32 = f64::MANTISSA_DIGITS - 1;
    let bits = number.to_bits();
    // Nearly all bounds are powers of two, which need no logarithm.
    if bits.trailing_zeros() >= FRACTION_BITS && scale >= 0 {
        return ((bits >> FRACTION_BITS) as i32 - (f64::MAX_EXP - 1)) << scale;
    }
    // Bucket i ends at 2^((i + 1) / 2^scale). The epsilon absorbs the logarithm's rounding.
    (number.log2() * 2f64.powi(scale) + 1e-9).floor() as i32
}

/// Converts a histogram of nanoseconds to seconds, without the empty slots at its ends. It has no exemplars.
#[must_use]
pub fn exponential(histogram: &Histogram) -> Exponential {
    let first = histogram.slots.iter().position(|count| *count != 0).unwrap_or(0);
    let end = histogram.slots.iter().rposition(|count| *count != 0).map_or(first, |last| last + 1);
    Exponential {
        scale: SCALE,
        offset: FIRST_INDEX + first as i32,
        buckets: histogram.slots[first..end].to_vec(),
        sum: histogram.sum_ns as f64 / 1e9,
        exemplars: Exemplars::default(),
    }
}

/// Value of a [`Series`].
#[derive(Clone, Debug, PartialEq)]
pub enum Measurement {
    /// A cumulative count since the start of the series.
    Counter(f64),
    /// A current value.
    Gauge(f64),
    /// Pre-aggregated observations.
    Histogram(Arc<Exponential>),
}

impl From<Exponential> for Measurement {
    fn from(histogram: Exponential) -> Self {
        Self::Histogram(Arc::new(histogram))
    }
}

/// When a counter or histogram was zero, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StartTime(pub u64);

impl StartTime {
    /// That of gauges, and of series whose start is not known.
    pub const UNKNOWN: Self = Self(0);

    pub(crate) fn now() -> Self {
        SystemTime::now().into()
    }

    pub(crate) fn since_epoch(self) -> Option<Duration> {
        (self != Self::UNKNOWN).then(|| Duration::from_millis(self.0))
    }
}

impl From<SystemTime> for StartTime {
    fn from(time: SystemTime) -> Self {
        Self(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
    }
}

/// Identifies a series: the metric, and its labels.
pub type Key = (&'static str, Labels);

/// A series of a metric in the [`table`], created outside the OpenTelemetry SDK. Cheap to clone.
#[derive(Clone, Debug, PartialEq)]
pub struct Series {
    /// The metric.
    pub metric: &'static str,
    /// Its labels.
    pub labels: Labels,
    /// Its value.
    pub value: Measurement,
    /// Since when it counts.
    pub start: StartTime,
}

impl Series {
    /// Creates a series. `labels` may be in any order. The qualified name of its service or certificate is split:
    /// see [`stacks`].
    #[must_use]
    pub fn new(metric: &'static str, labels: &[(&str, &str)], value: Measurement) -> Self {
        Self::labelled(metric, labels.iter().copied().collect(), value)
    }

    pub(crate) fn labelled(metric: &'static str, labels: Labels, value: Measurement) -> Self {
        Self {
            metric,
            labels: stacks::split_labels(metric, &labels).unwrap_or(labels),
            value,
            start: StartTime::UNKNOWN,
        }
    }

    /// Adds a label.
    #[must_use]
    pub fn with_label(self, label: &str, value: &str) -> Self {
        Self { labels: self.labels.iter().chain([(label, value)]).collect(), ..self }
    }

    /// Splits the series into its key and value.
    #[must_use]
    pub fn into_entry(self) -> (Key, Measurement) {
        ((self.metric, self.labels), self.value)
    }

    /// Creates a series from a key and value.
    #[must_use]
    pub fn of_entry((key, value): (&Key, &Measurement)) -> Self {
        Self { metric: key.0, labels: key.1.clone(), value: value.clone(), start: StartTime::UNKNOWN }
    }

    /// Encodes the series for the manager.
    #[must_use]
    pub fn to_proto(&self) -> v1::Series {
        v1::Series {
            metric: self.metric.to_owned(),
            start_unix_millis: self.start.0,
            labels: self.labels.iter().map(|(label, value)| (label.to_owned(), value.to_owned())).collect(),
            value: Some(match &self.value {
                Measurement::Counter(count) if count.fract() > 0.0 => v1::series::Value::FractionalCounter(*count),
                Measurement::Counter(count) => v1::series::Value::Counter(*count as u64),
                Measurement::Gauge(value) => v1::series::Value::Gauge(*value),
                Measurement::Histogram(histogram) => v1::series::Value::Histogram(v1::ExponentialHistogram {
                    scale: histogram.scale,
                    offset: histogram.offset,
                    buckets: histogram.buckets.clone(),
                    sum: histogram.sum,
                    exemplars: histogram.exemplars.iter().map(|exemplar| exemplar.to_proto()).collect(),
                }),
            }),
        }
    }

    /// Decodes a series from an agent. Returns `None` unless it is an agent's metric, with the right type and has only
    /// labels of that metric, other than `node`. An agent of an earlier version may have fewer labels.
    #[must_use]
    pub fn from_proto(series: v1::Series) -> Option<Self> {
        let metric: &'static Metric = table::find(&series.metric)?;
        let known = series.labels.iter().all(|(label, value)| {
            label != "node" && metric.labels.contains(&label.as_str()) && value.len() <= MAX_LABEL_VALUE
        });
        if metric.emitter != table::Emitter::Agent || !known {
            return None;
        }
        let value = match (series.value?, metric.kind) {
            (v1::series::Value::Counter(count), Kind::Counter) => Measurement::Counter(count as f64),
            (v1::series::Value::FractionalCounter(count), Kind::Counter) if count.is_finite() && count >= 0.0 => {
                Measurement::Counter(count)
            }
            (v1::series::Value::Gauge(value), Kind::Gauge) => Measurement::Gauge(value),
            (v1::series::Value::Histogram(h), Kind::Histogram) if is_valid(&h) => {
                let exemplars = h.exemplars.into_iter().take(MAX_EXEMPLARS).filter_map(Exemplar::from_proto).collect();
                Measurement::from(Exponential {
                    scale: h.scale,
                    offset: h.offset,
                    buckets: h.buckets,
                    sum: h.sum,
                    exemplars,
                })
            }
            _ => return None,
        };
        let labels = series.labels.iter().map(|(label, value)| (label.as_str(), value.as_str())).collect();
        let start = if metric.kind == Kind::Gauge { StartTime::UNKNOWN } else { StartTime(series.start_unix_millis) };
        Some(Self { start, ..Self::labelled(metric.name, labels, value) })
    }
}

/// Whether a histogram from an agent is within what Prometheus accepts: it rejects a whole scrape because of one that is
/// not.
fn is_valid(histogram: &v1::ExponentialHistogram) -> bool {
    let v1::ExponentialHistogram { scale, offset, buckets, .. } = histogram;
    let count = buckets.iter().try_fold(0i64, |count, bucket| count.checked_add_unsigned(*bucket));
    (-4..=8).contains(scale) && buckets.len() <= 1024 && offset.unsigned_abs() < 1 << 16 && count.is_some()
}

/// Maximum length in bytes of a label value from an agent. Names of services, images and nodes are shorter.
const MAX_LABEL_VALUE: usize = 256;
/// Maximum number of exemplars of a series from an agent. Histograms of the kernel cover 30 powers of two.
const MAX_EXEMPLARS: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_up_to_a_boundary_are_exact() {
        // One observation in the bucket that ends at 1 s (index -1), one in the next.
        let h = Exponential { scale: 3, offset: -1, buckets: vec![1, 1], sum: 2.0, exemplars: Exemplars::default() };
        assert_eq!(h.count(), 2);
        assert_eq!(Vec::from_iter(h.cumulative(&[0.5, 1.0, 1.05, 1.1, 8.0])), [0, 1, 1, 2, 2]);
        // Buckets that end at 1, 4 and 16.
        let coarse = Exponential { scale: -1, buckets: vec![1, 2, 4], ..h };
        assert_eq!(Vec::from_iter(coarse.cumulative(&[0.0, 0.5, 1.0, 2.0, 4.0, 16.0, 64.0])), [0, 0, 1, 1, 3, 7, 7]);
    }

    #[test]
    fn fractions_of_seconds_reach_the_manager() {
        for seconds in [0.0, 0.25, 3.0] {
            let series =
                Series::new("warren_container_cpu_throttled_seconds_total", &[], Measurement::Counter(seconds));
            assert_eq!(Series::from_proto(series.to_proto()), Some(series));
        }
    }

    #[test]
    fn requests_through_an_agent_without_stacks_are_counted_by_stack() {
        let requests = |labels: &[_]| Series::new("warren_ingress_requests_total", labels, Measurement::Counter(1.0));
        let sent = requests(&[]).with_label("backend", "prod/web").to_proto();
        assert_eq!(Series::from_proto(sent), Some(requests(&[("stack", "prod"), ("backend", "web")])));
    }

    #[test]
    fn an_agent_cannot_invent_metrics_or_labels() {
        let series = |metric: &str, labels: &[(&str, &str)], value| v1::Series {
            metric: metric.to_owned(),
            labels: labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect(),
            value: Some(value),
            start_unix_millis: 0,
        };
        let one = || v1::series::Value::Counter(1);
        let good = series("warren_container_exits_total", &[("reason", "oom")], one());
        assert!(Series::from_proto(good).is_some());
        let stops = |buckets| {
            let histogram = v1::ExponentialHistogram { buckets, ..Default::default() };
            series("warren_container_stop_duration_seconds", &[], v1::series::Value::Histogram(histogram))
        };
        assert!(Series::from_proto(stops(vec![1 << 62, 1])).is_some());
        for bad in [
            stops(vec![1 << 62, 1 << 62]),
            series("warren_made_up_total", &[], one()),
            series("warren_raft_leader_changes_total", &[], one()),
            series("warren_container_exits_total", &[("reason", "oom"), ("node", "other")], one()),
            series("warren_container_exits_total", &[("secret", "x")], one()),
            series("warren_container_exits_total", &[("reason", &"x".repeat(300))], one()),
            series("warren_container_exits_total", &[("reason", "oom")], v1::series::Value::Gauge(1.0)),
        ] {
            assert_eq!(Series::from_proto(bad.clone()), None, "{bad:?}");
        }
    }
}
