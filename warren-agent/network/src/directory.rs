//! The node's copy of the cluster's tables: services with their endpoints, nodes, ingresses, managers, and its own
//! subnets. The session updates it; nftables rules, DNS names and the ingress are derived from it, and each confirms
//! the version that it has applied. A copy on disk lets an agent connect containers while no manager responds.

mod tables;

use std::{
    collections::{BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use warren_proto::v1;

pub(crate) use tables::published;
pub use tables::{Addressing, Parts, Serving, Tables, Version, addresses};

/// The file with the copy, in the directory of the network's data.
const FILE: &str = "tables.json";

/// How long stops of containers wait for the tables of a new session to be applied.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new container waits for the names in the tables to resolve.
const NAMES_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for requests in flight to finish after the node has caught up.
const IN_FLIGHT: Duration = Duration::from_secs(1);

/// Consumers of the directory: nftables rules, DNS names and the ingress.
#[derive(Clone, Copy, Debug)]
pub enum Consumer {
    /// The nftables rules.
    Rules,
    /// The DNS names.
    Names,
    /// The routes of the ingress.
    Ingress,
}

/// The version that each [`Consumer`] has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Applied([Version; 3]);

impl Applied {
    /// Returns the latest version of this session that is applied everywhere.
    pub fn of_session(self, session: u64) -> Option<u64> {
        self.0.iter().map(|version| (version.session == session).then_some(version.number)).min().flatten()
    }
}

/// Local state that overrides the managers' tables.
#[derive(Debug, Default)]
struct Own {
    /// The address families over which each local container can receive requests.
    serving: HashMap<String, Serving>,
    /// Whether IPv6 addresses are left out.
    is_ipv4_only: bool,
    /// Ports on which the node's ingress serves HTTP and HTTPS; empty while it does not run.
    ingress_ports: Vec<u16>,
}

#[derive(Debug)]
struct DirectoryState {
    path: PathBuf,
    tables: watch::Sender<Tables>,
    applied: watch::Sender<Applied>,
    /// Number of new sessions whose tables are not in effect yet.
    catching_up: watch::Sender<usize>,
    own: Mutex<Own>,
}

/// The node's directory. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Directory(Arc<DirectoryState>);

impl Directory {
    /// Starts with the copy in this directory, if there is one.
    #[must_use]
    pub fn open(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        Self(Arc::new(DirectoryState {
            tables: watch::channel(Tables::load(&path)).0,
            applied: watch::channel(Applied::default()).0,
            catching_up: watch::channel(0).0,
            own: Mutex::default(),
            path,
        }))
    }

    fn own(&self) -> MutexGuard<'_, Own> {
        self.0.own.lock()
    }

    /// Watches the tables.
    #[must_use]
    pub fn tables(&self) -> watch::Receiver<Tables> {
        self.0.tables.subscribe()
    }

    /// Returns the subnets that a manager assigned to this node.
    pub(crate) fn addressing(&self) -> Option<Addressing> {
        self.0.tables.borrow().addressing.clone()
    }

    /// Writes a copy of these tables. Errors are logged.
    pub(crate) fn store(&self, tables: &Tables) {
        tables.store(&self.0.path);
    }

    /// Removes IPv6 addresses from the tables and from later updates.
    pub(crate) fn remove_ipv6_addresses(&self) {
        self.own().is_ipv4_only = true;
        self.0.tables.send_modify(Tables::without_ipv6);
    }

    /// Sets the subnets that a manager assigned to this node.
    pub fn set_addressing(&self, mut addressing: Addressing) {
        if self.own().is_ipv4_only {
            addressing.without_ipv6();
        }
        self.0.tables.send_if_modified(|tables| {
            let has_changed = tables.addressing.as_ref() != Some(&addressing);
            tables.addressing = Some(addressing);
            has_changed
        });
    }

    /// Resolves the managers' addresses and stores them in the tables.
    pub async fn set_managers(self, managers: Vec<v1::Manager>) {
        /// Timeout of a lookup.
        const MAX_WAIT: Duration = Duration::from_secs(30);
        let mut addresses = BTreeSet::new();
        for manager in managers.iter().map(|manager| &manager.address) {
            let found = tokio::time::timeout(MAX_WAIT, warren_lookup::host_and_port(manager)).await;
            match found.unwrap_or_else(|late| Err(late.into())) {
                Ok(found) => {
                    addresses.extend(found.into_iter().map(|at| SocketAddr::new(at.ip().to_canonical(), at.port())))
                }
                Err(error) => {
                    tracing::debug!(manager, %error, "the address of a manager could not be resolved");
                    // Keep the known addresses: the nftables rules that block containers' access to the managers are
                    // derived from them.
                    addresses.extend(&self.0.tables.borrow().managers);
                }
            }
        }
        self.0.tables.send_if_modified(|tables| {
            let has_changed = !addresses.is_empty() && tables.managers != addresses;
            if has_changed {
                tables.managers = addresses;
            }
            has_changed
        });
    }

    /// Records at which address this node reaches a manager that advertises a private one; `None` for that one.
    pub fn set_public_manager(&self, advertised: IpAddr, public: Option<IpAddr>) {
        self.0.tables.send_if_modified(|tables| {
            let before = match public {
                Some(public) => tables.public_managers.insert(advertised, public),
                None => tables.public_managers.remove(&advertised),
            };
            before != public
        });
    }

    /// Applies a manager's update, received in the session with this number.
    pub fn update(&self, update: v1::NetworkUpdate, session: u64) {
        let own = self.own();
        self.0.tables.send_if_modified(|tables| {
            let before = tables.clone();
            tables.version = Version { session, number: update.version };
            tables.change(|tables| {
                tables.apply(update);
                tables.set_serving(&own.serving);
            });
            if own.is_ipv4_only {
                tables.without_ipv6();
            }
            *tables != before
        });
    }

    /// Records over which address families a local container can receive requests. Applies at once, without waiting for
    /// an update from the managers.
    pub fn set_serving(&self, container: &str, serves: Serving) {
        let mut own = self.own();
        if own.serving.insert(container.to_owned(), serves) != Some(serves) {
            let changed = HashMap::from([(container.to_owned(), serves)]);
            self.0.tables.send_if_modified(|tables| tables.change(|tables| tables.set_serving(&changed)));
        }
    }

    /// Records which nodes have stopped answering, and ejects their endpoints.
    pub(crate) fn set_silent(&self, silent: BTreeSet<String>) {
        self.0.tables.send_if_modified(|tables| {
            if tables.silent == silent {
                return false;
            }
            for node in silent.symmetric_difference(&tables.silent).filter_map(|id| tables.nodes.get(id)) {
                if silent.contains(&node.id) {
                    tracing::warn!(node = node.hostname, "peer does not answer; avoiding its containers");
                } else {
                    tracing::info!(node = node.hostname, "peer answers again");
                }
            }
            tables.change(|tables| tables.silent = silent);
            true
        });
    }

    /// Records which services have been expected for too long, so that their clients are refused.
    pub(crate) fn set_overdue(&self, overdue: BTreeSet<String>) {
        self.0.tables.send_if_modified(|tables| {
            let has_changed = tables.overdue != overdue;
            if has_changed {
                tables.change(|tables| tables.overdue = overdue);
            }
            has_changed
        });
    }

    /// Stops answering the pings of other nodes, which then avoid this node's containers, until the agent restarts.
    pub fn fall_silent(&self) {
        self.0.tables.send_modify(|tables| tables.has_fallen_silent = true);
    }

    /// Removes a container that no longer exists.
    pub fn forget(&self, container: &str) {
        self.own().serving.remove(container);
    }

    /// Records on which ports the node's ingress serves HTTP and HTTPS.
    pub fn set_ingress_ports(&self, ports: &[u16]) {
        self.own().ingress_ports = ports.to_vec();
    }

    /// Returns the ports on which the node's ingress serves HTTP and HTTPS.
    pub(crate) fn ingress_ports(&self) -> Vec<u16> {
        self.own().ingress_ports.clone()
    }

    /// Notes the start of a session, before which the node may have missed updates.
    pub fn catch_up(&self, session: u64) {
        self.0.catching_up.send_modify(|sessions| *sessions += 1);
        let (state, mut applied) = (Arc::clone(&self.0), self.applied());
        tokio::spawn(async move {
            let is_applied = |applied: &Applied| applied.0.iter().all(|version| version.session >= session);
            let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, applied.wait_for(is_applied)).await;
            tokio::time::sleep(IN_FLIGHT).await;
            state.catching_up.send_modify(|sessions| *sessions -= 1);
        });
    }

    /// Waits until no request follows the tables of an earlier session. The leader drains containers without waiting
    /// for a node that is down, so one that returns still sends requests to those that it is told to stop.
    pub async fn caught_up(&self) {
        let mut catching_up = self.0.catching_up.subscribe();
        let _ =
            tokio::time::timeout(CATCH_UP_TIMEOUT + IN_FLIGHT, catching_up.wait_for(|sessions| *sessions == 0)).await;
    }

    /// Waits until DNS answers follow the current tables. A resolver that fails does not keep containers from starting.
    pub(crate) async fn names_applied(&self) {
        let (version, mut applied) = (self.0.tables.borrow().version, self.applied());
        let is_applied = |applied: &Applied| applied.0[Consumer::Names as usize] >= version;
        let _ = tokio::time::timeout(NAMES_TIMEOUT, applied.wait_for(is_applied)).await;
    }

    /// Watches which versions are applied.
    pub fn applied(&self) -> watch::Receiver<Applied> {
        self.0.applied.subscribe()
    }

    /// Returns the version that all DNS answers follow.
    #[must_use]
    pub fn version_of_names(&self) -> Version {
        self.0.applied.borrow().0[Consumer::Names as usize]
    }

    /// Returns the version that the nftables rules follow.
    #[must_use]
    pub fn version_of_rules(&self) -> Version {
        self.0.applied.borrow().0[Consumer::Rules as usize]
    }

    /// Records that this consumer has applied this version.
    pub fn confirm(&self, consumer: Consumer, version: Version) {
        self.0
            .applied
            .send_if_modified(|applied| std::mem::replace(&mut applied.0[consumer as usize], version) != version);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(version: u64, healthy: bool) -> v1::NetworkUpdate {
        let addresses = ["10.128.0.2", "fd00::2"].map(str::to_owned).into();
        let endpoint = v1::Endpoint { container_id: "a".to_owned(), addresses, healthy, ..Default::default() };
        let service = v1::ServiceEntry { id: "1".to_owned(), endpoints: vec![endpoint], ..Default::default() };
        v1::NetworkUpdate { complete: true, services: vec![service], version, ..Default::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn stops_wait_for_the_tables_of_a_new_session() {
        let directory = Directory::open(Path::new("/nonexistent"));
        let wait = async || {
            let began = tokio::time::Instant::now();
            directory.caught_up().await;
            began.elapsed()
        };
        directory.catch_up(1);
        for consumer in [Consumer::Rules, Consumer::Names, Consumer::Ingress] {
            directory.confirm(consumer, Version { session: 1, number: 1 });
        }
        assert_eq!(wait().await, IN_FLIGHT);
        assert_eq!(wait().await, Duration::ZERO);
        directory.catch_up(2);
        assert_eq!(wait().await, CATCH_UP_TIMEOUT + IN_FLIGHT, "they are never applied");
    }

    #[test]
    fn a_network_update_is_confirmed_once_fully_applied() {
        let directory = Directory::open(Path::new("/nonexistent"));
        directory.update(update(7, true), 2);
        let version = directory.tables().borrow().version;
        assert_eq!(version, Version { session: 2, number: 7 });
        let applied = directory.applied();
        directory.confirm(Consumer::Rules, version);
        directory.confirm(Consumer::Names, version);
        assert_eq!(applied.borrow().of_session(2), None);
        directory.confirm(Consumer::Ingress, version);
        assert_eq!(applied.borrow().of_session(2), Some(7));
        assert_eq!(applied.borrow().of_session(3), None);
    }

    #[test]
    fn endpoints_on_silent_nodes_are_ejected_except_the_last() {
        let directory = Directory::open(Path::new("/nonexistent"));
        // Each node has one container, of the same name.
        let set_ready = |ready: &str| {
            let mut update = update(1, true);
            let endpoint = |id: char| v1::Endpoint {
                container_id: id.into(),
                node_id: id.into(),
                healthy: ready.contains(id),
                ..Default::default()
            };
            update.services[0].endpoints = "abc".chars().map(endpoint).collect();
            directory.update(update, 1);
        };
        let set_silent = |nodes: &str| directory.set_silent(nodes.chars().map(String::from).collect());
        let used = || {
            let endpoints = directory.tables().borrow().services["1"].endpoints.clone();
            endpoints.into_iter().filter(|it| it.healthy).map(|it| it.container_id).collect::<String>()
        };
        set_ready("abc");
        set_silent("bc");
        assert_eq!(used(), "a");
        set_ready("abc");
        assert_eq!(used(), "a", "the managers have not noticed yet");
        directory.set_serving("a", Serving { ipv4: false, ipv6: false });
        assert_eq!(used(), "bc", "they are the last");
        set_silent("c");
        assert_eq!(used(), "b");
        set_ready("b");
        set_silent("");
        assert_eq!(used(), "b", "the other one has failed meanwhile");
    }

    #[test]
    fn a_container_on_standby_is_listed_but_never_used() {
        let directory = Directory::open(Path::new("/nonexistent"));
        let mut update = update(1, false);
        let service = &mut update.services[0];
        service.standby = vec![v1::Endpoint { weight: Some(0), ..service.endpoints.remove(0) }];
        service.endpoints = vec![v1::Endpoint {
            container_id: "b".to_owned(),
            node_id: "there".to_owned(),
            healthy: true,
            weight: Some(100),
            ..Default::default()
        }];
        directory.update(update, 1);
        directory.set_serving("a", Serving { ipv4: true, ipv6: true });
        directory.set_silent(["there".to_owned()].into());
        let endpoints = directory.tables().borrow().services["1"].endpoints.clone();
        assert_eq!(
            Vec::from_iter(endpoints.iter().map(|it| (&*it.container_id, it.healthy))),
            [("b", true), ("a", false)]
        );
    }

    #[test]
    fn local_readiness_overrides_the_managers_endpoints() {
        let directory = Directory::open(Path::new("/nonexistent"));
        directory.set_serving("a", Serving { ipv4: true, ipv6: false });
        directory.update(update(1, false), 1);
        let endpoint = || directory.tables().borrow().services["1"].endpoints[0].clone();
        assert!(endpoint().healthy);
        assert_eq!(endpoint().addresses, ["10.128.0.2"]);
        directory.forget("a");
        directory.update(update(2, false), 1);
        assert!(!endpoint().healthy);
        directory.remove_ipv6_addresses();
        directory.update(update(3, true), 1);
        assert_eq!(endpoint().addresses, ["10.128.0.2"]);
    }

    #[test]
    fn an_unready_container_is_withdrawn_as_soon_as_a_local_one_is_ready() {
        let directory = Directory::open(Path::new("/nonexistent"));
        let mut update = update(1, false);
        update.services[0].serve_unready = true;
        update.services[0].endpoints.push(v1::Endpoint { container_id: "b".to_owned(), ..Default::default() });
        directory.update(update, 1);
        let before = directory.tables().borrow().clone();
        directory.set_serving("a", Serving { ipv4: true, ipv6: true });
        let after = directory.tables().borrow().clone();
        assert_eq!([after.withdraws_endpoint_of(&before), before.withdraws_endpoint_of(&after)], [true, false]);
    }
}
