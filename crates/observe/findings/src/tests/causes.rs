//! Causes over times that are too long to plant, in a shop whose services each get 8 requests a second.

use super::*;

/// A client, its server, and the protocol, result and milliseconds of its requests.
type Calls = (&'static str, &'static str, &'static str, &'static str, u64);

/// The time of a call that waits for a job.
const WAIT: u64 = 0;
const WELL: [Calls; 2] = [("", "api", "http", "ok", 10), ("api", "db", "redis", "ok", 5)];
const DB_IS_SLOW: [Calls; 2] = [("", "api", "http", "ok", 310), ("api", "db", "redis", "ok", 310)];
const DB_FAILS: [Calls; 2] = [("", "api", "http", "failed", 10), ("api", "db", "redis", "failed", 5)];
const API_FAILS: [Calls; 2] = [DB_FAILS[0], WELL[1]];

/// Its node reports at an interval: 2 s to a leader, 10 s to its own window.
struct Shop {
    signals: Signals,
    now: Seconds,
    interval: Seconds,
}

impl Shop {
    fn new(interval: Seconds) -> Self {
        Self { signals: Signals::default(), now: 0, interval }
    }

    fn run(self, seconds: Seconds, calls: &[Calls]) -> Self {
        let count = 8 * self.interval;
        self.run_at(count, seconds, calls)
    }

    fn run_at(mut self, count: u32, seconds: Seconds, calls: &[Calls]) -> Self {
        let mut increases = Vec::new();
        for &(client, server, protocol, result, milliseconds) in calls {
            let rejected = if result == "rejected" { count } else { 0 };
            let labels =
                [("peer", server), ("protocol", protocol), ("result", if rejected > 0 { "ok" } else { result })];
            let series = [
                (client, counter("tcp_requests_rejected", &labels[..2], rejected)),
                (server, counter("container_requests_rejected", &labels[1..2], rejected)),
                (client, counter("tcp_requests", &labels, count)),
                (
                    client,
                    durations(
                        "tcp_request",
                        &labels[..1],
                        &[(if milliseconds == WAIT { 0 } else { count }, milliseconds)],
                    ),
                ),
                (server, counter("container_requests", &labels[1..], if result == "cancelled" { 0 } else { count })),
                (server, durations("container_request", &[], &[(count, milliseconds)])),
            ];
            // Visitors and hosts outside are not measured.
            for (service, series) in series.iter().filter(|(service, _)| !service.is_empty() && !service.contains('.'))
            {
                let signal = topic::signal(series.metric).unwrap();
                let Some(increase) = Baselines::default().increase(series, true, Duration::ZERO) else { continue };
                increases.push((*service, signal, topic::Topic::new(signal, &series.labels), increase));
            }
        }
        for _ in 0..seconds / self.interval {
            for (service, signal, topic, increase) in &increases {
                self.signals.of((*service).to_owned()).add(self.now, *signal, topic, increase);
            }
            self.now += self.interval;
            if self.signals.is_due(self.now) {
                self.signals.learn(self.now, self.interval);
            }
        }
        self
    }

    /// Lets six surveys at an interval find no container.
    fn lose_api(mut self, interval: Seconds) -> Self {
        for _ in 0..6 {
            self.signals.note_down(["api".to_owned()], self.now);
            self = self.run(interval, &[]);
        }
        self
    }

    /// Adds a series to the current step.
    fn count(&mut self, service: &str, series: &Series) {
        add_series(&mut self.signals, self.now, service, series);
    }

    fn evidence(&self) -> Evidence<'_> {
        let running = ["worker".to_owned()].into();
        Evidence {
            signals: Cow::Borrowed(&self.signals),
            now: self.now,
            running,
            has_stacks: true,
            ..Default::default()
        }
    }

    fn why(&self) -> String {
        Diagnosis::new(&self.evidence(), None)
            .cause("api")
            .map(|cause| text::brief(&cause).join("\n"))
            .unwrap_or_default()
    }

    fn has_incident(&self) -> bool {
        Diagnosis::new(&self.evidence(), None).troubled().any(|(_, last)| last.is_some())
    }
}

