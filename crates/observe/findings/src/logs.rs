//! Finds the log lines that belong to a fault: those that are new or more frequent since its onset.
//!
//! Lines that differ only in their numbers and ids have the same *pattern*, and count together. A pattern is *telling* if
//! one of these holds:
//!
//! - It is an error or a warning that is new: it first came with the onset, or just before it.
//! - Its rate has risen.
//! - It is an error that is back after a pause, as from an earlier outage.
//!
//! Errors that go on come first. An access log's lines of success are never shown, and the frames of a stack trace only if
//! no error is. Lines never decide which service is blamed.

mod kind;
mod sample;
mod search;
mod targets;
mod witnesses;

use std::{cmp::Reverse, collections::HashMap, time::Duration};

pub use warren_masking::Mask;
use warren_measurements::limits::{COINCIDENT, SEVERAL};

use self::kind::{LineKind, server_error};
pub use self::{
    sample::LogSample,
    search::{InvalidSearch, Search},
    witnesses::read_witnesses,
};

/// The time within which [`frequent`] assumes an onset. A chronic fault has none, and its lines are counted per minute.
pub const RECENT: Duration = Duration::from_secs(60);

/// The number of times that a line must have been written since the onset to have a rate.
const MIN_COUNT: usize = SEVERAL as usize;

/// The factor by which its rate must have risen. More traffic alone may double the rate of any line.
const RISE: f64 = 3.0;

/// The least time before the onset from which a rate is taken. A container that has just started has no usual lines.
const MIN_EARLIER: Duration = Duration::from_secs(5);

/// The number of lines of an error that must be missing just before the onset for it to be back. Chance leaves out so
/// many next to never.
const MISSING: f64 = 10.0;

/// The time without a line after which it has ceased, and may be of an earlier fault.
const CEASED: Duration = Duration::from_secs(15);

/// The number of lines of one service that are shown. An error often comes with one or two more.
const SHOWN: usize = 3;

/// Lines that differ only in their numbers and ids.
#[derive(Debug)]
pub struct FrequentLine<'a> {
    /// The latest of them.
    pub text: &'a str,
    /// How many were written since the onset; of a new one, all.
    pub count: usize,
    kind: LineKind,
    /// How many were written before it.
    earlier: usize,
    /// The time from the last earlier one to the onset.
    pause: Duration,
    first_age: Duration,
    last_age: Duration,
}

/// Like [`frequent_since`], for an onset a minute ago.
#[must_use]
pub fn frequent(log: &[(Duration, String)]) -> Vec<FrequentLine<'_>> {
    frequent_since(log, RECENT)
}

/// Returns the most telling of the lines that are new or more frequent since an onset. It and each line have their age.
#[must_use]
pub fn frequent_since(log: &[(Duration, String)], onset: Duration) -> Vec<FrequentLine<'_>> {
    let mut by_pattern = HashMap::new();
    for (age, text) in log.iter().filter(|(_, text)| text.contains(char::is_alphabetic)) {
        let line = by_pattern.entry(pattern(text)).or_insert_with(|| FrequentLine::new(*age, text));
        line.add(*age, text, onset);
    }
    let earlier_span = log.iter().map(|(age, _)| age.saturating_sub(onset)).max().unwrap_or_default();
    let mut lines = Vec::from_iter(by_pattern.into_values());
    lines.iter_mut().for_each(|line| line.include_forerunners(onset, earlier_span));
    lines.retain(|line| line.kind != LineKind::GoodRequest && line.is_telling(onset, earlier_span));
    if lines.iter().any(|line| line.kind == LineKind::Error) {
        lines.retain(|line| line.kind != LineKind::Frame);
    }
    lines.sort_by_key(|line| {
        let says_why = matches!(line.kind, LineKind::Error | LineKind::Warning);
        // Of two faults in a row, the second matters.
        let has_ceased = line.last_age > CEASED;
        (!says_why, has_ceased, line.kind, Reverse(line.count), line.first_age)
    });
    lines.truncate(SHOWN);
    lines
}

impl<'a> FrequentLine<'a> {
    fn new(age: Duration, text: &'a str) -> Self {
        let kind = LineKind::of(text);
        Self { text, count: 0, kind, earlier: 0, pause: Duration::MAX, first_age: age, last_age: age }
    }

