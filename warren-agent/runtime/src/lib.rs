//! Runs containers with containerd, on top of its generated client.
//!
//! Uses only basic services, in the form that containerd 1.6, 1.7 and 2.1 share, so not the Transfer service. Every
//! request carries the namespace; requests that create garbage-collected resources carry a lease.

mod apparmor;
mod archive;
pub mod blobs;
mod client;
mod content;
mod defaults;
mod events;
mod exec;
mod export;
mod image;
mod images;
mod kept_roots;
mod keyed;
mod layers;
mod manifest;
mod oci_runtime;
mod oom_score;
mod pull;
mod rootfs;
mod spec;
mod task;
mod transfer;
mod users;

pub use apparmor::AppArmor;
pub use archive::import;
pub use client::{Containerd, Record, all_records, connect};
pub use events::watch_starts;
pub use exec::{Execution, Streams};
pub use image::LocalImage;
pub use images::{ImageRequest, Images};
pub use kept_roots::snapshot_key;
pub use keyed::Keyed;
pub use oci_runtime::OciRuntime;
pub use pull::{ImageHome, Progress};
pub use rootfs::{CopiedFile, RootFs, VolumePath, unfinished};
pub use spec::{ContainerOptions, NetworkNamespace, host_path, hostname};
pub use task::{FoundContainer, TaskState, all_containers, kill_shim};

use std::{io, path::PathBuf, sync::Arc};

use containerd_client::tonic::{self, Code};
use warren_image::json;

/// Label of a container's record in containerd with the name of its service.
pub const SERVICE_LABEL: &str = "warren.service";

/// As containerd takes signals.
pub const SIGKILL: u32 = 9;

/// Errors of containerd, images and registries.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// containerd does not respond.
    #[error("containerd does not answer on {}; is it running?", socket.display())]
    Unavailable {
        /// Path of its socket.
        socket: PathBuf,
        /// The cause.
        #[source]
        source: tonic::transport::Error,
    },
    /// containerd refused a call. Before version 2, it appends the name of the status code to messages of the runtime.
    #[error("containerd: {action}: {}", status.message().trim_end_matches(": unknown"))]
    Call {
        /// The operation that failed.
        action: &'static str,
        /// The returned status.
        status: Box<tonic::Status>,
    },
    /// The image is not on this node and must not be pulled.
    #[error("image {0} is not on this node, and the service's pull policy is never")]
    NoSuchImage(String),
    /// A registry request failed.
    #[error(transparent)]
    Registry(#[from] warren_registry::Error),
    /// The managers did not deliver a blob of a pushed image.
    #[error(transparent)]
    Pushed(#[from] crate::blobs::BlobError),
    /// The operation was cancelled.
    #[error("cancelled")]
    Cancelled,
    /// A pull failed for which several callers were waiting.
    #[error(transparent)]
    Shared(Arc<Error>),
    /// An image, blob or archive cannot be used.
    #[error("{what} is not a usable image: {why}")]
    BadImage {
        /// Its name, digest or path.
        what: String,
        /// Why it cannot be used.
        why: String,
    },
    /// A disk is full or nearly full.
    #[error("there is no room for the image: {0}")]
    NoRoom(String),
    /// The container's spec cannot be run on this node.
    #[error("{0}")]
    BadSpec(String),
    /// A file operation failed.
    #[error("{action} {}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// Why it failed.
        #[source]
        source: io::Error,
    },
}

impl From<warren_image::Error> for Error {
    fn from(error: warren_image::Error) -> Self {
        match error {
            warren_image::Error::BadImage { what, why } => Self::BadImage { what, why },
            warren_image::Error::NoRoom(why) => Self::NoRoom(why),
            warren_image::Error::Io { action, path, cause } => Self::Io { action, path, source: cause },
        }
    }
}

impl Error {
    fn call(action: &'static str) -> impl FnOnce(tonic::Status) -> Self {
        move |status| Self::Call { action, status: Box::new(status) }
    }

    fn image_too_large(what: &str, most: u64) -> Self {
        Self::bad_image(what, format!("it takes more than {:.1} GB (the agent's --max-image-gb)", most as f64 / 1e9))
    }

    fn bad_image(what: impl Into<String>, why: impl ToString) -> Self {
        Self::BadImage { what: what.into(), why: why.to_string() }
    }

    /// Whether a retry may succeed, for example because containerd is unavailable, busy or restarting.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unavailable { .. } | Self::NoRoom(_) => true,
            Self::Registry(error) => error.is_transient(),
            Self::Pushed(error) => error.is_transient(),
            Self::Shared(error) => error.is_transient(),
            Self::Call { status, .. } => {
                matches!(status.code(), Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded | Code::Internal)
            }
            _ => false,
        }
    }

    /// Whether free disk space was lacking. containerd has no status code for that.
    fn is_no_room(&self) -> bool {
        match self {
            Self::NoRoom(_) => true,
            Self::Call { status, .. } => status.message().contains("no space left on device"),
            _ => false,
        }
    }

    /// Whether containerd reports that the resource does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Call { status, .. } if status.code() == Code::NotFound)
    }
}
