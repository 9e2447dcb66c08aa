//! The network directory: what agents need to connect containers, derived from the state. It has the services with
//! their endpoints, and the nodes with their subnets. One task maintains it for all sessions. Each session fetches the
//! changes since its last update, at a cost that depends on the number of changes, not on the directory's size.

mod refusal;
mod split;
#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use imbl::OrdMap;
use tokio::sync::watch;
use warren_proto::v1;
use warren_spec::{Overlay, Stack};
use warren_watchdog::vital;

use self::{refusal::refusal, split::Split};
use crate::{
    control::liveness::Liveness,
    ids::{ContainerId, IngressId, NodeId, ServiceId},
    messages::convert::{ipv6_for_ports, text},
    state::{Container, ContainerChange, ContainerState, Desired, Ingress, Mode, Node, SCHEMA_21, Service, State},
    store::Store,
};

/// Pause after an update of the nodes. The changes within it become one update.
const QUIET: Duration = Duration::from_millis(10);
/// Pause after a look at the state that has found nothing new, for each node, up to [`QUIET`].
const PAUSE_PER_NODE: Duration = Duration::from_micros(100);
/// Pause after a change of ingresses, for each that exists, and its maximum. Nodes rebuild all their routes for an
/// update, so a series of changes takes linear time only if its batches grow with the number of ingresses.
const PAUSE_PER_INGRESS: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of removed objects to keep, for sessions that have not received the removal yet.
const TOMBSTONES: usize = 10_000;
/// TTL of DNS records (`warren_dns`), which may contain the containers' own addresses.
pub(crate) const DNS_TTL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ObjectKey {
    Service(ServiceId),
    Node(NodeId),
    Ingress(IngressId),
}

/// The directory at one moment. Cheap to clone, as the large tables are persistent maps.
#[derive(Clone, Debug, Default)]
pub(crate) struct Directory {
    /// The number of changes so far.
    sequence: u64,
    /// The number of each object's latest change, including removed objects, and the reverse mapping.
    latest: OrdMap<ObjectKey, u64>,
    order: OrdMap<u64, ObjectKey>,
    services: OrdMap<ServiceId, Arc<v1::ServiceEntry>>,
    nodes: OrdMap<NodeId, Arc<v1::NodeEntry>>,
    ingresses: OrdMap<IngressId, Arc<Ingress>>,
    /// The versions of the services that the entries were made from.
    versions: OrdMap<ServiceId, u64>,
    /// Nodes that are down, whose containers are not endpoints. Empty on followers: only the leader tracks the nodes'
    /// health.
    down: BTreeSet<NodeId>,
    /// Whether a service is in another stack than `default`.
    has_stacks: bool,
    /// A session at a position before this one must be sent the complete directory.
    forgotten: u64,
    /// Draining containers, each with the position as of which it is no longer an endpoint.
    draining: BTreeMap<ContainerId, Position>,
}

/// Size in bytes at which a part of an update ends: the object that reaches it is the part's last.
const PART: usize = 16 * 1024;

/// The number of the last change that a session has been sent.
pub(crate) type Position = u64;

impl Directory {
    fn touch(&mut self, key: ObjectKey) {
        self.sequence += 1;
        if let Some(before) = self.latest.insert(key.clone(), self.sequence) {
            self.order.remove(&before);
        }
        self.order.insert(self.sequence, key);
    }

