//! Where a pull gets its blobs.

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use warren_registry::{Blob, Credentials, Manifest, Registries, Repository};
use warren_spec::{ImageName, Reference};

use crate::{
    Error,
    blobs::{BlobError, Blobs, REREADS},
    manifest::MAX_DOCUMENT,
};

/// Stands for the managers among the hosts of registries, none of which has a space.
const MANAGERS: &str = "the managers";

/// Where an image is to be found.
#[derive(Clone, Debug)]
pub enum ImageHome {
    /// In the registry that its name refers to, or in a mirror of that.
    Registry(Credentials),
    /// On the managers, to which it was pushed. No registry is asked, whatever its name.
    Managers(Blobs),
}

impl ImageHome {
    pub(crate) fn host<'a>(&self, name: &'a ImageName) -> &'a str {
        match self {
            Self::Registry(_) => name.registry(),
            Self::Managers(_) => MANAGERS,
        }
    }

    /// Returns the credentials for the registry; `None` if no registry is asked.
    pub(crate) fn credentials(&self) -> Option<&Credentials> {
        match self {
            Self::Registry(credentials) => Some(credentials),
            Self::Managers(_) => None,
        }
    }

    /// Fetches the manifest or index of an image.
    pub(super) async fn find(&self, registries: &Registries, name: &ImageName) -> Result<FoundImage, Error> {
        match (self, name.reference()) {
            (Self::Registry(credentials), _) => {
                let (repository, target) = registries.find(name, credentials).await?;
                let registry = repository.is_mirror().then(|| registries.origin(name, credentials)).transpose()?;
                let origin = |repository| BlobOrigin::Registry(Box::new(repository));
                Ok(FoundImage { target, origin: origin(repository), fallback: registry.map(origin) })
            }
            (Self::Managers(blobs), Reference::Digest(digest)) => {
                let target = Manifest::parse(digest.clone(), pushed_document(blobs, digest).await?);
                let target = target.map_err(|why| Error::bad_image(name.to_string(), why))?;
                Ok(FoundImage { target, origin: BlobOrigin::Managers(blobs.clone()), fallback: None })
            }
            (Self::Managers(_), Reference::Tag(_)) => Err(Error::BadSpec(format!("pushed image {name} has no digest"))),
        }
    }
}

/// An image whose manifest or index has been fetched.
pub(super) struct FoundImage {
    pub(super) target: Manifest,
    pub(super) origin: BlobOrigin,
    /// The registry, if `origin` is a mirror: that may have an image's manifest but not all of its blobs.
    pub(super) fallback: Option<BlobOrigin>,
}

pub(super) enum BlobOrigin {
    /// A registry or a mirror.
    Registry(Box<Repository>),
    Managers(Blobs),
}

impl BlobOrigin {
    pub(super) fn host(&self) -> &str {
        match self {
            Self::Registry(repository) => repository.host(),
            Self::Managers(_) => MANAGERS,
        }
    }

    /// Fetches a manifest or index.
    pub(super) async fn document(&self, digest: &str) -> Result<Bytes, Error> {
        match self {
            Self::Registry(repository) => Ok(repository.manifest_at(digest).await?.bytes),
            Self::Managers(blobs) => pushed_document(blobs, digest).await,
        }
    }

    /// Fetches a blob from `offset` on if possible, else from its start. Returns the content and its offset.
    pub(super) async fn blob<'a>(
        &'a self,
        digest: &'a str,
        offset: u64,
    ) -> Result<(BoxStream<'a, Result<Bytes, Error>>, u64), Error> {
        match self {
            Self::Registry(repository) => {
                let Blob { stream, offset } = repository.blob(digest, offset).await?;
                Ok((stream.map_err(move |error| repository.broken(digest, &error).into()).boxed(), offset))
            }
            Self::Managers(blobs) => Ok((blobs.read(digest, offset).err_into().boxed(), offset)),
        }
    }

    /// Returns how many chunks are written together if they are available. Those of managers are large.
    pub(super) fn batch(&self) -> usize {
        match self {
            Self::Registry(_) => 64,
            Self::Managers(_) => 4,
        }
    }

    /// Returns the error for a blob of which more or fewer bytes were received than it should have.
    pub(super) fn wrong_size(&self, digest: &str, received: u64, size: u64) -> Error {
        match self {
            Self::Registry(repository) if received < size => {
                repository.interrupted(format!("{digest} ended after {received} of {size} bytes")).into()
            }
            Self::Registry(repository) => {
                repository.unusable(format!("{digest} has more bytes than the {size} that its manifest says")).into()
            }
            Self::Managers(_) => BlobError::Damaged(digest.to_owned()).into(),
        }
    }
}

async fn pushed_document(blobs: &Blobs, digest: &str) -> Result<Bytes, Error> {
    let append = |mut document: Vec<u8>, chunk: Bytes| async move {
        if (document.len() + chunk.len()) as u64 > MAX_DOCUMENT {
            return Err(Error::bad_image(digest, format!("it is larger than {MAX_DOCUMENT} bytes")));
        }
        document.extend_from_slice(&chunk);
        Ok(document)
    };
    let mut rereads = 0..REREADS;
    loop {
        match blobs.read(digest, 0).err_into().try_fold(Vec::new(), append).await {
            Err(Error::Pushed(BlobError::Damaged(_))) if rereads.next().is_some() => {}
            read => return read.map(Bytes::from),
        }
    }
}
