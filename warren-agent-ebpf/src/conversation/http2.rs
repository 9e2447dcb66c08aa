//! HTTP/2 and gRPC, whose requests are streams; see ADR 68.
//!
//! A response counts at its status. gRPC always sends 200, and its own code cannot be read. So a call counts at its first
//! message, and is rejected if it ends without one.

mod frames;
mod status;
mod stream;
#[cfg(test)]
mod tests;

pub(super) use self::frames::begins_with_frame;
use self::frames::{Cursor, DATA, Frame, GOAWAY, HEADERS, RST_STREAM};
pub use self::{frames::Side, stream::Stream};
use super::{Ending, MILLISECOND, NOTICEABLE_MS, Observation, Payload};

/// The shortest and the longest wait that ends by a deadline. A deadline of 1 s begins before its call is sent, and
/// subscriptions have longer ones than 10 s.
const MIN_DEADLINE_NS: u64 = 900 * MILLISECOND;
const MAX_DEADLINE_NS: u64 = 11_000 * MILLISECOND;
/// The error code with which a server asks for a stream to be repeated.
const REFUSED_STREAM: u32 = 7;
/// A gRPC message begins with a flag for compression, and its length.
const MESSAGE_PREFIX_LEN: u32 = 5;
const UNANSWERED: Observation = Observation { ending: Some(Ending::Unanswered), took_ns: 0 };

/// The streams of a connection whose results are not known yet.
pub trait Streams {
    /// Returns false if there is no room.
    fn insert(&mut self, id: u32, stream: Stream) -> bool;
    /// Finds a stream.
    fn get(&mut self, id: u32) -> Option<&mut Stream>;
    /// Returns false if another CPU has been first.
    fn remove(&mut self, id: u32) -> bool;
    /// Counts streams that could not be followed.
    fn count_missed(&mut self, count: u32);
}

/// The state of a connection. Its two directions may be read at the same time.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct Session {
    /// By [`Side`].
    cursors: [Cursor; 2],
    /// By [`Side`]: the streams that it has inserted, less those that it has removed.
    balances: [i32; 2],
    /// By [`Side`]: when its frames were last missed; 0 if none were.
    missed_ns: [u64; 2],
    /// The waits of the streams that were cancelled since the last response, and when the latest was.
    waited_in_vain_ns: u64,
    cancelled_ns: u64,
    /// When the first side has left; 0 if none has.
    left_ns: u64,
    latest_stream: u32,
    /// The first stream that a server which shuts down has not accepted; 0 if it does not.
    refused_from: u32,
    /// See [`status::classes`].
    spelled_statuses: u8,
    /// 1 if the latest body was a gRPC message. A server may reject a call before its body is sent.
    is_grpc: u8,
    /// 1 if the client has left first.
    has_client_left: u8,
    /// 1 once the socket is gone.
    pub is_closed: u8,
    _reserved: u32,
}

impl Session {
    /// Notes that frames have passed unread.
    #[inline(always)]
    pub fn miss_frames(&mut self, from: Side, now: u64) {
        self.missed_ns[from as usize] = now;
        if from == Side::Server || self.latest_stream == 0 {
            self.spelled_statuses = status::ANY;
        }
    }

    /// Handles the next frame of a segment with this sequence number. No frame is handled twice.
    #[inline(always)]
    pub fn read(
        &mut self,
        from: Side,
        payload: &impl Payload,
        sequence: u32,
        now: u64,
        streams: &mut impl Streams,
    ) -> Observation {
        let cursor = &mut self.cursors[from as usize];
        if cursor.is_behind(sequence) && !cursor.seek(from, payload, sequence) {
            self.miss_frames(from, now);
        }
        // No branch may lie between this call and the use of its frame. The verifier would follow a path on which the frame
        // is missing but is read all the same, and some kernels fail at such a read of the stack.
        let frame = self.cursors[from as usize].advance(payload, sequence);
        frame.and_then(|frame| self.handle(from, frame, now, streams)).unwrap_or_default()
    }

