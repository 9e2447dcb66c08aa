//! Scheduling: decides which node a pending container is placed on. This is a pure function of the state and the nodes'
//! health.
//!
//! Nodes that cannot take a container are filtered out, each with a reason. Of the others, nodes where no container of
//! the same service recently failed to start come first, then those with the fewest containers of the service, the
//! smallest share of reserved resources, and the fewest containers. Ties are broken by node id, so that the same state
//! always results in the same plan.
//!
//! Whether a container fits is judged by all containers of a node; how the node ranks, only by those that will remain.
//!
//! Checking every node for every container would have the same result, but cost O(nodes * containers). Instead, nodes
//! are kept sorted by load. A single pending container of a service takes the first suitable node without containers of
//! that service; several pending containers take nodes from a heap that is built for their service. A test compares
//! both with the simple algorithm. Services with a `placement` take another way, `by_slot`.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use warren_manager_state::{
    Amounts, Availability, Container, ContainerState, Mode, Node, Revision, State, Volume,
    clock::Timestamp,
    ids::{ContainerId, NodeId, ServiceId, VolumeId},
    protocol_name,
};
use warren_proto::v1;
use warren_spec::{Controller, Controllers};

pub use self::{refusal::Refusal, successors::waits_for_predecessors_end, suitability::runs_image};
use self::{
    refusal::{count, explain, words},
    replicas::Replicas,
    suitability::Suitability,
    writers::Writers,
};
use crate::{Health, Standing};

mod affinity;
mod by_slot;
pub mod linked;
mod missing_data;
pub mod rebalance;
mod refusal;
mod replicas;
mod successors;
mod suitability;
#[cfg(test)]
mod tests;
mod topology;
mod writers;

/// Added to the number of the service's containers on a node where one failed to start, so that other nodes are
/// preferred.
const FAILED: u32 = 1 << 20;
/// The same for a node on which other services' containers fail to start. Less, so that many replicas are still spread.
const BROKEN_NODE_PENALTY: u32 = 4;
/// How long a failed start counts for [`BROKEN_NODE_PENALTY`].
const SUSPECTED: Duration = Duration::from_secs(300);

/// Maximum number of revisions per round for which it is recorded why their containers are not on other nodes: this
/// looks at every node.
const EXPLAINED: usize = 100;

/// Number of container addresses of a node: a /24 without its first and last address and the node's own.
const ADDRESSES: u32 = 253;

/// The result of a scheduling round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placements {
    /// Containers and the nodes that they are placed on.
    pub assignments: Vec<(ContainerId, NodeId)>,
    /// Containers that no node can take, with an explanation and the most common reason. The reason is `None` if there
    /// are no nodes. Containers whose status has the explanation already are left out, and cost no time.
    pub refusals: Vec<(ContainerId, String, Option<Refusal>)>,
    /// Why the placed containers of each revision are not on other nodes, like `1 drained; 2 also suitable`.
    pub elsewhere: BTreeMap<(ServiceId, u64), String>,
}

/// Why containers were not placed on other nodes, by service and revision. In the leader's memory, for `warren why`.
/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Explanations(Arc<Mutex<BTreeMap<(ServiceId, u64), String>>>);

impl Explanations {
    /// Number of revisions above which all are dropped.
    const REMEMBERED: usize = 1000;

    /// Adds the explanations of a scheduling round.
    pub fn add(&self, new: BTreeMap<(ServiceId, u64), String>) {
        let mut known = self.0.lock();
        if known.len() > Self::REMEMBERED {
            known.clear();
        }
        known.extend(new);
    }

    /// Returns the latest explanation for a container's service and revision, if it is still kept.
    pub fn of(&self, container: &Container) -> Option<String> {
        let key = (container.service.clone(), container.revision.number);
        self.0.lock().get(&key).cloned()
    }
}

/// What becomes of a container that has a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outlook {
    /// It has its service's current revision, or belongs to a job's run, which is never updated.
    Current,
    /// A rolling update will replace it when it is its turn.
    Outdated,
    /// It is being stopped or replaced, or its slot is gone.
    Leaving,
}

impl Outlook {
    fn of(state: &State, container: &Container) -> Self {
        let Some(service) = state.service(&container.service) else { return Self::Leaving };
        if !container.is_live() || !state.mode_of(service).has_slot(container.slot) {
            Self::Leaving
        } else if container.revision.number == service.generation || service.spec.mode == Mode::Job {
            Self::Current
        } else if state.has_successor(container) {
            Self::Leaving
        } else {
            Self::Outdated
        }
    }
}

