//! The node's images. Missing images are pulled, once for all containers that wait for them, and unused images are
//! removed after a while.

mod unused;

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};

use containerd_client::{services::v1 as api, tonic::Code};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use warren_image::Declarations;
use warren_proto::v1::PullPolicy;
use warren_registry::{Credentials, Registries};
use warren_spec::{ImageName, Reference};

use super::{
    Containerd, Error, LocalImage,
    client::MAX_MESSAGE,
    keyed::Keyed,
    pull::{ImageHome, Progress, pull},
};

/// Maximum number of concurrent pulls per registry. A slow registry does not delay others.
const PARALLEL: usize = 4;
/// Interval between progress reports of a pull.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of asking whether the tag of an image on this node has moved.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Label of pulled images: when they were last used, in seconds since the epoch. Imported images have no such label and
/// are not removed.
const LAST_USED: &str = "warren.last-used";
/// Label of a tag that has since been resolved to another digest: that digest.
const SUPERSEDED_BY: &str = "warren.superseded-by";
/// Disk space that layers usually take, as blobs and unpacked, for each byte that is transferred.
const EXPANSION: u64 = 4;

/// The image that a container needs.
#[derive(Clone, Debug)]
pub struct ImageRequest {
    /// Name of the image.
    pub name: ImageName,
    /// Digest that the image must have, if its tag was resolved.
    pub digest: Option<String>,
    /// When to pull from a registry.
    pub policy: PullPolicy,
    /// Where it is pulled from.
    pub home: ImageHome,
    /// Whether the node restarts a container by itself. While no manager can be reached, the registry often cannot be
    /// either, so it is not asked whether a tag has moved.
    pub is_restart: bool,
}

/// A running pull. It is cancelled when all clones are dropped.
#[derive(Clone, Debug)]
struct Pulling {
    progress: Progress,
    done: watch::Receiver<Option<Result<(), Arc<Error>>>>,
    interest: Arc<DropGuard>,
}

/// Like [`Pulling`], but does not keep the pull running.
#[derive(Debug)]
struct SharedPull {
    progress: Progress,
    done: watch::Receiver<Option<Result<(), Arc<Error>>>>,
    interest: Weak<DropGuard>,
}

/// Running pulls by image and credentials, so that no caller is refused because of another's credentials.
type Pulls = HashMap<(String, Option<Credentials>), SharedPull>;

/// State of an image on this node.
enum Here {
    Absent,
    Usable(Box<LocalImage>),
    Unusable(Error),
}

/// The node's images. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Images {
    containerd: Containerd,
    registries: Arc<Registries>,
    pulls: Arc<Mutex<Pulls>>,
    gates: Arc<Mutex<HashMap<String, Arc<Semaphore>>>>,
    /// Names of images from which containers are being created.
    held: Keyed<()>,
    /// Names of images that containers will need again; `None` until the managers have said which.
    kept: Arc<Mutex<Option<BTreeSet<String>>>>,
    /// Whether unused images are removed when disk space is short.
    evicts: bool,
}