    /// Updates the directory, which was made from the state `old`, to the state `new`.
    pub(crate) fn update(&mut self, old: &State, new: &State) {
        let mut stale: BTreeSet<ServiceId> = match new.changes_since(old.revision()) {
            Some(changes) => changes
                .filter_map(|(_, change)| match change {
                    // A container without a node has never been an endpoint.
                    ContainerChange::Changed(container) => container.node.is_some().then(|| container.service.clone()),
                    ContainerChange::Deleted(_, service, _) => Some(service.clone()),
                })
                .collect(),
            None => self.services.keys().cloned().collect(),
        };
        let changed = |service: &&Arc<Service>| self.versions.get(&service.id) != Some(&new.version_of(service));
        stale.extend(new.services().filter(changed).map(|service| service.id.clone()));
        stale.extend(self.services.keys().filter(|id| new.service(id).is_none()).cloned());
        stale.extend(Split::changed(old, new).cloned());
        // That depends on the nodes of volumes too.
        let sleeps_otherwise =
            |service: &&Service| self.services.get(&service.id).is_some_and(|known| known.sleep != sleep(new, service));
        stale.extend(new.autoscaled().map(|(service, _)| service).filter(sleeps_otherwise).map(|it| it.id.clone()));
        let has_stacks = new.services().any(|service| !service.stack.is_default());
        if std::mem::replace(&mut self.has_stacks, has_stacks) != has_stacks || old.schema() != new.schema() {
            stale.extend(self.services.keys().cloned());
        }
        let gone: Vec<_> = self.nodes.keys().filter(|id| new.node(id).is_none()).cloned().collect();
        for id in gone {
            self.nodes.remove(&id);
            self.touch(ObjectKey::Node(id));
        }
        let has_same_settings = old.overlay() == new.overlay() && old.schema() == new.schema();
        for node in new.nodes() {
            if has_same_settings && old.node(&node.id).is_some_and(|known| Arc::ptr_eq(known, node)) {
                continue;
            }
            let entry = node_entry(new, node);
            if self.nodes.get(&node.id).is_none_or(|known| **known != entry) {
                self.nodes.insert(node.id.clone(), Arc::new(entry));
                self.touch(ObjectKey::Node(node.id.clone()));
                // Containers in the host network have the node's address.
                stale.extend(new.containers_on(&node.id).map(|container| container.service.clone()));
            }
        }
        self.renew(new, stale);
        if !new.has_ingresses_of(old) {
            self.renew_ingresses(new);
        }
        self.forget();
        self.note_draining(old, new);
    }

    fn renew_ingresses(&mut self, new: &State) {
        let served = served_ingresses(new);
        let gone: Vec<_> = self.ingresses.keys().filter(|id| !served.contains_key(*id)).cloned().collect();
        for id in gone {
            self.ingresses.remove(&id);
            self.touch(ObjectKey::Ingress(id));
        }
        for (id, ingress) in served {
            if self.ingresses.get(&id) != Some(&ingress) {
                self.ingresses.insert(id.clone(), ingress);
                self.touch(ObjectKey::Ingress(id));
            }
        }
    }

    /// Records the position of containers that have begun to drain. Must be called after their endpoints were removed.
    fn note_draining(&mut self, old: &State, new: &State) {
        let Some(changes) = new.changes_since(old.revision()) else {
            self.draining.retain(|id, _| new.container(id).is_some());
            new.containers().for_each(|container| self.note(container));
            return;
        };
        for (_, change) in changes {
            match change {
                ContainerChange::Changed(container) => self.note(container),
                ContainerChange::Deleted(id, ..) => drop(self.draining.remove(id)),
            }
        }
    }

    fn note(&mut self, container: &Container) {
        if container.desired == Desired::Draining && !container.status.state.is_terminal() {
            self.draining.entry(container.id.clone()).or_insert(self.sequence);
        } else {
            self.draining.remove(&container.id);
        }
    }

    /// Returns the draining containers, each with the position as of which it is no longer an endpoint.
    pub(crate) fn draining(&self) -> impl Iterator<Item = (&ContainerId, Position)> {
        self.draining.iter().map(|(id, position)| (id, *position))
    }

    pub(crate) fn is_draining(&self, id: &ContainerId) -> bool {
        self.draining.contains_key(id)
    }

    /// Sets which nodes are down, and updates the services with containers on them.
    fn set_down(&mut self, state: &State, down: BTreeSet<NodeId>) {
        if down == self.down {
            return;
        }
        let changed = down.symmetric_difference(&self.down);
        let stale =
            changed.flat_map(|node| state.containers_on(node)).map(|container| container.service.clone()).collect();
        self.down = down;
        self.renew(state, stale);
        self.forget();
    }

    /// Rebuilds the entries of these services.
    fn renew(&mut self, new: &State, stale: BTreeSet<ServiceId>) {
        for id in stale {
            let Some(service) = new.service(&id) else {
                self.versions.remove(&id);
                if self.services.remove(&id).is_some() {
                    self.touch(ObjectKey::Service(id));
                }
                continue;
            };
            self.versions.insert(id.clone(), new.version_of(service));
            let mut entry = service_entry(new, service, &self.down);
            if self.has_stacks {
                entry.other_addresses = other_addresses(new, service, &entry);
            }
            if self.services.get(&id).is_none_or(|known| **known != entry) {
                self.services.insert(id.clone(), Arc::new(entry));
                self.touch(ObjectKey::Service(id));
            }
        }
    }

