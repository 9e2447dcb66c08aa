//! A loop on each manager: deletes the blobs that the state does not need, and verifies and fetches the others.

use std::{collections::BTreeSet, io, time::Duration};

use tokio::time::Instant;

use super::{MAX_DIGESTS, error::BlobError, replication::BlobStore};
use crate::state::{Change, Digest, ImageChange, State};

/// How often a copy that nobody reads is verified.
const SCRUB_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Reconciles this manager's copies with the state.
#[derive(Debug)]
pub(crate) struct Upkeep {
    blobs: BlobStore,
    /// The state from which `needed` and `unused_images` were derived.
    state: State,
    needed: BTreeSet<Digest>,
    unused_images: BTreeSet<Digest>,
    /// The blobs that the current pass of verification has not reached.
    unscrubbed: BTreeSet<Digest>,
}

impl Upkeep {
    pub(crate) fn new(blobs: BlobStore) -> Self {
        let (state, needed, unused_images, unscrubbed) = Default::default();
        Self { blobs, state, needed, unused_images, unscrubbed }
    }

    /// Never ends.
    pub(crate) async fn run(mut self) {
        let mut was_failing = false;
        loop {
            tokio::time::sleep(self.blobs.options.interval).await;
            let outcome = self.round().await;
            match &outcome {
                Err(error) if !was_failing => tracing::warn!(%error, "blob reconcile failed; retrying"),
                Ok(()) if was_failing => tracing::info!("this manager has all blobs again"),
                _ => {}
            }
            was_failing = outcome.is_err();
        }
    }

    async fn round(&mut self) -> Result<(), BlobError> {
        self.follow(self.blobs.store.view());
        self.expire_images().await;
        let (collected, scrubbed) = (self.collect().await, self.scrub().await);
        let here = self.blobs.local.find(&self.needed).await?;
        let absent = self.needed.iter().filter(|digest| !here.contains_key(*digest)).cloned().collect();
        self.blobs.fetch(absent).await?;
        Ok(collected.and(scrubbed)?)
    }

    fn follow(&mut self, state: State) {
        if !state.has_blobs_of(&self.state) {
            let unused = state.unused_images();
            // An image that still has a name, with its digest, stays for a lease after its last use.
            for (_, named) in state.image_names() {
                if unused.contains(&named.digest) && !self.unused_images.contains(&named.digest) {
                    self.blobs.local.renew(&named.digest);
                }
            }
            (self.needed, self.unused_images) = (state.needed_blobs(), unused);
        }
        self.state = state;
    }

    /// On the leader: removes unused images from the state, once the lease of their manifest has expired.
    async fn expire_images(&self) {
        let (BlobStore { local, store, .. }, now) = (&self.blobs, Instant::now());
        let digests: BTreeSet<_> =
            self.unused_images.iter().filter(|it| local.is_expired(it, now)).take(MAX_DIGESTS).cloned().collect();
        if digests.is_empty() || !store.raft().status().is_leader {
            return;
        }
        let changes = vec![Change::Image(ImageChange::Expire { digests, seen: self.state.revision() })];
        if let Err(error) = store.commit(changes).await {
            tracing::debug!(%error, "could not remove unused images; retrying");
        }
    }

    async fn collect(&mut self) -> io::Result<()> {
        let (local, began) = (self.blobs.local.clone(), Instant::now());
        let mut garbage = local.list().await?;
        garbage.retain(|digest| !self.needed.contains(digest) && local.is_expired(digest, began));
        if garbage.is_empty() {
            return Ok(());
        }
        let Some(latest) = self.blobs.latest_state().await else { return Ok(()) };
        self.follow(latest);
        for digest in garbage.difference(&self.needed) {
            local.remove_expired(digest, began).await?;
        }
        Ok(())
    }

    /// Verifies the next blob. One in each round leaves the disk to Raft and to the nodes.
    async fn scrub(&mut self) -> io::Result<()> {
        if self.unscrubbed.is_empty() {
            self.unscrubbed.clone_from(&self.needed);
        }
        let Some(digest) = self.unscrubbed.pop_first() else { return Ok(()) };
        self.blobs.local.verified(&digest, SCRUB_AFTER).await.map(drop)
    }
}
