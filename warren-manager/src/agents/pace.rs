//! Rate limits by tokio's clock, which the simulation and tests control.

use std::{
    hash::Hash,
    num::NonZeroU32,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use governor::{
    Quota, RateLimiter,
    clock::Clock,
    state::{InMemoryState, NotKeyed, keyed::HashMapStateStore},
};

/// The fewest keys at which those that have not been used lately are forgotten.
const TIDY: usize = 1024;

/// A rate limit: `burst` times at once, then once per `pause`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// How many times are allowed at once.
    pub burst: u32,
    /// The time until one more is allowed.
    pub pause: Duration,
}

impl Pace {
    fn quota(self) -> Quota {
        let quota = Quota::with_period(self.pause).expect("each pace has a pause");
        quota.allow_burst(NonZeroU32::new(self.burst).expect("each pace has a burst"))
    }
}

#[derive(Clone, Copy, Debug)]
struct TokioClock;

impl Clock for TokioClock {
    type Instant = Instant;

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }
}

/// A rate limit that delays its caller.
#[derive(Debug)]
pub(crate) struct Throttle {
    burst: u32,
    limiter: RateLimiter<NotKeyed, InMemoryState, TokioClock>,
}

impl Throttle {
    pub(crate) fn new(pace: Pace) -> Self {
        Self { burst: pace.burst, limiter: RateLimiter::direct_with_clock(pace.quota(), TokioClock) }
    }

    /// Waits until `count` times are allowed, or a whole burst if that is less.
    pub(crate) async fn wait_for(&self, count: u32) {
        let Some(count) = NonZeroU32::new(count.min(self.burst)) else { return };
        while let Err(not_until) = self.limiter.check_n(count).expect("it is at most a burst") {
            tokio::time::sleep(not_until.wait_time_from(TokioClock.now())).await;
        }
    }
}

/// A separate rate limit for each key. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct RateLimits<K: Clone + Eq + Hash> {
    limiter: Arc<RateLimiter<K, HashMapStateStore<K>, TokioClock>>,
    /// The number of keys at which the next ones are forgotten.
    tidy_at: Arc<AtomicUsize>,
}

impl<K: Clone + Eq + Hash> RateLimits<K> {
    pub(crate) fn new(pace: Pace) -> Self {
        let limiter = Arc::new(RateLimiter::hashmap_with_clock(pace.quota(), TokioClock));
        Self { limiter, tidy_at: Arc::new(TIDY.into()) }
    }

    /// Whether this key is within its rate limit. If so, counts one time for it.
    pub(crate) fn allows(&self, key: &K) -> bool {
        if self.limiter.len() >= self.tidy_at.load(Ordering::Relaxed) {
            self.limiter.retain_recent();
            self.tidy_at.store(TIDY.max(self.limiter.len() * 2), Ordering::Relaxed);
        }
        self.limiter.check_key(key).is_ok()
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
        assert_eq!(paces.limiter.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_throttle_delays_its_caller() {
        let allowance = Throttle::new(PACE);
        let began = tokio::time::Instant::now();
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
