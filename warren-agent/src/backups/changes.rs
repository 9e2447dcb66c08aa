//! Finds the files of a volume that have changed during a pass, and makes the next pass read them.
//!
//! restic skips a file whose times are those in the last snapshot. But only the first write to a mapped page changes
//! them, until the page is written back. So the disk is synced before a pass, and each file whose change time has moved
//! since then gets a new one after it.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io,
    os::{
        fd::{AsFd as _, BorrowedFd},
        unix::fs::MetadataExt as _,
    },
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use rustix::{
    fs::{
        AtFlags, Dir, FileType, Mode, OFlags, Stat, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, openat, statat,
        syncfs, utimensat,
    },
    io::Errno,
};
use warren_agent_host::walk::{Step, Walk};

use crate::disk::open_plainly;

/// A write sets the times before it copies its data, and by a coarse clock.
const MARGIN: Duration = Duration::from_secs(1);
/// After this time, the marks of one pass do not count as changes in the next.
pub(super) const MARKS_FADE: Duration = Duration::from_secs(2);
/// Most changes of a volume that are listed.
pub(super) const MAX_LISTED: usize = 10_000;

/// The start of a pass.
#[derive(Clone, Copy)]
pub(super) struct Baseline {
    time: SystemTime,
    instant: Instant,
}

/// What a walk through a volume has found.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct VolumeChanges {
    /// Of the changed files and directories, from the top of the volume.
    pub(super) paths: BTreeSet<PathBuf>,
    pub(super) changed_bytes: u64,
    pub(super) unchanged: UnchangedFiles,
    /// Size of all its files.
    pub(super) bytes: u64,
}

/// Stands for a set of files and directories. If two walks from one baseline agree on it, none of them has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct UnchangedFiles {
    pub(super) count: usize,
    /// Of the hashes of their inode numbers.
    sum: u64,
}

impl Baseline {
    pub(super) fn now() -> Self {
        Self { time: SystemTime::now(), instant: Instant::now() }
    }

    /// Begins a pass over volumes.
    pub(super) fn take<'a>(volumes: impl Iterator<Item = &'a Path>) -> io::Result<Self> {
        let baseline = Self::now();
        for volume in volumes {
            syncfs(open_plainly(volume, OFlags::NONBLOCK)?)?;
        }
        Ok(baseline)
    }

    pub(super) fn elapsed(self) -> Duration {
        self.instant.elapsed()
    }

    /// Returns the earliest change time that counts, in seconds. The clock may have been set back meanwhile.
    fn threshold(self) -> i64 {
        let began = self.time.min(SystemTime::now() - self.elapsed()) - MARGIN;
        began.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed()
    }

    /// Whether a file was deleted or replaced since.
    pub(super) fn has_lost(self, file: &Path) -> bool {
        match file.symlink_metadata() {
            Ok(found) => {
                found.created().map_or(found.ctime() >= self.threshold(), |created| created + MARGIN >= self.time)
            }
            Err(error) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
        }
    }

    /// Marks the files that have changed since. It follows no links, whatever containers do meanwhile.
    pub(super) fn mark_changes(self, volume: &Path) -> io::Result<VolumeChanges> {
        let threshold = self.threshold();
        let mut found = VolumeChanges::default();
        let parent = open_plainly(volume.parent().unwrap_or(volume), OFlags::PATH)?;
        let top = volume.file_name().unwrap_or_default();
        let Some(top) = found.visit(parent.as_fd(), top, threshold, Path::new(""))? else { return Ok(found) };
        let mut walk = Walk::new(top);
        while let Some(step) = walk.step()? {
            if let Step::Left(directory) = step {
                // Only now, so that it shows an entry that was moved away during the walk.
                found.count(&directory.stat()?, threshold, walk.path());
                continue;
            }
            match found.visit(walk.parent()?, walk.name(), threshold, walk.path()) {
                Ok(Some(child)) => walk.enter(child)?,
                // What has replaced or deleted it has changed its directory too.
                Ok(None) | Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(found)
    }
}

impl VolumeChanges {
    fn count(&mut self, file: &Stat, threshold: i64, path: &Path) {
        if file.st_ctime < threshold {
            let mut hasher = DefaultHasher::new();
            file.st_ino.hash(&mut hasher);
            self.unchanged.sum = self.unchanged.sum.wrapping_add(hasher.finish());
            self.unchanged.count += 1;
        } else if self.paths.len() < MAX_LISTED {
            self.paths.insert(path.to_owned());
        }
    }

    /// Counts a file, or returns the listing of a directory.
    fn visit(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &OsStr,
        threshold: i64,
        path: &Path,
    ) -> Result<Option<Dir>, Errno> {
        /// Setting the access time renews the change time, and leaves the one that applications look at.
        const TOUCH: Timestamps = Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_NOW },
            last_modification: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        };
        let file = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
        if FileType::from_raw_mode(file.st_mode) == FileType::Directory {
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            return Dir::new(openat(parent, name, flags, Mode::empty())?).map(Some);
        }
        self.bytes = self.bytes.saturating_add_signed(file.st_size);
        self.count(&file, threshold, path);
        if file.st_ctime >= threshold {
            self.changed_bytes = self.changed_bytes.saturating_add_signed(file.st_size);
            match utimensat(parent, name, &TOUCH, AtFlags::SYMLINK_NOFOLLOW) {
                // It is immutable or append-only, and so not mapped for writing.
                Err(Errno::PERM) => {}
                touched => touched?,
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink, thread};

    use warren_agent_host::walk::MAX_DEPTH;

    use super::*;

    #[test]
    fn changed_files_get_a_new_change_time_but_not_through_links() {
        let [volume, outside] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let baseline = Baseline::now();
        let files = [&volume, &outside].map(|directory| directory.path().join("file"));
        files.iter().for_each(|file| fs::write(file, "data").expect("writable"));
        symlink(&outside, volume.path().join("link")).expect("a link");
        let times = || {
            files
                .each_ref()
                .map(|file| file.metadata().map(|file| (file.ctime_nsec(), file.mtime_nsec())).expect("there"))
        };
        let [(changed, modified), beyond] = times();
        // Longer than a tick of the kernel's clock.
        thread::sleep(Duration::from_millis(20));

        assert!(baseline.mark_changes(volume.path()).expect("readable").paths.contains(Path::new("file")));
        assert_ne!(times()[0].0, changed);
        assert_eq!((times()[0].1, times()[1]), (modified, beyond));
    }

    #[test]
    fn a_deep_volume_cannot_use_up_the_file_descriptors() {
        let volume = tempfile::tempdir().expect("a directory");
        for depth in [MAX_DEPTH, MAX_DEPTH + 1] {
            fs::create_dir_all(volume.path().join("d/".repeat(depth))).expect("writable");
            assert_eq!(Baseline::now().mark_changes(volume.path()).is_ok(), depth == MAX_DEPTH);
        }
    }
}
