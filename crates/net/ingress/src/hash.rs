//! Consistent hashing: requests with the same key go to the same container, whichever node gets them.
//!
//! This is rendezvous hashing (<https://en.wikipedia.org/wiki/Rendezvous_hashing>): each key ranks all containers by a
//! hash of both, and the first one that is available gets the request. A container that is added or removed does not
//! change the order of the others.

use std::net::IpAddr;

use http::{HeaderMap, HeaderName};
use siphasher::sip::SipHasher13;
use warren_proto::v1;

use crate::headers;

/// Hash of the request attribute that selects a container or a rate limit: client address, header, cookie or path. All
/// nodes and versions must compute the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Key(u64);

impl Key {
    fn new(text: &[u8]) -> Self {
        Self(SipHasher13::new().hash(text))
    }

    /// Returns the key of a client: an IPv4 address or an IPv6 /64 network.
    pub(crate) fn of_client(address: IpAddr) -> Self {
        Self::new(warren_connections::client(address).to_string().as_bytes())
    }

    /// Returns the rank of a container by its name. The highest one gets the requests.
    pub(crate) fn rank(self, name: &str) -> u64 {
        SipHasher13::new_with_keys(self.0, 0).hash(name.as_bytes())
    }

    /// Returns the index of the target that gets the requests, by the targets' names and weights. If a weight changes,
    /// only keys from or to this target move.
    pub(crate) fn share<'a>(self, targets: impl Iterator<Item = (&'a str, u32)>) -> Option<usize> {
        let ranks = targets.map(|(name, weight)| {
            // More than 0 and less than 1.
            let uniform = ((self.rank(name) >> 12) as f64 + 0.5) / (1_u64 << 52) as f64;
            -f64::from(weight) / uniform.ln()
        });
        ranks.enumerate().max_by(|(_, one), (_, other)| one.total_cmp(other)).map(|(i, _)| i)
    }
}

/// Request attribute that is hashed to choose a container or a rate limit.
#[derive(Debug)]
pub(crate) enum HashKey {
    Client,
    Header(HeaderName),
    Cookie(String),
    Path,
}

impl HashKey {
    pub(crate) fn new(wire: &v1::HashKey) -> Self {
        match wire.header.parse::<HeaderName>() {
            Ok(header) => Self::Header(header),
            Err(_) if !wire.cookie.is_empty() => Self::Cookie(wire.cookie.clone()),
            Err(_) if wire.path => Self::Path,
            Err(_) => Self::Client,
        }
    }

    /// Returns the key of a request. Without the header or cookie, it is that of the client. `path` can have a query.
    pub(crate) fn of(&self, headers: &HeaderMap, client: IpAddr, path: &str) -> Key {
        self.of_attribute(headers, path).unwrap_or_else(|| Key::of_client(client))
    }

    /// Returns the key of a request's header, cookie or path; `None` if it is missing, or if the key is the client's
    /// address.
    pub(crate) fn of_attribute(&self, headers: &HeaderMap, path: &str) -> Option<Key> {
        let key = |value: &[u8]| (!value.is_empty()).then(|| Key::new(value));
        match self {
            Self::Client => None,
            Self::Header(name) => key(headers.get(name)?.as_bytes()),
            Self::Cookie(name) => key(headers::cookies_named(headers, name).next()?.value().as_bytes()),
            Self::Path => key(path.split('?').next()?.as_bytes()),
        }
    }

    /// Whether a request has the header or cookie more than once. Servers differ in which one they use.
    pub(crate) fn is_ambiguous(&self, headers: &HeaderMap) -> bool {
        match self {
            Self::Header(name) => headers.get_all(name).iter().nth(1).is_some(),
            Self::Cookie(name) => headers::cookies_named(headers, name).nth(1).is_some(),
            Self::Client | Self::Path => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use http::header::COOKIE;

    use super::*;

    #[test]
    fn all_versions_choose_the_same_container() {
        let names = ["web-1", "web-2", "web-3", "web-4"];
        for (text, expected) in [("192.0.2.1", "web-2"), ("192.0.2.2", "web-3"), ("eve", "web-2"), ("/a", "web-1")] {
            let key = Key::new(text.as_bytes());
            assert_eq!(names.into_iter().max_by_key(|name| key.rank(name)), Some(expected), "{text}");
        }
    }

    #[test]
    fn keys_are_shared_by_weight_and_move_only_to_a_target_with_more() {
        let shares = |weights: [u32; 2]| -> Vec<usize> {
            let keys = (0..2000).map(|i| Key::new(i.to_string().as_bytes()));
            let targets = ["web:80", "web-next:80"].into_iter().zip(weights);
            keys.map(|key| key.share(targets.clone()).expect("there are two")).collect()
        };
        let (few, more) = (shares([9, 1]), shares([8, 2]));
        let [of_few, of_more] = [&few, &more].map(|chosen| chosen.iter().sum::<usize>());
        assert!((150..250).contains(&of_few) && (350..450).contains(&of_more), "{of_few} {of_more}");
        assert!(few.iter().zip(&more).all(|(before, after)| before <= after));
        assert!(shares([1, 0]).iter().all(|target| *target == 0));
    }

    #[test]
    fn requests_without_the_header_or_cookie_have_the_key_of_their_client() {
        let mut headers = HeaderMap::new();
        headers.insert("x-user", HeaderValue::from_static("eve"));
        headers.insert("x-empty", HeaderValue::from_static(""));
        headers.insert(COOKIE, HeaderValue::from_static("a=1; session=eve"));
        let key = |header: &str, cookie: &str, path: bool, client: [u8; 4]| {
            let wire = v1::HashKey { header: header.to_owned(), cookie: cookie.to_owned(), path };
            HashKey::new(&wire).of(&headers, client.into(), "/a?b=c").0
        };
        let (first, second) = ([192, 0, 2, 1], [192, 0, 2, 2]);
        let found = [("X-User", "", false, "eve"), ("", "session", false, "eve"), ("", "", true, "/a")];
        for (header, cookie, path, text) in found {
            assert_eq!(key(header, cookie, path, first), Key::new(text.as_bytes()).0, "{header}{cookie}");
        }
        for (header, cookie) in [("", ""), ("x-none", ""), ("x-empty", ""), ("", "none")] {
            assert_eq!(key(header, cookie, false, first), Key::of_client(first.into()).0, "{header}{cookie}");
            assert_ne!(key(header, cookie, false, first), key(header, cookie, false, second), "{header}{cookie}");
        }
    }
}
