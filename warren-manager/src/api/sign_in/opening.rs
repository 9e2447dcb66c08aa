//! Opens sessions: with a provider's code, with the ID token of a CI system, or with a link.
//!
//! Callers have no certificate. Each attempt first takes a token from a rate limit, and only a valid proof writes to Raft.

use std::{net::IpAddr, sync::Arc, time::Duration};

use openidconnect::RedirectUrl;
use parking_lot::Mutex;
use serde_json::Value;
use tonic::Status;
use warren_pki::{Role, Token};
use warren_proto::v1::{self, SessionKind, complete_sign_in_request::Proof};

use super::sessions::{new_id, shown};
use crate::{
    access::signing::{self, Signed},
    agents::pace::{Pace, RateLimits},
    api::{Context, Error},
    caller::Caller,
    ids::OperatorId,
    messages::validate::Invalid,
    sso::{
        error::SsoError,
        provider::{Application, ProviderClient},
        rules,
        tokens::{self, Claims},
    },
    state::{Actor, Change, IdentityProvider, Operator, Session, SessionChange, State, UsedToken, Voucher, duration},
};

/// Attempts of one address. All browsers that reach the UI through a node have its address, and the node limits each.
const OF_A_CLIENT: Pace = Pace { burst: 40, pause: Duration::from_millis(200) };
/// Codes, each of which costs a request to the provider: those of one address, and those of all.
const OF_ITS_CODES: Pace = Pace { burst: 30, pause: Duration::from_secs(1) };
const OF_CODES: Pace = Pace { burst: 120, pause: Duration::from_millis(100) };
/// New sessions and links of one name. Each is a write, and an event that displaces an older one.
const OF_A_NAME: Pace = Pace { burst: 64, pause: Duration::from_secs(10) };

/// Where browsers return to, on the UI's host and on the loopback address of `warren login --sso`.
const CALLBACK: &str = "/signed-in";

#[derive(Debug)]
pub(super) struct Opener {
    context: Context,
    attempts: RateLimits<IpAddr>,
    codes_by_client: RateLimits<IpAddr>,
    codes: RateLimits<()>,
    names: RateLimits<String>,
    /// One for each provider that has been used, with what it has cached.
    clients: Mutex<Vec<Arc<ProviderClient>>>,
}

/// Whom a provider has vouched for.
struct Vouched<'a> {
    provider: &'a v1::IdentityProvider,
    claims: Claims,
    kind: SessionKind,
    token: Option<UsedToken>,
}

fn too_often() -> Status {
    Status::resource_exhausted("too many attempts to sign in: try again in a moment")
}

fn provider_of_people(state: &State) -> Result<&IdentityProvider, Status> {
    let found = state.identity_providers().find(|provider| !provider.settings.client_id.is_empty());
    found.map(Arc::as_ref).ok_or_else(|| Status::not_found("this cluster has no single sign-on for people"))
}

/// Checks where a browser is to return to, which decides the client and the kind of its session. The provider binds a code to
/// its client, so a code that has reached a node gives only a page's session.
fn application<'a>(
    state: &State,
    provider: &'a v1::IdentityProvider,
    uri: &str,
) -> Result<(Application<'a>, SessionKind), Error> {
    let refused = || Invalid::new("redirect_uri", "is neither that of the shared web UI, nor on 127.0.0.1");
    let redirect = RedirectUrl::new(uri.to_owned()).map_err(|_| refused())?;
    let url = redirect.url();
    let is_plain = uri == format!("{}{CALLBACK}", url.origin().ascii_serialization());
    let (kind, client_id) = match (url.scheme(), url.host_str()) {
        ("https", Some(host)) if is_plain && state.ui_host() == Some(host) => (SessionKind::Page, &provider.client_id),
        ("http", Some("127.0.0.1")) if is_plain => (SessionKind::Cli, &provider.cli_client_id),
        _ => return Err(refused().into()),
    };
    if client_id.is_empty() {
        let why = "single sign-on is only for the web UI here: an admin can add --cli-client-id to `warren sso enable`";
        return Err(Error::Precondition(why.to_owned()));
    }
    Ok((Application { client_id, redirect }, kind))
}

