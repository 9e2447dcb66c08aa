//! A site whose ingress sends all requests to `web`, which passes them on to `api` or another peer.

use super::*;

/// The requests of one route.
#[derive(Clone, Copy)]
struct Visits {
    route: &'static str,
    peer: &'static str,
    /// So many come at once, at this interval.
    count: u32,
    every: Seconds,
    milliseconds: u64,
    fails: bool,
}

/// The time of a request that never ends.
const HANGS: u64 = 600_000;
/// That of a poll whose client does not wait for its end.
const LEFT: u64 = HANGS + 1;
/// That of a request whose client gives up. Servers then cancel it, and only the kernel times that.
const GIVEN_UP: u64 = 5001;
const PAGES: Visits = Visits { route: "/", peer: "api", count: 100, every: 2, milliseconds: 20, fails: false };
const CHECKOUT: Visits = Visits { route: "/checkout", count: 1, ..PAGES };
const POLLS: Visits = Visits { route: "/events", count: 2, every: 12, milliseconds: 12_000, ..PAGES };
const FEW_PAGES: Visits = Visits { count: 4, ..PAGES };

struct Site {
    /// From when the kernel counts a request as unanswered.
    patience_ms: u64,
    /// What the ingress has counted in the last step. Its counts reach the leader after the kernel's.
    of_ingress: Vec<Series>,
    is_ingress_late: bool,
    signals: Signals,
    now: Seconds,
    has_had_incident: bool,
}

impl Default for Site {
    fn default() -> Self {
        Self {
            patience_ms: 10_000,
            of_ingress: Vec::new(),
            is_ingress_late: false,
            signals: Signals::default(),
            now: 0,
            has_had_incident: false,
        }
    }
}

impl Site {
    fn run(mut self, seconds: Seconds, visits: &[Visits]) -> Self {
        for _ in 0..seconds / 2 {
            std::mem::take(&mut self.of_ingress).iter().for_each(|series| self.report("web", series));
            for visits in
                visits.iter().filter(|visits| self.now.is_multiple_of(visits.every)).copied().collect::<Vec<_>>()
            {
                self.add(visits);
            }
            self.now += 2;
            if self.signals.is_due(self.now) {
                self.signals.learn(self.now, 2);
            }
            let has_incident = Diagnosis::new(&self.evidence(), None).troubled().any(|(_, last)| last.is_some());
            self.has_had_incident |= has_incident;
        }
        self
    }

    fn add(&mut self, Visits { route, peer, count, milliseconds, fails, .. }: Visits) {
        let is_left = milliseconds == LEFT;
        let (code, result) = if fails { ("500", "failed") } else { ("200", "ok") };
        let in_kernel = if milliseconds > self.patience_ms || milliseconds == GIVEN_UP { "unanswered" } else { result };
        let at_route = if milliseconds == HANGS || milliseconds == GIVEN_UP { "unanswered" } else { result };
        let labels = [("peer", peer), ("protocol", "http"), ("result", in_kernel)];
        let times = [(count, milliseconds)];
        let mut series = vec![
            ("web", counter("ingress_responses", &[("code", code)], count)),
            ("web", durations("ingress_upstream", &[], &times)),
            ("web", counter("ingress_route_requests", &[("route", route), ("result", at_route)], count)),
            ("web", durations("ingress_route", &[("route", route)], &times)),
            ("web", counter("tcp_requests", &labels, count)),
            ("web", durations("tcp_request", &labels[..1], &times)),
        ];
        for server in ["web", peer] {
            series.push((server, counter("container_requests", &labels[1..], count)));
            series.push((server, durations("container_request", &[], &times)));
        }
        if milliseconds == HANGS || is_left {
            series.retain(|(_, series)| !series.metric.ends_with("_seconds"));
        }
        if milliseconds == GIVEN_UP {
            series.retain(|(_, series)| !(series.metric.contains("ingress") && series.metric.ends_with("_seconds")));
        }
        for (service, series) in series {
            if self.is_ingress_late && series.metric.contains("ingress") {
                self.of_ingress.push(series);
            } else {
                self.report(service, &series);
            }
        }
    }

    fn report(&mut self, service: &str, series: &Series) {
        add_series(&mut self.signals, self.now, service, series);
    }

    fn evidence(&self) -> Evidence<'_> {
        Evidence { signals: Cow::Borrowed(&self.signals), now: self.now, has_stacks: true, ..Default::default() }
    }

    fn why(&self) -> String {
        Diagnosis::new(&self.evidence(), None).cause("web").map(|cause| cause.message).unwrap_or_default()
    }
}

