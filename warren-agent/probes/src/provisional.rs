//! Names [provisional groups](provisional), and merges their counts.
//!
//! Naming one changes no entry of any signal: readers resolve its number, and add up what belongs to the same group.
//! When its container is gone and no program adds to its entries any more, they are merged, so that the maps grow with
//! the workloads and not with the containers.

use std::{collections::BTreeSet, path::Path};

use warren_agent_ebpf::abi::{
    ContainerId, group,
    provisional::{self, Provisional, stage},
};

use super::{
    Error, Maps,
    maps::{BPF_EXIST, Written},
    pinned::{Hash, Merger, insert_new, open},
};

const MAP: &str = "PROVISIONAL";

/// Resolves the numbers of groups in the maps' keys.
#[derive(Debug)]
pub(super) struct Aliases(Option<Hash<u32, Provisional>>);

impl Aliases {
    pub(super) fn open(directory: &Path) -> Self {
        Self(open(directory, MAP).ok())
    }

    /// Returns the group that a number stands for; `None` while it waits for a name.
    pub(super) fn resolve(&self, number: u32) -> Option<u32> {
        if !provisional::is_provisional(number) {
            return Some(provisional::unmerged(number));
        }
        match self.0.as_ref().and_then(|map| map.get(&number, 0).ok()) {
            Some(found) => (found.stage != stage::WAITING).then_some(found.group),
            None => Some(group::UNASSIGNED),
        }
    }

    /// Returns all numbers that stand for these groups.
    pub(super) fn of(&self, groups: &BTreeSet<u32>) -> BTreeSet<u32> {
        let named = self.0.iter().flat_map(Hash::iter).flatten().filter(|(_, it)| groups.contains(&it.group));
        let own = groups.iter().flat_map(|group| [*group, provisional::merged(*group)]);
        named.map(|(number, _)| number).chain(own).collect()
    }
}

impl Written {
    /// Returns a provisional group for a container whose creation the programs have not seen, if there is room.
    pub(super) fn add_provisional(&mut self, cgroup: u64, id: ContainerId) -> u32 {
        let number = provisional::number(cgroup);
        insert_new(&mut self.provisional, number, Provisional::new(cgroup, id)).map_or(group::UNASSIGNED, |()| number)
    }

    /// Makes a cgroup's provisional group an alias of `group`, if it still waits for a name.
    pub(super) fn name_provisional(&mut self, cgroup: u64, group: u32) -> Result<(), Error> {
        match self.provisional.get(&provisional::number(cgroup), 0) {
            Ok(found) if found.stage == stage::WAITING => self.advance(Provisional { group, ..found }),
            _ => Ok(()),
        }
    }

    /// Moves a provisional group to its next stage.
    fn advance(&mut self, group: Provisional) -> Result<(), Error> {
        let next = Provisional { stage: group.stage + 1, ..group };
        self.provisional.insert(provisional::number(group.cgroup), next, BPF_EXIST).map_err(Error::map(MAP))
    }
}

impl Maps {
    /// Merges the provisional groups of the containers that were gone at the previous call already. Nothing may read
    /// the counts meanwhile.
    ///
    /// # Errors
    ///
    /// When a map cannot be written. The next call continues where this one stopped.
    pub fn merge_provisional(&self) -> Result<(), Error> {
        let mut written = self.written();
        let asking: BTreeSet<_> = written.dns_pending.iter().flatten().map(|(_, query)| query.group).collect();
        let has_ended = |(number, it): &(u32, Provisional)| {
            matches!(it.stage, stage::NAMED | stage::ENDED)
                && written.groups.get(&it.cgroup, 0).is_err()
                && !asking.contains(number)
        };
        let ended: Vec<_> = written.provisional.iter().flatten().filter(has_ended).collect();
        ended.into_iter().try_for_each(|(_, group)| written.advance(group))?;
        drop(written);
        self.complete_merge()
    }

    /// Merges and removes the groups that are [`stage::MERGING`], which an agent that was killed may have left.
    pub(super) fn complete_merge(&self) -> Result<(), Error> {
        let mut written = self.written();
        let Written { provisional, merge_intent: intent, .. } = &mut *written;
        let merging = provisional.iter().flatten().filter(|(_, it)| it.stage == stage::MERGING);
        let merging: BTreeSet<_> = merging.map(|(number, _)| number).collect();
        if merging.is_empty() {
            return Ok(());
        }
        self.merge_entries(Merger { provisional, intent })?;
        intent.set(0, 0, 0).map_err(Error::map("MERGE_INTENT"))?;
        drop(written);
        self.forget_groups(&merging)
    }
}
