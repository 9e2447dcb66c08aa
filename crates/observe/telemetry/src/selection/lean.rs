//! The series of `--metrics-lean`. Native and exponential histograms keep their resolution.

use std::sync::LazyLock;

use crate::{
    family::{Family, Point},
    table::{self, Metric},
};

const DNS_DURATION: &str = "warren_dns_query_duration_seconds";
const START_DURATION: &str = "warren_container_start_duration_seconds";

/// Metrics of workloads that no panel or alert needs.
const OMITTED: [&str; 8] = [
    "warren_container_accept_wait_seconds",
    "warren_container_limit_usage_ratio",
    "warren_container_ready_duration_seconds",
    "warren_dns_failures_total",
    "warren_tcp_connections_open",
    "warren_tcp_request_errors_total",
    "warren_tcp_requests_overdue",
    "warren_tcp_requests_rejected_total",
];

const REQUEST: &[f64] = &[1.0 / 256.0, 1.0 / 32.0, 0.25, 1.0, 8.0];
/// Each is a part of the table's bounds, and has those at which alerts fire.
const BUCKETS: [(&str, &[f64]); 10] = [
    ("warren_container_create_duration_seconds", &[1.0 / 16.0, 0.25, 1.0, 8.0]),
    (START_DURATION, &[1.0 / 32.0, 0.125, 1.0, 8.0]),
    ("warren_container_stop_duration_seconds", &[0.125, 1.0, 8.0, 32.0]),
    ("warren_container_runqueue_delay_seconds", &[1.0 / 1024.0, 1.0 / 128.0, 0.125]),
    ("warren_tcp_connect_duration_seconds", &[1.0 / 1024.0, 1.0 / 32.0, 1.0]),
    (DNS_DURATION, &[1.0 / 512.0, 1.0 / 16.0, 1.0]),
    ("warren_container_request_duration_seconds", REQUEST),
    ("warren_tcp_request_duration_seconds", REQUEST),
    ("warren_ingress_request_duration_seconds", REQUEST),
    ("warren_ingress_upstream_duration_seconds", REQUEST),
];

static COARSE: LazyLock<[Metric; BUCKETS.len()]> = LazyLock::new(|| {
    BUCKETS.map(|(name, buckets)| Metric { buckets, ..*table::find(name).expect("it is in the table") })
});

/// Reduces a family that shares no points.
pub(super) fn reduce(family: &mut Family) {
    let name = family.metric.name;
    // The start of a pod's `pause` container tells a new pod from a restart.
    let is_needed = |point: &Point| name == START_DURATION || point.labels.get("container") != Some("pause");
    family.points.retain(|point| !OMITTED.contains(&name) && is_needed(point));
    family.metric = COARSE.iter().find(|metric| metric.name == name).unwrap_or(family.metric);
    if name == DNS_DURATION {
        let points = family.points.drain(..).map(|point| {
            let labels = point.labels.iter().filter(|(label, _)| !matches!(*label, "type" | "rcode")).collect();
            Point { labels, ..point }
        });
        *family = Family::summed(family.metric, points);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Exemplars, Exponential, Series, family::from_series};

    #[test]
    fn the_durations_of_all_kinds_of_queries_are_added_up() {
        let points = [("A", -30, vec![1, 2]), ("AAAA", -32, vec![4, 0, 8]), ("PTR", -160, vec![])].map(
            |(kind, offset, buckets)| {
                let histogram = Exponential { scale: 3, offset, buckets, sum: 1.0, exemplars: Exemplars::default() };
                from_series(Series::new(DNS_DURATION, &[("workload", "web"), ("type", kind)], histogram.into()))
            },
        );
        let mut family = Family::new(table::find(DNS_DURATION).expect("a metric"), points.into());
        reduce(&mut family);
        let [sum] = &family.points[..] else { panic!("{family:?}") };
        let sum = sum.exponential().expect("a histogram");
        assert_eq!((sum.offset, &sum.buckets[..], sum.sum), (-32, &[4, 0, 9, 2][..], 3.0));
    }
}
