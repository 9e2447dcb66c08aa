//! TLS (RFC 5246 and 8446). Only the types and lengths of its records can be read.
//!
//! TLS 1.3 disguises the end of the handshake, session tickets and alerts as application data. Tickets matter most: they
//! cross the first request, and would pass for its response.

use super::{Conversation, Ending, Payload, Question, Reply, Word, awaits};

const CHANGE_CIPHER_SPEC: u8 = 20;
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const APPLICATION_DATA: u8 = 23;
const CLIENT_HELLO: u8 = 1;
const FATAL: u8 = 2;

// Lengths of whole records.
const HEADER_LEN: u32 = 5;
const CHANGE_CIPHER_SPEC_LEN: u32 = 6;
const ENCRYPTED_ALERT_LEN: u32 = 24;
const FINISHED_SHA256_LEN: u32 = 58;
const FINISHED_SHA384_LEN: u32 = 74;
/// Longer records are taken for parts of an upload.
const MAX_COMMAND_LEN: u32 = 256;
/// A ticket may contain the client's certificate.
const MAX_TICKET_LEN: u32 = 2048;

pub(in crate::conversation) mod stage {
    pub(in crate::conversation) const OPEN: u8 = 0;
    /// The client has begun the handshake.
    pub(in crate::conversation) const HELLO: u8 = 1;
    /// It has finished one of TLS 1.3, and the server may send tickets.
    pub(in crate::conversation) const TICKETS: u8 = 2;
}

/// Whether a record of this type begins here. Other segments begin with random bytes.
#[inline(always)]
fn is_record(head: Word, content_type: u8) -> bool {
    head.starts_with(&[content_type, 3, 3])
}

#[inline(always)]
fn record_len(head: Word) -> u32 {
    HEADER_LEN + (head.skip(3).big_endian() >> 16)
}

#[inline(always)]
fn is_alert(head: Word) -> bool {
    is_record(head, ALERT) || (is_record(head, APPLICATION_DATA) && record_len(head) == ENCRYPTED_ALERT_LEN)
}

/// Whether a record ends a handshake that has failed. Before the version is agreed on, it may have that of TLS 1.0.
#[inline(always)]
fn is_abort(record: Word) -> bool {
    let is_fatal = record.starts_with(&[ALERT, 3]) && record.byte(HEADER_LEN) == FATAL;
    is_fatal || (is_record(record, APPLICATION_DATA) && record_len(record) == ENCRYPTED_ALERT_LEN)
}

#[inline(always)]
pub(super) fn is_application_data(head: Word) -> bool {
    is_record(head, APPLICATION_DATA)
}

#[inline(always)]
pub(super) fn is_client_hello(head: Word) -> bool {
    head.starts_with(&[HANDSHAKE, 3]) && head.byte(2) <= 3 && head.byte(HEADER_LEN) == CLIENT_HELLO
}

#[inline(always)]
pub(super) fn question(conversation: &mut Conversation, head: Word, payload: &impl Payload) -> Question {
    if is_client_hello(head) {
        conversation.tls_stage = stage::HELLO;
        Question::Handshake
    } else if conversation.tls_stage == stage::HELLO {
        end_of_handshake(conversation, head, payload)
    } else if is_alert(head) {
        Question::Notice
    } else if is_record(head, APPLICATION_DATA) {
        // A pipeline is timed from its first command. Otherwise a server that hangs would never be late.
        let is_pipelined = conversation.awaits == awaits::RESPONSE && record_len(head) <= MAX_COMMAND_LEN;
        if is_pipelined { Question::Notice } else { Question::Request }
    } else {
        Question::Continuation
    }
}

#[inline(always)]
fn end_of_handshake(conversation: &mut Conversation, head: Word, payload: &impl Payload) -> Question {
    let offset = if is_record(head, CHANGE_CIPHER_SPEC) { CHANGE_CIPHER_SPEC_LEN } else { 0 };
    let record = Word::at(payload, offset);
    if is_abort(record) {
        return Question::Abort;
    }
    if is_record(record, ALERT) {
        return Question::Notice;
    }
    if is_record(record, APPLICATION_DATA) {
        conversation.tls_stage = stage::TICKETS;
        let is_finished = matches!(record_len(record), FINISHED_SHA256_LEN | FINISHED_SHA384_LEN);
        if is_finished && offset + record_len(record) < payload.size() {
            return Question::Request;
        }
    } else if is_record(record, HANDSHAKE) && !is_client_hello(record) {
        conversation.tls_stage = stage::OPEN;
    }
    Question::Continuation
}

#[inline(always)]
pub(super) fn reply(conversation: &mut Conversation, head: Word, payload: &impl Payload) -> Reply {
    let is_handshake = is_record(head, HANDSHAKE) || is_record(head, CHANGE_CIPHER_SPEC);
    let is_interim = match conversation.tls_stage {
        stage::HELLO if is_abort(head) => return Reply::Response(Ending::Failed),
        stage::HELLO => false,
        _ if is_handshake || is_alert(head) => true,
        stage::TICKETS => may_be_tickets(conversation, head, payload),
        _ => false,
    };
    if is_interim { Reply::Interim } else { Reply::Response(Ending::Answered) }
}

/// Two short records of one length are tickets, as OpenSSL and rustls send them. A single one is a ticket if more data
/// follows, and else the response.
#[inline(always)]
fn may_be_tickets(conversation: &mut Conversation, head: Word, payload: &impl Payload) -> bool {
    let len = record_len(head);
    let is_first = conversation.ticket_len == 0;
    if is_first && len == payload.size() && len <= MAX_TICKET_LEN {
        conversation.ticket_len = len as u16;
        if conversation.awaits != awaits::NOTHING {
            conversation.maybe_answered_ns = payload.time_ns();
        }
        return true;
    }
    conversation.tls_stage = stage::OPEN;
    conversation.maybe_answered_ns = 0;
    len <= MAX_TICKET_LEN && payload.size() == if is_first { 2 * len } else { conversation.ticket_len.into() }
}
