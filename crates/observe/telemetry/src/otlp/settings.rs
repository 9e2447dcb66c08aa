//! Exporter settings: the environment variables of the OpenTelemetry specification, in addition to Warren's options.
//!
//! A variable for one signal (`OTEL_EXPORTER_OTLP_TRACES_HEADERS`) overrides the one for all
//! (`OTEL_EXPORTER_OTLP_HEADERS`). An unsupported value is an error that names the variable: ignoring it would send
//! telemetry in another way than configured, or nowhere.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::ValueEnum;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use percent_encoding::percent_decode_str;

/// Default timeout of an export. Metrics of a failed export are part of the next one.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The port that collectors use for OTLP over HTTP.
const HTTP_PORT: u16 = 4318;
/// Endpoints of the specification, for a signal whose exporter is set to `otlp`.
const DEFAULT_GRPC_ENDPOINT: &str = "http://localhost:4317";
const DEFAULT_HTTP_ENDPOINT: &str = "http://localhost:4318";

/// An invalid exporter setting.
#[derive(Debug, thiserror::Error)]
pub enum InvalidEndpoint {
    /// The endpoint is not a URL.
    #[error("--otlp-endpoint or OTEL_EXPORTER_OTLP_ENDPOINT: {0:?} is not like http://HOST:PORT or https://HOST:PORT")]
    Address(String),
    /// The endpoint contains credentials.
    #[error("the OTLP endpoint must not contain credentials: use --otlp-headers-file")]
    Credentials,
    /// There is no CA certificate to verify the collector's.
    #[error(
        "no CA certificates are installed: install the package ca-certificates, or set OTEL_EXPORTER_OTLP_CERTIFICATE"
    )]
    NoAuthorities,
    /// An environment variable has an unsupported value.
    #[error("{variable}={value}: {why}")]
    Variable {
        /// Its name.
        variable: String,
        /// Its value; "..." for headers.
        value: String,
        /// What is supported.
        why: String,
    },
    /// A certificate, a key or a file with headers cannot be used.
    #[error("{setting}: {}: {why}", path.display())]
    File {
        /// The variable or option that names it.
        setting: &'static str,
        /// Its path.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
}

/// The encodings of OTLP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    /// Protobuf over HTTP.
    Http,
}

/// Whether exported metrics count from the process's start or from the previous export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Temporality {
    #[default]
    Cumulative,
    Delta,
}

/// Export settings of one signal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// For OTLP over HTTP, includes the signal's path.
    pub(crate) url: String,
    pub(crate) protocol: Protocol,
    pub(crate) headers: HeaderMap,
    /// More headers, read before each export, so that a token can be replaced.
    pub(crate) headers_file: Option<PathBuf>,
    /// PEM file with the CA certificates for the collector, instead of the system's.
    pub(crate) ca: Option<PathBuf>,
    /// PEM client certificate and its key, for mutual TLS.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    /// Timeout of one export.
    pub(crate) timeout: Duration,
    pub(crate) is_compressed: bool,
    /// Whether spans continue the traces of API callers. Only used for traces.
    pub(crate) continues_traces: bool,
}

/// Settings that only apply to metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MetricSettings {
    pub(crate) interval: Option<Duration>,
    pub(crate) temporality: Temporality,
    /// Whether kernel histograms are exported with fixed buckets instead of exponential ones.
    pub(crate) explicit_buckets: bool,
    /// Whether histograms are exported without exemplars.
    pub(crate) omits_exemplars: bool,
}

/// A kind of telemetry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Signal {
    /// What the metrics endpoint shows.
    Metrics,
    /// Spans of API calls, of changes to the state, and of work on containers.
    Traces,
    /// What is written to stderr.
    Logs,
}

impl Signal {
    /// Name in environment variables.
    fn variable(self) -> &'static str {
        match self {
            Self::Metrics => "METRICS",
            Self::Traces => "TRACES",
            Self::Logs => "LOGS",
        }
    }

    fn http_path(self) -> &'static str {
        match self {
            Self::Metrics => "v1/metrics",
            Self::Traces => "v1/traces",
            Self::Logs => "v1/logs",
        }
    }
}

/// Environment variables, as seen by one signal.
struct Variables<F> {
    read: F,
    signal: Signal,
}

impl<F: Fn(&str) -> Option<String>> Variables<F> {
    fn value(&self, name: &str) -> Option<String> {
        (self.read)(name).filter(|value| !value.is_empty())
    }

