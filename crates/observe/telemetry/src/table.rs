//! Defines all metrics that Warren emits. The instruments, the endpoint's HELP and TYPE lines,
//! docs/reference/metrics.md and the test that compares them with a running system are derived from this table.

use std::fmt;

/// Type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Only increases, except for resets at restarts.
    Counter,
    /// Can increase and decrease.
    Gauge,
    /// Counts observations in buckets.
    Histogram,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        })
    }
}

/// Which processes emit a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Emitter {
    /// The manager, about itself and the cluster.
    Manager,
    /// The agent, about its node. The leader also exports these for every node.
    Agent,
    /// The agent, about its own work for the node. Exported by the agent's endpoint only.
    Node,
    /// The agent, also in observe mode, about the resources that containers use. Exported by its endpoint only.
    Usage,
    /// Both, about themselves.
    Both,
}

/// A metric's definition.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Its Prometheus name, which is its OpenTelemetry name as well.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// The processes that emit it.
    pub emitter: Emitter,
    /// Its unit in UCUM notation; metadata only, never appended to the name.
    pub unit: &'static str,
    /// Its labels. `stack` is the stack of the object that the next label names.
    pub labels: &'static [&'static str],
    /// Upper bounds of a histogram's buckets, in its unit.
    pub buckets: &'static [f64],
    /// Description, for the HELP line.
    pub help: &'static str,
}

/// Buckets for state changes that involve Raft and the scheduler: a millisecond to half a minute.
const CONTROL: &[f64] = &[0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];
/// Buckets for Raft commits: those of etcd, plus one below a millisecond for fast disks.
const COMMIT: &[f64] =
    &[0.0005, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192];
