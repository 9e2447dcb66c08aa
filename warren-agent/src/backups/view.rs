//! The mounts through which restic reads volumes. They give the volumes their names in a snapshot.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use rustix::{
    fs::OFlags,
    mount::{MountFlags, MountPropagationFlags, mount_bind, mount_change, mount_remount},
    thread::{UnshareFlags, unshare_unsafe},
};

use super::overlay::{ChangeOverlay, OverlaySide, at, create_mount_point};
use crate::{archive::pinned, disk::open_plainly};

/// A volume's directory, and where restic sees it.
#[derive(Clone)]
pub(super) struct ViewedVolume {
    pub(super) id: String,
    /// Has no link in it.
    pub(super) source: PathBuf,
    /// In the snapshot.
    pub(super) path: String,
    pub(super) target: PathBuf,
}

/// Gives this thread a mount namespace with the volumes, and with an overlay for each if there are any.
pub(super) fn enter(volumes: &[ViewedVolume], overlays: &[ChangeOverlay]) -> io::Result<()> {
    unshare()?;
    for ViewedVolume { source, target, .. } in volumes {
        // A host path may have been of the other kind. Otherwise there is nothing to remove.
        let _ = if source.is_dir() { fs::remove_file(target) } else { fs::remove_dir(target) };
        create_mount_point(target, source.is_dir())?;
        bind(source, target, MountFlags::RDONLY)?;
    }
    for (volume, overlay) in volumes.iter().zip(overlays) {
        for (path, side) in &overlay.mounts {
            let top = match side {
                OverlaySide::Copies => &overlay.copies,
                OverlaySide::Volume => &volume.source,
            };
            bind(&at(top, path), &at(&volume.target, path), MountFlags::RDONLY)?;
        }
    }
    Ok(())
}

/// Gives this thread a mount namespace in which restic can write to `source`, as `target`.
pub(super) fn enter_writable(source: &Path, target: &Path) -> io::Result<()> {
    unshare()?;
    create_mount_point(target, true)?;
    bind(source, target, MountFlags::empty())
}

/// Gives this thread a mount namespace, which ends with the thread and its children.
fn unshare() -> io::Result<()> {
    // SAFETY: the file descriptors stay shared with the other threads.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
    Ok(mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
}

fn bind(source: &Path, target: &Path, flags: MountFlags) -> io::Result<()> {
    let source = open_plainly(source, OFlags::PATH)?;
    mount_bind(pinned(&source), target)?;
    // restic opens files by their paths. A container that swapped a directory for a link at the right moment would
    // lead it to the node's own files.
    Ok(mount_remount(target, flags | MountFlags::BIND | MountFlags::NODEV | MountFlags::NOSYMFOLLOW, "")?)
}
