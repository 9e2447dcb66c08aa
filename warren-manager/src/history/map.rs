//! Answers `GetServiceMap`: the connections from and to the services of a stack.

use std::collections::{BTreeMap, BTreeSet};

use warren_proto::v1::{self, MapVertexKind};
use warren_spec::Stack;
use warren_telemetry::stacks;

use super::{
    archive::Entity,
    excerpt::Excerpt,
    intake::service_of,
    tally::{Count, Tally, Topic},
};
use crate::{
    ids::ServiceId,
    state::{Service, State},
};

/// An end of an edge.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Vertex<'a> {
    Ingress,
    Outside(Box<str>),
    Service(&'a Stack, &'a str),
}

#[derive(Debug, Default)]
struct EdgeSums {
    /// From the ingress, its requests too.
    connections: Tally,
    calls: Tally,
}

impl Excerpt<'_> {
    /// Returns the other services that have sent requests to a service.
    pub(crate) fn callers(&self, callee: &Service) -> BTreeSet<ServiceId> {
        let name = callee.qualified_name();
        let is_open = !callee.spec.allow_from.is_empty();
        let others = self
            .present
            .state
            .services()
            .filter(|other| (is_open || other.stack == callee.stack) && other.id != callee.id);
        let callers = others.filter(|other| {
            let calls = Topic::Calls(stacks::relative_name(&other.stack, &name).into());
            !self.sums(other, |topic| *topic == calls).is_empty()
        });
        callers.map(|caller| caller.id.clone()).collect()
    }

    /// Returns the map of a stack.
    pub(crate) fn map(&self, stack: &Stack) -> v1::GetServiceMapResponse {
        let state = self.present.state;
        let mut sums = BTreeMap::<[Vertex<'_>; 2], EdgeSums>::new();
        for service in state.services() {
            for (topic, tally, _) in self.sums(service, |topic| ends(state, stack, service, topic).is_some()) {
                if let Some(ends) = ends(state, stack, service, topic) {
                    let EdgeSums { connections, calls } = sums.entry(ends).or_default();
                    let sum = if matches!(topic, Topic::Calls(_)) { calls } else { connections };
                    sum.merge(&tally);
                }
            }
        }
        // A pool of connections may have been silent since before this manager led.
        let reporting = self.recording.nodes.values().filter(|node| node.telemetry.current(self.present.now).is_some());
        for (labels, topic) in reporting.flat_map(|node| node.intake.edges()) {
            let ends = service_of(state, labels).and_then(|service| ends(state, stack, service, &topic));
            if let Some(ends) = ends.filter(|[_, to]| !to.is_deleted_service()) {
                sums.entry(ends).or_default();
            }
        }

        let own = state.services().filter(|service| service.stack == *stack).map(|service| Vertex::of(service));
        let vertices: BTreeMap<_, _> = own.chain(sums.keys().flatten().cloned()).map(|it| (it.id(), it)).collect();
        let mut edges: Vec<_> = sums.iter().map(|(ends, sums)| edge(ends, sums, self.seconds())).collect();
        edges.sort_by(|a, b| (&a.from, &a.to).cmp(&(&b.from, &b.to)));
        v1::GetServiceMapResponse {
            vertices: vertices.values().map(|vertex| vertex.to_proto(stack)).collect(),
            edges,
            gaps: self.gaps(&[Entity::Stack(stack.clone())]),
        }
    }
}

impl<'a> Vertex<'a> {
    fn of(service: &'a Service) -> Self {
        Self::Service(&service.stack, &service.spec.name)
    }

    /// Whether this is a peer that is named like a service, although there is none.
    fn is_deleted_service(&self) -> bool {
        matches!(self, Self::Outside(name) if !name.contains('.') && !matches!(&**name, "external" | "other"))
    }

    fn id(&self) -> String {
        match self {
            Self::Ingress => "ingress".to_owned(),
            Self::Outside(name) => format!("outside:{name}"),
            Self::Service(stack, name) => format!("service:{stack}/{name}"),
        }
    }

    fn to_proto(&self, own: &Stack) -> v1::MapVertex {
        let (kind, name, stack) = match self {
            Self::Ingress => (MapVertexKind::Ingress, "ingress", ""),
            Self::Outside(name) => (MapVertexKind::Outside, &**name, ""),
            Self::Service(stack, name) if *stack == own => (MapVertexKind::Service, *name, stack.as_str()),
            Self::Service(stack, name) => (MapVertexKind::ForeignService, *name, stack.as_str()),
        };
        v1::MapVertex { id: self.id(), kind: kind.into(), name: name.to_owned(), stack: stack.to_owned() }
    }
}

/// Returns the ends of the edge that a service's topic is about, if one of them is in a stack.
fn ends<'a>(state: &'a State, stack: &Stack, service: &'a Service, topic: &Topic) -> Option<[Vertex<'a>; 2]> {
    let ends = match topic {
        Topic::Requests | Topic::Streams => [Vertex::Ingress, Vertex::of(service)],
        Topic::Peer(peer) | Topic::Calls(peer) if &**peer != "localhost" => {
            let (of, name) = service.stack.resolve(peer);
            let known = state.service_named(&of, name).map(|peer| Vertex::of(peer));
            [Vertex::of(service), known.unwrap_or_else(|| Vertex::Outside(peer.clone()))]
        }
        _ => return None,
    };
    ends.iter().any(|end| matches!(end, Vertex::Service(of, _) if *of == stack)).then_some(ends)
}

fn edge([from, to]: &[Vertex<'_>; 2], sums: &EdgeSums, seconds: f64) -> v1::MapEdge {
    let EdgeSums { connections: tally, calls } = sums;
    let failures = [
        ("5xx", tally[Count::Failed]),
        ("refused", tally[Count::Refused]),
        ("timeout", tally[Count::TimedOut]),
        ("unreachable", tally[Count::Unreachable]),
        ("unanswered", tally[Count::Unanswered]),
    ];
    let failures = failures.into_iter().filter(|(_, count)| *count > 0);
    v1::MapEdge {
        from: from.id(),
        to: to.id(),
        rate: tally.attempts() / seconds,
        failure_share: tally.failure_share().unwrap_or(0.0),
        failures: failures.map(|(cause, count)| (cause.to_owned(), count)).collect(),
        times: tally.durations.summary(),
        sent_bytes_rate: tally[Count::SentBytes] as f64 / seconds,
        received_bytes_rate: tally[Count::ReceivedBytes] as f64 / seconds,
        retransmits: tally[Count::Retransmits],
        idle: tally.is_empty() && calls.is_empty(),
        requests: (calls.attempts() > 0.0).then(|| v1::Rates {
            count: calls.attempts() as u64,
            failures: calls.failures() as u64,
            per_second: calls.attempts() / seconds,
            p50_seconds: calls.durations.quantile(0.5),
            p99_seconds: calls.durations.quantile(0.99),
        }),
    }
}
