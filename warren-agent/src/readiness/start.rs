//! Decides for how long a container is *starting*: it may be migrating its data, so nothing counts against it, and no
//! verdict stops it. See ADR 81. No I/O, no clock.
//!
//! A server that migrates looks like a worker that will never listen. What tells them apart is the service's past: a
//! container is starting until it has done what the last ready one did, or its time is up. It is never starting and ready
//! at once: if its service has not said when it is ready, that waits for the start, and otherwise it ends the start.

use std::{collections::BTreeSet, time::Duration};

use warren_proto::v1::{self, ReadinessCondition};
use warren_rollout::time::span;

use super::{Criteria, open_ports};
use crate::network::{Listener, directory::Tables};

/// Time from the beginning of a watch in which a port that is not declared shows that a container is a server. A later one
/// is more likely that of a debugger.
const LEARNING_TIME: Duration = Duration::from_secs(600);
/// How long such a port must stay open. Workers open some for a moment, as for a transfer or to find a free one.
const PROOF_TIME: Duration = Duration::from_secs(2);

/// What the cluster expects of the containers of a service. It can change while one starts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Expectation {
    /// How long a start may take.
    timeout: Duration,
    past: Past,
}

/// What a service has done so far.
#[derive(Clone, Debug, Default)]
enum Past {
    /// None of its containers has been ready, and nothing says that it is a server.
    #[default]
    Unknown,
    /// None has been ready, but a published port or an ingress leads to it.
    AwaitsVisitors,
    /// Its last ready container has listened on these ports, if on any.
    Ready { ports: Vec<u32> },
}

/// The start of one container.
#[derive(Clone, Debug)]
pub(crate) struct Start {
    /// The TCP ports that its service declares.
    declared: Vec<u16>,
    /// Whether it cannot be ready without listening on them.
    must_listen: bool,
    /// Whether its readiness waits for its start. That ends when it is first ready.
    delays_readiness: bool,
    /// Whether it can write to a mount that outlives it.
    has_writable_mount: bool,
    /// The service's `ready_timeout`.
    ready_timeout: Option<Duration>,
    /// A port that is not declared and has not been open for long, and when in the watch it was first seen.
    unproven_port: Option<(u32, Duration)>,
    status: v1::Startup,
}

// === impl Expectation ===

impl Expectation {
    /// Reads it from the directory. A service without rules there, like a job, has no time for starting.
    pub(crate) fn of(tables: &Tables, service_id: &str) -> Self {
        let (Some(service), Some(rules)) = (tables.services.get(service_id), tables.start_rules.get(service_id)) else {
            return Self::default();
        };
        let past = if rules.has_been_ready {
            Past::Ready { ports: rules.listened_ports.clone() }
        } else if has_visitors(tables, service) {
            Past::AwaitsVisitors
        } else {
            Past::Unknown
        };
        Self { timeout: span(rules.timeout), past }
    }

    fn listened_ports(&self) -> &[u32] {
        match &self.past {
            Past::Ready { ports } => ports,
            Past::Unknown | Past::AwaitsVisitors => &[],
        }
    }
}

/// Whether a published TCP port or an ingress leads to a service.
fn has_visitors(tables: &Tables, service: &v1::ServiceEntry) -> bool {
    let mut ports = service.ports.iter().chain(&service.loopback_ports);
    let ingresses = tables.ingresses.values().filter_map(|ingress| ingress.spec.as_ref());
    ports.any(|port| port.host_port != 0 && port.protocol() != v1::Protocol::Udp)
        || ingresses.flat_map(v1::IngressSpec::all_backends).any(|backend| backend.service_name == service.name)
}

// === impl Start ===

impl Start {
    /// Continues the start that `status` describes, of a container with this spec.
    pub(crate) fn new(spec: &v1::ContainerSpec, criteria: &Criteria, status: v1::Startup) -> Self {
        let is_writable = |mount: &v1::Mount| mount.r#type() != v1::MountType::Tmpfs && !mount.read_only;
        let has_no_condition =
            matches!(spec.readiness(), ReadinessCondition::Unspecified | ReadinessCondition::Settled);
        Self {
            declared: criteria.ports.clone(),
            must_listen: criteria.listens,
            delays_readiness: has_no_condition && spec.health_check.is_none(),
            has_writable_mount: spec.mounts.iter().any(is_writable),
            ready_timeout: criteria.stated_timeout,
            unproven_port: None,
            status,
        }
    }

    /// Returns what the managers are told.
    pub(crate) fn status(&self) -> &v1::Startup {
        &self.status
    }

