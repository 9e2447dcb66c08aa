//! Counts and durations of requests by the route of their path, like `/users/*/orders` (ADR 77).
//!
//! A route is declared by its ingress, or learned from a service's successes. Paths without one, and the routes beyond the
//! limits, count as `other`. So no client can add more series than the limits allow.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use http::StatusCode;
use parking_lot::{Mutex, MutexGuard};
use warren_histogram::Histogram;
use warren_measurements::Distribution;
use warren_proto::v1;
use warren_routing::{RouteLearner, has_route};
use warren_telemetry::{Measurement, Series, exponential};

/// Maximum number of routes of a service, besides `other`: a table that people can read.
const MAX_PER_SERVICE: usize = 32;
/// Maximum number of routes of all services. Each takes 2 KiB here, and up to four series in every report to the leader.
const MAX_PER_NODE: usize = 512;
/// The number of routes from which a service may have no room for a new one: the learner keeps as many first segments.
const CROWDED: usize = 24;
/// The number of checks in a row without a request after which a route of such a service is forgotten: an hour's.
const IDLE_CHECKS: u8 = 12;

const OTHER: &str = "other";

/// A request that has ended.
pub(crate) struct EndedRequest<'a> {
    pub(crate) service: &'a str,
    /// In normal form.
    pub(crate) path: &'a str,
    pub(crate) status: StatusCode,
    /// Whether the client has given up because the container did not answer.
    pub(crate) is_abandoned: bool,
    /// The time until the container's response began, if there was one.
    pub(crate) upstream: Option<Duration>,
}

/// What an ingress says about the routes of one of its services.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServiceSettings {
    service: String,
    declared: Vec<String>,
    learn: Option<bool>,
}

/// The counts of all services.
#[derive(Debug, Default)]
pub(crate) struct RouteMetrics(Mutex<RoutedServices>);

#[derive(Debug, Default)]
struct RoutedServices {
    by_name: BTreeMap<String, RoutedService>,
    /// The number of their routes.
    routes: usize,
    /// Those under which they were counted.
    settings: BTreeSet<ServiceSettings>,
}

#[derive(Debug, Default)]
struct RoutedService {
    learner: RouteLearner,
    /// Boxed, because a map takes room for eleven.
    routes: BTreeMap<String, Box<RouteCounts>>,
    other: RouteCounts,
}

#[derive(Debug)]
struct RouteCounts {
    ok: u64,
    failed: u64,
    unanswered: u64,
    upstream: Histogram,
    /// The number of checks since its last request.
    idle_checks: u8,
}

// === impl ServiceSettings ===

impl ServiceSettings {
    pub(crate) fn new(service: &str, settings: &v1::RouteSettings) -> Self {
        Self { service: service.to_owned(), declared: settings.declared.clone(), learn: settings.learn }
    }
}

// === impl RouteMetrics ===

impl RouteMetrics {
    /// Counts a request of an ingress with these settings.
    pub(crate) fn add(&self, settings: &v1::RouteSettings, request: &EndedRequest<'_>) {
        let declared = declared_route(settings, request.path);
        let learns = settings.learn.unwrap_or(true);
        if settings.declared.is_empty() && !learns {
            return;
        }

        let RoutedServices { by_name, routes: all_routes, .. } = &mut *self.lock();
        let RoutedService { learner, routes, other } = match by_name.get_mut(request.service) {
            Some(known) => known,
            None => by_name.entry(request.service.to_owned()).or_default(),
        };
        // A response of the ingress itself, like a redirect to HTTPS, says nothing about a path.
        let is_success = request.upstream.is_some() && request.status.as_u16() < 400;
        let route = match declared {
            Some(declared) => Some(declared),
            None if learns => {
                if is_success {
                    learner.learn(request.path);
                }
                learner.route(request.path)
            }
            None => None,
        };

        let Some(route) = route else { return other.add(request) };
        if let Some(counts) = routes.get_mut(route) {
            return counts.add(request);
        }
        // Learned routes leave room for the declared ones.
        let reserved = match declared {
            Some(_) => 0,
            None => settings.declared.iter().filter(|route| !routes.contains_key(*route)).count(),
        };
        let has_room = routes.len() + reserved < MAX_PER_SERVICE && *all_routes < MAX_PER_NODE;
        if has_room && (is_success || declared.is_some()) {
            *all_routes += 1;
            routes.entry(route.to_owned()).or_default().add(request);
        } else {
            other.add(request);
        }
    }

