//! The metrics of a process: OpenTelemetry instruments, and sources of other series.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::SystemTime,
};

use opentelemetry::{
    KeyValue,
    metrics::{AsyncInstrument, Counter, Histogram, Meter, MeterProvider as _},
};
use opentelemetry_sdk::metrics::SdkMeterProvider;
use parking_lot::Mutex;
use prometheus::Registry;

use crate::{
    exports::{Exports, LOGS, TRACES},
    family::{Family, Point, assemble, exponential_bounds, from_sdk},
    identity::Identity,
    labels::Labels,
    recipient::Recipient,
    selection::Selection,
    semconv::SemanticConventions,
    series::{Measurement, Series, StartTime},
    set::SeriesSet,
    source::Source,
    starts::StartTimes,
    table::{self, Emitter, Kind, Metric},
    workloads::{Descriptions, WorkloadName},
};

/// The metrics of a process: OpenTelemetry instruments by their name in the [`table`], and [`Source`]s.
///
/// Cheap to clone. A process has one per endpoint.
#[derive(Clone)]
pub struct Meters {
    inner: Arc<Inner>,
    pub(crate) selection: Arc<Selection>,
    pub(crate) descriptions: Descriptions,
}

struct Inner {
    emitters: &'static [Emitter],
    registry: Registry,
    meter: Meter,
    sources: Mutex<Vec<Arc<dyn Source>>>,
    resource: BTreeMap<String, String>,
    conventions: SemanticConventions,
    since: SystemTime,
    /// The start times of the SDK's series, and when it was last read.
    starts: Mutex<(StartTimes, StartTime)>,
    exports: Arc<Exports>,
    // Dropping the last handle of the provider would empty the registry.
    _provider: SdkMeterProvider,
}

impl fmt::Debug for Meters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Meters").field("emitters", &self.inner.emitters).finish_non_exhaustive()
    }
}

impl Meters {
    /// Creates the metrics of a process. `identity` is its OpenTelemetry resource; only metrics of `emitters` are
    /// exported.
    ///
    /// # Panics
    ///
    /// Never: the exporter's options are constants.
    #[must_use]
    pub fn new(identity: &Identity, emitters: &'static [Emitter]) -> Self {
        let registry = Registry::new();
        let exporter = opentelemetry_prometheus::exporter()
            .with_registry(registry.clone())
            // The names in the table are complete: do not append suffixes.
            .without_units()
            .without_counter_suffixes()
            .without_target_info()
            .scope_info_enabled(false)
            .build()
            .expect("constant options are valid");
        let provider = SdkMeterProvider::builder().with_resource(identity.resource()).with_reader(exporter).build();
        // A single meter, because the same instrument in two meters would be exported as two series.
        let meter = provider.meter("warren");
        let exports = Arc::new(Exports::new("metrics"));
        let inner = Inner {
            emitters,
            registry,
            meter,
            sources: Mutex::default(),
            resource: identity.attributes(),
            conventions: SemanticConventions::new(identity.resource()),
            since: SystemTime::now(),
            starts: Mutex::new((StartTimes::default(), StartTime::now())),
            exports: Arc::clone(&exports),
            _provider: provider,
        };
        let meters = Self { inner: Arc::new(inner), selection: Arc::default(), descriptions: Descriptions::default() };
        meters.observe("warren_otlp_exports_total", move |report| {
            for (count, labels) in [&*exports, &TRACES, &LOGS].into_iter().flat_map(Exports::counts) {
                report.value(count, &labels);
            }
        });
        meters
    }

    /// Exports only the selected series. `descriptions` are those of another engine's workloads.
    #[must_use]
    pub fn selecting(self, selection: &Selection, descriptions: Option<Descriptions>) -> Self {
        let mut selection = selection.clone();
        if descriptions.is_none() && selection.needs_labels() {
            tracing::warn!("rules for the labels of workloads are ignored: they apply only in `warren-agent observe`");
            selection.ignore_labels();
        }
        Self { selection: Arc::new(selection), descriptions: descriptions.unwrap_or_default(), ..self }
    }

