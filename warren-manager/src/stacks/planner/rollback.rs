//! Plans the return of a stack to an earlier revision. It asks no registry and opens no secret to restore it.

mod guards;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use warren_proto::v1::{
    DependencyCondition, JobRunState, ObjectKind, ObjectName, PlanAction, PlannedObject, SecretKind,
};

use super::{Deletion, Planner, kept, name_of, rank, step};
use crate::{
    admission::{changes, checks, ingresses::IngressRules},
    caller::Caller,
    error::Error,
    state::{
        Change, Expected, JobChange, Object, RecordedObject, RecordedObjects, RecordedValue, RevisionSource, Service,
        StackChange, TlsCertificate, secret_mounts_mut,
    },
};

impl Planner<'_> {
    /// Restores the objects of a kept revision, and deletes those that later applies have created, except volumes.
    pub(crate) fn roll_back(&mut self, number: u64) -> Result<(), Error> {
        // Recording the drift reveals objects that were adopted by an apply that changed nothing.
        let mut recorded = self.before.clone();
        recorded.preview(&self.of_stack(StackChange::Record(RevisionSource::Drift)))?;
        let objects = recorded.objects_at(self.stack, number);
        let is_added = |name: &ObjectName| !objects.contains_key(&(name.kind(), name.name.as_str()));
        // Services and jobs share their names, and so do secrets and certificates.
        let is_in_the_way = |name: &ObjectName| {
            let rivals = [[ObjectKind::Service, ObjectKind::Job], [ObjectKind::Secret, ObjectKind::Certificate]];
            let mut rivals = rivals.into_iter().filter(|kinds| kinds.contains(&name.kind())).flatten();
            rivals.any(|kind| objects.contains_key(&(kind, name.name.as_str())))
        };
        let (in_the_way, added): (Vec<_>, Vec<_>) =
            self.prunable().map(name_of).filter(is_added).partition(is_in_the_way);
        let deletion = Deletion { volumes: false, keeps_values: true };
        self.delete(in_the_way, deletion);
        let refused =
            |name: &ObjectName, error: Error| error.prevents(&format!("revision {number} cannot be restored: {name}"));

        let mut sorted: Vec<_> = objects.iter().map(|(&(kind, name), &it)| (ObjectName::new(kind, name), it)).collect();
        sorted.sort_by_key(|(name, _)| rank(name));
        let revision = recorded.stack_revisions(self.stack).iter().find(|it| it.number == number);
        let admitting = guards::admitting_secrets(self.before, self.stack);
        let mut stale = BTreeMap::new();
        for (index, (name, object)) in sorted.iter().enumerate() {
            let has_succeeded = revision.is_none_or(|it| !it.unfinished.contains_key(&name.name));
            let step = match object {
                RecordedObject::Service(job) if name.kind() == ObjectKind::Job && !has_succeeded => {
                    self.retry_job(job, &objects)
                }
                _ => self.restore(name, object, &admitting, &mut stale),
            };
            let mut step = step.map_err(|error| refused(name, error))?;
            if let (RecordedObject::Service(service), PlanAction::Update) = (object, step.action())
                && let Some(failed) = self.before.failed_deployment(&service.id, service.generation)
            {
                step.warnings.push(format!("{name} returns to a version that had problems ({})", failed.message()));
            }
            step.warnings
                .extend(guards::warnings(object, self.after.object_named(self.stack, name.kind(), &name.name)));
            self.applied.insert((rank(name), index), step);
        }
        let reached = guards::reached_services(&objects);
        let mut unneeded = Vec::new();
        for name in added {
            let Some(object) = self.known(&name) else { continue };
            match guards::service_behind(object, &reached) {
                Some(service) => self.deleted.push(kept(&name, format!("it guards {service}"))),
                None => unneeded.push(name),
            }
        }
        self.delete(unneeded, deletion);
        for service in stale.values() {
            if self.after.service(&service.id).is_some() {
                self.restore_service(service, true)?;
            }
        }
        for (name, _) in sorted.iter().filter(|(name, _)| name.kind() == ObjectKind::Service) {
            if let Some(job) = revision.and_then(|revision| self.bypassed_job(&name.name, &revision.unfinished)) {
                let why = format!("it depends on job {job}, which has not succeeded");
                return Err(refused(name, Error::Precondition(why)));
            }
        }
        if let Some((index, error)) = self.check_all().pop_first() {
            return Err(refused(&sorted[index].0, error));
        }
        let source = RevisionSource::Rollback(Caller::current().map(|caller| caller.actor()), number);
        self.record(sorted.into_iter().map(|(name, _)| name), source);
        Ok(())
    }

    /// Restores an object, unless it is one of the `admitting` secrets. `stale` has the services, by name, that need a
    /// revision for a restored value.
    fn restore(
        &mut self,
        name: &ObjectName,
        object: &RecordedObject,
        admitting: &BTreeSet<&str>,
        stale: &mut BTreeMap<String, Arc<Service>>,
    ) -> Result<PlannedObject, Error> {
        let (known, planned) = (self.known(name), self.changes.len());
        let kind = if name.kind() == ObjectKind::Config { SecretKind::Config } else { SecretKind::Secret };
        let is_gone = match object {
            RecordedObject::Volume => known.is_none(),
            // A value is sealed for the id of its certificate.
            RecordedObject::Certificate(it, Some(_)) if known.is_some_and(|known| known.id() != it.id.as_str()) => true,
            _ => object.value().is_some_and(|value| {
                self.before.value(self.stack, kind, &name.name, value.sequence).is_none_or(|it| it.id != value.id)
            }),
        };
        if is_gone {
            let why = "it was removed and created again, so its earlier value is gone";
            return Ok(known.map_or_else(|| step(name, PlanAction::Absent), |_| kept(name, why.to_owned())));
        }
        if name.kind() == ObjectKind::Secret && admitting.contains(name.name.as_str()) {
            return Ok(kept(name, "it says whom an ingress admits".to_owned()));
        }
        match object {
            RecordedObject::Secret(_) | RecordedObject::Volume => {}
            RecordedObject::Certificate(certificate, _) => self.restore_certificate(certificate)?,
            RecordedObject::Service(service) => self.restore_service(service, stale.remove(&name.name).is_some())?,
            RecordedObject::Ingress(ingress) => {
                let mut spec = ingress.spec.clone();
                spec.pause.take_if(|_| ingress.is_paused_by_operator);
                if let Some(Object::Ingress(current)) = known {
                    guards::keep(&mut spec, &current.spec);
                }
                let change = IngressRules(self.admission).planned(self.before, self.stack, spec)?;
                change.map_or(Ok(()), |change| self.push(change))?;
            }
        }
        let current = self.before.secret_named(self.stack, kind, &name.name);
        if let Some(value) = object.value().filter(|value| current.is_none_or(|it| RecordedValue::of(it) != **value)) {
            let (name, sequence) = (name.name.clone(), value.sequence);
            self.push(self.of_stack(StackChange::RestoreValue { kind, name, sequence }))?;
            let users = current.into_iter().flat_map(|current| self.before.services_restarted_by(current));
            stale.extend(users.map(|service| (service.spec.name.clone(), Arc::clone(service))));
        }
        let action = if known.is_some() { PlanAction::Update } else { PlanAction::Create };
        Ok(step(name, if self.changes.len() == planned { PlanAction::Unchanged } else { action }))
    }

    /// Restores a job that had not succeeded, and so runs again. Rollbacks wait for no job, so none of `objects` may
    /// depend on it.
    fn retry_job(&mut self, job: &Service, objects: &RecordedObjects<'_>) -> Result<PlannedObject, Error> {
        let name = ObjectName::new(ObjectKind::Job, &job.spec.name);
        let known = self.before.service_named(self.stack, &name.name).filter(|it| it.spec.job.is_some());
        let (action, change) = match known {
            Some(known) if known.spec == job.spec => return Ok(step(&name, PlanAction::Unchanged)),
            Some(known) => (PlanAction::Update, changes::update(self.admission, known, job.spec.clone(), 0, false)),
            None => (PlanAction::Create, changes::create(self.admission, self.stack.clone(), job.spec.clone())),
        };
        for object in objects.values() {
            if let RecordedObject::Service(it) = object
                && it.spec.depends_on.iter().any(|on| on.name == name.name)
            {
                return Err(Error::Precondition(format!("it had not succeeded, and {} depends on it", it.spec.name)));
            }
        }
        checks::validated(self.admission, self.stack, Some(job.spec.to_proto()))?;
        self.push(change)?;
        Ok(step(&name, action))
    }

    /// Returns the job that a restored service was waiting for, if the plan would start the service without its success.
    /// `unfinished` is that of the restored revision.
    fn bypassed_job(&self, name: &str, unfinished: &BTreeMap<String, u64>) -> Option<&str> {
        let service = self.after.service_named(self.stack, name).filter(|service| !service.spec.is_idle())?;
        let stops_waiting = self.before.is_unstarted(&service.id) && !self.after.is_unstarted(&service.id);
        // A version that was deployed needs no job to return.
        let was_deployed = !unfinished.contains_key(name) && self.before.containers_of(&service.id).next().is_some();
        if !stops_waiting || was_deployed {
            return None;
        }
        let dependencies = service.spec.depends_on.iter().filter(|on| unfinished.contains_key(&on.name));
        dependencies
            .filter(|on| !on.optional && on.condition() != DependencyCondition::Started)
            .filter_map(|on| self.after.service_named(self.stack, &on.name))
            .find(|job| job.spec.job.is_some() && self.after.job_state(job) != JobRunState::Succeeded)
            .map(|job| job.spec.name.as_str())
    }

    fn restore_certificate(&mut self, recorded: &TlsCertificate) -> Result<(), Error> {
        let (id, expected) = match self.before.certificate_named(self.stack, &recorded.name) {
            Some(known) if known.has_spec_of(recorded) => return Ok(()),
            Some(known) => (known.id.clone(), Expected::Version(known.version)),
            None => (recorded.id.clone(), Expected::Absent),
        };
        let certificate =
            Box::new(TlsCertificate { id, updated_at: self.admission.environment.now(), ..recorded.clone() });
        Ok(self.push(Change::PutCertificate { certificate, secret: None, expected })?)
    }

    fn restore_service(&mut self, recorded: &Service, is_stale: bool) -> Result<(), Error> {
        self.declared.insert(recorded.spec.name.clone());
        let mut spec = recorded.spec.clone();
        for (kind, mount) in secret_mounts_mut(Arc::make_mut(&mut spec.container)) {
            // `secret rm` has erased the value.
            if self.after.value(self.stack, kind, &mount.source, mount.version).is_none() {
                mount.version = 0;
            }
        }
        let known = self.before.service_named(self.stack, &spec.name).filter(|known| known.spec.kind() == spec.kind());
        // The history has the stack as an `up` found it, perhaps stopped. A rollback must not take it down.
        spec.stopped &= known.is_some_and(|known| known.spec.stopped);
        self.before.keep_ports_of_stack_closed(self.stack, &mut spec);
        if known.is_none_or(|known| known.spec != spec) {
            // The manager's policy may have become stricter.
            checks::validated(self.admission, self.stack, Some(spec.to_proto()))?;
        } else if !is_stale {
            return Ok(());
        }
        if let Some(known) = known {
            let updated_at = self.admission.environment.now();
            let service = Box::new(Service { spec, updated_at, trace: String::new(), ..Service::clone(known) });
            return Ok(self.push(Change::RestoreService { service })?);
        }
        self.push(changes::create(self.admission, self.stack.clone(), spec))?;
        if let Some(job) = self.after.object_named(self.stack, ObjectKind::Job, &recorded.spec.name) {
            self.push(Change::Job(job.id().into(), JobChange::Settle))?;
        }
        Ok(())
    }
}
