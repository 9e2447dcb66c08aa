//! Snapshots as blocks with a checksum. A checksum mismatch is always an error: the log entries that the snapshot
//! replaced are deleted.

use std::{fmt, io, sync::Arc};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{storage::Snapshots, types::SnapshotMeta};

const MAGIC: &[u8; 8] = b"WRNSNAP1";
const COMPRESSION_LEVEL: i32 = 3;

/// Header of a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct SnapshotHeader {
    meta: SnapshotMeta,
}

/// An encoded snapshot, as it is sent and stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotBytes(pub(crate) Vec<u8>);

/// Stores the latest snapshot.
#[derive(Clone)]
pub(crate) struct SnapshotStore {
    // A mutex, because one snapshot may be built while another is installed.
    snapshots: Arc<Mutex<Box<dyn Snapshots>>>,
}

impl fmt::Debug for SnapshotStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotStore").finish_non_exhaustive()
    }
}

fn damaged(why: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the snapshot is damaged: {why}"))
}

/// Encodes a state and its metadata as a compressed block with a checksum.
pub(crate) fn encode(meta: &SnapshotMeta, state: &[u8]) -> io::Result<SnapshotBytes> {
    let head = serde_json::to_vec(&SnapshotHeader { meta: meta.clone() }).map_err(io::Error::other)?;
    Ok(SnapshotBytes(warren_durable::pack(MAGIC, &head, &zstd::encode_all(state, COMPRESSION_LEVEL)?)))
}

/// Verifies and decodes a snapshot.
pub(crate) fn decode(snapshot: &SnapshotBytes) -> io::Result<(SnapshotMeta, Vec<u8>)> {
    let (head, state) = warren_durable::unpack(MAGIC, &snapshot.0).map_err(damaged)?;
    let head: SnapshotHeader = serde_json::from_slice(head).map_err(damaged)?;
    Ok((head.meta, zstd::decode_all(state).map_err(damaged)?))
}

impl SnapshotStore {
    pub(crate) fn new(snapshots: Box<dyn Snapshots>) -> Self {
        Self { snapshots: Arc::new(Mutex::new(snapshots)) }
    }

    /// Replaces the snapshot, unless the stored one covers more of the log. Durable when this returns.
    pub(crate) fn save(&self, snapshot: &SnapshotBytes) -> io::Result<()> {
        let snapshots = self.snapshots.lock();
        let reaches = |bytes: &SnapshotBytes| decode(bytes).ok().and_then(|(meta, _)| meta.last_log_id);
        if let Some(known) = snapshots.load()?.map(SnapshotBytes)
            && reaches(&known) > reaches(snapshot)
        {
            return Ok(());
        }
        snapshots.save(&snapshot.0)
    }

    pub(crate) fn load(&self) -> io::Result<Option<SnapshotBytes>> {
        let snapshots = self.snapshots.lock();
        Ok(snapshots.load()?.map(SnapshotBytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_damaged_byte_is_detected() {
        let meta = SnapshotMeta { last_log_id: None, last_membership: Default::default() };
        let good = encode(&meta, b"some state").expect("encodes");
        assert_eq!(decode(&good).expect("decodes").1, b"some state");
        for i in 0..good.0.len() {
            let mut bad = good.clone();
            bad.0[i] ^= 1;
            assert!(decode(&bad).is_err(), "byte {i}");
        }
        for len in 0..good.0.len() {
            assert!(decode(&SnapshotBytes(good.0[..len].to_vec())).is_err(), "cut at {len}");
        }
    }

    #[test]
    fn the_latest_snapshot_is_found() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = crate::files::SnapshotFile::open(directory.path()).expect("opens");
        let store = SnapshotStore::new(Box::new(file));
        assert_eq!(store.load().expect("loads"), None);
        for content in [b"one", b"two"] {
            store.save(&SnapshotBytes(content.to_vec())).expect("saves");
        }
        assert_eq!(store.load().expect("loads"), Some(SnapshotBytes(b"two".to_vec())));
    }
}
