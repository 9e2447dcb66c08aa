//! A file or directory of the node in backups. Only its content is replaced: it may be a mount point, and the policy
//! need not allow writes beside it. Containers can reach it, so nothing here follows a link.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use rustix::fs::{Mode, OFlags, openat, renameat, syncfs};
use warren_restic::Repository;
use warren_spec::Policy;

use crate::{
    archive::{copy_attributes, pinned},
    disk::{self, device_of, open_plainly},
    volumes::{STAGING_PREFIX, create_directories, permitted},
};

/// A path without links that the node's policy allows. It need not exist.
pub(super) struct HostPath(pub(super) PathBuf);

/// A directory for content on its way in or out. Dropping it deletes it.
pub(super) struct HostStaging {
    pub(super) path: PathBuf,
    parent: File,
}

// === impl HostPath ===

impl HostPath {
    /// `own` is a directory of the agent.
    pub(super) fn check(source: &str, policy: &Policy, own: &Path, repository: &Repository) -> io::Result<Self> {
        let path = permitted(Path::new(source), policy).map_err(io::Error::other)?;
        if own.starts_with(&path) {
            return Err(io::Error::other("it contains the agent's data directory"));
        }
        if repository.directory().is_some_and(|directory| directory.starts_with(&path) || path.starts_with(directory)) {
            return Err(io::Error::other("it has files of the repository: exclude it, or move the repository"));
        }
        match disk::mounted_in(&path)? {
            Some(point) => Err(io::Error::other(format!("another file system is mounted on {}", point.display()))),
            None => Ok(Self(path)),
        }
    }

    pub(super) fn has_files(&self) -> io::Result<bool> {
        match self.0.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Ok(found) if found.is_dir() => Ok(entries(&self.0)?.iter().any(|name| !is_staging(name))),
            found => Ok(found?.len() > 0),
        }
    }

    /// Whether its content can go to and from `own`: a file is copied, and the entries of a directory are renamed.
    pub(super) fn is_near(&self, own: &Path) -> io::Result<bool> {
        let points = disk::mount_points()?;
        let file_system = |path: &Path| (points.iter().filter(|point| path.starts_with(point)).max(), device_of(path));
        Ok(self.0.is_file() || file_system(&self.0) == file_system(own))
    }

    /// Returns a place for the download: if possible in `own`, out of the containers' sight.
    pub(super) fn stage(&self, own: &Path) -> io::Result<HostStaging> {
        if self.is_near(own)? {
            return HostStaging::new(own);
        }
        create_directories(&self.0)?;
        HostStaging::new(&self.0)
    }

    /// Checks that it can take the `restored` file or directory.
    pub(super) fn check_kind(&self, restored: &Path) -> io::Result<()> {
        // A container that starts without its file gets an empty directory.
        let is_vacant = !self.0.exists() || (self.0.is_dir() && !self.has_files()?);
        if is_vacant || self.0.metadata()?.file_type() == restored.metadata()?.file_type() {
            return Ok(());
        }
        Err(io::Error::other("it is another kind of file than in the backup: move it away"))
    }

    /// Gives it the `restored` content, and keeps the old one as `displaced`. That is not one step, but can be repeated.
    pub(super) fn replace(&self, restored: &Path, staging: HostStaging, displaced: Option<&Path>) -> io::Result<()> {
        let new = open_plainly(restored, OFlags::NONBLOCK)?;
        let target = if new.metadata()?.is_dir() {
            self.replace_entries(&new, staging, displaced)?
        } else {
            drop(staging);
            if let Some(displaced) = displaced {
                fs::copy(pinned(&open_plainly(&self.0, OFlags::PATH)?), displaced)?;
                File::open(displaced)?.sync_all()?;
            }
            self.overwrite(&new)?
        };
        Ok(syncfs(target)?)
    }

    fn replace_entries(&self, new: &File, staging: HostStaging, displaced: Option<&Path>) -> io::Result<File> {
        create_directories(&self.0)?;
        let target = open_plainly(&self.0, OFlags::DIRECTORY)?;
        let modified = new.metadata()?.modified()?;
        let old = displaced.map_or_else(|| staging.path.join("old"), Path::to_owned);
        create_directories(&old)?;
        let old = open_plainly(&old, OFlags::DIRECTORY)?;

        for name in entries(&pinned(&target))?.iter().filter(|name| *name != staging.name()) {
            if let Err(error) = renameat(&target, name, &old, name) {
                // It may be immutable, and then no attempt will succeed.
                entries(&pinned(&old))?.iter().try_for_each(|moved| renameat(&old, moved, &target, moved))?;
                return Err(io::Error::other(format!("cannot replace {}: {error}", name.display())));
            }
        }
        for name in entries(&pinned(new))?.iter().filter(|name| !is_staging(name)) {
            renameat(new, name, &target, name)?;
        }
        copy_attributes(new, &target)?;
        // Before containers can see it.
        drop(staging);
        target.set_modified(modified)?;
        Ok(target)
    }

    fn overwrite(&self, mut new: &File) -> io::Result<File> {
        let (parent, name) = self.0.parent().zip(self.0.file_name()).ok_or(io::ErrorKind::IsADirectory)?;
        create_directories(parent)?;
        let parent = open_plainly(parent, OFlags::DIRECTORY)?;
        if self.0.is_dir() && !self.has_files()? {
            fs::remove_dir_all(pinned(&parent).join(name))?;
        }
        let flags =
            OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut target = File::from(openat(&parent, name, flags, Mode::RUSR)?);
        io::copy(&mut new, &mut target)?;
        copy_attributes(new, &target)?;
        Ok(target)
    }
}

// === impl HostStaging ===

impl HostStaging {
    fn new(directory: &Path) -> io::Result<Self> {
        let path = directory.join(format!("{STAGING_PREFIX}warren-{:016x}", rand::random::<u64>()));
        let staging = Self { path, parent: open_plainly(directory, OFlags::DIRECTORY)? };
        let pinned = pinned(&staging.parent).join(staging.name());
        DirBuilder::new().mode(0o700).create(&pinned)?;
        // All restored files would inherit it. It fails if there is none.
        let _ = rustix::fs::lremovexattr(&pinned, c"system.posix_acl_default");
        Ok(staging)
    }

    fn name(&self) -> &OsStr {
        self.path.file_name().unwrap_or_default()
    }
}

impl Drop for HostStaging {
    fn drop(&mut self) {
        if let Err(error) = disk::removed(fs::remove_dir_all(pinned(&self.parent).join(self.name()))) {
            tracing::warn!(path = %self.path.display(), %error, "leftover of a restore could not be deleted");
        }
    }
}

fn is_staging(name: &OsStr) -> bool {
    name.to_string_lossy().starts_with(&format!("{STAGING_PREFIX}warren-"))
}

/// Lists a directory, without what belongs to its file system.
fn entries(directory: &Path) -> io::Result<Vec<OsString>> {
    let names = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name()));
    names.filter(|name| !name.as_ref().is_ok_and(|name| name == "lost+found")).collect()
}
