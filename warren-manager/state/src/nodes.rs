//! Nodes: machines with an agent.

use std::{collections::BTreeMap, net::IpAddr, num::NonZeroU32, sync::Arc};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use warren_proto::{fields, v1};
use warren_spec::{Overlay, Stack};

use super::{
    Amounts, OLDEST_WRITTEN_SCHEMA, Record, Rejection, SCHEMA_17, SCHEMA_18, SCHEMA_21, State, Table,
    events::EventDraft, secret_mounts_mut,
};
use crate::{clock::Timestamp, ids::NodeId};

/// A machine with an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// The revision of its last write.
    pub version: u64,
    /// When it first registered.
    pub created_at: Timestamp,
    /// What its agent reports about it.
    pub description: Description,
    /// Index of its containers' subnet in the cluster's networks; assigned when the node first registers.
    pub subnet_index: u32,
    /// Whether it accepts containers; set by operators.
    #[serde(default)]
    pub availability: Availability,
    /// Labels set by operators.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Whether its agent isolates stacks, as the agent said in its latest session.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub supports_stacks: bool,
    /// The latest schema whose fields of containers its agent knows; `None` for those before 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent_schema: Option<NonZeroU32>,
}

impl Record for Node {
    type Id = NodeId;
    type Name = String;
    const KIND: &'static str = "node";

    fn table(state: &State) -> &Table<Self> {
        &state.nodes
    }

    fn id(&self) -> &NodeId {
        &self.id
    }

    fn name(&self) -> Option<String> {
        None
    }

    fn label(&self) -> String {
        format!("node {}", self.id)
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn set_version(&mut self, revision: u64) {
        self.version = revision;
    }
}

impl Node {
    /// Returns the first schema that supports everything in it.
    pub(super) fn since(&self) -> u32 {
        // Lists every field, so that a new one does not compile until its schema has been decided.
        let Self {
            id: _,
            version: _,
            created_at: _,
            description,
            subnet_index: _,
            availability: _,
            labels: _,
            supports_stacks,
            agent_schema,
        } = self;
        let Description {
            hostname: _,
            labels: _,
            resources: Amounts { cpu_millis: _, memory_bytes: _ },
            agent_version: _,
            architecture: _,
            kernel: _,
            probes: Probes { lifecycle: _, dns: _, message: _ },
            address: _,
            wireguard_public_key: _,
            public_address,
        } = description;
        if public_address.is_some() {
            SCHEMA_21
        } else if agent_schema.is_some() {
            SCHEMA_18
        } else if *supports_stacks {
            SCHEMA_17
        } else {
            OLDEST_WRITTEN_SCHEMA
        }
    }

    /// Whether its agent can run containers of this stack and spec.
    pub fn can_run(&self, stack: &Stack, spec: &v1::ContainerSpec) -> bool {
        self.supports_stacks || runs_on_any_agent(stack, spec)
    }

    /// Returns the value of a label set by operators or, if the name begins with [`AGENT_LABELS`], of one from the
    /// agent's configuration. An agent can therefore not forge an operator's label.
    #[must_use]
    pub fn label(&self, name: &str) -> Option<&str> {
        let found = match name.strip_prefix(AGENT_LABELS) {
            Some(own) => self.description.labels.get(own),
            None => self.labels.get(name),
        };
        found.map(String::as_str)
    }

    /// Returns all labels. Names of those from the agent's configuration begin with [`AGENT_LABELS`].
    #[must_use]
    pub fn all_labels(&self) -> BTreeMap<String, String> {
        let own = self.description.labels.iter().map(|(name, value)| (format!("{AGENT_LABELS}{name}"), value.clone()));
        let operators = self.labels.iter().filter(|(name, _)| !name.starts_with(AGENT_LABELS));
        own.chain(operators.map(|(name, value)| (name.clone(), value.clone()))).collect()
    }
}

/// Prefix of the names of labels from an agent's configuration.
pub const AGENT_LABELS: &str = "agent/";

/// Whether a node accepts containers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Availability {
    /// Accepts new containers.
    #[default]
    Active,
    /// Accepts no new containers; existing ones stay.
    Cordoned,
    /// Accepts no new containers; existing ones are moved to other nodes.
    Drained,
}

