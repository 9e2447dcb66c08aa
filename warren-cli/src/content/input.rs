//! Reads the files that commands name.

use std::{fs::File, io, path::Path};

/// Whether a path is `-`, which stands for standard input.
pub(crate) fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Reads a file or standard input, if it has at most `limit` bytes.
pub(crate) fn read(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    if is_stdin(path) { warren_input::read(io::stdin(), limit) } else { warren_input::read(File::open(path)?, limit) }
}