fn now() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Images {
    /// Manages the images of a containerd, and pulls missing images from `registries`.
    #[must_use]
    pub fn new(containerd: Containerd, registries: Registries) -> Self {
        Self {
            containerd,
            registries: Arc::new(registries),
            pulls: Arc::default(),
            gates: Arc::default(),
            held: Keyed::default(),
            kept: Arc::default(),
            evicts: false,
        }
    }

    /// Finds an image on this node or pulls it, depending on the pull policy. During a pull, calls `watch` regularly
    /// with the bytes that were received and their total. The pull is cancelled when all callers that wait for it have
    /// dropped this future.
    ///
    /// # Errors
    ///
    /// If the image is not on this node and cannot be pulled, or is not for this machine's platform.
    pub async fn ensure(&self, wanted: &ImageRequest, watch: impl FnMut(u64, u64)) -> Result<LocalImage, Error> {
        let name = wanted.digest.as_deref().map_or_else(|| wanted.name.clone(), |digest| wanted.name.at(digest));
        let holds = [self.hold(&name).await, self.hold(&wanted.name).await];
        let mut image = self.find_or_pull(wanted, name, watch).await?;
        image.holds.extend(holds);
        Ok(image)
    }

    async fn find_or_pull(
        &self,
        wanted: &ImageRequest,
        name: ImageName,
        mut watch: impl FnMut(u64, u64),
    ) -> Result<LocalImage, Error> {
        let mut unusable = None;
        match self.here(wanted, &name).await? {
            Here::Usable(image) => {
                // The content of a digest does not change, so there is no need to ask a registry.
                if matches!(name.reference(), Reference::Digest(_)) || self.is_current(wanted, &image).await? {
                    return Ok(*image);
                }
            }
            Here::Unusable(why) => unusable = Some(why),
            Here::Absent => {}
        }
        if matches!(wanted.home, ImageHome::Registry(_)) {
            if wanted.policy == PullPolicy::Never {
                return Err(unusable.unwrap_or_else(|| Error::NoSuchImage(wanted.name.to_string())));
            }
            if let Some(digest) = &wanted.digest {
                self.note_digest(&wanted.name, digest).await?;
            }
        }
        let mut pulling = self.begin(&name, &wanted.home);
        loop {
            let (come, all) = pulling.progress.bytes();
            watch(come, all);
            let outcome = async { pulling.done.wait_for(Option::is_some).await.ok().and_then(|done| done.clone()) };
            if let Ok(outcome) = tokio::time::timeout(POLL_INTERVAL, outcome).await {
                // The task that pulls sends the result before it ends.
                return match (outcome, unusable) {
                    (Some(Ok(())) | None, _) => self.containerd.image(&name).await,
                    // Return the problem of the local image, because that can be fixed on this node.
                    (Some(Err(error)), Some(why)) => {
                        tracing::warn!(image = %name, %error, "the local copy of an image is damaged, and pulling it again failed");
                        Err(why)
                    }
                    (Some(Err(error)), None) => Err(Error::Shared(error)),
                };
            }
        }
    }

    /// Returns what an imported image declares; `None` if this node has no such image, or has pulled it.
    pub async fn imported(&self, name: &ImageName) -> Option<Declarations> {
        let image = self.containerd.image(name).await.ok().filter(|image| !image.labels.contains_key(LAST_USED))?;
        Declarations::parse(&self.containerd.read_blob(&image.config_digest).await.ok()??).ok()
    }

    /// Unpacks the layers of an image as snapshots, each once for all containers that wait for it. Dropping the future
    /// stops it.
    ///
    /// # Errors
    ///
    /// If a layer cannot be unpacked, or containerd does not respond.
    pub async fn unpack(&self, image: &LocalImage, cancelled: &CancellationToken) -> Result<(), Error> {
        if self.containerd.is_unpacked(image).await? {
            return Ok(());
        }
        self.with_room(|| async {
            let leased = self.containerd.with_lease().await?;
            let unpacked = cancelled.run_until_cancelled(leased.unpack(image)).await;
            // Without the lease, a partly unpacked layer is garbage collected.
            leased.end_lease().await;
            unpacked.unwrap_or(Err(Error::Cancelled)).map(drop)
        })
        .await
    }

    /// Whether the image that this node has under a tag may be used for it. A tag from a registry may have moved, so
    /// the registry is asked. Without its answer, the image is used unless this node knows that the tag has moved.
    async fn is_current(&self, wanted: &ImageRequest, image: &LocalImage) -> Result<bool, Error> {
        let Some(credentials) = wanted.home.credentials() else { return Ok(false) };
        if wanted.policy == PullPolicy::Never || wanted.is_restart {
            return Ok(true);
        }
        if image.labels.contains_key(SUPERSEDED_BY) {
            return Ok(false);
        }
        let (always, is_imported) = (wanted.policy == PullPolicy::Always, !image.labels.contains_key(LAST_USED));
        if is_imported && !always {
            return Ok(true);
        }
        let resolve = self.registries.resolve(&wanted.name, credentials);
        let Ok(resolved) = tokio::time::timeout(RESOLVE_TIMEOUT, resolve).await else {
            tracing::warn!(image = image.name, "could not resolve a tag in time");
            return Ok(!always);
        };
        match resolved {
            Ok(digest) => {
                self.note_digest(&wanted.name, &digest).await?;
                Ok(digest == image.target())
            }
            Err(error) if always => Err(error.into()),
            Err(error) => {
                tracing::warn!(image = image.name, %error, "could not resolve a tag; using the image last pulled for it");
                Ok(true)
            }
        }
    }

    /// Marks the image pulled under a tag as superseded, if the registry has another digest for the tag.
    async fn note_digest(&self, tag: &ImageName, digest: &str) -> Result<(), Error> {
        match self.containerd.image(tag).await {
            Ok(local) if local.target() != digest && local.labels.contains_key(LAST_USED) => {
                self.label(&local.name, SUPERSEDED_BY, digest.to_owned()).await
            }
            Err(error) if error.is_transient() => Err(error),
            _ => Ok(()),
        }
    }

    /// Finds a complete image on this node, by its digest or by a name that refers to that digest.
    async fn here(&self, wanted: &ImageRequest, name: &ImageName) -> Result<Here, Error> {
        let mut here = Here::Absent;
        for candidate in BTreeSet::from([name.to_string(), wanted.name.to_string()]) {
            let Ok(candidate) = candidate.parse::<ImageName>() else { continue };
            match self.containerd.image(&candidate).await {
                Ok(image) if candidate == *name || wanted.digest.as_deref() == Some(image.target()) => {
                    if let Some(layer) = self.containerd.damaged_layer(&image).await? {
                        here = Here::Unusable(Error::bad_image(image.name, format!("{layer} is missing or damaged")));
                        continue;
                    }
                    self.note_use_again(&image).await;
                    return Ok(Here::Usable(Box::new(image)));
                }
                Err(error) if error.is_transient() => return Err(error),
                // A pull may repair it.
                Err(error @ Error::BadImage { .. }) => here = Here::Unusable(error),
                // Missing, or another version: it must be pulled.
                Ok(_) | Err(_) => {}
            }
        }
        Ok(here)
    }

    /// Joins the running pull of this image, or starts one.
    fn begin(&self, name: &ImageName, home: &ImageHome) -> Pulling {
        let mut pulls = self.pulls.lock();
        let key = (name.to_string(), home.credentials().cloned());
        // A pull that is being cancelled cannot be joined.
        if let Some(known) = pulls.get(&key)
            && let Some(interest) = known.interest.upgrade()
        {
            return Pulling { progress: known.progress.clone(), done: known.done.clone(), interest };
        }
        let cancelled = CancellationToken::new();
        let interest = Arc::new(cancelled.clone().drop_guard());
        let (sender, done) = watch::channel(None);
        let pulling = Pulling { progress: Progress::default(), done, interest };
        let known = SharedPull {
            progress: pulling.progress.clone(),
            done: pulling.done.clone(),
            interest: Arc::downgrade(&pulling.interest),
        };
        pulls.insert(key.clone(), known);
        let (images, name, home) = (self.clone(), name.clone(), home.clone());
        let progress = pulling.progress.clone();
        tokio::spawn(async move {
            let gate = images.gate(home.host(&name));
            // The semaphore is never closed.
            let turn = cancelled.run_until_cancelled(gate.acquire()).await;
            let pulled = match turn {
                Some(_) => {
                    let Self { containerd, registries, .. } = &images;
                    let make_room = |missing: u64| images.make_room(missing.saturating_mul(EXPANSION));
                    let attempt = || pull(containerd, registries, (&name, &home), &progress, make_room, &cancelled);
                    images.with_room(attempt).await
                }
                None => Err(Error::Cancelled),
            };
            let noted = match pulled {
                Ok(()) => images.note_use(&key.0).await,
                Err(error) => Err(error),
            };
            let mut pulls = images.pulls.lock();
            // If this pull was cancelled, another one may have started since.
            if pulls.get(&key).is_some_and(|known| known.done.same_channel(&sender.subscribe())) {
                pulls.remove(&key);
            }
            drop(pulls);
            drop(turn);
            sender.send_replace(Some(noted.map_err(Arc::new)));
        });
        pulling
    }

    /// Returns the semaphore that limits concurrent pulls from a registry.
    fn gate(&self, registry: &str) -> Arc<Semaphore> {
        let mut gates = self.gates.lock();
        gates.retain(|_, gate| Arc::strong_count(gate) > 1);
        Arc::clone(gates.entry(registry.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(PARALLEL))))
    }

    async fn list(&self) -> Result<Vec<api::Image>, Error> {
        let request = self.containerd.request(api::ListImagesRequest::default());
        let mut client = self.containerd.client().images().max_decoding_message_size(MAX_MESSAGE);
        let listed = client.list(request).await.map_err(Error::call("listing images"))?;
        Ok(listed.into_inner().images)
    }

    /// Returns the names and digests of all images on this node.
    ///
    /// # Errors
    ///
    /// If containerd does not respond.
    pub async fn all(&self) -> Result<Vec<(String, String)>, Error> {
        let images = self.list().await?.into_iter();
        Ok(images.map(|image| (image.name, image.target.unwrap_or_default().digest)).collect())
    }

    /// Removes an image's name, and content that nothing else needs.
    ///
    /// # Errors
    ///
    /// If there is no such image, or containerd does not remove it.
    pub async fn remove(&self, name: &str) -> Result<(), Error> {
        let request = self.containerd.request(api::DeleteImageRequest {
            name: name.to_owned(),
            sync: true,
            ..Default::default()
        });
        match self.containerd.client().images().delete(request).await {
            Ok(_) => Ok(()),
            Err(status) if status.code() == Code::NotFound => Err(Error::NoSuchImage(name.to_owned())),
            Err(status) => Err(Error::call("removing an image")(status)),
        }
    }

    /// Updates when a pulled image was last used, so that it is not removed before its container is created.
    async fn note_use_again(&self, image: &LocalImage) {
        let is_old = |last: &String| *last != now().to_string();
        if image.labels.get(LAST_USED).is_some_and(is_old)
            && let Err(error) = self.note_use(&image.name).await
        {
            tracing::debug!(%error, "could not update an image's last-used label");
        }
    }

    async fn note_use(&self, name: &str) -> Result<(), Error> {
        self.label(name, LAST_USED, now().to_string()).await
    }

    async fn label(&self, name: &str, label: &str, value: String) -> Result<(), Error> {
        let image = api::Image {
            name: name.to_owned(),
            labels: HashMap::from([(label.to_owned(), value)]),
            // containerd 1.7 and later crash without this field. The mask below keeps them from storing it.
            target: Some(containerd_client::types::Descriptor::default()),
            ..Default::default()
        };
        let update = self.containerd.request(api::UpdateImageRequest {
            image: Some(image),
            update_mask: Some(prost_types::FieldMask { paths: vec![format!("labels.{label}")] }),
            ..Default::default()
        });
        self.containerd.client().images().update(update).await.map_err(Error::call("labelling an image"))?;
        Ok(())
    }
}
