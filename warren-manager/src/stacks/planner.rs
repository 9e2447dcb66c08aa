//! Plans the changes of a stack, by making them on a copy of the state. It does no I/O.

mod ended;
mod rollback;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
};

use warren_proto::v1::{self, ObjectKind, ObjectName, PlanAction, SecretKind, object::Spec};
use warren_spec::Stack;
use zeroize::Zeroizing;

use super::effects::Outcome;
use crate::{
    admission::{
        Admission,
        certificates::CertificateRules,
        changes, checks,
        images::{self, Digests},
        ingresses::{self, IngressRules},
        secrets::{self, SecretRules},
        spread,
        volumes::new_volume,
    },
    error::Error,
    messages::validate::{self, Invalid},
    state::{Change, Expected, Object, Record as _, Rejection, RevisionSource, StackChange, State, WrittenCopy},
};

/// Why objects are refused, by their index in the request.
pub(crate) type Refusals = BTreeMap<usize, Error>;

/// What a deletion includes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deletion {
    /// Whether volumes are deleted too, with their data.
    pub(crate) volumes: bool,
    /// Whether the values of secrets, configs and certificates are kept for rollbacks.
    pub(crate) keeps_values: bool,
}

/// Collects the changes of one transaction.
pub(crate) struct Planner<'a> {
    admission: &'a Admission,
    stack: &'a Stack,
    before: &'a State,
    /// `before` with all of `changes`.
    after: State,
    digests: &'a mut Digests,
    /// The services and jobs whose tags are resolved again.
    resolved: BTreeSet<String>,
    /// Those that get a new revision even if they are unchanged.
    recreated: BTreeSet<String>,
    /// The services and jobs whose specs the request has.
    declared: BTreeSet<String>,
    changes: Vec<Change>,
    /// The objects of the request, in the order of the plan: by [`rank`] and index.
    applied: BTreeMap<(ObjectKind, usize), v1::PlannedObject>,
    deleted: Vec<v1::PlannedObject>,
}

impl<'a> Planner<'a> {
    pub(crate) fn new(admission: &'a Admission, stack: &'a Stack, before: &'a State, digests: &'a mut Digests) -> Self {
        let (resolved, recreated, declared, changes, applied, deleted) = Default::default();
        Self {
            admission,
            stack,
            before,
            after: before.clone(),
            digests,
            resolved,
            recreated,
            declared,
            changes,
            applied,
            deleted,
        }
    }

