//! gRPC service `Cluster`: health, join tokens, managers, certificates, the overlay, autolock and backups.

mod authority;
mod joining;
mod managers;
mod overlay;

use joining::token_role;

use std::{pin::Pin, sync::Arc};

use tokio_stream::Stream;
use tonic::{Request, Response, Status};
use warren_proto::v1::{self, cluster_server};
use warren_telemetry::build;

use super::{Context, Error, pages::page};
use crate::{
    access::signing::Signed,
    caller::Caller,
    confinement,
    data::backup,
    ids::{NodeId, OperatorId},
    messages::convert,
    state::{Change, JoinToken, RotationPhase, State, TokenRole},
    store, telemetry,
};

#[derive(Clone, Debug)]
pub(super) struct ClusterApi(pub(super) Context);

/// Maximum size in bytes of the part of a backup that is sent in one message.
const BACKUP_PART: usize = 1 << 20;
fn wire_role(role: TokenRole) -> v1::Role {
    match role {
        TokenRole::Manager => v1::Role::Manager,
        TokenRole::Worker => v1::Role::Worker,
    }
}

fn shown(token: &JoinToken) -> v1::JoinToken {
    v1::JoinToken {
        id: token.hash.chars().take(12).collect(),
        role: wire_role(token.role).into(),
        created_at: Some(token.created_at.to_proto()),
        expires_at: Some(token.expires_at.to_proto()),
    }
}

/// Returns the progress of a CA rotation, with the members that it waits for.
fn rotation(state: &State) -> Option<v1::Rotation> {
    let cluster = state.cluster()?;
    let phase = match cluster.rotation.as_ref()?.phase {
        RotationPhase::Distributing => v1::RotationPhase::Learning,
        RotationPhase::Renewing => v1::RotationPhase::Renewing,
    };
    let digest = warren_pki::authorities_digest(&cluster.authorities());
    let waits_for = state.unconfirmed_members(&digest).map(|member| named(state, member)).collect();
    Some(v1::Rotation { phase: phase.into(), waits_for, digest })
}

/// Returns a member with its name instead of its id, if it has one.
fn named(state: &State, member: String) -> String {
    let name = match member.split_once(' ') {
        Some(("node", id)) => state.node(&NodeId::from(id)).map(|node| node.description.hostname.clone()),
        Some(("operator", id)) => state.operator(&OperatorId::from(id)).map(|operator| operator.name.clone()),
        _ => None,
    };
    match (member.split_once(' '), name.filter(|name| !name.is_empty())) {
        (Some((kind, _)), Some(name)) => format!("{kind} {name}"),
        _ => member,
    }
}

fn caller<T>(request: &Request<T>) -> Result<Caller, Status> {
    request.extensions().get().cloned().ok_or_else(|| Status::internal("the caller is not known"))
}

impl ClusterApi {
    async fn change(&self, changes: Vec<Change>) -> Result<(), store::Error> {
        self.0.store.commit(changes).await.map(drop)
    }
}

/// Logs that a caller has read the unlock key or a backup. Reads are not recorded as events, but these give access to
/// all secrets.
fn log_disclosure(what: &str) {
    let caller = Caller::current().map(|caller| caller.actor());
    let (by, address) = caller.map(|actor| (actor.id, actor.address)).unwrap_or_default();
    tracing::info!(by, address, "{what}");
}

