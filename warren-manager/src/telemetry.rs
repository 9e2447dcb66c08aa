//! Exports the agents' telemetry and the cluster's state as metrics.

pub(crate) mod feed;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use opentelemetry::KeyValue;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use warren_proto::v1;
use warren_telemetry::{Meters, Series, SeriesSet, Source, build::BuildInfo};

use crate::{
    clock::Timestamp,
    control::liveness::{CONDITIONS, Liveness},
    history::Readings,
    ids::NodeId,
    messages::convert,
    metrics::{ManagerMetrics, deployments},
    state::{Availability, ContainerState, State},
    store::{Store, quorum_ok},
};

#[derive(Debug)]
struct Snapshot {
    hostname: String,
    received: Instant,
    /// The Raft term in which it was received.
    term: u64,
    session: SessionNumber,
    series: SeriesSet,
}

/// Approximate maximum size of a node's series in memory, in bytes: some 200,000 counters, or 20,000 to 60,000
/// histograms. A node with 500 workloads and full maps of peers and names needs about 20 MiB.
const MAX_MEMORY_SIZE: usize = 32 << 20;

/// Why a telemetry snapshot was rejected, or accepted only in part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotAccepted {
    /// It contains series that are not in the table of metrics, a newer session has begun, or it is incremental and
    /// there is no snapshot to add it to.
    Unknown,
    /// The node has more series than are kept per node.
    TooMuch,
}

impl Snapshot {
    /// Adds series as long as there is room, and removes the others from the list. Returns whether there was room for all.
    fn add(&mut self, series: &mut Vec<Series>) -> bool {
        let offered = series.len();
        series.retain(|series| self.series.insert(series.clone(), MAX_MEMORY_SIZE));
        series.len() == offered
    }
}

/// The number of a session. Later sessions have higher numbers.
pub(crate) type SessionNumber = u64;

/// The latest telemetry snapshot of each node, and the number of its open sessions.
#[derive(Debug, Default)]
struct Snapshots {
    by_node: HashMap<NodeId, Snapshot>,
    sessions: HashMap<NodeId, usize>,
    next_session: SessionNumber,
}

/// The latest telemetry of every node. Values are cumulative, so only the latest are needed. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Collected {
    snapshots: Arc<Mutex<Snapshots>>,
}

impl Collected {
    fn snapshots(&self) -> MutexGuard<'_, Snapshots> {
        self.snapshots.lock()
    }

    /// Records that a session with a node begins, and returns its number.
    pub(crate) fn opened(&self, node: &NodeId) -> SessionNumber {
        let mut snapshots = self.snapshots();
        *snapshots.sessions.entry(node.clone()).or_default() += 1;
        snapshots.next_session += 1;
        snapshots.next_session
    }

    pub(crate) fn closed(&self, node: &NodeId) {
        let mut snapshots = self.snapshots();
        if let Some(count) = snapshots.sessions.get_mut(node) {
            *count = count.saturating_sub(1);
            if *count == 0 {
                snapshots.sessions.remove(node);
            }
        }
    }

    /// Stores a telemetry snapshot that was received in a session, and passes what it has stored to `record`.
    ///
    /// # Errors
    ///
    /// If the snapshot is rejected, or some of its series are left out.
    pub(crate) fn accept(
        &self,
        term: u64,
        session: SessionNumber,
        node: &NodeId,
        hostname: &str,
        snapshot: v1::TelemetrySnapshot,
        record: impl FnOnce(Readings),
    ) -> Result<(), NotAccepted> {
        let sent = snapshot.series.len();
        let known = snapshot.series.into_iter().filter_map(Series::from_proto);
        let mut series: Vec<_> = known.map(|series| series.with_label("node", hostname)).collect();
        let all_known = series.len() == sent;
        let received = Instant::now();
        let mut snapshots = self.snapshots();
        let room = match snapshots.by_node.get_mut(node) {
            Some(before) if before.session > session => return Err(NotAccepted::Unknown),
            Some(before) if snapshot.incremental && before.session == session => {
                (before.received, before.term) = (received, term);
                before.add(&mut series)
            }
            _ if snapshot.incremental => return Err(NotAccepted::Unknown),
            _ => {
                let hostname = hostname.to_owned();
                let mut snapshot = Snapshot { hostname, received, term, session, series: SeriesSet::default() };
                let room = snapshot.add(&mut series);
                snapshots.by_node.insert(node.clone(), snapshot);
                room
            }
        };
        // With the lock held: readings of two sessions that are out of order would look like a reset.
        let taken_at = snapshot.taken_at.map(|at| Timestamp::from_proto(&at).0);
        record(Readings { epoch: snapshot.epoch, taken_at, is_incremental: snapshot.incremental, series });
        match (room, all_known) {
            (false, _) => Err(NotAccepted::TooMuch),
            (true, false) => Err(NotAccepted::Unknown),
            (true, true) => Ok(()),
        }
    }

    fn sessions(&self) -> usize {
        self.snapshots().sessions.len()
    }

    /// Returns the age and the series of the latest snapshot by hostname. A node that was set up again has a new ID but
    /// its predecessor's hostname, so only one of the two can be exported.
    ///
    /// Snapshots of earlier terms are left out: another leader may have exported higher counts since, and a count that
    /// goes back looks like a reset.
    fn latest(&self, term: u64) -> BTreeMap<String, (Duration, SeriesSet)> {
        let snapshots = self.snapshots();
        let mut oldest_first: Vec<_> = snapshots.by_node.values().filter(|snapshot| snapshot.term == term).collect();
        oldest_first.sort_by_key(|snapshot| snapshot.received);
        oldest_first.iter().map(|it| (it.hostname.clone(), (it.received.elapsed(), it.series.clone()))).collect()
    }

    /// Like [`Self::latest`], without nodes that have left the cluster. Empty on other managers than the leader: a former
    /// leader gets no more snapshots.
    fn exported(&self, store: &Store) -> BTreeMap<String, (Duration, SeriesSet)> {
        let Some(state) = led(store) else { return BTreeMap::new() };
        self.snapshots().by_node.retain(|node, _| state.node(node).is_some());
        self.latest(store.raft().status().term)
    }
}

