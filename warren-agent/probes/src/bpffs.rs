//! The BPF file system that the pins are on.

use std::{
    fs,
    os::{fd::OwnedFd, unix::fs::DirBuilderExt as _},
    path::Path,
};

use rustix::fs::{FlockOperation, Mode, OFlags};

use super::Error;

/// Mounts bpffs at its usual mount point, unless the directory for pins is on bpffs already.
pub(super) fn mount_bpffs(pin_dir: &Path) -> Result<(), Error> {
    const BPF_FS_MAGIC: i64 = 0xcafe_4a11;
    let existing = pin_dir.ancestors().find(|path| path.exists()).unwrap_or(Path::new("/"));
    let stat = rustix::fs::statfs(existing).map_err(|error| Error::Io {
        action: "looking at",
        path: existing.into(),
        source: error.into(),
    })?;
    if stat.f_type == BPF_FS_MAGIC {
        return Ok(());
    }
    let mount_point = Path::new("/sys/fs/bpf");
    // A mount here would not help pins elsewhere, and would hide existing pins if bpffs was mounted here already.
    if !pin_dir.starts_with(mount_point) {
        return Err(Error::NotBpffs(pin_dir.to_owned()));
    }
    rustix::mount::mount("bpf", mount_point, "bpf", rustix::mount::MountFlags::empty(), None)
        .map_err(|error| Error::MountBpffs { path: mount_point.into(), source: error.into() })
}

pub(super) fn create_dir(path: &Path) -> Result<(), Error> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|source| Error::Io {
        action: "creating",
        path: path.into(),
        source,
    })
}

pub(super) fn lock(pin_dir: &Path) -> Result<OwnedFd, Error> {
    let failed =
        |source: rustix::io::Errno| Error::Io { action: "locking", path: pin_dir.into(), source: source.into() };
    let fd = rustix::fs::open(pin_dir, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
        .map_err(failed)?;
    match rustix::fs::flock(&fd, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(fd),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(Error::InUse(pin_dir.into())),
        Err(error) => Err(failed(error)),
    }
}
