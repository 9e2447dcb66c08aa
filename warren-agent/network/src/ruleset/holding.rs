//! Renders the rules that hold the clients of sleeping services (ADR 71). Pure functions.
//!
//! A rule drops a client's SYN, which its kernel repeats until the service has an endpoint, and logs the service's id to
//! this process. The node keeps nothing for a waiting client.
//!
//! A client that the machine's firewall would drop must wake nothing. That firewall sees a connection to a published port
//! only after its translation. So such a SYN is sent to the *waiting room*, which looks like a container, and is held
//! when it has passed all filters.

use std::net::IpAddr;

use warren_proto::v1;

use super::virtual_networks;
use crate::{directory::Addressing, table::Rules};

/// The group of nfnetlink_log: "WR" in ASCII.
pub(crate) const GROUP: u16 = 0x5752;
/// The chain that holds what is sent to the waiting room.
pub(crate) const WAITING: &str = "waiting";
const SYN: &str = "tcp flags & (syn | ack) == syn";

/// Returns the addresses of the waiting room, each with its family's keyword. No service gets the first of its network.
pub(crate) fn room_addresses(addressing: &Addressing) -> impl Iterator<Item = (&'static str, IpAddr)> {
    virtual_networks(addressing).map(|network| (if network.addr().is_ipv4() { "ip" } else { "ip6" }, network.network()))
}

/// Returns the rules that make the clients of a published port wait. Those of other hosts need [`add_port`] too.
pub(crate) fn hold_at_port(addressing: &Addressing, service: &v1::ServiceEntry) -> Vec<String> {
    let to_room = room_addresses(addressing).map(|(ip, address)| {
        format!("meta nfproto {} {SYN} dnat {ip} to {address}", if address.is_ipv4() { "ipv4" } else { "ipv6" })
    });
    std::iter::once(format!("fib saddr type local {}", hold(service))).chain(to_room).collect()
}

/// Adds the chain [`WAITING`]. By itself it only drops: a port may have woken while a packet was on its way.
pub(crate) fn add_room(rules: &mut Rules) {
    rules.chains.insert(WAITING.to_owned(), vec!["drop".to_owned()]);
}

/// Has the packets in the waiting room that were sent to this published port wake a service.
pub(crate) fn add_port(rules: &mut Rules, service: &v1::ServiceEntry, port: u32) {
    let rule = format!("meta l4proto tcp ct original proto-dst {port} {}", hold(service));
    rules.chains.entry(WAITING.to_owned()).or_default().insert(0, rule);
}

/// Returns the verdict that makes a client wait for a service.
pub(crate) fn hold(service: &v1::ServiceEntry) -> String {
    format!("goto wake-{}", service.id)
}

/// Adds the chain that [`hold`] leads to. What is not a new TCP connection leaves it untranslated, and is refused.
pub(crate) fn add_chain(rules: &mut Rules, service: &v1::ServiceEntry) {
    rules.chains.insert(format!("wake-{}", service.id), holding_rules(&service.id).into());
}

/// Empties the chains of [`add_chain`], for a kernel that cannot report clients.
pub(crate) fn refuse_instead(rules: &mut Rules) {
    rules.chains.iter_mut().filter(|(name, _)| name.starts_with("wake-")).for_each(|(_, chain)| chain.clear());
}

/// Returns the rules that report and drop the SYNs for the service with this id.
pub(crate) fn holding_rules(id: &str) -> [String; 2] {
    [format!("{SYN} limit rate 5/second log prefix \"{id}\" group {GROUP}"), format!("{SYN} drop")]
}