    fn is_gone(&self, key: &ObjectKey) -> bool {
        match key {
            ObjectKey::Service(id) => !self.services.contains_key(id),
            ObjectKey::Node(id) => !self.nodes.contains_key(id),
            ObjectKey::Ingress(id) => !self.ingresses.contains_key(id),
        }
    }

    fn forget(&mut self) {
        let present = self.services.len() + self.nodes.len() + self.ingresses.len();
        while self.latest.len() > present + TOMBSTONES {
            let oldest = self.order.iter().find(|(_, key)| self.is_gone(key)).map(|(at, key)| (*at, key.clone()));
            let Some((at, key)) = oldest else { return };
            self.order.remove(&at);
            self.latest.remove(&key);
            self.forgotten = at;
        }
    }

    /// Returns the number of the latest change: the position of a session that is up to date.
    pub(crate) fn position(&self) -> Position {
        self.sequence
    }

    /// Returns the changes since a session's position, in parts; none if nothing has changed. The last part contains
    /// the new position. Updates are split because a connection keeps a buffer as large as the largest message that it
    /// ever sent, and there are thousands of connections.
    pub(super) fn updates_since(&self, since: Option<Position>) -> impl Iterator<Item = v1::NetworkUpdate> + Send {
        let since = since.filter(|since| *since >= self.forgotten);
        let mut complete = since.is_none();
        let first = since.map_or(0, |since| since + 1);
        let is_needed = move |key: &&ObjectKey| since.is_some() || !self.is_gone(key);
        let mut keys = self.order.range(first..).map(|(_, key)| key).filter(is_needed).peekable();
        std::iter::from_fn(move || {
            if keys.peek().is_none() && !complete {
                return None;
            }
            let mut part = v1::NetworkUpdate { complete: std::mem::take(&mut complete), ..Default::default() };
            let mut size = 0;
            while size < PART
                && let Some(key) = keys.next()
            {
                size += self.add_to(key, &mut part);
            }
            part.more = keys.peek().is_some();
            part.version = if part.more { 0 } else { self.sequence };
            Some(part)
        })
    }

    /// Adds an object's entry, or its removal, to a part. Returns the size in bytes.
    fn add_to(&self, key: &ObjectKey, part: &mut v1::NetworkUpdate) -> usize {
        match key {
            ObjectKey::Service(id) => match self.services.get(id) {
                Some(entry) => add(&mut part.services, v1::ServiceEntry::clone(entry)),
                None => add(&mut part.removed_services, id.to_string()),
            },
            ObjectKey::Node(id) => match self.nodes.get(id) {
                Some(entry) => add(&mut part.nodes, v1::NodeEntry::clone(entry)),
                None => add(&mut part.removed_nodes, id.to_string()),
            },
            ObjectKey::Ingress(id) => match self.ingresses.get(id) {
                Some(ingress) => add(&mut part.ingresses, ingress_entry(ingress)),
                None => add(&mut part.removed_ingresses, id.to_string()),
            },
        }
    }
}

fn add<T: prost::Message>(to: &mut Vec<T>, item: T) -> usize {
    let size = item.encoded_len();
    to.push(item);
    size
}

