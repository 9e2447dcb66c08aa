//! Finds the files of a volume that have changed during a pass, and makes the next pass read them.
//!
//! restic skips a file whose times are those in the last snapshot. But only the first write to a mapped page changes
//! them, until the page is written back. So the disk is synced before a pass, and each file whose change time has moved
//! since then gets a new one after it.

use std::{
    ffi::CStr,
    fs::File,
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::{Duration, Instant, SystemTime},
};

use rustix::{
    fs::{
        AtFlags, Dir, FileType, Mode, OFlags, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, openat, statat, syncfs,
        utimensat,
    },
    io::Errno,
};

use crate::archive::MAX_DEPTH;

/// A write sets the times before it copies its data, and by a coarse clock.
const MARGIN: Duration = Duration::from_secs(1);

/// The start of a pass.
#[derive(Clone, Copy)]
pub(super) struct Baseline {
    time: SystemTime,
    instant: Instant,
}

/// What a walk through a volume has found.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct VolumeChanges {
    pub(super) has_changed: bool,
    /// Size of all its files.
    pub(super) bytes: u64,
}

impl Baseline {
    pub(super) fn now() -> Self {
        Self { time: SystemTime::now(), instant: Instant::now() }
    }

    /// Begins a pass over volumes on the file system of this one.
    pub(super) fn take(volume: &Path) -> io::Result<Self> {
        let baseline = Self::now();
        syncfs(File::open(volume)?)?;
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
        let mut open = vec![Dir::new(File::open(volume)?)?];
        while let Some(directory) = open.last_mut() {
            let Some(entry) = directory.read().transpose()? else {
                // Only now, so that it shows an entry that was moved away during the walk.
                found.has_changed |= directory.stat()?.st_ctime >= threshold;
                open.pop();
                continue;
            };
            match found.visit(directory, entry.file_name(), threshold) {
                Ok(Some(_)) if open.len() > MAX_DEPTH => {
                    return Err(io::Error::other(format!("it is more than {MAX_DEPTH} directories deep")));
                }
                Ok(child) => open.extend(child),
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => found.has_changed = true,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(found)
    }
}

impl VolumeChanges {
    /// Counts an entry. Returns its listing if it is a directory.
    fn visit(&mut self, directory: &Dir, name: &CStr, threshold: i64) -> Result<Option<Dir>, Errno> {
        /// Setting the access time renews the change time, and leaves the one that applications look at.
        const TOUCH: Timestamps = Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_NOW },
            last_modification: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        };
        if name == c"." || name == c".." {
            return Ok(None);
        }
        let parent = directory.fd()?;
        let file = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
        if FileType::from_raw_mode(file.st_mode) == FileType::Directory {
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            return Dir::new(openat(parent, name, flags, Mode::empty())?).map(Some);
        }
        self.bytes = self.bytes.saturating_add_signed(file.st_size);
        if file.st_ctime >= threshold {
            self.has_changed = true;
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

        assert!(baseline.mark_changes(volume.path()).expect("readable").has_changed);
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
