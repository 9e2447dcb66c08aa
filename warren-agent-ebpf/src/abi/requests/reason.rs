//! The errors that are counted by their codes: those that say what to mend. A code is a number, not payload, and only its
//! index in this table leaves the kernel.

use super::protocol;

/// Failed requests by their index in [`REASONS`]. The length is a power of two, so that a mask bounds an index.
pub type ReasonCounts = [u64; 64];

/// An error that a server reports with a code.
#[derive(Clone, Copy, Debug)]
pub struct Reason {
    /// One of [`protocol`].
    pub protocol: u8,
    /// The code as the server's manual has it.
    pub code: &'static str,
    /// What it means, as the end of a sentence.
    pub meaning: &'static str,
}

const TOO_MANY_CONNECTIONS: &str = "too many connections";
const LOGIN_REFUSED: &str = "wrong user or password";

const fn mysql(code: &'static str, meaning: &'static str) -> Reason {
    Reason { protocol: protocol::MYSQL, code, meaning }
}

const fn postgresql(code: &'static str, meaning: &'static str) -> Reason {
    Reason { protocol: protocol::POSTGRESQL, code, meaning }
}

const fn redis(code: &'static str, meaning: &'static str) -> Reason {
    Reason { protocol: protocol::REDIS, code, meaning }
}

/// Counts outlast an upgrade, so new reasons are added at the end.
pub const REASONS: [Reason; 34] = [
    Reason { protocol: protocol::TLS, code: "alert", meaning: "TLS handshake aborted" },
    mysql("1040", TOO_MANY_CONNECTIONS),
    mysql("1203", TOO_MANY_CONNECTIONS),
    mysql("1044", "no access to the database"),
    mysql("1045", LOGIN_REFUSED),
    mysql("1049", "unknown database"),
    mysql("1054", "unknown column"),
    mysql("1064", "syntax error"),
    mysql("1114", "table or disk full"),
    mysql("1129", "host blocked after many errors"),
    mysql("1142", "permission denied"),
    mysql("1146", "unknown table"),
    mysql("1205", "timeout waiting for a lock"),
    mysql("1226", "a limit of the user is reached"),
    mysql("1290", "read-only"),
    postgresql("25006", "read-only"),
    postgresql("28000", "login not allowed"),
    postgresql("28P01", LOGIN_REFUSED),
    postgresql("3D000", "unknown database"),
    postgresql("42501", "permission denied"),
    postgresql("42601", "syntax error"),
    postgresql("42703", "unknown column"),
    postgresql("42P01", "unknown table"),
    postgresql("53100", "disk full"),
    postgresql("53300", TOO_MANY_CONNECTIONS),
    postgresql("55P03", "timeout waiting for a lock"),
    postgresql("57014", "statement timed out or cancelled"),
    postgresql("57P03", "starting or stopping"),
    redis("LOADING", "loading its data"),
    redis("MISCONF", "cannot save its data"),
    redis("NOAUTH", "no password given"),
    redis("OOM", "maxmemory is reached"),
    redis("READONLY", "read-only"),
    redis("WRONGPASS", LOGIN_REFUSED),
];

/// Which bits of a [`key`] identify a reason, and their values.
#[derive(Clone, Copy)]
struct Pattern {
    mask: u64,
    value: u64,
}

const PATTERNS: [Pattern; REASONS.len()] = {
    let mut patterns = [Pattern { mask: 0, value: 0 }; REASONS.len()];
    let mut index = 0;
    while index < REASONS.len() {
        patterns[index] = REASONS[index].pattern();
        index += 1;
    }
    patterns
};

impl Reason {
    const fn pattern(self) -> Pattern {
        let (code, len) = match self.protocol {
            protocol::TLS => (0, 0),
            protocol::MYSQL => match u16::from_str_radix(self.code, 10) {
                Ok(number) => (number as u64, 2),
                Err(_) => panic!("the codes of MySQL are numbers"),
            },
            _ => prefix(self.code.as_bytes()),
        };
        Pattern { mask: u64::MAX >> (8 * (7 - len)), value: key(self.protocol, code) }
    }
}

/// Returns up to seven bytes of a text as a little-endian number, and how many they are.
const fn prefix(text: &[u8]) -> (u64, usize) {
    let mut word = 0;
    let mut len = 0;
    while len < text.len() && len < 7 {
        word |= (text[len] as u64) << (8 * len);
        len += 1;
    }
    (word, len)
}

#[inline(always)]
const fn key(protocol: u8, code: u64) -> u64 {
    code << 8 | protocol as u64
}

/// Returns the index of an error's reason. `code` has the bytes from its code on, as a little-endian number.
#[inline(always)]
#[must_use]
pub fn find(protocol: u8, code: u64) -> Option<usize> {
    let key = key(protocol, code);
    PATTERNS.iter().position(|pattern| key & pattern.mask == pattern.value)
}
