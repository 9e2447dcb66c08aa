//! Renders the chains that every packet passes; see ADR 70. Pure functions.
//!
//! - Containers cannot use other source addresses than their own, nor connect to the node's loopback addresses or,
//!   unless `--containers-reach` allows it, to the managers' API and the metrics ports.
//! - Traffic from outside the cluster reaches published ports, and nothing else in the cluster's network.
//! - DNS traffic with the node's resolver is not tracked: it needs no translation, and would fill the kernel's table.
//!
//! The name of a link is costly to compare, so it either selects a chain or comes last in its rule.

use ipnet::IpNet;

use super::{ESTABLISHED, INTERNAL, ISOLATION, SUBNET, holding, virtual_networks};
use crate::{
    CONTAINER_LINKS, RESOLVER,
    directory::Addressing,
    overlay::VXLAN_ID,
    table::{Rules, chain},
    transit::TRANSIT,
};

/// DSCP of a container's SYN to a port that is closed to it on some machine, from the values for local use (RFC 2474,
/// section 6). Only the sender's node knows that it comes from a container, and only the receiver knows all its own
/// addresses.
const FROM_CONTAINER: u8 = 3;
const SYN: &str = "tcp flags & (syn | ack) == syn";
/// The source address is not routed over the link at which the packet has arrived.
const FORGED: &str = "fib saddr . iif oif missing";
/// Packets outside of the TCP window are not translated back. Their receiver would not recognise the address, and reset
/// the connection.
const INVALID: &str = "ct state invalid meta l4proto tcp";

struct Guards<'a> {
    addressing: &'a Addressing,
    /// The names of links, in quotes.
    containers: String,
    overlay: Option<String>,
}

pub(super) fn render(addressing: &Addressing, rules: &Rules, overlay: Option<&str>) -> String {
    let guards = Guards {
        addressing,
        containers: format!("\"{CONTAINER_LINKS}*\""),
        overlay: overlay.map(|link| format!("\"{link}\"")),
    };
    [
        chain("refuse", &["meta l4proto tcp reject with tcp reset", "reject"].map(str::to_owned)),
        chain("from-container", &guards.sent_by_container()),
        chain("from-overlay", &sent_over_overlay()),
        chain("refuse-marked", &["ip", "ip6"].map(refuse_marked)),
        base_chain("guard", "prerouting priority raw", guards.arriving(rules)),
        base_chain("guard-input", "input priority filter", guards.input()),
        base_chain("guard-forward", "forward priority filter", guards.forward()),
        base_chain("untracked-output", "output priority raw", vec![untracked('d'), untracked('s')]),
        base_chain("refuse-output", "output priority filter", guards.refusals()),
    ]
    .concat()
}

/// Renders a chain that drops the pings of other nodes.
pub(super) fn silence(overlay: &str) -> String {
    base_chain("silence", "input priority filter", vec![format!("icmp type echo-request iifname \"{overlay}\" drop")])
}

