//! gRPC service `Nodes`: registers, updates, lists and removes nodes.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use prost::Message as _;
use tonic::{Request, Response, Status};
use warren_proto::v1::{self, nodes_server};
use warren_spec::Overlay;
use warren_telemetry::is_private;

use super::{Context, Error, pages::page};
use crate::{
    agents::pace::{Pace, RateLimits},
    caller::Caller,
    control::liveness::Health,
    ids::NodeId,
    lookup,
    messages::{
        convert,
        validate::{self, Invalid},
    },
    state::{Availability, Change, Constraint, Node, NodeAttribute, SCHEMA_21, State},
};

#[derive(Clone, Debug)]
pub(super) struct Nodes {
    context: Context,
    /// Limits how often each node changes its description.
    descriptions: RateLimits<NodeId>,
}

const MAX_ID: usize = 64;
/// The maximum size of a node's description when encoded, in bytes.
const MAX_DESCRIPTION: usize = 64 << 10;

/// Whether this is a well-formed node id.
pub(super) fn is_id(id: &NodeId) -> bool {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    (1..=MAX_ID).contains(&id.as_str().len()) && id.as_str().bytes().all(plain)
}

/// Returns the address from which a node connects, if that shows it to be behind NAT. `addresses` are its machine's.
fn public_address(seen: IpAddr, advertised: IpAddr, addresses: &[String]) -> Option<IpAddr> {
    // Agents of earlier releases list no addresses.
    if seen == advertised || seen.is_loopback() || addresses.is_empty() {
        return None;
    }
    let is_translated = !addresses.iter().any(|address| address.parse() == Ok(seen));
    // A home network has public addresses for IPv6, and NAT for IPv4.
    let is_at_home = seen.is_ipv6() && !is_private(seen) && advertised.is_ipv4() && is_private(advertised);
    (is_translated || is_at_home).then_some(seen)
}

impl Nodes {
    pub(super) fn new(context: Context) -> Self {
        Self { context, descriptions: RateLimits::new(DESCRIPTIONS) }
    }

    fn shown(&self, node: &Node, state: &State) -> v1::Node {
        let conditions = self.context.liveness.conditions(&node.id);
        let shown = convert::node(node, state, self.context.liveness.standing(&node.id), &conditions);
        v1::Node { reach: self.context.liveness.reach(&node.id), ..shown }
    }

    /// Checks that a node, which has been called `before` so far, may have this hostname.
    fn check_hostname(&self, state: &State, id: &NodeId, hostname: &str, before: Option<&str>) -> Result<(), String> {
        let namesakes = || state.nodes().filter(|node| node.id != *id && node.description.hostname == hostname);
        // Metrics, constraints and people identify nodes by hostname.
        if let Some(other) = namesakes().find(|node| self.context.liveness.health(&node.id).is_reachable()) {
            return Err(format!(
                "node {}, which is running, has the same hostname {hostname}: start one of them with another --hostname",
                other.id
            ));
        }
        // Otherwise a node could take the hostname that a service is constrained to, and receive its secrets.
        let Some(service) = names_either(state, hostname, before) else { return Ok(()) };
        match before {
            Some(before) if before != hostname => Err(format!(
                "service {service} has a constraint on {before} or {hostname}: replace it with one on a node label"
            )),
            // After a restore, a machine that an admin has admitted may take the place of one that has not returned.
            _ if namesakes().any(|node| !state.is_unreported(&node.id)) => Err(format!(
                "service {service} is constrained to this hostname: first remove the node that has it (`warren node rm`), or \
                 use another --hostname"
            )),
            _ => Ok(()),
        }
    }

