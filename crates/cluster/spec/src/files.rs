//! The blob of a mounted file or directory: an uncompressed tar archive, which the client packs and nodes unpack.

use std::path::Path;

/// Name of the only top-level entry, which is the file or directory.
pub const ROOT: &str = "content";
/// Maximum size of all files together, in bytes. Each container gets a copy of them before it starts.
pub const MAX_BYTES: u64 = 256 << 20;
/// Maximum number of files, directories and links.
pub const MAX_ENTRIES: usize = 100_000;
/// Beginning of the id of a written copy. No volume's id has it, so a node cannot pass one off as the other.
pub const COPY_ID_PREFIX: &str = "copy-";

/// Files that only the data directory of a database server has.
pub const DATABASE_MARKERS: [&str; 5] = ["PG_VERSION", "ibdata1", "aria_log_control", "WiredTiger", "mastlog.ldf"];

/// Whether a file is named like a database of SQLite or a similar library.
#[must_use]
pub fn is_database_file(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    ["db", "db3", "sqlite", "sqlite3"].iter().any(|usual| extension.eq_ignore_ascii_case(usual))
}
