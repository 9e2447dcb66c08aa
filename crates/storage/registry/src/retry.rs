//! When a request is repeated.

use std::time::{Duration, SystemTime};

use reqwest::StatusCode;
use warren_backoff::Backoff;

/// It needs no maximum, because there are few attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::MAX);

/// Limits of the retries of one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retries {
    attempts: u32,
    max_delay: Duration,
}

impl Retries {
    /// As many attempts as containerd makes.
    pub(crate) const REGISTRY: Self = Self { attempts: 5, max_delay: Duration::from_secs(60) };
    /// Less, because the registry remains to be tried.
    pub(crate) const MIRROR: Self = Self { attempts: 3, max_delay: Duration::from_secs(3) };

    /// Returns the delay after the failure of an attempt, counted from 1; `None` if there is to be no other.
    pub(crate) fn delay(self, attempt: u32, requested: Duration) -> Option<Duration> {
        let is_retried = attempt < self.attempts && requested <= self.max_delay;
        is_retried.then(|| requested.max(BACKOFF.after_failures(attempt)))
    }
}

/// Whether the same request may get another status later.
pub(crate) fn is_temporary(status: StatusCode) -> bool {
    matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
        || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
}

/// Parses the value of `Retry-After`: seconds or a date (RFC 9110, 10.2.3).
pub(crate) fn requested_delay(value: &str, now: SystemTime) -> Option<Duration> {
    match value.trim().parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(value).ok()?.duration_since(now).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_and_are_never_shorter_than_requested() {
        let delays = |seconds| -> Vec<_> {
            let delays = (1..).map_while(|attempt| Retries::REGISTRY.delay(attempt, Duration::from_secs(seconds)));
            delays.map(|delay| delay.as_millis()).collect()
        };
        assert_eq!(delays(0), [250, 500, 1000, 2000]);
        assert_eq!(delays(1), [1000, 1000, 1000, 2000]);
        assert!(delays(3600).is_empty());
    }

    #[test]
    fn a_delay_is_requested_in_seconds_or_as_a_date() {
        let seconds = |value| requested_delay(value, SystemTime::UNIX_EPOCH).map(|delay| delay.as_secs());
        assert_eq!(["7", "Thu, 01 Jan 1970 00:00:09 GMT", "-1", "soon"].map(seconds), [Some(7), Some(9), None, None]);
    }
}
