//! Exponential backoff. It neither sleeps nor draws random numbers, so planners and the simulation use it too.

use std::time::Duration;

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
    fn jitter_keeps_at_least_half() {
        assert_eq!([0.0, 0.5, 1.0].map(|random| with_jitter(Duration::from_secs(8), random).as_secs()), [4, 6, 8]);
    }
}