    /// Returns the times of a path's route, if it has one.
    pub(crate) fn times(&self, settings: &v1::RouteSettings, service: &str, path: &str) -> Option<Distribution> {
        let services = self.lock();
        let RoutedService { learner, routes, .. } = services.by_name.get(service)?;
        let route = declared_route(settings, path).or_else(|| learner.route(path))?;
        Some((&routes.get(route)?.upstream).into())
    }

    /// Forgets the services whose settings have changed. That may have been done to get rid of a learned route.
    pub(crate) fn follow(&self, settings: BTreeSet<ServiceSettings>) {
        let mut services = self.lock();
        let differing = services.settings.symmetric_difference(&settings);
        let changed = BTreeSet::from_iter(differing.map(|settings| settings.service.clone()));
        services.settings = settings;
        drop(services);
        self.retain(|service| !changed.contains(service));
    }

    /// Forgets the routes that nobody asks for any more, where they keep others from being learned. Call it every 5 minutes.
    pub(crate) fn check_use(&self) {
        let RoutedServices { by_name, routes: all_routes, .. } = &mut *self.lock();
        let is_node_full = *all_routes >= MAX_PER_NODE;
        for RoutedService { learner, routes, .. } in by_name.values_mut() {
            let before = routes.len();
            routes.retain(|_, counts| {
                counts.idle_checks = counts.idle_checks.saturating_add(1);
                counts.idle_checks <= IDLE_CHECKS || (before < CROWDED && !is_node_full)
            });
            if routes.len() < before {
                *all_routes -= before - routes.len();
                learner.retain(&Vec::from_iter(routes.keys().map(String::as_str)));
            }
        }
    }

    /// Forgets all but some services.
    pub(crate) fn retain(&self, is_wanted: impl Fn(&str) -> bool) {
        let mut services = self.lock();
        services.by_name.retain(|name, _| is_wanted(name));
        services.routes = services.by_name.values().map(|service| service.routes.len()).sum();
    }

    pub(crate) fn series(&self) -> Vec<Series> {
        let mut series = Vec::new();
        for (name, service) in &self.lock().by_name {
            for (route, counts) in &service.routes {
                counts.export(name, route, &mut series);
            }
            service.other.export(name, OTHER, &mut series);
        }
        series
    }

    fn lock(&self) -> MutexGuard<'_, RoutedServices> {
        self.0.lock()
    }
}

fn declared_route<'a>(settings: &'a v1::RouteSettings, path: &str) -> Option<&'a str> {
    settings.declared.iter().map(String::as_str).find(|route| has_route(path, route))
}

// === impl RouteCounts ===

impl Default for RouteCounts {
    fn default() -> Self {
        Self { ok: 0, failed: 0, unanswered: 0, upstream: Histogram::EMPTY, idle_checks: 0 }
    }
}

impl RouteCounts {
    fn add(&mut self, request: &EndedRequest<'_>) {
        self.idle_checks = 0;
        if request.is_abandoned {
            self.unanswered += 1;
        } else if request.status.is_server_error() {
            self.failed += 1;
        } else {
            self.ok += 1;
        }
        if let Some(upstream) = request.upstream {
            self.upstream.observe(u64::try_from(upstream.as_nanos()).unwrap_or(u64::MAX));
        }
    }

