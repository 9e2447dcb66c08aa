//! The progress of a wait.

use std::{
    collections::BTreeMap,
    io::{IsTerminal as _, Write as _},
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};

use crate::output::printable;

/// Time between two lines without a terminal. A shorter wait prints none.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of services that such a line names.
const LOGGED_SERVICES: usize = 3;

/// Shows the progress of a wait on stderr: on one line of a terminal, and otherwise on a new line at intervals.
pub(crate) struct Display {
    progress: Mutex<WaitProgress>,
    began: Instant,
    is_terminal: bool,
}

#[derive(Default)]
struct WaitProgress {
    /// By service.
    lines: BTreeMap<String, String>,
    /// How long the wait had lasted when it was last logged.
    logged_after: Duration,
}

// === impl Display ===

impl Display {
    pub(crate) fn new() -> Self {
        Self { progress: Mutex::default(), began: Instant::now(), is_terminal: std::io::stderr().is_terminal() }
    }

    /// Sets the progress of a service or another subject. There is no timer: call it regularly, changed or not.
    pub(crate) fn show(&self, service: &str, line: String) {
        /// Maximum width: a line that wraps cannot be cleared.
        const WIDTH: usize = 79;
        let mut progress = self.progress();
        let has_changed = progress.lines.insert(service.to_owned(), line.clone()).as_ref() != Some(&line);
        // Errors are ignored: stderr may be closed.
        let mut stderr = std::io::stderr();
        if !self.is_terminal {
            if let Some(line) = progress.log_line(self.began.elapsed()) {
                let _ = writeln!(stderr, "{}", printable(&line));
            }
        } else if has_changed {
            let line: String = printable(&progress.summary(usize::MAX)).chars().take(WIDTH).collect();
            let _ = write!(stderr, "\r\x1b[K{line}");
            let _ = stderr.flush();
        }
    }

    /// Leaves a service out of the later lines of a log. A terminal keeps showing its last state.
    pub(super) fn finish(&self, service: &str) {
        if !self.is_terminal {
            self.progress().lines.remove(service);
        }
    }

    fn progress(&self) -> MutexGuard<'_, WaitProgress> {
        self.progress.lock()
    }
}

impl Drop for Display {
    fn drop(&mut self) {
        if self.is_terminal && !self.progress().lines.is_empty() {
            eprint!("\r\x1b[K");
        }
    }
}

// === impl WaitProgress ===

impl WaitProgress {
    /// Returns a line for a log, if one is due.
    fn log_line(&mut self, waited: Duration) -> Option<String> {
        if waited < self.logged_after + LOG_INTERVAL {
            return None;
        }
        self.logged_after = waited;
        Some(format!("still waiting after {} s: {}", waited.as_secs(), self.summary(LOGGED_SERVICES)))
    }

    /// Describes up to `limit` services, and counts the others.
    fn summary(&self, limit: usize) -> String {
        let mut parts: Vec<_> =
            self.lines.iter().take(limit).map(|(service, line)| format!("{service} {line}")).collect();
        if self.lines.len() > limit {
            parts.push(format!("and {} more", self.lines.len() - limit));
        }
        parts.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_gets_one_short_line_in_each_interval() {
        let lines = ["a", "b", "c", "d"].map(|service| (service.to_owned(), "0/1".to_owned()));
        let mut progress = WaitProgress { lines: lines.into(), ..Default::default() };
        let logged = [9, 10, 19, 20].map(|seconds| progress.log_line(Duration::from_secs(seconds)));
        assert_eq!(logged[1].as_deref(), Some("still waiting after 10 s: a 0/1, b 0/1, c 0/1, and 1 more"));
        assert_eq!(logged.map(|line| line.is_some()), [false, true, false, true]);
    }
}