/// The number of a service's containers on a node. Outdated ones only break ties, which keeps the service spread while
/// it is being updated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct ReplicaCount {
    current: u32,
    outdated: u32,
}

/// A node during a scheduling round.
#[derive(Clone, Debug)]
struct Candidate {
    node: Arc<Node>,
    /// Why the node accepts no containers at all.
    closed: Option<Refusal>,
    /// Whether it is closed only until a new leader has heard from it.
    is_unheard: bool,
    absent_controllers: Controllers,
    /// Reservations of all its containers.
    reserved: Amounts,
    /// Reservations of the containers that are not leaving.
    remaining: Amounts,
    /// Number of containers that are not leaving.
    containers: u32,
    /// Containers with an address of their own.
    addresses: u32,
    /// Host ports in use on the node.
    ports: BTreeSet<(u32, &'static str)>,
}

/// What a container requires of a node. This is the same for all containers of a revision.
#[derive(Debug)]
struct Wanted {
    reservations: Amounts,
    /// The controllers that enforce its limits.
    controllers: Controllers,
    has_address: bool,
    suitability: Suitability,
    ports: Vec<(u32, &'static str)>,
    volumes: Vec<Arc<Volume>>,
    linked: Vec<Arc<Volume>>,
    revision: Arc<Revision>,
}

impl Wanted {
    fn new(state: &State, container: &Container) -> Self {
        let limits = container.revision.resources.limits;
        Self {
            reservations: container.revision.resources.reservations,
            controllers: Controllers::matching(|controller| match controller {
                Controller::Cpu => limits.cpu_millis > 0,
                Controller::Memory => limits.memory_bytes > 0,
                Controller::Pids => container.revision.spec.pids_limit > 0,
            }),
            has_address: has_address(container),
            suitability: Suitability::new(state, container),
            ports: host_ports(container),
            volumes: state.mounted_volumes(container).cloned().collect(),
            linked: linked::volumes(state, container),
            revision: Arc::clone(&container.revision),
        }
    }
}

impl Candidate {
    /// Creates a candidate without containers.
    fn new(node: &Arc<Node>, standing: Standing) -> Self {
        let closed = match (standing.health, node.availability) {
            (Health::Down | Health::Unknown, _) => Some(Refusal::Down),
            (_, Availability::Drained) => Some(Refusal::Drained),
            (_, Availability::Cordoned) => Some(Refusal::Cordoned),
            (Health::Unsteady, _) => Some(Refusal::Unsteady),
            (Health::NotReady, _) => Some(Refusal::NotReady),
            (Health::Ready, Availability::Active) => None,
        };
        Self {
            node: Arc::clone(node),
            closed,
            is_unheard: standing.health == Health::Unknown,
            absent_controllers: standing.absent_controllers,
            reserved: Amounts::default(),
            remaining: Amounts::default(),
            containers: 0,
            addresses: 0,
            ports: BTreeSet::new(),
        }
    }

    /// Takes the resources of a container that the node already has.
    fn add(&mut self, state: &State, container: &Container) {
        self.take(successors::own_reservations(state, container), has_address(container), &host_ports(container));
    }

    /// Returns why the node cannot take a container. A round only adds containers, so a node that refuses one also
    /// refuses later ones of the same revision.
    fn refuses(&self, wanted: &Wanted, claims: &Claims) -> Option<Refusal> {
        if self.closed.is_some() {
            return self.closed;
        }
        let constraints = wanted.revision.constraints.iter();
        if let Some((at, _)) = constraints.enumerate().find(|(_, constraint)| !constraint.allows(&self.node)) {
            return Some(Refusal::Constraint(at));
        }
        if let Some(absent) = wanted.controllers.first_shared(self.absent_controllers) {
            return Some(Refusal::Controller(absent));
        }
        if let Some(unsuitable) = wanted.suitability.refuses(&self.node) {
            Some(unsuitable)
        } else if let Some(lacking) = self.lacks(wanted.reservations) {
            Some(lacking)
        } else if wanted.has_address && self.addresses >= ADDRESSES {
            Some(Refusal::Addresses)
        } else if wanted.ports.iter().any(|port| self.ports.contains(port)) {
            Some(Refusal::Port)
        } else if wanted.volumes.iter().any(|volume| volume.is_locked()) {
            Some(Refusal::VolumeLocked)
        } else if wanted.volumes.iter().any(|volume| claims.place(volume).is_some_and(|at| *at != self.node.id)) {
            Some(Refusal::Volume)
        } else if wanted.linked.iter().find_map(|volume| claims.place(volume)).is_some_and(|at| *at != self.node.id) {
            Some(Refusal::LinkedVolume)
        } else if wanted.volumes.iter().any(|volume| volume.exclusive && claims.held.contains(&volume.id)) {
            Some(Refusal::VolumeHeld)
        } else {
            None
        }
    }

