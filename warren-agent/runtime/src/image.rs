//! Images: their manifests, and their layers as snapshots.

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use containerd_client::{
    services::v1::{self as api, snapshots as snap},
    tonic::Code,
    types::Descriptor,
};
use data_encoding::HEXLOWER;
use oci_spec::image as oci;
use sha2::{Digest as _, Sha256};
use warren_agent_host::disk;
use warren_proto::v1;
use warren_spec::ImageName;

use super::{
    Containerd, Error,
    client::SNAPSHOTTER,
    keyed::KeyLock,
    manifest::{self, Chosen, Entry, Source},
};

/// Minimum interval between checks of a layer's size while it is being unpacked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The directories in which images are stored, to check their free space.
pub(super) struct Room(Vec<PathBuf>);

impl Room {
    pub(super) async fn of(containerd: &Containerd) -> Self {
        Self(containerd.directories().await)
    }

    /// Checks that their file systems work and have free space.
    ///
    /// # Errors
    ///
    /// If one is nearly full or fails. A disk that does not respond is not an error here.
    pub(super) async fn check(&self) -> Result<(), Error> {
        disk::disk_trouble(self.0.clone()).await.map_or(Ok(()), |why| Err(Error::NoRoom(why)))
    }

    /// Whether one of their file systems would be close to full after `bytes` more.
    pub(super) async fn is_tight(&self, bytes: u64) -> bool {
        let directories = self.0.clone();
        let check = move || directories.iter().any(|directory| disk::is_tight(directory, bytes));
        tokio::task::spawn_blocking(check).await.unwrap_or(false)
    }
}

/// An image on this node, for this machine's platform.
#[derive(Clone, Debug)]
pub struct LocalImage {
    /// Its full name.
    pub name: String,
    /// Its default command, environment, user and working directory.
    pub config: oci::Config,
    /// Its `HEALTHCHECK`, with only the fields that the image sets.
    pub health_check: v1::HealthCheck,
    target_digest: String,
    manifest_digest: String,
    pub(super) config_digest: String,
    layers: Vec<Descriptor>,
    diff_ids: Vec<String>,
    /// Labels of its name in containerd.
    pub(super) labels: HashMap<String, String>,
    /// Keep it from being removed as unused.
    pub(super) holds: Vec<Arc<KeyLock<()>>>,
}

impl LocalImage {
    /// Returns the key of the snapshot with all of its layers.
    fn snapshot(&self) -> String {
        self.diff_ids.iter().fold(String::new(), |parent, diff_id| chain_id(&parent, diff_id))
    }

    /// Returns the digest that its name refers to: that of a manifest or an index.
    #[must_use]
    pub fn target(&self) -> &str {
        &self.target_digest
    }

    /// Returns the manifest's digest.
    #[must_use]
    pub fn digest(&self) -> &str {
        &self.manifest_digest
    }
}

impl Source for Containerd {
    async fn manifest(&self, entry: &Entry) -> Result<Option<Bytes>, Error> {
        Ok(self.read_blob(&entry.digest).await?.map(Bytes::from))
    }

    async fn configuration(&self, entry: &Entry) -> Result<Option<Bytes>, Error> {
        self.manifest(entry).await
    }
}

impl Containerd {
    /// Finds an image on this node.
    ///
    /// # Errors
    ///
    /// When there is none of this name, or none for this machine, or what is there is incomplete.
    pub async fn image(&self, name: &ImageName) -> Result<LocalImage, Error> {
        let name = name.to_string();
        let request = self.request(api::GetImageRequest { name: name.clone() });
        let image = match self.client().images().get(request).await {
            Ok(answer) => answer.into_inner().image,
            Err(status) if status.code() == Code::NotFound => None,
            Err(status) => return Err(Error::call("looking for an image")(status)),
        };
        let Some(api::Image { labels, target: Some(target), .. }) = image else { return Err(Error::NoSuchImage(name)) };
        let target_digest = target.digest.clone();
        let target = Entry::new(target.media_type, target.digest, target.size.unsigned_abs());
        let Chosen { path, manifest, mut configuration } = manifest::choose(self, &name, target).await?;
        let diff_ids = configuration.diff_ids();
        if diff_ids.len() != manifest.layers.len() {
            return Err(Error::bad_image(name, "its manifest and its configuration differ in their layers"));
        }
        Ok(LocalImage {
            name,
            health_check: configuration.config.health_check(),
            config: configuration.config.into(),
            manifest_digest: path.last().map_or_else(|| target_digest.clone(), |last| last.entry.digest.clone()),
            target_digest,
            config_digest: manifest.config.digest,
            layers: manifest.layers.iter().map(manifest::layer_descriptor).collect(),
            diff_ids,
            labels,
            holds: Vec::new(),
        })
    }

