//! Command-line options for telemetry, shared by all programs.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};
use ipnet::IpNet;

use crate::{
    Access, Options, audience,
    identity::Identity,
    logs::{self, Style},
    otlp::{self, InvalidEndpoint, Signal, settings::Settings},
    selection::Selection,
    signals::Signals,
};

/// Whether native histograms are served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum NativeHistograms {
    /// For scrapers that request the protobuf format.
    #[default]
    Auto,
    /// Never: all scrapers get classic buckets as text. With native histograms on, Prometheus drops the classic buckets
    /// of histograms that have both, unless it is told to keep them.
    Off,
}

/// Options for logs, metrics and traces.
#[derive(Args, Clone, Debug)]
pub struct TelemetryArguments {
    /// Log filter, as `level` or `module=level,...`.
    #[arg(long, env = "WARREN_LOG", default_value = "info", value_parser = logs::checked)]
    pub log: String,
    /// Log in JSON, one object per line.
    #[arg(long, env = "WARREN_LOG_JSON")]
    pub log_json: bool,
    /// Native histograms: auto (served to scrapers that negotiate protobuf) or off.
    #[arg(long, env = "WARREN_METRICS_NATIVE_HISTOGRAMS", default_value = "auto", hide_possible_values = true)]
    pub metrics_native_histograms: NativeHistograms,
    /// PEM certificate to serve metrics over HTTPS; reloaded when the file changes.
    #[arg(long, env = "WARREN_METRICS_TLS_CERT", value_name = "FILE", requires = "metrics_tls_key")]
    pub metrics_tls_cert: Option<PathBuf>,
    /// PEM private key of --metrics-tls-cert.
    #[arg(long, env = "WARREN_METRICS_TLS_KEY", value_name = "FILE", requires = "metrics_tls_cert")]
    pub metrics_tls_key: Option<PathBuf>,
    /// File with the bearer token that /metrics requires (Authorization: Bearer ...); health endpoints require none.
    #[arg(long, env = "WARREN_METRICS_TOKEN_FILE", value_name = "FILE")]
    pub metrics_token_file: Option<PathBuf>,
    /// Further addresses or networks that may read /metrics without a token, comma-separated. This machine, the cluster's
    /// members and private addresses always may; containers only if their network is listed.
    #[arg(long, env = "WARREN_METRICS_ALLOW", value_name = "CIDR", value_delimiter = ',', value_parser = audience::network)]
    pub metrics_allow: Vec<IpNet>,
    /// Which series are exported.
    #[command(flatten)]
    pub selection: Selection,
    /// OTLP collector to push telemetry to: http(s)://HOST:PORT. By default, port 4318 or a path like /v1/metrics
    /// selects HTTP, and anything else gRPC. Another protocol, TLS, timeouts and sampling are set with OpenTelemetry's
    /// OTEL_* environment variables.
    #[arg(long, env = "OTEL_EXPORTER_OTLP_ENDPOINT", value_name = "URL")]
    pub otlp_endpoint: Option<String>,
    /// File with headers for the collector, one NAME=VALUE per line, such as an Authorization token; read before each
    /// push.
    #[arg(long, env = "WARREN_OTLP_HEADERS_FILE", value_name = "FILE")]
    pub otlp_headers_file: Option<PathBuf>,
    /// Seconds between pushes of metrics.
    #[arg(long, env = "WARREN_OTLP_INTERVAL_S", default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..))]
    pub otlp_interval_s: u64,
    /// Signals to push: metrics, traces, logs.
    #[arg(
        long,
        env = "WARREN_OTLP_SIGNALS",
        default_value = "metrics,traces,logs",
        value_delimiter = ',',
        hide_possible_values = true
    )]
    pub otlp_signals: Vec<Signal>,
    /// Also push metrics of OpenTelemetry's semantic conventions: rpc.server.call.duration and process.*.
    #[arg(long, env = "WARREN_OTLP_SEMANTIC_CONVENTIONS")]
    pub otlp_semantic_conventions: bool,
    /// Push the metrics of each workload with a resource of its own, and its calls as service graph metrics.
    #[arg(long, env = "WARREN_OTLP_RESOURCES")]
    pub otlp_resources: bool,
    /// Push metrics as the dashboards and alerts need them: with classic buckets, job, instance and up.
    #[arg(long, env = "WARREN_OTLP_LIKE_SCRAPE")]
    pub otlp_like_scrape: bool,
}

impl TelemetryArguments {
    /// Returns the export settings of a signal, if exported.
    fn settings(&self, signal: Signal) -> Result<Option<Settings>, InvalidEndpoint> {
        if !self.otlp_signals.contains(&signal) {
            return Ok(None);
        }
        let (endpoint, headers) = (self.otlp_endpoint.as_deref(), self.otlp_headers_file.as_deref());
        Settings::of(signal, endpoint, headers, |variable| std::env::var(variable).ok())
    }

    /// Returns the settings for metrics, and for the traces of other processes.
    #[must_use]
    pub fn options(&self) -> Options {
        // An invalid setting has ended the process in `start`.
        let otlp = self.settings(Signal::Metrics).ok().flatten().map(|settings| otlp::Options {
            settings,
            interval: Duration::from_secs(self.otlp_interval_s),
            semantic_conventions: self.otlp_semantic_conventions,
            resources: self.otlp_resources,
            like_scrape: self.otlp_like_scrape,
        });
        let access = Access {
            tls: self.metrics_tls_cert.clone().zip(self.metrics_tls_key.clone()),
            token: self.metrics_token_file.clone(),
            allowed: self.metrics_allow.clone(),
        };
        let traces = self.settings(Signal::Traces).ok().flatten();
        Options {
            native_histograms: self.metrics_native_histograms,
            access,
            selection: self.selection.clone(),
            otlp,
            resources: self.otlp_resources,
            logs: self.settings(Signal::Logs).ok().flatten(),
            traces,
        }
    }

    /// Starts logging, and the export of traces and logs. Must be called within tokio.
    ///
    /// # Errors
    ///
    /// When a setting of an exporter is invalid.
    pub fn start(&self, identity: &Identity) -> Result<Signals, InvalidEndpoint> {
        let metrics = self.settings(Signal::Metrics)?;
        let traces = self.settings(Signal::Traces)?;
        let logs = self.settings(Signal::Logs)?;
        let signals = Signals::start(identity, traces.as_ref(), logs.as_ref())?;
        let style = if self.log_json { Style::Json } else { Style::Text };
        logs::init(&self.log, style, &signals);
        let all = [metrics, traces, logs].into_iter().flatten();
        for warning in BTreeSet::from_iter(all.flat_map(|settings| settings.warnings)) {
            tracing::warn!("{warning}");
        }
        Ok(signals)
    }
}
