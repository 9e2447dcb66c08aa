//! The order in which containers stop when their machine shuts down: clients before what they depend on (ADR 73).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::directory::Directory;

/// The containers of the node that have not been cleaned up. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct StopOrder {
    has_begun: CancellationToken,
    /// The qualified name of each container's service, by the number of its place.
    remaining: Arc<watch::Sender<BTreeMap<u64, String>>>,
    given_up: Arc<AtomicUsize>,
}

/// A container's place in the order. Others wait for the container until this is dropped.
#[derive(Debug)]
pub(super) struct Place {
    order: StopOrder,
    number: u64,
    service: String,
}

impl StopOrder {
    /// Gives each container its turn, and waits until none remains. Returns how many were given up.
    pub(crate) async fn stop_all(&self) -> usize {
        self.has_begun.cancel();
        // Never closed: `self` has the sender.
        let _ = self.remaining.subscribe().wait_for(BTreeMap::is_empty).await;
        self.given_up.load(Ordering::SeqCst)
    }

    /// Whether the containers are being stopped.
    pub(super) fn has_begun(&self) -> bool {
        self.has_begun.is_cancelled()
    }

    /// Adds a container of a service.
    pub(super) fn enter(&self, service: &str) -> Place {
        let mut number = 0;
        self.remaining.send_modify(|remaining| {
            number = remaining.last_key_value().map_or(0, |(last, _)| last + 1);
            remaining.insert(number, service.to_owned());
        });
        Place { order: self.clone(), number, service: service.to_owned() }
    }

    /// Whether the node has a container of this service.
    pub(super) fn has(&self, service: &str) -> bool {
        self.remaining.borrow().values().any(|other| other == service)
    }
}

impl Place {
    /// Waits until the machine shuts down, and the container's clients on this node have ended.
    pub(super) async fn turn(&self, directory: &Directory) {
        self.order.has_begun.cancelled().await;
        let clients = {
            let tables = directory.tables();
            let tables = tables.borrow();
            let rules = tables.stop_rules_by_name();
            let dependencies = rules.flat_map(|(client, rules)| rules.depends_on.iter().map(move |on| (client, &**on)));
            clients_of(&self.service, &Vec::from_iter(dependencies))
        };
        let has_no_clients = |remaining: &BTreeMap<u64, String>| !remaining.values().any(|it| clients.contains(it));
        let _ = self.order.remaining.subscribe().wait_for(has_no_clients).await;
    }

    /// Lets the others go on, although the container may still run.
    pub(super) fn give_up(self) {
        self.order.given_up.fetch_add(1, Ordering::SeqCst);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.order.remaining.send_modify(|remaining| drop(remaining.remove(&self.number)));
    }
}

/// Returns the services that depend on `service`, also by way of others, which may run on other nodes. `dependencies`
/// are pairs of a client and what it depends on.
fn clients_of(service: &str, dependencies: &[(&str, &str)]) -> BTreeSet<String> {
    let reversed = Vec::from_iter(dependencies.iter().map(|&(client, dependency)| (dependency, client)));
    // Services that depend on each other in a circle stop together.
    let needed = reachable(service, dependencies);
    reachable(service, &reversed).difference(&needed).map(|&client| client.to_owned()).collect()
}

fn reachable<'a>(start: &'a str, edges: &[(&'a str, &'a str)]) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(current) = pending.pop() {
        if reached.insert(current) {
            pending.extend(edges.iter().filter(|(from, _)| *from == current).map(|(_, to)| *to));
        }
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_waits_for_its_clients_and_theirs_but_never_in_a_circle() {
        let dependencies = [("web", "api"), ("api", "db"), ("job", "db"), ("a", "b"), ("b", "a"), ("c", "a")];
        let clients = |service| Vec::from_iter(clients_of(service, &dependencies));
        assert_eq!(clients("db"), ["api", "job", "web"]);
        assert_eq!(clients("api"), ["web"]);
        assert_eq!(clients("web"), [""; 0]);
        assert_eq!(clients("a"), ["c"]);
        assert_eq!(clients("b"), ["c"]);
    }
}
