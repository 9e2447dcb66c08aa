//! What the kernel needs to answer queries for the addresses of the cluster's names.
//!
//! Arrays of two elements are for the types A and AAAA, in this order.

use core::net::{IpAddr, Ipv4Addr};

/// Address of every node's resolver.
pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
/// Maximum number of names.
pub const MAX_NAMES: u32 = 16_384;
/// Maximum number of addresses in an answer. No more fit into the largest datagram that the resolver sends.
pub const MAX_ADDRESSES: usize = 75;
/// Size of a [`Name`] in bytes: enough for `vip.` and the longest label.
pub const NAME_LEN: usize = 72;
/// Room for the SOA record in bytes: three names in the domain, and the numbers.
pub const SOA_LEN: usize = 3 * NAME_LEN + 48;

/// Labels in wire format and lower case, zero-padded.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Name(pub [u64; NAME_LEN / 8]);

impl Name {
    /// Converts labels in wire format. Returns `None` if they are too long.
    #[must_use]
    pub fn new(labels: &[u8]) -> Option<Self> {
        let mut words = [[0; 8]; NAME_LEN / 8];
        words.as_flattened_mut().get_mut(..labels.len())?.copy_from_slice(labels);
        Some(Self(words.map(|word| lower_case(u64::from_ne_bytes(word)))))
    }
}

/// Identifies a name in the cluster.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Key {
    /// The name within its stack: one label, or `vip` and one label.
    pub host: Name,
    /// The label of its stack.
    pub stack: Name,
}

/// Converts eight bytes to ASCII lower case, without a branch for the verifier to follow.
#[inline(always)]
#[must_use]
pub fn lower_case(bytes: u64) -> u64 {
    const EACH: u64 = u64::from_ne_bytes([1; 8]);
    // Sets the top bit of each byte whose other bits are at least `limit`.
    let at_least = |limit: u8| (bytes & (EACH * 0x7f)) + EACH * u64::from(0x80 - limit);
    let is_upper = at_least(b'A') & !at_least(b'Z' + 1) & !bytes & (EACH * 0x80);
    bytes | (is_upper >> 2)
}

/// The addresses of a name, with room for `N` of each family.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct Addresses<const N: usize> {
    /// The key of this entry.
    pub key: Key,
    /// How many the name has. If that is more than `N`, the resolver answers.
    pub counts: [u32; 2],
    /// IPv4 addresses.
    pub v4: [[u8; 4]; N],
    /// IPv6 addresses.
    pub v6: [[u8; 16]; N],
}

/// The addresses of nearly every name: of a container, or the virtual ones of a service.
pub type Single = Addresses<1>;
/// The addresses of all containers of a service.
pub type Multiple = Addresses<MAX_ADDRESSES>;

impl<const N: usize> Addresses<N> {
    /// Counts all addresses, and stores those that there is room for.
    #[must_use]
    pub fn new(key: Key, addresses: &[IpAddr]) -> Self {
        fn push<T>(list: &mut [T], count: &mut u32, address: T) {
            if let Some(free) = list.get_mut(*count as usize) {
                *free = address;
            }
            *count += 1;
        }
        let mut all = Self { key, counts: [0; 2], v4: [[0; 4]; N], v6: [[0; 16]; N] };
        for address in addresses {
            match address {
                IpAddr::V4(address) => push(&mut all.v4, &mut all.counts[0], address.octets()),
                IpAddr::V6(address) => push(&mut all.v6, &mut all.counts[1], address.octets()),
            }
        }
        all
    }

    /// Whether there was room for all addresses.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.counts.iter().all(|count| *count as usize <= N)
    }
}

/// What the answers for all names have in common, as the resolver encodes it.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct Template {
    /// The cluster's domain.
    pub domain: Name,
    /// Its length in bytes, with the root label.
    pub domain_len: u32,
    /// Length of `soa` in bytes.
    pub soa_len: u32,
    /// The record in an answer without addresses.
    pub soa: [u8; SOA_LEN],
    /// What precedes the address in a record.
    pub record_headers: [[u8; 12]; 2],
}

/// A container, and the rate limit that the kernel and the resolver both charge its queries to. The limit is the
/// generic cell rate algorithm, on the monotonic clock.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct Client {
    /// Its IPv4 address.
    pub address: [u8; 4],
    /// Index of its link on the node.
    pub link: u32,
    /// What a query costs.
    pub interval_ns: u64,
    /// What a whole burst costs.
    pub burst_ns: u64,
    /// When its queries so far are paid off.
    pub paid_ns: u64,
    /// The label of its stack.
    pub stack: Name,
}

impl Client {
    /// Returns the index of the client with this address: its place in the node's /24.
    #[inline(always)]
    #[must_use]
    pub fn index(address: [u8; 4]) -> u32 {
        address[3].into()
    }

    /// Returns `paid_ns` after one more query, or `None` if that would exceed the limit.
    #[inline(always)]
    #[must_use]
    pub fn charge(&self, now_ns: u64) -> Option<u64> {
        let paid_ns = self.paid_ns.max(now_ns) + self.interval_ns;
        (paid_ns <= now_ns + self.burst_ns).then_some(paid_ns)
    }
}

super::shared!(Key, Single, Multiple, Template, Client);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ascii_letters_change_their_case() {
        for [a, b] in (0..=u16::MAX).map(u16::to_ne_bytes) {
            let bytes = [a, b, a, a, b, b, a, b];
            let expected = bytes.map(|byte| byte.to_ascii_lowercase());
            assert_eq!(lower_case(u64::from_ne_bytes(bytes)).to_ne_bytes(), expected);
        }
    }

    #[test]
    fn a_client_gets_its_burst_and_then_its_rate() {
        let mut client =
            Client { address: [0; 4], link: 0, interval_ns: 10, burst_ns: 50, paid_ns: 0, stack: Name([0; _]) };
        let admitted =
            |now_ns| (0..100).filter_map(|_| client.charge(now_ns).map(|paid| client.paid_ns = paid)).count();
        assert_eq!([1000, 1009, 1010, 1030, 9000].map(admitted), [5, 0, 1, 2, 5]);
    }
}
