//! Finds requests in the turns that a client and a server take on a connection; see ADR 52.
//!
//! A request ends when the server next sends data. The first bytes of a segment refine that rule for the protocols in
//! the submodules. Nothing is reassembled, and no content is kept. Only [`http2`] does not take turns.

mod fastcgi;
mod http;
pub mod http2;
mod mysql;
mod payload;
mod postgresql;
mod redis;
#[cfg(test)]
mod tests;
mod tls;

pub use self::payload::Payload;
use self::payload::Word;
use crate::abi::requests::{Ending, protocol, reason};

/// A client that leaves sooner than this after its last data has not been let down: it may have cancelled its request,
/// or said goodbye.
const PATIENCE_NS: u64 = 1_000_000_000;
/// An HTTP request that is cancelled after this long is timed. Else a server that is too slow for all would seem idle.
const NOTICEABLE_MS: u16 = 100;
const MILLISECOND: u64 = 1_000_000;
const HTTP2_PREFACE: &[u8; 8] = b"PRI * HT";

/// The state of a connection.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conversation {
    /// When the client last sent a part of a request; at first, when the connection was established.
    pub asked_ns: u64,
    /// When it sent the first part of that request.
    pub began_ns: u64,
    /// When a TLS record arrived that is either the response or a session ticket; 0 if none has.
    maybe_answered_ns: u64,
    /// The length of that record.
    ticket_len: u16,
    /// One of [`protocol`].
    pub protocol: u8,
    /// One of `awaits`.
    awaits: u8,
    /// One of `tls::stage`.
    tls_stage: u8,
    /// 1 once the client has closed its direction.
    has_client_left: u8,
    /// How long it had waited by then, up to [`PATIENCE_NS`].
    waited_ms: u16,
}

/// What a client waits for. Numbers, because a map may hold any value.
mod awaits {
    /// Neither side has spoken.
    pub(super) const FIRST_DATA: u8 = 0;
    pub(super) const NOTHING: u8 = 1;
    pub(super) const RESPONSE: u8 = 2;
    /// The next step of a handshake or a login, which counts only if it fails.
    pub(super) const HANDSHAKE: u8 = 3;
    /// A response that may take any time, so it is neither timed nor ever overdue.
    pub(super) const EVENT: u8 = 4;
    /// A response to a request that is counted as unanswered already.
    pub(super) const LATE_RESPONSE: u8 = 5;
    /// The connection carries no more requests.
    pub(super) const END_OF_STREAM: u8 = 6;
    /// The rest of a response that is timed already, and may yet end with an error.
    pub(super) const RESULT: u8 = 7;
}

/// What a client's segment is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Question {
    /// A request, or a part of one.
    Request,
    /// A further part of the pending request, if there is one.
    Continuation,
    Handshake,
    /// A request that waits for an event.
    Blocking,
    /// The last request before a stream.
    Stream,
    /// A message that gets no response.
    Notice,
    /// The end of a handshake that has failed.
    Abort,
}

/// What a server's segment is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reply {
    Response(Ending),
    /// A part of a response, without an error so far.
    Unfinished,
    /// A success, which a stream follows.
    Stream,
    /// Something that precedes the response.
    Interim,
}

/// What is to be counted after an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Observation {
    /// How a request has ended, if one has.
    pub ending: Option<Ending>,
    /// A response time; 0 for none.
    pub took_ns: u64,
}

impl Conversation {
    /// Begins with a connection that is established at this time.
    #[inline(always)]
    #[must_use]
    pub fn new(now: u64) -> Self {
        Self { asked_ns: now, began_ns: now, ..Self::default() }
    }

    /// Begins in the middle of a connection, before this data of the client.
    #[inline(always)]
    #[must_use]
    pub fn joined(payload: &impl Payload) -> Self {
        let head = Word::at(payload, 0);
        let protocol = if tls::is_application_data(head) {
            protocol::TLS
        } else if mysql::is_statement(head, payload.size()) {
            protocol::MYSQL
        } else if postgresql::is_statement(head) {
            protocol::POSTGRESQL
        } else if http2::begins_with_frame(head, payload.size()) {
            protocol::HTTP2
        } else {
            recognize(head, payload.size())
        };
        Self { protocol, awaits: awaits::NOTHING, ..Self::default() }
    }

    /// Whether the server owes a response that is not yet counted as missing.
    #[inline(always)]
    #[must_use]
    pub fn is_pending(&self) -> bool {
        matches!(self.awaits, awaits::RESPONSE | awaits::HANDSHAKE)
    }

    /// Whether the client still waits for a response, however late.
    #[must_use]
    pub fn is_in_flight(&self) -> bool {
        self.is_pending() || (self.awaits == awaits::LATE_RESPONSE && self.has_client_left == 0)
    }

