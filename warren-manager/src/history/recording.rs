//! Adds the nodes' reports to the archive, and notes which times they cover.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};
use warren_findings::{Seconds, Signals};
use warren_proto::v1;
use warren_spec::Stack;

use super::{
    archive::{Archive, Entity, Increases, Millis, Tier},
    coverage::{Cadence, GRACE, MAX_PAUSE, Spans},
    intake::{Intake, Readings, SavedIntake, service_of},
    recent::{RecentRequests, RequestCounts, Vantage},
    tally::{Count, Tally, Topic},
};
use crate::{
    clock::Timestamp,
    ids::{ContainerId, NodeId},
    state::{Container, Node, Service, State},
};

/// Messages that a node makes within this time are parts of one snapshot. Snapshots are at least a second apart.
const PART_INTERVAL: Millis = 500;

/// The cluster and the clocks at the time of a report or a query.
#[derive(Clone, Copy, Debug)]
pub(super) struct Present<'a> {
    pub(super) state: &'a State,
    pub(super) now: Millis,
    /// Milliseconds by which the wall clock is ahead of the history's.
    pub(super) shift: i64,
}

/// All that a manager remembers of the nodes' reports.
#[derive(Debug)]
pub(super) struct Recording {
    pub(super) archive: Archive,
    pub(super) recent: RecentRequests,
    pub(super) signals: Signals,
    pub(super) nodes: BTreeMap<NodeId, Reporter>,
    /// The times for which some node has reported telemetry, telemetry with kernel probes, and usage.
    pub(super) with_telemetry: Spans,
    pub(super) with_probes: Spans,
    pub(super) with_usage: Spans,
    /// The times in which this manager did not lead.
    pub(super) not_leading: Spans,
    /// The end of the last of them.
    pub(super) leads_since: Millis,
    /// The Raft term in which it was last seen to lead, and when.
    pub(super) led: Option<(u64, Millis)>,
    /// The times of the segments that it has loaded.
    pub(super) loaded: Spans,
    /// The end of the last segment that it has made.
    pub(super) saved_until: Millis,
    /// What another process has left to the next leader.
    pub(super) handover: Option<Handover>,
    /// Whether reports are ignored, because this manager is about to stop.
    pub(super) is_closed: bool,
    swept_at: Millis,
}

/// What a node has last reported.
#[derive(Debug, Default)]
pub(super) struct Reporter {
    pub(super) telemetry: Cadence,
    pub(super) intake: Intake,
    taken_at: Option<u64>,
    pub(super) usage: Cadence,
    pub(super) machine: Consumption,
    pub(super) containers: BTreeMap<ContainerId, Consumption>,
    pub(super) silences: Spans,
}

/// The latest usage of a container or a machine.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Consumption {
    cpu_micros: u64,
    /// Unknown until there are two readings.
    pub(super) cpu_cores: Option<f64>,
    pub(super) memory_bytes: u64,
    served: Option<v1::ServedTotals>,
}

/// What a leader that is stopped leaves to the next.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Handover {
    pub(super) term: u64,
    pub(super) at: Timestamp,
    pub(super) nodes: BTreeMap<NodeId, NodeCounters>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct NodeCounters {
    pub(super) telemetry_at: Option<Timestamp>,
    pub(super) intake: SavedIntake,
    pub(super) usage_at: Option<Timestamp>,
    pub(super) machine: Consumption,
    pub(super) containers: BTreeMap<ContainerId, Consumption>,
}

// === impl Present ===

impl Present<'_> {
    pub(super) fn wall_time(self, time: Millis) -> Timestamp {
        Timestamp(time).shifted(self.shift)
    }

    pub(super) fn own_time(self, time: Timestamp) -> Millis {
        time.shifted(-self.shift).0
    }
}

// === impl Recording ===

