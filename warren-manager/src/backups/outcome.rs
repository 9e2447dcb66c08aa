//! What a node's report on a group adds to the record of a backup.

use warren_proto::v1;

use super::{groups::VolumeGroup, mounts::WrittenMount};
use crate::{
    clock::Timestamp,
    data::repository::mount_path,
    state::{State, Volume, duration, time_of},
};

pub(super) struct GroupOutcome<'a> {
    pub(super) before: &'a State,
    pub(super) after: &'a State,
    pub(super) read_at: Timestamp,
    pub(super) group: &'a VolumeGroup,
    pub(super) report: &'a v1::SaveReport,
}

impl GroupOutcome<'_> {
    pub(super) fn add_to(&self, record: &mut v1::Backup) {
        record.volumes.extend(self.group.volumes.iter().filter_map(|volume| self.volume(volume)));
        record.mounts.extend(self.group.mounts.iter().filter_map(|mount| self.mount(mount)));
        record.bytes = record.parts().map(|part| part.bytes).fold(0, u64::saturating_add);
        record.added_bytes = record.added_bytes.saturating_add(self.report.added_bytes);
    }

    /// Returns what the report says of an id. It has neither a snapshot nor an error if the node lacks that.
    fn part(&self, id: &str, is_live: bool) -> v1::VolumeBackup {
        let report = self.report;
        let mut not_dumped: Vec<_> = self.group.services.iter().map(|service| service.qualified_name()).collect();
        not_dumped.retain(|service| report.not_dumped.contains(service));
        let error = report.refused.get(id).unwrap_or(&report.error).clone();
        let pause = report.pause.map(|pause| duration(&pause).into());
        let part = v1::VolumeBackup { error, not_dumped, pause, ..Default::default() };
        match report.bytes.get(id).filter(|_| part.error.is_empty()) {
            Some(&bytes) => {
                v1::VolumeBackup { snapshot: report.snapshot.clone(), bytes, live: report.changed && is_live, ..part }
            }
            None => part,
        }
    }

    /// Returns `None` if no container has mounted it yet.
    fn volume(&self, volume: &Volume) -> Option<v1::VolumeBackup> {
        let state = self.after;
        let node = volume.node.as_ref().and_then(|node| state.node(node));
        let is_live = self.group.is_live(volume) && (self.before.is_held(volume) || state.is_held(volume));
        let mut copy = v1::VolumeBackup {
            name: volume.qualified_name(),
            hostname: node.map(|node| node.description.hostname.clone()).unwrap_or_default(),
            labels: volume.labels.clone(),
            exclusive: volume.exclusive,
            ..self.part(volume.id.as_str(), is_live)
        };
        if copy.snapshot.is_empty() && copy.error.is_empty() {
            state.volume_named(&volume.stack, &volume.name).filter(|now| now.id == volume.id)?;
            state.last_backup_of(volume).filter(|last| time_of(last.started_at) > volume.created_at)?;
            copy.error = format!("node {} no longer has its data", copy.hostname);
        }
        Some(copy)
    }

    /// Returns `None` if it holds no data.
    fn mount(&self, written: &WrittenMount) -> Option<v1::VolumeBackup> {
        let id = mount_path(&written.name());
        let mut copy = v1::VolumeBackup {
            name: written.name(),
            hostname: written.hostname.clone(),
            mount: Some(written.mount.clone()),
            left_behind: written.is_left_behind,
            unreplaced: written.is_unreplaced,
            read_at: Some(self.read_at.to_proto()),
            ..self.part(&id, self.group.is_live_mount(written))
        };
        // Its service has gone on, so backups must be able to succeed. It stays a problem.
        if self.before.node(&written.node()).is_none() {
            copy.error.clear();
            return Some(copy);
        }
        let is_recorded = self
            .after
            .written_copies(&self.group.stack)
            .any(|known| self.after.mount_of(&self.group.stack, known) == written.mount);
        if is_recorded && copy.snapshot.is_empty() && copy.error.is_empty() {
            copy.error = format!("node {} no longer has its data", copy.hostname);
        }
        // The host path of a stack that was taken down may well be deleted.
        let is_given_up =
            written.is_left_behind || (written.services.is_empty() && self.report.refused.contains_key(&id));
        let is_lacking = written.is_certain && !is_given_up && !copy.error.is_empty();
        (is_lacking || self.report.bytes.contains_key(&id)).then_some(copy)
    }
}

/// Marks the copies as left behind whose successors have turned out to be written to, although that was not known yet.
pub(super) fn mark_predecessors(mounts: &mut [v1::VolumeBackup]) {
    let stored = mounts.iter().filter(|copy| !copy.snapshot.is_empty()).filter_map(|copy| copy.mount.clone());
    let new: Vec<_> = stored.filter(|mount| !mount.host_path && mount.copy_id.is_empty()).collect();
    for copy in mounts.iter_mut().filter(|copy| !copy.snapshot.is_empty()) {
        copy.left_behind |=
            copy.mount.iter().any(|own| !own.copy_id.is_empty() && new.iter().any(|other| other.is_like(own)));
    }
}
