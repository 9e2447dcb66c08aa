//! Measures the disk space of the volumes that are directories. That visits every file, so it happens only on request,
//! one volume at a time, and the results are cached.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use rustix::{
    fs::{Dir, Mode, OFlags, ResolveFlags, open, openat2},
    io::Errno,
};
use warren_agent_host::walk::{Step, Walk};

use super::Volumes;
use crate::archive::pinned;

/// Shortest time for which a size is cached.
const MIN_LIFETIME: Duration = Duration::from_secs(60);
/// A size is cached this many times as long as it took to measure, so a volume takes at most 1% of a thread's time.
const LIFETIME_FACTOR: u32 = 100;
/// Unit of `st_blocks`, whatever the file system's block size is.
const BLOCK_BYTES: u64 = 512;

#[derive(Debug, Default)]
pub(super) struct SizeCache {
    /// Never locked during I/O.
    by_id: Mutex<BTreeMap<String, CachedSize>>,
    /// Held by the thread that measures.
    measuring: Mutex<()>,
}

#[derive(Debug)]
struct CachedSize {
    /// `None` if the volume could not be measured.
    bytes: Option<u64>,
    expires_at: Instant,
}

impl Volumes {
    /// Returns the last measured size of each volume in bytes, by id. Does not block.
    pub(crate) fn sizes(&self) -> BTreeMap<String, u64> {
        self.cached_sizes().iter().filter_map(|(id, size)| Some((id.clone(), size.bytes?))).collect()
    }

    /// Measures the volumes whose size is missing or expired, unless another thread is doing so. Returns whether it
    /// measured any. May block for minutes.
    pub(crate) fn refresh_sizes(&self, now: Instant) -> bool {
        let Some(_measuring) = self.size_cache.measuring.try_lock() else { return false };
        let present = self.inventory().unwrap_or_default();
        self.cached_sizes().retain(|id, _| present.contains_key(id));

        let mut has_measured = false;
        for id in present.into_keys() {
            let is_current = self.cached_sizes().get(&id).is_some_and(|size| now < size.expires_at);
            if !is_current {
                let size = self.measure(&id);
                self.cached_sizes().insert(id, size);
                has_measured = true;
            }
        }
        has_measured
    }

    fn measure(&self, id: &str) -> CachedSize {
        let began = Instant::now();
        let measured = allocated_bytes(&self.directories().directory.join(id));
        if let Err(error) = &measured {
            tracing::warn!(volume = id, %error, "cannot measure the size of a volume");
        }
        let lifetime = MIN_LIFETIME.max(began.elapsed() * LIFETIME_FACTOR);
        CachedSize { bytes: measured.ok(), expires_at: Instant::now() + lifetime }
    }

    fn cached_sizes(&self) -> MutexGuard<'_, BTreeMap<String, CachedSize>> {
        self.size_cache.by_id.lock()
    }
}

/// Returns the bytes allocated to a directory's content. Follows no symbolic link and enters no mount, whatever
/// containers do meanwhile: each name is resolved once, relative to an open directory.
fn allocated_bytes(root: &Path) -> io::Result<u64> {
    let flags = OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut walk = Walk::new(Dir::new(open(root, flags | OFlags::DIRECTORY, Mode::empty())?)?);
    let mut total: u64 = 0;
    while let Some(step) = walk.step()? {
        let Step::Entry = step else { continue };
        let file =
            match openat2(walk.parent()?, walk.name(), flags | OFlags::PATH, Mode::empty(), ResolveFlags::NO_XDEV) {
                // It was removed meanwhile, or is a mount point.
                Err(Errno::NOENT | Errno::XDEV) => continue,
                opened => File::from(opened?),
            };
        let metadata = file.metadata()?;

        // Each hard link counts for its share of the file, which needs no list of the inodes seen.
        let links = if metadata.is_dir() { 1 } else { metadata.nlink().max(1) };
        total = total.saturating_add(metadata.blocks().saturating_mul(BLOCK_BYTES) / links);

        if metadata.is_dir() {
            walk.enter(Dir::new(File::open(pinned(&file))?)?)?;
        }
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use warren_spec::Policy;
    use warren_telemetry::{Identity, Meters};

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Writes a MiB that a file system cannot compress.
    fn write_mib(path: &Path) {
        let content: Vec<u8> = (0..MIB).map(|_| rand::random::<u8>()).collect();
        fs::write(path, content).expect("written");
    }

    #[test]
    fn holes_and_links_take_no_space() {
        let outside = tempfile::tempdir().expect("a directory");
        write_mib(&outside.path().join("file"));
        let directory = tempfile::tempdir().expect("a directory");
        let volume = directory.path();
        fs::create_dir(volume.join("nested")).expect("created");
        write_mib(&volume.join("nested/file"));
        fs::hard_link(volume.join("nested/file"), volume.join("hard")).expect("linked");
        symlink(outside.path(), volume.join("symbolic")).expect("linked");
        File::create(volume.join("sparse")).expect("created").set_len(100 * MIB).expect("extended");

        assert_eq!(allocated_bytes(volume).expect("measured") / MIB, 1);
    }

    #[test]
    fn a_size_is_unknown_until_measured_and_cached_until_it_expires() {
        let directory = tempfile::tempdir().expect("a directory");
        let meters = Meters::new(&Identity { service: "test", instance: String::new() }, &[]);
        let volumes = Volumes::new(directory.path().to_owned(), Policy::everything(), &meters);
        let volume = volumes.directories().directory.join("v1");
        fs::create_dir_all(&volume).expect("created");
        assert!(volumes.sizes().is_empty());

        let now = Instant::now();
        assert!(volumes.refresh_sizes(now));
        write_mib(&volume.join("file"));
        assert!(!volumes.refresh_sizes(now));
        assert_eq!(volumes.sizes()["v1"], 0);

        assert!(volumes.refresh_sizes(now + MIN_LIFETIME * 1000));
        assert_eq!(volumes.sizes()["v1"] / MIB, 1);

        fs::remove_dir_all(&volume).expect("removed");
        assert!(!volumes.refresh_sizes(now));
        assert!(volumes.sizes().is_empty());
    }
}
