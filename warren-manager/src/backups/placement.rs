//! On which nodes volumes are restored, and which services restart with them.

mod mounts;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use warren_proto::v1::{self, DependencyCondition};

use super::groups::{self, VolumeGroup};
use crate::{
    control::scheduler::{can_reserve, runs_image},
    error::Error,
    ids::{NodeId, ServiceId, VolumeId},
    state::{Availability, Node, Record as _, Service, State, Volume, needed_volumes},
};

/// Chooses nodes for volumes, all of which are in the state.
pub(super) struct VolumePlacer<'a> {
    pub(super) state: &'a State,
    /// The volumes to restore, with the hostname of the node that has made each one's backup.
    pub(super) restored: BTreeMap<VolumeId, String>,
    /// The nodes that are up.
    pub(super) nodes: Vec<&'a Arc<Node>>,
    /// The user's choice.
    pub(super) wanted: Option<&'a Arc<Node>>,
}

impl<'a> VolumePlacer<'a> {
    pub(super) fn place(&self) -> Result<BTreeMap<VolumeId, Arc<Node>>, Error> {
        let mut placed = BTreeMap::new();
        // Volumes that have shared a node go on doing so: a service that is yet to be deployed may mount them together.
        let mut successors = BTreeMap::new();
        for group in groups::colocated(self.state) {
            let (own, others): (Vec<_>, Vec<_>) =
                group.volumes.iter().partition(|volume| self.restored.contains_key(&volume.id));
            let Some(former) = own.iter().map(|volume| &self.restored[&volume.id]).max() else { continue };

            let present = others.iter().chain(&own).find_map(|volume| self.node_of(volume));
            let node = match self.wanted.or(present) {
                Some(node) => node,
                None => self.successor(&group, former, &successors).ok_or_else(|| {
                    let obstacle = self.nodes.iter().find_map(|node| self.obstacle(&group, node));
                    let example = obstacle.map(|why| format!(", and suits its services: {why}")).unwrap_or_default();
                    Error::Precondition(format!("{} needs a node that is up and active{example}", own[0].label()))
                })?,
            };
            if let Some(why) = self.wanted.and_then(|wanted| self.obstacle(&group, wanted)) {
                return Err(Error::Precondition(format!("cannot restore {} there: {why}", own[0].label())));
            }
            if let Some(other) = others.iter().find(|other| self.node_of(other).is_some_and(|its| its.id != node.id)) {
                let [one, other] = [own[0], other].map(|volume| volume.label());
                return Err(Error::Precondition(format!(
                    "{one} is mounted together with {other}, which is on another node: restore both, or use `warren volume move`"
                )));
            }
            successors.entry(former).or_insert(&node.id);
            placed.extend(own.iter().map(|volume| (volume.id.clone(), Arc::clone(node))));
        }
        Ok(placed)
    }

    /// Says why a service of the group could never run on a node.
    fn obstacle(&self, group: &VolumeGroup, node: &Node) -> Option<String> {
        let hostname = &node.description.hostname;
        group.services.iter().find_map(|service| {
            let name = service.qualified_name();
            match service.spec.constraints.iter().find(|constraint| !constraint.allows(node)) {
                Some(unmet) => Some(format!("node {hostname} does not meet {unmet}, which {name} needs")),
                None if runs_image(self.state, node, &service.spec.container) => None,
                None => Some(format!("the image of {name} is not built for the architecture of node {hostname}")),
            }
        })
    }

    fn node_of(&self, volume: &Volume) -> Option<&'a Arc<Node>> {
        self.nodes.iter().copied().find(|node| volume.node.as_ref() == Some(&node.id))
    }

    fn successor(
        &self,
        group: &VolumeGroup,
        former: &String,
        successors: &BTreeMap<&String, &NodeId>,
    ) -> Option<&'a Arc<Node>> {
        let specs = || group.services.iter().map(|service| &service.spec);
        let is_eligible =
            |node: &&Arc<Node>| node.availability == Availability::Active && self.obstacle(group, node).is_none();
        self.nodes.iter().copied().filter(is_eligible).min_by_key(|node| {
            let lacks_room = !specs().all(|spec| can_reserve(self.state, &node.id, spec.resources.reservations));
            let is_other =
                successors.get(former).map_or(node.description.hostname != *former, |known| **known != node.id);
            let inherited = successors.values().filter(|known| ***known == node.id).count();
            (lacks_room, is_other, inherited, self.state.containers_on(&node.id).count())
        })
    }
}

/// Returns the services that mount one of the volumes, and all that depend on these: they have connections and caches for
/// the old data. Those that run once are never among them.
pub(super) fn restarted<'a>(
    state: &'a State,
    volumes: &[&Volume],
    mounts: &[&v1::BackupMount],
) -> Vec<&'a Arc<Service>> {
    users(state, volumes, mounts)
        .into_iter()
        .filter(|service| !service.spec.runs_once() && !state.is_idle(service))
        .collect()
}

/// Returns the services and jobs that mount one of the volumes, and all that depend on these.
pub(super) fn users<'a>(state: &'a State, volumes: &[&Volume], mounts: &[&v1::BackupMount]) -> Vec<&'a Arc<Service>> {
    let has = |service: &Service, volume: &Volume| {
        service.stack == volume.stack && needed_volumes(&service.spec.container).any(|name| name == volume.name)
    };
    let mut pending: Vec<_> =
        state.services().filter(|service| volumes.iter().any(|volume| has(service, volume))).collect();
    // Other replicas have other data, and go on.
    pending
        .extend(mounts.iter().flat_map(|mount| state.services_with(mount)).filter(|service| service.spec.is_single()));
    let mut found = BTreeSet::<&ServiceId>::new();
    while let Some(service) = pending.pop() {
        if found.insert(&service.id) {
            pending.extend(state.dependants_of(service));
        }
    }
    found.into_iter().filter_map(|id| state.service(id)).collect()
}

/// Returns what a restarted service waits for: the other restarted ones that it depends on, also through a migration. It
/// has run before, so nothing else must hold it up, and neither must their failure.
pub(super) fn awaited(state: &State, service: &Service, restarted: &[&Arc<Service>]) -> Vec<v1::Dependency> {
    let mut awaited = Vec::new();
    let mut passed = BTreeSet::new();
    let mut pending = Vec::from_iter(&service.spec.depends_on);
    while let Some(dependency) = pending.pop() {
        let Some(other) = state.service_named(&service.stack, &dependency.name) else { continue };
        if restarted.iter().any(|restarted| restarted.id == other.id) {
            // It would count as ready only at the end of its deployment, which may be paused.
            let condition =
                state.active_deployment(&other.id).map_or(dependency.condition(), |_| DependencyCondition::Started);
            awaited.push(v1::Dependency { condition: condition.into(), optional: true, ..dependency.clone() });
        } else if passed.insert(&other.id) {
            pending.extend(&other.spec.depends_on);
        }
    }
    awaited
}
