//! Peers of the overlay network.

use std::net::IpAddr;

use ipnet::IpNet;

/// Another node of the overlay network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    /// Its address outside the overlay.
    pub(super) address: IpAddr,
    /// Subnets of its containers.
    pub(super) subnets: Vec<IpNet>,
    /// Its WireGuard public key, if that overlay is used.
    pub(super) public_key: Option<String>,
}

impl Peer {
    /// Returns what identifies the peer: its address and public key.
    pub(super) fn identity(&self) -> (IpAddr, Option<String>) {
        (self.address, self.public_key.clone())
    }
}