    /// Returns the resource of which the node has too little left for these reservations.
    fn lacks(&self, wanted: Amounts) -> Option<Refusal> {
        let capacity = self.node.description.resources;
        // A container that reserves nothing also fits on an overcommitted node.
        let exceeds = |reserved: u64, wanted: u64, capacity: u64| wanted > 0 && reserved + wanted > capacity;
        if exceeds(self.reserved.memory_bytes, wanted.memory_bytes, capacity.memory_bytes) {
            Some(Refusal::Memory)
        } else {
            exceeds(self.reserved.cpu_millis, wanted.cpu_millis, capacity.cpu_millis).then_some(Refusal::Cpu)
        }
    }

    /// Returns the node's load for comparison: the larger of the reserved shares of CPU and memory, in thousandths,
    /// then the number of containers.
    fn load(&self) -> (u64, u32) {
        let share = |used: u64, of: u64| used.saturating_mul(1000).checked_div(of).unwrap_or(0);
        let capacity = self.node.description.resources;
        let load = share(self.remaining.cpu_millis, capacity.cpu_millis)
            .max(share(self.remaining.memory_bytes, capacity.memory_bytes));
        (load, self.containers)
    }

    fn take(&mut self, reservations: Amounts, has_address: bool, ports: &[(u32, &'static str)]) {
        self.ports.extend(ports);
        self.addresses += u32::from(has_address);
        self.reserved.cpu_millis += reservations.cpu_millis;
        self.reserved.memory_bytes += reservations.memory_bytes;
    }

    /// Adds a container that will remain to the node's load.
    fn add_load(&mut self, reservations: Amounts) {
        self.remaining.cpu_millis += reservations.cpu_millis;
        self.remaining.memory_bytes += reservations.memory_bytes;
        self.containers += 1;
    }
}

/// Where volumes are and which ones are in use, updated during the round.
#[derive(Clone, Debug, Default)]
struct Claims {
    places: BTreeMap<VolumeId, NodeId>,
    held: BTreeSet<VolumeId>,
}

impl Claims {
    fn place<'a>(&'a self, volume: &'a Volume) -> Option<&'a NodeId> {
        volume.node.as_ref().or_else(|| self.places.get(&volume.id))
    }

    fn take(&mut self, volumes: &[Arc<Volume>], node: &NodeId) {
        for volume in volumes {
            self.held.insert(volume.id.clone());
            if volume.is_local() && volume.node.is_none() {
                self.places.insert(volume.id.clone(), node.clone());
            }
        }
    }
}

fn has_address(container: &Container) -> bool {
    matches!(container.revision.spec.network(), v1::NetworkMode::Cluster | v1::NetworkMode::Unspecified)
}

/// Returns a port's protocol, which is TCP by default.
pub fn protocol(port: &v1::Port) -> v1::Protocol {
    if port.protocol() == v1::Protocol::Udp { v1::Protocol::Udp } else { v1::Protocol::Tcp }
}

/// Returns the host ports that a container needs for itself.
fn host_ports(container: &Container) -> Vec<(u32, &'static str)> {
    container.revision.node_ports().map(|port| (port.host_port, protocol_name(port))).collect()
}

/// A scheduling round: the nodes with what was placed on them, and the decisions so far.
struct Round {
    candidates: Vec<Candidate>,
    by_id: HashMap<NodeId, usize>,
    /// Indices of `candidates`, sorted by load.
    order: BTreeSet<((u64, u32), usize)>,
    /// Indices of nodes on which no container could be started lately.
    broken: Vec<usize>,
    /// The number of containers on each node, for services with pending containers.
    of_service: HashMap<ServiceId, BTreeMap<usize, ReplicaCount>>,
    /// For services with pending containers that are placed by slot.
    replicas: HashMap<ServiceId, Replicas>,
    claims: Claims,
    plan: Placements,
}

/// Decides where pending containers are placed.
#[must_use]
pub fn plan(state: &State, health: impl Fn(&NodeId) -> Health) -> Placements {
    plan_beside(state, |node| health(node).into(), |_, _, _| false)
}

/// Decides where pending containers are placed. `listens` tells whether a process of a node uses a host port.
#[must_use]
pub fn plan_beside(
    state: &State,
    standing: impl Fn(&NodeId) -> Standing,
    listens: impl Fn(&NodeId, u32, v1::Protocol) -> bool,
) -> Placements {
    let writers = Writers::new(state, &standing);
    let standing = |node: &NodeId| if writers.disregards(node) { Health::Down.into() } else { standing(node) };
    let mut heads = Vec::new();
    let mut held_back = Placements::default();
    for head in state.queue_heads() {
        match storage_obstacle(state, &writers, head) {
            None => heads.push(head),
            Some((why, _)) if why == head.status.message => {}
            Some((why, reason)) => {
                let queue = state.queue_of(head);
                held_back.refusals.extend(queue.map(|waiting| (waiting.id.clone(), why.clone(), Some(reason))));
            }
        }
    }
    if heads.is_empty() {
        return held_back;
    }
    let mut round = Round { plan: held_back, ..Round::begin(state, &heads, standing) };
    round.avoid_processes(&heads, listens);
    let undecided = heads.into_iter().filter(|head| !round.is_still_refused(state, head));
    let waiting = undecided.flat_map(|head| state.queue_of(head)).collect();
    round.place_all(state, waiting)
}

/// Says why no node may take a container for the sake of its data, however much room it has.
fn storage_obstacle<'a>(state: &State, writers: &Writers<'a>, waiting: &'a Container) -> Option<(String, Refusal)> {
    let missing = missing_data::obstacle(state, waiting).map(|why| (why, Refusal::Volume));
    missing.or_else(|| Some((writers.obstacle(waiting)?, Refusal::VolumeHeld)))
}

/// Whether a node has enough CPU and memory left for these reservations.
pub fn can_reserve(state: &State, node: &NodeId, reservations: Amounts) -> bool {
    reservations == Amounts::default()
        || state.node(node).is_some_and(|node| {
            let mut candidate = Candidate::new(node, Health::Ready.into());
            state
                .containers_on(&node.id)
                .filter(|other| other.holds_resources())
                .for_each(|other| candidate.add(state, other));
            candidate.lacks(reservations).is_none()
        })
}

/// Whether a pending container would fit on the node of another container if that one were gone.
#[must_use]
pub fn has_room_without(
    state: &State,
    gone: &Container,
    waiting: &Container,
    standing: impl Fn(&NodeId) -> Standing,
) -> bool {
    let Some(node) = gone.node.as_ref().and_then(|node| state.node(node)) else { return false };
    fits_without(state, node, standing(&node.id), gone, waiting)
        && storage_obstacle(state, &Writers::new(state, standing), waiting).is_none()
}

/// Whether a pending container would fit on a node if another container were gone, whoever else writes to its storage.
fn fits_without(state: &State, node: &Arc<Node>, standing: Standing, gone: &Container, waiting: &Container) -> bool {
    let mut candidate = Candidate::new(node, standing);
    let others = || state.containers_on(&node.id).filter(|other| other.holds_resources() && other.id != gone.id);
    others().for_each(|other| candidate.add(state, other));
    let limit = by_slot::service_of(state, waiting).and_then(|service| {
        let own = others().filter(|other| other.service == service.id).map(Arc::as_ref);
        Replicas::new(state, service, own, |_| Some(0)).limit_reached(0, Some(waiting.slot))
    });
    let is_eligible = waiting.pinned.as_ref().is_none_or(|pinned| *pinned == node.id);
    is_eligible && limit.is_none() && candidate.refuses(&Wanted::new(state, waiting), &Claims::default()).is_none()
}

impl Round {
    fn begin(state: &State, waiting: &[&Arc<Container>], standing: impl Fn(&NodeId) -> Standing) -> Self {
        let mut of_service: HashMap<ServiceId, BTreeMap<usize, ReplicaCount>> =
            waiting.iter().map(|container| (container.service.clone(), BTreeMap::new())).collect();
        let (mut candidates, mut starts) = (Vec::new(), Vec::new());
        for (at, node) in state.nodes().enumerate() {
            let mut candidate = Candidate::new(node, standing(&node.id));
            let mut own = Starts::default();
            for container in state.containers_on(&node.id) {
                own.add(container);
                if !container.holds_resources() {
                    continue;
                }
                candidate.add(state, container);
                let outlook = Outlook::of(state, container);
                if outlook == Outlook::Leaving {
                    continue;
                }
                candidate.add_load(container.revision.resources.reservations);
                if let Some(counts) = of_service.get_mut(&container.service) {
                    let count = counts.entry(at).or_default();
                    count.current += u32::from(outlook == Outlook::Current);
                    count.outdated += u32::from(outlook == Outlook::Outdated);
                }
            }
            candidates.push(candidate);
            starts.push(own);
        }
        let now = waiting.iter().map(|container| container.created_at).max().unwrap_or_default();
        let mut claims = Claims::default();
        if state.volumes().any(|volume| volume.exclusive) {
            let placed = state.nodes().flat_map(|node| state.containers_on(&node.id));
            let holders = placed.filter(|container| container.holds_resources());
            let held = holders.flat_map(|container| state.mounted_volumes(container));
            claims.held.extend(held.filter(|volume| volume.exclusive).map(|volume| volume.id.clone()));
        }
        let mut round = Self {
            by_id: candidates.iter().enumerate().map(|(at, candidate)| (candidate.node.id.clone(), at)).collect(),
            order: candidates.iter().enumerate().map(|(at, candidate)| (candidate.load(), at)).collect(),
            broken: broken(state, &starts, now),
            candidates,
            of_service,
            replicas: HashMap::new(),
            claims,
            plan: Placements::default(),
        };
        round.locate_replicas(state, waiting);
        round
    }

