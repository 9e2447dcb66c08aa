//! Recognises, by their names, the files that old and new containers cannot simply share.

use std::{fs::Metadata, path::Path};

use warren_spec::files::{DATABASE_MARKERS, is_database_file};

/// Whether a file stands for a running process, so that another one that finds it would not start: a PID file, a socket
/// or a pipe.
pub(super) fn is_of_a_process(path: &Path, found: &Metadata) -> bool {
    match found.is_file() {
        true => path.extension().is_some_and(|extension| extension == "pid"),
        false => !found.is_dir() && !found.is_symlink(),
    }
}

/// Whether a file is part of a database.
pub(super) fn is_of_a_database(path: &Path) -> bool {
    is_database_file(journaled(path).unwrap_or(path)) || marks_a_database(path)
}

/// Whether a file's whole directory is a database. `LOCK` is that of `LevelDB` and its relatives.
pub(super) fn marks_a_database(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    name == "LOCK" || DATABASE_MARKERS.iter().any(|marker| name == *marker)
}

/// Returns the SQLite database that a file is a journal of.
pub(super) fn journaled(path: &Path) -> Option<&Path> {
    ["-wal", "-shm", "-journal"].iter().find_map(|suffix| path.to_str()?.strip_suffix(suffix)).map(Path::new)
}
