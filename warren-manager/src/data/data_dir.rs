//! The manager's data directory: a small file beside the Raft data names its format and the manager that it belongs to.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use warren_pki::{Credentials, Role};

/// Directory of a member's key and certificate, in its data directory.
pub const IDENTITY: &str = "identity";
/// The format that this version writes.
const FORMAT: u32 = 5;
/// The oldest format that this version reads.
const OLDEST_FORMAT: u32 = 3;
/// The first format in which certificates have a checksum.
const CHECKED_FORMAT: u32 = 4;
const FILE: &str = "manager.json";
/// Directory of the log and snapshots, in the data directory.
pub(crate) const RAFT: &str = "raft";
/// Directory of pushed images and files, in the data directory.
pub(crate) const BLOBS: &str = "blobs";
/// Directory of saved measurements and events, in the data directory.
pub(crate) const HISTORY: &str = "history";

/// Why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Its format is not supported by this version.
    #[error(
        "the data directory {} has format {found}, this version reads {OLDEST_FORMAT} to {FORMAT}: use the version that wrote it",
        directory.display()
    )]
    Format {
        /// The data directory.
        directory: PathBuf,
        /// Its format.
        found: u32,
    },
    /// A file in it is damaged or missing.
    #[error("{} is damaged: {why}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// It cannot be read or written.
    #[error("the data directory {} cannot be used: {source}", directory.display())]
    Io {
        /// The data directory.
        directory: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

/// Content of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Identity {
    format: u32,
    /// Raft id of the manager that the directory belongs to.
    pub id: u64,
    /// Whether the manager has had a Raft log.
    #[serde(default)]
    pub has_log: bool,
}

/// Only the format, which every version writes.
#[derive(Deserialize)]
struct Format {
    format: u32,
}

/// Reads which manager the directory belongs to; `None` if it belongs to none yet. Upgrades a directory of an earlier
/// format.
///
/// # Errors
///
/// When its format is not supported, or it is damaged or cannot be read.
pub(crate) fn open(directory: &Path) -> Result<Option<Identity>, Error> {
    let io_error = |source| Error::Io { directory: directory.to_owned(), source };
    let path = directory.join(FILE);
    match fs::read(&path) {
        Ok(bytes) => {
            let damaged = |error: serde_json::Error| Error::Damaged { path: path.clone(), why: error.to_string() };
            let Format { format } = serde_json::from_slice(&bytes).map_err(damaged)?;
            if !(OLDEST_FORMAT..=FORMAT).contains(&format) {
                return Err(Error::Format { directory: directory.to_owned(), found: format });
            }
            let identity: Identity = serde_json::from_slice(&bytes).map_err(damaged)?;
            prepare(directory)?;
            if format < CHECKED_FORMAT {
                let path = directory.join(IDENTITY);
                Credentials::add_checksum(&path).map_err(|error| Error::Damaged { path, why: error.to_string() })?;
            }
            if format != FORMAT {
                // Earlier versions must not use the directory after this version has written to it.
                write(directory, &Identity { format: FORMAT, ..identity.clone() })?;
            }
            Ok(Some(identity))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => match fs::exists(directory.join(RAFT)) {
            Ok(true) => {
                let why = format!(
                    "it is missing, but the directory {RAFT} next to it exists: restore the file, or move the whole directory away"
                );
                Err(Error::Damaged { path, why })
            }
            Ok(false) => Ok(None),
            Err(error) => Err(io_error(error)),
        },
        Err(error) => Err(io_error(error)),
    }
}

/// Checks that the directory and the certificate in it belong to the same manager.
///
/// # Errors
///
/// When they do not: one of them is damaged, or was copied from elsewhere.
pub(crate) fn check_owner(directory: &Path, id: u64, credentials: &Credentials) -> Result<(), Error> {
    let owner = credentials.identity();
    if (owner.role, owner.id.as_str()) == (Role::Manager, id.to_string().as_str()) {
        return Ok(());
    }
    let why = format!("it names manager {id}, but the certificate in {IDENTITY} belongs to {owner}");
    Err(Error::Damaged { path: directory.join(FILE), why })
}

/// Returns the id of the manager that the directory belongs to, if it can be read.
pub(crate) fn known_id(directory: &Path) -> Option<u64> {
    let identity: Identity = serde_json::from_slice(&fs::read(directory.join(FILE)).ok()?).ok()?;
    Some(identity.id)
}

/// Creates the directory, accessible only to root. If it exists, removes the access of other users.
///
/// # Errors
///
/// When it cannot be created, or its permissions cannot be changed.
pub(crate) fn prepare(directory: &Path) -> Result<(), Error> {
    // The directory contains the key that decrypts the cluster's secrets.
    let was_open = warren_durable::private_directory(directory);
    if was_open.map_err(|source| Error::Io { directory: directory.to_owned(), source })? {
        tracing::warn!(directory = %directory.display(), "the data directory was accessible to other users than root; its permissions were corrected");
    }
    Ok(())
}

/// Marks the directory as this manager's. All its other files must be written before.
///
/// # Errors
///
/// When it cannot be written.
pub(crate) fn mark_owner(directory: &Path, id: u64) -> Result<(), Error> {
    write(directory, &Identity { format: FORMAT, id, has_log: false })
}

/// Records that the manager has a Raft log: a log that is missing later is an error.
///
/// # Errors
///
/// When it cannot be written.
pub(crate) fn record_has_log(directory: &Path, id: u64) -> Result<(), Error> {
    write(directory, &Identity { format: FORMAT, id, has_log: true })
}

fn write(directory: &Path, identity: &Identity) -> Result<(), Error> {
    let failed = |source| Error::Io { directory: directory.to_owned(), source };
    let identity = serde_json::to_vec_pretty(identity).map_err(|error| failed(error.into()))?;
    warren_durable::replace(&directory.join(FILE), &identity).map_err(failed)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_data_directory_keeps_its_managers_id() {
        let directory = tempfile::tempdir().expect("a directory");
        assert_eq!(open(directory.path()).expect("opens"), None);
        mark_owner(directory.path(), 7).expect("writable");
        assert_eq!(open(directory.path()).expect("opens").map(|identity| identity.id), Some(7));
        assert_eq!(known_id(directory.path()), Some(7));
    }

    #[test]
    fn data_directory_permissions_are_restricted() {
        let directory = tempfile::tempdir().expect("a directory");
        let mode = || fs::metadata(directory.path()).expect("there").permissions().mode() & 0o777;
        let open_to_all = || fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).expect("ours");
        open_to_all();
        prepare(directory.path()).expect("ours");
        assert_eq!(mode(), 0o700);
        mark_owner(directory.path(), 7).expect("writable");
        open_to_all();
        assert!(open(directory.path()).expect("opens").is_some());
        assert_eq!(mode(), 0o700);
    }

    #[test]
    fn an_older_data_directory_is_upgraded() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join(FILE);
        fs::write(&path, r#"{"format": 3, "id": 5}"#).expect("writable");
        assert_eq!(open(directory.path()).expect("opens").map(|identity| identity.id), Some(5));
        let Format { format } = serde_json::from_slice(&fs::read(&path).expect("readable")).expect("JSON");
        assert_eq!(format, FORMAT);
    }

    #[test]
    fn newer_formats_and_damaged_files_are_rejected() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join(FILE);
        fs::write(&path, r#"{"format": 99, "new": {}}"#).expect("writable");
        assert!(matches!(open(directory.path()), Err(Error::Format { found: 99, .. })));
        fs::write(&path, "{").expect("writable");
        assert!(matches!(open(directory.path()), Err(Error::Damaged { .. })));
    }
}
