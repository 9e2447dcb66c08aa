//! Converts cumulative metrics to differences (delta temporality).

use std::collections::{HashMap, HashSet};

use opentelemetry_proto::tonic::{
    collector::metrics::v1::ExportMetricsServiceRequest,
    common::v1::KeyValue,
    metrics::v1::{
        AggregationTemporality, Exemplar, ExponentialHistogramDataPoint, HistogramDataPoint, NumberDataPoint,
        exponential_histogram_data_point::Buckets, metric::Data, number_data_point::Value,
    },
};

/// Identifies a time series: scope, metric and attributes.
type SeriesId = String;

/// The cumulative value of a series when it was last exported.
#[derive(Clone, Debug)]
struct Exported {
    at: u64,
    count: u64,
    sum: f64,
    /// Counts by index. The first index of exponential ones is `offset`.
    buckets: Vec<u64>,
    offset: i32,
    /// Time of the latest exemplar.
    exemplar_at: u64,
}

/// Values that the collector has acknowledged. Differences to them include the data of failed exports.
#[derive(Debug)]
pub(super) struct Deltas {
    exported: HashMap<SeriesId, Exported>,
    /// Nodes with series in the last snapshot; `None` before the first snapshot.
    nodes: Option<HashSet<String>>,
    /// Whether series come from other processes, which may have counted long before they appear here.
    is_relay: bool,
    /// Times of the previous and the current snapshot, in nanoseconds since the epoch; 0 if there is none.
    snapshots: [u64; 2],
}

/// A series in a snapshot.
struct Seen {
    value: Exported,
    /// Whether the kernel counted it, possibly before this process started.
    predates_process: bool,
    /// Value of its attribute `node`; empty if it has none.
    node: String,
}

/// A data point with a cumulative value.
trait Cumulative {
    fn attributes(&self) -> &[KeyValue];
    fn value(&self) -> Exported;
    /// Subtracts the earlier value `before`.
    fn subtract(&mut self, before: &Exported);
    /// Whether the kernel counted it, possibly before this process started: its start time is then unknown.
    fn is_older_than_process(&self) -> bool;
}

impl Cumulative for NumberDataPoint {
    fn attributes(&self) -> &[KeyValue] {
        &self.attributes
    }

    fn value(&self) -> Exported {
        let sum = match self.value {
            Some(Value::AsDouble(value)) => value,
            Some(Value::AsInt(value)) => value as f64,
            None => 0.0,
        };
        Exported { sum, ..Exported::zero(self.time_unix_nano) }
    }

    fn subtract(&mut self, before: &Exported) {
        self.start_time_unix_nano = before.at.min(self.time_unix_nano);
        self.value = Some(Value::AsDouble(self.value().sum - before.sum));
    }

    fn is_older_than_process(&self) -> bool {
        self.start_time_unix_nano == 0
    }
}

impl Cumulative for HistogramDataPoint {
    fn attributes(&self) -> &[KeyValue] {
        &self.attributes
    }

    fn value(&self) -> Exported {
        Exported {
            at: self.time_unix_nano,
            count: self.count,
            sum: self.sum.unwrap_or(0.0),
            buckets: self.bucket_counts.clone(),
            offset: 0,
            exemplar_at: latest(&self.exemplars),
        }
    }

    fn subtract(&mut self, before: &Exported) {
        self.start_time_unix_nano = before.at.min(self.time_unix_nano);
        self.count -= before.count;
        self.sum = self.sum.map(|sum| sum - before.sum);
        // Minimum and maximum within the interval are unknown.
        (self.min, self.max) = (None, None);
        for (count, before) in self.bucket_counts.iter_mut().zip(&before.buckets) {
            *count -= before;
        }
        self.exemplars.retain(|exemplar| exemplar.time_unix_nano > before.exemplar_at);
    }

    fn is_older_than_process(&self) -> bool {
        self.start_time_unix_nano == 0
    }
}

impl Cumulative for ExponentialHistogramDataPoint {
    fn attributes(&self) -> &[KeyValue] {
        &self.attributes
    }

    fn value(&self) -> Exported {
        let Buckets { offset, bucket_counts } = self.positive.clone().unwrap_or_default();
        Exported {
            at: self.time_unix_nano,
            count: self.count,
            sum: self.sum.unwrap_or(0.0),
            buckets: bucket_counts,
            offset,
            exemplar_at: latest(&self.exemplars),
        }
    }

