//! Blobs: the content of pushed images and files. Each manager has a copy on its disk, outside the Raft log.
//!
//! Before the state refers to a blob, a majority of the voters has it, and each of them has renewed its *lease*. A
//! manager deletes a copy only if the latest state does not refer to it, and its lease had expired before that state
//! was read. So a write that commits within [`BlobOptions::lease`] never loses its blobs.

mod directory;
pub(crate) mod documents;
mod error;
mod local;
mod peer;
mod replication;
mod upkeep;

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

pub use error::BlobError;
pub(crate) use replication::BlobStore;
pub(crate) use upkeep::Upkeep;

use crate::{peers::Peers, state::Digest};

/// Maximum number of digests in a request.
pub(crate) const MAX_DIGESTS: usize = 10_000;
/// How long a transfer may stall before it is given up.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Sizes of blobs, in bytes.
pub(crate) type Sizes = BTreeMap<Digest, u64>;

/// How a manager keeps blobs.
#[derive(Clone, Copy, Debug)]
pub struct BlobOptions {
    /// Bytes of the disk that blobs leave free, for the Raft log and snapshots.
    pub reserve: u64,
    /// How long a blob that nothing refers to is kept after it was pushed or checked, and after the manager's start.
    pub lease: Duration,
    /// Time between the rounds in which copies are deleted, verified and fetched.
    pub interval: Duration,
}

/// Where a manager keeps blobs, and how it reaches the copies of the others.
#[derive(Clone, Debug)]
pub struct BlobStorage {
    pub(crate) directory: PathBuf,
    /// Connections that Raft does not use.
    pub(crate) peers: Peers,
    pub(crate) options: BlobOptions,
}

impl Default for BlobOptions {
    fn default() -> Self {
        Self { reserve: 1 << 30, lease: Duration::from_secs(3600), interval: Duration::from_secs(5) }
    }
}
