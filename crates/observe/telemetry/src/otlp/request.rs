//! Metrics as OTLP messages. Kernel histograms become exponential ones, bucket for bucket.

use std::{collections::BTreeMap, sync::Arc, time::SystemTime};

use opentelemetry_proto::tonic::{
    collector::metrics::v1::ExportMetricsServiceRequest,
    common::v1::{InstrumentationScope, KeyValue},
    metrics::v1::{
        AggregationTemporality, DataPointFlags, Exemplar, ExponentialHistogram, ExponentialHistogramDataPoint, Gauge,
        Histogram, HistogramDataPoint, Metric, NumberDataPoint, ResourceMetrics, ScopeMetrics, Sum, exemplar,
        exponential_histogram_data_point::Buckets, metric::Data, number_data_point,
    },
};
use prost::Message as _;

use super::{
    graph, resources,
    settings::{MetricSettings, Temporality},
    target::Target,
};
use crate::{
    Exemplars, Meters,
    family::{Distribution, Family, Point, Value},
    recipient::Recipient,
    series::{Exponential, StartTime},
    stacks::attribute,
    table::{self, Emitter, Kind},
    workloads::WorkloadName,
};

/// Bytes of metrics in one request: the default limit of collectors is 4 MiB.
const MAX_PART: usize = 2 << 20;

/// Splits a request that collectors would refuse as too large.
pub(super) fn parts(request: ExportMetricsServiceRequest) -> Vec<ExportMetricsServiceRequest> {
    if request.encoded_len() <= MAX_PART {
        return vec![request];
    }
    let mut parts = Vec::<ExportMetricsServiceRequest>::new();
    let mut bytes = 0;
    for piece in request.resource_metrics.into_iter().flat_map(pieces) {
        let length = piece.encoded_len();
        match parts.last_mut().filter(|_| bytes + length <= MAX_PART) {
            Some(part) => part.resource_metrics.push(piece),
            None => {
                parts.push(ExportMetricsServiceRequest { resource_metrics: vec![piece] });
                bytes = 0;
            }
        }
        bytes += length;
    }
    parts
}

/// Splits a resource that is too large for one request into one for each metric.
fn pieces(mut resource: ResourceMetrics) -> Vec<ResourceMetrics> {
    if resource.encoded_len() <= MAX_PART {
        return vec![resource];
    }
    let mut pieces = Vec::new();
    for mut scope in std::mem::take(&mut resource.scope_metrics) {
        for metric in std::mem::take(&mut scope.metrics).into_iter().flat_map(split) {
            let scope_metrics = vec![ScopeMetrics { metrics: vec![metric], ..scope.clone() }];
            pieces.push(ResourceMetrics { scope_metrics, ..resource.clone() });
        }
    }
    pieces
}

/// Splits a metric that is too large for one request into several with some of its series each.
fn split(metric: Metric) -> Vec<Metric> {
    fn chunks<Point: Clone>(points: &[Point], parts: usize) -> impl Iterator<Item = Vec<Point>> {
        points.chunks(points.len().div_ceil(parts).max(1)).map(<[Point]>::to_vec)
    }
    let parts = metric.encoded_len().div_ceil(MAX_PART);
    if parts <= 1 {
        return vec![metric];
    }
    let data: Vec<Data> = match &metric.data {
        Some(Data::Gauge(all)) => {
            chunks(&all.data_points, parts).map(|data_points| Data::Gauge(Gauge { data_points })).collect()
        }
        Some(Data::Sum(all)) => {
            chunks(&all.data_points, parts).map(|data_points| Data::Sum(Sum { data_points, ..*all })).collect()
        }
        Some(Data::Histogram(all)) => chunks(&all.data_points, parts)
            .map(|data_points| Data::Histogram(Histogram { data_points, ..*all }))
            .collect(),
        Some(Data::ExponentialHistogram(all)) => chunks(&all.data_points, parts)
            .map(|data_points| Data::ExponentialHistogram(ExponentialHistogram { data_points, ..*all }))
            .collect(),
        _ => return vec![metric],
    };
    data.into_iter().map(|data| Metric { data: Some(data), ..metric.clone() }).collect()
}

pub(super) fn nanos(time: SystemTime) -> u64 {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX)
}

/// What an export has, and how it is arranged.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Layout {
    pub(super) conventions: bool,
    pub(super) resources: bool,
    pub(super) like_scrape: bool,
    pub(super) settings: MetricSettings,
}

