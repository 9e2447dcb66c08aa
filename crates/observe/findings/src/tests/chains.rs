//! The cause of a service's trouble, in a shop of `front`, `api` and `db`.

use super::*;

fn of(service: &str, series: Series) -> Series {
    let labels = series.labels.iter().map(|(label, value)| (label, if label == "service" { service } else { value }));
    Series { labels: labels.collect(), ..series }
}

/// Returns the series of both ends of 100 requests.
fn calls(client: &str, server: &str, protocol: &str, result: &str, milliseconds: u64) -> Vec<Series> {
    vec![
        of(client, counter("tcp_requests", &[("peer", server), ("protocol", protocol), ("result", result)], 100)),
        of(client, durations("tcp_request", &[("peer", server)], &[(100, milliseconds)])),
        of(server, counter("container_requests", &[("protocol", protocol), ("result", result)], 100)),
        of(server, durations("container_request", &[], &[(100, milliseconds)])),
    ]
}

fn report(series: &[Vec<Series>]) -> v1::GetFindingsResponse {
    let mut summary = Summary::new(["front", "api", "db"].map(String::from), Duration::ZERO);
    summary.add("n1", Node::new(Vec::new()).idle(6).then(series.concat()).activity());
    summary.report()
}

fn causes(series: &[Vec<Series>]) -> String {
    text::causes(&report(series)).join("\n")
}

fn slow_shop() -> Vec<Series> {
    [calls("visitor", "front", "http", "ok", 2100), calls("front", "api", "http", "ok", 2100)].concat()
}

#[test]
fn the_last_slow_peer_is_at_fault() {
    let busy_node = ["front", "api", "db"].map(|service| of(service, behind("host", 9.0))).to_vec();
    assert_eq!(
        causes(&[slow_shop(), busy_node, calls("api", "db", "postgresql", "ok", 2100)]),
        "api is slow because db takes 2.1 s for 100 % of 100 requests"
    );
    assert_eq!(
        causes(&[slow_shop(), calls("api", "pay.example", "tls", "answered", 2100)]),
        "api is slow because pay.example takes 2.1 s for 100 % of 100 requests"
    );
    assert_eq!(
        causes(&[slow_shop(), calls("api", "db", "postgresql", "ok", 1), vec![of("api", throttled(9.0))]]),
        "front is slow because api takes 2.1 s for 100 % of 100 requests; api: throttled 90 % of the time by its CPU limit"
    );
}

#[test]
fn failures_are_followed_even_behind_a_fallback() {
    let shop = [calls("visitor", "front", "http", "ok", 1), calls("front", "api", "http", "failed", 1)].concat();
    let too_few = vec![of("api", connects("refused", 3))];
    assert_eq!(causes(&[shop.clone(), too_few]), "front: 100 % of 100 requests to api failed");
    assert_eq!(
        causes(&[shop, vec![of("api", connects("refused", 90))]]),
        "api fails because 100 % of connections to redis refused (90 of 90)"
    );
}

#[test]
fn a_circle_of_calls_ends() {
    let circle = report(&[calls("front", "api", "http", "failed", 1), calls("api", "front", "http", "failed", 1)]);
    assert_eq!(circle.services[0].cause.as_ref().expect("a cause").chain, ["api", "front"]);
}

#[test]
fn a_worker_that_waits_for_an_encrypted_queue_is_healthy() {
    for result in ["answered", "unanswered"] {
        assert_eq!(text::lines(&report(&[calls("api", "db", "tls", result, 30_000)])).len(), 1, "{result}");
    }
}

#[test]
fn waiting_behind_the_host_comes_last() {
    let expected = ["100 % of requests answered 500", "waits for CPU behind processes of the host, 90 % of the time"];
    assert_eq!(findings(vec![behind("host", 9.0), responses("500", 9)]), expected);
}

