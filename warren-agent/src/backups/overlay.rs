//! Keeps what has changed in a volume as it is during a pause, so that restic can read it afterwards (ADR 58).
//!
//! restic sees copies of the changed files and directories, mounted over the volume, and the unchanged entries of those
//! directories mounted back into them. That is the volume of the pause for as long as nothing else changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, symlink},
    path::{Path, PathBuf},
};

use rustix::fs::OFlags;

use super::changes::{MAX_LISTED, VolumeChanges};
use crate::{
    archive::{copy_attributes, pinned},
    disk::{self, open_plainly},
};

/// restic passes fewer unchanged files in a fraction of a second.
const MIN_UNCHANGED: usize = 2000;
/// A copy of a small file takes about as long as restic does for so many unchanged ones.
const COST_OF_A_COPY: usize = 5;
const MAX_BYTES: u64 = 1 << 30;

/// The copies for one volume. All paths in it are from the top of that.
#[derive(Clone, Debug, Default)]
pub(super) struct ChangeOverlay {
    pub(super) copies: PathBuf,
    /// Each directory comes before its content.
    pub(super) mounts: BTreeMap<PathBuf, OverlaySide>,
}

/// Where a mount's content is from.
#[derive(Clone, Copy, Debug)]
pub(super) enum OverlaySide {
    Copies,
    Volume,
}

/// Whether so many files have changed that neither copies nor restic would make for a short pause.
pub(super) fn are_too_many(volumes: &[VolumeChanges]) -> bool {
    let changed: usize = volumes.iter().map(|volume| volume.paths.len()).sum();
    changed >= MAX_LISTED || changed * COST_OF_A_COPY > MIN_UNCHANGED.max(unchanged(volumes))
}

/// Whether copies of the changes in `directory` make a pause shorter.
pub(super) fn is_worthwhile(volumes: &[VolumeChanges], directory: &Path) -> bool {
    let bytes = volumes.iter().map(|volume| volume.changed_bytes).fold(0, u64::saturating_add);
    unchanged(volumes) >= MIN_UNCHANGED
        && !are_too_many(volumes)
        && bytes <= MAX_BYTES
        && !disk::is_tight(directory, bytes)
}

fn unchanged(volumes: &[VolumeChanges]) -> usize {
    volumes.iter().map(|volume| volume.unchanged.count).sum()
}

/// Joins two paths. An empty one adds no slash, since the top may be a file.
pub(super) fn at(top: &Path, path: &Path) -> PathBuf {
    top.iter().chain(path).collect()
}

impl ChangeOverlay {
    /// Copies the `changed` paths of a volume to `copies`, which must not exist. Fails where mounts cannot stand in.
    pub(super) fn take(volume: &Path, changed: &BTreeSet<PathBuf>, copies: PathBuf) -> io::Result<Self> {
        let open = |top: &Path, path: &Path| open_plainly(&at(top, path), OFlags::PATH | OFlags::NOFOLLOW);
        let mut overlay = Self { copies, mounts: BTreeMap::new() };
        let mut copied = Vec::new();
        let mut links = Vec::new();
        for path in changed {
            let original = open(volume, path)?;
            let found = original.metadata()?;
            // restic leaves them out.
            if found.file_type().is_socket() {
                continue;
            }
            let copy = at(&overlay.copies, path);
            let is_in_copy = path.parent().is_some_and(|parent| changed.contains(parent));
            if !is_in_copy {
                copy.parent().map(fs::create_dir_all).transpose()?;
                overlay.add_mount(path.clone(), OverlaySide::Copies)?;
            }

            if found.is_dir() {
                fs::create_dir(copy)?;
                links.extend(overlay.add_unchanged(&original, path, changed)?);
                copied.push(path);
            } else if found.is_file() && found.nlink() == 1 {
                fs::copy(pinned(&original), copy)?;
                copied.push(path);
            } else if found.is_symlink() && is_in_copy {
                links.push(path.clone());
            } else {
                return Err(io::Error::other(format!("{} is a link or a special file", path.display())));
            }
        }

        // Last, so that nothing is written through one.
        for link in &links {
            symlink(fs::read_link(at(volume, link))?, at(&overlay.copies, link))?;
        }
        for path in links.iter().chain(copied) {
            copy_attributes(&open(volume, path)?, &open(&overlay.copies, path)?)?;
        }
        Ok(overlay)
    }

    /// Makes mount points for the unchanged entries of a changed directory. Returns its links, which cannot be mounted.
    fn add_unchanged(
        &mut self,
        directory: &File,
        path: &Path,
        changed: &BTreeSet<PathBuf>,
    ) -> io::Result<Vec<PathBuf>> {
        let mut links = Vec::new();
        for entry in fs::read_dir(pinned(directory))? {
            let entry = entry?;
            let path = path.join(entry.file_name());
            match entry.file_type()? {
                _ if changed.contains(&path) => {}
                kind if kind.is_symlink() => links.push(path),
                kind => {
                    create_mount_point(&at(&self.copies, &path), kind.is_dir())?;
                    self.add_mount(path, OverlaySide::Volume)?;
                }
            }
        }
        Ok(links)
    }

    fn add_mount(&mut self, path: PathBuf, side: OverlaySide) -> io::Result<()> {
        self.mounts.insert(path, side);
        if self.mounts.len() > MAX_LISTED {
            return Err(io::Error::other(format!("its changed directories have more than {MAX_LISTED} entries")));
        }
        Ok(())
    }
}

pub(super) fn create_mount_point(path: &Path, is_directory: bool) -> io::Result<()> {
    path.parent().map(fs::create_dir_all).transpose()?;
    if is_directory { fs::create_dir_all(path) } else { fs::write(path, "") }
}