    /// Creates an image's name. An existing name is changed to refer to `target`, and loses its labels.
    pub(super) async fn put_image(&self, name: &str, target: Descriptor) -> Result<(), Error> {
        let image = api::Image { name: name.to_owned(), target: Some(target), ..Default::default() };
        let create = self.request(api::CreateImageRequest { image: Some(image.clone()), ..Default::default() });
        match self.client().images().create(create).await {
            Ok(_) => Ok(()),
            Err(status) if status.code() == Code::AlreadyExists => {
                let update = self.request(api::UpdateImageRequest {
                    image: Some(image),
                    update_mask: Some(prost_types::FieldMask { paths: vec!["target".to_owned(), "labels".to_owned()] }),
                    ..Default::default()
                });
                self.client().images().update(update).await.map_err(Error::call("renaming an image"))?;
                Ok(())
            }
            Err(status) => Err(Error::call("naming an image")(status)),
        }
    }

    /// Returns the first of the image's layers that is neither unpacked nor complete.
    pub(super) async fn damaged_layer(&self, image: &LocalImage) -> Result<Option<String>, Error> {
        if self.is_unpacked(image).await? {
            return Ok(None);
        }
        let mut parent = String::new();
        let mut unpacked = true;
        for (layer, diff_id) in image.layers.iter().zip(&image.diff_ids) {
            parent = chain_id(&parent, diff_id);
            unpacked = unpacked && self.has_snapshot(&parent).await?;
            if !unpacked && !self.is_whole(&layer.digest, layer.size.unsigned_abs()).await? {
                return Ok(Some(layer.digest.clone()));
            }
        }
        Ok(None)
    }

    /// Whether all of the image's layers are unpacked: containerd keeps the layers below a snapshot.
    pub(super) async fn is_unpacked(&self, image: &LocalImage) -> Result<bool, Error> {
        self.has_snapshot(&image.snapshot()).await
    }

    /// Unpacks the image's layers as snapshots, unless they exist, and returns the key of the topmost. Needs a lease.
    pub(super) async fn unpack(&self, image: &LocalImage) -> Result<String, Error> {
        if self.is_unpacked(image).await? {
            return Ok(image.snapshot());
        }
        let mut parent = String::new();
        let mut unpacked = false;
        // Bytes that the remaining layers may take.
        let mut left = self.max_image();
        for (layer, diff_id) in image.layers.iter().zip(&image.diff_ids) {
            let chain = chain_id(&parent, diff_id);
            if !self.has_snapshot(&chain).await? {
                let slot = self.unpacking().slot(&chain);
                let _turn = slot.turn.lock().await;
                // The previous holder of the lock may have unpacked it.
                if !self.has_snapshot(&chain).await? {
                    self.unpack_layer(image, layer, diff_id, (&parent, &chain), left).await?;
                }
                unpacked = true;
            }
            if left < u64::MAX {
                let taken = self.usage(&chain).await?;
                let Some(rest) = left.checked_sub(taken) else {
                    // Otherwise the image would count as unpacked the next time. Fails if other images need it.
                    let _ = self.remove_snapshot(&chain).await;
                    return Err(Error::image_too_large(&image.name, self.max_image()));
                };
                left = rest;
            }
            parent = chain;
        }
        if unpacked {
            let label = format!("containerd.io/gc.ref.snapshot.{SNAPSHOTTER}");
            self.label_blob(&image.config_digest, HashMap::from([(label, parent.clone())])).await?;
        }
        Ok(parent)
    }

    async fn has_snapshot(&self, key: &str) -> Result<bool, Error> {
        let request =
            self.request(snap::StatSnapshotRequest { snapshotter: SNAPSHOTTER.to_owned(), key: key.to_owned() });
        match self.client().snapshots().stat(request).await {
            Ok(_) => Ok(true),
            Err(status) if status.code() == Code::NotFound => Ok(false),
            Err(status) => Err(Error::call("looking for a snapshot")(status)),
        }
    }