/// What a collector has got.
#[derive(Clone, Debug, Default)]
pub(super) struct Delivered {
    pub(super) recipient: Recipient,
    target: Target,
}

/// Encodes the current value of every metric.
pub(super) fn request(meters: &Meters, layout: Layout, delivered: &mut Delivered) -> ExportMetricsServiceRequest {
    // The leader only repeats what the agents have, and a workload must not get it twice.
    let by_workload = layout.resources && !meters.has(Emitter::Manager);
    let mut families = meters.families();
    if by_workload {
        families.extend(graph::families(&families));
    }
    families.iter_mut().for_each(Family::unshare);
    if layout.settings.temporality == Temporality::Delta {
        delivered.recipient = Recipient::default();
        // That is how `Deltas` knows the counts that another process may have exported.
        let of_agents = families.iter_mut().filter(|family| family.metric.emitter == Emitter::Agent);
        of_agents.flat_map(|family| &mut family.points).for_each(|point| point.start = StartTime::UNKNOWN);
    }
    meters.present(&mut families, &mut delivered.recipient);
    if layout.like_scrape {
        delivered.target.complete(&mut families);
    }
    if layout.settings.omits_exemplars {
        families.iter_mut().flat_map(|family| &mut family.points).for_each(remove_exemplars);
    }

    let now = nanos(SystemTime::now());
    let explicit_buckets = layout.settings.explicit_buckets.unwrap_or(layout.like_scrape);
    let mut by_owner = BTreeMap::<_, Vec<_>>::new();
    for family in &families {
        for (owner, points) in owners(family, by_workload) {
            by_owner.entry(owner).or_default().push(metric(family.metric, &points, now, explicit_buckets));
        }
    }
    let resources = by_owner.into_iter().map(|(owner, metrics)| resource(meters, layout, owner, metrics));
    ExportMetricsServiceRequest { resource_metrics: resources.collect() }
}

/// Groups points by the workload that they belong to; `None` is the process itself.
fn owners(family: &Family, by_workload: bool) -> BTreeMap<Option<WorkloadName<'_>>, Vec<&Point>> {
    // Series with a backend describe the ingress.
    let by_workload = by_workload && !family.metric.labels.contains(&"backend");
    let mut owners = BTreeMap::<_, Vec<_>>::new();
    for point in &family.points {
        let owner = by_workload.then(|| WorkloadName::of(&point.labels)).flatten();
        owners.entry(owner.filter(|workload| !workload.is_reserved())).or_default().push(point);
    }
    owners
}

fn resource(meters: &Meters, layout: Layout, owner: Option<WorkloadName<'_>>, metrics: Vec<Metric>) -> ResourceMetrics {
    let mut attributes = match owner {
        Some(workload) => {
            resources::of_workload(meters.resource(), workload, meters.descriptions.get(workload).as_deref())
        }
        None => meters.resource().clone(),
    };
    if layout.like_scrape {
        resources::as_target(&mut attributes);
    }
    let scope = Some(InstrumentationScope { name: "warren".to_owned(), ..Default::default() });
    let mut scope_metrics = vec![ScopeMetrics { scope, metrics, ..Default::default() }];
    if layout.conventions && owner.is_none() {
        scope_metrics.extend(meters.semantic_conventions().collect());
    }
    ResourceMetrics { resource: Some(resources::encode(&attributes)), scope_metrics, ..Default::default() }
}

fn remove_exemplars(point: &mut Point) {
    if let Value::Histogram(Distribution::Exponential(histogram)) = &mut point.value {
        Arc::make_mut(histogram).exemplars = Exemplars::default();
    }
}

/// Encodes a metric. With `explicit_buckets` kernel histograms have the fixed buckets of the text exposition.
fn metric(metric: &table::Metric, points: &[&Point], now: u64, explicit_buckets: bool) -> Metric {
    let cumulative = AggregationTemporality::Cumulative.into();
    let is_native = |point: &&Point| matches!(&point.value, Value::Histogram(Distribution::Exponential(_)));
    let is_native = !explicit_buckets && points.iter().any(is_native);
    let numbers = || points.iter().filter_map(|point| number(point, now)).collect();
    let data = match metric.kind {
        Kind::Counter => {
            Data::Sum(Sum { data_points: numbers(), aggregation_temporality: cumulative, is_monotonic: true })
        }
        Kind::Gauge => Data::Gauge(Gauge { data_points: numbers() }),
        Kind::Histogram if is_native => Data::ExponentialHistogram(ExponentialHistogram {
            data_points: points.iter().filter_map(|point| exponential(point, now)).collect(),
            aggregation_temporality: cumulative,
        }),
        Kind::Histogram => Data::Histogram(Histogram {
            data_points: points.iter().filter_map(|point| explicit(metric, point, now)).collect(),
            aggregation_temporality: cumulative,
        }),
    };
    Metric {
        name: metric.name.to_owned(),
        description: metric.help.to_owned(),
        unit: metric.unit.to_owned(),
        data: Some(data),
        ..Default::default()
    }
}

