//! Snapshots that outlive their containers, so that a restart has the same root file system.

use std::collections::HashMap;

use containerd_client::{services::v1::snapshots as snap, tonic::Code};

use super::{Containerd, Error, client::SNAPSHOTTER};

/// Begins their keys. That of any other container's snapshot is its id.
const PREFIX: &str = "kept-";
/// Protects a snapshot from containerd's garbage collection while no container refers to it.
const GC_ROOT: &str = "containerd.io/gc.root";

/// Returns the key of a container's snapshot. `root` is its `Assignment.root_id`.
pub fn snapshot_key(container: &str, root: &str) -> String {
    if root.is_empty() { container.to_owned() } else { format!("{PREFIX}{root}") }
}

/// Returns the labels of a new snapshot.
pub(super) fn labels(key: &str) -> HashMap<String, String> {
    key.starts_with(PREFIX).then(|| (GC_ROOT.to_owned(), "restarts".to_owned())).into_iter().collect()
}

impl Containerd {
    /// Whether an earlier container, or this one before a shutdown, has left a snapshot to take over. One of another image
    /// is removed: the tag of an imported image has moved, and the configuration of the new one may not fit it.
    pub(super) async fn reclaim_root(&self, key: &str, parent: &str) -> Result<bool, Error> {
        let request =
            self.request(snap::StatSnapshotRequest { snapshotter: SNAPSHOTTER.to_owned(), key: key.to_owned() });
        match self.client().snapshots().stat(request).await {
            Ok(found) if found.get_ref().info.as_ref().is_some_and(|info| info.parent == parent) => Ok(true),
            Ok(_) => self.remove_snapshot(key).await.map(|()| false),
            Err(status) if status.code() == Code::NotFound => Ok(false),
            Err(status) => Err(Error::call("looking at a snapshot")(status)),
        }
    }

    /// Removes the kept snapshots, except for the roots that `is_needed` names.
    pub async fn remove_roots(&self, is_needed: impl Fn(&str) -> bool) -> Result<(), Error> {
        let failed = |status| Error::call("listing snapshots")(status);
        let filters = vec![format!("labels.{GC_ROOT:?}")];
        let request = self.request(snap::ListSnapshotsRequest { snapshotter: SNAPSHOTTER.to_owned(), filters });
        let mut pages = self.client().snapshots().list(request).await.map_err(failed)?.into_inner();
        let mut keys = Vec::new();
        while let Some(page) = pages.message().await.map_err(failed)? {
            keys.extend(page.info.into_iter().map(|info| info.name));
        }
        for key in keys {
            if key.strip_prefix(PREFIX).is_some_and(|root| !is_needed(root)) {
                self.remove_snapshot(&key).await?;
            }
        }
        Ok(())
    }
}
