//! Transactions: lists of changes that are applied completely or not at all.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    ADMITTED_HOSTNAMES, Availability, CERTIFICATES, Certification, Cluster, Container, DRAINING, Expected, INGRESSES,
    Ingress, JoinToken, Manager, NODES_DOWN, NewContainer, Node, OLDEST_WRITTEN_SCHEMA, Operator, Origin, REQUESTS,
    Rejection, RotationPhase, SCHEMA_17, Sealed, SealedAuthority, Secret, Service, State, Status, TRACES,
    TlsCertificate, TokenRole, Volume, events::EventDraft, schema_of,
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
    /// Starts a rolling update of some containers of a service, whose replacements are placed on other nodes.
    RebalanceService {
        /// The service.
        id: ServiceId,
        /// The containers to replace.
        moved: BTreeSet<ContainerId>,
    },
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
    /// Returns the first schema whose log may contain the change: managers that read only earlier ones do not support
    /// it, or would apply it differently. New features get a match arm of their own here.
    fn since(&self) -> u32 {
        // Lists every field of the changes, and of the records without a method `since`, so that a new one does not
        // compile until its schema has been decided.
        const _: fn(Manager) = |Manager { id: _, hostname: _, created_at: _, voter: _ }| {};
        const _: fn(JoinToken) = |JoinToken { hash: _, role: _, created_at: _, expires_at: _ }| {};
        const _: fn(Operator) = |Operator { id: _, name: _, created_at: _, invitation: _ }| {};
        const _: fn(Cluster) = |Cluster { id: _, created_at: _, network: _, authority: _, lock: _, rotation: _ }| {};
        const _: fn(Ingress) =
            |Ingress { id: _, version: _, stack: _, created_at: _, updated_at: _, spec: _, certification: _ }| {};
        const _: fn(Certification) =
            |Certification { challenges: _, dns_records: _, failures: _, retry_at: _, problem: _, is_forced: _ }| {};
        const _: fn(NewContainer) =
            |NewContainer { id: _, service: _, generation: _, slot: _, pinned: _, failures: _, beside: _, at: _ }| {};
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
            Self::RebalanceService { id: _, moved: _ }
            | Self::MarkApplied(_)
            | Self::SetStackSupport { id: _, supports_stacks: _ } => SCHEMA_17,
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
            Self::PutNode(node) => node.since(),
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
            | Self::CreateOperator(_)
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
    fn deleted_object(&self) -> Option<&str> {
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

fn is_false(truth: &bool) -> bool {
    !truth
}

/// A list of changes that are applied atomically, as one log entry.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Transaction {
    /// Actor and time of the request; `None` for changes of the control loops, which create no events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// Chosen by the client: a repeated request with the same id is applied only once.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub request_id: String,
    /// The changes, in order.
    pub changes: Vec<Change>,
}

impl Transaction {
    /// Returns the schema to which the transaction raises the cluster's; 0 if it does not. Only managers that can read
    /// that schema may read the transaction.
    pub(crate) fn raises_schema_to(&self) -> u32 {
        let raised = |change: &Change| if let Change::RaiseSchema(schema) = change { *schema } else { 0 };
        self.changes.iter().map(raised).max().unwrap_or(0)
    }

    /// Returns the first schema whose log may contain the transaction.
    pub(super) fn since(&self) -> u32 {
        // Earlier versions check a service's ports before they apply the services that follow it.
        let together = if self.services().nth(1).is_some() { DRAINING } else { OLDEST_WRITTEN_SCHEMA };
        self.changes.iter().map(Change::since).fold(together, u32::max)
    }

    /// The services that it writes.
    fn services(&self) -> impl Iterator<Item = &Service> {
        self.changes.iter().filter_map(|change| match change {
            Change::PutService { service, .. } => Some(&**service),
            _ => None,
        })
    }
}

/// The revision that a transaction created, or why it was rejected.
pub type Reply = Result<u64, Rejection>;

impl State {
    /// Whether the transaction with this request id was applied, as far back as requests are kept.
    #[must_use]
    pub fn is_applied(&self, request_id: &str) -> bool {
        matches!(self.replies.get(request_id), Some(Ok(_)))
    }

    /// Applies a transaction at `index` of the log.
    pub fn apply(&mut self, index: u64, transaction: &Transaction) -> Reply {
        if let Some(reply) = self.replies.get(&transaction.request_id) {
            return reply.clone();
        }
        // Work on a clone, which is cheap, so that a transaction that fails halfway changes nothing.
        let mut next = self.clone();
        next.revision = index;
        let reply = transaction.changes.iter().try_for_each(|change| {
            if let (Some(draft), Some(origin)) = (next.change(change)?, &transaction.origin) {
                let event = draft.event(index, origin.clone());
                next.record_issuer(&event)?;
                next.record(event);
            }
            Ok(())
        });
        // Checked after all changes, because a port or host may move from one object to another.
        let reply = reply.and_then(|()| {
            transaction.changes.iter().try_for_each(|change| match change {
                Change::PutService { service, .. } => next.check_ports(service),
                Change::PutIngress { ingress, .. } => next.check_hosts(ingress),
                _ => Ok(()),
            })
        });
        let reply = reply.map(|()| index);
        if reply.is_ok() {
            *self = next;
        }
        if !transaction.request_id.is_empty() {
            self.revision = index;
            self.replies.insert(transaction.request_id.clone(), reply.clone());
            self.requests.insert(index, transaction.request_id.clone());
            while self.requests.len() > REQUESTS {
                if let Some((oldest, request)) = self.requests.get_min().cloned() {
                    self.requests.remove(&oldest);
                    self.replies.remove(&request);
                }
            }
        }
        reply
    }

    /// Applies a change to a scratch copy of the state, without checking published ports: see [`Self::check_ports`].
    ///
    /// # Errors
    ///
    /// When the change is rejected; the state is then unchanged.
    pub(crate) fn preview(&mut self, change: &Change) -> Result<(), Rejection> {
        let mut next = self.clone();
        next.revision += 1;
        next.change(change)?;
        *self = next;
        Ok(())
    }

    /// Applies a change, and returns its description for an event. Container changes are frequent and have no events
    /// here; watchers receive them through [`Self::changes_since`].
    fn change(&mut self, change: &Change) -> Result<Option<EventDraft>, Rejection> {
        let draft = match change {
            Change::CreateCluster(cluster) => self.create_cluster(cluster),
            Change::RaiseSchema(schema) => return Ok(self.raise_schema(*schema)),
            Change::SetLock(lock) => self.set_lock(lock.as_ref())?,
            Change::BeginRotation(new) => self.begin_rotation(new)?,
            Change::AdvanceRotation { from } => self.advance_rotation(*from)?,
            Change::AdmitManager(manager) => self.admit_manager(manager)?,
            Change::SetManager { id, voter } => self.set_manager(*id, *voter)?,
            Change::RenameManager { id, hostname } => self.rename_manager(*id, hostname)?,
            Change::EnrollNode { id } => return self.enroll_node(id).map(|()| None),
            Change::RemoveManager { id } => self.remove_manager(*id)?,
            Change::AdmitNode { id, hostname } => self.admit_node(id, hostname)?,
            Change::PutToken(token) => self.put_token(token),
            Change::RevokeTokens { role } => self.revoke_tokens(*role),
            Change::CreateOperator(operator) => self.create_operator(operator)?,
            Change::AdmitOperator { id, hash } => self.admit_operator(id, hash)?,
            Change::DeleteOperator { id } => self.delete_operator(id)?,
            Change::PutService { service, expected } => self.put_service(service, *expected)?,
            Change::DeleteService { id, expected, ports_stay } => self.delete_service(id, *expected, *ports_stay)?,
            Change::RebalanceService { id, moved } => self.rebalance(id, moved)?,
            Change::PutSecret { secret, expected } => self.put_secret(secret, *expected)?,
            Change::DeleteSecret { id } => self.delete_secret(id)?,
            Change::CreateVolume(volume) => self.create_volume(volume)?,
            Change::DeleteVolume { id, force } => self.delete_volume(id, *force)?,
            Change::PutIngress { ingress, expected } => self.put_ingress(ingress, *expected)?,
            Change::DeleteIngress { id } => self.delete_ingress(id)?,
            Change::PutCertificate { certificate, secret, expected } => {
                self.put_certificate(certificate, secret.as_deref(), *expected)?
            }
            Change::DeleteCertificate { id } => self.delete_certificate(id)?,
            Change::MarkApplied(ids) => {
                self.mark_applied(ids);
                return Ok(None);
            }
            Change::PutNode(node) => self.put_node(node)?,
            Change::SetNode { id, availability, labels } => self.set_node(id, *availability, labels)?,
            Change::SetNodeDown { id, is_down } => {
                self.set_node_down(id, *is_down);
                return Ok(None);
            }
            Change::SetStackSupport { id, supports_stacks } => {
                self.set_stack_support(id, *supports_stacks);
                return Ok(None);
            }
            Change::DeleteNode { id } => self.delete_node(id)?,
            Change::CreateContainer(container) => {
                return self.create_container((**container).clone(), None).map(|()| None);
            }
            Change::Create(new) => return self.create(new).map(|()| None),
            Change::SetIngressCertification { id, certification } => {
                self.certify_ingress(id, certification);
                return Ok(None);
            }
            Change::SetCertification { id, certification } => {
                self.set_certification(id, certification);
                return Ok(None);
            }
            Change::ConfirmTrust { member, digest } => {
                self.certify(member, digest);
                return Ok(None);
            }
            Change::Assign { id, node, at } => {
                self.assign(id, node, *at);
                return Ok(None);
            }
            Change::Refuse { id, message, at } => {
                self.refuse(id, message, *at);
                return Ok(None);
            }
            Change::Drain { id } => {
                self.want_drained(id);
                return Ok(None);
            }
            Change::Remove { id } => {
                self.want_removed(id);
                return Ok(None);
            }
            Change::Observe { id, node, status } => {
                self.observe(id, node, status);
                return Ok(None);
            }
            Change::DeleteContainer { id } => {
                self.delete_container(id);
                return Ok(None);
            }
        };
        if let Some(id) = change.deleted_object() {
            self.applied.remove(id);
        }
        Ok(Some(draft))
    }
}
