//! Searches logs for a text.
//!
//! The text is plain, and no regular expression: some of those take a hundred times as long as others, and any viewer may
//! search on a node that has work to do. It is escaped and compiled all the same, for the library's vector instructions
//! and its knowledge of cases. Colour codes may stand between its words: whoever copies a line from a screen has none.

use memchr::{memchr, memmem, memrchr};
use regex::bytes::{Regex, RegexBuilder};
use warren_proto::v1;

/// The most bytes in a text. It bounds the size of the automaton.
const MAX_TEXT: usize = 1000;

/// The most bytes that are skipped at once. They are scanned again after each match, and every line may be one.
const MAX_SKIP: usize = 16 << 10;

/// The byte with which a colour code begins.
const ESCAPE: u8 = 0x1b;

/// Any number of escape sequences that select a colour or a style, or clear the rest of the line, as gcc's do.
const COLOUR_CODES: &str = r"(?-i:\x1b\[[0-9;]*[mK])*";

/// An entry of a log file is `TIME stdout FLAG TEXT`, or `stderr`. This finds those with the flag `P`, which hold only a
/// part of a line.
const PART_OF_A_LINE: &[u8] = b" P ";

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
    plain: Regex,
    /// The same with colour codes. It takes twice as long where many lines have the beginning of the text.
    coloured: Regex,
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
        let compile = |pattern: String| {
            let regex = RegexBuilder::new(&pattern).case_insensitive(search.ignore_case).build();
            // Only its size can keep an escaped text from being compiled.
            regex.map_err(|_| InvalidSearch::TooLong)
        };
        Ok(Self { plain: compile(regex::escape(&search.text))?, coloured: compile(with_colours(&search.text))? })
    }

    /// Whether a line contains the text.
    #[must_use]
    pub fn matches(&self, line: &[u8]) -> bool {
        self.regex_for(line).is_match(line)
    }

    /// Returns the length of whole entries at the beginning of a piece of a log file that cannot match. The part of
    /// a line can, because the text may go on in its next part.
    #[must_use]
    pub fn skippable(&self, entries: &[u8]) -> usize {
        let entries = &entries[..entries.len().min(MAX_SKIP)];
        // Two scans for one literal each are faster than one scan for either.
        let whole = &entries[..memmem::find(entries, PART_OF_A_LINE).unwrap_or(entries.len())];
        let candidate = self.regex_for(whole).find(whole).map_or(whole.len(), |found| found.start());
        memrchr(b'\n', &whole[..candidate]).map_or(0, |line_break| line_break + 1)
    }

    fn regex_for(&self, text: &[u8]) -> &Regex {
        if memchr(ESCAPE, text).is_some() { &self.coloured } else { &self.plain }
    }
}

/// Returns a regular expression for a text, with colour codes anywhere but within its words.
fn with_colours(text: &str) -> String {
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
        assert!(finds("error: disk", false, b"\x1b[01;31m\x1b[Kerror:\x1b[m\x1b[K disk"));
        assert!(finds("[0m", false, b"ERROR\x1b[0m"));
    }

    #[test]
    fn entries_are_skipped_up_to_a_match_or_a_part_of_a_line() {
        let skippable = |entry: &str| {
            let entries = format!("T stdout F hay\n{entry}\nT stdout F hay\n");
            search("disk full", false).unwrap().skippable(entries.as_bytes())
        };
        for entry in ["T stdout F disk full", "T stderr F \x1b[1mdisk\x1b[0m full", "T stderr P disk"] {
            assert_eq!(skippable(entry), 15, "{entry}");
        }
        assert_eq!(skippable("T stdout F hay"), 45);
    }

    #[test]
    fn only_what_no_line_could_have_or_is_too_long_is_refused() {
        assert!(search(&"k".repeat(MAX_TEXT), true).is_ok());
        assert!(search(&"k.".repeat(MAX_TEXT / 2), true).is_ok());
        assert_eq!(search(&"k".repeat(MAX_TEXT + 1), false).unwrap_err(), InvalidSearch::TooLong);
        assert_eq!(search("a\nb", false).unwrap_err(), InvalidSearch::LineBreak);
    }
}
