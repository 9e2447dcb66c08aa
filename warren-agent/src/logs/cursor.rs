//! A position in a log that outlives the agent and the rotation of files.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Seek as _, SeekFrom},
    os::unix::fs::FileExt as _,
    path::Path,
    time::{Duration, SystemTime},
};

use warren_proto::v1::LogLine;

use super::{
    entries::{self, Assembler, LONGEST, parse},
    index::{FileId, Index},
    is_written,
};

/// File with the cursor of the export: its three numbers, in little-endian order.
const EXPORTED: &str = "exported";
/// How long the beginning of a line waits for its end.
const PATIENCE: Duration = Duration::from_secs(30);

/// The position of the next entry. The default is the beginning of a new log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    file: FileId,
    offset: u64,
    /// The entry's number; see [`Index`].
    entry: u64,
}

/// What follows a cursor.
#[derive(Debug, Default)]
pub(super) struct Excerpt {
    pub(super) lines: Vec<(SystemTime, LogLine)>,
    /// Size of their entries.
    pub(super) bytes: usize,
    /// Number of entries before them that rotation has taken.
    pub(super) rotated: u64,
    pub(super) end: Cursor,
    /// Whether it reaches the end of the log.
    pub(super) is_all: bool,
    /// Until when an incomplete line at the end of the log is held back.
    pub(super) waits_until: Option<SystemTime>,
}

impl Cursor {
    /// The oldest entry that is left. What rotation has taken before does not count.
    pub(super) const OLDEST: Self = Self { file: FileId(0), offset: 0, entry: u64::MAX };

    pub(super) fn load(directory: &Path) -> Option<Self> {
        let stored = fs::read(directory.join(EXPORTED)).ok()?;
        let numbers: [[u8; 8]; 3] = stored.as_chunks().0.try_into().ok()?;
        let [file, offset, entry] = numbers.map(u64::from_le_bytes);
        Some(Self { file: FileId(file), offset, entry })
    }

    /// Overwrites the stored one in place, which works on a full disk too.
    pub(super) fn save(self, directory: &Path) -> io::Result<()> {
        let file = File::options().write(true).create(true).truncate(false).open(directory.join(EXPORTED))?;
        file.write_all_at([self.file.0, self.offset, self.entry].map(u64::to_le_bytes).as_flattened(), 0)
    }

    /// Reads whole lines until their entries have `limit` bytes.
    pub(super) fn read(mut self, directory: &Path, limit: usize) -> io::Result<Excerpt> {
        // Asked first, so that all that a writer has written before its end is read below.
        let may_grow = is_written(directory);
        let (index, files) = open_all(directory)?;
        let mut excerpt = Excerpt { end: self, ..Excerpt::default() };
        let own = files.iter().position(|(id, _)| *id == self.file);
        if own.is_none()
            && let Some((oldest, _)) = files.first()
        {
            // Without an index, all that is known is that a file is gone.
            let unknown = u64::from(self.file != FileId::default());
            excerpt.rotated = index.first_entry(*oldest).map_or(unknown, |first| first.saturating_sub(self.entry));
            excerpt.end = Self::at_start(*oldest, &index);
        }

        let mut assembler = Assembler::default();
        // The number of lines up to `excerpt.end`, where none is incomplete.
        let mut whole = 0;
        let mut bytes = 0;
        let mut entry = Vec::new();
        for (id, mut file) in files.into_iter().skip(own.unwrap_or(0)) {
            if id != self.file {
                self = Self::at_start(id, &index);
            }
            // A power failure may have shortened the file.
            self.offset = file.seek(SeekFrom::Start(self.offset.min(file.metadata()?.len())))?;
            let mut file = BufReader::with_capacity(64 << 10, file);
            while next_entry(&mut file, &mut entry)? {
                self.offset += entry.len() as u64;
                self.entry += 1;
                bytes += entry.len();
                excerpt.lines.extend(parse(&entry).and_then(|(time, part)| assembler.push(time, part)));
                if bytes >= LONGEST {
                    excerpt.lines.extend(assembler.rest());
                }
                if assembler.waiting_since().is_none() {
                    excerpt.end = self;
                    excerpt.bytes = bytes;
                    whole = excerpt.lines.len();
                    if excerpt.bytes >= limit {
                        return Ok(excerpt);
                    }
                }
            }
        }

        if may_grow && assembler.waiting_since().is_some_and(|since| since.elapsed().is_ok_and(|age| age < PATIENCE)) {
            excerpt.lines.truncate(whole);
            return Ok(Excerpt { waits_until: assembler.waiting_since().map(|since| since + PATIENCE), ..excerpt });
        }
        excerpt.lines.extend(assembler.rest());
        Ok(Excerpt { end: self, is_all: true, bytes, ..excerpt })
    }

