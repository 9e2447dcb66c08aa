//! The tables of the directory, and how updates change them.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    fs, io,
    net::{IpAddr, SocketAddr},
    path::Path,
};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_telemetry::ClusterAddresses;

/// Why the clients of a service that is overdue are refused.
const OVERDUE: &str = "no container has become ready in time";

/// The node's subnets and the cluster's networks, as assigned by a manager.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addressing {
    /// The node's id.
    pub node_id: String,
    /// Subnets of the node's containers.
    pub subnets: Vec<IpNet>,
    /// Networks of all containers and of all services' virtual addresses.
    pub cluster: Vec<IpNet>,
}

impl Addressing {
    /// Removes all IPv6 networks.
    pub(super) fn without_ipv6(&mut self) {
        let is_v4 = |network: &IpNet| matches!(network, IpNet::V4(_));
        self.subnets.retain(is_v4);
        self.cluster.retain(is_v4);
    }
}

/// The address families over which a container can be sent requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Serving {
    /// Over IPv4.
    pub ipv4: bool,
    /// Over IPv6.
    pub ipv6: bool,
}

/// Services, nodes and ingresses by id, managers' addresses, and the node's own subnets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tables {
    /// The node's own subnets; `None` until a manager has assigned them.
    #[serde(rename = "place")]
    pub addressing: Option<Addressing>,
    /// All services. Their `endpoints` include those on standby.
    pub services: BTreeMap<String, v1::ServiceEntry>,
    /// All nodes.
    pub nodes: BTreeMap<String, v1::NodeEntry>,
    /// All ingresses.
    #[serde(default)]
    pub ingresses: BTreeMap<String, v1::IngressEntry>,
    /// Addresses of the managers' API.
    #[serde(default)]
    pub managers: BTreeSet<SocketAddr>,
    /// The addresses at which this node reaches managers from outside their private network, by the advertised ones.
    #[serde(default)]
    pub public_managers: BTreeMap<IpAddr, IpAddr>,
    /// Ids of the nodes that have stopped answering this one.
    #[serde(default)]
    pub silent: BTreeSet<String>,
    /// Ids of the containers that are ready, but not listed as healthy because their node is silent.
    #[serde(default)]
    pub ejected: BTreeSet<String>,
    /// The `stop_rules` of the services, by id. Earlier agents could not read an entry with that field.
    #[serde(default)]
    pub stop_rules: BTreeMap<String, v1::StopRules>,
    /// The `start_rules` of the services, by id.
    #[serde(default)]
    pub start_rules: BTreeMap<String, v1::StartRules>,
    /// Ids of the services whose expected containers have not come in time.
    #[serde(skip)]
    pub overdue: BTreeSet<String>,
    /// Whether this node has stopped answering pings, so that the others eject its endpoints.
    #[serde(skip)]
    pub has_fallen_silent: bool,
    /// The latest update that was applied.
    #[serde(skip)]
    pub version: Version,
}

/// Identifies an update of the tables: managers number the updates of a session, and the agent numbers its sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    /// Number of the session; 0 before the first one.
    pub session: u64,
    /// Number of the update in its session.
    pub number: u64,
}

/// Collects the parts of an update of the tables.
#[derive(Debug, Default)]
pub struct Parts(v1::NetworkUpdate);

impl Parts {
    /// Adds the next part. Returns the whole update if it was the last part.
    pub fn add_part(&mut self, part: v1::NetworkUpdate) -> Option<v1::NetworkUpdate> {
        let v1::NetworkUpdate {
            complete,
            services,
            removed_services,
            nodes,
            removed_nodes,
            ingresses,
            removed_ingresses,
            more,
            version,
        } = part;
        self.0.complete |= complete;
        self.0.version = version;
        self.0.services.extend(services);
        self.0.removed_services.extend(removed_services);
        self.0.nodes.extend(nodes);
        self.0.removed_nodes.extend(removed_nodes);
        self.0.ingresses.extend(ingresses);
        self.0.removed_ingresses.extend(removed_ingresses);
        (!more).then(|| std::mem::take(&mut self.0))
    }
}

