//! Secrets and configs: small files or environment variables for containers.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_spec::Stack;

use super::{Expected, Record, Rejection, Sealed, State, Table, events::EventDraft, schema_of};
use crate::{clock::Timestamp, ids::SecretId};

/// Name of the secret with the key of the cluster's ACME account.
pub const ACME_ACCOUNT: &str = "acme-account";

/// A secret or config: a small file or environment variable for containers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Secret {
    /// Its id.
    pub id: SecretId,
    /// The revision of its last write.
    pub version: u64,
    /// Its stack.
    #[serde(default, skip_serializing_if = "Stack::is_default")]
    pub stack: Stack,
    /// Whether it is a secret or a config.
    pub kind: v1::SecretKind,
    /// Name, unique among the objects of its kind in its stack.
    pub name: String,
    /// Labels set by the user.
    pub labels: BTreeMap<String, String>,
    /// When it was created.
    pub created_at: Timestamp,
    /// When its value was last changed.
    pub updated_at: Timestamp,
    /// Number of the current value; the first is 1.
    pub sequence: u32,
    /// Size of the value, in bytes.
    pub size: u64,
    /// The encrypted value.
    pub sealed: Sealed,
}

impl Record for Secret {
    type Id = SecretId;
    type Name = (bool, String);
    const KIND: &'static str = "secret";

    fn table(state: &State) -> &Table<Self> {
        &state.secrets
    }

    fn id(&self) -> &SecretId {
        &self.id
    }

    fn name(&self) -> Option<(bool, String)> {
        Some(secret_key(&self.stack, self.kind, &self.name))
    }

    fn stack(&self) -> &Stack {
        &self.stack
    }

    fn label(&self) -> String {
        format!("{} {:?}", kind_name(self.kind), self.qualified_name())
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn set_version(&mut self, revision: u64) {
        self.version = revision;
    }
}

impl Secret {
    /// Label of the secrets that the manager has from an ACME server.
    pub const ISSUER_LABEL: &str = "acme-directory";

    /// Whether the manager has it from an ACME server.
    pub fn is_issued(&self) -> bool {
        self.kind != v1::SecretKind::Config && self.labels.contains_key(Self::ISSUER_LABEL)
    }

    /// Returns its name, qualified with its stack.
    #[must_use]
    pub fn qualified_name(&self) -> String {
        self.stack.qualify(&self.name)
    }

    /// Returns the first schema that supports everything in it.
    pub(super) fn since(&self) -> u32 {
        // Lists every field and kind, so that a new one does not compile until its schema has been decided.
        let Self {
            id: _,
            version: _,
            stack,
            kind: v1::SecretKind::Unspecified | v1::SecretKind::Secret | v1::SecretKind::Config,
            name: _,
            labels: _,
            created_at: _,
            updated_at: _,
            sequence: _,
            size: _,
            sealed: Sealed { key: _, value: _ },
        } = self;
        schema_of(stack)
    }
}

/// Returns the kind's name for errors and events.
pub fn kind_name(kind: v1::SecretKind) -> &'static str {
    if kind == v1::SecretKind::Config { "config" } else { "secret" }
}

/// Returns the key in the index of names. Secrets and configs have separate names.
fn secret_key(stack: &Stack, kind: v1::SecretKind, name: &str) -> (bool, String) {
    (kind == v1::SecretKind::Config, stack.qualify(name))
}

/// Returns the key of a secret or config in [`super::Revision::values`].
pub(super) fn value_name(kind: v1::SecretKind, name: &str) -> String {
    format!("{}/{name}", kind_name(kind))
}

/// A container's mounts of secrets and configs.
pub fn secret_mounts(spec: &v1::ContainerSpec) -> impl Iterator<Item = (v1::SecretKind, &v1::SecretMount)> {
    let secrets = spec.secrets.iter().map(|mount| (v1::SecretKind::Secret, mount));
    secrets.chain(spec.configs.iter().map(|mount| (v1::SecretKind::Config, mount)))
}

/// Like [`secret_mounts`], to change them.
pub fn secret_mounts_mut(spec: &mut v1::ContainerSpec) -> impl Iterator<Item = (v1::SecretKind, &mut v1::SecretMount)> {
    let secrets = spec.secrets.iter_mut().map(|mount| (v1::SecretKind::Secret, mount));
    secrets.chain(spec.configs.iter_mut().map(|mount| (v1::SecretKind::Config, mount)))
}

