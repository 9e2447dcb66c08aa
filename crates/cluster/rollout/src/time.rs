//! Times and durations of messages. A point in time is the duration since the Unix epoch.

use std::time::Duration;

/// Returns the time since the Unix epoch; zero if it is not set.
#[must_use]
pub fn unix(at: Option<pbjson_types::Timestamp>) -> Duration {
    span(at.map(|at| pbjson_types::Duration { seconds: at.seconds, nanos: at.nanos }))
}

/// Converts a duration; zero if it is negative or not set.
#[must_use]
pub fn span(duration: Option<pbjson_types::Duration>) -> Duration {
    duration.and_then(|duration| duration.try_into().ok()).unwrap_or_default()
}
