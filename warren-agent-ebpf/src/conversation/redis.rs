//! RESP, the protocol of Redis. A command is an array of strings, like `*2\r\n$3\r\nGET\r\n$1\r\nk\r\n`.

use super::{Ending, Payload, Question, Reply, Word};

/// Number of values in which an error is looked for. A command in a transaction has two.
const MAX_VALUES: u32 = 128;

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
    Reply::Response(first_error(head, payload).map_or(Ending::Ok, |offset| ending(payload, offset)))
}

#[inline(always)]
pub(super) fn error_code(head: Word) -> Option<Word> {
    (head.byte(0) == b'-').then_some(head.skip(1))
}

/// Returns the offset of the first line that begins with a minus, outside of strings. The header of an array is a line
/// like any other, so this finds the errors within a transaction too.
#[inline(always)]
fn first_error(mut word: Word, payload: &impl Payload) -> Option<u32> {
    // With pipelining, a segment may begin within an earlier value.
    if !matches!(word.byte(0), b'+' | b'-' | b':' | b'$' | b'*' | b'%' | b'_' | b',' | b'~') {
        return None;
    }
    let mut offset = 0u32;
    let mut kind = word.byte(0);
    for _ in 0..MAX_VALUES {
        if kind == b'-' {
            return Some(offset);
        }
        let line = word.position(b'\r');
        if matches!(kind, b'$' | b'=') && word.byte(1) != b'-' {
            offset = offset.wrapping_add(string_len(word, line)).wrapping_add(2);
        }
        // All ones if the line ends within the word, and else zero. A branch would double the verifier's work.
        let has_ended = (line / 8).wrapping_sub(1);
        offset = offset.wrapping_add(line + (2 & has_ended));
        if offset >= payload.size() {
            break;
        }
        word = Word::at(payload, offset);
        kind = word.byte(0) & has_ended as u8;
    }
    None
}

/// Parses the number in a line like `$123`: first pairs of digits, then pairs of pairs, then both halves.
#[inline(always)]
fn string_len(line: Word, len: u32) -> u32 {
    let digits = (line.0 & 0x0f0f_0f0f_0f0f_0f00).wrapping_shl(64u32.wrapping_sub(8 * len));
    let pairs = (digits.wrapping_mul(10) + (digits >> 8)) & 0x00ff_00ff_00ff_00ff;
    let halves = (pairs.wrapping_mul(100) + (pairs >> 16)) & 0x0000_ffff_0000_ffff;
    (halves.wrapping_mul(10_000).wrapping_add(halves >> 32)) as u32
}

#[inline(always)]
fn ending(payload: &impl Payload, offset: u32) -> Ending {
    let error = Word::at(payload, offset);
    if !error.byte(1).is_ascii_uppercase()
        || !error.byte(2).is_ascii_uppercase()
        || is_negotiation(error, payload, offset)
    {
        Ending::Ok
    } else if error.starts_with(b"-NOAUTH") || error.starts_with(b"-LOADING") {
        Ending::Denied
    } else if is_expected(error) {
        Ending::Rejected
    } else {
        Ending::Failed
    }
}

/// Whether client libraries handle an error themselves.
#[inline(always)]
fn is_expected(error: Word) -> bool {
    error.starts_with(b"-NOSCRIP")
        || error.starts_with(b"-MOVED")
        || error.starts_with(b"-ASK")
        || error.starts_with(b"-BUSYGRO")
}

/// Many libraries begin with `HELLO` or `CLIENT SETINFO`, which older servers lack.
#[inline(always)]
fn is_negotiation(error: Word, payload: &impl Payload, offset: u32) -> bool {
    error.starts_with(b"-NOPROTO")
        || Word::at(payload, offset + "-ERR unknown command `".len() as u32).upper_case().starts_with(b"HELLO")
        || Word::at(payload, offset + "-ERR unknown ".len() as u32).starts_with(b"subcomma")
}
