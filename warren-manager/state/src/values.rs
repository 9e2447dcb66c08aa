//! Earlier values of secrets and configs. One is kept, sealed as it was, while a revision of a service or stack needs it.

use std::{collections::BTreeSet, sync::Arc};

use imbl::OrdMap;
use warren_proto::v1::{self, SecretKind};
use warren_spec::Stack;

use super::{
    RecordedValue, Rejection, Revision, SCHEMA_17, Secret, Service, State,
    events::EventDraft,
    kind_name,
    secrets::{secret_mounts, value_name},
};

/// The records that secrets and configs had with their earlier values, by [`key`] and sequence number.
pub(super) type EarlierValues = OrdMap<String, OrdMap<u32, Arc<Secret>>>;

fn key(stack: &Stack, kind: SecretKind, name: &str) -> String {
    format!("{stack}/{}", value_name(kind, name))
}

impl State {
    /// Returns a secret or config with the value of this sequence number, if that is current or kept.
    pub fn value(&self, stack: &Stack, kind: SecretKind, name: &str, sequence: u32) -> Option<&Arc<Secret>> {
        let current = self.secret_named(stack, kind, name).filter(|current| current.sequence == sequence);
        current.or_else(|| self.earlier_values.get(&key(stack, kind, name))?.get(&sequence))
    }

    /// Returns the sequence number for a new value. After a rollback, the current value does not have the highest.
    pub fn next_sequence(&self, stack: &Stack, kind: SecretKind, name: &str) -> u32 {
        let earlier = self.earlier_values.get(&key(stack, kind, name)).and_then(OrdMap::get_max);
        let current = self.secret_named(stack, kind, name).map(|current| current.sequence);
        current.max(earlier.map(|(sequence, _)| *sequence)).unwrap_or(0) + 1
    }

    /// Returns the value that a revision has for one of its mounts; `None` if its containers take the current one.
    pub fn value_in(&self, revision: &Revision, kind: SecretKind, mount: &v1::SecretMount) -> Option<&Arc<Secret>> {
        // A service that runs once gets no revision for a new value.
        let follows = !self.service(&revision.service)?.spec.runs_once();
        let sequence = revision.sequence_of(kind, mount).filter(|_| follows)?;
        self.value(&revision.stack, kind, &mount.source, sequence)
    }

    /// Checks that the mounts of a service can have the versions that they name.
    pub(super) fn check_versions(&self, service: &Service) -> Result<(), Rejection> {
        let container = &service.spec.container;
        let restarts = |mount: &v1::SecretMount| mount.on_update() == v1::OnUpdate::Restart;
        for (kind, mounts) in [(SecretKind::Secret, &container.secrets), (SecretKind::Config, &container.configs)] {
            for (i, mount) in mounts.iter().enumerate().filter(|(_, mount)| mount.version != 0) {
                let (word, name, version) = (kind_name(kind), &mount.source, mount.version);
                let why = if !restarts(mount) || service.spec.runs_once() {
                    format!("can be set only if a new value of the {word} restarts the containers")
                } else if mounts.iter().any(|it| it.source == *name && restarts(it) && it.version != version) {
                    format!("must be the same in all mounts of {word} {name:?}")
                } else if self.value(&service.stack, kind, name, version).is_none() {
                    format!("version {version} of {word} {name:?} is not kept")
                } else {
                    continue;
                };
                return Err(Rejection::Invalid { field: format!("spec.container.{word}s[{i}].version"), why });
            }
        }
        Ok(())
    }

    /// Keeps a value that is no longer current, at least until the transaction ends. A certificate from an ACME server
    /// is not kept: it was replaced because it expires.
    pub(super) fn keep_value(&mut self, former: Arc<Secret>) {
        if self.schema() >= SCHEMA_17 && !former.is_issued() {
            let values = self.earlier_values.entry(key(&former.stack, former.kind, &former.name)).or_default();
            values.insert(former.sequence, former);
        }
    }

    /// Makes a kept value current again, with its sequence number. Services that mount it get no new revision.
    pub(super) fn restore_value(
        &mut self,
        stack: &Stack,
        kind: SecretKind,
        name: &str,
        sequence: u32,
    ) -> Result<EventDraft, Rejection> {
        let word = kind_name(kind);
        let kept = self.earlier_values.get_mut(&key(stack, kind, name)).and_then(|values| values.remove(&sequence));
        let kept = kept.ok_or_else(|| Rejection::Conflict(format!("{word} {:?}", stack.qualify(name))))?;
        self.check_reserved_name(&kept)?;
        let current = self.secret_named(stack, kind, name).cloned();
        let verb = if current.is_some() { "updated" } else { "created" };
        if let Some(current) = current {
            // It has another id if it was pruned and created again.
            self.secrets.remove(&current.id)?;
            self.applied.remove(current.id.as_str());
            self.keep_value(current);
        }
        self.secrets.put(Secret { updated_at: self.at, ..Secret::clone(&kept) }, self.revision);
        self.shared_revision = self.revision;
        Ok(EventDraft::new(format!("{word}.{verb}"), &kept.id, name, format!("version {sequence}")).in_stack(stack))
    }

    /// Erases the earlier values of a deleted secret or config. Revisions forget its sequence numbers, which a new one of
    /// that name uses again.
    pub(super) fn erase_values(&mut self, stack: &Stack, kind: SecretKind, name: &str) {
        if self.schema() < SCHEMA_17 {
            return;
        }
        self.earlier_values.remove(&key(stack, kind, name));
        let name = value_name(kind, name);
        for revision in self.revisions.clone().values().filter(|it| it.stack == *stack && it.values.contains_key(&name))
        {
            let mut revision = Revision::clone(revision);
            revision.values.remove(&name);
            self.amend_revision(revision, false);
        }
    }

    /// Drops the earlier values that no revision needs, after a transaction that began with `before`.
    pub(super) fn prune_values(&mut self, before: &Self) {
        let is_untouched = self.revisions.ptr_eq(&before.revisions)
            && self.stack_histories.ptr_eq(&before.stack_histories)
            && self.earlier_values.ptr_eq(&before.earlier_values);
        if self.earlier_values.is_empty() || is_untouched {
            return;
        }
        let of_services = self.revisions.values().flat_map(|revision| {
            secret_mounts(&revision.spec).filter_map(move |(kind, mount)| {
                Some((&revision.stack, kind, mount.source.as_str(), revision.sequence_of(kind, mount)?))
            })
        });
        let of_services: BTreeSet<_> = of_services.collect();
        let of_stacks = self.recorded_values();
        let needed = self.earlier_values.values().flat_map(OrdMap::values).filter(|it| {
            of_services.contains(&(&it.stack, it.kind, it.name.as_str(), it.sequence))
                || of_stacks.contains(&RecordedValue::of(it))
        });
        let needed: Vec<_> = needed.cloned().collect();
        self.earlier_values.clear();
        needed.into_iter().for_each(|value| self.keep_value(value));
    }
}