    async fn register(
        &self,
        request: v1::RegisterNodeRequest,
        caller: &Caller,
    ) -> Result<v1::RegisterNodeResponse, Error> {
        let id = NodeId::from(request.node_id);
        if !is_id(&id) {
            let why = format!("is not 1 to {MAX_ID} of a-z and 0-9");
            return Err(Invalid::new("node_id", why).into());
        }
        let description = request.description.unwrap_or_default();
        if description.encoded_len() > MAX_DESCRIPTION {
            return Err(Invalid::new("description", format!("is larger than {MAX_DESCRIPTION} bytes")).into());
        }
        let mut description = convert::description(description);
        let state = self.context.store.read().await?;
        if state.overlay().is_some() && !request.wireguard_public_key.is_empty() {
            description.wireguard_public_key = request.wireguard_public_key;
        }
        if state.schema() >= SCHEMA_21
            && let (Some(seen), Some(advertised)) = (caller.ip(), description.address)
        {
            description.public_address = public_address(seen, advertised, &request.addresses);
        }
        validate::description(&description, state.cluster().map(|cluster| &cluster.network))?;
        let known = state.node(&id);
        let before = known.map(|known| known.description.hostname.as_str());
        let refusal = self.check_hostname(&state, &id, &description.hostname, before).err();
        if let Some(why) = &refusal {
            // A node whose machine was renamed stays in service under the name that it has.
            let kept = before.filter(|before| self.check_hostname(&state, &id, before, Some(before)).is_ok());
            description.hostname = kept.ok_or_else(|| Error::Precondition(why.clone()))?.to_owned();
        }
        let key = &description.wireguard_public_key;
        let has_its_key = |node: &&Arc<Node>| node.id != id && node.description.wireguard_public_key == *key;
        if !key.is_empty() && state.nodes().any(|node| has_its_key(&node)) {
            return Err(Invalid::new(
                "description.wireguard_public_key",
                "is already used by another node: remove that node first (`warren node rm`)",
            )
            .into());
        }
        // Private networks use the same addresses, and WireGuard tells nodes apart by their keys.
        let may_share_address = description.public_address.is_some() && state.overlay() == Some(Overlay::WireGuard);
        if let Some(address) = description.address
            && !may_share_address
            && !caller.may_be_at(address)
            && let Some(other) =
                state.nodes().find(|other| other.id != id && other.description.address == Some(address))
        {
            let why = format!(
                "{address} is the address of node {}, and this node connects from another one: check --advertise-addr",
                other.description.hostname
            );
            return Err(Invalid::new("description.address", why).into());
        }
        // A node that registers again without a change does not add a log entry.
        if known.is_none_or(|known| known.description != description) {
            if !self.descriptions.allows(&id) {
                return Err(Error::TooOften(format!(
                    "node {id} changes its description too often: the next change is accepted in {} s",
                    DESCRIPTIONS.pause.as_secs()
                )));
            }
            let created_at = known.map_or_else(|| self.context.environment.now(), |known| known.created_at);
            let (availability, labels) = Default::default();
            let node = Node {
                id: id.clone(),
                version: 0,
                created_at,
                description,
                subnet_index: 0,
                availability,
                labels,
                supports_stacks: true,
                agent_schema: None,
            };
            let changes = vec![Change::PutNode(Box::new(node))];
            self.context.store.commit(changes).await?;
        }
        let state = self.context.store.view();
        let node = state.node(&id).ok_or(Error::NotFound { kind: "node", name: id.to_string() })?;
        let networks = state.cluster().map(|cluster| cluster.network.prefixes()).unwrap_or_default();
        Ok(v1::RegisterNodeResponse {
            node: Some(self.shown(node, &state)),
            cluster_networks: networks.iter().map(ToString::to_string).collect(),
            hostname_refusal: refusal.unwrap_or_default(),
        })
    }

    async fn update(&self, request: v1::UpdateNodeRequest) -> Result<v1::Node, Error> {
        let state = self.context.store.read().await?;
        let node = lookup::current_node(&state, &request.node)?;
        let availability = match v1::Availability::try_from(request.availability) {
            Ok(v1::Availability::Unspecified) => None,
            Ok(v1::Availability::Active) => Some(Availability::Active),
            Ok(v1::Availability::Cordoned) => Some(Availability::Cordoned),
            Ok(v1::Availability::Drained) => Some(Availability::Drained),
            Err(_) => return Err(Invalid::new("availability", format!("{} is not known", request.availability)).into()),
        };
        let removed = request.remove_labels.into_iter().map(|name| (name, None));
        let mut labels: BTreeMap<_, _> = removed.collect();
        labels.extend(request.set_labels.into_iter().map(|(name, value)| (name, Some(value))));
        validate::node_labels(&labels)?;
        let is_set = |(name, value): (&String, &Option<String>)| node.labels.get(name) == value.as_ref();
        // An update without a change does not add a log entry.
        if availability.is_some_and(|wanted| wanted != node.availability) || !labels.iter().all(is_set) {
            let changes = vec![Change::SetNode { id: node.id.clone(), availability, labels }];
            self.context.store.commit(changes).await?;
        }
        let state = self.context.store.view();
        let node = state.node(&node.id).ok_or(Error::NotFound { kind: "node", name: request.node })?;
        Ok(self.shown(node, &state))
    }