impl Tables {
    /// Applies an update. Addresses that no container or machine can have are left out.
    pub fn apply(&mut self, update: v1::NetworkUpdate) {
        if update.complete {
            self.services.clear();
            self.stop_rules.clear();
            self.start_rules.clear();
            self.nodes.clear();
            self.ingresses.clear();
        }
        for id in &update.removed_services {
            self.services.remove(id);
            self.stop_rules.remove(id);
            self.start_rules.remove(id);
        }
        for id in &update.removed_nodes {
            self.nodes.remove(id);
        }
        for id in &update.removed_ingresses {
            self.ingresses.remove(id);
        }
        self.ingresses.extend(update.ingresses.into_iter().map(|entry| (entry.id.clone(), entry)));
        let services = update.services.into_iter().map(|mut entry| {
            match entry.stop_rules.take() {
                Some(rules) => self.stop_rules.insert(entry.id.clone(), rules),
                None => self.stop_rules.remove(&entry.id),
            };
            self.start_rules.extend(entry.start_rules.take().map(|rules| (entry.id.clone(), rules)));
            entry.endpoints.append(&mut entry.standby);
            let is_host_address = |address: &String| address.parse().is_ok_and(is_host_address);
            entry.endpoints.iter_mut().for_each(|endpoint| endpoint.addresses.retain(is_host_address));
            (entry.id.clone(), entry)
        });
        self.services.extend(services);
        self.nodes.extend(update.nodes.into_iter().map(|entry| (entry.id.clone(), entry)));
    }

    /// Returns the services that have stop rules, by their qualified names.
    pub fn stop_rules_by_name(&self) -> impl Iterator<Item = (&str, &v1::StopRules)> {
        self.stop_rules.iter().filter_map(|(id, rules)| Some((self.services.get(id)?.name.as_str(), rules)))
    }

    /// Returns the stop rules of the service with this qualified name.
    #[must_use]
    pub fn stop_rules_of(&self, service: &str) -> Option<&v1::StopRules> {
        self.stop_rules_by_name().find_map(|(name, rules)| (name == service).then_some(rules))
    }

    /// Sets which endpoints can be sent requests, by container. Returns whether that changes anything.
    pub(super) fn set_serving(&mut self, serving: &HashMap<String, Serving>) -> bool {
        let mut has_changed = false;
        for endpoint in self.services.values_mut().flat_map(|service| &mut service.endpoints) {
            let Some(Serving { ipv4, ipv6 }) = serving.get(&endpoint.container_id).copied() else { continue };
            let (healthy, addresses) = ((ipv4 || ipv6) && endpoint.weight != Some(0), endpoint.addresses.len());
            if healthy {
                // The managers may not know yet that the container is ready, and then list all of its addresses, also
                // those that it does not serve.
                endpoint.addresses.retain(|address| if address.contains(':') { ipv6 } else { ipv4 });
            }
            has_changed |= std::mem::replace(&mut endpoint.healthy, healthy) != healthy;
            has_changed |= endpoint.addresses.len() != addresses;
        }
        has_changed
    }