#[test]
fn an_incident_moves_neither_its_onset_nor_the_usual_until_it_has_lasted_for_an_hour() {
    const SLOW: &str =
        "api is slow since 00:00:30 UTC (310 ms, usually 9.7 ms) because db takes 310 ms, usually 4.9 ms";
    for interval in [2, 10] {
        let mut shop = Shop::new(interval).run(30, &WELL);
        for seconds in [20, 100, 3400] {
            shop = shop.run(seconds, &DB_IS_SLOW);
            assert_eq!(shop.why(), SLOW);
        }
        assert_eq!(shop.run(1200, &DB_IS_SLOW).why(), "");
    }
}

#[test]
fn an_outage_never_becomes_usual_and_needs_no_past() {
    for (healthy, since) in [(0, "00:00:00"), (60, "00:01:00")] {
        let shop = Shop::new(10).run(healthy, &WELL).run(7200, &DB_FAILS);
        assert_eq!(
            shop.why(),
            format!("api fails 100 % of its requests since {since} UTC because 100 % of api's requests to db fail")
        );
        assert!(shop.has_incident());
        assert_eq!(shop.run(20, &WELL).why(), "");
    }
}

#[test]
fn what_was_always_so_is_no_incident_and_explains_no_change() {
    let always_slow = Shop::new(2).run(60, &[("", "api", "http", "ok", 2100), ("api", "db", "redis", "ok", 2100)]);
    assert_eq!(always_slow.why(), "api is slow as usual (2.1 s) because db takes 2.1 s");
    assert!(!always_slow.has_incident());

    let collector = ("api", "collector.example", "http", "failed", 1);
    let shop = Shop::new(2).run(60, &[WELL[0], collector]);
    assert_eq!(shop.why(), "");
    assert_eq!(shop.run(20, &[API_FAILS[0], collector]).why(), "api fails 100 % of its requests since 00:01:00 UTC");
}

#[test]
fn what_is_mended_is_not_blamed_for_the_next_fault() {
    let shop = Shop::new(2).run(60, &WELL).run(50, &DB_FAILS).run(10, &API_FAILS);
    assert_eq!(shop.why(), "api fails 100 % of its requests since 00:01:00 UTC");
}

#[test]
fn a_stray_error_does_not_bring_back_a_fault_that_is_over() {
    let shop = Shop::new(2).run(60, &WELL).run(20, &DB_FAILS).run_at(2, 2, &DB_FAILS).run(30, &WELL);
    assert_eq!(shop.run_at(1, 2, &DB_FAILS).why(), "");
}

#[test]
fn a_fault_behind_a_fallback_is_told_apart_from_a_later_one() {
    let shop = Shop::new(2).run(60, &WELL).run(60, &[WELL[0], DB_FAILS[1]]).run(20, &DB_FAILS);
    let expected =
        "api fails 100 % of its requests since 00:02:00 UTC\nsince 00:01:00 UTC, 100 % of api's requests to db fail";
    assert_eq!(shop.why(), expected);
}

#[test]
fn a_circle_of_calls_ends() {
    let shop = Shop::new(2).run(20, &[("api", "db", "http", "failed", 1), ("db", "api", "http", "failed", 1)]);
    assert_eq!(Diagnosis::new(&shop.evidence(), None).cause("api").unwrap().chain, ["api", "db"]);
}

#[test]
fn a_worker_that_waits_longer_for_an_encrypted_queue_is_only_idle() {
    let shop = Shop::new(2).run(60, &[("worker", "db", "tls", "answered", 125)]);
    assert!(!shop.run_at(1, 60, &[("worker", "db", "tls", "answered", 2000)]).has_incident());
}

