//! Rollbacks of services. A rollback is a new revision with earlier content, and keeps the containers that still run it.

mod ports;

use std::{collections::BTreeSet, iter, sync::Arc};

use serde::{Deserialize, Serialize};
use warren_proto::v1;

use super::{
    Desired, Expected, Record as _, Rejection, Revision, SCHEMA_21, Service, ServiceSpec, State, Trigger,
    events::EventDraft, secrets::secret_mounts_mut,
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
            spec.keep_ports_closed(&service.spec.ports, service.spec.container.network());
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
        // The revision whose containers show where the new ones will listen. `restores` is 0 if none has all of the content,
        // as when a port stays closed.
        let model = match restores {
            0 => self.revisions_of(&service.id).rfind(|it| it.spec == service.spec.container).map_or(0, |it| it.number),
            number => number,
        };
        self.note_rollback(&service, restores, verdict.as_ref());
        service.generation += 1;
        let revision = self.insert_revision(&service, self.revision);
        let content = revision.applied_to(&service.spec);
        let alike =
            self.revisions_of(&service.id).filter(|it| !it.applied_to(&service.spec).must_replace_containers(&content));
        let alike: BTreeSet<_> = alike.map(|it| it.number).collect();
        self.carry_over(&revision, |it| it.desired == Desired::Running && alike.contains(&it.revision.number));
        let draft = self.write_service(&service, Expected::Any, Trigger::Rollback { restores, verdict })?;
        self.restore_listened_ports(&service.id, model, service.generation);
        self.settle_job(&service.id);
        Ok(draft)
    }
}
