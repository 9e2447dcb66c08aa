//! Allocates IP addresses to the node's containers. No I/O.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::{Duration, Instant},
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

/// Last octet of the node's own address in its subnet.
pub(super) const NODE: u8 = 1;
/// Last octets of containers' addresses: neither the network address, nor the node's, nor the broadcast address.
const CONTAINERS: std::ops::RangeInclusive<u8> = 2..=254;

/// How long a released address is not reused: longer than the TTL of DNS answers that contain it (five seconds).
const REUSE_DELAY: Duration = Duration::from_secs(10);

/// Returns the own address of the node that has this subnet.
pub(super) fn node_address(subnet: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(subnet.network()) | u32::from(NODE))
}

/// Why no address is available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoAddress {
    /// All addresses are in use.
    Taken,
    /// All free addresses were released recently; the first can be reused after this time.
    CoolingDown(Duration),
}

/// Allocates the addresses of a node's containers, in rotation. Released addresses are not reused for [`REUSE_DELAY`]:
/// a client with a cached DNS answer would otherwise reach another service.
#[derive(Clone, Debug)]
pub(super) struct Pool {
    v4: Ipv4Net,
    v6: Option<Ipv6Net>,
    taken: BTreeMap<u8, String>,
    /// Release times of addresses that cannot be reused yet.
    resting: BTreeMap<u8, Instant>,
    next: u8,
}

impl Pool {
    /// Creates the pool of a node with these subnets. `next` is the position at which an earlier pool stopped. Returns
    /// `None` without an IPv4 subnet.
    pub(super) fn new(subnets: &[IpNet], next: Option<u8>) -> Option<Self> {
        let v4 = subnets.iter().find_map(|subnet| if let IpNet::V4(v4) = subnet { Some(*v4) } else { None })?;
        let v6 = subnets.iter().find_map(|subnet| if let IpNet::V6(v6) = subnet { Some(*v6) } else { None });
        let next = next.filter(|place| CONTAINERS.contains(place)).unwrap_or(*CONTAINERS.start());
        Some(Self { v4, v6, taken: BTreeMap::new(), resting: BTreeMap::new(), next })
    }

    /// Returns the position that is tried first for the next container.
    pub(super) fn next(&self) -> u8 {
        self.next
    }

    fn addresses(&self, place: u8) -> Vec<IpAddr> {
        let v4 = Ipv4Addr::from(u32::from(self.v4.network()) | u32::from(place));
        let v6 = self.v6.map(|v6| Ipv6Addr::from(u128::from(v6.network()) | u128::from(place)));
        std::iter::once(IpAddr::from(v4)).chain(v6.map(IpAddr::from)).collect()
    }

    /// Returns the node's own addresses, one per address family.
    pub(super) fn node(&self) -> Vec<IpAddr> {
        self.addresses(NODE)
    }

    /// Allocates the addresses of a container, one per address family. A container that has addresses already keeps
    /// them.
    pub(super) fn take(&mut self, container: &str, now: Instant) -> Result<Vec<IpAddr>, NoAddress> {
        if let Some((place, _)) = self.taken.iter().find(|(_, owner)| *owner == container) {
            return Ok(self.addresses(*place));
        }
        self.resting.retain(|_, since| now.saturating_duration_since(*since) < REUSE_DELAY);
        let (first, last) = (*CONTAINERS.start(), *CONTAINERS.end());
        let is_free = |place: &u8| !self.taken.contains_key(place) && !self.resting.contains_key(place);
        let Some(place) = (self.next..=last).chain(first..self.next).find(is_free) else {
            let first_back = self.resting.values().min().ok_or(NoAddress::Taken)?;
            return Err(NoAddress::CoolingDown(REUSE_DELAY.saturating_sub(now.saturating_duration_since(*first_back))));
        };
        self.taken.insert(place, container.to_owned());
        self.next = if place == last { first } else { place + 1 };
        Ok(self.addresses(place))
    }

    /// Marks the addresses of an existing container as taken. Addresses outside the pool's subnet are ignored.
    pub(super) fn keep(&mut self, container: &str, addresses: &[IpAddr]) {
        for address in addresses {
            if let IpAddr::V4(v4) = address
                && self.v4.contains(v4)
            {
                self.taken.insert(v4.octets()[3], container.to_owned());
            }
        }
    }

