//! The protobuf exposition: `io.prometheus.client.MetricFamily`, length-delimited.
//!
//! The messages are Prometheus's own (`io/prometheus/client/metrics.proto` of prometheus/client_model), with the fields
//! that Warren writes.

use std::io::{self, Write};

use prost::Message as _;

use crate::{
    family::{Distribution, Family, Point, Value},
    table::{Kind, Metric},
};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct LabelPair {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) value: String,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Number {
    #[prost(double, tag = "1")]
    pub(super) value: f64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub(super) struct Timestamp {
    #[prost(int64, tag = "1")]
    pub(super) seconds: i64,
    #[prost(int32, tag = "2")]
    pub(super) nanos: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ExemplarMessage {
    #[prost(message, repeated, tag = "1")]
    pub(super) label: Vec<LabelPair>,
    #[prost(double, tag = "2")]
    pub(super) value: f64,
    #[prost(message, optional, tag = "3")]
    pub(super) timestamp: Option<Timestamp>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Bucket {
    #[prost(uint64, tag = "1")]
    pub(super) cumulative_count: u64,
    #[prost(double, tag = "2")]
    pub(super) upper_bound: f64,
    #[prost(message, optional, tag = "3")]
    pub(super) exemplar: Option<ExemplarMessage>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub(super) struct BucketSpan {
    #[prost(sint32, tag = "1")]
    pub(super) offset: i32,
    #[prost(uint32, tag = "2")]
    pub(super) length: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Histogram {
    #[prost(uint64, tag = "1")]
    pub(super) sample_count: u64,
    #[prost(double, tag = "2")]
    pub(super) sample_sum: f64,
    #[prost(message, repeated, tag = "3")]
    pub(super) bucket: Vec<Bucket>,
    #[prost(sint32, tag = "5")]
    pub(super) schema: i32,
    #[prost(double, tag = "6")]
    pub(super) zero_threshold: f64,
    #[prost(message, repeated, tag = "12")]
    pub(super) positive_span: Vec<BucketSpan>,
    #[prost(sint64, repeated, tag = "13")]
    pub(super) positive_delta: Vec<i64>,
    #[prost(message, repeated, tag = "16")]
    pub(super) exemplars: Vec<ExemplarMessage>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct SeriesMessage {
    #[prost(message, repeated, tag = "1")]
    pub(super) label: Vec<LabelPair>,
    #[prost(message, optional, tag = "2")]
    pub(super) gauge: Option<Number>,
    #[prost(message, optional, tag = "3")]
    pub(super) counter: Option<Number>,
    #[prost(message, optional, tag = "7")]
    pub(super) histogram: Option<Histogram>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MetricFamily {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) help: String,
    #[prost(enumeration = "MetricType", tag = "3")]
    pub(super) r#type: i32,
    #[prost(message, repeated, tag = "4")]
    pub(super) metric: Vec<SeriesMessage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(super) enum MetricType {
    Counter = 0,
    Gauge = 1,
    Histogram = 4,
}

/// Width of the zero bucket, the same as in client_golang. Without one, Prometheus treats a histogram without
/// observations as a classic one.
const ZERO_THRESHOLD: f64 = 2.938_735_877_055_719e-39;

pub(super) fn encode(families: &[Family], out: &mut impl Write) -> io::Result<()> {
    let mut bytes = Vec::new();
    // Decoders merge concatenated messages. So one message can be reused for all series, which saves millions of
    // allocations in a large cluster.
    let mut one = MetricFamily { metric: vec![SeriesMessage::default()], ..MetricFamily::default() };
    for Family { metric, points } in families.iter().filter(|family| !family.points.is_empty()) {
        bytes.clear();
        header(metric).encode(&mut bytes)?;
        for point in points {
            one.metric[0].set(metric, point);
            one.encode(&mut bytes)?;
        }
        let mut length = Vec::new();
        prost::encode_length_delimiter(bytes.len(), &mut length)?;
        out.write_all(&length)?;
        out.write_all(&bytes)?;
    }
    Ok(())
}

/// Returns a family without series.
fn header(metric: &Metric) -> MetricFamily {
    let kind = match metric.kind {
        Kind::Counter => MetricType::Counter,
        Kind::Gauge => MetricType::Gauge,
        Kind::Histogram => MetricType::Histogram,
    };
    MetricFamily { name: metric.name.to_owned(), help: metric.help.to_owned(), r#type: kind.into(), metric: Vec::new() }
}

impl SeriesMessage {
    /// Replaces the content by a point of this metric.
    fn set(&mut self, metric: &Metric, point: &Point) {
        self.label.resize_with(point.labels.iter().count(), LabelPair::default);
        for (pair, (name, value)) in self.label.iter_mut().zip(point.labels.iter()) {
            name.clone_into(&mut pair.name);
            value.clone_into(&mut pair.value);
        }
        (self.counter, self.gauge, self.histogram) = match &point.value {
            Value::Number(value) if metric.kind == Kind::Counter => (Some(Number { value: *value }), None, None),
            Value::Number(value) => (None, Some(Number { value: *value }), None),
            Value::Histogram(observed) => (None, None, Some(histogram(metric, observed))),
        };
    }
}

fn histogram(metric: &Metric, observed: &Distribution) -> Histogram {
    let (native, mut lower) = (observed.exponential(), f64::NEG_INFINITY);
    let bucket = observed.buckets(metric).map(|(upper_bound, cumulative_count)| {
        let exemplar = native.and_then(|native| native.exemplars.of_bucket(lower, upper_bound)).map(convert_exemplar);
        lower = upper_bound;
        Bucket { cumulative_count, upper_bound, exemplar }
    });
    let mut histogram =
        Histogram { sample_count: observed.count(), sample_sum: observed.sum(), ..Histogram::default() };
    histogram.bucket.reserve(metric.buckets.len() + 1);
    // The infinite bucket is implied by the count, and only needed for its exemplar.
    histogram.bucket.extend(bucket.filter(|bucket| bucket.upper_bound.is_finite() || bucket.exemplar.is_some()));
    if let Some(native) = native {
        histogram.schema = native.scale;
        histogram.zero_threshold = ZERO_THRESHOLD;
        // Prometheus indexes a bucket by its upper bound, OpenTelemetry by its lower bound.
        (histogram.positive_span, histogram.positive_delta) = spans(native.offset + 1, &native.buckets);
        histogram.exemplars = native.exemplars.iter().map(convert_exemplar).collect();
    }
    histogram
}

fn convert_exemplar(exemplar: &crate::Exemplar) -> ExemplarMessage {
    let label = |name: &str, value: String| LabelPair { name: name.to_owned(), value };
    let at = exemplar.since_epoch();
    ExemplarMessage {
        label: vec![label("trace_id", exemplar.trace_id.to_string()), label("span_id", exemplar.span_id.to_string())],
        value: exemplar.value,
        timestamp: Some(Timestamp { seconds: at.as_secs() as i64, nanos: at.subsec_nanos() as i32 }),
    }
}

/// Maximum number of empty buckets that are encoded as zeros: a new span would take more space.
const BRIDGED_GAP: i32 = 2;

/// Encodes bucket counts as spans of consecutive buckets and the differences between their counts. `counts[0]` has
/// index `first`. The first span's offset is absolute, the others' are relative to the end of the previous span.
pub(super) fn spans(first: i32, counts: &[u64]) -> (Vec<BucketSpan>, Vec<i64>) {
    let mut spans: Vec<BucketSpan> = Vec::new();
    let mut deltas = Vec::with_capacity(counts.len());
    let mut previous = 0i64;
    let mut next = 0i32;
    for (index, count) in (first..).zip(counts) {
        if *count == 0 {
            continue;
        }
        match spans.last_mut() {
            Some(span) if index - next <= BRIDGED_GAP => {
                for _ in next..index {
                    span.length += 1;
                    deltas.push(-previous);
                    previous = 0;
                }
                span.length += 1;
            }
            Some(_) => spans.push(BucketSpan { offset: index - next, length: 1 }),
            None => spans.push(BucketSpan { offset: index, length: 1 }),
        }
        deltas.push(*count as i64 - previous);
        previous = *count as i64;
        next = index + 1;
    }
    if spans.is_empty() {
        // An empty span marks a native histogram without observations.
        spans.push(BucketSpan { offset: 0, length: 0 });
    }
    (spans, deltas)
}
