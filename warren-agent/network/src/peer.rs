//! Decides how this node reaches each other one: directly, or through a third if NAT keeps them apart (ADR 86). No I/O.
//!
//! WireGuard accepts a subnet's packets only from the peer to which it sends them. So both ends must choose the same
//! way, and they do that without asking each other: from the directory, which both have.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use ipnet::IpNet;
use warren_proto::v1::NodeEntry;
use warren_spec::Overlay;
use warren_telemetry::is_private;

use crate::directory::Tables;

/// Another node, with which this one exchanges packets directly.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Peer {
    pub(super) node_id: String,
    /// Its address outside the overlay. `None` if it is behind NAT, and must send first.
    pub(super) address: Option<IpAddr>,
    /// Subnets of its containers, and those of the nodes for which it relays.
    pub(super) subnets: Vec<IpNet>,
    /// Its WireGuard public key; empty if it does not use WireGuard.
    pub(super) public_key: String,
    /// The MTU of the routes to its subnets, if that of the overlay's link is too large.
    pub(super) mtu: Option<u32>,
}

impl Peer {
    /// Whether one of these addresses is in its subnets.
    pub(super) fn leads_to_any(&self, addresses: &BTreeSet<Ipv4Addr>) -> bool {
        self.subnets.iter().any(|subnet| match subnet {
            IpNet::V4(subnet) => addresses.range(subnet.network()..=subnet.broadcast()).next().is_some(),
            IpNet::V6(_) => false,
        })
    }
}

/// The way to another node.
enum Way<'a> {
    To(IpAddr),
    /// It sends first, and WireGuard answers to where that came from.
    Back,
    Through(&'a NodeEntry),
}

/// Returns this node's peers in an overlay. It does not choose an `unreached` node as a relay while there is another.
pub(super) fn peers(tables: &Tables, overlay: Overlay, unreached: &BTreeSet<String>) -> Vec<Peer> {
    let Some(own) = tables.own_entry() else { return Vec::new() };
    let others = Vec::from_iter(tables.nodes.values().filter(|node| node.id != own.id));
    match overlay {
        Overlay::Vxlan => over_vxlan(own, &others),
        Overlay::WireGuard => over_wireguard(tables, own, &others, unreached),
    }
}

fn over_vxlan(own: &NodeEntry, others: &[&NodeEntry]) -> Vec<Peer> {
    // A reinstalled machine may be listed twice with the same address: its peer gets the subnets of both.
    let mut peers = BTreeMap::<IpAddr, Peer>::new();
    for node in others.iter().filter(|node| node.address != own.address) {
        let Ok(address) = node.address.parse() else { continue };
        peers.entry(address).or_insert_with(|| peer(node, Some(address))).subnets.extend(subnets(node));
    }
    peers.into_values().collect()
}

fn over_wireguard(tables: &Tables, own: &NodeEntry, others: &[&NodeEntry], unreached: &BTreeSet<String>) -> Vec<Peer> {
    let relay = relay(tables, others, unreached);
    let mut peers = BTreeMap::<&str, Peer>::new();
    let mut relayed = Vec::new();
    for node in others {
        let address = match way(tables, own, node, relay) {
            Some(Way::To(address)) => Some(address),
            Some(Way::Back) => None,
            Some(Way::Through(relay)) => {
                relayed.push((relay, node));
                continue;
            }
            None => continue,
        };
        peers.insert(&node.id, Peer { subnets: subnets(node).collect(), ..peer(node, address) });
    }
    for (relay, node) in relayed {
        if let Some(relay) = peers.get_mut(relay.id.as_str()) {
            relay.subnets.extend(subnets(node));
        }
    }
    peers.into_values().collect()
}

/// Returns the first node that can relay: one that answers if possible, and among those a manager's machine, because a relay
/// reads what it forwards.
fn relay<'a>(tables: &Tables, others: &[&'a NodeEntry], unreached: &BTreeSet<String>) -> Option<&'a NodeEntry> {
    let candidates = others.iter().copied().filter(|node| node.passes_nat && is_reachable(tables, node));
    candidates.min_by_key(|node| {
        let is_unreached = unreached.contains(&node.id);
        let is_worker = !has_manager(tables, node);
        (is_unreached, is_worker, &node.id)
    })
}

/// Returns `None` for a node without an address.
fn way<'a>(tables: &Tables, own: &NodeEntry, other: &NodeEntry, relay: Option<&'a NodeEntry>) -> Option<Way<'a>> {
    let advertised: IpAddr = other.address.parse().ok()?;
    if is_reachable(tables, other) {
        return Some(Way::To(tables.public_managers.get(&advertised).copied().unwrap_or(advertised)));
    }
    // Neither is behind NAT, or both are behind the same one.
    let is_neighbour = own.public_address == other.public_address;
    if is_neighbour || !other.passes_nat {
        return Some(Way::To(advertised));
    }
    if is_reachable(tables, own) {
        return Some(if other.public_address.is_empty() { Way::To(advertised) } else { Way::Back });
    }
    Some(match relay {
        Some(relay) => Way::Through(relay),
        // Both try, which works if the NATs keep the port.
        None => Way::To(other.public_address.parse().unwrap_or(advertised)),
    })
}

/// Whether nodes of any network can send to it first. All reach a manager's machine, even if its own address is private.
fn is_reachable(tables: &Tables, node: &NodeEntry) -> bool {
    let is_public = node.address.parse().is_ok_and(|address| !is_private(address));
    node.public_address.is_empty() && (is_public || has_manager(tables, node))
}

fn has_manager(tables: &Tables, node: &NodeEntry) -> bool {
    tables.managers.iter().any(|manager| node.address.parse() == Ok(manager.ip()))
}

/// Returns a peer without subnets.
fn peer(node: &NodeEntry, address: Option<IpAddr>) -> Peer {
    let public_key = node.wireguard_public_key.clone();
    Peer { node_id: node.id.clone(), address, subnets: Vec::new(), public_key, mtu: None }
}

fn subnets(node: &NodeEntry) -> impl Iterator<Item = IpNet> {
    node.subnets.iter().filter_map(|subnet| subnet.parse().ok())
}
