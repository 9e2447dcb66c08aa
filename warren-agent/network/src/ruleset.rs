//! Renders the node's nftables rules as one nftables table, from the tables of services and nodes. Pure functions.
//!
//! - Connections to a service's virtual address go to one of its serving endpoints, chosen at random.
//! - So do connections to published ports: in `host` mode only to endpoints on the same node, in `ingress` mode on
//!   every node to all endpoints. Ports on a loopback address apply only to the node's own connections.
//! - Those to a sleeping service wait, on every node.
//! - Containers' connections to destinations outside the cluster get the node's address as their source.
//! - An IPv4 address of the container network that is in no node's subnet is outside the cluster.

mod guards;
pub(super) mod holding;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use ipnet::IpNet;
use warren_proto::v1;
use warren_telemetry::CONTAINER_SOURCE_PORTS;

use super::{
    CONTAINER_LINKS, RESOLVER,
    balance::{Target, forward},
    listeners::Listeners,
    table::Rules,
    transit::TRANSIT,
};
use crate::directory::{Addressing, Tables, addresses, published};

/// The chain that keeps stacks apart. It is empty unless [`super::isolation`] fills it.
pub(super) const ISOLATION: &str = "isolation";
/// The chain that keeps internal containers within the cluster's network. Likewise.
pub(super) const INTERNAL: &str = "internal";
/// Connection mark for published ports: replies must leave through the node at which the connection came in.
pub(super) const PUBLISHED: &str = "0x57000000";
/// Matches the packets of a TCP connection that has been let through. A SYN may begin another one with the same ports.
pub(super) const ESTABLISHED: &str = "tcp flags & (syn | ack) != syn ct state established";
/// Follows an IPv4 address, and is followed by `==` or `!=` and `@subnets4`: whether a node has the address's subnet.
pub(super) const SUBNET: &str = "& 255.255.255.0";

/// TCP endpoints of the cluster itself to which containers cannot connect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct BlockedEndpoints {
    /// Ports of this node, at any of its addresses.
    pub(super) here: BTreeSet<u16>,
    /// Endpoints on other machines.
    pub(super) elsewhere: BTreeSet<SocketAddr>,
    /// Ports of this machine that other nodes may close to their containers, by marking their SYNs.
    pub(super) served: BTreeSet<u16>,
    /// The ports of metrics. Containers may connect to them, but from source ports that show what they are.
    pub(super) metrics: BTreeSet<u16>,
    /// Whether containers cannot connect to [`METADATA_SERVICES`].
    pub(super) blocks_metadata: bool,
}

/// Where clouds serve a machine's credentials and its user data, on port 80: most of them, AWS over IPv6, and Scaleway.
const METADATA_SERVICES: [(&str, &str); 4] = [
    ("closed4", "169.254.169.254"),
    ("closed6", "fd00:ec2::254"),
    ("closed4", "169.254.42.42"),
    ("closed6", "fd00:42::42"),
];

/// A port that is not published, because another service publishes it too or a process of the node listens on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Conflict {
    pub(super) port: u32,
    pub(super) protocol: &'static str,
    pub(super) service: String,
    /// The service that publishes it instead; `None` for a process of the node.
    pub(super) other: Option<String>,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { port, protocol, service, other } = self;
        match other {
            Some(other) => write!(f, "{port}/{protocol} of service {service} is published by service {other} too"),
            None => write!(f, "a process of this node listens on {port}/{protocol}, which service {service} publishes"),
        }
    }
}

