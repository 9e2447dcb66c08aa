//! Sends large messages in fragments, one at a time (ADR 53).
//!
//! A message that is written at once fills the queue of a slow link, and heartbeats wait behind it. A fragment is only as
//! large as the link carries in a fraction of the election timeout. After a failure, the transfer goes on where it was.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hasher as _},
    io::{self, Read as _},
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Messages up to this size in bytes are sent whole. It takes 65 ms at 2 Mbit/s.
pub(crate) const SMALL: usize = 16 << 10;
/// Bounds on the size of a fragment, in bytes.
const MIN_FRAGMENT: usize = 4 << 10;
const MAX_FRAGMENT: usize = 1 << 20;
/// Maximum size of a message in bytes: the largest entry that the log can store, and a batch of others.
const MAX_MESSAGE: u64 = 128 << 20;
/// Incomplete messages that are kept: entries and a snapshot, of the leader and of its predecessor.
const MAX_INCOMPLETE: usize = 4;
/// First byte of a fragment. Parts of snapshots begin with 1, and all other messages are JSON.
const MARK: u8 = 2;
const COMPRESSION_LEVEL: i32 = 1;

/// The answer to a fragment.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Receipt {
    /// The recipient has this many bytes of the message.
    Has(usize),
    /// The message is complete, and this is its answer.
    Answer(String),
}

/// A compressed message that is being sent.
pub(crate) struct Parcel {
    /// A hash of the bytes, so that a message that is sent again continues its earlier transfer.
    id: u64,
    bytes: Vec<u8>,
}

/// Chooses the size of the next fragment.
pub(crate) struct Pacer {
    size: usize,
    /// The shortest round trip so far. What a fragment takes beyond it, it has spent in queues.
    base: Duration,
    heartbeat_timeout: Duration,
}

/// Incomplete messages, the most recently continued one last.
#[derive(Default)]
pub(crate) struct Reassembly(Mutex<VecDeque<Parcel>>);

/// What a recipient has of a message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Assembled {
    Bytes(usize),
    Message(Vec<u8>),
}

pub(crate) fn is_fragment(message: &[u8]) -> bool {
    message.first() == Some(&MARK)
}

// === impl Parcel ===

impl Parcel {
    pub(crate) fn new(message: &[u8]) -> io::Result<Self> {
        let mut compressor = zstd::bulk::Compressor::new(COMPRESSION_LEVEL)?;
        // Detects the fragments of two messages that have the same id.
        compressor.include_checksum(true)?;
        let bytes = compressor.compress(message)?;
        let mut hasher = DefaultHasher::new();
        hasher.write(&bytes);
        Ok(Self { id: hasher.finish(), bytes })
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Encodes up to `size` bytes from `offset`. An empty fragment only asks how much the recipient has.
    pub(crate) fn fragment(&self, offset: usize, size: usize) -> Vec<u8> {
        let rest = self.bytes.get(offset..).unwrap_or_default();
        let header = [self.id, self.len() as u64, offset as u64].map(u64::to_be_bytes);
        [&[MARK], header.as_flattened(), &rest[..size.min(rest.len())]].concat()
    }
}

// === impl Pacer ===

impl Pacer {
    pub(crate) fn new(round_trip: Duration, heartbeat_timeout: Duration) -> Self {
        Self { size: MIN_FRAGMENT, base: round_trip, heartbeat_timeout }
    }

    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Begins again with small fragments, after one has failed.
    pub(crate) fn restart(&mut self) {
        self.size = MIN_FRAGMENT;
    }

