//! Pushed images, and which blobs the state refers to. The blobs themselves are not in the state.

use std::{borrow::Borrow, collections::BTreeSet, fmt, str::FromStr, sync::Arc};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_spec::{ImageName, Reference};

use super::{RecordedObject, Rejection, Service, State, events::EventDraft};
use crate::{clock::Timestamp, ids::NodeId};

/// Maximum number of names of pushed images.
const MAX_NAMES: usize = 10_000;
const ALGORITHM: &str = "sha256:";

/// The digest of a blob, like `sha256:...`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Digest(Arc<str>);

/// Error for a string that is not the digest of a blob.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("must be `sha256:` and 64 hexadecimal digits in lower case")]
pub struct InvalidDigest;

/// What the manifest or index of a pushed image refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageContent {
    /// All its blobs, including the manifest or index.
    pub blobs: BTreeSet<Digest>,
    /// Sum of their sizes, in bytes.
    pub size: u64,
    /// Like `amd64`; empty if it runs on any.
    pub architectures: Vec<String>,
}

/// A change of the pushed images.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ImageChange {
    /// Gives a name to an image.
    Put {
        /// Full name, with a tag or a digest.
        name: String,
        /// Digest of the manifest or index.
        digest: Digest,
        /// What that refers to.
        content: ImageContent,
    },
    /// Removes this name.
    Delete(String),
    /// Removes images with their names, except those that have a tag, are used, or were pushed again.
    Expire {
        /// Digests of their manifests or indexes.
        digests: BTreeSet<Digest>,
        /// The state's revision that the writer saw.
        seen: u64,
    },
}

/// What a name refers to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NamedImage {
    /// That of its manifest or index.
    pub digest: Digest,
    /// When it was pushed.
    pub pushed_at: Timestamp,
}

/// An image outlives its names, because revisions refer to it by digest.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct PushedImages {
    names: OrdMap<String, NamedImage>,
    by_digest: OrdMap<Digest, Arc<StoredImage>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct StoredImage {
    /// The revision of its last push.
    version: u64,
    content: ImageContent,
}

impl Digest {
    /// Parses the hexadecimal digits of a digest.
    pub fn from_hex(hex: &str) -> Result<Self, InvalidDigest> {
        format!("{ALGORITHM}{hex}").parse()
    }

    /// Returns its hexadecimal digits, which are safe as the name of a file.
    pub fn hex(&self) -> &str {
        &self.0[ALGORITHM.len()..]
    }

    /// Returns it as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Digest {
    type Err = InvalidDigest;

    fn from_str(text: &str) -> Result<Self, InvalidDigest> {
        (text.starts_with(ALGORITHM) && warren_spec::is_digest(text)).then(|| Self(text.into())).ok_or(InvalidDigest)
    }
}

impl TryFrom<String> for Digest {
    type Error = InvalidDigest;

    fn try_from(text: String) -> Result<Self, InvalidDigest> {
        text.parse()
    }
}

