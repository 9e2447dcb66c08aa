//! The overlays that can carry containers' traffic between nodes.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What carries containers' traffic between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum Overlay {
    /// Encrypted, and passes NAT; on UDP port 51820.
    #[default]
    #[value(name = "wireguard")]
    WireGuard,
    /// Faster, but not encrypted: only for a network that you trust; on UDP port 4789.
    Vxlan,
}

impl Overlay {
    /// Returns its UDP port: WireGuard's usual one, or the one that IANA assigned to VXLAN.
    #[must_use]
    pub const fn port(self) -> u16 {
        match self {
            Self::WireGuard => 51820,
            Self::Vxlan => 4789,
        }
    }
}

impl fmt::Display for Overlay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WireGuard => "wireguard",
            Self::Vxlan => "vxlan",
        })
    }
}