impl Recording {
    /// Returns the qualified names of the services that write to a full disk.
    pub(super) fn with_full_disk(&self, state: &State) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for (node, reporter) in &self.nodes {
            let services = reporter.intake.full_disks.iter().filter_map(|labels| service_of(state, labels));
            // A node's last report stays while it is down.
            let runs = |service: &Service| state.containers_on(node).any(|it| it.service == service.id && it.is_live());
            names.extend(services.filter(|service| runs(service)).map(|service| service.qualified_name()));
        }
        names
    }

    pub(super) fn new(max_size: usize) -> Self {
        Self {
            archive: Archive::new(max_size),
            recent: RecentRequests::default(),
            signals: Signals::default(),
            nodes: BTreeMap::new(),
            with_telemetry: Spans::default(),
            with_probes: Spans::default(),
            with_usage: Spans::default(),
            not_leading: Spans::default(),
            leads_since: 0,
            led: None,
            loaded: Spans::default(),
            saved_until: 0,
            handover: None,
            is_closed: false,
            swept_at: 0,
        }
    }

    /// Notes that this manager leads. Call it before each report and query.
    ///
    /// A manager that is elected again keeps what it has, and the nodes' counters make up for a short interruption.
    /// They must not if there was a term in between, whose leader has saved the same increases.
    pub(super) fn lead(&mut self, present @ Present { state, now, .. }: Present<'_>, term: u64) {
        let before = self.led.replace((term, now));
        if before.is_none_or(|(known, at)| term > known + 1 || (known != term && now - at > MAX_PAUSE)) {
            for reporter in self.nodes.values_mut() {
                reporter.telemetry = Cadence::default();
                reporter.usage = Cadence::default();
            }
            self.not_leading.push(before.map_or(0, |(_, at)| at)..now);
            self.leads_since = now;
            self.recent.inherit(state, now);
        }
        self.take_over(present, term);
        if self.signals.is_due(seconds(now)) {
            let spans = self
                .nodes
                .values()
                .filter_map(|node| node.telemetry.span.as_ref().filter(|span| now - span.end < MAX_PAUSE));
            let mut intervals = Vec::from_iter(spans.map(|span| seconds(span.end - span.start + 500)));
            intervals.sort_unstable();
            // Not the longest, which may be that of a node that was away.
            let interval = intervals.get(intervals.len().saturating_sub(1) / 2).copied();
            self.signals.learn(seconds(now), interval.unwrap_or(0).max(2));
        }
        if now - self.swept_at >= Tier::Coarse.step() {
            self.swept_at = now;
            self.nodes.retain(|node, _| state.node(node).is_some());
            // A service that was removed may be the culprit.
            let open = Vec::from_iter(state.open_incidents());
            self.signals.retain(|service| {
                let (stack, name) = Stack::split(service);
                state.service_named(&stack, name).is_some() || open.iter().any(|incident| incident.touches(service))
            });
            self.archive.sweep(now, |entity| exists(state, entity));
        }
    }

    /// Records telemetry. A node's first snapshot only sets the values from which increases are counted.
    pub(super) fn add_telemetry(&mut self, present: Present<'_>, node: &Node, readings: Readings) {
        let (Present { state, now, .. }, expected_since) = (present, self.expected_since(present, node));
        let reporter = self.nodes.entry(node.id.clone()).or_default();
        let taken_at = readings.taken_at.unwrap_or(now);
        let is_part = reporter.taken_at.replace(taken_at).is_some_and(|at| at.abs_diff(taken_at) < PART_INTERVAL)
            && readings.is_incremental
            && reporter.telemetry.current(now).is_some();
        if !is_part && let Some(since) = reporter.telemetry.advance(now) {
            add_silence(&mut reporter.silences, since.max(expected_since), now);
        }
        let is_own = reporter.telemetry.span.as_ref().is_some_and(|span| span.start >= self.leads_since);
        let mut increases = Increases::new();
        let mut late = Increases::new();
        reporter.intake.advance(readings, now, |growth| {
            let service = service_of(state, &growth.increase.labels);
            let Some(service) = service.filter(|_| reporter.telemetry.span.is_some()) else { return };
            // What was counted between two leaders has not happened now.
            let is_current = is_own && !growth.is_late;
            let signals = self.signals.of(service.qualified_name());
            if is_current {
                signals.add(seconds(now), growth.signal, &growth.subject, &growth.increase);
            }
            // Charts prefer the times at the ingress, and a day of both would not fit.
            if growth.signal == v1::ActivitySignal::ServedDurations && signals.is_timed_at_ingress() {
                return;
            }
            let Some((topic, tally)) = growth.into_tally() else { return };
            if let Some(vantage) = vantage(&topic).filter(|_| is_current) {
                let counts = RequestCounts { all: tally[Count::Attempts] as f64, failed: tally.failures() };
                self.recent.add(&service.id, vantage, counts, now);
            }
            credit(if is_own && !is_current { &mut late } else { &mut increases }, service, topic, &tally);
        });
        let Some(span) = reporter.telemetry.span.as_ref().map(|span| span.start..now) else { return };
        self.archive.add(&span, increases);
        self.archive.add(&(self.leads_since.max(now.saturating_sub(MAX_PAUSE))..now), late);
        if !reporter.intake.lacks_probes {
            self.with_probes.push(span.clone());
        }
        self.with_telemetry.push(span);
    }

    /// Records the CPU and memory of a node and its containers.
    pub(super) fn add_usage(&mut self, present: Present<'_>, node: &Node, stats: v1::StreamStatsResponse) {
        let (Present { state, now, .. }, expected_since) = (present, self.expected_since(present, node));
        let reporter = self.nodes.entry(node.id.clone()).or_default();
        let has_reported = reporter.usage.last_at.is_some();
        if let Some(since) = reporter.usage.advance(now).filter(|_| has_reported) {
            add_silence(&mut reporter.silences, since.max(expected_since), now);
        }
        let span = reporter.usage.span.clone().unwrap_or(now..now);
        let (elapsed, mut increases) = (now - span.start, Increases::new());

        let machine = stats.node.unwrap_or_default();
        let mut tally = reporter.machine.advance(machine.cpu_usage_nanos, machine.memory_bytes, elapsed);
        tally.add(Count::ReportedMillis as usize, elapsed);
        increases.insert(Entity::Node(node.id.clone()), [(Topic::Usage, tally)].into());

        let known = std::mem::take(&mut reporter.containers);
        for stats in stats.containers {
            let id = ContainerId::from(stats.container_id);
            let Some(container) = state.container(&id).filter(|it| it.node.as_ref() == Some(&node.id)) else {
                continue;
            };
            let Some(service) = state.service(&container.service) else { continue };
            let is_new = container.status.started_at.is_none_or(|at| present.own_time(at) + GRACE >= span.start);
            let cpu_micros = if is_new { 0 } else { stats.cpu_usage_nanos / 1000 };
            let mut latest = known.get(&id).copied().unwrap_or(Consumption { cpu_micros, ..Consumption::default() });
            let tally = latest.advance(stats.cpu_usage_nanos, stats.memory_bytes, elapsed);
            credit(&mut increases, service, Topic::Usage, &tally);
            let served = std::mem::replace(&mut latest.served, stats.served).zip(stats.served);
            if !span.is_empty() && span.start >= self.leads_since {
                let signals = self.signals.of(service.qualified_name());
                signals.add_cpu(seconds(now), tally[Count::CpuMicros] as f32 / 1e6);
                if let Some((before, after)) = served {
                    signals.add_replica(seconds(span.start), replica_name(container, node), before, after);
                }
            }
            reporter.containers.insert(id, latest);
        }
        if !span.is_empty() {
            self.archive.add(&span, increases);
            self.with_usage.push(span);
        }
    }

    /// Returns the times in which a node did not report to this manager although it led.
    pub(super) fn silences(&self, present: Present<'_>, node: &Node) -> Spans {
        let unheard = Reporter::default();
        let Reporter { telemetry, usage, silences, .. } = self.nodes.get(&node.id).unwrap_or(&unheard);
        let mut silences = silences.clone();
        // Earlier agents report no usage, and its interval is only known from the second report.
        let expected = [telemetry].into_iter().chain(usage.span.is_some().then_some(usage));
        for overdue in expected.filter(|cadence| cadence.current(present.now).is_none()) {
            let since = overdue.last_at.unwrap_or(0).max(self.expected_since(present, node));
            add_silence(&mut silences, since, present.now);
        }
        silences
    }

    /// Returns the end of the last fine step that all nodes have reported in full, other than the silent ones.
    pub(super) fn settled(&self, now: Millis, cadence: fn(&Reporter) -> &Cadence) -> Millis {
        let slowest = self.nodes.values().filter_map(|node| cadence(node).current(now)).min().unwrap_or(now);
        slowest - slowest % Tier::Fine.step()
    }

    fn expected_since(&self, present: Present<'_>, node: &Node) -> Millis {
        self.leads_since.max(present.own_time(node.created_at))
    }
}

