//! Reads the indexes, manifests and configurations of images, from the managers or from a registry.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;
use tokio::io::AsyncReadExt as _;
use warren_image::{Declarations, Document, Entry, MAX_DOCUMENT};
use warren_registry::Repository;

use super::{MAX_DIGESTS, error::BlobError, replication::BlobStore};
use crate::state::{Digest, ImageContent};

/// Maximum number of indexes and manifests that are read for one image, as on the nodes.
const MAX_MANIFESTS: usize = 64;
const NOT_FOR_LINUX: &str = "it has no manifest for Linux";

/// Where the documents of an image are.
#[tonic::async_trait]
pub(crate) trait DocumentSource: Sync {
    type Failure: Send;

    /// Reads an index or a manifest.
    async fn manifest(&self, digest: &str) -> Result<Vec<u8>, Self::Failure>;
    async fn configuration(&self, digest: &str) -> Result<Vec<u8>, Self::Failure>;
    /// Returns the error for an invalid document.
    fn invalid(&self, why: String) -> Self::Failure;
}

/// Returns what an image declares for an architecture or, if it lacks that one, for its first.
pub(crate) async fn declarations<S: DocumentSource>(
    source: &S,
    mut document: Vec<u8>,
    architecture: &str,
) -> Result<Declarations, S::Failure> {
    for _ in 0..MAX_MANIFESTS {
        match Document::parse(&document).map_err(|why| source.invalid(why))? {
            Document::Index(entries) => {
                let Some(entry) = best_entry(entries, architecture) else { break };
                document = source.manifest(&entry.digest).await?;
            }
            Document::Manifest(manifest) => {
                let configuration = source.configuration(&manifest.config.digest).await?;
                return Declarations::parse(&configuration).map_err(|why| source.invalid(why));
            }
        }
    }
    Err(source.invalid(NOT_FOR_LINUX.to_owned()))
}

fn best_entry(entries: Vec<Entry>, architecture: &str) -> Option<Entry> {
    let for_linux = entries.into_iter().filter(|entry| entry.platform.as_ref().is_none_or(|it| it.is_linux()));
    for_linux.min_by_key(|entry| {
        entry.platform.as_ref().is_none_or(|it| warren_spec::architecture(&it.architecture) != architecture)
    })
}

/// Returns what a pushed manifest or index refers to, and checks that all of it has been pushed.
pub(crate) async fn content(store: &BlobStore, root: &Digest) -> Result<ImageContent, BlobError> {
    let (entries, architectures) = walk(store, root).await?;
    let mut blobs = BTreeSet::from([root.clone()]);
    for entry in &entries {
        blobs.insert(supported(&entry.digest)?);
    }
    if blobs.len() > MAX_DIGESTS {
        return Err(BlobError::InvalidImage(format!("it has more than {MAX_DIGESTS} blobs")));
    }
    store.hold(&blobs).await?;
    let sizes = store.local.find(&blobs).await?;
    if let Some(Entry { digest, size, .. }) = entries.iter().find(|it| sizes.get(it.digest.as_str()) != Some(&it.size))
    {
        return Err(BlobError::InvalidImage(format!("blob {digest} does not have the stated size of {size} bytes")));
    }
    let architectures = if architectures.contains("") { Vec::new() } else { Vec::from_iter(architectures) };
    Ok(ImageContent { blobs, size: sizes.values().sum(), architectures })
}

/// Returns all references below a manifest or index, and the architectures of its images, with `""` for any.
async fn walk(store: &BlobStore, root: &Digest) -> Result<(Vec<Entry>, BTreeSet<String>), BlobError> {
    let (mut entries, mut architectures) = (Vec::new(), BTreeSet::new());
    let (mut pending, mut manifests) = (vec![root.to_string()], 1);
    while let Some(digest) = pending.pop() {
        let document = store.manifest(&digest).await?;
        match Document::parse(&document).map_err(BlobError::InvalidImage)? {
            Document::Index(children) => {
                manifests += children.len();
                if manifests > MAX_MANIFESTS {
                    return Err(BlobError::InvalidImage(format!("it has more than {MAX_MANIFESTS} manifests")));
                }
                pending.extend(children.iter().map(|child| child.digest.clone()));
                entries.extend(children);
            }
            Document::Manifest(manifest) => {
                if manifest.is_image() {
                    let configuration = store.configuration(&manifest.config.digest).await?;
                    let platform = Declarations::parse(&configuration).map_err(BlobError::InvalidImage)?.platform;
                    architectures.extend(platform.is_linux().then_some(platform.architecture));
                }
                entries.extend(manifest.layers);
                entries.push(manifest.config);
            }
        }
    }
    if architectures.is_empty() {
        return Err(BlobError::InvalidImage(NOT_FOR_LINUX.to_owned()));
    }
    if architectures.iter().any(|name| name.len() > 32 || !name.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err(BlobError::InvalidImage("its architecture is invalid".to_owned()));
    }
    Ok((entries, architectures))
}

fn supported(digest: &str) -> Result<Digest, BlobError> {
    digest.parse().map_err(|error| BlobError::InvalidImage(format!("the digest {digest} {error}")))
}

fn check_size(digest: &str, document: &[u8]) -> Result<(), String> {
    if document.len() as u64 > MAX_DOCUMENT {
        return Err(format!("{digest} is larger than {MAX_DOCUMENT} bytes"));
    }
    Ok(())
}

#[tonic::async_trait]
impl DocumentSource for BlobStore {
    type Failure = BlobError;

    async fn manifest(&self, digest: &str) -> Result<Vec<u8>, BlobError> {
        let (file, mut document) = (self.open(&supported(digest)?).await?, Vec::new());
        file.take(MAX_DOCUMENT + 1).read_to_end(&mut document).await?;
        check_size(digest, &document).map_err(BlobError::InvalidImage)?;
        Ok(document)
    }

    async fn configuration(&self, digest: &str) -> Result<Vec<u8>, BlobError> {
        self.manifest(digest).await
    }

    fn invalid(&self, why: String) -> BlobError {
        BlobError::InvalidImage(why)
    }
}

#[tonic::async_trait]
impl DocumentSource for Repository {
    type Failure = warren_registry::Error;

    async fn manifest(&self, digest: &str) -> Result<Vec<u8>, Self::Failure> {
        Ok(self.manifest_at(digest).await?.bytes.into())
    }

    async fn configuration(&self, digest: &str) -> Result<Vec<u8>, Self::Failure> {
        let (mut chunks, mut document) = (self.blob(digest, 0).await?.stream, Vec::new());
        while let Some(chunk) = chunks.try_next().await.map_err(|error| self.broken(digest, &error))? {
            document.extend_from_slice(&chunk);
            check_size(digest, &document).map_err(|why| self.unusable(why))?;
        }
        Ok(document)
    }

    fn invalid(&self, why: String) -> Self::Failure {
        self.unusable(why)
    }
}
