//! Merges series from the OpenTelemetry SDK and from other sources into one family per metric.

use std::{collections::BTreeMap, hint::black_box, sync::Arc};

use prometheus::proto;
use warren_histogram::{FIRST_INDEX, Histogram, SCALE, SLOTS};

use crate::{
    labels::Labels,
    series::{Exponential, Measurement, Series, StartTime, exponential},
    table::{Kind, METRICS, Metric},
};

/// A metric with all its series, ready to be encoded in any exposition format.
#[derive(Clone, Debug)]
pub(crate) struct Family {
    pub(crate) metric: &'static Metric,
    /// Sorted by labels.
    pub(crate) points: Vec<Point>,
    /// Further points, which their source keeps between scrapes.
    shared: Vec<Arc<Points>>,
}

impl Family {
    pub(crate) fn new(metric: &'static Metric, points: Vec<Point>) -> Self {
        Self { metric, points, shared: Vec::new() }
    }

    /// Creates a family of counters or of the kernel's histograms, in which points with the same labels are added up.
    pub(crate) fn summed(metric: &'static Metric, points: impl Iterator<Item = Point>) -> Self {
        let mut sums = Points::new();
        for point in points {
            sums.entry(point.labels.clone()).and_modify(|sum| sum.add(&point)).or_insert(point);
        }
        Self::new(metric, sums.into_values().collect())
    }

    /// Returns all points, also the shared ones.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Point> {
        self.points.iter().chain(self.shared.iter().flat_map(|points| points.values()))
    }

    /// Returns the points that are wanted. Shared ones are copied only together with a wanted one.
    pub(crate) fn filter_mut(&mut self, is_wanted: impl Fn(&Point) -> bool + Copy) -> impl Iterator<Item = &mut Point> {
        let shared = self.shared.iter_mut().filter(move |points| points.values().any(is_wanted));
        let all = self.points.iter_mut().chain(shared.flat_map(|points| Arc::make_mut(points).values_mut()));
        all.filter(move |point| is_wanted(point))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.points.is_empty() && self.shared.is_empty()
    }

    /// Calls `encode` for each point, also for the shared ones.
    ///
    /// The points of a large cluster are scattered over hundreds of megabytes, and waiting for memory takes longer than
    /// encoding them. So a batch is read first, in short loops in which the processor waits for many reads at once.
    pub(crate) fn each<E>(&self, mut encode: impl FnMut(&Point) -> Result<(), E>) -> Result<(), E> {
        const BATCH: usize = 64;
        let mut points = self.iter().peekable();
        let mut batch = Vec::with_capacity(BATCH);
        while points.peek().is_some() {
            batch.extend(points.by_ref().take(BATCH));
            let histograms = batch.iter().filter_map(|point| point.exponential());
            black_box(batch.iter().fold(0, |all, point| all ^ point.labels.touch()));
            black_box(histograms.clone().fold(0, |all, histogram| all ^ histogram.buckets.len()));
            // A cache line has eight buckets.
            black_box(histograms.flat_map(|histogram| histogram.buckets.iter().step_by(8)).fold(0, |all, n| all ^ n));
            batch.drain(..).try_for_each(&mut encode)?;
        }
        Ok(())
    }

    /// Copies the points of `shared` to `points`, and empties `shared`.
    pub(crate) fn unshare(&mut self) {
        for shared in self.shared.drain(..) {
            self.points.extend(shared.values().cloned());
        }
    }
}

/// The series of one metric, by their labels.
pub(crate) type Points = BTreeMap<Labels, Point>;

/// The value of one series.
#[derive(Clone, Debug)]
pub(crate) struct Point {
    pub(crate) labels: Labels,
    pub(crate) value: Value,
    pub(crate) start: StartTime,
}

impl Point {
    pub(crate) fn is_zero(&self) -> bool {
        match &self.value {
            Value::Number(value) => *value == 0.0,
            Value::Histogram(histogram) => histogram.count() == 0,
        }
    }

