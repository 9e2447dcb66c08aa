//! Join tokens, and the admission of members with them.

use warren_pki::{Role, Token};
use warren_proto::v1;

use super::{ClusterApi, shown};
use crate::{
    access::signing::{self, Invited, Signed},
    api::{Error, nodes},
    caller,
    control::liveness::{Health, Liveness},
    ids::NodeId,
    messages::validate::{self, Invalid},
    state::{Change, JoinToken, Manager, State, TokenRole},
    store,
};

const MAX_NAME: usize = 253;
/// Number of attempts to admit a member when there are conflicts with concurrent admissions.
const ATTEMPTS: usize = 10;

pub(super) fn token_role(role: v1::Role) -> Result<TokenRole, Invalid> {
    match role {
        v1::Role::Manager => Ok(TokenRole::Manager),
        v1::Role::Worker => Ok(TokenRole::Worker),
        v1::Role::Admin => Err(Invalid::new("role", "must be manager or worker; use CreateOperator for operators")),
        v1::Role::Unspecified => Err(Invalid::new("role", "is not given")),
    }
}

pub(super) fn too_old(who: &str, reads: u32, schema: u32) -> Error {
    let why = "is too old, or its --max-schema is too low";
    Error::Precondition(format!("{who} {why}: it supports schemas up to {reads}, and the cluster uses schema {schema}"))
}

pub(super) fn check_hostname(hostname: &str) -> Result<(), Invalid> {
    if hostname.len() > MAX_NAME || !validate::is_printable(hostname) {
        let why = format!("is longer than {MAX_NAME} bytes, or contains characters other than printable ASCII");
        return Err(Invalid::new("hostname", why));
    }
    Ok(())
}

fn refused() -> Error {
    Error::Refused("the token is invalid, expired or revoked: create a new one".to_owned())
}

impl ClusterApi {
    pub(super) async fn generate(
        &self,
        request: v1::GenerateJoinTokenRequest,
    ) -> Result<v1::GenerateJoinTokenResponse, Error> {
        let role = token_role(request.role())?;
        let (state, now) = (self.0.store.read().await?, self.0.environment.now());
        let Invited { token, hash, expires_at } = signing::invite(&state, &self.0.vault, now, request.lifetime)?;
        let about = JoinToken { hash, role, created_at: now, expires_at };
        self.change(vec![Change::PutToken(about.clone())]).await?;
        Ok(v1::GenerateJoinTokenResponse { token, about: Some(shown(&about)) })
    }

    /// Admits the owner of a valid token. Returns the new member's role and id.
    pub(super) async fn admit(&self, request: &v1::JoinClusterRequest) -> Result<(Role, String), Error> {
        let hash = Token::read_secret(&request.secret).map_err(|_| refused())?.hash();
        for _ in 0..ATTEMPTS {
            let state = self.0.store.read().await?;
            let now = self.0.environment.now();
            let (role, change, admitted) = match state.token(&hash).filter(|token| token.expires_at > now) {
                Some(token) if token.role == TokenRole::Manager => {
                    let id = state.next_manager();
                    let manager = Manager { id, hostname: request.hostname.clone(), created_at: now, voter: true };
                    let admitted = (Role::Manager, id.to_string());
                    (v1::Role::Manager, Some(Change::AdmitManager(manager)), admitted)
                }
                Some(_) if !request.expired_certificate.is_empty() => {
                    return Ok((Role::Worker, returning_node(&state, &self.0.liveness, request)?));
                }
                Some(_) => {
                    let own = NodeId::from(request.node_id.as_str());
                    let keeps = nodes::is_id(&own) && state.is_new_node(&own);
                    let id = if keeps { own } else { NodeId::generate(&*self.0.environment) };
                    let admitted = (Role::Worker, id.to_string());
                    let hostname = request.hostname.clone();
                    (v1::Role::Worker, Some(Change::AdmitNode { id, hostname }), admitted)
                }
                None => {
                    let operator = state.invited(&hash, now).ok_or_else(refused)?;
                    let id = operator.id.clone();
                    let admitted = (Role::Admin, id.to_string());
                    let used_up = Change::AdmitOperator { id, hash: hash.clone() };
                    (v1::Role::Admin, (!operator.has_reusable_token()).then_some(used_up), admitted)
                }
            };
            if request.taken().any(|taken| taken == role) {
                return Err(taken(role));
            }
            if role == v1::Role::Manager && request.schema < state.schema() {
                return Err(too_old("this manager", request.schema, state.schema()));
            }
            let Some(change) = change else { return Ok(admitted) };
            match self.change(vec![change]).await {
                Err(store::Error::Rejected(crate::state::Rejection::Conflict(_))) => {}
                other => return other.map(|()| admitted).map_err(Error::from),
            }
        }
        Err(Error::Precondition("too many concurrent join requests; try again".to_owned()))
    }

