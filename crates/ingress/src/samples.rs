//! Outcomes of requests by container, from which the leader judges deployments. Each attempt counts for the container
//! that it went to, so a retry does not hide a failure.

use std::{
    collections::{BTreeMap, HashMap},
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use http::StatusCode;
use warren_proto::v1;

/// How long the counts of a removed container are kept at least: its replacement is compared with them.
const KEPT: Duration = Duration::from_secs(300);

/// The counts of all containers of a configuration, ready or not, by container ID.
#[derive(Debug, Default)]
pub(crate) struct Samples(HashMap<String, Sampled>);

/// Counts the requests to one container, on all its ports.
#[derive(Debug, Default)]
pub(crate) struct Tally(Mutex<Totals>);

/// A request that awaits its response. If it is dropped, the client has given up. That is no failure, but the time
/// counts as its latency: otherwise a container that hangs would have no samples.
pub(crate) struct Unanswered<'a> {
    tally: &'a Tally,
    began: Instant,
}

#[derive(Clone, Debug)]
struct Sampled {
    service: String,
    tally: Arc<Tally>,
    /// When it left the configuration.
    removed: Option<Instant>,
}

#[derive(Debug, Default)]
struct Totals {
    requests: v1::Attempts,
    /// By bucket index. Few buckets are used, and a whole histogram would take 2 KiB for each container.
    latencies: BTreeMap<i32, u64>,
}

impl Samples {
    /// Returns the samples for the next configuration, which has these services. Counts carry over.
    pub(crate) fn next(&self, services: &[v1::ServiceEntry], now: Instant) -> Self {
        let mut next = self.0.clone();
        for sampled in next.values_mut() {
            sampled.removed.get_or_insert(now);
        }
        for service in services {
            for endpoint in &service.endpoints {
                let new = || Sampled { service: service.name.clone(), tally: Arc::default(), removed: None };
                next.entry(endpoint.container_id.clone()).or_insert_with(new).removed = None;
            }
        }
        next.retain(|_, sampled| sampled.removed.is_none_or(|at| now.saturating_duration_since(at) < KEPT));
        Self(next)
    }

    pub(crate) fn tally(&self, container: &str) -> Arc<Tally> {
        self.0.get(container).map(|sampled| Arc::clone(&sampled.tally)).unwrap_or_default()
    }

    /// Returns the samples of these services' containers, in no particular order.
    pub(crate) fn of(&self, services: &[String]) -> Vec<v1::ContainerSample> {
        let wanted = self.0.iter().filter(|(_, sampled)| services.contains(&sampled.service));
        let samples = wanted.map(|(id, sampled)| {
            let totals = sampled.tally.totals();
            v1::ContainerSample {
                container_id: id.clone(),
                requests: Some(totals.requests),
                latency_buckets: totals.latencies.clone(),
                ..Default::default()
            }
        });
        samples.collect()
    }
}

impl Tally {
    fn totals(&self) -> MutexGuard<'_, Totals> {
        // A panic could at worst lose one request.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(&self, began: Instant) -> Unanswered<'_> {
        Unanswered { tally: self, began }
    }

    /// Counts a request whose response began after `took`.
    pub(crate) fn answered(&self, status: StatusCode, took: Duration) {
        self.add(status.as_u16() >= 500, Some(took));
    }

    /// Counts a request that got no response, through the container's fault.
    pub(crate) fn failed(&self) {
        self.add(true, None);
    }

    fn add(&self, has_failed: bool, took: Option<Duration>) {
        let slot = took.map(|took| warren_histogram::slot(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX)));
        let mut totals = self.totals();
        totals.requests.count += 1;
        totals.requests.failures += u64::from(has_failed);
        if let Some(slot) = slot {
            *totals.latencies.entry(warren_histogram::FIRST_INDEX + slot as i32).or_default() += 1;
        }
    }
}

impl Unanswered<'_> {
    /// Ends the wait, and leaves it to the caller to count the outcome.
    pub(crate) fn disarm(self) {
        mem::forget(self);
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.tally.add(false, Some(self.began.elapsed()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_expire_some_time_after_their_container_was_removed() {
        let endpoints = vec![v1::Endpoint { container_id: "a".to_owned(), ..Default::default() }];
        let web = v1::ServiceEntry { name: "web".to_owned(), endpoints, ..Default::default() };
        let (names, now) = ([web.name.clone()], Instant::now());
        let listed = Samples::default().next(&[web], now);
        listed.tally("a").answered(StatusCode::OK, Duration::from_millis(2100));
        assert_eq!(listed.of(&["db".to_owned()]), []);
        let removed = listed.next(&[], now + 2 * KEPT);
        assert_eq!(removed.of(&names)[0].latency_buckets, BTreeMap::from([(8, 1)]));
        assert_eq!(removed.next(&[], now + 3 * KEPT).of(&names), []);
    }
}