/// Age at which a node's telemetry is no longer exported, because its gauges would look current.
const STALE: Duration = Duration::from_secs(60);

/// The series of all agents. Only the leader exports them.
#[derive(Debug)]
struct AgentSeries {
    collected: Collected,
    store: Store,
}

impl Source for AgentSeries {
    fn collect(&self) -> Vec<Series> {
        Vec::new()
    }

    fn shared(&self) -> Vec<SeriesSet> {
        let latest = self.collected.exported(&self.store).into_values();
        latest.filter(|(age, _)| *age < STALE).map(|(_, series)| series).collect()
    }
}

/// The counters that have a series for each service or node.
#[derive(Debug)]
struct ObjectCounters {
    metrics: Arc<ManagerMetrics>,
    store: Store,
}

impl Source for ObjectCounters {
    fn collect(&self) -> Vec<Series> {
        let (view, is_leader, metrics) = (self.store.view(), leads(&self.store.raft().status()), &self.metrics);
        let services: Vec<_> = view.services().map(|service| service.qualified_name()).collect();
        let services: BTreeSet<_> = services.iter().map(String::as_str).collect();
        let nodes: BTreeSet<_> = view.nodes().map(|node| node.description.hostname.as_str()).collect();
        let notifiers: BTreeSet<_> = view.notifiers().map(|notifier| notifier.name.as_str()).collect();
        let counters = [
            (&metrics.restarts, &services),
            (&metrics.out_of_memory, &services),
            (&metrics.session_reconnects, &nodes),
            (&metrics.accepted_telemetry, &nodes),
            (&metrics.rejected_telemetry, &nodes),
            (&metrics.sent_notifications, &notifiers),
            (&metrics.failed_notifications, &notifiers),
        ];
        let counters = counters.into_iter().flat_map(|(counter, existing)| counter.series(existing, is_leader));
        counters.chain(metrics.scaling.series(&view, is_leader)).collect()
    }
}

/// Registers all metrics that are read when they are scraped.
pub(crate) fn export(
    meters: &Meters,
    store: &Store,
    collected: &Collected,
    liveness: &Liveness,
    metrics: &Arc<ManagerMetrics>,
) {
    meters.add_source(Arc::new(AgentSeries { collected: collected.clone(), store: store.clone() }));
    meters.add_source(Arc::new(ObjectCounters { metrics: Arc::clone(metrics), store: store.clone() }));
    meters.add_source(Arc::new(BuildInfo));
    cluster_gauges(meters, store, liveness);
    raft_gauges(meters, store, metrics);

    let sessions = collected.clone();
    meters.gauge("warren_agent_sessions", move |gauge| gauge.observe(sessions.sessions() as f64, &[]));
    let (collected, store) = (collected.clone(), store.clone());
    meters.gauge("warren_telemetry_age_seconds", move |gauge| {
        for (hostname, (age, _)) in collected.exported(&store) {
            gauge.observe(age.as_secs_f64(), &[KeyValue::new("node", hostname)]);
        }
    });
}