/// Buckets for applying entries in memory, from 10 microseconds.
const APPLY: &[f64] = &[0.00001, 0.00005, 0.0001, 0.0005, 0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0];
/// Buckets for API requests.
const REQUEST: &[f64] = &[0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// Buckets for deployments: a second to four hours.
const DEPLOYMENT: &[f64] = &[1.0, 2.5, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1800.0, 3600.0, 14400.0];
/// Buckets for batch sizes.
const BATCH: &[f64] = &[1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1000.0, 5000.0];
/// Returns consecutive powers of two, starting at `2^first`.
const fn octaves<const N: usize>(first: i32) -> [f64; N] {
    let mut bounds = [1.0; N];
    let mut i = 0;
    while i < N {
        let mut exponent = first + i as i32;
        while exponent < 0 {
            bounds[i] /= 2.0;
            exponent += 1;
        }
        while exponent > 0 {
            bounds[i] *= 2.0;
            exponent -= 1;
        }
        i += 1;
    }
    bounds
}

/// Buckets for network packets, aggregated in the kernel: 30.5 us to 8 s. The bounds are powers of two seconds, which
/// match the kernel's exponential buckets exactly.
const KERNEL_FAST: &[f64] = &octaves::<19>(-15);
/// Buckets for DNS answers, from the cache or a remote resolver: 1 us to 8 s.
const RESOLVER: &[f64] = &octaves::<24>(-20);
/// Buckets for container operations: 1 ms to 512 s.
const KERNEL_SLOW: &[f64] = &octaves::<20>(-10);

use Emitter::{Agent, Both, Manager, Node, Usage};
use Kind::{Counter, Gauge, Histogram};

macro_rules! metrics {
    ($($name:ident $kind:ident $emitter:ident $unit:literal [$($label:literal)*] $buckets:expr; $help:literal)*) => {
        /// All metrics, grouped by area.
        pub const METRICS: &[Metric] = &[$(Metric {
            name: stringify!($name),
            kind: $kind,
            emitter: $emitter,
            unit: $unit,
            labels: &[$($label),*],
            buckets: $buckets,
            help: $help,
        }),*];
    };
}

metrics! {
    // Cluster
    warren_nodes_total Gauge Manager "{node}" ["role" "status"] &[]; "Nodes (role worker) and managers (role manager), by status; a machine that is both counts twice"
    warren_node_condition Gauge Manager "" ["node" "condition"] &[]; "1 while the node has this condition: see `warren node inspect`"
    warren_node_availability Gauge Manager "" ["node" "availability"] &[]; "Always 1; the label is what operators have set: active, cordoned or drained"
    warren_problems Gauge Manager "{problem}" ["severity" "kind"] &[]; "Current problems, as `warren problems` lists them"
    warren_problem_start_timestamp_seconds Gauge Manager "s" ["severity" "kind" "object" "stack" "name"] &[]; "Unix time at which the leader first saw a problem, for critical ones and warnings, at most 100 of each kind; object is the kind of what it is about, like service or node"
    warren_notifications_total Counter Manager "{message}" ["notifier" "result"] &[]; "Attempts to send a message to a notifier, by result: success or failure"
    warren_backups_total Counter Manager "{backup}" ["result"] &[]; "Backups that have ended, by result: success, partial or failure"
    warren_backup_last_success_timestamp_seconds Gauge Manager "s" [] &[]; "Unix time at which the last complete backup of the cluster ended; 0 if there is none"
    warren_services_total Gauge Manager "{service}" [] &[]; "Services"
    warren_service_containers Gauge Manager "{container}" ["stack" "service" "state"] &[]; "Containers of a service, by state: desired; running (on nodes that send heartbeats); ready (by default: listening on their declared ports, and healthy); completed (and not to be restarted); unknown (last seen ready, on nodes that have not been heard from yet)"
    warren_secrets_total Gauge Manager "{secret}" [] &[]; "Secrets"
    warren_volumes_total Gauge Manager "{volume}" [] &[]; "Volumes"
    warren_containers_total Gauge Manager "{container}" ["state"] &[]; "Containers, by observed state"
    // API
    warren_api_requests_total Counter Manager "{request}" ["method" "status"] &[]; "API requests, by method and gRPC status code (of a stream, when it is set up); a request that is forwarded to the leader counts only at the manager that the client called"
    warren_api_request_duration_seconds Histogram Manager "s" ["method"] REQUEST; "Time to serve an API request; for a stream, until it is set up"
    warren_service_create_duration_seconds Histogram Manager "s" [] CONTROL; "Time until a new service is stored on a majority of managers; rejected requests count only in warren_api_requests_total"
    warren_service_update_duration_seconds Histogram Manager "s" [] CONTROL; "Time until a changed spec or a restart of a service is stored on a majority of managers; requests that are rejected or change nothing count only in warren_api_requests_total"
    warren_service_delete_duration_seconds Histogram Manager "s" [] CONTROL; "Time until the deletion of a service is stored on a majority of managers; rejected requests count only in warren_api_requests_total"
    warren_ingress_create_duration_seconds Histogram Manager "s" [] CONTROL; "Time until a new ingress is stored on a majority of managers; rejected requests count only in warren_api_requests_total"
    warren_ingress_update_duration_seconds Histogram Manager "s" [] CONTROL; "Time until a change of an ingress is stored on a majority of managers; requests that are rejected or change nothing count only in warren_api_requests_total"
    // Scheduler and reconciler
    warren_containers_scheduled_total Counter Manager "{container}" [] &[]; "Containers assigned to a node"
    warren_containers_failed_total Counter Manager "{container}" [] &[]; "Failed attempts to place a container, because no node was eligible (not containers that failed: see warren_container_exits_total); a container counts again when the reason changes"
    warren_scheduling_latency_seconds Histogram Manager "s" [] CONTROL; "Time from the creation of a container to its placement"
    warren_scheduling_decisions_total Counter Manager "{decision}" ["result" "reason"] &[]; "Scheduling decisions: placed, or refused and why no node was eligible"
    warren_scheduling_pending Gauge Manager "{container}" [] &[]; "Containers waiting for a node"
    warren_scheduling_batch_size Histogram Manager "{container}" [] BATCH; "Containers considered in one round of scheduling"
    warren_reconciliation_cycles_total Counter Manager "{cycle}" [] &[]; "Rounds of the reconciler"
    warren_reconciliation_duration_seconds Histogram Manager "s" [] CONTROL; "Time of one round of the reconciler, including the scheduling before it"
    warren_deployments_active Gauge Manager "{deployment}" ["strategy" "phase"] &[]; "Deployments that have not ended, by strategy (rolling, canary, blue_green) and phase: waiting, starting, watching, awaiting_promotion, switched, rolling or paused"
    warren_deployments_total Counter Manager "{deployment}" ["strategy" "status"] &[]; "Deployments that have ended, by status: succeeded, rolled_back or superseded; a rollback is a deployment of its own"
    warren_deployments_rolled_back_total Counter Manager "{deployment}" ["strategy" "reason"] &[]; "Deployments that were undone, also after their end, by the reason of their verdict: request_failures, latency, restarts, oom_kills, dns_failures, connect_failures or deadline; manual if it was not worse"
    warren_deployment_duration_seconds Histogram Manager "s" ["strategy"] DEPLOYMENT; "Time from the start of a deployment to its end, with any status"
    warren_autoscale_changes_total Counter Manager "{change}" ["stack" "service" "direction"] &[]; "Changes of the number of replicas of services with `autoscale`, by direction: up (also waking) or down (also falling asleep)"
    warren_service_wake_duration_seconds Histogram Manager "s" ["stack" "service"] KERNEL_SLOW; "Time from the decision to wake a service until it has a ready container; a minute if it has none by then"
    warren_container_restarts_total Counter Manager "{restart}" ["stack" "service"] &[]; "Restarts of containers that had ended, by service; includes those that a node made on its own while no manager answered"
    warren_container_out_of_memory_total Counter Manager "{container}" ["stack" "service"] &[]; "Containers that the kernel's OOM killer ended, by service, counted by the leader"
    // Raft
    warren_raft_is_leader Gauge Manager "" [] &[]; "1 while this manager leads and a majority follows it"
    warren_raft_peers_total Gauge Manager "{manager}" [] &[]; "Members of the Raft group, this one included"
    warren_raft_log_index Gauge Manager "{entry}" [] &[]; "Index of the last log entry"
    warren_raft_applied_index Gauge Manager "{entry}" [] &[]; "Index of the last applied log entry"
    warren_raft_term Gauge Manager "{term}" [] &[]; "Current term"
    warren_raft_quorum_ok Gauge Manager "" [] &[]; "1 while a leader is known and, on the leader, a quorum is reachable"
    warren_raft_leader_changes_total Counter Manager "{change}" [] &[]; "Elected leaders that this manager has seen, including the first one after its start"
    warren_raft_apply_duration_seconds Histogram Manager "s" [] APPLY; "Time to apply one entry to the state"
    warren_raft_commit_duration_seconds Histogram Manager "s" [] COMMIT; "Time from the proposal of a log entry until it is committed and applied, on the leader"
    warren_raft_log_sync_duration_seconds Histogram Manager "s" [] COMMIT; "Time to write and sync log entries to the disk"
    warren_raft_snapshots_total Counter Manager "{snapshot}" ["operation" "result"] &[]; "Snapshots written and installed"
    warren_raft_snapshot_duration_seconds Histogram Manager "s" ["operation"] CONTROL; "Time to write or install a snapshot"
    warren_raft_snapshot_size_bytes Gauge Manager "By" [] &[]; "Size of the last snapshot's file"
    warren_raft_replication_lag_entries Gauge Manager "{entry}" ["peer"] &[]; "Log entries a peer has not acknowledged, on the leader"
    // Sessions
    warren_agent_sessions Gauge Manager "{session}" [] &[]; "Agents that are connected"
    warren_agent_session_reconnects_total Counter Manager "{session}" ["node"] &[]; "Sessions that a node's agent opened with this manager, other than the first"
    warren_telemetry_snapshots_total Counter Manager "{snapshot}" ["node" "result"] &[]; "Reports of metrics received from agents, by result: accepted or rejected"
    warren_telemetry_age_seconds Gauge Manager "s" ["node"] &[]; "Time since a node's agent last reported its metrics"
    warren_events_total Counter Manager "{event}" ["type"] &[]; "Events, counted by the leader"
    warren_secret_deliveries_total Counter Manager "{secret}" ["result"] &[]; "Secrets and configs sent to nodes that need them"
    warren_acme_operations_total Counter Manager "{operation}" ["operation" "result"] &[]; "Attempts to obtain or renew a certificate from the ACME server, by result: success or failure; the label operation always has the value \"issue\""
    warren_acme_operation_duration_seconds Histogram Manager "s" ["operation"] KERNEL_SLOW; "Time to get a certificate from the ACME server, including the server's checks of the hosts"
    // Container lifecycle, timed in the kernel or, without probes, around the runtime's calls
    warren_container_create_duration_seconds Histogram Agent "s" ["node" "stack" "service" "source"] KERNEL_SLOW; "Time that the container runtime takes to create a container"
    warren_container_start_duration_seconds Histogram Agent "s" ["node" "stack" "service" "source"] KERNEL_SLOW; "Time from the call of the container runtime's start command until the container's process is executed"
    warren_container_ready_duration_seconds Histogram Agent "s" ["node" "stack" "service" "source"] KERNEL_SLOW; "Time from the start of the container's process until it listens on all declared TCP ports (at most the first 8)"
    warren_container_stop_duration_seconds Histogram Agent "s" ["node" "stack" "service" "source"] KERNEL_SLOW; "From the first stop signal to the end of the container's last process"
    warren_container_phase_duration_seconds Histogram Agent "s" ["node" "phase"] KERNEL_SLOW; "Time of each phase of starting a container: pull, unpack, volumes, network, create and start"
    warren_container_exits_total Counter Agent "{container}" ["node" "stack" "service" "reason"] &[]; "Containers that ended, by reason: completed, error, killed or oom"
    warren_container_start_failures_total Counter Agent "{container}" ["node" "stack" "service" "reason"] &[]; "Containers that could not be started, by reason: create or start, the step that failed"
    warren_container_sigterm_ignored_total Counter Agent "{container}" ["node" "stack" "service"] &[]; "Containers whose first process had no handler for the stop signal"
    warren_container_stop_escalations_total Counter Agent "{container}" ["node" "stack" "service"] &[]; "Stops that needed SIGKILL"
    warren_container_cpu_seconds_total Counter Usage "s" ["node" "stack" "service" "slot"] &[]; "User and system CPU time of a replica's containers on the node; slot is the replica's number, 0 for a global service, and absent in observe mode"
    warren_container_memory_bytes Gauge Usage "By" ["node" "stack" "service" "slot" "kind"] &[]; "Memory of a replica's containers on the node: working_set (memory that the kernel cannot reclaim immediately) and limit (if set)"
    warren_workload_containers Gauge Usage "{container}" ["node" "stack" "service"] &[]; "Running containers of a workload. Only `warren-agent observe` exports it"
    warren_container_limit_usage_ratio Gauge Usage "1" ["node" "stack" "service" "resource"] &[]; "Highest share of a limit that a container on the node uses: open_files of one process, memory without page cache, or the core of one thread"
    warren_container_disk_usage_ratio Gauge Usage "1" ["node" "stack" "service" "path"] &[]; "Used share of the blocks or inodes of a local file system that containers have mounted for writing, by its first path in them"
    warren_container_listen_overflows_total Counter Usage "{segment}" ["node" "stack" "service"] &[]; "Segments of TCP handshakes that were dropped because a container's accept queue was full; not for the host's network"
    // Waiting
    warren_container_oom_kills_total Counter Agent "{process}" ["node" "stack" "service"] &[]; "Processes in containers that the kernel's OOM killer ended, whether or not their container ended too"
    warren_container_cpu_throttled_seconds_total Counter Agent "s" ["node" "stack" "service"] &[]; "Time for which containers could not run because they had reached their CPU limit, summed over containers and CPUs"
    warren_container_cpu_periods_total Counter Agent "{period}" ["node" "stack" "service"] &[]; "Periods of the CPU limit (usually 100 ms) in which containers ran"
    warren_container_cpu_throttled_periods_total Counter Agent "{period}" ["node" "stack" "service"] &[]; "Periods in which containers reached their CPU limit"
    warren_container_pressure_seconds_total Counter Agent "s" ["node" "stack" "service" "resource"] &[]; "Time in which some process of a container waited for a resource: cpu (including throttling), memory or io; only if the kernel has pressure stall information (PSI)"
    warren_container_runqueue_delay_seconds Histogram Agent "s" ["node" "stack" "service"] KERNEL_FAST; "Waits of containers' threads for a busy CPU that took at least 50 microseconds, without throttling"
    warren_container_preempted_seconds_total Counter Agent "s" ["node" "stack" "service" "by"] &[]; "Time that threads of containers waited for a CPU, by the workload that had it: their own, another one, `host`, `unknown`, or `other` beyond the limit per workload"
    // TCP connections, seen in the kernel at the client
    warren_tcp_connects_total Counter Agent "{connection}" ["node" "stack" "service" "peer" "result"] &[]; "Attempts of containers to open a TCP connection, by result: established, refused, timeout or unreachable; peer is a service, a DNS name, `external`, or `other` beyond the limit per workload"
    warren_tcp_connect_duration_seconds Histogram Agent "s" ["node" "stack" "service" "peer"] KERNEL_FAST; "Time from the first SYN until the connection is established"
    warren_tcp_retransmits_total Counter Agent "{segment}" ["node" "stack" "service" "peer"] &[]; "TCP segments that containers sent again, on connections that they opened"
    warren_tcp_bytes_total Counter Agent "By" ["node" "stack" "service" "peer" "direction"] &[]; "Payload of the TCP connections that containers opened, by direction: sent or received"
    // Requests on TCP connections, seen in the kernel at both ends
    warren_tcp_requests_total Counter Agent "{request}" ["node" "stack" "service" "peer" "protocol" "result"] &[]; "Requests that containers sent, by protocol (http, http2, fastcgi, postgresql, mysql, redis, tls or other) and result: ok, failed, unanswered, or answered if the response cannot be read"
    warren_tcp_requests_rejected_total Counter Agent "{request}" ["node" "stack" "service" "peer" "protocol"] &[]; "Sent requests that count as ok, but got an HTTP status from 400 to 499, no gRPC message, or a database's expected error"
    warren_tcp_request_errors_total Counter Agent "{request}" ["node" "stack" "service" "peer" "protocol" "code" "meaning"] &[]; "Failed requests whose error has one of a fixed list of codes, like MySQL's 1040, and aborted TLS handshakes"
    warren_tcp_connections_open Gauge Agent "{connection}" ["node" "stack" "service" "peer"] &[]; "Connections that a service has opened to a peer, and not closed yet; needs the probe of requests"
    warren_tcp_requests_overdue Gauge Agent "{request}" ["node" "stack" "service" "peer" "protocol"] &[]; "Requests that count as unanswered, and gRPC calls without a response for 10 s, whose clients still wait"
    warren_tcp_request_duration_seconds Histogram Agent "s" ["node" "stack" "service" "peer"] KERNEL_FAST; "Time from sending the last byte of a request to receiving the first of its response, or until an HTTP client cancels it"
    warren_container_requests_total Counter Agent "{request}" ["node" "stack" "service" "protocol" "result"] &[]; "Requests that containers received from any client, with the protocols and results of `warren_tcp_requests_total`"
    warren_container_accept_wait_seconds Gauge Agent "s" ["node" "stack" "service"] &[]; "Time for which the oldest connection in the queues of a service's listeners has waited to be accepted, of those whose clients have not given up; 0 below 100 ms"
    warren_container_requests_rejected_total Counter Agent "{request}" ["node" "stack" "service" "protocol"] &[]; "Received requests that containers rejected, as in `warren_tcp_requests_rejected_total`"
    warren_container_request_duration_seconds Histogram Agent "s" ["node" "stack" "service"] KERNEL_FAST; "Time from receiving the last byte of a request to sending the first of its response, or until an HTTP client cancels it"
    // Ingress
    warren_ingress_requests_total Counter Agent "{request}" ["node" "host" "stack" "backend"] &[]; "Requests through the node's ingress, by host and service (backend)"
    warren_ingress_responses_total Counter Agent "{response}" ["node" "host" "stack" "backend" "code"] &[]; "Responses of the node's ingress, by status code; 499 if the client disconnected before the response"
    warren_ingress_abandoned_requests_total Counter Agent "{request}" ["node" "host" "stack" "backend"] &[]; "Requests with status 499 that count as failed: the client gave up after the container had left it, or those before it, waiting for a second"
    warren_ingress_retries_total Counter Agent "{retry}" ["node" "host" "stack" "backend"] &[]; "Retries of requests, because a container could not be reached, closed the connection, or gave a response that the ingress is set to retry"
    warren_ingress_request_duration_seconds Histogram Agent "s" ["node" "host" "stack" "backend"] KERNEL_FAST; "Time from the headers of a request to the end of its response"
    warren_ingress_upstream_duration_seconds Histogram Agent "s" ["node" "host" "stack" "backend"] KERNEL_FAST; "Time from forwarding a request to the beginning of the container's response, including the time to send the request's body"
    warren_ingress_route_requests_total Counter Agent "{request}" ["node" "stack" "service" "route" "result"] &[]; "Requests through the node's ingress by route, and by result: ok, failed (a status of 500 or above) or unanswered; only with --metrics-routes"
    warren_ingress_route_duration_seconds Histogram Agent "s" ["node" "stack" "service" "route"] KERNEL_FAST; "Like `warren_ingress_upstream_duration_seconds`, by route; only with --metrics-routes"
    warren_ingress_mirrored_requests_total Counter Agent "{request}" ["node" "stack" "backend" "result"] &[]; "Requests copied to a second service (backend) by request mirroring, by result: the status code of the response, or failed (no response), incomplete (the request's body was not received completely), too_large (the body) or too_many (copies in progress)"
    warren_ingress_tcp_connections_total Counter Agent "{connection}" ["node" "stack" "backend" "result"] &[]; "Connections to TCP ingresses and to hosts with TLS passthrough, by service (backend) and result: forwarded, denied (the client's address is not allowed), invalid_header (a trusted proxy sent no valid PROXY header) or unreachable (no container accepted the connection)"
    warren_ingress_spans_lost_total Counter Agent "{span}" ["node"] &[]; "Spans of requests that the ingress process dropped because its buffer was full: the agent, which exports them, was not running, or the collector was unresponsive for a long time"
    warren_ingress_backend_up Gauge Node "" ["node" "stack" "service" "backend"] &[]; "1 while a ready container (backend) can get requests from the node's ingress; 0 while it is avoided, because it could not be reached or did not respond in time"
    warren_certificate_expiry_timestamp_seconds Gauge Manager "s" ["stack" "name"] &[]; "When a certificate for HTTPS expires, in seconds since 1970; name is the name of the secret in which the certificate is stored"
    warren_certificate_lifetime_seconds Gauge Manager "s" ["stack" "name"] &[]; "How long a certificate for HTTPS is valid in total; name is the name of the secret in which the certificate is stored"
    warren_ingress_connections Gauge Agent "{connection}" ["node" "state"] &[]; "Clients' connections to the node's ingress: active (with requests in progress) and idle"
    warren_ingress_paused_requests Gauge Agent "{request}" ["node"] &[]; "Requests that wait on the node because their ingress is paused"
    // DNS, seen in the kernel
    warren_dns_queries_total Counter Agent "{query}" ["node" "stack" "service" "type" "rcode" "transport"] &[]; "DNS queries that were answered or timed out"
    warren_dns_query_duration_seconds Histogram Agent "s" ["node" "stack" "service" "type" "rcode"] KERNEL_FAST; "From a query's first packet to its answer at the socket"
    warren_dns_failures_total Counter Agent "{query}" ["node" "stack" "service" "reason"] &[]; "DNS queries that failed, including search-list misses and forwarded repeats"
    warren_dns_lookup_failures_total Counter Agent "{query}" ["node" "stack" "service" "reason"] &[]; "DNS queries that failed, without search-list misses and forwarded repeats"
    warren_dns_forwarded_failures_total Counter Agent "{query}" ["node" "stack" "service"] &[]; "Failed DNS queries with which a forwarder on the host repeated a container's query, and NXDOMAIN answers to a workload that is a DNS server"
    warren_dns_name_failures_total Counter Agent "{query}" ["node" "stack" "service" "name" "reason"] &[]; "DNS queries that failed, by the name that the application asked for, without search-list misses and forwarded repeats; names beyond the limit per workload count as `other`"
    warren_dns_search_misses_total Counter Agent "{query}" ["node" "stack" "service"] &[]; "NXDOMAIN answers that were only a step through the search list"
    warren_dns_sent_total Counter Agent "{packet}" ["node"] &[]; "DNS queries sent, retransmissions included"
    warren_dns_retransmits_total Counter Agent "{packet}" ["node"] &[]; "DNS queries sent again before an answer"
    warren_dns_pending Gauge Agent "{query}" ["node"] &[]; "DNS queries waiting for an answer"
    warren_dns_unmatched_responses_total Counter Agent "{packet}" ["node"] &[]; "DNS answers that matched no query"
    // DNS, the node's resolver
    warren_dns_server_requests_total Counter Node "{request}" ["type" "rcode" "source"] &[]; "DNS requests that the node's resolver has answered: from the cluster's names, from upstream DNS servers, or from its cache"
    warren_dns_server_request_duration_seconds Histogram Node "s" ["source"] RESOLVER; "From a DNS request to its answer"
    warren_dns_server_upstream_failures_total Counter Node "{request}" ["reason"] &[]; "DNS requests that upstream DNS servers did not answer"
    warren_dns_server_kernel_answers_total Counter Node "{request}" [] &[]; "DNS requests for the cluster's names that were answered in the kernel; a part of those with the source `local`"
    warren_dns_server_kernel_omitted_names Gauge Node "{name}" [] &[]; "Names of the cluster that the kernel's maps have no room for, which only the running agent answers"
    // Network
    warren_network_repairs_total Counter Node "{repair}" ["part"] &[]; "Repairs of the node's network after another program had changed it, by part: addresses, links, routes, overlay or rules"
    warren_network_packets_total Counter Node "{packet}" ["way"] &[]; "TCP packets that the node has forwarded between its containers, or between them and VXLAN, by way: short, or long through its rules; absent without the shortcut"
    warren_network_pings_total Counter Node "{ping}" ["node" "peer" "result"] &[]; "Pings to another node since the first one was lost, by result: answered or lost; absent while that node is silent"
    warren_network_silent_peers Gauge Node "{node}" [] &[]; "Other nodes that have stopped answering this node's pings, and whose containers it avoids"
    // Health checks
    warren_health_checks_total Counter Node "{check}" ["type" "result"] &[]; "Health checks, by kind and result: success or failure"
    warren_health_check_duration_seconds Histogram Node "s" ["type"] KERNEL_FAST; "Time of one health check"
    // Volumes
    warren_volume_operations_total Counter Node "{operation}" ["operation" "result"] &[]; "Operations on volumes: mount, unmount, remove, backup, restore, move_out, move_in and discard, and whether they succeeded"
    warren_volume_operation_duration_seconds Histogram Node "s" ["operation"] KERNEL_FAST; "Time of an operation on a volume"
    // Logs
    warren_otlp_log_lines_total Counter Node "{line}" ["result"] &[]; "Lines of containers under --otlp-container-logs, by result: exported, refused by the collector, or rotated away before their export"
    warren_log_lines_lost_total Counter Node "{line}" [] &[]; "Lines of containers that could not be written to their logs, for example because the disk was full"
    // Probes
    warren_probe_up Gauge Agent "" ["node" "probe"] &[]; "1 while the eBPF programs of a probe, or of a part of one, are attached: lifecycle with oom and listeners, dns, tcp, requests with http2, runqueue, answers and shortcut, unless they are turned off"
    warren_probes_absent Gauge Agent "" ["node" "reason"] &[]; "1 while the eBPF programs are not loaded, with the reason; while they are loaded, the value is 0 and the label reason is `none`"
    warren_probe_events_lost_total Counter Agent "{event}" ["node" "probe" "reason"] &[]; "Events that an eBPF probe missed, by reason, for example because a buffer was full"
    warren_workload_overflows_total Counter Agent "{container}" ["node"] &[]; "Containers that are measured as `other`, because the node has more services or workloads than --max-workloads"
    warren_probe_runs_total Counter Agent "{run}" ["node" "program"] &[]; "Runs of a BPF program; only counted while BPF statistics are on (sysctl kernel.bpf_stats_enabled=1)"
    warren_probe_run_seconds_total Counter Agent "s" ["node" "program"] &[]; "Time in a BPF program; only counted while BPF statistics are on (sysctl kernel.bpf_stats_enabled=1)"
    // Every process
    warren_otlp_exports_total Counter Both "{export}" ["result" "signal"] &[]; "Batches of metrics, traces and logs exported by OTLP; a batch of metrics counts as a failure even if the collector rejects only part of it"
    warren_build_info Gauge Both "" ["version" "revision"] &[]; "Always 1; the labels are Warren's version and its Git commit (revision)"
    process_cpu_seconds_total Counter Both "s" [] &[]; "User and system CPU time"
    process_resident_memory_bytes Gauge Both "By" [] &[]; "Resident memory"
    process_virtual_memory_bytes Gauge Both "By" [] &[]; "Virtual memory"
    process_open_fds Gauge Both "{file}" [] &[]; "Open file descriptors"
    process_max_fds Gauge Both "{file}" [] &[]; "Limit of open file descriptors"
    process_start_time_seconds Gauge Both "s" [] &[]; "Start time since the Unix epoch"
    process_threads Gauge Both "{thread}" [] &[]; "Threads"
}

/// Finds a metric by name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Metric> {
    METRICS.iter().find(|metric| metric.name == name)
}

