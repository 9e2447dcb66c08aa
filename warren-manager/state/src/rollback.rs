//! Rollbacks of services. A rollback is a new revision with earlier content, and keeps the containers that still run it.

use std::{collections::BTreeSet, iter, sync::Arc};

use serde::{Deserialize, Serialize};
use warren_proto::v1;

use super::{
    Desired, Expected, Record as _, Rejection, Revision, SCHEMA_21, Service, ServiceSpec, State, Trigger,
    events::EventDraft, protocol_name, secrets::secret_mounts_mut,
};
use crate::{clock::Timestamp, ids::ServiceId};

/// Returns a service to an earlier revision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rollback {
    /// The service.
    pub service: ServiceId,
    /// The generation that is undone. The rollback is rejected if the service has another one.
    pub generation: u64,
    /// Number of the revision to restore.
    pub to: u64,
    /// The verdict that causes it; `None` if an operator does.
    pub verdict: Option<v1::Verdict>,
    /// When it was decided.
    pub at: Timestamp,
}

impl ServiceSpec {
    /// Closes the ports that `current` has on loopback or no longer publishes: a rollback must not open them again.
    pub fn keep_ports_closed(&mut self, current: &Self) {
        let earlier = self.clone();
        self.ports.clear();
        for port in &earlier.ports {
            let port = current.restored_port(port, &earlier);
            // Several host ports may have led to one container port.
            if !self.ports.contains(&port) {
                self.ports.push(port);
            }
        }
    }

    /// Returns what a port of an `earlier` spec becomes in a rollback from this one.
    fn restored_port(&self, port: &v1::Port, earlier: &Self) -> v1::Port {
        let at_host_port = self.public_ports(port).find(|own| own.host_port == port.host_port);
        // This comes first, because a container's port may be published twice: on loopback, and to all.
        if port.host_port == 0 || at_host_port.is_some_and(|own| own.container_port == port.container_port) {
            return port.clone();
        }
        if let Some(address) = self.loopback_address(port) {
            return v1::Port { host_ip: address.to_owned(), ..port.clone() };
        }
        if at_host_port.is_some() || self.publishes(port) {
            return port.clone();
        }
        if let Some(declared) = self.ports.iter().find(|own| is_same_container_port(own, port)) {
            return declared.clone();
        }
        let has_new_port = self.public_ports(port).any(|own| !earlier.publishes(own));
        let has_moved = has_new_port || self.container.network() == v1::NetworkMode::Host;
        if has_moved { port.clone() } else { v1::Port { host_port: 0, host_ip: String::new(), ..port.clone() } }
    }

    /// What [`Self::keep_ports_closed`] is before schema 21. A logged rollback must replay as it was first applied.
    fn keep_ports_on_loopback(&mut self, current: &Self) {
        for port in self.ports.iter_mut().filter(|port| port.host_port != 0) {
            if let Some(address) = current.loopback_address(port) {
                address.clone_into(&mut port.host_ip);
            }
        }
    }

    /// Says which of the ports that `earlier` publishes this spec has closed or limited to loopback.
    pub fn closed_ports(&self, earlier: &Self) -> Vec<String> {
        let closed = earlier.ports.iter().filter(|port| port.host_port != 0 && !self.ports.contains(port));
        let describe = |port: &v1::Port| {
            let (name, number, protocol) = (&self.name, port.host_port, protocol_name(port));
            format!("port {number}/{protocol} of {name} stays closed or on loopback: to open it, publish it again")
        };
        closed.map(describe).collect()
    }

    /// Whether this spec publishes the same container port, at any host port.
    fn publishes(&self, port: &v1::Port) -> bool {
        self.ports.iter().any(|own| own.host_port != 0 && is_same_container_port(own, port))
    }

    /// Returns the ports with the protocol of `like` that this spec publishes to all addresses.
    fn public_ports(&self, like: &v1::Port) -> impl Iterator<Item = &v1::Port> {
        let protocol = protocol_name(like);
        self.ports
            .iter()
            .filter(move |own| own.host_port != 0 && own.host_ip.is_empty() && protocol_name(own) == protocol)
    }

    /// Returns the address to which this spec restricts the same host port or the same container port; of several, the
    /// last. Logged rollbacks depend on that.
    fn loopback_address(&self, port: &v1::Port) -> Option<&str> {
        let restricted = self.ports.iter().rfind(|own| {
            let is_restricted = !own.host_ip.is_empty();
            let overlaps = own.host_port == port.host_port || own.container_port == port.container_port;
            is_restricted && overlaps && protocol_name(own) == protocol_name(port)
        })?;
        Some(&restricted.host_ip)
    }
}

