//! Checks whether file systems respond and have free space. Unmounts and removes paths that may not exist.

use std::{
    fs::File,
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::{
    fs::{CWD, Mode, OFlags, ResolveFlags, openat2},
    io::Errno,
    mount::{UnmountFlags, unmount},
};
use tokio::task::JoinHandle;
use warren_proto::v1;

use crate::mounts;

/// Timeout after which a file system counts as unresponsive.
pub const MAX_WAIT: Duration = Duration::from_secs(5);

/// Unmounts what is mounted on a path, even while it is in use. Returns false if nothing is mounted there, or the path
/// does not exist.
pub fn unmounted(path: &Path) -> io::Result<bool> {
    match unmount(path, UnmountFlags::DETACH) {
        Ok(()) => Ok(true),
        Err(Errno::INVAL | Errno::NOENT) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Opens a path without following a link in any part of it: a container may have made one since it was checked.
pub fn open_plainly(path: &Path, flags: OFlags) -> io::Result<File> {
    Ok(openat2(CWD, path, flags | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::NO_SYMLINKS)?.into())
}

/// Returns the mount points of this process.
pub fn mount_points() -> io::Result<Vec<PathBuf>> {
    Ok(mounts::parse(&mounts::read("/proc/self")?).map(|mount| mount.target.into()).collect())
}

/// Returns a mount point inside a directory, whose path has no link in it.
pub fn mounted_in(directory: &Path) -> io::Result<Option<PathBuf>> {
    Ok(mount_points()?.into_iter().find(|point| point != directory && point.starts_with(directory)))
}

/// Returns the device that has a path, or would have it. Subvolumes of btrfs share a mount, but not a device.
pub fn device_of(path: &Path) -> Option<u64> {
    path.ancestors().find_map(|existing| Some(existing.metadata().ok()?.dev()))
}

/// Treats the removal of something that does not exist as successful.
pub fn removed(outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Returns what is wrong with the file systems of these directories; `None` also when they do not respond in time.
pub async fn disk_trouble(directories: Vec<PathBuf>) -> Option<String> {
    tokio::time::timeout(MAX_WAIT, start_disk_check(directories)).await.ok()?.ok()?
}

/// Starts a check on a thread of its own: a file system that hangs blocks only that thread.
pub fn start_disk_check(directories: Vec<PathBuf>) -> JoinHandle<Option<String>> {
    tokio::task::spawn_blocking(move || directories.iter().find_map(|directory| trouble(directory)))
}

/// Free space that a file system needs, in bytes, or a twentieth of its size if that is less. Below it, images and logs
/// have no room.
const ROOM: u64 = 100 << 20;

/// Whether a directory's file system has free space. True if that cannot be determined: files must only be removed when
/// the disk is known to be full.
pub fn has_room(directory: &Path) -> bool {
    rustix::fs::statvfs(directory).map_or(true, |found| space(&found).2)
}

/// Whether a directory's file system would be close to full after `bytes` more, or is short of inodes.
pub fn is_tight(directory: &Path, bytes: u64) -> bool {
    rustix::fs::statvfs(directory).is_ok_and(|found| {
        let (free, all, _) = space(&found);
        free.saturating_sub(bytes) < 2 * reserve(all) || found.f_favail < found.f_files / 100
    })
}

/// Returns the used and available space of a directory's file system; `None` if it cannot be read.
pub fn usage(directory: &Path) -> Option<v1::DiskSpace> {
    let found = rustix::fs::statvfs(directory).ok()?;
    Some(v1::DiskSpace {
        used_bytes: found.f_blocks.saturating_sub(found.f_bfree).saturating_mul(found.f_frsize),
        available_bytes: found.f_bavail.saturating_mul(found.f_frsize),
    })
}

/// Free space that a file system of this size needs.
fn reserve(all: u64) -> u64 {
    ROOM.min(all / 20)
}

/// Free bytes, all bytes, and whether the free ones suffice.
fn space(found: &rustix::fs::StatVfs) -> (u64, u64, bool) {
    let (free, all) = (found.f_bavail.saturating_mul(found.f_frsize), found.f_blocks.saturating_mul(found.f_frsize));
    (free, all, free >= reserve(all))
}

fn trouble(directory: &Path) -> Option<String> {
    let shown = directory.display();
    let found = match rustix::fs::statvfs(directory) {
        Ok(found) => found,
        Err(error) => return Some(format!("{shown}: {error}")),
    };
    let (free, all, suffices) = space(&found);
    if found.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY) {
        Some(format!("the file system of {shown} is read-only"))
    } else if !suffices {
        Some(format!("the file system of {shown} has {:.1} of {:.1} MB left", free as f64 / 1e6, all as f64 / 1e6))
    } else if found.f_files > 0 && found.f_favail == 0 {
        Some(format!("the file system of {shown} has no inode left"))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_directory_is_reported() {
        assert!(trouble(Path::new("/nonexistent")).is_some());
        // It may be mounted read-only; nothing else can be wrong with it.
        assert!(trouble(Path::new("/proc")).is_none_or(|trouble| trouble.contains("read-only")));
    }
}
