//! Transfers snapshots between managers in parts, so that messages stay small.

use openraft::raft::SnapshotResponse;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{
    snapshot::SnapshotBytes,
    types::{Config, SnapshotMeta, Vote},
};

/// Maximum bytes of a snapshot per message.
const PART: usize = 1 << 20;
/// Maximum size of a received snapshot in bytes.
const MAX_SNAPSHOT: usize = 4 << 30;
/// First byte of a part. Distinguishes it from all other messages, which are JSON.
const MARK: u8 = 1;

/// Header of a part, followed by the bytes.
#[derive(Serialize, Deserialize)]
struct PartHeader {
    vote: Vote,
    meta: SnapshotMeta,
    offset: usize,
    total: usize,
}

/// Response to a part. After the last part it contains the result of the installation.
#[derive(Serialize, Deserialize)]
pub(crate) struct Taken {
    pub(crate) installed: Option<SnapshotResponse<Config>>,
}

pub(crate) fn is_part(message: &[u8]) -> bool {
    message.first() == Some(&MARK)
}

/// Splits a snapshot into messages.
pub(crate) fn parts(
    vote: Vote,
    meta: &SnapshotMeta,
    bytes: &[u8],
) -> impl Iterator<Item = Result<Vec<u8>, serde_json::Error>> {
    bytes.chunks(PART).enumerate().map(move |(at, part)| {
        let head = PartHeader { vote, meta: meta.clone(), offset: at * PART, total: bytes.len() };
        let head = serde_json::to_vec(&head)?;
        let mut message = vec![MARK];
        message.extend((head.len() as u32).to_be_bytes());
        message.extend(head);
        message.extend(part);
        Ok(message)
    })
}

fn read(message: &[u8]) -> Option<(PartHeader, &[u8])> {
    let (len, rest) = message.get(1..)?.split_first_chunk::<4>()?;
    let (head, part) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
    Some((serde_json::from_slice(head).ok()?, part))
}

/// A completely received snapshot and its sender's vote.
type Whole = (Vote, openraft::alias::SnapshotOf<Config, SnapshotBytes>);

#[derive(Debug)]
struct Begun {
    vote: Vote,
    meta: SnapshotMeta,
    bytes: Vec<u8>,
}

/// Assembles an incoming snapshot from its parts. One snapshot at a time.
#[derive(Debug, Default)]
pub(crate) struct Incoming(Mutex<Option<Begun>>);

impl Incoming {
    /// Adds a part that was received in `term`. Returns the whole snapshot after the last one.
    ///
    /// # Errors
    ///
    /// When the sender is a former leader, or the part does not continue the previous one. In the latter case the
    /// sender starts again.
    pub(crate) fn take(&self, message: &[u8], term: u64) -> Result<Option<Whole>, String> {
        let (head, part) = read(message).ok_or("a part of a snapshot cannot be read")?;
        if head.vote.leader_id.term < term {
            return Err(format!(
                "the snapshot is from the leader of term {}, but this is term {term}",
                head.vote.leader_id.term
            ));
        }
        let mut begun = self.0.lock();
        if head.total > MAX_SNAPSHOT {
            return Err(format!("a snapshot of {} bytes is too large", head.total));
        }
        if head.offset == 0 {
            *begun = Some(Begun { vote: head.vote, meta: head.meta.clone(), bytes: Vec::new() });
        }
        let goes_on =
            |begun: &&mut Begun| (begun.vote, &begun.meta, begun.bytes.len()) == (head.vote, &head.meta, head.offset);
        let Some(current) = begun.as_mut().filter(goes_on) else {
            return Err("a part of a snapshot is not the next one".to_owned());
        };
        current.bytes.extend(part);
        match current.bytes.len() {
            len if len < head.total => Ok(None),
            len if len > head.total => {
                *begun = None;
                Err("a snapshot is larger than its sender said".to_owned())
            }
            _ => Ok(begun.take().map(|Begun { vote, meta, bytes }| {
                (vote, openraft::Snapshot { meta, snapshot: SnapshotBytes(bytes) })
            })),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vote(term: u64) -> Vote {
        Vote::new(term, 1)
    }

    #[test]
    fn snapshot_parts_are_accepted_only_in_order() {
        let meta = SnapshotMeta { last_log_id: None, last_membership: Default::default() };
        let bytes: Vec<u8> = (0..PART * 2 + 7).map(|at| at as u8).collect();
        let sent: Vec<_> = parts(vote(1), &meta, &bytes).map(|part| part.expect("encodes")).collect();
        assert_eq!(sent.len(), 3);
        assert!(sent.iter().all(|part| is_part(part) && part.len() < PART + 1000));
        let incoming = Incoming::default();
        assert!(incoming.take(&sent[1], 1).is_err(), "the first is missing");
        assert!(incoming.take(&sent[0], 1).expect("taken").is_none());
        assert!(incoming.take(&sent[2], 1).is_err(), "the second is missing");
        // Another sender's snapshot replaces the incomplete one, whose sender must start again.
        let other: Vec<_> = parts(vote(2), &meta, b"other").map(|part| part.expect("encodes")).collect();
        assert_eq!(incoming.take(&other[0], 1).expect("taken").expect("whole").1.snapshot.0, b"other");
        assert!(incoming.take(&sent[1], 1).is_err());
        let mut whole = None;
        for part in &sent {
            whole = incoming.take(part, 1).expect("taken");
        }
        let (from, whole) = whole.expect("whole");
        assert_eq!((from, whole.snapshot.0 == bytes), (vote(1), true));
        assert!(incoming.take(&[MARK, 0, 0], 1).is_err());
        assert!(incoming.take(&sent[0], 2).is_err(), "its sender is not the leader any more");
    }
}
