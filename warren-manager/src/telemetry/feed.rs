//! The event feed. It contains changes to the cluster's objects, which are recorded in the state, and what happens to
//! containers and nodes, which the leader observes, and saves with the history.

use std::{
    collections::{BTreeSet, HashMap, HashSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use opentelemetry::KeyValue;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{broadcast, watch};
use warren_proto::v1;

use crate::{
    clock::Timestamp,
    control::{
        liveness::{Health, LastSeen, Liveness},
        scheduler::Explanations,
    },
    ids::{ContainerId, NodeId},
    messages::convert,
    metrics::ManagerMetrics,
    state::{Container, ContainerChange, ContainerState, Desired, Event, Node, State, first_to_drop, is_routine},
    store::Store,
};

/// Number of events that are kept.
pub(crate) const REMEMBERED: usize = 10_000;
/// Capacity of a client's queue. A client that falls further behind misses events and receives an error.
const QUEUE: usize = 4096;
/// Interval of the checks of the nodes' health: a node that goes silent causes no notification.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time without a quorum from which a leader doubts what it sees of nodes.
const CUT_OFF: Duration = Duration::from_secs(4);

#[derive(Debug)]
struct FeedState {
    remembered: VecDeque<Arc<v1::Event>>,
    unsaved: VecDeque<Arc<v1::Event>>,
    news: broadcast::Sender<Arc<v1::Event>>,
}

/// The leader's record of events. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Feed {
    store: Store,
    liveness: Liveness,
    metrics: Arc<ManagerMetrics>,
    leads: watch::Receiver<bool>,
    explanations: Explanations,
    inner: Arc<Mutex<FeedState>>,
    /// Whether the record belongs to this manager's current leadership.
    begun: watch::Sender<bool>,
}

/// How far the feed has processed the state.
#[derive(Debug)]
struct Cursor {
    revision: u64,
    containers: HashMap<ContainerId, ObservedContainer>,
    nodes: LastSeen<Health>,
    /// The conditions of each node when it was last reachable.
    conditions: HashMap<NodeId, BTreeSet<String>>,
}

fn told(event: &Event) -> v1::Event {
    v1::Event {
        revision: event.revision,
        at: Some(event.origin.at.to_proto()),
        r#type: event.kind.clone(),
        object_id: event.id.clone(),
        object_name: event.name.clone(),
        stack: event.stack.to_proto(),
        message: event.message.clone(),
        actor: convert::actor(&event.origin.actor),
    }
}

/// Creates an event about a container. `at` is when this manager noticed the change. It is used if the container's
/// status does not contain the time.
fn container_event(state: &State, revision: u64, container: &Container, kind: &str, at: Timestamp) -> v1::Event {
    let status = &container.status;
    let is_state = !matches!(kind, "ready" | "not_ready" | "draining" | "restarted");
    let node = container.node.as_ref();
    // Managers decide the states up to `Assigned`. The node reports the later ones.
    let is_decided = status.state <= ContainerState::Assigned;
    let node_known = node.and_then(|node| state.node(node)).filter(|_| status.state == ContainerState::Assigned);
    let place = node_known.map(|node| format!("to {}", node.description.hostname));
    // Only shown if the agent gives no reason.
    let exit = status.exit_code.filter(|code| *code != 0 && status.message.is_empty());
    let exit = exit.map(|code| format!("exit code {code}"));
    let oom = status.oom_killed.then(|| "out of memory".to_owned());
    let words = match kind {
        "not_ready" => status.why_not_ready().unwrap_or_default().to_owned(),
        "restarted" => format!("by its node, while no manager answered; {} times in all", status.restarts),
        _ => status.message.clone(),
    };
    let words = Some(words).filter(|words| !words.is_empty());
    v1::Event {
        revision,
        at: Some(if is_state { status.changed_at } else { at }.to_proto()),
        r#type: format!("container.{kind}"),
        object_id: container.id.to_string(),
        object_name: match &container.pinned {
            Some(_) => container.service_name.clone(),
            None => format!("{}-{}", container.service_name, container.slot),
        },
        stack: container.stack().to_proto(),
        message: [place, exit, oom, words].into_iter().flatten().collect::<Vec<_>>().join(", "),
        actor: node.filter(|_| !is_decided).map(|node| v1::Actor {
            id: node.to_string(),
            role: "worker".to_owned(),
            address: String::new(),
        }),
    }
}

/// Whether a container ended because it ran out of memory. Its node may report this later than the end.
fn ran_out_of_memory(container: &Container) -> bool {
    container.status.state.is_terminal() && container.status.oom_killed
}

/// The properties of a container whose changes cause events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ObservedContainer {
    state: ContainerState,
    out_of_memory: bool,
    is_ready: bool,
    is_draining: bool,
    restarts: u32,
}