/// What an agent reports about its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The machine's name.
    pub hostname: String,
    /// Labels from the agent's configuration.
    pub labels: BTreeMap<String, String>,
    /// CPU and memory of the machine.
    pub resources: Amounts,
    /// The agent's version and commit.
    pub agent_version: String,
    /// CPU architecture, like `x86_64`.
    pub architecture: String,
    /// The kernel's release.
    pub kernel: String,
    /// Whether its kernel probes work.
    pub probes: Probes,
    /// Address at which other nodes reach it.
    pub address: Option<IpAddr>,
    /// WireGuard public key. In a cluster without an overlay of its own, only the nodes that use WireGuard have one.
    #[serde(default)]
    pub wireguard_public_key: String,
    /// The address from which it connects, if it is behind NAT.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_address: Option<IpAddr>,
}

/// Whether a node's kernel probes work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probes {
    /// Whether container lifecycles are observed in the kernel.
    pub lifecycle: bool,
    /// Whether DNS queries are observed in the kernel.
    pub dns: bool,
    /// Why a probe does not work; empty if both do.
    pub message: String,
}

/// Whether agents that do not support stacks can run such containers. They would ignore the fields of schema 17.
fn runs_on_any_agent(stack: &Stack, spec: &v1::ContainerSpec) -> bool {
    let mut spec = spec.clone();
    // Managers select the value of a version.
    secret_mounts_mut(&mut spec).for_each(|(_, mount)| mount.version = 0);
    stack.is_default() && fields::since(&spec).0 < SCHEMA_17
}

