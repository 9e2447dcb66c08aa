//! This manager's copies of blobs, and their leases. Files are used on blocking threads, by one caller for each blob.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    fs::File,
    sync::{Mutex as AsyncMutex, OwnedMutexGuard, watch},
    time::Instant,
};

use super::{
    BlobOptions, STALL_TIMEOUT, Sizes,
    directory::{BlobChunk, BlobDirectory, Hashed},
    error::BlobError,
};
use crate::state::Digest;

/// How long a verified copy is read without verifying it again, so that a rollout to many nodes hashes it once.
const TRUSTED_FOR: Duration = Duration::from_secs(600);

/// The blobs on this manager's disk. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct LocalBlobs {
    directory: Arc<BlobDirectory>,
    tracked: Arc<Mutex<HashMap<Digest, TrackedBlob>>>,
    lease: Duration,
    /// Leases are not stored, so a start renews all of them.
    started: Instant,
    /// No lease expires during a transfer: the first layers of a slow push must outlast the others.
    receiving_until: watch::Sender<Instant>,
}

#[derive(Debug, Default)]
struct TrackedBlob {
    renewed: Option<Instant>,
    /// Held while its files are used.
    files: Arc<AsyncMutex<Hashed>>,
    /// Held while it is fetched from another manager.
    fetch: Arc<AsyncMutex<()>>,
}

impl LocalBlobs {
    pub(super) fn new(root: PathBuf, options: BlobOptions) -> Self {
        let directory = Arc::new(BlobDirectory { root, reserve: options.reserve });
        let started = Instant::now();
        Self {
            directory,
            tracked: Arc::default(),
            lease: options.lease,
            started,
            receiving_until: watch::Sender::new(started),
        }
    }

    /// Returns the directory that has them.
    pub(crate) fn root(&self) -> &Path {
        &self.directory.root
    }

    /// Stores a part of a blob of `size` bytes. Returns whether the blob is complete, verified and durable.
    pub(crate) async fn append(
        &self,
        digest: &Digest,
        size: u64,
        offset: u64,
        data: Vec<u8>,
    ) -> Result<bool, BlobError> {
        self.renew(digest);
        let chunk = BlobChunk { size, offset, data };
        let appended =
            self.exclusively(digest, move |local, digest, hashed| local.directory.append(digest, hashed, &chunk));
        let is_complete = appended.await??;
        self.receiving_until.send_replace(Instant::now() + STALL_TIMEOUT.min(self.lease));
        Ok(is_complete)
    }

    /// Returns the offset at which a transfer resumes.
    pub(crate) async fn received(&self, digest: &Digest) -> io::Result<u64> {
        self.exclusively(digest, |local, digest, _| local.directory.received(digest)).await?
    }

    /// Opens a blob; `None` if it is missing or was damaged.
    pub(crate) async fn open(&self, digest: &Digest) -> io::Result<Option<File>> {
        self.verified(digest, TRUSTED_FOR).await
    }

    /// Like [`Self::open`], for a copy that was verified within `max_age`.
    pub(super) async fn verified(&self, digest: &Digest, max_age: Duration) -> io::Result<Option<File>> {
        let opened =
            self.exclusively(digest, move |local, digest, hashed| local.directory.open(digest, hashed, max_age));
        Ok(opened.await??.map(File::from_std))
    }

    /// Renews the leases of blobs, and returns those that are missing or were damaged. The others stay for a lease.
    pub(super) async fn hold(&self, digests: &BTreeSet<Digest>) -> io::Result<BTreeSet<Digest>> {
        let mut absent = BTreeSet::new();
        for digest in digests {
            self.renew(digest);
            if self.verified(digest, Duration::MAX).await?.is_none() {
                absent.insert(digest.clone());
            }
        }
        Ok(absent)
    }

    /// Returns those of the blobs that are here, without verifying them.
    pub(crate) async fn find(&self, digests: &BTreeSet<Digest>) -> io::Result<Sizes> {
        let (directory, digests) = (Arc::clone(&self.directory), digests.clone());
        let sized = move |digest: Digest| directory.size(&digest).map(|size| Some((digest, size?))).transpose();
        tokio::task::spawn_blocking(move || digests.into_iter().filter_map(sized).collect()).await?
    }

