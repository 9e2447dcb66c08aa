//! The cluster itself: its id, networks, overlay, certificate authority (CA), autolock, and the schema of its log.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_spec::Overlay;

use super::{ClusterNetwork, Rejection, SCHEMA_17, SCHEMA_21, Schema, State, Table, events::EventDraft};
use crate::clock::Timestamp;

/// The cluster's id and settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Random id that distinguishes it from other clusters.
    pub id: String,
    /// When it was created.
    pub created_at: Timestamp,
    /// The networks of its containers and services.
    pub network: ClusterNetwork,
    /// The CA that signs members' certificates; `None` in a cluster that no machine can join.
    pub authority: Option<SealedAuthority>,
    /// The unlock key, encrypted; `None` if autolock is off.
    #[serde(default)]
    pub lock: Option<Sealed>,
    /// The CA rotation in progress.
    #[serde(default)]
    pub rotation: Option<Rotation>,
    /// `None` in a cluster from before schema 21 until one is chosen: each agent then uses its own setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlay: Option<Overlay>,
}

impl Cluster {
    /// Returns the trust bundle of members, in PEM: the certificate of the CA that signs and, during a rotation, of the
    /// other one.
    #[must_use]
    pub fn authorities(&self) -> String {
        let signing = self.authority.iter().map(|authority| authority.certificate.as_str());
        let other = self.rotation.iter().map(|rotation| rotation.other.certificate.as_str());
        signing.chain(other).map(str::trim).collect::<Vec<_>>().join("\n")
    }
}

/// A CA rotation: first every member trusts the new CA, then every member gets a certificate from it, and then every
/// member stops trusting the old one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The CA that does not sign: the new one in the first step, then the old one.
    pub other: SealedAuthority,
    /// The current step.
    #[serde(rename = "signs")]
    pub phase: RotationPhase,
}

/// A step of a CA rotation. Logs and snapshots store whether the new CA signs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "bool", into = "bool")]
pub enum RotationPhase {
    /// Members add the new CA to their trust bundles. The old one signs.
    Distributing,
    /// Members get certificates from the new CA. They still trust the old one.
    Renewing,
}

impl From<bool> for RotationPhase {
    fn from(new_ca_signs: bool) -> Self {
        if new_ca_signs { Self::Renewing } else { Self::Distributing }
    }
}

impl From<RotationPhase> for bool {
    fn from(phase: RotationPhase) -> Self {
        phase == RotationPhase::Renewing
    }
}

/// The cluster's certificate authority (CA), with its key encrypted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedAuthority {
    /// Its certificate, in PEM.
    pub certificate: String,
    /// Its private key, encrypted.
    pub key: Sealed,
}

/// A value encrypted with its own data key, which is encrypted with the key-encryption key (KEK).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    /// The encrypted data key; in base64, because the log is text.
    pub key: String,
    /// The encrypted value; in base64.
    pub value: String,
}