impl State {
    /// All nodes, by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.values()
    }

    /// Returns the overlay that a node uses.
    #[must_use]
    pub fn overlay_of(&self, node: &Node) -> Overlay {
        match self.overlay() {
            Some(overlay) => overlay,
            None if node.description.wireguard_public_key.is_empty() => Overlay::Vxlan,
            None => Overlay::WireGuard,
        }
    }

    /// A node by id.
    #[must_use]
    pub fn node(&self, id: &NodeId) -> Option<&Arc<Node>> {
        self.nodes.get(id)
    }

    /// Whether a node has a certificate, by a join token or by enrollment, and has not been removed since.
    #[must_use]
    pub fn is_admitted(&self, node: &NodeId) -> bool {
        self.admitted.contains(node)
    }

    /// Returns admitted nodes whose agents have never registered, with their hostnames; empty if unknown.
    pub fn awaited_nodes(&self) -> impl Iterator<Item = (&NodeId, &str)> {
        let awaited = self.admitted.iter().filter(|id| !self.nodes.contains(*id));
        awaited.map(|id| (id, self.awaited.get(id).map_or("", String::as_str)))
    }

    /// Whether a leader has recorded that a node is down.
    #[must_use]
    pub fn is_down(&self, node: &NodeId) -> bool {
        self.down.contains(node)
    }

    /// Whether this node id has never been used.
    #[must_use]
    pub fn is_new_node(&self, node: &NodeId) -> bool {
        !self.nodes.contains(node) && !self.admitted.contains(node) && !self.departed.contains(node)
    }

    /// Returns the subnets of a node's containers, one per address family.
    #[must_use]
    pub fn subnets_of(&self, node: &Node) -> Vec<IpNet> {
        self.cluster().map(|cluster| cluster.network.node_subnets(node.subnet_index)).unwrap_or_default()
    }

    /// Returns the revision at which the assignments sent to a node last changed.
    #[must_use]
    pub fn assignments_revision(&self, node: &NodeId) -> u64 {
        self.node_revisions.get(node).copied().unwrap_or(0).max(self.shared_revision)
    }

    pub(super) fn put_node(&mut self, node: &Node) -> Result<EventDraft, Rejection> {
        let mut node = node.clone();
        let (id, name) = (node.id.clone(), node.description.hostname.clone());
        let known = self.nodes.get(&id);
        let draft = match known.map(|known| &known.description.agent_version) {
            Some(before) if *before != node.description.agent_version => {
                let words = format!("agent {before} -> {}", node.description.agent_version);
                EventDraft::new("node.updated", &id, name, words)
            }
            Some(_) => EventDraft::new("node.updated", &id, name, "its description changed"),
            None => EventDraft::new("node.joined", &id, name, ""),
        };
        node.subnet_index = match known {
            Some(known) => {
                // Only operators change availability and labels, not the agent.
                (node.availability, node.labels) = (known.availability, known.labels.clone());
                node.supports_stacks = known.supports_stacks;
                node.agent_schema = known.agent_schema;
                known.subnet_index
            }
            None => {
                let count = self.cluster.as_ref().map_or(0, |cluster| cluster.network.subnets());
                let taken = self.subnets.take(0, count);
                taken.ok_or_else(|| Rejection::Exhausted("subnet for another node".to_owned()))?
            }
        };
        self.awaited.remove(&id);
        self.nodes.put(node, self.revision);
        Ok(draft)
    }

    pub(super) fn set_node(
        &mut self,
        id: &NodeId,
        availability: Option<Availability>,
        labels: &BTreeMap<String, Option<String>>,
    ) -> Result<EventDraft, Rejection> {
        let mut node = Node::clone(self.nodes.find(id)?);
        let kind = match availability.filter(|wanted| node.availability != *wanted) {
            Some(Availability::Active) => "node.uncordoned",
            Some(Availability::Cordoned) => "node.cordoned",
            Some(Availability::Drained) => "node.drained",
            None => "node.labelled",
        };
        let words = labels.iter().map(|(name, value)| match value {
            Some(value) => format!("{name}={value}"),
            None => format!("{name} removed"),
        });
        let draft = EventDraft::new(kind, id, &node.description.hostname, words.collect::<Vec<_>>().join(", "));
        node.availability = availability.unwrap_or(node.availability);
        for (name, value) in labels {
            match value {
                Some(value) => node.labels.insert(name.clone(), value.clone()),
                None => node.labels.remove(name),
            };
        }
        self.nodes.put(node, self.revision);
        Ok(draft)
    }

    pub(super) fn set_node_down(&mut self, id: &NodeId, is_down: bool) {
        if is_down && self.nodes.contains(id) {
            self.down.insert(id.clone());
        } else {
            self.down.remove(id);
        }
    }

    pub(super) fn set_agent_schema(&mut self, id: &NodeId, agent_schema: Option<NonZeroU32>) {
        let Some(known) = self.node(id) else { return };
        self.nodes.put(Node { agent_schema, ..Node::clone(known) }, self.revision);
    }

    pub(super) fn set_stack_support(&mut self, id: &NodeId, supports_stacks: bool) {
        let Some(known) = self.node(id) else { return };
        let node = Node { supports_stacks, ..Node::clone(known) };
        let exposed =
            self.containers_on(id).filter(|it| it.holds_resources() && !node.can_run(it.stack(), &it.revision.spec));
        for container in exposed.map(|container| container.id.clone()).collect::<Vec<_>>() {
            self.want_removed(&container);
        }
        self.nodes.put(node, self.revision);
    }

    pub(super) fn delete_node(&mut self, id: &NodeId) -> Result<EventDraft, Rejection> {
        let node = self.nodes.remove(id);
        let was_admitted = self.admitted.remove(id).is_some();
        if was_admitted {
            self.departed.insert(id.clone());
        } else if let Err(rejection) = node {
            return Err(rejection);
        }
        self.node_revisions.remove(id);
        self.inventory.remove_node(id);
        self.forget_copies(|copy| copy.node == *id);
        self.down.remove(id);
        let awaited = self.awaited.remove(id);
        let name = node.map(|node| {
            self.subnets.taken.remove(&node.subnet_index);
            node.description.hostname.clone()
        });
        let containers: Vec<_> = self.containers_on(id).map(|container| container.id.clone()).collect();
        for container in containers {
            self.delete_container(&container);
        }
        Ok(EventDraft::new("node.removed", id, name.ok().or(awaited).unwrap_or_default(), ""))
    }

    pub(super) fn enroll_node(&mut self, id: &NodeId) -> Result<(), Rejection> {
        self.nodes.find(id)?;
        self.departed.remove(id);
        self.admitted.insert(id.clone());
        Ok(())
    }

    pub(super) fn admit_node(&mut self, id: &NodeId, hostname: &str) -> Result<EventDraft, Rejection> {
        if !self.is_new_node(id) {
            return Err(Rejection::Conflict(format!("node id {id}")));
        }
        self.admitted.insert(id.clone());
        if !hostname.is_empty() {
            self.awaited.insert(id.clone(), hostname.to_owned());
        }
        Ok(EventDraft::new("node.admitted", id, hostname, ""))
    }
}
