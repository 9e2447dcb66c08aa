//! The log writer: a process per container. The runtime's shim starts it with the container's stdout and stderr as file
//! descriptors 3 and 4. It runs until all processes that have the other ends have closed them.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::mpsc,
    thread,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;

use super::{LOST, Owner, entries, index::Index, lost};
use crate::{cgroup, lease::LeaseGuard};

/// First argument that makes this program run as a log writer.
pub const COMMAND: &str = "container-log";
/// Maximum length of a log line in bytes. Longer ones are split, which limits the process's memory usage.
const MAX_LINE: u64 = 16 << 10;

pub(super) fn argument(directory: &Path, max_bytes: u64, files: u32) -> String {
    format!("{max_bytes}:{files}:{}", directory.display())
}

/// Writes a container's output to log files until it ends. `argument` is `BYTES:FILES:DIRECTORY`: the size at which a
/// file is rotated, the number of files, and their directory.
#[must_use]
pub fn write(argument: &str) -> ExitCode {
    let mut parts = argument.splitn(3, ':');
    let mut next = || parts.next().unwrap_or_default();
    let (Ok(max_bytes), Ok(files)) = (next().parse(), next().parse()) else { return ExitCode::FAILURE };
    // The runtime sends SIGTERM as soon as the container has ended. Ignore it, because the pipes may
    // still hold output, such as the last lines before a crash. The process ends when the pipes are closed.
    let _ = ctrlc::set_handler(|| ());
    let directory = PathBuf::from(next());
    let rotating = Mutex::new(Rotating::new(directory, max_bytes, files));
    // Opened through `/proc`, because `from_raw_fd` would be unsound if the descriptors were not open. Without pipes,
    // this process does not report that it is ready, and the container is not started.
    let open = |descriptor| File::open(format!("/proc/self/fd/{descriptor}"));
    let (Ok(stdout), Ok(stderr)) = (open(3), open(4)) else { return ExitCode::FAILURE };
    let (copied, copying) = mpsc::channel::<()>();
    let directory = &rotating.lock().directory.clone();
    thread::scope(|scope| {
        scope.spawn(|| guard(directory, &rotating, copying));
        for (file, stream) in [(stdout, "stdout"), (stderr, "stderr")] {
            let (rotating, copied) = (&rotating, copied.clone());
            scope.spawn(move || {
                copy(file, stream, rotating);
                drop(copied);
            });
        }
        drop(copied);
        // The runtime waits until this process reports that it is ready.
        if let Ok(mut ready) = File::options().write(true).open("/proc/self/fd/5") {
            let _ = ready.write_all(b"1");
        }
        // Only now: the move waits for an RCU grace period, in which the runtime can create the container.
        join_writers_cgroup(directory);
    });
    ExitCode::SUCCESS
}

/// Kills the container if its lease has expired and the agent has not stopped it. Returns when there is no more output
/// to copy.
fn guard(directory: &Path, log: &Mutex<Rotating>, copying: mpsc::Receiver<()>) {
    const POLL_INTERVAL: Duration = Duration::from_secs(1);
    /// Number of checks in which [`LeaseGuard`] is looked for: the agent stores it once the container runs. If there is
    /// none by then, the container is taken to have no lease.
    const STARTS_WITHIN: u32 = 120;
    let (mut guarded, mut checks) = (None, 0);
    while copying.recv_timeout(POLL_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
        checks += 1;
        // A restarted container has another first process.
        if guarded.is_some() || checks <= STARTS_WITHIN {
            guarded = LeaseGuard::of(directory).or(guarded);
        }
        match &guarded {
            Some(guarded) if guarded.kill_if_overdue() => {
                let time = prost_types::Timestamp::from(SystemTime::now());
                let notice = format!("{time} stderr F [warren: killed: its lease has expired]\n");
                log.lock().write(notice.as_bytes());
                return;
            }
            None if checks > STARTS_WITHIN => return,
            _ => {}
        }
    }
}

/// Moves this process to the cgroup that limits the CPU time of log writers. Errors are ignored: writing the log is
/// more important.
fn join_writers_cgroup(directory: &Path) {
    if let Some(owner) = Owner::read(directory).filter(|owner| !owner.writer.as_os_str().is_empty()) {
        let _ = cgroup::join_cpu(&owner.writer);
    }
}

