//! The files of a log, and the entries in them.

use std::{
    fs,
    path::{Path, PathBuf},
    time::SystemTime,
};

use warren_proto::v1::{LogLine, LogStream};

use super::FILE;

/// Longer lines are returned in parts of about this many bytes.
pub(super) const LONGEST: usize = 1 << 20;

/// Parses a line of a log file; `None` if it is malformed.
pub(crate) fn parse(line: &[u8]) -> Option<(SystemTime, LogLine)> {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let mut parts = line.splitn(4, |byte| *byte == b' ');
    let time: prost_types::Timestamp = std::str::from_utf8(parts.next()?).ok()?.parse().ok()?;
    let stream = match parts.next()? {
        b"stdout" => LogStream::Stdout,
        b"stderr" => LogStream::Stderr,
        _ => return None,
    };
    let partial = parts.next()? == b"P";
    let text = parts.next().unwrap_or_default().to_vec();
    let wire = pbjson_types::Timestamp { seconds: time.seconds, nanos: time.nanos };
    let line = LogLine { time: Some(wire), stream: stream.into(), text, partial };
    Some((SystemTime::try_from(time).ok()?, line))
}

/// Returns the text of an entry that holds a whole line, or its end. This is much faster than [`parse`].
pub(super) fn final_text(entry: &[u8]) -> Option<&[u8]> {
    let mut parts = entry.splitn(4, |byte| *byte == b' ').skip(2);
    parts.next().filter(|flag| *flag == b"F").and(parts.next())
}

/// Returns the paths of a container's log files, oldest first.
pub(super) fn files(directory: &Path) -> Vec<PathBuf> {
    let mut older: Vec<(u32, PathBuf)> = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| {
            let number = entry.file_name().to_str()?.strip_prefix(FILE)?.strip_prefix('.')?.parse().ok()?;
            Some((number, entry.path()))
        })
        .collect();
    older.sort_by_key(|(number, _)| std::cmp::Reverse(*number));
    older.into_iter().map(|(_, path)| path).chain([directory.join(FILE)]).collect()
}

/// Joins lines that were split into several entries.
#[derive(Debug, Default)]
pub(super) struct Assembler {
    /// Incomplete line of each stream.
    begun: [Option<(SystemTime, LogLine)>; 2],
}

impl Assembler {
    /// Adds an entry. Returns the line that it completes, with the time of the line's first part.
    pub(super) fn push(&mut self, time: SystemTime, entry: LogLine) -> Option<(SystemTime, LogLine)> {
        let begun = &mut self.begun[usize::from(entry.stream() == LogStream::Stderr)];
        let (time, mut line) = match begun.take() {
            Some((time, mut line)) => {
                line.text.extend_from_slice(&entry.text);
                (time, line)
            }
            None => (time, LogLine { text: entry.text, ..entry }),
        };
        line.partial = entry.partial;
        if entry.partial && line.text.len() < LONGEST {
            *begun = Some((time, line));
            return None;
        }
        Some((time, line))
    }

    /// Returns when the oldest incomplete line has begun.
    pub(super) fn waiting_since(&self) -> Option<SystemTime> {
        self.begun.iter().flatten().map(|(time, _)| *time).min()
    }

    /// Returns the lines that are still incomplete.
    pub(super) fn rest(&mut self) -> impl Iterator<Item = (SystemTime, LogLine)> {
        self.begun.iter_mut().filter_map(Option::take)
    }
}

/// Returns the path of the file that has been rotated this often.
pub(super) fn path(directory: &Path, number: u32) -> PathBuf {
    directory.join(if number == 0 { FILE.to_owned() } else { format!("{FILE}.{number}") })
}
