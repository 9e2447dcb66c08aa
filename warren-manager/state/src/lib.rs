//! The cluster's state: typed tables, and transactions that change them.
//!
//! A pure function of the log: no clock, no randomness, no side effects. Transactions carry ids and times. The tables
//! are persistent maps, so cloning the whole state is cheap: readers and planners work on clones while newer
//! transactions are applied.
//!
//! Each kind of object has a [`Table`], and its rules in its own file. Names are qualified by their stack (ADR 37).
//! Containers refer to revisions of services (ADR 21), to which a rollback returns (ADR 41).

mod backups;
mod certificate_owner;
mod certificates;
mod change;
mod claims;
mod clash;
pub mod clock;
mod cluster;
mod constraints;
mod containers;
mod copies;
mod dependencies;
mod deployments;
mod entry;
mod events;
mod following;
mod grants;
pub mod ids;
mod images;
mod incidents;
mod ingresses;
mod issuers;
mod jobs;
mod managers;
mod network;
mod nodes;
mod notifiers;
mod operators;
mod overlap;
mod queues;
mod rejection;
mod resources;
mod revise;
mod revisions;
mod rollback;
mod scaling;
mod secrets;
mod services;
mod sessions;
mod shared_networks;
mod snapshot;
mod spec;
mod stack_history;
mod stacks;
mod storage;
mod stored_spec;
mod table;
mod transaction;
mod update_policy;
mod usage;
mod values;
mod volumes;

#[doc(hidden)]
pub mod fixtures;
#[cfg(test)]
mod tests;

pub use backups::{
    BackupChange, BackupSetup, MountChange, MountRestore, MountStage, SavedMount, UnfinishedRestore, VolumeSource,
    names_mount, names_volume, stack_named, stack_of, time_of,
};
pub use certificate_owner::CertificateOwner;
pub use certificates::{Certification, TlsCertificate, is_in_wildcard};
pub use change::Change;
pub use clash::Clash;
pub use cluster::{Cluster, Rotation, RotationPhase, Sealed, SealedAuthority};
pub use constraints::{Constraint, NodeAttribute};
use containers::SlotKey;
pub use containers::{Container, ContainerChange, ContainerState, Desired, NewContainer, Readiness, Status, Timing};
pub use copies::{WrittenCopy, writable_copies};
use deployments::Trigger;
pub use deployments::{Baseline, Deployment, DeploymentProgress, DeploymentStage, RequestBaseline};
pub use entry::{decode, encode};
pub use events::{Actor, Event, Origin, first_to_drop, is_routine};
pub use grants::{Grant, OperatorRole};
pub use images::{Digest, ImageChange, ImageContent, InvalidDigest, NamedImage};
pub use incidents::{Incident, IncidentChange};
pub use ingresses::Ingress;
pub use jobs::{JobChange, Run, RunOutcome};
pub use managers::{JoinToken, Manager, TokenRole};
use network::Numbers;
pub use network::{ClusterNetwork, InvalidNetwork, NetworkV6};
pub use nodes::{AGENT_LABELS, Availability, Description, Node, Probes};
pub use notifiers::{Ledger, Notification, Notifier, NotifierChange, Selection};
pub use operators::{Invitation, Operator, Session, Voucher};
use queues::QueueKey;
pub use rejection::Rejection;
pub use resources::{Amounts, Resources};
pub use revisions::Revision;
pub use rollback::Rollback;
pub use scaling::{ClientRefusal, Scaling, ScalingStep};
pub use secrets::{ACME_ACCOUNT, Secret, kind_name, needed_secrets, secret_mounts, secret_mounts_mut};
pub use services::Service;
pub use sessions::{IdentityProvider, SessionChange, UsedToken};
use spec::node_ports;
pub use spec::{Mode, ServiceSpec, duration, protocol_name, tcp_ports, with_defaults};
pub use stack_history::{RecordedObject, RecordedObjects, RecordedValue, RevisionSource, StackChange, StackRevision};
pub use stacks::Object;
pub use storage::Storage;
pub use table::{Expected, Record, Table};
pub use transaction::{Reply, Transaction};
pub use update_policy::{Allowance, RollingBounds, UpdatePolicy};
pub use volumes::{InventoryChange, StoredVolumes, TransferState, TransferStep, Unclaimed, Volume, needed_volumes};
pub use warren_proto::pages::SESSION_PREFIX;

