//! Why a blob could not be stored or read.

use std::io;

use tonic::{Code, Status};

use crate::state::Digest;

/// Why a blob could not be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    /// No manager has it.
    #[error("no manager has blob {0}: push it again")]
    Missing(Digest),
    /// A transfer cannot be resumed.
    #[error("the earlier bytes of blob {0} are missing or damaged: push it again")]
    Gap(Digest),
    /// The content has another digest.
    #[error("the content does not have the digest {0}, and was discarded")]
    Mismatch(Digest),
    /// Storing it would use up the reserve.
    #[error(
        "not enough disk space on the manager: the blob needs {} MiB, {} MiB are free, and {} MiB must stay free",
        .needed.div_ceil(1 << 20), .free >> 20, .reserve >> 20
    )]
    NoSpace {
        /// Bytes that remain to be written.
        needed: u64,
        /// Free bytes of the disk.
        free: u64,
        /// Bytes that must stay free.
        reserve: u64,
    },
    /// The documents of an image are invalid.
    #[error("the image cannot be used: {0}")]
    InvalidImage(String),
    /// A call to another manager has failed.
    #[error("manager {manager} cannot provide or store blobs: {}", .status.message())]
    Peer {
        /// Its id.
        manager: u64,
        /// Its answer.
        status: Status,
    },
    /// Replication is not complete yet, and continues.
    #[error("pushed images or files are still being copied between the managers: try again")]
    Copying,
    /// The disk has failed.
    #[error("the manager's directory of blobs cannot be used: {0}")]
    Io(#[from] io::Error),
}

impl From<BlobError> for Status {
    fn from(error: BlobError) -> Self {
        let code = match &error {
            BlobError::Missing(_) => Code::NotFound,
            BlobError::Gap(_) => Code::Aborted,
            BlobError::Mismatch(_) => Code::DataLoss,
            BlobError::NoSpace { .. } => Code::ResourceExhausted,
            BlobError::InvalidImage(_) => Code::InvalidArgument,
            BlobError::Peer { status, .. } if status.code() == Code::ResourceExhausted => Code::ResourceExhausted,
            BlobError::Peer { .. } | BlobError::Copying => Code::Unavailable,
            BlobError::Io(_) => Code::Internal,
        };
        Self::new(code, error.to_string())
    }
}
