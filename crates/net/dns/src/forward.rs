//! Forwards questions about names outside the cluster to the upstream resolvers, and caches their answers.

use std::{
    fs,
    net::{IpAddr, SocketAddr, SocketAddrV6},
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use hickory_server::proto::{
    op::ResponseCode,
    rr::{LowerName, Name, RData, Record, RecordType},
};
use moka::{Expiry, future::Cache};

use crate::exchange::{Problem, Servers};

/// Limits on the cache's size and on one cached answer, in bytes of memory.
const CACHED_BYTES: u64 = 16 << 20;
const MAX_CACHED: u32 = 64 << 10;
/// Approximate memory per byte of an encoded answer, and per answer, in bytes; measured.
const MEMORY_PER_BYTE: u32 = 4;
const OVERHEAD: u32 = 512;
/// Upper limits on the TTL of cached positive and negative answers.
const MAX_TTL: Duration = Duration::from_secs(3600);
const MAX_NEGATIVE_TTL: Duration = Duration::from_secs(300);
/// TTL of a cached upstream failure (RFC 9520).
const FAILURE_TTL: Duration = Duration::from_secs(1);
/// TTL of a negative answer without an SOA record.
const DEFAULT_NEGATIVE_TTL: Duration = Duration::from_secs(5);

/// Addresses of the resolvers that questions outside the zone are forwarded to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Upstreams(pub Vec<SocketAddr>);

impl Upstreams {
    /// Reads the `nameserver` lines of a resolv.conf(5), except `own`, the address of this server. Empty if the file
    /// cannot be read.
    #[must_use]
    pub fn from_resolv_conf(path: &Path, own: IpAddr) -> Self {
        // Comments may be in any encoding.
        let text = fs::read(path).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let servers = text.lines().filter_map(|line| {
            let mut words = line.split_whitespace();
            let address = words.next().filter(|word| *word == "nameserver").and(words.next())?;
            server(address)
        });
        Self(servers.filter(|address| address.ip() != own).collect())
    }
}

/// Parses an address with an optional zone, such as `fe80::1%eth0`.
fn server(text: &str) -> Option<SocketAddr> {
    const PORT: u16 = 53;
    let Some((address, link)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, PORT));
    };
    let index = link.parse().or_else(|_| nix::net::if_::if_nametoindex(link)).ok()?;
    Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, index).into())
}

/// An answer of an upstream resolver.
#[derive(Clone, Debug)]
pub(crate) struct Forwarded {
    pub(crate) code: ResponseCode,
    pub(crate) records: Vec<Record>,
    pub(crate) soa: Option<Record>,
}

impl Forwarded {
    /// Returns the answer with all TTLs reduced by `age`.
    fn aged(&self, age: Duration) -> Self {
        let age = u32::try_from(age.as_secs()).unwrap_or(u32::MAX);
        let mut aged = self.clone();
        for record in aged.records.iter_mut().chain(&mut aged.soa) {
            record.ttl = record.ttl.saturating_sub(age);
        }
        aged
    }

    /// How long the answer may be cached; `None` for an error response. `negative` means that the answer has no record
    /// of the requested type, with or without aliases.
    fn ttl(&self, negative: bool) -> Option<Duration> {
        let shortest = self.records.iter().map(|record| record.ttl).min();
        let shortest = Duration::from_secs(shortest.map_or(u64::MAX, u64::from));
        match self.code {
            ResponseCode::NoError if !negative => Some(shortest.min(MAX_TTL)),
            ResponseCode::NoError | ResponseCode::NXDomain => {
                let of_soa = self.soa.as_ref().map(|soa| Duration::from_secs(soa.ttl.into()));
                Some(of_soa.unwrap_or(DEFAULT_NEGATIVE_TTL).min(MAX_NEGATIVE_TTL).min(shortest))
            }
            _ => None,
        }
    }
}

/// Why a question could not be forwarded or answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// No resolvers are configured.
    NoUpstream,
    /// No resolver answered in time.
    Timeout,
    /// Too many requests are in progress.
    Overloaded,
    /// Any other failure.
    Other,
}

impl Failure {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::NoUpstream => "no_upstream",
            Self::Timeout => "timeout",
            Self::Overloaded => "overloaded",
            Self::Other => "other",
        }
    }
}

