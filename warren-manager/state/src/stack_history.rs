//! Revisions of stacks: what the applied objects were after each apply. A revision stores only the objects that differ
//! from the one before it, and shares their records with the tables.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use warren_proto::v1::{Commit, JobRunState, ObjectKind, SecretKind, StackOrigin, StackSource};
use warren_spec::Stack;

use super::{
    Actor, Ingress, KEPT_REVISIONS, Object, Rejection, Secret, Service, State, TlsCertificate, events::EventDraft,
    secret_mounts,
};
use crate::{clock::Timestamp, ids::SecretId};

/// A change that concerns the history of a stack.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StackChange {
    /// Adds a revision with the applied objects as they are now, unless the latest one has them.
    Record(RevisionSource),
    /// Deletes a secret, a config or the certificate with this secret, and keeps its values for rollbacks.
    Retire(SecretId),
    /// Makes an earlier value current. The services that mount it must be restored in the same transaction.
    RestoreValue {
        /// Whether it is that of a secret or a config.
        kind: SecretKind,
        /// Name of the secret or config.
        name: String,
        /// Number of the value.
        sequence: u32,
    },
    /// Deletes all revisions.
    Forget,
    /// Records where its files are.
    SetOrigin(StackOrigin),
    /// Records the commit that it is at now, or that could not be deployed.
    SetSource(Box<StackSource>),
    /// Records why its branch cannot be fetched; empty if it can again.
    SetFetchError(String),
}

/// What has made a revision of a stack.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RevisionSource {
    /// Changes of single objects, which an apply or a rollback has found.
    Drift,
    /// An apply.
    Apply(Option<Actor>),
    /// A rollback to the revision with this number.
    Rollback(Option<Actor>, u64),
    /// An apply of a followed branch.
    Commit(Option<Actor>, Commit),
}

/// A revision of a stack.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StackRevision {
    /// Its number within its stack.
    pub number: u64,
    /// When it was made.
    pub at: Timestamp,
    /// What has made it.
    pub source: RevisionSource,
    /// The objects that differ from the revision before it, with `None` for deleted ones. The oldest kept has all.
    pub changes: Vec<(ObjectKind, String, Option<RecordedObject>)>,
    /// The generations of the services that were not deployed, and of the jobs that had not succeeded, when the next
    /// apply or rollback came. By name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unfinished: BTreeMap<String, u64>,
}

/// The objects of a revision, by kind and name.
pub type RecordedObjects<'a> = BTreeMap<(ObjectKind, &'a str), &'a RecordedObject>;

impl StackRevision {
    /// Turns the objects of the revision before it into its own.
    pub fn replay<'a>(&'a self, objects: &mut RecordedObjects<'a>) {
        for (kind, name, object) in &self.changes {
            match object {
                Some(object) => objects.insert((*kind, name), object),
                None => objects.remove(&(*kind, name.as_str())),
            };
        }
    }
}

/// Returns the objects of the last of these revisions, which begin with the oldest kept.
fn replayed(revisions: &[Arc<StackRevision>]) -> RecordedObjects<'_> {
    let mut objects = RecordedObjects::new();
    revisions.iter().for_each(|revision| revision.replay(&mut objects));
    objects
}

/// An object as a revision has it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RecordedObject {
    /// A secret or config.
    Secret(RecordedValue),
    /// A volume, whose data is not recorded.
    Volume,
    /// With its value, if that was uploaded.
    Certificate(Arc<TlsCertificate>, Option<RecordedValue>),
    /// A service or job.
    Service(Arc<Service>),
    /// An ingress.
    Ingress(Arc<Ingress>),
}

impl RecordedObject {
    /// Returns the value that it refers to.
    pub fn value(&self) -> Option<&RecordedValue> {
        match self {
            Self::Secret(value) | Self::Certificate(_, Some(value)) => Some(value),
            _ => None,
        }
    }

    /// Whether both are equal in what users set.
    fn is_like(&self, other: &Self) -> bool {
        let has_spec = match (self, other) {
            (Self::Service(one), Self::Service(other)) => Arc::ptr_eq(one, other) || one.spec == other.spec,
            (Self::Ingress(one), Self::Ingress(other)) => one.spec == other.spec,
            (Self::Certificate(one, _), Self::Certificate(other, _)) => one.has_spec_of(other),
            _ => true,
        };
        has_spec && self.value() == other.value()
    }
}

/// Refers to a value of a secret or config.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RecordedValue {
    /// The secret's id.
    pub id: SecretId,
    /// The number of the value.
    pub sequence: u32,
}

impl RecordedValue {
    /// Refers to a secret's present value.
    pub fn of(secret: &Secret) -> Self {
        Self { id: secret.id.clone(), sequence: secret.sequence }
    }
}

impl State {
    /// Returns where a stack was last deployed from.
    pub fn stack_origin(&self, stack: &Stack) -> Option<&StackOrigin> {
        self.stack_origins.get(stack)
    }

    /// Returns the kept revisions of a stack, oldest first.
    pub fn stack_revisions(&self, stack: &Stack) -> &[Arc<StackRevision>] {
        self.stack_histories.get(stack).map_or(&[], Vec::as_slice)
    }