    /// Whether the telemetry of a cluster's service is exported.
    #[must_use]
    pub fn exports_service(&self, qualified: &str) -> bool {
        self.selection.admits(WorkloadName::parse(qualified), None)
    }

    /// Whether these include the metrics of an emitter.
    pub(crate) fn has(&self, emitter: Emitter) -> bool {
        self.inner.emitters.contains(&emitter)
    }

    /// The process's OpenTelemetry resource attributes.
    pub(crate) fn resource(&self) -> &BTreeMap<String, String> {
        &self.inner.resource
    }

    /// Counts of the exports of these metrics.
    pub(crate) fn exports(&self) -> &Exports {
        &self.inner.exports
    }

    pub(crate) fn semantic_conventions(&self) -> &SemanticConventions {
        &self.inner.conventions
    }

    /// The histogram of served calls from OpenTelemetry's semantic conventions, exported by OTLP only. Its attributes
    /// are `rpc.system.name`, `rpc.method`, `rpc.response.status_code` and, for a failed call, `error.type`.
    #[must_use]
    pub fn rpc_server_call_duration(&self) -> Histogram<f64> {
        self.inner.conventions.rpc_server_call_duration()
    }

    /// Returns the counter with this name.
    ///
    /// # Panics
    ///
    /// If the table has no such counter, which is a programming error.
    #[must_use]
    pub fn counter(&self, name: &'static str) -> Counter<u64> {
        let metric = definition(name, Kind::Counter);
        self.inner.meter.u64_counter(name).with_description(metric.help).with_unit(metric.unit).build()
    }

    /// Returns the histogram with this name and the table's buckets.
    ///
    /// # Panics
    ///
    /// If the table has no such histogram, which is a programming error.
    #[must_use]
    pub fn histogram(&self, name: &'static str) -> Histogram<f64> {
        let metric = definition(name, Kind::Histogram);
        self.histogram_with(metric, metric.buckets.to_vec())
    }

    /// Returns the histogram of seconds with this name, which is exported like those of the kernel: as a native or
    /// exponential histogram where the format has them, else with the table's buckets.
    ///
    /// opentelemetry-prometheus drops the SDK's exponential histograms, so this one has their bounds as explicit ones.
    ///
    /// # Panics
    ///
    /// If the table has no such histogram, which is a programming error.
    #[must_use]
    pub fn exponential_histogram(&self, name: &'static str) -> Histogram<f64> {
        self.histogram_with(definition(name, Kind::Histogram), exponential_bounds().collect())
    }

    fn histogram_with(&self, metric: &Metric, bounds: Vec<f64>) -> Histogram<f64> {
        let histogram = self.inner.meter.f64_histogram(metric.name);
        histogram.with_description(metric.help).with_unit(metric.unit).with_boundaries(bounds).build()
    }

