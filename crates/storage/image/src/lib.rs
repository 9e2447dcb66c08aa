//! Reads the manifests, configurations and archives of container images, in all forms that Docker accepts. Layers are
//! never unpacked, and nothing here uses the network.

mod archive;
mod declarations;
mod digests;
mod error;
pub mod json;
mod manifest;
mod member;
mod platform;

pub use archive::{Archive, is_zstd, temporary_directory};
pub use declarations::Declarations;
pub use digests::{digest, digest_of};
pub use error::Error;
pub use manifest::{ANY_LAYER, Document, Entry, INDEX, MAX_DOCUMENT, MAX_LAYERS, Manifest};
pub use member::Member;
pub use platform::{Platform, fallback_architecture};
