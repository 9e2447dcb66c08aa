//! Batches status reports, so that the statuses of many containers become one Raft log entry.

use std::{collections::HashMap, net::IpAddr, sync::Arc, time::Duration};

use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;
use warren_proto::v1;

use crate::{
    agents::pace::{Pace, RateLimits},
    ids::{ContainerId, NodeId},
    messages::convert,
    state::{Change, Container, State, Status},
    store::Store,
};

/// Pause after a batch. Reports also accumulate while it is written.
const QUIET: Duration = Duration::from_millis(1);
/// Delay before a failed write is retried.
const RETRY: Duration = Duration::from_millis(500);

/// Rate limit for status changes of a container whose state stays the same, for example because of a flapping health
/// check or a malicious agent. Changes of the state need no limit, because states only advance.
const STATUS_CHANGES: Pace = Pace { burst: 20, pause: Duration::from_secs(1) };
/// Interval at which rate-limited statuses are retried.
const LATER: Duration = Duration::from_millis(200);

/// Pending statuses by reporting node and container, so that a node cannot replace another node's report.
type Pending = HashMap<(NodeId, ContainerId), Status>;

/// Collects the latest report of each container and writes them to the store.
#[derive(Clone, Debug)]
pub(super) struct Reports {
    pending: Arc<Mutex<Pending>>,
    changed: Arc<Notify>,
    store: Store,
    _writer: Arc<AbortOnDropHandle<()>>,
}

impl Reports {
    /// Starts the task that writes reports.
    pub(super) fn start(store: Store) -> Self {
        let (pending, changed) = (Arc::default(), Arc::default());
        let writer = tokio::spawn(write(store.clone(), Arc::clone(&pending), Arc::clone(&changed)));
        Self { pending, changed, store, _writer: Arc::new(AbortOnDropHandle::new(writer)) }
    }

    /// Adds a node's report. `clock_shift` converts its times to the leader's clock, in milliseconds.
    ///
    /// # Errors
    ///
    /// Why a part of the report was rejected. The rest is used.
    pub(super) fn add(&self, node: &NodeId, report: v1::StatusReport, clock_shift: i64) -> Result<(), String> {
        let state = self.store.view();
        let mut refused = Ok(());
        let mut pending = self.pending.lock();
        for reported in report.statuses {
            let id = ContainerId::from(reported.container_id);
            // The container may have been deleted.
            let Some(container) = state.container(&id) else { continue };
            if container.node.as_ref() != Some(node) {
                refused = refused.and(Err(format!(
                    "it reported on a container of service {} that is not assigned to it",
                    container.qualified_service_name()
                )));
                continue;
            }
            let Some(mut status) = reported.status.and_then(convert::observed_status) else { continue };
            // The node's clock may have jumped since it was compared; the time must not be in the future.
            status.changed_at = status.changed_at.shifted(clock_shift).min(self.store.now());
            status.started_at = status.started_at.map(|at| at.shifted(clock_shift));
            status.finished_at = status.finished_at.map(|at| at.shifted(clock_shift));
            refused = refused.and(keep_own_addresses(&state, container, &mut status.addresses));
            // Managers of earlier versions do not support the newer fields.
            status.limit_to(state.schema());
            let key = (node.clone(), id);
            status.date_readiness(pending.get(&key).unwrap_or(&container.status), self.store.now());
            pending.insert(key, status);
        }
        self.changed.notify_one();
        refused
    }
}

/// Writes what is pending to the store until the task is aborted.
async fn write(store: Store, pending: Arc<Mutex<Pending>>, changed: Arc<Notify>) {
    let paces = RateLimits::new(STATUS_CHANGES);
    let mut some_later = false;
    loop {
        tokio::time::sleep(QUIET).await;
        tokio::select! {
            () = changed.notified() => {}
            () = tokio::time::sleep(LATER), if some_later => {}
        }
        let mut taken = std::mem::take(&mut *pending.lock());
        let later = too_often(&store.view(), &mut taken, &paces);
        some_later = !later.is_empty();
        put_back(&pending, later);
        if taken.is_empty() || !store.raft().status().is_leader {
            // The agent reports again to the new leader.
            continue;
        }
        if let Err(error) = store.transact_each(changes(&store, &taken)).await {
            tracing::warn!(%error, "agents' reports could not be written; trying again");
            tokio::time::sleep(RETRY).await;
            put_back(&pending, taken);
            changed.notify_one();
        }
    }
}

/// Keeps only the addresses that the node may assign to the container, at most one of each family, because all nodes
/// route connections to them.
fn keep_own_addresses(state: &State, container: &Container, addresses: &mut Vec<IpAddr>) -> Result<(), String> {
    let node = container.node.as_ref().and_then(|node| state.node(node));
    let subnets = node.map(|node| state.subnets_of(node)).unwrap_or_default();
    let has_own = matches!(container.revision.spec.network(), v1::NetworkMode::Cluster | v1::NetworkMode::Unspecified);
    let (mut families, mut refused) = (Vec::new(), None);
    addresses.retain(|address| {
        let is_container_address = subnets.iter().any(|subnet| is_container_address(*subnet, *address));
        let own = has_own && is_container_address && !families.contains(&address.is_ipv4());
        if own {
            families.push(address.is_ipv4());
        } else {
            refused = Some(*address);
        }
        own
    });
    match refused {
        None => Ok(()),
        Some(address) => {
            let service = container.qualified_service_name();
            Err(format!(
                "it reported the address {address} for a container of service {service}, which is not in its subnet"
            ))
        }
    }
}

