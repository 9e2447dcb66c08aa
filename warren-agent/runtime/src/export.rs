//! Reads images out of containerd as they are stored, for `warren image push`.

use containerd_client::{
    services::v1 as api,
    tonic::{Code, Status},
};
use warren_image::Entry;
use warren_spec::ImageName;

use super::{Containerd, Error};

impl Containerd {
    /// Returns the manifest or index that has a name, whichever platform it is for.
    ///
    /// # Errors
    ///
    /// If containerd fails.
    pub async fn target(&self, name: &ImageName) -> Result<Option<Entry>, Error> {
        let request = self.request(api::GetImageRequest { name: name.to_string() });
        let target = match self.client().images().get(request).await {
            Ok(answer) => answer.into_inner().image.and_then(|image| image.target),
            Err(status) if status.code() == Code::NotFound => None,
            Err(status) => return Err(Error::call("looking for an image")(status)),
        };
        Ok(target.map(|target| Entry::new(target.media_type, target.digest, target.size.unsigned_abs())))
    }

    /// Whether a blob exists in full.
    ///
    /// # Errors
    ///
    /// If containerd fails.
    pub async fn has_blob(&self, blob: &Entry) -> Result<bool, Error> {
        self.is_whole(&blob.digest, blob.size).await
    }

    /// Reads `size` bytes of a blob into memory.
    ///
    /// # Errors
    ///
    /// If the blob does not exist, or containerd fails.
    pub async fn read_range(&self, digest: &str, offset: u64, size: u64) -> Result<Vec<u8>, Error> {
        // For containerd, 0 means the whole blob.
        if size == 0 {
            return Ok(Vec::new());
        }
        let (offset, size) = (offset.cast_signed(), size.cast_signed());
        let request = self.request(api::ReadContentRequest { digest: digest.to_owned(), offset, size });
        let read = async {
            let mut parts = self.client().content().read(request).await?.into_inner();
            let mut range = Vec::new();
            while let Some(part) = parts.message().await? {
                range.extend(part.data);
            }
            Ok::<_, Status>(range)
        };
        read.await.map_err(Error::call("reading content"))
    }
}
