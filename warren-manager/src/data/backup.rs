//! Backups of the cluster's state, restoring a cluster from one, and recovering a cluster with a single manager when
//! the majority is permanently lost.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};
use warren_pki::{Authority, Credentials, Identity, Request, Role};
use warren_raft::offline::{self, Held, LogEnd};
use warren_spec::Stack;

use crate::{
    clock::Timestamp,
    data::{
        data_dir::{self, IDENTITY, RAFT},
        formation,
    },
    state::{Actor, Change, Event, Machine, Manager, Origin, State, Transaction},
    trust::{
        founding::CERTIFICATE_LIFETIME,
        vault::{self, StoredKey, UnlockKey, Vault},
    },
};

const KIND: &[u8; 8] = b"WRNBKUP1";
const COMPRESSION_LEVEL: i32 = 3;

/// Why a backup, restore or recovery failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file is not a backup, or is damaged.
    #[error("the backup {} cannot be used: {why}", path.display())]
    Backup {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// restic has failed.
    #[error(transparent)]
    Restic(#[from] warren_restic::Error),
    /// A repository has no usable backup.
    #[error("{0}")]
    Repository(String),
    /// The Raft log or snapshot cannot be used.
    #[error("the log and snapshot in {} cannot be used: {source}", path.display())]
    Raft {
        /// Their directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The manager has never started, so it has no state to recover.
    #[error("nothing to recover: this manager has never started (no Raft log in {})", .0.display())]
    NeverStarted(PathBuf),
    /// A running manager uses the directory.
    #[error("a running manager uses {}: stop it first", .0.display())]
    Runs(PathBuf),
    /// The directory belongs to no manager.
    #[error("{} is not a manager's data directory", .0.display())]
    NotADataDirectory(PathBuf),
    /// The cluster has no certificate authority (CA).
    #[error("the cluster has no CA to sign a manager's certificate")]
    NoAuthority,
    /// The data directory could not be set up.
    #[error(transparent)]
    Formation(#[from] formation::Error),
    /// A key or certificate cannot be used.
    #[error(transparent)]
    Pki(#[from] warren_pki::Error),
    /// The key-encryption key (KEK) of secrets cannot be used.
    #[error(transparent)]
    Vault(#[from] vault::Error),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] data_dir::Error),
}

/// Description of a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct About {
    /// The cluster's id.
    pub cluster_id: String,
    /// Index of the last log entry in it.
    pub revision: u64,
    /// When it was created.
    pub created_at: Timestamp,
    /// The version of Warren that created it.
    pub version: String,
    /// What a scheduled backup is known to lack.
    #[serde(skip)]
    pub warnings: Vec<String>,
    /// The key-encryption key (KEK) of the secrets in it, locked if autolock was on. If it is not locked, anyone with
    /// the file can decrypt the secrets.
    pub(super) key: StoredKey,
}

/// Returns the cluster's unlock key; `None` if autolock is off.
pub(crate) fn unlock_key(state: &State, vault: &Vault) -> Result<Option<UnlockKey>, vault::Error> {
    let cluster = state.cluster();
    let lock = cluster.and_then(|cluster| Some((&cluster.id, cluster.lock.as_ref()?)));
    lock.map(|(id, sealed)| vault.open_unlock_key(id, sealed)).transpose()
}

/// Encodes a state as a backup file.
pub(crate) fn encode(state: &State, vault: &Vault, now: Timestamp) -> io::Result<Vec<u8>> {
    let unlock = unlock_key(state, vault).map_err(io::Error::other)?;
    let about = About {
        cluster_id: state.cluster().map(|cluster| cluster.id.clone()).unwrap_or_default(),
        revision: state.revision(),
        created_at: now,
        version: warren_telemetry::build::LONG_VERSION.to_owned(),
        warnings: Vec::new(),
        key: vault.stored(unlock.as_ref()).map_err(io::Error::other)?,
    };
    let state = zstd::encode_all(state.to_bytes()?.as_slice(), COMPRESSION_LEVEL)?;
    Ok(warren_durable::pack(KIND, &serde_json::to_vec(&about)?, &state))
}

pub(super) fn decode(bytes: &[u8]) -> Result<(About, State), String> {
    let (about, state) = warren_durable::unpack(KIND, bytes).map_err(|damage| damage.to_string())?;
    let about = serde_json::from_slice(about).map_err(|error| error.to_string())?;
    let state = zstd::decode_all(state).and_then(|state| State::from_bytes(&state));
    Ok((about, state.map_err(|error| error.to_string())?))
}

/// Checks that a backup is complete and undamaged, and returns its description.
///
/// # Errors
///
/// When the file cannot be read, is incomplete or is damaged.
pub fn check(file: &Path) -> Result<About, Error> {
    read(file).map(|(about, _)| about)
}

fn read(file: &Path) -> Result<(About, State), Error> {
    let unusable = |why: String| Error::Backup { path: file.to_owned(), why };
    let bytes = fs::read(file).map_err(|error| unusable(error.to_string()))?;
    decode(&bytes).map_err(unusable)
}

/// Manager ids to skip after a restore or recovery: they may have been assigned after the backup, or by the lost
/// managers.
const NUMBERS_SKIPPED: u64 = 100;

/// Prepares a state for a world that has gone on without it: tokens may have been revoked, operators removed, manager ids
/// assigned, volumes created or moved, and jobs run.
fn allow_for_lost_changes(state: &mut State, now: Timestamp) {
    state.revoke_tokens_and_operators();
    state.skip_managers(NUMBERS_SKIPPED);
    state.forget_transfers();
    state.await_inventories();
    state.skip_possible_runs(now);
    state.skip_due_backups(now);
}

/// Makes `manager` the only manager in the state, and records an event of this kind.
fn set_only_manager(state: &mut State, manager: Manager, kind: &str, message: String) {
    let address = format!("the data directory of {}", manager.hostname);
    let others: Vec<u64> = state.managers().map(|known| known.id).filter(|id| *id != manager.id).collect();
    let known_as = state.manager(manager.id).map(|known| known.voter);
    let mut changes: Vec<_> = others.into_iter().map(|id| Change::RemoveManager { id }).collect();
    let at = manager.created_at;
    match known_as {
        None => changes.push(Change::AdmitManager(manager)),
        Some(false) => changes.push(Change::SetManager { id: manager.id, voter: true }),
        Some(true) => {}
    }
    let actor = Actor { id: "root".to_owned(), role: "admin".to_owned(), address };
    let origin = Origin { actor, at };
    let index = state.revision() + 1;
    let id = state.cluster().map(|cluster| cluster.id.clone()).unwrap_or_default();
    let message = format!("{message}; earlier join tokens and operators are no longer valid");
    let (kind, name) = (kind.to_owned(), String::new());
    state.record(Event { revision: index, kind, id, stack: Stack::DEFAULT, name, message, origin: origin.clone() });
    let transaction = Transaction { origin: Some(origin), changes, ..Transaction::default() };
    // Cannot be rejected: the changes were derived from this state.
    let _ = state.apply(index, &transaction);
}

fn now() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

/// Turns the state of a backup into that of the restored cluster. Returns the id of its only manager.
pub fn revive(state: &mut State, hostname: &str, now: Timestamp) -> u64 {
    allow_for_lost_changes(state, now);
    state.fork_lineage(now);
    let id = state.next_manager();
    let manager = Manager { id, hostname: hostname.to_owned(), created_at: now, voter: true };
    let words = format!("from a backup of revision {}, with manager {id}", state.revision());
    set_only_manager(state, manager, "cluster.restored", words);
    id
}

/// Restores a backup into a directory, for a manager that is the only one of the cluster. The previous managers are
/// removed. Nodes remain members.
///
/// # Errors
///
/// When the directory belongs to a manager, the backup cannot be used, or the unlock key is missing or wrong.
pub fn restore(
    directory: &Path,
    file: &Path,
    hostname: &str,
    address: &str,
    unlock: Option<&UnlockKey>,
) -> Result<(About, u64), Error> {
    install(directory, read(file)?, hostname, address, unlock)
}

/// Sets up a directory with the state of a backup.
pub(super) fn install(
    directory: &Path,
    (about, mut state): (About, State),
    hostname: &str,
    address: &str,
    unlock: Option<&UnlockKey>,
) -> Result<(About, u64), Error> {
    formation::check_free(directory)?;
    let vault = about.key.open(unlock)?;
    let cluster = state.cluster().cloned().ok_or(Error::NoAuthority)?;
    let sealed = cluster.authority.as_ref().ok_or(Error::NoAuthority)?;
    let authority = Authority::from_pem(&sealed.certificate, &vault.open_authority(&cluster.id, &sealed.key)?)?;
    let id = revive(&mut state, hostname, now());
    let index = state.revision();

    let request = Request::new()?;
    let identity = Identity { cluster: cluster.id.clone(), role: Role::Manager, id: id.to_string() };
    let certificate = authority.sign(request.pem(), &identity, SystemTime::now(), CERTIFICATE_LIFETIME)?;
    let authorities = cluster.authorities();
    Credentials::create(&directory.join(IDENTITY), &request.key_pem(), &certificate, &authorities)?;
    vault.keep(directory, unlock_key(&state, &vault)?.as_ref())?;
    let (path, made) = (directory.join(RAFT), directory.join("raft.restored"));
    // An interrupted restore may have left this directory.
    let begun = remove(&made).and_then(|()| offline::begin(&made, id, address, &state.to_bytes()?, 1, index));
    begun.and_then(|()| fs::rename(&made, &path)).map_err(|source| Error::Raft { path, source })?;
    data_dir::mark_owner(directory, id)?;
    Ok((about, id))
}

fn set_aside(path: &Path, elsewhere: &Path) -> io::Result<()> {
    match fs::rename(path, elsewhere) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The data of a stopped manager. No manager can start with this data while the value exists.
#[derive(Debug)]
pub struct StoppedManager {
    /// The manager's id.
    pub id: u64,
    /// How far its log reaches, and the members according to it.
    pub log_end: LogEnd,
    state: State,
    _held: Held,
}

/// Reads the data of a stopped manager.
///
/// # Errors
///
/// When the directory belongs to no manager, a running manager uses it, or its content cannot be read.
pub fn read_stopped_manager(directory: &Path) -> Result<StoppedManager, Error> {
    let identity = data_dir::open(directory)?.ok_or_else(|| Error::NotADataDirectory(directory.to_owned()))?;
    let (mut machine, view) = Machine::new();
    let path = directory.join(RAFT);
    let (log_end, held) = offline::read(&path, &mut machine).map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => Error::Runs(directory.to_owned()),
        // A manager that has started has had a log: if it is missing, its data is damaged.
        io::ErrorKind::NotFound if !identity.has_log => Error::NeverStarted(path),
        _ => Error::Raft { path, source },
    })?;
    let state = view.borrow().clone();
    Ok(StoppedManager { id: identity.id, log_end, state, _held: held })
}

impl StoppedManager {
    /// Returns the state after all entries of its log, including those that may not be committed.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Whether it is already the cluster's only member.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        matches!(self.log_end.members.as_slice(), [only] if only.id == self.id && only.voter)
    }

    /// Recovers the cluster with this manager as the only one. Keeps the previous Raft data in another directory, and
    /// returns its path.
    ///
    /// # Errors
    ///
    /// When the directory cannot be written.
    pub fn recover_alone(mut self, directory: &Path, hostname: &str) -> Result<PathBuf, Error> {
        let at = now();
        let manager = Manager { id: self.id, hostname: hostname.to_owned(), created_at: at, voter: true };
        allow_for_lost_changes(&mut self.state, at);
        let words = format!("with manager {} alone, from log entry {}", self.id, self.log_end.last_index);
        set_only_manager(&mut self.state, manager, "cluster.recovered", words);
        let own = self.log_end.members.iter().find(|member| member.id == self.id);
        let address = own.map(|own| own.address.clone()).unwrap_or_default();
        let path = directory.join(RAFT);
        let (made, before) =
            (directory.join("raft.recovered"), directory.join(format!("raft.before-recovery-{}", at.0)));
        let failed = |source| Error::Raft { path: path.clone(), source };
        // Do not delete what an interrupted recovery left: it may be the only copy of the data.
        let left = set_aside(&made, &directory.join(format!("raft.left-over-{}", at.0)));
        let begun = left.and_then(|()| {
            let index = self.log_end.last_index.max(self.state.revision()) + 1;
            offline::begin(&made, self.id, &address, &self.state.to_bytes()?, self.log_end.term, index)
        });
        begun.map_err(failed)?;
        // Exchanged atomically, so that there is always a log: a manager that starts without one would assume that it
        // never had one.
        let exchanged = renameat_with(CWD, &made, CWD, &path, RenameFlags::EXCHANGE).map_err(io::Error::from);
        exchanged.and_then(|()| fs::rename(&made, &before)).map_err(failed)?;
        fs::File::open(directory).and_then(|directory| directory.sync_all()).map_err(failed)?;
        Ok(before)
    }
}

impl About {
    /// Returns how long ago the backup was created.
    #[must_use]
    pub fn age(&self) -> Duration {
        now().since(self.created_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::fixtures::{apply, founded, put, service};

    #[test]
    fn a_backup_contains_the_state_and_detects_damage() {
        let mut state = founded();
        apply(&mut state, [put(service("web", "web", 3))]);
        let vault = Vault::ephemeral().expect("a vault");
        let bytes = encode(&state, &vault, Timestamp(1)).expect("encodes");
        let (about, read) = decode(&bytes).expect("decodes");
        assert_eq!((about.revision, about.cluster_id.as_str()), (state.revision(), "cluster"));
        assert_eq!(read.to_bytes().expect("bytes"), state.to_bytes().expect("bytes"));
        assert_eq!(about.key.open(None).expect("open").key(), vault.key());
        for cut in [0, 7, bytes.len() / 2, bytes.len() - 1] {
            assert!(decode(&bytes[..cut]).is_err(), "cut at {cut}");
        }
        let mut other = bytes.clone();
        other[bytes.len() / 2] ^= 1;
        assert_eq!(decode(&other).expect_err("is damaged"), "its checksum does not match");
    }

    #[test]
    fn a_recovered_cluster_has_only_one_manager() {
        let mut state = founded();
        let manager = |id| Manager { id, hostname: format!("m{id}"), created_at: Timestamp(1), voter: id != 2 };
        apply(&mut state, (1..=3).map(|id| Change::AdmitManager(manager(id))));
        let mut alone = state.clone();
        set_only_manager(&mut alone, manager(2), "cluster.recovered", "alone".to_owned());
        let left: Vec<_> = alone.managers().map(|manager| (manager.id, manager.voter)).collect();
        assert_eq!((left, alone.next_manager()), (vec![(2, true)], 4));
        let mut events = alone.events().map(|event| (event.kind.as_str(), event.message.as_str()));
        assert!(
            events.any(|event| event.0 == "cluster.recovered" && event.1.starts_with("alone; earlier join tokens"))
        );
        let mut restored = state;
        let next = restored.next_manager();
        set_only_manager(&mut restored, manager(next), "cluster.restored", String::new());
        let left: Vec<_> = restored.managers().map(|manager| manager.id).collect();
        assert_eq!((left, restored.next_manager()), (vec![4], 5));
    }
}