    fn export(&self, service: &str, route: &str, series: &mut Vec<Series>) {
        let results = [("ok", self.ok), ("failed", self.failed), ("unanswered", self.unanswered)];
        for (result, count) in results.into_iter().filter(|(_, count)| *count > 0) {
            let labels = [("service", service), ("route", route), ("result", result)];
            series.push(Series::new(
                "warren_ingress_route_requests_total",
                &labels,
                Measurement::Counter(count as f64),
            ));
        }
        if self.upstream.count() > 0 {
            let labels = [("service", service), ("route", route)];
            let durations = Measurement::from(exponential(&self.upstream));
            series.push(Series::new("warren_ingress_route_duration_seconds", &labels, durations));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visit(metrics: &RouteMetrics, settings: &v1::RouteSettings, service: &str, path: &str, status: u16) {
        let status = StatusCode::from_u16(status).expect("a status");
        let request = EndedRequest { service, path, status, is_abandoned: false, upstream: Some(Duration::ZERO) };
        (0..10).for_each(|_| metrics.add(settings, &request));
    }

    fn routes(metrics: &RouteMetrics) -> BTreeSet<String> {
        let name = |series: &Series| ["service", "route"].map(|label| series.labels.get(label).unwrap()).join(" ");
        metrics.series().iter().map(name).collect()
    }

    #[test]
    fn only_successes_make_routes_unless_these_are_declared() {
        for (declared, learn, expected) in [
            (None, None, &["web /cart", "web other"][..]),
            (Some("/pay/*"), None, &["web /cart", "web /pay/*", "web other"]),
            (Some("/pay/*"), Some(false), &["web /pay/*", "web other"]),
            (None, Some(false), &[]),
        ] {
            let metrics = RouteMetrics::default();
            let settings = v1::RouteSettings { declared: Vec::from_iter(declared.map(str::to_owned)), learn };
            for (path, status) in [("/cart", 200), ("/admin", 404), ("/pay/ada", 500)] {
                visit(&metrics, &settings, "web", path, status);
            }
            assert_eq!(Vec::from_iter(routes(&metrics)), expected);
        }
    }

    #[test]
    fn a_path_has_the_times_of_its_route() {
        let (metrics, settings) = (RouteMetrics::default(), v1::RouteSettings::default());
        visit(&metrics, &settings, "web", "/cart/1", 200);
        let times = ["/cart/2", "/events"].map(|path| metrics.times(&settings, "web", path));
        assert_eq!(times.map(|times| times.is_some_and(|times| times.count() > 0)), [true, false]);
    }

    #[test]
    fn frequent_paths_add_no_routes_beyond_the_limits() {
        let metrics = RouteMetrics::default();
        let settings = v1::RouteSettings { declared: vec!["/checkout".to_owned()], learn: None };
        let crawl = |service: &str| {
            for (first, second) in ('a'..='j').flat_map(|first| ('a'..='j').map(move |second| (first, second))) {
                visit(&metrics, &settings, service, &format!("/{first}/{second}"), 200);
            }
        };
        crawl("web");
        visit(&metrics, &settings, "web", "/checkout", 500);
        assert_eq!(routes(&metrics).len(), MAX_PER_SERVICE + 1);
        assert!(routes(&metrics).contains("web /checkout"));

        (1..30).for_each(|number| crawl(&format!("web{number}")));
        assert_eq!(routes(&metrics).len(), MAX_PER_NODE + 30);
        metrics.retain(|_| false);
        crawl("next");
        assert_eq!(routes(&metrics).len(), MAX_PER_SERVICE);
    }

    #[test]
    fn routes_that_are_not_used_for_an_hour_make_room() {
        let (metrics, settings) = (RouteMetrics::default(), v1::RouteSettings::default());
        visit(&metrics, &settings, "api", "/rare", 200);
        ('a'..='z').for_each(|first| visit(&metrics, &settings, "web", &format!("/{first}"), 200));
        for _ in 0..=IDLE_CHECKS {
            ["/a", "/checkout"].into_iter().for_each(|path| visit(&metrics, &settings, "web", path, 200));
            assert!(!routes(&metrics).contains("web /checkout"));
            metrics.check_use();
        }
        visit(&metrics, &settings, "web", "/checkout", 200);
        assert_eq!(
            Vec::from_iter(routes(&metrics)),
            ["api /rare", "api other", "web /a", "web /checkout", "web other"]
        );
    }

    #[test]
    fn learned_routes_are_forgotten_when_the_settings_of_their_service_change() {
        let metrics = RouteMetrics::default();
        for service in ["web", "api"] {
            visit(&metrics, &v1::RouteSettings::default(), service, "/secret", 200);
        }
        let off = v1::RouteSettings { learn: Some(false), ..Default::default() };
        metrics.follow([ServiceSettings::new("web", &off)].into());
        assert_eq!(Vec::from_iter(routes(&metrics)), ["api /secret", "api other"]);
    }
}
