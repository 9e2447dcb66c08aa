//! The ports of a service after a rollback. It must not open a port that somebody has closed since.
//!
//! Each port that is public now lets one earlier port be public again: the one whose place it has taken.

use std::{collections::BTreeSet, mem};

use warren_proto::v1::{self, Port};

use crate::{ServiceSpec, protocol_name};

impl ServiceSpec {
    /// Closes the public ports of this earlier spec that `current` has on loopback, or has removed.
    pub fn keep_ports_closed(&mut self, current: &Self) {
        let public = still_public(&self.ports, &current.ports);
        // In the host's network, all of its ports are open anyway.
        let is_on_host = current.container.network() == v1::NetworkMode::Host;

        for (position, mut port) in mem::take(&mut self.ports).into_iter().enumerate() {
            if is_public(&port) && !public.contains(&position) {
                if let Some(address) = loopback_address(&current.ports, &port) {
                    address.clone_into(&mut port.host_ip);
                } else if !is_on_host {
                    port.host_port = 0;
                    port.set_publish_mode(v1::PublishMode::Ingress);
                }
            }
            // Several host ports may have led to one container port.
            if !self.ports.contains(&port) {
                self.ports.push(port);
            }
        }
    }

    /// What [`Self::keep_ports_closed`] is before schema 21. A logged rollback must replay as it was first applied.
    pub(super) fn keep_ports_on_loopback(&mut self, current: &Self) {
        for port in self.ports.iter_mut().filter(|port| port.host_port != 0) {
            if let Some(address) = loopback_address(&current.ports, port) {
                address.clone_into(&mut port.host_ip);
            }
        }
    }

    /// Says which of the ports that `earlier` publishes this spec has closed or limited to loopback.
    pub fn closed_ports(&self, earlier: &Self) -> Vec<String> {
        let closed = earlier.ports.iter().filter(|port| port.host_port != 0 && !self.ports.contains(port));
        let describe = |port: &Port| {
            let (name, number, protocol) = (&self.name, port.host_port, protocol_name(port));
            format!("port {number}/{protocol} of {name} stays closed or on loopback: to open it, publish it again")
        };
        closed.map(describe).collect()
    }
}

/// What shows that a current port has taken the place of an earlier one.
#[derive(Clone, Copy)]
enum Succession {
    Unchanged,
    NewHostPort,
    NewContainerPort,
    /// Both numbers are new, but it is the only public port of both revisions.
    OnlyPort,
}

/// Returns the positions of the `earlier` public ports whose place a `current` public port has taken.
fn still_public(earlier: &[Port], current: &[Port]) -> BTreeSet<usize> {
    use Succession::{NewContainerPort, NewHostPort, OnlyPort, Unchanged};
    let mut unmatched = Vec::from_iter(current.iter().filter(|port| is_public(port)));
    let mut positions = BTreeSet::new();
    // The surest sign first, because each current port is matched once.
    for succession in [Unchanged, NewHostPort, NewContainerPort, OnlyPort] {
        for (position, port) in earlier.iter().enumerate() {
            if !is_public(port) || positions.contains(&position) {
                continue;
            }
            if let Some(found) = unmatched.iter().position(|next| succession.holds(port, next, earlier, current)) {
                unmatched.remove(found);
                positions.insert(position);
            }
        }
    }
    positions
}

impl Succession {
    /// Whether it holds between a `port` of `earlier` and the `next` one of `current`.
    fn holds(self, port: &Port, next: &Port, earlier: &[Port], current: &[Port]) -> bool {
        // Another container port takes its place only if that has not been published beside it.
        let was_beside = earlier.iter().any(|other| other.host_port != 0 && has_same_container_port(other, next));
        let may_be_replaced = !was_beside && loopback_address(current, port).is_none();
        match self {
            Self::Unchanged => has_same_host_port(port, next) && has_same_container_port(port, next),
            Self::NewHostPort => has_same_container_port(port, next),
            Self::NewContainerPort => may_be_replaced && has_same_host_port(port, next),
            Self::OnlyPort => {
                let has_one = |ports: &[Port]| ports.iter().filter(|port| is_public(port)).count() == 1;
                let is_still_declared = current.iter().any(|other| has_same_container_port(other, port));
                let is_alike = protocol_name(port) == protocol_name(next);
                may_be_replaced && is_alike && !is_still_declared && has_one(earlier) && has_one(current)
            }
        }
    }
}

/// Returns the address to which `current` restricts the same host port or the same container port; of several, the last.
/// Logged rollbacks depend on that.
fn loopback_address<'a>(current: &'a [Port], port: &Port) -> Option<&'a str> {
    let restricted = current.iter().rfind(|other| {
        let overlaps = has_same_host_port(other, port) || has_same_container_port(other, port);
        overlaps && !other.host_ip.is_empty()
    })?;
    Some(&restricted.host_ip)
}

/// Whether a port is published on all addresses.
fn is_public(port: &Port) -> bool {
    port.host_port != 0 && port.host_ip.is_empty()
}

fn has_same_host_port(one: &Port, other: &Port) -> bool {
    one.host_port == other.host_port && protocol_name(one) == protocol_name(other)
}

fn has_same_container_port(one: &Port, other: &Port) -> bool {
    one.container_port == other.container_port && protocol_name(one) == protocol_name(other)
}
