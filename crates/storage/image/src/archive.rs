//! Archives of images: OCI image layouts, and Docker's archives, which are converted to those.

mod docker;
mod files;

use std::{fs::File, path::Path};

use warren_spec::ImageName;

use crate::{Document, Entry, Error, Member};
use files::Files;
pub use files::{is_zstd, temporary_directory};

/// Annotation with an image's full name.
const NAME: &str = "io.containerd.image.name";

/// The blobs of an archive, by digest. The reader of a blob must check its digest.
#[derive(Debug)]
pub struct Archive {
    files: Files,
    targets: Vec<Entry>,
}

impl Archive {
    /// Opens a tar file, which may be compressed, a directory, or standard input for `-`.
    ///
    /// # Errors
    ///
    /// If it cannot be read or has neither format.
    pub fn open(path: &Path) -> Result<Self, Error> {
        Self::new(Files::open(path)?)
    }

    /// Opens a file or pipe, which messages call `name`.
    ///
    /// # Errors
    ///
    /// As for [`Self::open`].
    pub fn of_file(name: &str, file: File) -> Result<Self, Error> {
        Self::new(Files::of_file(name, file)?)
    }

    fn new(mut files: Files) -> Result<Self, Error> {
        if !files.has("index.json") {
            if !files.has("manifest.json") {
                return Err(files.bad("it has neither index.json nor manifest.json: create it with `docker save`"));
            }
            docker::add_layout(&mut files)?;
        }
        match Document::parse(&files.read("index.json")?) {
            Ok(Document::Index(targets)) => Ok(Self { files, targets }),
            _ => Err(files.bad("its index.json lists no manifests")),
        }
    }

    /// Returns what messages call the archive.
    #[must_use]
    pub fn name(&self) -> &str {
        self.files.name()
    }

    /// Returns the manifests and indexes that it lists. An image is listed once for each of its tags.
    #[must_use]
    pub fn targets(&self) -> &[Entry] {
        &self.targets
    }

    /// Returns the name of one of its targets.
    ///
    /// # Errors
    ///
    /// If it has none, or an invalid one.
    pub fn image_name(&self, target: &Entry) -> Result<ImageName, Error> {
        let annotation = |key: &str| target.annotations.as_ref()?.get(key);
        let annotated = annotation(NAME).or_else(|| annotation("org.opencontainers.image.ref.name"));
        let annotated = annotated.ok_or_else(|| self.files.bad("its image has no name: give it one with --name"))?;
        // The OCI annotation contains only a tag, as written by skopeo and buildah.
        if annotation(NAME).is_none() && !annotated.contains(['/', ':']) {
            return Err(self
                .files
                .bad(format!("its image has no name but only the tag {annotated:?}: give it one with --name")));
        }
        annotated.parse().map_err(|error| self.files.bad(error))
    }

    /// Whether it has a blob. Archives often contain only one platform of a multi-platform image.
    #[must_use]
    pub fn has(&self, blob: &Entry) -> bool {
        self.files.has(&blob_path(&blob.digest))
    }

    /// Returns a reader of a blob.
    ///
    /// # Errors
    ///
    /// If it is missing or has another size.
    pub fn blob(&self, blob: &Entry) -> Result<Member, Error> {
        let member = self.files.member(&blob_path(&blob.digest))?;
        if member.size() != blob.size {
            return Err(self.files.bad(format!(
                "{} has {} bytes instead of {}",
                blob.digest,
                member.size(),
                blob.size
            )));
        }
        Ok(member)
    }

    /// Reads a manifest, index or configuration.
    ///
    /// # Errors
    ///
    /// If it is missing or too large.
    pub fn document(&self, entry: &Entry) -> Result<Vec<u8>, Error> {
        self.files.read(&blob_path(&entry.digest))
    }
}

fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replace(':', "/"))
}
