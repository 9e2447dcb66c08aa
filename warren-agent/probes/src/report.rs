//! Logs single events.

use parking_lot::Mutex;
use warren_agent_ebpf::abi::dns::rcode;

use super::{DnsEvent, Groups, LifecycleEvent, LifecycleEventKind, Maps};

/// Returns the name of a group: a service, or a namespace, workload and container.
fn name_of(groups: &Mutex<Groups>, group: u32) -> String {
    groups.lock().name(group).trim_matches('/').to_owned()
}

/// Logs a lifecycle event, at level `debug`: a busy node has several per second, and the metrics count them all.
pub fn log_lifecycle(event: &LifecycleEvent, maps: &Maps, groups: &Mutex<Groups>) {
    if event.kind == LifecycleEventKind::ListenersChanged {
        return;
    }
    tracing::debug!(
        container = event.id,
        // The container may have got its name after the event.
        workload = name_of(groups, maps.group(event.cgroup).unwrap_or(event.container.group)),
        event = ?event.kind,
        took_ms = event.duration_ns as f64 / 1e6,
        exit_code = event.exit_code(),
        "container event"
    );
}

/// Logs a slow or failed DNS query, and traces a slow one.
pub fn report_dns(event: &DnsEvent, groups: &Mutex<Groups>) {
    groups.lock().trace_query(event);
    tracing::info!(
        workload = name_of(groups, event.group),
        name = event.name.as_deref(),
        qtype = event.qtype,
        rcode = event.rcode,
        result = rcode::NAMES[usize::from(event.outcome())],
        took_ms = event.duration_ns as f64 / 1e6,
        retransmits = event.retransmits,
        "slow or failed DNS query"
    );
}