    fn subtract(&mut self, before: &Exported) {
        self.start_time_unix_nano = before.at.min(self.time_unix_nano);
        self.count -= before.count;
        self.sum = self.sum.map(|sum| sum - before.sum);
        self.exemplars.retain(|exemplar| exemplar.time_unix_nano > before.exemplar_at);
        let Some(buckets) = &mut self.positive else { return };
        for (index, count) in (buckets.offset..).zip(&mut buckets.bucket_counts) {
            *count -= before.bucket(index);
        }
    }

    fn is_older_than_process(&self) -> bool {
        self.start_time_unix_nano == 0
    }
}

/// Returns the time of the latest exemplar; 0 if there is none.
fn latest(exemplars: &[Exemplar]) -> u64 {
    exemplars.iter().map(|exemplar| exemplar.time_unix_nano).max().unwrap_or(0)
}

impl Exported {
    fn zero(at: u64) -> Self {
        Self { at, count: 0, sum: 0.0, buckets: Vec::new(), offset: 0, exemplar_at: 0 }
    }

    fn bucket(&self, index: i32) -> u64 {
        usize::try_from(index - self.offset).ok().and_then(|at| self.buckets.get(at)).copied().unwrap_or(0)
    }

    /// Whether every count is at least that of `before`: otherwise the series was reset.
    fn continues(&self, before: &Self) -> bool {
        let buckets = (before.offset..).zip(&before.buckets);
        self.count >= before.count && self.sum >= before.sum && buckets.into_iter().all(|(i, n)| self.bucket(i) >= *n)
    }
}

impl Deltas {
    pub(super) fn new(is_relay: bool) -> Self {
        Self { exported: HashMap::new(), nodes: None, is_relay, snapshots: [0; 2] }
    }

    /// Registers a complete snapshot before its export. Kernel counts of a new node are assumed to be exported already,
    /// by an earlier process or another manager. Series that have disappeared are dropped.
    pub(super) fn begin(&mut self, snapshot: &[ExportMetricsServiceRequest]) {
        let mut seen = HashMap::new();
        for part in snapshot {
            collect(part, &mut seen);
        }
        let now = seen.values().map(|series| series.value.at).max().unwrap_or(self.snapshots[1]);
        self.snapshots = [self.snapshots[1], now];
        self.exported.retain(|key, _| seen.contains_key(key));
        let nodes = seen.values().map(|series| series.node.clone()).collect();
        let known = self.nodes.replace(nodes);
        for (key, series) in seen {
            let is_first = known.as_ref().is_none_or(|known| self.is_relay && !known.contains(&series.node));
            if series.predates_process && is_first {
                self.exported.entry(key).or_insert(series.value);
            }
        }
    }

    /// Returns a request with all counts relative to the last acknowledged export. Gauges and non-monotonic sums are
    /// unchanged.
    pub(super) fn of(&self, cumulative: &ExportMetricsServiceRequest) -> ExportMetricsServiceRequest {
        let mut request = cumulative.clone();
        let temporality = AggregationTemporality::Delta.into();
        for scope in request.resource_metrics.iter_mut().flat_map(|resource| &mut resource.scope_metrics) {
            let name = scope.scope.as_ref().map(|scope| scope.name.clone()).unwrap_or_default();
            for metric in &mut scope.metrics {
                let series = format!("{name}\0{}", metric.name);
                match &mut metric.data {
                    Some(Data::Sum(sum)) if sum.is_monotonic => {
                        sum.aggregation_temporality = temporality;
                        self.subtract(&series, &mut sum.data_points);
                    }
                    Some(Data::Histogram(histogram)) => {
                        histogram.aggregation_temporality = temporality;
                        self.subtract(&series, &mut histogram.data_points);
                    }
                    Some(Data::ExponentialHistogram(histogram)) => {
                        histogram.aggregation_temporality = temporality;
                        self.subtract(&series, &mut histogram.data_points);
                    }
                    _ => {}
                }
            }
        }
        request
    }

    fn subtract<Point: Cumulative>(&self, series: &str, points: &mut Vec<Point>) {
        points.retain_mut(|point| {
            let value = point.value();
            match self.exported.get(&key(series, point.attributes())) {
                // First seen in this snapshot.
                Some(before) if before.at == value.at => return false,
                Some(before) if value.continues(before) => point.subtract(before),
                // New or reset since the previous snapshot. Backends reject a difference without a start time.
                _ if point.is_older_than_process() => point.subtract(&Exported::zero(self.snapshots[0])),
                _ => {}
            }
            true
        });
    }

