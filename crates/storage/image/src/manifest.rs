//! Manifests and indexes. Builders write wrong media types, so the kind of a document is determined by its fields.

use std::collections::HashMap;

use serde::Deserialize;

use crate::{Platform, json};

/// Maximum size of an index, manifest or configuration, in bytes. They are read into memory. Those of real images are
/// smaller by orders of magnitude.
pub const MAX_DOCUMENT: u64 = 4 << 20;
/// Maximum number of layers of an image, which is the limit of overlayfs.
pub const MAX_LAYERS: usize = 500;

/// Media types of image configurations. A manifest with a configuration of another type is an artifact.
const CONFIGURATIONS: [&str; 2] =
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"];

/// Media type of layers whose compression containerd detects from their content.
pub const ANY_LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar";

/// Media type of an OCI index.
pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// A reference to a blob.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Entry {
    /// The blob's media type, which may be empty.
    #[serde(default, rename = "mediatype")]
    pub media_type: String,
    /// Its digest.
    pub digest: String,
    /// Its size, in bytes.
    pub size: u64,
    /// In an index, the platform of the image.
    pub platform: Option<Platform>,
    /// Annotations, with keys in lower case.
    pub annotations: Option<HashMap<String, String>>,
}

impl Entry {
    /// Creates a reference without a platform.
    #[must_use]
    pub fn new(media_type: String, digest: String, size: u64) -> Self {
        Self { media_type, digest, size, ..Self::default() }
    }
}

/// A manifest: the configuration and layers of an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The configuration.
    pub config: Entry,
    /// The layers, the lowest first.
    pub layers: Vec<Entry>,
}

impl Manifest {
    /// Returns the size of all layers as transferred, in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.layers.iter().fold(0, |sum, layer| sum.saturating_add(layer.size))
    }

    /// Returns the layers, and then the configuration.
    pub fn blobs(&self) -> impl Iterator<Item = &Entry> {
        self.layers.iter().chain([&self.config])
    }

    /// Whether it describes an image, and not an artifact.
    #[must_use]
    pub fn is_image(&self) -> bool {
        self.config.media_type.is_empty() || CONFIGURATIONS.contains(&self.config.media_type.as_str())
    }
}

/// A document to which the digest of an image, or of an entry of an index, refers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Document {
    /// A list of manifests, usually one for each platform.
    Index(Vec<Entry>),
    /// A single image or artifact.
    Manifest(Manifest),
}

impl Document {
    /// Returns its default media type, for references that have none.
    #[must_use]
    pub fn media_type(&self) -> &'static str {
        match self {
            Self::Index(_) => INDEX,
            Self::Manifest(_) => "application/vnd.oci.image.manifest.v1+json",
        }
    }

    /// Parses a document.
    ///
    /// # Errors
    ///
    /// A description of the problem, if it is neither an index nor a manifest or is invalid.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Raw {
            #[serde(rename = "schemaversion")]
            schema_version: Option<u32>,
            manifests: Option<Vec<Entry>>,
            config: Option<Entry>,
            layers: Option<Vec<Entry>>,
        }
        let raw: Raw = json::parse(bytes).map_err(|why| format!("its manifest cannot be read: {why}"))?;
        let checked = |entries: Vec<Entry>| match entries.iter().find(|entry| !warren_spec::is_digest(&entry.digest)) {
            Some(bad) => Err(format!("its manifest refers to {:?}, which is not a supported digest", bad.digest)),
            None => Ok(entries),
        };
        match (raw.manifests, raw.config) {
            // Another program may read it as the other kind, and run something else than was checked.
            (Some(_), Some(_)) => Err("its manifest is an index and an image at once".to_owned()),
            (Some(manifests), _) => Ok(Self::Index(checked(manifests)?)),
            (None, Some(config)) => {
                let config = checked(vec![config])?.remove(0);
                let layers = raw.layers.as_ref().map_or(0, Vec::len);
                if layers > MAX_LAYERS {
                    return Err(format!("it has {layers} layers; the maximum is {MAX_LAYERS}"));
                }
                Ok(Self::Manifest(Manifest { config, layers: checked(raw.layers.unwrap_or_default())? }))
            }
            (None, None) if raw.schema_version == Some(1) => {
                Err("its manifest is of Docker's schema 1, which is not supported".to_owned())
            }
            (None, None) => Err("its manifest has neither a config nor a list of manifests".to_owned()),
        }
    }
}