    async fn unpack_layer(
        &self,
        image: &LocalImage,
        layer: &Descriptor,
        diff_id: &str,
        (parent, chain): (&str, &str),
        left: u64,
    ) -> Result<(), Error> {
        let key = format!("extract-{:016x} {chain}", rand::random::<u64>());
        let prepare = self.request(snap::PrepareSnapshotRequest {
            snapshotter: SNAPSHOTTER.to_owned(),
            key: key.clone(),
            parent: parent.to_owned(),
            ..Default::default()
        });
        let prepared =
            self.client().snapshots().prepare(prepare).await.map_err(Error::call("preparing a layer's snapshot"))?;
        let apply = self.unlimited_request(api::ApplyRequest {
            diff: Some(layer.clone()),
            mounts: prepared.into_inner().mounts,
            ..Default::default()
        });
        let mut client = self.client().diff();
        let applied = tokio::select! {
            applied = client.apply(apply) => applied.map_err(Error::call("unpacking a layer")),
            why = self.outgrown(image, &key, left) => Err(why),
        };
        let result = match applied {
            Ok(answer) => {
                let unpacked = answer.into_inner().applied.unwrap_or_default().digest;
                if unpacked == diff_id {
                    self.sync_snapshots().await;
                    let commit = self.request(snap::CommitSnapshotRequest {
                        snapshotter: SNAPSHOTTER.to_owned(),
                        name: chain.to_owned(),
                        key: key.clone(),
                        ..Default::default()
                    });
                    match self.client().snapshots().commit(commit).await {
                        Ok(_) => return Ok(()),
                        // Another process has unpacked it first.
                        Err(status) if status.code() == Code::AlreadyExists => Ok(()),
                        Err(status) => Err(Error::call("committing a layer's snapshot")(status)),
                    }
                } else {
                    Err(Error::bad_image(&image.name, format!("a layer unpacks to {unpacked} instead of {diff_id}")))
                }
            }
            Err(error) => Err(error),
        };
        self.remove_snapshot(&key).await?;
        result
    }

    /// Writes unpacked files to the disk, which containerd does not do: after a power failure, a committed snapshot
    /// would have empty files.
    async fn sync_snapshots(&self) {
        let directories = self.directories().await;
        let synced = tokio::task::spawn_blocking(move || {
            directories.iter().try_for_each(|directory| Ok(rustix::fs::syncfs(std::fs::File::open(directory)?)?))
        });
        let synced: std::io::Result<()> =
            synced.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        if let Err(error) = synced {
            tracing::warn!(%error, "unpacked files could not be synced to the disk");
        }
    }

    /// Waits until a layer that is being unpacked exceeds the size limit or the free disk space, and returns that as an
    /// error. A few megabytes may become terabytes.
    async fn outgrown(&self, image: &LocalImage, key: &str, left: u64) -> Error {
        let room = Room::of(self).await;
        let mut pause = POLL_INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            let began = Instant::now();
            if let Err(why) = room.check().await {
                return why;
            }
            // containerd reads the size of every file for this.
            match self.usage(key).await {
                Ok(taken) if taken > left => return Error::image_too_large(&image.name, self.max_image()),
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "could not measure the unpacked size of a layer"),
            }
            pause = POLL_INTERVAL.max(began.elapsed() * 10);
        }
    }

    /// Returns the size of a snapshot without its parents, in bytes.
    async fn usage(&self, key: &str) -> Result<u64, Error> {
        let request = self.request(snap::UsageRequest { snapshotter: SNAPSHOTTER.to_owned(), key: key.to_owned() });
        let usage = self.client().snapshots().usage(request).await.map_err(Error::call("measuring a layer"))?;
        Ok(usage.into_inner().size.unsigned_abs())
    }

    /// Removes a snapshot. Succeeds if it does not exist.
    pub(super) async fn remove_snapshot(&self, key: &str) -> Result<(), Error> {
        let request =
            self.request(snap::RemoveSnapshotRequest { snapshotter: SNAPSHOTTER.to_owned(), key: key.to_owned() });
        match self.client().snapshots().remove(request).await {
            Ok(_) => Ok(()),
            Err(status) if status.code() == Code::NotFound => Ok(()),
            Err(status) => Err(Error::call("removing a snapshot")(status)),
        }
    }
}

/// Returns the chain id of a layer and those below it (image-spec, "ChainID").
fn chain_id(parent: &str, diff_id: &str) -> String {
    if parent.is_empty() {
        return diff_id.to_owned();
    }
    let digest = Sha256::digest(format!("{parent} {diff_id}"));
    let hex = HEXLOWER.encode(&digest);
    format!("sha256:{hex}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_ids_follow_the_oci_specification() {
        assert_eq!(chain_id("", "sha256:a"), "sha256:a");
        // sha256 of "sha256:a sha256:b"
        let both = "sha256:970a948bffa8de94d6e22d747ba8c95030e6e546909f98f54e99a13005e173a8";
        assert_eq!(chain_id("sha256:a", "sha256:b"), both);
    }
}