    /// Returns the number of lines that follow, including those that rotation has taken.
    pub(super) fn count_rest(mut self, directory: &Path) -> u64 {
        let mut count = 0;
        while let Ok(excerpt) = self.read(directory, LONGEST / 2)
            && excerpt.end != self
        {
            count += excerpt.rotated + excerpt.lines.len() as u64;
            self = excerpt.end;
        }
        count
    }

    fn at_start(file: FileId, index: &Index) -> Self {
        Self { file, offset: 0, entry: index.first_entry(file).unwrap_or(0) }
    }
}

/// Reads an entry, and returns whether it has been written completely.
fn next_entry(file: &mut BufReader<File>, entry: &mut Vec<u8>) -> io::Result<bool> {
    entry.clear();
    file.read_until(b'\n', entry)?;
    Ok(entry.ends_with(b"\n"))
}

/// Opens the files of a log that have entries, oldest first.
fn open_all(directory: &Path) -> io::Result<(Index, Vec<(FileId, File)>)> {
    let index = Index::read(directory);
    let mut files = Vec::new();
    // In the direction in which rotation moves them, so that a file may be opened twice, but is not missed.
    for number in 0..=entries::files(directory).len() as u32 {
        match File::open(entries::path(directory, number)) {
            Ok(file) => files.extend(FileId::of(&file)?.map(|id| (id, file))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    files.dedup_by_key(|(id, _)| *id);
    files.reverse();
    // That holds only for one rotation.
    if Index::read(directory) == index { Ok((index, files)) } else { Err(io::ErrorKind::Interrupted.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logs::writer::Rotating;

    fn write(log: &mut Rotating, entry: &str) {
        log.write(format!("{} {entry}\n", prost_types::Timestamp::from(SystemTime::now())).as_bytes());
    }

    fn texts(excerpt: &Excerpt) -> Vec<String> {
        excerpt.lines.iter().map(|(_, line)| String::from_utf8_lossy(&line.text).into_owned()).collect()
    }

    #[test]
    fn each_line_is_read_once_or_counted_while_the_log_is_rotated() {
        const LINES: u64 = 6000;
        for files in [1, 3] {
            let directory = tempfile::tempdir().expect("a directory");
            let path = directory.path();
            let write_all = |numbers: std::ops::Range<u64>| {
                let mut log = Rotating::new(path.to_owned(), 2000, files);
                numbers.for_each(|number| write(&mut log, &format!("stdout F {number}")));
            };
            write_all(0..1000);
            assert_eq!(Cursor::default().count_rest(path), 1000);
            assert_eq!(Cursor::OLDEST.read(path, 1).expect("readable").rotated, 0);

            std::thread::scope(|scope| {
                scope.spawn(|| write_all(1000..LINES));
                let mut next = 0;
                while next < LINES {
                    let Ok(excerpt) = Cursor::load(path).unwrap_or_default().read(path, 900) else { continue };
                    next += excerpt.rotated;
                    for text in texts(&excerpt) {
                        assert_eq!(text, next.to_string());
                        next += 1;
                    }
                    excerpt.end.save(path).expect("writable");
                }
                assert_eq!(next, LINES);
            });
        }
    }

    #[test]
    fn a_line_in_parts_waits_for_its_end_but_not_for_ever() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut log = Rotating::new(directory.path().to_owned(), 100, 9);
        for entry in ["stdout F one", "stdout P th", "stderr F two"] {
            write(&mut log, entry);
        }
        let first = Cursor::default().read(directory.path(), 1000).expect("readable");
        assert_eq!(texts(&first), ["one"]);
        assert_eq!(first.end.read(directory.path(), 1000).expect("readable").bytes, 0, "it takes no room in a batch");
        write(&mut log, "stdout F ree");
        log.write(b"2020-01-01T00:00:00Z stdout P four\n");
        assert_eq!(texts(&first.end.read(directory.path(), 1000).expect("readable")), ["two", "three", "four"]);
    }
}