    /// Makes a change to the tables as they are without ejections. Then ejects the endpoints on silent nodes, except
    /// from services that have no others: the fault may be in the pings, or over in a moment. Services that are
    /// overdue get their refusal.
    pub(super) fn change<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let ejected = std::mem::take(&mut self.ejected);
        for endpoint in self.services.values_mut().flat_map(|service| &mut service.endpoints) {
            endpoint.healthy |= ejected.contains(&endpoint.container_id);
        }
        let outcome = change(self);
        let is_silent = |endpoint: &v1::Endpoint| self.silent.contains(&endpoint.node_id);
        for service in self.services.values_mut() {
            if service.is_expected {
                service.refusal = if self.overdue.contains(&service.id) { OVERDUE } else { "" }.to_owned();
            }
            if service.endpoints.iter().any(|endpoint| endpoint.healthy && !is_silent(endpoint)) {
                for endpoint in service.endpoints.iter_mut().filter(|endpoint| endpoint.healthy && is_silent(endpoint))
                {
                    endpoint.healthy = false;
                    self.ejected.insert(endpoint.container_id.clone());
                }
            }
        }
        outcome
    }

    /// Whether a container that got connections by the `earlier` tables gets none by these.
    pub(crate) fn withdraws_endpoint_of(&self, earlier: &Self) -> bool {
        let serving: HashSet<_> = self.serving().collect();
        earlier.serving().any(|container| !serving.contains(container))
    }

    fn serving(&self) -> impl Iterator<Item = &str> {
        self.services.values().flat_map(v1::ServiceEntry::serving).map(|endpoint| endpoint.container_id.as_str())
    }

    /// Returns the ids of the services whose clients wait.
    pub(crate) fn awaited(&self) -> BTreeSet<String> {
        self.services.values().filter(|service| service.is_awaited()).map(|service| service.id.clone()).collect()
    }

    /// Returns the addresses of all members, and the subnets of all nodes.
    #[must_use]
    pub fn cluster_addresses(&self) -> ClusterAddresses {
        let nodes = self.nodes.values().filter_map(|node| node.address.parse().ok());
        let own = self.addressing.iter().flat_map(|addressing| &addressing.subnets).copied();
        let listed = self.nodes.values().flat_map(|node| &node.subnets).filter_map(|subnet| subnet.parse().ok());
        ClusterAddresses {
            members: nodes.chain(self.managers.iter().map(SocketAddr::ip)).collect(),
            subnets: own.chain(listed).collect(),
        }
    }

    /// Returns this node's entry.
    pub(crate) fn own_entry(&self) -> Option<&v1::NodeEntry> {
        self.nodes.get(&self.addressing.as_ref()?.node_id)
    }

    /// Returns the address at which other nodes reach this one.
    pub(crate) fn own_address(&self) -> Option<IpAddr> {
        self.own_entry()?.address.parse().ok()
    }

    /// Removes all IPv6 addresses and networks, on a node without IPv6.
    pub(super) fn without_ipv6(&mut self) {
        let is_v4 = |address: &String| !address.contains(':');
        if let Some(addressing) = &mut self.addressing {
            addressing.without_ipv6();
        }
        for service in self.services.values_mut() {
            service.virtual_addresses.retain(is_v4);
            service.other_addresses.retain(is_v4);
            service.endpoints.iter_mut().for_each(|endpoint| endpoint.addresses.retain(is_v4));
        }
        for node in self.nodes.values_mut() {
            node.subnets.retain(is_v4);
        }
    }

    /// Reads the cached tables. Returns empty tables if there are none or they cannot be read.
    pub(super) fn load(path: &Path) -> Self {
        match fs::read(path).and_then(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::other)) {
            Ok(tables) => tables,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::default(),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "the cached network configuration cannot be read");
                Self::default()
            }
        }
    }

    pub(super) fn store(&self, path: &Path) {
        let bytes = serde_json::to_vec(self).map_err(io::Error::other);
        if let Err(error) = bytes.and_then(|bytes| warren_durable::replace(path, &bytes)) {
            tracing::warn!(path = %path.display(), %error, "the network configuration cannot be cached");
        }
    }
}

/// Whether a container or machine may have this address. Traffic must never be sent to a node's own loopback address,
/// whatever a manager's tables contain.
fn is_host_address(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => {
            !(v4.is_loopback() || v4.is_unspecified() || v4.is_multicast() || v4.is_broadcast() || v4.is_link_local())
        }
        IpAddr::V6(v6) => !(v6.is_loopback() || v6.is_unspecified() || v6.is_multicast() || v6.is_unicast_link_local()),
    }
}

/// Returns the published ports of a service, on all addresses or on a loopback address.
pub(crate) fn published(service: &v1::ServiceEntry) -> impl Iterator<Item = &v1::Port> {
    service.ports.iter().chain(&service.loopback_ports).filter(|port| port.host_port != 0)
}

