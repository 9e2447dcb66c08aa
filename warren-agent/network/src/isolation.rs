//! Renders the nftables rules that keep stacks, and the networks within them, apart. Pure functions.
//!
//! The client's node and the server's node both check a connection. Each knows its own containers from before they
//! start, and those of other nodes from the directory, which lags. So an unlisted server is refused, and an unlisted
//! client is left to its own node, which has checked it (docs/adr/0038-stack-isolation.md).
//!
//! A map leads from the server's address to the chain of its stack, or of its service if that has an `allowFrom` or its
//! stack has networks. The chain looks for the client in sets of addresses: one for each stack, for each network, and
//! for each service that an `allowFrom` names.

#[cfg(test)]
mod tests;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
};

use ipnet::IpNet;
use warren_proto::v1;
use warren_spec::{AllowedClient, Stack, is_network_name};

use super::{
    CONTAINER_LINKS, PROBE_LINKS, RESOLVER,
    pool::NODE,
    ruleset::{ESTABLISHED, INTERNAL, ISOLATION, PUBLISHED, SUBNET, holding, outside, service_chain},
    table::Rules,
};
use crate::directory::{Addressing, Tables, addresses};

/// The qualified name of the service of each container on this node, by the container's addresses.
pub(super) type LocalServices = BTreeMap<IpAddr, String>;

/// The networks of the services that have containers on this node, as the directory last listed them. The containers of
/// a deleted service stay in them until they have stopped.
#[derive(Debug, Default)]
pub(super) struct LastListed(BTreeMap<String, v1::ServiceEntry>);

/// The services of the directory.
struct ListedServices<'a> {
    by_name: HashMap<&'a str, &'a v1::ServiceEntry>,
    /// The stacks in which a service has networks.
    divided: BTreeSet<Stack>,
}

/// Renders the rules of one address family.
struct Family<'a> {
    rules: &'a mut Rules,
    /// The node's subnet. Those of other nodes have the same size.
    subnet: IpNet,
    /// The family's keyword.
    ip: &'static str,
    /// The digit in the names of the family's sets and chains.
    v: u8,
}

/// Whether there is a stack besides `default`. A container may exist before its service is listed, and after.
pub(super) fn is_needed(tables: &Tables, local: &LocalServices) -> bool {
    let mut names = local.values().chain(tables.services.values().map(|service| &service.name));
    names.any(|name| !Stack::split(name).0.is_default())
}

/// Adds the rules to a table.
pub(super) fn add(
    rules: &mut Rules,
    addressing: &Addressing,
    tables: &Tables,
    local: &LocalServices,
    overlay: Option<&str>,
) {
    let mut entry = vec![
        // Flows of other protocols are checked for every packet: they outlive a container, whose address may pass to
        // another stack.
        format!("{ESTABLISHED} accept"),
        "ct state related accept".to_owned(),
        format!("ct mark and {PUBLISHED} == {PUBLISHED} accept"),
        format!("iifname \"{PROBE_LINKS}\" accept"),
        // Other hosts may have addresses in the container network.
        format!("ip daddr {SUBNET} != @subnets4 {}accept", outside("oifname", overlay)),
        format!("ip saddr {SUBNET} != @subnets4 {}accept", outside("iifname", overlay)),
    ];
    let (services, internal) = (ListedServices::new(tables), internal(tables, local));
    if !internal.is_empty() {
        entry.insert(0, format!("jump {INTERNAL}"));
    }
    // A virtual address has clients only on this node. A container that the service would refuse is refused at once.
    let held = Vec::from_iter(tables.services.values().filter(|service| service.holds_all_clients()));
    for service in &held {
        let others = vec![format!("iifname \"{CONTAINER_LINKS}*\" return"), holding::hold(service)];
        rules.chains.insert(service_chain(service), others);
    }
    for subnet in addressing.subnets.iter().copied() {
        let Some(network) = addressing.cluster.iter().find(|network| network.contains(&subnet)) else { continue };
        let (ip, v) = if subnet.addr().is_ipv4() { ("ip", 4) } else { ("ip6", 6) };
        entry.push(format!("{ip} saddr {network} {ip} daddr {network} goto between{v}"));
        // The directory may still list the previous container at one of this node's addresses.
        let remote = listed(tables).filter(|(address, _)| !subnet.contains(address));
        let all = remote.chain(local.iter().map(|(address, service)| (*address, service.as_str())));
        let containers = all.filter(|(address, _)| network.contains(address)).collect();
        let mut family = Family { rules, subnet, ip, v };
        family.add_checks();
        held.iter().for_each(|service| family.add_held(service, &services));
        family.add_containers(&containers, &services);
        family.add_internal(&internal, &addressing.cluster);
    }
    rules.chains.insert(ISOLATION.to_owned(), entry);
}

/// Returns the addresses of this node's containers that cannot connect to anything outside the cluster's network.
pub(super) fn internal(tables: &Tables, local: &LocalServices) -> BTreeSet<IpAddr> {
    let names: BTreeSet<_> = tables.services.values().filter(|it| it.internal).map(|it| &it.name).collect();
    local.iter().filter(|(_, name)| names.contains(name)).map(|(address, _)| *address).collect()
}