    /// Returns how much longer a container that has been `up` so long, and has these listeners and this health, may take to
    /// start. `None` once the start is over, which it then stays.
    pub(crate) fn advance(
        &mut self,
        expected: &Expectation,
        found: &BTreeSet<Listener>,
        health: v1::Health,
        up: Duration,
    ) -> Option<Duration> {
        let timeout = expected.timeout.min(self.ready_timeout.unwrap_or(Duration::MAX));
        let is_under_way =
            self.has_yet_to_listen(expected, found) || self.may_migrate_while_listening(expected, health);
        if self.status.is_starting && is_under_way && up < timeout {
            return Some(timeout - up);
        }
        self.status.is_starting = false;
        None
    }

    /// Whether it has listened on all declared ports that the last ready container has, and there are some. Clients need
    /// not wait for the other declared ports then, which that one has done without.
    pub(super) fn has_caught_up(&self, expected: &Expectation) -> bool {
        let former = self.declared_among(expected.listened_ports());
        !former.is_empty() && former.iter().all(|port| self.status.listened_ports.contains(port))
    }

    /// Returns whether a container that meets its criteria may be ready. If so, its start is over.
    pub(crate) fn admit(&mut self, expected: &Expectation) -> bool {
        if self.delays_readiness && (self.status.is_starting || self.lacks_all_former_ports(expected)) {
            return false;
        }
        self.end();
        true
    }

    /// Ends the start of a container that is ready, or has been.
    pub(super) fn end(&mut self) {
        self.status.is_starting = false;
        self.delays_readiness = false;
    }

    /// Whether the last ready container has listened on a declared port, and this one on none. It must then not replace
    /// that one, also after its time is up. If it lacks only some, the release may have turned a feature off.
    fn lacks_all_former_ports(&self, expected: &Expectation) -> bool {
        // With that setting, the operator has said when it is ready at the latest.
        if self.ready_timeout.is_some() {
            return false;
        }
        let former = self.declared_among(expected.listened_ports());
        let own = self.declared_among(&self.status.listened_ports);
        !former.is_empty() && own.is_empty()
    }

    /// Whether further listeners could still show that the container is a server.
    pub(super) fn needs_listeners(&self, watched_for: Duration) -> bool {
        self.status.is_starting || (self.status.listened_ports.is_empty() && watched_for < LEARNING_TIME)
    }

    /// Adds the declared ones of the ports that are open now. Of the others, only the first is noted, as proof that it is
    /// a server: they may come and go, and each change of the status is a write of the managers.
    ///
    /// Returns when to look again, if a port has yet to show that it stays open.
    pub(super) fn note_ports(
        &mut self,
        expected: &Expectation,
        found: &BTreeSet<Listener>,
        watched_for: Duration,
    ) -> Option<Duration> {
        let open = Vec::from_iter(open_ports(found).into_iter().map(u32::from));
        let mut ports = BTreeSet::from_iter(self.status.listened_ports.iter().copied());
        ports.extend(self.declared_among(&open));
        self.status.listened_ports = Vec::from_iter(ports);

        let seen_before = self.unproven_port.take().filter(|(port, _)| open.contains(port));
        if !self.status.listened_ports.is_empty() || !self.needs_listeners(watched_for) {
            return None;
        }
        let (port, seen_at) = seen_before.unwrap_or((*open.iter().min()?, watched_for));
        let is_known_server = !expected.listened_ports().is_empty();
        if is_known_server || watched_for >= seen_at + PROOF_TIME {
            self.status.listened_ports.push(port);
            return None;
        }
        self.unproven_port = Some((port, seen_at));
        Some(seen_at + PROOF_TIME - watched_for)
    }

    fn has_yet_to_listen(&self, expected: &Expectation, found: &BTreeSet<Listener>) -> bool {
        let own = &self.status.listened_ports;
        let awaited = self.declared_among(expected.listened_ports());
        if !awaited.is_empty() {
            // All of them: an image may open one port, as for SSH or metrics, before it migrates.
            return awaited.iter().any(|port| !own.contains(port));
        }
        if !expected.listened_ports().is_empty() {
            // Ports that are not declared may differ from one release to the next.
            return own.is_empty();
        }
        // A first release often has a wrong port or address. That must show soon, so any listener ends the wait.
        let has_visitors = matches!(expected.past, Past::AwaitsVisitors) && !self.declared.is_empty();
        let is_server = self.must_listen || has_visitors;
        is_server && found.is_empty()
    }

    /// Some applications listen at once, and fail their health check until they have migrated their files. Those of a
    /// service that has never been ready more likely have a wrong check.
    fn may_migrate_while_listening(&self, expected: &Expectation, health: v1::Health) -> bool {
        self.has_writable_mount && health == v1::Health::Starting && matches!(expected.past, Past::Ready { .. })
    }

    fn declared_among(&self, ports: &[u32]) -> Vec<u32> {
        self.declared.iter().map(|port| u32::from(*port)).filter(|port| ports.contains(port)).collect()
    }
}

#[cfg(test)]
mod tests;
