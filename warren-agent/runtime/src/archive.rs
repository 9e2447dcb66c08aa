//! Imports images from archives.

use std::{collections::HashMap, io, path::Path};

use bytes::Bytes;
use warren_image::Archive;
use warren_spec::ImageName;

use super::{
    Containerd, Error,
    manifest::{self, Document, Source},
};

impl Source for Archive {
    async fn manifest(&self, entry: &manifest::Entry) -> Result<Option<Bytes>, Error> {
        if self.has(entry) { Ok(Some(self.document(entry)?.into())) } else { Ok(None) }
    }

    async fn configuration(&self, entry: &manifest::Entry) -> Result<Option<Bytes>, Error> {
        self.manifest(entry).await
    }
}

/// Imports the images of an archive and returns their names. `name` is the name of the archive's only image; without
/// it, names are read from the archive. The path `-` is standard input.
///
/// # Errors
///
/// If the archive has neither format, is incomplete, has content that does not match its digests, or has no
/// image for this machine.
pub async fn import(containerd: &Containerd, path: &Path, name: Option<&ImageName>) -> Result<Vec<String>, Error> {
    let path = path.to_owned();
    let opened = tokio::task::spawn_blocking(move || Archive::open(&path)).await;
    let archive = opened.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?;
    let leased = containerd.with_lease().await?;
    let imported = import_all(&leased, &archive, name).await;
    leased.end_lease().await;
    imported
}

async fn import_all(
    containerd: &Containerd,
    archive: &Archive,
    name: Option<&ImageName>,
) -> Result<Vec<String>, Error> {
    let mut images = Vec::new();
    let mut unusable = None;
    for target in archive.targets() {
        // Images for other machines are refused now, not when a container starts. Other entries, such as signatures,
        // are skipped.
        match manifest::choose(archive, archive.name(), target.clone()).await {
            Ok(chosen) => {
                let path: Vec<_> = chosen.path.into_iter().map(|passed| passed.entry.digest).collect();
                images.push((target, path));
            }
            Err(error) => unusable = Some(error),
        }
    }
    if images.is_empty() {
        return Err(unusable.unwrap_or_else(|| Error::bad_image(archive.name(), "it holds no image")));
    }
    if name.is_some() {
        // An image is listed once for each of its tags.
        images.dedup_by_key(|(target, _)| target.digest.clone());
    }
    if name.is_some() && images.len() != 1 {
        return Err(Error::bad_image(archive.name(), "it holds several images, so they cannot be given one name"));
    }
    let named = images.into_iter().map(|target| match name {
        Some(name) => Ok((name.clone(), target)),
        None => Ok((archive.image_name(target.0)?, target)),
    });
    let named: Vec<_> = named.collect::<Result<_, Error>>()?;
    let mut names = Vec::new();
    for (full, (target, wanted)) in named {
        import_blob_tree(containerd, archive, target, &wanted, 0).await?;
        let mut descriptor = manifest::descriptor(target);
        if descriptor.media_type.is_empty() {
            let document = Document::parse(&archive.document(target)?);
            descriptor.media_type =
                document.map_err(|why| Error::bad_image(archive.name(), why))?.media_type().to_owned();
        }
        containerd.put_image(&full.to_string(), descriptor).await?;
        names.push(full.to_string());
    }
    Ok(names)
}

/// Maximum depth of nested indexes.
const MAX_DEPTH: usize = 8;

/// Imports a manifest with its configuration and layers, or an index with its manifests. Children are written before
/// their parent, whose labels protect them from garbage collection.
async fn import_blob_tree(
    containerd: &Containerd,
    archive: &Archive,
    target: &manifest::Entry,
    wanted: &[String],
    depth: usize,
) -> Result<(), Error> {
    let blob = archive.document(target)?;
    let mut labels = HashMap::new();
    match Document::parse(&blob).map_err(|why| Error::bad_image(archive.name(), why))? {
        Document::Index(_) if depth >= MAX_DEPTH => {
            return Err(Error::bad_image(archive.name(), "its indexes are nested too deep"));
        }
        Document::Index(manifests) => {
            for (i, manifest) in manifests.iter().enumerate() {
                // Archives often contain only one platform of a multi-platform image.
                if archive.has(manifest) {
                    Box::pin(import_blob_tree(containerd, archive, manifest, wanted, depth + 1)).await?;
                    labels.insert(manifest::label(&format!("m.{i}")), manifest.digest.clone());
                }
            }
        }
        Document::Manifest(manifest) => {
            for blob in manifest.blobs() {
                // For other platforms, archives often contain only the manifest.
                if wanted.contains(&target.digest) || archive.has(blob) {
                    containerd.write_blob(&blob.digest, blob.size, HashMap::new(), archive.blob(blob)?).await?;
                }
            }
            labels = manifest::labels(&manifest);
        }
    }
    let size = blob.len() as u64;
    containerd.write_blob(&target.digest, size, labels, io::Cursor::new(blob)).await
}
