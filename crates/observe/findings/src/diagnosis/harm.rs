//! What a fault has cost, in units that add up along a chain of calls: failed operations, and seconds of waiting.
//!
//! If the front has had 40 failures more than usual, and its calls to the API 38 more, the API accounts for nearly all of
//! them. Shares and mean times cannot be compared in that way, because one request may make no call or ten.
//!
//! Harm is counted over the latest part of a fault. So a peer that was mended a minute ago accounts for nothing.

use super::view::View;
use crate::{
    clock::{STEP, Seconds},
    evidence::Symptom,
    judge::figures::{LATEST, MIN_LATEST_OPERATIONS},
    signals::{Departure, Track},
};

/// The factor by which a mean time must exceed the usual one for the difference to count. It is below the judge's
/// factor, because a call that is only a little slower can still account for a client that has become slow.
pub(super) const MIN_SLOWDOWN: f32 = 1.5;

/// What operations have cost beyond the usual.
#[derive(Clone, Copy, Debug)]
pub(super) struct Harm {
    /// That of the fault.
    pub(super) onset: Seconds,
    /// Earlier than the onset if the requests were slow before they failed.
    pub(super) began: Seconds,
    /// The time from which it is counted.
    pub(super) from: Seconds,
    /// The fault's latest step. A suspect that was mended after it still counts.
    pub(super) last: Seconds,
    /// The added failures.
    pub(super) failed: f32,
    /// The added seconds, over all operations.
    pub(super) seconds: f32,
}

impl Harm {
    /// Returns no harm yet, to be counted from a time.
    pub(super) fn none(Departure { onset, last }: Departure, from: Seconds) -> Self {
        Self { onset, began: onset, from, last, failed: 0.0, seconds: 0.0 }
    }

    /// Returns the harm to the clients of a service.
    pub(super) fn of(view: View<'_>, Symptom { track, fault, .. }: Symptom<'_>) -> Self {
        let Departure { onset, last } = fault.departure;
        let has_enough = |at: &Seconds| *at + LATEST <= last && track.since(*at).begun() >= MIN_LATEST_OPERATIONS;
        let from = track.steps(onset..).map(|(at, _)| at).rfind(has_enough).unwrap_or(onset);

        // The node of a peer may have reported the same requests a step earlier.
        let mut harm = Self::none(fault.departure, from.saturating_sub(STEP)).at(view, track);
        match view.slow_since(track) {
            Some(slow) => harm.began = slow.onset.min(onset),
            None => harm.seconds = track.since(from).unanswered,
        }
        harm
    }

    pub(super) fn departure(self) -> Departure {
        Departure { onset: self.onset, last: self.last }
    }

    /// Returns the harm at another track in the same time.
    pub(super) fn at(self, view: View<'_>, track: &Track) -> Self {
        let counts = track.since(self.from);
        let usual = view.usual(track).unwrap_or_default();
        let mut harm = Self { failed: 0.0, seconds: 0.0, ..self };

        if view.failing_during(track, self.departure()).is_some() {
            harm.failed = (counts.failed - usual.failed_share * counts.all).max(0.0);
            // They are not timed, but each has taken a second or more.
            harm.seconds = counts.unanswered;
        }

        let may_be_idle = view.usual(track).is_some() && track.may_be_idle(track.usual, self.from, view.evidence.now);
        if counts.mean() > MIN_SLOWDOWN * usual.mean && !may_be_idle {
            harm.seconds += counts.seconds - usual.mean * counts.timed;
        }
        harm
    }
}