/// The clock of the agent that has counted may be ahead.
fn start(point: &Point, now: u64) -> u64 {
    point.start.0.saturating_mul(1_000_000).min(now)
}

fn attributes(point: &Point) -> Vec<KeyValue> {
    point.labels.iter().map(|(name, value)| attribute(name, value)).collect()
}

fn number(point: &Point, now: u64) -> Option<NumberDataPoint> {
    let Value::Number(value) = point.value else { return None };
    Some(NumberDataPoint {
        attributes: attributes(point),
        start_time_unix_nano: start(point, now),
        time_unix_nano: now,
        value: Some(number_data_point::Value::AsDouble(value)),
        flags: if value.is_nan() { DataPointFlags::NoRecordedValueMask as u32 } else { 0 },
        ..Default::default()
    })
}

fn explicit(metric: &table::Metric, point: &Point, now: u64) -> Option<HistogramDataPoint> {
    let Value::Histogram(histogram) = &point.value else { return None };
    let mut before = 0;
    let mut cumulative = Vec::new();
    let counts =
        histogram.buckets(metric, &mut cumulative).map(|(_, up_to)| up_to - std::mem::replace(&mut before, up_to));
    Some(HistogramDataPoint {
        attributes: attributes(point),
        start_time_unix_nano: start(point, now),
        time_unix_nano: now,
        count: histogram.count(),
        sum: Some(histogram.sum()),
        bucket_counts: counts.collect(),
        explicit_bounds: metric.buckets.to_vec(),
        exemplars: histogram.exponential().map(exemplars).unwrap_or_default(),
        ..Default::default()
    })
}

fn exponential(point: &Point, now: u64) -> Option<ExponentialHistogramDataPoint> {
    let Value::Histogram(Distribution::Exponential(histogram)) = &point.value else { return None };
    Some(ExponentialHistogramDataPoint {
        attributes: attributes(point),
        start_time_unix_nano: start(point, now),
        time_unix_nano: now,
        count: histogram.count(),
        sum: Some(histogram.sum),
        scale: histogram.scale,
        positive: Some(Buckets { offset: histogram.offset, bucket_counts: histogram.buckets.clone() }),
        exemplars: exemplars(histogram),
        ..Default::default()
    })
}

