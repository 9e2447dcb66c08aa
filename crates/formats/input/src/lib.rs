//! Reads files that people provide: manifests, secrets, certificates, tokens and settings.
//!
//! Nothing is read beyond its limit, and no legacy encoding is guessed.

mod pem;
mod text;

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

pub use pem::normalize_pem;
pub use text::{NotText, decode, invisible};

/// Maximum size in bytes of a file with settings, credentials or certificates. All public CAs together take a
/// twentieth of it.
pub const MAX_FILE: usize = 4 << 20;

/// Reads all bytes, if they are at most `limit`.
///
/// # Errors
///
/// Those of the reader, or [`io::ErrorKind::FileTooLarge`] at the first byte beyond the limit.
pub fn read(from: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if from.take(limit as u64 + 1).read_to_end(&mut bytes)? > limit {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("is larger than the limit of {limit} bytes")));
    }
    Ok(bytes)
}

/// Reads a text file; see [`decode`].
///
/// # Errors
///
/// When the file cannot be read, is larger than [`MAX_FILE`], or is not text.
pub fn read_text(path: &Path) -> io::Result<String> {
    Ok(decode(&read(File::open(path)?, MAX_FILE)?)?)
}

/// Reads a file with certificates or keys; see [`normalize_pem`].
///
/// # Errors
///
/// When the file cannot be read, or is larger than [`MAX_FILE`].
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    Ok(normalize_pem(&read(File::open(path)?, MAX_FILE)?))
}

/// Reads a token from the first line, without waiting for the end of the input. Tokens are printable ASCII, so all
/// other bytes come from an encoding or a clipboard and are dropped.
///
/// # Errors
///
/// Those of the reader, or when the line is longer than [`MAX_FILE`].
pub fn read_token(from: impl io::BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    io::BufRead::read_until(&mut from.take(MAX_FILE as u64 + 1), b'\n', &mut line)?;
    Ok(read(line.as_slice(), MAX_FILE)?.into_iter().filter(u8::is_ascii_graphic).map(char::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_input_is_refused_at_the_limit() {
        assert_eq!(read(&b"abc"[..], 3).expect("at the limit"), b"abc");
        assert_eq!(read(io::repeat(0), 3).expect_err("endless").to_string(), "is larger than the limit of 3 bytes");
        let endless = read_token(io::BufReader::new(io::repeat(b'a')));
        assert_eq!(endless.expect_err("endless").kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_token_is_the_first_line_in_any_encoding() {
        for input in [&b"a-1"[..], b" a-1\r\nmore", b"\xef\xbb\xbfa-1\n", b"\xff\xfea\0-\x001\0\r\0\n\0"] {
            assert_eq!(read_token(input).expect("readable"), "a-1");
        }
    }
}
