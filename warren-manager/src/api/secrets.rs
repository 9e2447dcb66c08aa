//! gRPC service `Secrets`: creates, updates, lists and deletes secrets and configs. It never returns a secret's value.

use std::{collections::BTreeSet, sync::Arc};

use tonic::{Request, Response, Status};
use warren_certificate::Certificate;
use warren_proto::v1::{self, SecretKind, secrets_server};
use warren_spec::MAX_SECRET;

use super::{
    Context, Error,
    ingresses::problems,
    lookup,
    pages::{self, page},
    stacks::support,
};
use crate::{
    ids::SecretId,
    messages::validate::{self, Invalid, object_name},
    state::{Change, Expected, Ingress, Secret, Service, State, Transaction},
};

#[derive(Clone, Debug)]
pub(crate) struct Secrets(pub(crate) Context);

const MAX_LABELS: usize = 64 << 10;

pub(super) fn kind_of(wire: i32) -> Result<SecretKind, Error> {
    match SecretKind::try_from(wire) {
        Ok(SecretKind::Config) => Ok(SecretKind::Config),
        Ok(SecretKind::Secret | SecretKind::Unspecified) => Ok(SecretKind::Secret),
        Err(_) => Err(Invalid::new("kind", format!("{wire} is not known")).into()),
    }
}