use std::{collections::BTreeMap, sync::Arc};

use imbl::{OrdMap, OrdSet, Vector};
use serde::{Deserialize, Serialize};
use warren_spec::Stack;

use crate::{
    clock::Timestamp,
    ids::{ContainerId, NodeId, OperatorId, ServiceId, VolumeId},
};

/// Container changes kept for watchers. A watcher that is further behind must list all containers again.
const HISTORY: usize = 10_000;
/// Deleted volumes remembered. A node that misses more deletions while disconnected keeps the data of the oldest ones.
const DELETED_VOLUMES: usize = 1000;
/// Events kept.
const EVENTS: usize = 10_000;
/// Latest revisions of a service or stack that are kept even if no container uses them.
const KEPT_REVISIONS: usize = 10;
/// Request ids remembered, so that a repeated request is applied only once.
const REQUESTS: usize = 10_000;

/// The replicated state of the cluster. Snapshots contain its serialized fields, and revisions and containers in
/// separate formats.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct State {
    /// Schema of the log and snapshots. Every manager can read it.
    schema: Schema,
    revision: u64,
    cluster: Option<Arc<Cluster>>,
    services: Table<Service>,
    nodes: Table<Node>,
    /// The latest revisions of each service, and those that containers use.
    #[serde(skip)]
    revisions: OrdMap<(ServiceId, u64), Arc<Revision>>,
    #[serde(skip)]
    containers: OrdMap<ContainerId, Arc<Container>>,
    /// The deployments to the kept revisions.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty", with = "deployments::stored")]
    deployments: OrdMap<(ServiceId, u64), Arc<Deployment>>,
    /// The runs of each job.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    runs: OrdMap<ServiceId, jobs::Runs>,
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    scalings: OrdMap<ServiceId, Scaling>,
    /// Services with dependencies whose current revision has never had a container.
    #[serde(default, skip_serializing_if = "OrdSet::is_empty")]
    unstarted: OrdSet<ServiceId>,
    /// For the latest revisions of each service that have had a ready container: the ports on which the last has listened.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    listened_ports: OrdMap<ServiceId, BTreeMap<u64, Vec<u32>>>,
    secrets: Table<Secret>,
    volumes: Table<Volume>,
    /// The most recently deleted volumes, with the revision of the deletion, so that nodes delete their data.
    deleted_volumes: OrdSet<(u64, VolumeId)>,
    #[serde(default, skip_serializing_if = "volumes::Inventory::is_empty")]
    inventory: volumes::Inventory,
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    copies: OrdMap<Stack, OrdMap<VolumeId, WrittenCopy>>,
    managers: Table<Manager>,
    /// Id of the next manager. This id and higher ones have never been used.
    next_manager: u64,
    tokens: Table<JoinToken>,
    #[serde(default)]
    operators: Table<Operator>,
    /// The operator who created each join token and each other operator, by the id that events use for it.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    issuers: OrdMap<String, OperatorId>,
    #[serde(default, skip_serializing_if = "sessions::SignOn::is_empty")]
    sign_on: sessions::SignOn,
    #[serde(default)]
    ingresses: Table<Ingress>,
    #[serde(default)]
    certificates: Table<TlsCertificate>,
    #[serde(default, skip_serializing_if = "Table::is_empty")]
    notifiers: Table<Notifier>,
    #[serde(default, skip_serializing_if = "Table::is_empty")]
    incidents: Table<Incident>,
    #[serde(default, skip_serializing_if = "backups::Catalogue::is_empty")]
    catalogue: backups::Catalogue,
    #[serde(default, skip_serializing_if = "images::PushedImages::is_empty")]
    images: images::PushedImages,
    /// Ids of the objects that an `Apply` has had, which a later one may prune.
    #[serde(default, skip_serializing_if = "OrdSet::is_empty")]
    applied: OrdSet<String>,
    /// The latest revisions of each stack, oldest first.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    stack_histories: OrdMap<Stack, Vec<Arc<StackRevision>>>,
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    stack_origins: OrdMap<Stack, warren_proto::v1::StackOrigin>,
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    followed_commits: OrdMap<Stack, following::FollowedCommit>,
    /// Of services that follow their tag, the latest first.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    rolled_back_images: OrdMap<ServiceId, Vec<String>>,
    /// Values of secrets and configs that only revisions still need.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    earlier_values: values::EarlierValues,
    /// During a CA rotation: digest of the trust bundle that each member has confirmed.
    #[serde(default)]
    certified: OrdMap<String, String>,
    /// Nodes that were admitted with a join token and not removed since.
    admitted: OrdSet<NodeId>,
    /// Hostnames of admitted nodes whose agents have never registered.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    awaited: OrdMap<NodeId, String>,
    /// Nodes that are down, as the leader last recorded. A new leader learns it from here before it can tell by itself.
    #[serde(default, skip_serializing_if = "OrdSet::is_empty")]
    down: OrdSet<NodeId>,
    /// Removed nodes, whose ids are never reused.
    departed: OrdSet<NodeId>,
    /// Request ids, by the revision of their replies.
    requests: OrdMap<u64, String>,
    /// Replies, by request id.
    replies: OrdMap<String, Reply>,
    /// The most recent events.
    #[serde(default)]
    events: Vector<Arc<Event>>,
    /// Allocation of node subnets and of service virtual addresses. The taken indexes are derived from the tables.
    #[serde(rename = "next_subnet")]
    subnets: Numbers,
    #[serde(rename = "next_virtual_address")]
    virtual_addresses: Numbers,
    // The fields below are not in snapshots: they are derived, or start empty after a restart.
    #[serde(skip)]
    by_service: OrdMap<(ServiceId, ContainerId), Arc<Container>>,
    #[serde(skip)]
    by_slot: OrdSet<(SlotKey, ContainerId)>,
    #[serde(skip)]
    by_node: OrdSet<(NodeId, ContainerId)>,
    #[serde(skip)]
    active_deployments: OrdMap<ServiceId, Arc<Deployment>>,
    #[serde(skip)]
    probations: OrdMap<ServiceId, Arc<Deployment>>,
    /// Number of containers that use each revision.
    #[serde(skip)]
    users: OrdMap<(ServiceId, u64), usize>,
    /// Containers that should run and are not assigned to a node yet.
    #[serde(skip)]
    waiting: OrdSet<ContainerId>,
    /// The same containers, grouped so that the scheduler can judge each group by one of them.
    #[serde(skip)]
    queues: OrdMap<QueueKey, OrdSet<ContainerId>>,
    /// Revision at which the assignments of each node last changed.
    #[serde(skip)]
    node_revisions: OrdMap<NodeId, u64>,
    /// Revision at which objects that nodes share, such as secrets, last changed.
    #[serde(skip)]
    shared_revision: u64,
    #[serde(skip)]
    history: Vector<(u64, ContainerChange)>,
    /// Changes up to this revision are no longer in the history.
    #[serde(skip)]
    forgotten: u64,
    /// While a change is applied: the time of its transaction's origin, unless the change sets its own.
    #[serde(skip)]
    at: Timestamp,
    /// While a change is applied: its further events.
    #[serde(skip)]
    emitted: Vec<events::EventDraft>,
}