fn service_entry(state: &State, service: &Service, down: &BTreeSet<NodeId>) -> v1::ServiceEntry {
    let isolation = v1::ServiceEntry {
        id: service.id.to_string(),
        name: service.qualified_name(),
        allow_from: service.spec.allow_from.clone(),
        networks: service.spec.networks.clone(),
        internal: service.spec.internal,
        stop_rules: stop_rules(service),
        ..Default::default()
    };
    if service.spec.mode == Mode::Job {
        // A job gets no traffic. Its entry tells nodes to which stack and networks its containers belong.
        return isolation;
    }
    let is_up = |container: &&Arc<Container>| !container.node.as_ref().is_some_and(|node| down.contains(node));
    let phase = state.phase_of(&service.id);
    let takes_clients = |container: &Container| match phase {
        v1::ScalingPhase::Awake => true,
        // Any other would refuse the clients that have waited for it.
        v1::ScalingPhase::Waking => container.status.answers(),
        _ => false,
    };
    let reached = state.containers_of(&service.id).filter(|container| takes_clients(container) && is_up(container));
    let mut endpoints: Vec<_> =
        reached.filter_map(|it| Some((it.revision.number, endpoint(state, service, it)?))).collect();
    if let Some(split) = Split::of(state, &service.id) {
        split.weigh(&mut endpoints);
    }
    // Of two containers in a slot, the healthy one comes first, then the newer one: the slot's DNS name resolves to the
    // first.
    let age = |endpoint: &v1::Endpoint| {
        state
            .container(&ContainerId::from(endpoint.container_id.clone()))
            .map(|container| Reverse(container.created_at))
    };
    endpoints.sort_by_cached_key(|(_, it)| (it.slot, !it.healthy, age(it), it.container_id.clone()));
    let (standby, endpoints) = endpoints.into_iter().map(|(_, it)| it).partition(|it| it.weight == Some(0));
    let (mut ports, mut loopback_ports) = (service.spec.ports.clone(), Vec::new());
    for port in ports.iter_mut().filter(|port| !port.host_ip.is_empty()) {
        loopback_ports.push(port.clone());
        (port.host_port, port.host_ip) = (0, String::new());
    }
    // An agent of an earlier release could not read its cache with these fields, and nothing tells it who has been ready.
    let is_decided = state.schema() >= SCHEMA_21;
    let refusal = refusal(state, service, down).filter(|_| is_decided);
    v1::ServiceEntry {
        is_expected: is_decided && refusal.is_none() && !service.spec.may_sleep(),
        refusal: refusal.unwrap_or_default(),
        virtual_addresses: text(state.virtual_addresses_of(service)),
        endpoint_mode: service.spec.endpoint_mode,
        ports,
        loopback_ports,
        endpoints,
        standby,
        aliases: service.spec.aliases.clone(),
        serve_unready: service.spec.serve_unready,
        scaling_duty: scaling_duty(state, service).map(Into::into),
        sleep: sleep(state, service),
        start_rules: start_rules(state, service),
        prefer_local: service.spec.prefer_local,
        ipv6_for_ports: ipv6_for_ports(&service.spec.container, &service.spec.ports),
        ..isolation
    }
}

fn start_rules(state: &State, service: &Service) -> Option<v1::StartRules> {
    // Until then the state cannot say that a container is starting, so a deployment would not wait for it.
    if state.schema() < SCHEMA_21 {
        return None;
    }
    let listened_ports = state.listened_ports(&service.id);
    Some(v1::StartRules {
        timeout: Some(service.spec.update_policy().progress_deadline.into()),
        has_been_ready: listened_ports.is_some(),
        listened_ports: listened_ports.unwrap_or_default().to_vec(),
    })
}

fn stop_rules(service: &Service) -> Option<v1::StopRules> {
    let spec = &service.spec;
    let is_cached = has_cached_addresses(spec.endpoint_mode(), &spec.ports);
    let rules = v1::StopRules {
        depends_on: spec.depends_on.iter().map(|dependency| service.stack.qualify(&dependency.name)).collect(),
        drain_delay: spec.drain_delay.or(is_cached.then(|| DNS_TTL.into())),
    };
    (rules != v1::StopRules::default()).then_some(rules)
}

/// Whether clients get the containers' own addresses from DNS. Named ports have SRV records, which point to those.
pub(crate) fn has_cached_addresses(mode: v1::EndpointMode, ports: &[v1::Port]) -> bool {
    mode == v1::EndpointMode::Dnsrr || ports.iter().any(|port| !port.name.is_empty())
}

fn scaling_duty(state: &State, service: &Service) -> Option<v1::ScalingDuty> {
    service.spec.autoscale?;
    Some(if state.holds_clients(service) {
        v1::ScalingDuty::HoldClients
    } else if service.spec.may_sleep() {
        v1::ScalingDuty::ReportIdleness
    } else {
        v1::ScalingDuty::ReportLoad
    })
}

