//! Metrics as OTLP messages. Kernel histograms become exponential ones, bucket for bucket.

use std::{sync::Arc, time::SystemTime};

use opentelemetry_proto::tonic::{
    collector::metrics::v1::ExportMetricsServiceRequest,
    common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value},
    metrics::v1::{
        AggregationTemporality, Exemplar, ExponentialHistogram, ExponentialHistogramDataPoint, Gauge, Histogram,
        HistogramDataPoint, Metric, NumberDataPoint, ResourceMetrics, ScopeMetrics, Sum, exemplar,
        exponential_histogram_data_point::Buckets, metric::Data, number_data_point,
    },
    resource::v1::Resource,
};
use prost::Message as _;

use super::settings::MetricSettings;
use crate::{
    Exemplars, Meters,
    family::{Distribution, Family, Point, Value},
    series::Exponential,
    table::{self, Emitter, Kind},
};

/// Bytes of metrics in one request: the default limit of collectors is 4 MiB.
const MAX_PART: usize = 2 << 20;

/// Splits a request that collectors would refuse as too large.
pub(super) fn parts(request: ExportMetricsServiceRequest) -> Vec<ExportMetricsServiceRequest> {
    if request.encoded_len() <= MAX_PART {
        return vec![request];
    }
    let mut parts = Vec::new();
    for resource in request.resource_metrics {
        for mut scope in resource.scope_metrics {
            let all = std::mem::take(&mut scope.metrics);
            let (mut metrics, mut bytes) = (Vec::new(), 0);
            let mut end = |metrics: Vec<Metric>| {
                let scope_metrics = vec![ScopeMetrics { metrics, ..scope.clone() }];
                let resource =
                    ResourceMetrics { resource: resource.resource.clone(), scope_metrics, ..Default::default() };
                parts.push(ExportMetricsServiceRequest { resource_metrics: vec![resource] });
            };
            for metric in all.into_iter().flat_map(split) {
                let length = metric.encoded_len();
                if bytes > 0 && bytes + length > MAX_PART {
                    end(std::mem::take(&mut metrics));
                    bytes = 0;
                }
                bytes += length;
                metrics.push(metric);
            }
            end(metrics);
        }
    }
    parts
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

fn nanos(time: SystemTime) -> u64 {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX)
}

fn attribute(key: &str, value: &str) -> KeyValue {
    let value = AnyValue { value: Some(any_value::Value::StringValue(value.to_owned())) };
    KeyValue { key: key.to_owned(), value: Some(value), ..Default::default() }
}

/// Encodes the current value of every metric, and those of the semantic conventions if `conventions` is set.
pub(super) fn request(meters: &Meters, conventions: bool, settings: MetricSettings) -> ExportMetricsServiceRequest {
    let now = nanos(SystemTime::now());
    let mut families = meters.families();
    families.iter_mut().for_each(Family::unshare);
    if settings.omits_exemplars {
        families.iter_mut().flat_map(|family| &mut family.points).for_each(remove_exemplars);
    }
    let metrics = families.iter().filter(|family| !family.points.is_empty());
    let scope = ScopeMetrics {
        scope: Some(InstrumentationScope { name: "warren".to_owned(), ..Default::default() }),
        metrics: metrics
            .map(|family| metric(family, nanos(meters.since()), now, settings.explicit_buckets == Some(true)))
            .collect(),
        ..Default::default()
    };
    let mut scopes = vec![scope];
    if conventions {
        scopes.extend(meters.semantic_conventions().collect());
    }
    let attributes = meters.resource().iter().map(|(key, value)| attribute(key, value)).collect();
    let resource = Resource { attributes, ..Default::default() };
    ExportMetricsServiceRequest {
        resource_metrics: vec![ResourceMetrics {
            resource: Some(resource),
            scope_metrics: scopes,
            ..Default::default()
        }],
    }
}

fn remove_exemplars(point: &mut Point) {
    if let Value::Histogram(Distribution::Exponential(histogram)) = &mut point.value {
        Arc::make_mut(histogram).exemplars = Exemplars::default();
    }
}

