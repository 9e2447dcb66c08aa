//! Kinds and names of the objects of a stack.

use std::fmt;

use crate::v1::{ObjectKind, ObjectName, SecretKind, ServiceSpec, object::Spec};

impl ObjectKind {
    /// Returns the kind as messages name it, like `service`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Unspecified => "object",
            Self::Secret => "secret",
            Self::Config => "config",
            Self::Volume => "volume",
            Self::Certificate => "certificate",
            Self::Service => "service",
            Self::Ingress => "ingress",
            Self::Job => "job",
        }
    }
}

impl From<SecretKind> for ObjectKind {
    fn from(kind: SecretKind) -> Self {
        if kind == SecretKind::Config { Self::Config } else { Self::Secret }
    }
}

impl ObjectName {
    /// Names an object.
    pub fn new(kind: ObjectKind, name: impl Into<String>) -> Self {
        Self { kind: kind.into(), name: name.into() }
    }
}

/// Formats it like `service web`.
impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind().word(), self.name)
    }
}

impl ServiceSpec {
    /// Returns whether it describes a service or a job.
    #[must_use]
    pub fn kind(&self) -> ObjectKind {
        if self.job.is_some() { ObjectKind::Job } else { ObjectKind::Service }
    }
}

impl Spec {
    /// Returns the object's kind and name.
    #[must_use]
    pub fn name(&self) -> ObjectName {
        match self {
            Self::Service(spec) => ObjectName::new(spec.kind(), &spec.name),
            Self::Secret(secret) => ObjectName::new(secret.kind().into(), &secret.name),
            Self::Volume(volume) => ObjectName::new(ObjectKind::Volume, &volume.name),
            Self::Ingress(spec) => ObjectName::new(ObjectKind::Ingress, &spec.name),
            Self::Certificate(spec) => ObjectName::new(ObjectKind::Certificate, &spec.name),
            Self::External(name) => name.clone(),
        }
    }
}
