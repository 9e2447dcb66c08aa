//! Renders the nftables rules that choose an endpoint for each new connection. Pure functions.

use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, SocketAddr},
};

use warren_proto::v1;

use crate::directory::addresses;

/// Parts into which one percent of the connections is divided. Those of 100 % fit into the 32 bits of `numgen`.
const PARTS: u64 = 1_000_000;

/// A destination of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target {
    address: IpAddr,
    /// `None` leaves the port as it is.
    port: Option<u16>,
    revision: u64,
    /// Percentage of the connections that the targets of this revision share.
    weight: u32,
}

impl Target {
    /// Returns a target for each address of an endpoint.
    pub(super) fn all(endpoint: &v1::Endpoint, port: Option<u16>) -> impl Iterator<Item = Self> {
        let (revision, weight) = (endpoint.revision, endpoint.weight.unwrap_or(100));
        addresses(endpoint).map(move |address| Self { address, port, revision, weight })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => SocketAddr::new(self.address, port).fmt(f),
            None => self.address.fmt(f),
        }
    }
}

/// Returns rules that send each connection to a random target, by weight. They do not use a map, because a map can
/// appear empty while it is being replaced.
pub(super) fn forward(protocol: Option<&str>, targets: &[Target]) -> Vec<String> {
    let protocol = protocol.map(|protocol| format!("meta l4proto {protocol} ")).unwrap_or_default();
    let mut rules = Vec::new();
    for (family, word, is_v4) in [("ipv4", "ip", true), ("ipv6", "ip6", false)] {
        let of_family: Vec<_> = targets.iter().filter(|target| target.address.is_ipv4() == is_v4).collect();
        let shares = shares(&of_family);
        let mut left: u64 = shares.iter().sum();
        for (target, share) in of_family.iter().zip(shares) {
            // Of three equal targets, the first gets 1/3 of the connections, the second 1/2 of the rest, and the third
            // what remains.
            let dice = match (left / share, left % share) {
                (1, 0) => String::new(),
                (faces, 0) => format!("numgen random mod {faces} 0 "),
                _ => format!("numgen random mod {left} < {share} "),
            };
            left -= share;
            rules.push(format!("meta nfproto {family} {protocol}{dice}dnat {word} to {target}"));
        }
    }
    rules
}

/// Returns each target's part of its revision's weight, in [`PARTS`]; at least 1.
fn shares(targets: &[&Target]) -> Vec<u64> {
    let mut counts = BTreeMap::<u64, u64>::new();
    for target in targets {
        *counts.entry(target.revision).or_default() += 1;
    }
    targets.iter().map(|target| (u64::from(target.weight) * PARTS / counts[&target.revision]).max(1)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_targets_of_a_revision_share_its_weight_in_each_family() {
        let (old, new) = ((1, 90), (2, 10));
        let targets = [("10.0.0.1", old), ("10.0.0.2", new), ("10.0.0.3", old), ("fd00::1", old), ("fd00::3", old)];
        let targets = targets.map(|(address, (revision, weight))| Target {
            address: address.parse().expect("an address"),
            port: None,
            revision,
            weight,
        });
        assert_eq!(
            forward(None, &targets),
            [
                "meta nfproto ipv4 numgen random mod 100000000 < 45000000 dnat ip to 10.0.0.1",
                "meta nfproto ipv4 numgen random mod 55000000 < 10000000 dnat ip to 10.0.0.2",
                "meta nfproto ipv4 dnat ip to 10.0.0.3",
                "meta nfproto ipv6 numgen random mod 2 0 dnat ip6 to fd00::1",
                "meta nfproto ipv6 dnat ip6 to fd00::3",
            ]
        );
    }
}