#[test]
fn a_silent_worker_is_an_incident_only_while_its_queue_is_fed_and_after_steady_work() {
    let working = [WELL[0], WELL[1], ("worker", "db", "redis", "ok", WAIT)];
    let stalled = Shop::new(2).run(700, &working).run(70, &WELL);
    assert_eq!(stalled.why(), "since 00:11:38 UTC, worker has made no request to db for 72 s, usually 8 a second");
    assert!(stalled.has_incident());
    let batch = [WELL[0], WELL[1], ("worker", "db", "redis", "ok", 1)];
    assert!(!Shop::new(2).run(700, &batch).run(70, &WELL).has_incident());
    assert!(!Shop::new(2).run(60, &working).run(70, &WELL).has_incident());
    assert_eq!(Shop::new(2).run(700, &working).run(70, &[]).why(), "");
}

#[test]
fn the_next_leader_knows_what_is_usual() {
    let mut next = Shop::new(2);
    next.signals.adopt(Shop::new(2).run(60, &WELL).signals.usual_values(), 0);
    assert!(next.run(120, &DB_IS_SLOW).why().ends_with("db takes 310 ms, usually 4.9 ms"));
}

#[test]
fn a_slow_peer_stays_the_culprit_when_its_client_begins_to_fail() {
    let shop =
        Shop::new(2).run(60, &WELL).run(30, &DB_IS_SLOW).run(20, &[("", "api", "http", "failed", 310), DB_IS_SLOW[1]]);
    assert_eq!(
        shop.why(),
        "api fails 100 % of its requests since 00:01:30 UTC because db takes 310 ms, usually 4.9 ms"
    );
}

#[test]
fn the_pages_of_the_morning_are_not_compared_with_the_probes_of_the_night() {
    let night = (0..20).fold(Shop::new(2), |shop, _| shop.run_at(1, 2, &WELL).run(28, &[]));
    assert_eq!(night.run(40, &DB_IS_SLOW).why(), "");
}

#[test]
fn a_steady_share_of_failures_has_one_figure_and_one_severity() {
    let one_in_sixteen = [vec![API_FAILS[0]], vec![WELL[0]; 15]].concat();
    let shop = Shop::new(2).run_at(1, 600, &one_in_sixteen);
    let evidence = shop.evidence();
    let mut report = v1::ServiceFindings::default();
    Diagnosis::new(&evidence, None).complete("api", &mut report);

    let (fault, cause) = (report.fault.unwrap(), report.cause.unwrap());
    assert_eq!(cause.message, "api fails 6 % of its requests as usual");
    assert_eq!(fault.failed_share, cause.failed_share);
    assert_eq!([fault.severity(), cause.severity(), report.findings[0].severity()], [v1::Severity::Warning; 3]);
    assert!(!shop.has_incident());
}

#[test]
fn a_delay_is_told_only_with_figures_that_show_it() {
    // Long polls raise the mean of some steps, between which requests are as fast as ever.
    let poll = ("", "api", "http", "ok", 3000);
    let mut shop = Shop::new(2).run(60, &WELL);
    for _ in 0..20 {
        shop = shop.run_at(1, 2, &[poll]).run_at(400, 2, &WELL);
        let cause = Diagnosis::new(&shop.evidence(), None).cause("api").unwrap_or_default();
        let is_slower = |(now, usual): (f64, f64)| now > 2.0 * usual;
        assert!(cause.mean_seconds.zip(cause.usual_seconds).is_none_or(is_slower), "{}", cause.message);
    }
}

#[test]
fn the_kills_in_a_dependency_are_told_to_its_client_while_they_go_on() {
    let shop = Shop::new(2).run(60, &WELL);
    let why = |over_for: Option<Duration>| {
        let kills = v1::Finding {
            kind: v1::FindingKind::OomKills.into(),
            message: "out of memory: 4 processes killed".to_owned(),
            over_for: over_for.map(Into::into),
            ..Default::default()
        };
        let evidence = Evidence { findings: [("db".to_owned(), vec![kills])].into(), ..shop.evidence() };
        Diagnosis::new(&evidence, None).cause("api").map(|cause| cause.message)
    };
    assert_eq!(why(None).as_deref(), Some("api depends on db: out of memory: 4 processes killed"));
    assert_eq!(why(Some(Duration::from_secs(120))), None);
}

