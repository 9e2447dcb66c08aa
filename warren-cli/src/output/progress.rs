//! The progress of a transfer, in one line on a terminal.

use std::{
    io::{self, IsTerminal as _},
    time::{Duration, Instant},
};

use crate::output::size::bytes;

/// Minimum time between two updates of the line.
pub(crate) const INTERVAL: Duration = Duration::from_millis(200);
/// In characters. With the text, the bar fits into 80 columns.
const BAR_WIDTH: usize = 20;
const ERASE_LINE: &str = "\r\x1b[K";

/// Shows progress if stderr is a terminal. Dropping it erases the line.
pub(crate) struct TransferMeter {
    total: Option<u64>,
    began: Instant,
    shown_at: Option<Instant>,
}

impl TransferMeter {
    pub(crate) fn new(total: Option<u64>) -> Self {
        Self { total, began: Instant::now(), shown_at: None }
    }

    pub(crate) fn show(&mut self, done: u64) {
        if self.shown_at.is_none_or(|at| at.elapsed() >= INTERVAL) && io::stderr().is_terminal() {
            self.shown_at = Some(Instant::now());
            eprint!("{ERASE_LINE}{}{}", bar(done, self.total).unwrap_or_default(), self.text(done));
        }
    }

    /// Returns the progress without the bar, for logs.
    pub(crate) fn text(&self, done: u64) -> String {
        line(done, self.total, self.began.elapsed())
    }
}

impl Drop for TransferMeter {
    fn drop(&mut self) {
        if self.shown_at.is_some() {
            eprint!("{ERASE_LINE}");
        }
    }
}

fn bar(done: u64, total: Option<u64>) -> Option<String> {
    let filled = (done.min(total?) * BAR_WIDTH as u64).checked_div(total?)?;
    Some(format!("[{:BAR_WIDTH$}] ", "=".repeat(filled as usize)))
}

fn line(done: u64, total: Option<u64>, elapsed: Duration) -> String {
    let share = total.and_then(|total| Some(format!(" of {} ({} %)", bytes(total), (done * 100).checked_div(total)?)));
    let rate = done as f64 / elapsed.max(INTERVAL).as_secs_f64();
    format!("copied {}{}, {}/s", bytes(done), share.unwrap_or_default(), bytes(rate as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_has_a_percentage_if_the_size_is_known() {
        let after_two_seconds = |total| line(4 << 20, total, Duration::from_secs(2));
        assert_eq!(after_two_seconds(Some(16 << 20)), "copied 4.0 MiB of 16.0 MiB (25 %), 2.0 MiB/s");
        assert_eq!([None, Some(0)].map(after_two_seconds), ["copied 4.0 MiB, 2.0 MiB/s"; 2]);
        assert_eq!(bar(4, Some(16)).as_deref(), Some("[=====               ] "));
    }
}
