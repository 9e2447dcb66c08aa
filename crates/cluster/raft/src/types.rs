//! The types of commands, log entries and votes that openraft is configured with.

use std::fmt;

use openraft::{BasicNode, alias};
use serde::{Deserialize, Serialize};

/// A command in the log: text that only the state machine interprets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Proposal(pub(crate) String);

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Commands may contain secrets, which must not appear in log output.
        write!(f, "{} bytes", self.0.len())
    }
}

/// The state machine's reply, as text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Reply(pub(crate) String);

openraft::declare_raft_types!(
    pub Config:
        D = Proposal,
        R = Reply,
        NodeId = u64,
        Node = BasicNode,
);

/// Position of a log entry: its index, and the term and leader that created it.
pub type LogId = alias::LogIdOf<Config>;
/// A manager's vote: the candidate, its term, and whether a quorum has granted it.
pub type Vote = alias::VoteOf<Config>;
/// A log entry: a command, a membership, or blank.
pub type Entry = alias::EntryOf<Config>;
pub(crate) type Payload = alias::PayloadOf<Config>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<Config>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<Config>;
