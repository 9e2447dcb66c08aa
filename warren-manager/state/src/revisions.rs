//! Revisions of services, and how snapshots store them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_spec::Stack;

use super::{
    Constraint, KEPT_REVISIONS, REVISIONS, Rejection, Resources, SHARED_SPECS, Service, ServiceSpec, State,
    needed_secrets, node_ports,
    secrets::{secret_mounts, secret_mounts_mut, value_name},
};
use crate::ids::ServiceId;

/// The part of a service's spec that its containers are created from. When the service changes, a container keeps its
/// revision, or moves to a newer one that does not require a new container. Immutable, except that before schema 7
/// ports and constraints are always the service's current ones, and that it forgets the values of deleted secrets.
#[derive(Clone, Debug)]
pub struct Revision {
    /// The service.
    pub service: ServiceId,
    /// The service's stack, which its containers still need after it is deleted.
    pub stack: Stack,
    /// The service's generation when the revision was created. Starts at 1.
    pub number: u64,
    /// The state's revision at which it was created, to find the event with its actor; 0 if unknown.
    pub made_at: u64,
    /// Spec of each container.
    pub spec: Arc<v1::ContainerSpec>,
    /// Resource reservations and limits of each container.
    pub resources: Resources,
    /// Ports that each container listens on, and how they are published.
    pub ports: Vec<v1::Port>,
    /// Constraints on the nodes that may run the containers.
    pub constraints: Vec<Constraint>,
    /// Sequence numbers of the values that the used secrets and configs had, by `secret/NAME` and `config/NAME`.
    pub values: BTreeMap<String, u32>,
}

impl PartialEq for Revision {
    /// Compares only service and number, which identify a revision.
    fn eq(&self, other: &Self) -> bool {
        (&self.service, self.number) == (&other.service, other.number)
    }
}

impl Revision {
    /// Whether the container spec, resources, ports and constraints are those of `spec`.
    pub(super) fn matches(&self, spec: &ServiceSpec) -> bool {
        (&self.spec, &self.resources, &self.ports, &self.constraints)
            == (&spec.container, &spec.resources, &spec.ports, &spec.constraints)
    }

    /// Whether containers of both revisions are identical, including the values of secrets.
    pub(super) fn has_same_content(&self, other: &Self) -> bool {
        (&self.spec, &self.resources, &self.ports, &self.constraints, &self.values)
            == (&other.spec, &other.resources, &other.ports, &other.constraints, &other.values)
    }

    /// Returns the sequence number of a mount's value, if the value is part of the revision: with another action than
    /// `Restart`, it changes without a new one.
    pub(super) fn sequence_of(&self, kind: v1::SecretKind, mount: &v1::SecretMount) -> Option<u32> {
        self.values
            .get(&value_name(kind, &mount.source))
            .copied()
            .filter(|_| mount.on_update() == v1::OnUpdate::Restart)
    }

    /// Returns a spec with the content of this revision, in which the mounts name the versions of their values.
    pub fn applied_to(&self, spec: &ServiceSpec) -> ServiceSpec {
        let mut container = v1::ContainerSpec::clone(&self.spec);
        for (kind, mount) in secret_mounts_mut(&mut container) {
            mount.version = self.sequence_of(kind, mount).unwrap_or(0);
        }
        let mut spec = spec.clone();
        spec.container = Arc::new(container);
        spec.resources = self.resources;
        spec.ports.clone_from(&self.ports);
        spec.constraints.clone_from(&self.constraints);
        spec
    }

    /// Returns how long its containers may run while their node reaches no manager; `None` means without limit.
    #[must_use]
    pub fn lease(&self) -> Option<Duration> {
        // Validated: whole seconds, not negative.
        self.spec.lease.map(|lease| Duration::from_secs(lease.seconds.unsigned_abs()))
    }

    /// Returns the ports published in host mode: on each node, only one container can publish each of them.
    pub fn node_ports(&self) -> impl Iterator<Item = &v1::Port> {
        node_ports(&self.ports)
    }
}

/// A revision as stored in snapshots.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StoredRevision {
    pub(super) service: ServiceId,
    #[serde(default, skip_serializing_if = "Stack::is_default")]
    stack: Stack,
    pub(super) number: u64,
    made_at: u64,
    /// The container spec. `None` if it equals that of the revision `same_as` or, without `same_as`, the service's
    /// current one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    spec: Option<Arc<v1::ContainerSpec>>,
    /// Number of a later revision with the same container spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    same_as: Option<u64>,
    resources: Resources,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ports: Vec<v1::Port>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    constraints: Vec<Constraint>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    values: BTreeMap<String, u32>,
}

impl StoredRevision {
    fn new(revision: &Revision, service: Option<&Service>, later: Option<&Revision>) -> Self {
        let is_services = service.is_some_and(|service| service.spec.container == revision.spec);
        let same_as =
            later.filter(|later| !is_services && later.service == revision.service && later.spec == revision.spec);
        let is_elsewhere = is_services || same_as.is_some();
        Self {
            service: revision.service.clone(),
            stack: revision.stack.clone(),
            number: revision.number,
            made_at: revision.made_at,
            spec: (!is_elsewhere).then(|| Arc::clone(&revision.spec)),
            same_as: same_as.map(|later| later.number),
            resources: revision.resources,
            ports: revision.ports.clone(),
            constraints: revision.constraints.clone(),
            values: revision.values.clone(),
        }
    }