    /// Parses `OTEL_EXPORTER_OTLP_{signal}_{name}` or `OTEL_EXPORTER_OTLP_{name}`.
    fn exporter<T>(&self, name: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Option<T>, InvalidEndpoint> {
        let names =
            [format!("OTEL_EXPORTER_OTLP_{}_{name}", self.signal.variable()), format!("OTEL_EXPORTER_OTLP_{name}")];
        let Some((variable, value)) = names.into_iter().find_map(|name| self.value(&name).map(|value| (name, value)))
        else {
            return Ok(None);
        };
        parse(&value).map(Some).map_err(|why| {
            let value = if name == "HEADERS" { "...".to_owned() } else { value };
            InvalidEndpoint::Variable { variable, value, why }
        })
    }

    /// Parses the variable `name`.
    fn other<T>(&self, name: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Option<T>, InvalidEndpoint> {
        let Some(value) = self.value(name) else { return Ok(None) };
        parse(&value).map(Some).map_err(|why| InvalidEndpoint::Variable { variable: name.to_owned(), value, why })
    }

    fn path(&self, name: &str) -> Result<Option<PathBuf>, InvalidEndpoint> {
        self.exporter(name, |value| Ok(PathBuf::from(value)))
    }
}

impl Settings {
    /// Reads the settings of one signal; `None` if it is not exported. `endpoint` is the default for all signals.
    ///
    /// # Errors
    ///
    /// The first unsupported value.
    pub(crate) fn of(
        signal: Signal,
        endpoint: Option<&str>,
        headers_file: Option<&Path>,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, InvalidEndpoint> {
        let variables = Variables { read: variable, signal };
        let own_variable = format!("OTEL_EXPORTER_OTLP_{}_ENDPOINT", signal.variable());
        let own = variables.value(&own_variable);
        let given = own.as_deref().or(endpoint).filter(|endpoint| !endpoint.is_empty());
        let wanted = variables.is_exported();
        // Without an endpoint, other variables may be meant for another program.
        if given.is_none() && !matches!(wanted, Ok(Some(true))) {
            return Ok(None);
        }
        if variables.other("OTEL_SDK_DISABLED", boolean)?.unwrap_or(false) || wanted? == Some(false) {
            return Ok(None);
        }
        let given = given.unwrap_or(match variables.exporter("PROTOCOL", protocol)? {
            Some(Protocol::Http) => DEFAULT_HTTP_ENDPOINT,
            Some(Protocol::Grpc) | None => DEFAULT_GRPC_ENDPOINT,
        });
        variables.check_sdk()?;
        // The endpoint's own scheme overrides `INSECURE`. If `INSECURE` is not set, the endpoint must have a scheme.
        let given = match variables.exporter("INSECURE", boolean)?.filter(|_| !given.contains("://")) {
            Some(true) => format!("http://{given}"),
            Some(false) => format!("https://{given}"),
            None => given.to_owned(),
        };
        let uri = parse_endpoint(&given).map_err(|error| match error {
            InvalidEndpoint::Address(value) if own.is_some() => InvalidEndpoint::Variable {
                variable: own_variable,
                value,
                why: "supported are http://HOST:PORT and https://HOST:PORT".to_owned(),
            },
            error => error,
        })?;
        let protocol = variables.exporter("PROTOCOL", protocol)?;
        let is_http_port = uri.port_u16() == Some(HTTP_PORT);
        let protocol = protocol.unwrap_or(if is_http_port { Protocol::Http } else { Protocol::Grpc });
        let url = match protocol {
            // The signal's own endpoint is used as it is.
            Protocol::Http if own.is_none() => format!("{}/{}", given.trim_end_matches('/'), signal.http_path()),
            _ => given,
        };
        let certificate = variables.path("CLIENT_CERTIFICATE")?;
        let key = variables.path("CLIENT_KEY")?;
        let alone = match (&certificate, &key) {
            (Some(path), None) => Some(("CERTIFICATE", path, "KEY")),
            (None, Some(path)) => Some(("KEY", path, "CERTIFICATE")),
            _ => None,
        };
        if let Some((given, path, missing)) = alone {
            return Err(InvalidEndpoint::Variable {
                variable: format!("OTEL_EXPORTER_OTLP_CLIENT_{given}"),
                value: path.display().to_string(),
                why: format!("needs OTEL_EXPORTER_OTLP_CLIENT_{missing}"),
            });
        }
        let mut timeout = variables.exporter("TIMEOUT", milliseconds)?.unwrap_or(DEFAULT_TIMEOUT);
        if signal == Signal::Metrics
            && let Some(limit) = variables.other("OTEL_METRIC_EXPORT_TIMEOUT", milliseconds)?
        {
            timeout = timeout.min(limit);
        }
        Ok(Some(Self {
            url,
            protocol,
            headers: variables.exporter("HEADERS", |value| headers(value.split(','), true))?.unwrap_or_default(),
            headers_file: headers_file.map(Path::to_owned),
            ca: variables.path("CERTIFICATE")?,
            identity: certificate.zip(key),
            timeout,
            is_compressed: variables.exporter("COMPRESSION", compression)?.unwrap_or(true),
            continues_traces: variables.other("OTEL_PROPAGATORS", propagators)?.unwrap_or(true),
        }))
    }
}

impl<F: Fn(&str) -> Option<String>> Variables<F> {
    /// Checks the variables that the SDK reads itself, because it would ignore an unsupported value. Also rejects the
    /// variables that the SDK does not support at all.
    fn check_sdk(&self) -> Result<(), InvalidEndpoint> {
        self.reject(&[
            "OTEL_CONFIG_FILE",
            "OTEL_EXPERIMENTAL_CONFIG_FILE",
            "OTEL_ATTRIBUTE_COUNT_LIMIT",
            "OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT",
        ])?;
        self.other("OTEL_RESOURCE_ATTRIBUTES", resource_attributes)?;
        match self.signal {
            Signal::Metrics => Ok(()),
            Signal::Traces => {
                self.reject(&[
                    "OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT",
                    "OTEL_EVENT_ATTRIBUTE_COUNT_LIMIT",
                    "OTEL_LINK_ATTRIBUTE_COUNT_LIMIT",
                ])?;
                for kind in ["ATTRIBUTE", "EVENT", "LINK"] {
                    self.other(&format!("OTEL_SPAN_{kind}_COUNT_LIMIT"), number)?;
                }
                self.check_sampler()?;
                self.check_batches("OTEL_BSP")
            }
            Signal::Logs => {
                self.reject(&["OTEL_LOGRECORD_ATTRIBUTE_COUNT_LIMIT", "OTEL_LOGRECORD_ATTRIBUTE_VALUE_LENGTH_LIMIT"])?;
                self.check_batches("OTEL_BLRP")
            }
        }
    }

    /// Returns an error if one of these variables is set.
    fn reject(&self, names: &[&str]) -> Result<(), InvalidEndpoint> {
        let unsupported = |_: &str| Err::<(), _>("this variable is not supported; unset it".to_owned());
        names.iter().try_for_each(|name| self.other(name, unsupported).map(drop))
    }

    fn check_batches(&self, prefix: &str) -> Result<(), InvalidEndpoint> {
        for name in ["SCHEDULE_DELAY", "EXPORT_TIMEOUT"] {
            self.other(&format!("{prefix}_{name}"), milliseconds)?;
        }
        for name in ["MAX_QUEUE_SIZE", "MAX_EXPORT_BATCH_SIZE"] {
            let positive = |value: &str| {
                number(value).and_then(|size| if size > 0 { Ok(()) } else { Err("must be at least 1".to_owned()) })
            };
            self.other(&format!("{prefix}_{name}"), positive)?;
        }
        Ok(())
    }

    fn check_sampler(&self) -> Result<(), InvalidEndpoint> {
        const SAMPLERS: [&str; 6] = [
            "always_on",
            "always_off",
            "traceidratio",
            "parentbased_always_on",
            "parentbased_always_off",
            "parentbased_traceidratio",
        ];
        let is_sampler = |value: &str| match SAMPLERS.contains(&value) {
            true => Ok(()),
            false => Err(format!("supported are {}", SAMPLERS.join(", "))),
        };
        let is_ratio = |value: &str| match value.parse() {
            Ok(0.0..=1.0) => Ok(()),
            _ => Err("is not a number from 0 to 1".to_owned()),
        };
        self.other("OTEL_TRACES_SAMPLER", is_sampler)?;
        self.other("OTEL_TRACES_SAMPLER_ARG", is_ratio)?;
        Ok(())
    }

    /// Reads `OTEL_{signal}_EXPORTER`, a list of exporters. Returns whether it has `otlp`; `None` if it is not set.
    fn is_exported(&self) -> Result<Option<bool>, InvalidEndpoint> {
        let is_metrics = self.signal == Signal::Metrics;
        let parse = |value: &str| {
            let exporters: Vec<_> = value.split(',').map(|name| name.trim().to_lowercase()).collect();
            // /metrics is always served.
            let is_known = |name: &String| name == "otlp" || name == "none" || (is_metrics && name == "prometheus");
            if exporters.iter().all(is_known) {
                Ok(exporters.iter().any(|name| name == "otlp"))
            } else if is_metrics {
                Err("supported are otlp, prometheus and none".to_owned())
            } else {
                Err("supported are otlp and none".to_owned())
            }
        };
        self.other(&format!("OTEL_{}_EXPORTER", self.signal.variable()), parse)
    }
}

impl MetricSettings {
    /// Reads the settings of metrics.
    ///
    /// # Errors
    ///
    /// The first unsupported value.
    pub(crate) fn of(variable: impl Fn(&str) -> Option<String>) -> Result<Self, InvalidEndpoint> {
        let variables = Variables { read: variable, signal: Signal::Metrics };
        let temporality = |value: &str| match value.to_lowercase().as_str() {
            "cumulative" => Ok(Temporality::Cumulative),
            "delta" => Ok(Temporality::Delta),
            _ => Err("supported are cumulative and delta".to_owned()),
        };
        let explicit = |value: &str| match value.to_lowercase().as_str() {
            "explicit_bucket_histogram" => Ok(true),
            _ => Err("supported is explicit_bucket_histogram; by default histograms of the kernel are exponential, \
                      and others have fixed buckets"
                .to_owned()),
        };
        let omits_exemplars = |value: &str| match value.to_lowercase().as_str() {
            "always_off" => Ok(true),
            // The default. Exemplars always have a trace, so there is no `always_on`.
            "trace_based" => Ok(false),
            _ => Err("supported are always_off and trace_based".to_owned()),
        };
        Ok(Self {
            interval: variables.other("OTEL_METRIC_EXPORT_INTERVAL", milliseconds)?,
            temporality: variables
                .other("OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", temporality)?
                .unwrap_or_default(),
            explicit_buckets: variables
                .other("OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION", explicit)?
                .unwrap_or(false),
            omits_exemplars: variables.other("OTEL_METRICS_EXEMPLAR_FILTER", omits_exemplars)?.unwrap_or(false),
        })
    }
}

fn parse_endpoint(endpoint: &str) -> Result<Uri, InvalidEndpoint> {
    if endpoint.contains('@') {
        // The error does not include the endpoint, which may contain a password.
        return Err(InvalidEndpoint::Credentials);
    }
    let invalid = || InvalidEndpoint::Address(endpoint.to_owned());
    let uri: Uri = endpoint.parse().map_err(|_| invalid())?;
    let is_url = matches!(uri.scheme_str(), Some("http" | "https")) && !uri.host().is_none_or(str::is_empty);
    if is_url && uri.query().is_none() { Ok(uri) } else { Err(invalid()) }
}

fn protocol(value: &str) -> Result<Protocol, String> {
    match value.to_lowercase().as_str() {
        "grpc" => Ok(Protocol::Grpc),
        "http/protobuf" => Ok(Protocol::Http),
        _ => {
            Err("supported are grpc and http/protobuf, which collectors accept on the same port as http/json"
                .to_owned())
        }
    }
}

fn compression(value: &str) -> Result<bool, String> {
    match value.to_lowercase().as_str() {
        "gzip" => Ok(true),
        "none" => Ok(false),
        _ => Err("supported are gzip and none".to_owned()),
    }
}

fn boolean(value: &str) -> Result<bool, String> {
    match value.to_lowercase().as_str() {
        "true" => Ok(true),
        "false" => Ok(false),
        _ => Err("supported are true and false".to_owned()),
    }
}

fn resource_attributes(value: &str) -> Result<(), String> {
    let is_valid = |pair: &str| pair.is_empty() || pair.split_once('=').is_some_and(|(name, _)| !name.is_empty());
    match value.split(',').map(str::trim).find(|pair| !is_valid(pair)) {
        Some(pair) => Err(format!("{pair:?} is not NAME=VALUE; a comma in a value is written as %2C")),
        None => Ok(()),
    }
}

fn number(value: &str) -> Result<u32, String> {
    value.parse().map_err(|_| "is not a whole number".to_owned())
}

/// Parses a list of propagators. Returns whether it has that of W3C Trace Context.
fn propagators(value: &str) -> Result<bool, String> {
    let names: Vec<_> = value.split(',').map(|name| name.trim().to_lowercase()).collect();
    // `baggage` is accepted because the OpenTelemetry specification's default list includes it. It has no effect:
    // Warren's own calls forward no baggage.
    if names.iter().all(|name| ["tracecontext", "baggage", "none"].contains(&name.as_str())) {
        Ok(names.iter().any(|name| name == "tracecontext"))
    } else {
        Err("supported are tracecontext, baggage and none".to_owned())
    }
}

fn milliseconds(value: &str) -> Result<Duration, String> {
    let number = value.trim().parse::<u64>().ok().filter(|ms| *ms > 0);
    number.map(Duration::from_millis).ok_or_else(|| "is not a number of milliseconds above 0".to_owned())
}

/// Parses headers as NAME=VALUE; values in variables are percent-encoded.
pub(crate) fn headers<'a>(pairs: impl Iterator<Item = &'a str>, is_encoded: bool) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for pair in pairs.map(str::trim).filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').ok_or("headers are NAME=VALUE")?;
        let (name, value) = (name.trim(), value.trim());
        let value = if is_encoded { percent_decode_str(value).collect() } else { value.as_bytes().to_vec() };
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| format!("{name:?} is not a header's name"))?;
        let value = HeaderValue::from_bytes(&value).map_err(|_| format!("the value of {name} has invalid characters"));
        let mut value = value?;
        // Not to be shown by Debug.
        value.set_sensitive(true);
        headers.append(name, value);
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRPC: &str = "http://127.0.0.1:4317";