impl ObservedContainer {
    fn of(container: &Container) -> Self {
        Self {
            state: container.status.state,
            out_of_memory: ran_out_of_memory(container),
            is_ready: container.status.readiness.is_some() && container.status.serves(),
            is_draining: container.desired == Desired::Draining,
            restarts: container.status.restarts,
        }
    }
}

/// Returns the kinds of events for a container's change. Intermediate states cause none.
fn steps(now: ObservedContainer, before: Option<ObservedContainer>) -> impl Iterator<Item = &'static str> {
    let was = |is_so: fn(&ObservedContainer) -> bool| before.as_ref().is_some_and(is_so);
    let restarted = (now.restarts > before.map_or(0, |before| before.restarts)).then_some("restarted");
    let state = step(now.state, before.map(|before| before.state));
    let ready = (now.is_ready && !was(|seen| seen.is_ready)).then_some("ready");
    let runs = now.state == ContainerState::Running;
    let not_ready = (!now.is_ready && runs && was(|seen| seen.is_ready)).then_some("not_ready");
    let draining = (now.is_draining && !was(|seen| seen.is_draining)).then_some("draining");
    [restarted, state, ready, not_ready, draining].into_iter().flatten()
}

fn step(state: ContainerState, before: Option<ContainerState>) -> Option<&'static str> {
    if before == Some(state) {
        return None;
    }
    match state {
        ContainerState::New => Some("created"),
        ContainerState::Pending => Some("pending"),
        ContainerState::Assigned => Some("assigned"),
        ContainerState::Running => Some("started"),
        ContainerState::Complete => Some("completed"),
        ContainerState::Shutdown => Some("stopped"),
        ContainerState::Failed => Some("failed"),
        ContainerState::Rejected => Some("rejected"),
        ContainerState::Accepted | ContainerState::Preparing | ContainerState::Starting => None,
    }
}

/// What is counted in metrics, by the qualified name of the service.
#[derive(Debug, Default, PartialEq, Eq)]
struct Counted {
    /// The service of each container that ran out of memory.
    out_of_memory: Vec<String>,
    /// Services with containers that were restarted by their nodes, and how often.
    restarts: Vec<(String, u32)>,
}

impl Cursor {
    /// Begins at the current state, for which there will be no events.
    fn of(state: &State, liveness: &Liveness) -> Self {
        Self {
            revision: state.revision(),
            containers: state
                .containers()
                .map(|container| (container.id.clone(), ObservedContainer::of(container)))
                .collect(),
            nodes: LastSeen::of(state, |node| liveness.health(&node.id)),
            conditions: HashMap::new(),
        }
    }

    /// Returns the events since the last call, in order, and what to count of them.
    fn advance(&mut self, state: &State, now: Timestamp) -> (Vec<v1::Event>, Counted) {
        let mut counted = Counted::default();
        let since = self.revision;
        self.revision = state.revision();
        let changes = state.events().rev().take_while(|event| event.revision > since).map(|event| told(event));
        let mut events: Vec<_> = changes.collect();
        events.reverse();
        for (revision, change) in state.changes_since(since).into_iter().flatten() {
            match change {
                ContainerChange::Changed(container) => {
                    let seen = ObservedContainer::of(container);
                    let before = self.containers.insert(container.id.clone(), seen);
                    if seen.out_of_memory && !before.is_some_and(|before| before.out_of_memory) {
                        counted.out_of_memory.push(container.qualified_service_name());
                    }
                    let restarts = seen.restarts.saturating_sub(before.map_or(0, |before| before.restarts));
                    if restarts > 0 {
                        counted.restarts.push((container.qualified_service_name(), restarts));
                    }
                    let told = steps(seen, before);
                    events.extend(told.map(|kind| container_event(state, *revision, container, kind, now)));
                }
                ContainerChange::Deleted(id, ..) => drop(self.containers.remove(id)),
            }
        }
        // Within a revision, changes to objects come before their effects on containers.
        events.sort_by_key(|event| event.revision);
        (events, counted)
    }

