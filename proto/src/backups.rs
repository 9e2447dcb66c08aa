//! What managers and clients both say of backups.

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

impl v1::VolumeBackup {
    /// Says that it has no dump of its own time, if its services should have written one.
    #[must_use]
    pub fn dump_warning(&self) -> Option<String> {
        let services = self.not_dumped.join(", ");
        (!services.is_empty())
            .then(|| format!("any dump in volume {} is older than the backup: {services} did not run", self.name))
    }
}

impl v1::Backup {
    /// Says what has failed first, and how many other volumes have; `None` if nothing has.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        if !self.error.is_empty() {
            return Some(self.error.clone());
        }
        let mut failed = self.volumes.iter().filter(|volume| !volume.error.is_empty());
        let v1::VolumeBackup { name, error, .. } = failed.next()?;
        Some(match failed.count() {
            0 => format!("volume {name}: {error}"),
            others => format!("volume {name} and {others} more: {error}"),
        })
    }

    /// Returns its copy of the volume with this qualified name, if that can be restored.
    #[must_use]
    pub fn copy_of(&self, name: &str) -> Option<&v1::VolumeBackup> {
        self.volumes.iter().find(|volume| volume.name == name && !volume.snapshot.is_empty())
    }
}
