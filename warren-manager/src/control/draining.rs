//! Draining: a container is stopped once every node has confirmed that it sends no new connections to it, and requests
//! in flight have had time to finish. A new leader restarts the wait for containers that are still draining.

mod grace;
mod occupancy;

use std::{collections::HashMap, sync::Arc, time::Duration};

use tokio::{sync::watch, time::Instant};

use self::{grace::Grace, occupancy::Occupancies};
use super::liveness::{Health, Liveness};
use crate::{
    agents::{Confirmations, Relay, directory::Directory},
    ids::{ContainerId, NodeId},
    state::{Change, State},
    store::Store,
};

/// Shortest timeout for a node's confirmation. It is longer in large clusters, where heartbeats are rarer.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks while containers drain: nodes may go down, or fail to confirm in time.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest time between checks, however many nodes confirm or report.
const MIN_PAUSE: Duration = Duration::from_millis(5);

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
pub(crate) async fn run(
    store: Store,
    mut directory: watch::Receiver<Directory>,
    confirmations: Confirmations,
    liveness: Liveness,
    relay: Relay,
    leads: watch::Receiver<bool>,
) {
    let mut occupancies = Occupancies::default();
    let mut leaving = HashMap::<ContainerId, Leaving>::new();
    let mut wakeup = confirmations.subscribe();
    loop {
        let known = directory.borrow_and_update().clone();
        let mut next_check = Instant::now() + POLL_INTERVAL;
        if *leads.borrow() {
            let state = store.view();
            let (gone, next_end) = find_drained(&state, &known, &confirmations, &liveness, &occupancies, &mut leaving);
            let waiting = leaving.iter().filter(|(_, progress)| progress.left.is_some());
            let waiting = waiting.filter_map(|(id, _)| state.container(id)).map(Arc::as_ref);
            let watched = waiting.filter_map(|it| Some((it, Grace::of(&state, it).report_interval()?)));
            occupancies.follow(&relay, watched);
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
    liveness: &Liveness,
    occupancies: &Occupancies,
    leaving: &mut HashMap<ContainerId, Leaving>,
) -> (Vec<Change>, Option<Instant>) {
    let now = Instant::now();
    leaving.retain(|id, _| directory.is_draining(id));
    // After this time a silent node counts as down and need not confirm.
    let max_silence = CONFIRMATION_TIMEOUT.max(liveness.max_silence() + POLL_INTERVAL);
    let (mut gone, mut next_end) = (Vec::new(), None);
    for (id, position) in directory.draining() {
        let Some(container) = state.container(id) else { continue };
        let known = leaving.entry(id.clone()).or_insert(Leaving { since: now, left: None, held_at: None });
        if known.left.is_none() {
            match confirmations.silent(state, position).next() {
                None => known.left = Some(now),
                // After a change of leader, a node has more time before it counts as down.
                Some(node) if liveness.health(&node.id) == Health::Unknown => {}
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
        let is_down = |node: &NodeId| liveness.health(node) == Health::Down;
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
        let liveness = Liveness::new(HeartbeatOptions::default());
        let confirmations = Confirmations::new(liveness.clone(), watch::channel((0, 0)).1);
        confirmations.opened(&id, 1);
        let mut check = || {
            let (gone, next_end) =
                find_drained(&state, &directory, &confirmations, &liveness, &Occupancies::default(), &mut leaving);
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