#[test]
fn a_rare_route_that_fails_has_a_cause_and_an_incident_although_its_service_has_no_fault() {
    let site = Site::default().run(60, &[PAGES, CHECKOUT]).run(30, &[PAGES, Visits { fails: true, ..CHECKOUT }]);
    assert!(
        site.why().starts_with("web fails 100 % of its requests to /checkout since 00:01:00 UTC"),
        "{}",
        site.why()
    );
    assert!(site.has_had_incident);

    let evidence = site.evidence();
    assert_eq!(evidence.fault_of_requests("web"), None);
    let severities = evidence.routes("web").into_iter().map(|route| route.fault.map(|fault| fault.severity()));
    assert_eq!(Vec::from_iter(severities), [None, Some(v1::Severity::Warning)]);
    assert!(complaints(&evidence, "web")[0].is_of_route);
}

#[test]
fn the_fault_of_a_service_names_the_route_that_has_it() {
    let why = |checkout| Site::default().run(60, &[FEW_PAGES, CHECKOUT]).run(30, &[FEW_PAGES, checkout]).why();
    assert_eq!(
        why(Visits { fails: true, ..CHECKOUT }),
        "web fails 20 % of its requests since 00:01:00 UTC (100 % at /checkout) because 20 % of web's requests to api fail"
    );
    let slow = why(Visits { milliseconds: 1500, ..CHECKOUT });
    assert!(slow.contains("; 1.5 s at /checkout) because api takes "), "{slow}");
}

#[test]
fn polls_that_begin_end_and_multiply_are_no_incident_anywhere() {
    let unlearned = Visits { route: "other", ..POLLS };
    let mut site = Site::default().run(60, &[FEW_PAGES]).run(36, &[FEW_PAGES, unlearned]);
    for polls in [POLLS, Visits { count: 6, ..POLLS }, Visits { count: 1, every: 30, milliseconds: 30_000, ..POLLS }] {
        site = site.run(180, &[FEW_PAGES, polls]);
        assert_eq!(site.why(), "");
    }
    assert!(!site.run(180, &[FEW_PAGES]).has_had_incident);
}

#[test]
fn polls_that_begin_before_any_route_is_learned_are_no_incident() {
    let pages = Visits { route: "other", ..FEW_PAGES };
    let polls = Visits { route: "other", count: 1, every: 4, milliseconds: 6000, ..POLLS };
    assert!(!Site::default().run(60, &[pages]).run(90, &[pages, polls]).has_had_incident);
}

#[test]
fn polls_that_end_at_once_are_no_incident_before_the_ingress_has_reported_them() {
    let polls = Visits { count: 1, every: 6, peer: "events", ..POLLS };
    let more = Visits { count: 6, every: 12, milliseconds: 8000, ..polls };
    for start in (60..120).step_by(12) {
        let site =
            Site { is_ingress_late: true, patience_ms: 24_000, ..Site::default() }.run(start, &[FEW_PAGES, polls]);
        assert!(!site.run(60, &[FEW_PAGES, polls, more]).has_had_incident, "{start}");
    }
}

#[test]
fn visitors_that_leave_in_the_middle_of_their_polls_are_no_incident() {
    let polls = Visits { peer: "events", ..POLLS };
    for (count, every) in [(1, 6), (8, 40)] {
        let leavers = Visits { count, every, milliseconds: LEFT, ..polls };
        let site = Site { patience_ms: 24_000, ..Site::default() }.run(120, &[FEW_PAGES, polls]);
        assert!(!site.run(60, &[FEW_PAGES, polls, leavers]).run(120, &[FEW_PAGES, polls]).has_had_incident, "{count}");
    }
}

#[test]
fn polls_that_begin_at_three_peers_are_no_incident_at_any() {
    let peers = [("/a", "/a/events", "a"), ("/b", "/b/events", "b"), ("/c", "/c/events", "c")];
    let pages = peers.map(|(route, _, peer)| Visits { route, peer, ..FEW_PAGES });
    let polls = peers.map(|(_, route, peer)| Visits { route, peer, count: 1, every: 4, milliseconds: 8000, ..POLLS });
    assert!(!Site::default().run(60, &pages).run(120, &[pages, polls].concat()).has_had_incident);
}

#[test]
fn a_peer_that_is_slow_as_often_as_there_are_polls_is_blamed() {
    let (polls, reports) = (Visits { peer: "events", ..POLLS }, Visits { every: 6, peer: "db", ..CHECKOUT });
    let site = Site::default().run(120, &[FEW_PAGES, reports, polls]);
    let site = site.run(60, &[FEW_PAGES, Visits { milliseconds: 5000, ..reports }, polls]);
    assert!(site.why().contains(" because db takes "), "{}", site.why());
}

#[test]
fn the_exports_of_a_peer_are_no_delay_while_other_requests_take_as_long() {
    let pages = Visits { peer: "db", ..CHECKOUT };
    let exports = Visits { route: "/export", count: 1, every: 6, milliseconds: 4000, ..pages };
    let site = Site::default().run(120, &[FEW_PAGES, pages, exports, POLLS]);
    let site = site.run(40, &[Visits { milliseconds: 5000, ..FEW_PAGES }, pages, exports, POLLS]);
    assert_eq!(site.evidence().fault_of_requests("db"), None);
}

