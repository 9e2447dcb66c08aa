//! Load balancing: which container of a service gets a request. While a deployment divides the traffic, the side is
//! chosen first, by weight, and the ingress's balancing applies within it.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use either::Either;
use rand::seq::IteratorRandom as _;
use tokio::{net::TcpStream, time::timeout};
use warren_proto::v1;

use crate::{
    endpoint::{Endpoint, Load},
    hash::Key,
    policy::Selection,
    uptime::Vigil,
};

/// Session affinity: the values by which related requests are sent to the same endpoint.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Affinity<'a> {
    /// Value of the client's cookie for sticky sessions.
    pub(crate) cookie: Option<&'a str>,
    /// For `BALANCING_HASH`.
    pub(crate) key: Key,
}

/// A service that gets requests of a rule.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) service: String,
    /// Service and port, like `web:80`.
    pub(super) name: String,
    pub(super) weight: u32,
    pub(super) endpoints: Vec<Arc<Endpoint>>,
    /// Round-robin counter for the endpoints.
    pub(super) next: AtomicUsize,
    /// `None` if all endpoints get equal shares.
    pub(super) split: Option<Box<Split>>,
    /// Set if the service may sleep.
    pub(crate) vigil: Option<Arc<Vigil>>,
    pub(crate) prospect: Prospect,
}

/// What a client can expect that finds no endpoint at a target.
#[derive(Debug)]
pub(crate) enum Prospect {
    /// Containers are ready. If they end, others are awaited.
    Served,
    /// None is ready, and one is on its way.
    Awaited,
    /// The same, once a connection to this virtual address has woken the service.
    Asleep(SocketAddr),
    /// It need not wait, for this reason, which may be unknown.
    Refused(String),
}

impl Prospect {
    pub(super) fn new(service: &v1::ServiceEntry, port: u32) -> Self {
        if !service.lets_clients_wait() {
            return Self::Refused(service.refusal.clone());
        }
        if !service.is_awaited() {
            return Self::Served;
        }
        let address = service.virtual_addresses.first().and_then(|address| address.parse().ok());
        match (address, u16::try_from(port)) {
            (Some(address), Ok(port)) if service.is_woken_by_clients() => Self::Asleep(SocketAddr::new(address, port)),
            _ => Self::Awaited,
        }
    }
}

/// The endpoints of a target, divided into the two sides of a deployment.
#[derive(Debug)]
pub(super) struct Split {
    sides: [Side; 2],
    /// Counter for weighted round robin over the sides.
    next: AtomicU64,
}

#[derive(Debug)]
struct Side {
    /// The name by which hash keys rank it.
    revision: String,
    weight: u32,
    endpoints: Vec<Arc<Endpoint>>,
    /// Round-robin counter for the endpoints. With the target's, some of them might never have their turn.
    next: AtomicUsize,
}

impl Target {
    /// Returns the endpoint for a request, which is not in `tried` and has fewer than the maximum number of requests.
    /// Endpoints that failed recently are only used if there are no others.
    pub(crate) fn pick(
        &self,
        selection: Selection,
        tried: &[SocketAddr],
        Affinity { cookie, key }: Affinity<'_>,
    ) -> Option<&Arc<Endpoint>> {
        let is_untried = |endpoint: &&Arc<Endpoint>| !tried.contains(&endpoint.address());
        let has_room = |endpoint: &&Arc<Endpoint>| endpoint.has_room(selection.max_requests);
        let is_free = |endpoint: &&Arc<Endpoint>| is_untried(endpoint) && endpoint.is_available() && has_room(endpoint);
        // A session stays at its container, whichever node gets the request.
        let session = cookie.and_then(|cookie| self.endpoints.iter().find(|endpoint| endpoint.cookie() == cookie));
        if session.as_ref().is_some_and(is_free) {
            return session;
        }
        let side = self.split.as_ref().and_then(|split| match session {
            Some(session) => split.side_of(session),
            None if selection.balancing == v1::Balancing::Hash => split.side_for_key(key),
            None if tried.is_empty() => split.side_for_turn(split.next.fetch_add(1, Ordering::Relaxed)),
            // If retries took turns, a side that fails would get more than its share of the first attempts.
            None => split.side_for_turn(rand::random()),
        });
        let of_side = side.and_then(|side| {
            balance(&side.endpoints, side.next.fetch_add(1, Ordering::Relaxed), selection, key, is_free)
        });
        if of_side.is_some() {
            return of_side;
        }
        let turn = self.next.fetch_add(1, Ordering::Relaxed);
        balance(&self.endpoints, turn, selection, key, is_free).or_else(|| {
            let untried = || in_turn(&self.endpoints, turn).filter(is_untried);
            let has_other = untried().any(|endpoint| endpoint.is_available());
            untried().find(|endpoint| !has_other && has_room(endpoint))
        })
    }

    /// Like [`Self::pick`]. The request is counted at the endpoint until the load is dropped.
    pub(crate) fn begin(
        &self,
        selection: Selection,
        tried: &[SocketAddr],
        affinity: Affinity<'_>,
    ) -> Option<(&Arc<Endpoint>, Load)> {
        loop {
            let endpoint = self.pick(selection, tried, affinity)?;
            // Fails if another request has meanwhile brought the endpoint to its limit: then picks again.
            if let Some(load) = endpoint.begin(selection.max_requests) {
                return Some((endpoint, load));
            }
        }
    }