/// Encodes a metric. With `explicit_buckets` kernel histograms have the fixed buckets of the text exposition.
fn metric(family: &Family, since: u64, now: u64, explicit_buckets: bool) -> Metric {
    let metric = family.metric;
    // Kernel counts are older than this process: their start time is unknown.
    let start = if metric.emitter == Emitter::Agent { 0 } else { since };
    let cumulative = AggregationTemporality::Cumulative.into();
    let is_native = |point: &Point| matches!(&point.value, Value::Histogram(Distribution::Exponential(_)));
    let is_native = !explicit_buckets && family.points.iter().any(is_native);
    let numbers = || family.points.iter().filter_map(|point| number(point, start, now)).collect();
    let data = match metric.kind {
        Kind::Counter => {
            Data::Sum(Sum { data_points: numbers(), aggregation_temporality: cumulative, is_monotonic: true })
        }
        Kind::Gauge => Data::Gauge(Gauge { data_points: numbers() }),
        Kind::Histogram if is_native => Data::ExponentialHistogram(ExponentialHistogram {
            data_points: family.points.iter().filter_map(|point| exponential(point, start, now)).collect(),
            aggregation_temporality: cumulative,
        }),
        Kind::Histogram => Data::Histogram(Histogram {
            data_points: family.points.iter().filter_map(|point| explicit(metric, point, start, now)).collect(),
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

fn attributes(point: &Point) -> Vec<KeyValue> {
    point.labels.iter().map(|(name, value)| attribute(name, value)).collect()
}

fn number(point: &Point, start: u64, now: u64) -> Option<NumberDataPoint> {
    let Value::Number(value) = point.value else { return None };
    Some(NumberDataPoint {
        attributes: attributes(point),
        start_time_unix_nano: start,
        time_unix_nano: now,
        value: Some(number_data_point::Value::AsDouble(value)),
        ..Default::default()
    })
}

fn explicit(metric: &table::Metric, point: &Point, start: u64, now: u64) -> Option<HistogramDataPoint> {
    let Value::Histogram(histogram) = &point.value else { return None };
    let mut before = 0;
    let mut cumulative = Vec::new();
    let counts =
        histogram.buckets(metric, &mut cumulative).map(|(_, up_to)| up_to - std::mem::replace(&mut before, up_to));
    Some(HistogramDataPoint {
        attributes: attributes(point),
        start_time_unix_nano: start,
        time_unix_nano: now,
        count: histogram.count(),
        sum: Some(histogram.sum()),
        bucket_counts: counts.collect(),
        explicit_bounds: metric.buckets.to_vec(),
        exemplars: histogram.exponential().map(exemplars).unwrap_or_default(),
        ..Default::default()
    })
}

fn exponential(point: &Point, start: u64, now: u64) -> Option<ExponentialHistogramDataPoint> {
    let Value::Histogram(Distribution::Exponential(histogram)) = &point.value else { return None };
    Some(ExponentialHistogramDataPoint {
        attributes: attributes(point),
        start_time_unix_nano: start,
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
        let request = request(&meters, false, MetricSettings::default());
        let metrics = &request.resource_metrics[0].scope_metrics[0].metrics;
        let data = |name: &str| metrics.iter().find(|m| m.name == name).and_then(|m| m.data.clone()).expect("exported");
        let Data::ExponentialHistogram(stops) = data("warren_container_stop_duration_seconds") else {
            panic!("a kernel histogram is exponential");
        };
        let point = &stops.data_points[0];
        assert_eq!((point.count, point.scale), (3, 3));
        assert_eq!(point.positive.as_ref().map(|b| (b.offset, b.bucket_counts.clone())), Some((-5, vec![1, 0, 2])));
        let settings = MetricSettings { explicit_buckets: Some(true), ..Default::default() };
        let explicit = super::request(&meters, false, settings);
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
            let request = super::request(&meters, false, settings);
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