#[test]
fn a_slight_delay_comes_after_a_stalled_worker() {
    let shop = Shop::new(2).run(60, &[WELL[0], WELL[1], ("worker", "db", "redis", "ok", WAIT)]);
    let why = shop.run(20, &[("", "api", "http", "ok", 40), WELL[1]]).why();
    assert!(why.starts_with("since 00:00:58 UTC, worker has made no request") && why.contains("api is slow"), "{why}");
}

#[test]
fn a_peer_without_signals_is_not_its_namesake_in_the_default_stack() {
    let shop = Shop::new(2).run(20, &[("", "shop/api", "http", "failed", 1), ("shop/api", "db", "http", "failed", 1)]);
    assert_eq!(Diagnosis::new(&shop.evidence(), None).cause("shop/api").unwrap().chain, ["api", "db"]);
}

#[test]
fn a_share_is_that_of_all_requests_since_the_onset_unless_the_first_were_healthy() {
    for (failures, share) in [([6, 5, 7, 6, 6, 5, 7, 7, 2, 5], 35), ([5, 15, 16, 16, 16, 16, 16, 16, 16, 16], 100)] {
        let mut shop = Shop::new(2).run(60, &WELL);
        for failed in failures {
            let calls = [vec![API_FAILS[0]; failed], vec![WELL[0]; 16 - failed]].concat();
            shop = shop.run_at(1, 2, &calls);
        }
        assert!(shop.why().starts_with(&format!("api fails {share} % ")), "{}", shop.why());
    }
}

#[test]
fn a_service_whose_requests_are_all_cancelled_is_slow_and_not_blamed_for_its_calls() {
    let shop = Shop::new(2).run(60, &WELL).run_at(18, 20, &[("", "api", "http", "cancelled", 310), DB_IS_SLOW[1]]);
    assert!(shop.why().ends_with("because db takes 310 ms, usually 4.9 ms"), "{}", shop.why());
}

#[test]
fn a_service_without_a_container_is_an_incident_if_it_was_in_use() {
    for (idle, survey, is_incident) in [(0, 2, true), (0, 10, true), (3600, 2, false)] {
        let mut shop = Shop::new(2).run(60, &WELL).run(idle, &[]);
        let mut next = Shop { now: shop.now, ..Shop::new(2) };
        next.signals.adopt(shop.signals.usual_values(), next.now);
        assert_eq!(next.lose_api(survey).has_incident(), is_incident, "under the next leader");

        shop = shop.lose_api(survey);
        assert_eq!(shop.has_incident(), is_incident);

        shop = shop.run(4, &WELL);
        shop.signals.note_down([], shop.now);
        assert_eq!(shop.why(), "");
    }
}

#[test]
fn the_last_delays_of_a_service_do_not_hide_that_it_is_gone() {
    for (calls, words) in [(WELL[1], "api has no ready container"), (DB_IS_SLOW[1], "because db takes")] {
        let shop = Shop::new(2).run(60, &WELL).run(10, &[DB_IS_SLOW[0], calls]).lose_api(2);
        assert!(shop.has_incident() && shop.why().contains(words), "{}", shop.why());
    }
}

#[test]
fn a_slow_replica_is_named_although_its_results_cannot_be_read() {
    let mut shop = Shop::new(2).run(60, &[("", "api", "tls", "answered", 10)]);
    for _ in 0..10 {
        for (name, micros) in [("api-1", 4_800_000), ("api-2", 80_000)] {
            let totals = v1::ServedTotals { timed: 8, micros, ..Default::default() };
            shop.signals.of("api".to_owned()).add_replica(shop.now, name, Default::default(), totals);
        }
        shop = shop.run(2, &[("", "api", "tls", "answered", 310)]);
    }
    assert!(shop.why().contains("because api-1 takes 600 ms"), "{}", shop.why());
}

