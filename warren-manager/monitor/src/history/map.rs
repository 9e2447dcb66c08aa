//! Answers `GetServiceMap`: the connections from and to the services of a stack.
//!
//! An edge is made of a service's totals: those of one peer, or those of the ingress. Clients count their connections,
//! so the edges into a stack are found by reading the services of all stacks. A connection that is open but has no
//! traffic in the window makes an *idle* edge.
//!
//! The figures of an edge are those of the window. Its fault is that of the present.

use std::collections::{BTreeMap, BTreeSet};

use warren_findings::Evidence;
use warren_findings::LOCALHOST;
use warren_manager_state::{Service, State, ids::ServiceId};
use warren_proto::v1::{self, MapVertexKind};
use warren_spec::Stack;
use warren_telemetry::stacks;

use super::{
    entity::Entity,
    excerpt::Excerpt,
    intake::service_of,
    quantity::{OTHER, Quantity, is_outside_host},
    sums::{Count, Sums},
};

/// The peer that nodes report for outside addresses without a name.
const EXTERNAL: &str = "external";

/// The counters of failures, by their keys in `MapEdge.failures`.
const FAILURE_KEYS: [(&str, Count); 5] = [
    ("5xx", Count::Failed),
    ("refused", Count::Refused),
    ("timeout", Count::TimedOut),
    ("unreachable", Count::Unreachable),
    ("unanswered", Count::Unanswered),
];

/// An end of an edge.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Vertex<'a> {
    Ingress,
    /// A peer that is no service of the cluster.
    Outside(Box<str>),
    Service {
        stack: &'a Stack,
        name: &'a str,
    },
}

/// A client, and what it connects to.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Edge<'a> {
    from: Vertex<'a>,
    to: Vertex<'a>,
}

/// The traffic of an edge in the window.
#[derive(Debug, Default)]
struct EdgeSums {
    /// From the ingress, its requests too.
    connections: Sums,
    /// The requests of a service.
    calls: Sums,
}

// === impl Excerpt ===

impl Excerpt<'_> {
    /// Returns the other services that have sent requests to a service.
    pub fn callers(&self, callee: &Service) -> BTreeSet<ServiceId> {
        let name = callee.qualified_name();
        let admits_other_stacks = !callee.spec.allow_from.is_empty();

        let mut callers = BTreeSet::new();
        for other in self.present.state.services() {
            let may_reach_callee = admits_other_stacks || other.stack == callee.stack;
            if !may_reach_callee || other.id == callee.id {
                continue;
            }
            let calls = Quantity::Calls(stacks::relative_name(&other.stack, &name).into());
            if !self.totals(other, |quantity| *quantity == calls).is_empty() {
                callers.insert(other.id.clone());
            }
        }
        callers
    }

    /// Returns the map of a stack: its services, and all edges with an end among them.
    pub fn map(&self, stack: &Stack) -> v1::GetServiceMapResponse {
        let mut traffic = self.edges_with_traffic(stack);
        for edge in self.open_edges(stack) {
            traffic.entry(edge).or_default();
        }

        let mut vertices = BTreeMap::new();
        for service in self.present.state.services().filter(|service| service.stack == *stack) {
            let vertex = Vertex::of(service);
            vertices.insert(vertex.id(), vertex.to_proto(stack));
        }
        for vertex in traffic.keys().flat_map(|edge| [&edge.from, &edge.to]) {
            vertices.entry(vertex.id()).or_insert_with(|| vertex.to_proto(stack));
        }

        let evidence = self.recording.evidence(self.present);
        let seconds = self.covered_seconds();
        let mut edges: Vec<_> = traffic.iter().map(|(edge, sums)| edge.to_proto(sums, seconds, &evidence)).collect();
        edges.sort_by(|left, right| (&left.from, &left.to).cmp(&(&right.from, &right.to)));

        v1::GetServiceMapResponse {
            vertices: vertices.into_values().collect(),
            edges,
            gaps: self.gaps(&[Entity::Stack(stack.clone())]),
        }
    }

    /// Returns the edges of a stack that had traffic in the window.
    fn edges_with_traffic(&self, stack: &Stack) -> BTreeMap<Edge<'_>, EdgeSums> {
        let state = self.present.state;
        let mut traffic = BTreeMap::<Edge<'_>, EdgeSums>::new();
        for service in state.services() {
            for total in self.totals(service, |quantity| Edge::of(state, stack, service, quantity).is_some()) {
                let Some(edge) = Edge::of(state, stack, service, total.quantity) else { continue };
                let sums = traffic.entry(edge).or_default();
                match total.quantity {
                    Quantity::Calls(_) => sums.calls.merge(&total.sums),
                    _ => sums.connections.merge(&total.sums),
                }
            }
        }
        traffic
    }

    /// Returns the edges of a stack for which reporting nodes still have series.
    ///
    /// The archive may know nothing of them: a pool of connections may have been idle since before this manager led.
    fn open_edges(&self, stack: &Stack) -> Vec<Edge<'_>> {
        let state = self.present.state;
        let mut edges = Vec::new();
        for reporter in self.recording.nodes.values() {
            if !reporter.telemetry.is_current(self.present.now) {
                continue;
            }
            for (labels, quantity) in reporter.intake.edges() {
                let Some(service) = service_of(state, labels) else { continue };
                let Some(edge) = Edge::of(state, stack, service, &quantity) else { continue };
                if !edge.to.is_deleted_service() {
                    edges.push(edge);
                }
            }
        }
        edges
    }
}