fn checked(data: &[u8]) -> Result<(), Error> {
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
pub(super) fn restarted_and_signalled(state: &State, secret: &Secret) -> [Vec<String>; 2] {
    let name = |service: &Arc<Service>| service.spec.name.clone();
    let restarted: BTreeSet<_> = state.services_restarted_by(secret).map(name).collect();
    let signalled: BTreeSet<_> = state.services_mounting(secret, v1::OnUpdate::Signal).map(name).collect();
    [restarted, signalled].map(Vec::from_iter)
}

impl Secrets {
    /// Converts a secret or config for a response. Only configs include their value, and only if `whole`.
    fn shown(&self, secret: &Secret, whole: bool) -> Result<v1::Secret, Error> {
        let readable = whole && secret.kind == SecretKind::Config;
        let opened = || self.0.vault.open_sealed(&secret.id, secret.sequence, &secret.sealed);
        let data = if readable { opened()?.to_vec() } else { Vec::new() };
        Ok(v1::Secret {
            id: secret.id.to_string(),
            version: secret.version,
            kind: secret.kind.into(),
            name: secret.name.clone(),
            labels: secret.labels.clone(),
            created_at: Some(secret.created_at.to_proto()),
            updated_at: Some(secret.updated_at.to_proto()),
            sequence: secret.sequence,
            size_bytes: secret.size,
            data,
            stack: secret.stack.to_proto(),
        })
    }

    fn shown_in(&self, state: &State, id: &SecretId) -> Result<v1::Secret, Error> {
        let missing = || Error::NotFound { kind: "secret", name: id.to_string() };
        self.shown(state.secret(id).ok_or_else(missing)?, false)
    }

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
        let stack = support::writable_stack(&state, &request.stack)?;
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
                problems::users(data).map_err(|why| invalid(why, "users"))?;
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
    pub(super) fn change(&self, state: &State, known: &Secret, data: &[u8]) -> Result<Option<Change>, Error> {
        if *self.0.vault.open_sealed(&known.id, known.sequence, &known.sealed)? == data {
            return Ok(None);
        }
        let secret = Box::new(self.next(state, known, data)?);
        Ok(Some(Change::PutSecret { secret, expected: Expected::Version(known.version) }))
    }

    async fn create(&self, mut request: v1::CreateSecretRequest) -> Result<v1::Secret, Error> {
        validate::request_id(&request.request_id)?;
        self.0.store.read().await?;
        let request_id = std::mem::take(&mut request.request_id);
        let secret = self.first(request)?;
        let (kind, name) = (secret.kind, secret.qualified_name());
        let change = Change::PutSecret { secret: Box::new(secret), expected: Expected::Absent };
        self.0.store.transact(&Transaction { request_id, changes: vec![change], ..Transaction::default() }).await?;
        let state = self.0.store.view();
        self.shown(&*lookup::secret(&state, kind, &name)?, false)
    }

    async fn update(&self, request: v1::UpdateSecretRequest) -> Result<v1::UpdateSecretResponse, Error> {
        validate::request_id(&request.request_id)?;
        checked(&request.data)?;
        let state = self.0.store.read().await?;
        let known = lookup::secret(&state, kind_of(request.kind)?, &request.secret)?;
        let mut is_changed = state.is_applied(&request.request_id);
        if !is_changed && let Some(change) = self.change(&state, &known, &request.data)? {
            let (request_id, changes) = (request.request_id, vec![change]);
            self.0.store.transact(&Transaction { request_id, changes, ..Transaction::default() }).await?;
            is_changed = true;
        }
        let state = self.0.store.view();
        let [restarted_services, signalled_services] =
            if is_changed { restarted_and_signalled(&state, &known) } else { Default::default() };
        let secret = Some(self.shown_in(&state, &known.id)?);
        Ok(v1::UpdateSecretResponse { secret, restarted_services, signalled_services })
    }

    async fn delete(&self, request: v1::DeleteSecretRequest) -> Result<(), Error> {
        validate::request_id(&request.request_id)?;
        let state = self.0.store.read().await?;
        if state.is_applied(&request.request_id) {
            return Ok(());
        }
        let known = lookup::secret(&state, kind_of(request.kind)?, &request.secret)?;
        let changes = vec![Change::DeleteSecret { id: known.id.clone() }];
        self.0
            .store
            .transact(&Transaction { request_id: request.request_id, changes, ..Transaction::default() })
            .await?;
        Ok(())
    }
}

#[warren_handlers::handlers]
impl secrets_server::Secrets for Secrets {
    async fn create_secret(
        &self,
        request: Request<v1::CreateSecretRequest>,
    ) -> Result<Response<v1::CreateSecretResponse>, Status> {
        let secret = self.create(request.into_inner()).await?;
        Ok(Response::new(v1::CreateSecretResponse { secret: Some(secret) }))
    }

    async fn update_secret(
        &self,
        request: Request<v1::UpdateSecretRequest>,
    ) -> Result<Response<v1::UpdateSecretResponse>, Status> {
        Ok(Response::new(self.update(request.into_inner()).await?))
    }

    async fn get_secret_by_name(
        &self,
        request: Request<v1::GetSecretByNameRequest>,
    ) -> Result<Response<v1::GetSecretByNameResponse>, Status> {
        let request = request.into_inner();
        let state = self.0.store.read().await.map_err(super::status)?;
        let secret = lookup::secret(&state, kind_of(request.kind)?, &request.secret)?;
        let secret = self.shown(&secret, true)?;
        Ok(Response::new(v1::GetSecretByNameResponse { secret: Some(secret) }))
    }

    async fn list_secrets(
        &self,
        request: Request<v1::ListSecretsRequest>,
    ) -> Result<Response<v1::ListSecretsResponse>, Status> {
        let request = request.into_inner();
        let state = self.0.store.read().await.map_err(super::status)?;
        let kind = kind_of(request.kind)?;
        let scope = lookup::Scope::new(&request.stack, request.all_stacks)?;
        let mut secrets: Vec<_> =
            state.secrets().filter(|it| it.kind == kind && scope.includes(&it.stack)).cloned().collect();
        let key = |it: &Arc<Secret>| pages::key(&it.stack, &it.name);
        secrets.sort_by_cached_key(key);
        let shown = |secret: Arc<Secret>| self.shown(&secret, false);
        let (secrets, next_page_token) = page(secrets, key, (request.page_size, &request.page_token), shown)?;
        Ok(Response::new(v1::ListSecretsResponse { secrets, next_page_token }))
    }

    async fn delete_secret(
        &self,
        request: Request<v1::DeleteSecretRequest>,
    ) -> Result<Response<v1::DeleteSecretResponse>, Status> {
        self.delete(request.into_inner()).await?;
        Ok(Response::new(v1::DeleteSecretResponse {}))
    }
}
