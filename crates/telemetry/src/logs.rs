//! Logging to stderr, one line per event.

use std::io::IsTerminal as _;

use tracing_subscriber::{
    EnvFilter, Layer as _,
    filter::{FilterExt as _, filter_fn},
    fmt,
    prelude::*,
};

use crate::signals::Signals;

/// Log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Style {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Starts logging to stderr, and to the OTLP collector if `signals` has one. `filter` uses `tracing_subscriber`'s
/// syntax (`info`, `warren_agent=debug`); an invalid filter is treated as `info`. Does nothing if logging has already
/// been started.
pub fn init(filter: &str, style: Style, signals: &Signals) {
    let filter = quiet(filter);
    let layer = fmt::layer().with_writer(std::io::stderr).with_ansi(std::io::stderr().is_terminal());
    let stderr = match style {
        Style::Text => layer.with_target(false).boxed(),
        Style::Json => layer.json().boxed(),
    };
    // Log only events: spans are for traces.
    let events = parse(&filter).and(filter_fn(|metadata| metadata.is_event()));
    let registry = tracing_subscriber::registry();
    // Exclude the exporter's own transport: exporting its log events would create new ones.
    let exported = parse(&format!(
        "{filter},h2=off,hyper=off,hyper_util=off,tonic=off,tower=off,opentelemetry=off,warren_telemetry::signals=off"
    ));
    let started = registry.with(stderr.with_filter(events)).with(signals.traces()).with(signals.logs(exported));
    // Fails if a subscriber is already installed, which is then used.
    drop(started.try_init());
}

/// Returns the filter unchanged, or an error if it is invalid.
pub(crate) fn checked(filter: &str) -> Result<String, String> {
    // A bare word that is not a level would be taken as a module's name, and turn off all other output.
    let is_unknown =
        |rule: &&str| !rule.contains(['=', '[']) && rule.trim().parse::<tracing::level_filters::LevelFilter>().is_err();
    if let Some(rule) = filter.split(',').find(is_unknown) {
        return Err(format!("{rule:?} is not a level: use error, warn, info, debug or trace, or MODULE=LEVEL"));
    }
    EnvFilter::try_new(filter).map(|_| filter.to_owned()).map_err(|error| error.to_string())
}

fn parse(filter: &str) -> EnvFilter {
    EnvFilter::try_new(filter).unwrap_or_else(|_| EnvFilter::new("info"))
}

/// Adds rules for libraries that log every entry, file, connection or request, unless the filter names them. Openraft
/// would log ten warnings per second for an unreachable member, and remote clients could fill the log at will.
pub fn quiet(filter: &str) -> String {
    const CHATTY: [(&str, &str); 8] = [
        ("openraft", "error"),
        ("raft_log", "warn"),
        ("chunked_wal", "warn"),
        ("rustls", "error"),
        ("h2", "error"),
        ("hyper", "error"),
        ("hickory_server", "error"),
        ("hickory_proto", "error"),
    ];
    let mut quiet = filter.to_owned();
    for (library, level) in CHATTY.into_iter().filter(|(library, _)| !filter.contains(library)) {
        quiet.push_str(&format!(",{library}={level}"));
    }
    quiet
}
