//! RESP, the protocol of Redis. A command is an array of strings, like `*2\r\n$3\r\nGET\r\n$1\r\nk\r\n`.

use super::{Ending, Payload, Question, Reply, Word};

#[inline(always)]
pub(super) fn is_command(head: Word) -> bool {
    head.byte(0) == b'*' && (head.skip(2).starts_with(b"\r\n$") || head.skip(3).starts_with(b"\r\n$"))
}

#[inline(always)]
pub(super) fn question(head: Word, payload: &impl Payload, is_waiting: bool) -> Question {
    if !is_command(head) {
        return Question::Request;
    }
    let name = Word::at(payload, offset_of_name(head)).upper_case();
    if is_blocking(name) {
        Question::Blocking
    } else if name.starts_with(b"PSYNC") || name.starts_with(b"SYNC") {
        Question::Stream
    } else if name.starts_with(b"REPLCONF") {
        // A replica acknowledges its stream every second, and its `PSYNC` may be older than the programs.
        Question::Notice
    } else if is_waiting {
        // A pipeline is timed from its first command. Otherwise a server that hangs would never be late.
        Question::Notice
    } else {
        Question::Request
    }
}

/// The lengths of the array and of the name have one digit or two.
#[inline(always)]
fn offset_of_name(head: Word) -> u32 {
    let length = if head.byte(2) == b'\r' { 5 } else { 6 };
    if head.byte(length + 1) == b'\r' { length + 3 } else { length + 4 }
}

/// `BLPOP`, `BLMOVE`, `BRPOP`, `BZPOPMIN`, `XREADGROUP` and their kin.
#[inline(always)]
fn is_blocking(name: Word) -> bool {
    (name.byte(0) == b'B' && matches!(name.byte(1), b'L' | b'R' | b'Z'))
        || name.starts_with(b"XREAD")
        || name.starts_with(b"WAIT")
}

#[inline(always)]
pub(super) fn reply(head: Word, payload: &impl Payload) -> Reply {
    // With pipelining, a segment may begin within an earlier value.
    let is_error = head.byte(0) == b'-' && head.byte(1).is_ascii_uppercase() && head.byte(2).is_ascii_uppercase();
    Reply::Response(if !is_error || is_expected(head, payload) {
        Ending::Ok
    } else if head.starts_with(b"-NOAUTH") || head.starts_with(b"-LOADING") {
        Ending::Denied
    } else {
        Ending::Failed
    })
}

/// Whether client libraries handle an error themselves.
#[inline(always)]
fn is_expected(error: Word, payload: &impl Payload) -> bool {
    error.starts_with(b"-NOSCRIP")
        || error.starts_with(b"-MOVED")
        || error.starts_with(b"-ASK")
        || error.starts_with(b"-BUSYGRO")
        || error.starts_with(b"-NOPROTO")
        // Many begin with `HELLO` or `CLIENT SETINFO`, which older servers lack.
        || Word::at(payload, "-ERR unknown command `".len() as u32).upper_case().starts_with(b"HELLO")
        || Word::at(payload, "-ERR unknown ".len() as u32).starts_with(b"subcomma")
}
