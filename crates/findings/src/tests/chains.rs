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