    /// Returns the events about nodes since the last call.
    fn observe(&mut self, state: &State, liveness: &Liveness, now: Timestamp) -> Vec<v1::Event> {
        let mut events = Vec::new();
        let news = |node: &Node, health: Health| {
            if health != Health::Unknown {
                events.push(v1::Event {
                    revision: state.revision(),
                    at: Some(now.to_proto()),
                    r#type: format!("node.{}", health.name()),
                    object_id: node.id.to_string(),
                    object_name: node.description.hostname.clone(),
                    stack: String::new(),
                    message: String::new(),
                    actor: None,
                });
            }
        };
        self.nodes.observe(state, |node| liveness.health(&node.id), news);
        events.extend(self.condition_events(state, liveness, now));
        events
    }

    /// Returns an event for each condition that began or ended on a reachable node.
    fn condition_events(&mut self, state: &State, liveness: &Liveness, now: Timestamp) -> Vec<v1::Event> {
        let mut events = Vec::new();
        for node in state.nodes().filter(|node| liveness.health(&node.id).is_reachable()) {
            let conditions = liveness.conditions(&node.id);
            let kinds = conditions.iter().map(|condition| condition.kind.clone()).collect();
            let before = self.conditions.insert(node.id.clone(), kinds).unwrap_or_default();
            let event = |kind: &str, message: String| v1::Event {
                revision: state.revision(),
                at: Some(now.to_proto()),
                r#type: kind.to_owned(),
                object_id: node.id.to_string(),
                object_name: node.description.hostname.clone(),
                stack: String::new(),
                message,
                actor: None,
            };
            let new = conditions.iter().filter(|condition| !before.contains(&condition.kind));
            events.extend(new.map(|condition| event("node.condition", convert::described([condition]))));
            let gone = before.iter().filter(|kind| !conditions.iter().any(|condition| condition.kind == **kind));
            events.extend(gone.map(|kind| event("node.condition_cleared", kind.clone())));
        }
        self.conditions.retain(|node, _| state.node(node).is_some());
        events
    }
}