/// A cached answer or failure.
#[derive(Clone)]
struct Kept {
    answer: Result<Arc<Forwarded>, Failure>,
    at: Instant,
    /// Zero: shared with the requests that wait for it, but not cached.
    ttl: Duration,
    /// Approximate memory use.
    bytes: u32,
}

/// Expires cache entries by their own TTL.
struct TtlExpiry;

impl Expiry<Key, Kept> for TtlExpiry {
    fn expire_after_create(&self, _: &Key, kept: &Kept, _: Instant) -> Option<Duration> {
        Some(kept.ttl)
    }
}

type Key = (LowerName, RecordType);

/// Forwards questions to upstream resolvers and caches the answers. The resolvers can be replaced at run time.
pub struct Forwarder {
    servers: ArcSwap<Servers>,
    cache: Cache<Key, Kept>,
}

impl std::fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Forwarder").field("servers", &self.servers.load()).finish_non_exhaustive()
    }
}

impl Forwarder {
    /// Creates a forwarder with an empty cache.
    #[must_use]
    pub fn new(upstreams: &Upstreams) -> Self {
        let cache = Cache::builder()
            .max_capacity(CACHED_BYTES)
            .weigher(|_, kept: &Kept| kept.bytes)
            .expire_after(TtlExpiry)
            .build();
        Self { servers: ArcSwap::from_pointee(Servers::new(upstreams.0.clone())), cache }
    }

    /// Replaces the upstream resolvers. The cache is kept.
    pub fn set_upstreams(&self, upstreams: &Upstreams) {
        self.servers.store(Arc::new(Servers::new(upstreams.0.clone())));
    }

    /// Returns the cached answer or failure.
    pub(crate) async fn cached(&self, name: &LowerName, kind: RecordType) -> Option<Result<Forwarded, Failure>> {
        Some(self.cache.get(&(name.clone(), kind)).await?.answer())
    }

    /// Queries the upstream resolvers. Concurrent requests for the same name and type share one upstream query, which
    /// continues if a request is cancelled: each parallel query would give an off-path attacker another chance to forge
    /// an answer (birthday attack).
    pub(crate) async fn ask(&self, name: &LowerName, kind: RecordType) -> Result<Forwarded, Failure> {
        let servers = self.servers.load_full();
        let (cache, key, name) = (self.cache.clone(), (name.clone(), kind), name.clone());
        let asked = tokio::spawn(async move { cache.get_with(key, ask_upstream(servers, &name, kind)).await });
        asked.await.map_or(Err(Failure::Other), |kept| kept.answer())
    }
}

impl Kept {
    fn new(answer: Result<Arc<Forwarded>, Failure>, ttl: Duration, bytes: u32) -> Self {
        Self { answer, at: Instant::now(), ttl, bytes }
    }

    fn answer(&self) -> Result<Forwarded, Failure> {
        self.answer.as_ref().map(|answer| answer.aged(self.at.elapsed())).map_err(|failure| *failure)
    }
}

async fn ask_upstream(servers: Arc<Servers>, name: &LowerName, kind: RecordType) -> Kept {
    if servers.is_empty() {
        // Not cached: resolvers may be configured at any moment.
        return Kept::new(Err(Failure::NoUpstream), Duration::ZERO, OVERHEAD);
    }
    let mut fqdn = Name::from(name);
    fqdn.set_fqdn(true);
    let mut message = match servers.ask(&fqdn, kind).await {
        Ok(message) => message,
        Err(Problem::Timeout) => return Kept::new(Err(Failure::Timeout), FAILURE_TTL, OVERHEAD),
        Err(Problem::Unreachable) => return Kept::new(Err(Failure::Other), FAILURE_TTL, OVERHEAD),
    };
    let end = keep_chain(&fqdn, &mut message.answers);
    message.authorities.retain(|record| record.name.zone_of(&end));
    let bytes = message.to_vec().map_or(u32::MAX, |bytes| bytes.len() as u32 * MEMORY_PER_BYTE + OVERHEAD);
    let soa = message.authorities.into_iter().find(|record| record.record_type() == RecordType::SOA);
    let negative = !message.answers.iter().any(|record| kind == RecordType::ANY || record.record_type() == kind);
    let answer = Forwarded {
        code: message.metadata.response_code,
        records: message.answers,
        soa: soa.filter(|_| negative).map(negative_ttl),
    };
    // A large answer is not cached: it would evict too many others.
    let ttl = answer.ttl(negative).filter(|_| bytes <= MAX_CACHED).unwrap_or_default();
    Kept::new(Ok(Arc::new(answer)), ttl, bytes)
}

