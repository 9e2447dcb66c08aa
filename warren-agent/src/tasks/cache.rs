//! Assignments and statuses on disk, so that a restarted agent continues where it was, with or without a manager.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_proto::v1;

/// Content of a container's file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CachedContainer {
    /// The container's assignment.
    pub assignment: v1::Assignment,
    /// Its latest status.
    pub status: v1::ContainerStatus,
    /// The status's `runtime.healthy_nanos`. It is stored here because earlier versions of the agent reject a status
    /// with unknown fields.
    #[serde(default, skip_serializing_if = "is_zero")]
    healthy_nanos: u64,
    /// The status's `startup`, for the same reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    startup: Option<v1::Startup>,
    /// Why the container is being stopped although it should run, for example because it is unhealthy. It has then
    /// failed, whatever its exit code. Otherwise empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub failing: String,
    /// Whether the container was stopped for a shutdown, and starts again whatever its restart policy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_suspended: bool,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl CachedContainer {
    /// A container's assignment, its latest status, and why it is being stopped.
    #[must_use]
    pub fn new(assignment: v1::Assignment, status: v1::ContainerStatus, failing: String) -> Self {
        Self { assignment, status, healthy_nanos: 0, startup: None, failing, is_suspended: false }
    }

    fn encode(mut self) -> io::Result<Vec<u8>> {
        if let Some(runtime) = &mut self.status.runtime {
            self.healthy_nanos = std::mem::take(&mut runtime.healthy_nanos);
        }
        self.startup = self.status.startup.take();
        // Earlier versions would reject this too, and the next agent finds it out again.
        self.status.written_copies.clear();
        self.status.downloading = false;
        serde_json::to_vec(&self).map_err(io::Error::other)
    }
}

/// A directory with one file per container.
#[derive(Clone, Debug)]
pub struct Cache {
    directory: PathBuf,
    /// Locks for writing, each shared by containers whose ids end alike. They ensure that the last writer of a file has
    /// the latest status.
    turns: Arc<[Mutex<()>; 16]>,
}

impl Cache {
    /// Opens the cache in a directory, which is created if it does not exist.
    ///
    /// # Errors
    ///
    /// When the directory cannot be created.
    pub fn open(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        // `warren_durable::exchange` needs this sync: an earlier agent process may have been killed before its last
        // change was on disk.
        fs::File::open(directory)?.sync_all()?;
        Ok(Self { directory: directory.to_owned(), turns: Arc::default() })
    }

    fn path(&self, id: &str) -> PathBuf {
        self.directory.join(format!("{id}.json"))
    }

    /// Returns the path of the file that marks a container for removal. It is separate from the container's own file,
    /// so that writing that file cannot remove the mark.
    fn mark(&self, id: &str) -> PathBuf {
        self.directory.join(format!("{id}.removed"))
    }

    /// Marks a container for removal, in case the agent restarts before it is removed.
    pub fn mark_removed(&self, id: &str) {
        if let Err(error) = fs::write(self.mark(id), "") {
            tracing::warn!(container = id, %error, "could not save a container's removal marker");
        }
    }

    /// Reads all containers. Files that cannot be read are logged and skipped.
    #[must_use]
    pub fn load(&self) -> Vec<CachedContainer> {
        let Ok(entries) = fs::read_dir(&self.directory) else { return Vec::new() };
        let read = |entry: fs::DirEntry| {
            let path = entry.path();
            if path.extension().is_none_or(|extension| extension != "json") {
                return None;
            }
            let read = self.read(&path);
            let log = |error: &io::Error| tracing::warn!(path = %path.display(), %error, "cannot read the saved assignment and status of a container");
            read.inspect_err(log).ok()
        };
        entries.flatten().filter_map(read).collect()
    }

    fn read(&self, path: &Path) -> io::Result<CachedContainer> {
        let mut cached: CachedContainer = serde_json::from_slice(&fs::read(path)?).map_err(io::Error::other)?;
        if cached.healthy_nanos > 0 {
            cached.status.runtime.get_or_insert_default().healthy_nanos = cached.healthy_nanos;
        }
        cached.status.startup = cached.startup.take();
        if self.mark(&cached.assignment.container_id).exists() {
            cached.assignment.set_desired_state(v1::ContainerState::Removed);
        }
        Ok(cached)
    }

    /// Reads one container; `None` if its file does not exist or cannot be read.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<CachedContainer> {
        self.read(&self.path(id)).ok()
    }

    /// Writes a container's file. `current` is called with the lock held, so that the last writer has the latest
    /// status.
    pub fn store(&self, id: &str, current: impl FnOnce() -> CachedContainer) {
        let path = self.path(id);
        let turn = &self.turns[usize::from(id.bytes().last().unwrap_or_default()) % self.turns.len()];
        let _turn = turn.lock();
        let written = current().encode().and_then(|bytes| warren_durable::exchange(&path, &bytes));
        if let Err(error) = written {
            tracing::warn!(path = %path.display(), %error, "cannot save the assignment and status of a container");
        }
    }

    /// Removes a container's files.
    pub fn remove(&self, id: &str) {
        // The files may not exist.
        let _ = fs::remove_file(self.path(id));
        let _ = fs::remove_file(self.path(id).with_extension("json.new"));
        let _ = fs::remove_file(self.mark(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_containers_are_loaded_and_damaged_files_skipped() {
        let directory = tempfile::tempdir().expect("a directory");
        let cache = Cache::open(directory.path()).expect("opens");
        let assignment = v1::Assignment { container_id: "a".to_owned(), slot: 3, ..Default::default() };
        let runtime = Some(v1::Timing { healthy_nanos: 9, ..Default::default() });
        let startup = Some(v1::Startup { is_starting: true, listened_ports: vec![22], is_prepared: false });
        let status = v1::ContainerStatus { exit_code: Some(7), pid: 42, runtime, startup, ..Default::default() };
        cache.store("a", || CachedContainer::new(assignment.clone(), status.clone(), "unhealthy".to_owned()));
        let stored = fs::read_to_string(directory.path().join("a.json")).expect("readable");
        let stored: serde_json::Value = serde_json::from_str(&stored).expect("JSON");
        assert_eq!(stored["status"]["runtime"], serde_json::json!({}), "an earlier agent would reject the field");
        fs::write(directory.path().join("b.json"), "{").expect("writable");
        let loaded = cache.load();
        assert_eq!(loaded.len(), 1);
        assert_eq!((&loaded[0].assignment, &loaded[0].status), (&assignment, &status));
        assert_eq!(loaded[0].failing, "unhealthy");
        cache.mark_removed("a");
        assert_eq!(cache.load()[0].assignment.desired_state(), v1::ContainerState::Removed);
        let one = cache.get("a").expect("it is there");
        assert_eq!(one.assignment.desired_state(), v1::ContainerState::Removed);
        cache.store("a", || CachedContainer::new(assignment.clone(), status.clone(), String::new()));
        cache.remove("a");
        assert!(cache.load().is_empty());
        assert_eq!(fs::read_dir(directory.path()).expect("readable").count(), 1, "only the damaged file is left");
    }
}
