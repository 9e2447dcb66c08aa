//! Reads a container's log files, and follows them while the container writes.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Seek as _, SeekFrom},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use tokio::sync::mpsc;
use warren_findings::logs::Search;
use warren_masking::Mask;
use warren_proto::v1::LogLine;

use super::{
    entries::{Assembler, files, final_text, parse},
    is_written,
};

/// Interval between checks for new entries.
const POLL: Duration = Duration::from_millis(100);
/// How long to wait for the last output of a container that has ended.
const OUTPUT_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of lines in a batch.
const BATCH_LINES: usize = 256;
/// Size in bytes from which no further line is added to a batch.
const BATCH_BYTES: usize = 256 << 10;
/// Number of bytes that are read, and searched, at once. They fit into a processor's cache.
const BUFFER_BYTES: usize = 64 << 10;

/// Selects lines of a container's log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Query {
    /// Whether to wait for new lines.
    pub(crate) follow: bool,
    /// Number of lines from the end; `None` returns all.
    pub(crate) tail: Option<usize>,
    /// Returns only lines that were written since then.
    pub(crate) since: Option<SystemTime>,
    /// Returns only lines that were written before then.
    pub(crate) until: Option<SystemTime>,
    /// Returns only the lines that match, of which `tail` then counts.
    pub(crate) search: Option<Search>,
    /// Set if the caller will hide secrets in the lines. They are then returned whole, and searched as they will be shown:
    /// otherwise a search would confirm guesses.
    pub(crate) mask: Option<Arc<Mask>>,
}

/// Lines that are sent together.
#[derive(Debug, Default)]
struct Batch {
    lines: Vec<LogLine>,
    /// Whether everything that was written so far has been read.
    at_end: bool,
}

/// Reads a container's log files, starting with the oldest.
#[derive(Debug)]
struct Reader {
    directory: PathBuf,
    query: Query,
    file: Option<BufReader<File>>,
    /// Beginning of an entry that has not been written completely yet.
    entry: Vec<u8>,
    assembler: Assembler,
    /// Whether there is a newer file, so that this one is read to its end for the last time.
    is_last_read: bool,
    /// Lines to return before anything else is read.
    kept: VecDeque<LogLine>,
    /// Whether nothing is read after those: they are a tail that is not followed.
    ends_with_kept: bool,
}

impl Reader {
    fn new(directory: PathBuf, query: Query) -> Self {
        Self {
            directory,
            query,
            file: None,
            entry: Vec::new(),
            assembler: Assembler::default(),
            is_last_read: false,
            kept: VecDeque::new(),
            ends_with_kept: false,
        }
    }

    fn take(&mut self, parsed: Option<(SystemTime, LogLine)>) -> Option<LogLine> {
        let (time, entry) = parsed?;
        let (time, line) = self.assembler.push(time, entry)?;
        self.select(time, line)
    }

    /// Returns a line, if the query asks for it.
    fn select(&self, time: SystemTime, mut line: LogLine) -> Option<LogLine> {
        let Query { since, until, search, mask, .. } = &self.query;
        if since.is_some_and(|since| time < since) || until.is_some_and(|until| time >= until) {
            return None;
        }
        if let Some(search) = search {
            // The rest of an overlong line may not match, and the next match must not be taken for it.
            line.partial = false;
            let matches = match mask {
                Some(mask) => search.matches(&mask.apply(&line.text)),
                None => search.matches(&line.text),
            };
            return matches.then_some(line);
        }
        Some(line)
    }

    /// Reads into `entry`, and returns whether that is complete. A search skips entries without parsing them.
    fn read_entry(&mut self) -> io::Result<bool> {
        let Some(file) = &mut self.file else { return Ok(false) };
        // While a line waits for its end, any entry may be a part of a match.
        let may_skip = self.assembler.waiting_since().is_none() && self.query.mask.is_none();
        let search = self.query.search.as_ref().filter(|_| may_skip);
        loop {
            if let Some(search) = search
                && self.entry.is_empty()
            {
                let skippable = search.skippable(file.fill_buf()?);
                file.consume(skippable);
            }
            if file.read_until(b'\n', &mut self.entry)? == 0 || !self.entry.ends_with(b"\n") {
                return Ok(false);
            }
            // The text may have been found in the entry's time, or the entry may only have crossed the buffer's end.
            match (search, final_text(&self.entry)) {
                (Some(search), Some(text)) if !search.matches(text) => self.entry.clear(),
                _ => return Ok(true),
            }
        }
    }

