//! The segments of the history in the data directory. Each is named by the time of its save, in Unix milliseconds.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::PathBuf,
};

use crate::history::{Handover, Segment, WINDOWS};

/// Bytes of a segment. With 360 saves, a manager writes at most 720 MiB a day.
const MAX_SIZE: usize = 2 << 20;
/// Free bytes of the disk that are left to the Raft log.
const RESERVE: u64 = 64 << 20;
/// Bytes of the segments that wait for a disk that is full or fails.
const MAX_UNWRITTEN: usize = 16 << 20;

/// A directory of segments. Its methods block.
#[derive(Debug)]
pub(super) struct SegmentFiles {
    directory: PathBuf,
    pub(super) cluster: String,
    /// The segments that this process has made or loaded.
    pub(super) in_memory: BTreeSet<u64>,
    unwritten: BTreeMap<u64, Vec<u8>>,
}

impl SegmentFiles {
    pub(super) fn new(directory: PathBuf, cluster: String) -> Self {
        Self { directory, cluster, in_memory: BTreeSet::new(), unwritten: BTreeMap::new() }
    }

    /// Deletes expired segments and the remains of interrupted writes. Returns the names of the others.
    pub(super) fn sweep(&self, now: u64) -> BTreeSet<u64> {
        let mut names = BTreeSet::from_iter(self.unwritten.keys().copied());
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().parse::<u64>().ok();
            if let Some(name) = name.filter(|name| !has_expired(*name, now)) {
                names.insert(name);
            } else {
                // The next sweep retries.
                let _ = fs::remove_file(entry.path());
            }
        }
        names
    }

    pub(super) fn save(&mut self, segment: Segment, now: u64) -> io::Result<()> {
        self.in_memory.insert(now);
        self.unwritten.insert(now, segment.encode(&self.cluster, MAX_SIZE)?);
        while self.unwritten.values().map(Vec::len).sum::<usize>() > MAX_UNWRITTEN {
            self.unwritten.pop_first();
        }
        self.flush()
    }

    /// Writes the segments that are only in memory.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        while let Some((name, bytes)) = self.unwritten.last_key_value() {
            self.write(*name, bytes)?;
            self.unwritten.pop_last();
        }
        Ok(())
    }

    /// Returns that of the newest segment.
    pub(super) fn handover(&self, now: u64) -> Option<Handover> {
        let newest = self.sweep(now).pop_last()?;
        Segment::decode_handover(&self.cluster, &self.read(newest).ok()?).ok()?
    }

    /// Returns the newest segment that is not in memory yet. One from a clock that is ahead waits for its time.
    pub(super) fn load_next(&mut self, now: u64) -> Option<Segment> {
        for name in self.sweep(now).into_iter().rev() {
            if name <= now
                && !self.in_memory.contains(&name)
                && let Ok(bytes) = self.read(name)
            {
                self.in_memory.insert(name);
                match Segment::decode(&self.cluster, &bytes) {
                    Ok(segment) => return Some(segment),
                    Err(error) => tracing::warn!(%error, segment = name, "skipping a segment of the history"),
                }
            }
        }
        None
    }

    /// Reads a segment. Deletes a damaged one, so that another manager replaces it.
    pub(super) fn read(&self, name: u64) -> io::Result<Vec<u8>> {
        if let Some(bytes) = self.unwritten.get(&name) {
            return Ok(bytes.clone());
        }
        let path = self.directory.join(name.to_string());
        let bytes = fs::read(&path)?;
        if let Err(error) = Segment::check(&self.cluster, &bytes) {
            fs::remove_file(&path)?;
            tracing::warn!(%error, path = %path.display(), "deleted an invalid segment of the history");
            return Err(error);
        }
        Ok(bytes)
    }

    /// Writes a segment, unless it exists.
    pub(super) fn write(&self, name: u64, bytes: &[u8]) -> io::Result<()> {
        Segment::check(&self.cluster, bytes)?;
        warren_durable::private_directory(&self.directory)?;
        let disk = rustix::fs::statvfs(self.directory.as_path())?;
        if disk.f_bfree.saturating_mul(disk.f_frsize) < RESERVE {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let path = self.directory.join(name.to_string());
        if path.exists() { Ok(()) } else { warren_durable::replace(&path, bytes) }
    }
}

pub(super) fn has_expired(name: u64, now: u64) -> bool {
    /// The longest window begins with a whole step of five minutes.
    const MARGIN: u128 = 300_000;
    u128::from(now.saturating_sub(name)) > WINDOWS.end().as_millis() + MARGIN
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment() -> Segment {
        let json = r#"{"period": {"start": 0, "end": 1}, "shift": 0, "tracks": [], "is_coarse": false,
            "coverage": [[], [], []], "silences": [], "events": [{"revision": "7", "at": "2026-01-01T00:00:00Z"}]}"#;
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn a_segment_that_cannot_be_written_is_offered_and_written_later() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history");
        let mut files = SegmentFiles::new(path.clone(), "own".to_owned());
        fs::write(&path, "in the way").unwrap();
        files.save(segment(), 1).unwrap_err();
        assert!(files.sweep(1).contains(&1) && files.read(1).is_ok());

        fs::remove_file(&path).unwrap();
        files.save(segment(), 2).unwrap();
        assert_eq!(fs::read_dir(path).unwrap().count(), 2);
    }

    #[test]
    fn only_intact_segments_of_other_processes_are_loaded_and_only_once() {
        let directory = tempfile::tempdir().unwrap();
        let open = |cluster: &str| SegmentFiles::new(directory.path().to_owned(), cluster.to_owned());
        for (name, cluster) in [(1, "own"), (2, "own"), (3, "other"), (20, "own")] {
            open(cluster).save(segment(), name).unwrap();
        }
        let mut files = open("own");
        files.save(segment(), 4).unwrap();
        let intact = files.read(2).unwrap();
        fs::write(directory.path().join("2"), &intact[..intact.len() - 1]).unwrap();

        assert_eq!(files.load_next(10).unwrap().events[0].revision, 7);
        assert!(files.load_next(10).is_none());
        assert_eq!(files.sweep(10), BTreeSet::from([1, 4, 20]));
        files.write(2, &intact).unwrap();
        assert!(files.load_next(10).is_some(), "a copy replaces the damaged one");
        assert!(files.sweep(25 * 3_600_000).is_empty());
    }
}
