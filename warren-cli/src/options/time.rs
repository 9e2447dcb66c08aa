//! Points in time.

use std::time::{Duration, SystemTime};

use warren_manifest::parse;

/// Parses a timestamp, or a duration before now.
pub(crate) fn past(text: &str) -> Result<pbjson_types::Timestamp, String> {
    let time = match text.parse::<prost_types::Timestamp>() {
        Ok(time) => time,
        Err(_) => {
            let ago = parse::duration(text).map_err(|_| {
                format!("{text:?} is neither a timestamp, like 2026-11-22T10:00:00Z, nor a relative time, like 10m")
            })?;
            let ago = Duration::new(ago.seconds.unsigned_abs(), ago.nanos.unsigned_abs());
            SystemTime::now().checked_sub(ago).unwrap_or(SystemTime::UNIX_EPOCH).into()
        }
    };
    Ok(pbjson_types::Timestamp { seconds: time.seconds, nanos: time.nanos })
}
