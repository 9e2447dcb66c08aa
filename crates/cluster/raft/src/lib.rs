//! Raft consensus: an ordered, durable, replicated log of commands, applied to a state machine on every manager.
//!
//! This is the only crate that uses openraft directly. It adds a log that acknowledges nothing before `fdatasync`,
//! snapshots as single files with a checksum, timeouts that adapt to the disk's speed, and an API without openraft's
//! types. The state machine, storage, transport and observer are traits ([`StateMachine`], [`Storage`], [`Transport`],
//! [`Observer`]), so that a simulation can provide its own.

mod addresses;
mod config;
mod files;
mod fragments;
mod log_store;
mod machine;
mod network;
mod node;
mod observer;
pub mod offline;
mod refusal;
mod snapshot;
pub mod storage;
mod transfer;
mod types;

pub use config::{Options, Profile};
pub use files::Files;
pub use machine::{Freeze, StateMachine};
pub use network::{Disconnected, Transport, TransportError};
pub use node::{MAX_COMMAND, Member, Node, Status};
pub use observer::{Observer, SnapshotOperation, Unobserved};
pub use storage::Storage;
pub use types::{Entry, LogId, Vote};

use std::io;

/// An error of consensus.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This manager is not the leader.
    #[error("this manager does not lead the cluster{}", leader.map(|id| format!("; manager {id} does")).unwrap_or_default())]
    NotLeader {
        /// Id of the leader, if known.
        leader: Option<u64>,
    },
    /// There is no quorum.
    #[error("no quorum: no majority of the managers answers")]
    NoQuorum,
    /// The command is larger than a log entry may be.
    #[error("a change of {0} bytes is too large")]
    TooLarge(usize),
    /// The leader changed or lost its quorum meanwhile: the command may or may not have been committed.
    #[error("the leader changed or lost its majority; the change may or may not have been made")]
    Unknown,
    /// The membership change is invalid, or impossible at the moment.
    #[error("cannot add, remove or change a manager: {0}")]
    Membership(String),
    /// A manager that is a member, or would become one, cannot read the commands in the log.
    #[error("not all managers support schema {version}, or one does not answer")]
    Unsupported {
        /// The version of the commands.
        version: u32,
        /// The newest version that all of them can read; `None` if one does not answer.
        supported: Option<u32>,
    },
    /// The log or the snapshots cannot be read or written.
    #[error("the Raft storage in {place} is unusable: {source}")]
    Storage {
        /// Location of the storage.
        place: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// Consensus has stopped on this manager, for the given reason.
    #[error("Raft has stopped on this manager: {0}")]
    Stopped(String),
}
