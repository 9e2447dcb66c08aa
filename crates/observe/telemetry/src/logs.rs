//! Logging to stderr, one line per event.

use std::io::IsTerminal as _;

use tracing::{Subscriber, level_filters::LevelFilter};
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
    // Fails if a subscriber is already installed, which is then used.
    drop(subscriber(filter, style, signals).try_init());
}

fn subscriber(filter: &str, style: Style, signals: &Signals) -> impl Subscriber + Send + Sync + use<> {
    let filter = quiet(filter);
    let layer = fmt::layer().with_writer(std::io::stderr).with_ansi(std::io::stderr().is_terminal());
    let stderr = match style {
        Style::Text => layer.with_target(false).boxed(),
        Style::Json => layer.json().boxed(),
    };
    // Log only events: spans are for traces. Without a hint here, the pair would have none, and every span of h2 and
    // openraft would be recorded.
    let events = parse(&filter).and(filter_fn(|metadata| metadata.is_event()).with_max_level_hint(LevelFilter::TRACE));
    let registry = tracing_subscriber::registry();
    // Exclude the exporter's own transport: exporting its log events would create new ones.
    let exported = parse(&format!(
        "{filter},h2=off,hyper=off,hyper_util=off,tonic=off,tower=off,opentelemetry=off,warren_telemetry::signals=off"
    ));
    registry.with(stderr.with_filter(events)).with(signals.traces()).with(signals.logs(exported))
}

/// Returns the filter unchanged, or an error if it is invalid.
pub(crate) fn checked(filter: &str) -> Result<String, String> {
    // A bare word that is not a level would be taken as a module's name, and turn off all other output.
    let is_unknown = |rule: &&str| !rule.contains(['=', '[']) && rule.trim().parse::<LevelFilter>().is_err();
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
    const CHATTY: [(&str, &str); 10] = [
        ("kube_client", "off"),
        ("kube_runtime", "off"),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_below_the_level_are_skipped_where_they_begin() {
        let level = |filter| subscriber(filter, Style::Text, &Signals::default()).max_level_hint();
        assert_eq!([level("info"), level("info,h2=debug")], [Some(LevelFilter::INFO), Some(LevelFilter::DEBUG)]);
    }
}
