//! Tracks which nodes are alive. This is kept in the leader's memory, not in Raft, so an idle cluster writes nothing.

mod conditions;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::watch, time::Instant};
use warren_backoff::Backoff;
use warren_proto::v1;

pub(crate) use conditions::Conditions;
pub(crate) use conditions::RESTIC_MISSING;
pub(crate) use conditions::SHUTTING_DOWN;
pub use conditions::{CONDITIONS, Condition};
pub use warren_manager_planner::{Health, Standing};

use crate::{
    clock::Timestamp,
    ids::NodeId,
    state::{Node, State},
};

/// How often agents send heartbeats, and after how many missed ones a node is down.
#[derive(Clone, Copy, Debug)]
pub struct HeartbeatOptions {
    /// Heartbeat period in a small cluster.
    pub heartbeat: Duration,
    /// Number of heartbeats that a node may miss before it is down.
    pub tolerated: u32,
    /// Maximum number of heartbeats per second that the leader receives. In large clusters, this determines the period.
    pub max_rate: u32,
    /// When a flapping node receives no new containers.
    pub flapping: Flapping,
}

/// When a flapping node, which repeatedly goes down and comes back, receives no new containers.
#[derive(Clone, Copy, Debug)]
pub struct Flapping {
    /// Number of returns within [`Self::window`] that have no consequences.
    pub tolerated: u32,
    /// Returns that are further apart than this are not counted together.
    pub window: Duration,
    /// How long the node receives no new containers after the first return above the limit. This doubles with each
    /// further return, up to [`Self::longest`].
    pub hold: Duration,
    /// The upper limit of [`Self::hold`].
    pub longest: Duration,
}

impl Default for Flapping {
    fn default() -> Self {
        let seconds = Duration::from_secs;
        Self { tolerated: 2, window: seconds(600), hold: seconds(30), longest: seconds(600) }
    }
}

impl Default for HeartbeatOptions {
    fn default() -> Self {
        Self { heartbeat: Duration::from_secs(2), tolerated: 5, max_rate: 500, flapping: Flapping::default() }
    }
}

impl HeartbeatOptions {
    /// Returns the heartbeat period for a cluster of this many nodes.
    #[must_use]
    pub fn period(&self, nodes: usize) -> Duration {
        let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
        self.heartbeat.max(Duration::from_secs(1) * nodes / self.max_rate.max(1))
    }

    fn max_silence(&self, nodes: usize) -> Duration {
        self.period(nodes) * self.tolerated
    }
}

/// When a node was last heard from, and how often it came back.
#[derive(Clone, Copy, Debug)]
struct Heard {
    last: Instant,
    /// Number of returns from being down, each within the window after the one before.
    returns: u32,
    returned: Instant,
    unsteady_until: Instant,
}

/// The latest heartbeats of all nodes, and what the nodes report about themselves.
#[derive(Debug)]
struct Heartbeats {
    timing: HeartbeatOptions,
    heard: HashMap<NodeId, Heard>,
    conditions: HashMap<NodeId, Conditions>,
    since: Instant,
    /// Set when a node comes back after most nodes were silent together. Until this time, the other silent nodes are
    /// not considered down.
    returning_until: Instant,
}

impl Heartbeats {
    fn new(timing: HeartbeatOptions, now: Instant) -> Self {
        Self { timing, heard: HashMap::new(), conditions: HashMap::new(), since: now, returning_until: now }
    }

    fn reset(&mut self, now: Instant) {
        self.heard.clear();
        self.conditions.clear();
        self.since = now;
        self.returning_until = now;
    }

    /// Records that a node was heard from. Returns whether it is new or was down.
    fn heard(&mut self, node: &NodeId, now: Instant) -> bool {
        let max_silence = self.timing.max_silence(self.heard.len());
        let Flapping { tolerated, window, hold, longest } = self.timing.flapping;
        let Some(known) = self.heard.get_mut(node) else {
            let new = Heard { last: now, returns: 0, returned: now, unsteady_until: now };
            self.heard.insert(node.clone(), new);
            return true;
        };
        let was_down = now - known.last > max_silence;
        known.last = now;
        if was_down {
            known.returns = if now - known.returned > window { 1 } else { known.returns + 1 };
            known.returned = now;
            if known.returns > tolerated {
                known.unsteady_until = now + Backoff::new(hold, longest).after_failures(known.returns - tolerated);
            }
            // Most nodes were silent together, so the network was the cause and the others will come back as well.
            let others_down = self.heard.values().filter(|other| now - other.last > max_silence).count();
            if (others_down + 1) * 2 > self.heard.len() {
                self.returning_until = now + max_silence;
            }
        }
        was_down
    }