    /// Registers an observable counter or gauge with a fixed set of labels, whose values `read` reports at every scrape.
    ///
    /// # Panics
    ///
    /// If the table has no such counter or gauge, which is a programming error.
    pub fn observe(&self, name: &'static str, read: impl Fn(&Observation<'_>) + Send + Sync + 'static) {
        let meter = &self.inner.meter;
        let callback = move |instrument: &dyn AsyncInstrument<u64>| read(&Observation(instrument));
        if let Some(Metric { kind: Kind::Gauge, help, unit, .. }) = table::find(name) {
            meter.u64_observable_gauge(name).with_description(*help).with_unit(*unit).with_callback(callback).build();
        } else {
            let Metric { help, unit, .. } = definition(name, Kind::Counter);
            meter.u64_observable_counter(name).with_description(*help).with_unit(*unit).with_callback(callback).build();
        }
    }

    /// Registers `observe` to report the gauge with this name at every scrape. Series that it does not report
    /// disappear.
    ///
    /// # Panics
    ///
    /// If the table has no such gauge, which is a programming error.
    pub fn gauge(&self, name: &'static str, observe: impl Fn(&GaugeObserver) + Send + Sync + 'static) {
        self.add_source(Arc::new(Gauge { name: definition(name, Kind::Gauge).name, observe }));
    }

    /// Adds a source of series.
    pub fn add_source(&self, source: Arc<dyn Source>) {
        self.inner.sources.lock().push(source);
    }

    /// Collects the series of the SDK, which never forgets or resets one.
    fn gather(&self) -> Vec<(&'static str, Point)> {
        let (times, previous) = &mut *self.inner.starts.lock();
        let previous = std::mem::replace(previous, StartTime::now());
        let mut points = Vec::new();
        for family in self.inner.registry.gather() {
            let Some(metric) = table::find(family.name()) else { continue };
            for mut point in family.get_metric().iter().map(|gathered| from_sdk(metric.kind, gathered)) {
                if metric.kind != Kind::Gauge {
                    point.start = times.of(point.labels.series_id(metric.name), 0.0, previous);
                }
                points.push((metric.name, point));
            }
        }
        points
    }

    /// Prepares collected metrics for a scraper or a collector. A client without a past gets the current values.
    pub(crate) fn present(&self, families: &mut [Family], recipient: &mut Recipient) {
        if self.selection.metrics_lean {
            recipient.omit_zeros(families);
        }
        recipient.begin_at_zero(families, StartTime::now());
        // Only now, because these are not known to be new. What agents of earlier versions count stays without a start.
        let own = families
            .iter_mut()
            .filter(|family| family.metric.kind != Kind::Gauge && family.metric.emitter != Emitter::Agent);
        for point in own.flat_map(|family| &mut family.points).filter(|point| point.start == StartTime::UNKNOWN) {
            point.start = self.inner.since.into();
        }
    }

    /// Collects the current values of all metrics.
    #[must_use]
    pub(crate) fn families(&self) -> Vec<Family> {
        let sources = self.inner.sources.lock().clone();
        let contributed = sources.iter().flat_map(|source| source.collect());
        let shared = sources.iter().flat_map(|source| source.shared()).flat_map(SeriesSet::into_metrics);
        let mut families =
            assemble(self.gather(), contributed, shared, |metric| self.inner.emitters.contains(&metric.emitter));
        self.selection.apply(&mut families, &self.descriptions);
        families
    }
}

fn definition(name: &str, kind: Kind) -> &'static Metric {
    match table::find(name) {
        Some(metric) if metric.kind == kind => metric,
        _ => panic!("the table of metrics has no {kind} {name}"),
    }
}

/// Reports the values of an instrument in [`Meters::observe`].
pub struct Observation<'a>(&'a dyn AsyncInstrument<u64>);

impl Observation<'_> {
    /// Reports the current value of one series.
    pub fn value(&self, value: u64, labels: &[(&'static str, &'static str)]) {
        let labels: Vec<_> = labels.iter().map(|(label, value)| KeyValue::new(*label, *value)).collect();
        self.0.observe(value, &labels);
    }
}

/// A gauge that is read at every scrape. Not an instrument of the SDK, which exports at most 2000 series per
/// instrument: the gauge of node conditions has more in a large cluster.
struct Gauge<F> {
    name: &'static str,
    observe: F,
}

impl<F: Fn(&GaugeObserver) + Send + Sync> Source for Gauge<F> {
    fn collect(&self) -> Vec<Series> {
        let observer = GaugeObserver(RefCell::default());
        // The other metrics are still exported.
        if catch_unwind(AssertUnwindSafe(|| (self.observe)(&observer))).is_err() {
            tracing::error!(metric = self.name, "reading a gauge panicked");
        }
        let series = |(labels, value)| Series::labelled(self.name, labels, Measurement::Gauge(value));
        observer.0.into_inner().into_iter().map(series).collect()
    }
}

