//! Requests on TCP connections: exports what the programs have counted; see ADR 52.

mod overdue;
mod queues;
mod served;
mod tally;

use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
};

use aya::{
    Pod,
    programs::CgroupSkbAttachType::{Egress, Ingress},
};
use warren_agent_ebpf::{
    abi::{
        counter,
        requests::{
            Ending, MAX_SOCKETS, MAX_STREAMS, Rejections, Requests, SERVED, Socket, StreamKey, protocol,
            reason::{REASONS, ReasonCounts},
        },
        tcp::{Connection, Edge},
    },
    conversation::http2::{Session, Stream},
};
use warren_telemetry::{Measurement, Series, exponential};

pub(super) use self::overdue::{count_overdue, remove_closed};
pub(crate) use self::{served::readable_attempts, tally::RequestTally};
use super::{
    Error, GroupLabels, Groups, Maps,
    pinned::{Hash, open, pinned_maps},
    probe::{Hook, Part, Probe, Program, with},
};

/// The programs that count a request as unanswered.
const EXPIRE: &str = "request_expire";
const EXPIRE_STREAM: &str = "request_expire_stream";
/// The program that says whether a connection waits to be accepted.
const IS_QUEUED: &str = "request_is_queued";

pub(super) const PROBE: Probe = Probe {
    parts: &[Part {
        name: "http2",
        loss: "requests over HTTP/2 and gRPC have no results and no times",
        programs: &[
            Program { name: "request_egress", hook: Hook::Skb(Egress) },
            Program { name: "request_ingress", hook: Hook::Skb(Ingress) },
            Program { name: EXPIRE_STREAM, hook: Hook::Classifier },
        ],
        substitutes: &[
            Program { name: "turns_egress", hook: Hook::Skb(Egress) },
            Program { name: "turns_ingress", hook: Hook::Skb(Ingress) },
        ],
    }],
    // These are attached last, so that no socket is listed while only one of its directions is seen.
    programs: &[
        Program { name: "request_sockets", hook: Hook::SockOps },
        Program { name: IS_QUEUED, hook: Hook::Classifier },
        Program { name: EXPIRE, hook: Hook::Classifier },
    ],
    // The probe of connections names the peers.
    is_enabled: |options| options.signals.requests && options.signals.tcp_connections,
    pins: RequestMaps::pins,
    losses: &[
        ("map_full", counter::REQUESTS_MAP_FULL),
        ("reload", counter::REQUESTS_RELOAD),
        ("close_missed", counter::REQUESTS_CLOSE_MISSED),
        ("frames_missed", counter::REQUESTS_FRAMES_MISSED),
    ],
    series: served_series,
    ..Probe::optional("requests")
};

/// The metrics of one end of connections.
pub(super) struct RequestMetrics {
    counts: &'static str,
    rejected: &'static str,
    durations: &'static str,
}

/// These are exported with the connections, whose limit of peers they share.
pub(super) const OF_CLIENTS: RequestMetrics = RequestMetrics {
    counts: "warren_tcp_requests_total",
    rejected: "warren_tcp_requests_rejected_total",
    durations: "warren_tcp_request_duration_seconds",
};
const OF_SERVERS: RequestMetrics = RequestMetrics {
    counts: "warren_container_requests_total",
    rejected: "warren_container_requests_rejected_total",
    durations: "warren_container_request_duration_seconds",
};

pinned_maps! {
    /// The maps of sockets and their requests.
    pub(super) struct RequestMaps {
        sockets: Hash<u64, Socket> = "REQUEST_SOCKETS".copied_with(copy_sockets),
        by_edge: Hash<Edge, Requests> = "REQUESTS".copied().merged(|edge| [&mut edge.group]).by_group(|edge| edge.group),
        by_cgroup: Hash<u64, Requests> = "REQUESTS_SERVED".copied(),
        rejected_by_edge: Hash<Edge, Rejections> = "REJECTED".copied().merged(|edge| [&mut edge.group]).by_group(|edge| edge.group),
        rejected_by_cgroup: Hash<u64, Rejections> = "REJECTED_SERVED".copied(),
        reasons: Hash<Edge, ReasonCounts> = "REASONS".copied().merged(|edge| [&mut edge.group]).by_group(|edge| edge.group),
        sessions: Hash<u64, Session> = "HTTP2_SESSIONS",
        streams: Hash<StreamKey, Stream> = "HTTP2_STREAMS",
    }
}

impl RequestMaps {
    /// Opens the maps, unless the probe is off or has failed.
    pub(super) fn if_up(maps: &Maps) -> Result<Option<Self>, Error> {
        maps.program(EXPIRE).map(|_| Self::open(maps.directory())).transpose()
    }

    pub(super) fn of_edge(&self, edge: &Edge) -> RequestTally {
        RequestTally::read(&self.by_edge, &self.rejected_by_edge, edge)
    }

    /// Returns the sockets by cookie.
    fn list_sockets(&self) -> HashMap<u64, Socket> {
        list(&self.sockets, MAX_SOCKETS)
    }

