//! On which nodes mounts are restored: where their replicas must run, or do.

use std::{collections::BTreeMap, sync::Arc};

use warren_proto::v1;

use super::VolumePlacer;
use crate::{
    backups::{groups::VolumeGroup, selection::ChosenMount},
    control::scheduler::{can_reserve, linked},
    ids::VolumeId,
    state::{Availability, Container, Node},
};

/// The least is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NodeRank {
    is_other: bool,
    lacks_replica: bool,
    lacks_room: bool,
    siblings: usize,
    lacks_neighbours: bool,
    containers: usize,
}

impl<'a> VolumePlacer<'a> {
    /// Returns each mount with its node, if one can take it. `volumes` has the nodes of the restored volumes.
    pub(in crate::backups) fn place_mounts(
        &self,
        mut left: Vec<ChosenMount>,
        volumes: &BTreeMap<VolumeId, Arc<Node>>,
    ) -> Vec<(ChosenMount, Option<&'a Arc<Node>>)> {
        let mut placed = Vec::new();
        let mut taken = Vec::new();
        while let Some(first) = left.pop() {
            let mut tied = vec![first];
            while let Some(at) = left.iter().position(|other| tied.iter().any(|own| are_tied(own, other))) {
                tied.push(left.remove(at));
            }
            let node = self
                .candidates(&tied, volumes, &taken)
                .into_iter()
                .find(|node| tied.iter().all(|chosen| self.is_free(chosen, node, &tied, &taken)));
            taken.extend(node.iter().flat_map(|node| tied.iter().map(|chosen| moved(chosen, node))));
            placed.extend(tied.into_iter().map(|chosen| (chosen, node)));
        }
        placed.sort_by_key(|(chosen, _)| chosen.former.name());
        placed
    }

    /// Returns the nodes on which the replicas of some mounts can run, the best first.
    fn candidates(
        &self,
        tied: &[ChosenMount],
        volumes: &BTreeMap<VolumeId, Arc<Node>>,
        taken: &[v1::BackupMount],
    ) -> Vec<&'a Arc<Node>> {
        let state = self.state;
        let former = &tied[0].former;
        let mut nodes = self.nodes.clone();
        let services = tied.iter().flat_map(|chosen| state.services_with(&chosen.former.mount));
        // A guest runs where the owner of its network namespace does.
        let services =
            services.flat_map(|own| [Some(own), state.service_named(&own.stack, &own.spec.container.network_of)]);
        let group = VolumeGroup { services: services.flatten().cloned().collect(), ..Default::default() };

        let is_begun = state.half_restored_mounts().any(|restore| restore.mount.key() == former.mount.key());
        let mut mounted = group.services.iter().flat_map(|service| linked::group(state, service).into_values());
        if let Some(bound) = mounted.find_map(|volume| volumes.get(&volume.id).or(self.node_of(volume))) {
            nodes.retain(|node| node.id == bound.id);
        } else if is_begun && nodes.iter().any(|node| node.id == former.node()) {
            // Its repetition is forced, which nobody has allowed for another node.
            nodes.retain(|node| node.id == former.node());
        } else if tied.iter().all(|chosen| chosen.former.mount.is_global()) {
            nodes.retain(|node| node.description.hostname == former.hostname);
        } else {
            nodes.retain(|node| {
                let stays = node.id == former.node() && node.availability == Availability::Cordoned;
                let is_open = self
                    .wanted
                    .map_or(stays || node.availability == Availability::Active, |wanted| wanted.id == node.id);
                is_open && self.obstacle(&group, node).is_none()
            });
        }

        // A service that is yet to be deployed may mount them together with the volumes of their former node.
        let neighbour = self.restored.iter().find(|(_, hostname)| **hostname == former.hostname);
        let successor = neighbour.and_then(|(volume, _)| volumes.get(volume)).map(|node| &node.id);
        nodes.sort_by_key(|node| {
            let has_replica =
                state.containers_on(&node.id).any(|container| container.is_live() && self.is_among(container, tied));
            // These may need the same host ports.
            let siblings = state
                .containers_on(&node.id)
                .filter(|container| container.is_live() && state.could_use(container, &former.mount))
                .count()
                + taken
                    .iter()
                    .filter(|other| other.node_id == node.id.as_str() && other.source == former.mount.source)
                    .count();
            NodeRank {
                is_other: node.id != former.node(),
                lacks_replica: !has_replica,
                lacks_room: !group
                    .services
                    .iter()
                    .all(|service| can_reserve(state, &node.id, service.spec.resources.reservations)),
                siblings,
                lacks_neighbours: successor
                    .map_or(node.description.hostname != former.hostname, |successor| *successor != node.id),
                containers: state.containers_on(&node.id).count(),
            }
        });
        nodes
    }

    /// Whether a mount can go to a node without replacing the data of other replicas.
    fn is_free(&self, chosen: &ChosenMount, node: &Node, tied: &[ChosenMount], taken: &[v1::BackupMount]) -> bool {
        let state = self.state;
        let mount = moved(chosen, node);
        if !mount.host_path || chosen.former.node() == node.id {
            return true;
        }
        let is_rival = |container: &Arc<Container>| {
            let mut written = state.writable_mounts(container.stack(), &container.revision.spec).into_iter();
            let overlaps = written.any(|own| overlap(&v1::BackupMount { node_id: node.id.to_string(), ..own }, &mount));
            let is_own = tied.iter().any(|own| state.is_replica_of(container, &moved(own, node)));
            // A job has its data there between its runs too.
            let is_current = container.holds_resources()
                || state.service(&container.service).is_some_and(|service| service.spec.runs_once());
            overlaps && is_current && !is_own
        };
        !state.containers_on(&node.id).any(is_rival) && !taken.iter().any(|other| overlap(other, &mount))
    }

    fn is_among(&self, container: &Container, tied: &[ChosenMount]) -> bool {
        tied.iter().any(|chosen| self.state.is_replica_of(container, &chosen.former.mount))
    }
}

fn moved(chosen: &ChosenMount, node: &Node) -> v1::BackupMount {
    v1::BackupMount { node_id: node.id.to_string(), ..chosen.former.mount.clone() }
}

fn overlap(one: &v1::BackupMount, other: &v1::BackupMount) -> bool {
    one.contains(other) || other.contains(one)
}

fn are_tied(one: &ChosenMount, other: &ChosenMount) -> bool {
    one.former.mount.shares_replica(&other.former.mount) || overlap(&one.former.mount, &other.former.mount)
}
