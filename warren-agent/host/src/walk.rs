//! Walks a directory that containers may change meanwhile.
//!
//! It does not recurse, and resolves no path: its user opens each name relative to the open [`Walk::parent`].

use std::{
    ffi::OsStr,
    io,
    os::{fd::BorrowedFd, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
};

use rustix::{fs::Dir, io::Errno};

/// Deepest nesting of directories. Each level takes a file descriptor while it is read or deleted.
pub const MAX_DEPTH: usize = 512;

/// A walk, depth first, through the directories that its user enters.
#[derive(Debug)]
pub struct Walk {
    open: Vec<Dir>,
    path: PathBuf,
    /// Whether `path` is that of the last open directory, and not of an entry in it.
    has_entered: bool,
}

/// What [`Walk::path`] leads to.
#[derive(Debug)]
pub enum Step {
    /// An entry of any kind.
    Entry,
    /// A directory whose entries have all been visited.
    Left(Dir),
}

impl Walk {
    /// Begins in a directory.
    #[must_use]
    pub fn new(top: Dir) -> Self {
        Self { open: vec![top], path: PathBuf::new(), has_entered: true }
    }

    /// Goes on; `None` after it has left the top.
    pub fn step(&mut self) -> io::Result<Option<Step>> {
        if !std::mem::take(&mut self.has_entered) {
            self.path.pop();
        }
        while let Some(entry) = self.open.last_mut().and_then(Dir::read).transpose()? {
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." {
                self.path.push(name);
                return Ok(Some(Step::Entry));
            }
        }
        Ok(self.open.pop().map(Step::Left))
    }

    /// Goes on inside the current entry, which is `directory`.
    pub fn enter(&mut self, directory: Dir) -> io::Result<()> {
        if self.is_too_deep() {
            return Err(io::Error::other(format!("it is more than {MAX_DEPTH} directories deep")));
        }
        self.open.push(directory);
        self.has_entered = true;
        Ok(())
    }

    pub(crate) fn is_too_deep(&self) -> bool {
        self.open.len() > MAX_DEPTH
    }

    /// Returns the path of the current step, relative to the top.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the name of the current entry.
    #[must_use]
    pub fn name(&self) -> &OsStr {
        self.path.file_name().unwrap_or_default()
    }

    /// Returns the directory that has the current entry.
    pub fn parent(&self) -> Result<BorrowedFd<'_>, Errno> {
        self.open.last().ok_or(Errno::BADF)?.fd()
    }
}
