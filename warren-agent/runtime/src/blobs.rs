//! Pushed blobs, as those who read them see them.

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::stream::BoxStream;

/// How long a read goes on without progress. This outlasts a manager's reboot: a container that fails may have a restart
/// policy that gives it no second attempt.
pub const MAX_OUTAGE: Duration = Duration::from_secs(300);

/// How often a blob is read again after [`BlobError::Damaged`]. The next read begins at another manager.
pub const REREADS: u32 = 2;

/// Why a blob could not be read.
#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    /// The cluster does not have it, for example after a restore from a backup.
    #[error("no manager has {0}: push it again with `warren compose up` or `warren image push`")]
    Missing(String),
    /// No manager has delivered it in time.
    #[error("no manager has sent {digest} for {} s: {why}", MAX_OUTAGE.as_secs())]
    Unavailable {
        /// Its digest.
        digest: String,
        /// The last failure.
        why: String,
    },
    /// What was received does not match its digest or size.
    #[error("the copy of {0} that a manager sent is damaged")]
    Damaged(String),
}

impl BlobError {
    /// Whether a retry may succeed.
    pub fn is_transient(&self) -> bool {
        !matches!(self, Self::Missing(_))
    }
}

/// Where pushed blobs come from.
pub trait BlobSource: fmt::Debug + Send + Sync {
    /// Reads a blob from `offset` on. If that is 0, the stream ends with an error unless the content has this digest.
    fn read(&self, digest: &str, offset: u64) -> BoxStream<'static, Result<Bytes, BlobError>>;
}

/// The blobs that were pushed to the cluster. Cheap to clone.
pub type Blobs = Arc<dyn BlobSource>;