    /// Returns the objects that a rollback to a revision restores. They include those that a later apply has adopted, as
    /// it found them: no apply has created them, so no rollback deletes them.
    pub fn objects_at(&self, stack: &Stack, number: u64) -> RecordedObjects<'_> {
        let revisions = self.stack_revisions(stack);
        let (earlier, later) = revisions.split_at(revisions.partition_point(|it| it.number <= number));
        let mut adopted = BTreeMap::new();
        for revision in later {
            for (kind, name, object) in &revision.changes {
                let found = object.as_ref().filter(|_| revision.source == RevisionSource::Drift);
                adopted.entry((*kind, name.as_str())).or_insert(found);
            }
        }
        let mut objects: RecordedObjects<'_> = adopted.into_iter().filter_map(|(key, it)| Some((key, it?))).collect();
        objects.extend(replayed(earlier));
        objects
    }

    /// Returns the values that the revisions of all stacks refer to, also in the mounts of services.
    pub(super) fn recorded_values(&self) -> BTreeSet<RecordedValue> {
        let changes = self.stack_histories.values().flatten().flat_map(|revision| &revision.changes);
        let mut values = BTreeSet::new();
        for object in changes.filter_map(|(.., object)| object.as_ref()) {
            values.extend(object.value().cloned());
            if let RecordedObject::Service(service) = object {
                let pinned = secret_mounts(&service.spec.container).filter(|(_, mount)| mount.version != 0);
                let pinned = pinned.filter_map(|(kind, it)| self.value(&service.stack, kind, &it.source, it.version));
                values.extend(pinned.map(|secret| RecordedValue::of(secret)));
            }
        }
        values
    }

    pub(super) fn change_stack(
        &mut self,
        stack: &Stack,
        change: &StackChange,
    ) -> Result<Option<EventDraft>, Rejection> {
        match change {
            StackChange::Record(source) => {
                self.note_stack_revision(stack, source);
                self.record_stack(stack, source);
            }
            StackChange::Retire(id) => return self.retire_secret(id).map(Some),
            StackChange::RestoreValue { kind, name, sequence } => {
                return self.restore_value(stack, *kind, name, *sequence).map(Some);
            }
            StackChange::Forget => drop(self.stack_histories.remove(stack)),
            StackChange::SetOrigin(origin) => drop(self.stack_origins.insert(stack.clone(), origin.clone())),
            StackChange::SetSource(source) => self.set_stack_source(stack, source),
            StackChange::SetFetchError(error) => self.set_fetch_error(stack, error),
        }
        Ok(None)
    }

    /// Deletes the histories, origins and sources of which no object is left.
    pub(super) fn prune_stack_histories(&mut self) {
        self.prune_following();
        for stack in self.stack_origins.clone().keys() {
            if self.written_copies(stack).next().is_none()
                && self.services().all(|service| service.stack != *stack)
                && self.volumes().all(|volume| volume.stack != *stack)
            {
                self.stack_origins.remove(stack);
            }
        }
        for (stack, revisions) in &self.stack_histories.clone() {
            let mut recorded = revisions.iter().flat_map(|revision| &revision.changes);
            if recorded.all(|(kind, name, _)| self.object_named(stack, *kind, name).is_none()) {
                self.stack_histories.remove(stack);
            }
        }
    }

    fn record_stack(&mut self, stack: &Stack, source: &RevisionSource) {
        let mut latest = replayed(self.stack_revisions(stack));
        let (mut changes, mut unfinished) = (Vec::new(), BTreeMap::new());
        for object in self.objects_of(stack).into_iter().filter(|object| self.was_applied(object.id())) {
            if let (Object::Service(service), RevisionSource::Drift) = (object, source)
                && self.is_unfinished(service)
            {
                unfinished.insert(service.spec.name.clone(), service.generation);
            }
            let recorded = self.recorded(object);
            if latest.remove(&(object.kind(), object.name())).is_none_or(|known| !known.is_like(&recorded)) {
                changes.push((object.kind(), object.name().to_owned(), Some(recorded)));
            }
        }
        changes.extend(latest.into_keys().map(|(kind, name)| (kind, name.to_owned(), None)));
        if *source == RevisionSource::Drift
            && let Some(ending) = self.stack_histories.get_mut(stack).and_then(|all| all.last_mut())
        {
            Arc::make_mut(ending).unfinished.clone_from(&unfinished);
        }
        if changes.is_empty() {
            return;
        }
        let revisions = self.stack_histories.entry(stack.clone()).or_default();
        let number = revisions.last().map_or(1, |latest| latest.number + 1);
        revisions.push(Arc::new(StackRevision { number, at: self.at, source: source.clone(), changes, unfinished }));
        // A rollback records the drift first, and may then need the oldest revision.
        if revisions.len() > KEPT_REVISIONS && *source != RevisionSource::Drift {
            let oldest = revisions.len() - KEPT_REVISIONS;
            let all = replayed(&revisions[..=oldest]).into_iter();
            let all = all.map(|((kind, name), object)| (kind, name.to_owned(), Some(object.clone()))).collect();
            Arc::make_mut(&mut revisions[oldest]).changes = all;
            revisions.drain(..oldest);
        }
    }

    fn is_unfinished(&self, service: &Service) -> bool {
        let awaits_success = service.spec.runs_on_change() && self.job_state(service) != JobRunState::Succeeded;
        awaits_success || self.active_deployment(&service.id).is_some_and(|it| it.is_trial)
    }

    fn recorded(&self, object: Object<'_>) -> RecordedObject {
        match object {
            Object::Secret(secret) => RecordedObject::Secret(RecordedValue::of(secret)),
            Object::Volume(_) => RecordedObject::Volume,
            Object::Certificate(certificate) => {
                let uploaded = self.secret(&certificate.secret()).filter(|_| !certificate.is_from_acme());
                RecordedObject::Certificate(Arc::clone(certificate), uploaded.map(|secret| RecordedValue::of(secret)))
            }
            Object::Service(service) => RecordedObject::Service(Arc::clone(service)),
            Object::Ingress(ingress) => RecordedObject::Ingress(Arc::clone(ingress)),
        }
    }
}