impl Guards<'_> {
    fn own_links(&self) -> impl Iterator<Item = &String> {
        [&self.containers].into_iter().chain(&self.overlay)
    }

    fn arriving(&self, table: &Rules) -> Vec<String> {
        let mut rules = vec![format!("iifname {} goto from-container", self.containers)];
        for (ip, set) in [("ip", "members4"), ("ip6", "members6")] {
            // Only the cluster's nodes may send packets into its overlay. An empty set means that they are not known yet.
            if table.elements.contains_key(set) {
                rules.push(format!("{} {ip} saddr != @{set} drop", into_overlay()));
            }
        }
        rules.push("iif lo accept".to_owned());
        rules.push(format!("ip daddr {RESOLVER} drop comment \"only containers of this node\""));
        rules.extend(self.overlay.iter().map(|link| format!("iifname {link} goto from-overlay")));

        // One rule instead of all that follow, for VXLAN's own packets and for the clients of published ports.
        let ipv4 = self.addressing.cluster.iter().filter(|network| network.addr().is_ipv4());
        let is_foreign = String::from_iter(ipv4.map(|network| format!("ip daddr != {network} ip saddr != {network} ")));
        rules.push(format!("meta nfproto ipv4 {is_foreign}accept"));
        for network in &self.addressing.cluster {
            // The cluster's random IPv6 prefix is nobody else's.
            let is_whole = network.addr().is_ipv6() || virtual_networks(self.addressing).any(|other| other == network);
            let used = if is_whole { network.to_string() } else { format!("{SUBNET} == @subnets4") };
            rules.push(format!("{} daddr {used} drop comment \"not published\"", family(network)));
            rules.push(format!("{} saddr {used} drop comment \"not a container's\"", family(network)));
        }
        rules
    }

    fn sent_by_container(&self) -> Vec<String> {
        let mut rules = vec![
            "ip daddr 127.0.0.0/8 drop".to_owned(),
            format!("{} drop comment \"not into other nodes' overlay\"", into_overlay()),
            untracked('d'),
        ];
        if self.addressing.subnets.iter().any(|subnet| subnet.addr().is_ipv6()) {
            rules.extend([
                "icmpv6 type { nd-router-advert, nd-redirect } drop comment \"a container is no router\"".to_owned(),
                "ip6 saddr fe80::/10 accept".to_owned(),
            ]);
        } else {
            rules.push("meta nfproto ipv6 drop comment \"they have no address\"".to_owned());
        }
        rules.push(format!("{FORGED} drop"));
        rules
    }

    fn input(&self) -> Vec<String> {
        let containers = &self.containers;
        let is_foreign = String::from_iter(self.own_links().map(|link| format!("iifname != {link} ")));
        vec![
            holding::closed_port(),
            // Also those of published ports on loopback addresses.
            "ct direction reply accept".to_owned(),
            format!("{is_foreign}goto refuse-marked"),
            format!("{INVALID} drop"),
            "ip daddr 127.0.0.0/8 ct direction original drop".to_owned(),
            format!("tcp dport @closed-here ct direction original iifname {containers} goto refuse"),
            "jump refuse-marked".to_owned(),
            format!("iifname {containers} goto {INTERNAL}"),
        ]
    }

    /// These rules see the destination after its translation.
    fn forward(&self) -> Vec<String> {
        let containers = &self.containers;
        let mut rules = vec![holding::closed_port()];
        // No later rule would stop these: they go to a container, and isolation leaves open TCP connections alone.
        rules.extend(self.own_links().map(|link| format!("{ESTABLISHED} oifname {link} goto {INTERNAL}")));
        // What it relays for nodes behind NAT is checked at both ends.
        rules.extend(self.overlay.iter().map(|link| format!("iifname {link} oifname {link} accept")));
        rules.extend(self.own_links().map(|link| format!("{INVALID} iifname {link} drop")));
        let rooms = holding::room_addresses(self.addressing);
        rules.extend(rooms.map(|(ip, room)| format!("{ip} daddr {room} ct status dnat accept")));
        rules.extend(self.refusals());
        rules.push(format!("ct state invalid,new,untracked jump {TRANSIT}"));
        for (ip, set) in [("ip", "closed4"), ("ip6", "closed6")] {
            rules.push(format!("ct direction original {ip} daddr . tcp dport @{set} iifname {containers} goto refuse"));
            rules
                .push(format!("{SYN} tcp dport @closed-elsewhere iifname {containers} {ip} dscp set {FROM_CONTAINER}"));
        }
        rules.push(format!("goto {ISOLATION}"));
        rules
    }

    /// Refuses what would be routed out of the cluster: packets to a virtual address without healthy endpoints, and to a
    /// container of this node that is gone.
    fn refusals(&self) -> Vec<String> {
        let gone = format!("oifname != {} oif != lo ", self.containers);
        let virtuals = virtual_networks(self.addressing).map(|network| (network, ""));
        let networks = virtuals.chain(self.addressing.subnets.iter().map(|subnet| (subnet, &*gone)));
        let refusal = |(network, condition)| format!("{} daddr {network} {condition}goto refuse", family(network));
        networks.map(refusal).chain(self.escapes()).collect()
    }

    /// Drops packets to other nodes' containers while their route is missing: the default route would take them in clear.
    fn escapes(&self) -> Vec<String> {
        let outwards = String::from_iter(self.own_links().map(|link| format!("oifname != {link} ")));
        let ipv6 = self.addressing.cluster.iter().filter(|network| network.addr().is_ipv6());
        let destinations = ipv6.map(|network| format!("ip6 daddr {network}"));
        let destinations = destinations.chain([format!("ip daddr {SUBNET} == @subnets4")]);
        destinations.map(|destination| format!("{destination} {outwards}oif != lo drop")).collect()
    }
}

fn sent_over_overlay() -> [String; 3] {
    ["ip daddr 127.0.0.0/8 drop".to_owned(), "ip6 saddr fe80::/10 accept".to_owned(), format!("{FORGED} drop")]
}

fn refuse_marked(ip: &str) -> String {
    format!("{SYN} {ip} dscp {FROM_CONTAINER} tcp dport @served goto refuse")
}

/// Other VXLAN networks may use the same port, so this also matches the VNI.
fn into_overlay() -> String {
    format!("udp dport {} @th,96,24 {VXLAN_ID}", warren_spec::Overlay::Vxlan.port())
}

/// The resolver's `end` is `s` for the source, or `d` for the destination.
fn untracked(end: char) -> String {
    format!("ip {end}addr {RESOLVER} meta l4proto {{ tcp, udp }} th {end}port 53 notrack")
}

fn family(network: &IpNet) -> &'static str {
    if network.addr().is_ipv4() { "ip" } else { "ip6" }
}

fn base_chain(name: &str, hook: &str, mut rules: Vec<String>) -> String {
    rules.insert(0, format!("type filter hook {hook}; policy accept;"));
    chain(name, &rules)
}