    /// Waits until no other task fetches a blob, and excludes them until the guard is dropped.
    pub(super) async fn fetch_turn(&self, digest: &Digest) -> OwnedMutexGuard<()> {
        let lock = Arc::clone(&self.tracked().entry(digest.clone()).or_default().fetch);
        lock.lock_owned().await
    }

    /// Returns all blobs that take space on the disk or in memory.
    pub(super) async fn list(&self) -> io::Result<BTreeSet<Digest>> {
        let directory = Arc::clone(&self.directory);
        let mut digests = tokio::task::spawn_blocking(move || directory.list()).await??;
        digests.extend(self.tracked().keys().cloned());
        Ok(digests)
    }

    pub(super) fn renew(&self, digest: &Digest) {
        self.tracked().entry(digest.clone()).or_default().renewed = Some(Instant::now());
    }

    /// Whether the lease of a blob had expired at that time, and was not renewed since.
    pub(super) fn is_expired(&self, digest: &Digest, at: Instant) -> bool {
        let renewed = self.tracked().get(digest).and_then(|blob| blob.renewed);
        renewed.unwrap_or(self.started) + self.lease <= at && *self.receiving_until.borrow() <= at
    }

    /// Deletes a blob if it [`Self::is_expired`].
    pub(super) async fn remove_expired(&self, digest: &Digest, at: Instant) -> io::Result<()> {
        let removed = self.exclusively(digest, move |local, digest, _| {
            if local.is_expired(digest, at) { local.directory.remove(digest) } else { Ok(()) }
        });
        removed.await??;
        let is_idle = |blob: &TrackedBlob| {
            Arc::strong_count(&blob.files) == 1 && blob.renewed.is_none_or(|renewed| renewed + self.lease <= at)
        };
        let mut tracked = self.tracked();
        if tracked.get(digest).is_some_and(is_idle) {
            tracked.remove(digest);
        }
        Ok(())
    }

    /// Runs `work` on a blocking thread, with the lock of a blob's files. It completes even if the caller gives up.
    async fn exclusively<T: Send + 'static>(
        &self,
        digest: &Digest,
        work: impl FnOnce(&Self, &Digest, &mut Hashed) -> T + Send + 'static,
    ) -> io::Result<T> {
        let lock = Arc::clone(&self.tracked().entry(digest.clone()).or_default().files);
        let (mut hashed, local, digest) = (lock.lock_owned().await, self.clone(), digest.clone());
        Ok(tokio::task::spawn_blocking(move || work(&local, &digest, &mut hashed)).await?)
    }

    fn tracked(&self) -> MutexGuard<'_, HashMap<Digest, TrackedBlob>> {
        self.tracked.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_blob_stays_during_a_slow_push_and_if_it_is_checked_during_a_collection() {
        let (directory, options) = (tempfile::tempdir().expect("a directory"), BlobOptions::default());
        let local = LocalBlobs::new(directory.path().join("blobs"), BlobOptions { reserve: 0, ..options });
        let digest: Digest = warren_image::digest(b"layer").parse().expect("a digest");
        assert!(local.append(&digest, 5, 0, b"layer".to_vec()).await.expect("stored"));
        tokio::time::advance(options.lease).await;
        let slow = Digest::from_hex(&"0".repeat(64)).expect("a digest");
        assert!(!local.append(&slow, 2, 0, vec![0]).await.expect("stored"));
        assert!(!local.is_expired(&digest, Instant::now()));

        tokio::time::advance(STALL_TIMEOUT).await;
        let began = Instant::now();
        assert!(local.is_expired(&digest, began));
        assert!(local.hold(&[digest.clone()].into()).await.expect("checked").is_empty());
        // However long the collection takes, it has not seen what was written after it began.
        tokio::time::advance(options.lease).await;
        local.remove_expired(&digest, began).await.expect("skipped");
        assert!(local.open(&digest).await.expect("readable").is_some());

        local.remove_expired(&digest, Instant::now()).await.expect("removed");
        assert_eq!(local.list().await.expect("listed"), BTreeSet::from([slow]));
    }
}