// === impl Vertex ===

impl<'a> Vertex<'a> {
    fn of(service: &'a Service) -> Self {
        Self::Service { stack: &service.stack, name: &service.spec.name }
    }

    fn is_in(&self, wanted: &Stack) -> bool {
        matches!(self, Self::Service { stack, .. } if *stack == wanted)
    }

    /// Whether this is a peer that is named like a service, although there is none.
    fn is_deleted_service(&self) -> bool {
        let Self::Outside(name) = self else { return false };
        let stands_for_many = matches!(&**name, EXTERNAL | OTHER);
        !stands_for_many && !is_outside_host(name)
    }

    /// Returns the id by which edges refer to it.
    fn id(&self) -> String {
        match self {
            Self::Ingress => "ingress".to_owned(),
            Self::Outside(name) => format!("outside:{name}"),
            Self::Service { stack, name } => format!("service:{stack}/{name}"),
        }
    }

    /// Describes it for the map of the stack `own`.
    fn to_proto(&self, own: &Stack) -> v1::MapVertex {
        let (kind, name, stack) = match self {
            Self::Ingress => (MapVertexKind::Ingress, "ingress", ""),
            Self::Outside(name) => (MapVertexKind::Outside, &**name, ""),
            Self::Service { stack, name } if *stack == own => (MapVertexKind::Service, *name, stack.as_str()),
            Self::Service { stack, name } => (MapVertexKind::ForeignService, *name, stack.as_str()),
        };
        v1::MapVertex { id: self.id(), kind: kind.into(), name: name.to_owned(), stack: stack.to_owned() }
    }
}

// === impl Edge ===

impl<'a> Edge<'a> {
    /// Returns the edge that a service's quantity is about, if there is one and it has an end in a stack.
    fn of(state: &'a State, stack: &Stack, service: &'a Service, quantity: &Quantity) -> Option<Self> {
        let edge = match quantity {
            Quantity::Requests | Quantity::Streams => Self { from: Vertex::Ingress, to: Vertex::of(service) },
            Quantity::Peer(peer) | Quantity::Calls(peer) if &**peer != LOCALHOST => {
                let (peer_stack, peer_name) = service.stack.resolve(peer);
                let to = match state.service_named(&peer_stack, peer_name) {
                    Some(known) => Vertex::of(known),
                    None => Vertex::Outside(peer.clone()),
                };
                Self { from: Vertex::of(service), to }
            }
            _ => return None,
        };
        let is_of_stack = edge.from.is_in(stack) || edge.to.is_in(stack);
        is_of_stack.then_some(edge)
    }

    /// Returns its fault, if its requests or connects fail or are slow now.
    fn fault(&self, evidence: &Evidence<'_>) -> Option<v1::Fault> {
        match (&self.from, &self.to) {
            (Vertex::Ingress, Vertex::Service { stack, name }) => evidence.fault_at_ingress(&stack.qualify(name)),
            (Vertex::Service { stack, name }, Vertex::Outside(peer)) => {
                evidence.fault_of_calls(&stack.qualify(name), peer)
            }
            (Vertex::Service { stack, name }, Vertex::Service { stack: peer_stack, name: peer_name }) => {
                // Signals name a peer as its client does: without the stack, if both are in the same.
                let peer = stacks::relative_name(stack, &peer_stack.qualify(peer_name));
                evidence.fault_of_calls(&stack.qualify(name), &peer)
            }
            _ => None,
        }
    }

    /// Describes it, with the sums that were counted in a number of seconds.
    fn to_proto(&self, sums: &EdgeSums, seconds: f64, evidence: &Evidence<'_>) -> v1::MapEdge {
        let EdgeSums { connections, calls } = sums;
        let failures = FAILURE_KEYS.into_iter().filter(|(_, count)| connections[*count] > 0);
        let requests = (calls.attempts() > 0.0).then(|| v1::Rates {
            count: calls.attempts() as u64,
            failures: calls.failures() as u64,
            per_second: calls.attempts() / seconds,
            p50_seconds: calls.durations.quantile(0.5),
            p99_seconds: calls.durations.quantile(0.99),
        });
        v1::MapEdge {
            from: self.from.id(),
            to: self.to.id(),
            rate: connections.attempts() / seconds,
            failure_share: connections.failure_share().unwrap_or(0.0),
            failures: failures.map(|(key, count)| (key.to_owned(), connections[count])).collect(),
            times: connections.durations.summary(),
            sent_bytes_rate: connections[Count::SentBytes] as f64 / seconds,
            received_bytes_rate: connections[Count::ReceivedBytes] as f64 / seconds,
            retransmits: connections[Count::Retransmits],
            idle: connections.is_empty() && calls.is_empty(),
            requests,
            fault: self.fault(evidence),
        }
    }
}
