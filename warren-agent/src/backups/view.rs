//! The mounts through which restic reads volumes. They give the volumes their names in a snapshot.

use std::{fs, io, path::PathBuf};

use rustix::{
    mount::{MountFlags, MountPropagationFlags, mount_bind, mount_change, mount_remount},
    thread::{UnshareFlags, unshare_unsafe},
};

/// A volume's directory, and where restic sees it.
#[derive(Clone)]
pub(super) struct ViewedVolume {
    pub(super) id: String,
    pub(super) source: PathBuf,
    pub(super) target: PathBuf,
}

/// Gives this thread a mount namespace with the volumes, which ends with the thread and its children.
pub(super) fn enter(volumes: &[ViewedVolume]) -> io::Result<()> {
    // SAFETY: the file descriptors stay shared with the other threads.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    for ViewedVolume { source, target, .. } in volumes {
        fs::create_dir_all(target)?;
        mount_bind(source, target)?;
        // restic opens files by their paths. A container that swapped a directory for a link at the right moment
        // would get the node's own files into its backup.
        let flags = MountFlags::BIND | MountFlags::RDONLY | MountFlags::NODEV | MountFlags::NOSYMFOLLOW;
        mount_remount(target, flags, "")?;
    }
    Ok(())
}