/// Returns the state if this manager leads. Metrics about the cluster are exported by the leader only, because sums
/// over all managers would otherwise count them several times.
pub(crate) fn led(store: &Store) -> Option<State> {
    leads(&store.raft().status()).then(|| store.view())
}

fn cluster_gauges(meters: &Meters, store: &Store, liveness: &Liveness) {
    let (state, health) = (store.clone(), liveness.clone());
    meters.gauge("warren_nodes_total", move |gauge| {
        let mut counts = BTreeMap::<(&str, &str), u32>::new();
        let Some(view) = led(&state) else { return };
        for node in view.nodes() {
            *counts.entry(("worker", health.health(&node.id).name())).or_default() += 1;
        }
        for member in state.raft().status().members {
            *counts.entry(("manager", if member.voter { "voter" } else { "learner" })).or_default() += 1;
        }
        for ((role, status), count) in counts {
            gauge.observe(count.into(), &[KeyValue::new("role", role), KeyValue::new("status", status)]);
        }
    });
    let (state, health) = (store.clone(), liveness.clone());
    meters.gauge("warren_node_condition", move |gauge| {
        let Some(view) = led(&state) else { return };
        // A node that was set up again has the hostname of its predecessor, which must not hide its conditions.
        let mut by_hostname = BTreeMap::<&String, Vec<String>>::new();
        for node in view.nodes() {
            let holding = health.conditions(&node.id).into_iter().map(|condition| condition.kind);
            by_hostname.entry(&node.description.hostname).or_default().extend(holding);
        }
        for (hostname, holding) in by_hostname {
            for condition in CONDITIONS {
                let holds = holding.iter().any(|kind| kind == condition);
                let labels = [KeyValue::new("node", hostname.clone()), KeyValue::new("condition", condition)];
                gauge.observe(f64::from(u8::from(holds)), &labels);
            }
        }
    });
    let state = store.clone();
    meters.gauge("warren_node_availability", move |gauge| {
        let Some(view) = led(&state) else { return };
        let nodes = view.nodes().map(|node| (node.description.hostname.as_str(), node.availability));
        for (hostname, availability) in availability_by_hostname(nodes) {
            let availability = match availability {
                Availability::Active => "active",
                Availability::Cordoned => "cordoned",
                Availability::Drained => "drained",
            };
            gauge.observe(
                1.0,
                &[KeyValue::new("node", hostname.to_owned()), KeyValue::new("availability", availability)],
            );
        }
    });
    let (state, health) = (store.clone(), liveness.clone());
    meters.gauge("warren_service_containers", move |gauge| {
        let Some(view) = led(&state) else { return };
        for service in view.services_without_jobs() {
            let status = convert::status(service, &view, |node| health.health(node));
            for (state, count) in [
                ("desired", status.desired),
                ("running", status.running),
                ("ready", status.ready),
                ("completed", status.completed),
                ("unknown", status.unknown),
            ] {
                let labels = [KeyValue::new("service", service.qualified_name()), KeyValue::new("state", state)];
                gauge.observe(count.into(), &labels);
            }
        }
    });
    let state = store.clone();
    meters.gauge("warren_services_total", move |gauge| {
        led(&state).into_iter().for_each(|view| gauge.observe(view.services_without_jobs().count() as f64, &[]));
    });
    let state = store.clone();
    meters.gauge("warren_deployments_active", move |gauge| {
        let Some(view) = led(&state) else { return };
        deployments::active(&view).for_each(|(count, labels)| gauge.observe(count.into(), &labels));
    });
    let state = store.clone();
    meters.gauge("warren_secrets_total", move |gauge| {
        let Some(view) = led(&state) else { return };
        let count = view.secrets().filter(|secret| secret.kind == v1::SecretKind::Secret).count();
        gauge.observe(count as f64, &[]);
    });
    let state = store.clone();
    meters.gauge("warren_volumes_total", move |gauge| {
        led(&state).into_iter().for_each(|view| gauge.observe(view.volumes().count() as f64, &[]));
    });
    let state = store.clone();
    meters.gauge("warren_containers_total", move |gauge| {
        let Some(view) = led(&state) else { return };
        let mut counts = BTreeMap::<ContainerState, u32>::new();
        for container in view.containers() {
            *counts.entry(container.status.state).or_default() += 1;
        }
        for state in ContainerState::ALL {
            let count = counts.get(&state).copied().unwrap_or(0);
            gauge.observe(count.into(), &[KeyValue::new("state", state.name())]);
        }
    });
    let state = store.clone();
    meters.gauge("warren_scheduling_pending", move |gauge| {
        let Some(view) = led(&state) else { return };
        gauge.observe(view.waiting().len() as f64, &[]);
    });
}