    /// Removes a node, and returns the names of the volumes on it.
    async fn remove(&self, name: &str, force: bool, request_id: String) -> Result<Vec<String>, Error> {
        let state = self.context.store.read().await?;
        let volumes_on = |node: &NodeId| -> Vec<String> {
            let own = state.volumes().filter(|volume| volume.node.as_ref() == Some(node));
            own.map(|volume| volume.qualified_name()).collect()
        };
        if let Some(revision) = state.applied_at(&request_id) {
            let removal = state.events().rfind(|event| event.revision == revision);
            return Ok(removal.map(|event| volumes_on(&event.id.as_str().into())).unwrap_or_default());
        }
        let node = match lookup::node(&state, name) {
            // The node was admitted, but its agent has never registered.
            Err(Error::NotFound { .. }) if let Some((id, _)) = named_awaited(&state, name) => {
                self.context.commit_once(request_id, vec![Change::DeleteNode { id: id.clone() }]).await?;
                return Ok(Vec::new());
            }
            found => found?,
        };
        if !force && self.context.liveness.health(&node.id) != Health::Down {
            let hostname = &node.description.hostname;
            return Err(Error::Precondition(format!(
                "node {hostname} is not down: stop its agent and wait until `warren node ls` shows it as down, or use --force"
            )));
        }
        // The node's containers may still be running. Without its record, one with a lease, or with an exclusive
        // volume, could be started on another node as well.
        let held = || state.containers_on(&node.id).filter(|container| container.holds_resources());
        if let Some(container) = held().find(|it| it.revision.lease().is_some()).filter(|_| !force) {
            return Err(Error::Precondition(format!(
                "node {} may still run a container of service {}, which has a lease: wait until it has expired, or make sure that the machine is off and use --force",
                node.description.hostname,
                container.stack().qualify(&container.service_name)
            )));
        }
        let held = held().flat_map(|container| state.volumes_of(container.stack(), &container.revision.spec));
        if let Some(volume) = held.into_iter().find(|volume| volume.exclusive && !volume.is_local()).filter(|_| !force)
        {
            return Err(Error::Precondition(format!(
                "node {} may still use the exclusive volume {}: wait until its lease has expired, if it has one, or make sure that the machine is off and use --force",
                node.description.hostname,
                volume.stack.qualify(&volume.name)
            )));
        }
        self.context.commit_once(request_id, vec![Change::DeleteNode { id: node.id.clone() }]).await?;
        Ok(volumes_on(&node.id))
    }
}

/// Returns a service whose constraints name one of these hostnames.
fn names_either(state: &State, hostname: &str, before: Option<&str>) -> Option<String> {
    let names = |constraint: &Constraint| {
        constraint.of == NodeAttribute::Hostname
            && (constraint.value == hostname || before == Some(constraint.value.as_str()))
    };
    let found = state.services().find(|service| service.spec.constraints.iter().any(names));
    found.map(|service| service.qualified_name())
}

/// Rate limit for changes of a node's description, each of which adds a log entry.
const DESCRIPTIONS: Pace = Pace { burst: 20, pause: Duration::from_secs(5) };

/// Converts a node that was admitted but whose agent has never registered.
fn awaited((id, hostname): (&NodeId, &str)) -> v1::Node {
    let description = v1::NodeDescription { hostname: hostname.to_owned(), ..Default::default() };
    v1::Node {
        id: id.to_string(),
        description: Some(description).filter(|_| !hostname.is_empty()),
        status: v1::NodeStatus::Pending.into(),
        status_message: "it has joined, but its agent has never connected: start the agent".to_owned(),
        ..Default::default()
    }
}