    fn standing(&self, node: &NodeId, now: Instant) -> Standing {
        let max_silence = self.timing.max_silence(self.heard.len());
        let (heard, max_silence) = match self.heard.get(node) {
            Some(heard) => (heard.last, max_silence),
            None => (self.since, max_silence * 3),
        };
        let silent = now.saturating_duration_since(heard);
        let known = self.heard.get(node);
        let health = match known {
            _ if silent > max_silence && now < self.returning_until => Health::Unknown,
            _ if silent > max_silence => Health::Down,
            None => Health::Unknown,
            Some(_) if self.conditions.get(node).is_some_and(Conditions::blocks) => Health::NotReady,
            Some(known) if now < known.unsteady_until => Health::Unsteady,
            Some(_) => Health::Ready,
        };
        let down_for = if health == Health::Down { silent.saturating_sub(max_silence) } else { Duration::ZERO };
        let absent_controllers = self.conditions.get(node).map(Conditions::absent_controllers).unwrap_or_default();
        let is_shutting_down =
            health.is_reachable() && self.conditions.get(node).is_some_and(Conditions::is_shutting_down);
        Standing { health, down_for, absent_controllers, is_shutting_down }
    }

    /// Whether a node that has sent no heartbeat to this leader counts as missing: at once if it was down before,
    /// otherwise after twice the heartbeat timeout, provided that at least half of the nodes have sent one. The timeout
    /// is doubled because agents may take some seconds to notice that their manager is gone.
    fn is_missing(&self, node: &NodeId, was_down: bool, nodes: usize, now: Instant) -> bool {
        let is_late = now.saturating_duration_since(self.since) > self.timing.max_silence(nodes) * 2;
        !self.heard.contains_key(node) && (was_down || is_late && self.heard.len() * 2 >= nodes)
    }
}

/// When each node was last heard from, and its conditions. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Liveness {
    heartbeats: Arc<Mutex<Heartbeats>>,
    needs_restic: Arc<AtomicBool>,
    changes: watch::Sender<()>,
}

impl Liveness {
    /// Creates a record without nodes.
    #[must_use]
    pub fn new(timing: HeartbeatOptions) -> Self {
        let heartbeats = Heartbeats::new(timing, Instant::now());
        Self {
            heartbeats: Arc::new(Mutex::new(heartbeats)),
            needs_restic: Arc::default(),
            changes: watch::Sender::new(()),
        }
    }

