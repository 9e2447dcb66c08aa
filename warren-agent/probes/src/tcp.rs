//! TCP connections by workload and peer: reads what the programs have counted, and removes unused peers.

mod exported;

use std::{
    collections::{HashMap, HashSet},
    time::{Duration, Instant},
};

use aya::maps::{Array, MapData};
use warren_agent_ebpf::abi::{
    attempts::Handshakes,
    counter,
    requests::protocol,
    tcp::{
        Address, Connection, Destination, Edge, MAX_CONNECTIONS, Peer, ResolvedKey, SocketOffsets, Totals, Traffic,
        kind, unnamed,
    },
};
use warren_histogram::Histogram;
use warren_telemetry::{Measurement, Series, exponential};

use self::exported::{Counts, EXTERNAL, LOCALHOST, OTHER};
pub(super) use self::exported::{Exported, Overdue};
use super::{
    Error, Groups, Maps, RETENTION,
    btf::Btf,
    invoke::Invoker,
    names,
    pinned::{Hash, pinned_maps},
    probe::{Constant, Hook, Probe, Program, with},
    requests::{OF_CLIENTS, RequestMaps, RequestTally, export_reasons},
};

/// The program that reads the counters of an open connection.
const SAMPLE: &str = "tcp_sample";

pub(super) const PROBE: Probe = Probe {
    programs: &[Program { name: "tcp_events", hook: Hook::SockOps }, Program { name: SAMPLE, hook: Hook::Classifier }],
    is_enabled: |options| options.signals.tcp_connections,
    pins: TcpMaps::pins,
    constants: |btf, _| Ok(vec![Constant::new("TCP_OFFSETS", &offsets(btf)?)]),
    losses: &[
        ("map_full", counter::TCP_MAP_FULL),
        ("reload", counter::TCP_RELOAD),
        ("close_missed", counter::TCP_CLOSE_MISSED),
    ],
    series,
    ..Probe::optional("tcp")
};

pinned_maps! {
    /// The maps of connections and their peers.
    pub(super) struct TcpMaps {
        connections: Hash<u64, Connection> = "TCP_OPEN".copied(),
        totals: Hash<Edge, Totals> = "TCP_TOTALS".copied().merged(|edge| [&mut edge.group]).by_group(|edge| edge.group),
        durations: Hash<Edge, Histogram> = "TCP_DURATIONS".copied().merged(|edge| [&mut edge.group]).by_group(|edge| edge.group),
        quotas: Hash<Edge, u64> = "TCP_QUOTAS".copied().by_group(|edge| edge.group),
        handshakes: Hash<u64, Handshakes> = "TCP_HANDSHAKES",
        peers: Hash<u64, Peer> = "TCP_PEERS".copied(),
        directory: Hash<Address, Peer> = "TCP_DIRECTORY".copied(),
        published: Hash<Destination, Peer> = "TCP_PUBLISHED".copied(),
        are_named: Array<MapData, u32> = "TCP_NAMED",
        _uncounted: Hash<u64, Traffic> = "TCP_UNCOUNTED".copied(),
        _resolved: Hash<ResolvedKey, Peer> = "TCP_RESOLVED".copied(),
    }
}

fn offsets(btf: &Btf) -> Result<SocketOffsets, Error> {
    Ok(SocketOffsets {
        cookie: btf.offset("sock_common", "skc_cookie")?,
        state: btf.offset("sock_common", "skc_state")?,
        flags: btf.offset("sock_common", "skc_flags")?,
        cgroup: btf.offset("sock", "sk_cgrp_data")?,
        error: btf.offset("sock", "sk_err")?,
        soft_error: btf.offset("sock", "sk_err_soft")?,
        bytes_acked: btf.offset("tcp_sock", "bytes_acked")?,
        bytes_received: btf.offset("tcp_sock", "bytes_received")?,
        total_retrans: btf.offset("tcp_sock", "total_retrans")?,
        snd_una: btf.offset("tcp_sock", "snd_una")?,
        write_seq: btf.offset("tcp_sock", "write_seq")?,
        backlog: btf.offset("sock", "sk_max_ack_backlog")?,
        owner: btf.offset("sock", "sk_socket")?,
    })
}

