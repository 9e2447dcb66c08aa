//! The protobuf exposition: `io.prometheus.client.MetricFamily`, length-delimited.
//!
//! The messages are Prometheus's own (`io/prometheus/client/metrics.proto` of prometheus/client_model). They are written
//! directly: a large cluster has millions of buckets, and building prost's structures first takes twice as long.

use std::{
    convert::Infallible,
    io::{self, Write},
    time::Duration,
};

use crate::{
    Exemplar,
    family::{Distribution, Family, Point, Value},
    table::{Kind, Metric},
};

/// Writes the fields of a message (<https://protobuf.dev/programming-guides/encoding/>). Methods take a field's number.
#[derive(Default)]
struct Encoder(Vec<u8>);

impl Encoder {
    const VARINT: u64 = 0;
    const I64: u64 = 1;
    const LEN: u64 = 2;

    fn varint(&mut self, value: u64) {
        prost::encoding::encode_varint(value, &mut self.0);
    }

    fn zigzag(&mut self, value: i64) {
        self.varint(((value << 1) ^ (value >> 63)) as u64);
    }

    /// Omits 0, which is the default.
    fn uint(&mut self, field: u64, value: u64) {
        if value != 0 {
            self.varint(field << 3 | Self::VARINT);
            self.varint(value);
        }
    }

    fn sint(&mut self, field: u64, value: i32) {
        self.varint(field << 3 | Self::VARINT);
        self.zigzag(value.into());
    }

    fn double(&mut self, field: u64, value: f64) {
        self.varint(field << 3 | Self::I64);
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    fn string(&mut self, field: u64, value: &str) {
        self.nested(field, |text| text.0.extend_from_slice(value.as_bytes()));
    }

    fn timestamp(&mut self, field: u64, since_epoch: Option<Duration>) {
        let Some(at) = since_epoch else { return };
        self.nested(field, |timestamp| {
            timestamp.uint(1, at.as_secs());
            timestamp.uint(2, at.subsec_nanos().into());
        });
    }

    /// Writes a message, or a packed list.
    fn nested(&mut self, field: u64, content: impl FnOnce(&mut Self)) {
        self.varint(field << 3 | Self::LEN);
        self.delimited(content);
    }

    /// Writes the length of `content`, then itself.
    fn delimited(&mut self, content: impl FnOnce(&mut Self)) {
        // Most lengths fit in one byte.
        let at = self.0.len();
        self.0.push(0);
        content(self);
        let length = self.0.len() - at - 1;
        if length < 0x80 {
            self.0[at] = length as u8;
        } else {
            let mut prefix = Self::default();
            prefix.varint(length as u64);
            self.0.splice(at..=at, prefix.0);
        }
    }
}

/// Consecutive buckets of a native histogram.
#[derive(Clone, Copy, Debug)]
pub(super) struct BucketSpan {
    pub(super) offset: i32,
    pub(super) length: u32,
}

/// Width of the zero bucket, the same as in client_golang. Without one, Prometheus treats a histogram without
/// observations as a classic one.
const ZERO_THRESHOLD: f64 = 2.938_735_877_055_719e-39;

pub(super) fn encode(families: &[Family], out: &mut impl Write) -> io::Result<()> {
    let mut encoder = Encoder::default();
    for family in families.iter().filter(|family| !family.is_empty()) {
        encoder.0.clear();
        encoder.delimited(|message| metric_family(message, family));
        out.write_all(&encoder.0)?;
    }
    Ok(())
}

// One function for each message.

fn metric_family(out: &mut Encoder, family: &Family) {
    let definition = family.metric;
    out.string(1, definition.name);
    out.string(2, definition.help);
    let metric_type = match definition.kind {
        Kind::Counter => 0,
        Kind::Gauge => 1,
        Kind::Histogram => 4,
    };
    out.uint(3, metric_type);
    let mut counts = Vec::new();
    let Ok(()) = family.each::<Infallible>(|point| {
        out.nested(4, |out| metric(out, definition, point, &mut counts));
        Ok(())
    });
}

fn metric(out: &mut Encoder, definition: &Metric, point: &Point, counts: &mut Vec<u64>) {
    for (name, value) in point.labels.iter() {
        out.nested(1, |out| label_pair(out, name, value));
    }
    match &point.value {
        Value::Number(value) if definition.kind == Kind::Gauge => out.nested(2, |gauge| gauge.double(1, *value)),
        Value::Number(value) => out.nested(3, |counter| {
            counter.double(1, *value);
            counter.timestamp(3, point.start.since_epoch());
        }),
        Value::Histogram(observed) => out.nested(7, |out| {
            out.timestamp(15, point.start.since_epoch());
            histogram(out, definition, observed, counts);
        }),
    }
}

fn label_pair(out: &mut Encoder, name: &str, value: &str) {
    out.string(1, name);
    out.string(2, value);
}

fn histogram(out: &mut Encoder, definition: &Metric, observed: &Distribution, counts: &mut Vec<u64>) {
    out.uint(1, observed.count());
    out.double(2, observed.sum());
    let (native, mut lower) = (observed.exponential(), f64::NEG_INFINITY);
    for (upper, cumulative) in observed.buckets(definition, counts) {
        let example = native.and_then(|native| native.exemplars.of_bucket(lower, upper));
        lower = upper;
        // The infinite bucket is implied by the count, and only needed for its exemplar.
        if upper.is_finite() || example.is_some() {
            out.nested(3, |out| bucket(out, cumulative, upper, example));
        }
    }
    let Some(native) = native else { return };
    out.sint(5, native.scale);
    out.double(6, ZERO_THRESHOLD);
    // Prometheus indexes a bucket by its upper bound, OpenTelemetry by its lower bound.
    let (spans, deltas) = spans(native.offset + 1, &native.buckets);
    for span in spans {
        out.nested(12, |out| bucket_span(out, span));
    }
    if !deltas.is_empty() {
        out.nested(13, |packed| deltas.into_iter().for_each(|delta| packed.zigzag(delta)));
    }
    for example in native.exemplars.iter() {
        out.nested(16, |out| exemplar(out, example));
    }
}

fn bucket(out: &mut Encoder, cumulative_count: u64, upper_bound: f64, example: Option<&Exemplar>) {
    out.uint(1, cumulative_count);
    out.double(2, upper_bound);
    if let Some(example) = example {
        out.nested(3, |out| exemplar(out, example));
    }
}

fn bucket_span(out: &mut Encoder, span: BucketSpan) {
    out.sint(1, span.offset);
    out.uint(2, span.length.into());
}

fn exemplar(out: &mut Encoder, exemplar: &Exemplar) {
    out.nested(1, |out| label_pair(out, "trace_id", &exemplar.trace_id.to_string()));
    out.nested(1, |out| label_pair(out, "span_id", &exemplar.span_id.to_string()));
    out.double(2, exemplar.value);
    out.timestamp(3, Some(exemplar.since_epoch()));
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
