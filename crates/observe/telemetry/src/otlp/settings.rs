//! Exporter settings: the environment variables of the OpenTelemetry specification, in addition to Warren's options.
//!
//! As the specification demands, an unsupported value is ignored with a warning. Only an invalid endpoint or invalid
//! credentials are errors.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::ValueEnum;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use percent_encoding::percent_decode_str;

use super::{
    sdk::SdkSettings,
    variables::{self, BOOLEAN, Variables, one_of},
};

/// Default timeout of an export. Metrics of a failed export are part of the next one.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The ports that collectors use for OTLP.
const GRPC_PORT: u16 = 4317;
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
    pub(crate) metrics: MetricSettings,
    pub(crate) sdk: SdkSettings,
    /// One for each variable that is ignored.
    pub(crate) warnings: Vec<String>,
}

/// Settings that only apply to metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MetricSettings {
    pub(crate) interval: Option<Duration>,
    pub(crate) temporality: Temporality,
    /// Whether kernel histograms are exported with fixed buckets instead of exponential ones.
    pub(crate) explicit_buckets: Option<bool>,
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
            Self::Metrics => "/v1/metrics",
            Self::Traces => "/v1/traces",
            Self::Logs => "/v1/logs",
        }
    }
}

impl Settings {
    /// Reads the settings of one signal; `None` if it is not exported. `endpoint` is the default for all signals.
    ///
    /// # Errors
    ///
    /// When the endpoint or the credentials are invalid.
    pub(crate) fn of(
        signal: Signal,
        endpoint: Option<&str>,
        headers_file: Option<&Path>,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, InvalidEndpoint> {
        let mut variables = Variables::new(&variable, signal.variable());
        let Some((url, protocol)) = destination(signal, endpoint, &mut variables)? else { return Ok(None) };
        let mut timeout = variables.exporter("TIMEOUT", variables::timeout).unwrap_or(DEFAULT_TIMEOUT);
        if signal == Signal::Metrics
            && let Some(limit) = variables.parse("OTEL_METRIC_EXPORT_TIMEOUT", variables::timeout)
        {
            timeout = timeout.min(limit);
        }
        let headers = variables.of_exporter("HEADERS").map(|(variable, value)| {
            headers(value.split(','), true).map_err(|why| InvalidEndpoint::Variable {
                variable,
                value: "...".to_owned(),
                why,
            })
        });
        Ok(Some(Self {
            url,
            protocol,
            headers: headers.transpose()?.unwrap_or_default(),
            headers_file: headers_file.map(Path::to_owned),
            ca: variables.of_exporter("CERTIFICATE").map(|(_, path)| path.into()),
            identity: client_identity(&variables)?,
            timeout,
            is_compressed: variables
                .exporter("COMPRESSION", one_of(&[("gzip", true), ("none", false)]))
                .unwrap_or(true),
            metrics: MetricSettings::read(&mut variables),
            sdk: SdkSettings::read(&mut variables, if signal == Signal::Logs { "OTEL_BLRP" } else { "OTEL_BSP" }),
            warnings: variables.warnings,
        }))
    }
}

/// Returns the URL and the protocol of a signal; `None` if it is not exported.
fn destination(
    signal: Signal,
    general: Option<&str>,
    variables: &mut Variables<'_>,
) -> Result<Option<(String, Protocol)>, InvalidEndpoint> {
    let own_variable = format!("OTEL_EXPORTER_OTLP_{}_ENDPOINT", signal.variable());
    let own = variables.value(&own_variable);
    let given = own.as_deref().or(general).filter(|endpoint| !endpoint.is_empty());
    // /metrics is always served.
    let exporters = [("otlp", true), ("prometheus", false), ("none", false)];
    let is_wanted = variables.any_in_list(&format!("OTEL_{}_EXPORTER", signal.variable()), &exporters);
    if !is_wanted.unwrap_or(given.is_some()) || variables.parse("OTEL_SDK_DISABLED", one_of(BOOLEAN)) == Some(true) {
        return Ok(None);
    }

    // Collectors accept both encodings of HTTP at the same URL.
    let protocols = [("grpc", Protocol::Grpc), ("http/protobuf", Protocol::Http), ("http/json", Protocol::Http)];
    let protocol = variables.exporter("PROTOCOL", one_of(&protocols));
    let given =
        given.unwrap_or(if protocol == Some(Protocol::Http) { DEFAULT_HTTP_ENDPOINT } else { DEFAULT_GRPC_ENDPOINT });
    // The endpoint's own scheme overrides `INSECURE`. If `INSECURE` is not set, the endpoint must have a scheme.
    let given = match variables.exporter("INSECURE", one_of(BOOLEAN)).filter(|_| !given.contains("://")) {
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

    let trimmed = given.trim_end_matches('/');
    let without_path = Signal::value_variants().iter().find_map(|signal| trimmed.strip_suffix(signal.http_path()));
    let protocol = protocol.unwrap_or(match (uri.port_u16(), without_path) {
        (Some(GRPC_PORT), _) => Protocol::Grpc,
        (Some(HTTP_PORT), _) | (_, Some(_)) => Protocol::Http,
        _ => Protocol::Grpc,
    });
    let url = match protocol {
        // The signal's own endpoint is used as it is.
        Protocol::Http if own.is_none() => format!("{}{}", without_path.unwrap_or(trimmed), signal.http_path()),
        _ => given,
    };
    Ok(Some((url, protocol)))
}

/// Returns the files with the client's certificate and its key.
fn client_identity(variables: &Variables<'_>) -> Result<Option<(PathBuf, PathBuf)>, InvalidEndpoint> {
    let ((variable, value), missing) =
        match ["CLIENT_CERTIFICATE", "CLIENT_KEY"].map(|name| variables.of_exporter(name)) {
            [Some((_, certificate)), Some((_, key))] => return Ok(Some((certificate.into(), key.into()))),
            [None, None] => return Ok(None),
            [Some(given), None] => (given, "KEY"),
            [None, Some(given)] => (given, "CERTIFICATE"),
        };
    Err(InvalidEndpoint::Variable { variable, value, why: format!("needs OTEL_EXPORTER_OTLP_CLIENT_{missing}") })
}

impl MetricSettings {
    fn read(variables: &mut Variables<'_>) -> Self {
        use Temporality::{Cumulative, Delta};
        let temporalities = [("cumulative", Cumulative), ("delta", Delta), ("lowmemory", Delta)];
        let aggregations = [("explicit_bucket_histogram", true), ("base2_exponential_bucket_histogram", false)];
        // Exemplars always have a trace, so `always_on` adds none.
        let filters = [("trace_based", false), ("always_on", false), ("always_off", true)];
        Self {
            interval: variables.parse("OTEL_METRIC_EXPORT_INTERVAL", variables::period),
            temporality: variables
                .parse("OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", one_of(&temporalities))
                .unwrap_or_default(),
            explicit_buckets: variables
                .parse("OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION", one_of(&aggregations)),
            omits_exemplars: variables.parse("OTEL_METRICS_EXEMPLAR_FILTER", one_of(&filters)).unwrap_or(false),
        }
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
mod tests;