/// Returns the valid addresses of an endpoint.
pub fn addresses(endpoint: &v1::Endpoint) -> impl Iterator<Item = IpAddr> {
    endpoint.addresses.iter().filter_map(|address| address.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(id: &str, name: &str) -> v1::ServiceEntry {
        v1::ServiceEntry { id: id.to_owned(), name: name.to_owned(), ..Default::default() }
    }

    #[test]
    fn loopback_and_link_local_endpoint_addresses_are_dropped() {
        let mut tables = Tables::default();
        let addresses = ["127.0.0.1", "169.254.169.254", "0.0.0.0", "224.0.0.1", "255.255.255.255", "::1", "fe80::1"];
        let addresses = addresses.into_iter().chain(["::ffff:127.0.0.1", "nonsense", "10.128.0.2", "fd00::2"]);
        let endpoint = v1::Endpoint { addresses: addresses.map(str::to_owned).collect(), ..Default::default() };
        let web = v1::ServiceEntry { endpoints: vec![endpoint], ..service("1", "web") };
        tables.apply(v1::NetworkUpdate { services: vec![web], ..Default::default() });
        assert_eq!(tables.services["1"].endpoints[0].addresses, ["10.128.0.2", "fd00::2"]);
    }

    #[test]
    fn network_updates_add_replace_and_remove_services() {
        let mut tables = Tables::default();
        let names = |tables: &Tables| tables.services.values().map(|entry| entry.name.clone()).collect::<Vec<_>>();
        let services = vec![service("1", "a"), service("2", "b")];
        tables.apply(v1::NetworkUpdate { complete: true, services, ..Default::default() });
        assert_eq!(names(&tables), ["a", "b"]);
        let removed_services = vec!["2".to_owned()];
        let services = vec![service("1", "renamed"), service("3", "c")];
        tables.apply(v1::NetworkUpdate { services, removed_services, ..Default::default() });
        assert_eq!(names(&tables), ["renamed", "c"]);
        tables.apply(v1::NetworkUpdate { complete: true, ..Default::default() });
        assert!(tables.services.is_empty());
    }

    #[test]
    fn parts_of_an_update_are_joined() {
        let mut parts = Parts::default();
        let first = v1::NetworkUpdate {
            complete: true,
            services: vec![service("1", "a")],
            removed_nodes: vec!["n1".to_owned()],
            more: true,
            ..Default::default()
        };
        let last = v1::NetworkUpdate {
            services: vec![service("2", "b")],
            removed_services: vec!["3".to_owned()],
            nodes: vec![v1::NodeEntry { id: "n2".to_owned(), ..Default::default() }],
            removed_nodes: vec!["n3".to_owned()],
            version: 7,
            ..Default::default()
        };
        assert_eq!(parts.add_part(first), None);
        let whole = v1::NetworkUpdate {
            complete: true,
            services: vec![service("1", "a"), service("2", "b")],
            removed_services: vec!["3".to_owned()],
            nodes: vec![v1::NodeEntry { id: "n2".to_owned(), ..Default::default() }],
            removed_nodes: vec!["n1".to_owned(), "n3".to_owned()],
            version: 7,
            ..Default::default()
        };
        assert_eq!(parts.add_part(last), Some(whole));
        let alone = v1::NetworkUpdate { removed_services: vec!["1".to_owned()], ..Default::default() };
        assert_eq!(parts.add_part(alone.clone()), Some(alone), "nothing of before is left");
    }

    #[test]
    fn network_tables_are_stored_and_loaded() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("network.json");
        assert_eq!(Tables::load(&path), Tables::default());
        let mut tables = Tables::default();
        tables.services.insert("1".to_owned(), service("1", "a"));
        tables.addressing =
            Some(Addressing { subnets: vec!["10.128.0.0/24".parse().expect("a net")], ..Addressing::default() });
        tables.store(&path);
        assert_eq!(Tables::load(&path), tables);
        fs::write(&path, "{").expect("writable");
        assert_eq!(Tables::load(&path), Tables::default());
    }
}
