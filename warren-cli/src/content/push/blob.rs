//! A blob that can be pushed. Its content is not opened until it is needed.

use std::io::{self, Read as _};

use warren_image::{Entry, Member};

use super::store::ImageStore;
use crate::error::Error;

#[derive(Clone, Debug)]
pub(crate) struct Blob {
    pub(crate) digest: String,
    /// In bytes.
    pub(crate) size: u64,
    location: BlobLocation,
}

#[derive(Clone, Debug)]
enum BlobLocation {
    Member(Member),
    Store(ImageStore),
}

impl Blob {
    pub(crate) fn new(digest: String, content: Member) -> Self {
        Self { digest, size: content.size(), location: BlobLocation::Member(content) }
    }

    pub(super) fn in_store(store: &ImageStore, entry: &Entry) -> Self {
        Self { digest: entry.digest.clone(), size: entry.size, location: BlobLocation::Store(store.clone()) }
    }

    /// Reads from an offset: `most` bytes, or fewer at the blob's end.
    pub(super) async fn read(&self, offset: u64, most: u64) -> Result<Vec<u8>, Error> {
        let length = self.size.saturating_sub(offset).min(most);
        let mut content = match &self.location {
            BlobLocation::Member(member) => member.after(offset),
            BlobLocation::Store(ImageStore::Archive(archive)) => {
                archive.blob(&Entry::new(String::new(), self.digest.clone(), self.size))?.after(offset)
            }
            #[cfg(feature = "node")]
            BlobLocation::Store(ImageStore::Containerd(containerd)) => {
                return Ok(containerd.read_range(&self.digest, offset, length).await?);
            }
        };
        let mut data = vec![0; length as usize];
        let read = tokio::task::spawn_blocking(move || content.read_exact(&mut data).map(|()| data));
        read.await.map_err(io::Error::from)?.map_err(|source| Error::File { path: (&self.digest).into(), source })
    }

    /// Whether it is an uncompressed tar archive.
    pub(super) async fn is_tar(&self) -> Result<bool, Error> {
        Ok(Member::from(self.read(0, size_of::<tar::Header>() as u64).await?).is_tar())
    }
}