#[test]
fn rejections_are_a_fault_only_in_place_of_successes() {
    const NOT_FOUND: Calls = ("", "api", "http", "rejected", 1);
    for interval in [2, 10] {
        let well = || Shop::new(interval).run(60, &WELL);
        let mut broken = well();
        for seconds in [30, 4000] {
            broken = broken.run(seconds, &[NOT_FOUND]);
            assert_eq!(broken.why(), "api rejects 100 % of its requests since 00:01:00 UTC");
            assert!(broken.has_incident());
        }
        assert_eq!(broken.run(20, &WELL).why(), "");
        let behind = well().run(20, &[API_FAILS[0], ("api", "db", "http2", "rejected", 1)]);
        assert!(behind.why().ends_with("because db rejects 100 % of api's requests"), "{}", behind.why());

        let mut a_tenth = [WELL; 9].concat();
        a_tenth.extend([API_FAILS[0], ("api", "db", "http2", "rejected", 1)]);
        assert!(well().run(20, &a_tenth).why().ends_with("because db rejects 10 % of api's requests"));

        let crawled = well().run(40, &[WELL[0], NOT_FOUND, NOT_FOUND]);
        assert_eq!(crawled.why(), "");
        assert_eq!(crawled.run(30, &[NOT_FOUND; 2]).why(), "", "the visitors have left");
        assert_eq!(well().run(60, &[]).run(30, &[NOT_FOUND]).why(), "", "a scan at night");
    }
}

#[test]
fn load_explains_a_delay_and_late_errors_to_a_verdict_but_no_prompt_ones() {
    for (result, milliseconds, culprit) in
        [("ok", 200, Some("api")), ("failed", 2000, Some("api")), ("failed", 200, None)]
    {
        let shop = Shop::new(2).run(60, &WELL).run_at(100, 20, &[("", "api", "http", result, milliseconds)]);
        assert_eq!(
            crate::complaints(&shop.evidence(), "api")[0].culprit.as_deref(),
            culprit,
            "{result} {milliseconds}"
        );
    }
}

#[test]
fn the_most_frequent_fault_of_a_report_is_named_in_any_order() {
    for faults in [[("refused", 99), ("timeout", 1)], [("timeout", 1), ("refused", 99)]] {
        let mut shop = Shop::new(2).run(60, &WELL);
        for _ in 0..10 {
            for (result, count) in faults {
                let series = counter("tcp_connects", &[("peer", "db"), ("result", result)], count);
                let signal = v1::ActivitySignal::Connects;
                let increase = Baselines::default().increase(&series, true, Duration::ZERO).unwrap();
                shop.signals.of("api".into()).add(
                    shop.now,
                    signal,
                    &topic::Topic::new(signal, &series.labels),
                    &increase,
                );
            }
            shop = shop.run(2, &API_FAILS[..1]);
        }
        assert!(shop.why().ends_with("connections to db are refused"), "{}", shop.why());
    }
}

#[test]
fn a_single_call_that_hangs_is_told_if_no_other_is_answered() {
    let lost = ("api", "db", "redis", "unanswered", WAIT);
    let why = |later: &[Calls]| {
        let shop = Shop::new(2).run(60, &WELL).run_at(1, 2, &[lost]).run(20, later);
        let hung = v1::Finding { kind: v1::FindingKind::HungPeer.into(), subject: "db".into(), ..Default::default() };
        let evidence = Evidence { findings: [("api".to_owned(), vec![hung])].into(), ..shop.evidence() };
        Diagnosis::new(&evidence, None).cause("api").map(|cause| cause.message)
    };
    assert_eq!(why(&WELL[..1]).as_deref(), Some("since 00:00:58 UTC, api's requests to db hang"));
    assert_eq!(why(&WELL), None);
}

#[test]
fn a_server_that_admits_no_more_clients_is_told_with_its_code_and_the_client_that_holds_its_connections() {
    let mut shop = Shop::new(2).run(60, &[WELL[0], WELL[1], ("reports", "db", "redis", "ok", 5)]);
    let labels = [("peer", "db"), ("code", "1040"), ("meaning", topic::TOO_MANY_CONNECTIONS)];
    let errors = counter("tcp_request_errors", &labels, 16);
    for _ in 0..10 {
        shop.count("api", &errors);
        shop = shop.run(2, &DB_FAILS);
    }

    let held = |amount| {
        vec![v1::Finding {
            kind: v1::FindingKind::OpenConnections.into(),
            subject: "db".into(),
            amount,
            ..Default::default()
        }]
    };
    let findings = [("api".to_owned(), held(200.0)), ("reports".to_owned(), held(1300.0))].into();
    let evidence = Evidence { findings, ..shop.evidence() };
    let diagnosis = Diagnosis::new(&evidence, None);
    let message = diagnosis.cause("api").unwrap().message;
    assert!(
        message.ends_with("to db fail: too many connections (1040); reports holds the most connections"),
        "{message}"
    );
    assert_eq!(diagnosis.findings("reports", held(1300.0)), []);
}

