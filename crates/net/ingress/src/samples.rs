//! Outcomes of requests by container, from which the leader judges deployments. Each attempt counts for the container
//! that it went to, so a retry does not hide a failure. Those before a container is first ready count for nothing.

use std::{
    collections::HashMap,
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use http::StatusCode;
use parking_lot::{Mutex, MutexGuard};
use warren_measurements::Distribution;
use warren_proto::v1;

/// How long the counts of a removed container are kept at least: its replacement is compared with them.
const KEPT: Duration = Duration::from_secs(300);

/// A request counts as failed if clients have waited this long for the container in vain. Browsers cancel many sooner.
const PATIENCE: Duration = Duration::from_secs(1);

/// The counts of the containers that are ready or have been, by container ID.
#[derive(Debug, Default)]
pub(crate) struct Samples(HashMap<String, Sampled>);

/// Counts the requests to one container, on all its ports.
#[derive(Debug, Default)]
pub(crate) struct Tally(Mutex<Totals>);

/// A request that awaits its response. If it is dropped, the client has given up.
pub(crate) struct Unanswered<'a> {
    tally: &'a Tally,
    began: Instant,
    /// For a request with a body: whether the container waits for the rest of it.
    is_clients_turn: Option<&'a (dyn Fn() -> bool + Sync)>,
    /// Returns the times of its route, if it has one.
    times_of_route: &'a (dyn Fn() -> Option<Distribution> + Sync),
    /// Set if the client gives up through the container's fault.
    is_abandoned: &'a mut bool,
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
    rejected: u64,
    latencies: Distribution,
    /// Requests without a body that await their response. An upload may take any time.
    open: u64,
    /// Time since the last response in which clients that gave up were waiting.
    waited_in_vain: Duration,
    /// When the last of them gave up.
    given_up_at: Option<Instant>,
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
                if let Some(known) = next.get_mut(&endpoint.container_id) {
                    known.removed = None;
                } else if endpoint.healthy {
                    let new = Sampled { service: service.name.clone(), tally: Arc::default(), removed: None };
                    next.insert(endpoint.container_id.clone(), new);
                }
            }
        }
        next.retain(|_, sampled| sampled.removed.is_none_or(|at| now.saturating_duration_since(at) < KEPT));
        Self(next)
    }

    /// Returns what counts a container's requests; `None` if it has never been ready.
    pub(crate) fn tally(&self, container: &str) -> Option<Arc<Tally>> {
        self.0.get(container).map(|sampled| Arc::clone(&sampled.tally))
    }

    /// Returns the samples of these services' containers, in no particular order.
    pub(crate) fn of(&self, services: &[String]) -> Vec<v1::ContainerSample> {
        let wanted = self.0.iter().filter(|(_, sampled)| services.contains(&sampled.service));
        let samples = wanted.map(|(id, sampled)| {
            let totals = sampled.tally.totals();
            v1::ContainerSample {
                container_id: id.clone(),
                requests: Some(totals.requests),
                latency_buckets: totals.latencies.buckets().collect(),
                open_requests: totals.open,
                rejected_requests: Some(totals.rejected),
                ..Default::default()
            }
        });
        samples.collect()
    }
}

impl Tally {
    fn totals(&self) -> MutexGuard<'_, Totals> {
        self.0.lock()
    }

    pub(crate) fn begin<'a>(
        &'a self,
        began: Instant,
        is_clients_turn: Option<&'a (dyn Fn() -> bool + Sync)>,
        times_of_route: &'a (dyn Fn() -> Option<Distribution> + Sync),
        is_abandoned: &'a mut bool,
    ) -> Unanswered<'a> {
        self.totals().open += u64::from(is_clients_turn.is_none());
        Unanswered { tally: self, began, is_clients_turn, times_of_route, is_abandoned }
    }

    /// Counts a request whose response began after `took`.
    pub(crate) fn answered(&self, status: StatusCode, took: Duration) {
        let slot = warren_histogram::slot(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
        let mut totals = self.totals();
        totals.count(status.as_u16() >= 500);
        totals.rejected += u64::from(status.is_client_error());
        totals.waited_in_vain = Duration::ZERO;
        totals.latencies.add(Distribution::BUCKETS.start + slot as i32, 1);
    }

    /// Counts a request that got no response, through the container's fault.
    pub(crate) fn failed(&self) {
        self.totals().count(true);
    }
}

impl Totals {
    fn count(&mut self, has_failed: bool) {
        self.requests.count += 1;
        self.requests.failures += u64::from(has_failed);
    }

