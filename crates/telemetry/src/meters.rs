//! The metrics of a process: OpenTelemetry instruments, and sources of other series.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex},
    time::SystemTime,
};

use opentelemetry::{
    KeyValue,
    metrics::{Counter, Histogram, Meter, MeterProvider as _},
};
use opentelemetry_sdk::metrics::SdkMeterProvider;
use prometheus::Registry;

use crate::{
    exports::ExportSource,
    family::{Family, assemble},
    identity::Identity,
    labels::Labels,
    semconv::SemanticConventions,
    series::{Measurement, Series},
    set::SeriesSet,
    source::Source,
    table::{self, Emitter, Kind, Metric},
};

/// The metrics of a process: OpenTelemetry instruments by their name in the [`table`], and [`Source`]s.
///
/// Cheap to clone. A process has one per endpoint.
#[derive(Clone)]
pub struct Meters {
    inner: Arc<Inner>,
}

struct Inner {
    emitters: &'static [Emitter],
    registry: Registry,
    meter: Meter,
    sources: Mutex<Vec<Arc<dyn Source>>>,
    resource: BTreeMap<String, String>,
    conventions: SemanticConventions,
    since: SystemTime,
    exports: Counter<u64>,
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
        let exports = counter(&meter, "warren_otlp_exports_total");
        for succeeded in [true, false] {
            exports.add(0, &export_labels(succeeded));
        }
        let inner = Inner {
            emitters,
            registry,
            meter,
            sources: Mutex::new(vec![Arc::new(ExportSource)]),
            resource: identity.attributes(),
            conventions: SemanticConventions::new(identity.resource()),
            since: SystemTime::now(),
            exports,
            _provider: provider,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Whether these include the metrics of an emitter.
    pub(crate) fn has(&self, emitter: Emitter) -> bool {
        self.inner.emitters.contains(&emitter)
    }

    /// The process's OpenTelemetry resource attributes.
    pub(crate) fn resource(&self) -> &BTreeMap<String, String> {
        &self.inner.resource
    }

    /// Start time of the counters.
    pub(crate) fn since(&self) -> SystemTime {
        self.inner.since
    }

    pub(crate) fn count_export(&self, succeeded: bool) {
        self.inner.exports.add(1, &export_labels(succeeded));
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
        counter(&self.inner.meter, name)
    }

    /// Returns the histogram with this name and the table's buckets.
    ///
    /// # Panics
    ///
    /// If the table has no such histogram, which is a programming error.
    #[must_use]
    pub fn histogram(&self, name: &'static str) -> Histogram<f64> {
        let metric = definition(name, Kind::Histogram);
        self.inner
            .meter
            .f64_histogram(name)
            .with_description(metric.help)
            .with_unit(metric.unit)
            .with_boundaries(metric.buckets.to_vec())
            .build()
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
    ///
    /// # Panics
    ///
    /// If another thread panicked while adding one.
    pub fn add_source(&self, source: Arc<dyn Source>) {
        self.inner.sources.lock().expect("adding a source does not panic").push(source);
    }

    /// Collects the current values of all metrics.
    ///
    /// # Panics
    ///
    /// If a thread panicked while adding a source.
    #[must_use]
    pub(crate) fn families(&self) -> Vec<Family> {
        let sources = self.inner.sources.lock().expect("adding a source does not panic").clone();
        let contributed = sources.iter().flat_map(|source| source.collect());
        let shared = sources.iter().flat_map(|source| source.shared()).flat_map(SeriesSet::into_metrics);
        assemble(self.inner.registry.gather(), contributed, shared, |metric| {
            self.inner.emitters.contains(&metric.emitter)
        })
    }
}

fn definition(name: &str, kind: Kind) -> &'static Metric {
    match table::find(name) {
        Some(metric) if metric.kind == kind => metric,
        _ => panic!("the table of metrics has no {kind} {name}"),
    }
}

fn counter(meter: &Meter, name: &'static str) -> Counter<u64> {
    let metric = definition(name, Kind::Counter);
    meter.u64_counter(name).with_description(metric.help).with_unit(metric.unit).build()
}

fn export_labels(succeeded: bool) -> [KeyValue; 2] {
    let result = if succeeded { "success" } else { "failure" };
    [KeyValue::new("result", result), KeyValue::new("signal", "metrics")]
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
        let series = |(labels, value)| Series { metric: self.name, labels, value: Measurement::Gauge(value) };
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
    use super::*;
    use crate::family::Value;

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