    /// Records that the collector has acknowledged this request.
    pub(super) fn acknowledge(&mut self, cumulative: &ExportMetricsServiceRequest) {
        let mut seen = HashMap::new();
        collect(cumulative, &mut seen);
        self.exported.extend(seen.into_iter().map(|(key, series)| (key, series.value)));
    }
}

/// Adds all series of a request.
fn collect(request: &ExportMetricsServiceRequest, seen: &mut HashMap<SeriesId, Seen>) {
    fn note<Point: Cumulative>(seen: &mut HashMap<SeriesId, Seen>, series: &str, points: &[Point]) {
        for point in points {
            let node = point.attributes().iter().find(|attribute| attribute.key == "node");
            let node = node.map(|node| format!("{:?}", node.value)).unwrap_or_default();
            let entry = Seen { value: point.value(), predates_process: point.is_older_than_process(), node };
            seen.insert(key(series, point.attributes()), entry);
        }
    }
    for scope in request.resource_metrics.iter().flat_map(|resource| &resource.scope_metrics) {
        let name = scope.scope.as_ref().map(|scope| scope.name.clone()).unwrap_or_default();
        for metric in &scope.metrics {
            let series = format!("{name}\0{}", metric.name);
            match &metric.data {
                Some(Data::Sum(sum)) if sum.is_monotonic => note(seen, &series, &sum.data_points),
                Some(Data::Histogram(histogram)) => note(seen, &series, &histogram.data_points),
                Some(Data::ExponentialHistogram(histogram)) => note(seen, &series, &histogram.data_points),
                _ => {}
            }
        }
    }
}

fn key(series: &str, attributes: &[KeyValue]) -> SeriesId {
    use std::fmt::Write as _;

    let mut key = series.to_owned();
    for attribute in attributes {
        let _ = write!(key, "\0{}={:?}", attribute.key, attribute.value);
    }
    key
}

#[cfg(test)]
mod tests {
    use opentelemetry_proto::tonic::metrics::v1::{
        ExponentialHistogram, Metric, ResourceMetrics, ScopeMetrics, Sum, metric,
    };

    use super::*;

    /// A counter of this process, and a histogram of the kernel's.
    fn request(at: u64, counter: f64, offset: i32, buckets: &[u64]) -> ExportMetricsServiceRequest {
        let number = NumberDataPoint {
            start_time_unix_nano: 1,
            time_unix_nano: at,
            value: Some(Value::AsDouble(counter)),
            ..Default::default()
        };
        let histogram = ExponentialHistogramDataPoint {
            time_unix_nano: at,
            count: buckets.iter().sum(),
            sum: Some(buckets.iter().sum::<u64>() as f64),
            positive: Some(Buckets { offset, bucket_counts: buckets.to_vec() }),
            ..Default::default()
        };
        let metric =
            |name: &str, data: metric::Data| Metric { name: name.to_owned(), data: Some(data), ..Default::default() };
        let sum = Sum { data_points: vec![number], is_monotonic: true, ..Default::default() };
        let histogram = ExponentialHistogram { data_points: vec![histogram], ..Default::default() };
        let metrics = vec![metric("c", Data::Sum(sum)), metric("h", Data::ExponentialHistogram(histogram))];
        let scope_metrics = vec![ScopeMetrics { metrics, ..Default::default() }];
        ExportMetricsServiceRequest { resource_metrics: vec![ResourceMetrics { scope_metrics, ..Default::default() }] }
    }

    /// The counter's start and value, and the histogram's buckets.
    fn read(request: &ExportMetricsServiceRequest) -> (u64, f64, Option<Vec<u64>>) {
        let metrics = &request.resource_metrics[0].scope_metrics[0].metrics;
        let (Some(Data::Sum(sum)), Some(Data::ExponentialHistogram(histogram))) = (&metrics[0].data, &metrics[1].data)
        else {
            panic!("other metrics");
        };
        assert_eq!(sum.aggregation_temporality, i32::from(AggregationTemporality::Delta));
        let buckets = histogram.data_points.first().and_then(|point| point.positive.clone());
        (sum.data_points[0].start_time_unix_nano, sum.data_points[0].value().sum, buckets.map(|b| b.bucket_counts))
    }