    /// Whether an endpoint has as many requests as it may have.
    pub(crate) fn is_at_limit(&self, selection: Selection) -> bool {
        self.endpoints.iter().any(|endpoint| !endpoint.has_room(selection.max_requests))
    }

    /// Returns when the last of its endpoints that fail has begun to.
    pub(crate) fn failing_since(&self) -> Option<Instant> {
        self.endpoints.iter().filter_map(|endpoint| endpoint.failing_since()).max()
    }

    pub(super) fn is_asleep(&self) -> bool {
        matches!(self.prospect, Prospect::Asleep(_))
    }

    /// Wakes the service if it sleeps, as any other client does: the node reports the SYN, and drops it.
    pub(crate) async fn wake(&self) {
        if let Prospect::Asleep(address) = self.prospect {
            let _ = timeout(Duration::ZERO, TcpStream::connect(address)).await;
        }
    }

    /// Whether this cookie for sticky sessions leads to an endpoint that is available.
    pub(super) fn has_session(&self, cookie: &str) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.cookie() == cookie && endpoint.is_available())
    }

    /// Records that a container did not respond in time. It is then avoided, unless fewer than half of the endpoints
    /// of its side would be left: slow requests must not direct all traffic to the last one, or to a canary.
    pub(crate) fn note_timeout(&self, endpoint: &Endpoint) {
        let side = self.split.as_ref().and_then(|split| split.side_of(endpoint));
        let peers = side.map_or(&self.endpoints, |side| &side.endpoints);
        let others = peers.iter().filter(|other| other.address() != endpoint.address());
        if others.filter(|other| other.is_available()).count() * 2 >= peers.len() {
            endpoint.failed();
        }
    }
}

impl Split {
    /// Divides endpoints by their entries in the directory. `None` unless both sides have some.
    pub(super) fn new(endpoints: &[(&v1::Endpoint, Arc<Endpoint>)]) -> Option<Box<Self>> {
        let (first, _) = endpoints.first()?;
        let (other, _) = endpoints.iter().find(|(entry, _)| entry.revision != first.revision)?;
        let side = |member: &v1::Endpoint| {
            let own = endpoints.iter().filter(|(entry, _)| entry.revision == member.revision);
            Some(Side {
                revision: member.revision.to_string(),
                weight: member.weight?,
                endpoints: own.map(|(_, endpoint)| Arc::clone(endpoint)).collect(),
                next: AtomicUsize::new(rand::random_range(0..1000)),
            })
        };
        Some(Box::new(Self { sides: [side(first)?, side(other)?], next: AtomicU64::new(rand::random_range(0..1000)) }))
    }

    fn side_of(&self, endpoint: &Endpoint) -> Option<&Side> {
        self.sides.iter().find(|side| side.endpoints.iter().any(|own| own.address() == endpoint.address()))
    }

    fn side_for_key(&self, key: Key) -> Option<&Side> {
        self.sides.get(key.share(self.sides.iter().map(|side| (side.revision.as_str(), side.weight)))?)
    }

    fn side_for_turn(&self, turn: u64) -> Option<&Side> {
        self.sides.get(warren_routing::share(&self.sides.each_ref().map(|side| side.weight), turn)?)
    }
}

/// Returns all endpoints, beginning with the one whose turn it is.
fn in_turn(endpoints: &[Arc<Endpoint>], turn: usize) -> impl Iterator<Item = &Arc<Endpoint>> {
    (0..endpoints.len()).map(move |i| &endpoints[turn.wrapping_add(i) % endpoints.len()])
}

/// Chooses one of the endpoints that are free.
fn balance(
    endpoints: &[Arc<Endpoint>],
    turn: usize,
    Selection { balancing, prefers_local, .. }: Selection,
    key: Key,
    is_free: impl Fn(&&Arc<Endpoint>) -> bool + Copy,
) -> Option<&Arc<Endpoint>> {
    let local = || endpoints.iter().filter(|endpoint| endpoint.is_local()).filter(is_free);
    let local_count = if prefers_local { local().count() } else { 0 };
    let mut available = match turn.checked_rem(local_count) {
        Some(first) => Either::Left(local().skip(first).chain(local().take(first))),
        None => Either::Right(in_turn(endpoints, turn).filter(is_free)),
    };
    match balancing {
        v1::Balancing::LeastRequests => available.min_by_key(|endpoint| endpoint.load()),
        v1::Balancing::TwoChoices => {
            let two = available.choose_multiple(&mut rand::rng(), 2);
            two.into_iter().min_by_key(|endpoint| endpoint.load())
        }
        // A container and its replacement can have the same name for a moment: all nodes must choose the same one.
        v1::Balancing::Hash => available.max_by_key(|endpoint| (key.rank(endpoint.name()), endpoint.address())),
        v1::Balancing::Unspecified | v1::Balancing::RoundRobin | v1::Balancing::Cookie => available.next(),
    }
}
