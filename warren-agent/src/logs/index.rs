//! Numbers the entries of a log across its files, so that a reader can tell how many rotation has taken.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader},
    os::unix::fs::FileExt as _,
    path::Path,
    time::SystemTime,
};

use serde::{Deserialize, Serialize};

use super::{FILE, entries::parse};

const INDEX: &str = "index.json";

/// Identifies a file by the time of its first entry, in nanoseconds: its name changes, and its inode is reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileId(pub(super) u64);

/// The number of the first entry of each file that has followed another, newest first.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Index(Vec<(FileId, u64)>);

impl FileId {
    /// Returns `None` while the file is empty.
    pub(super) fn of(file: &File) -> io::Result<Option<Self>> {
        let mut beginning = [0; 64];
        let length = file.read_at(&mut beginning, 0)?;
        Ok((length > 0).then(|| Self::beginning_with(&beginning[..length])))
    }

    fn beginning_with(entry: &[u8]) -> Self {
        let time = parse(entry).and_then(|(time, _)| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        // A power failure can leave zeros at the beginning.
        Self(time.map_or(u64::MAX, |time| time.as_nanos() as u64))
    }
}

impl Index {
    pub(super) fn read(directory: &Path) -> Self {
        serde_json::from_slice(&fs::read(directory.join(INDEX)).unwrap_or_default()).unwrap_or_default()
    }

    /// Returns `None` for the first file of a log, and for those of a writer of an earlier version.
    pub(super) fn first_entry(&self, file: FileId) -> Option<u64> {
        self.0.iter().find_map(|(known, number)| (*known == file).then_some(*number))
    }

    /// Returns the number of the next entry of a log. Reads its whole newest file.
    pub(super) fn next_entry(directory: &Path) -> io::Result<u64> {
        let newest = File::open(directory.join(FILE))?;
        let mut number = FileId::of(&newest)?.and_then(|id| Self::read(directory).first_entry(id)).unwrap_or(0);
        let mut entries = BufReader::new(newest);
        while entries.skip_until(b'\n')? > 0 {
            number += 1;
        }
        Ok(number)
    }

    /// Adds the file that is about to begin with `entry`, which has this `number`. The log keeps this many `files`.
    pub(super) fn add(directory: &Path, entry: &[u8], number: u64, files: u32) -> io::Result<()> {
        let mut index = Self::read(directory);
        index.0.truncate(files as usize);
        index.0.insert(0, (FileId::beginning_with(entry), number));

        // Without a sync, for which the container would wait.
        let next = directory.join(INDEX).with_extension("new");
        fs::write(&next, serde_json::to_vec(&index)?)?;
        fs::rename(next, directory.join(INDEX))
    }
}