    fn settings(
        signal: Signal,
        endpoint: &str,
        set: &[(&'static str, &str)],
    ) -> Result<Option<Settings>, InvalidEndpoint> {
        let variable = |name: &str| set.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
        let found = Settings::of(signal, Some(endpoint), None, variable)?;
        MetricSettings::of(variable)?;
        Ok(found)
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
        for (value, expected) in
            [("", true), ("tracecontext,baggage", true), ("Baggage, TraceContext", true), ("none", false)]
        {
            let found = right(Signal::Traces, GRPC, &[("OTEL_PROPAGATORS", value)]);
            assert_eq!(found.continues_traces, expected, "{value}");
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
    fn unsupported_otel_values_are_named_in_errors() {
        for (name, value, expected) in [
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json", "http/json: supported are grpc and http/protobuf"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "10s", "10s: is not a number of milliseconds"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "zstd", "supported are gzip and none"),
            ("OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", "lowmemory", "cumulative and delta"),
            ("OTEL_METRICS_EXPORTER", "console", "otlp, prometheus and none"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "secret", "HEADERS=...: headers are NAME=VALUE"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "a b=c", "is not a header's name"),
            (
                "OTEL_EXPORTER_OTLP_CLIENT_KEY",
                "/key.pem",
                "CLIENT_KEY=/key.pem: needs OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE",
            ),
            ("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", "collector:4317", "supported are http://HOST:PORT"),
            ("OTEL_EXPORTER_OTLP_INSECURE", "yes", "INSECURE=yes: supported are true and false"),
            ("OTEL_SDK_DISABLED", "1", "DISABLED=1: supported are true and false"),
            ("OTEL_RESOURCE_ATTRIBUTES", "a=1,team:shop", "\"team:shop\" is not NAME=VALUE"),
            ("OTEL_PROPAGATORS", "b3", "PROPAGATORS=b3: supported are tracecontext, baggage and none"),
            ("OTEL_METRICS_EXEMPLAR_FILTER", "always_on", "supported are always_off and trace_based"),
            ("OTEL_ATTRIBUTE_COUNT_LIMIT", "9", "this variable is not supported; unset it"),
        ] {
            let refused = settings(Signal::Metrics, GRPC, &[(name, value)]).expect_err(name).to_string();
            assert!(refused.starts_with("OTEL_") && refused.contains(expected), "{refused}");
        }
        for (name, value) in [
            ("OTEL_TRACES_SAMPLER", "jaeger_remote"),
            ("OTEL_TRACES_SAMPLER_ARG", "10%"),
            ("OTEL_BSP_SCHEDULE_DELAY", "5s"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "0"),
            ("OTEL_SPAN_EVENT_COUNT_LIMIT", "many"),
            ("OTEL_LINK_ATTRIBUTE_COUNT_LIMIT", "9"),
        ] {
            let refused = settings(Signal::Traces, GRPC, &[(name, value)]).expect_err(name).to_string();
            assert!(refused.starts_with(name), "{refused}");
        }
    }
}
