//! DNS queries and TCP connections by cgroup, which tell the new containers of a deployment from the old ones.
//!
//! They are counted only in a cluster, and are in no metric. What finds no room in a map is left out.

use super::dns::names::TallyKey;

/// The queries of a tally that one cgroup has sent.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SenderTally {
    /// Their number.
    pub sent: u64,
    /// Those among them that were answered without an error.
    pub resolved: u64,
}

/// Handshakes of a cgroup that have ended.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Handshakes {
    /// Those that have led to a connection.
    pub established: u64,
    /// All others.
    pub failed: u64,
}

/// Key of a [`SenderTally`].
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SenderKey {
    /// The tally.
    pub tally: TallyKey,
    /// The cgroup that has sent the queries.
    pub cgroup: u64,
}

super::shared!(SenderTally, Handshakes, SenderKey);
