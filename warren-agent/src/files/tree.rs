//! Lists and changes a file or directory that containers change at the same time. Each path is resolved by the kernel
//! below an open directory, and no symbolic link is followed.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, File, Metadata},
    io,
    os::unix::fs::{MetadataExt as _, fchown, lchown, symlink},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{CWD, Mode, OFlags, RenameFlags, ResolveFlags, openat2, renameat_with},
    io::Errno,
};

use crate::{archive::pinned, disk};

/// Everything in a tree, by its path from the top. The top itself has the empty path, and each directory comes before
/// its content.
pub(super) type Listing = BTreeMap<PathBuf, Metadata>;

/// A file or directory, in a directory that no container can reach.
#[derive(Debug)]
pub(super) struct Tree {
    parent: File,
    top: PathBuf,
}

/// A name in an open directory.
struct Location {
    directory: File,
    name: OsString,
}

/// What to do about a file that is in the way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Existing {
    Replace,
    Keep,
}

/// Whether an operation has failed because something else is at a path, or nothing is, rather than for the disk's sake.
fn is_conflict(error: &io::Error) -> bool {
    let conflicts = [Errno::NOENT, Errno::EXIST, Errno::NOTDIR, Errno::ISDIR, Errno::LOOP, Errno::NOTEMPTY];
    Errno::from_io_error(error).is_some_and(|errno| conflicts.contains(&errno))
}

/// Turns a conflict into `None`.
pub(super) fn unless_conflict<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if is_conflict(&error) => Ok(None),
        other => other.map(Some),
    }
}

impl Location {
    /// Returns a path to it, which is valid as long as this value is.
    fn path(&self) -> PathBuf {
        pinned(&self.directory).join(&self.name)
    }
}

impl Tree {
    /// Opens the tree at a path, of which only the parent must exist.
    pub(super) fn at(path: &Path) -> io::Result<Self> {
        let parent = File::open(path.parent().unwrap_or(path))?;
        Ok(Self { parent, top: path.file_name().unwrap_or_default().into() })
    }

    pub(super) fn list(&self) -> io::Result<Listing> {
        let top = fs::symlink_metadata(pinned(&self.parent).join(&self.top))?;
        let mut unread = Vec::from_iter(top.is_dir().then(PathBuf::new));
        let mut listing = Listing::from([(PathBuf::new(), top)]);
        while let Some(path) = unread.pop() {
            let Some(directory) = unless_conflict(self.open(&path, OFlags::DIRECTORY))? else { continue };
            for entry in fs::read_dir(pinned(&directory))? {
                let entry = entry?;
                let Some(found) = unless_conflict(entry.metadata())? else { continue };
                let path = path.join(entry.file_name());
                unread.extend(found.is_dir().then(|| path.clone()));
                listing.insert(path, found);
            }
        }
        Ok(listing)
    }

    /// Removes a file or an empty directory.
    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        let location = self.locate(path)?;
        match fs::remove_file(location.path()) {
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => fs::remove_dir(location.path()),
            removed => removed,
        }
    }

    /// Gives a directory the owner and mode of `like`, and creates it if necessary.
    pub(super) fn put_directory(&self, path: &Path, like: &Metadata) -> io::Result<()> {
        unless_conflict(fs::create_dir(self.locate(path)?.path()))?;
        let directory = self.open(path, OFlags::DIRECTORY)?;
        fchown(&directory, Some(like.uid()), Some(like.gid()))?;
        directory.set_permissions(like.permissions())
    }

    /// Makes the file at `path` in another tree appear at `to` in this one, in one step. On one file system it is the same
    /// file, so that both trees see later writes to it.
    pub(super) fn put_file(&self, to: &Path, (from, path): (&Self, &Path), existing: Existing) -> io::Result<()> {
        let destination = self.locate(to)?;
        let draft = pinned(&self.parent).join(format!(".carried-{:016x}", rand::random::<u64>()));
        let drafted = match fs::hard_link(from.locate(path)?.path(), &draft) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => from.copy_file(path, &draft),
            linked => linked,
        };
        let flags = if existing == Existing::Keep { RenameFlags::NOREPLACE } else { RenameFlags::empty() };
        let placed = drafted.and_then(|()| Ok(renameat_with(CWD, &draft, CWD, destination.path(), flags)?));
        placed.and(disk::removed(fs::remove_file(&draft)))
    }

    pub(super) fn set_owner(&self, path: &Path, (uid, gid): (u32, u32)) -> io::Result<()> {
        lchown(self.locate(path)?.path(), Some(uid), Some(gid))
    }

    /// Waits until all changes are on disk.
    pub(super) fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(&self.parent)?)
    }

    fn copy_file(&self, path: &Path, to: &Path) -> io::Result<()> {
        // Not opened for reading yet: it may be a pipe or a device by now.
        let source = self.open(path, OFlags::PATH | OFlags::NOFOLLOW)?;
        let found = source.metadata()?;
        if found.is_file() {
            fs::copy(pinned(&source), to)?;
            File::open(to)?.set_modified(found.modified()?)?;
        } else if found.is_symlink() {
            symlink(fs::read_link(self.locate(path)?.path())?, to)?;
        } else {
            return Err(Errno::NOENT.into());
        }
        lchown(to, Some(found.uid()), Some(found.gid()))
    }

    fn locate(&self, path: &Path) -> io::Result<Location> {
        Ok(match path.parent().zip(path.file_name()) {
            Some((parent, name)) => {
                Location { directory: self.open(parent, OFlags::DIRECTORY)?, name: name.to_owned() }
            }
            None => Location { directory: self.parent.try_clone()?, name: self.top.clone().into() },
        })
    }

    fn open(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let path: PathBuf = self.top.iter().chain(path).collect();
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        Ok(openat2(&self.parent, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve)?.into())
    }
}
