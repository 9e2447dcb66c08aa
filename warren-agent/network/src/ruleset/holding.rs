//! Renders the rules that make clients wait for a container (ADR 82). Pure functions.
//!
//! A rule drops a client's SYN, which its kernel repeats until the service has an endpoint. The node keeps nothing for a
//! waiting client. If the service must be woken, the rule also logs its id to this process (ADR 71).
//!
//! With `serve_unready`, peers are sent to a container that is still starting. If it does not listen on their port yet, its
//! reset is dropped, to the same effect.
//!
//! A client that the machine's firewall would drop must wake nothing. That firewall sees a connection to a published port
//! only after its translation. So such a SYN is sent to the *waiting room*, which looks like a container, and is held
//! when it has passed all filters.

use std::net::IpAddr;

use warren_proto::v1;

use super::virtual_networks;
use crate::{
    directory::{Addressing, addresses},
    table::Rules,
};

/// The group of nfnetlink_log: "WR" in ASCII.
pub(crate) const GROUP: u16 = 0x5752;
/// The chain that holds what is sent to the waiting room.
pub(crate) const WAITING: &str = "waiting";
/// The chain that holds the clients of a service that need not be woken.
const HOLD: &str = "hold";
/// The chain that drops the resets of containers that are starting.
const STARTING: &str = "starting";
const SYN: &str = "tcp flags & (syn | ack) == syn";

/// Returns the addresses of the waiting room, each with its family's keyword. No service gets the first of its network.
pub(crate) fn room_addresses(addressing: &Addressing) -> impl Iterator<Item = (&'static str, IpAddr)> {
    virtual_networks(addressing).map(|network| (if network.addr().is_ipv4() { "ip" } else { "ip6" }, network.network()))
}

/// Returns the rules that make the clients of a published port wait. To wake the service, those of other hosts need
/// [`add_port`] too.
pub(crate) fn hold_at_port(addressing: &Addressing, service: &v1::ServiceEntry) -> Vec<String> {
    if !service.is_woken_by_clients() {
        return vec![hold(service)];
    }
    let to_room = room_addresses(addressing).map(|(ip, address)| {
        format!("meta nfproto {} {SYN} dnat {ip} to {address}", if address.is_ipv4() { "ipv4" } else { "ipv6" })
    });
    std::iter::once(format!("fib saddr type local {}", hold(service))).chain(to_room).collect()
}

/// Adds the chains that all services share.
pub(crate) fn add_common_chains(rules: &mut Rules) {
    // By itself it only drops: a port may have woken while a packet was on its way.
    rules.chains.insert(WAITING.to_owned(), vec!["drop".to_owned()]);
    rules.chains.insert(HOLD.to_owned(), vec![format!("{SYN} drop")]);
    let drops = ["ip saddr @starting4 drop", "ip6 saddr @starting6 drop"];
    rules.chains.insert(STARTING.to_owned(), drops.map(str::to_owned).into());
}

/// Returns the filter rule for the reset with which a closed port answers a SYN. No other has the sequence number 0 (RFC
/// 9293, section 3.10.7.1). Connection tracking has seen it by then, so the next SYN is translated anew.
pub(crate) fn closed_port() -> String {
    format!("tcp sequence 0 tcp flags & rst == rst jump {STARTING}")
}

/// Has the packets in the waiting room that were sent to this published port wake a service.
pub(crate) fn add_port(rules: &mut Rules, service: &v1::ServiceEntry, port: u32) {
    let rule = format!("meta l4proto tcp ct original proto-dst {port} {}", hold(service));
    rules.chains.entry(WAITING.to_owned()).or_default().insert(0, rule);
}

/// Returns the verdict that makes a client wait for a service. What is not a new TCP connection stays untranslated, and is
/// refused.
pub(crate) fn hold(service: &v1::ServiceEntry) -> String {
    if service.is_woken_by_clients() { format!("goto wake-{}", service.id) } else { format!("goto {HOLD}") }
}

/// Adds what a service needs whose clients wait.
pub(crate) fn add_service(rules: &mut Rules, addressing: &Addressing, service: &v1::ServiceEntry) {
    if service.is_woken_by_clients() {
        rules.chains.insert(format!("wake-{}", service.id), holding_rules(&service.id).into());
    }
    // A container in the host network has the address of its node, whose other ports must still refuse.
    let is_own = |address: &IpAddr| addressing.cluster.iter().any(|network| network.contains(address));
    for address in service.serving().flat_map(addresses).filter(is_own) {
        rules.add(if address.is_ipv4() { "starting4" } else { "starting6" }, address.to_string(), None);
    }
}

/// Empties the chains that wake services, for a kernel that cannot report clients.
pub(crate) fn refuse_instead(rules: &mut Rules) {
    rules.chains.iter_mut().filter(|(name, _)| name.starts_with("wake-")).for_each(|(_, chain)| chain.clear());
}

/// Returns the rules that report and drop the SYNs for the service with this id.
pub(crate) fn holding_rules(id: &str) -> [String; 2] {
    [format!("{SYN} limit rate 5/second log prefix \"{id}\" group {GROUP}"), format!("{SYN} drop")]
}