fn is_same_container_port(one: &v1::Port, other: &v1::Port) -> bool {
    one.container_port == other.container_port && protocol_name(one) == protocol_name(other)
}

impl State {
    /// Returns the spec that a rollback gives a service. Its mounts name the versions that are no longer current, so the
    /// secrets themselves, and their other users, stay as they are.
    pub fn rolled_back_spec(&self, service: &Service, to: &Revision) -> ServiceSpec {
        let mut spec = to.applied_to(&service.spec);
        for (kind, mount) in secret_mounts_mut(Arc::make_mut(&mut spec.container)) {
            let current = self.secret_named(&service.stack, kind, &mount.source).map(|it| it.sequence);
            let earlier = self.value_in(to, kind, mount).map(|it| it.sequence).filter(|it| Some(*it) != current);
            mount.version = earlier.unwrap_or(0);
        }
        if self.schema() >= SCHEMA_21 {
            spec.keep_ports_closed(&service.spec);
        } else {
            spec.keep_ports_on_loopback(&service.spec);
        }
        spec
    }

    /// Returns the revision to which a rollback returns by default: the one that an active deployment replaces, or else
    /// the last that was in service with other content than the current one, and that no verdict has undone.
    pub fn rollback_target<'a>(&'a self, service: &'a Service) -> Option<&'a Arc<Revision>> {
        if let Some(active) = self.active_deployment(&service.id).filter(|it| it.restores.is_none()) {
            return self.kept_revision(&service.id, active.from);
        }
        let previous = |later: &&Arc<Revision>| {
            let from = self.deployment_to(&service.id, later.number).map_or(later.number, |it| it.from);
            self.revisions_of(&service.id).rfind(|it| it.number < later.number && it.number <= from)
        };
        let current = self.kept_revision(&service.id, service.generation)?;
        let spec = current.applied_to(&service.spec);
        let was_undone = |revision: &Revision| {
            let deployment = self.deployment_to(&service.id, revision.number);
            deployment.is_some_and(|it| it.phase == v1::DeploymentPhase::RolledBack && it.failure().is_some())
        };
        let mut earlier = iter::successors(Some(current), previous);
        earlier.find(|it| !was_undone(it) && !it.applied_to(&service.spec).is_equivalent(&spec))
    }

    /// Checks whether a rollback would be applied.
    pub fn check_rollback(&self, rollback: &Rollback) -> Result<(), Rejection> {
        self.clone().roll_back(rollback).map(drop)
    }

    pub(super) fn roll_back(&mut self, rollback: &Rollback) -> Result<EventDraft, Rejection> {
        self.at = rollback.at;
        let known = self.services.find(&rollback.service)?;
        let to = self.kept_revision(&known.id, rollback.to).filter(|_| known.generation == rollback.generation);
        let spec = self.rolled_back_spec(known, to.ok_or_else(|| Rejection::Conflict(known.label()))?);
        let service = Service { spec, updated_at: rollback.at, trace: String::new(), ..Service::clone(known) };
        self.check_ports(&service)?;
        self.return_to(service, rollback.to, rollback.verdict.clone())
    }

    /// Gives a service the spec of an earlier revision of its stack, after that revision's values have been restored.
    pub(super) fn restore_service(&mut self, service: &Service) -> Result<EventDraft, Rejection> {
        self.services.check(service, Expected::Version(service.version))?;
        let content = self.new_revision(service, self.revision).applied_to(&service.spec);
        let same = self.revisions_of(&service.id).rfind(|it| it.applied_to(&service.spec) == content);
        match same {
            Some(same) if same.number == service.generation => self.put_service(service, Expected::Any),
            _ => self.return_to(service.clone(), same.map_or(0, |same| same.number), None),
        }
    }

    /// Stores a service with a new revision, to which all containers move that run its content already.
    fn return_to(
        &mut self,
        mut service: Service,
        restores: u64,
        verdict: Option<v1::Verdict>,
    ) -> Result<EventDraft, Rejection> {
        self.note_rollback(&service, restores, verdict.as_ref());
        service.generation += 1;
        let revision = self.insert_revision(&service, self.revision);
        let content = revision.applied_to(&service.spec);
        let alike =
            self.revisions_of(&service.id).filter(|it| !it.applied_to(&service.spec).must_replace_containers(&content));
        let alike: BTreeSet<_> = alike.map(|it| it.number).collect();
        self.carry_over(&revision, |it| it.desired == Desired::Running && alike.contains(&it.revision.number));
        let draft = self.write_service(&service, Expected::Any, Trigger::Rollback { restores, verdict })?;
        self.restore_listened_ports(&service.id, restores, service.generation);
        self.settle_job(&service.id);
        Ok(draft)
    }
}
