//! Checks and seals the values of secrets and configs.

use std::{collections::BTreeSet, sync::Arc};

use warren_certificate::Certificate;
use warren_proto::v1::{self, SecretKind};
use warren_spec::MAX_SECRET;

use crate::{
    admission::Admission,
    error::Error,
    faults,
    ids::SecretId,
    lookup,
    messages::validate::{Invalid, object_name},
    state::{Change, Expected, Ingress, Secret, Service, State},
};

const MAX_LABELS: usize = 64 << 10;

pub(crate) fn kind_of(wire: i32) -> Result<SecretKind, Error> {
    match SecretKind::try_from(wire) {
        Ok(SecretKind::Config) => Ok(SecretKind::Config),
        Ok(SecretKind::Secret | SecretKind::Unspecified) => Ok(SecretKind::Secret),
        Err(_) => Err(Invalid::new("kind", format!("{wire} is not known")).into()),
    }
}

pub(crate) fn checked(data: &[u8]) -> Result<(), Error> {
    if data.is_empty() || data.len() > MAX_SECRET {
        let why = format!("is {} bytes long, not 1 to {MAX_SECRET}", data.len());
        return Err(Invalid::new("data", why).into());
    }
    Ok(())
}

/// Checks that a value can be an environment variable of this name.
///
/// # Errors
///
/// If it is too long or contains a NUL byte.
pub(super) fn check_variable(variable: &str, source: &str, data: &[u8]) -> Result<(), String> {
    const LONGEST: usize = warren_spec::MAX_STRING;
    if data.len() + 1 + variable.len() > LONGEST {
        let size = data.len();
        return Err(format!(
            "{source:?} has {size} bytes: an environment variable has at most {LONGEST}, including its name"
        ));
    }
    if data.contains(&0) {
        return Err(format!("{source:?} has a NUL byte, which a variable cannot have"));
    }
    Ok(())
}

/// Returns the sorted names of the services that a new value of a secret restarts, and of those that it signals.
pub(crate) fn restarted_and_signalled(state: &State, secret: &Secret) -> [Vec<String>; 2] {
    let name = |service: &Arc<Service>| service.spec.name.clone();
    let restarted: BTreeSet<_> = state.services_restarted_by(secret).map(name).collect();
    let signalled: BTreeSet<_> = state.services_mounting(secret, v1::OnUpdate::Signal).map(name).collect();
    [restarted, signalled].map(Vec::from_iter)
}

pub(crate) struct SecretRules<'a>(pub(crate) &'a Admission);

impl SecretRules<'_> {
    /// Validates a request and returns the new secret, which is not stored yet.
    pub(crate) fn first(&self, request: v1::CreateSecretRequest) -> Result<Secret, Error> {
        self.first_with(SecretId::generate(&*self.0.environment), request)
    }

    /// Like [`Self::first`], with this id.
    pub(crate) fn first_with(&self, id: SecretId, request: v1::CreateSecretRequest) -> Result<Secret, Error> {
        let kind = kind_of(request.kind)?;
        object_name(&request.name)?;
        if request.labels.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > MAX_LABELS {
            return Err(Invalid::new("labels", format!("are longer than {MAX_LABELS} bytes together")).into());
        }
        checked(&request.data)?;
        let now = self.0.environment.now();
        let state = self.0.store.view();
        let stack = lookup::stack(&request.stack)?;
        let sequence = state.next_sequence(&stack, kind, &request.name);
        let sealed = self.0.vault.seal(&id, sequence, &request.data)?;
        Ok(Secret {
            id,
            stack,
            version: 0,
            kind,
            name: request.name,
            labels: request.labels,
            created_at: now,
            updated_at: now,
            sequence,
            size: request.data.len() as u64,
            sealed,
        })
    }

    /// Returns a secret with a new value, which is not stored yet.
    pub(crate) fn next(&self, state: &State, known: &Secret, data: &[u8]) -> Result<Secret, Error> {
        checked(data)?;
        for service in state.services().filter(|service| service.stack == known.stack) {
            let container = &service.spec.container;
            let mounts = if known.kind == SecretKind::Config { &container.configs } else { &container.secrets };
            for mount in mounts.iter().filter(|mount| mount.source == known.name && !mount.env.is_empty()) {
                check_variable(&mount.env, &known.name, data).map_err(|why| {
                    Invalid::new(
                        "data",
                        format!("{why} (used as variable {} by service {})", mount.env, service.spec.name),
                    )
                })?;
            }
        }
        if state.certificate(&known.id.as_str().into()).is_some() {
            let checked = Certificate::read(data).map(drop);
            checked.map_err(|error| Invalid::new("data", format!("{error} (used by certificate {})", known.name)))?;
        }
        let ingresses = state.ingresses().filter(|ingress| ingress.stack == known.stack);
        for Ingress { spec, .. } in ingresses.map(Arc::as_ref).filter(|_| known.kind == SecretKind::Secret) {
            let invalid = |why: String, what: &str| {
                Invalid::new("data", format!("{why} (used for the {what} of ingress {})", spec.name))
            };
            if spec.tls.as_ref().is_some_and(|tls| tls.secret_name == known.name) {
                Certificate::read(data).map_err(|error| invalid(error.to_string(), "certificate"))?;
            }
            if Ingress::client_ca(spec) == Some(known.name.as_str()) {
                let checked = warren_certificate::client_verifier(data);
                checked.map_err(|error| invalid(error.to_string(), "CA certificates for clients"))?;
            }
            if spec.basic_auth_secret == known.name {
                faults::users(data).map_err(|why| invalid(why, "users"))?;
            }
        }
        let sequence = state.next_sequence(&known.stack, known.kind, &known.name);
        Ok(Secret {
            updated_at: self.0.environment.now(),
            sequence,
            size: data.len() as u64,
            sealed: self.0.vault.seal(&known.id, sequence, data)?,
            ..known.clone()
        })
    }

    /// Returns the change that gives a secret this value; `None` if it has it already.
    pub(crate) fn change(&self, state: &State, known: &Secret, data: &[u8]) -> Result<Option<Change>, Error> {
        if *self.0.vault.open_sealed(&known.id, known.sequence, &known.sealed)? == data {
            return Ok(None);
        }
        let secret = Box::new(self.next(state, known, data)?);
        Ok(Some(Change::PutSecret { secret, expected: Expected::Version(known.version) }))
    }
}
