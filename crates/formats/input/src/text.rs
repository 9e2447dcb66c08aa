//! Decodes text, and names characters that cannot be seen.

use std::io;

use encoding_rs::UTF_8;

/// Why bytes are not text. It does not quote them: they may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} {why}: save the file as UTF-8")]
pub struct NotText {
    line: usize,
    why: &'static str,
}

impl NotText {
    /// Creates an error about what follows the valid text.
    fn after(valid: &str, why: &'static str) -> Self {
        Self { line: valid.matches('\n').count() + 1, why }
    }
}

impl From<NotText> for io::Error {
    fn from(error: NotText) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes UTF-8, or UTF-16 that begins with a byte order mark. All lines of the result end with `\n`, and none begins
/// with a byte order mark, as they do where files were joined.
///
/// # Errors
///
/// When the bytes are in another encoding, or contain NUL.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    if let Some((valid, _)) = text.split_once('\0') {
        return Err(NotText::after(valid, "has a NUL byte, like binary data, or UTF-16 without a byte order mark"));
    }
    if is_malformed {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        if encoding == UTF_8 {
            return Err(NotText::after(valid, "has a character in another encoding, such as Windows-1252"));
        }
        return Err(NotText::after(valid, "is not valid UTF-16"));
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n"))
}

/// Names a character that looks like a space or like nothing, such as `a no-break space (U+00A0)`. Web pages and word
/// processors leave these in copied text. `None` for all others.
#[must_use]
pub fn invisible(c: char) -> Option<String> {
    let name = match c {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
        '\u{feff}' => "a byte order mark",
        '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}' => {
            "an invisible character"
        }
        _ if c.is_whitespace() && !c.is_ascii() => "a typographic space",
        _ => return None,
    };
    Some(format!("{name} (U+{:04X})", u32::from(c)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_and_line_breaks_give_the_same_text() {
        let clean = "a: é\nb: 🐇\n";
        for end in ["\n", "\r\n", "\r", "\r\n\u{feff}"] {
            let text = clean.replace('\n', end);
            let marked = format!("\u{feff}{text}");
            let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
            for bytes in [text.into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(decode(&bytes).as_deref(), Ok(clean), "{bytes:?}");
            }
        }
    }

    #[test]
    fn other_bytes_are_refused_with_line_and_cause() {
        for (bytes, expected) in [
            (&b"a\nb\ncaf\xe9"[..], "line 3 has a character in another encoding"),
            (b"a\0:\0\xe9\0", "line 1 has a NUL byte, like binary data, or UTF-16 without a byte order mark"),
            (b"a: 1\nb\0:\0", "line 2 has a NUL byte"),
            (b"\xff\xfe\0\0a\0\0\0", "line 1 has a NUL byte"),
            (b"\xff\xfe\n\0a", "line 2 is not valid UTF-16"),
            (b"\xff\xfe\0\xd8a\0", "line 1 is not valid UTF-16"),
        ] {
            let message = decode(bytes).expect_err(expected).to_string();
            assert!(message.starts_with(expected), "{message}");
        }
    }
}
