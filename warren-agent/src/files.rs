//! Project files that containers mount. The node fetches each blob once, and keeps it while a container that mounts it is
//! assigned, so that restarts need no manager.
//!
//! Even a read-only mount is a copy: it belongs to the container's user, and has the mount points of the container's
//! other mounts. That one ends with its container. A writable one belongs to the slot, and is in `kept`.

mod carry;
mod checkout;
mod delete;
mod kept;
mod kinds;
mod mount_points;
#[cfg(test)]
mod tests;
mod tree;

use std::{
    collections::{BTreeMap, HashMap},
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::TryStreamExt as _;
use parking_lot::{Mutex, MutexGuard};
use tempfile::NamedTempFile;
use tokio::io::AsyncWriteExt as _;
use warren_proto::v1;
use warren_spec::files::{MAX_BYTES, MAX_ENTRIES};

use crate::{
    archive::unpack_project_files,
    blobs::{BlobError, Blobs},
    disk,
    runtime::{Keyed, blobs::REREADS},
};
use delete::delete;
pub(crate) use kept::{CopyKey, CopyRequest, KeptCopies, restore::RestoredCopy};
pub(crate) use mount_points::{create_mount_points, mount_points_in};

/// Maximum size of a blob, in bytes. An entry's headers, path and link target take at most 10 KiB.
const MAX_BLOB: u64 = MAX_BYTES + MAX_ENTRIES as u64 * (10 << 10);
/// How long an unused blob is kept for a successor or a rollback, unless disk space is short.
const KEEP_UNUSED: Duration = Duration::from_secs(3600);
/// Interval between searches for unused blobs.
const COLLECT_INTERVAL: Duration = Duration::from_secs(60);

/// Why a container cannot get the files of a mount.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FilesError {
    #[error("{0:?} is not a digest")]
    Digest(String),
    #[error("its blob is larger than {MAX_BLOB} bytes")]
    TooLarge,
    #[error(transparent)]
    Blob(#[from] BlobError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The project files on this node. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ProjectFiles {
    blobs: Blobs,
    /// Directory with a file for each blob, named by its digest.
    fetched: PathBuf,
    /// Directory with a subdirectory for each container.
    copies: PathBuf,
    pub(crate) kept: KeptCopies,
    fetching: Keyed<()>,
    uses: Arc<Mutex<BlobUses>>,
}

#[derive(Debug, Default)]
struct BlobUses {
    /// Digests that each assigned container mounts.
    containers: BTreeMap<String, Vec<String>>,
    /// When each of the other blobs was first found unused.
    unused_since: HashMap<String, Instant>,
}

/// Returns a container's mounts of project files.
pub(crate) fn mounts(spec: &v1::ContainerSpec) -> Vec<&v1::Mount> {
    spec.mounts.iter().filter(|mount| mount.r#type() == v1::MountType::Files).collect()
}

impl ProjectFiles {
    /// Keeps files below `directory`, which only root can enter. Deletes unfinished downloads, and the copies of
    /// containers that do not exist.
    pub(crate) fn open(directory: &Path, blobs: Blobs, exists: impl Fn(&str) -> bool) -> Self {
        let (fetched, copies) = (directory.join("blobs"), directory.join("copies"));
        names(&fetched).filter(|name| !warren_spec::is_digest(name)).for_each(|name| delete(&fetched.join(name)));
        names(&copies).filter(|id| !exists(id)).for_each(|id| delete(&copies.join(id)));
        let kept = KeptCopies::open(directory.join("kept"), exists);
        Self { blobs, fetched, copies, kept, fetching: Keyed::default(), uses: Arc::default() }
    }

    fn uses(&self) -> MutexGuard<'_, BlobUses> {
        self.uses.lock()
    }

    /// Keeps the blobs of a container until [`Self::release`].
    pub(crate) fn keep(&self, assignment: &v1::Assignment) {
        let mut uses = self.uses();
        for mount in assignment.spec.iter().flat_map(mounts) {
            uses.unused_since.remove(&mount.digest);
            uses.containers.entry(assignment.container_id.clone()).or_default().push(mount.digest.clone());
        }
    }

    /// Records that a container will not start again.
    pub(crate) fn release(&self, container: &str) {
        self.uses().containers.remove(container);
    }

    fn blob_path(&self, digest: &str) -> Result<PathBuf, FilesError> {
        let path = warren_spec::is_digest(digest).then(|| self.fetched.join(digest));
        path.ok_or_else(|| FilesError::Digest(digest.to_owned()))
    }

    /// Fetches a blob, unless this node has it intact. Dropping the future stops that.
    pub(crate) async fn fetch(&self, digest: &str) -> Result<(), FilesError> {
        let path = self.blob_path(digest)?;
        let slot = self.fetching.slot(digest);
        let _turn = slot.turn.lock().await;
        let stored = path.clone();
        if blocking(|| File::open(stored).and_then(warren_image::digest_of)).await.is_ok_and(|found| found == digest) {
            return Ok(());
        }
        let mut rereads = 0..REREADS;
        loop {
            match self.download(digest, &path).await {
                Err(FilesError::Blob(BlobError::Damaged(_))) if rereads.next().is_some() => {}
                done => return done,
            }
        }
    }

    async fn download(&self, digest: &str, path: &Path) -> Result<(), FilesError> {
        warren_durable::private_directory(&self.fetched)?;
        let (file, draft) = NamedTempFile::new_in(&self.fetched)?.into_parts();
        let (mut file, mut chunks, mut size) = (tokio::fs::File::from(file), self.blobs.read(digest, 0), 0);
        while let Some(chunk) = chunks.try_next().await? {
            size += chunk.len() as u64;
            if size > MAX_BLOB {
                return Err(FilesError::TooLarge);
            }
            file.write_all(&chunk).await?;
        }
        file.flush().await?;
        // After a power failure, there may be no manager to ask again.
        file.sync_all().await?;
        draft.persist(path).map_err(io::Error::from)?;
        for directory in self.fetched.ancestors().take(3) {
            tokio::fs::File::open(directory).await?.sync_all().await?;
        }
        Ok(())
    }

    /// Unpacks a fetched blob for a container, and returns the path to mount. `owner` is a user and a group.
    pub(crate) async fn copy(&self, container: &str, digest: &str, owner: (u32, u32)) -> Result<PathBuf, FilesError> {
        let blob = self.blob_path(digest)?;
        let directory = self.copies.join(container).join(format!("{:016x}", rand::random::<u64>()));
        let unpack = move || {
            warren_durable::private_directory(&directory)?;
            unpack_project_files(File::open(blob)?, &directory, owner)
        };
        Ok(blocking(unpack).await?)
    }

    /// Returns the path of a slot's writable copy, with the version in a fetched blob.
    pub(crate) async fn writable_copy(&self, request: CopyRequest) -> Result<PathBuf, FilesError> {
        let blob = self.blob_path(&request.digest)?;
        let kept = self.kept.clone();
        Ok(blocking(move || kept.acquire(&request, &blob)).await?)
    }

    /// Deletes the copies of a container that has no process any more, except those that were written to.
    pub(crate) async fn remove_copies(&self, container: &str) {
        let directory = self.copies.join(container);
        let kept = self.kept.clone();
        let container = container.to_owned();
        blocking(move || {
            delete(&directory);
            kept.release(&container);
        })
        .await;
    }

    /// Deletes unused blobs, forever. Containers from before the agent's start must have been passed to [`Self::keep`].
    pub(crate) async fn collect(self) {
        loop {
            tokio::time::sleep(COLLECT_INTERVAL).await;
            let files = self.clone();
            blocking(move || files.remove_unused(Instant::now(), disk::is_tight(&files.fetched, MAX_BYTES))).await;
        }
    }

    fn remove_unused(&self, now: Instant, is_tight: bool) {
        for digest in names(&self.fetched).filter(|name| warren_spec::is_digest(name)) {
            // Held during the deletion, so that a new container either keeps the blob or finds it missing.
            let mut uses = self.uses();
            if uses.containers.values().any(|digests| digests.contains(&digest)) {
                continue;
            }
            if is_tight || now - *uses.unused_since.entry(digest.clone()).or_insert(now) >= KEEP_UNUSED {
                uses.unused_since.remove(&digest);
                delete(&self.fetched.join(digest));
            }
        }
    }
}

/// Lists a directory, which need not exist.
fn names(directory: &Path) -> impl Iterator<Item = String> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok())
}

pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}
