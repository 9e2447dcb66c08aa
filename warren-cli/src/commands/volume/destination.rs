//! Where a backup is written.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use tempfile::NamedTempFile;

/// A file that only a complete backup replaces, or a stream.
pub(super) enum BackupDestination {
    /// The draft has mode 0600, and is deleted when it is dropped.
    File { draft: NamedTempFile, path: PathBuf },
    /// Standard output, a pipe or a device.
    Stream(File),
}

impl BackupDestination {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        if path == "-" {
            return Ok(Self::Stream(io::stdout().as_fd().try_clone_to_owned()?.into()));
        }
        let path = match fs::metadata(path) {
            Ok(found) if found.is_file() => fs::canonicalize(path)?,
            Ok(_) => return File::options().write(true).open(path).map(Self::Stream),
            Err(_) => std::path::absolute(path)?,
        };
        let directory = fs::canonicalize(path.parent().unwrap_or(&path))?;
        let draft = tempfile::Builder::new().prefix(".warren-").suffix(".partial").tempfile_in(directory)?;
        Ok(Self::File { draft, path })
    }

    pub(super) fn write(&mut self, data: &[u8]) -> io::Result<()> {
        match self {
            Self::File { draft, .. } => draft.as_file_mut().write_all(data),
            Self::Stream(stream) => stream.write_all(data),
        }
    }

    /// Makes the backup durable under its name.
    pub(super) fn commit(self) -> io::Result<()> {
        let Self::File { draft, path } = self else { return Ok(()) };
        draft.as_file().sync_all()?;
        draft.persist(&path)?;
        File::open(path.parent().unwrap_or(&path))?.sync_all()
    }
}
