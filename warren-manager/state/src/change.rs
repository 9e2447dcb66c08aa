//! The changes that the log can contain, and the schema that each needs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_spec::{Overlay, Stack};

use super::{
    ADMITTED_HOSTNAMES, Availability, BackupChange, CERTIFICATES, Certification, Cluster, Container, DRAINING,
    Deployment, DeploymentStage, Expected, Grant, INGRESSES, ImageChange, IncidentChange, Ingress, InventoryChange,
    JobChange, JoinToken, Manager, NODES_DOWN, NewContainer, Node, NotifierChange, OLDEST_WRITTEN_SCHEMA, Object,
    Operator, Rollback, RotationPhase, SCHEMA_17, SCHEMA_18, SCHEMA_19, SCHEMA_20, SCHEMA_21, ScalingStep, Sealed,
    SealedAuthority, Secret, Service, SessionChange, StackChange, Status, TRACES, TlsCertificate, TokenRole,
    TransferStep, Volume, schema_of,
};
use crate::{
    clock::Timestamp,
    ids::{CertificateId, ContainerId, IngressId, NodeId, OperatorId, SecretId, ServiceId, VolumeId},
};

/// One change of the state. If an object has several writers, like a node's agent and operators, each has its own
/// variant, so that they do not overwrite one another's fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// Creates the cluster, unless it exists.
    #[serde(rename = "FoundCluster")]
    CreateCluster(Box<Cluster>),
    /// Raises the schema of log and snapshots; never lowers it. Every manager must be able to read the new one.
    RaiseSchema(u32),
    /// Sets the overlay of all nodes.
    SetOverlay(Overlay),
    /// Turns autolock on, with this encrypted unlock key, or off.
    SetLock(Option<Sealed>),
    /// Starts a CA rotation. Rejected if one is in progress.
    BeginRotation(SealedAuthority),
    /// Moves the CA rotation to its next step. Rejected if it is not in the step that the writer saw.
    AdvanceRotation {
        /// The step that is complete.
        #[serde(rename = "signs")]
        from: RotationPhase,
    },
    /// Records that a member trusts the CAs of a trust bundle.
    #[serde(rename = "Certify")]
    ConfirmTrust {
        /// The member, like `manager 2` or `node x`.
        member: String,
        /// Digest of the trust bundle.
        digest: String,
    },
    /// Admits a manager. Rejected if its id is not the next one.
    AdmitManager(Manager),
    /// Makes a manager a voter or a learner.
    SetManager {
        /// The manager.
        id: u64,
        /// Whether it should be a voter.
        voter: bool,
    },
    /// Changes the hostname of a manager.
    RenameManager {
        /// The manager.
        id: u64,
        /// Its new hostname.
        hostname: String,
    },
    /// Removes a manager.
    RemoveManager {
        /// The manager.
        id: u64,
    },
    /// Admits a node. Rejected if its id has been used before.
    AdmitNode {
        /// The node.
        id: NodeId,
        /// The machine's name; empty if unknown.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        hostname: String,
    },
    /// Lets a node that has registered at a manager's socket use a certificate.
    EnrollNode {
        /// The node.
        id: NodeId,
    },
    /// Creates a join token.
    PutToken(JoinToken),
    /// Revokes all join tokens of a role.
    RevokeTokens {
        /// The role.
        role: TokenRole,
    },
    /// Creates an operator, with an invitation to log in.
    CreateOperator(Operator),
    /// Records an operator's login, which uses up the invitation.
    AdmitOperator {
        /// The operator.
        id: OperatorId,
        /// Hash of the invitation's secret.
        hash: String,
    },
    /// Changes what an operator may do. One that stops being an admin loses its tokens as by a removal.
    UpdateOperator {
        /// The operator.
        id: OperatorId,
        /// The permissions that the writer saw. Rejected if the operator has others.
        from: Grant,
        /// The new permissions.
        to: Grant,
        /// The new end of the operator's access; `None` leaves it unchanged.
        expires_at: Option<Timestamp>,
    },
    /// Removes an operator, and revokes the join tokens and unused invitations that the operator created.
    DeleteOperator {
        /// The operator.
        id: OperatorId,
    },
    /// Creates or updates a service.
    PutService {
        /// The service; its version is set by the write.
        service: Box<Service>,
        /// The expected state of the stored service.
        expected: Expected,
    },
    /// Returns a service to one of its revisions.
    RollBack(Rollback),
    /// Updates a service or job as part of the rollback of its stack.
    RestoreService {
        /// The service, with the version and generation of the stored one.
        service: Box<Service>,
    },
    /// Writes or uses the history of a stack.
    Stack(Stack, StackChange),
    /// Starts a rolling update of some containers of a service, whose replacements are placed on other nodes.
    RebalanceService {
        /// The service.
        id: ServiceId,
        /// The containers to replace.
        moved: BTreeSet<ContainerId>,
    },
    /// Scales a service with `autoscale`, puts it to sleep or wakes it.
    Scale(ScalingStep),
    /// Changes the runs of a job.
    Job(ServiceId, JobChange),
    /// Deletes a service's record; the reconciler then removes its containers.
    DeleteService {
        /// The service.
        id: ServiceId,
        /// The expected state of the stored service.
        expected: Expected,
        /// Whether its containers keep their host-mode ports until they end. Missing in logs of earlier versions.
        #[serde(default, skip_serializing_if = "is_false")]
        ports_stay: bool,
    },
    /// Creates or updates a secret or config. An update replaces the containers of services that request a restart for
    /// it.
    PutSecret {
        /// The secret; its version is set by the write.
        secret: Box<Secret>,
        /// The expected state of the stored secret.
        expected: Expected,
    },
    /// Deletes a secret or config. Rejected if a service or ingress uses it.
    DeleteSecret {
        /// The secret or config.
        id: SecretId,
    },
    /// Creates a volume.
    CreateVolume(Box<Volume>),
    /// Deletes a volume's record; nodes then delete its data.
    DeleteVolume {
        /// The volume.
        id: VolumeId,
        /// Whether to delete it even if services use it.
        force: bool,
    },
    /// Takes a step in the backup, restore or move of a volume.
    TransferVolume {
        /// The volume.
        id: VolumeId,
        /// The version that it must have.
        version: u64,
        /// The step.
        step: TransferStep,
    },
    /// Deletes these written copies of project files, unless their stack has their service again.
    DiscardCopies(Stack, Vec<VolumeId>),
    /// Records or adopts data on nodes that no volume leads to.
    Inventory(InventoryChange),
    /// Creates or updates an ingress.
    PutIngress {
        /// The ingress; its version is set by the write.
        ingress: Box<Ingress>,
        /// The expected state of the stored ingress.
        expected: Expected,
    },
    /// Records the progress of the request for an ingress's certificate.
    #[serde(rename = "Certified")]
    SetIngressCertification {
        /// The ingress.
        id: IngressId,
        /// The request.
        certification: Box<Certification>,
    },
    /// Deletes an ingress.
    DeleteIngress {
        /// The ingress.
        id: IngressId,
    },
    /// Creates or updates a certificate.
    PutCertificate {
        /// The certificate; its version is set by the write.
        certificate: Box<TlsCertificate>,
        /// The new value of its secret; `None` leaves it unchanged.
        secret: Option<Box<Secret>>,
        /// The expected state of the stored certificate.
        expected: Expected,
    },
    /// Records the progress of the request for a certificate.
    SetCertification {
        /// The certificate.
        id: CertificateId,
        /// The request.
        certification: Box<Certification>,
    },
    /// Deletes a certificate and its secret. Rejected if a service or ingress uses it.
    DeleteCertificate {
        /// The certificate.
        id: CertificateId,
    },
    /// Changes a notifier.
    Notifier(NotifierChange),
    /// Changes the sessions, or the providers with which they are opened.
    Session(SessionChange),
    /// Changes the incidents.
    Incident(IncidentChange),
    /// Changes the settings or the catalogue of backups.
    Backup(BackupChange),
    /// Changes the pushed images.
    Image(ImageChange),
    /// Records that an `Apply` has had the objects with these ids, so that a later one may prune them. Unknown ids are
    /// ignored.
    MarkApplied(Vec<String>),
    /// Registers a node, or updates what its agent reports about it.
    PutNode(Box<Node>),
    /// Changes a node's settings that belong to operators.
    SetNode {
        /// The node.
        id: NodeId,
        /// The new availability; `None` leaves it unchanged.
        availability: Option<Availability>,
        /// Labels to set or, with `None`, to remove.
        labels: BTreeMap<String, Option<String>>,
    },
    /// Records that a node is down, or no longer down.
    SetNodeDown {
        /// The node.
        id: NodeId,
        /// Whether it is down.
        is_down: bool,
    },
    /// Records whether a node's agent isolates stacks. If it no longer does, after a downgrade, the node's containers
    /// outside of the stack `default` are removed.
    SetStackSupport {
        /// The node.
        id: NodeId,
        /// Whether its agent isolates stacks.
        supports_stacks: bool,
    },
    /// Records which fields of containers a node's agent knows.
    SetAgentSchema {
        /// The node.
        id: NodeId,
        /// As in [`Node::agent_schema`].
        schema: Option<std::num::NonZeroU32>,
    },
    /// Deletes a node's record and those of its containers.
    DeleteNode {
        /// The node.
        id: NodeId,
    },
    /// Creates a container from a complete record. Only in logs of earlier versions, which use it instead of
    /// [`Self::Create`].
    CreateContainer(Box<Container>),
    /// Creates a container from its service's current revision.
    Create(NewContainer),
    /// Creates a container from an earlier revision of its service.
    CreateEarlier {
        /// The container.
        container: NewContainer,
        /// Number of the revision.
        revision: u64,
    },
    /// Moves a deployment on. Rejected if it is no longer in the stage that the writer saw.
    MoveDeployment {
        /// The stage that the writer saw.
        from: DeploymentStage,
        /// The deployment as it is to be stored.
        to: Box<Deployment>,
        /// Time of the move.
        at: Timestamp,
    },
    /// A change of a container that was planned for a stage of a deployment. Rejected if that stage is over.
    During(DeploymentStage, Box<Change>),
    /// Assigns a container to a node, if it is not assigned yet.
    Assign {
        /// The container.
        id: ContainerId,
        /// The node.
        node: NodeId,
        /// Time of the assignment.
        at: Timestamp,
    },
    /// Records why a container cannot be assigned to a node.
    Refuse {
        /// The container.
        id: ContainerId,
        /// The reason.
        message: String,
        /// Time of the attempt.
        at: Timestamp,
    },
    /// Requests that a container receives no new connections and is then removed. This cannot be undone.
    Drain {
        /// The container.
        id: ContainerId,
    },
    /// Requests that a container is stopped and removed. This cannot be undone.
    Remove {
        /// The container.
        id: ContainerId,
    },
    /// Like [`Self::Remove`], but ignored if the container has begun to serve since the plan was made. It may have
    /// requests by now, so the next plan decides.
    RemoveUnready {
        /// The container.
        id: ContainerId,
    },
    /// Records a status that an agent reports. A report whose state is behind the known one is outdated and ignored.
    Observe {
        /// The container.
        id: ContainerId,
        /// The node that reports it.
        node: NodeId,
        /// The reported status.
        status: Box<Status>,
    },
    /// Deletes a container's record.
    DeleteContainer {
        /// The container.
        id: ContainerId,
    },
}