fn raft_gauges(meters: &Meters, store: &Store, metrics: &Arc<ManagerMetrics>) {
    let gauge = |name, read: fn(&warren_raft::Status) -> f64| {
        let store = store.clone();
        meters.gauge(name, move |gauge| gauge.observe(read(&store.raft().status()), &[]));
    };
    gauge("warren_raft_is_leader", |status| f64::from(u8::from(leads(status))));
    gauge("warren_raft_peers_total", |status| status.members.len() as f64);
    gauge("warren_raft_log_index", |status| status.last_log_index as f64);
    gauge("warren_raft_applied_index", |status| status.applied_index as f64);
    gauge("warren_raft_term", |status| status.term as f64);
    gauge("warren_raft_quorum_ok", |status| f64::from(u8::from(quorum_ok(status))));
    let lag = store.clone();
    meters.gauge("warren_raft_replication_lag_entries", move |gauge| {
        for (peer, entries) in lag.raft().status().lag {
            gauge.observe(entries as f64, &[KeyValue::new("peer", peer.to_string())]);
        }
    });
    let size = Arc::clone(metrics);
    meters.gauge("warren_raft_snapshot_size_bytes", move |gauge| gauge.observe(size.snapshot_size() as f64, &[]));
}

/// Whether this manager is the leader and has a quorum. After a leader has lost its quorum, Raft still reports it as
/// the leader for a while.
#[must_use]
pub(crate) fn leads(status: &warren_raft::Status) -> bool {
    status.is_leader && quorum_ok(status)
}

/// Returns the leader, as far as this manager knows; `None` if it has not recently heard from the leader or, as the
/// leader, from a quorum.
#[must_use]
pub(crate) fn leader(status: &warren_raft::Status) -> Option<u64> {
    status.leader.filter(|_| quorum_ok(status))
}

