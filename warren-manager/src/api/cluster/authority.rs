//! The certificate authority that signs members' certificates, its rotation, and the key that locks the managers.

use warren_pki::{Authority, Role};
use warren_proto::v1;

use super::ClusterApi;
use crate::{
    access::signing::{self, Signed},
    api::Error,
    caller::Caller,
    data::backup,
    ids::NodeId,
    state::{Change, SealedAuthority, State},
    trust::vault::UnlockKey,
};

/// Returns the role and id of the member that a call is made for. An agent at the socket is root, and names its node.
fn member<'a>(caller: &'a Caller, node_id: &'a str) -> Option<(Role, &'a str)> {
    if caller.is_root() {
        (!node_id.is_empty()).then_some((Role::Worker, node_id))
    } else {
        Some((caller.role?, &caller.id))
    }
}

impl ClusterApi {
    /// Issues a certificate to a member. A node that has registered at a socket becomes one with its first certificate.
    pub(super) async fn certify(
        &self,
        caller: &Caller,
        request: v1::RequestCertificateRequest,
    ) -> Result<Signed, Error> {
        let (role, id) = member(caller, &request.node_id)
            .ok_or_else(|| Error::Refused("Unix socket callers have no certificate to renew".to_owned()))?;
        let mut state = self.0.store.read().await?;
        let node = NodeId::from(id);
        if caller.is_root() && !state.is_admitted(&node) {
            self.change(vec![Change::EnrollNode { id: node }]).await?;
            // A CA rotation has not waited for this node so far, and may have advanced.
            state = self.0.store.view();
        }
        self.sign(&state, &request.certificate_request, role, id)
    }

    pub(super) fn sign(&self, state: &State, request: &str, role: Role, id: &str) -> Result<Signed, Error> {
        signing::sign(state, &self.0.vault, self.0.environment.now(), request, role, id)
    }

    pub(super) async fn rotate_authority(&self, request_id: String) -> Result<(), Error> {
        let state = self.0.store.read().await?;
        if state.is_applied(&request_id) {
            return Ok(());
        }
        let (_, cluster) = signing::authority(&state, &self.0.vault)?;
        if state.cluster().is_some_and(|cluster| cluster.rotation.is_some()) {
            return Err(Error::Precondition(
                "a CA rotation is already in progress: see `warren cluster info`".to_owned(),
            ));
        }
        let new = Authority::generate(&cluster, signing::system_time(self.0.environment.now()))?;
        let key = self.0.vault.seal_authority(&cluster, &new.key_pem())?;
        let new = SealedAuthority { certificate: new.certificate_pem().to_owned(), key };
        // The rotation would wait for expired operators, which cannot confirm anything.
        let now = self.0.environment.now();
        let expired =
            state.operators().filter(|it| it.invitation.is_none() && it.session.is_none() && it.has_expired(now));
        let mut changes: Vec<_> = expired.map(|operator| Change::DeleteOperator { id: operator.id.clone() }).collect();
        changes.push(Change::BeginRotation(new));
        self.0.commit_once(request_id, changes).await
    }

    pub(super) async fn confirm(&self, caller: &Caller, request: v1::ConfirmAuthoritiesRequest) -> Result<(), Error> {
        let v1::ConfirmAuthoritiesRequest { digest, node_id } = request;
        let state = self.0.store.read().await?;
        let Some(cluster) = state.cluster().filter(|cluster| cluster.rotation.is_some()) else { return Ok(()) };
        let member = match member(caller, &node_id) {
            Some((Role::Manager, id)) => format!("manager {id}"),
            Some((Role::Worker, id)) => format!("node {id}"),
            Some((Role::Admin, id)) => format!("operator {id}"),
            None => return Ok(()),
        };
        // A confirmation of the previous phase does not count for this one.
        if warren_pki::authorities_digest(&cluster.authorities()) == digest
            && state.unconfirmed_members(&digest).any(|other| other == member)
        {
            self.change(vec![Change::ConfirmTrust { member, digest }]).await?;
        }
        Ok(())
    }

    pub(super) async fn set_lock(&self, request: v1::SetLockRequest) -> Result<String, Error> {
        let state = self.0.store.read().await?;
        let cluster = state.cluster().ok_or_else(|| Error::Precondition("there is no cluster yet".to_owned()))?;
        let known = backup::unlock_key(&state, &self.0.vault)?;
        let wanted = match (request.locked, known.clone()) {
            (false, _) => None,
            (true, Some(known)) if !request.rotate => Some(known),
            (true, _) => Some(UnlockKey::random()?),
        };
        if wanted != known {
            let seal = |key: &UnlockKey| self.0.vault.seal_unlock_key(&cluster.id, key);
            self.0
                .commit_once(request.request_id, vec![Change::SetLock(wanted.as_ref().map(seal).transpose()?)])
                .await?;
        }
        // For a repeated request, that is the key of the first one.
        let stored = backup::unlock_key(&self.0.store.view(), &self.0.vault)?;
        Ok(stored.map(|key| key.to_string()).unwrap_or_default())
    }
}
