//! The protocol of MySQL. A packet begins with three bytes of length, and its number within the exchange.

use super::{Ending, Payload, Question, Reply, Word, payload::rfind};

const HEADER_LEN: u32 = 4;
const VERSION: u8 = 10;
const OK: u8 = 0;
const END_OF_ROWS: u8 = 0xfe;
const ERROR: u8 = 0xff;

const COM_QUIT: u8 = 0x01;
const COM_QUERY: u8 = 0x03;
const COM_PING: u8 = 0x0e;
const COM_BINLOG_DUMP: u8 = 0x12;
const COM_STMT_PREPARE: u8 = 0x16;
const COM_STMT_EXECUTE: u8 = 0x17;
const COM_STMT_CLOSE: u8 = 0x19;
const COM_BINLOG_DUMP_GTID: u8 = 0x1e;

const ER_DUP_ENTRY: u16 = 1062;
const ER_LOCK_DEADLOCK: u16 = 1213;
const ER_ROW_IS_REFERENCED: u16 = 1451;
const ER_NO_REFERENCED_ROW: u16 = 1452;
const ER_SIGNAL_EXCEPTION: u16 = 1644;
const ER_LOCK_NOWAIT: u16 = 3572;

/// Whether a segment is exactly the first packet of an exchange.
#[inline(always)]
fn is_first_packet(head: Word, size: u32) -> bool {
    head.little_endian().wrapping_add(HEADER_LEN) == size
}

#[inline(always)]
pub(super) fn is_statement(head: Word, size: u32) -> bool {
    is_first_packet(head, size)
        && matches!(head.byte(HEADER_LEN), COM_QUERY | COM_PING | COM_STMT_PREPARE | COM_STMT_EXECUTE)
}

/// A server that has too many connections greets with an error.
#[inline(always)]
pub(super) fn is_greeting(head: Word, size: u32) -> bool {
    is_first_packet(head, size) && matches!(head.byte(HEADER_LEN), VERSION | ERROR)
}

/// Whether this is the answer to the greeting that ends before the user's name.
#[inline(always)]
pub(super) fn is_request_for_tls(head: Word) -> bool {
    head.starts_with(&[32, 0, 0, 1])
}

#[inline(always)]
pub(super) fn question(head: Word, size: u32, is_waiting: bool) -> Question {
    match head.byte(HEADER_LEN) {
        COM_QUIT | COM_STMT_CLOSE if is_first_packet(head, size) => Question::Notice,
        _ if is_waiting => Question::Continuation,
        _ if head.byte(3) != 0 => Question::Handshake,
        COM_BINLOG_DUMP | COM_BINLOG_DUMP_GTID => Question::Stream,
        _ => Question::Request,
    }
}

/// A segment that `is_continued` may begin anywhere in a row.
#[inline(always)]
pub(super) fn reply(head: Word, payload: &impl Payload, is_continued: bool) -> Reply {
    let size = payload.size();
    match head.byte(HEADER_LEN) {
        _ if is_continued => {}
        ERROR => return error(head),
        OK if packet_len(head) == size => return Reply::Response(Ending::Ok),
        _ => {}
    }
    // The packet after the rows has an old form and a new one.
    if is_end_of_rows(payload, 9) || is_end_of_rows(payload, 11) {
        return Reply::Response(Ending::Ok);
    }
    match last_error(payload) {
        Some(last) => error(last),
        None if !is_continued && head.byte(HEADER_LEN) == OK => Reply::Response(Ending::Ok),
        None => Reply::Unfinished,
    }
}

#[inline(always)]
pub(super) fn error_code(head: Word) -> Option<Word> {
    (head.byte(HEADER_LEN) == ERROR).then_some(head.skip(HEADER_LEN + 1))
}

#[inline(always)]
fn packet_len(head: Word) -> u32 {
    HEADER_LEN + (head.little_endian() & 0xff_ffff)
}

#[inline(always)]
fn is_end_of_rows(payload: &impl Payload, len: u32) -> bool {
    let last = Word::before(payload, payload.size(), len);
    packet_len(last) == len && matches!(last.byte(HEADER_LEN), END_OF_ROWS | OK)
}

/// Returns the head of an error that ends the segment. Its text is UTF-8, which never has the byte [`ERROR`].
#[inline(always)]
fn last_error(payload: &impl Payload) -> Option<Word> {
    let offset = rfind(payload, payload.size(), |word| !word)?.wrapping_sub(HEADER_LEN);
    let head = Word::at(payload, offset);
    (head.byte(7) == b'#' && offset.wrapping_add(packet_len(head)) == payload.size()).then_some(head)
}

#[inline(always)]
fn error(head: Word) -> Reply {
    let is_expected = matches!(
        head.skip(HEADER_LEN + 1).little_endian() as u16,
        ER_DUP_ENTRY
            | ER_LOCK_DEADLOCK
            | ER_ROW_IS_REFERENCED
            | ER_NO_REFERENCED_ROW
            | ER_SIGNAL_EXCEPTION
            | ER_LOCK_NOWAIT
    );
    Reply::Response(if is_expected { Ending::Rejected } else { Ending::Failed })
}
