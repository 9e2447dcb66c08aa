use super::*;

const GRPC: &str = "http://127.0.0.1:4317";

fn settings(signal: Signal, endpoint: &str, set: &[(&'static str, &str)]) -> Result<Option<Settings>, InvalidEndpoint> {
    let variable = |name: &str| set.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
    Settings::of(signal, Some(endpoint), None, variable)
}

fn right(signal: Signal, endpoint: &str, set: &[(&'static str, &str)]) -> Settings {
    settings(signal, endpoint, set).expect("valid").expect("exported")
}

#[test]
fn the_otlp_exporter_has_the_default_endpoints_of_the_specification() {
    let (otlp, http) = (("OTEL_METRICS_EXPORTER", "otlp"), ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"));
    assert_eq!(right(Signal::Metrics, "", &[otlp]).url, "http://localhost:4317");
    assert_eq!(right(Signal::Metrics, "", &[otlp, http]).url, "http://localhost:4318/v1/metrics");
    assert_eq!(settings(Signal::Traces, "", &[otlp, http]).expect("valid"), None);
}

#[test]
fn per_signal_otel_variables_override_general_ones() {
    let set = [
        ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Basic%20abc==, x=1"),
        ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "x=2"),
        ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "https://traces.example/otlp"),
        ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/protobuf"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "2500"),
        ("OTEL_EXPORTER_OTLP_LOGS_COMPRESSION", "NONE"),
        ("OTEL_METRIC_EXPORT_TIMEOUT", "1000"),
    ];
    let [metrics, traces, logs] =
        [Signal::Metrics, Signal::Traces, Signal::Logs].map(|signal| right(signal, GRPC, &set));
    assert_eq!((&*metrics.url, metrics.protocol), (GRPC, Protocol::Grpc));
    assert_eq!((&*traces.url, traces.protocol), ("https://traces.example/otlp", Protocol::Http));
    assert_eq!(metrics.headers["authorization"], "Basic abc==");
    assert_eq!((traces.headers.len(), &traces.headers["x"]), (1, &HeaderValue::from_static("2")));
    assert!(!format!("{metrics:?}").contains("abc"));
    assert!(metrics.is_compressed && !logs.is_compressed);
    assert_eq!([metrics.timeout, logs.timeout], [1000, 2500].map(Duration::from_millis));
}

#[test]
fn http_endpoints_get_the_signals_path() {
    let http = [("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")];
    assert_eq!(right(Signal::Logs, "http://c:9/base/", &http).url, "http://c:9/base/v1/logs");
    let by_port = right(Signal::Metrics, "http://c:4318", &[]);
    assert_eq!((&*by_port.url, by_port.protocol), ("http://c:4318/v1/metrics", Protocol::Http));
    for endpoint in
        ["127.0.0.1:4317", "ftp://x", "http://", "http://user:secret@c:4317", "http://c:4318?a=b", "nonsense"]
    {
        let refused = settings(Signal::Metrics, endpoint, &[]).expect_err(endpoint).to_string();
        assert!(!refused.contains("secret"), "{refused}");
    }
    assert!(settings(Signal::Metrics, "", &[]).expect("valid").is_none());
}

#[test]
fn endpoints_need_no_scheme_if_a_variable_says_whether_they_use_tls() {
    for (endpoint, insecure, expected) in [
        ("collector:4317", "true", "http://collector:4317"),
        ("collector:4317", "False", "https://collector:4317"),
        // A scheme has precedence.
        ("https://collector:4317", "true", "https://collector:4317"),
        ("http://collector:4317", "false", "http://collector:4317"),
    ] {
        let set = [("OTEL_EXPORTER_OTLP_INSECURE", insecure)];
        assert_eq!(right(Signal::Metrics, endpoint, &set).url, expected, "{endpoint} {insecure}");
    }
    let set = [("OTEL_EXPORTER_OTLP_INSECURE", "false"), ("OTEL_EXPORTER_OTLP_LOGS_INSECURE", "true")];
    assert_eq!(right(Signal::Logs, "collector:4317", &set).url, "http://collector:4317");
    // An empty value counts as unset.
    assert!(settings(Signal::Logs, "collector:4317", &[("OTEL_EXPORTER_OTLP_INSECURE", "")]).is_err());
}

#[test]
fn traces_of_callers_are_continued_by_default() {
    for (value, expected) in [
        ("", true),
        ("tracecontext,baggage", true),
        ("Baggage, TraceContext", true),
        ("none", false),
        ("b3", true),
        ("b3,none", false),
    ] {
        let found = right(Signal::Traces, GRPC, &[("OTEL_PROPAGATORS", value)]);
        assert_eq!(found.sdk.continues_traces, expected, "{value}");
    }
}

#[test]
fn disabled_signals_are_not_exported() {
    for set in [("OTEL_SDK_DISABLED", "TRUE"), ("OTEL_TRACES_EXPORTER", "none")] {
        assert!(settings(Signal::Traces, GRPC, &[set]).expect("valid").is_none(), "{set:?}");
    }
    let console = [("OTEL_TRACES_EXPORTER", "console")];
    assert!(settings(Signal::Traces, "", &console).expect("without an endpoint nothing is asked for").is_none());
    let scraped = [("OTEL_METRICS_EXPORTER", "prometheus")];
    assert!(settings(Signal::Metrics, GRPC, &scraped).expect("valid").is_none());
    let both = [("OTEL_METRICS_EXPORTER", "otlp,prometheus")];
    assert!(settings(Signal::Metrics, GRPC, &both).expect("valid").is_some());
}

#[test]
fn invalid_endpoints_and_credentials_are_named_in_errors() {
    for (name, value, expected) in [
        ("OTEL_EXPORTER_OTLP_HEADERS", "secret", "HEADERS=...: headers are NAME=VALUE"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "a b=c", "is not a header's name"),
        (
            "OTEL_EXPORTER_OTLP_CLIENT_KEY",
            "/key.pem",
            "CLIENT_KEY=/key.pem: needs OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE",
        ),
        ("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", "collector:4317", "supported are http://HOST:PORT"),
    ] {
        let refused = settings(Signal::Metrics, GRPC, &[(name, value)]).expect_err(name).to_string();
        assert!(refused.starts_with("OTEL_") && refused.contains(expected), "{refused}");
    }
}

#[test]
fn unsupported_values_are_ignored_with_a_warning() {
    for (name, value) in [
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "10s"),
        ("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "-1"),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "zstd"),
        ("OTEL_TRACES_EXPORTER", "console"),
        ("OTEL_EXPORTER_OTLP_INSECURE", "yes"),
        ("OTEL_SDK_DISABLED", "1"),
        ("OTEL_RESOURCE_ATTRIBUTES", "a=1,team:shop"),
        ("OTEL_PROPAGATORS", "b3"),
        ("OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT", "4096"),
        ("OTEL_METRIC_EXPORT_INTERVAL", "0"),
        ("OTEL_TRACES_SAMPLER", "jaeger_remote"),
        ("OTEL_TRACES_SAMPLER_ARG", "10%"),
        ("OTEL_BSP_SCHEDULE_DELAY", "5s"),
        ("OTEL_BSP_MAX_QUEUE_SIZE", "0"),
        ("OTEL_SPAN_EVENT_COUNT_LIMIT", "many"),
        ("OTEL_LINK_ATTRIBUTE_COUNT_LIMIT", "9"),
    ] {
        let mut found = right(Signal::Traces, GRPC, &[(name, value)]);
        assert!(found.warnings.pop().expect(name).starts_with(name));
        assert_eq!(found, right(Signal::Traces, GRPC, &[]), "{name}");
    }
}

#[test]
fn the_values_of_the_specification_are_honoured() {
    let set = [
        ("OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION", "base2_exponential_bucket_histogram"),
        ("OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", "LowMemory"),
        ("OTEL_METRICS_EXEMPLAR_FILTER", "always_on"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "0"),
        ("OTEL_TRACES_SAMPLER", "TraceIdRatio"),
        ("OTEL_TRACES_SAMPLER_ARG", "0.25"),
    ];
    let found = right(Signal::Metrics, GRPC, &set);
    assert_eq!(found.warnings, [""; 0]);
    assert_eq!((found.metrics.temporality, found.metrics.explicit_buckets), (Temporality::Delta, Some(false)));
    assert!(found.timeout > Duration::from_secs(86_400));
    assert_eq!(format!("{:?}", found.sdk.sampler()), "TraceIdRatioBased(0.25)");
}

#[test]
fn the_path_of_a_signal_selects_http() {
    let url = "http://c:9090/api/v1/otlp/v1/metrics";
    for found in
        [right(Signal::Metrics, url, &[]), right(Signal::Metrics, "", &[("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", url)])]
    {
        assert_eq!((&*found.url, found.protocol), (url, Protocol::Http));
    }
    assert_eq!(right(Signal::Logs, "https://c/v1/traces/", &[]).url, "https://c/v1/logs");
    assert_eq!(right(Signal::Traces, "http://c:4317/v1/traces", &[]).protocol, Protocol::Grpc);
}