    /// Places or refuses these containers, oldest first.
    fn place_all(mut self, state: &State, mut waiting: Vec<&Arc<Container>>) -> Placements {
        waiting
            .sort_by(|a, b| (a.created_at, &a.service, a.slot, &a.id).cmp(&(b.created_at, &b.service, b.slot, &b.id)));
        self.place_successors(state, &mut waiting);
        self.avoid_failures(state, &waiting);
        let is_alike = |a: &&Arc<Container>, b: &&Arc<Container>| {
            (&a.revision, a.pinned.is_some()) == (&b.revision, b.pinned.is_some())
        };
        for batch in waiting.chunk_by(is_alike) {
            let wanted = Wanted::new(state, batch[0]);
            self.explain_others(batch[0], &wanted);
            let batch = &self.place_with_files(state, batch, &wanted)[..];
            let Some(first) = batch.first() else { continue };
            if let Some(service) = by_slot::service_of(state, first) {
                self.place_by_slot(self.ranking(state, service, wanted.revision.number), batch, &wanted);
                continue;
            }
            match batch {
                [only] if only.pinned.is_none() => self.place_one(only, &wanted),
                several if several[0].pinned.is_none() => self.place_several(several, &wanted),
                pinned => pinned.iter().for_each(|container| self.place_pinned(container, &wanted)),
            }
        }
        self.plan
    }