    /// Returns the next line, if there is one.
    fn next(&mut self) -> io::Result<Option<LogLine>> {
        loop {
            while self.read_entry()? {
                let parsed = parse(&self.entry);
                self.entry.clear();
                if let Some(line) = self.take(parsed) {
                    return Ok(Some(line));
                }
            }
            if let Some(file) = &mut self.file {
                // The writer has removed an incomplete entry, which it could not finish on a full disk.
                let length = file.get_ref().metadata()?.len();
                if file.stream_position()? > length {
                    file.seek(SeekFrom::Start(length))?;
                    self.entry.clear();
                }
            }
            let Some(next) = self.after_this() else { return Ok(None) };
            // First read what was written to this file before it was rotated.
            if self.file.is_some() && !std::mem::replace(&mut self.is_last_read, true) {
                continue;
            }
            let opened = File::open(&next.1).ok();
            // The files may have been rotated between listing and opening them.
            if opened.as_ref().and_then(|file| file.metadata().ok()).is_some_and(|found| found.ino() != next.0) {
                continue;
            }
            self.file = opened.map(|file| BufReader::with_capacity(BUFFER_BYTES, file));
            self.is_last_read = false;
            self.entry.clear();
        }
    }

    /// Returns the inode and path of the file after the current one, if there is one. Rotation gives files higher
    /// numbers and removes the oldest.
    fn after_this(&self) -> Option<(u64, PathBuf)> {
        let inode_of = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.ino());
        let inode = self.file.as_ref().and_then(|file| file.get_ref().metadata().ok()).map(|metadata| metadata.ino());
        let there: Vec<_> =
            files(&self.directory).into_iter().filter_map(|path| Some((inode_of(&path)?, path))).collect();
        let this = inode.and_then(|inode| there.iter().position(|(other, _)| *other == inode));
        // If the current file has been removed, all remaining ones are newer.
        there.into_iter().nth(this.map_or(0, |this| this + 1))
    }

    /// Returns the incomplete last entry and lines, for a log that is not written any more.
    fn rest(&mut self) -> Vec<LogLine> {
        let parsed = parse(&std::mem::take(&mut self.entry));
        let mut lines: Vec<_> = self.take(parsed).into_iter().collect();
        lines.append(&mut self.begun());
        lines
    }

    /// Returns the lines that are still incomplete.
    fn begun(&mut self) -> Vec<LogLine> {
        let rest: Vec<_> = self.assembler.rest().collect();
        rest.into_iter().filter_map(|(time, line)| self.select(time, line)).collect()
    }

    /// Returns the last `tail` lines that are there. A line in several parts counts as one.
    fn last(&mut self, tail: usize) -> io::Result<VecDeque<LogLine>> {
        let (mut kept, mut ends) = (VecDeque::<(LogLine, bool)>::new(), 0);
        let mut keep = |line: LogLine, is_end: bool| {
            ends += usize::from(is_end);
            kept.push_back((line, is_end));
            // A line may be in several parts, which are dropped together.
            while ends > tail
                && let Some((_, was_end)) = kept.pop_front()
            {
                ends -= usize::from(was_end);
            }
        };
        while let Some(line) = self.next()? {
            let is_end = !line.partial;
            keep(line, is_end);
        }
        if !self.query.follow {
            self.rest().into_iter().for_each(|line| keep(line, true));
        }
        Ok(kept.into_iter().map(|(line, _)| line).collect())
    }

    /// Reads the next batch of lines.
    fn batch(&mut self) -> io::Result<Batch> {
        if let Some(tail) = self.query.tail.take() {
            self.kept = self.last(tail)?;
            self.ends_with_kept = !self.query.follow;
        }
        let mut batch = Batch::default();
        let mut bytes = 0;
        while batch.lines.len() < BATCH_LINES && bytes < BATCH_BYTES {
            let next = match self.kept.pop_front() {
                None if !self.ends_with_kept => self.next()?,
                kept => kept,
            };
            let Some(line) = next else {
                batch.at_end = true;
                if !self.query.follow {
                    batch.lines.append(&mut self.rest());
                }
                break;
            };
            bytes += line.text.len();
            batch.lines.push(line);
        }
        Ok(batch)
    }
}

/// Reads a log that is not written any more. Blocks.
pub(super) fn for_each_line(directory: &Path, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
    let mut reader = Reader::new(directory.to_owned(), Query::default());
    loop {
        let batch = reader.batch()?;
        batch.lines.iter().for_each(|line| visit(&line.text));
        if batch.at_end {
            return Ok(());
        }
    }
}

