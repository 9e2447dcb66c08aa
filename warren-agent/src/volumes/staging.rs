//! Replaces and discards the directory of a volume atomically, even on power loss.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
};

use rustix::fs::{CWD, RenameFlags, renameat_with, syncfs};
use tempfile::TempDir;

use crate::disk;

pub(crate) const PREFIX: &str = ".transfer-";

/// A private directory beside a volume, for content on its way in or out. Dropping it deletes what it holds.
pub(crate) struct Staging {
    volume: PathBuf,
    directory: TempDir,
    /// Open from the start, so that `syncfs` reports all failed writes.
    parent: File,
}

impl Staging {
    pub(crate) fn new(volume: &Path) -> io::Result<Self> {
        let parent = volume.parent().unwrap_or(volume);
        fs::create_dir_all(parent)?;
        let directory =
            tempfile::Builder::new().prefix(PREFIX).permissions(Permissions::from_mode(0o700)).tempdir_in(parent)?;
        Ok(Self { volume: volume.to_owned(), directory, parent: File::open(parent)? })
    }

    /// Returns a path for anything that is deleted with it.
    pub(crate) fn scratch(&self) -> PathBuf {
        self.directory.path().join("scratch")
    }

    /// Writes what it holds to disk.
    pub(crate) fn sync(&self) -> io::Result<()> {
        Ok(syncfs(&self.parent)?)
    }

    fn content(&self) -> PathBuf {
        self.directory.path().join("content")
    }

    /// Has `fill` write a new directory, which then replaces the volume's. It starts with the old one's owner and mode.
    pub(crate) fn replace<T>(&self, fill: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        let (content, old) = (self.content(), fs::metadata(&self.volume).ok());
        fs::create_dir(&content)?;
        chown(&content, old.as_ref().map(|old| old.uid()), old.as_ref().map(|old| old.gid()))?;
        fs::set_permissions(&content, Permissions::from_mode(old.as_ref().map_or(0o755, |old| old.mode())))?;
        let filled = fill(&content)?;
        self.sync()?;
        let flags = if old.is_some() { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
        renameat_with(CWD, &content, CWD, &self.volume, flags)?;
        self.parent.sync_all()?;
        disk::removed(fs::remove_file(tombstone(&self.volume)))?;
        Ok(filled)
    }
}

/// Replaces a volume's directory with a tombstone that names its new node. Returns where the content now is, for the
/// caller to delete. Needs no free block, because a full disk is a reason to move a volume.
pub(super) fn discard(volume: &Path, moved_to: &str) -> io::Result<PathBuf> {
    let trash = volume.with_file_name(format!("{PREFIX}{:016x}", rand::random::<u64>()));
    disk::removed(fs::remove_file(tombstone(volume)))?;
    std::os::unix::fs::symlink(moved_to, tombstone(volume))?;
    rename(volume, &trash)?;
    Ok(trash)
}

/// Gives a volume's directory another name beside it, durably.
pub(super) fn rename(volume: &Path, to: &Path) -> io::Result<()> {
    fs::rename(volume, to)?;
    File::open(volume.parent().unwrap_or(volume))?.sync_all()
}

/// Returns the path of the link that says where a volume went. Without it, a cluster that is restored from an older
/// backup would start containers on a new, empty directory.
pub(super) fn tombstone(volume: &Path) -> PathBuf {
    volume.with_added_extension("moved")
}

/// Returns the hostname in a volume's tombstone.
pub(super) fn moved_to(volume: &Path) -> Option<String> {
    fs::read_link(tombstone(volume)).ok().map(|hostname| hostname.display().to_string())
}

/// Deletes content that no volume has any more.
pub(super) fn delete(trash: &Path) {
    if let Err(error) = fs::remove_dir_all(trash) {
        tracing::warn!(path = %trash.display(), %error, "leftover of a volume transfer could not be deleted");
    }
}

/// Deletes, in the background, what the transfers of an earlier run have left in a directory.
pub(crate) fn delete_abandoned(directory: &Path) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let abandoned: Vec<_> = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX)).collect();
    if !abandoned.is_empty() {
        std::thread::spawn(move || abandoned.iter().for_each(|entry| delete(&entry.path())));
    }
}