/// Version of the layout of states and transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Schema(u32);

impl Default for Schema {
    fn default() -> Self {
        Self(OLDEST_WRITTEN_SCHEMA)
    }
}

/// Newest schema of states and transactions.
pub const SCHEMA: u32 = SCHEMA_21;
/// Schema of all state that no release has yet: the starts of containers.
pub const SCHEMA_21: u32 = 21;
/// Schema of the release 0.3.0: probation of deployments, uptime checks, notifiers without log lines, followed
/// branches and tags, and sessions.
pub const SCHEMA_20: u32 = 20;
/// Schema of the release 0.2.0: autoscaling, incidents and backups of mounts.
pub const SCHEMA_19: u32 = 19;
/// Schema of the release a7b61abe: backups, notifiers and unclaimed volumes.
pub(crate) const SCHEMA_18: u32 = 18;
/// Schema of the release 7c1a21c4: stacks, deployments, jobs, pushed content and roles.
pub const SCHEMA_17: u32 = 17;
/// First schema in which containers store the number of their revision instead of its content, and in which every
/// change of a service's container spec, resources, ports or constraints creates a revision.
pub(crate) const REVISIONS: u32 = 7;
/// First schema in which containers report readiness, are replaced by a container that starts beside them, and are
/// drained before they are stopped.
pub(crate) const DRAINING: u32 = 8;
/// First schema with ingresses.
pub(crate) const INGRESSES: u32 = 9;
/// First schema in which nodes are admitted with their hostname.
pub(crate) const ADMITTED_HOSTNAMES: u32 = 10;
/// First schema in which a change of an ingress restarts the request for its certificate only if it concerns the hosts
/// or TLS.
const KEPT_CERTIFICATIONS: u32 = 14;
/// First schema with certificates that are independent of ingresses, and with DNS records for ACME challenges.
pub(crate) const CERTIFICATES: u32 = 13;
/// First schema in which snapshots store a spec that several revisions have only once.
const SHARED_SPECS: u32 = 13;
/// First schema in which nodes report the failures that they have counted themselves.
pub(crate) const NODE_FAILURES: u32 = 11;
/// First schema in which secrets and volumes cannot be deleted while a container of an earlier revision uses them.
const EARLIER_REVISIONS_USE: u32 = 11;
/// First schema that records which nodes are down.
pub(crate) const NODES_DOWN: u32 = 12;
/// First schema in which services have the trace of the call that wrote them.
pub const TRACES: u32 = 12;
/// Oldest schema with which a cluster runs: that of the latest release. A leader converts the state of an earlier one
/// before it does anything else, so no other crate needs to know those.
pub const OLDEST_RUNNING_SCHEMA: u32 = SCHEMA_20;
/// Schema of a state that was never raised. Releases have written logs in this one and in all later ones.
pub const OLDEST_WRITTEN_SCHEMA: u32 = 5;
/// Oldest schema that is read. Features of later schemas are treated as unused.
pub(crate) const OLDEST_SCHEMA: u32 = 3;