impl Change {
    /// Takes a step of a transfer, unless the volume has changed.
    pub fn transfer(volume: &Volume, step: TransferStep) -> Self {
        Self::TransferVolume { id: volume.id.clone(), version: volume.version, step }
    }

    /// Returns the first schema whose log may contain the change: managers that read only earlier ones do not support
    /// it, or would apply it differently. New features get a match arm of their own here.
    pub(super) fn since(&self) -> u32 {
        // Lists every field of the changes, and of the records without a method `since`, so that a new one does not
        // compile until its schema has been decided.
        const _: fn(Manager) = |Manager { id: _, hostname: _, created_at: _, voter: _ }| {};
        const _: fn(JoinToken) = |JoinToken { hash: _, role: _, created_at: _, expires_at: _ }| {};
        const _: fn(Cluster) =
            |Cluster { id: _, created_at: _, network: _, authority: _, lock: _, rotation: _, overlay: _ }| {};
        const _: fn(Ingress) = |Ingress {
                                    id: _,
                                    version: _,
                                    stack: _,
                                    created_at: _,
                                    updated_at: _,
                                    spec: _,
                                    is_paused_by_operator: _,
                                    certification: _,
                                }| {};
        const _: fn(Certification) =
            |Certification { challenges: _, dns_records: _, failures: _, retry_at: _, problem: _, is_forced: _ }| {};
        const _: fn(NewContainer) = |NewContainer {
                                         id: _,
                                         service: _,
                                         generation: _,
                                         slot: _,
                                         pinned: _,
                                         failures: _,
                                         beside: _,
                                         starts_after: _,
                                         at: _,
                                     }| {};
        const _: fn(TlsCertificate) = |certificate| {
            let TlsCertificate {
                id: _,
                version: _,
                stack: _,
                name: _,
                labels: _,
                created_at: _,
                updated_at: _,
                hosts: _,
                email: _,
                certification: _,
            } = certificate;
        };
        const _: fn(Service) = |service| {
            let Service {
                id: _,
                version: _,
                stack: _,
                created_at: _,
                updated_at: _,
                spec: _,
                generation: _,
                virtual_index: _,
                trace: _,
            } = service;
        };
        match self {
            Self::PutService { service, expected: _ } => {
                let of_spec = service.spec.since().map_or(OLDEST_WRITTEN_SCHEMA, |(schema, _)| schema);
                let of_trace = if service.trace.is_empty() { OLDEST_WRITTEN_SCHEMA } else { TRACES };
                of_spec.max(of_trace).max(schema_of(&service.stack))
            }
            Self::Create(new) | Self::CreateEarlier { container: new, .. } if new.starts_after => SCHEMA_21,
            Self::PutIngress { ingress, .. } if ingress.is_paused_by_operator => SCHEMA_21,
            Self::MoveDeployment { to, .. }
                if to.is_failing || to.baseline.as_ref().is_some_and(|old| old.has_failed) =>
            {
                SCHEMA_21
            }
            Self::Notifier(NotifierChange::Create(new)) if new.selection.omits_log_lines => SCHEMA_20,
            Self::Stack(
                _,
                StackChange::SetSource(_)
                | StackChange::SetFetchError(_)
                | StackChange::Record(super::RevisionSource::Commit(..)),
            ) => SCHEMA_20,
            Self::Session(_) => SCHEMA_20,
            Self::Scale(step) if step.refusal.is_some() => SCHEMA_20,
            Self::MoveDeployment { to, .. } if to.is_on_probation() => SCHEMA_20,
            Self::TransferVolume { step: TransferStep::Decide(..) | TransferStep::Abandon, .. }
            | Self::Backup(BackupChange::Mounts(_))
            | Self::Stack(_, StackChange::SetOrigin(_))
            | Self::Incident(_)
            | Self::Scale(_)
            | Self::Inventory(InventoryChange::Detach(..)) => SCHEMA_19,
            Self::Job(_, JobChange::SucceedLate { run: _, at: _ })
            | Self::Inventory(_)
            | Self::DiscardCopies(..)
            | Self::SetAgentSchema { id: _, schema: _ }
            | Self::Backup(_)
            | Self::RemoveUnready { id: _ }
            | Self::TransferVolume { step: TransferStep::Hold(_) | TransferStep::Release, .. }
            | Self::Notifier(_) => SCHEMA_18,
            Self::RebalanceService { id: _, moved: _ }
            | Self::Image(_)
            | Self::Job(..)
            | Self::MarkApplied(_)
            | Self::RollBack(_)
            | Self::RestoreService { service: _ }
            | Self::Stack(..)
            | Self::SetStackSupport { id: _, supports_stacks: _ } => SCHEMA_17,
            Self::MoveDeployment { to, .. } if to.baseline.as_ref().is_some_and(|old| old.rejections.is_some()) => {
                SCHEMA_19
            }
            Self::MoveDeployment { to, .. } if to.baseline.is_some() => SCHEMA_18,
            Self::CreateEarlier { container: _, revision: _ } | Self::MoveDeployment { from: _, to: _, at: _ } => {
                SCHEMA_17
            }
            Self::During(_, change) => change.since().max(SCHEMA_17),
            Self::Drain { id: _ } => DRAINING,
            Self::RenameManager { id: _, hostname: _ } | Self::EnrollNode { id: _ } => SCHEMA_17,
            Self::SetNodeDown { id: _, is_down: _ } => NODES_DOWN,
            Self::PutIngress { ingress, expected: _ } => Ingress::since(&ingress.spec).max(schema_of(&ingress.stack)),
            Self::SetIngressCertification { certification, .. } | Self::SetCertification { certification, .. }
                if certification.is_forced =>
            {
                SCHEMA_17
            }
            Self::SetIngressCertification { certification, .. } if !certification.dns_records.is_empty() => {
                CERTIFICATES
            }
            Self::SetIngressCertification { id: _, certification: _ } | Self::DeleteIngress { id: _ } => INGRESSES,
            Self::PutCertificate { certificate, secret, expected: _ } => secret
                .iter()
                .map(|secret| secret.since())
                .fold(CERTIFICATES, u32::max)
                .max(schema_of(&certificate.stack)),
            Self::SetCertification { id: _, certification: _ } | Self::DeleteCertificate { id: _ } => CERTIFICATES,
            Self::AdmitNode { hostname, .. } if !hostname.is_empty() => ADMITTED_HOSTNAMES,
            Self::PutSecret { secret, expected: _ } => secret.since(),
            Self::CreateVolume(volume) => volume.since(),
            Self::TransferVolume { id: _, version: _, step: _ } => SCHEMA_17,
            Self::CreateOperator(operator) => operator.since(),
            Self::UpdateOperator { id: _, from: _, to: _, expires_at: _ } => SCHEMA_17,
            Self::PutNode(node) => node.since(),
            Self::CreateCluster(cluster) if cluster.overlay.is_some() => SCHEMA_21,
            Self::SetOverlay(Overlay::WireGuard | Overlay::Vxlan) => SCHEMA_21,
            Self::Create(new) if new.beside.is_some() => DRAINING,
            Self::Observe { id: _, node: _, status } => status.since(),
            // Supported since the oldest schema that is written.
            Self::CreateCluster(_)
            | Self::RaiseSchema(_)
            | Self::SetLock(_)
            | Self::BeginRotation(_)
            | Self::AdvanceRotation { from: RotationPhase::Distributing | RotationPhase::Renewing }
            | Self::ConfirmTrust { member: _, digest: _ }
            | Self::AdmitManager(_)
            | Self::SetManager { id: _, voter: _ }
            | Self::RemoveManager { id: _ }
            | Self::AdmitNode { id: _, hostname: _ }
            | Self::PutToken(_)
            | Self::RevokeTokens { role: TokenRole::Manager | TokenRole::Worker }
            | Self::AdmitOperator { id: _, hash: _ }
            | Self::DeleteOperator { id: _ }
            | Self::DeleteService { id: _, expected: _, ports_stay: _ }
            | Self::DeleteSecret { id: _ }
            | Self::DeleteVolume { id: _, force: _ }
            | Self::SetNode {
                id: _,
                availability: None | Some(Availability::Active | Availability::Cordoned | Availability::Drained),
                labels: _,
            }
            | Self::DeleteNode { id: _ }
            | Self::CreateContainer(_)
            | Self::Create(_)
            | Self::Assign { id: _, node: _, at: _ }
            | Self::Refuse { id: _, message: _, at: _ }
            | Self::Remove { id: _ }
            | Self::DeleteContainer { id: _ } => OLDEST_WRITTEN_SCHEMA,
        }
    }

    /// Returns the id of the object of a stack that it deletes.
    pub(super) fn deleted_object(&self) -> Option<&str> {
        match self {
            Self::DeleteService { id, .. } => Some(id.as_str()),
            Self::DeleteSecret { id } => Some(id.as_str()),
            Self::DeleteVolume { id, .. } => Some(id.as_str()),
            Self::DeleteIngress { id } => Some(id.as_str()),
            Self::DeleteCertificate { id } => Some(id.as_str()),
            _ => None,
        }
    }
}

impl Object<'_> {
    /// Returns the change that deletes it, unless it is in use.
    #[must_use]
    pub fn deletion(self) -> Change {
        match self {
            Self::Secret(secret) => Change::DeleteSecret { id: secret.id.clone() },
            Self::Volume(volume) => Change::DeleteVolume { id: volume.id.clone(), force: false },
            Self::Certificate(certificate) => Change::DeleteCertificate { id: certificate.id.clone() },
            Self::Service(service) => {
                Change::DeleteService { id: service.id.clone(), expected: Expected::Any, ports_stay: true }
            }
            Self::Ingress(ingress) => Change::DeleteIngress { id: ingress.id.clone() },
        }
    }
}

fn is_false(truth: &bool) -> bool {
    !truth
}
