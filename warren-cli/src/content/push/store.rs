//! Where the blobs of a local image are.

use std::sync::Arc;

#[cfg(feature = "node")]
use warren_agent_runtime::Containerd;
use warren_image::{Archive, Entry};

use crate::error::Error;

#[derive(Clone, Debug)]
pub(crate) enum ImageStore {
    Archive(Arc<Archive>),
    #[cfg(feature = "node")]
    Containerd(Arc<Containerd>),
}

impl ImageStore {
    pub(super) async fn has(&self, blob: &Entry) -> Result<bool, Error> {
        match self {
            Self::Archive(archive) => Ok(archive.has(blob)),
            #[cfg(feature = "node")]
            Self::Containerd(containerd) => Ok(containerd.has_blob(blob).await?),
        }
    }

    /// Reads a manifest, index or configuration.
    pub(super) async fn document(&self, entry: &Entry) -> Result<Vec<u8>, Error> {
        match self {
            Self::Archive(archive) => Ok(archive.document(entry)?),
            #[cfg(feature = "node")]
            Self::Containerd(containerd) => {
                Ok(containerd.read_range(&entry.digest, 0, entry.size.min(warren_image::MAX_DOCUMENT)).await?)
            }
        }
    }
}
