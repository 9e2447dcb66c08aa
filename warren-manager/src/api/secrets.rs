//! gRPC service `Secrets`: creates, updates, lists and deletes secrets and configs. It never returns a secret's value.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, SecretKind, secrets_server};

use super::{
    Context, Error,
    pages::{self, page},
};
use crate::{
    admission::secrets::{SecretRules, checked, kind_of, restarted_and_signalled},
    ids::SecretId,
    lookup,
    messages::validate,
    state::{Change, Expected, Secret, State, Transaction},
};

#[derive(Clone, Debug)]
pub(super) struct Secrets(pub(super) Context);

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

    async fn create(&self, mut request: v1::CreateSecretRequest) -> Result<v1::Secret, Error> {
        validate::request_id(&request.request_id)?;
        self.0.store.read().await?;
        let request_id = std::mem::take(&mut request.request_id);
        let secret = SecretRules(&self.0.admission).first(request)?;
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
        if !is_changed && let Some(change) = SecretRules(&self.0.admission).change(&state, &known, &request.data)? {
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
