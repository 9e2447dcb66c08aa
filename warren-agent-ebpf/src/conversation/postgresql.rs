//! The protocol of PostgreSQL. A message is a letter and a length that includes itself; the first one has no letter.

use super::{Ending, Payload, Question, Reply, Word};

const HEADER_LEN: u32 = 5;
/// The length in the message that starts replication.
const COPY_BOTH_LEN: u32 = 7;
/// Number of messages in which an error is looked for. The extended protocol confirms each step before the one that fails.
const MAX_MESSAGES: u32 = 8;
/// Maximum length of an error's first field, which is its severity in the server's language.
const MAX_SEVERITY_LEN: u32 = 16;

/// Whether this is a start-up message of version 3, or a request for TLS or GSSAPI.
#[inline(always)]
pub(super) fn is_startup(head: Word, size: u32) -> bool {
    let code = head.skip(4).big_endian();
    head.big_endian() == size && (code >> 16 == 3 || matches!(code, 80_877_103 | 80_877_104))
}

/// Whether this is a short `Query`, `Parse` or `Bind`.
#[inline(always)]
pub(super) fn is_statement(head: Word) -> bool {
    matches!(head.byte(0), b'Q' | b'P' | b'B') && head.skip(1).starts_with(&[0, 0])
}

#[inline(always)]
pub(super) fn question(head: Word, size: u32, is_waiting: bool) -> Question {
    match head.byte(0) {
        b'X' if size == HEADER_LEN => Question::Notice,
        _ if is_waiting => Question::Continuation,
        // The start-up message, or a password.
        0 | b'p' => Question::Handshake,
        _ => Question::Request,
    }
}

#[inline(always)]
pub(super) fn reply(mut head: Word, payload: &impl Payload) -> Reply {
    let mut offset = 0u32;
    for _ in 1..MAX_MESSAGES {
        // An error, a row, the end of the response or of the segment, or the start of replication.
        if matches!(head.byte(0), b'E' | b'D' | b'Z' | 0 | b'W') {
            break;
        }
        offset = offset.wrapping_add(head.skip(1).big_endian()).wrapping_add(1);
        head = Word::at(payload, offset);
    }
    match head.byte(0) {
        // Both are short. With pipelining, a segment may begin within an earlier row.
        _ if !head.skip(1).starts_with(&[0, 0]) => Reply::Response(Ending::Ok),
        b'W' if head.skip(1).big_endian() == COPY_BOTH_LEN => Reply::Stream,
        b'E' if !is_expected(payload, offset.wrapping_add(HEADER_LEN)) => Reply::Response(Ending::Failed),
        _ => Reply::Response(Ending::Ok),
    }
}

/// Whether the error with the fields at an offset is one that applications provoke: a violated constraint (SQLSTATE
/// class 23), a transaction that must be repeated (40), their own exception (P0), or a lock with `NOWAIT` (55P03).
#[inline(always)]
fn is_expected(payload: &impl Payload, fields: u32) -> bool {
    const BEFORE_CODE: &[u8; 8] = b"VERROR\0C";
    for skipped in 0..MAX_SEVERITY_LEN {
        let offset = fields.wrapping_add(skipped);
        if Word::at(payload, offset).starts_with(BEFORE_CODE) {
            let code = Word::at(payload, offset.wrapping_add(BEFORE_CODE.len() as u32));
            return code.starts_with(b"23")
                || code.starts_with(b"40")
                || code.starts_with(b"P0")
                || code.starts_with(b"55P03");
        }
    }
    false
}
