//! Pulls images from a registry or the managers into containerd's content store. Each blob is transferred once, even if
//! several images need it, and an interrupted transfer is resumed.

mod origin;

use std::{
    collections::HashMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio_util::sync::CancellationToken;
use warren_registry::{Manifest, Registries};
use warren_spec::ImageName;

use super::{
    Containerd, Error,
    content::{CHUNK, Ingest},
    image::Room,
    manifest::{self, Entry, Source, VisitedDocument},
    transfer::Transfer,
};
use crate::blobs::{BlobError, REREADS};
pub use origin::ImageHome;
use origin::{BlobOrigin, FoundImage};

/// Maximum number of layers of an image that are transferred concurrently.
const PARALLEL: usize = 3;
/// Interval between checks of a transfer's progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// If a transfer receives less than [`SLOW`] bytes in this time, it yields to waiting pulls that use another registry.
const SLOW_FOR: Duration = Duration::from_secs(5);
const SLOW: u64 = 64 << 10;
/// Number of consecutive interruptions without progress after which a transfer fails.
const INTERRUPTIONS: u32 = 3;
/// Delay before an interrupted transfer is resumed.
const RETRY: Duration = Duration::from_secs(1);

/// Progress of a pull, in bytes. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<[AtomicU64; 2]>);

impl Progress {
    /// Returns the bytes that were received and their total. Both are zero until the total is known.
    #[must_use]
    pub fn bytes(&self) -> (u64, u64) {
        (self.0[0].load(Ordering::Relaxed), self.0[1].load(Ordering::Relaxed))
    }

    fn expect(&self, bytes: u64) {
        self.0[0].store(0, Ordering::Relaxed);
        self.0[1].store(bytes, Ordering::Relaxed);
    }
}

/// One blob's part of a pull's progress.
struct Part<'a> {
    progress: &'a Progress,
    bytes: u64,
}

impl Part<'_> {
    fn is_at(&mut self, bytes: u64) {
        let come = &self.progress.0[0];
        if bytes >= self.bytes {
            come.fetch_add(bytes - self.bytes, Ordering::Relaxed);
        } else {
            come.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        }
        self.bytes = bytes;
    }
}

/// Pulls an image for this machine's platform and creates its name in containerd. `make_room` is called with the size
/// of the missing layers before they are transferred.
///
/// # Errors
///
/// If the image is not found for this platform, or content does not match its digest. [`Error::Cancelled`] if
/// `cancelled` is triggered.
pub(super) async fn pull<F: Future<Output = ()>>(
    containerd: &Containerd,
    registries: &Registries,
    (name, home): (&ImageName, &ImageHome),
    progress: &Progress,
    make_room: impl FnOnce(u64) -> F,
    cancelled: &CancellationToken,
) -> Result<(), Error> {
    let found = cancelled.run_until_cancelled(home.find(registries, name)).await.ok_or(Error::Cancelled)??;
    // The lease protects the content from garbage collection until the image's name does.
    let leased = containerd.with_lease().await?;
    let room = Room::of(&leased).await;
    let puller = Puller { containerd: &leased, room, found, name, progress };
    let pulled = cancelled.run_until_cancelled(puller.pull(make_room)).await.unwrap_or(Err(Error::Cancelled));
    leased.end_lease().await;
    pulled
}

struct Puller<'a> {
    containerd: &'a Containerd,
    room: Room,
    found: FoundImage,
    name: &'a ImageName,
    progress: &'a Progress,
}

impl Source for Puller<'_> {
    async fn manifest(&self, entry: &Entry) -> Result<Option<Bytes>, Error> {
        let FoundImage { target, origin, fallback } = &self.found;
        if entry.digest == target.digest {
            return Ok(Some(target.bytes.clone()));
        }
        let mut manifest = origin.document(&entry.digest).await;
        if let (Err(_), Some(registry)) = (&manifest, fallback) {
            manifest = registry.document(&entry.digest).await;
        }
        match manifest {
            Err(Error::Registry(warren_registry::Error::NotFound { .. })) => Ok(None),
            other => other.map(Some),
        }
    }

    async fn configuration(&self, entry: &Entry) -> Result<Option<Bytes>, Error> {
        self.pull_blob(entry, &Progress::default()).await?;
        Ok(self.containerd.read_blob(&entry.digest).await?.map(Bytes::from))
    }
}