fn series(maps: &Maps, groups: &Groups, series: &mut Vec<Series>) -> Result<(), Error> {
    let tcp = TcpMaps::open(maps.directory())?;
    let mut exported = maps.tcp_exported.lock();
    // The totals first: a connection that ends in between is missing from this reading, rather than in it twice.
    let mut edges: HashMap<Edge, Totals> = tcp.totals.iter().flatten().collect();
    for connection in exported.sample_if_due(Instant::now(), || tcp.sample(maps))? {
        edges.entry(connection.edge).and_modify(|totals| exported::add(&mut totals.traffic, connection.sampled));
    }
    let request_maps = RequestMaps::if_up(maps)?;
    let overdue = exported.overdue.clone();
    let open = exported.open.clone();
    let rows = edges.into_iter().filter_map(|(edge, totals)| {
        let key = (groups.resolve(edge.group)?, tcp.label(edge, groups, maps.options().signals.dns_names)?);
        let durations = tcp.durations.get(&edge, 0).unwrap_or(Histogram::EMPTY);
        let requests = request_maps.as_ref().map_or(RequestTally::NONE, |maps| maps.of_edge(&edge));
        let reasons = request_maps.as_ref().and_then(|maps| maps.reasons.get(&edge, 0).ok()).unwrap_or([0; _]);
        let overdue = overdue.get(&edge).copied().unwrap_or_default();
        let open = open.get(&edge).copied().unwrap_or_default();
        Some((key, Counts { totals, durations, requests, reasons, overdue, open }))
    });
    for ((group, peer), Counts { totals, durations, requests, reasons, overdue, open }) in exported.update(rows) {
        let mut labels = groups.labels(group);
        labels.push(("peer", peer));
        OF_CLIENTS.export(&requests, &labels, series);
        export_reasons(&reasons, &labels, series);
        if request_maps.is_some() {
            let open = Measurement::Gauge(open.into());
            series.push(Series::new("warren_tcp_connections_open", &with(&labels, &[]), open));
        }
        let protocols = protocol::NAMES.into_iter().zip(overdue).zip(requests.all.counts);
        for ((name, overdue), _) in protocols.filter(|((_, overdue), counts)| *overdue > 0 || *counts != [0; 4]) {
            let labels = with(&labels, &[("protocol", name)]);
            series.push(Series::new("warren_tcp_requests_overdue", &labels, Measurement::Gauge(overdue.into())));
        }
        for (metric, label, count) in [
            ("warren_tcp_connects_total", Some(("result", "established")), durations.count()),
            ("warren_tcp_connects_total", Some(("result", "refused")), totals.refused),
            ("warren_tcp_connects_total", Some(("result", "timeout")), totals.timeout),
            ("warren_tcp_connects_total", Some(("result", "unreachable")), totals.unreachable),
            ("warren_tcp_bytes_total", Some(("direction", "sent")), totals.traffic.sent),
            ("warren_tcp_bytes_total", Some(("direction", "received")), totals.traffic.received),
            ("warren_tcp_retransmits_total", None, totals.traffic.retransmits),
        ] {
            series.push(Series::new(metric, &with(&labels, label.as_slice()), Measurement::Counter(count as f64)));
        }
        if durations.count() > 0 {
            let durations = Measurement::from(exponential(&durations));
            series.push(Series::new("warren_tcp_connect_duration_seconds", &with(&labels, &[]), durations));
        }
    }
    Ok(())
}

/// Removes the peers that have had no connection for two hours, with their counts, which makes room for others.
/// `now` is `CLOCK_MONOTONIC` time.
///
/// # Errors
///
/// When a map cannot be written. The next call continues where this one stopped.
pub fn expire_peers(maps: &Maps, now: Duration) -> Result<(), Error> {
    if !maps.is_up(PROBE.name) {
        return Ok(());
    }
    let mut tcp = TcpMaps::open(maps.directory())?;
    let mut requests = RequestMaps::open(maps.directory())?;
    let _no_scrape = maps.tcp_exported.lock();
    let connected: HashSet<u64> = tcp.sample(maps)?.iter().map(|connection| connection.edge.peer).collect();
    let mut unused = HashSet::new();
    for (id, peer) in tcp.peers.iter().flatten().collect::<Vec<_>>() {
        if connected.contains(&id) {
            tcp.peers
                .insert(id, Peer { used_ns: now.as_nanos() as u64, ..peer }, 0)
                .map_err(Error::map("TCP_PEERS"))?;
        } else if Duration::from_nanos(peer.used_ns) + RETENTION < now {
            unused.insert(id);
        }
    }
    for edge in tcp.totals.keys().flatten().filter(|edge| unused.contains(&edge.peer)).collect::<Vec<_>>() {
        if let Ok(edges @ 1..) = tcp.quotas.get(&edge.quota(), 0) {
            tcp.quotas.insert(edge.quota(), edges - 1, 0).map_err(Error::map("TCP_QUOTAS"))?;
        }
        // There are no durations or requests if all attempts have failed.
        let _ = tcp.durations.remove(&edge);
        let _ = requests.by_edge.remove(&edge);
        let _ = requests.rejected_by_edge.remove(&edge);
        let _ = requests.reasons.remove(&edge);
        tcp.totals.remove(&edge).map_err(Error::map("TCP_TOTALS"))?;
    }
    unused.iter().try_for_each(|id| tcp.peers.remove(id)).map_err(Error::map("TCP_PEERS"))
}

impl TcpMaps {
    /// Returns the open connections, with what they have transferred so far.
    fn sample(&self, maps: &Maps) -> Result<Vec<Connection>, Error> {
        // A listing begins again whenever its latest key is removed, so it has duplicates and needs a limit.
        let cookies: HashSet<u64> = self.connections.keys().take(4 * MAX_CONNECTIONS as usize).flatten().collect();
        let Some(program) = Invoker::open(maps, SAMPLE)? else { return Ok(Vec::new()) };
        let mut open = Vec::new();
        for cookie in cookies {
            program.run([cookie, 0])?;
            open.extend(self.connections.get(&cookie, 0));
        }
        Ok(open)
    }

    /// Returns the value of an edge's `peer` label; `None` while the programs are adding its peer.
    fn label(&self, edge: Edge, groups: &Groups, has_dns_names: bool) -> Option<String> {
        let name = || self.peers.get(&edge.peer, 0).ok().map(|peer| peer.name);
        Some(match (edge.kind, edge.peer) {
            (kind::WORKLOAD, _) => {
                groups.relative_name(edge.group, String::from_utf8_lossy(&name()?).trim_end_matches('\0'))
            }
            // The maps may hold names from before they were turned off.
            (kind::DNS, _) if has_dns_names => {
                let name = names::label(&name()?);
                groups.sibling(edge.group, &name).or_else(|| groups.service(&name)).unwrap_or(name)
            }
            (kind::UNNAMED, unnamed::LOCALHOST) => LOCALHOST.to_owned(),
            (kind::UNNAMED, unnamed::OTHER) => OTHER.to_owned(),
            _ => EXTERNAL.to_owned(),
        })
    }
}