/// Renders the table, and returns the ports that cannot be published. `node` are the node's own addresses in its
/// subnets, `overlay` is the name of the overlay's link, and `listeners` are the ports of the node's own processes,
/// which take precedence. A port that cannot be published does not affect others.
pub(super) fn render(
    addressing: &Addressing,
    node: &[IpAddr],
    tables: &Tables,
    overlay: Option<&str>,
    listeners: &Listeners,
    closed: &BlockedEndpoints,
) -> (Rules, Vec<Conflict>) {
    let mut conflicts = Vec::new();
    let mut owners = BTreeMap::<(u32, &'static str), &str>::new();
    let mut rules = Rules::default();
    holding::add_common_chains(&mut rules);
    for service in tables.services.values() {
        let chain = service_chain(service);
        let serving: Vec<_> = service.serving().collect();
        let is_awaited = service.is_awaited();
        if is_awaited {
            holding::add_service(&mut rules, addressing, service);
        } else if serving.is_empty() {
            // Connections to it are rejected like those to any unused virtual address.
            continue;
        }
        let targets: Vec<_> = serving.iter().flat_map(|endpoint| Target::all(endpoint, None)).collect();
        let goto = format!("goto {chain}");
        for address in service.virtual_addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok()) {
            rules.add(if address.is_ipv4() { "virtual4" } else { "virtual6" }, address.to_string(), Some(&goto));
        }
        let to_containers =
            if service.holds_all_clients() { vec![holding::hold(service)] } else { forward(None, &targets) };
        rules.chains.insert(chain, to_containers);
        // The weights of a deployment come first: a canary must not get all clients of its node.
        let stays_local = service.prefer_local
            && serving.iter().all(|endpoint| endpoint.weight.is_none_or(|weight| weight == 100))
            && serving.iter().any(|endpoint| endpoint.node_id == addressing.node_id);
        // Ports that keep their number have the same rules, so a range of them needs only one chain.
        let mut chains = BTreeMap::new();
        for (i, port) in published(service).enumerate() {
            let loopback = port.host_ip.parse().ok().filter(Ipv4Addr::is_loopback);
            // A port that is restricted in a way that this version does not know stays closed.
            if loopback.is_none() && !port.host_ip.is_empty() {
                continue;
            }
            let is_local = stays_local || port.publish_mode() == v1::PublishMode::Host;
            let here = |endpoint: &&&v1::Endpoint| !is_local || endpoint.node_id == addressing.node_id;
            let targets: Vec<_> = serving
                .iter()
                .filter(here)
                .filter_map(|endpoint| Some((endpoint, u16::try_from(endpoint.port(port)?.container_port).ok()?)))
                .flat_map(|(endpoint, to)| Target::all(endpoint, (u32::from(to) != port.host_port).then_some(to)))
                .collect();
            let protocol = if port.protocol() == v1::Protocol::Udp { "udp" } else { "tcp" };
            let forwarding =
                if is_awaited { holding::hold_at_port(addressing, service) } else { forward(Some(protocol), &targets) };
            if forwarding.is_empty() {
                continue;
            }
            let conflict = |other| Conflict { port: port.host_port, protocol, service: service.name.clone(), other };
            let is_taken = listeners.contains(port.host_port, protocol)
                || listeners.on_loopback((port.host_port, protocol)).any(|address| Some(address) == loopback);
            if is_taken {
                conflicts.push(conflict(None));
            } else if let Some(other) = owners.get(&(port.host_port, protocol)) {
                conflicts.push(conflict(Some((*other).to_owned())));
            } else {
                owners.insert((port.host_port, protocol), &service.name);
                if is_awaited && service.is_woken_by_clients() {
                    holding::add_port(&mut rules, service, port.host_port);
                }
                for address in listeners.on_loopback((port.host_port, protocol)) {
                    rules.add("private", format!("{address} . {protocol} . {}", port.host_port), None);
                }
                let chain = chains.entry(forwarding).or_insert_with(|| format!("publish-{}-{i}", service.id));
                let matched = format!("{protocol} . {}", port.host_port);
                let goto = format!("goto {chain}");
                match loopback {
                    Some(address) => rules.add("loopback", format!("{address} . {matched}"), Some(&goto)),
                    None => rules.add("published", matched, Some(&goto)),
                }
            }
        }
        for (forwarding, chain) in chains {
            let mark = format!("ct mark set ct mark or {PUBLISHED}");
            rules.chains.insert(chain, std::iter::once(mark).chain(forwarding).collect());
        }
    }
    let own = tables.services.values().flat_map(|service| &service.endpoints);
    for address in own.filter(|endpoint| endpoint.node_id == addressing.node_id).flat_map(addresses) {
        rules.add(if address.is_ipv4() { "hairpin4" } else { "hairpin6" }, format!("{address} . {address}"), None);
    }
    let mut out = String::new();
    let _ = write!(
        out,
        "  chain services {{
    ip daddr {RESOLVER} return
    ip6 daddr ::1 return comment \"an answer would not find its way back: refused at once instead\"
    ip daddr vmap @virtual4
    ip6 daddr vmap @virtual6
    ip daddr . meta l4proto . th dport @private return comment \"a process of this node listens there\"
    fib daddr type local meta l4proto . th dport vmap @published
  }}
  chain prerouting {{
    type nat hook prerouting priority dstnat; policy accept;
    jump services
  }}
  chain output {{
    type nat hook output priority -100; policy accept;
    ip daddr . meta l4proto . th dport vmap @loopback
    jump services
  }}
