//! Formats durations for people.

use std::time::Duration;

/// Formats a duration in seconds, minutes, hours or days, like `12s` or `3m`.
#[must_use]
pub fn coarse(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        7200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Appends the elapsed time to the agent's reason why a container is not ready: `not listening on 80/tcp after
/// 12s`. A reason that describes a configuration mistake, such as listening on an undeclared port, is returned
/// unchanged: waiting does not help there.
#[must_use]
pub fn not_ready_after(reason: &str, lasts: Duration) -> String {
    let is_plain = reason.starts_with("not ") && !reason.contains(',');
    if is_plain { format!("{reason} after {}", coarse(lasts)) } else { reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_elapsed_time_is_shown_where_waiting_may_help() {
        for (reason, expected) in [
            ("not listening on 80/tcp", "not listening on 80/tcp after 3m"),
            (
                "listens on 127.0.0.1:80 only (not on 0.0.0.0 or ::)",
                "listens on 127.0.0.1:80 only (not on 0.0.0.0 or ::)",
            ),
            ("not listening on 80/tcp, but on 81/tcp", "not listening on 80/tcp, but on 81/tcp"),
        ] {
            assert_eq!(not_ready_after(reason, Duration::from_secs(200)), expected);
        }
    }
}