    pub(super) async fn join(&self, request: v1::JoinClusterRequest) -> Result<v1::JoinClusterResponse, Error> {
        // Requests without a valid token are rejected before they cause any work.
        let state = self.0.store.read().await?;
        let hash = Token::read_secret(&request.secret).map_err(|_| refused())?.hash();
        let now = self.0.environment.now();
        if state.token(&hash).is_none() && state.invited(&hash, now).is_none() {
            let expired = state.operator_with_token(&hash).filter(|operator| operator.has_expired(now));
            return Err(expired.map_or_else(refused, |operator| Error::Refused(caller::expired(operator))));
        }
        check_hostname(&request.hostname)?;
        // An invalid certificate request must not lead to an admission.
        self.sign(&state, &request.certificate_request, Role::Worker, "nobody")?;
        let (role, id) = self.admit(&request).await?;
        let state = self.0.store.view();
        let Signed { certificate, authorities } = self.sign(&state, &request.certificate_request, role, &id)?;
        tracing::info!(%role, id, hostname = request.hostname, "a member has joined");
        let managers = self.0.store.raft().status().members.into_iter().map(|member| member.address);
        Ok(v1::JoinClusterResponse {
            role: match role {
                Role::Manager => v1::Role::Manager,
                Role::Worker => v1::Role::Worker,
                Role::Admin => v1::Role::Admin,
            }
            .into(),
            id,
            cluster_id: state.cluster().map(|cluster| cluster.id.clone()).unwrap_or_default(),
            certificate,
            authorities,
            managers: managers.collect(),
            key_of_secrets: if role == Role::Manager { self.0.vault.key() } else { Default::default() },
        })
    }
}

/// Returns the id of the node whose expired certificate a request has. The token alone would let any new machine take a
/// node's place, with its labels and its containers' secrets.
fn returning_node(state: &State, liveness: &Liveness, request: &v1::JoinClusterRequest) -> Result<String, Error> {
    let authorities = state.cluster().map(|cluster| cluster.authorities()).unwrap_or_default();
    let proven = warren_pki::proven_identity(&request.certificate_request, &request.expired_certificate, &authorities);
    let identity = proven.map_err(|error| Error::Precondition(error.to_string()))?;
    if identity.role != Role::Worker || !state.is_admitted(&identity.id.as_str().into()) {
        return Err(Error::Precondition(format!("{identity} is not a node of this cluster, or was removed from it")));
    }
    if !matches!(liveness.health(&identity.id.as_str().into()), Health::Down | Health::Unknown) {
        return Err(Error::Precondition(format!("{identity} is connected, so this machine is an old copy of it")));
    }
    Ok(identity.id)
}

/// Returns the error for a token whose role the machine has already.
fn taken(role: v1::Role) -> Error {
    let (what, cause) = match role {
        v1::Role::Manager => ("a manager", v1::Cause::TokenForManager),
        v1::Role::Admin => ("an operator", v1::Cause::TokenForOperator),
        v1::Role::Worker | v1::Role::Unspecified => ("a node", v1::Cause::TokenForWorker),
    };
    Error::TokenRole { what, cause }
}