/// Copies lines to the end, even if they cannot be written: a full disk must not block the container.
fn copy(from: File, stream: &str, to: &Mutex<Rotating>) {
    let mut from = BufReader::with_capacity(64 << 10, from);
    let mut line = Vec::new();
    loop {
        line.clear();
        match io::Read::take(&mut from, MAX_LINE).read_until(b'\n', &mut line) {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
        let whole = line.last() == Some(&b'\n');
        if whole {
            line.pop();
        }
        let time = prost_types::Timestamp::from(SystemTime::now());
        let mut entry = format!("{time} {stream} {} ", if whole { 'F' } else { 'P' }).into_bytes();
        entry.extend_from_slice(&line);
        entry.push(b'\n');
        to.lock().write(&entry);
    }
}

/// A log file that is rotated when it is full.
pub(super) struct Rotating {
    directory: PathBuf,
    max_bytes: u64,
    files: u32,
    file: Option<File>,
    size: u64,
    /// That of the next entry.
    number: u64,
    /// File with the number of lost entries, created at the start, while there is room for it.
    count: Option<File>,
    lost: u64,
    /// Lost entries that the log does not mention yet.
    unreported: u64,
}

impl Rotating {
    pub(super) fn new(directory: PathBuf, max_bytes: u64, files: u32) -> Self {
        let count = File::options().read(true).write(true).create(true).truncate(false).open(directory.join(LOST));
        let count = count.ok();
        if let Some(count) = &count {
            // Held until this process ends, which shows readers that the log is still written.
            let _ = count.lock();
        }
        let number = Index::next_entry(&directory).unwrap_or(0);
        let mut rotating =
            Self { directory, max_bytes, files, file: None, size: 0, number, count, lost: 0, unreported: 0 };
        rotating.lost = lost(&rotating.directory);
        rotating.keep_count();
        rotating
    }

    /// Overwrites the number of lost entries in place. Its length never changes, so this works on a full disk too.
    fn keep_count(&self) {
        if let Some(count) = &self.count {
            let _ = count.write_all_at(&self.lost.to_le_bytes(), 0);
        }
    }

    /// Writes an entry, or counts it as lost. Once writing succeeds again, the log mentions how many entries are
    /// missing.
    pub(super) fn write(&mut self, entry: &[u8]) {
        if self.unreported > 0 {
            let time = prost_types::Timestamp::from(SystemTime::now());
            let notice =
                format!("{time} stderr F [warren: {} lines were lost: they could not be written]\n", self.unreported);
            if self.append(notice.as_bytes()).is_ok() {
                self.unreported = 0;
            }
        }
        if self.append(entry).is_err() {
            self.lost += 1;
            self.unreported += 1;
            self.keep_count();
        }
    }

    fn path(&self, number: u32) -> PathBuf {
        entries::path(&self.directory, number)
    }

    fn append(&mut self, entry: &[u8]) -> io::Result<()> {
        if self.size > 0 && self.size + entry.len() as u64 > self.max_bytes {
            self.file = None;
            // The log is more important than its index.
            let _ = Index::add(&self.directory, entry, self.number, self.files);
            for number in (1..self.files).rev() {
                // The file may not exist yet.
                let _ = fs::rename(self.path(number - 1), self.path(number));
            }
            if self.files <= 1 {
                let _ = fs::remove_file(self.path(0));
            }
            self.size = 0;
        }
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                let file = File::options().create(true).append(true).open(self.path(0))?;
                self.size = file.metadata()?.len();
                self.file.insert(file)
            }
        };
        if let Err(error) = file.write_all(entry) {
            // An incomplete entry would corrupt the next one.
            let _ = file.set_len(self.size);
            return Err(error);
        }
        self.size += entry.len() as u64;
        self.number += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logs::FILE;

    #[test]
    fn full_log_files_are_rotated() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut rotating = Rotating::new(directory.path().to_owned(), 10, 3);
        for i in 0..9 {
            rotating.append(format!("{i}234\n").as_bytes()).expect("writable");
        }
        let read = |name: &str| fs::read_to_string(directory.path().join(name)).unwrap_or_default();
        assert_eq!([read("log.2"), read("log.1"), read("log")], ["4234\n5234\n", "6234\n7234\n", "8234\n"]);
        assert!(!directory.path().join("log.3").exists());
        // A new process continues the file, and takes its size into account.
        let mut again = Rotating { file: None, size: 0, ..rotating };
        again.append(b"9234\n").expect("writable");
        again.append(b"a234\n").expect("writable");
        assert_eq!([read("log.1"), read("log")], ["8234\n9234\n", "a234\n"]);
    }

    #[test]
    fn unwritable_log_lines_are_counted_and_reported() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut rotating = Rotating::new(directory.path().to_owned(), 1 << 20, 2);
        rotating.write(b"one\n");
        // /dev/full behaves like a full disk.
        rotating.file = File::options().write(true).open("/dev/full").ok();
        rotating.write(b"two\n");
        rotating.write(b"three\n");
        assert_eq!(lost(directory.path()), 2);
        rotating.file = None;
        rotating.write(b"four\n");
        let log = fs::read_to_string(directory.path().join(FILE)).expect("readable");
        assert!(
            log.starts_with("one\n")
                && log.ends_with(" stderr F [warren: 2 lines were lost: they could not be written]\nfour\n"),
            "{log}"
        );
        assert!(super::super::is_written(directory.path()));
        drop(rotating);
        assert!(!super::super::is_written(directory.path()));
        // A new process continues the count.
        assert_eq!(Rotating::new(directory.path().to_owned(), 1 << 20, 2).lost, 2);
    }
}