"
    );
    postrouting(&mut out, addressing, node, overlay, &closed.metrics);
    for address in tables.nodes.values().filter_map(|node| node.address.parse::<IpAddr>().ok()) {
        rules.add(if address.is_ipv4() { "members4" } else { "members6" }, address.to_string(), None);
    }
    let listed = tables.cluster_addresses().subnets;
    for subnet in addressing.subnets.iter().chain(&listed).filter(|subnet| subnet.addr().is_ipv4()) {
        rules.add("subnets4", subnet.network().to_string(), None);
    }
    for port in &closed.here {
        rules.add("closed-here", port.to_string(), None);
    }
    for port in &closed.served {
        rules.add("served", port.to_string(), None);
    }
    for at in &closed.elsewhere {
        rules.add("closed-elsewhere", at.port().to_string(), None);
        rules.add(if at.is_ipv4() { "closed4" } else { "closed6" }, format!("{} . {}", at.ip(), at.port()), None);
    }
    if closed.blocks_metadata {
        for (set, address) in METADATA_SERVICES {
            rules.add(set, format!("{address} . 80"), None);
        }
    }
    out.push_str(&guards::render(addressing, &rules, overlay));
    if let Some(overlay) = overlay.filter(|_| tables.has_fallen_silent) {
        out.push_str(&guards::silence(overlay));
    }
    rules.chains.extend([ISOLATION, INTERNAL, TRANSIT].map(|chain| (chain.to_owned(), Vec::new())));
    rules.static_chains = out;
    (rules, conflicts)
}

/// Returns the name of the chain to which a service's virtual addresses lead.
pub(super) fn service_chain(service: &v1::ServiceEntry) -> String {
    format!("service-{}", service.id)
}

/// Adds the rules for source addresses of connections (source NAT).
fn postrouting(
    out: &mut String,
    addressing: &Addressing,
    node: &[IpAddr],
    overlay: Option<&str>,
    metrics_ports: &BTreeSet<u16>,
) {
    out.push_str("  chain postrouting {\n    type nat hook postrouting priority srcnat; policy accept;\n");
    for (ip, room) in holding::room_addresses(addressing) {
        let _ = writeln!(out, "    {ip} daddr {room} goto {}", holding::WAITING);
    }
    for (is_v4, word, hairpin) in [(true, "ip", "hairpin4"), (false, "ip6", "hairpin6")] {
        let Some(own) = node.iter().find(|address| address.is_ipv4() == is_v4) else { continue };
        // If a container connects to itself through its service, the reply must pass the node to be translated back.
        let _ = writeln!(out, "    ct status dnat {word} saddr . {word} daddr @{hairpin} snat {word} to {own}");
        if overlay.is_some() {
            // Otherwise a container on another node would reply through its own node. This does not depend on current
            // routes, because a connection is translated when it begins or never.
            let foreign = match is_v4 {
                true => format!("{SUBNET} != @subnets4"),
                false => format!("!= {}", networks(&addressing.cluster, is_v4)),
            };
            let _ = writeln!(
                out,
                "    ct mark and {PUBLISHED} == {PUBLISHED} {word} daddr {} {word} daddr != {} {word} saddr {foreign} snat {word} to {own}",
                networks(&addressing.cluster, is_v4),
                networks(&addressing.subnets, is_v4),
            );
        }
        let loopback = if is_v4 { "127.0.0.0/8" } else { "::1" };
        let _ = writeln!(out, "    {word} saddr {loopback} oifname \"{CONTAINER_LINKS}*\" snat {word} to {own}");
        let subnets = networks(&addressing.subnets, is_v4);
        let mut leaving =
            vec![format!("{word} saddr {subnets} {word} daddr != {}", networks(&addressing.cluster, is_v4))];
        if is_v4 {
            // The link matters too: the route to a new node exists before its subnet is in the set.
            let outwards = outside("oifname", overlay);
            leaving.push(format!("ip saddr {subnets} ip daddr {SUBNET} != @subnets4 {}", outwards.trim_end()));
        }
        let (first, last) = CONTAINER_SOURCE_PORTS.into_inner();
        for condition in leaving {
            for port in metrics_ports {
                let _ = writeln!(out, "    tcp dport {port} {condition} masquerade to :{first}-{last}");
            }
            let _ = writeln!(out, "    {condition} masquerade");
        }
    }
    out.push_str("  }\n");
}

