//! Rate limits with a quota for each client, in bounded memory.

use std::{net::IpAddr, num::NonZeroU32, sync::Arc};

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use http::HeaderMap;
use lru::LruCache;
use parking_lot::Mutex;
use warren_proto::v1;

use crate::hash::{HashKey, Key};

/// Maximum number of clients of a limit, each of which takes some 150 bytes. The least recently seen one is forgotten,
/// and gets a full quota if it returns. An attacker gains nothing by this, because whoever has enough keys to cause an
/// eviction already has a quota for each of them; refusing new clients instead would let the attacker lock out all
/// others.
const MAX_CLIENTS: usize = 32_768;

/// Owner of a quota. An attribute of a request (a header, a cookie or the path) never shares a quota with an address,
/// so that a client cannot use up another's quota by sending that address as a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Owner {
    /// An IPv4 address, or an IPv6 /64 network.
    Address(IpAddr),
    Attribute(Key),
}

/// A quota for each client.
#[derive(Debug)]
pub(crate) struct Quotas {
    each: Quota,
    clients: Mutex<LruCache<Owner, DefaultDirectRateLimiter>>,
}

impl Quotas {
    pub(crate) fn new(each: Quota) -> Self {
        // A bounded cache would allocate all its memory at once.
        Self { each, clients: Mutex::new(LruCache::unbounded()) }
    }

    /// Whether the client with this address is within its quota. Each call counts as one request.
    pub(crate) fn admits(&self, client: IpAddr) -> bool {
        self.take(Owner::Address(warren_connections::client(client)))
    }

    fn take(&self, owner: Owner) -> bool {
        let mut clients = self.clients.lock();
        let is_admitted = clients.get_or_insert(owner, || RateLimiter::direct(self.each)).check().is_ok();
        if clients.len() > MAX_CLIENTS {
            clients.pop_lru();
        }
        is_admitted
    }
}

/// The rate limit of an ingress.
#[derive(Debug)]
pub(crate) struct Limit {
    wire: v1::RateLimit,
    key: HashKey,
    quotas: Quotas,
}

impl Limit {
    /// Converts a limit. Returns `before`, with what its clients have used, if it is the same. `None` if it is invalid.
    pub(crate) fn new(wire: &v1::RateLimit, before: Option<&Arc<Self>>) -> Option<Arc<Self>> {
        if let Some(same) = before.filter(|before| before.wire == *wire) {
            return Some(Arc::clone(same));
        }
        let rate = NonZeroU32::new(wire.requests_per_second)?;
        let quotas = Quotas::new(Quota::per_second(rate).allow_burst(NonZeroU32::new(wire.burst).unwrap_or(rate)));
        let key = wire.key.as_ref().map_or(HashKey::Client, HashKey::new);
        Some(Arc::new(Self { wire: wire.clone(), key, quotas }))
    }

    /// Whether a request is within its client's quota, which it then uses.
    pub(crate) fn admits(&self, headers: &HeaderMap, client: IpAddr, path: &str) -> bool {
        // Other spellings of a path or credential must not get quotas of their own.
        let lenient = if matches!(self.key, HashKey::Path) { warren_routing::lenient(path) } else { None };
        let key = self.key.of_attribute(headers, lenient.as_deref().unwrap_or(path));
        match key.filter(|_| !self.key.is_ambiguous(headers)) {
            Some(key) => self.quotas.take(Owner::Attribute(key)),
            None => self.quotas.admits(client),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_flood_of_clients_neither_fills_memory_nor_frees_an_active_one() {
        let quotas = Quotas::new(Quota::per_hour(NonZeroU32::MIN));
        let greedy = IpAddr::from([192, 0, 2, 1]);
        assert!(quotas.admits(greedy));
        for client in 0..2 * u32::try_from(MAX_CLIENTS).expect("fits") {
            assert!(quotas.admits(Ipv4Addr::from_bits(client).into()), "new clients are admitted");
            assert!(client % 1000 != 0 || !quotas.admits(greedy));
        }
        assert_eq!(quotas.clients.lock().len(), MAX_CLIENTS);
    }

    #[test]
    fn other_spellings_get_no_quota_of_their_own() {
        let limit =
            |key| Limit { wire: v1::RateLimit::default(), key, quotas: Quotas::new(Quota::per_hour(NonZeroU32::MIN)) };
        let (by_path, by_cookie) = (limit(HashKey::Path), limit(HashKey::Cookie("session".to_owned())));
        let admitted = ["/login", "/login;1", "//login"]
            .map(|path| by_path.admits(&HeaderMap::new(), [192, 0, 2, 1].into(), path));
        assert_eq!(admitted, [true, false, false]);
        let admitted = ["session=1; session=real", "session=2; session=real"].map(|cookies| {
            let headers = [(http::header::COOKIE, cookies.parse().expect("valid"))].into_iter().collect();
            by_cookie.admits(&headers, [192, 0, 2, 1].into(), "/")
        });
        assert_eq!(admitted, [true, false]);
    }

    #[test]
    fn clients_can_be_identified_by_a_header() {
        let (key, quotas) = (HashKey::Header(http::header::FROM), Quotas::new(Quota::per_hour(NonZeroU32::MIN)));
        let limit = Limit { wire: v1::RateLimit::default(), key, quotas };
        let admits = |from: Option<&str>, client: u8| {
            let headers = from.map(|from| (http::header::FROM, from.parse().expect("valid"))).into_iter().collect();
            limit.admits(&headers, [192, 0, 2, client].into(), "/")
        };
        assert!(admits(Some("eve"), 1) && !admits(Some("eve"), 2) && admits(Some("adam"), 1));
        assert!(admits(None, 1) && !admits(None, 1), "without the header, the address counts");
        assert!(admits(Some("192.0.2.3"), 1) && admits(None, 3), "a header is not an address");
    }
}