/// Finds an admitted node without an agent by its hostname, its id or a prefix of that, if only one matches.
fn named_awaited<'a>(state: &'a State, name: &str) -> Option<(&'a NodeId, &'a str)> {
    let is_named = |(id, hostname): &(&NodeId, &str)| *hostname == name || id.as_str().starts_with(name);
    let mut named = state.awaited_nodes().filter(|node| !name.is_empty() && is_named(node));
    named.next().filter(|_| named.next().is_none())
}

#[warren_handlers::handlers]
impl nodes_server::Nodes for Nodes {
    async fn register_node(
        &self,
        request: Request<v1::RegisterNodeRequest>,
    ) -> Result<Response<v1::RegisterNodeResponse>, Status> {
        let caller = Caller::of(&request)?.clone();
        caller.check_node(&NodeId::from(request.get_ref().node_id.as_str()))?;
        Ok(Response::new(self.register(request.into_inner(), &caller).await?))
    }

    async fn list_nodes(
        &self,
        request: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesResponse>, Status> {
        let request = request.into_inner();
        let state = self.context.store.read().await.map_err(super::status)?;
        let key = |node: &v1::Node| {
            format!("{}\0{}", node.description.as_ref().map_or("", |described| &described.hostname), node.id)
        };
        let mut nodes: Vec<_> = state.nodes().map(|node| self.shown(node, &state)).collect();
        nodes.extend(state.awaited_nodes().map(awaited));
        nodes.sort_by_cached_key(key);
        let (nodes, next_page_token) = page(nodes, key, (request.page_size, &request.page_token), Ok)?;
        Ok(Response::new(v1::ListNodesResponse { nodes, next_page_token }))
    }

    async fn get_node(&self, request: Request<v1::GetNodeRequest>) -> Result<Response<v1::GetNodeResponse>, Status> {
        let state = self.context.store.read().await.map_err(super::status)?;
        let name = request.into_inner().node;
        let node = match lookup::node(&state, &name) {
            Ok(node) => self.shown(&node, &state),
            Err(error) => awaited(named_awaited(&state, &name).ok_or(error)?),
        };
        Ok(Response::new(v1::GetNodeResponse { node: Some(node) }))
    }

    async fn update_node(
        &self,
        request: Request<v1::UpdateNodeRequest>,
    ) -> Result<Response<v1::UpdateNodeResponse>, Status> {
        let v1::UpdateNodeRequest { set_labels, remove_labels, .. } = request.get_ref();
        // With labels, it could choose which node gets a service's secrets.
        if Caller::of(&request)?.is_page && !(set_labels.is_empty() && remove_labels.is_empty()) {
            return Err(Status::permission_denied("the web UI cannot label nodes: use the command line"));
        }
        let node = self.update(request.into_inner()).await?;
        Ok(Response::new(v1::UpdateNodeResponse { node: Some(node) }))
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::RemoveNodeResponse>, Status> {
        let request = request.into_inner();
        let stranded_volumes = self.remove(&request.node, request.force, request.request_id).await?;
        Ok(Response::new(v1::RemoveNodeResponse { stranded_volumes }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_behind_nat_unless_it_connects_from_its_own_address() {
        let own = ["192.168.1.2", "203.0.113.5", "2001:db8::2", "fd00::2"].map(str::to_owned);
        let is_behind_nat = |seen: &str, advertised: &str| {
            public_address(seen.parse().expect("an address"), advertised.parse().expect("an address"), &own).is_some()
        };
        assert!(is_behind_nat("198.51.100.1", "192.168.1.2"));
        assert!(is_behind_nat("2001:db8::2", "192.168.1.2"));
        assert!(!is_behind_nat("198.51.100.1", "198.51.100.1"), "its operator says that it is reached there");
        assert!(!is_behind_nat("203.0.113.5", "192.168.1.2"), "it has two links");
        assert!(!is_behind_nat("fd00::2", "192.168.1.2"));
    }
}
