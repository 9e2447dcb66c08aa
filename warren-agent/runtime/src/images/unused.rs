//! Removes pulled images that no container uses: after a while, or as soon as their disk space is needed.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio_util::sync::CancellationToken;
use warren_spec::ImageName;

use super::{Images, LAST_USED, now};
use crate::{Error, image::Room, keyed::KeyLock};

/// Maximum interval between searches for expired images.
const COLLECT: Duration = Duration::from_secs(600);
/// Interval between checks of free disk space.
const ROOM_INTERVAL: Duration = Duration::from_secs(2);
/// An image that was pulled or used within this time gives way only to a pull or on a full disk.
const RECENT: Duration = Duration::from_secs(600);

impl Images {
    /// Sets whether unused pulled images are removed when disk space is short. Only the process that creates
    /// containers knows which images are about to be used.
    #[must_use]
    pub fn with_eviction(self, evicts: bool) -> Self {
        Self { evicts, ..self }
    }

    /// Sets the images that count as used although they have no container, like those of sleeping services.
    pub fn keep(&self, names: Vec<String>) {
        *self.kept.lock() = Some(names.into_iter().collect());
    }

    /// Whether an image counts as used; `None` until that is known.
    fn is_kept(&self, name: &str) -> Option<bool> {
        self.kept.lock().as_ref().map(|kept| kept.contains(name))
    }

    /// Removes pulled images that no container has used for `unused`, or whose space is needed, until `shutdown`. Zero
    /// disables this.
    pub async fn collect(self, unused: Duration, shutdown: CancellationToken) {
        if unused.is_zero() {
            return;
        }
        let forever = async {
            loop {
                if let Err(error) = self.remove_expired(unused).await {
                    tracing::debug!(%error, "image garbage collection failed");
                }
                let (room, began) = (Room::of(&self.containerd).await, Instant::now());
                while began.elapsed() <= COLLECT.min(unused / 2) {
                    self.evict(&room, 0).await;
                    tokio::time::sleep(ROOM_INTERVAL).await;
                }
            }
        };
        shutdown.run_until_cancelled(forever).await;
    }

    /// Keeps an image from being removed until the result is dropped.
    pub(super) async fn hold(&self, name: &ImageName) -> Arc<KeyLock<()>> {
        let hold = self.held.slot(&name.to_string());
        // Waits for a removal that has begun.
        drop(hold.turn.lock().await);
        hold
    }

    /// Removes unused images until `bytes` more fit on the disk.
    pub(super) async fn make_room(&self, bytes: u64) {
        self.evict(&Room::of(&self.containerd).await, bytes).await;
    }

    /// Runs `write`. If disk space runs out, removes all unused images and runs it once more: the unpacked size of an
    /// image is not known in advance.
    pub(super) async fn with_room<F>(&self, write: impl Fn() -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>>,
    {
        match write().await {
            Err(error) if self.evicts && error.is_no_room() => self.make_room(u64::MAX).await,
            outcome => return outcome,
        }
        // Frees what the failed attempt has written.
        self.containerd.collect_garbage().await?;
        write().await
    }

    async fn evict(&self, room: &Room, bytes: u64) {
        if !self.evicts || !room.is_tight(bytes).await {
            return;
        }
        let evicted = async {
            let used = self.containerd.images_in_use().await?;
            let is_urgent = bytes > 0 || room.check().await.is_err();
            for (last, name) in self.pulled().await? {
                let is_old = now().saturating_sub(last) >= RECENT.as_secs();
                let may_go = self.is_kept(&name).map_or(is_urgent, |is_kept| !is_kept && (is_urgent || is_old));
                if may_go && !used.contains(&name) && room.is_tight(bytes).await {
                    self.remove_unless_used(&name, "disk space is short").await?;
                }
            }
            Ok::<_, Error>(())
        };
        if let Err(error) = evicted.await {
            tracing::debug!(%error, "image eviction failed");
        }
    }

    async fn remove_expired(&self, unused: Duration) -> Result<(), Error> {
        let used = self.containerd.images_in_use().await?;
        for (last, name) in self.pulled().await? {
            let is_kept = self.is_kept(&name);
            if used.contains(&name) || is_kept == Some(true) {
                self.note_use(&name).await?;
            } else if is_kept.is_some() && Duration::from_secs(now().saturating_sub(last)) >= unused {
                self.remove_unless_used(&name, "expired").await?;
            }
        }
        Ok(())
    }

    /// Returns the time of last use and the name of each pulled image, the least recently used first.
    async fn pulled(&self) -> Result<Vec<(u64, String)>, Error> {
        let images = self.list().await?.into_iter();
        let mut pulled: Vec<(u64, String)> =
            images.filter_map(|image| Some((image.labels.get(LAST_USED)?.parse().ok()?, image.name))).collect();
        pulled.sort();
        Ok(pulled)
    }

    async fn remove_unless_used(&self, name: &str, reason: &str) -> Result<(), Error> {
        let hold = self.held.slot(name);
        let _turn = hold.turn.lock().await;
        // In this order: a hold ends after its container has been created.
        if Arc::strong_count(&hold) > 1 || self.containerd.images_in_use().await?.contains(name) {
            return Ok(());
        }
        tracing::info!(image = name, reason, "removing an unused image");
        match self.remove(name).await {
            Err(Error::NoSuchImage(_)) => Ok(()),
            outcome => outcome,
        }
    }
}
