//! Draining: a container is stopped once every node has confirmed that it sends no new connections to it, and requests
//! in flight have had time to finish. A new leader restarts the wait for containers that are still draining.

mod grace;
mod occupancy;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{sync::watch, time::Instant};

use self::{grace::Grace, occupancy::Occupancies};
use super::{
    directory::{Directory, Followed, Position},
    relay::Relay,
};
use crate::{
    control::liveness::{Health, Liveness},
    ids::{ContainerId, NodeId},
    state::{Change, Node, State},
    store::Store,
    telemetry::SessionNumber,
};

/// Shortest timeout for a node's confirmation. It is longer in large clusters, where heartbeats are rarer.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks while containers drain: nodes may go down, or fail to confirm in time.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest time between checks, however many nodes confirm or report.
const MIN_PAUSE: Duration = Duration::from_millis(5);

/// What an agent has confirmed in its session.
#[derive(Debug)]
struct Confirmation {
    session: SessionNumber,
    /// Whether the agent sends confirmations; agents of earlier versions do not.
    confirms: bool,
    position: Option<Position>,
}

/// Tracks which position of the directory each node has applied to its nftables rules and DNS names. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Confirmations {
    liveness: Liveness,
    nodes: Arc<Mutex<HashMap<NodeId, Confirmation>>>,
    /// Notified of every confirmation.
    wakeup: watch::Sender<()>,
    followed: watch::Receiver<Followed>,
}

impl Confirmations {
    pub(super) fn new(liveness: Liveness, followed: watch::Receiver<Followed>) -> Self {
        Self { liveness, nodes: Arc::default(), wakeup: watch::channel(()).0, followed }
    }

    /// Waits until all nodes that are not down have applied the network directory of this revision of the state, for at
    /// most `max_silence`. Returns the sorted hostnames of those that have not.
    pub(crate) async fn applied(&self, store: &Store, revision: u64, max_silence: Duration) -> Vec<String> {
        let (mut followed, mut wakeup) = (self.followed.clone(), self.wakeup.subscribe());
        // No node can have applied what the directory does not reflect yet.
        let mut position = Position::MAX;
        let applied = async {
            let Ok(reached) = followed.wait_for(|(known, _)| *known >= revision).await.map(|followed| followed.1)
            else {
                return;
            };
            position = reached;
            while self.silent(&store.view(), position).next().is_some() {
                // The timeout is there to notice nodes that went down, which need not confirm.
                let _ = tokio::time::timeout(POLL_INTERVAL, wakeup.changed()).await;
            }
        };
        let _ = tokio::time::timeout(max_silence, applied).await;
        let mut silent: Vec<_> =
            self.silent(&store.view(), position).map(|node| node.description.hostname.clone()).collect();
        silent.sort();
        silent
    }

    /// Returns the revision of the state that the directory reflects now, and its position.
    pub(super) fn latest(&self) -> Followed {
        *self.followed.borrow()
    }

    /// Returns the nodes that are not known to be down and have not confirmed this position.
    pub(super) fn silent<'a>(&self, state: &'a State, position: Position) -> impl Iterator<Item = &'a Arc<Node>> {
        state
            .nodes()
            .filter(move |node| self.liveness.health(&node.id) != Health::Down && !self.has(&node.id, position))
    }

    fn nodes(&self) -> MutexGuard<'_, HashMap<NodeId, Confirmation>> {
        // Every change is a single insertion or assignment, so a panic leaves the map consistent.
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn opened(&self, node: &NodeId, session: SessionNumber, confirms: bool) {
        self.nodes().insert(node.clone(), Confirmation { session, confirms, position: None });
    }

    pub(super) fn confirmed(&self, node: &NodeId, session: SessionNumber, position: Position) {
        let mut nodes = self.nodes();
        if let Some(known) = nodes.get_mut(node).filter(|known| known.session == session) {
            known.position = Some(position);
            drop(nodes);
            self.wakeup.send_replace(());
        }
    }

    /// Whether a node has applied this position. Agents that do not send confirmations count as up to date.
    fn has(&self, node: &NodeId, position: Position) -> bool {
        let nodes = self.nodes();
        nodes.get(node).is_some_and(|known| !known.confirms || known.position.is_some_and(|at| at >= position))
    }
}

/// The progress of a draining container.
#[derive(Debug)]
struct Leaving {
    since: Instant,
    /// When all nodes had confirmed, or the wait for them timed out.
    left: Option<Instant>,
    /// See [`Grace::end`].
    held_at: Option<Instant>,
}