    /// Counts an alarm that first came just before the onset as new. A server warns when its last worker is taken, and the
    /// requests that wait from then on count as failed only seconds later.
    fn include_forerunners(&mut self, since_onset: Duration, before_onset: Duration) {
        let lead = Duration::from_secs(COINCIDENT.into());
        let was_absent_before = before_onset >= lead + MIN_EARLIER && self.first_age <= since_onset + lead;
        if self.kind.is_alarming() && was_absent_before {
            self.count += std::mem::take(&mut self.earlier);
        }
    }

    /// `since_onset` and `before_onset` are the times that the log covers on either side.
    fn is_telling(&self, since_onset: Duration, before_onset: Duration) -> bool {
        let has_past = before_onset >= MIN_EARLIER;
        // A new container may write an error once when it starts.
        let is_new_alarm = self.earlier == 0 && self.kind.is_alarming() && (has_past || self.count > 1);
        if is_new_alarm {
            return true;
        }
        if self.count < MIN_COUNT || !has_past {
            return false;
        }

        let rate = self.count as f64 / since_onset.as_secs_f64();
        let has_risen = rate * before_onset.as_secs_f64() > RISE * self.earlier as f64;
        let is_back = self.kind.is_alarming() && self.pause >= MIN_EARLIER && rate * self.pause.as_secs_f64() > MISSING;
        has_risen || is_back
    }

    fn add(&mut self, age: Duration, text: &'a str, onset: Duration) {
        if age <= onset {
            self.count += 1;
        } else {
            self.earlier += 1;
            self.pause = self.pause.min(age - onset);
        }
        self.first_age = self.first_age.max(age);
        if age <= self.last_age {
            self.last_age = age;
            self.text = text;
        }
    }
}

/// Whether two lines differ only in their numbers and ids.
#[must_use]
pub fn are_alike(one: &str, other: &str) -> bool {
    pattern(one) == pattern(other)
}

/// Returns the words of a line that are not numbers or ids.
fn pattern(text: &str) -> Vec<&str> {
    // With its colons, an IPv6 address is one word.
    let words = text.split(|character: char| !character.is_alphanumeric() && !matches!(character, '-' | ':'));
    words
        .filter(|word| !word.is_empty() && !word.contains(|character: char| character.is_ascii_digit()))
        .chain(server_error(text))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_an_earlier_outage_is_shown_again() {
        let log = Vec::from_iter((0..20).chain(60..140).map(|age| (Duration::from_secs(age), "timed out".to_owned())));
        assert_eq!(frequent_since(&log, Duration::from_secs(20)).len(), 1);
    }

    #[test]
    fn new_errors_come_first_and_steady_lines_never() {
        let mut log = Vec::new();
        for (since, text) in [
            (600, "GET /items/N 200"),
            (600, "error: no metrics server"),
            (50, "waiting for slot N"),
            (20, "GET /items/N 500"),
            (2, "fatal: twice"),
            (30, ">"),
            (1, "checkpoint complete"),
        ] {
            log.extend((0..since).map(|age| (Duration::from_secs(age), text.replace('N', &format!("a{age}")))));
        }
        let found = Vec::from_iter(frequent(&log).iter().map(|line| (line.count, line.text)));
        assert_eq!(found, [(2, "fatal: twice"), (20, "GET /items/a0 500"), (50, "waiting for slot a0")]);

        log.retain(|(_, text)| text.ends_with("200"));
        assert!(frequent(&log).is_empty());
    }

    #[test]
    fn a_single_warning_before_the_onset_is_shown_but_no_frame_and_no_good_request() {
        let line = |age, text: &str| (Duration::from_secs(age), text.to_owned());
        let mut log = vec![line(140, "ready"), line(32, "WARNING: server reached pm.max_children setting (5)")];
        for age in 0..20 {
            let texts =
                ["\"GET /health HTTP/1.1\" 200 2", "Uncaught Exception: no rates", "#6 /srv/error.php(3): main()"];
            log.extend(texts.map(|text| line(age, text)));
        }
        let found = Vec::from_iter(frequent_since(&log, Duration::from_secs(20)).iter().map(|line| line.text));
        assert_eq!(found, ["Uncaught Exception: no rates", "WARNING: server reached pm.max_children setting (5)"]);
    }
}