/// Returns the first schema that can have objects in this stack.
fn schema_of(stack: &Stack) -> u32 {
    if stack.is_default() { OLDEST_WRITTEN_SCHEMA } else { SCHEMA_17 }
}

impl State {
    /// Returns the schema of the cluster's log and snapshots. Features of a later schema must not be written, and must
    /// not change how transactions are applied, until every manager can read that schema and the cluster's schema is
    /// raised.
    #[must_use]
    pub fn schema(&self) -> u32 {
        self.schema.0
    }

    /// Returns whether this is a cluster's state from before [`OLDEST_RUNNING_SCHEMA`].
    #[must_use]
    pub fn needs_conversion(&self) -> bool {
        self.cluster.is_some() && self.schema() < OLDEST_RUNNING_SCHEMA
    }

    /// Returns the revision of the last change: its log index.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether no member can have joined or left between the two states. Cheap, but may return false if members were
    /// only modified.
    pub fn has_members_of(&self, other: &Self) -> bool {
        self.cluster.is_some() == other.cluster.is_some()
            && self.managers.is_untouched(&other.managers)
            && self.admitted.ptr_eq(&other.admitted)
            && self.operators.is_untouched(&other.operators)
    }

    /// Removes all join tokens, operators, sessions and identity providers.
    pub fn revoke_tokens_and_operators(&mut self) {
        self.tokens = Table::default();
        self.operators = Table::default();
        self.sign_on = sessions::SignOn::default();
    }
}
