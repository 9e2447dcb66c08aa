//! Limits the connections of a port, in total and per client, so that no client can lock out the others.
//!
//! A new connection is never refused. When a limit is reached, an old connection is closed instead: the client's own
//! oldest one if it has reached its share, else the oldest one of the client with the most connections. A client that
//! opens thousands of connections therefore only closes its own, and clients with a few short ones are served.

use std::{
    collections::{BTreeMap, HashMap},
    hash::Hash,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

/// Delay before accept is retried after an error: errors like too many open files persist for a while.
const PAUSE: Duration = Duration::from_millis(50);

/// Returns the part of an address that identifies a client: the whole IPv4 address, or the first 64 bits of an IPv6
/// address, since every machine has at least a /64.
#[must_use]
pub fn client(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
        v4 @ IpAddr::V4(_) => v4,
    }
}

impl Connections<IpAddr> {
    /// Accepts the next connection and registers it. Errors are logged and accept is retried.
    ///
    /// Cancel safe: a connection that was not returned is accepted by the next call.
    pub async fn accept(&self, listener: &TcpListener) -> (TcpStream, SocketAddr, Permit<IpAddr>) {
        loop {
            match listener.accept().await {
                Ok((stream, address)) => return (stream, address, self.enter(client(address.ip()))),
                Err(error) => {
                    tracing::warn!(%error, listener = ?listener.local_addr().ok(), "a connection could not be accepted");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }
}

/// Raises this process's soft limit of open files to the hard limit.
pub fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, wanted) {
        tracing::warn!(%error, limit = limit.current, "the limit of open files cannot be raised");
    }
}

/// Returns `wanted`, or an eighth of this process's limit of open files if that is less. The rest is left for other
/// files.
#[must_use]
pub fn at_most(wanted: usize) -> usize {
    let files =
        getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX));
    wanted.min(files / 8).max(1)
}

/// Tracks connections by client and enforces the limits. Cheap to clone.
#[derive(Debug)]
pub struct Connections<K> {
    total: usize,
    each: usize,
    held: Arc<Mutex<All<K>>>,
}

impl<K> Clone for Connections<K> {
    fn clone(&self) -> Self {
        Self { held: Arc::clone(&self.held), ..*self }
    }
}

#[derive(Debug)]
struct All<K> {
    next: u64,
    count: usize,
    /// Connections by client, the oldest first. Clients without connections have no entry.
    of: HashMap<K, BTreeMap<u64, CancellationToken>>,
}

/// Registration of a connection, removed when this is dropped.
#[derive(Debug)]
pub struct Permit<K: Clone + Eq + Hash> {
    among: Connections<K>,
    client: K,
    number: u64,
    evicted: CancellationToken,
}

impl<K: Clone + Eq + Hash> Connections<K> {
    /// Creates limits of `total` connections of all clients and `each` of one client.
    ///
    /// # Panics
    ///
    /// When either is zero.
    #[must_use]
    pub fn new(total: usize, each: usize) -> Self {
        assert!(total > 0 && each > 0, "there is room for one");
        let all = All { next: 0, count: 0, of: HashMap::new() };
        Self { total, each, held: Arc::new(Mutex::new(all)) }
    }

    /// Registers a new connection of a client. If a limit is reached, `Permit::evicted` resolves for an old connection.
    #[must_use]
    pub fn enter(&self, client: K) -> Permit<K> {
        let mut all = self.all();
        if all.of.get(&client).is_some_and(|own| own.len() >= self.each) {
            all.give_up_oldest(&client);
        } else if all.count >= self.total
            && let Some(most) = all.of.iter().max_by_key(|(_, own)| own.len()).map(|(most, _)| most.clone())
        {
            all.give_up_oldest(&most);
        }
        let number = all.next;
        all.next += 1;
        all.count += 1;
        let evicted = CancellationToken::new();
        all.of.entry(client.clone()).or_default().insert(number, evicted.clone());
        Permit { among: self.clone(), client, number, evicted }
    }

    /// Returns the number of connections.
    #[must_use]
    pub fn count(&self) -> usize {
        self.all().count
    }

    fn all(&self) -> MutexGuard<'_, All<K>> {
        self.held.lock()
    }
}

impl<K: Clone + Eq + Hash> All<K> {
    fn give_up_oldest(&mut self, client: &K) {
        if let Some(oldest) = self.of.get(client).and_then(|own| own.keys().next().copied()) {
            self.remove(client, oldest);
        }
    }

    fn remove(&mut self, client: &K, number: u64) {
        let Some(own) = self.of.get_mut(client) else { return };
        if let Some(evicted) = own.remove(&number) {
            self.count -= 1;
            evicted.cancel();
        }
        if own.is_empty() {
            self.of.remove(client);
        }
    }
}

impl<K: Clone + Eq + Hash> Permit<K> {
    /// Resolves when the connection must be closed because a limit was reached.
    pub async fn evicted(&self) {
        self.evicted.cancelled().await;
    }
}

impl<K: Clone + Eq + Hash> Drop for Permit<K> {
    fn drop(&mut self) {
        self.among.all().remove(&self.client, self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_evicted<K: Clone + Eq + Hash>(permit: &Permit<K>) -> bool {
        permit.evicted.is_cancelled()
    }

    #[test]
    fn a_client_over_its_limit_loses_its_oldest_connection() {
        let connections = Connections::new(100, 2);
        let (other, first) = (connections.enter("b"), connections.enter("a"));
        let (second, third) = (connections.enter("a"), connections.enter("a"));
        let gone = [&other, &first, &second, &third].map(is_evicted);
        assert_eq!(gone, [false, true, false, false]);
        assert_eq!(connections.count(), 3);
        drop(first);
        assert_eq!(connections.count(), 3, "its place was another's already");
        drop((other, second, third));
        assert_eq!(connections.count(), 0);
        assert!(connections.all().of.is_empty(), "nobody is remembered");
    }

    #[test]
    fn the_busiest_client_loses_a_connection_when_full() {
        let connections = Connections::new(10, 8);
        let quiet = [connections.enter(1), connections.enter(2)];
        let greedy: Vec<_> = (0..8).map(|_| connections.enter(3)).collect();
        let late = connections.enter(4);
        assert_eq!(connections.count(), 10);
        assert!(!quiet.iter().any(is_evicted) && !is_evicted(&late));
        let gone: Vec<_> = greedy.iter().map(is_evicted).collect();
        assert_eq!(gone, [true, false, false, false, false, false, false, false]);
    }

    #[tokio::test]
    async fn an_evicted_connection_is_notified() {
        let connections = Connections::new(1, 1);
        let first = connections.enter(());
        let second = connections.enter(());
        tokio::time::timeout(std::time::Duration::from_secs(60), first.evicted()).await.expect("told");
        drop(second);
    }

    #[test]
    fn clients_are_identified_by_ipv4_address_or_ipv6_subnet() {
        let of = |text: &str| client(text.parse().expect("an address"));
        assert_eq!(of("2001:db8:1:2::1"), of("2001:db8:1:2:ffff::9"));
        assert_ne!(of("2001:db8:1:2::1"), of("2001:db8:1:3::1"));
        assert_eq!(of("::ffff:192.0.2.1"), of("192.0.2.1"));
        assert_ne!(of("192.0.2.1"), of("192.0.2.2"));
    }

    #[test]
    fn the_open_file_limit_is_raised_to_the_maximum() {
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: Some(100), maximum }).expect("fewer may be");
        assert_eq!(at_most(1000), 12);
        raise_open_files();
        assert_eq!(getrlimit(Resource::Nofile).current, maximum);
    }
}
