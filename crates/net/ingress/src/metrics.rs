//! Counts and durations of requests. They are labelled with the rule's host, not with the client's, so that clients
//! cannot create series.

use std::{
    collections::{BTreeMap, HashSet},
    mem,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use http::StatusCode;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{self, timeout},
};
use tokio_util::sync::CancellationToken;
use warren_connections::Permit;
use warren_histogram::Histogram;
use warren_proto::v1;
use warren_telemetry::{Measurement, Series, exponential};

use crate::{routes::RouteMetrics, span::Spans, waiting::Waiting};

/// How long the counts of a removed rule are kept at least, so that its last requests are scraped.
const KEPT: Duration = Duration::from_secs(300);

/// Requests of a host to a service.
#[derive(Debug)]
struct Counts {
    durations: Histogram,
    /// Until the container's response began. Only requests to which a container has responded.
    upstream: Histogram,
    /// By status code.
    responses: BTreeMap<u16, u64>,
    retries: u64,
    /// The part of the status 499 that is the fault of a container.
    abandoned: u64,
    /// Number of requests at the last check for unused counts.
    checked: u64,
}

impl Default for Counts {
    fn default() -> Self {
        Self {
            durations: Histogram::EMPTY,
            upstream: Histogram::EMPTY,
            responses: BTreeMap::new(),
            retries: 0,
            abandoned: 0,
            checked: 0,
        }
    }
}

impl Counts {
    fn add(&mut self, status: StatusCode, took: Duration, upstream: Option<Duration>, retries: u32) {
        self.retries += u64::from(retries);
        let nanoseconds = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.durations.observe(nanoseconds(took));
        if let Some(upstream) = upstream {
            self.upstream.observe(nanoseconds(upstream));
        }
        *self.responses.entry(status.as_u16()).or_default() += 1;
    }
}

/// Counts by service and result.
#[derive(Debug, Default)]
struct Results(Mutex<BTreeMap<(String, String), u64>>);

impl Results {
    fn add(&self, service: &str, result: String) {
        *self.0.lock().entry((service.to_owned(), result)).or_default() += 1;
    }

    fn series(&self, metric: &'static str) -> Vec<Series> {
        let counts = self.0.lock();
        let series = counts.iter().map(|((service, result), count)| {
            Series::new(metric, &[("backend", service), ("result", result)], Measurement::Counter(*count as f64))
        });
        series.collect()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Metrics {
    /// By host and service.
    counts: Mutex<BTreeMap<String, BTreeMap<String, Counts>>>,
    /// When unused counts were last removed.
    checked: Mutex<Option<Instant>>,
    /// Copies of requests for mirrors.
    copies: Results,
    /// Connections that are forwarded as they are.
    connections: Results,
    pub(crate) routes: RouteMetrics,
    pub(crate) spans: Spans,
    /// Requests that wait because their ingress is paused.
    pub(crate) waiting: Waiting,
    /// Clients' connections.
    open: AtomicUsize,
    /// Connections with requests in progress.
    active: AtomicUsize,
}

impl Metrics {
    /// Records a response that was sent, or given up. `host` is that of the rule, and `service` the one that got the
    /// request, or the rule's first one if none did; both are empty if no rule matched. `upstream` is the time until the
    /// container's response began, if there was one.
    pub(crate) fn answered(
        &self,
        host: &str,
        service: &str,
        status: StatusCode,
        took: Duration,
        upstream: Option<Duration>,
        retries: u32,
    ) {
        let mut counts = self.counts.lock();
        if let Some(known) = counts.get_mut(host).and_then(|services| services.get_mut(service)) {
            known.add(status, took, upstream, retries);
        } else {
            let services = counts.entry(host.to_owned()).or_default();
            services.entry(service.to_owned()).or_default().add(status, took, upstream, retries);
        }
    }

    /// Records that the client of an [`answered`](Self::answered) request gave up because the container did not respond.
    pub(crate) fn abandoned(&self, host: &str, service: &str) {
        let mut counts = self.counts.lock();
        counts.entry(host.to_owned()).or_default().entry(service.to_owned()).or_default().abandoned += 1;
    }

    /// Removes the counts of hosts and services that are not in `current`, and have had no request for [`KEPT`].
    pub(crate) fn retain<'a>(&self, current: impl FnOnce() -> HashSet<(&'a str, &'a str)>) {
        self.retain_at(Instant::now(), current);
    }

    fn retain_at<'a>(&self, now: Instant, current: impl FnOnce() -> HashSet<(&'a str, &'a str)>) {
        let mut checked = self.checked.lock();
        if now.saturating_duration_since(*checked.get_or_insert(now)) < KEPT {
            return;
        }
        *checked = Some(now);
        let current = current();
        let mut counts = self.counts.lock();
        counts.retain(|host, services| {
            services.retain(|service, counts| {
                let count = counts.durations.count();
                mem::replace(&mut counts.checked, count) != count
                    || current.contains(&(host.as_str(), service.as_str()))
            });
            !services.is_empty()
        });
        self.routes.retain(|service| counts.values().any(|services| services.contains_key(service)));
        self.routes.check_use();
    }