// === impl Consumption ===

impl Consumption {
    /// Replaces the reading, and returns what was used since the previous one.
    fn advance(&mut self, cpu_nanos: u64, memory_bytes: u64, elapsed: Millis) -> Tally {
        let cpu_micros = cpu_nanos / 1000;
        // The counter begins at zero when a container restarts or a machine boots.
        let used = cpu_micros.checked_sub(self.cpu_micros).unwrap_or(cpu_micros);
        *self = Self {
            cpu_micros,
            cpu_cores: (elapsed > 0).then(|| used as f64 / 1e3 / elapsed as f64),
            memory_bytes,
            ..*self
        };
        Tally::of(&[(Count::CpuMicros, used), (Count::KibSeconds, (memory_bytes >> 10).saturating_mul(elapsed) / 1000)])
    }
}

/// Returns a name like `stock-2 on node-1`.
pub(crate) fn replica_name(container: &Container, node: &Node) -> impl fmt::Display {
    fmt::from_fn(|f| match container.slot {
        0 => write!(f, "{} on {}", container.service_name, node.description.hostname),
        slot => write!(f, "{}-{slot} on {}", container.service_name, node.description.hostname),
    })
}

pub(super) fn seconds(time: Millis) -> Seconds {
    (time / 1000) as Seconds
}

fn vantage(topic: &Topic) -> Option<Vantage> {
    match topic {
        Topic::Requests | Topic::Streams => Some(Vantage::Ingress),
        Topic::Served => Some(Vantage::Containers),
        _ => None,
    }
}

pub(super) fn exists(state: &State, entity: &Entity) -> bool {
    match entity {
        Entity::Service(service) => state.service(service).is_some(),
        Entity::Node(node) => state.node(node).is_some(),
        Entity::Cluster | Entity::Stack(_) => true,
    }
}

fn add_silence(silences: &mut Spans, since: Millis, now: Millis) {
    if since + GRACE < now {
        silences.push(since..now);
    }
}

/// Adds a tally to a service and, without names, to its stack and the cluster.
fn credit(increases: &mut Increases, service: &Service, topic: Topic, tally: &Tally) {
    let mut add = |entity, topic| increases.entry(entity).or_default().entry(topic).or_default().merge(tally);
    if !matches!(topic, Topic::Name { .. } | Topic::Streams | Topic::Served | Topic::Rejected | Topic::Calls(_)) {
        add(Entity::Cluster, topic.unnamed());
        add(Entity::Stack(service.stack.clone()), topic.unnamed());
    }
    add(Entity::Service(service.id.clone()), topic);
}