/// Reads a container's log and sends its lines, until there are no more or the receiver is dropped. With
/// [`Query::follow`], it continues until the container has ended and everything was read. Does not block a thread while
/// it waits for new lines.
pub(crate) async fn read(
    directory: &Path,
    query: &Query,
    runs: impl Fn() -> bool,
    lines: mpsc::Sender<Vec<LogLine>>,
) -> io::Result<()> {
    let mut reader = Reader::new(directory.to_owned(), query.clone());
    let mut was_idle = false;
    if !query.follow && !runs() {
        // What the container wrote at its very end may still be on its way to the file.
        let written = async {
            while is_written(directory) {
                tokio::time::sleep(POLL / 10).await;
            }
        };
        let _ = tokio::time::timeout(OUTPUT_WAIT, written).await;
    }
    loop {
        // Checked first, so that everything that was written before the container ended is read below.
        let running = query.follow && (runs() || is_written(directory));
        let read = tokio::task::spawn_blocking(move || {
            let batch = reader.batch();
            (reader, batch)
        });
        let (back, batch) = read.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        reader = back;
        let mut batch = batch?;
        let idle = batch.at_end && batch.lines.is_empty();
        if batch.at_end && !running {
            batch.lines.append(&mut reader.rest());
        } else if idle && was_idle && query.search.is_none() && query.mask.is_none() {
            // Send an incomplete line after a while: its end may take long. A search and a mask need all of it.
            batch.lines.append(&mut reader.begun());
        }
        was_idle = idle;
        if !batch.lines.is_empty() && lines.send(batch.lines).await.is_err() {
            return Ok(());
        }
        if batch.at_end {
            if !running {
                return Ok(());
            }
            tokio::select! {
                () = tokio::time::sleep(POLL) => {}
                () = lines.closed() => return Ok(()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;
    use crate::logs::{FILE, entries::LONGEST};

    #[test]
    fn only_a_follower_gets_the_lines_that_are_written_after_its_tail() {
        let directory = tempfile::tempdir().expect("a directory");
        let write = |lines| fs::write(directory.path().join(FILE), "2026-11-22T10:00:00Z stdout F a\n".repeat(lines));
        for (follow, rest) in [(false, 1), (true, 4)] {
            write(2 * BATCH_LINES).expect("writable");
            let query = Query { follow, tail: Some(BATCH_LINES + 1), ..Query::default() };
            let mut reader = Reader::new(directory.path().to_owned(), query);
            assert_eq!(reader.batch().expect("readable").lines.len(), BATCH_LINES);
            write(2 * BATCH_LINES + 3).expect("writable");
            assert_eq!(reader.batch().expect("readable").lines.len(), rest);
        }
    }

    #[tokio::test]
    async fn reading_logs_waits_for_the_final_output() {
        let directory = tempfile::tempdir().expect("a directory");
        let lock = File::create(directory.path().join(super::super::LOST)).expect("writable");
        lock.lock().expect("nobody else has it");
        let file = directory.path().join(FILE);
        let writer = std::thread::spawn(move || {
            std::thread::sleep(std::time::Duration::from_millis(100));
            std::fs::write(file, "2026-11-22T10:00:00Z stdout F bye\n").expect("writable");
            drop(lock);
        });
        let (sender, mut lines) = mpsc::channel(9);
        read(directory.path(), &Query::default(), || false, sender).await.expect("readable");
        assert_eq!(lines.recv().await.expect("a line")[0].text, b"bye");
        writer.join().expect("no panic");
    }

    fn lines(directory: &Path, query: &Query) -> Vec<LogLine> {
        let mut reader = Reader::new(directory.to_owned(), query.clone());
        let mut lines = Vec::new();
        loop {
            let mut batch = reader.batch().expect("readable");
            lines.append(&mut batch.lines);
            if batch.at_end {
                return lines;
            }
        }
    }

    fn texts(directory: &Path, query: &Query) -> Vec<String> {
        lines(directory, query).into_iter().map(|line| String::from_utf8_lossy(&line.text).into_owned()).collect()
    }

    #[test]
    fn arbitrary_input_is_parsed_or_rejected() {
        let good: [&[u8]; 3] = [
            b"2026-11-22T10:00:00.123456789Z stdout F hello world\n",
            b"2026-11-22T10:00:00Z stderr P part",
            b"9999-12-31T23:59:59.999999999Z stdout F \xff\x00",
        ];
        warren_fuzz::fuzz(&good, |bytes| drop(parse(bytes)));
    }

    #[test]
    fn log_lines_are_selected_by_count_or_time() {
        let directory = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).expect("writable");
        write("log.10", "2026-01-01T00:00:00Z stdout F zero\n");
        write("log.2", "2026-01-01T00:00:01Z stdout F one\nnonsense\n");
        write("log.1", "2026-01-01T00:00:02.5Z stderr P two \n");
        write("log", "2026-01-01T00:00:03Z stdout F \n2026-01-01T00:00:04Z stdout F four");
        let query = Query::default();
        assert_eq!(texts(directory.path(), &query), ["zero", "one", "", "four", "two "]);
        assert_eq!(texts(directory.path(), &Query { tail: Some(2), ..query.clone() }), ["four", "two "]);
        assert_eq!(texts(directory.path(), &Query { tail: Some(0), ..query.clone() }), [""; 0]);
        let at: prost_types::Timestamp = "2026-01-01T00:00:02.5Z".parse().expect("a time");
        let since = SystemTime::try_from(at).ok();
        assert_eq!(texts(directory.path(), &Query { since, ..query.clone() }), ["", "four", "two "]);
        assert_eq!(texts(directory.path(), &Query { until: since, ..query.clone() }), ["zero", "one"]);
        assert_eq!(texts(Path::new("/none"), &query), [""; 0]);
    }

    fn searching(text: &str) -> Query {
        let search = warren_proto::v1::LogSearch { text: text.to_owned(), ignore_case: false };
        Query { search: Search::new(&search).ok(), ..Query::default() }
    }

    #[test]
    fn a_search_finds_what_filtering_all_lines_finds() {
        // Lines of changing lengths, so that the buffer ends at each place of an entry. Some are in two parts, with a
        // line of the other stream between them.
        let mut log = String::new();
        for number in 0..30_000 {
            let filler = "x".repeat(number % 37);
            log += &match number % 997 {
                0 => format!("@ stdout P {filler} nee\n@ stderr F other\n@ stdout F dle {number}\n"),
                1 => format!("@ stderr P {filler}\n@ stderr F stdout P 2026 {number}\n"),
                _ if number % 5 == 0 => format!("@ stdout F {filler} needle {number}\n"),
                _ => format!("@ stdout F {filler} hay {number}\n"),
            };
        }
        let log = (log + "@ stdout P a needle without an end").replace('@', "2026-01-01T00:00:00Z");
        let directory = tempfile::tempdir().expect("a directory");
        let (older, newer) = log.split_at(log.find("other\n").expect("a split line") + 6);
        fs::write(directory.path().join("log.1"), older).expect("writable");
        fs::write(directory.path().join(FILE), newer).expect("writable");

        let all = texts(directory.path(), &Query::default());
        for text in ["needle", "needle 997", "2026", "stdout", "F ", "without an end", "absent"] {
            let expected = Vec::from_iter(all.iter().filter(|line| line.contains(text)).cloned());
            assert_eq!(texts(directory.path(), &searching(text)), expected, "{text}");
        }
        let last = texts(directory.path(), &Query { tail: Some(2), ..searching("needle") });
        assert!(last.len() == 2 && last[0].ends_with(" needle 29995"), "{last:?}");
    }

    #[test]
    fn parts_of_a_long_line_are_joined() {
        let directory = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).expect("writable");
        // Its parts are in two files, and something else was written between them.
        write("log.1", "2026-01-01T00:00:00Z stdout P one, \n2026-01-01T00:00:01Z stderr F other\n");
        write("log", "2026-01-01T00:00:02Z stdout F two\n2026-01-01T00:00:03Z stdout F three\n");
        let query = Query::default();
        assert_eq!(texts(directory.path(), &query), ["other", "one, two", "three"]);
        assert_eq!(texts(directory.path(), &Query { tail: Some(2), ..query.clone() }), ["one, two", "three"]);
        let first = &lines(directory.path(), &query)[1];
        assert_eq!(first.time.as_ref().map(|time| time.seconds % 60), Some(0), "its beginning's");
        // A line without an end is returned in parts.
        let long = format!("2026-01-01T00:00:00Z stdout P {}\n", "x".repeat(LONGEST / 2));
        write("log.1", &long.repeat(3));
        write("log", "2026-01-01T00:00:02Z stdout F y\n");
        let parts = lines(directory.path(), &query);
        assert_eq!(parts.iter().map(|part| part.text.len()).collect::<Vec<_>>(), [LONGEST, LONGEST / 2 + 1]);
        assert_eq!(parts.iter().map(|part| part.partial).collect::<Vec<_>>(), [true, false]);
        assert_eq!(lines(directory.path(), &Query { tail: Some(1), ..query.clone() }), parts);
        assert_eq!(texts(directory.path(), &Query { tail: Some(0), ..query }), [""; 0]);
    }
}