#[test]
fn of_two_services_that_disagree_about_a_port_the_one_that_was_deployed_is_blamed() {
    let mut shop = Shop::new(2).run(60, &WELL);
    for _ in 0..12 {
        shop.count("api", &counter("tcp_connects", &[("peer", "db"), ("result", "refused")], 16));
        shop = shop.run(2, &API_FAILS[..1]);
    }

    let blamed = |api_deployed_at, db_ready_since| {
        let deployed_at = [("api".to_owned(), api_deployed_at)].into();
        let ready_since = [("db".to_owned(), db_ready_since)].into();
        let evidence = Evidence { ready_since, deployed_at, ..shop.evidence() };
        let cause = Diagnosis::new(&evidence, None).cause("api").unwrap();
        assert!(cause.message.ends_with("; db is ready, so the port may be wrong"), "{cause:?}");
        Vec::from_iter(cause::all(&cause).map(|cause| cause.chain.join(" > ")))
    };
    assert_eq!(blamed(55, 0), ["api"]);
    assert_eq!([blamed(55, 58), blamed(70, 0), blamed(-3600, -7200)], [["api > db"]; 3]);
}

#[test]
fn one_slow_request_does_not_bring_back_a_delay_that_is_over() {
    let shop = Shop::new(2).run_at(1, 120, &WELL).run_at(1, 30, &DB_IS_SLOW).run_at(1, 18, &WELL);
    assert_eq!(shop.why(), "");
    assert_eq!(shop.run_at(1, 2, &DB_IS_SLOW).run_at(1, 4, &WELL).why(), "");
}

#[test]
fn a_peer_whose_name_is_not_resolved_is_blamed_only_if_it_is_gone() {
    for reason in ["timeout", "servfail", "nxdomain"] {
        let mut shop = Shop::new(2).run(60, &WELL);
        for _ in 0..10 {
            shop.count("api", &counter("dns_name_failures", &[("name", "db"), ("reason", reason)], 32));
            shop = shop.run(2, &API_FAILS[..1]);
        }
        let chain = |evidence| Diagnosis::new(&evidence, None).cause("api").unwrap().chain;
        assert_eq!(chain(Evidence { ready_since: [("db".to_owned(), 0)].into(), ..shop.evidence() }), ["api"]);
        assert_eq!(chain(shop.evidence()), ["api", "db"]);
    }
}

#[test]
fn a_server_tells_of_a_client_whose_calls_all_fail_unless_that_is_in_another_stack() {
    let why = |client| {
        let mut shop = Shop::new(2);
        for (steps, result) in [(30, "ok"), (15, "failed")] {
            let calls =
                counter("tcp_requests", &[("peer", "default/api"), ("protocol", "http"), ("result", result)], 1);
            for _ in 0..steps {
                shop.count(client, &calls);
                shop = shop.run(2, &WELL);
            }
        }
        assert!(shop.has_incident());
        shop.why()
    };
    assert_eq!(why("mailer"), "since 00:01:00 UTC, 100 % of mailer's requests to api fail");
    assert_eq!(why("other/mailer"), "");
}