/// Adds the events that are not among the remembered ones, and keeps the latest.
fn merge(remembered: &mut VecDeque<Arc<v1::Event>>, mut events: Vec<Arc<v1::Event>>) {
    fn time(event: &v1::Event) -> Option<(i64, i32)> {
        event.at.map(|at| (at.seconds, at.nanos))
    }
    let known: HashSet<_> =
        remembered.iter().map(|event| (event.revision, time(event), &event.r#type, &event.object_id)).collect();
    events.retain(|event| !known.contains(&(event.revision, time(event), &event.r#type, &event.object_id)));
    remembered.extend(events);
    // Only what is observed of nodes goes on within a revision. The times of containers are from their nodes' clocks.
    remembered.make_contiguous().sort_by_key(|event| {
        let is_observed = event.actor.is_none() && event.r#type.starts_with("node.");
        (event.revision, time(event).filter(|_| is_observed))
    });
    trim(remembered);
}

/// Drops the events beyond [`REMEMBERED`].
fn trim(events: &mut VecDeque<Arc<v1::Event>>) {
    while events.len() > REMEMBERED {
        events.remove(first_to_drop(events.iter().map(|event| is_routine(&event.r#type, event.actor.is_some()))));
    }
}

impl Feed {
    pub(crate) fn new(
        store: Store,
        liveness: Liveness,
        metrics: Arc<ManagerMetrics>,
        leads: watch::Receiver<bool>,
        explanations: Explanations,
    ) -> Self {
        let (news, _) = broadcast::channel(QUEUE);
        let inner = FeedState { remembered: VecDeque::new(), unsaved: VecDeque::new(), news };
        let (inner, begun) = (Arc::new(Mutex::new(inner)), watch::Sender::new(false));
        Self { store, liveness, metrics, leads, explanations, inner, begun }
    }

    fn inner(&self) -> MutexGuard<'_, FeedState> {
        self.inner.lock()
    }

    /// Returns the recorded events and a receiver for later ones. Waits until this manager leads.
    pub(crate) async fn follow(&self) -> (Vec<Arc<v1::Event>>, broadcast::Receiver<Arc<v1::Event>>) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.begun.subscribe().wait_for(|begun| *begun).await;
        let inner = self.inner();
        (inner.remembered.iter().cloned().collect(), inner.news.subscribe())
    }

    /// Returns a watch of whether this manager is the leader.
    pub(crate) fn leads(&self) -> watch::Receiver<bool> {
        self.leads.clone()
    }

    /// Returns the events that were recorded since the last call.
    pub(crate) fn take_unsaved(&self) -> Vec<Arc<v1::Event>> {
        std::mem::take(&mut self.inner().unsaved).into()
    }

    /// Adds past events. Clients that already follow do not receive them.
    pub(crate) fn load(&self, events: Vec<Arc<v1::Event>>) {
        merge(&mut self.inner().remembered, events);
    }

    fn add(&self, events: Vec<v1::Event>) {
        let mut inner = self.inner();
        for event in events {
            self.metrics.events.add(1, &[KeyValue::new("type", event.r#type.clone())]);
            let event = Arc::new(event);
            let FeedState { remembered, unsaved, .. } = &mut *inner;
            for queue in [remembered, unsaved] {
                queue.push_back(Arc::clone(&event));
                trim(queue);
            }
            // This fails if there are no clients.
            let _ = inner.news.send(event);
        }
    }

    /// Records events while this manager leads, until the store is dropped.
    pub(crate) async fn run(self) {
        let mut state = self.store.watch();
        let mut leads = self.leads.clone();
        loop {
            if leads.wait_for(|leads| *leads).await.is_err() {
                return;
            }
            let mut view = state.borrow_and_update().clone();
            let mut position = Cursor::of(&view, &self.liveness);
            self.load(view.events().map(|event| Arc::new(told(event))).collect());
            self.begun.send_replace(true);
            loop {
                tokio::select! {
                    changed = state.changed() => if changed.is_err() { return },
                    changed = leads.changed() => if changed.is_err() { return },
                    () = tokio::time::sleep(POLL_INTERVAL) => {}
                }
                if !*leads.borrow_and_update() {
                    self.begun.send_replace(false);
                    break;
                }
                let before = std::mem::replace(&mut view, state.borrow_and_update().clone());
                self.metrics.deployments.count(&before, &view);
                let (mut events, counted) = position.advance(&view, self.store.now());
                for event in events.iter_mut().filter(|event| event.r#type == "container.assigned") {
                    let container = view.container(&ContainerId::from(event.object_id.clone()));
                    if let Some(others) = container.and_then(|container| self.explanations.of(container)) {
                        event.message.push_str(&format!("; other nodes: {others}"));
                    }
                }
                for name in counted.out_of_memory {
                    self.metrics.out_of_memory.add(&name, 1);
                }
                for (name, restarts) in counted.restarts {
                    self.metrics.restarts.add(&name, restarts.into());
                }
                self.add(events);
                // To a leader that is cut off, all other nodes seem to be down.
                if self.store.raft().status().quorum_age.is_some_and(|age| age < CUT_OFF) {
                    self.add(position.observe(&view, &self.liveness, self.store.now()));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_that_are_merged_twice_are_listed_once_and_in_order() {
        let all = [(1, 5, "service.created"), (1, 4, "container.created"), (1, 6, "node.down"), (1, 7, "node.ready")];
        let all = all.map(|(revision, at, kind)| {
            let at = Some(Timestamp(at).to_proto());
            Arc::new(v1::Event { revision, at, r#type: kind.to_owned(), ..Default::default() })
        });
        let mut remembered = VecDeque::new();
        for events in [&all[3..], &all[..3], &all[..]] {
            merge(&mut remembered, events.to_vec());
        }
        assert_eq!(remembered, all);
    }
}