impl Opener {
    pub(super) fn new(context: Context) -> Self {
        Self {
            context,
            attempts: RateLimits::new(OF_A_CLIENT),
            codes_by_client: RateLimits::new(OF_ITS_CODES),
            codes: RateLimits::new(OF_CODES),
            names: RateLimits::new(OF_A_NAME),
            clients: Mutex::default(),
        }
    }

    pub(super) async fn begin(&self, caller: &Caller, redirect_uri: &str) -> Result<v1::BeginSignInResponse, Status> {
        let state = self.admit_attempt(caller)?;
        let provider = &provider_of_people(&state)?.settings;
        Ok(self.client(provider)?.begin(application(&state, provider, redirect_uri)?.0).await?)
    }

    pub(super) async fn complete(
        &self,
        caller: &Caller,
        request: v1::CompleteSignInRequest,
    ) -> Result<v1::CompleteSignInResponse, Status> {
        let state = self.admit_attempt(caller)?;
        let Context { store, vault, .. } = &self.context;
        let sign = |state: &State, id: &str| {
            signing::sign(state, vault, store.now(), &request.certificate_request, Role::Admin, id)
        };
        // An invalid certificate request must not use a proof up.
        sign(&state, "nobody")?;

        let opened = match request.proof.clone() {
            Some(Proof::Authorization(response)) => self.with_code(caller, &state, response).await,
            Some(Proof::IdToken(token)) => self.with_id_token(caller, &state, token.trim()).await,
            Some(Proof::LinkToken(token)) => self.with_link(caller, &token).await,
            None => Err(Error::from(Invalid::new("proof", "is missing")).into()),
        };
        let id = opened.inspect_err(|refusal| {
            tracing::info!(client = caller.address, why = ?refusal.message(), "sign-in refused");
        })?;

        let state = store.view();
        let session = state.operator(&id).ok_or_else(|| Status::aborted("the session has ended already"))?;
        let Signed { certificate, authorities } = sign(&state, id.as_str())?;
        let managers = store.raft().status().members.into_iter().map(|member| member.address).collect();
        Ok(v1::CompleteSignInResponse { session: Some(shown(session)), certificate, authorities, managers })
    }

    /// Refuses a name that has opened too many sessions lately.
    pub(super) fn admit_name(&self, name: &str) -> Result<(), Status> {
        if self.names.allows(&name.to_owned()) { Ok(()) } else { Err(too_often()) }
    }

    /// Returns the state, unless the caller has tried too often. It asks no other manager: a session is opened only if the
    /// provider's settings are still those of this state.
    fn admit_attempt(&self, caller: &Caller) -> Result<State, Status> {
        if self.attempts.allows(&caller.client()) { Ok(self.context.store.view()) } else { Err(too_often()) }
    }

    async fn with_code(
        &self,
        caller: &Caller,
        state: &State,
        response: v1::AuthorizationResponse,
    ) -> Result<OperatorId, Status> {
        let IdentityProvider { settings: provider, client_secret } = provider_of_people(state)?;
        let (application, kind) = application(state, provider, &response.redirect_uri)?;
        if !(self.codes_by_client.allows(&caller.client()) && self.codes.allows(&())) {
            return Err(too_often());
        }
        let secret = client_secret.as_ref().filter(|_| application.client_id == provider.client_id);
        let secret = secret.map(|sealed| self.context.vault.open_client_secret(&provider.name, sealed));
        let secret = secret.transpose().map_err(Error::from)?;
        let claims = self.client(provider)?.redeem(response, application, secret, self.context.store.now()).await?;
        self.open(caller, Vouched { provider, claims, kind, token: None }).await
    }