/// Drops the records that belong neither to `name` nor to a target of its CNAME chain, and returns the end of that
/// chain. Such records were not asked for and could poison the cache.
fn keep_chain(name: &Name, records: &mut Vec<Record>) -> Name {
    let mut end = name.clone();
    let mut chain = vec![name.clone()];
    // Follows the chain whatever the order of the records. Checking `chain` ends a loop.
    while let Some(target) = records.iter().find_map(|record| match &record.data {
        RData::CNAME(target) if record.name == end && !chain.contains(&target.0) => Some(target.0.clone()),
        _ => None,
    }) {
        chain.push(target.clone());
        end = target;
    }
    records.retain(|record| chain.contains(&record.name));
    end
}

/// Sets the TTL of a negative answer: the lesser of the SOA record's TTL and its MINIMUM field (RFC 2308, section 5).
fn negative_ttl(mut soa: Record) -> Record {
    if let RData::SOA(data) = &soa.data {
        soa.ttl = soa.ttl.min(data.minimum);
    }
    soa
}

#[cfg(test)]
mod tests {
    use hickory_server::proto::rr::rdata::SOA;

    use super::*;

    #[test]
    fn unrelated_records_in_a_response_are_dropped() {
        use hickory_server::proto::rr::rdata::{A, CNAME};

        let name = |text: &str| Name::from_ascii(text).expect("a name");
        let alias = |from: &str, to: &str| Record::from_rdata(name(from), 60, RData::CNAME(CNAME(name(to))));
        let address = |of: &str| Record::from_rdata(name(of), 60, RData::A(A::new(192, 0, 2, 1)));
        let kept = |asked: &str, records: &[Record]| {
            let mut records = records.to_vec();
            let end = keep_chain(&name(asked), &mut records);
            let names: Vec<_> = records.iter().map(|record| record.name.to_string()).collect();
            (names.join(" "), end.to_string())
        };
        let foreign = [address("a.example."), address("bank.example."), alias("other.", "a.example.")];
        assert_eq!(kept("a.example.", &foreign), ("a.example.".to_owned(), "a.example.".to_owned()));
        let chain =
            [address("c.net."), alias("b.org.", "c.net."), alias("A.example.", "b.org."), address("bank.example.")];
        assert_eq!(kept("a.example.", &chain).1, "c.net.");
        assert_eq!(kept("a.example.", &chain).0.split(' ').count(), 3);
        let round = [alias("a.example.", "b.org."), alias("b.org.", "a.example.")];
        assert_eq!(kept("a.example.", &round).1, "b.org.", "it ends");
    }

    #[test]
    fn the_own_resolver_is_not_an_upstream() {
        let file = std::env::temp_dir().join(format!("warren-dns-test-{}", std::process::id()));
        let text = "# comment\nnameserver 169.254.1.1\nsearch a b\nnameserver 192.0.2.1\nnameserver fd00::1\nnameserver fe80::1%lo\nnameserver x\n";
        fs::write(&file, text).expect("writable");
        let own = "169.254.1.1".parse().expect("an address");
        let found = Upstreams::from_resolv_conf(&file, own);
        fs::remove_file(&file).expect("removable");
        let expected = ["192.0.2.1:53", "[fd00::1]:53", "[fe80::1%1]:53"].map(|text| text.parse().expect("an address"));
        assert_eq!(found.0, expected);
        assert!(Upstreams::from_resolv_conf(Path::new("/none"), own).0.is_empty());
    }

    #[test]
    fn a_cname_without_address_is_cached_as_negative() {
        use hickory_server::proto::rr::rdata::CNAME;

        let name = |text: &str| Name::from_ascii(text).expect("a name");
        let alias = Record::from_rdata(name("a.example."), 300, RData::CNAME(CNAME(name("b.example."))));
        let soa = |ttl| SOA::new(name("ns.example."), name("me.example."), 1, 2, 3, 4, ttl);
        let soa = negative_ttl(Record::from_rdata(name("example."), 3600, RData::SOA(soa(20))));
        let answer = |code, soa| Forwarded { code, records: vec![alias.clone()], soa };
        let seconds = |answer: Forwarded, negative| answer.ttl(negative).map(|ttl| ttl.as_secs());
        assert_eq!(seconds(answer(ResponseCode::NoError, Some(soa.clone())), true), Some(20));
        assert_eq!(seconds(answer(ResponseCode::NXDomain, Some(soa)), true), Some(20));
        assert_eq!(seconds(answer(ResponseCode::NoError, None), true), Some(5));
        assert_eq!(seconds(answer(ResponseCode::NoError, None), false), Some(300));
        assert_eq!(seconds(answer(ResponseCode::ServFail, None), true), None);
    }