impl Borrow<str> for Digest {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl PushedImages {
    pub(super) fn is_empty(&self) -> bool {
        self.by_digest.is_empty()
    }
}

/// Returns the blobs of a container's mounted files, each with its path in the project.
fn mounted_files(spec: &v1::ContainerSpec) -> impl Iterator<Item = (Digest, &str)> {
    let mounts = spec.mounts.iter().filter(|mount| mount.r#type() == v1::MountType::Files);
    mounts.filter_map(|mount| Some((mount.digest.parse().ok()?, mount.source.as_str())))
}

impl State {
    /// Returns the names of pushed images, sorted.
    pub fn image_names(&self) -> impl Iterator<Item = (&String, &NamedImage)> {
        self.images.names.iter()
    }

    /// Returns those of the names that have a tag.
    pub fn image_tags(&self) -> impl Iterator<Item = (&String, &NamedImage)> {
        self.image_names().filter(|(name, _)| !name.contains('@'))
    }

    /// Resolves the name of a pushed image. A digest identifies the content, so it is found in any repository.
    pub fn pushed_digest(&self, image: &ImageName) -> Option<&Digest> {
        match image.reference() {
            Reference::Tag(_) => self.images.names.get(&image.to_string()).map(|named| &named.digest),
            Reference::Digest(digest) => self.images.by_digest.get_key_value(digest.as_str()).map(|(known, _)| known),
        }
    }

    /// A pushed image by digest.
    pub fn image_content(&self, digest: &str) -> Option<&ImageContent> {
        self.images.by_digest.get(digest).map(|image| &image.content)
    }

    /// Returns the architectures of a pushed image; `None` if it is unknown, or runs on any.
    #[must_use]
    pub fn pushed_architectures(&self, digest: &str) -> Option<&[String]> {
        Some(self.image_content(digest)?.architectures.as_slice()).filter(|all| !all.is_empty())
    }

    /// Returns the blobs that a container needs, each with the image or the path that it belongs to.
    pub fn blobs_of<'a>(&'a self, spec: &'a v1::ContainerSpec) -> impl Iterator<Item = (Digest, &'a str)> {
        let image = self.image_content(&spec.image_digest).filter(|_| spec.image_pushed);
        let of_image = image.into_iter().flat_map(|content| &content.blobs);
        of_image.map(|blob| (blob.clone(), spec.image.as_str())).chain(mounted_files(spec))
    }

    /// Whether a container of a node needs a blob.
    pub fn node_needs_blob(&self, node: &NodeId, digest: &Digest) -> bool {
        self.containers_on(node).any(|it| self.blobs_of(&it.revision.spec).any(|(blob, _)| blob == *digest))
    }

    /// Returns the blobs that the managers must keep.
    pub fn needed_blobs(&self) -> BTreeSet<Digest> {
        let of_images = self.images.by_digest.values().flat_map(|image| &image.content.blobs).cloned();
        of_images.chain(self.kept_specs().flat_map(mounted_files).map(|(blob, _)| blob)).collect()
    }

    /// Returns the images that neither a tag nor a kept revision refers to.
    pub fn unused_images(&self) -> BTreeSet<Digest> {
        let deployed = self.kept_specs().filter(|spec| spec.image_pushed).map(|spec| spec.image_digest.as_str());
        let used: BTreeSet<_> = self.image_tags().map(|(_, named)| named.digest.as_str()).chain(deployed).collect();
        self.images.by_digest.keys().filter(|digest| !used.contains(digest.as_str())).cloned().collect()
    }

    /// Whether both states need the same blobs and use the same images. Cheap, but may return false although they do.
    pub fn has_blobs_of(&self, other: &Self) -> bool {
        self.revisions.ptr_eq(&other.revisions)
            && self.stack_histories.ptr_eq(&other.stack_histories)
            && self.images.names.ptr_eq(&other.images.names)
            && self.images.by_digest.ptr_eq(&other.images.by_digest)
    }

    /// Returns the specs of the kept revisions of services and stacks, which include those of all containers.
    fn kept_specs(&self) -> impl Iterator<Item = &v1::ContainerSpec> {
        let recorded = self.stack_histories.values().flatten().flat_map(|revision| &revision.changes);
        let recorded = recorded.filter_map(|(.., object)| match object {
            Some(RecordedObject::Service(service)) => Some(&*service.spec.container),
            _ => None,
        });
        self.revisions.values().map(|revision| &*revision.spec).chain(recorded)
    }

    /// Checks that the pushed image of a service has not expired since its name was resolved.
    pub(super) fn check_image(&self, service: &Service) -> Result<(), Rejection> {
        let spec = &service.spec.container;
        if spec.image_pushed && self.image_content(&spec.image_digest).is_none() {
            return Err(Rejection::Conflict(format!("image {:?}", spec.image)));
        }
        Ok(())
    }

    pub(super) fn change_images(&mut self, change: &ImageChange) -> Result<Option<EventDraft>, Rejection> {
        let event = |kind, digest: &Digest, name| EventDraft::new(kind, digest.hex(), name, digest.as_str());
        match change {
            ImageChange::Put { name, digest, content } => {
                self.images.names.insert(name.clone(), NamedImage { digest: digest.clone(), pushed_at: self.at });
                if self.images.names.len() > MAX_NAMES {
                    return Err(Rejection::Exhausted(format!("image name (of {MAX_NAMES})")));
                }
                let image = StoredImage { version: self.revision, content: content.clone() };
                self.images.by_digest.insert(digest.clone(), Arc::new(image));
                Ok(Some(event("image.pushed", digest, name)))
            }
            ImageChange::Delete(name) => {
                let named = self.images.names.remove(name);
                let named = named.ok_or_else(|| Rejection::NotFound(format!("pushed image {name:?}")))?;
                Ok(Some(event("image.deleted", &named.digest, name)))
            }
            ImageChange::Expire { digests, seen } => {
                self.expire_images(digests, *seen);
                Ok(None)
            }
        }
    }

    fn expire_images(&mut self, digests: &BTreeSet<Digest>, seen: u64) {
        let unused = self.unused_images();
        let PushedImages { names, by_digest } = &mut self.images;
        for digest in unused.intersection(digests) {
            if by_digest.get(digest).is_some_and(|image| image.version <= seen) {
                by_digest.remove(digest);
            }
        }
        *names = names.clone().into_iter().filter(|(_, named)| by_digest.contains_key(&named.digest)).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Change, Transaction,
        fixtures::{apply, founded, put, service},
    };

    #[test]
    fn an_expiry_yields_to_an_earlier_push_or_deployment_and_rejects_a_later_deployment() {
        let digest = Digest::from_hex(&"a".repeat(64)).expect("a digest");
        let name = format!("localhost/app@{digest}");
        let push = Change::Image(ImageChange::Put { name, digest: digest.clone(), content: ImageContent::default() });
        let mut web = service("s1", "web", 1);
        let spec = Arc::make_mut(&mut web.spec.container);
        (spec.image_digest, spec.image_pushed) = (digest.to_string(), true);
        let mut state = founded();
        apply(&mut state, [push.clone()]);
        let expire = Change::Image(ImageChange::Expire { digests: state.unused_images(), seen: state.revision() });

        for earlier in [push, put(web.clone())] {
            let mut state = state.clone();
            apply(&mut state, [earlier, expire.clone()]);
            assert_eq!(state.image_names().count(), 1);
        }
        apply(&mut state, [expire]);
        assert_eq!(state.image_names().count(), 0);
        let late = Transaction { changes: vec![put(web)], ..Transaction::default() };
        assert!(matches!(state.apply(state.revision() + 1, &late), Err(Rejection::Conflict(_))));
    }
}