#[test]
fn a_fault_that_no_request_shows_is_found_among_the_dependencies() {
    let shop = [calls("front", "api", "http", "ok", 300), calls("api", "db", "postgresql", "ok", 300)].concat();
    let disk =
        |share| vec![of("db", series("container_disk_usage_ratio", &[("path", "/data")], Measurement::Gauge(share)))];
    assert_eq!(causes(&[shop.clone(), disk(0.96)]), "");
    assert_eq!(causes(&[shop, disk(1.0)]), "api depends on db; db: the disk of /data is 100 % full");
}

#[test]
fn a_name_that_does_not_resolve_leads_to_its_service() {
    let lookups = vec![of("api", counter("dns_name_failures", &[("name", "db"), ("reason", "nxdomain")], 9))];
    let exits = vec![of("db", counter("container_exits", &[("reason", "error")], 4))];
    assert_eq!(causes(&[lookups, exits]), "api: db: 9 NXDOMAIN; db: crashed 4 times");
}

#[test]
fn an_error_code_after_a_stop_signal_is_no_crash() {
    let exits = counter("container_exits", &[("reason", "error")], 5);
    assert_eq!(findings(vec![exits, durations("container_stop", &[], &[(5, 100)])]), [""; 0]);
}

#[test]
fn a_few_hung_calls_explain_many_unanswered_requests() {
    let hung = |count| vec![of("api", series("tcp_requests_overdue", &[("peer", "db")], Measurement::Gauge(count)))];
    let told = |result, count| causes(&[calls("front", "api", "http", result, 1), hung(count)]);
    assert_eq!(told("unanswered", 8.0), "api fails because 8 requests to db hang");
    assert_eq!(told("unanswered", 1.0), "api fails because a request to db hangs");
    assert_eq!(told("failed", 1.0), "front: 100 % of 100 requests to api failed");
    assert_eq!(told("ok", 8.0), "");
}

fn failing_shop() -> Vec<Series> {
    [calls("visitor", "front", "http", "failed", 1), calls("front", "api", "http", "failed", 1)].concat()
}

fn refused(client: &str, peer: &str, count: u32) -> Vec<Series> {
    vec![of(client, counter("tcp_connects", &[("peer", peer), ("result", "refused")], count))]
}

/// Returns the first line of `warren why front`.
fn cause_of_front(series: &[Vec<Series>]) -> String {
    let front = report(series).services.into_iter().find(|service| service.name == "front");
    front.and_then(|front| front.cause).map(|cause| cause.message).unwrap_or_default()
}

const API_IS_SLOW: &str = "front is slow because api takes 2.1 s for 100 % of 100 requests";
const API_FAILS: &str = "front fails because 100 % of 100 requests to api failed";
const DB_IS_SLOW: &str = "api is slow because db takes 2.1 s for 100 % of 100 requests";

#[test]
fn many_short_waits_for_a_dependency_explain_slowness_but_no_errors() {
    let db = [calls("api", "db", "postgresql", "ok", 100), vec![of("db", throttled(9.0))]].concat();
    assert_eq!(
        cause_of_front(&[slow_shop(), db.clone()]),
        format!("{API_IS_SLOW}; api depends on db; db: throttled 90 % of the time by its CPU limit")
    );
    assert_eq!(cause_of_front(&[failing_shop(), db]), API_FAILS);
}

#[test]
fn a_slow_service_is_found_behind_calls_that_cannot_be_read() {
    let channel = vec![of("front", counter("tcp_bytes", &[("peer", "api"), ("direction", "sent")], 9000))];
    let behind_grpc = cause_of_front(&[channel, calls("api", "db", "postgresql", "ok", 2100)]);
    assert!(behind_grpc.starts_with("api depends on db; db: 100 % of requests took over 1 s"), "{behind_grpc}");

    let behind_tls = cause_of_front(&[
        calls("visitor", "front", "tls", "answered", 2100),
        calls("front", "api", "http", "ok", 2100),
    ]);
    assert!(behind_tls.starts_with("front depends on api; api: 100 % of requests took over 1 s"), "{behind_tls}");
}

