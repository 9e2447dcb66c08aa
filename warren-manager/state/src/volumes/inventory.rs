//! Data on nodes that no record leads to: a restored state lacks the volumes that were created after its backup, and a
//! machine that joins again is another node. See ADR 49.

mod replaced;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use warren_proto::v1;

use super::Volume;
use crate::{
    Node, Record as _, Rejection, SCHEMA_18, State,
    clock::Timestamp,
    events::EventDraft,
    ids::{NodeId, VolumeId},
};

/// The volumes on a node's disk, with their qualified names. A name is empty if the node does not know it.
pub type StoredVolumes = BTreeMap<VolumeId, String>;

/// What the nodes have reported beyond the records.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inventory {
    unclaimed: OrdMap<NodeId, StoredVolumes>,
    /// Nodes that have not reported since the state was restored.
    awaited: OrdSet<NodeId>,
    /// Unclaimed volumes that turned up when another one with their name had a node already.
    superseded: OrdSet<VolumeId>,
    /// Volumes that their node turned out to lack after a restore. They may have been moved, or deleted and created again.
    absent: OrdSet<VolumeId>,
    /// When a volume went on with other data than a machine's. By hostname, which outlasts a new join. The times of the
    /// files would mislead: a machine that returns starts its old containers before it hears of that.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub(super) replaced: OrdMap<VolumeId, BTreeMap<String, Timestamp>>,
}

/// A change of what is known about the nodes' disks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum InventoryChange {
    /// Replaces the unclaimed volumes of a node.
    Report(NodeId, StoredVolumes),
    /// Records that a node lacks these volumes, and withdraws the containers that would start there without their data.
    Absent(NodeId, Vec<VolumeId>),
    /// Records those of a node's written copies of project files that have no record.
    Copies(NodeId, Vec<v1::StoredCopy>),
    /// Stores a volume that has the id and the node of an unclaimed one. If another volume has its name and has data,
    /// that one is renamed.
    Adopt(Box<Volume>),
    /// Records that a node's unclaimed copy of the first volume now has the second id.
    Detach(NodeId, VolumeId, VolumeId),
}

/// A volume's directory on a node that no record leads to.
#[derive(Clone, Copy, Debug)]
pub struct Unclaimed<'a> {
    /// The node that has it.
    pub node: &'a Node,
    /// Its id on that node.
    pub id: &'a VolumeId,
    /// Qualified with its stack; empty if unknown.
    pub name: &'a str,
}

impl Inventory {
    pub(crate) fn is_empty(&self) -> bool {
        self.unclaimed.is_empty() && self.awaited.is_empty() && self.absent.is_empty() && self.replaced.is_empty()
    }

    pub(crate) fn remove_node(&mut self, node: &NodeId) {
        self.unclaimed.remove(node);
        self.awaited.remove(node);
        self.prune_superseded();
    }

    /// Forgets a volume that its nodes will delete.
    pub(super) fn remove_volume(&mut self, id: &VolumeId) {
        let nodes: Vec<_> =
            self.unclaimed.iter().filter(|(_, stored)| stored.contains_key(id)).map(|(node, _)| node.clone()).collect();
        for node in nodes {
            let mut stored = self.unclaimed.remove(&node).unwrap_or_default();
            stored.remove(id);
            if !stored.is_empty() {
                self.unclaimed.insert(node, stored);
            }
        }
        self.superseded.remove(id);
        self.replaced.remove(id);
        self.absent.remove(id);
    }

    /// Records that a volume's node has its data from now on.
    pub(crate) fn mark_present(&mut self, id: &VolumeId) {
        self.absent.remove(id);
    }

    fn prune_superseded(&mut self) {
        let is_unclaimed = |id: &&VolumeId| self.unclaimed.values().any(|stored| stored.contains_key(*id));
        self.superseded = self.superseded.iter().filter(is_unclaimed).cloned().collect();
    }
}

impl Volume {
    /// Whether it is a directory that an agent keeps.
    pub fn is_directory(&self) -> bool {
        self.options.get("type").is_none_or(String::is_empty)
    }
}