    fn heartbeats(&self) -> MutexGuard<'_, Heartbeats> {
        self.heartbeats.lock()
    }

    /// Clears everything when this manager becomes the leader or loses its quorum. Nodes then have time to be heard
    /// from.
    pub fn reset(&self) {
        self.heartbeats().reset(Instant::now());
    }

    /// Returns how long a node may be silent before it counts as down.
    pub(crate) fn max_silence(&self) -> Duration {
        let heartbeats = self.heartbeats();
        heartbeats.timing.max_silence(heartbeats.heard.len())
    }

    /// Returns how long this manager has been leading.
    #[must_use]
    pub fn leads_for(&self) -> Duration {
        self.heartbeats().since.elapsed()
    }

    /// Records that a node was heard from.
    pub fn heard(&self, node: &NodeId) {
        if self.heartbeats().heard(node, Instant::now()) {
            self.changes.send_replace(());
        }
    }

    /// Replaces the conditions that an agent reports for its node.
    pub fn set_conditions(&self, node: &NodeId, conditions: Vec<v1::NodeCondition>, now: Timestamp) {
        if self.heartbeats().conditions.entry(node.clone()).or_default().set(conditions, now) {
            self.changes.send_replace(());
        }
    }

    /// Records that a part of a node's report was rejected, and why.
    pub fn set_refused(&self, node: &NodeId, why: &str, now: Timestamp) {
        let message = format!("some reports of its agent are rejected: {why}");
        if self.heartbeats().conditions.entry(node.clone()).or_default().set_refused(message, now, Instant::now()) {
            tracing::warn!(%node, why, "some reports of a node's agent are rejected");
            self.changes.send_replace(());
        }
    }

    /// Replaces the ports on which processes of a node listen.
    pub fn set_listeners(&self, node: &NodeId, listeners: &[v1::NodeListener]) {
        self.heartbeats().conditions.entry(node.clone()).or_default().set_listeners(listeners);
    }

    /// Replaces the paths through the overlay that a node finds broken, and those that it has proved.
    pub(crate) fn set_overlay(&self, node: &NodeId, report: v1::OverlayReport, reach: Option<v1::OverlayReach>) {
        self.heartbeats().conditions.entry(node.clone()).or_default().set_overlay(report, reach);
    }

    /// Returns which other nodes a node has last reported to reach.
    pub(crate) fn reach(&self, node: &NodeId) -> Option<v1::OverlayReach> {
        self.heartbeats().conditions.get(node)?.reach.clone()
    }

    /// Returns a node's broken paths to the nodes that send heartbeats. A lost machine misses two of these before its
    /// peers report it.
    pub(crate) fn overlay(&self, node: &NodeId) -> v1::OverlayReport {
        let lately = 2 * self.period();
        let heartbeats = self.heartbeats();
        let is_up = |node: &NodeId| heartbeats.heard.get(node).is_some_and(|heard| heard.last.elapsed() < lately);
        let conditions = heartbeats.conditions.get(node).filter(|_| is_up(node));
        let mut report = conditions.map(|conditions| conditions.overlay.clone()).unwrap_or_default();
        report.broken.retain(|path| is_up(&path.node_id.as_str().into()));
        report
    }

    /// Whether a process of a node listens on a port, as last reported by its agent.
    #[must_use]
    pub fn listens(&self, node: &NodeId, port: u32, protocol: v1::Protocol) -> bool {
        self.heartbeats().conditions.get(node).is_some_and(|conditions| conditions.listens(port, protocol))
    }

    /// Whether a node's ingress listens on a TCP port, as last reported by its agent.
    pub(crate) fn ingress_listens(&self, node: &NodeId, port: u32) -> bool {
        self.heartbeats().conditions.get(node).is_some_and(|conditions| conditions.ingress_listens(port))
    }

    /// Records a node's clock, as contained in a message that has just arrived.
    pub fn set_clock(&self, node: &NodeId, clock: Timestamp, now: Timestamp) {
        if self.heartbeats().conditions.entry(node.clone()).or_default().set_clock(clock, now) {
            self.changes.send_replace(());
        }
    }

    /// Returns the offset in milliseconds that converts a node's times to the leader's clock.
    #[must_use]
    pub fn clock_shift(&self, node: &NodeId) -> i64 {
        self.heartbeats().conditions.get(node).map_or(0, Conditions::shift)
    }

    /// Returns a node's conditions, sorted by type. Of a node that is not reachable, only `shutting_down` still holds.
    #[must_use]
    pub fn conditions(&self, node: &NodeId) -> Vec<Condition> {
        let heartbeats = self.heartbeats();
        let mut all =
            heartbeats.conditions.get(node).map(|conditions| conditions.all(Instant::now())).unwrap_or_default();
        if !heartbeats.standing(node, Instant::now()).health.is_reachable() {
            all.retain(|condition| condition.kind == SHUTTING_DOWN);
        }
        all.retain(|condition| condition.kind != RESTIC_MISSING || self.needs_restic.load(Ordering::Relaxed));
        all
    }

    /// Sets whether a node without restic has a condition.
    pub(crate) fn set_needs_restic(&self, needs: bool) {
        if self.needs_restic.swap(needs, Ordering::Relaxed) != needs {
            self.changes.send_replace(());
        }
    }

    /// Removes nodes that were deleted from the cluster, so that their silence does not affect how the other nodes are
    /// judged.
    pub fn keep_only(&self, state: &State) {
        let mut heartbeats = self.heartbeats();
        // Do not skip this when as many nodes were heard from as the state has: some of them may be deleted ones.
        heartbeats.heard.retain(|node, _| state.node(node).is_some());
        heartbeats.conditions.retain(|node, _| state.node(node).is_some());
    }

    /// Returns the time since this leader last heard from a node, or else since it began to lead.
    pub(crate) fn silence(&self, node: &NodeId) -> Duration {
        let heartbeats = self.heartbeats();
        heartbeats.heard.get(node).map_or(heartbeats.since, |heard| heard.last).elapsed()
    }

    /// Returns a node's health.
    #[must_use]
    pub fn health(&self, node: &NodeId) -> Health {
        self.standing(node).health
    }

    /// Whether connections may be sent to a node. `nodes` is the cluster's number of nodes. After a change of leader, a
    /// silent node may stop receiving them before it counts as down. If it was down under the previous leader
    /// (`was_down`), it stops receiving them at once.
    #[must_use]
    pub fn may_serve(&self, node: &NodeId, was_down: bool, nodes: usize) -> bool {
        let (heartbeats, now) = (self.heartbeats(), Instant::now());
        let is_missing = heartbeats.is_missing(node, was_down, nodes, now);
        heartbeats.standing(node, now).health != Health::Down && !is_missing
    }

    /// Returns a node's health and how long it has been down.
    #[must_use]
    pub fn standing(&self, node: &NodeId) -> Standing {
        self.heartbeats().standing(node, Instant::now())
    }

    /// Returns the current heartbeat period.
    #[must_use]
    pub fn period(&self) -> Duration {
        let heartbeats = self.heartbeats();
        heartbeats.timing.period(heartbeats.heard.len())
    }

    /// Returns a watch that is notified when a new or silent node is heard from, or when a node's conditions change.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }
}