    fn kept(bytes: u32, ttl: Duration) -> Kept {
        let answer = Forwarded { code: ResponseCode::NoError, records: Vec::new(), soa: None };
        Kept::new(Ok(Arc::new(answer)), ttl, bytes)
    }

    fn key(i: usize) -> Key {
        (LowerName::from(Name::from_ascii(format!("n{i}.example.")).expect("a name")), RecordType::TXT)
    }

    #[tokio::test]
    async fn the_cache_is_bounded_in_bytes_and_time() {
        let cache = Forwarder::new(&Upstreams::default()).cache;
        for i in 0..1000 {
            cache.insert(key(i), kept(CACHED_BYTES as u32 / 20, MAX_TTL)).await;
        }
        cache.run_pending_tasks().await;
        assert_eq!((cache.entry_count(), cache.weighted_size() <= CACHED_BYTES), (20, true));
        cache.insert(key(2000), kept(1, Duration::from_millis(300))).await;
        assert!(cache.get(&key(2000)).await.is_some());
        tokio::time::sleep(Duration::from_millis(310)).await;
        assert!(cache.get(&key(2000)).await.is_none());
    }

    #[tokio::test]
    async fn concurrent_identical_queries_are_forwarded_once() {
        use hickory_server::proto::{op::Message, rr::rdata::A};

        let server = tokio::net::UdpSocket::bind("127.0.0.1:0").await.expect("a port");
        let forwarder = Arc::new(Forwarder::new(&Upstreams(vec![server.local_addr().expect("an address")])));
        let asked = Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let answering = tokio::spawn({
            let asked = Arc::clone(&asked);
            async move {
                let mut buffer = [0; 512];
                loop {
                    let (length, from) = server.recv_from(&mut buffer).await.expect("a question");
                    asked.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    // Long enough for all requests to arrive.
                    tokio::time::sleep(Duration::from_millis(200)).await;
                    let question = Message::from_vec(&buffer[..length]).expect("a message");
                    let mut answer = question.clone();
                    answer.metadata.message_type = hickory_server::proto::op::MessageType::Response;
                    let name = question.queries[0].name().clone();
                    answer.add_answer(Record::from_rdata(name, 0, RData::A(A::new(192, 0, 2, 1))));
                    server.send_to(&answer.to_vec().expect("bytes"), from).await.expect("sent");
                }
            }
        });
        let name = LowerName::from(Name::from_ascii("one.example.").expect("a name"));
        let ask = || {
            let (forwarder, name) = (Arc::clone(&forwarder), name.clone());
            tokio::spawn(async move { forwarder.ask(&name, RecordType::A).await })
        };
        let waiting: Vec<_> = (0..50).map(|_| ask()).collect();
        for asking in waiting {
            assert_eq!(asking.await.expect("no panic").expect("an answer").records.len(), 1);
        }
        assert_eq!(asked.load(std::sync::atomic::Ordering::Relaxed), 1);
        // A cancelled request does not cancel the upstream query: the next request receives its answer.
        let first = ask();
        while asked.load(std::sync::atomic::Ordering::Relaxed) < 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        first.abort();
        ask().await.expect("no panic").expect("an answer");
        assert_eq!(asked.load(std::sync::atomic::Ordering::Relaxed), 2);
        // The answer has TTL 0 and is not cached: the next request causes another query.
        ask().await.expect("no panic").expect("an answer");
        assert_eq!(asked.load(std::sync::atomic::Ordering::Relaxed), 3);
        answering.abort();
        // Failures are cached as well.
        let silent = Forwarder::new(&Upstreams(vec!["127.0.0.1:9".parse().expect("an address")]));
        let name = LowerName::from(Name::from_ascii("silent.example.").expect("a name"));
        assert!(silent.ask(&name, RecordType::A).await.is_err());
        assert!(silent.cached(&name, RecordType::A).await.is_some_and(|known| known.is_err()));
        tokio::time::sleep(FAILURE_TTL + Duration::from_millis(50)).await;
        assert!(silent.cached(&name, RecordType::A).await.is_none());
    }
}