impl State {
    /// Returns the unclaimed volumes of all nodes.
    pub fn unclaimed_volumes(&self) -> impl Iterator<Item = Unclaimed<'_>> {
        let nodes = self.inventory.unclaimed.iter().filter_map(|(node, volumes)| Some((self.node(node)?, volumes)));
        nodes.flat_map(|(node, volumes)| volumes.iter().map(move |(id, name)| Unclaimed { node, id, name }))
    }

    /// Whether the cluster had moved on to another volume of that name when an unclaimed one turned up.
    pub fn is_superseded(&self, found: &Unclaimed<'_>) -> bool {
        self.inventory.superseded.contains(found.id)
    }

    /// Returns a node that has not reported its volumes since the state was restored.
    pub fn unreported_node(&self) -> Option<&Node> {
        self.node(self.inventory.awaited.get_min()?).map(AsRef::as_ref)
    }

    /// Whether a node has not connected since the state was restored.
    pub fn is_unreported(&self, node: &NodeId) -> bool {
        self.inventory.awaited.contains(node)
    }

    /// Whether a volume is on a node of the cluster: it has been given one, and that was not removed.
    pub fn is_placed(&self, volume: &Volume) -> bool {
        volume.node.as_ref().is_some_and(|node| self.nodes.contains(node))
    }

    /// Whether a volume has a node, and that is not known to lack its data.
    pub fn is_present(&self, volume: &Volume) -> bool {
        self.is_placed(volume) && !self.inventory.absent.contains(&volume.id)
    }

    /// Returns the change that records which of its volumes a node lacks, for its first report after a restore.
    pub fn absence_report(&self, node: &NodeId, stored: &StoredVolumes) -> Option<InventoryChange> {
        if !self.inventory.awaited.contains(node) {
            return None;
        }
        let own = self.volumes().filter(|volume| volume.is_directory() && volume.node.as_ref() == Some(node));
        let absent: Vec<_> = own.map(|volume| volume.id.clone()).filter(|id| !stored.contains_key(id)).collect();
        (!absent.is_empty()).then(|| InventoryChange::Absent(node.clone(), absent))
    }

    /// Returns the change that records a node's written copies, after a restore or a new join. At any other time the
    /// state knows them, and a node must not be able to attract a service by claiming one.
    pub fn copies_report(&self, node: &NodeId, copies: Vec<v1::StoredCopy>) -> Option<InventoryChange> {
        let is_unused = || {
            let mut recorded = self.copies.values().flat_map(|of_stack| of_stack.values());
            self.containers_on(node).next().is_none() && recorded.all(|copy| copy.node != *node)
        };
        let is_due = !copies.is_empty() && (self.inventory.awaited.contains(node) || is_unused());
        is_due.then(|| InventoryChange::Copies(node.clone(), copies))
    }

    /// Returns the change that records what a node has on its disk, unless that is known.
    pub fn inventory_report(&self, node: &NodeId, stored: &StoredVolumes) -> Option<InventoryChange> {
        let unclaimed = self.unclaimed_among(node, stored);
        let known = self.inventory.unclaimed.get(node).cloned().unwrap_or_default();
        let is_news = unclaimed != known || self.inventory.awaited.contains(node);
        is_news.then(|| InventoryChange::Report(node.clone(), unclaimed))
    }

    /// Expects a report from every node, for a state that may be out of date.
    pub fn await_inventories(&mut self) {
        if self.schema() >= SCHEMA_18 {
            self.inventory.awaited = self.nodes().map(|node| node.id.clone()).collect();
        }
    }

    pub(crate) fn change_inventory(&mut self, change: &InventoryChange) -> Result<Option<EventDraft>, Rejection> {
        match change {
            InventoryChange::Report(node, stored) => self.report_volumes(node, stored).map(|()| None),
            InventoryChange::Absent(node, volumes) => {
                self.mark_absent(node, volumes);
                Ok(None)
            }
            InventoryChange::Copies(node, copies) => {
                self.nodes.find(node)?;
                copies.iter().for_each(|copy| self.recall_copy(node, copy));
                Ok(None)
            }
            InventoryChange::Adopt(volume) => self.adopt_volume(volume).map(Some),
            InventoryChange::Detach(node, from, to) => self.detach_copy(node, from, to).map(|()| None),
        }
    }

    /// Forgets the unclaimed volumes that a record leads to by now, or that their nodes will delete.
    pub(super) fn prune_inventory(&mut self) {
        let all =
            self.inventory.unclaimed.iter().map(|(node, stored)| (node.clone(), self.unclaimed_among(node, stored)));
        self.inventory.unclaimed = all.filter(|(_, unclaimed)| !unclaimed.is_empty()).collect();
        self.inventory.prune_superseded();
    }

    fn unclaimed_among(&self, node: &NodeId, stored: &StoredVolumes) -> StoredVolumes {
        let deleted: BTreeSet<_> = self.volumes_deleted_since(0).collect();
        let unclaimed = stored.iter().filter_map(|(id, name)| match self.volumes.get(id) {
            Some(known) if known.node.as_ref() == Some(node) || known.transfers.leftovers.contains(node) => None,
            Some(known) => Some((id.clone(), known.qualified_name())),
            None if deleted.contains(id) => None,
            None => Some((id.clone(), name.clone())),
        });
        unclaimed.collect()
    }

    fn report_volumes(&mut self, node: &NodeId, stored: &StoredVolumes) -> Result<(), Rejection> {
        let hostname = self.nodes.find(node)?.description.hostname.clone();
        let was_awaited = self.inventory.awaited.remove(node).is_some();
        let known = self.inventory.unclaimed.insert(node.clone(), stored.clone()).unwrap_or_default();
        if !was_awaited {
            let placed: BTreeSet<_> =
                self.volumes().filter(|volume| self.is_placed(volume)).map(|volume| volume.qualified_name()).collect();
            let late = stored.iter().filter(|(id, name)| !known.contains_key(*id) && placed.contains(*name));
            self.inventory.superseded.extend(late.map(|(id, _)| id.clone()));
        }
        self.prune_inventory();
        if self.unclaimed_volumes().any(|found| found.node.id == *node && !known.contains_key(found.id)) {
            let message = "it has data that no volume leads to: see `warren volume ls`";
            self.emit(EventDraft::new("node.volumes_found", node, hostname, message));
        }
        Ok(())
    }

    fn mark_absent(&mut self, node: &NodeId, volumes: &[VolumeId]) {
        self.inventory.absent.extend(volumes.iter().filter(|id| self.volumes.contains(id)).cloned());
        let users = self.containers_on(node).filter(|container| {
            container.holds_resources() && self.mounted_volumes(container).any(|volume| volumes.contains(&volume.id))
        });
        for id in users.map(|container| container.id.clone()).collect::<Vec<_>>() {
            self.want_removed(&id);
        }
    }

    fn adopt_volume(&mut self, volume: &Volume) -> Result<EventDraft, Rejection> {
        let is_it = |found: &Unclaimed<'_>| *found.id == volume.id && Some(&found.node.id) == volume.node.as_ref();
        let found = self.unclaimed_volumes().find(is_it).ok_or_else(|| Rejection::Conflict(volume.label()))?;
        let message = format!("on node {}", found.node.description.hostname);
        let namesake = self.volume_named(&volume.stack, &volume.name).cloned();
        let replaced =
            namesake.as_deref().filter(|old| old.id == volume.id && !self.inventory.absent.contains(&old.id));
        if let Some(namesake) = &namesake {
            self.make_way(namesake, &volume.id)?;
        }
        self.date_replaced_copies(replaced, volume);
        self.create_volume(volume)?;
        self.prune_inventory();
        Ok(EventDraft::new("volume.adopted", &volume.id, &volume.name, message).in_stack(&volume.stack))
    }

    /// Frees a volume's name for the one with the id `adopted`. Its own data, if it has any, stays within reach.
    fn make_way(&mut self, old: &Volume, adopted: &VolumeId) -> Result<(), Rejection> {
        if self.is_held(old) {
            return Err(Rejection::InUse { what: old.label(), users: self.users_of_volume(old) });
        }
        if !old.transfers.is_idle() {
            return Err(Rejection::Conflict(old.label()));
        }
        self.volumes.remove(&old.id)?;
        self.catalogue.unfinished.remove(&old.id);
        if self.applied.remove(old.id.as_str()).is_some() {
            self.applied.insert(adopted.to_string());
        }
        let was_absent = self.inventory.absent.remove(&old.id).is_some();
        let Some(node) = old.node.clone().filter(|_| self.is_placed(old) && !was_absent) else { return Ok(()) };
        if old.id == *adopted {
            self.inventory.unclaimed.entry(node).or_default().insert(old.id.clone(), old.qualified_name());
            return Ok(());
        }
        // Without labels, it belongs to no project, whose `down -v` would delete it.
        let name = format!("{:.48}-{}", old.name, warren_spec::short_id(old.id.as_str()));
        self.volumes.create(Volume { name, labels: BTreeMap::new(), ..old.clone() }, self.revision)
    }
}