/// Returns the condition that `iifname` or `oifname` leads out of the cluster, with a space at its end.
pub(super) fn outside(direction: &str, overlay: Option<&str>) -> String {
    let containers = format!("{CONTAINER_LINKS}*");
    let own = [Some("lo"), Some(&*containers), overlay].into_iter().flatten();
    own.map(|link| format!("{direction} != \"{link}\" ")).collect()
}

fn networks(all: &[IpNet], is_v4: bool) -> String {
    let of_family: Vec<_> = all.iter().filter(|net| net.addr().is_ipv4() == is_v4).map(ToString::to_string).collect();
    format!("{{ {} }}", of_family.join(", "))
}

/// Returns the networks of virtual addresses: those of the cluster's networks that contain none of this node's subnets.
pub(super) fn virtual_networks(addressing: &Addressing) -> impl Iterator<Item = &IpNet> {
    addressing.cluster.iter().filter(|network| !addressing.subnets.iter().any(|subnet| network.contains(subnet)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addressing() -> Addressing {
        let nets = |list: &[&str]| list.iter().map(|net| net.parse().expect("a network")).collect();
        Addressing {
            node_id: "here".to_owned(),
            subnets: nets(&["10.128.0.0/24", "fd00::/64"]),
            cluster: nets(&["10.128.0.0/10", "10.127.0.0/16", "fd00::/50", "fd00:0:0:ffff::/112"]),
        }
    }

    fn endpoint(node: &str, address: &str, healthy: bool) -> v1::Endpoint {
        v1::Endpoint { node_id: node.to_owned(), addresses: vec![address.to_owned()], healthy, ..Default::default() }
    }

    fn tables() -> Tables {
        let port = |host_port, publish_mode: v1::PublishMode| v1::Port {
            container_port: 80,
            host_port,
            publish_mode: publish_mode.into(),
            ..Default::default()
        };
        let service = v1::ServiceEntry {
            id: "s".to_owned(),
            name: "web".to_owned(),
            virtual_addresses: vec!["10.127.0.1".to_owned(), "fd00:0:0:ffff::1".to_owned()],
            ports: vec![
                port(8080, v1::PublishMode::Ingress),
                port(9090, v1::PublishMode::Host),
                port(0, v1::PublishMode::Ingress),
            ],
            endpoints: vec![
                endpoint("here", "10.128.0.2", true),
                endpoint("there", "10.128.1.2", true),
                endpoint("here", "10.128.0.9", false),
                endpoint("here", "fd00::2", true),
            ],
            ..Default::default()
        };
        Tables { services: [("s".to_owned(), service)].into(), ..Tables::default() }
    }

    #[test]
    fn rules_forward_only_to_healthy_endpoints() {
        let closed = BlockedEndpoints {
            blocks_metadata: false,
            here: [7443].into(),
            served: [7443, 9464].into(),
            metrics: [9464].into(),
            elsewhere: ["192.0.2.1:7443", "[2001:db8::1]:7443"].map(|at| at.parse().expect("an address")).into(),
        };
        let node = ["10.128.0.1", "fd00::1"].map(|address| address.parse().expect("an address"));
        let (rules, conflicts) =
            render(&addressing(), &node, &tables(), Some("overlay"), &Listeners::default(), &closed);
        assert!(conflicts.is_empty(), "{conflicts:?}");
        let rules = rules.to_string();
        for expected in [
            "meta nfproto ipv4 numgen random mod 2 0 dnat ip to 10.128.0.2\n    meta nfproto ipv4 dnat ip to 10.128.1.2\n",
            "meta nfproto ipv6 dnat ip6 to fd00::2\n",
            "10.127.0.1 : goto service-s",
            "fd00:0:0:ffff::1 : goto service-s",
            "meta l4proto tcp numgen random mod 2 0 dnat ip to 10.128.0.2:80\n",
            "tcp . 8080 : goto publish-s-0, tcp . 9090 : goto publish-s-1 }",
            "meta nfproto ipv4 meta l4proto tcp dnat ip to 10.128.0.2:80\n",
            "meta nfproto ipv6 meta l4proto tcp dnat ip6 to [fd00::2]:80\n",
            "10.128.0.2 . 10.128.0.2",
            "ip saddr { 10.128.0.0/24 } ip daddr != { 10.128.0.0/10, 10.127.0.0/16 } masquerade",
            "ip daddr 10.127.0.0/16 goto refuse",
            "ip daddr 10.128.0.0/24 oifname != \"wrn*\" oif != lo goto refuse",
            "elements = { 7443 }",
            "elements = { 192.0.2.1 . 7443 }",
            "elements = { 2001:db8::1 . 7443 }",
        ] {
            assert!(rules.contains(expected), "{expected} is not in\n{rules}");
        }
        let guard = [
            "\"wrn*\" goto from-container",
            "iif lo accept",
            "\"overlay\" goto from-overlay",
            "ip daddr != 10.128.0.0/10 ip saddr != 10.128.0.0/10 ip daddr != 10.127.0.0/16 ip saddr != 10.127.0.0/16 accept",
            "daddr & 255.255.255.0 == @subnets4 drop",
        ];
        for (chain, expected) in [
            ("guard", &guard[..]),
            ("guard-input", &["iifname != \"wrn*\" iifname != \"overlay\" goto refuse-marked", "jump refuse-marked"]),
            ("from-overlay", &["\n    fib saddr . iif oif missing drop"]),
            ("refuse", &["meta l4proto tcp reject with tcp reset", "reject"]),
        ] {
            let mut rest = rules.split("  chain ").find_map(|it| it.strip_prefix(&format!("{chain} {{"))).expect(chain);
            for rule in expected {
                (_, rest) =
                    rest.split_once(rule).unwrap_or_else(|| panic!("{chain} does not go on with {rule}: {rest}"));
            }
        }
        // An endpoint that was created when the service had another container port is reached at that port.
        let mut older = tables();
        let service = older.services.get_mut("s").expect("there");
        let own = vec![v1::Port { container_port: 8000, host_port: 8080, ..Default::default() }];
        service.endpoints[1].own_ports = Some(v1::EndpointPorts { ports: own });
        let (older, _) = render(&addressing(), &node, &older, Some("overlay"), &Listeners::default(), &closed);
        let older = older.to_string();
        for mixed in ["dnat ip to 10.128.0.2:80\n", "dnat ip to 10.128.1.2:8000\n"] {
            assert!(older.contains(mixed), "{mixed} is not in\n{older}");
        }
        assert!(!rules.contains("to 10.128.0.9"), "{rules}");
        assert!(!rules.contains(" . 0 :"), "{rules}");
    }

    #[test]
    fn changed_endpoints_update_only_their_services_rules() {
        let of = |tables: &Tables, node: &[IpAddr]| {
            render(&addressing(), node, tables, None, &Listeners::default(), &BlockedEndpoints::default()).0
        };
        let mut tables = tables();
        let before = of(&tables, &[]);
        assert_eq!(before.diff(&before).as_deref(), Some("\n"));
        let service = tables.services.get_mut("s").expect("there");
        service.endpoints.retain(|endpoint| endpoint.addresses != ["10.128.1.2"]);
        service.ports.truncate(1);
        let fewer = before.diff(&of(&tables, &[])).expect("a step");
        for expected in [
            "flush chain inet warren service-s\nadd rule inet warren service-s meta nfproto ipv4 dnat ip to 10.128.0.2\n",
            "delete element inet warren published { tcp . 9090 }\n",
            "delete chain inet warren publish-s-1\n",
        ] {
            assert!(fewer.contains(expected), "{expected} is not in\n{fewer}");
        }
        assert!(!fewer.contains("virtual4"), "{fewer}");
        tables.services.clear();
        let none = of(&tables, &[]);
        let back = none.diff(&before).expect("a step");
        assert!(back.contains("add element inet warren hairpin4 { 10.128.0.2 . 10.128.0.2"), "{back}");
        let node = ["10.128.0.1".parse().expect("an address")];
        assert_eq!(none.diff(&of(&tables, &node)), None, "the frame is another");
    }

    #[test]
    fn a_port_with_an_address_is_published_on_no_other() {
        let mut tables = tables();
        let port = |host_ip: &str, host_port| v1::Port {
            container_port: 80,
            host_port,
            host_ip: host_ip.to_owned(),
            ..Default::default()
        };
        tables.services.get_mut("s").expect("there").loopback_ports =
            vec![port("127.0.0.2", 7001), port("127.0.0.1", 7002), port("::1", 7003), port("192.0.2.1", 7003)];
        let taken = [7001, 7002].map(|port| (Ipv4Addr::LOCALHOST, (port, "tcp")));
        let listeners = Listeners::default().and_on_loopback(&taken);
        let (rules, conflicts) = render(&addressing(), &[], &tables, None, &listeners, &BlockedEndpoints::default());
        assert_eq!(Vec::from_iter(rules.elements["loopback"].keys()), ["127.0.0.2 . tcp . 7001"]);
        assert_eq!(Vec::from_iter(rules.elements["published"].keys()), ["tcp . 8080", "tcp . 9090"]);
        assert_eq!(Vec::from_iter(conflicts.iter().map(|conflict| conflict.port)), [7002]);
    }

    #[test]
    fn a_port_conflict_affects_no_other_port() {
        let mut tables = tables();
        let mut twin = tables.services["s"].clone();
        (twin.id, twin.name) = ("t".to_owned(), "twin".to_owned());
        twin.virtual_addresses = vec!["10.127.0.2".to_owned()];
        tables.services.insert("t".to_owned(), twin);
        let listeners = Listeners::of(&[(9090, "tcp"), (8080, "udp")])
            .and_on_loopback(&[(Ipv4Addr::LOCALHOST, (8080, "tcp")), (Ipv4Addr::LOCALHOST, (99, "tcp"))]);
        let (rules, conflicts) = render(&addressing(), &[], &tables, None, &listeners, &BlockedEndpoints::default());
        let rules = rules.to_string();
        assert!(
            rules.contains("elements = { 127.0.0.1 . tcp . 8080 }"),
            "the node's own connections are left to it: {rules}"
        );
        assert_eq!(rules.matches("tcp . 8080 : goto").count(), 1, "{rules}");
        assert!(!rules.contains("tcp . 9090"), "{rules}");
        assert!(rules.contains("10.127.0.2 : goto service-t"), "{rules}");
        let messages: Vec<_> = conflicts.iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            [
                "a process of this node listens on 9090/tcp, which service web publishes",
                "8080/tcp of service twin is published by service web too",
                "a process of this node listens on 9090/tcp, which service twin publishes",
            ]
        );
    }

    #[test]
    fn a_range_of_ports_shares_one_chain() {
        let mut tables = tables();
        let port = |number| v1::Port { container_port: number, host_port: number, ..Default::default() };
        tables.services.get_mut("s").expect("there").ports = (10_000..11_000).map(port).collect();
        let (rules, _) = render(&addressing(), &[], &tables, None, &Listeners::default(), &BlockedEndpoints::default());
        assert_eq!(rules.elements["published"].len(), 1000);
        assert_eq!(rules.chains.keys().filter(|chain| chain.starts_with("publish")).count(), 1);
    }
}
