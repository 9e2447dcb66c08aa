//! What series are about: the signal of each metric, and which of its labels mean a fault.

use warren_proto::v1::ActivitySignal as Signal;
use warren_spec::Stack;
use warren_telemetry::{Labels, Series, stacks};

/// The fault of operations that took longer than [`Topic::slow_from`].
pub const SLOW: &str = "slow";
/// The fault of connections that were reset, by the peer or by the isolation of stacks.
pub const REFUSED: &str = "refused";
/// The fault of DNS queries for a name that does not exist.
pub const NXDOMAIN: &str = "nxdomain";
/// The fault of requests whose response is an error.
pub const FAILED: &str = "failed";
/// The fault of requests that got no response.
pub const UNANSWERED: &str = "unanswered";
/// The same in a protocol that cannot be read, in which the client may not have expected one.
pub const MAYBE_UNANSWERED: &str = "maybe_unanswered";
/// How the fault of errors begins with which a server refuses further clients.
pub const TOO_MANY_CONNECTIONS: &str = "too many connections";
/// How the faults of those errors begin that a client can bring about by what it sends.
pub const WRONG_REQUESTS: [&str; 9] = [
    "login not allowed",
    "no access to the database",
    "no password given",
    "permission denied",
    "syntax error",
    "unknown column",
    "unknown database",
    "unknown table",
    "wrong user or password",
];
/// The subject of the requests whose paths have no route.
pub const OTHER_ROUTE: &str = "other";

const CONNECTS: &str = "warren_tcp_connects_total";
const RESPONSES: &str = "warren_ingress_responses_total";
const STREAMS: &str = "warren_ingress_tcp_connections_total";
/// The metrics whose series show who talks to whom.
pub const EDGES: [&str; 3] = [CONNECTS, RESPONSES, STREAMS];

/// What is counted for a workload. The fields are those of `Increase` in the API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Topic {
    /// The kind of operation or of waiting.
    pub signal: Signal,
    /// The DNS name, peer, neighbour, resource, path or protocol, if the signal has one.
    pub subject: String,
    /// What went wrong; empty for successes.
    pub fault: String,
}

/// Returns the signal of a metric, if it has one.
#[must_use]
pub fn signal(metric: &str) -> Option<Signal> {
    Some(match metric {
        RESPONSES => Signal::Requests,
        "warren_ingress_abandoned_requests_total" => Signal::AbandonedRequests,
        // Not the whole request's duration: downloads and WebSockets are long without being slow.
        "warren_ingress_upstream_duration_seconds" => Signal::RequestDurations,
        "warren_ingress_route_requests_total" => Signal::RouteRequests,
        "warren_ingress_route_duration_seconds" => Signal::RouteDurations,
        "warren_dns_queries_total" => Signal::Queries,
        "warren_dns_query_duration_seconds" => Signal::QueryDurations,
        "warren_dns_name_failures_total" => Signal::NameFailures,
        CONNECTS => Signal::Connects,
        "warren_tcp_connect_duration_seconds" => Signal::ConnectDurations,
        "warren_tcp_requests_total" => Signal::Calls,
        "warren_tcp_requests_rejected_total" => Signal::RejectedCalls,
        "warren_tcp_request_duration_seconds" => Signal::CallDurations,
        "warren_container_requests_total" => Signal::Served,
        "warren_container_requests_rejected_total" => Signal::RejectedServed,
        "warren_container_request_duration_seconds" => Signal::ServedDurations,
        "warren_tcp_retransmits_total" => Signal::Retransmits,
        "warren_tcp_bytes_total" => Signal::Bytes,
        "warren_container_oom_kills_total" => Signal::OomKills,
        "warren_container_cpu_seconds_total" => Signal::Running,
        "warren_container_cpu_throttled_seconds_total" => Signal::Throttled,
        "warren_container_preempted_seconds_total" => Signal::Preempted,
        "warren_container_pressure_seconds_total" => Signal::Pressure,
        "warren_dns_lookup_failures_total" => Signal::LookupFailures,
        "warren_container_exits_total" => Signal::Exits,
        "warren_container_start_failures_total" => Signal::StartFailures,
        "warren_container_limit_usage_ratio" => Signal::LimitUsage,
        "warren_container_disk_usage_ratio" => Signal::DiskUsage,
        "warren_container_listen_overflows_total" => Signal::ListenOverflows,
        "warren_container_accept_wait_seconds" => Signal::AcceptWait,
        "warren_network_pings_total" => Signal::Pings,
        "warren_tcp_request_errors_total" => Signal::CallErrors,
        "warren_tcp_connections_open" => Signal::OpenConnections,
        "warren_tcp_requests_overdue" => Signal::OverdueCalls,
        "warren_workload_containers" => Signal::Containers,
        STREAMS => Signal::Streams,
        "warren_container_create_duration_seconds" => Signal::CreateDurations,
        "warren_container_start_duration_seconds" => Signal::StartDurations,
        "warren_container_ready_duration_seconds" => Signal::ReadyDurations,
        "warren_container_stop_duration_seconds" => Signal::StopDurations,
        _ => return None,
    })
}

