//! Converts between a directory and a tar archive, as a stream.
//!
//! Containers control the directory, and anybody may have written the archive. So each name is resolved by itself,
//! relative to an open directory, and no symbolic link is followed.
//!
//! The crate `tar` only encodes the fields of headers here. Its reader knows no pax sparse files, splits pax records at
//! newlines in their values, reads extensions of any size into memory, and takes a truncated archive for a complete one.

mod entry;
mod pack;
mod project;
mod reader;
#[cfg(test)]
mod tests;
mod unpack;
mod writer;

use std::{
    fs::File,
    io,
    os::fd::{AsFd, AsRawFd as _},
    path::PathBuf,
};

use crate::walk::MAX_DEPTH;
use entry::TarKind;
pub use pack::pack;
pub use project::unpack_project_files;
pub use unpack::unpack;

/// This extended attribute belongs to the node, not to the data.
const SELINUX_LABEL: &[u8] = b"security.selinux";

/// The first warnings about files, and the number of all.
#[derive(Debug, Default)]
struct FileWarnings {
    first: Vec<String>,
    count: usize,
}

impl FileWarnings {
    const SHOWN: usize = 10;

    fn add(&mut self, path: &[u8], what: &str) {
        self.count += 1;
        if self.count <= Self::SHOWN {
            self.first.push(format!("{}: {what}", shown(path)));
        }
    }

    fn finish(mut self) -> Vec<String> {
        if self.count > Self::SHOWN {
            self.first.push(format!("and {} more", self.count - Self::SHOWN));
        }
        self.first
    }
}

/// Returns a path for a message: at most its last 200 bytes.
fn shown(path: &[u8]) -> String {
    let cut = path.len().saturating_sub(200);
    format!("{}{}", if cut > 0 { "..." } else { "" }, String::from_utf8_lossy(&path[cut..]))
}

/// Adds a file's path to an error.
fn about(path: &[u8], error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", shown(path)))
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

fn too_deep() -> io::Error {
    invalid(&format!("is more than {MAX_DEPTH} directories deep"))
}

/// Returns a path that leads to an open file, whatever its name is by now. If it is a symbolic link, the path leads to
/// the link itself.
pub fn pinned(file: impl AsFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()).into()
}

/// Gives a file, directory or link the owner, mode, times and extended attributes of another one of its kind.
pub fn copy_attributes(from: &File, to: &File) -> io::Result<()> {
    let found = from.metadata()?;
    // Only links are treated differently.
    let kind = if found.is_symlink() { TarKind::Symlink(Vec::new()) } else { TarKind::Directory };
    unpack::set_attributes(to, &pack::describe(from, &found, kind, &mut vec![0; pack::MAX_XATTR])?)
}
