//! Copies that a restore or an adoption has replaced. They stay on their nodes, and nothing advises their use.

use super::Unclaimed;
use crate::{
    Rejection, SCHEMA_19, State, Volume,
    clock::Timestamp,
    ids::{NodeId, VolumeId},
};

impl State {
    /// Returns when the volume of that name went on without this data.
    pub fn replaced_at(&self, found: &Unclaimed<'_>) -> Option<Timestamp> {
        self.inventory.replaced.get(found.id)?.get(&found.node.description.hostname).copied()
    }

    /// Records that a volume's data is that on its node from now on, and none that was its or has its name.
    pub(crate) fn date_replaced_copies(&mut self, before: Option<&Volume>, volume: &Volume) {
        if self.schema() < SCHEMA_19 {
            return;
        }
        let name = volume.qualified_name();
        let namesakes = self.unclaimed_volumes().filter(|found| found.name == name);
        let mut copies: Vec<_> =
            namesakes.map(|found| (found.id.clone(), found.node.description.hostname.clone())).collect();
        copies.extend(before.and_then(|before| Some((before.id.clone(), self.machine_of(before)?))));
        for (id, hostname) in copies {
            self.inventory.replaced.entry(id).or_default().entry(hostname).or_insert(self.at);
        }
        self.undate_own_copy(volume);
    }

    /// Records that what a volume's node has of it is current.
    pub(crate) fn undate_own_copy(&mut self, volume: &Volume) {
        if let Some(hostname) = self.machine_of(volume) {
            self.take_date(&volume.id, &hostname);
        }
    }

    pub(super) fn detach_copy(&mut self, node: &NodeId, from: &VolumeId, to: &VolumeId) -> Result<(), Rejection> {
        let hostname = self.nodes.find(node)?.description.hostname.clone();
        if let Some(stored) = self.inventory.unclaimed.get_mut(node)
            && let Some(name) = stored.remove(from)
        {
            stored.insert(to.clone(), name);
        }
        // It holds back no more containers than it did as a copy.
        self.inventory.superseded.insert(to.clone());
        if let Some(at) = self.take_date(from, &hostname) {
            self.inventory.replaced.insert(to.clone(), [(hostname, at)].into());
        }
        self.prune_inventory();
        Ok(())
    }

    /// Returns the hostname of a volume's node. If that was removed, its last backup still has it.
    fn machine_of(&self, volume: &Volume) -> Option<String> {
        match self.node(volume.node.as_ref()?) {
            Some(node) => Some(node.description.hostname.clone()),
            None => Some(self.last_backup_of(volume)?.copy_of(&volume.qualified_name())?.hostname.clone()),
        }
    }

    fn take_date(&mut self, id: &VolumeId, hostname: &str) -> Option<Timestamp> {
        let dates = self.inventory.replaced.get_mut(id)?;
        let date = dates.remove(hostname);
        if dates.is_empty() {
            self.inventory.replaced.remove(id);
        }
        date
    }
}