    /// Returns the state that the plan starts from.
    pub(crate) fn before(&self) -> &'a State {
        self.before
    }

    /// Makes [`Self::apply`] resolve the tags of these services and jobs again.
    pub(crate) fn resolve_images(&mut self, names: &[String]) {
        self.resolved.extend(names.iter().cloned());
    }

    /// Makes [`Self::apply`] replace the containers of these services, and run these jobs.
    pub(crate) fn recreate(&mut self, names: &[String]) {
        self.recreated.extend(names.iter().cloned());
    }

    /// Creates and updates objects, and with `prune` deletes the other applied ones. If any is refused, the plan must
    /// not be committed.
    pub(crate) fn apply(&mut self, objects: &[Spec], prune: Option<Deletion>) -> Refusals {
        let values = objects.iter().filter_map(|spec| match spec {
            Spec::Secret(it) if it.kind() != SecretKind::Config => Some((it.name.as_str(), it.data.as_slice())),
            _ => None,
        });
        let values: HashMap<_, _> = values.collect();
        let mut sorted: Vec<_> = objects.iter().enumerate().collect();
        sorted.sort_by_cached_key(|(_, spec)| rank(&spec.name()));
        // New values of existing secrets come last. They must suit only the users that remain, and they restart
        // services, which would then no longer have the versions that their own changes expect.
        let (last, first): (Vec<_>, Vec<_>) = sorted.into_iter().partition(|(_, spec)| {
            matches!(spec, Spec::Secret(_) | Spec::Certificate(_)) && self.known(&spec.name()).is_some()
        });
        let mut refusals = self.put_all(&first, &values);
        if let Some(deletion) = prune {
            self.prune(objects, deletion);
        }
        refusals.extend(self.put_all(&last, &values));
        refusals.extend(self.check_all());
        refusals
    }

    /// Marks these objects as applied, so that a later `Apply` may prune them. If the plan changes anything, the stack
    /// gets a revision, after one for what has changed since its latest.
    pub(crate) fn record(&mut self, names: impl Iterator<Item = ObjectName>, source: RevisionSource) {
        let (mut adopted, mut created) = (Vec::new(), Vec::new());
        for name in names {
            let unmarked = |state: &State| {
                let id = state.object_named(self.stack, name.kind(), &name.name)?.id();
                (!state.was_applied(id)).then(|| id.to_owned())
            };
            adopted.extend(unmarked(self.before));
            created.extend(unmarked(&self.after));
        }
        let mark = |ids: Vec<_>| (!ids.is_empty()).then_some(Change::MarkApplied(ids));
        if !self.changes.is_empty() {
            self.changes.insert(0, self.of_stack(StackChange::Record(RevisionSource::Drift)));
            self.changes.extend(mark(created));
            self.changes.push(self.of_stack(StackChange::Record(source)));
        }
        self.changes.splice(..0, mark(adopted));
    }

    /// Records where the stack's files are. After [`Self::record`], since that is no reason for a revision.
    pub(crate) fn set_origin(&mut self, origin: &v1::StackOrigin) -> Result<(), Invalid> {
        const MAX_BYTES: usize = 8192;
        if prost::Message::encoded_len(origin) > MAX_BYTES {
            return Err(Invalid::new("origin", format!("must not be longer than {MAX_BYTES} bytes")));
        }
        if self.before.stack_origin(self.stack) != Some(origin) {
            self.changes.push(self.of_stack(StackChange::SetOrigin(origin.clone())));
        }
        Ok(())
    }

    /// Records the commit that the stack is at, unless that is known and nothing changes. After [`Self::record`].
    pub(crate) fn set_source(&mut self, change: &v1::SourceChange) -> Result<(), Error> {
        let source = validate::following::stack_source(change)?;
        let current = self.before.stack_source(self.stack);
        if current != change.expected.as_ref() {
            return Err(Rejection::Conflict(format!("the source of stack {}", self.stack)).into());
        }
        if self.changes.is_empty() && current.is_some_and(|current| current.fetch_error != source.fetch_error) {
            self.changes.push(self.of_stack(StackChange::SetFetchError(source.fetch_error)));
        } else if !self.changes.is_empty() || current != Some(&source) {
            self.changes.push(self.of_stack(StackChange::SetSource(Box::new(source))));
        }
        Ok(())
    }

    /// Deletes the stack's revisions.
    pub(crate) fn forget(&mut self) {
        if !self.before.stack_revisions(self.stack).is_empty() {
            self.changes.push(self.of_stack(StackChange::Forget));
        }
    }

    /// Deletes what some of the stack's deleted services have written to project files.
    pub(crate) fn discard_copies(&mut self, is_selected: impl Fn(&WrittenCopy) -> bool) {
        let selected = self.after.orphaned_copies(self.stack).filter(|copy| is_selected(copy));
        let ids: Vec<_> = selected.map(|copy| copy.id.clone()).collect();
        if !ids.is_empty() {
            self.changes.push(Change::DiscardCopies(self.stack.clone(), ids));
        }
    }

    /// Deletes objects, each after its users. Those that are still in use are kept; returns why.
    pub(crate) fn delete(&mut self, names: Vec<ObjectName>, deletion: Deletion) -> Vec<Rejection> {
        let (mut in_use, mut routes) = (Vec::new(), None);
        for name in self.users_first(names) {
            let deleted = match self.after.object_named(self.stack, name.kind(), &name.name) {
                None => Ok(step(&name, PlanAction::Absent)),
                Some(Object::Volume(_)) if !deletion.volumes => {
                    Ok(kept(&name, "volumes are deleted only on request".to_owned()))
                }
                Some(object @ (Object::Secret(_) | Object::Certificate(_))) if deletion.keeps_values => self
                    .push(self.of_stack(StackChange::Retire(object.id().into())))
                    .map(|()| step(&name, PlanAction::Delete)),
                Some(object @ Object::Service(service)) => {
                    // The ingresses have been deleted by now.
                    let mut users = routes.get_or_insert_with(|| self.routes()).remove(&name.name).unwrap_or_default();
                    users.extend(self.after.dependants_of(service).map(|it| it.spec.name.clone()));
                    if users.is_empty() {
                        self.push(object.deletion()).map(|()| step(&name, PlanAction::Delete))
                    } else {
                        Err(Rejection::InUse { what: service.label(), users: Vec::from_iter(users) })
                    }
                }
                Some(object) => self.push(object.deletion()).map(|()| step(&name, PlanAction::Delete)),
            };
            self.deleted.push(deleted.unwrap_or_else(|rejection| {
                let why = format!("{rejection}; prune again once it is unused");
                in_use.push(rejection);
                kept(&name, why)
            }));
        }
        in_use
    }

    /// Returns the changes, and what they do to each object.
    pub(super) fn finish(mut self) -> Result<(Vec<Change>, Vec<v1::PlannedObject>), Error> {
        let moves =
            self.changes.iter().filter_map(|it| spread::moves_after(self.admission, it, self.before, &self.after));
        for change in moves.collect::<Vec<_>>() {
            self.push(change)?;
        }
        let outcome = Outcome { stack: self.stack, before: self.before, after: &self.after, declared: &self.declared };
        let objects = self.applied.into_values().chain(self.deleted).map(|object| outcome.describe(object));
        Ok((self.changes, objects.collect()))
    }

    fn known(&self, name: &ObjectName) -> Option<Object<'a>> {
        self.before.object_named(self.stack, name.kind(), &name.name)
    }

    fn of_stack(&self, change: StackChange) -> Change {
        Change::Stack(self.stack.clone(), change)
    }

    /// Sorts objects before those that they refer to or depend on, and removes duplicates.
    fn users_first(&self, names: Vec<ObjectName>) -> Vec<ObjectName> {
        let key = |name: &ObjectName| (Reverse((rank(name), name.kind)), name.name.clone());
        let mut left: BTreeMap<_, _> = names.into_iter().map(|name| (key(&name), name)).collect();
        let (mut sorted, mut path) = (Vec::new(), Vec::new());
        while let Some(name) = path.pop().or_else(|| left.pop_first().map(|(_, name)| name)) {
            let service = self.after.service_named(self.stack, &name.name).filter(|it| it.spec.kind() == name.kind());
            let mut dependants = service.into_iter().flat_map(|service| self.after.dependants_of(service));
            match dependants.find_map(|it| left.remove(&key(&name_of(Object::Service(it))))) {
                Some(dependant) => path.extend([name, dependant]),
                None => sorted.push(name),
            }
        }
        sorted
    }

    fn push(&mut self, change: Change) -> Result<(), Rejection> {
        self.after.preview(&change)?;
        self.changes.push(change);
        Ok(())
    }

    /// Creates and updates objects in this order. `values` are those of the request's secrets.
    fn put_all(&mut self, objects: &[(usize, &Spec)], values: &HashMap<&str, &[u8]>) -> Refusals {
        objects.iter().filter_map(|&(index, spec)| Some((index, self.put(index, spec, values).err()?))).collect()
    }

    fn put(&mut self, index: usize, spec: &Spec, values: &HashMap<&str, &[u8]>) -> Result<(), Error> {
        let (admission, stack, name) = (self.admission, self.stack, spec.name());
        let exists = self.known(&name).is_some();
        let change = match spec.clone() {
            Spec::Service(spec) => self.service(spec, values)?,
            Spec::Secret(request) => self.secret(request)?,
            Spec::Volume(request) => {
                let request = v1::CreateVolumeRequest { stack: stack.to_proto(), ..request };
                let volume = new_volume(&admission.policy.containers, &*admission.environment, &self.after, request)?;
                (!exists).then(|| Change::CreateVolume(Box::new(volume)))
            }
            Spec::Ingress(spec) => IngressRules(admission).planned(self.before, stack, spec)?,
            Spec::Certificate(spec) => CertificateRules(admission).planned(&self.after, stack, spec)?,
            Spec::External(_) if exists => None,
            Spec::External(_) => {
                let why = format!("is external, but stack {stack} has no {name}: create it first");
                return Err(Invalid::new("name", why).with_cause(v1::Cause::UnknownReference).into());
            }
        };
        let action = match change {
            Some(change) => {
                self.push(change)?;
                if exists { PlanAction::Update } else { PlanAction::Create }
            }
            None => PlanAction::Unchanged,
        };
        self.applied.insert((rank(&name), index), step(&name, action));
        Ok(())
    }

    fn service(&mut self, spec: v1::ServiceSpec, values: &HashMap<&str, &[u8]>) -> Result<Option<Change>, Error> {
        let mut spec = checks::validated(self.admission, self.stack, Some(spec))?;
        let known = self.before.service_named(self.stack, &spec.name);
        let login = |name: &str| match values.get(name) {
            Some(value) => Ok(Zeroizing::new(value.to_vec())),
            None => images::stored_login(self.admission, self.before, self.stack, name),
        };
        self.declared.insert(spec.name.clone());
        let resolves = self.resolved.contains(&spec.name);
        self.digests.pin(self.before, &mut spec, known.map(|known| &known.spec), resolves, login)?;
        let recreates = self.recreated.contains(&spec.name);
        Ok(match known {
            Some(known) if known.spec.is_equivalent(&spec) && !recreates => None,
            Some(known) => Some(changes::update(self.admission, known, spec, known.version, recreates)),
            None => Some(changes::create(self.admission, self.stack.clone(), spec)),
        })
    }

    fn secret(&self, request: v1::CreateSecretRequest) -> Result<Option<Change>, Error> {
        let secrets = SecretRules(self.admission);
        if let Some(known) = self.before.secret_named(self.stack, secrets::kind_of(request.kind)?, &request.name) {
            return secrets.change(&self.after, known, &request.data);
        }
        let secret = secrets.first(v1::CreateSecretRequest { stack: self.stack.to_proto(), ..request })?;
        Ok(Some(Change::PutSecret { secret: Box::new(secret), expected: Expected::Absent }))
    }

    fn prune(&mut self, objects: &[Spec], deletion: Deletion) {
        // A secret with the name of a certificate is that certificate's value.
        let named: BTreeSet<_> = objects.iter().filter_map(|spec| self.known(&spec.name())).map(Object::id).collect();
        let left = self.prunable().filter(|it| !named.contains(it.id())).map(name_of).collect();
        self.delete(left, deletion);
    }

    /// Returns the objects of the stack that an `Apply` has had.
    fn prunable(&self) -> impl Iterator<Item = Object<'a>> {
        self.before.objects_of(self.stack).into_iter().filter(|it| self.before.was_applied(it.id()) && !is_issued(*it))
    }

    /// Returns the ingresses that refer to each service of the stack, like `ingress site`.
    fn routes(&self) -> HashMap<String, BTreeSet<String>> {
        let mut routes = HashMap::<_, BTreeSet<_>>::new();
        for ingress in self.after.ingresses().filter(|ingress| ingress.stack == *self.stack) {
            for (_, service) in ingresses::services(&ingress.spec) {
                routes.entry(service.to_owned()).or_default().insert(format!("ingress {}", ingress.spec.name));
            }
        }
        routes
    }

    /// Checks the changed objects against the final state, in which a port or path may have moved between them.
    fn check_all(&self) -> Refusals {
        let (mut state, mut refusals) = (self.after.clone(), Refusals::new());
        // From last to first and without those that are refused, so that of two in conflict only the later one is.
        for (&(_, index), step) in self.applied.iter().rev().filter(|(_, it)| it.action() != PlanAction::Unchanged) {
            if let Some(object) = self.after.object_named(self.stack, step.kind(), &step.name)
                && let Err(error) = self.check(&state, object)
            {
                refusals.insert(index, state.preview(&object.deletion()).map_or_else(Error::from, |()| error));
            }
        }
        refusals
    }

    fn check(&self, state: &State, object: Object<'_>) -> Result<(), Error> {
        match object {
            Object::Service(service) => {
                state.check_ports(service)?;
                state.check_dependencies(service)?;
                let before = self.before.service(&service.id).map(|known| &known.spec);
                checks::check(self.admission, state, self.stack, &service.spec, before)
            }
            Object::Ingress(ingress) => {
                state.check_hosts(ingress)?;
                let before = self.before.ingress(&ingress.id).map(|known| &known.spec);
                IngressRules(self.admission).check(state, ingress, before)
            }
            Object::Secret(_) | Object::Volume(_) | Object::Certificate(_) => Ok(()),
        }
    }
}

/// Whether an object is a secret that the manager has from an ACME server, which no manifest describes.
pub(crate) fn is_issued(object: Object<'_>) -> bool {
    matches!(object, Object::Secret(it) if it.is_issued())
}

pub(crate) fn name_of(object: Object<'_>) -> ObjectName {
    ObjectName::new(object.kind(), object.name())
}

/// Returns a key that sorts objects after those that they refer to. Secrets and configs stay in their order, and so do
/// services and jobs.
pub(super) fn rank(name: &ObjectName) -> ObjectKind {
    match name.kind() {
        ObjectKind::Config => ObjectKind::Secret,
        ObjectKind::Job => ObjectKind::Service,
        kind => kind,
    }
}

pub(crate) fn step(name: &ObjectName, action: PlanAction) -> v1::PlannedObject {
    v1::PlannedObject { kind: name.kind, name: name.name.clone(), action: action.into(), ..Default::default() }
}

fn kept(name: &ObjectName, why: String) -> v1::PlannedObject {
    v1::PlannedObject { effects: vec![why], ..step(name, PlanAction::Keep) }
}