fn exemplars(histogram: &Exponential) -> Vec<Exemplar> {
    let exemplars = histogram.exemplars.iter().map(|exemplar| Exemplar {
        time_unix_nano: nanos(exemplar.at),
        span_id: exemplar.span_id.to_bytes().to_vec(),
        trace_id: exemplar.trace_id.to_bytes().to_vec(),
        value: Some(exemplar::Value::AsDouble(exemplar.value)),
        ..Default::default()
    });
    exemplars.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Identity, Measurement, Series, Source, exemplar::tests::exemplar};

    fn identity(service: &'static str) -> Identity {
        Identity { service, instance: "1".to_owned() }
    }

    fn request(meters: &Meters, conventions: bool, settings: MetricSettings) -> ExportMetricsServiceRequest {
        super::request(meters, Layout { conventions, settings, ..Layout::default() }, &mut Delivered::default())
    }

    struct Stops;

    impl Source for Stops {
        fn collect(&self) -> Vec<Series> {
            let exemplars = Exemplars::from_iter([exemplar(0.95, 10)]);
            let histogram = Exponential { scale: 3, offset: -5, buckets: vec![1, 0, 2], sum: 1.5, exemplars };
            let labels = [("node", "a"), ("source", "kernel")];
            let name = "warren_container_stop_duration_seconds";
            vec![Series::new(name, &labels, Measurement::from(histogram))]
        }
    }

    #[test]
    fn only_kernel_histograms_are_exported_as_exponential() {
        let meters = Meters::new(&identity("warren-manager"), &[Emitter::Manager, Emitter::Agent]);
        meters.add_source(Arc::new(Stops));
        let commit = meters.histogram("warren_raft_commit_duration_seconds");
        for seconds in [0.0004, 0.003, 100.0] {
            commit.record(seconds, &[]);
        }
        let exported = request(&meters, false, MetricSettings::default());
        let metrics = &exported.resource_metrics[0].scope_metrics[0].metrics;
        let data = |name: &str| metrics.iter().find(|m| m.name == name).and_then(|m| m.data.clone()).expect("exported");
        let Data::ExponentialHistogram(stops) = data("warren_container_stop_duration_seconds") else {
            panic!("a kernel histogram is exponential");
        };
        let point = &stops.data_points[0];
        assert_eq!((point.count, point.scale), (3, 3));
        assert_eq!(point.positive.as_ref().map(|b| (b.offset, b.bucket_counts.clone())), Some((-5, vec![1, 0, 2])));
        let settings = MetricSettings { explicit_buckets: Some(true), ..Default::default() };
        let explicit = request(&meters, false, settings);
        let explicit = explicit.resource_metrics[0].scope_metrics[0].metrics.iter().filter_map(|m| m.data.as_ref());
        assert!(explicit.into_iter().all(|data| !matches!(data, Data::ExponentialHistogram(_))));
        let Data::Histogram(commits) = data("warren_raft_commit_duration_seconds") else {
            panic!("a histogram of the SDK is explicit");
        };
        let point = &commits.data_points[0];
        assert_eq!(point.bucket_counts.iter().sum::<u64>(), point.count);
        assert_eq!(point.bucket_counts.len(), point.explicit_bounds.len() + 1);
        assert_eq!(point.bucket_counts.last(), Some(&1));
    }

    #[test]
    fn exemplars_are_exported_unless_they_are_filtered() {
        let meters = Meters::new(&identity("warren-agent"), &[Emitter::Agent]);
        meters.add_source(Arc::new(Stops));
        let exported = |explicit_buckets, omits_exemplars| {
            let settings =
                MetricSettings { explicit_buckets: Some(explicit_buckets), omits_exemplars, ..Default::default() };
            let request = request(&meters, false, settings);
            let metrics = &request.resource_metrics[0].scope_metrics[0].metrics;
            let metric = metrics.iter().find(|metric| metric.name == "warren_container_stop_duration_seconds");
            match metric.and_then(|metric| metric.data.as_ref()) {
                Some(Data::ExponentialHistogram(histogram)) => histogram.data_points[0].exemplars.clone(),
                Some(Data::Histogram(histogram)) => histogram.data_points[0].exemplars.clone(),
                data => panic!("not a histogram: {data:?}"),
            }
        };
        let [exemplar] = exported(false, false).try_into().expect("one exemplar");
        assert_eq!((exemplar.time_unix_nano, exemplar.value), (10_000_000_000, Some(exemplar::Value::AsDouble(0.95))));
        assert_eq!((exemplar.trace_id.len(), exemplar.span_id.len()), (16, 8));
        assert_eq!(exported(true, false), [exemplar]);
        assert!(exported(false, true).is_empty());
    }

    #[test]
    fn semantic_convention_metrics_are_exported_on_request() {
        let meters = Meters::new(&identity("warren-manager"), &[Emitter::Both]);
        let status = opentelemetry::KeyValue::new("rpc.response.status_code", "OK");
        meters.rpc_server_call_duration().record(0.02, &[status]);
        let names = |conventions| -> Vec<String> {
            let request = request(&meters, conventions, MetricSettings::default());
            let scopes = request.resource_metrics.into_iter().flat_map(|resource| resource.scope_metrics);
            scopes.flat_map(|scope| scope.metrics).map(|metric| metric.name).collect()
        };
        let own = names(false);
        assert!(own.iter().all(|name| !name.contains('.')), "{own:?}");
        let both = names(true);
        let second: Vec<_> = both.iter().filter(|name| name.contains('.')).map(String::as_str).collect();
        assert_eq!(
            second,
            [
                "process.cpu.time",
                "process.memory.usage",
                "process.memory.virtual",
                "process.thread.count",
                "process.unix.file_descriptor.count",
                "process.uptime",
                "rpc.server.call.duration"
            ]
        );
        assert_eq!(both.len(), own.len() + second.len());
    }
}