#[warren_handlers::handlers]
impl cluster_server::Cluster for ClusterApi {
    async fn get_cluster_info(
        &self,
        _request: Request<v1::GetClusterInfoRequest>,
    ) -> Result<Response<v1::GetClusterInfoResponse>, Status> {
        // Any manager answers this from its local state, because it is needed most when there is no quorum.
        let status = self.0.store.raft().status();
        let state = self.0.store.view();
        let leader = telemetry::leader(&status);
        let managers = status.members.iter().map(|member| v1::Manager {
            id: member.id,
            address: member.address.clone(),
            voter: member.voter,
            hostname: state.manager(member.id).map(|manager| manager.hostname.clone()).unwrap_or_default(),
            leader: leader == Some(member.id),
            lag: status.lag.get(&member.id).copied().unwrap_or(0),
            silent_for: status
                .heard
                .get(&member.id)
                .filter(|_| status.is_leader)
                .map(|silent| convert::wire_duration(*silent)),
        });
        let has_come = |id| status.members.iter().any(|member| member.id == id);
        let awaited = state.managers().filter(|manager| !has_come(manager.id)).map(|manager| v1::Manager {
            id: manager.id,
            voter: manager.voter,
            hostname: manager.hostname.clone(),
            ..Default::default()
        });
        Ok(Response::new(v1::GetClusterInfoResponse {
            cluster_id: state.cluster().map(|cluster| cluster.id.clone()).unwrap_or_default(),
            manager_id: status.id,
            leader_id: leader.unwrap_or(0),
            term: status.term,
            last_log_index: status.last_log_index,
            applied_index: status.applied_index,
            managers: managers.collect(),
            awaited: awaited.collect(),
            version: build::LONG_VERSION.to_owned(),
            locked: state.cluster().is_some_and(|cluster| cluster.lock.is_some()),
            rotation: rotation(&state),
            overlay: state.overlay().map(v1::Overlay::from).unwrap_or_default().into(),
            schema: state.schema(),
            networks: state.cluster().iter().flat_map(|it| it.network.prefixes()).map(|it| it.to_string()).collect(),
        }))
    }

    async fn get_cluster_health(
        &self,
        _request: Request<v1::GetClusterHealthRequest>,
    ) -> Result<Response<v1::GetClusterHealthResponse>, Status> {
        // This read fails without a quorum, which is then all that there is to report.
        let state = self.0.store.read_despite_stall().await.map_err(super::status)?;
        let checks = self.0.problems.checks(&state).await;
        Ok(Response::new(v1::GetClusterHealthResponse { checks }))
    }