/// Whether the ingress counts a metric, rather than the agent or the kernel.
#[must_use]
pub fn is_of_ingress(metric: &str) -> bool {
    metric.starts_with("warren_ingress_")
}

/// Returns the qualified name of a service, or `NAMESPACE/WORKLOAD/CONTAINER` without the parts that are missing.
#[must_use]
pub fn workload(labels: &Labels) -> String {
    let parts = ["stack", "service", "backend", "namespace", "workload", "container"];
    parts.into_iter().filter_map(|label| labels.get(label)).collect::<Vec<_>>().join("/")
}

/// If a series counts refused connections to a service of another stack, returns the qualified name of that service,
/// and the topic from its side.
#[must_use]
pub fn refusing_service(signal: Signal, labels: &Labels) -> Option<(String, Topic)> {
    if signal != Signal::Connects || labels.get("result") != Some(REFUSED) {
        return None;
    }
    let own: Stack = labels.get("stack").unwrap_or_default().parse().ok()?;
    let (stack, name) = own.resolve(labels.get("peer")?);
    let subject = stacks::relative_name(&stack, &own.qualify(labels.get("service")?));
    let topic = Topic { signal: Signal::RefusedClients, subject, fault: REFUSED.to_owned() };
    (stack != own).then(|| (stack.qualify(name), topic))
}

/// Whether the kernel probes are not loaded, if this series tells.
#[must_use]
pub fn lacks_probes(series: &Series) -> Option<bool> {
    (series.metric == "warren_probes_absent").then(|| series.labels.get("reason") != Some("none"))
}

/// Whether the kernel can tell the requests of a protocol from other messages, and failures from successes.
#[must_use]
pub fn is_readable(protocol: &str) -> bool {
    !matches!(protocol, "other" | "tls")
}

fn request_fault(labels: &Labels) -> Option<&str> {
    match labels.get("result")? {
        "ok" | "answered" => None,
        UNANSWERED if !is_readable(labels.get("protocol")?) => Some(MAYBE_UNANSWERED),
        fault => Some(fault),
    }
}

/// Returns the meaning of an error with its code, like "too many connections (1040)".
fn reason(labels: &Labels) -> String {
    format!("{} ({})", labels.get("meaning").unwrap_or_default(), labels.get("code").unwrap_or_default())
}

impl Topic {
    /// Returns the topic of a series with this signal.
    #[must_use]
    pub fn new(signal: Signal, labels: &Labels) -> Self {
        let subject = ["name", "peer", "by", "resource", "path", "route", "protocol"]
            .into_iter()
            .find_map(|label| labels.get(label));
        let reason = (signal == Signal::CallErrors).then(|| reason(labels));
        let fault = match signal {
            Signal::CallErrors => reason.as_deref(),
            Signal::Requests => labels.get("code").filter(|code| code.starts_with('5')),
            Signal::Connects => labels.get("result").filter(|result| *result != "established"),
            Signal::Streams => labels.get("result").filter(|result| *result != "forwarded"),
            Signal::Queries => labels.get("rcode").filter(|rcode| *rcode != "noerror"),
            Signal::RouteRequests => labels.get("result").filter(|result| *result != "ok"),
            Signal::AbandonedRequests => Some(UNANSWERED),
            Signal::Calls | Signal::Served => request_fault(labels),
            // A gRPC call may be a subscription.
            Signal::OverdueCalls => {
                labels.get("protocol").filter(|name| !is_readable(name) || *name == "http2").and(Some(MAYBE_UNANSWERED))
            }
            Signal::Exits => labels.get("reason").filter(|reason| matches!(*reason, "error" | "oom")),
            Signal::Pings => labels.get("result").filter(|result| *result != "answered"),
            Signal::NameFailures => labels.get("reason"),
            _ => None,
        };
        let is_own_threads = signal == Signal::Preempted && subject == labels.get("service");
        let subject = if is_own_threads { workload(labels) } else { subject.unwrap_or_default().to_owned() };
        Self { signal, subject, fault: fault.unwrap_or_default().to_owned() }
    }

    /// Whether it is about look-ups of addresses that have no name. Servers look up their clients, and expect that.
    #[must_use]
    pub fn is_of_nameless_address(&self) -> bool {
        self.signal == Signal::NameFailures && self.fault == NXDOMAIN && self.subject.rsplit('.').next() == Some("arpa")
    }

    /// The duration in seconds above which an operation is slow. A lost SYN delays a connection by 1 s.
    #[must_use]
    pub fn slow_from(&self) -> f64 {
        if matches!(self.signal, Signal::QueryDurations | Signal::ConnectDurations) { 0.5 } else { 1.0 }
    }
}
