//! Telemetry that simulated agents send once, and that does not change.

use warren_proto::v1::{self, series::Value};

/// Telemetry series of an agent that has measured no durations.
pub(crate) fn idle() -> Vec<v1::Series> {
    let series = |metric: &str, label: &str, value: String, measured| v1::Series {
        metric: metric.to_owned(),
        labels: [(label.to_owned(), value)].into(),
        value: Some(measured),
        start_unix_millis: 0,
    };
    let histogram = v1::ExponentialHistogram { scale: 3, ..Default::default() };
    let durations = ["create", "start", "stop"].map(|step| {
        let metric = format!("warren_container_{step}_duration_seconds");
        series(&metric, "source", "kernel".to_owned(), Value::Histogram(histogram.clone()))
    });
    let counts = (0..45).map(|number| {
        let program = format!("program_{number:02}");
        series("warren_probe_runs_total", "program", program, Value::Counter(number))
    });
    durations.into_iter().chain(counts).collect()
}

/// Series of a service with a few dozen starts and stops.
pub(crate) fn lifecycle(service: &str) -> Vec<v1::Series> {
    let counter = |metric: &str, labels: &[(&str, &str)]| of_service(service, metric, labels, Value::Counter(8));
    let mut series =
        vec![counter("container_sigterm_ignored_total", &[]), counter("container_stop_escalations_total", &[])];
    for step in ["create", "start", "stop", "ready"] {
        let metric = format!("container_{step}_duration_seconds");
        series.push(of_service(service, &metric, &[("source", "kernel")], histogram(-40)));
    }
    for reason in ["completed", "error", "oom", "killed"] {
        series.push(counter("container_exits_total", &[("reason", reason)]));
    }
    for reason in ["create", "start"] {
        series.push(counter("container_start_failures_total", &[("reason", reason)]));
    }
    series
}

/// Series of a service that has sent DNS queries.
pub(crate) fn dns(service: &str) -> [v1::Series; 2] {
    let labels = [("type", "A"), ("rcode", "noerror"), ("transport", "udp")];
    [
        of_service(service, "dns_query_duration_seconds", &labels[..2], histogram(-96)),
        of_service(service, "dns_queries_total", &labels, Value::Counter(8)),
    ]
}

/// Builds a series about a service. `metric` lacks the prefix `warren_`.
pub(super) fn of_service(service: &str, metric: &str, labels: &[(&str, &str)], value: Value) -> v1::Series {
    let service_label = if metric.starts_with("ingress_") { "backend" } else { "service" };
    let labels = labels.iter().copied().chain([(service_label, service)]);
    v1::Series {
        metric: format!("warren_{metric}"),
        labels: labels.map(|(label, text)| (label.to_owned(), text.to_owned())).collect(),
        value: Some(value),
        start_unix_millis: 0,
    }
}

fn histogram(offset: i32) -> Value {
    Value::Histogram(v1::ExponentialHistogram { scale: 3, offset, buckets: vec![2; 16], sum: 2.5, exemplars: vec![] })
}
