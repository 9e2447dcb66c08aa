//! gRPC service `SignIn`: identity providers, and the sessions that they and links open (ADR 80).

mod opening;
mod sessions;
mod settings;

use tonic::{Request, Response, Status};
use warren_pki::Fingerprint;
use warren_proto::v1::{self, sign_in_server};

use self::opening::Opener;
use super::{Context, Error};
use crate::{
    access::signing,
    caller::Caller,
    sso::provider::ProviderClient,
    state::{Change, IdentityProvider, SESSION_PREFIX, SessionChange},
};

#[derive(Debug)]
pub(super) struct SignInApi {
    context: Context,
    opener: Opener,
}

impl SignInApi {
    pub(super) fn new(context: Context) -> Self {
        Self { opener: Opener::new(context.clone()), context }
    }

    async fn commit(&self, changes: impl IntoIterator<Item = SessionChange>) -> Result<(), Error> {
        self.context.commit_once(String::new(), changes.into_iter().map(Change::Session).collect()).await
    }

    async fn put_provider(&self, request: v1::PutIdentityProviderRequest) -> Result<(), Status> {
        let (state, vault) = (self.context.store.read().await.map_err(Error::from)?, &self.context.vault);
        let settings = settings::validated(&state, request.provider).map_err(Error::from)?;
        ProviderClient::new(settings.clone())?.check().await?;

        // A script that repeats the same settings must not sign everybody out.
        let secret = Some(request.client_secret).filter(|secret| !secret.is_empty());
        let has_secret = |known: &IdentityProvider| {
            known.client_secret.as_ref().and_then(|sealed| vault.open_client_secret(&settings.name, sealed).ok())
                == secret
        };
        if state.identity_providers().any(|known| known.settings == settings && has_secret(known)) {
            return Ok(());
        }
        let sealed = secret.map(|secret| vault.seal_client_secret(&settings.name, &secret));
        let provider = IdentityProvider { client_secret: sealed.transpose().map_err(Error::from)?, settings };
        Ok(self.commit([SessionChange::PutProvider(Box::new(provider))]).await?)
    }

    async fn settings(&self) -> Result<v1::GetSignInSettingsResponse, Error> {
        let state = self.context.store.read().await.map_err(Error::from)?;
        let (authority, _) = signing::authority(&state, &self.context.vault)?;
        Ok(v1::GetSignInSettingsResponse {
            providers: state.identity_providers().map(|provider| provider.settings.clone()).collect(),
            ui_host: state.ui_host().unwrap_or_default().to_owned(),
            ca_fingerprint: Fingerprint::of(authority.certificate_pem())?.to_string(),
            managers: self.context.store.raft().status().members.into_iter().map(|member| member.address).collect(),
        })
    }
}

#[warren_handlers::handlers]
impl sign_in_server::SignIn for SignInApi {
    async fn begin_sign_in(
        &self,
        request: Request<v1::BeginSignInRequest>,
    ) -> Result<Response<v1::BeginSignInResponse>, Status> {
        Ok(Response::new(self.opener.begin(Caller::of(&request)?, &request.get_ref().redirect_uri).await?))
    }

    async fn complete_sign_in(
        &self,
        request: Request<v1::CompleteSignInRequest>,
    ) -> Result<Response<v1::CompleteSignInResponse>, Status> {
        let caller = Caller::of(&request)?.clone();
        Ok(Response::new(self.opener.complete(&caller, request.into_inner()).await?))
    }

    async fn create_ui_link(
        &self,
        request: Request<v1::CreateUiLinkRequest>,
    ) -> Result<Response<v1::CreateUiLinkResponse>, Status> {
        let caller = Caller::of(&request)?;
        self.opener.admit_name(&caller.name)?;
        Ok(Response::new(sessions::create_link(&self.context, caller).await?))
    }

    async fn sign_out(&self, request: Request<v1::SignOutRequest>) -> Result<Response<v1::SignOutResponse>, Status> {
        let id = &Caller::of(&request)?.id;
        if !id.starts_with(SESSION_PREFIX) {
            return Err(Status::failed_precondition("this login is no session"));
        }
        self.commit([SessionChange::End(id.as_str().into())]).await?;
        Ok(Response::new(v1::SignOutResponse {}))
    }

    async fn list_sessions(
        &self,
        _: Request<v1::ListSessionsRequest>,
    ) -> Result<Response<v1::ListSessionsResponse>, Status> {
        let state = self.context.store.read().await.map_err(Error::from)?;
        let mut all = Vec::from_iter(state.sessions());
        all.sort_by_key(|session| session.created_at);
        Ok(Response::new(v1::ListSessionsResponse {
            sessions: all.into_iter().map(|it| sessions::shown(it)).collect(),
        }))
    }

    async fn end_sessions(
        &self,
        request: Request<v1::EndSessionsRequest>,
    ) -> Result<Response<v1::EndSessionsResponse>, Status> {
        let state = self.context.store.read().await.map_err(Error::from)?;
        let ids = request.into_inner().ids.into_iter().map(|id| format!("{SESSION_PREFIX}{id}").as_str().into());
        let known = Vec::from_iter(ids.filter(|id| state.operator(id).is_some()));
        if !known.is_empty() {
            self.commit(known.into_iter().map(SessionChange::End)).await?;
        }
        Ok(Response::new(v1::EndSessionsResponse {}))
    }

    async fn put_identity_provider(
        &self,
        request: Request<v1::PutIdentityProviderRequest>,
    ) -> Result<Response<v1::PutIdentityProviderResponse>, Status> {
        self.put_provider(request.into_inner()).await?;
        Ok(Response::new(v1::PutIdentityProviderResponse {}))
    }

    async fn delete_identity_provider(
        &self,
        request: Request<v1::DeleteIdentityProviderRequest>,
    ) -> Result<Response<v1::DeleteIdentityProviderResponse>, Status> {
        self.context.store.read().await.map_err(Error::from)?;
        self.commit([SessionChange::DeleteProvider(request.into_inner().name)]).await?;
        Ok(Response::new(v1::DeleteIdentityProviderResponse {}))
    }

    async fn get_sign_in_settings(
        &self,
        _: Request<v1::GetSignInSettingsRequest>,
    ) -> Result<Response<v1::GetSignInSettingsResponse>, Status> {
        Ok(Response::new(self.settings().await?))
    }
}