    fn add(&mut self, other: &Self) {
        self.start = self.start.min(other.start);
        match (&mut self.value, &other.value) {
            (Value::Number(sum), Value::Number(value)) => *sum += value,
            (Value::Histogram(Distribution::Exponential(sum)), Value::Histogram(Distribution::Exponential(other))) => {
                Arc::make_mut(sum).add(other)
            }
            _ => {}
        }
    }

    /// Takes back all that it has counted.
    pub(crate) fn set_zero(&mut self, metric: &Metric) {
        self.value = match self.exponential() {
            Some(&Exponential { scale, .. }) => Value::Histogram(Distribution::Exponential(Arc::new(Exponential {
                scale,
                ..exponential(&Histogram::EMPTY)
            }))),
            None => zero(metric),
        };
    }

    /// Returns the exponential buckets, if it is a histogram that has them.
    pub(crate) fn exponential(&self) -> Option<&Exponential> {
        match &self.value {
            Value::Histogram(histogram) => histogram.exponential(),
            Value::Number(_) => None,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Value {
    /// Of a counter or a gauge.
    Number(f64),
    Histogram(Distribution),
}

/// The observations of a histogram.
#[derive(Clone, Debug)]
pub(crate) enum Distribution {
    Fixed(Box<FixedBuckets>),
    Exponential(Arc<Exponential>),
}

/// Observations in the buckets that the table has for their metric.
#[derive(Clone, Debug)]
pub(crate) struct FixedBuckets {
    count: u64,
    sum: f64,
    /// Number of observations up to each bound.
    cumulative: Vec<u64>,
}

impl Distribution {
    pub(crate) fn count(&self) -> u64 {
        match self {
            Self::Fixed(fixed) => fixed.count,
            Self::Exponential(exponential) => exponential.count(),
        }
    }

    pub(crate) fn sum(&self) -> f64 {
        match self {
            Self::Fixed(fixed) => fixed.sum,
            Self::Exponential(exponential) => exponential.sum,
        }
    }

    /// Returns the upper bounds of the metric's buckets, the infinite one last, each with the number of observations up
    /// to it. `counts` is a scratch buffer that a scrape reuses for all histograms.
    pub(crate) fn buckets(&self, metric: &Metric, counts: &mut Vec<u64>) -> impl Iterator<Item = (f64, u64)> {
        counts.clear();
        match self {
            Self::Fixed(fixed) => counts.extend(fixed.cumulative.iter().take(metric.buckets.len())),
            Self::Exponential(exponential) => counts.extend(exponential.cumulative(metric.buckets)),
        }
        counts.push(self.count());
        let bound = |index: usize| metric.buckets.get(index).copied().unwrap_or(f64::INFINITY);
        counts.iter().enumerate().map(move |(index, count)| (bound(index), *count))
    }

    /// Returns the exponential buckets, if the observations were aggregated that way.
    pub(crate) fn exponential(&self) -> Option<&Exponential> {
        match self {
            Self::Fixed(_) => None,
            Self::Exponential(exponential) => Some(exponential),
        }
    }
}

/// Logged for a sample of a metric that this process does not emit. The coverage test searches for it.
const NOT_IN_TABLE: &str = "dropping a sample of an unregistered metric: this is a bug in Warren";
/// Logged for a metric without samples. The coverage test searches for it.
const ASSUMED_ZERO: &str = "metric has no samples yet: shown as zero";

/// Merges the SDK's metrics with the sources' series into one family per metric of the table, sorted by name. Includes
/// metrics without samples, so that a new endpoint shows everything that its process may emit.
pub(crate) fn assemble(
    gathered: Vec<(&str, Point)>,
    contributed: impl IntoIterator<Item = Series>,
    shared: impl IntoIterator<Item = (&'static str, Arc<Points>)>,
    emits: impl Fn(&Metric) -> bool,
) -> Vec<Family> {
    let mut families: BTreeMap<&'static str, Family> = METRICS
        .iter()
        .filter(|metric| emits(metric))
        .map(|metric| (metric.name, Family::new(metric, Vec::new())))
        .collect();
    let contributed = contributed.into_iter().map(|series| (series.metric, from_series(series)));
    for (metric, point) in gathered.into_iter().chain(contributed) {
        let Some(target) = families.get_mut(metric) else {
            tracing::error!(metric, "{NOT_IN_TABLE}");
            continue;
        };
        target.points.push(point);
    }
    for (metric, points) in shared {
        let Some(target) = families.get_mut(metric) else {
            tracing::error!(metric, "{NOT_IN_TABLE}");
            continue;
        };
        target.shared.push(points);
    }
    for family in families.values_mut() {
        family.points.sort_by(|a, b| a.labels.cmp(&b.labels));
        if family.is_empty() && family.metric.labels.is_empty() {
            tracing::trace!(metric = family.metric.name, "{ASSUMED_ZERO}");
            family.points.push(Point {
                labels: Labels::default(),
                value: zero(family.metric),
                start: StartTime::UNKNOWN,
            });
        }
    }
    families.into_values().collect()
}

fn zero(metric: &Metric) -> Value {
    match metric.kind {
        Kind::Counter | Kind::Gauge => Value::Number(0.0),
        Kind::Histogram => fixed(FixedBuckets { count: 0, sum: 0.0, cumulative: vec![0; metric.buckets.len()] }),
    }
}

fn fixed(buckets: FixedBuckets) -> Value {
    Value::Histogram(Distribution::Fixed(Box::new(buckets)))
}

pub(crate) fn from_sdk(kind: Kind, metric: &proto::Metric) -> Point {
    let labels = metric.get_label().iter().map(|pair| (pair.name(), pair.value())).collect();
    let value = match kind {
        Kind::Counter => Value::Number(metric.get_counter().get_value()),
        Kind::Gauge => Value::Number(metric.get_gauge().get_value()),
        Kind::Histogram if metric.get_histogram().get_bucket().len() == exponential_bounds().len() => {
            Value::Histogram(Distribution::Exponential(Arc::new(to_exponential(metric.get_histogram()))))
        }
        Kind::Histogram => {
            let histogram = metric.get_histogram();
            let cumulative = histogram.get_bucket().iter().map(proto::Bucket::cumulative_count).collect();
            fixed(FixedBuckets { count: histogram.get_sample_count(), sum: histogram.get_sample_sum(), cumulative })
        }
    };
    Point { labels, value, start: StartTime::UNKNOWN }
}

/// Returns the bounds between the slots of a kernel histogram, in seconds. No metric of the table has as many.
pub(crate) fn exponential_bounds() -> impl ExactSizeIterator<Item = f64> {
    (1..SLOTS as i32).map(|slot| (f64::from(FIRST_INDEX + slot) / 2f64.powi(SCALE)).exp2())
}

/// Converts a histogram with [`exponential_bounds`].
fn to_exponential(histogram: &proto::Histogram) -> Exponential {
    let cumulative = histogram.get_bucket().iter().map(proto::Bucket::cumulative_count);
    let (mut slots, mut below) = ([0; SLOTS], 0);
    for (slot, up_to) in slots.iter_mut().zip(cumulative.chain([histogram.get_sample_count()])) {
        *slot = up_to - std::mem::replace(&mut below, up_to);
    }
    Exponential { sum: histogram.get_sample_sum(), ..exponential(&Histogram { sum_ns: 0, slots }) }
}

pub(crate) fn from_series(series: Series) -> Point {
    let value = match series.value {
        Measurement::Counter(value) | Measurement::Gauge(value) => Value::Number(value),
        Measurement::Histogram(histogram) => Value::Histogram(Distribution::Exponential(histogram)),
    };
    Point { labels: series.labels, value, start: series.start }
}