    /// Counts a request whose client has given up, and returns whether that is a failure. The waits of impatient clients
    /// add up until the container answers; those at the same time, like the requests of one page, count once.
    fn give_up(&mut self, began: Instant, now: Instant, route: Option<&Distribution>) -> bool {
        let waited = now - began;
        let quantile =
            |times: &Distribution, quantile| Duration::from_secs_f64(times.quantile(quantile).unwrap_or(0.0));

        // Visitors leave a site with long polls in the middle of one.
        let has_failed = if let Some(polls) = route.filter(|route| quantile(route, 0.5) > PATIENCE) {
            waited >= quantile(polls, 0.99)
        } else {
            let uncounted_since = self.given_up_at.replace(now).map_or(began, |previous| previous.max(began));
            self.waited_in_vain += now - uncounted_since;
            // The container's times include the polls of other routes, and the route's the troubles of earlier containers.
            let of_container = quantile(&self.latencies, 0.99);
            let usual = route.map_or(of_container, |route| quantile(route, 0.99).min(of_container));
            self.waited_in_vain.max(waited) >= PATIENCE.max(usual)
        };
        self.count(has_failed);
        has_failed
    }
}

impl Unanswered<'_> {
    /// Ends the wait, and leaves it to the caller to count the outcome.
    pub(crate) fn disarm(self) {
        self.tally.totals().open -= u64::from(self.is_clients_turn.is_none());
        mem::forget(self);
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        let route = (self.times_of_route)();
        let mut totals = self.tally.totals();
        totals.open -= u64::from(self.is_clients_turn.is_none());
        *self.is_abandoned = !self.is_clients_turn.is_some_and(|check| check())
            && totals.give_up(self.began, Instant::now(), route.as_ref());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn giving_up_is_a_failure_after_a_second_without_a_response() {
        let (tally, start) = (Tally::default(), Instant::now());
        let at = |milliseconds| start + Duration::from_millis(milliseconds);
        let fails = |(from, to)| tally.totals().give_up(at(from), at(to), None);
        assert_eq!([(0, 400); 6].map(fails), [false; 6], "a visitor closes a tab");
        assert_eq!([(500, 900), (1000, 1400)].map(fails), [false, true], "the container hangs");
        tally.answered(StatusCode::OK, Duration::ZERO);
        assert_eq!([(2000, 2400), (0, 2500)].map(fails), [false, true]);
        tally.answered(StatusCode::OK, Duration::from_secs(25));
        assert!(!fails((3000, 20_000)), "a long poll");
    }

    /// Returns the times of requests that have taken so many milliseconds.
    fn times(milliseconds: &[u64]) -> Distribution {
        let mut histogram = warren_histogram::Histogram::EMPTY;
        milliseconds.iter().for_each(|time| histogram.observe(time * 1_000_000));
        (&histogram).into()
    }

    #[test]
    fn polls_excuse_only_the_waits_of_their_own_route() {
        let (tally, start) = (Tally::default(), Instant::now());
        let (page, poll) = (&times(&[20]), &times(&[25_000]));
        tally.answered(StatusCode::OK, Duration::from_secs(25));
        let fails = |(from, to, route)| {
            let at = |milliseconds| start + Duration::from_millis(milliseconds);
            tally.totals().give_up(at(from), at(to), Some(route))
        };
        assert_eq!([(0, 20_000, poll), (19_900, 20_000, page)].map(fails), [false; 2], "a visitor closes a tab");
        assert_eq!([(20_000, 25_000, page), (20_000, 50_000, poll)].map(fails), [true; 2], "the container hangs");
    }

    #[test]
    fn an_earlier_delay_of_a_route_excuses_no_new_container() {
        let (route, start) = (times(&[20, 20, 20, 30_000]), Instant::now());
        assert!(Tally::default().totals().give_up(start, start + Duration::from_secs(10), Some(&route)));
    }

    #[test]
    fn a_container_is_counted_from_when_it_is_first_ready() {
        let web = |healthy| {
            let endpoints = vec![v1::Endpoint { container_id: "a".to_owned(), healthy, ..Default::default() }];
            [v1::ServiceEntry { endpoints, ..Default::default() }]
        };
        let starting = Samples::default().next(&web(false), Instant::now());
        assert!(starting.tally("a").is_none());
        let broken = starting.next(&web(true), Instant::now()).next(&web(false), Instant::now());
        assert!(broken.tally("a").is_some());
    }

    #[test]
    fn counts_expire_some_time_after_their_container_was_removed() {
        let endpoints = vec![v1::Endpoint { container_id: "a".to_owned(), healthy: true, ..Default::default() }];
        let web = v1::ServiceEntry { name: "web".to_owned(), endpoints, ..Default::default() };
        let (names, now) = ([web.name.clone()], Instant::now());
        let listed = Samples::default().next(&[web], now);
        listed.tally("a").expect("it is ready").answered(StatusCode::OK, Duration::from_millis(2100));
        assert_eq!(listed.of(&["db".to_owned()]), []);
        let removed = listed.next(&[], now + 2 * KEPT);
        assert_eq!(removed.of(&names)[0].latency_buckets, [(8, 1)].into());
        assert_eq!(removed.next(&[], now + 3 * KEPT).of(&names), []);
    }
}
