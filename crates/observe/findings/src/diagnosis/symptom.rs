//! What the clients of a service notice, and the harm that its suspects must account for.

use super::view::{Service, View};
use crate::signals::{Counts, Departure, STEP, Seconds, Track};

/// The rises that people notice: of the share of failures, and of the mean time in seconds.
const MARKED_SHARE: f32 = 0.05;
const MARKED_DELAY: f32 = 0.1;
/// A crawler that comes as visitors leave could explain a smaller share of rejections.
const MARKED_REJECTIONS: f32 = 0.5;
/// How long anything but failed requests must last to be an incident.
pub(super) const LASTING: Seconds = 20;
/// Suspects are weighed over this time, or as much more as has these many requests. What is over does not count.
const WEIGHED: Seconds = 10;
const WEIGHED_REQUESTS: f32 = 20.0;

/// Requests that fail or are slow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Symptom<'a> {
    pub(super) track: &'a Track,
    pub(super) departure: Departure,
    pub(super) fails: bool,
    pub(super) is_slow: bool,
}

/// What operations have cost beyond the usual.
#[derive(Clone, Copy, Debug)]
pub(super) struct Harm {
    pub(super) onset: Seconds,
    /// Earlier than the onset if the requests were slow before they failed.
    pub(super) began: Seconds,
    /// The time from which it is counted.
    pub(super) from: Seconds,
    /// The symptom's latest step. A suspect that was mended after it still counts.
    pub(super) last: Seconds,
    pub(super) failed: f32,
    pub(super) seconds: f32,
}

impl<'a> Symptom<'a> {
    pub(super) fn of(view: View<'_>, service: Service<'a>) -> Option<Self> {
        let symptoms = service.signals.requests().filter_map(|track| {
            let failing = view.failing(track);
            let slow = view.slow(track);
            Some(Self { track, departure: failing.or(slow)?, fails: failing.is_some(), is_slow: slow.is_some() })
        });
        symptoms.min_by_key(|symptom| !symptom.fails)
    }

    /// Whether it is of rejections, without a marked share of other failures.
    pub(super) fn rejects(self) -> bool {
        let counts = self.track.since(self.departure.onset);
        let others =
            counts.failed_share() - counts.rejected_share() - self.track.usual.unwrap_or_default().failed_share;
        self.fails && self.track.rejects(counts) && others < MARKED_SHARE
    }

    pub(super) fn is_marked(self, view: View<'_>) -> bool {
        let counts = during(self.track, self.departure);
        let usual = view.usual(self.track);
        let rise = counts.failed_share() - usual.unwrap_or_default().failed_share;
        let least_rise = if self.rejects() { MARKED_REJECTIONS } else { MARKED_SHARE };
        let is_beyond_chance = self.track.since(self.departure.onset).failed >= 5.0 || rise >= 0.5;
        (self.fails && rise >= least_rise && is_beyond_chance)
            || (self.is_slow && usual.is_some_and(|usual| counts.mean() >= usual.mean + MARKED_DELAY))
    }

    pub(super) fn harm(self, view: View<'_>) -> Harm {
        let Departure { onset, last } = self.departure;
        let is_enough = |at: &Seconds| *at + WEIGHED <= last && self.track.since(*at).begun() >= WEIGHED_REQUESTS;
        let from = self.track.steps(onset..).map(|(at, _)| at).rfind(is_enough).unwrap_or(onset);
        // The node of a peer may have reported the same requests a step earlier.
        let mut harm = Harm::none(self.departure, from.saturating_sub(STEP)).at(view, self.track);
        harm.began = view.slow(self.track).map_or(onset, |slow| slow.onset.min(onset));
        if !self.is_slow {
            harm.seconds = self.track.since(from).unanswered;
        }
        harm
    }
}

impl Harm {
    pub(super) fn none(Departure { onset, last }: Departure, from: Seconds) -> Self {
        Self { onset, began: onset, from, last, failed: 0.0, seconds: 0.0 }
    }

    /// Returns the harm at a track in the same time.
    pub(super) fn at(self, view: View<'_>, track: &Track) -> Self {
        let from = self.from;
        let counts = track.since(from);
        let usual = view.usual(track).unwrap_or_default();
        let mut harm = Self { failed: 0.0, seconds: 0.0, ..self };
        if view.failing_at(track, self.last).is_some() {
            harm.failed = (counts.failed - usual.failed_share * counts.all).max(0.0);
            // They are not timed, but each has taken a second or more.
            harm.seconds = counts.unanswered;
        }
        let may_be_idle = view.usual(track).is_some() && track.may_be_idle(track.usual, from, view.evidence.now);
        if counts.mean() > 1.5 * usual.mean && !may_be_idle {
            harm.seconds += counts.seconds - usual.mean * counts.timed;
        }
        harm
    }
}

/// Returns the counts of a departure. Its first steps, and the last of one that has ended, have healthy operations too;
/// they are left out if that shows, and enough remains.
pub(super) fn during(track: &Track, Departure { onset, last }: Departure) -> Counts {
    let inner = [onset + 2 * STEP..last.saturating_sub(STEP), onset + STEP..last, onset + STEP..last + 1];
    let mut sums = inner.into_iter().map(|times| track.sum(times));
    let whole = track.sum(onset..=last);
    let counts = sums.find(|counts| counts.begun() >= 3.0 && is_diluted(whole, *counts)).unwrap_or(whole);

    // A queue that grows has its longest times in the last step.
    let times = track.sum(onset + STEP..if track.last > last { last } else { last + 1 });
    let times = if times.timed >= 3.0 { times } else { whole };
    // Slow requests may have become much slower or faster since.
    let latest = track.sum(last.saturating_sub(WEIGHED).max(onset)..last);
    let has_moved = latest.timed >= WEIGHED_REQUESTS && !(0.5..2.0).contains(&(latest.mean() / times.mean()));
    let Counts { timed, seconds, .. } = if has_moved { latest } else { times };
    Counts { timed, seconds, ..counts }
}

/// Whether the rest of a whole fails less often than a part of it, by over two standard deviations.
fn is_diluted(whole: Counts, part: Counts) -> bool {
    let share = part.failed_share();
    let variance = share * (1.0 - share) * (1.0 / part.begun() - 1.0 / whole.begun());
    share - whole.failed_share() > 2.0 * variance.sqrt()
}