    /// Whether no data has been seen. With `TCP_DEFER_ACCEPT`, the server has a request all the same.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.awaits == awaits::FIRST_DATA
    }

    /// Drops the pending request, because its response may have passed unseen.
    pub fn forget_request(&mut self) {
        if self.awaits != awaits::END_OF_STREAM {
            self.awaits = awaits::NOTHING;
            self.maybe_answered_ns = 0;
        }
    }

    /// Handles new data from the client.
    #[inline(always)]
    pub fn client_sent(&mut self, payload: &impl Payload) -> Observation {
        if self.awaits == awaits::END_OF_STREAM {
            return Observation::default();
        }
        let previous = self.accept_possible_response();
        let is_waiting = !matches!(self.awaits, awaits::FIRST_DATA | awaits::NOTHING);
        match self.question(payload, is_waiting) {
            Question::Notice => return previous,
            Question::Abort => {
                self.awaits = awaits::END_OF_STREAM;
                return Observation { ending: Some(Ending::Denied), took_ns: 0 };
            }
            Question::Stream => self.awaits = awaits::END_OF_STREAM,
            Question::Blocking => self.awaits = awaits::EVENT,
            // With TLS False Start, a request does not wait for the end of the handshake.
            Question::Request if !is_waiting || self.awaits == awaits::HANDSHAKE => self.awaits = awaits::RESPONSE,
            Question::Handshake => self.awaits = awaits::HANDSHAKE,
            Question::Request | Question::Continuation => {}
        }
        self.asked_ns = payload.time_ns();
        if !is_waiting {
            self.began_ns = self.asked_ns;
        }
        previous
    }

    /// Handles new data from the server.
    #[inline(always)]
    pub fn server_sent(&mut self, payload: &impl Payload) -> Observation {
        let is_idle = self.awaits == awaits::NOTHING && self.tls_stage != tls::stage::TICKETS;
        if is_idle || self.awaits == awaits::END_OF_STREAM {
            return Observation::default();
        }
        let (ending, next) = match self.reply(payload) {
            Reply::Interim => return Observation::default(),
            Reply::Unfinished if matches!(self.awaits, awaits::RESPONSE | awaits::RESULT) => {
                let timed = self.answer(Ending::Ok, payload.time_ns());
                self.awaits = awaits::RESULT;
                return Observation { ending: None, ..timed };
            }
            Reply::Unfinished => (Ending::Ok, awaits::NOTHING),
            Reply::Response(ending) => (ending, awaits::NOTHING),
            Reply::Stream => (Ending::Ok, awaits::END_OF_STREAM),
        };
        let observation = self.answer(ending, payload.time_ns());
        self.awaits = next;
        observation
    }

    /// Returns the index of the [`reason`] for which a request has failed with this data, if that is a known one.
    ///
    /// Only an error at the start of a response is read. That is where those of the server's state and of a statement's
    /// text are.
    #[inline(always)]
    pub fn reason(&self, payload: &impl Payload) -> Option<usize> {
        let head = Word::at(payload, 0);
        let code = match self.protocol {
            protocol::TLS => Word(0),
            protocol::MYSQL => mysql::error_code(head)?,
            protocol::POSTGRESQL => postgresql::error_code(head, payload)?,
            protocol::REDIS => redis::error_code(head)?,
            _ => return None,
        };
        reason::find(self.protocol, code.0)
    }

    /// Handles data of HTTP/2 where its streams are not followed.
    ///
    /// Each turn of the server counts as answered, so that the connection does not seem idle. It is not timed and never
    /// overdue, because many frames of a client get no response.
    #[inline(always)]
    pub fn sent_unread_frames(&mut self, from: http2::Side) -> Observation {
        match from {
            http2::Side::Client => {
                self.awaits = awaits::EVENT;
                Observation::default()
            }
            http2::Side::Server => self.answer(Ending::Answered, 0),
        }
    }

    /// Handles the client's FIN. Some clients send it before they read the response.
    #[inline(always)]
    pub fn client_left(&mut self, now: u64) -> Observation {
        self.has_client_left = 1;
        if self.end_wait(now) { self.give_up() } else { Observation::default() }
    }

    /// Handles the end of the connection by the client's reset.
    #[inline(always)]
    pub fn client_aborted(&mut self, now: u64) -> Observation {
        if self.end_wait(now) { self.give_up() } else { self.cancel() }
    }

    /// Notes how long a client that leaves has waited, and returns whether that was too long.
    #[inline(always)]
    fn end_wait(&mut self, now: u64) -> bool {
        let waited = now.saturating_sub(self.asked_ns).min(PATIENCE_NS);
        self.waited_ms = (waited / MILLISECOND) as u16;
        waited == PATIENCE_NS
    }

    /// Handles any other end of the connection.
    #[inline(always)]
    pub fn closed(&mut self, now: u64) -> Observation {
        let is_cut_off = protocol::is_readable(self.protocol) || now >= self.asked_ns + PATIENCE_NS;
        if is_cut_off && self.has_client_left == 0 { self.give_up() } else { self.cancel() }
    }

    #[inline(always)]
    fn cancel(&mut self) -> Observation {
        let is_web = matches!(self.protocol, protocol::HTTP | protocol::FASTCGI);
        if is_web && self.awaits == awaits::RESPONSE && self.waited_ms >= NOTICEABLE_MS {
            return Observation { ending: None, took_ns: u64::from(self.waited_ms) * MILLISECOND };
        }
        self.accept_possible_response()
    }

    /// Counts the pending request as unanswered. If its response comes after all, only its time is recorded.
    #[inline(always)]
    pub fn give_up(&mut self) -> Observation {
        if self.maybe_answered_ns != 0 || !self.is_pending() {
            return self.accept_possible_response();
        }
        self.awaits = awaits::LATE_RESPONSE;
        Observation { ending: Some(Ending::Unanswered), took_ns: 0 }
    }

    /// Takes what has arrived for the response, because nothing has followed it: an unfinished one, or a TLS record that
    /// might have been a ticket.
    #[inline(always)]
    fn accept_possible_response(&mut self) -> Observation {
        if self.awaits == awaits::RESULT {
            return self.answer(Ending::Ok, 0);
        }
        if self.maybe_answered_ns == 0 {
            return Observation::default();
        }
        self.tls_stage = tls::stage::OPEN;
        self.answer(Ending::Answered, self.maybe_answered_ns)
    }

    #[inline(always)]
    fn answer(&mut self, ending: Ending, at: u64) -> Observation {
        let took_ns = at.saturating_sub(self.asked_ns);
        self.maybe_answered_ns = 0;
        match core::mem::replace(&mut self.awaits, awaits::NOTHING) {
            awaits::RESPONSE => Observation { ending: Some(ending), took_ns },
            awaits::LATE_RESPONSE => Observation { ending: None, took_ns },
            awaits::EVENT | awaits::RESULT => Observation { ending: Some(ending), took_ns: 0 },
            awaits::HANDSHAKE if ending == Ending::Failed => Observation { ending: Some(Ending::Denied), took_ns: 0 },
            _ => Observation::default(),
        }
    }

    #[inline(always)]
    fn question(&mut self, payload: &impl Payload, is_waiting: bool) -> Question {
        let head = Word::at(payload, 0);
        // At any time: databases and mail servers switch to TLS after a first exchange.
        if !is_waiting && tls::is_client_hello(head) {
            self.protocol = protocol::TLS;
        } else if self.awaits == awaits::FIRST_DATA {
            self.protocol = recognize(head, payload.size());
        } else if self.protocol == protocol::OTHER && head.starts_with(HTTP2_PREFACE) {
            // The server's settings may come first.
            self.protocol = protocol::HTTP2;
        }
        match self.protocol {
            protocol::TLS => tls::question(self, head, payload),
            protocol::HTTP => http::question(head),
            protocol::HTTP2 => Question::Stream,
            protocol::FASTCGI => fastcgi::question(head),
            protocol::POSTGRESQL => postgresql::question(head, payload.size(), is_waiting),
            protocol::MYSQL if mysql::is_request_for_tls(head) => {
                self.protocol = protocol::TLS;
                self.tls_stage = tls::stage::HELLO;
                Question::Handshake
            }
            protocol::MYSQL => mysql::question(head, payload.size(), is_waiting),
            protocol::REDIS => redis::question(head, payload, is_waiting),
            _ => Question::Request,
        }
    }

    #[inline(always)]
    fn reply(&mut self, payload: &impl Payload) -> Reply {
        if self.protocol == protocol::HTTP && http::is_usual_success(payload) {
            return Reply::Response(Ending::Ok);
        }
        let head = Word::at(payload, 0);
        let is_first = self.awaits == awaits::FIRST_DATA;
        if self.protocol == protocol::OTHER && http::is_response(head) {
            self.protocol = protocol::HTTP;
            // With `TCP_DEFER_ACCEPT`, the request arrives before the server's socket exists.
            if is_first {
                self.awaits = awaits::RESPONSE;
            }
        } else if is_first && mysql::is_greeting(head, payload.size()) {
            self.protocol = protocol::MYSQL;
            self.awaits = awaits::HANDSHAKE;
        }
        match self.protocol {
            protocol::TLS => tls::reply(self, head, payload),
            protocol::HTTP => http::reply(head, payload),
            protocol::FASTCGI => fastcgi::reply(head, payload),
            protocol::POSTGRESQL => postgresql::reply(head, payload, self.awaits == awaits::RESULT),
            protocol::MYSQL => mysql::reply(head, payload, self.awaits == awaits::RESULT),
            protocol::REDIS => redis::reply(head, payload),
            _ => Reply::Response(Ending::Answered),
        }
    }
}

/// Returns the protocol of a client that speaks first.
#[inline(always)]
fn recognize(head: Word, size: u32) -> u8 {
    if head.starts_with(HTTP2_PREFACE) {
        protocol::HTTP2
    } else if http::is_common_request(head) {
        protocol::HTTP
    } else if redis::is_command(head) {
        protocol::REDIS
    } else if postgresql::is_startup(head, size) {
        protocol::POSTGRESQL
    } else if fastcgi::is_opening(head) {
        protocol::FASTCGI
    } else if http::is_uwsgi_request(head) {
        protocol::HTTP
    } else {
        protocol::OTHER
    }
}
