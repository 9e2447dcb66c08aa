//! What managers and clients both say of backups.

use std::path::Path;

use crate::v1;

impl v1::BackupRetention {
    /// The one that applies unless another is set.
    pub const USUAL: Self = Self { last: 7, hourly: 0, daily: 7, weekly: 4, monthly: 6 };
}

impl v1::BackupState {
    /// Returns its name for people, and for metric labels.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Partial => "partial",
            Self::Failed => "failed",
        }
    }
}

impl v1::BackupMount {
    /// Returns its name on a machine.
    #[must_use]
    pub fn name(&self, machine: &str) -> String {
        let name = format!("{}:{}@{machine}", self.stack, self.source);
        match self.replicas.first().filter(|_| !self.host_path) {
            None => name,
            Some(replica) if replica.slot == 0 => format!("{name}/{}", replica.service),
            Some(replica) => format!("{name}/{}-{}", replica.service, replica.slot),
        }
    }

    /// Returns what tells it from all others. A new machine may have the hostname of a lost one.
    #[must_use]
    pub fn key(&self) -> String {
        self.name(&self.node_id)
    }

    /// Whether each node has its own, so that it cannot go to another.
    #[must_use]
    pub fn is_global(&self) -> bool {
        self.replicas.iter().all(|replica| replica.global)
    }

    /// Whether one replica has had both.
    #[must_use]
    pub fn shares_replica(&self, other: &Self) -> bool {
        let can_meet = |replica: &&v1::BackupReplica| !replica.global || self.node_id == other.node_id;
        self.stack == other.stack
            && self.replicas.iter().filter(can_meet).any(|replica| other.replicas.contains(replica))
    }

    /// Whether both are the same, or one has taken the other's place on another node.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        let is_same_path = self.host_path && self.stack == other.stack && self.node_id == other.node_id;
        self.source == other.source && self.host_path == other.host_path && (is_same_path || self.shares_replica(other))
    }

    /// Whether it is a host path that has all files of another one.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        self.host_path
            && other.host_path
            && self.node_id == other.node_id
            && Path::new(&other.source).starts_with(&self.source)
    }
}

impl v1::BackupRestore {
    /// Returns its volumes and mounts.
    pub fn parts(&self) -> impl Iterator<Item = &v1::VolumeRestore> {
        self.volumes.iter().chain(&self.mounts)
    }
}

impl v1::VolumeBackup {
    /// Returns its kind and its name.
    #[must_use]
    pub fn label(&self) -> String {
        format!("{} {}", if self.mount.is_some() { "mount" } else { "volume" }, self.name)
    }

    /// Says that it has no dump of its own time, if its services should have written one.
    #[must_use]
    pub fn dump_warning(&self) -> Option<String> {
        let services = self.not_dumped.join(", ");
        (!services.is_empty())
            .then(|| format!("any dump in {} is older than the backup: {services} did not run", self.label()))
    }
}

impl v1::Backup {
    /// Returns its volumes and mounts.
    pub fn parts(&self) -> impl Iterator<Item = &v1::VolumeBackup> {
        self.volumes.iter().chain(&self.mounts)
    }

    /// Says what has failed first, and how many other volumes have; `None` if nothing has.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        if !self.error.is_empty() {
            return Some(self.error.clone());
        }
        let mut failed = self.parts().filter(|volume| !volume.error.is_empty());
        let first = failed.next()?;
        let (label, error) = (first.label(), &first.error);
        Some(match failed.count() {
            0 => format!("{label}: {error}"),
            others => format!("{label} and {others} more: {error}"),
        })
    }

    /// Returns its copy of the volume with this qualified name, if that can be restored.
    #[must_use]
    pub fn copy_of(&self, name: &str) -> Option<&v1::VolumeBackup> {
        self.volumes.iter().find(|volume| volume.name == name && !volume.snapshot.is_empty())
    }
}