    /// Returns the sessions of HTTP/2 by cookie.
    fn list_sessions(&self) -> HashMap<u64, Session> {
        list(&self.sessions, MAX_STREAMS)
    }

    /// Returns the streams of HTTP/2 whose results are not known yet.
    fn list_streams(&self) -> HashMap<StreamKey, Stream> {
        list(&self.streams, MAX_STREAMS)
    }
}

impl Maps {
    /// Removes the open sockets of some groups. The programs find each again at its next request, in its current group.
    pub fn release_sockets(&self, is_wanted: impl Fn(u32) -> bool) -> Result<(), Error> {
        let Some(mut requests) = RequestMaps::if_up(self)? else { return Ok(()) };
        let mut connections: Hash<u64, Connection> = open(self.directory(), "TCP_OPEN")?;
        for (cookie, _) in requests.list_sockets().iter().filter(|(_, socket)| is_wanted(socket.edge.group)) {
            // Each may have ended meanwhile.
            let _ = connections.remove(cookie);
            let _ = requests.sockets.remove(cookie);
        }
        Ok(())
    }
}

impl RequestMetrics {
    /// Adds the series of the protocols that have had requests.
    pub(super) fn export(&self, tally: &RequestTally, labels: &GroupLabels, series: &mut Vec<Series>) {
        let requests = &tally.all;
        let protocols = (0..).zip(protocol::NAMES).zip(requests.counts);
        for ((protocol, name), counts) in protocols.filter(|(_, counts)| *counts != [0; 4]) {
            for (ending, result) in Ending::NAMED {
                let count = counts[ending.column()];
                // Failures begin at zero, so that `rate()` sees the first ones.
                if count > 0
                    || ending == Ending::Unanswered
                    || (ending == Ending::Failed && protocol::is_readable(protocol))
                {
                    let labels = with(labels, &[("protocol", name), ("result", result)]);
                    series.push(Series::new(self.counts, &labels, Measurement::Counter(count as f64)));
                }
            }
            if protocol::is_readable(protocol) {
                let rejected = Measurement::Counter(tally.rejected[usize::from(protocol)] as f64);
                series.push(Series::new(self.rejected, &with(labels, &[("protocol", name)]), rejected));
            }
        }
        if requests.durations.count() > 0 {
            series.push(Series::new(self.durations, &with(labels, &[]), exponential(&requests.durations).into()));
        }
    }
}

/// Adds the series of the reasons for which a client's requests have failed.
pub(super) fn export_reasons(counts: &ReasonCounts, labels: &GroupLabels, series: &mut Vec<Series>) {
    for (reason, count) in REASONS.iter().zip(counts).filter(|(_, count)| **count > 0) {
        let protocol = protocol::NAMES[usize::from(reason.protocol)];
        let labels = with(labels, &[("protocol", protocol), ("code", reason.code), ("meaning", reason.meaning)]);
        series.push(Series::new("warren_tcp_request_errors_total", &labels, Measurement::Counter(*count as f64)));
    }
}

/// A listing begins again whenever its latest key is removed, so it has duplicates and needs a limit.
fn list<K: Pod + Eq + std::hash::Hash, V: Pod>(map: &Hash<K, V>, capacity: u32) -> HashMap<K, V> {
    map.iter().take(2 * capacity as usize).flatten().collect()
}

fn served_series(maps: &Maps, groups: &Groups, series: &mut Vec<Series>) -> Result<(), Error> {
    let requests = RequestMaps::open(maps.directory())?;
    let mut by_group = BTreeMap::<_, Vec<_>>::new();
    for edge in requests.by_edge.keys().flatten().filter(|edge| edge.kind == SERVED) {
        if let Some(group) = groups.resolve(edge.group) {
            by_group.entry(group).or_default().push(edge);
        }
    }
    queues::export(maps, groups, by_group.keys().copied(), series);
    for (group, edges) in by_group {
        let mut sum = RequestTally::NONE;
        edges.iter().for_each(|edge| sum.merge(&requests.of_edge(edge)));
        OF_SERVERS.export(&sum, &groups.labels(group), series);
    }
    Ok(())
}

/// Takes over the sockets of another layout. Responses pass unseen meanwhile, so no request stays pending.
fn copy_sockets(from: &Path, to: &Path) -> Result<(), Error> {
    const NAME: &str = "REQUEST_SOCKETS";
    let mut copies: Hash<u64, Socket> = open(to, NAME)?;
    for (cookie, mut socket) in open::<Hash<u64, Socket>>(from, NAME)?.iter().flatten() {
        socket.conversation.forget_request();
        copies.insert(cookie, socket, 0).map_err(Error::map(NAME))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use warren_measurements::topic::{TOO_MANY_CONNECTIONS, WRONG_REQUESTS};

    use super::*;

    #[test]
    fn the_meanings_that_a_diagnosis_looks_for_are_those_of_reasons() {
        for meaning in WRONG_REQUESTS.into_iter().chain([TOO_MANY_CONNECTIONS]) {
            assert!(REASONS.iter().any(|reason| reason.meaning == meaning), "{meaning}");
        }
    }
}