/// Returns the addresses in the directory, each with its service. Endpoints come last, to take precedence.
fn listed(tables: &Tables) -> impl Iterator<Item = (IpAddr, &str)> {
    let others = tables.services.values().map(|service| (&service.other_addresses, service));
    let endpoints =
        tables.services.values().flat_map(|service| service.endpoints.iter().map(move |it| (&it.addresses, service)));
    others.chain(endpoints).flat_map(|(addresses, service)| {
        addresses.iter().filter_map(|address| Some((address.parse().ok()?, service.name.as_str())))
    })
}

impl LastListed {
    /// Follows the tables, and returns them with the deleted services that still have containers on this node.
    pub(super) fn complete<'a>(&mut self, tables: &'a Tables, local: &LocalServices) -> Cow<'a, Tables> {
        let mut unlisted: BTreeSet<_> = local.values().filter(|name| !Stack::split(name).0.is_default()).collect();
        self.0.retain(|name, _| unlisted.contains(name));
        for service in tables.services.values().filter(|service| unlisted.remove(&service.name)) {
            let entry = v1::ServiceEntry {
                id: service.id.clone(),
                name: service.name.clone(),
                networks: service.networks.clone(),
                internal: service.internal,
                ..Default::default()
            };
            self.0.insert(service.name.clone(), entry);
        }
        let mut tables = Cow::Borrowed(tables);
        for entry in unlisted.into_iter().filter_map(|name| self.0.get(name)) {
            tables.to_mut().services.entry(entry.id.clone()).or_insert_with(|| entry.clone());
        }
        tables
    }
}

impl<'a> ListedServices<'a> {
    fn new(tables: &'a Tables) -> Self {
        let all = tables.services.values();
        Self {
            by_name: all.clone().map(|service| (service.name.as_str(), service)).collect(),
            divided: all.filter(|it| !it.networks.is_empty()).map(|it| Stack::split(&it.name).0).collect(),
        }
    }

    fn allow_from(&self, service: &str) -> &'a [String] {
        self.by_name.get(service).map_or(&[], |entry| &entry.allow_from)
    }

    /// Returns the networks of a service, or `None` if its stack has none. An unlisted service is in no network.
    fn networks(&self, stack: &Stack, service: &str) -> Option<Vec<&'a str>> {
        self.divided.contains(stack).then(|| match self.by_name.get(service).copied() {
            Some(entry) if entry.networks.is_empty() => vec!["default"],
            Some(entry) => entry.networks.iter().map(String::as_str).filter(|it| is_network_name(it)).collect(),
            None => Vec::new(),
        })
    }
}