    /// Restores the revision in a state that has its service and the later revisions.
    pub(super) fn restored(self, state: &State) -> Revision {
        let later = self.same_as.and_then(|number| state.revisions.get(&(self.service.clone(), number)));
        let later = later.map(|later| Arc::clone(&later.spec));
        let of_service = || state.services.get(&self.service).map(|service| Arc::clone(&service.spec.container));
        let spec = self.spec.or(later).or_else(of_service).unwrap_or_default();
        Revision {
            service: self.service,
            stack: self.stack,
            number: self.number,
            made_at: self.made_at,
            spec,
            resources: self.resources,
            ports: self.ports,
            constraints: self.constraints,
            values: self.values,
        }
    }
}

impl State {
    /// Returns the service's revisions that are still kept, oldest first.
    pub fn revisions_of<'a>(&'a self, service: &'a ServiceId) -> impl DoubleEndedIterator<Item = &'a Arc<Revision>> {
        self.revisions.range((service.clone(), 0)..=(service.clone(), u64::MAX)).map(|(_, revision)| revision)
    }

    /// A revision of a service by number, if it is still kept.
    pub fn kept_revision(&self, service: &ServiceId, number: u64) -> Option<&Arc<Revision>> {
        self.revisions.get(&(service.clone(), number))
    }

    /// Whether snapshots contain revisions. In earlier schemas each container stores its own spec and resources, and
    /// its ports and constraints are those of its service. The state must not contain more than its snapshots do, or
    /// managers would differ after a restore.
    pub(super) fn numbers_revisions(&self) -> bool {
        self.schema() >= REVISIONS
    }

    pub(super) fn stored_revisions(&self) -> Vec<StoredRevision> {
        if !self.numbers_revisions() {
            return Vec::new();
        }
        let service = |revision: &Revision| self.services.get(&revision.service).map(Arc::as_ref);
        let shares = self.schema() >= SHARED_SPECS;
        let later = self.revisions.values().skip(1).map(|later| shares.then_some(&**later)).chain([None]);
        let both = self.revisions.values().zip(later);
        both.map(|(revision, later)| StoredRevision::new(revision, service(revision), later)).collect()
    }

    /// Creates the service's current revision, unless one with its number exists.
    pub(super) fn insert_revision(&mut self, service: &Service, made_at: u64) -> Arc<Revision> {
        let key = (service.id.clone(), service.generation);
        if let Some(known) = self.revisions.get(&key) {
            return Arc::clone(known);
        }
        let revision = Arc::new(self.new_revision(service, made_at));
        self.revisions.insert(key, Arc::clone(&revision));
        revision
    }

    /// Returns a revision with the service's spec, and the values that its mounts name or else the current ones.
    pub(super) fn new_revision(&self, service: &Service, made_at: u64) -> Revision {
        let spec = &service.spec;
        let numbers = self.numbers_revisions();
        // Each run of a job takes the current values.
        let values =
            needed_secrets(&spec.container).filter(|_| numbers && spec.job.is_none()).filter_map(|(kind, name)| {
                let secret = self.secret_named(&service.stack, kind, name)?;
                Some((value_name(kind, name), secret.sequence))
            });
        let pinned = secret_mounts(&spec.container).filter(|(_, mount)| mount.version != 0);
        let pinned = pinned.map(|(kind, mount)| (value_name(kind, &mount.source), mount.version));
        Revision {
            service: service.id.clone(),
            stack: service.stack.clone(),
            number: service.generation,
            made_at: if numbers { made_at } else { 0 },
            spec: Arc::clone(&spec.container),
            resources: spec.resources,
            ports: spec.ports.clone(),
            constraints: spec.constraints.clone(),
            values: values.chain(pinned).collect(),
        }
    }

    /// Removes the revisions of a service, except the latest and those that a container or a rollback needs.
    pub(super) fn prune_revisions(&mut self, service: &ServiceId) {
        let keep = match self.services.contains(service) {
            true if self.numbers_revisions() => KEPT_REVISIONS,
            true => 1,
            false => 0,
        };
        let numbers: Vec<_> = self.revisions_of(service).map(|revision| revision.number).collect();
        let replaced = self.deployment(service).map(|latest| latest.from).filter(|_| keep > 0);
        for number in numbers.iter().rev().skip(keep).filter(|number| Some(**number) != replaced) {
            let key = (service.clone(), *number);
            if !self.users.contains_key(&key) {
                self.revisions.remove(&key);
            }
        }
        self.prune_deployments(service);
    }

    pub(super) fn count_user(&mut self, revision: &Revision, more: bool) {
        let key = (revision.service.clone(), revision.number);
        let count = self.users.get(&key).copied().unwrap_or(0);
        let count = if more { count + 1 } else { count.saturating_sub(1) };
        if count == 0 {
            self.users.remove(&key);
            self.prune_revisions(&key.0);
        } else {
            self.users.insert(key, count);
        }
    }

    pub(super) fn current_revision(&self, service: &Service) -> Result<Arc<Revision>, Rejection> {
        let found = self.revisions.get(&(service.id.clone(), service.generation)).cloned();
        found.ok_or_else(|| Rejection::Conflict(format!("service {:?}", service.qualified_name())))
    }
}
