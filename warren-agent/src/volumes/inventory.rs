//! Which volumes are on this node's disk. Their directories are named by id, which means nothing to a cluster that has
//! lost their records, so the node keeps their names beside them.

use std::{collections::BTreeMap, fs, io, path::PathBuf};

use warren_proto::v1;
use warren_spec::Stack;

use super::Volumes;
use crate::disk;

/// Directory with a file for each volume, below the volumes' directory.
const NAMES: &str = "names";

impl Volumes {
    /// Returns the ids of the volumes that have a directory here, with their qualified names where those are known.
    pub(crate) fn inventory(&self) -> io::Result<BTreeMap<String, String>> {
        let entries: Vec<_> = match fs::read_dir(self.directories().directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries?.collect::<io::Result<_>>()?,
        };
        // Those with a dot are unfinished, in transfer, or tombstones.
        let ids =
            entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).filter(|id| !id.contains('.'));
        Ok(ids.map(|id| (id.clone(), fs::read_to_string(self.name_file(&id)).unwrap_or_default())).collect())
    }

    /// Stores the names of those volumes that are directories. A full disk must not keep their containers from starting.
    pub(super) fn store_names(&self, volumes: &[v1::Volume]) {
        for volume in volumes.iter().filter(|volume| volume.driver_options.get("type").is_none_or(String::is_empty)) {
            if let Err(error) = self.locked(&volume.id, || self.store_name(volume)) {
                tracing::warn!(volume = volume.id, %error, "cannot save the name of a volume");
            }
        }
    }

    pub(super) fn copy_name(&self, from: &str, to: &str) {
        // It may have none. Data without a name can still be adopted.
        let _ = fs::hard_link(self.name_file(from), self.name_file(to));
    }

    pub(super) fn forget_name(&self, id: &str) -> io::Result<()> {
        disk::removed(fs::remove_file(self.name_file(id)))
    }

    fn store_name(&self, volume: &v1::Volume) -> io::Result<()> {
        let name = volume.stack.parse::<Stack>().unwrap_or_default().qualify(&volume.name);
        let file = self.name_file(&volume.id);
        if fs::read_to_string(&file).is_ok_and(|stored| stored == name) {
            return Ok(());
        }
        fs::create_dir_all(self.directory.join(NAMES))?;
        warren_durable::replace(&file, name.as_bytes())
    }

    fn name_file(&self, id: &str) -> PathBuf {
        self.directory.join(NAMES).join(id)
    }
}