    /// Whether all nodes refuse a container, for the reasons that its status gives.
    fn is_still_refused(&self, state: &State, container: &Container) -> bool {
        if container.status.state != ContainerState::Pending || state.awaited_predecessor(container).is_some() {
            return false;
        }
        let nodes = self.candidates.len();
        let wanted = Wanted::new(state, container);
        let refusals = self.refusals(Some(container), &wanted);
        refusals.values().sum::<u32>() as usize == nodes
            && explain(nodes, &refusals, &container.revision).0 == container.status.message
            && !self.any_fits_at_home(state, container, &wanted)
    }

    fn fits(&self, at: usize, wanted: &Wanted) -> bool {
        self.candidates[at].refuses(wanted, &self.claims).is_none()
    }

    /// Returns the number of nodes that refuse a container (`None`: that of a further slot), by reason.
    fn refusals(&self, container: Option<&Container>, wanted: &Wanted) -> BTreeMap<Refusal, u32> {
        let pinned = container.and_then(|container| container.pinned.as_ref());
        let replicas = self.replicas.get(&wanted.revision.service);
        let limit = |at| replicas?.limit_reached(at, container.map(|it| it.slot)).map(Refusal::MaxPerNode);
        count(self.candidates.iter().enumerate().filter_map(|(at, candidate)| match pinned {
            Some(pinned) if *pinned != candidate.node.id => Some(Refusal::Pinned),
            _ => candidate.refuses(wanted, &self.claims).or_else(|| limit(at)),
        }))
    }

