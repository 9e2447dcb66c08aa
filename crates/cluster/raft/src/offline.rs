//! Offline access to a manager's log and snapshot while no manager uses them: reads them, and creates a new
//! single-member cluster from a state.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    path::Path,
    sync::mpsc,
    time::Duration,
};

use openraft::{BasicNode, EntryPayload, Membership, entry::RaftEntry as _, vote::RaftLeaderId as _};

use crate::{
    StateMachine,
    files::SnapshotFile,
    node::Member,
    snapshot::{self, SnapshotBytes},
    storage::{Log, Snapshots as _},
    types::{LogId, SnapshotMeta, StoredMembership, Vote},
};

/// Positions at the end of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// The highest term known to the manager.
    pub term: u64,
    /// The term of the last entry.
    pub last_term: u64,
    /// Index of the last entry.
    pub last_index: u64,
    /// Index of the last entry known here to be committed. Later entries may or may not have been acknowledged to
    /// clients.
    pub committed_index: u64,
    /// The members, as of the last entry.
    pub members: Vec<Member>,
}

/// Lock on a log: no manager can use it until this is dropped.
pub struct Held {
    _log: Box<dyn Send>,
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Held")
    }
}

/// Bytes of log entries read at a time.
const READ: usize = 16 << 20;
/// Timeout of a durable write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Loads the snapshot and the whole log into a state machine, including entries that may not be committed. No manager
/// can use the log until the returned [`Held`] is dropped.
///
/// # Errors
///
/// When they cannot be read, entries between them are missing, or a manager uses them.
pub fn read(directory: &Path, machine: &mut dyn StateMachine) -> io::Result<(LogEnd, Held)> {
    if !directory.join("log").exists() {
        let why = format!("there is no Raft log in {}", directory.display());
        return Err(io::Error::new(io::ErrorKind::NotFound, why));
    }
    let log = crate::files::open_log(&directory.join("log"))?;
    let (mut last, mut membership) = (None, StoredMembership::default());
    if let Some(bytes) = SnapshotFile::open(&directory.join("snapshot"))?.load()? {
        let (meta, state) = snapshot::decode(&SnapshotBytes(bytes))?;
        machine.restore(&state)?;
        (last, membership) = (meta.last_log_id, meta.last_membership);
    }
    let positions = Log::positions(&log);
    let mut next = last.map_or(0, |last: LogId| last.index + 1);
    if positions.purged.is_some_and(|purged| purged.index >= next) {
        let why = format!("{}: entries between the snapshot and the log are missing", directory.display());
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    let end = positions.last.map_or(0, |last| last.index + 1);
    while next < end {
        let entries = Log::read(&log, next, end, READ)?;
        if entries.is_empty() {
            let why = format!("{}: entry {next} of the log is missing", directory.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        for entry in entries {
            let log_id = entry.log_id();
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(proposal) => drop(machine.apply(log_id.index, &proposal.0)?),
                EntryPayload::Membership(members) => membership = StoredMembership::new(Some(log_id), members),
            }
            (last, next) = (Some(log_id), log_id.index + 1);
        }
    }
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let last_term = last.map_or(0, |last| last.leader_id.term);
    let log_end = LogEnd {
        term: positions.vote.map_or(last_term, |vote| vote.leader_id.term.max(last_term)),
        last_term,
        last_index: last.map_or(0, |last| last.index),
        committed_index: positions.committed.map_or(0, |committed| committed.index),
        members: membership
            .nodes()
            .map(|(id, node)| Member { id: *id, address: node.addr.clone(), voter: voters.contains(id) })
            .collect(),
    };
    Ok((log_end, Held { _log: Box::new(log) }))
}

/// Creates the storage of a new cluster's only member in `directory`, with the given state. The manager that is started
/// on it continues after `index`, in a term after `term`.
///
/// # Errors
///
/// When `directory` exists, or cannot be written.
pub fn begin(directory: &Path, id: u64, address: &str, state: &[u8], term: u64, index: u64) -> io::Result<()> {
    if directory.exists() {
        let why = format!("{} already exists", directory.display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
    }
    let (snapshot, vote) = beginning(id, address, state, term, index)?;
    SnapshotFile::open(&directory.join("snapshot"))?.save(&snapshot)?;
    let mut log = crate::files::open_log(&directory.join("log"))?;
    let (sender, durable) = mpsc::channel();
    log.vote(vote, Box::new(move |result| drop(sender.send(result))))?;
    durable.recv_timeout(WRITE_TIMEOUT).map_err(io::Error::other)?
}

/// Returns what [`begin`] stores: a snapshot, and a vote that makes the next election use a later term.
///
/// # Errors
///
/// When the snapshot cannot be encoded.
pub fn beginning(id: u64, address: &str, state: &[u8], term: u64, index: u64) -> io::Result<(Vec<u8>, Vote)> {
    let leader = openraft::alias::CommittedLeaderIdOf::<crate::types::Config>::new(term, id);
    let last = LogId::new(leader, index);
    let members = BTreeMap::from([(id, BasicNode::new(address))]);
    let membership = Membership::new(vec![BTreeSet::from([id])], members).map_err(io::Error::other)?;
    let meta = SnapshotMeta { last_log_id: Some(last), last_membership: StoredMembership::new(Some(last), membership) };
    Ok((snapshot::encode(&meta, state)?.0, Vote::new(term, id)))
}