impl Family<'_> {
    /// Adds the chain for packets within the container network. It takes client and server from the tracked flow, so
    /// that both directions get the same verdict.
    fn add_checks(&mut self) {
        let Self { subnet, ip, v, .. } = *self;
        let hostmask = subnet.hostmask();
        // Every node has the same position in its subnet.
        let position = if v == 4 { format!("0.0.0.{NODE}") } else { format!("::{NODE:x}") };
        let (client, server) = (format!("ct original {ip} saddr"), format!("ct reply {ip} saddr"));
        let remote = format!("{client} != {subnet}");
        let checks = vec![
            format!("{ip} saddr & {hostmask} == {position} accept comment \"from a node\""),
            format!("{ip} daddr & {hostmask} == {position} accept comment \"to a node\""),
            format!("{server} vmap @servers{v}"),
            format!("{remote} {client} != @listed{v} accept"),
            // Only the client's node knows whether it has connected to the published port.
            format!("{remote} ct direction original {ip} daddr . meta l4proto . th dport @open{v} accept"),
            format!("{remote} ct direction reply {ip} saddr . meta l4proto . th sport @open{v} accept"),
            "goto refuse".to_owned(),
        ];
        self.rules.chains.insert(format!("between{v}"), checks);
    }

    /// Adds each container as a server and as a client.
    fn add_containers(&mut self, containers: &BTreeMap<IpAddr, &str>, services: &ListedServices<'_>) {
        let v = self.v;
        for (address, name) in containers {
            let chain = self.add_server_chain(name, services);
            self.rules.add(&format!("servers{v}"), address.to_string(), Some(&format!("jump {chain}")));
            if !self.subnet.contains(address) {
                self.rules.add(&format!("listed{v}"), address.to_string(), None);
            } else if let Some(service) = services.by_name.get(name) {
                self.add_open_ports(*address, service);
            }
        }
        for (address, service) in containers {
            let (stack, name) = Stack::split(service);
            for network in services.networks(&stack, service).unwrap_or_default() {
                self.rules.add(&format!("in{v}-{stack}/{network}"), address.to_string(), None);
            }
            for set in [format!("from{v}-{stack}"), format!("from{v}-{stack}/{name}")] {
                if self.rules.sets.contains_key(&set) {
                    self.rules.add(&set, address.to_string(), None);
                }
            }
        }
    }

    /// Adds the chain that accepts the clients of a service, unless it exists. Returns its name.
    fn add_server_chain(&mut self, service: &str, services: &ListedServices<'_>) -> String {
        let (v, (stack, name)) = (self.v, Stack::split(service));
        let is_shared = services.allow_from(service).is_empty() && !services.divided.contains(&stack);
        let chain = if is_shared { format!("to{v}-{stack}") } else { format!("to{v}-{stack}/{name}") };
        if !self.rules.chains.contains_key(&chain) {
            let accepts = self.admit(service, services, "accept");
            self.rules.chains.insert(chain.clone(), accepts);
        }
        chain
    }

    /// Lets the clients of a service without a container wait for it.
    fn add_held(&mut self, service: &v1::ServiceEntry, services: &ListedServices<'_>) {
        let holds = self.admit(&service.name, services, &holding::hold(service));
        self.rules.chains.entry(service_chain(service)).or_default().splice(..0, holds);
    }

    /// Returns the rules that give the clients of a service this verdict.
    fn admit(&mut self, service: &str, services: &ListedServices<'_>, verdict: &str) -> Vec<String> {
        let (stack, _) = Stack::split(service);
        let networks = services.networks(&stack, service);
        // An entry of a form that this version does not know allows nothing.
        let allowed = services.allow_from(service).iter().filter_map(|entry| entry.parse().ok());
        let whole_stack = networks.is_none().then(|| AllowedClient::Stack(stack.clone()));
        let allowed: BTreeSet<_> = allowed.chain(whole_stack).collect();
        let mut conditions: Vec<_> = allowed.iter().map(|clients| self.condition(clients)).collect();
        for network in networks.unwrap_or_default() {
            conditions.push(self.is_in_set(format!("in{}-{stack}/{network}", self.v)));
        }
        conditions.into_iter().map(|condition| condition + verdict).collect()
    }

    /// Returns the condition that matches these clients, with a space at its end, and declares their set.
    fn condition(&mut self, clients: &AllowedClient) -> String {
        let v = self.v;
        let set = match clients {
            AllowedClient::Any => return String::new(),
            AllowedClient::Stack(stack) => format!("from{v}-{stack}"),
            AllowedClient::Service(stack, name) => format!("from{v}-{stack}/{name}"),
        };
        self.is_in_set(set)
    }

    /// Declares a set of addresses, and returns the condition that matches them as clients.
    fn is_in_set(&mut self, set: String) -> String {
        let condition = format!("ct original {} saddr @{set} ", self.ip);
        self.rules.sets.insert(set, format!("ipv{}_addr", self.v));
        condition
    }

    /// Refuses the flows that internal containers have begun, except those to the cluster's networks or the resolver.
    fn add_internal(&mut self, internal: &BTreeSet<IpAddr>, cluster: &[IpNet]) {
        if internal.is_empty() {
            return;
        }
        let Self { ip, v, .. } = *self;
        let (set, chain) = (format!("internal{v}"), format!("confine{v}"));
        for address in internal.iter().filter(|address| address.is_ipv4() == (v == 4)) {
            self.rules.add(&set, address.to_string(), None);
        }
        let mut checks =
            vec![format!("ct original {ip} saddr != @{set} return"), format!("ip daddr {RESOLVER} th dport 53 return")];
        // Before translation: a virtual address may lead to a container in the host network.
        let networks = cluster.iter().filter(|network| network.addr().is_ipv4() == (v == 4));
        checks.extend(networks.map(|network| match v == 4 && network.contains(&self.subnet) {
            true => format!("ct original ip daddr {SUBNET} == @subnets4 return"),
            false => format!("ct original {ip} daddr {network} return"),
        }));
        checks.push("goto refuse".to_owned());
        self.rules.chains.entry(INTERNAL.to_owned()).or_default().extend([
            format!("{ip} saddr @{set} jump {chain}"),
            // A flow may be older than the setting. TCP is reset at the container's next segment, so that it notices.
            format!("meta l4proto != tcp ct direction reply ct original {ip} saddr @{set} jump {chain}"),
        ]);
        self.rules.chains.insert(chain, checks);
        self.rules.sets.insert(set, format!("ipv{v}_addr"));
    }

    /// Adds the ports of a local container to which other nodes forward published ports.
    fn add_open_ports(&mut self, address: IpAddr, service: &v1::ServiceEntry) {
        let endpoint = service.endpoints.iter().find(|endpoint| addresses(endpoint).any(|own| own == address));
        let is_forwarded = |port: &&v1::Port| port.host_port != 0 && port.publish_mode() != v1::PublishMode::Host;
        let ports = service.ports.iter().filter(is_forwarded);
        for port in ports.filter_map(|port| endpoint.map_or(Some(port), |endpoint| endpoint.port(port))) {
            let protocol = if port.protocol() == v1::Protocol::Udp { "udp" } else { "tcp" };
            let element = format!("{address} . {protocol} . {}", port.container_port);
            self.rules.add(&format!("open{}", self.v), element, None);
        }
    }
}