    /// Records why containers like this one, which are about to be placed, will not be on other nodes.
    fn explain_others(&mut self, container: &Container, wanted: &Wanted) {
        if container.pinned.is_some() || self.plan.elsewhere.len() >= EXPLAINED {
            return;
        }
        let refusals = self.refusals(Some(container), wanted);
        let suitable = self.candidates.len() - refusals.values().sum::<u32>() as usize;
        let others = suitable.checked_sub(1).filter(|others| *others > 0);
        let mut words = words(&refusals, &wanted.revision);
        words.extend(others.map(|others| format!("{others} also suitable")));
        if suitable > 0 && !words.is_empty() {
            self.plan.elsewhere.insert((container.service.clone(), container.revision.number), words.join("; "));
        }
    }

    /// Marks host ports as taken on nodes where processes listen on them.
    fn avoid_processes(&mut self, waiting: &[&Arc<Container>], listens: impl Fn(&NodeId, u32, v1::Protocol) -> bool) {
        let mut revisions: Vec<_> = waiting.iter().map(|container| &container.revision).collect();
        revisions.dedup();
        for port in revisions.into_iter().flat_map(|revision| revision.node_ports()) {
            for candidate in &mut self.candidates {
                if listens(&candidate.node.id, port.host_port, protocol(port)) {
                    candidate.ports.insert((port.host_port, protocol_name(port)));
                }
            }
        }
    }

    /// Ranks nodes last where a container of the same revision failed to start, and somewhat lower where other
    /// services' containers fail to start.
    fn avoid_failures(&mut self, state: &State, waiting: &[&Arc<Container>]) {
        let services: BTreeSet<_> = waiting.iter().map(|container| &container.service).collect();
        for service in services.into_iter().filter_map(|id| state.service(id)) {
            for (at, penalty) in self.penalties(state, &service.id, service.generation) {
                self.of_service.entry(service.id.clone()).or_default().entry(at).or_default().current += penalty;
            }
        }
    }

    /// Returns what failed starts add to the nodes' counts for a revision.
    fn penalties(&self, state: &State, service: &ServiceId, revision: u64) -> BTreeMap<usize, u32> {
        let failed = state.containers_of(service).filter(|container| {
            container.revision.number == revision
                && container.status.state.is_failure()
                && container.status.started_at.is_none()
        });
        let nodes = failed.filter_map(|container| self.by_id.get(container.node.as_ref()?));
        let mut penalties: BTreeMap<_, _> = nodes.map(|at| (*at, FAILED)).collect();
        for at in &self.broken {
            *penalties.entry(*at).or_default() += BROKEN_NODE_PENALTY;
        }
        penalties
    }

    fn count(&self, service: &ServiceId, at: usize) -> ReplicaCount {
        self.of_service.get(service).and_then(|counts| counts.get(&at)).copied().unwrap_or_default()
    }

    /// Places a container on a node. The caller must update the sort orders.
    fn fill(&mut self, container: &Container, wanted: &Wanted, at: usize) {
        let candidate = &mut self.candidates[at];
        candidate.take(wanted.reservations, wanted.has_address, &wanted.ports);
        candidate.add_load(wanted.reservations);
        self.claims.take(&wanted.volumes, &candidate.node.id);
        self.plan.assignments.push((container.id.clone(), candidate.node.id.clone()));
    }

    /// Updates the sort orders after a node received `more` containers of a service. `load` is the node's load before.
    fn reorder(&mut self, service: &ServiceId, at: usize, load: (u64, u32), more: u32) {
        self.order.remove(&(load, at));
        self.order.insert((self.candidates[at].load(), at));
        self.of_service.entry(service.clone()).or_default().entry(at).or_default().current += more;
    }

    fn give(&mut self, container: &Container, wanted: &Wanted, at: usize) {
        let load = self.candidates[at].load();
        self.fill(container, wanted, at);
        self.reorder(&container.service, at, load, 1);
    }