/// Reports a gauge's values in [`Meters::gauge`].
#[derive(Debug)]
pub struct GaugeObserver(RefCell<BTreeMap<Labels, f64>>);

impl GaugeObserver {
    /// Reports one value. It replaces an earlier one with the same labels.
    pub fn observe(&self, value: f64, labels: &[KeyValue]) {
        let values: Vec<_> = labels.iter().map(|label| label.value.as_str()).collect();
        let labels = labels.iter().zip(&values).map(|(label, value)| (label.key.as_str(), value.as_ref()));
        self.0.borrow_mut().insert(labels.collect(), value);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{Operations, exponential, family::Value};

    const CHECKS: &str = "warren_health_checks_total";
    const DURATION: &str = "warren_health_check_duration_seconds";

    fn of_agent() -> (Meters, Operations) {
        let identity = Identity { service: "test", instance: "1".to_owned() };
        let meters = Meters::new(&identity, &[Emitter::Node, Emitter::Both]);
        let checks = Operations::new(meters.counter(CHECKS), meters.exponential_histogram(DURATION), "type", &["tcp"]);
        (meters, checks)
    }

    /// Returns the values of a counter as opentelemetry-prometheus has them, sorted by labels.
    fn exported(meters: &Meters, name: &str) -> Vec<f64> {
        let family = meters.inner.registry.gather().into_iter().find(|family| family.name() == name).expect("exported");
        family.get_metric().iter().map(|series| series.get_counter().get_value()).collect()
    }

    #[test]
    fn counts_of_operations_begin_at_zero() {
        let (meters, checks) = of_agent();
        assert_eq!(exported(&meters, CHECKS), [0.0, 0.0]);
        checks.record("tcp", false, Duration::ZERO);
        assert_eq!(exported(&meters, CHECKS), [1.0, 0.0]);
    }

    #[test]
    fn scrapes_do_not_add_to_an_observed_counter() {
        const REPAIRS: &str = "warren_network_repairs_total";
        let (meters, _) = of_agent();
        meters.observe(REPAIRS, |report| report.value(3, &[("part", "links")]));
        assert_eq!([exported(&meters, REPAIRS), exported(&meters, REPAIRS)], [[3.0], [3.0]]);
    }

    #[test]
    fn an_exponential_histogram_has_the_buckets_of_the_kernel() {
        let (meters, checks) = of_agent();
        let mut kernel = warren_histogram::Histogram::EMPTY;
        // From below the first bucket to beyond the last, and on bounds.
        for ns in (0..28).map(|power| 3u64.pow(power)).chain([0, 500_000_000, 1_000_000_000]) {
            kernel.observe(ns);
            checks.record("tcp", true, Duration::from_nanos(ns));
        }
        let family = meters.families().into_iter().find(|family| family.metric.name == DURATION).expect("exported");
        let (sdk, kernel) = (family.points[0].exponential().expect("exponential"), exponential(&kernel));
        assert_eq!((sdk.scale, sdk.offset, &sdk.buckets), (kernel.scale, kernel.offset, &kernel.buckets));
        assert!((sdk.sum - kernel.sum).abs() < 1e-6);
    }

    #[test]
    fn gauges_of_a_large_cluster_are_complete() {
        let meters = Meters::new(&Identity { service: "test", instance: "1".to_owned() }, &[Emitter::Manager]);
        meters.gauge("warren_telemetry_age_seconds", |gauge| {
            // Two nodes may have the same hostname, and Prometheus rejects a series that is repeated.
            for node in (0..3000).chain([7]) {
                gauge.observe(1.0, &[KeyValue::new("node", format!("node-{node}"))]);
            }
        });
        let families = meters.families();
        let ages =
            families.iter().find(|family| family.metric.name == "warren_telemetry_age_seconds").expect("exported");
        assert_eq!(ages.points.len(), 3000);
        assert!(
            ages.points.iter().all(|age| age.labels.get("node").is_some() && matches!(age.value, Value::Number(1.0)))
        );
    }
}