/// What was last seen of each node. Checks that find no change allocate nothing.
#[derive(Debug)]
pub(crate) struct LastSeen<T>(HashMap<NodeId, T>);

impl<T> Default for LastSeen<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<T: Copy + PartialEq> LastSeen<T> {
    /// Records what is seen of a state's nodes for the first time.
    pub(crate) fn of(state: &State, see: impl Fn(&Node) -> T) -> Self {
        Self(state.nodes().map(|node| (node.id.clone(), see(node))).collect())
    }

    /// Checks all nodes again, and calls `on_change` for each one that is new or has changed. Returns whether there was
    /// such a node, or one was removed.
    pub(crate) fn observe(
        &mut self,
        state: &State,
        see: impl Fn(&Node) -> T,
        mut on_change: impl FnMut(&Node, T),
    ) -> bool {
        let (mut count, mut has_changed) = (0, false);
        for node in state.nodes() {
            let now = see(node);
            count += 1;
            let before = match self.0.get_mut(&node.id) {
                Some(known) => Some(std::mem::replace(known, now)),
                None => self.0.insert(node.id.clone(), now),
            };
            if before != Some(now) {
                has_changed = true;
                on_change(node, now);
            }
        }
        if self.0.len() > count {
            self.0.retain(|node, _| state.node(node).is_some());
            has_changed = true;
        }
        has_changed
    }
}

impl warren_manager_monitor::Heartbeats for Liveness {
    fn health(&self, node: &NodeId) -> Health {
        self.health(node)
    }

    fn conditions(&self, node: &NodeId) -> Vec<Condition> {
        self.conditions(node)
    }

    fn overlay(&self, node: &NodeId) -> v1::OverlayReport {
        self.overlay(node)
    }

    fn silence(&self, node: &NodeId) -> Duration {
        self.silence(node)
    }