#[test]
fn polls_hide_no_delay_of_other_routes() {
    for milliseconds in [300, 3000] {
        let site =
            Site::default().run(120, &[FEW_PAGES, POLLS]).run(40, &[Visits { milliseconds, ..FEW_PAGES }, POLLS]);
        assert!(site.has_had_incident && site.why().contains(" because api takes "), "{}", site.why());
    }
}

#[test]
fn polls_add_nothing_to_a_delay_that_is_as_long_and_do_not_outlast_it() {
    for peer in ["api", "events"] {
        let polls = Visits { peer, ..POLLS };
        let site = Site::default().run(120, &[FEW_PAGES, CHECKOUT, polls]);
        let site = site.run(40, &[FEW_PAGES, Visits { milliseconds: 2500, ..CHECKOUT }, polls]);
        let cause = Diagnosis::new(&site.evidence(), None).cause("web").unwrap();
        assert_eq!(cause.chain, ["web", "api"]);
        assert!(cause.message.contains(" since 00:02:00 ") || cause.message.contains(" since 00:01:58 "), "{cause:?}");
        // Four requests of 20 ms and one of 2.5 s.
        assert!((0.4..0.6).contains(&cause.mean_seconds.unwrap()), "{cause:?}");

        assert_eq!(site.run(22, &[FEW_PAGES, CHECKOUT, polls]).why(), "");
    }
}

#[test]
fn pages_without_a_route_are_slow_as_a_whole_although_a_health_check_is_quick() {
    let pages = Visits { route: "other", ..FEW_PAGES };
    let health = Visits { route: "/healthz", count: 1, every: 4, ..PAGES };
    let site = Site::default().run(60, &[pages, health]).run(40, &[Visits { milliseconds: 8000, ..pages }, health]);
    assert!(site.has_had_incident);
}

#[test]
fn polls_for_which_the_agent_has_learned_to_wait_hide_no_requests_that_hang() {
    let site = Site { patience_ms: 24_000, ..Site::default() }.run(120, &[FEW_PAGES, CHECKOUT, POLLS]);
    let site = site.run(22, &[FEW_PAGES, Visits { milliseconds: HANGS, ..CHECKOUT }, POLLS]);
    assert!(site.why().starts_with("web leaves "), "{}", site.why());
}

#[test]
fn polls_at_one_peer_hide_no_requests_that_are_given_up_at_another() {
    let polls = Visits { peer: "events", ..POLLS };
    let site = Site::default().run(120, &[FEW_PAGES, CHECKOUT, polls]);
    let site = site.run(20, &[FEW_PAGES, Visits { milliseconds: GIVEN_UP, ..CHECKOUT }, polls]);
    let cause = Diagnosis::new(&site.evidence(), None).cause("web").unwrap();
    assert_eq!(cause.chain, ["web", "api"], "{}", cause.message);
    assert_eq!(cause.others, []);
}

#[test]
fn neither_of_two_polled_peers_is_blamed_for_the_trouble_of_a_third() {
    let slow = Visits { peer: "events", every: 30, milliseconds: 30_000, ..POLLS };
    let quick = Visits { route: "/chat", peer: "chat", every: 4, count: 1, milliseconds: 4000, ..POLLS };
    for milliseconds in [GIVEN_UP, 9000] {
        let site = Site::default().run(120, &[FEW_PAGES, CHECKOUT, slow, quick]);
        let site = site.run(40, &[FEW_PAGES, Visits { milliseconds, ..CHECKOUT }, slow, quick]);
        let cause = Diagnosis::new(&site.evidence(), None).cause("web").unwrap();
        assert_eq!(Vec::from_iter(cause::all(&cause).map(|cause| cause.chain.join(" "))), ["web api"]);
    }
}

#[test]
fn polls_that_wait_for_two_peers_are_not_blamed_on_either_while_a_third_is_in_trouble() {
    let polls = Visits { peer: "events", count: 4, ..POLLS };
    let mut site = Site::default();
    for (rounds, milliseconds) in [(10, 20), (3, GIVEN_UP)] {
        for _ in 0..rounds {
            let labels = [("peer", "chat"), ("protocol", "http"), ("result", "unanswered")];
            site.report("web", &counter("tcp_requests", &labels, 4));
            site.report("web", &durations("tcp_request", &labels[..1], &[(4, 12_000)]));
            site = site.run(12, &[FEW_PAGES, Visits { milliseconds, ..CHECKOUT }, polls]);
        }
    }
    let cause = Diagnosis::new(&site.evidence(), None).cause("web").unwrap();
    assert_eq!(Vec::from_iter(cause::all(&cause).map(|cause| cause.chain.join(" "))), ["web api"]);
}