    async fn with_id_token(&self, caller: &Caller, state: &State, token: &str) -> Result<OperatorId, Status> {
        let claimed = tokens::unverified_claims(token)?;
        let issuer = claimed.get("iss").and_then(Value::as_str).unwrap_or_default().trim_end_matches('/');
        let has_audience = |provider: &&v1::IdentityProvider| match claimed.get("aud") {
            Some(Value::Array(all)) => all.iter().any(|one| *one == *provider.audience),
            one => one.is_some_and(|one| *one == *provider.audience),
        };
        let systems = state.identity_providers().map(|known| &known.settings).filter(|it| !it.audience.is_empty());
        let of_issuer = Vec::from_iter(systems.filter(|provider| provider.issuer.trim_end_matches('/') == issuer));
        // If none has its audience, the verification says so.
        let provider = of_issuer.iter().copied().find(has_audience).or(of_issuer.first().copied());
        let provider =
            provider.ok_or_else(|| SsoError::Token("its issuer is no CI system of this cluster".to_owned()))?;

        let claims = self.client(provider)?.verify(token, &provider.audience, None, self.context.store.now()).await?;
        let used = tokens::used(token, &claims);
        if self.context.store.view().was_token_used(&used.hash) {
            return Err(SsoError::Token("it was used before: get a new one for each login".to_owned()).into());
        }
        self.open(caller, Vouched { provider, claims, kind: SessionKind::Pipeline, token: Some(used) }).await
    }

    async fn with_link(&self, caller: &Caller, token: &str) -> Result<OperatorId, Status> {
        let refused = || Status::permission_denied("this link was used already, or has expired");
        let hash = Token::read_secret(token).map_err(|_| refused())?.hash();
        let store = &self.context.store;
        let state = store.read().await.map_err(Error::from)?;
        // The login token of an operator must not give a node that operator's certificate.
        let link = state.invited(&hash, store.now()).filter(|invited| invited.is_page()).ok_or_else(refused)?;
        let change = Change::AdmitOperator { id: link.id.clone(), hash };
        store.transact_as(actor(link, caller), vec![change]).await.map_err(Error::from)?;
        Ok(link.id.clone())
    }

    async fn open(&self, caller: &Caller, vouched: Vouched<'_>) -> Result<OperatorId, Status> {
        let Vouched { provider, claims, kind, token } = vouched;
        let now = self.context.store.now();
        let operator = Operator {
            id: new_id(&self.context),
            name: rules::name(provider, &claims),
            created_at: now,
            invitation: None,
            grant: rules::grant(provider, &claims)?,
            expires_at: Some(now.after(duration(&provider.session_ttl.unwrap_or_default()))),
            session: Some(Session { kind, voucher: Voucher::Provider(provider.name.clone()) }),
        };
        self.admit_name(&operator.name)?;
        let (id, actor) = (operator.id.clone(), actor(&operator, caller));
        let change =
            SessionChange::Open { operator: Box::new(operator), provider: Some(Box::new(provider.clone())), token };
        self.context.store.transact_as(actor, vec![Change::Session(change)]).await.map_err(Error::from)?;
        Ok(id)
    }

    fn client(&self, settings: &v1::IdentityProvider) -> Result<Arc<ProviderClient>, SsoError> {
        let mut clients = self.clients.lock();
        if let Some(known) = clients.iter().find(|known| known.settings == *settings) {
            return Ok(Arc::clone(known));
        }
        let client = Arc::new(ProviderClient::new(settings.clone())?);
        clients.retain(|known| known.settings.name != settings.name);
        clients.push(Arc::clone(&client));
        Ok(client)
    }
}

/// Returns who opens a session, for its event.
fn actor(session: &Operator, caller: &Caller) -> Actor {
    Actor { id: session.name.clone(), role: session.grant.role.to_string(), address: caller.address.clone() }
}
