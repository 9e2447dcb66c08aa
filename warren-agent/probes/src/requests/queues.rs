//! Finds for how long connections have been waiting in the queues of listeners.
//!
//! A server whose workers are all busy accepts no connection. The kernel completes handshakes all the same, so clients see
//! only that responses are late, and the server's own log and metrics see nothing.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use warren_agent_ebpf::abi::requests::{SERVED, Socket};
use warren_telemetry::{Measurement, Series};

use super::IS_QUEUED;
use crate::{Error, Groups, Maps, invoke::Invoker, probe::with};

/// Younger connections are not looked at. On a busy server they are many, and they have not waited noticeably.
const MIN_WAIT: Duration = Duration::from_millis(100);

/// Returns the wait of the oldest connection that is not accepted yet, for each group that has one.
pub(super) fn longest_waits(
    maps: &Maps,
    sockets: &HashMap<u64, Socket>,
    now: Duration,
) -> Result<HashMap<u32, Duration>, Error> {
    let mut longest = HashMap::new();
    let Some(program) = Invoker::open(maps, IS_QUEUED)? else { return Ok(longest) };
    for (cookie, Socket { edge, conversation, .. }) in sockets {
        let awaits_server = edge.kind == SERVED && (conversation.is_new() || conversation.is_in_flight());
        let wait = now.saturating_sub(Duration::from_nanos(conversation.began_ns));
        let to_beat = longest.get(&edge.group).copied().unwrap_or(MIN_WAIT);
        if awaits_server && wait > to_beat && program.ask([*cookie, 0])? {
            longest.insert(edge.group, wait);
        }
    }
    Ok(longest)
}

/// Adds a series for each group with a wait, and for each of the `servers`.
pub(super) fn export(maps: &Maps, groups: &Groups, servers: impl Iterator<Item = u32>, series: &mut Vec<Series>) {
    let mut waits = BTreeMap::from_iter(servers.map(|group| (group, Duration::ZERO)));
    for (group, wait) in &maps.tcp_exported.lock().accept_waits {
        if let Some(group) = groups.resolve(*group) {
            let longest = waits.entry(group).or_default();
            *longest = (*longest).max(*wait);
        }
    }
    for (group, wait) in waits {
        let wait = Measurement::Gauge(wait.as_secs_f64());
        series.push(Series::new("warren_container_accept_wait_seconds", &with(&groups.labels(group), &[]), wait));
    }
}