    /// Records how long a fragment took until it was answered.
    pub(crate) fn record(&mut self, took: Duration) {
        self.base = self.base.min(took);
        let queued = took - self.base;
        // A fragment may delay heartbeats by half of the time that their timeout leaves on this link.
        let budget = self.heartbeat_timeout.saturating_sub(self.base) / 2;
        let size = if queued < budget / 2 {
            self.size * 2
        } else if queued < budget {
            self.size + self.size / 8
        } else {
            // Not by half: on a lossy link, most delays are retransmissions.
            self.size - self.size / 4
        };
        self.size = size.clamp(MIN_FRAGMENT, MAX_FRAGMENT);
    }
}

// === impl Reassembly ===

impl Reassembly {
    /// Adds a fragment. One that does not continue its message is ignored: the sender learns where to go on.
    pub(crate) fn add(&self, fragment: &[u8]) -> io::Result<Assembled> {
        let mut data = fragment.get(1..).unwrap_or_default();
        let id = read_number(&mut data)?;
        let total = read_number(&mut data)?;
        let offset = read_number(&mut data)?;
        if total > MAX_MESSAGE {
            return Err(io::Error::other(format!("a message of {total} bytes is too large")));
        }

        let mut incomplete = self.0.lock();
        let known = incomplete.iter().position(|parcel| parcel.id == id).and_then(|at| incomplete.remove(at));
        let mut parcel = known.unwrap_or(Parcel { id, bytes: Vec::new() });
        if offset == parcel.len() as u64 {
            parcel.bytes.extend_from_slice(data);
        }
        let received = parcel.len();
        if (received as u64) < total {
            if incomplete.len() == MAX_INCOMPLETE {
                incomplete.pop_front();
            }
            incomplete.push_back(parcel);
            return Ok(Assembled::Bytes(received));
        }
        drop(incomplete);

        let mut message = Vec::new();
        zstd::Decoder::new(parcel.bytes.as_slice())?.take(MAX_MESSAGE).read_to_end(&mut message)?;
        Ok(Assembled::Message(message))
    }
}

fn read_number(from: &mut &[u8]) -> io::Result<u64> {
    let mut bytes = [0; 8];
    from.read_exact(&mut bytes)?;
    Ok(u64::from_be_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_and_early_fragments_do_not_damage_a_message() {
        let message = Vec::from_iter(0..=u8::MAX);
        let parcel = Parcel::new(&message).expect("compresses");
        let other = Parcel::new(b"of a former leader").expect("compresses");
        let recipient = Reassembly::default();
        let add = |parcel: &Parcel, offset, size| recipient.add(&parcel.fragment(offset, size)).expect("valid");
        assert_eq!(add(&parcel, 100, 100), Assembled::Bytes(0));
        assert_eq!(add(&parcel, 0, 100), Assembled::Bytes(100));
        assert_eq!(add(&other, 0, 5), Assembled::Bytes(5));
        assert_eq!(add(&parcel, 0, 100), Assembled::Bytes(100));
        assert_eq!(add(&parcel, 100, 1000), Assembled::Message(message));
        assert!(recipient.add(&[MARK, 0]).is_err());
    }

    #[test]
    fn fragments_fill_the_budget_on_a_slow_link_and_grow_on_a_fast_one() {
        let round_trip = Duration::from_millis(200);
        for (bytes_per_second, expected) in [(250e3, 18_000..=29_000), (1e8, MAX_FRAGMENT..=MAX_FRAGMENT)] {
            let mut pacer = Pacer::new(round_trip, Duration::from_millis(400));
            for round in 0..50 {
                pacer.record(round_trip + Duration::from_secs_f64(pacer.size() as f64 / bytes_per_second));
                assert!(round < 8 || expected.contains(&pacer.size()), "{}", pacer.size());
            }
        }
    }

    #[test]
    fn a_slow_first_answer_does_not_keep_fragments_small() {
        let [round_trip, heartbeat_timeout] = [200, 800].map(Duration::from_millis);
        let size_after = |first_answer: Duration| {
            let mut pacer = Pacer::new(first_answer, heartbeat_timeout);
            for _ in 0..50 {
                pacer.record(round_trip + Duration::from_secs_f64(pacer.size() as f64 / 250e3));
            }
            pacer.size()
        };
        for first_answer in [600, 800, 2900].map(Duration::from_millis) {
            assert!(size_after(first_answer) > size_after(round_trip) / 2, "{first_answer:?}");
        }
    }
}
