//! Prometheus exposition formats: text by default and, for scrapers that request them, OpenMetrics, which includes
//! exemplars, and protobuf, which includes native histograms too.

mod protobuf;
mod text;

use std::io::{self, Write};

use crate::family::Family;
use text::Syntax;

/// An exposition format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Prometheus's text format 0.0.4.
    Text,
    /// OpenMetrics's text format 1.0.0.
    OpenMetrics,
    /// Length-delimited `io.prometheus.client.MetricFamily` messages.
    Protobuf,
}

impl Format {
    /// Selects the format that an `Accept` header prefers. Without `has_native`, it is never protobuf, which has native
    /// histograms.
    #[must_use]
    pub fn negotiate(accept: &str, has_native: bool) -> Self {
        let mut best = (Self::Text, 0.0);
        for range in accept.split(',') {
            let mut parts = range.split(';').map(str::trim);
            let media = parts.next().unwrap_or_default().to_ascii_lowercase();
            let (mut quality, mut delimited, mut family, mut version) = (1.0f32, false, false, "1.0.0");
            for (name, value) in parts.filter_map(|parameter| parameter.split_once('=')) {
                let value = value.trim().trim_matches('"');
                match name.trim() {
                    "q" => quality = value.parse().unwrap_or(0.0),
                    "encoding" => delimited = value == "delimited",
                    "proto" => family = value == "io.prometheus.client.MetricFamily",
                    "version" => version = value,
                    _ => {}
                }
            }
            let format = match media.as_str() {
                "application/vnd.google.protobuf" if has_native && delimited && family => Self::Protobuf,
                "application/openmetrics-text" if version == "1.0.0" => Self::OpenMetrics,
                "text/plain" | "text/*" | "*/*" => Self::Text,
                _ => continue,
            };
            if quality > best.1 {
                best = (format, quality);
            }
        }
        best.0
    }

    /// The `Content-Type` of the response.
    #[must_use]
    pub fn content_type(self) -> &'static str {
        match self {
            Self::Text => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Protobuf => {
                "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited"
            }
        }
    }

    /// Encodes the metrics, and writes them in parts of many lines.
    pub(crate) fn encode(self, families: &[Family], out: &mut impl Write) -> io::Result<()> {
        match self {
            Self::Text => text::encode(families, Syntax::Classic, out),
            Self::OpenMetrics => text::encode(families, Syntax::OpenMetrics, out),
            Self::Protobuf => protobuf::encode(families, out),
        }
    }
}

#[cfg(test)]
mod tests;
