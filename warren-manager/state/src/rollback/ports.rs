//! The ports of a service after a rollback, which keeps closed what somebody has closed since.
//!
//! Each port that is public now lets one earlier port be public again: the one whose place it has taken. Specs do not
//! record that, so it is inferred from the numbers.

use std::{collections::BTreeSet, mem};

use warren_proto::v1::{self, Port};
use warren_spec::Stack;

use crate::{ServiceSpec, State, protocol_name, services::is_on_all_nodes};

impl State {
    /// Closes the ports of a service's `earlier` spec that its stack has closed since. The service may be gone.
    pub fn keep_ports_of_stack_closed(&self, stack: &Stack, earlier: &mut ServiceSpec) {
        let (mut current, network) = match self.service_named(stack, &earlier.name) {
            Some(service) => (service.spec.ports.clone(), service.spec.container.network()),
            None => (Vec::new(), earlier.container.network()),
        };
        // A host port may have passed to another service, as when this one was renamed.
        let others = self.services().filter(|other| other.stack == *stack && other.spec.name != earlier.name);
        let mut passed_on = Vec::new();
        for port in others.flat_map(|other| &other.spec.ports) {
            // In host mode, two services can have one port.
            let is_exclusive = port.host_port != 0 && is_on_all_nodes(port);
            if is_exclusive
                && let Some(own) = earlier.ports.iter().find(|own| has_same_host_port(own, port))
                && loopback_address(&current, own).is_none()
            {
                // It is as public as the other service has it, whose container port says nothing about this one's.
                passed_on.push(Port { container_port: own.container_port, ..port.clone() });
            }
        }
        current.append(&mut passed_on);
        earlier.keep_ports_closed(&current, network);
    }
}

impl ServiceSpec {
    /// Closes the public ports of this earlier spec whose place none of the `current` public ports has taken. `network` is
    /// the one in which the service has run last.
    pub(super) fn keep_ports_closed(&mut self, current: &[Port], network: v1::NetworkMode) {
        let public = may_be_public(&self.ports, current);
        // In the host's network, all of its ports are open anyway.
        let is_on_host = network == v1::NetworkMode::Host;

        for (position, mut port) in mem::take(&mut self.ports).into_iter().enumerate() {
            if port.is_public() && !public.contains(&position) {
                if let Some(address) = loopback_address(current, &port) {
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
    /// The container port is the same.
    NewHostPort,
    /// The host port is the same, and leads to a container port that the earlier revision did not publish.
    NewContainerPort,
    /// Each is the only public port of its revision, and leads to a container port that the other revision lacks.
    OnlyPort,
}

/// Returns the positions of the `earlier` public ports whose place a `current` public port has taken.
fn may_be_public(earlier: &[Port], current: &[Port]) -> BTreeSet<usize> {
    use Succession::{NewContainerPort, NewHostPort, OnlyPort, Unchanged};
    let mut unmatched = Vec::from_iter(current.iter().filter(|port| port.is_public()));
    // The surest sign first, because each current port is matched once.
    let mut successions = vec![Unchanged, NewHostPort, NewContainerPort];
    if unmatched.len() == 1 && earlier.iter().filter(|port| port.is_public()).count() == 1 {
        successions.push(OnlyPort);
    }

    let mut positions = BTreeSet::new();
    for succession in successions {
        for (position, port) in earlier.iter().enumerate() {
            if !port.is_public() || positions.contains(&position) || succession.would_reopen(port, current) {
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
    /// Whether it would make public an earlier port that `current` has on loopback.
    fn would_reopen(self, port: &Port, current: &[Port]) -> bool {
        match self {
            Self::Unchanged => false,
            Self::NewHostPort => {
                current.iter().any(|other| has_same_host_port(other, port) && !other.host_ip.is_empty())
            }
            Self::NewContainerPort | Self::OnlyPort => loopback_address(current, port).is_some(),
        }
    }

    /// Whether it holds between a `port` of `earlier` and the `next` one of `current`.
    fn holds(self, port: &Port, next: &Port, earlier: &[Port], current: &[Port]) -> bool {
        match self {
            Self::Unchanged => has_same_host_port(port, next) && has_same_container_port(port, next),
            Self::NewHostPort => has_same_container_port(port, next),
            Self::NewContainerPort => leads_to_new_container_port(port, next, earlier),
            Self::OnlyPort => is_swap_of_container_ports(port, next, earlier, current),
        }
    }
}

/// Whether `next` has the host port of `port`, and a container port that `earlier` did not publish.
fn leads_to_new_container_port(port: &Port, next: &Port, earlier: &[Port]) -> bool {
    has_same_host_port(port, next)
        && !earlier.iter().any(|other| other.host_port != 0 && has_same_container_port(other, next))
}

/// Whether the container port of `port` is gone from `current`, and that of `next`, of the same protocol, is new in it.
fn is_swap_of_container_ports(port: &Port, next: &Port, earlier: &[Port], current: &[Port]) -> bool {
    let is_gone = !current.iter().any(|other| has_same_container_port(other, port));
    let is_new = !earlier.iter().any(|other| has_same_container_port(other, next));
    is_gone && is_new && protocol_name(port) == protocol_name(next)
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

fn has_same_host_port(one: &Port, other: &Port) -> bool {
    one.host_port == other.host_port && protocol_name(one) == protocol_name(other)
}

fn has_same_container_port(one: &Port, other: &Port) -> bool {
    one.container_port == other.container_port && protocol_name(one) == protocol_name(other)
}