    async fn get_revision(
        &self,
        _request: Request<v1::GetRevisionRequest>,
    ) -> Result<Response<v1::GetRevisionResponse>, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        let leader = state.manager(self.0.store.raft().status().id).map(|manager| manager.hostname.clone());
        Ok(Response::new(v1::GetRevisionResponse { revision: state.revision(), leader: leader.unwrap_or_default() }))
    }

    async fn generate_join_token(
        &self,
        request: Request<v1::GenerateJoinTokenRequest>,
    ) -> Result<Response<v1::GenerateJoinTokenResponse>, Status> {
        Ok(Response::new(self.generate(request.into_inner()).await?))
    }

    async fn list_join_tokens(
        &self,
        request: Request<v1::ListJoinTokensRequest>,
    ) -> Result<Response<v1::ListJoinTokensResponse>, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        let now = self.0.environment.now();
        let request = request.into_inner();
        let key = |token: &&Arc<JoinToken>| format!("{:020}-{}", token.created_at.0, token.hash);
        let mut tokens: Vec<_> = state.tokens().filter(|token| token.expires_at > now).collect();
        tokens.sort_by_key(key);
        let (tokens, next_page_token) =
            page(tokens, key, (request.page_size, &request.page_token), |token| Ok(shown(token)))?;
        Ok(Response::new(v1::ListJoinTokensResponse { tokens, next_page_token }))
    }

    async fn revoke_join_tokens(
        &self,
        request: Request<v1::RevokeJoinTokensRequest>,
    ) -> Result<Response<v1::RevokeJoinTokensResponse>, Status> {
        let request = request.into_inner();
        let role = token_role(request.role()).map_err(Error::from)?;
        let state = self.0.store.read().await.map_err(super::status)?;
        let revoked = state.tokens().filter(|token| token.role == role).count();
        self.0.commit_once(request.request_id, vec![Change::RevokeTokens { role }]).await?;
        Ok(Response::new(v1::RevokeJoinTokensResponse { revoked: u32::try_from(revoked).unwrap_or(u32::MAX) }))
    }

    async fn join_cluster(
        &self,
        request: Request<v1::JoinClusterRequest>,
    ) -> Result<Response<v1::JoinClusterResponse>, Status> {
        Ok(Response::new(self.join(request.into_inner()).await?))
    }

    async fn request_certificate(
        &self,
        request: Request<v1::RequestCertificateRequest>,
    ) -> Result<Response<v1::RequestCertificateResponse>, Status> {
        let caller = caller(&request)?;
        let Signed { certificate, authorities } = self.certify(&caller, request.into_inner()).await?;
        Ok(Response::new(v1::RequestCertificateResponse { certificate, authorities }))
    }

    async fn enter_manager(
        &self,
        request: Request<v1::EnterManagerRequest>,
    ) -> Result<Response<v1::EnterManagerResponse>, Status> {
        let caller = caller(&request)?;
        self.enter(&caller, request.into_inner()).await?;
        Ok(Response::new(v1::EnterManagerResponse {}))
    }

    async fn remove_manager(
        &self,
        request: Request<v1::RemoveManagerRequest>,
    ) -> Result<Response<v1::RemoveManagerResponse>, Status> {
        caller(&request)?.check_grant(&self.0.store.view(), self.0.environment.now())?;
        self.remove(request.into_inner()).await?;
        Ok(Response::new(v1::RemoveManagerResponse {}))
    }

    async fn update_manager(
        &self,
        request: Request<v1::UpdateManagerRequest>,
    ) -> Result<Response<v1::UpdateManagerResponse>, Status> {
        let v1::UpdateManagerRequest { id, voter } = request.into_inner();
        self.set_voter(id, voter).await?;
        Ok(Response::new(v1::UpdateManagerResponse {}))
    }

    async fn confirm_authorities(
        &self,
        request: Request<v1::ConfirmAuthoritiesRequest>,
    ) -> Result<Response<v1::ConfirmAuthoritiesResponse>, Status> {
        let caller = caller(&request)?;
        self.confirm(&caller, request.into_inner()).await?;
        Ok(Response::new(v1::ConfirmAuthoritiesResponse {}))
    }

    async fn rotate_authority(
        &self,
        request: Request<v1::RotateAuthorityRequest>,
    ) -> Result<Response<v1::RotateAuthorityResponse>, Status> {
        self.rotate_authority(request.into_inner().request_id).await?;
        Ok(Response::new(v1::RotateAuthorityResponse {}))
    }

    async fn update_cluster(
        &self,
        request: Request<v1::UpdateClusterRequest>,
    ) -> Result<Response<v1::UpdateClusterResponse>, Status> {
        if let Some(overlay) = request.get_ref().overlay().chosen() {
            overlay::switch(&self.0, overlay).await?;
        }
        Ok(Response::new(v1::UpdateClusterResponse {}))
    }

    async fn set_lock(&self, request: Request<v1::SetLockRequest>) -> Result<Response<v1::SetLockResponse>, Status> {
        let unlock_key = self.set_lock(request.into_inner()).await?;
        Ok(Response::new(v1::SetLockResponse { unlock_key }))
    }

    async fn get_unlock_key(
        &self,
        _request: Request<v1::GetUnlockKeyRequest>,
    ) -> Result<Response<v1::GetUnlockKeyResponse>, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        let key = backup::unlock_key(&state, &self.0.vault).map_err(Error::from)?;
        log_disclosure("the unlock key was shown");
        let unlock_key = key.map(|key| key.to_string()).unwrap_or_default();
        Ok(Response::new(v1::GetUnlockKeyResponse { unlock_key }))
    }

    type BackupStream = Pin<Box<dyn Stream<Item = Result<v1::BackupResponse, Status>> + Send>>;

    async fn backup(&self, _request: Request<v1::BackupRequest>) -> Result<Response<Self::BackupStream>, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        // It has the key of the CA.
        confinement::check_permanent(&state, "download a backup").map_err(Error::from)?;
        log_disclosure("a backup was downloaded");
        let (vault, now) = (self.0.vault.clone(), self.0.environment.now());
        let made = tokio::task::spawn_blocking(move || backup::encode(&state, &vault, now)).await;
        let bytes = made.map_err(std::io::Error::other).flatten();
        let bytes = bytes.map_err(|error| Status::internal(error.to_string()))?;
        let parts = bytes.chunks(BACKUP_PART).map(|part| Ok(v1::BackupResponse { data: part.to_vec() }));
        let parts: Vec<_> = parts.collect();
        Ok(Response::new(Box::pin(tokio_stream::iter(parts))))
    }
}
