//! Decides what is pushed of an image: the manifests for Linux whose blobs are at hand.
//!
//! The image's own index is never pushed. It lists platforms that were not pulled, and attestations, which differ in each
//! build and would give an unchanged image a new digest. Layers are not read here.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use serde_json::json;
use warren_image::{Archive, Declarations, Document, Entry, INDEX, Platform};
use warren_spec::ImageName;

use super::{blob::Blob, store::ImageStore};
use crate::error::Error;

/// Maximum number of manifests and indexes that are read for one image.
const MAX_DOCUMENTS: usize = 256;

/// An image, with one manifest for each of its platforms.
#[derive(Debug, Default)]
pub(crate) struct PlannedImage {
    manifests: BTreeMap<Platform, PlannedManifest>,
}

#[derive(Debug)]
struct PlannedManifest {
    entry: Entry,
    /// Its layers, its configuration, and itself.
    blobs: Vec<Blob>,
}

/// What an entry refers to.
enum Referent {
    Index(Vec<Entry>),
    Image(Platform, Box<PlannedManifest>),
    /// Something that is not pushed, with the reason.
    Skipped(String),
}

impl PlannedImage {
    /// Finds the manifests below `target`. Errors call the image `what`.
    #[cfg(feature = "node")]
    pub(crate) async fn find(store: &ImageStore, what: &str, target: &Entry) -> Result<Self, Error> {
        Self::search(store, what, target).await?.map_err(|why| unusable(what, why))
    }

    /// Returns the images of an archive with their names. With `name`, it has exactly one.
    pub(crate) async fn all_in(archive: Archive, name: Option<&ImageName>) -> Result<Vec<(ImageName, Self)>, Error> {
        let archive = Arc::new(archive);
        let store = ImageStore::Archive(Arc::clone(&archive));
        let (mut images, mut reason) = (Vec::<(ImageName, Self)>::new(), None);
        for target in archive.targets() {
            let image = match Self::search(&store, archive.name(), target).await? {
                Ok(image) => image,
                Err(why) => {
                    reason.get_or_insert(why);
                    continue;
                }
            };
            let name = name.cloned().map_or_else(|| archive.image_name(target), Ok)?;
            match images.iter_mut().find(|(known, _)| *known == name) {
                Some((_, known)) if known.conflicts_with(&image) => {
                    return Err(unusable(archive.name(), "it holds several images, so they cannot be given one name"));
                }
                Some((_, known)) => known.merge(image),
                None => images.push((name, image)),
            }
        }
        if images.is_empty() {
            return Err(unusable(archive.name(), reason.as_deref().unwrap_or("it holds no image")));
        }
        Ok(images)
    }

    /// The inner error is the first reason why nothing below `target` can be pushed.
    async fn search(store: &ImageStore, what: &str, target: &Entry) -> Result<Result<Self, String>, Error> {
        let (mut image, mut reason, mut todo) = (Self::default(), None, vec![target.clone()]);
        for _ in 0..MAX_DOCUMENTS {
            let Some(entry) = todo.pop() else {
                let reason = reason.unwrap_or_else(|| "it holds no image".to_owned());
                return Ok(if image.manifests.is_empty() { Err(reason) } else { Ok(image) });
            };
            match resolve(store, what, entry).await? {
                Referent::Index(entries) => todo.extend(entries.into_iter().take(MAX_DOCUMENTS).rev()),
                Referent::Image(platform, manifest) => {
                    image.manifests.entry(platform).or_insert(*manifest);
                }
                Referent::Skipped(why) => reason = reason.or(Some(why)),
            }
        }
        Err(unusable(what, "it lists too many manifests"))
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        other.manifests.iter().any(|(platform, theirs)| {
            self.manifests.get(platform).is_some_and(|own| own.entry.digest != theirs.entry.digest)
        })
    }

    /// Adds the platforms of another image.
    pub(crate) fn merge(&mut self, other: Self) {
        self.manifests.extend(other.manifests);
    }

    pub(crate) fn platforms(&self) -> impl Iterator<Item = &Platform> {
        self.manifests.keys()
    }

    /// Returns its digest, which is that of its only manifest or of a new index, and each of its blobs once.
    pub(crate) fn content(&self) -> (String, Vec<Blob>) {
        let mut seen = HashSet::new();
        let blobs = self.manifests.values().flat_map(|manifest| &manifest.blobs);
        let mut blobs: Vec<_> = blobs.filter(|blob| seen.insert(blob.digest.clone())).cloned().collect();
        if let (1, Some(only)) = (self.manifests.len(), self.manifests.values().next()) {
            return (only.entry.digest.clone(), blobs);
        }
        // Keys are in alphabetical order, so that the text does not depend on the features of serde_json.
        let entries = self.manifests.iter().map(|(platform, PlannedManifest { entry, .. })| {
            json!({ "digest": entry.digest, "mediaType": entry.media_type, "platform": platform, "size": entry.size })
        });
        let index = json!({ "manifests": Vec::from_iter(entries), "mediaType": INDEX, "schemaVersion": 2 }).to_string();
        let digest = warren_image::digest(index.as_bytes());
        blobs.push(Blob::new(digest.clone(), index.into_bytes().into()));
        (digest, blobs)
    }
}

async fn resolve(store: &ImageStore, what: &str, mut entry: Entry) -> Result<Referent, Error> {
    let missing = |blob: &Entry| Ok(Referent::Skipped(format!("{} is missing", blob.digest)));
    if !store.has(&entry).await? {
        return missing(&entry);
    }
    let document = match Document::parse(&store.document(&entry).await?) {
        Ok(document) => document,
        Err(why) => return Ok(Referent::Skipped(why)),
    };
    if entry.media_type.is_empty() {
        entry.media_type = document.media_type().to_owned();
    }
    let manifest = match document {
        Document::Index(entries) => return Ok(Referent::Index(entries)),
        Document::Manifest(manifest) if manifest.is_image() => manifest,
        Document::Manifest(_) => return Ok(Referent::Skipped("it is an artifact".to_owned())),
    };
    for blob in manifest.blobs() {
        if !store.has(blob).await? {
            return missing(blob);
        }
    }
    let declared = Declarations::parse(&store.document(&manifest.config).await?).map_err(|why| unusable(what, why))?;
    let (mut platform, listed) = (declared.platform, entry.platform.take().unwrap_or_default());
    if let Some(other) = [&platform, &listed].into_iter().find(|platform| !platform.is_linux()) {
        return Ok(Referent::Skipped(format!("it is for {}, not for Linux", other.os)));
    }
    // Many configurations leave the variant to the index.
    platform.variant = platform.variant.or(listed.variant);
    let blobs = manifest.blobs().chain([&entry]).map(|blob| Blob::in_store(store, blob)).collect();
    Ok(Referent::Image(platform, Box::new(PlannedManifest { entry, blobs })))
}

fn unusable(what: &str, why: impl ToString) -> Error {
    warren_image::Error::bad_image(what, why).into()
}
