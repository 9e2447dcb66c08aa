//! Reads the open files and the busiest thread of a process, given its directory in `/proc`.

use std::{
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
    time::Instant,
};

/// Number of a process's threads that are read.
const MAX_THREADS: usize = 512;
/// The threads of a process are read only if it has run for this many hundredths of a second since the previous reading.
const BUSY_TICKS: u64 = 10;

/// The times of processes and threads at two readings.
#[derive(Debug, Default)]
pub(super) struct Threads {
    previous: TaskTimes,
    current: TaskTimes,
}

#[derive(Debug, Default)]
struct TaskTimes {
    process_ticks: HashMap<PathBuf, u64>,
    threads: HashMap<PathBuf, ThreadTimes>,
}

/// How long a thread has run, and how long it has waited for a CPU.
#[derive(Clone, Copy, Debug)]
struct ThreadTimes {
    at: Instant,
    ran_ns: u64,
    waited_ns: u64,
    /// Its shares of a core between the last readings, latest first. Many programs are busy for one or two as they start.
    shares: [f64; 3],
}

impl Threads {
    pub(super) fn begin_reading(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }

    /// Returns the number of processes and threads in this reading.
    pub(super) fn count(&self) -> usize {
        self.current.process_ticks.len() + self.current.threads.len()
    }

    /// Returns the highest share of a core that one thread has kept up for the last three readings.
    pub(super) fn busiest(&mut self, process: &Path, now: Instant) -> Option<f64> {
        let ticks = ticks(process)?;
        self.current.process_ticks.insert(process.to_owned(), ticks);
        if ticks < self.previous.process_ticks.get(process).unwrap_or(&0) + BUSY_TICKS {
            return Some(0.0);
        }
        let threads = fs::read_dir(process.join("task")).ok()?.flatten().take(MAX_THREADS);
        let shares = threads.map(|entry| entry.path()).filter_map(|thread| {
            let mut times = ThreadTimes::read(&thread, now)?;
            if let Some(earlier) = self.previous.threads.get(&thread) {
                times.shares = [times.share_since(*earlier), earlier.shares[0], earlier.shares[1]];
            }
            self.current.threads.insert(thread, times);
            times.shares.into_iter().reduce(f64::min)
        });
        Some(shares.fold(0.0, f64::max))
    }
}

impl ThreadTimes {
    fn read(thread: &Path, at: Instant) -> Option<Self> {
        let text = fs::read_to_string(thread.join("schedstat")).ok()?;
        let mut fields = text.split(' ');
        Some(Self {
            at,
            ran_ns: fields.next()?.parse().ok()?,
            waited_ns: fields.next()?.parse().ok()?,
            shares: [0.0; 3],
        })
    }

    /// Waits for a CPU are left out, so that a thread that never sleeps has a share of 1 on a busy node too.
    fn share_since(self, earlier: Self) -> f64 {
        let elapsed = (self.at - earlier.at).as_nanos() as u64;
        let available = elapsed.saturating_sub(self.waited_ns.saturating_sub(earlier.waited_ns));
        self.ran_ns.saturating_sub(earlier.ran_ns) as f64 / available.max(1) as f64
    }
}

/// Returns the user and system time of all threads.
fn ticks(process: &Path) -> Option<u64> {
    let stat = fs::read_to_string(process.join("stat")).ok()?;
    let (_, after_name) = stat.rsplit_once(") ")?;
    after_name.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<u64>().ok()).sum()
}

/// Returns the share of its soft limit of open files that a process uses.
pub(super) fn open_files_share(process: &Path) -> Option<f64> {
    let limits = fs::read_to_string(process.join("limits")).ok()?;
    let values = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    // Sandboxes set it to 0 or 1, to forbid further files.
    let limit = values.split_whitespace().next()?.parse::<u64>().ok().filter(|limit| *limit > 1)?;
    let descriptors = process.join("fd");
    // Since Linux 6.2, the directory's size is their number.
    let open = match fs::metadata(&descriptors).ok()?.len() {
        0 => fs::read_dir(descriptors).ok()?.count() as u64,
        count => count,
    };
    Some(open as f64 / limit as f64)
}