    /// Records a copy of a request. `result` is the status code of the response, or the reason why there is none.
    pub(crate) fn mirrored(&self, service: &str, result: String) {
        self.copies.add(service, result);
    }

    /// Records a connection that is to be forwarded as it is, and whether it was.
    pub(crate) fn connected(&self, service: &str, result: &str) {
        self.connections.add(service, result.to_owned());
    }

    pub(crate) fn series(&self) -> Vec<v1::Series> {
        let counts = self.counts.lock();
        let counts: Vec<_> = counts
            .iter()
            .flat_map(|(host, services)| services.iter().map(move |(service, counts)| (host, service, counts)))
            .collect();
        let requests = counts.iter().flat_map(|(host, service, counts)| {
            let labels = [("host", host.as_str()), ("backend", service.as_str())];
            let count = Measurement::Counter(counts.durations.count() as f64);
            let abandoned = Measurement::Counter(counts.abandoned as f64);
            [
                Series::new("warren_ingress_requests_total", &labels, count),
                Series::new("warren_ingress_abandoned_requests_total", &labels, abandoned),
                Series::new("warren_ingress_retries_total", &labels, Measurement::Counter(counts.retries as f64)),
                Series::new(
                    "warren_ingress_request_duration_seconds",
                    &labels,
                    Measurement::from(exponential(&counts.durations)),
                ),
            ]
        });
        let forwarded = counts.iter().filter(|(_, _, counts)| counts.upstream.count() > 0);
        let upstream = forwarded.map(|(host, service, counts)| {
            let labels = [("host", host.as_str()), ("backend", service.as_str())];
            let durations = Measurement::from(exponential(&counts.upstream));
            Series::new("warren_ingress_upstream_duration_seconds", &labels, durations)
        });
        let responses = counts.iter().flat_map(|(host, service, counts)| {
            counts.responses.iter().map(move |(code, count)| (host, service, code.to_string(), count))
        });
        let responses = responses.map(|(host, service, code, count)| {
            let labels = [("host", host.as_str()), ("backend", service.as_str()), ("code", code.as_str())];
            Series::new("warren_ingress_responses_total", &labels, Measurement::Counter(*count as f64))
        });
        let mut results = self.copies.series("warren_ingress_mirrored_requests_total");
        results.extend(self.connections.series("warren_ingress_tcp_connections_total"));
        results.extend(self.routes.series());
        let (open, active) = (self.open.load(Ordering::Relaxed), self.active.load(Ordering::Relaxed));
        let connections = [("active", active), ("idle", open.saturating_sub(active))].map(|(state, count)| {
            Series::new("warren_ingress_connections", &[("state", state)], Measurement::Gauge(count as f64))
        });
        let waiting = Measurement::Gauge(self.waiting.paused() as f64);
        let waiting = [Series::new("warren_ingress_paused_requests", &[], waiting)];
        let lost = Measurement::Counter(self.spans.lost() as f64);
        let lost = [Series::new("warren_ingress_spans_lost_total", &[], lost)];
        let all =
            requests.chain(upstream).chain(responses).chain(results).chain(connections).chain(waiting).chain(lost);
        all.map(|series| series.to_proto()).collect()
    }
}

/// A connection is closed if its client has read nothing of its responses at this many checks in a row, and the
/// interval of the checks. Five minutes are Envoy's default. The kernel's buffers hide the progress of slow clients for
/// a while.
const UNREAD_CHECKS: u32 = 5;
const UNREAD_INTERVAL: Duration = Duration::from_secs(60);

/// A client's connection, also after it has switched to another protocol. Counted until it is dropped.
#[derive(Debug)]
pub(crate) struct Connection {
    metrics: Arc<Metrics>,
    permit: Permit<IpAddr>,
    /// Cancelled when the client does not send the rest of a request that has been answered.
    stalled: CancellationToken,
    /// Cancelled when the client must open another connection for further requests.
    retired: CancellationToken,
    /// Requests in progress.
    requests: AtomicUsize,
    /// Notified when a request begins while no other is in progress.
    began: Notify,
    /// When the last request ended.
    used: Mutex<time::Instant>,
    /// Responses that wait for the client to read.
    unread: AtomicUsize,
    /// Counts the parts of responses.
    progress: AtomicUsize,
}

impl Connection {
    pub(crate) fn new(metrics: &Arc<Metrics>, permit: Permit<IpAddr>) -> Arc<Self> {
        metrics.open.fetch_add(1, Ordering::Relaxed);
        Arc::new(Self {
            metrics: Arc::clone(metrics),
            permit,
            stalled: CancellationToken::new(),
            retired: CancellationToken::new(),
            requests: AtomicUsize::new(0),
            began: Notify::new(),
            used: Mutex::new(time::Instant::now()),
            unread: AtomicUsize::new(0),
            progress: AtomicUsize::new(0),
        })
    }

