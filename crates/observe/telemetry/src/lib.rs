//! Metrics, logs, health checks and the HTTP endpoint that serves them, for every Warren process.
//!
//! [`table`] defines each metric once: name, type, unit, labels, buckets and help. [`Meters`] provides OpenTelemetry
//! instruments for them. A [`Source`] contributes series that the SDK cannot represent, above all histograms aggregated
//! in the kernel. [`endpoint`] serves both in one exposition, together with the health checks.
//!
//! This crate does not decide what to measure: the components do.

mod access;
mod audience;
pub mod build;
pub mod cli;
pub mod endpoint;
mod exemplar;
mod exports;
pub mod exposition;
mod family;
mod health;
mod identity;
mod labels;
pub mod logs;
mod meters;
mod operations;
pub mod otlp;
mod process;
mod recipient;
mod relay;
mod selection;
mod semconv;
pub mod series;
mod set;
pub mod signals;
mod source;
pub mod stacks;
mod starts;
pub mod table;
mod workloads;

use cli::NativeHistograms;

pub use access::{Access, FileError};
pub use audience::{CONTAINER_SOURCE_PORTS, ClusterAddresses, is_private};
pub use exemplar::{Exemplar, Exemplars};
pub use health::{Checks, Outcome};
pub use identity::{Identity, name_host};
pub use labels::Labels;
pub use meters::{GaugeObserver, Meters, Observation};
pub use operations::Operations;
pub use process::{ProcessSource, keep_memory_private};
pub use relay::Relay;
pub use selection::{Rule, Selection};
pub use series::{Exponential, Key, Measurement, Series, StartTime, exponential};
pub use set::SeriesSet;
pub use source::Source;
pub use starts::{Dated, StartStore, StartTimes};
pub use workloads::{Description, Descriptions, split_image};

/// How a process exports its telemetry.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Whether scrapers can get native histograms.
    pub native_histograms: NativeHistograms,
    /// Access control of the metrics endpoint.
    pub access: Access,
    /// Which series are exported.
    pub selection: Selection,
    /// OTLP collector for metrics, if any.
    pub otlp: Option<otlp::Options>,
    /// Whether each program and workload has a resource of its own in OTLP.
    pub resources: bool,
    /// OTLP collector for the logs of containers, if any.
    pub logs: Option<otlp::settings::Settings>,
    /// OTLP collector for the traces of other processes, if any.
    pub traces: Option<otlp::settings::Settings>,
}

/// Formats an error with all its causes, for one line of a log.
#[must_use]
pub fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let next = error.to_string();
        // The kernel verifier's log has many lines: use only the first.
        let first_line = next.lines().next().unwrap_or_default();
        // Some errors include their cause in their text.
        if !text.contains(first_line) {
            text.push_str(": ");
            text.push_str(first_line);
        }
        cause = error.source();
    }
    text
}