/// Stops drained containers while this manager leads, until the store is dropped.
pub(super) async fn run(
    store: Store,
    mut directory: watch::Receiver<Directory>,
    confirmations: Confirmations,
    relay: Relay,
    leads: watch::Receiver<bool>,
) {
    let mut occupancies = Occupancies::default();
    let mut leaving = HashMap::<ContainerId, Leaving>::new();
    let mut wakeup = confirmations.wakeup.subscribe();
    loop {
        let known = directory.borrow_and_update().clone();
        let mut next_check = Instant::now() + POLL_INTERVAL;
        if *leads.borrow() {
            let state = store.view();
            let (gone, next_end) = find_drained(&state, &known, &confirmations, &occupancies, &mut leaving);
            let waiting = leaving.iter().filter(|(_, progress)| progress.left.is_some());
            let waiting = waiting.filter_map(|(id, _)| state.container(id)).map(Arc::as_ref);
            occupancies.follow(
                &relay,
                waiting.filter(|container| matches!(Grace::of(&state, container), Grace::UntilIdle { .. })),
            );
            next_check = next_end.map_or(next_check, |end| end.min(next_check));
            if !gone.is_empty()
                && let Err(error) = store.transact_each(gone).await
            {
                tracing::warn!(%error, "could not stop drained containers; retrying");
            }
        } else {
            leaving.clear();
            occupancies.follow(&relay, std::iter::empty());
        }
        tokio::time::sleep(MIN_PAUSE).await;
        let is_idle = known.draining().next().is_none();
        tokio::select! {
            changed = directory.changed() => if changed.is_err() { return },
            _ = wakeup.changed(), if !is_idle => {}
            () = occupancies.changed(), if !is_idle => {}
            () = tokio::time::sleep_until(next_check), if !is_idle => {}
        }
    }
}

/// Returns the changes that stop the containers that are drained, and when the next delay of another one ends.
fn find_drained(
    state: &State,
    directory: &Directory,
    confirmations: &Confirmations,
    occupancies: &Occupancies,
    leaving: &mut HashMap<ContainerId, Leaving>,
) -> (Vec<Change>, Option<Instant>) {
    let now = Instant::now();
    leaving.retain(|id, _| directory.is_draining(id));
    // After this time a silent node counts as down and need not confirm.
    let max_silence = CONFIRMATION_TIMEOUT.max(confirmations.liveness.max_silence() + POLL_INTERVAL);
    let (mut gone, mut next_end) = (Vec::new(), None);
    for (id, position) in directory.draining() {
        let Some(container) = state.container(id) else { continue };
        let known = leaving.entry(id.clone()).or_insert(Leaving { since: now, left: None, held_at: None });
        if known.left.is_none() {
            match confirmations.silent(state, position).next() {
                None => known.left = Some(now),
                // After a change of leader, a node has more time before it counts as down.
                Some(node) if confirmations.liveness.health(&node.id) == Health::Unknown => {}
                Some(node) if now - known.since >= max_silence => {
                    let node = &node.description.hostname;
                    tracing::warn!(container = %id, node, "node did not confirm new nftables rules and DNS records in time");
                    known.left = Some(now);
                }
                Some(_) => {}
            }
        }
        let end = known
            .left
            .and_then(|left| Grace::of(state, container).end(left, occupancies.of(container), &mut known.held_at));
        let is_down = |node: &NodeId| confirmations.liveness.health(node) == Health::Down;
        // A node that is down receives no connections, and the container may have been replaced already.
        if container.node.as_ref().is_some_and(is_down) || end.is_some_and(|end| end <= now) {
            gone.push(Change::Remove { id: id.clone() });
        } else {
            next_end = next_end.into_iter().chain(end).min();
        }
    }
    (gone, next_end)
}

#[cfg(test)]
mod tests {
    use super::{grace::IN_FLIGHT, *};
    use crate::{
        clock::Timestamp,
        control::liveness::HeartbeatOptions,
        state::{
            ContainerState, Status,
            fixtures::{apply, container, founded, node, put, service},
        },
    };

    #[tokio::test(start_paused = true)]
    async fn a_drain_ends_exactly_its_delay_after_the_last_confirmation() {
        let (mut state, web, id) = (founded(), service("web", "web", 1), NodeId::from("n"));
        let addresses = vec![[10, 128, 0, 2].into()];
        let status = Box::new(Status { addresses, ..Status::new(ContainerState::Running, "", Timestamp(3)) });
        let changes = [
            put(web.clone()),
            Change::PutNode(Box::new(node("n", 1, 1))),
            Change::CreateContainer(Box::new(container("c", &web, 1, 1))),
            Change::Assign { id: "c".into(), node: id.clone(), at: Timestamp(2) },
            Change::Observe { id: "c".into(), node: id.clone(), status },
            Change::Drain { id: "c".into() },
        ];
        assert!(apply(&mut state, changes).iter().all(Result::is_ok));
        let (mut directory, mut leaving) = (Directory::default(), HashMap::new());
        directory.update(&State::default(), &state);
        let confirmations = Confirmations::new(Liveness::new(HeartbeatOptions::default()), watch::channel((0, 0)).1);
        confirmations.opened(&id, 1, true);
        let mut check = || {
            let (gone, next_end) =
                find_drained(&state, &directory, &confirmations, &Occupancies::default(), &mut leaving);
            (gone.len(), next_end)
        };
        assert_eq!(check(), (0, None));
        tokio::time::advance(Duration::from_millis(37)).await;
        confirmations.confirmed(&id, 1, directory.position());
        assert_eq!(check(), (0, Some(Instant::now() + IN_FLIGHT)));
        tokio::time::advance(IN_FLIGHT).await;
        assert_eq!(check(), (1, None));
    }
}