    /// Like [`Self::keep`], for a container that has released its addresses. Does nothing if another container has
    /// them.
    pub(super) fn reclaim(&mut self, container: &str, addresses: &[IpAddr]) {
        let own = addresses.iter().find_map(|address| match address {
            IpAddr::V4(v4) if self.v4.contains(v4) => Some(v4.octets()[3]),
            _ => None,
        });
        if let Some(place) = own.filter(|place| !self.taken.contains_key(place)) {
            self.resting.remove(&place);
            self.taken.insert(place, container.to_owned());
        }
    }

    pub(super) fn release_addresses(&mut self, container: &str, now: Instant) {
        let places: Vec<_> =
            self.taken.iter().filter(|(_, owner)| *owner == container).map(|(place, _)| *place).collect();
        for place in places {
            self.taken.remove(&place);
            self.resting.insert(place, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool() -> Pool {
        let subnets = ["10.128.3.0/24", "fd00:0:0:3::/64"].map(|text| text.parse().expect("a subnet"));
        Pool::new(&subnets, None).expect("a pool")
    }

    fn text(list: Vec<IpAddr>) -> String {
        list.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_container_gets_its_own_addresses() {
        let (mut pool, now) = (pool(), Instant::now());
        let take = |pool: &mut Pool, container: &str, now| pool.take(container, now).map(text);
        let shown = |place: u8| Ok(format!("10.128.3.{place} fd00:0:0:3::{place}"));
        assert_eq!(text(pool.node()), "10.128.3.1 fd00:0:0:3::1");
        assert_eq!(take(&mut pool, "a", now), shown(2));
        assert_eq!(take(&mut pool, "b", now), shown(3));
        assert_eq!(take(&mut pool, "a", now), shown(2), "its own");
        pool.release_addresses("a", now);
        assert_eq!(take(&mut pool, "c", now), shown(4), "not the one just given back");
        for i in 0..250 {
            assert!(pool.take(&format!("x{i}"), now).is_ok(), "{i}");
        }
        assert_eq!(take(&mut pool, "late", now), Err(NoAddress::CoolingDown(REUSE_DELAY)));
        let later = now + Duration::from_secs(7);
        assert_eq!(take(&mut pool, "late", later), Err(NoAddress::CoolingDown(REUSE_DELAY - Duration::from_secs(7))));
        assert_eq!(take(&mut pool, "late", now + REUSE_DELAY), shown(2));
        assert_eq!(take(&mut pool, "later", now + REUSE_DELAY), Err(NoAddress::Taken));
    }

    #[test]
    fn a_restarted_agent_does_not_reuse_recent_addresses() {
        let (mut pool, now) = (pool(), Instant::now());
        let last = (0..5).filter_map(|i| pool.take(&format!("x{i}"), now).ok()).last().expect("five");
        pool.release_addresses("x4", now);
        // Only the agent process that released an address knows that it cannot be reused yet.
        let subnets = ["10.128.3.0/24".parse().expect("a subnet")];
        let mut again = Pool::new(&subnets, Some(pool.next())).expect("a pool");
        let next = again.take("y", now).expect("there is room");
        assert!(next[0] > last[0], "{next:?} after {last:?}");
        let mut damaged = Pool::new(&subnets, Some(255)).expect("a pool");
        assert_eq!(text(damaged.take("y", now).expect("there is room")), "10.128.3.2");
    }

    #[test]
    fn addresses_still_in_use_are_not_allocated() {
        let mut pool = pool();
        pool.keep("old", &["10.128.3.2".parse().expect("an address"), "fd00:0:0:3::2".parse().expect("an address")]);
        pool.keep("moved", &["10.128.9.3".parse().expect("an address")]);
        let given = (0..252).filter_map(|i| pool.take(&format!("x{i}"), Instant::now()).ok());
        let given: Vec<_> = given.map(|both| both[0]).collect();
        assert_eq!(given.len(), 252);
        assert!(!given.contains(&"10.128.3.2".parse().expect("an address")));
    }
}
