//! The address at which other machines reach this one.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket},
    sync::Arc,
};

use parking_lot::Mutex;

/// Returns the address from which this machine reaches others, unless it has only loopback addresses.
#[must_use]
pub fn own_address() -> Option<IpAddr> {
    // Connecting a UDP socket sends nothing; the destinations are from the address ranges reserved for examples (RFC
    // 5737, RFC 3849).
    let towards = |from: IpAddr, to: IpAddr| {
        let socket = UdpSocket::bind((from, 0)).ok()?;
        socket.connect((to, 9)).ok()?;
        Some(socket.local_addr().ok()?.ip()).filter(|address| !address.is_loopback())
    };
    towards(Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(192, 0, 2, 1).into())
        .or_else(|| towards(Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into()))
}

/// This machine's address over time. It changes when the machine loses it, not when the default route does: a VPN or a
/// backup link that comes up must not move a member. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct OwnAddress(Arc<Mutex<Option<IpAddr>>>);

impl OwnAddress {
    /// Returns the current address; while there is none, as between two DHCP leases, the last one.
    #[must_use]
    pub fn get(&self) -> Option<IpAddr> {
        let mut known = self.0.lock();
        *known = choose(*known, own_address(), is_assigned);
        *known
    }
}

fn choose(known: Option<IpAddr>, routed: Option<IpAddr>, is_assigned: fn(IpAddr) -> bool) -> Option<IpAddr> {
    match (known, routed) {
        // IPv4 is preferred, but IPv6 is often up before a lease, and between two.
        (Some(IpAddr::V4(_)), Some(IpAddr::V6(_))) | (_, None) => known,
        (Some(IpAddr::V6(_)), Some(IpAddr::V4(_))) => routed,
        (Some(address), _) if known == routed || is_assigned(address) => known,
        _ => routed,
    }
}

fn is_assigned(address: IpAddr) -> bool {
    // With `ip_nonlocal_bind`, binding alone succeeds for any address.
    UdpSocket::bind((address, 0)).and_then(|socket| socket.connect((address, 9))).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_stays_until_it_is_lost() {
        let [first, second, six] = ["192.0.2.1", "192.0.2.2", "2001:db8::1"].map(|text| text.parse().ok());
        assert_eq!(choose(None, first, |_| false), first);
        assert_eq!(choose(first, second, |_| true), first, "only the default route has changed");
        assert_eq!(choose(first, second, |_| false), second);
        assert_eq!(choose(first, None, |_| false), first);
        assert_eq!(choose(first, six, |_| false), first, "between two leases");
        assert_eq!(choose(six, first, |_| true), first, "the first lease");
    }
}