impl State {
    /// Returns the cluster's id and settings; `None` before it is created.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_deref()
    }

    /// Returns the cluster's overlay, if it has one of its own.
    #[must_use]
    pub fn overlay(&self) -> Option<Overlay> {
        self.cluster()?.overlay
    }

    /// Returns the members that have certificates and have not confirmed the trust bundle with this digest, like
    /// `manager 2`, `node x` and `operator y`.
    pub fn unconfirmed_members<'a>(&'a self, digest: &'a str) -> impl Iterator<Item = String> + 'a {
        let managers = self.managers.values().map(|manager| format!("manager {}", manager.id));
        let nodes = self.admitted.iter().map(|id| format!("node {id}"));
        // Whoever loses a session to a rotation signs in again.
        let operators = self.operators.values().filter(|it| it.invitation.is_none() && it.session.is_none());
        let operators = operators.map(|operator| format!("operator {}", operator.id));
        managers
            .chain(nodes)
            .chain(operators)
            .filter(move |member| self.certified.get(member).is_none_or(|known| known != digest))
    }

    fn change_cluster(&mut self, change: impl FnOnce(&mut Cluster)) -> Result<(), Rejection> {
        let cluster = self.cluster.as_mut().ok_or_else(|| Rejection::NotFound("cluster".to_owned()))?;
        change(Arc::make_mut(cluster));
        Ok(())
    }

    pub(super) fn create_cluster(&mut self, cluster: &Cluster) -> EventDraft {
        self.cluster.get_or_insert_with(|| Arc::new(cluster.clone()));
        EventDraft::new("cluster.founded", &cluster.id, "", "")
    }

    /// Raises the schema; never lowers it. Returns no event for a new cluster, which has had no other schema.
    pub(super) fn raise_schema(&mut self, schema: u32) -> Option<EventDraft> {
        if self.schema() < SCHEMA_17 && schema >= SCHEMA_17 {
            self.recover_issuers();
        }
        if self.schema() < SCHEMA_21 && schema >= SCHEMA_21 {
            self.adopt_wireguard();
        }
        self.schema = Schema(self.schema().max(schema));
        self.cluster.is_some().then(|| EventDraft::new("cluster.schema_raised", "", "", format!("to {schema}")))
    }

    /// Makes WireGuard the cluster's overlay if its operator has set it on every node. VXLAN may be nobody's choice.
    fn adopt_wireguard(&mut self) {
        let is_chosen =
            self.nodes().count() > 0 && self.nodes().all(|node| self.overlay_of(node) == Overlay::WireGuard);
        if is_chosen && let Some(cluster) = &mut self.cluster {
            Arc::make_mut(cluster).overlay = Some(Overlay::WireGuard);
        }
    }

    pub(super) fn set_overlay(&mut self, overlay: Overlay) -> Result<EventDraft, Rejection> {
        self.change_cluster(|cluster| cluster.overlay = Some(overlay))?;
        Ok(EventDraft::new("cluster.updated", "", "", format!("the overlay is {overlay}")))
    }

    pub(super) fn set_lock(&mut self, lock: Option<&Sealed>) -> Result<EventDraft, Rejection> {
        let was_locked = self.cluster().is_some_and(|cluster| cluster.lock.is_some());
        self.change_cluster(|cluster| cluster.lock = lock.cloned())?;
        let kind = if lock.is_some() { "cluster.locked" } else { "cluster.unlocked" };
        let words = if lock.is_some() && was_locked { "unlock key replaced" } else { "" };
        Ok(EventDraft::new(kind, "", "", words))
    }

    pub(super) fn begin_rotation(&mut self, new: &SealedAuthority) -> Result<EventDraft, Rejection> {
        if self.is_rotating() {
            return Err(Rejection::Conflict("the CA".to_owned()));
        }
        self.certified.clear();
        self.change_cluster(|cluster| {
            cluster.rotation = Some(Rotation { other: new.clone(), phase: RotationPhase::Distributing });
        })?;
        Ok(EventDraft::new("authority.changing", "", "", "distributing the new CA certificate"))
    }

    fn is_rotating(&self) -> bool {
        self.cluster().is_some_and(|cluster| cluster.rotation.is_some())
    }

    pub(super) fn advance_rotation(&mut self, from: RotationPhase) -> Result<EventDraft, Rejection> {
        let rotation = self.cluster().and_then(|cluster| cluster.rotation.clone());
        let Some(Rotation { other, .. }) = rotation.filter(|rotation| rotation.phase == from) else {
            return Err(Rejection::Conflict("the CA".to_owned()));
        };
        self.certified.clear();
        match from {
            RotationPhase::Distributing => {
                // Tokens and invitations contain the old CA's digest: joining with them would fail.
                self.tokens = Table::default();
                self.operators.retain(|operator| operator.invitation.is_none());
                self.change_cluster(|cluster| {
                    let old = cluster.authority.replace(other);
                    cluster.rotation = old.map(|other| Rotation { other, phase: RotationPhase::Renewing });
                })?;
                let message = "the new CA signs certificates; join and login tokens are no longer valid";
                Ok(EventDraft::new("authority.changing", "", "", message))
            }
            RotationPhase::Renewing => {
                self.change_cluster(|cluster| cluster.rotation = None)?;
                Ok(EventDraft::new("authority.changed", "", "", ""))
            }
        }
    }

    pub(super) fn certify(&mut self, member: &str, digest: &str) {
        if self.is_rotating() {
            self.certified.insert(member.to_owned(), digest.to_owned());
        }
    }
}
