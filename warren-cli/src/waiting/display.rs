//! The progress line of a wait.

use std::{
    collections::BTreeMap,
    io::{IsTerminal as _, Write as _},
    sync::{Mutex, PoisonError},
};

use crate::output::printable;

/// Shows the progress of services on one line of a terminal.
pub(super) struct Display {
    lines: Mutex<BTreeMap<String, String>>,
    is_shown: bool,
}

impl Display {
    pub(super) fn new() -> Self {
        Self { lines: Mutex::default(), is_shown: std::io::stderr().is_terminal() }
    }

    pub(super) fn show(&self, service: &str, line: String) {
        /// Maximum width: a line that wraps cannot be cleared.
        const WIDTH: usize = 79;
        if !self.is_shown {
            return;
        }
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        if lines.insert(service.to_owned(), line.clone()).as_ref() != Some(&line) {
            let all: Vec<_> = lines.iter().map(|(service, line)| format!("{service} {line}")).collect();
            let line: String = printable(&all.join(", ")).chars().take(WIDTH).collect();
            let mut stderr = std::io::stderr();
            // Errors are ignored: stderr may be closed.
            let _ = write!(stderr, "\r\x1b[K{line}");
            let _ = stderr.flush();
        }
    }
}

impl Drop for Display {
    fn drop(&mut self) {
        if self.is_shown && !self.lines.lock().unwrap_or_else(PoisonError::into_inner).is_empty() {
            eprint!("\r\x1b[K");
        }
    }
}
