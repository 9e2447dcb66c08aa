//! Keeps the sessions and streams of HTTP/2; see ADR 68.

use aya_ebpf::{
    bindings::{__sk_buff, BPF_ANY, BPF_F_NO_PREALLOC},
    macros::map,
    maps::{Array, HashMap},
};
use warren_agent_ebpf::{
    abi::{
        counter,
        requests::{MAX_STREAMS, StreamKey},
    },
    conversation::{
        Observation,
        http2::{Session, Side, Stream, Streams},
    },
};

use super::{
    counts::{lost, record},
    listed, now,
    segment::DataSegment,
};
use crate::maps::{count, count_many, entry};

/// Number of frames that are read of one segment.
const MAX_FRAMES: u32 = 1024;

/// By the cookies of their sockets.
#[map]
static HTTP2_SESSIONS: HashMap<u64, Session> = HashMap::with_max_entries(MAX_STREAMS, BPF_F_NO_PREALLOC);
#[map]
static HTTP2_STREAMS: HashMap<StreamKey, Stream> = HashMap::with_max_entries(MAX_STREAMS, BPF_F_NO_PREALLOC);
/// The value from which new ones are inserted.
#[map]
static NEW_SESSION: Array<Session> = Array::with_max_entries(1, 0);

/// The streams of the socket with this cookie.
struct StreamsOf(u64);

impl StreamsOf {
    #[inline(always)]
    fn key(&self, id: u32) -> StreamKey {
        StreamKey { cookie: self.0, id: id.into() }
    }
}

impl Streams for StreamsOf {
    #[inline(always)]
    fn insert(&mut self, id: u32, stream: Stream) -> bool {
        HTTP2_STREAMS
            .insert(self.key(id), stream, BPF_ANY.into())
            .inspect_err(|_| count(counter::REQUESTS_MAP_FULL))
            .is_ok()
    }

    #[inline(always)]
    fn get(&mut self, id: u32) -> Option<&mut Stream> {
        // SAFETY: a map value of integers, whose memory stays valid while the program runs.
        HTTP2_STREAMS.get_ptr_mut(self.key(id)).map(|stream| unsafe { &mut *stream })
    }

    #[inline(always)]
    fn remove(&mut self, id: u32) -> bool {
        HTTP2_STREAMS.remove(self.key(id)).is_ok()
    }

    #[inline(always)]
    fn count_missed(&mut self, count: u32) {
        count_many(counter::REQUESTS_FRAMES_MISSED, count.into());
    }
}

#[inline(always)]
fn session(cookie: u64) -> Option<&'static mut Session> {
    // SAFETY: a map value of integers, whose memory stays valid while the program runs.
    HTTP2_SESSIONS.get_ptr_mut(cookie).map(|session| unsafe { &mut *session })
}

/// Reads the frames of a segment. `from` is a [`Side`].
///
/// This and [`read_frame`] are global functions, which the verifier checks once, and not for each call. Linux 5.10
/// passes them only numbers and the context, and wants a number back.
#[unsafe(no_mangle)]
#[inline(never)]
pub(super) extern "C" fn read_frames(packet: *mut __sk_buff, from: u64) -> i32 {
    let now = now();
    for left in (0..MAX_FRAMES).rev() {
        if read_frame(packet, from, now, left.into()) == 0 {
            break;
        }
    }
    0
}

/// Returns 1 if the segment has another frame. `left` more calls may follow.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn read_frame(packet: *mut __sk_buff, from: u64, now: u64, left: u64) -> i32 {
    let from = if from == Side::Client as u64 { Side::Client } else { Side::Server };
    let Some(segment) = DataSegment::of(packet) else { return 0 };
    let cookie = segment.cookie();
    let Some(session) = NEW_SESSION.get(0).and_then(|new| entry(&HTTP2_SESSIONS, &cookie, new)) else {
        count(counter::REQUESTS_MAP_FULL);
        return 0;
    };
    // SAFETY: as in `session`.
    let session = unsafe { &mut *session };
    let observation = session.read(from, &segment, segment.sequence, now, &mut StreamsOf(cookie));
    let has_more = session.has_more(from, &segment, segment.sequence);
    if has_more && left == 0 {
        session.miss_frames(from, now);
    }
    if observation != Observation::default()
        && let Some(socket) = listed(cookie)
    {
        record(socket, observation);
    }
    has_more.into()
}

#[inline(always)]
pub(super) fn leave(cookie: u64, side: Side, now: u64) {
    if let Some(session) = session(cookie) {
        session.leave(side, now);
    }
}

/// Removes the session of a closed socket. Returns false if it has streams: only the agent can list those, so it
/// [expires](expire) them, and then removes session and socket.
#[inline(always)]
pub(super) fn close(cookie: u64) -> bool {
    let Some(session) = session(cookie) else { return true };
    session.is_closed = 1;
    !session.has_streams() && HTTP2_SESSIONS.remove(cookie).is_ok()
}

#[inline(always)]
pub(super) fn expire(key: StreamKey) -> Option<()> {
    let (Some(session), Some(socket)) = (session(key.cookie), listed(key.cookie)) else {
        HTTP2_STREAMS.remove(key).ok()?;
        return lost(counter::REQUESTS_CLOSE_MISSED);
    };
    record(socket, session.expire(key.id as u32, &mut StreamsOf(key.cookie))?)
}
