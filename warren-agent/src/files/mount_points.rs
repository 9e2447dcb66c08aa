//! Creates mount points in read-only copies, where the container runtime cannot.

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, FileType, Mode, OFlags, ResolveFlags, chmodat, mkdirat, mknodat, openat2},
    io::Errno,
};
use warren_proto::v1;

use crate::runtime::{self, ContainerOptions};

const DEFAULT_MODE: u32 = 0o755;

/// Creates what is missing for the mounts that are nested in a container's read-only copies.
pub(crate) fn create_mount_points(options: &ContainerOptions) -> Result<(), runtime::Error> {
    for outer in super::mounts(&options.spec).into_iter().filter(|mount| mount.read_only) {
        let Some(copy) = options.copies.get(&outer.target).filter(|copy| copy.is_dir()) else { continue };
        for inner in options.mounts()? {
            let Ok(path) = inner.destination().strip_prefix(&outer.target) else { continue };
            let bound = inner.source().as_ref().filter(|_| inner.typ().as_deref() == Some("bind"));
            // runc gives a tmpfs the mode of an existing mount point instead of its own.
            let mode = inner.options().iter().flatten().find_map(|option| option.strip_prefix("mode="));
            let mode = mode.and_then(|mode| u32::from_str_radix(mode, 8).ok()).unwrap_or(DEFAULT_MODE);
            create(copy, path, bound.is_none_or(|source| source.is_dir()), mode).map_err(|error| {
                let target = inner.destination().display();
                runtime::Error::BadSpec(format!("mount {target}: cannot be placed in {}: {error}", outer.source))
            })?;
        }
    }
    Ok(())
}

/// Returns the paths, from the top of one of a container's mounts, at which it has further mounts, secrets or configs.
pub(crate) fn mount_points_in(outer: &v1::Mount, spec: &v1::ContainerSpec) -> BTreeSet<PathBuf> {
    let of_values = spec.secrets.iter().chain(&spec.configs).map(|value| &value.target);
    let inner =
        spec.mounts.iter().map(|mount| &mount.target).chain(of_values).filter(|target| **target != outer.target);
    inner.filter_map(|target| Path::new(target).strip_prefix(&outer.target).ok()).map(Path::to_owned).collect()
}

/// Creates an empty file or directory at a relative path in `copy`, with its parents, unless something is there.
pub(super) fn create(copy: &Path, path: &Path, is_directory: bool, mode: u32) -> io::Result<()> {
    let copy = File::open(copy)?;
    let (mut reached, mut names) = (PathBuf::from("."), path.iter().peekable());
    while let Some(name) = names.next() {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let parent = loop {
            match openat2(&copy, &reached, flags, Mode::empty(), ResolveFlags::BENEATH) {
                // A link leads out of the copy. The runtime resolves it in the container.
                Err(Errno::XDEV) => return Ok(()),
                // Something was mounted or renamed on the node meanwhile.
                Err(Errno::AGAIN) => {}
                opened => break opened?,
            }
        };
        let created = if is_directory || names.peek().is_some() {
            mkdirat(&parent, name, Mode::empty())
        } else {
            mknodat(&parent, name, FileType::RegularFile, Mode::empty(), 0)
        };
        let mode = if names.peek().is_some() { DEFAULT_MODE } else { mode };
        match created {
            Ok(()) => chmodat(&parent, name, Mode::from_raw_mode(mode), AtFlags::empty())?,
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        reached.push(name);
    }
    Ok(())
}
