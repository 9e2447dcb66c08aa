//! Decides who may read metrics without a token: the machine itself, the cluster's members and private networks, but no
//! container. Metrics name all stacks, their hosts, and the names that they look up.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    ops::RangeInclusive,
};

use ipnet::{IpNet, Ipv4Net};

/// The source ports that a node gives its containers' connections to the metrics of other machines. These have the node's
/// address, so nothing else tells them from the node's own. No system takes a client's port from this range.
pub const CONTAINER_SOURCE_PORTS: RangeInclusive<u16> = 512..=1023;

/// The shared address space of RFC 6598, in which Tailscale's networks are, and those of some Kubernetes clusters' pods.
const SHARED: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);

/// The addresses of the cluster that a process is in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterAddresses {
    /// The addresses of its managers and nodes.
    pub members: Vec<IpAddr>,
    /// The nodes' subnets, from which containers have their addresses.
    pub subnets: Vec<IpNet>,
}

/// The client of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    pub(crate) address: IpAddr,
    port: u16,
    is_this_machine: bool,
}

impl Requester {
    /// `local` is the server's end of the connection.
    pub(crate) fn new(remote: SocketAddr, local: Option<SocketAddr>) -> Self {
        let address = remote.ip().to_canonical();
        // The kernel connects to one of its own addresses from that address.
        let is_own = local.is_some_and(|local| local.ip().to_canonical() == address);
        Self { address, port: remote.port(), is_this_machine: is_own || address.is_loopback() }
    }

    /// Whether it needs no token. `allowed` are the further networks that the operator admits.
    pub(crate) fn is_trusted(self, cluster: &ClusterAddresses, allowed: &[IpNet]) -> bool {
        if self.is_this_machine {
            return true;
        }

        let has_container_address = cluster.subnets.iter().any(|subnet| subnet.contains(&self.address));
        if has_container_address || CONTAINER_SOURCE_PORTS.contains(&self.port) {
            // Those of other nodes cannot be told apart, so all are admitted or none. Allowing the nodes' addresses admits none.
            return cluster.subnets.iter().any(|subnet| allowed.iter().any(|network| network.contains(subnet)));
        }

        is_private(self.address)
            || cluster.members.contains(&self.address)
            || allowed.iter().any(|network| network.contains(&self.address))
    }
}

/// Whether an address is of a private network. Link-local addresses do not count: a provider's other customers may be on
/// the same link.
#[must_use]
pub fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private() || SHARED.contains(&address),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

/// Parses a network, or a single address.
pub(crate) fn network(text: &str) -> Result<IpNet, &'static str> {
    match text.parse::<IpAddr>() {
        Ok(address) => Ok(address.into()),
        Err(_) => text.parse().map_err(|_| "expected an address or a network, like 203.0.113.0/24"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_trusted(remote: &str, allowed: &[&str]) -> bool {
        let cluster = ClusterAddresses {
            members: vec!["203.0.113.2".parse().unwrap()],
            subnets: vec!["10.128.0.0/24".parse().unwrap()],
        };
        let allowed: Vec<_> = allowed.iter().map(|text| network(text).unwrap()).collect();
        Requester::new(remote.parse().unwrap(), "203.0.113.1:9464".parse().ok()).is_trusted(&cluster, &allowed)
    }

    #[test]
    fn the_machine_its_cluster_and_private_networks_are_trusted() {
        let local = ["127.0.0.1", "[::1]", "203.0.113.1", "[::ffff:203.0.113.2]"];
        for address in local.into_iter().chain(["10.130.0.9", "192.168.1.9", "100.100.0.9", "[fd12::9]"]) {
            assert!(is_trusted(&format!("{address}:40000"), &[]), "{address}");
        }
    }

    #[test]
    fn a_stranger_is_trusted_only_in_an_allowed_network() {
        for address in ["203.0.113.9", "[::ffff:203.0.113.9]", "169.254.0.9", "[fe80::9]", "[2001:db8::9]"] {
            assert!(!is_trusted(&format!("{address}:40000"), &["198.51.100.0/24"]), "{address}");
        }
        assert!(is_trusted("203.0.113.9:40000", &["203.0.113.9"]));
        assert!(is_trusted("[::ffff:203.0.113.9]:40000", &["203.0.113.0/24"]));
    }

    #[test]
    fn a_container_is_trusted_only_if_the_container_network_is_allowed() {
        for container in ["10.128.0.7:40000", "203.0.113.2:700", "192.168.1.9:700"] {
            assert!(!is_trusted(container, &["203.0.113.0/24"]), "{container}");
            assert!(is_trusted(container, &["10.128.0.0/10"]), "{container}");
        }
    }
}