/// Returns the table as a Markdown document, the contents of docs/reference/metrics.md.
#[must_use]
pub fn markdown() -> String {
    use fmt::Write as _;

    let mut out = String::from(
        "# Metrics\n\n\
         This page is generated from `crates/observe/telemetry/src/table.rs` by `WARREN_BLESS=1 cargo xtask test --unit telemetry`.\n\n\
         The column *endpoint* says who serves a metric: managers on port 9464 or agents on port 9465, unless configured \
         otherwise. `agent, manager`: each agent serves it for its own node, and the leader for all nodes. `both`: each \
         manager and agent serves it about itself.\n\n\
         The label `node` is the node's hostname. For containers, `source` is `kernel` if eBPF programs measured a \
         duration, and `runtime` if the agent measured its calls to the container runtime.\n\n\
         The label `stack` is absent for the stack `default`. In `peer` and `by`, a service of another stack is \
         `STACK/NAME`.\n\n\
         `warren-agent observe`, which runs without a cluster, has the labels `namespace`, `workload` and `container` in \
         place of `stack` and `service`: see [its page](../standalone-agent.md).\n\n\
         | metric | type | unit | labels | endpoint | description |\n|---|---|---|---|---|---|\n",
    );
    for metric in METRICS {
        let labels = metric.labels.iter().map(|label| format!("`{label}`")).collect::<Vec<_>>().join(" ");
        let emitter = match metric.emitter {
            Manager => "manager",
            Agent => "agent, manager",
            Node | Usage => "agent",
            Both => "both",
        };
        writeln!(
            out,
            "| `{}` | {} | {} | {labels} | {emitter} | {} |",
            metric.name, metric.kind, metric.unit, metric.help
        )
        .expect("writing to a string cannot fail");
    }
    out.push_str("\n## Buckets\n\nUpper bounds, in seconds unless the unit says otherwise.\n\n");
    for metric in METRICS.iter().filter(|metric| metric.kind == Histogram) {
        let bounds = metric.buckets.iter().map(f64::to_string).collect::<Vec<_>>().join(", ");
        writeln!(out, "- `{}`: {bounds}", metric.name).expect("writing to a string cannot fail");
    }
    out
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn metric_names_are_unique_and_well_formed() {
        let mut seen = HashSet::new();
        for metric in METRICS {
            assert!(seen.insert(metric.name), "{} is defined twice", metric.name);
            assert!(metric.name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_'));
            assert!(!metric.help.is_empty());
            assert_eq!(metric.kind == Histogram, !metric.buckets.is_empty(), "{}", metric.name);
            assert!(metric.buckets.is_sorted_by(|a, b| a < b), "{}", metric.name);
        }
    }

    #[test]
    fn the_metrics_reference_is_up_to_date() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/metrics.md");
        if std::env::var_os("WARREN_BLESS").is_some() {
            std::fs::write(path, markdown()).expect("docs/ is writable");
        }
        let documented = std::fs::read_to_string(path).expect("docs/reference/metrics.md exists");
        assert!(
            documented == markdown(),
            "docs/reference/metrics.md is out of date: run `WARREN_BLESS=1 cargo xtask test --unit telemetry`"
        );
    }

    /// Prometheus appends these words to the name of a pushed metric, unless it has them.
    #[test]
    fn no_name_is_changed_on_its_way_from_otlp_to_prometheus() {
        for Metric { name, unit, kind, .. } in METRICS {
            let has_unit = match *unit {
                "s" => name.contains("_seconds"),
                "By" => name.contains("_bytes"),
                "1" => name.ends_with("_ratio"),
                other => other.is_empty() || other.starts_with('{'),
            };
            assert!(has_unit && (*kind != Counter || name.ends_with("_total")), "{name}");
        }
    }
}