fn sleep(state: &State, service: &Service) -> Option<v1::SleepStatus> {
    let scaling = state.scaling(&service.id).filter(|_| service.spec.may_sleep())?;
    let is_asleep = matches!(scaling.phase, v1::ScalingPhase::FallingAsleep | v1::ScalingPhase::Asleep);
    Some(v1::SleepStatus {
        sleeps_well: is_asleep && can_wake(state, service),
        idle_after: service.spec.autoscale?.idle_after,
        ..Default::default()
    })
}

/// Whether nothing is known that keeps a service from waking, or those that it depends on. They have no cycle.
fn can_wake(state: &State, service: &Service) -> bool {
    let mut dependencies =
        service.spec.depends_on.iter().filter_map(|it| state.service_named(&service.stack, &it.name));
    state.obstacle_to_waking(service).is_none()
        && state.scaling(&service.id).is_none_or(|scaling| scaling.refusal.is_none())
        && dependencies.all(|dependency| !dependency.spec.may_sleep() || can_wake(state, dependency))
}

/// Returns the addresses that a service's containers may be using besides those of its endpoints.
fn other_addresses(state: &State, service: &Service, entry: &v1::ServiceEntry) -> Vec<String> {
    let listed: BTreeSet<_> =
        entry.endpoints.iter().chain(&entry.standby).flat_map(|endpoint| &endpoint.addresses).collect();
    let containers = state.containers_of(&service.id).filter(|container| container.holds_resources());
    let addresses = containers.flat_map(|container| &container.status.addresses).map(ToString::to_string);
    addresses.filter(|address| !listed.contains(address)).collect()
}

/// Returns a container's endpoint; `None` if it must not or cannot receive connections.
fn endpoint(state: &State, service: &Service, container: &Container) -> Option<v1::Endpoint> {
    if container.desired != Desired::Running || container.status.state != ContainerState::Running {
        return None;
    }
    let node = container.node.as_ref()?;
    let (status, serves) = (&container.status, container.status.serves());
    let is_led_to = |address: &&IpAddr| !serves || status.serves_at(**address);
    let addresses = match container.revision.spec.network() {
        v1::NetworkMode::Host => text(state.node(node)?.description.address.iter().filter(is_led_to)),
        _ => text(status.addresses.iter().filter(is_led_to)),
    };
    (!addresses.is_empty()).then(|| v1::Endpoint {
        container_id: container.id.to_string(),
        slot: container.slot,
        node_id: node.to_string(),
        addresses,
        healthy: serves,
        own_ports: (container.revision.ports != service.spec.ports)
            .then(|| v1::EndpointPorts { ports: container.revision.ports.clone() }),
        revision: 0,
        weight: None,
    })
}

/// Returns the ingresses as nodes get them. The ACME challenges of a standalone certificate are sent as an ingress
/// without rules, so that agents that do not know certificate objects can answer them.
fn served_ingresses(state: &State) -> BTreeMap<IngressId, Arc<Ingress>> {
    let ingresses = state.ingresses().map(|ingress| {
        let mut served = Arc::clone(ingress);
        let shared = ingress.certificate().and_then(|name| state.certificate_named(&ingress.stack, name));
        if shared.is_some_and(|certificate| certificate.is_from_acme())
            && let Some(tls) = &mut Arc::make_mut(&mut served).spec.tls
        {
            // With `auto_issue`, nodes do not report the certificate as missing while it is being requested.
            tls.auto_issue = true;
        }
        (ingress.id.clone(), served)
    });
    let requested = state.certificates().filter(|certificate| !certificate.certification.challenges.is_empty());
    let challenged = requested.map(|certificate| {
        let id = IngressId::from(certificate.id.as_str());
        let (created_at, updated_at) = (certificate.created_at, certificate.updated_at);
        let (spec, certification) = (v1::IngressSpec::default(), certificate.certification.clone());
        let (stack, version) = (Stack::DEFAULT, certificate.version);
        (
            id.clone(),
            Arc::new(Ingress {
                id,
                stack,
                version,
                created_at,
                updated_at,
                spec,
                is_paused_by_operator: false,
                certification,
            }),
        )
    });
    ingresses.chain(challenged).collect()
}

fn ingress_entry(ingress: &Ingress) -> v1::IngressEntry {
    v1::IngressEntry {
        id: ingress.id.to_string(),
        created_at: Some(ingress.created_at.to_proto()),
        spec: Some(ingress.qualified_spec()),
        challenges: ingress.certification.challenges.clone().into_iter().collect(),
    }
}