    /// Places a single container: on the least loaded suitable node without containers of its service, if there is one.
    fn place_one(&mut self, container: &Container, wanted: &Wanted) {
        let mut best = None;
        for (load, at) in &self.order {
            let count = self.count(&container.service, *at);
            let rank = (count, *load, *at);
            if best.is_none_or(|known| rank < known) && self.fits(*at, wanted) {
                best = Some(rank);
                if count == ReplicaCount::default() {
                    break;
                }
            }
        }
        match best {
            Some((_, _, at)) => self.give(container, wanted, at),
            None => self.refuse(&[container], wanted),
        }
    }

    /// Places several containers of the same revision. A node that refuses one refuses the others too.
    fn place_several(&mut self, containers: &[&Arc<Container>], wanted: &Wanted) {
        let service = &containers[0].service;
        let all = self.order.iter().map(|(load, at)| Reverse((self.count(service, *at), *load, *at)));
        let mut heap: BinaryHeap<_> = all.collect();
        // Each node's load before, and how many containers it received. The sort orders are updated once at the end.
        let mut filled = HashMap::<usize, ((u64, u32), u32)>::new();
        let mut rest = containers;
        while let Some((container, others)) = rest.split_first() {
            while let Some(Reverse((_, _, at))) = heap.peek()
                && !self.fits(*at, wanted)
            {
                heap.pop();
            }
            let Some(mut top) = heap.peek_mut() else { break };
            let Reverse((count, load, at)) = *top;
            filled.entry(at).or_insert((load, 0)).1 += 1;
            self.fill(container, wanted, at);
            *top = Reverse((ReplicaCount { current: count.current + 1, ..count }, self.candidates[at].load(), at));
            rest = others;
        }
        for (at, (load, more)) in filled {
            self.reorder(service, at, load, more);
        }
        if !rest.is_empty() {
            let refused: Vec<&Container> = rest.iter().map(|container| &***container).collect();
            self.refuse(&refused, wanted);
        }
    }

    /// Places a container that is bound to a node.
    fn place_pinned(&mut self, container: &Container, wanted: &Wanted) {
        let at = container.pinned.as_ref().and_then(|node| self.by_id.get(node)).copied();
        match at {
            Some(at) if self.fits(at, wanted) => {
                self.give(container, wanted, at);
            }
            _ => self.refuse(&[container], wanted),
        }
    }

    fn refuse(&mut self, containers: &[&Container], wanted: &Wanted) {
        let refusals = self.refusals(containers.first().copied(), wanted);
        let (message, reason) = explain(self.candidates.len(), &refusals, &wanted.revision);
        let refused = containers.iter().map(|container| (container.id.clone(), message.clone(), reason));
        self.plan.refusals.extend(refused);
    }
}

/// How starting containers went on a node.
#[derive(Default)]
struct Starts<'a> {
    /// When the newest container that started was created.
    last: Option<Timestamp>,
    /// Containers that could not be started.
    failed: Vec<&'a Container>,
}

impl<'a> Starts<'a> {
    fn add(&mut self, container: &'a Container) {
        if container.status.started_at.is_some() {
            self.last = self.last.max(Some(container.created_at));
        } else if container.status.state.is_failure() {
            self.failed.push(container);
        }
    }
}

/// Returns the nodes that probably have a problem with starting containers: a container could not be started there that
/// has started on another node, and none has started there since. A service that starts nowhere is itself the problem.
fn broken<'a>(state: &'a State, starts: &[Starts<'a>], now: Timestamp) -> Vec<usize> {
    // The nodes on which each revision has started.
    let mut started = BTreeMap::<(&ServiceId, u64), BTreeSet<&NodeId>>::new();
    let mut broken = Vec::new();
    for (at, Starts { last, failed }) in starts.iter().enumerate() {
        let recent = failed.iter().copied().filter(|failed| {
            Some(failed.created_at) > *last && now.since(failed.created_at) < SUSPECTED && failed.node.is_some()
        });
        for failed in recent {
            let nodes = started.entry((&failed.service, failed.revision.number)).or_insert_with(|| {
                let has_started = |other: &&Arc<Container>| {
                    other.revision.number == failed.revision.number && other.status.started_at.is_some()
                };
                let started = state.containers_of(&failed.service).filter(has_started);
                started.filter_map(|other| other.node.as_ref()).collect()
            });
            if nodes.iter().any(|node| Some(*node) != failed.node.as_ref()) {
                broken.push(at);
                break;
            }
        }
    }
    broken
}
