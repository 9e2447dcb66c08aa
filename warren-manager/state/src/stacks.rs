//! Stacks and their objects. A stack has no record of its own: it exists while it has objects.

use std::{collections::BTreeMap, sync::Arc};

use warren_proto::v1::{ObjectKind, SecretKind};
use warren_spec::Stack;

use super::{Ingress, Secret, Service, State, TlsCertificate, Volume};
use crate::clock::Timestamp;

/// An object of a stack.
#[derive(Clone, Copy, Debug)]
pub enum Object<'a> {
    /// A secret or config.
    Secret(&'a Arc<Secret>),
    /// A volume.
    Volume(&'a Arc<Volume>),
    /// A certificate, including the secret with its value.
    Certificate(&'a Arc<TlsCertificate>),
    /// A service or job.
    Service(&'a Arc<Service>),
    /// An ingress.
    Ingress(&'a Arc<Ingress>),
}

impl<'a> Object<'a> {
    /// Returns its kind.
    #[must_use]
    pub fn kind(self) -> ObjectKind {
        match self {
            Self::Secret(secret) if secret.kind == SecretKind::Config => ObjectKind::Config,
            Self::Secret(_) => ObjectKind::Secret,
            Self::Volume(_) => ObjectKind::Volume,
            Self::Certificate(_) => ObjectKind::Certificate,
            Self::Service(service) => service.spec.kind(),
            Self::Ingress(_) => ObjectKind::Ingress,
        }
    }

    /// Returns its id.
    #[must_use]
    pub fn id(self) -> &'a str {
        match self {
            Self::Secret(secret) => secret.id.as_str(),
            Self::Volume(volume) => volume.id.as_str(),
            Self::Certificate(certificate) => certificate.id.as_str(),
            Self::Service(service) => service.id.as_str(),
            Self::Ingress(ingress) => ingress.id.as_str(),
        }
    }

    /// Returns its stack.
    #[must_use]
    pub fn stack(self) -> &'a Stack {
        match self {
            Self::Secret(secret) => &secret.stack,
            Self::Volume(volume) => &volume.stack,
            Self::Certificate(certificate) => &certificate.stack,
            Self::Service(service) => &service.stack,
            Self::Ingress(ingress) => &ingress.stack,
        }
    }

    /// Returns its name within its stack.
    #[must_use]
    pub fn name(self) -> &'a str {
        match self {
            Self::Secret(secret) => &secret.name,
            Self::Volume(volume) => &volume.name,
            Self::Certificate(certificate) => &certificate.name,
            Self::Service(service) => &service.spec.name,
            Self::Ingress(ingress) => &ingress.spec.name,
        }
    }

    /// Returns when it was created or last changed.
    #[must_use]
    pub fn updated_at(self) -> Timestamp {
        match self {
            Self::Secret(secret) => secret.updated_at,
            Self::Volume(volume) => volume.created_at,
            Self::Certificate(certificate) => certificate.updated_at,
            Self::Service(service) => service.updated_at,
            Self::Ingress(ingress) => ingress.updated_at,
        }
    }
}

impl State {
    /// Returns all stacks, each with its objects as [`Self::objects_of`] has them.
    #[must_use]
    pub fn stacks(&self) -> BTreeMap<&Stack, Vec<Object<'_>>> {
        let mut stacks = BTreeMap::<_, Vec<_>>::new();
        for object in sorted(self.objects()) {
            stacks.entry(object.stack()).or_default().push(object);
        }
        stacks
    }

    /// Returns the objects of a stack, sorted by kind and name.
    #[must_use]
    pub fn objects_of(&self, stack: &Stack) -> Vec<Object<'_>> {
        sorted(self.objects().filter(|object| object.stack() == stack))
    }

    /// An object by kind and name.
    #[must_use]
    pub fn object_named(&self, stack: &Stack, kind: ObjectKind, name: &str) -> Option<Object<'_>> {
        match kind {
            ObjectKind::Secret => self.secret_named(stack, SecretKind::Secret, name).map(Object::Secret),
            ObjectKind::Config => self.secret_named(stack, SecretKind::Config, name).map(Object::Secret),
            ObjectKind::Volume => self.volume_named(stack, name).map(Object::Volume),
            ObjectKind::Certificate => self.certificate_named(stack, name).map(Object::Certificate),
            ObjectKind::Service | ObjectKind::Job => {
                self.service_named(stack, name).filter(|it| it.spec.kind() == kind).map(Object::Service)
            }
            ObjectKind::Ingress => self.ingress_named(stack, name).map(Object::Ingress),
            ObjectKind::Unspecified => None,
        }
    }

    /// Whether an `Apply` has had the object with this id. Only such objects are pruned.
    #[must_use]
    pub fn was_applied(&self, id: &str) -> bool {
        self.applied.contains(id)
    }

    pub(super) fn mark_applied(&mut self, ids: &[String]) {
        for id in ids {
            if self.has_object(id) {
                self.applied.insert(id.clone());
            }
        }
    }

    fn has_object(&self, id: &str) -> bool {
        self.services.contains(&id.into())
            || self.secrets.contains(&id.into())
            || self.volumes.contains(&id.into())
            || self.ingresses.contains(&id.into())
            || self.certificates.contains(&id.into())
    }

    fn objects(&self) -> impl Iterator<Item = Object<'_>> {
        self.secrets()
            .filter(|secret| !self.certificates.contains(&secret.id.as_str().into()))
            .map(Object::Secret)
            .chain(self.volumes().map(Object::Volume))
            .chain(self.certificates().map(Object::Certificate))
            .chain(self.services().map(Object::Service))
            .chain(self.ingresses().map(Object::Ingress))
    }
}

fn sorted<'a>(objects: impl Iterator<Item = Object<'a>>) -> Vec<Object<'a>> {
    let mut objects: Vec<_> = objects.collect();
    objects.sort_by_key(|object| (object.kind(), object.name()));
    objects
}