    /// Whether a segment has a frame that has not been read.
    #[inline(always)]
    pub fn has_more(&self, from: Side, payload: &impl Payload, sequence: u32) -> bool {
        self.cursors[from as usize].offset(payload, sequence).is_some()
    }

    /// Notes that a side closes the connection.
    #[inline(always)]
    pub fn leave(&mut self, side: Side, now: u64) {
        if self.left_ns == 0 {
            self.left_ns = now;
            self.has_client_left = (side == Side::Client).into();
        }
    }

    /// Whether any stream may be left.
    #[inline(always)]
    #[must_use]
    pub fn has_streams(&self) -> bool {
        self.balances[0].wrapping_add(self.balances[1]) != 0
    }

    /// Whether the end of a stream may have passed unseen.
    #[inline(always)]
    #[must_use]
    pub fn may_have_missed(&self, stream: &Stream) -> bool {
        stream.asked_ns < self.missed_ns[0].max(self.missed_ns[1])
    }

    /// Counts a stream that has waited for too long, or whose socket is closed.
    #[inline(always)]
    pub fn expire(&mut self, id: u32, streams: &mut impl Streams) -> Option<Observation> {
        let stream = streams.get(id)?;
        if self.may_have_missed(stream) || (self.is_closed != 0 && self.left_ns == 0) {
            let count = streams.remove(id).into();
            streams.count_missed(count);
            return None;
        }
        if self.is_closed == 0 {
            return stream.can_expire().then(|| {
                stream.is_late = 1;
                UNANSWERED
            });
        }
        let by = if self.has_client_left == 0 { Side::Server } else { Side::Client };
        let observation = self.abort(by, stream, self.left_ns);
        let is_repeated = self.refused_from != 0 && id >= self.refused_from;
        (streams.remove(id) && !is_repeated).then_some(observation)
    }

    #[inline(always)]
    fn handle(&mut self, from: Side, frame: Frame, now: u64, streams: &mut impl Streams) -> Option<Observation> {
        let id = frame.stream();
        match frame.kind() {
            // Streams with even numbers are pushed by the server.
            HEADERS if id > self.latest_stream && id % 2 == 1 => {
                self.open(from, frame, now, streams);
                return None;
            }
            HEADERS | DATA | RST_STREAM => {}
            GOAWAY if from == Side::Server => {
                self.refused_from = frame.content().big_endian().wrapping_add(1);
                return None;
            }
            _ => return None,
        }

        let stream = streams.get(id)?;
        let observation = match (frame.kind(), from) {
            (RST_STREAM, _) if frame.content().big_endian() == REFUSED_STREAM => Observation::default(),
            (RST_STREAM, _) => self.abort(from, stream, now),
            (_, Side::Client) => {
                self.continue_request(frame, stream, now);
                return None;
            }
            (_, Side::Server) if stream.message_ns != 0 => stream.after_message(frame.ends_stream(), now)?,
            (HEADERS, Side::Server) if frame.ends_stream() && self.is_at_deadline(stream, now) => UNANSWERED,
            (_, Side::Server) => {
                let ending = self.result(frame, stream)?;
                self.waited_in_vain_ns = 0;
                let observation = stream.answer(ending, now);
                if observation.took_ns == 0 && frame.kind() == DATA && stream.is_complete != 0 {
                    stream.message_ns = now;
                    return Some(observation);
                }
                observation
            }
        };
        streams.remove(id).then(|| {
            self.balances[from as usize] = self.balances[from as usize].wrapping_sub(1);
            observation
        })
    }

    #[inline(always)]
    fn open(&mut self, from: Side, frame: Frame, now: u64, streams: &mut impl Streams) {
        let previous = core::mem::replace(&mut self.latest_stream, frame.stream());
        if self.missed_ns[Side::Client as usize] != 0 && previous != 0 {
            // Clients number their streams without gaps.
            streams.count_missed((frame.stream() - previous) / 2 - u32::from(from == Side::Client));
        }
        let is_complete = u8::from(frame.ends_stream());
        let stream = Stream {
            asked_ns: now,
            began_ns: now,
            is_complete,
            is_grpc: self.is_grpc & !is_complete,
            ..Stream::default()
        };
        if from == Side::Client && streams.insert(frame.stream(), stream) {
            self.balances[from as usize] = self.balances[from as usize].wrapping_add(1);
        }
    }

