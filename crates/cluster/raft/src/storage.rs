//! Storage interface for the log and the snapshots. [`crate::Files`] stores them on disk; a simulation can provide a
//! disk that is slow, full or loses data.

use std::{fmt::Debug, io, time::Duration};

use crate::types::{Entry, LogId, Vote};

/// Storage of one manager's log and snapshot.
pub trait Storage: Debug + Send + Sync + 'static {
    /// The storage's location, for messages to users.
    fn place(&self) -> String;

    /// Opens the log and the snapshots. Called once, on a thread that may block.
    ///
    /// # Errors
    ///
    /// When they cannot be read, or another process uses them.
    fn open(&self) -> io::Result<Opened>;

    /// Whether calls may block. If so, they run on a blocking thread; an in-memory storage is called directly.
    fn blocks(&self) -> bool {
        true
    }
}

/// Result of [`Storage::open`].
pub struct Opened {
    /// The log.
    pub log: Box<dyn Log>,
    /// The snapshot.
    pub snapshots: Box<dyn Snapshots>,
    /// Time that a small durable write takes. Election timeouts are derived from it.
    pub sync: Duration,
}

impl std::fmt::Debug for Opened {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Opened").field("sync", &self.sync).finish_non_exhaustive()
    }
}

/// Callback for when a write has become durable or has failed.
pub type Durable = Box<dyn FnOnce(io::Result<()>) + Send>;

/// State of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Positions {
    /// The last vote that was cast.
    pub vote: Option<Vote>,
    /// The last entry known to be committed. May lag behind the actual commit index.
    pub committed: Option<LogId>,
    /// The last entry that was purged.
    pub purged: Option<LogId>,
    /// The last entry. If the log is empty, the last purged one.
    pub last: Option<LogId>,
}

/// An ordered sequence of entries. Writes take effect in the order of the calls, and reads see them at once. A crash
/// may lose writes that are not durable yet, the latest first.
pub trait Log: Send + Sync {
    /// The log's state.
    fn positions(&self) -> Positions;

    /// Returns the entries from `from` up to but excluding `to`, limited to `max_bytes` of commands. Returns at least
    /// one entry if there is any.
    ///
    /// # Errors
    ///
    /// When they cannot be read.
    fn read(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Entry>>;

    /// Appends entries.
    ///
    /// # Errors
    ///
    /// When the entries do not follow the last one, or cannot be written. `durable` may or may not be called then.
    fn append(&mut self, entries: Vec<Entry>, durable: Durable) -> io::Result<()>;

    /// Saves a vote.
    ///
    /// # Errors
    ///
    /// When it cannot be written. `durable` may or may not be called then.
    fn vote(&mut self, vote: Vote, durable: Durable) -> io::Result<()>;

    /// Records the commit index. Becomes durable with the next append.
    ///
    /// # Errors
    ///
    /// When it cannot be written.
    fn commit(&mut self, up_to: LogId) -> io::Result<()>;

    /// Deletes the entries from `from` on.
    ///
    /// # Errors
    ///
    /// When the change cannot be written.
    fn truncate(&mut self, from: u64) -> io::Result<()>;

    /// Deletes the entries up to and including `up_to`, which are covered by a snapshot.
    ///
    /// # Errors
    ///
    /// When the change cannot be written.
    fn purge(&mut self, up_to: LogId) -> io::Result<()>;
}

/// Storage of the latest snapshot. Treats it as opaque bytes and does not verify it.
pub trait Snapshots: Send + Sync {
    /// Replaces the snapshot atomically. It is durable when this returns.
    ///
    /// # Errors
    ///
    /// When it cannot be written. The old snapshot is then kept.
    fn save(&self, bytes: &[u8]) -> io::Result<()>;

    /// Returns the snapshot, if there is one.
    ///
    /// # Errors
    ///
    /// When it cannot be read.
    fn load(&self) -> io::Result<Option<Vec<u8>>>;
}