    fn leads_for(&self) -> Duration {
        self.leads_for()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_nodes_are_down_and_new_leaders_wait_longer() {
        let start = Instant::now();
        let mut heartbeats = Heartbeats::new(HeartbeatOptions::default(), start);
        let (a, b) = (NodeId::from("a"), NodeId::from("b"));
        assert!(heartbeats.heard(&a, start));
        let at = |seconds| start + Duration::from_secs(seconds);
        let health =
            |heartbeats: &Heartbeats, now| (heartbeats.standing(&a, now).health, heartbeats.standing(&b, now).health);
        assert_eq!(health(&heartbeats, at(10)), (Health::Ready, Health::Unknown));
        assert_eq!(health(&heartbeats, at(11)), (Health::Down, Health::Unknown));
        assert_eq!(health(&heartbeats, at(30)), (Health::Down, Health::Unknown));
        assert_eq!(health(&heartbeats, at(31)), (Health::Down, Health::Down));
        assert!(heartbeats.heard(&a, at(31)), "it was down");
        assert!(!heartbeats.heard(&a, at(32)), "it was not");
        heartbeats.heard(&b, at(32));
        assert_eq!(health(&heartbeats, at(32)), (Health::Ready, Health::Ready));
        heartbeats.reset(at(33));
        assert_eq!(health(&heartbeats, at(33)), (Health::Unknown, Health::Unknown));
    }

    #[test]
    fn nodes_silent_together_get_time_to_return() {
        let start = Instant::now();
        let mut heartbeats = Heartbeats::new(HeartbeatOptions::default(), start);
        let nodes = ["a", "b", "c", "d"].map(NodeId::from);
        for node in &nodes {
            heartbeats.heard(node, start);
        }
        let at = |seconds| start + Duration::from_secs(seconds);
        let health =
            |heartbeats: &Heartbeats, seconds| nodes.clone().map(|node| heartbeats.standing(&node, at(seconds)).health);
        let (ready, unknown, down) = (Health::Ready, Health::Unknown, Health::Down);
        assert_eq!(health(&heartbeats, 15), [down; 4]);
        heartbeats.heard(&nodes[0], at(15));
        assert_eq!(health(&heartbeats, 15), [ready, unknown, unknown, unknown]);
        assert_eq!(heartbeats.standing(&nodes[1], at(15)).down_for, Duration::ZERO);
        heartbeats.heard(&nodes[1], at(20));
        heartbeats.heard(&nodes[0], at(22));
        assert_eq!(health(&heartbeats, 30), [ready, ready, down, down], "they had time");
        // A single node that comes back says nothing about the others.
        heartbeats.heard(&nodes[1], at(30));
        heartbeats.heard(&nodes[0], at(30));
        heartbeats.heard(&nodes[2], at(31));
        assert_eq!(health(&heartbeats, 31), [ready, ready, ready, down]);
    }

    #[tokio::test(start_paused = true)]
    async fn removed_nodes_do_not_affect_liveness() {
        use crate::state::fixtures::{apply, founded, node};

        let mut state = founded();
        apply(&mut state, ["a", "b", "c"].map(|id| crate::state::Change::PutNode(Box::new(node(id, 1, 1)))));
        let liveness = Liveness::new(HeartbeatOptions::default());
        // This leader has not heard from b and c yet, but from two deleted nodes: three nodes in all, as many as the
        // cluster has.
        ["a", "gone-1", "gone-2"].iter().for_each(|id| liveness.heard(&(*id).into()));
        liveness.keep_only(&state);
        tokio::time::sleep(Duration::from_secs(60)).await;
        ["b", "c"].iter().for_each(|id| liveness.heard(&(*id).into()));
        liveness.heard(&"b".into());
        assert_eq!(liveness.health(&"a".into()), Health::Down, "most nodes have not been silent together");
    }

    #[test]
    fn the_downtime_of_a_node_is_measured() {
        let start = Instant::now();
        let mut heartbeats = Heartbeats::new(HeartbeatOptions::default(), start);
        let (a, b) = (NodeId::from("a"), NodeId::from("b"));
        heartbeats.heard(&a, start);
        let down_for = |node, seconds| heartbeats.standing(node, start + Duration::from_secs(seconds)).down_for;
        assert_eq!(down_for(&a, 10), Duration::ZERO);
        assert_eq!(down_for(&a, 13), Duration::from_secs(3));
        assert_eq!(down_for(&b, 30), Duration::ZERO, "a new leader waits longer");
        assert_eq!(down_for(&b, 34), Duration::from_secs(4));
    }

    #[test]
    fn a_new_leader_soon_stops_routing_to_dead_nodes() {
        let start = Instant::now();
        let mut heartbeats = Heartbeats::new(HeartbeatOptions::default(), start);
        let at = |seconds| start + Duration::from_secs(seconds);
        let (a, dead) = (NodeId::from("a"), NodeId::from("dead"));
        assert!(!heartbeats.is_missing(&dead, false, 2, at(21)), "nobody was heard: this manager may be the cause");
        heartbeats.heard(&a, at(1));
        assert_eq!([19, 21].map(|seconds| heartbeats.is_missing(&dead, false, 2, at(seconds))), [false, true]);
        assert!(!heartbeats.is_missing(&a, true, 2, at(21)), "it is back");
        assert!(heartbeats.is_missing(&dead, true, 2, at(1)), "it was down before");
        assert_eq!(heartbeats.standing(&dead, at(21)).health, Health::Unknown, "its containers are not replaced yet");
    }

    #[test]
    fn a_flapping_node_is_temporarily_unschedulable() {
        let start = Instant::now();
        let mut heartbeats = Heartbeats::new(HeartbeatOptions::default(), start);
        let a = NodeId::from("a");
        heartbeats.heard(&a, start);
        // The node goes down briefly, again and again. This is tolerated twice; then the hold time doubles.
        let mut now = start;
        let mut returns = |heartbeats: &mut Heartbeats, pause: u64| {
            now += Duration::from_secs(pause);
            assert!(heartbeats.heard(&a, now), "it was down");
            let mut steady = now;
            while heartbeats.standing(&a, steady).health == Health::Unsteady {
                steady += Duration::from_secs(1);
                heartbeats.heard(&a, steady);
            }
            let held = steady - now;
            now = steady;
            held.as_secs()
        };
        let held: Vec<_> = (0..5).map(|_| returns(&mut heartbeats, 11)).collect();
        assert_eq!(held, [0, 0, 30, 60, 120]);
        assert_eq!(returns(&mut heartbeats, 601), 0, "long ago is forgotten");
    }

    #[test]
    fn heartbeats_are_less_frequent_in_large_clusters() {
        let timing = HeartbeatOptions::default();
        assert_eq!(timing.period(10), Duration::from_secs(2));
        assert_eq!(timing.period(1250), Duration::from_millis(2500));
        assert_eq!(timing.period(5000), Duration::from_secs(10));
    }
}
