//! A request of HTTP/2, until its result is known.

use crate::conversation::{Ending, Observation, PATIENCE_NS};

/// A gRPC call without a message for this long is taken for a subscription, and is not timed.
const MAX_CALL_NS: u64 = 10 * PATIENCE_NS;
/// After this long it is no longer suspected of hanging.
const MAX_HANG_NS: u64 = 300 * PATIENCE_NS;

/// The state of a stream. Its flags are 0 or 1.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct Stream {
    /// When the client last sent a part of it.
    pub asked_ns: u64,
    /// When it sent the first part.
    pub began_ns: u64,
    /// When a first message came that was too late to be timed; 0 if none has.
    pub(super) message_ns: u64,
    pub(super) has_body: u8,
    pub(super) is_grpc: u8,
    /// The client has sent all of it.
    pub(super) is_complete: u8,
    /// A gRPC server has sent its headers, but no message.
    pub(super) is_accepted: u8,
    /// It is counted as unanswered already.
    pub(super) is_late: u8,
    pub(super) _reserved: [u8; 3],
}

impl Stream {
    /// Whether it is the server's turn.
    #[inline(always)]
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.is_complete != 0 && self.is_accepted == 0 && self.message_ns == 0
    }

    /// Whether it becomes unanswered by waiting. A gRPC call does not: it may be a subscription without events.
    #[inline(always)]
    #[must_use]
    pub fn can_expire(&self) -> bool {
        self.is_awaited() && self.is_grpc == 0 && self.is_late == 0
    }

    /// Whether it is a gRPC call that has been silent for longer than a call takes.
    #[inline(always)]
    #[must_use]
    pub fn may_be_subscription(&self, now: u64) -> bool {
        self.is_grpc != 0 && now >= self.began_ns + MAX_CALL_NS
    }

    /// Whether the client still waits after a long time.
    #[must_use]
    pub fn is_overdue(&self, now: u64) -> bool {
        self.is_awaited() && (self.is_late != 0 || (self.may_be_subscription(now) && now < self.asked_ns + MAX_HANG_NS))
    }

    /// Times a late message if the stream ends with it: then it was a slow call, and no event. `None` while that is open.
    #[inline(always)]
    pub(super) fn after_message(&self, ends: bool, now: u64) -> Option<Observation> {
        if now >= self.message_ns + PATIENCE_NS {
            return Some(Observation::default());
        }
        ends.then(|| Observation { ending: None, took_ns: self.message_ns.saturating_sub(self.asked_ns) })
    }

    #[inline(always)]
    pub(super) fn answer(&self, ending: Ending, now: u64) -> Observation {
        let took_ns = now.saturating_sub(self.asked_ns);
        let is_timed = took_ns < PATIENCE_NS || (self.is_awaited() && !self.may_be_subscription(now));
        Observation { ending: (self.is_late == 0).then_some(ending), took_ns: if is_timed { took_ns } else { 0 } }
    }
}