    pub(crate) fn stalled(&self) -> CancellationToken {
        self.stalled.clone()
    }

    /// Closes the connection after its current requests.
    pub(crate) fn retire(&self) {
        self.retired.cancel();
    }

    /// Resolves when the connection must be closed after its current requests.
    pub(crate) async fn retired(&self) {
        self.retired.cancelled().await;
    }

    /// Resolves when the connection must be closed at once: it has to make room for others, or the client has stopped
    /// sending or reading.
    pub(crate) async fn must_close(&self) {
        tokio::select! {
            () = self.permit.evicted() => {}
            () = self.stalled.cancelled() => {}
            () = self.stopped_reading() => {}
        }
    }

    /// Resolves when all requests have waited for the client to read for [`UNREAD_CHECKS`] intervals. One paused
    /// download must not end the other streams of an HTTP/2 connection.
    async fn stopped_reading(&self) {
        let mut checks = 0;
        while checks < UNREAD_CHECKS {
            let before = self.progress.load(Ordering::Relaxed);
            time::sleep(UNREAD_INTERVAL).await;
            let all_wait = self.unread.load(Ordering::Relaxed) >= self.requests.load(Ordering::Relaxed).max(1);
            let is_stuck = all_wait && self.progress.load(Ordering::Relaxed) == before;
            checks = if is_stuck { checks + 1 } else { 0 };
        }
    }

    /// Returns when the last request has ended, unless one is in progress.
    pub(crate) fn unused_since(&self) -> Option<time::Instant> {
        (self.requests.load(Ordering::Relaxed) == 0).then(|| *self.used.lock())
    }

    /// Resolves when there has been no request for this long.
    pub(crate) async fn unused_for(&self, longest: Duration) {
        loop {
            let left = longest.saturating_sub(self.unused_since().map_or(Duration::ZERO, |since| since.elapsed()));
            if left.is_zero() {
                return;
            }
            time::sleep(left).await;
        }
    }

    /// Resolves when a request is in progress, at the latest after `longest`.
    pub(crate) async fn in_use(&self, longest: Duration) {
        let began = self.began.notified();
        if self.requests.load(Ordering::Relaxed) == 0 {
            let _ = timeout(longest, began).await;
        }
    }

    /// Counts a request until the result is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> InProgress {
        if self.requests.fetch_add(1, Ordering::Relaxed) == 0 {
            self.metrics.active.fetch_add(1, Ordering::Relaxed);
            self.began.notify_waiters();
        }
        InProgress { connection: Arc::clone(self), is_unread: false }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.metrics.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A request in progress.
#[derive(Debug)]
pub(crate) struct InProgress {
    connection: Arc<Connection>,
    /// Whether its response waits for the client to read.
    is_unread: bool,
}

impl InProgress {
    /// Returns the metrics that include the request.
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.connection.metrics
    }

    /// Resolves when the request's connection must be closed at once.
    pub(crate) async fn must_close(&self) {
        self.connection.must_close().await;
    }

    /// Records that a part of the response is ready for the client, or else that the next one has not arrived yet.
    pub(crate) fn set_unread(&mut self, is_unread: bool) {
        self.connection.progress.fetch_add(usize::from(is_unread), Ordering::Relaxed);
        match (mem::replace(&mut self.is_unread, is_unread), is_unread) {
            (false, true) => _ = self.connection.unread.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.connection.unread.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.set_unread(false);
        let connection = &self.connection;
        *connection.used.lock() = time::Instant::now();
        if connection.requests.fetch_sub(1, Ordering::Relaxed) == 1 {
            connection.metrics.active.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unread_response_does_not_end_other_requests_of_its_connection() {
        let permit = warren_connections::Connections::new(1, 1).enter(IpAddr::from([192, 0, 2, 1]));
        let connection = Connection::new(&Arc::default(), permit);
        let is_closed = async || timeout(Duration::from_secs(3600), connection.must_close()).await.is_ok();
        let (mut download, upload) = (connection.begin(), connection.begin());
        download.set_unread(true);
        assert!(!is_closed().await);
        drop(upload);
        assert!(is_closed().await);
    }

    #[test]
    fn counts_of_removed_rules_expire() {
        let (metrics, start) = (Metrics::default(), Instant::now());
        for host in ["stays.example", "removed.example"] {
            metrics.answered(host, "web", StatusCode::OK, Duration::ZERO, None, 0);
        }
        let hosts_after = |periods: u32| {
            metrics.retain_at(start + KEPT * periods, || [("stays.example", "web")].into());
            metrics.counts.lock().keys().cloned().collect::<Vec<_>>()
        };
        assert_eq!([hosts_after(0).len(), hosts_after(1).len()], [2, 2]);
        assert_eq!(hosts_after(2), ["stays.example"]);
    }
}