#[test]
fn a_service_that_is_down_is_at_fault_although_its_client_backs_off() {
    assert_eq!(
        cause_of_front(&[failing_shop(), refused("api", "db", 4)]),
        "api fails because 100 % of connections to db refused (4 of 4)"
    );
    assert_eq!(
        cause_of_front(&[failing_shop(), refused("api", "db", 4), calls("api", "cache", "redis", "failed", 1)]),
        "api fails because 100 % of 100 requests to cache failed"
    );
}

#[test]
fn errors_that_come_at_once_do_not_hide_the_cause_of_waits() {
    let slow_db = calls("api", "db", "postgresql", "ok", 2100);
    for noise in [vec![of("api", nxdomain("statsd", 40))], refused("api", "collector", 60)] {
        assert_eq!(cause_of_front(&[slow_shop(), slow_db.clone(), noise]), DB_IS_SLOW);
    }
    assert_eq!(cause_of_front(&[slow_shop(), vec![of("api", nxdomain("statsd", 40))]]), API_IS_SLOW);
}

#[test]
fn a_missing_name_explains_only_errors_that_nothing_else_does() {
    let missing = vec![of("api", nxdomain("pay.example", 40))];
    assert_eq!(
        cause_of_front(&[failing_shop(), missing.clone()]),
        format!("{API_FAILS}; api: pay.example: 40 NXDOMAIN")
    );
    assert_eq!(
        cause_of_front(&[failing_shop(), missing, calls("api", "db", "postgresql", "failed", 1)]),
        "api fails because 100 % of 100 requests to db failed"
    );
}

#[test]
fn idle_encrypted_connections_do_not_explain_errors() {
    let overdue = |protocol| {
        let labels = [("peer", "db"), ("protocol", protocol)];
        vec![of("api", series("tcp_requests_overdue", &labels, Measurement::Gauge(2.0)))]
    };
    let queue = calls("api", "db", "tls", "answered", 5000);
    assert_eq!(cause_of_front(&[failing_shop(), overdue("tls"), queue]), API_FAILS);
    assert_eq!(cause_of_front(&[failing_shop(), overdue("postgresql")]), "api fails because 2 requests to db hang");
    assert_eq!(
        cause_of_front(&[slow_shop(), overdue("tls"), vec![of("api", throttled(2.0))]]),
        "api is slow because 2 requests to db hang"
    );
}

#[test]
fn what_has_failed_while_requests_succeeded_is_not_why_they_fail() {
    // Each interval has 100 requests, a look-up that fails for each, and as many refused connections.
    let cause_after = |good: u32, bad: u32| {
        let mut node = Node::new(Vec::new()).idle(6);
        for interval in 1..=good + bad {
            let count =
                |service, metric, labels: &[_], intervals: u32| of(service, counter(metric, labels, 100 * intervals));
            let mut series =
                [refused("api", "collector", 100 * interval), refused("db", "collector", 100 * interval)].concat();
            series.push(of("api", nxdomain("statsd", 100 * interval)));
            series.push(count("api", "tcp_bytes", &[("peer", "db"), ("direction", "sent")], interval));
            series.push(count("db", "container_requests", &[("protocol", "redis"), ("result", "ok")], interval));
            for (result, intervals) in [("ok", interval.min(good)), ("failed", interval.saturating_sub(good))] {
                series.push(count("api", "container_requests", &[("protocol", "http"), ("result", result)], intervals));
            }
            node = node.then(series);
        }
        let mut summary = Summary::new(["api", "db"].map(String::from), Duration::ZERO);
        summary.add("n1", node.activity());
        summary.report().services.remove(0).cause.expect("a cause").message
    };
    assert_eq!(cause_after(2, 2), "api: 50 % of 400 requests failed");
    assert_eq!(cause_after(2, 40), "api: 100 % of 3000 requests failed", "for longer than the window");
    assert_eq!(cause_after(1, 2), "api fails because 100 % of connections to collector refused (300 of 300)");
}
