//! The requests between workloads, as the metrics of the collector's service graph connector.

use std::collections::HashSet;

use crate::{
    family::{Family, Point, Value},
    labels::Labels,
    table::{Emitter, Kind, Metric},
    workloads::WorkloadName,
};

const REQUESTS: Metric = Metric {
    name: "traces_service_graph_request_total",
    kind: Kind::Counter,
    emitter: Emitter::Agent,
    unit: "{request}",
    labels: &[],
    buckets: &[],
    help: "Requests from a client to a server",
};
const FAILED: Metric = Metric {
    name: "traces_service_graph_request_failed_total",
    help: "Requests that failed or got no answer",
    ..REQUESTS
};
const AT_CLIENT: Metric = Metric {
    name: "traces_service_graph_request_client_seconds",
    kind: Kind::Histogram,
    unit: "s",
    buckets: &[1.0 / 256.0, 1.0 / 64.0, 1.0 / 16.0, 0.25, 1.0, 4.0],
    help: "Time until the response begins, measured at the client",
    ..REQUESTS
};
/// Grafana draws this one. The connector, too, takes the client's time for a server without spans.
const AT_SERVER: Metric = Metric { name: "traces_service_graph_request_server_seconds", ..AT_CLIENT };

/// Derives the graph from the series of clients.
pub(super) fn families(all: &[Family]) -> [Family; 4] {
    let of = |name| all.iter().filter(move |family| family.metric.name == name).flat_map(Family::iter);
    let requests = || of("warren_tcp_requests_total");
    let to_databases =
        requests().filter(|point| matches!(point.labels.get("protocol"), Some("postgresql" | "mysql" | "redis")));
    let databases: HashSet<_> = to_databases.filter_map(|point| ends(&point.labels)).collect();

    let failures = requests().filter_map(|point| {
        let value = if has_failed(&point.labels) { point.value.clone() } else { Value::Number(0.0) };
        Some(Point { value, ..edge(point, &databases)? })
    });
    // A client whose server is down sends no request.
    let unconnected = || {
        let failed = of("warren_tcp_connects_total")
            .filter(|point| point.labels.get("result") != Some("established") && !point.is_zero());
        failed.filter_map(|point| edge(point, &HashSet::new()))
    };
    let durations = || of("warren_tcp_request_duration_seconds").filter_map(|point| edge(point, &databases));
    [
        Family::summed(&REQUESTS, requests().filter_map(|point| edge(point, &databases)).chain(unconnected())),
        Family::summed(&FAILED, failures.chain(unconnected())),
        Family::summed(&AT_CLIENT, durations()),
        Family::summed(&AT_SERVER, durations()),
    ]
}

/// Returns the client and the server, unless the call stays within a container or pod.
fn ends(labels: &Labels) -> Option<[WorkloadName<'_>; 2]> {
    let server = WorkloadName::peer_of(labels).filter(|peer| peer.name != "localhost")?;
    Some([WorkloadName::of(labels)?, server])
}

fn edge(point: &Point, databases: &HashSet<[WorkloadName<'_>; 2]>) -> Option<Point> {
    let [client, server] = ends(&point.labels)?;
    let labels = [
        ("client", client.name),
        // The series of a pod's containers end at different times, so their sum could fall.
        ("client_container_name", client.container),
        ("client_service_namespace", client.namespace),
        ("server", server.name),
        ("server_service_namespace", server.namespace),
        ("connection_type", if databases.contains(&[client, server]) { "database" } else { "" }),
    ];
    Some(Point { labels: labels.into_iter().filter(|(_, value)| !value.is_empty()).collect(), ..point.clone() })
}

fn has_failed(labels: &Labels) -> bool {
    match labels.get("result") {
        // In a protocol that cannot be read, the client may have expected no answer.
        Some("unanswered") => !matches!(labels.get("protocol"), Some("tls" | "other")),
        result => result == Some("failed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Measurement, Series, family::assemble};

    #[test]
    fn an_edge_has_the_requests_and_failures_of_all_protocols() {
        let calls = [
            ("db", "redis", "ok", 5.0),
            ("db", "redis", "unanswered", 2.0),
            ("db", "tls", "unanswered", 1.0),
            ("default/web", "http", "failed", 3.0),
            ("a.example", "http", "ok", 4.0),
            ("default/web", "", "refused", 1.0),
            ("default/web", "", "established", 7.0),
            ("localhost", "http", "ok", 9.0),
        ];
        let series = calls.map(|(peer, protocol, result, count)| {
            let labels = [("service", "shop/api"), ("peer", peer), ("protocol", protocol), ("result", result)];
            let metric = if protocol.is_empty() { "warren_tcp_connects_total" } else { "warren_tcp_requests_total" };
            Series::new(metric, &labels, Measurement::Counter(count))
        });
        let [all, failed, ..] = families(&assemble(Vec::new(), series, [], |_| true));
        let edges = all.iter().zip(failed.iter()).map(|(all, failed)| {
            let labels = Vec::from_iter(all.labels.iter().map(|(_, value)| value)).join(" ");
            format!("{labels}: {:?} {:?}", all.value, failed.value)
        });
        assert_eq!(
            Vec::from_iter(edges),
            [
                "api shop database db shop: Number(8.0) Number(2.0)",
                "api shop a.example: Number(4.0) Number(0.0)",
                "api shop web: Number(4.0) Number(4.0)",
            ]
        );
    }
}