/// Whether an address belongs to a container in a node's subnet, and is not the network's, the node's own or the
/// broadcast address.
fn is_container_address(subnet: IpNet, address: IpAddr) -> bool {
    let place = match (subnet, address) {
        (IpNet::V4(net), IpAddr::V4(v4)) if net.contains(&v4) => u128::from(u32::from(v4) - u32::from(net.network())),
        (IpNet::V6(net), IpAddr::V6(v6)) if net.contains(&v6) => u128::from(v6) - u128::from(net.network()),
        _ => return false,
    };
    (2..255).contains(&place)
}

/// Removes and returns the statuses over the rate limit. Only changes within the same container state count.
fn too_often(state: &State, taken: &mut Pending, paces: &RateLimits<ContainerId>) -> Pending {
    let has_to_wait = |(_, id): &(NodeId, ContainerId), status: &mut Status| {
        let known = state.container(id).map(|container| &container.status);
        known.is_some_and(|known| known.state == status.state && *known != *status && !paces.allows(id))
    };
    taken.extract_if(has_to_wait).collect()
}

/// Makes statuses pending again, unless newer ones have been reported since.
fn put_back(pending: &Mutex<Pending>, taken: Pending) {
    let mut pending = pending.lock();
    for (whose, status) in taken {
        pending.entry(whose).or_insert(status);
    }
}

/// Returns the changes for statuses that are new. Repeated ones do not add a log entry.
fn changes(store: &Store, pending: &Pending) -> Vec<Change> {
    let state = store.view();
    let has_changed = |node: &NodeId, id: &ContainerId, status: &Status| {
        state.container(id).is_some_and(|known| {
            known.node.as_ref() == Some(node) && known.status != *status && status.state >= known.status.state
        })
    };
    let changed = pending.iter().filter(|((node, id), status)| has_changed(node, id, status));
    changed
        .map(|((node, id), status)| Change::Observe {
            id: id.clone(),
            node: node.clone(),
            status: Box::new(status.clone()),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::fixtures::{apply, container, founded, node, put, service};

    fn state() -> State {
        let mut state = founded();
        apply(&mut state, [Change::PutNode(Box::new(node("n", 1000, 1000)))]);
        state
    }

    #[test]
    fn reported_addresses_must_belong_to_the_nodes_subnets() {
        let state = state();
        let own = state.subnets_of(state.node(&NodeId::from("n")).expect("there"));
        let (v4, v6) = (own[0].network(), own[1].network());
        let at = |network: IpAddr, place: u128| match network {
            IpAddr::V4(v4) => IpAddr::from(std::net::Ipv4Addr::from(u32::from(v4) + place as u32)),
            IpAddr::V6(v6) => IpAddr::from(std::net::Ipv6Addr::from(u128::from(v6) + place)),
        };
        let mut container = container("c", &service("s", "web", 1), 1, 1);
        container.node = Some("n".into());
        let keep = |container: &Container, addresses: &[IpAddr]| {
            let mut addresses = addresses.to_vec();
            let said = keep_own_addresses(&state, container, &mut addresses);
            (addresses, said.is_ok())
        };
        let good = [at(v4, 2), at(v6, 2)];
        assert_eq!(keep(&container, &good), (good.to_vec(), true));
        let foreign =
            ["169.254.169.254", "127.0.0.1", "192.0.2.1", "::1"].map(|text| text.parse().expect("an address"));
        let foreign =
            foreign.into_iter().chain([at(v4, 0), at(v4, 1), at(v4, 255), at(v4, 258), at(v6, 1), at(v6, 1 << 64)]);
        for address in foreign {
            assert_eq!(keep(&container, &[address, good[1]]), (vec![good[1]], false), "{address}");
        }
        assert_eq!(keep(&container, &[good[0], at(v4, 3)]), (vec![good[0]], false), "one of a family");
        let revision = Arc::make_mut(&mut container.revision);
        Arc::make_mut(&mut revision.spec).set_network(v1::NetworkMode::Host);
        assert_eq!(keep(&container, &good), (Vec::new(), false), "it has its node's");
    }

    #[tokio::test(start_paused = true)]
    async fn frequent_status_changes_are_rate_limited() {
        let mut state = state();
        let web = service("s", "web", 1);
        apply(&mut state, [put(web.clone())]);
        let mut running = container("c", &web, 1, 1);
        running.node = Some("n".into());
        running.status.state = crate::state::ContainerState::Running;
        apply(&mut state, [Change::CreateContainer(Box::new(running.clone()))]);
        let observed =
            Change::Observe { id: running.id.clone(), node: "n".into(), status: Box::new(running.status.clone()) };
        apply(&mut state, [observed]);
        assert_eq!(state.container(&running.id).expect("there").status, running.status);
        let paces = RateLimits::new(STATUS_CHANGES);
        let said = |message: &str| {
            let status = Status { message: message.to_owned(), ..running.status.clone() };
            Pending::from([((NodeId::from("n"), ContainerId::from("c")), status)])
        };
        let waits = |mut pending: Pending| !too_often(&state, &mut pending, &paces).is_empty() && pending.is_empty();
        for number in 0..STATUS_CHANGES.burst {
            assert!(!waits(said(&number.to_string())));
        }
        assert!(waits(said("once more")));
        let mut ended = said("it has ended");
        ended.values_mut().for_each(|status| status.state = crate::state::ContainerState::Failed);
        assert!(!waits(ended), "what it has become is said at once");
        tokio::time::advance(STATUS_CHANGES.pause).await;
        assert!(!waits(said("once more")));
    }
}
