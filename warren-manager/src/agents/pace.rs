//! Rate limits, implemented as token buckets.

use std::{collections::HashMap, hash::Hash, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// A rate limit: `burst` times at once, then once per `pause`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// How many times are allowed at once.
    pub burst: u32,
    /// The time until one more is allowed.
    pub pause: Duration,
}

/// The token bucket of a rate limit.
#[derive(Debug)]
pub(crate) struct TokenBucket {
    pace: Pace,
    left: f64,
    at: Instant,
}

impl TokenBucket {
    pub(crate) fn new(pace: Pace) -> Self {
        Self { pace, left: f64::from(pace.burst), at: Instant::now() }
    }

    /// Refills the bucket for the time since the last call.
    fn earn(&mut self) {
        let now = Instant::now();
        let earned = (now - self.at).as_secs_f64() / self.pace.pause.as_secs_f64();
        self.left = (self.left + earned).min(f64::from(self.pace.burst));
        self.at = now;
    }

    /// Takes one token if there is one.
    fn take(&mut self) -> bool {
        self.earn();
        let allowed = self.left >= 1.0;
        if allowed {
            self.left -= 1.0;
        }
        allowed
    }

    /// Takes `count` tokens, at most `burst`, and waits until they are earned.
    pub(crate) async fn wait_for(&mut self, count: u32) {
        self.earn();
        self.left -= f64::from(count.min(self.pace.burst));
        if self.left < 0.0 {
            tokio::time::sleep(self.pace.pause.mul_f64(-self.left)).await;
        }
    }

    fn is_whole(&mut self) -> bool {
        self.earn();
        self.left >= f64::from(self.pace.burst)
    }
}

/// A separate rate limit for each key. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct RateLimits<K> {
    pace: Pace,
    each: Arc<Mutex<Each<K>>>,
}

#[derive(Debug)]
struct Each<K> {
    of: HashMap<K, TokenBucket>,
    /// The number of entries at which full buckets are removed.
    tidy_at: usize,
}

const TIDY: usize = 1024;

impl<K: Clone + Eq + Hash> RateLimits<K> {
    pub(crate) fn new(pace: Pace) -> Self {
        Self { pace, each: Arc::new(Mutex::new(Each { of: HashMap::new(), tidy_at: TIDY })) }
    }

    /// Whether this key is within its rate limit. If so, takes one of its tokens.
    pub(crate) fn allows(&self, whose: &K) -> bool {
        let mut each = self.each.lock();
        if each.of.len() >= each.tidy_at {
            each.of.retain(|_, allowance| !allowance.is_whole());
            each.tidy_at = TIDY.max(each.of.len() * 2);
        }
        each.of.entry(whose.clone()).or_insert_with(|| TokenBucket::new(self.pace)).take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACE: Pace = Pace { burst: 3, pause: Duration::from_secs(2) };

    #[tokio::test(start_paused = true)]
    async fn each_client_has_its_own_rate_limit() {
        let paces = RateLimits::new(PACE);
        let allowed: Vec<_> = (0..5).map(|_| paces.allows(&"a")).collect();
        assert_eq!(allowed, [true, true, true, false, false]);
        assert!(paces.allows(&"b"));
        tokio::time::advance(Duration::from_secs(2)).await;
        assert!(paces.allows(&"a") && !paces.allows(&"a"));
        tokio::time::advance(Duration::from_secs(60)).await;
        let allowed: Vec<_> = (0..4).map(|_| paces.allows(&"a")).collect();
        assert_eq!(allowed, [true, true, true, false], "no more is earned than is allowed at once");
    }

    #[tokio::test(start_paused = true)]
    async fn rate_limits_of_idle_clients_are_forgotten() {
        let paces = RateLimits::new(PACE);
        for number in 0..TIDY {
            assert!(paces.allows(&number));
        }
        tokio::time::advance(Duration::from_secs(10)).await;
        assert!(paces.allows(&TIDY));
        assert_eq!(paces.each.lock().of.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn an_empty_token_bucket_delays_its_caller() {
        let mut allowance = TokenBucket::new(PACE);
        let began = Instant::now();
        for _ in 0..3 {
            allowance.wait_for(1).await;
        }
        assert_eq!(began.elapsed(), Duration::ZERO);
        allowance.wait_for(2).await;
        assert_eq!(began.elapsed().as_secs(), 4);
        allowance.wait_for(1000).await;
        assert_eq!(began.elapsed().as_secs(), 10, "never longer than for all of it");
    }
}