    #[test]
    fn each_export_contains_the_unacknowledged_increments() {
        let mut deltas = Deltas::new(false);
        let first = request(10, 5.0, 3, &[1, 2]);
        deltas.begin(std::slice::from_ref(&first));
        // An earlier process has exported the kernel's.
        assert_eq!(read(&deltas.of(&first)), (1, 5.0, None));
        deltas.acknowledge(&first);
        // Not acknowledged: the next export includes it.
        assert_eq!(read(&deltas.of(&request(20, 7.0, 3, &[1, 4]))), (10, 2.0, Some(vec![0, 2])));
        let third = request(30, 8.0, 2, &[7, 1, 5]);
        assert_eq!(read(&deltas.of(&third)), (10, 3.0, Some(vec![7, 0, 3])));
        deltas.acknowledge(&third);
        // Lower counts: the series was reset.
        assert_eq!(read(&deltas.of(&request(40, 1.0, 2, &[7, 1, 5]))), (1, 1.0, Some(vec![0, 0, 0])));
        // The clock was set back.
        assert_eq!(read(&deltas.of(&request(20, 9.0, 2, &[7, 1, 6]))), (20, 1.0, Some(vec![0, 0, 1])));
    }

    #[test]
    fn each_exemplar_is_exported_once() {
        let request = |at, exemplars: &[u64]| {
            let mut request = request(at, 0.0, 3, &[at]);
            let metrics = &mut request.resource_metrics[0].scope_metrics[0].metrics;
            if let Some(Data::ExponentialHistogram(histogram)) = &mut metrics[1].data {
                let exemplars = exemplars.iter().map(|at| Exemplar { time_unix_nano: *at, ..Default::default() });
                histogram.data_points[0].exemplars = exemplars.collect();
            }
            request
        };
        let times = |request: &ExportMetricsServiceRequest| {
            let metrics = &request.resource_metrics[0].scope_metrics[0].metrics;
            let Some(Data::ExponentialHistogram(histogram)) = &metrics[1].data else { panic!("another metric") };
            histogram.data_points[0].exemplars.iter().map(|exemplar| exemplar.time_unix_nano).collect::<Vec<_>>()
        };
        let mut deltas = Deltas::new(false);
        deltas.acknowledge(&request(10, &[4, 8]));
        // An agent's exemplar may reach its manager only after an export with a later timestamp, and must still be
        // exported.
        let second = request(20, &[4, 8, 9]);
        assert_eq!(times(&deltas.of(&second)), [9]);
        deltas.acknowledge(&second);
        assert!(times(&deltas.of(&request(30, &[4, 8, 9]))).is_empty());
    }

    #[test]
    fn new_series_of_a_known_node_are_exported() {
        let mut before = request(10, 5.0, 3, &[]);
        before.resource_metrics[0].scope_metrics[0].metrics.truncate(1);
        let mut deltas = Deltas::new(true);
        deltas.begin(&[before]);
        let after = request(20, 5.0, 3, &[9]);
        deltas.begin(std::slice::from_ref(&after));
        let exported = deltas.of(&after);
        assert_eq!(read(&exported).2, Some(vec![9]));
        let metrics = &exported.resource_metrics[0].scope_metrics[0].metrics;
        let Some(Data::ExponentialHistogram(histogram)) = &metrics[1].data else { panic!("another metric") };
        assert_eq!(histogram.data_points[0].start_time_unix_nano, 10);
    }

    #[test]
    fn relays_do_not_export_a_new_nodes_old_counts() {
        let empty = ExportMetricsServiceRequest::default();
        let late = request(20, 5.0, 3, &[9]);
        for (is_relay, expected) in [(true, None), (false, Some(vec![9]))] {
            let mut deltas = Deltas::new(is_relay);
            deltas.begin(std::slice::from_ref(&empty));
            deltas.begin(std::slice::from_ref(&late));
            assert_eq!(read(&deltas.of(&late)).2, expected);
            // A series that disappears, as a former leader's, and comes back later, begins anew.
            deltas.acknowledge(&late);
            deltas.begin(std::slice::from_ref(&empty));
            let back = request(40, 6.0, 3, &[12]);
            deltas.begin(std::slice::from_ref(&back));
            assert_eq!(read(&deltas.of(&back)).2, if is_relay { None } else { Some(vec![12]) });
        }
    }
}
