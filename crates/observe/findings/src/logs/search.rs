//! Searches logs for a text.
//!
//! The text is plain, and no regular expression: some of those take a hundred times as long as others, and any viewer may
//! search on a node that has work to do. It is escaped and compiled all the same, for the library's vector instructions
//! and its knowledge of cases. Colour codes may stand between its words: whoever copies a line from a screen has none.

use regex::bytes::Regex;
use warren_proto::v1;

/// The most bytes in a text. It bounds the size of the automaton.
const MAX_TEXT: usize = 1000;

/// Any number of escape sequences that select a colour or a style.
const COLOUR_CODES: &str = r"(?-i:\x1b\[[0-9;]*m)*";

/// An entry of a log file is `TIME stdout FLAG TEXT`, or `stderr`. This finds those with the flag `P`, which hold only a
/// part of a line.
const PART_OF_A_LINE: &str = "(?:out|err) P ";

/// Why a text cannot be searched for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSearch {
    /// It has more than 1000 bytes.
    #[error("must have at most {MAX_TEXT} bytes")]
    TooLong,
    /// No line can contain it.
    #[error("must not have a line break")]
    LineBreak,
}

/// A search for the lines that contain a text. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Search {
    text: Regex,
    text_or_part: Regex,
}

impl Search {
    /// Prepares a search.
    ///
    /// # Errors
    ///
    /// When its text is invalid.
    pub fn new(search: &v1::LogSearch) -> Result<Self, InvalidSearch> {
        if search.text.len() > MAX_TEXT {
            return Err(InvalidSearch::TooLong);
        }
        if search.text.contains('\n') {
            return Err(InvalidSearch::LineBreak);
        }
        let text = format!("(?{}:{})", if search.ignore_case { "i" } else { "" }, pattern(&search.text));
        // Only its size can keep an escaped text from being compiled.
        let compile = |pattern: &str| Regex::new(pattern).map_err(|_| InvalidSearch::TooLong);
        Ok(Self { text: compile(&text)?, text_or_part: compile(&format!("{text}|{PART_OF_A_LINE}"))? })
    }

    /// Whether a line contains the text.
    #[must_use]
    pub fn matches(&self, line: &[u8]) -> bool {
        self.text.is_match(line)
    }

    /// Returns the length of the whole entries at the beginning of a piece of a log file that cannot match. The part of
    /// a line can, because the text may go on in its next part.
    #[must_use]
    pub fn skippable(&self, entries: &[u8]) -> usize {
        let candidate = self.text_or_part.find(entries).map_or(entries.len(), |found| found.start());
        entries[..candidate].iter().rposition(|byte| *byte == b'\n').map_or(0, |line_break| line_break + 1)
    }
}

/// Returns a regular expression for a text, with colour codes anywhere but within its words.
fn pattern(text: &str) -> String {
    let characters = Vec::from_iter(text.chars());
    let pieces = characters.chunk_by(|one, next| one.is_alphanumeric() && next.is_alphanumeric());
    Vec::from_iter(pieces.map(|piece| regex::escape(&String::from_iter(piece)))).join(COLOUR_CODES)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search(text: &str, ignore_case: bool) -> Result<Search, InvalidSearch> {
        Search::new(&v1::LogSearch { text: text.to_owned(), ignore_case })
    }

    #[test]
    fn text_stays_text() {
        let finds = |text, ignore_case, line: &[u8]| search(text, ignore_case).unwrap().matches(line);
        assert!(finds("(a+)+$ [x", false, b"\xff (a+)+$ [x"));
        assert!(!finds("a.c", false, b"abc"));
        assert!(!finds("größe", false, "GRÖßE".as_bytes()));
        assert!(finds("größe", true, "GRÖßE".as_bytes()));
        assert!(finds("", false, b""));
        assert!(finds("ERROR: disk", false, b"\x1b[1;31mERROR\x1b[0m\x1b[m: disk full"));
        assert!(finds("[0m", false, b"ERROR\x1b[0m"));
    }

    #[test]
    fn only_what_no_line_could_have_or_is_too_long_is_refused() {
        assert!(search(&"k".repeat(MAX_TEXT), true).is_ok());
        assert!(search(&"k.".repeat(MAX_TEXT / 2), true).is_ok());
        assert_eq!(search(&"k".repeat(MAX_TEXT + 1), false).unwrap_err(), InvalidSearch::TooLong);
        assert_eq!(search("a\nb", false).unwrap_err(), InvalidSearch::LineBreak);
    }
}