fn node_entry(state: &State, node: &Node) -> v1::NodeEntry {
    let overlay = state.overlay_of(node);
    v1::NodeEntry {
        id: node.id.to_string(),
        hostname: node.description.hostname.clone(),
        address: node.description.address.map(|address| address.to_string()).unwrap_or_default(),
        subnets: text(state.subnets_of(node)),
        wireguard_public_key: match overlay {
            Overlay::WireGuard => node.description.wireguard_public_key.clone(),
            Overlay::Vxlan => String::new(),
        },
        supports_stacks: true,
        passes_nat: state.schema() >= SCHEMA_21 && node.agent_schema.is_some_and(|schema| schema.get() >= SCHEMA_21),
        overlay: state.overlay().map(v1::Overlay::from).unwrap_or_default().into(),
        public_address: node.description.public_address.map(|address| address.to_string()).unwrap_or_default(),
    }
}

/// The revision of the state that the directory reflects, and the directory's position.
pub(crate) type Followed = (u64, Position);

/// Returns the revision of the state that a node's directory must reflect before the node gets these assignments. A
/// container needs the networks of its service, the names of all that were applied with it, and the endpoints of those
/// that it has waited for.
pub(super) fn revision_for(assignments: &v1::Assignments, state: &State) -> u64 {
    let started = assignments.changed.iter().filter(|it| it.desired_state() == v1::ContainerState::Running);
    let services = started.filter_map(|it| state.service(&it.service_id.as_str().into()));
    services.map(|it| if it.spec.depends_on.is_empty() { it.version } else { state.revision() }).max().unwrap_or(0)
}

/// Maintains the directory of the store's state until the store is dropped. While this manager leads, the directory
/// also reflects which nodes are down.
pub(super) fn keep(
    store: &Store,
    liveness: Liveness,
    leads: watch::Receiver<bool>,
) -> (watch::Receiver<Directory>, watch::Receiver<Followed>) {
    /// Interval of the check for nodes that went down: missing heartbeats cause no notification.
    const POLL_INTERVAL: Duration = Duration::from_secs(1);
    let mut views = store.watch();
    let mut known = views.borrow_and_update().clone();
    let mut directory = Directory::default();
    directory.update(&State::default(), &known);
    let (sender, receiver) = watch::channel(directory.clone());
    let (follows, followed) = watch::channel((known.revision(), directory.sequence));
    tokio::spawn(vital(async move {
        let mut heard = liveness.watch();
        loop {
            tokio::select! {
                changed = views.changed() => if changed.is_err() { return },
                changed = heard.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
            let state = views.borrow_and_update().clone();
            heard.borrow_and_update();
            // A draining container may never have been an endpoint; then only `draining` has changed.
            let before = (directory.sequence, directory.draining.clone());
            let ingresses = directory.ingresses.clone();
            directory.update(&known, &state);
            known = state;
            let nodes = known.nodes().count();
            // If most nodes were down, their network was the cause, and they come back together.
            let most_were = known.nodes().filter(|node| known.is_down(&node.id)).count() * 2 > nodes;
            let was_down = |node: &Node| !most_were && known.is_down(&node.id);
            let is_down = |node: &&Arc<Node>| !liveness.may_serve(&node.id, was_down(node), nodes);
            let down = known.nodes().filter(is_down).map(|node| node.id.clone());
            let down = if *leads.borrow() { down.collect() } else { BTreeSet::new() };
            directory.set_down(&known, down);
            let has_changed = (directory.sequence, &directory.draining) != (before.0, &before.1);
            if has_changed {
                sender.send_replace(directory.clone());
            }
            // Sent even if the directory has not changed, as with most revisions: others wait on this channel until a
            // revision is processed.
            follows.send_replace((known.revision(), directory.sequence));
            if sender.is_closed() {
                return;
            }
            tokio::time::sleep(if has_changed { QUIET } else { QUIET.min(PAUSE_PER_NODE * nodes as u32) }).await;
            if !directory.ingresses.ptr_eq(&ingresses) {
                let count = u32::try_from(ingresses.len()).unwrap_or(u32::MAX);
                tokio::time::sleep(PAUSE_PER_INGRESS.saturating_mul(count).min(MAX_PAUSE)).await;
            }
        }
    }));
    (receiver, followed)
}
