//! Exponential backoff. It neither sleeps nor draws random numbers, so planners and the simulation use it too.

use std::time::{Duration, SystemTime};

/// Doublings after which [`Backoff::after_failures`] stops growing, whatever the maximum is.
const MAX_DOUBLINGS: u32 = 16;

/// Delays that double with each consecutive failure, up to a maximum. To start again after a success, keep a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    /// A backoff whose delay after the first failure is `first`.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { next: first, max }
    }

    /// Counts a failure, and returns the delay after it.
    pub fn next_delay(&mut self) -> Duration {
        self.next_delay_at_least(Duration::ZERO)
    }

    /// Like [`Self::next_delay`], for a server that has asked for a delay. That may exceed the maximum, and later delays
    /// double from it.
    pub fn next_delay_at_least(&mut self, requested: Duration) -> Duration {
        let delay = self.next.max(requested);
        self.next = delay.saturating_mul(2).min(self.max);
        delay
    }

    /// Returns the delay after this many consecutive failures, for callers that store their number.
    #[must_use]
    pub fn after_failures(self, failures: u32) -> Duration {
        let doublings = failures.saturating_sub(1).min(MAX_DOUBLINGS);
        self.next.saturating_mul(1 << doublings).min(self.max)
    }
}

/// A limited number of retries with backoff. To start again after a success, keep a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retries {
    backoff: Backoff,
    limit: u32,
    failures: u32,
}

impl Retries {
    /// Allows `limit` retries after the first attempt.
    #[must_use]
    pub const fn new(limit: u32, backoff: Backoff) -> Self {
        Self { backoff, limit, failures: 0 }
    }

    /// Counts a failure, and returns the delay before the next attempt; `None` if there is to be none. That is also so if
    /// the server has `requested` a longer delay than the backoff's maximum.
    pub fn next_delay(&mut self, requested: Duration) -> Option<Duration> {
        if self.failures == self.limit || requested > self.backoff.max {
            return None;
        }
        self.failures += 1;
        Some(requested.max(self.backoff.after_failures(self.failures)))
    }

    /// Returns how many retries have been granted.
    #[must_use]
    pub fn used(&self) -> u32 {
        self.failures
    }
}

/// Returns the delay in a value of the header `Retry-After`, which has seconds or a date (RFC 9110, 10.2.3).
#[must_use]
pub fn retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    match value.trim().parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(value).ok()?.duration_since(now).ok(),
    }
}

/// Shortens a delay by up to half, so that clients that failed together do not retry together. `random` is between 0 and 1.
#[must_use]
pub fn with_jitter(delay: Duration, random: f64) -> Duration {
    delay.mul_f64(0.5 + random / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));

    #[test]
    fn delays_double_up_to_the_maximum_however_failures_are_counted() {
        let mut backoff = BACKOFF;
        assert_eq!([(); 5].map(|()| backoff.next_delay().as_secs()), [1, 2, 4, 5, 5]);
        let stored = [0, 1, 2, 3, 4, u32::MAX].map(|failures| BACKOFF.after_failures(failures).as_secs());
        assert_eq!(stored, [1, 1, 2, 4, 5, 5]);
    }

    #[test]
    fn a_requested_delay_may_exceed_the_maximum_once() {
        let mut backoff = BACKOFF;
        assert_eq!(backoff.next_delay_at_least(Duration::MAX), Duration::MAX);
        assert_eq!(backoff.next_delay().as_secs(), 5);
    }

    #[test]
    fn retries_are_limited_and_never_sooner_than_requested() {
        let delays = |requested| {
            let mut retries = Retries::new(3, BACKOFF);
            let delays = std::iter::from_fn(|| retries.next_delay(Duration::from_secs(requested)));
            delays.map(|delay| delay.as_secs()).collect::<Vec<_>>()
        };
        assert_eq!(delays(0), [1, 2, 4]);
        assert_eq!(delays(3), [3, 3, 4]);
        assert!(delays(6).is_empty());
    }

    #[test]
    fn a_delay_is_requested_in_seconds_or_as_a_date() {
        let seconds = |value| retry_after(value, SystemTime::UNIX_EPOCH).map(|delay| delay.as_secs());
        assert_eq!(["7", "Thu, 01 Jan 1970 00:00:09 GMT", "-1", "soon"].map(seconds), [Some(7), Some(9), None, None]);
    }

    #[test]
    fn jitter_keeps_at_least_half() {
        assert_eq!([0.0, 0.5, 1.0].map(|random| with_jitter(Duration::from_secs(8), random).as_secs()), [4, 6, 8]);
    }
}
