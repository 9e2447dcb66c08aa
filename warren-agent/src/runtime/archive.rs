//! Imports images from archives: OCI image layouts in tar files, and Docker's archives, which are converted to those.

mod docker;
mod files;

use std::{collections::HashMap, io, path::Path};

use bytes::Bytes;
use warren_spec::ImageName;

use super::{
    Containerd, Error,
    manifest::{self, Document, Source},
};
use files::Archive;

/// Annotation with an image's full name.
const NAME: &str = "io.containerd.image.name";

/// Opens an archive as an OCI image layout.
fn open_layout(path: &Path) -> Result<Archive, Error> {
    let mut archive = Archive::open(path)?;
    if !archive.has("index.json") {
        if !archive.has("manifest.json") {
            return Err(archive.bad("it has neither index.json nor manifest.json: create it with `docker save`"));
        }
        docker::add_layout(&mut archive)?;
    }
    Ok(archive)
}

fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replace(':', "/"))
}

impl Source for Archive {
    async fn manifest(&self, entry: &manifest::Entry) -> Result<Option<Bytes>, Error> {
        // Archives often contain only one platform of a multi-platform image.
        let path = blob_path(&entry.digest);
        if self.has(&path) { Ok(Some(self.read(&path)?.into())) } else { Ok(None) }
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
    let opened = tokio::task::spawn_blocking(move || open_layout(&path)).await;
    let archive = opened.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?;
    let bytes = archive.read("index.json")?;
    let Ok(Document::Index(targets)) = Document::parse(&bytes) else {
        return Err(archive.bad("its index.json lists no manifests"));
    };
    let leased = containerd.with_lease().await?;
    let imported = import_all(&leased, &archive, &targets, name).await;
    leased.end_lease().await;
    imported
}

async fn import_all(
    containerd: &Containerd,
    archive: &Archive,
    targets: &[manifest::Entry],
    name: Option<&ImageName>,
) -> Result<Vec<String>, Error> {
    let mut images = Vec::new();
    let mut unusable = None;
    for target in targets {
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
        return Err(unusable.unwrap_or_else(|| archive.bad("it holds no image")));
    }
    if name.is_some() {
        // An image is listed once for each of its tags.
        images.dedup_by_key(|(target, _)| target.digest.clone());
    }
    if name.is_some() && images.len() != 1 {
        return Err(archive.bad("it holds several images, so they cannot be given one name"));
    }
    let named = images.into_iter().map(|target| match name {
        Some(name) => Ok((name.clone(), target)),
        None => annotated_name(archive, target.0).map(|name| (name, target)),
    });
    let named: Vec<_> = named.collect::<Result<_, Error>>()?;
    let mut names = Vec::new();
    for (full, (target, wanted)) in named {
        import_blob_tree(containerd, archive, target, &wanted, 0).await?;
        let mut descriptor = target.descriptor();
        if descriptor.media_type.is_empty() {
            let document = Document::parse(&archive.read(&blob_path(&target.digest))?);
            descriptor.media_type = document.map_err(|why| archive.bad(why))?.media_type().to_owned();
        }
        containerd.put_image(&full.to_string(), descriptor).await?;
        names.push(full.to_string());
    }
    Ok(names)
}

fn annotated_name(archive: &Archive, target: &manifest::Entry) -> Result<ImageName, Error> {
    let annotation = |key: &str| target.annotations.as_ref()?.get(key);
    let annotated = annotation(NAME).or_else(|| annotation("org.opencontainers.image.ref.name"));
    let annotated = annotated.ok_or_else(|| archive.bad("its image has no name: give it one with --name"))?;
    // The OCI annotation contains only a tag, as written by skopeo and buildah.
    if annotation(NAME).is_none() && !annotated.contains(['/', ':']) {
        return Err(
            archive.bad(format!("its image has no name but only the tag {annotated:?}: give it one with --name"))
        );
    }
    annotated.parse().map_err(|error| archive.bad(error))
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
    let blob = archive.read(&blob_path(&target.digest))?;
    let mut labels = HashMap::new();
    match Document::parse(&blob).map_err(|why| archive.bad(why))? {
        Document::Index(_) if depth >= MAX_DEPTH => return Err(archive.bad("its indexes are nested too deep")),
        Document::Index(manifests) => {
            for (i, manifest) in manifests.iter().enumerate() {
                // Archives often contain only one platform of a multi-platform image.
                if archive.has(&blob_path(&manifest.digest)) {
                    Box::pin(import_blob_tree(containerd, archive, manifest, wanted, depth + 1)).await?;
                    labels.insert(manifest::label(&format!("m.{i}")), manifest.digest.clone());
                }
            }
        }
        Document::Manifest(manifest) => {
            for blob in manifest.layers.iter().chain([&manifest.config]) {
                // For other platforms, archives often contain only the manifest.
                if wanted.contains(&target.digest) || archive.has(&blob_path(&blob.digest)) {
                    import_blob(containerd, archive, blob).await?;
                }
            }
            labels = manifest.labels();
        }
    }
    let size = blob.len() as u64;
    containerd.write_blob(&target.digest, size, labels, io::Cursor::new(blob)).await
}

async fn import_blob(containerd: &Containerd, archive: &Archive, blob: &manifest::Entry) -> Result<(), Error> {
    let entry = archive.member(&blob_path(&blob.digest))?;
    if entry.size() != blob.size {
        return Err(archive.bad(format!("{} has {} bytes instead of {}", blob.digest, entry.size(), blob.size)));
    }
    containerd.write_blob(&blob.digest, blob.size, HashMap::new(), entry).await
}