/// Result of an attempt to transfer a blob.
enum Attempt {
    Done,
    /// The registry is too slow, and a waiting pull would use another one.
    Yielded,
}

impl Puller<'_> {
    async fn pull<F: Future<Output = ()>>(&self, make_room: impl FnOnce(u64) -> F) -> Result<(), Error> {
        let Manifest { digest, media_type, bytes } = self.found.target.clone();
        let target = Entry::new(media_type, digest, bytes.len() as u64);
        let name = self.name.to_string();
        // Reads the configuration before the layers, which may be large, to detect an image for another platform early.
        let chosen = manifest::choose(self, &name, target.clone()).await?;
        let size = chosen.manifest.size();
        if size > self.containerd.max_image() {
            return Err(Error::image_too_large(&name, self.containerd.max_image()));
        }
        let mut missing = size;
        for layer in &chosen.manifest.layers {
            if self.containerd.is_whole(&layer.digest, layer.size).await? {
                missing = missing.saturating_sub(layer.size);
            }
        }
        make_room(missing).await;
        self.progress.expect(size);
        let pull_layer = |layer: Entry| async move { self.pull_blob(&layer, self.progress).await };
        let layers = chosen.manifest.layers.into_iter().map(pull_layer);
        stream::iter(layers).buffer_unordered(PARALLEL).try_collect::<()>().await?;
        // Children are written before their parent, whose labels protect them from garbage collection.
        for VisitedDocument { entry, bytes, labels } in chosen.path.into_iter().rev() {
            self.containerd.write_blob(&entry.digest, bytes.len() as u64, labels, io::Cursor::new(bytes)).await?;
        }
        self.containerd.put_image(&name, manifest::descriptor(&target)).await
    }

    async fn pull_blob(&self, blob: &Entry, progress: &Progress) -> Result<(), Error> {
        let FoundImage { origin, fallback, .. } = &self.found;
        match (self.pull_blob_from(origin, blob, progress).await, fallback) {
            (Err(Error::Registry(error)), Some(registry)) => {
                tracing::warn!(mirror = origin.host(), %error, "mirror failed; asking the registry");
                self.pull_blob_from(registry, blob, progress).await
            }
            (other, _) => other,
        }
    }

    async fn pull_blob_from(&self, from: &BlobOrigin, blob: &Entry, progress: &Progress) -> Result<(), Error> {
        let slot = self.containerd.transfers().slot(&blob.digest);
        let mut part = Part { progress, bytes: 0 };
        loop {
            let turn = {
                let waiting = slot.shared.wait(from.host());
                let turn = slot.turn.lock();
                tokio::pin!(turn);
                loop {
                    if let Ok(turn) = tokio::time::timeout(POLL_INTERVAL, &mut turn).await {
                        drop(waiting);
                        break turn;
                    }
                    part.is_at(slot.shared.arrived.load(Ordering::Relaxed));
                }
            };
            if slot.shared.is_slow(from.host()) {
                drop(turn);
                tokio::task::yield_now().await;
                continue;
            }
            let attempt = self.transfer(from, blob, &slot.shared, &mut part).await?;
            drop(turn);
            if matches!(attempt, Attempt::Done) {
                part.is_at(blob.size);
                return Ok(());
            }
        }
    }

    /// Transfers a blob, and resumes after interruptions.
    async fn transfer(
        &self,
        from: &BlobOrigin,
        blob: &Entry,
        transfer: &Transfer,
        part: &mut Part<'_>,
    ) -> Result<Attempt, Error> {
        let mut interruptions = 0;
        let mut rereads = 0..REREADS;
        loop {
            let opened = self.containerd.open_ingest(&blob.digest, blob.size, |written| part.is_at(written)).await?;
            let Some(mut ingest) = opened else {
                if self.containerd.is_whole(&blob.digest, blob.size).await? {
                    return Ok(Attempt::Done);
                }
                tracing::warn!(digest = blob.digest, "containerd lost the bytes of a blob; pulling it again");
                self.containerd.delete_blob(&blob.digest).await?;
                // As long as its file exists, containerd treats the blob as complete and records it again.
                self.containerd.collect_garbage().await?;
                continue;
            };
            let before = ingest.offset();
            match self.copy(from, blob, &mut ingest, transfer, part).await {
                Ok(Attempt::Yielded) => return Ok(Attempt::Yielded),
                Ok(Attempt::Done) => {
                    self.containerd.commit_ingest(ingest, HashMap::new()).await?;
                    return Ok(Attempt::Done);
                }
                Err(error @ Error::Registry(warren_registry::Error::Busy { .. })) => return Err(error),
                Err(Error::Registry(error)) if error.is_transient() => {
                    interruptions = if ingest.offset() > before { 1 } else { interruptions + 1 };
                    if interruptions >= INTERRUPTIONS {
                        return Err(error.into());
                    }
                    tracing::debug!(digest = blob.digest, %error, "a transfer was interrupted; resuming");
                    tokio::time::sleep(RETRY).await;
                }
                Err(Error::Pushed(BlobError::Damaged(_))) if rereads.next().is_some() => {
                    self.containerd.abort_ingest(ingest).await;
                }
                Err(error @ (Error::Registry(_) | Error::Pushed(BlobError::Damaged(_)))) => {
                    // The next attempt must not resume from this content.
                    self.containerd.abort_ingest(ingest).await;
                    return Err(error);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Copies the part of a blob that an ingest does not have yet.
    async fn copy(
        &self,
        from: &BlobOrigin,
        blob: &Entry,
        ingest: &mut Ingest,
        transfer: &Transfer,
        part: &mut Part<'_>,
    ) -> Result<Attempt, Error> {
        if ingest.offset() > blob.size {
            ingest.restart();
        }
        if ingest.offset() == blob.size && blob.size > 0 {
            return Ok(Attempt::Done);
        }
        let (stream, offset) = from.blob(&blob.digest, ingest.offset()).await?;
        if offset == 0 {
            ingest.restart();
        }
        // Data that is already available is combined.
        let mut chunks = stream.ready_chunks(from.batch());
        // Time and offset at which the transfer was last fast enough.
        let mut quick = (Instant::now(), ingest.offset());
        let mut polled_at = Instant::now();
        loop {
            if polled_at.elapsed() >= POLL_INTERVAL {
                self.room.check().await?;
                polled_at = Instant::now();
            }
            match tokio::time::timeout(POLL_INTERVAL, chunks.next()).await {
                Ok(None) => break,
                Ok(Some(ready)) => Self::store(from, blob, ingest, ready).await?,
                Err(_) => {}
            }
            transfer.arrived.store(ingest.offset(), Ordering::Relaxed);
            part.is_at(ingest.offset());
            if ingest.offset() - quick.1 >= SLOW {
                quick = (Instant::now(), ingest.offset());
            } else if quick.0.elapsed() >= SLOW_FOR && transfer.is_awaited_elsewhere(from.host()) {
                transfer.add_slow(from.host());
                return Ok(Attempt::Yielded);
            }
        }
        if ingest.offset() < blob.size {
            return Err(from.wrong_size(&blob.digest, ingest.offset(), blob.size));
        }
        Ok(Attempt::Done)
    }

    async fn store(
        from: &BlobOrigin,
        blob: &Entry,
        ingest: &mut Ingest,
        ready: Vec<Result<Bytes, Error>>,
    ) -> Result<(), Error> {
        let mut data = Vec::with_capacity(ready.iter().flatten().map(Bytes::len).sum());
        let mut broken = None;
        for chunk in ready {
            match chunk {
                Ok(chunk) => data.extend_from_slice(&chunk),
                Err(error) => {
                    // Later errors would only report that the data ended early.
                    broken = Some(error);
                    break;
                }
            }
        }
        let received = ingest.offset() + data.len() as u64;
        if received > blob.size {
            return Err(from.wrong_size(&blob.digest, received, blob.size));
        }
        for data in data.chunks(CHUNK) {
            ingest.write(data.to_vec()).await?;
        }
        broken.map_or(Ok(()), Err)
    }
}
