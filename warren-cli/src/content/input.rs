//! Reads the files that commands name.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use crate::error::Error;

/// Whether a path is `-`, which stands for standard input.
pub(crate) fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Reads a file or standard input, if it has at most `limit` bytes.
pub(crate) fn read(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    if is_stdin(path) { warren_input::read(io::stdin(), limit) } else { warren_input::read(File::open(path)?, limit) }
}

/// Reads a text that must not be empty.
pub(crate) fn text_of(path: PathBuf, read: impl FnOnce(&Path) -> io::Result<Vec<u8>>) -> Result<String, Error> {
    let text = read(&path).and_then(|bytes| warren_input::decode(&bytes).map_err(io::Error::other));
    let text = text.and_then(|text| if text.is_empty() { Err(io::Error::other("it is empty")) } else { Ok(text) });
    text.map_err(|source| Error::File { path, source })
}
