//! Published ports and hosts, which exist once in a cluster. A transaction checks them after all of its changes, so one
//! can move between objects, and of two concurrent writers only the first gets it.

#[cfg(test)]
mod tests;

use warren_proto::v1;
use warren_spec::Stack;

use super::{
    Clash, Ingress, Record, Rejection, Service, State,
    clash::Claim,
    ingresses::IngressKey,
    protocol_name,
    services::{is_on_all_nodes, port_key},
};

impl State {
    /// Checks that the service's published ports are free.
    ///
    /// # Errors
    ///
    /// When another service publishes one of them, and at least one of the two publishes it on every node, or when an
    /// ingress of another stack forwards it.
    pub fn check_ports(&self, service: &Service) -> Result<(), Rejection> {
        let published = || service.spec.ports.iter().enumerate().filter(|(_, port)| port.host_port != 0);
        let field = |i: usize| format!("spec.ports[{i}].host_port");
        let taken =
            published().filter_map(|(i, port)| Some((self.publisher(port, |it| it.id != service.id)?, i, port)));
        // Managers of all versions must name the same service and port.
        if let Some(((other, _), i, port)) = taken.min_by_key(|&((other, position), ..)| (&other.id, position)) {
            return Err(if other.stack == service.stack {
                Rejection::PortTaken { port: port_name(port), service: other.qualified_name() }
            } else {
                claimed(field(i), Claim::Port(port_name(port)), &service.stack, other, &other.spec.name)
            });
        }
        published().filter(|(_, port)| protocol_name(port) == "tcp").try_for_each(|(i, port)| {
            self.check_key(&service.stack, IngressKey::Port(port.host_port), &field(i), Claim::Port(port_name(port)))
        })
    }

    /// Checks that no other stack has the ingress's hosts or its TCP port. Rules without a host claim only the requests
    /// that no other rule matches, and so leave all hosts free.
    ///
    /// # Errors
    ///
    /// When another stack has the port, the same host, a wildcard for a host, or a host within a wildcard.
    pub fn check_hosts(&self, ingress: &Ingress) -> Result<(), Rejection> {
        let stack = &ingress.stack;
        for (i, v1::IngressRule { host, .. }) in ingress.spec.rules.iter().enumerate() {
            let field = format!("spec.rules[{i}].host");
            self.check_key(stack, IngressKey::Host(host), &field, Claim::Host(host.clone()))?;
            let Some((label, domain)) = host.split_once('.') else { continue };
            let wildcard = format!("*.{domain}");
            let overlapping = if label == "*" { IngressKey::Below(domain) } else { IngressKey::Host(&wildcard) };
            self.check_key(stack, overlapping, &field, Claim::Overlap(host.clone()))?;
        }
        let Some(tcp) = &ingress.spec.tcp else { return Ok(()) };
        let port = v1::Port { host_port: tcp.port, ..Default::default() };
        let (field, claim) = ("spec.tcp.port", Claim::Port(port_name(&port)));
        match self.publisher(&port, |service| service.stack != *stack) {
            Some((other, _)) => Err(claimed(field.to_owned(), claim, stack, other, &other.spec.name)),
            None => self.check_key(stack, IngressKey::Port(tcp.port), field, claim),
        }
    }

    /// Checks that no ingress of another stack has a key.
    fn check_key(&self, stack: &Stack, key: IngressKey<'_>, field: &str, claim: Claim) -> Result<(), Rejection> {
        let other = self.ingresses_with(key).find(|other| other.stack != *stack);
        other.map_or(Ok(()), |other| Err(claimed(field.to_owned(), claim, stack, &**other, &other.spec.name)))
    }

    /// Returns the first service, by id, that has a port which excludes `port`, and the position of that port.
    fn publisher(&self, port: &v1::Port, counts: impl Fn(&Service) -> bool) -> Option<(&Service, usize)> {
        let ways = [true, false].into_iter().filter(|everywhere| *everywhere || is_on_all_nodes(port));
        let first = |everywhere: bool| {
            let excludes = |it: &v1::Port| port_name(it) == port_name(port) && is_on_all_nodes(it) == everywhere;
            let mut others = self.services.with_key(&port_key(port.host_port, everywhere)).filter(|it| counts(it));
            others.find_map(|other| Some((&**other, other.spec.ports.iter().position(excludes)?)))
        };
        ways.filter_map(first).min_by_key(|&(other, _)| &other.id)
    }
}

fn port_name(port: &v1::Port) -> String {
    format!("{}/{}", port.host_port, protocol_name(port))
}

fn claimed<R: Record>(field: String, claim: Claim, stack: &Stack, owner: &R, name: &str) -> Rejection {
    let (stack, owner_stack) = (stack.clone(), owner.stack().clone());
    Rejection::Claimed(Box::new(Clash { field, claim, stack, owner: format!("{} {name:?}", R::KIND), owner_stack }))
}