/// A drained predecessor with the same hostname must not silence the alerts of a node.
fn availability_by_hostname<'a>(
    nodes: impl Iterator<Item = (&'a str, Availability)>,
) -> BTreeMap<&'a str, Availability> {
    let mut by_hostname = BTreeMap::new();
    for (hostname, availability) in nodes {
        let known = by_hostname.entry(hostname).or_insert(availability);
        if *known == Availability::Drained {
            *known = availability;
        }
    }
    by_hostname
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hostname_is_drained_only_if_all_its_nodes_are() {
        use Availability::{Active, Drained};
        let nodes = [("a", Drained), ("a", Active), ("b", Active), ("b", Drained), ("c", Drained)];
        assert_eq!(availability_by_hostname(nodes.into_iter()), [("a", Active), ("b", Active), ("c", Drained)].into());
    }

    fn snapshot(counts: &[(&str, u64)], incremental: bool) -> v1::TelemetrySnapshot {
        let series = counts.iter().map(|(program, count)| v1::Series {
            metric: "warren_probe_runs_total".to_owned(),
            labels: [("program".to_owned(), (*program).to_owned())].into(),
            value: Some(v1::series::Value::Counter(*count)),
            start_unix_millis: 0,
        });
        v1::TelemetrySnapshot { series: series.collect(), incremental, ..Default::default() }
    }

    /// Returns the stored values of a node's series, by their label `program`.
    fn known(collected: &Collected, node: &NodeId) -> BTreeMap<String, f64> {
        let snapshots = collected.snapshots();
        let counts = snapshots.by_node[node].series.numbers();
        counts.map(|(labels, count)| (labels.get("program").expect("it has one").to_owned(), count)).collect()
    }

    #[test]
    fn telemetry_increments_apply_only_within_their_session() {
        let (collected, node) = (Collected::default(), NodeId::from("n"));
        let accept = |session, snapshot| collected.accept(1, session, &node, "host", snapshot, drop).is_ok();
        let is = |counts: &[(&str, f64)]| {
            let expected = counts.iter().map(|(program, count)| ((*program).to_owned(), *count)).collect();
            assert_eq!(known(&collected, &node), expected);
        };
        let first = collected.opened(&node);
        assert!(!accept(first, snapshot(&[("a", 1)], true)), "there is nothing yet that it adds to");
        assert!(accept(first, snapshot(&[("a", 1), ("b", 1)], false)));
        assert!(accept(first, snapshot(&[("b", 2), ("c", 1)], true)));
        is(&[("a", 1.0), ("b", 2.0), ("c", 1.0)]);
        let second = collected.opened(&node);
        assert!(!accept(second, snapshot(&[("a", 5)], true)), "what it adds to was said to another");
        assert!(accept(second, snapshot(&[("a", 4)], false)));
        is(&[("a", 4.0)]);
        // Snapshots from a session that was replaced are too late.
        assert!(!accept(first, snapshot(&[("a", 3)], true)));
        assert!(!accept(first, snapshot(&[("a", 3)], false)));
        is(&[("a", 4.0)]);
        assert!(!accept(second, v1::TelemetrySnapshot { series: vec![v1::Series::default()], ..snapshot(&[], true) }));
        is(&[("a", 4.0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hostname_has_the_age_of_its_newest_node() {
        let collected = Collected::default();
        for node in (0..20).map(|number| NodeId::from(format!("n{number}"))) {
            assert_eq!(collected.accept(1, collected.opened(&node), &node, "host", snapshot(&[], false), drop), Ok(()));
            tokio::time::advance(Duration::from_secs(1)).await;
            let ages: Vec<_> = collected.latest(1).into_iter().map(|(hostname, (age, _))| (hostname, age)).collect();
            assert_eq!(ages, [("host".to_owned(), Duration::from_secs(1))]);
        }
    }

    #[test]
    fn a_leader_exports_no_counts_of_an_earlier_term() {
        let (collected, node) = (Collected::default(), NodeId::from("n"));
        let session = collected.opened(&node);
        assert_eq!(collected.accept(1, session, &node, "host", snapshot(&[("a", 1)], false), drop), Ok(()));
        assert_eq!((collected.latest(1).len(), collected.latest(3).len()), (1, 0));
        assert_eq!(collected.accept(3, session, &node, "host", snapshot(&[], true), drop), Ok(()));
        assert_eq!(collected.latest(3).len(), 1, "the session has outlived the election");
    }

    #[test]
    fn telemetry_series_are_limited_per_node() {
        let (collected, node) = (Collected::default(), NodeId::from("n"));
        let session = collected.opened(&node);
        let names: Vec<_> = (0..20_000).map(|number| format!("{number:0200}")).collect();
        let counts =
            |range: std::ops::Range<usize>| names[range].iter().map(|name| (name.as_str(), 1)).collect::<Vec<_>>();
        let accept = |counts: &[(&str, u64)], incremental| {
            collected.accept(1, session, &node, "host", snapshot(counts, incremental), drop)
        };
        assert_eq!(accept(&counts(0..20_000), false), Ok(()));
        let memory_size = || collected.snapshots().by_node[&node].series.memory_size();
        let whole = memory_size();
        assert!((4 << 20..MAX_MEMORY_SIZE).contains(&whole), "{whole}");
        assert_eq!(accept(&counts(0..100), true), Ok(()));
        assert_eq!(memory_size(), whole, "what is known takes no more room");
        let more: Vec<_> = (0..150_000).map(|number| format!("more-{number:0200}")).collect();
        let more: Vec<_> = more.iter().map(|name| (name.as_str(), 1)).collect();
        assert_eq!(accept(&more, true), Err(NotAccepted::TooMuch));
        assert!(memory_size() <= MAX_MEMORY_SIZE, "{}", memory_size());
        assert!(known(&collected, &node).contains_key(&names[0]), "those before stay");
        assert_eq!(accept(&counts(0..1), true), Ok(()), "and go on");
    }
}
