//! The protocol of PostgreSQL. A message is a letter and a length that includes itself; the first one has no letter.

use super::{Ending, Payload, Question, Reply, Word, payload::rfind};

const HEADER_LEN: u32 = 5;
/// The message that ends a response, without its last byte.
const READY: &[u8; 5] = b"Z\0\0\0\x05";
const READY_LEN: u32 = 6;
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
        // `Terminate` and `Flush`.
        b'X' | b'H' if size == HEADER_LEN => Question::Notice,
        _ if is_waiting => Question::Continuation,
        // The start-up message, or a password.
        0 | b'p' => Question::Handshake,
        _ => Question::Request,
    }
}

/// A segment that `is_continued` may begin anywhere in a row.
#[inline(always)]
pub(super) fn reply(head: Word, payload: &impl Payload, is_continued: bool) -> Reply {
    let (offset, first) = if is_continued { (0, head) } else { after_confirmations(head, payload) };
    if !is_continued && first.byte(0) == b'W' && first.skip(1).big_endian() == COPY_BOTH_LEN {
        return Reply::Stream;
    }
    let is_ready = Word::before(payload, payload.size(), READY_LEN).starts_with(READY);
    let error = if first.starts_with(b"E\0\0") && (!is_continued || first.byte(HEADER_LEN) == b'S') {
        Some(offset)
    } else {
        error_before(payload, payload.size().wrapping_sub(if is_ready { READY_LEN } else { 0 }))
    };
    match error {
        Some(offset) if is_expected(payload, offset) => Reply::Response(Ending::Rejected),
        Some(_) => Reply::Response(Ending::Failed),
        None if is_ready => Reply::Response(Ending::Ok),
        None => Reply::Unfinished,
    }
}

#[inline(always)]
pub(super) fn error_code(head: Word, payload: &impl Payload) -> Option<Word> {
    let (offset, first) = after_confirmations(head, payload);
    if first.byte(0) == b'E' { sqlstate(payload, offset, true) } else { None }
}

/// Returns the offset and the head of the first message that says more than that a step has succeeded.
#[inline(always)]
fn after_confirmations(mut head: Word, payload: &impl Payload) -> (u32, Word) {
    let mut offset = 0u32;
    for _ in 1..MAX_MESSAGES {
        // An error, a row, the end of the response or of the segment, or the start of replication.
        if matches!(head.byte(0), b'E' | b'D' | b'Z' | 0 | b'W') {
            break;
        }
        offset = end_of(head, offset);
        head = Word::at(payload, offset);
    }
    (offset, head)
}

/// Finds an error that ends at an offset. The server sends each at once, so no row follows it in its segment.
#[inline(always)]
fn error_before(payload: &impl Payload, end: u32) -> Option<u32> {
    // Text, and the ends of its field and of the list of fields.
    let tail = Word::before(payload, end, 4);
    if tail.position(0) != 2 || tail.byte(3) != 0 {
        return None;
    }
    // Fields are not empty, so the last two zeros before that are in the length: its first bytes, or the next two.
    let zeros = rfind(payload, end.wrapping_sub(2), |word| word | word << 8 | 0xff)?;
    let offset = zeros.wrapping_sub(if Word::before(payload, zeros, 1).byte(0) == 0 { 2 } else { 1 });
    let head = Word::at(payload, offset);
    (head.byte(0) == b'E' && head.byte(HEADER_LEN) == b'S' && end_of(head, offset) == end).then_some(offset)
}

#[inline(always)]
fn end_of(head: Word, offset: u32) -> u32 {
    offset.wrapping_add(head.skip(1).big_endian()).wrapping_add(1)
}

/// Whether the error at an offset is one that applications provoke: a violated constraint (SQLSTATE
/// class 23), a transaction that must be repeated (40), their own exception (P0), or a lock with `NOWAIT` (55P03).
#[inline(always)]
fn is_expected(payload: &impl Payload, error: u32) -> bool {
    // One that ends the session is never expected.
    let Some(code) = sqlstate(payload, error, false) else { return false };
    code.starts_with(b"23")
        || code.starts_with(b"40")
        || code.starts_with(b"P0")
        || (code.starts_with(b"55P03") && !is_timeout(payload, error))
}

/// Returns the code of the error at an offset. It follows the severity, which is there in the server's language, and then
/// in English.
#[inline(always)]
fn sqlstate(payload: &impl Payload, error: u32, may_be_fatal: bool) -> Option<Word> {
    for skipped in 0..MAX_SEVERITY_LEN {
        let offset = error.wrapping_add(HEADER_LEN + skipped);
        let severity = Word::at(payload, offset);
        if severity.starts_with(b"VERROR\0C") || (may_be_fatal && severity.starts_with(b"VFATAL\0C")) {
            return Some(Word::at(payload, offset.wrapping_add(8)));
        }
    }
    None
}

/// `lock_timeout` has the code of `NOWAIT`. But an error's last field names its function, here `ProcessInterrupts`.
#[inline(always)]
fn is_timeout(payload: &impl Payload, error: u32) -> bool {
    let end = end_of(Word::at(payload, error), error);
    Word::before(payload, end, 8).starts_with(b"rrupts\0\0")
}