#[test]
fn a_client_is_blamed_for_the_bad_statements_of_its_release_also_by_the_database() {
    let blamed = |meaning, api_deployed_at, api_ready_since, others| {
        let mut shop = Shop::new(2).run(60, &WELL);
        for _ in 0..10 {
            shop.count(
                "api",
                &counter("tcp_request_errors", &[("peer", "db"), ("code", "1"), ("meaning", meaning)], 16),
            );
            shop = shop.run(2, &[DB_FAILS[0], DB_FAILS[1], ("reports", "db", "redis", others, 5)]);
        }
        let deployed_at = [("api".to_owned(), api_deployed_at)].into();
        let ready_since = [("db".to_owned(), -3600), ("api".to_owned(), api_ready_since)].into();
        let evidence = Evidence { ready_since, deployed_at, ..shop.evidence() };
        let diagnosis = Diagnosis::new(&evidence, None);
        ["api", "db"].map(|service| diagnosis.cause(service).unwrap().chain.join(" > "))
    };
    // Its old containers are gone, or still there.
    assert_eq!(
        [blamed("unknown table", 55, 58, "ok"), blamed("syntax error", 50, -600, "ok")],
        [["api", "db > api"]; 2]
    );

    let others_fail = blamed("unknown table", 55, 58, "failed");
    let [worked, works_beside_old] = [5, -600].map(|ready_since| blamed("unknown table", 0, ready_since, "ok"));
    assert_eq!([others_fail, worked, works_beside_old, blamed("disk full", 55, 58, "ok")], [["api > db", "db"]; 4]);
}

#[test]
fn a_database_keeps_the_incident_of_a_worker_whose_release_has_some_bad_statements() {
    let good = ("worker", "db", "redis", "ok", 5);
    let mut shop = Shop::new(2).run(60, &[good; 3]);
    for _ in 0..10 {
        let labels = [("peer", "db"), ("code", "1054"), ("meaning", "unknown column")];
        shop.count("worker", &counter("tcp_request_errors", &labels, 16));
        shop = shop.run(2, &[good, good, ("worker", "db", "redis", "failed", 5)]);
    }
    let deployed_at = [("worker".to_owned(), 58)].into();
    let evidence = Evidence { ready_since: [("db".to_owned(), 0)].into(), deployed_at, ..shop.evidence() };
    let diagnosis = Diagnosis::new(&evidence, None);
    assert!(diagnosis.troubled().any(|(_, incident_at)| incident_at.is_some()));
    let chains = ["worker", "db"].map(|service| diagnosis.cause(service).unwrap().chain.join(" > "));
    assert_eq!(chains, ["worker", "db > worker"]);
}

#[test]
fn a_fault_that_grows_with_a_rollout_keeps_the_cause_of_its_first_half_but_gets_no_earlier_one() {
    let why = |harmless_steps| {
        let mut shop = Shop::new(2).run(60, &WELL);
        let (well, half, all) = ([WELL[0]; 2], [API_FAILS[0], WELL[0]], [API_FAILS[0]; 2]);
        for (steps, refused, calls) in [(harmless_steps, 16, well), (10, 16, half), (10, 32, all)] {
            for _ in 0..steps {
                shop.count("api", &counter("tcp_connects", &[("peer", "db"), ("result", "refused")], refused));
                shop = shop.run(2, &calls);
            }
        }
        shop.why()
    };
    assert_eq!(
        why(0),
        "api fails 100 % of its requests since 00:01:20 UTC because 100 % of api's connections to db are refused"
    );
    assert!(why(20).starts_with("api fails 100 % of its requests since 00:02:00 UTC\n"), "{}", why(20));
}

#[test]
fn a_release_stays_the_culprit_when_its_last_old_container_is_gone() {
    let (good, bad) = (("worker", "db", "redis", "ok", 5), ("worker", "db", "redis", "failed", 5));
    let mut shop = Shop::new(2).run(60, &[good; 2]);
    for (errors, calls) in [(16, [good, bad]), (32, [bad; 2])] {
        for _ in 0..15 {
            let labels = [("peer", "db"), ("code", "1054"), ("meaning", "unknown column")];
            shop.count("worker", &counter("tcp_request_errors", &labels, errors));
            shop = shop.run(2, &calls);
        }
    }
    let ready_since = [("db".to_owned(), 0), ("worker".to_owned(), 59)].into();
    let evidence = Evidence { ready_since, deployed_at: [("worker".to_owned(), 58)].into(), ..shop.evidence() };
    assert_eq!(Diagnosis::new(&evidence, None).cause("worker").unwrap().chain, ["worker"]);
}