/// The secrets and configs that a container needs, by kind and name.
pub fn needed_secrets(spec: &v1::ContainerSpec) -> impl Iterator<Item = (v1::SecretKind, &str)> {
    let registry = Some((v1::SecretKind::Secret, spec.registry_secret.as_str())).filter(|(_, name)| !name.is_empty());
    secret_mounts(spec).map(|(kind, mount)| (kind, mount.source.as_str())).chain(registry)
}

impl State {
    /// All secrets and configs, by id.
    pub fn secrets(&self) -> impl Iterator<Item = &Arc<Secret>> {
        self.secrets.values()
    }

    /// A secret or config by id.
    #[must_use]
    pub fn secret(&self, id: &SecretId) -> Option<&Arc<Secret>> {
        self.secrets.get(id)
    }

    /// A secret or config by name.
    #[must_use]
    pub fn secret_named(&self, stack: &Stack, kind: v1::SecretKind, name: &str) -> Option<&Arc<Secret>> {
        self.secrets.named_in(stack, &secret_key(stack, kind, name))
    }

    /// Returns the services and ingresses that use a secret or config of this name.
    pub(crate) fn users_of_secret(&self, stack: &Stack, kind: v1::SecretKind, name: &str) -> Vec<String> {
        let mut users = self.users(stack, |spec| needed_secrets(spec).any(|needed| needed == (kind, name)));
        if kind == v1::SecretKind::Secret {
            let served = self.ingresses().filter(|it| it.stack == *stack && it.secrets().any(|used| used == name));
            let mut ingresses: Vec<_> = served.map(|ingress| format!("ingress {}", ingress.spec.name)).collect();
            ingresses.sort_unstable();
            users.extend(ingresses);
        }
        users
    }

    /// A certificate's name is reserved for its own secret, even while the certificate has not been issued yet.
    pub(super) fn check_reserved_name(&self, secret: &Secret) -> Result<(), Rejection> {
        let reserved =
            self.certificate_named(&secret.stack, &secret.name).filter(|_| secret.kind == v1::SecretKind::Secret);
        if let Some(certificate) = reserved.filter(|certificate| certificate.secret() != secret.id) {
            return Err(Rejection::Exists(certificate.label()));
        }
        Ok(())
    }

    pub(super) fn put_secret(&mut self, secret: &Secret, expected: Expected) -> Result<EventDraft, Rejection> {
        let known = self.secrets.check(secret, expected)?;
        self.check_reserved_name(secret)?;
        self.secrets.put(secret.clone(), self.revision);
        self.shared_revision = self.revision;
        let verb = if known.is_some() { "updated" } else { "created" };
        if let Some(known) = known {
            self.keep_value(known);
            self.renew_containers_with(secret);
        }
        let kind = format!("{}.{verb}", kind_name(secret.kind));
        Ok(EventDraft::new(kind, &secret.id, &secret.name, format!("version {}", secret.sequence))
            .in_stack(&secret.stack))
    }

    /// Deletes a secret or config with all of its values.
    pub(super) fn delete_secret(&mut self, id: &SecretId) -> Result<EventDraft, Rejection> {
        let known = Arc::clone(self.secrets.find(id)?);
        self.erase_values(&known.stack, known.kind, &known.name);
        self.remove_secret(id)
    }

    /// Deletes a secret, a config or the certificate with this secret, and keeps the values that revisions need.
    pub(super) fn retire_secret(&mut self, id: &SecretId) -> Result<EventDraft, Rejection> {
        if let Some(known) = self.secret(id).cloned() {
            self.keep_value(known);
        }
        self.applied.remove(id.as_str());
        let certificate = id.as_str().into();
        if self.certificates.contains(&certificate) {
            self.remove_certificate(&certificate)
        } else {
            self.remove_secret(id)
        }
    }

    fn remove_secret(&mut self, id: &SecretId) -> Result<EventDraft, Rejection> {
        let known = self.secrets.remove(id)?;
        let mut users = self.users_of_secret(&known.stack, known.kind, &known.name);
        let certificate = self.certificate(&id.as_str().into());
        users.extend(certificate.map(|certificate| format!("certificate {}", certificate.name)));
        if !users.is_empty() {
            return Err(Rejection::InUse { what: known.label(), users });
        }
        self.shared_revision = self.revision;
        Ok(EventDraft::new(format!("{}.deleted", kind_name(known.kind)), id, &known.name, "").in_stack(&known.stack))
    }
}