    #[inline(always)]
    fn continue_request(&mut self, frame: Frame, stream: &mut Stream, now: u64) {
        if stream.has_body == 0 && frame.len() >= MESSAGE_PREFIX_LEN {
            let prefix = frame.content();
            // A frame with several messages, or whose prefix is in the next segment, proves nothing.
            let fills_frame = prefix.skip(1).big_endian() >= frame.len() - MESSAGE_PREFIX_LEN;
            self.is_grpc = (prefix.byte(0) <= 1 && prefix.byte(1) == 0 && (fills_frame || self.is_grpc != 0)).into();
            stream.is_grpc = self.is_grpc;
            stream.has_body = 1;
        }
        stream.asked_ns = now;
        stream.is_complete = frame.ends_stream().into();
    }

    /// Returns the result of a stream, if this frame of the server tells it.
    #[inline(always)]
    fn result(&mut self, frame: Frame, stream: &mut Stream) -> Option<Ending> {
        if frame.kind() == DATA {
            return Some(if stream.is_grpc == 0 { Ending::Answered } else { Ending::Ok });
        }
        let may_have_had_message = stream.asked_ns < self.missed_ns[Side::Server as usize];
        if stream.is_accepted != 0 {
            return Some(if may_have_had_message { Ending::Answered } else { Ending::Rejected });
        }
        match status::classes(frame.content(), &mut self.spelled_statuses) {
            status::INTERIM => None,
            status::CLIENT_ERROR => Some(Ending::Rejected),
            status::SERVER_ERROR => Some(Ending::Failed),
            _ if stream.is_grpc != 0 && !frame.ends_stream() => {
                stream.is_accepted = 1;
                None
            }
            // After missed frames, these may be the trailers of a success.
            class if stream.is_grpc != 0 && (class == status::SUCCESS || !may_have_had_message) => {
                Some(Ending::Rejected)
            }
            status::SUCCESS => Some(Ending::Ok),
            _ => Some(Ending::Answered),
        }
    }

    /// A gRPC server knows the deadline too, and is sometimes first to end one of several calls that hang.
    #[inline(always)]
    fn is_at_deadline(&self, stream: &Stream, now: u64) -> bool {
        let has_waited = stream.is_awaited() && now >= stream.asked_ns + u64::from(NOTICEABLE_MS) * MILLISECOND;
        stream.is_grpc != 0 && has_waited && self.waited_in_vain_ns >= MIN_DEADLINE_NS
    }

    /// Handles the end of a stream without a result.
    #[inline(always)]
    fn abort(&mut self, by: Side, stream: &Stream, now: u64) -> Observation {
        let waited_ns = now.saturating_sub(stream.asked_ns);
        if stream.is_accepted != 0 {
            return Observation { ending: (stream.message_ns == 0).then_some(Ending::Answered), took_ns: 0 };
        }
        if !stream.is_awaited() || stream.is_late != 0 || (stream.is_grpc != 0 && waited_ns > MAX_DEADLINE_NS) {
            return Observation::default();
        }
        if by == Side::Server {
            return UNANSWERED;
        }
        if waited_ns < u64::from(NOTICEABLE_MS) * MILLISECOND {
            return Observation::default();
        }
        // One short wait may be a hedged call. Several without a response between them are deadlines, unless they overlap.
        let previous = core::mem::replace(&mut self.cancelled_ns, now);
        self.waited_in_vain_ns += waited_ns.min(now.saturating_sub(previous));
        if self.waited_in_vain_ns.max(waited_ns) >= MIN_DEADLINE_NS {
            UNANSWERED
        } else {
            Observation { ending: None, took_ns: waited_ns }
        }
    }
}
