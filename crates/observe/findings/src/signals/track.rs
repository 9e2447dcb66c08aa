//! One signal: its steps of the last two minutes, and what is usual for it.
//!
//! A track only remembers. [`crate::judge`] says whether it has a fault, and its owner tells it once a round whether the
//! latest steps were healthy, and so may shape its usual value. Steps in which nothing was counted take no memory.

mod rejections;

use std::{collections::VecDeque, ops::RangeBounds};

use serde::{Deserialize, Serialize};
use warren_measurements::limits::{MOST, SEVERAL, UNUSUAL_FACTOR};

use self::rejections::Displacement;
use super::{
    counts::Counts,
    excuse::Excuse,
    onset::Departure,
    usual::{Past, Usual},
};
use crate::{
    clock::{ROUND, STEP, Seconds},
    fault::Fault,
};

/// The seconds for which steps are kept: the minute in which a quiet signal shows a fault, and as much again before it.
pub(super) const KEPT: Seconds = 120;

/// The seconds without a step after which traffic is no longer steady: one report of an agent's own window, and its jitter.
const MAX_STEADY_PAUSE: Seconds = ROUND + 2 * STEP;

/// The factor by which untimed calls must outnumber timed ones, besides [`SEVERAL`] more, to show that a client waits for
/// jobs. Counters and histograms are read a moment apart, so they always differ a little.
const UNTIMED_MARGIN: f32 = 1.1;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Track {
    /// The steps in which something was counted, oldest first.
    steps: VecDeque<(Seconds, Counts)>,
    /// The time of the latest step, which may be gone.
    pub(crate) last: Seconds,
    /// How most operations have failed in the last step with failures, like `refused` or `502`.
    #[serde(rename = "fault")]
    pub(crate) failure: String,
    pub(crate) usual: Option<Usual>,
    #[serde(skip)]
    past: Past,
    /// When the period began that will be added to the past next.
    period: Seconds,
    /// Since when there has been traffic without a long pause.
    pub(crate) steady_since: Seconds,
    /// Whether it has had calls that wait for a job. They are not timed.
    #[serde(default)]
    pub(crate) has_waits: bool,
    /// When this signal left its usual value, as of the last round. It may be older than the steps.
    pub(crate) onset: Option<Seconds>,
    /// The latest fault that a round has found, which may be over. Boxed, because few tracks have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_fault: Option<Box<Fault>>,
    /// The time of the latest step with a success among those that are gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    earlier_success: Option<Seconds>,
    /// Set while its rejections count as failures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    displacement: Option<Displacement>,
    #[serde(default, skip_serializing_if = "Excuse::is_none")]
    pub(super) excuse: Excuse,
}

impl Track {
    pub(super) fn new(at: Seconds) -> Self {
        Self { period: at - at % STEP, ..Self::default() }
    }

    /// Takes the usual value that an earlier leader has found, and the time of the last step there.
    pub(super) fn adopt(&mut self, usual: Usual, last: Seconds) {
        self.usual = Some(usual);
        self.past = Past::with_usual(usual);
        self.last = self.last.max(last);
        self.steady_since = self.last;
    }

    /// Adds counts to their step. Those that come late go into the newest step.
    pub(super) fn add(&mut self, at: Seconds, counts: Counts) {
        let at = at - at % STEP;
        if at > self.last {
            // The earlier steps are complete now.
            self.update_displacement(at);
        }
        if at > self.last + MAX_STEADY_PAUSE {
            self.steady_since = at;
        }
        self.last = self.last.max(at);
        match self.steps.back_mut() {
            Some((latest, sum)) if *latest >= at => *sum = *sum + counts,
            _ => self.steps.push_back((at, counts)),
        }
    }

    /// Returns some steps, oldest first. Their failures include the rejections that count as such, and what is excused is
    /// left out.
    pub(crate) fn steps(
        &self,
        times: impl RangeBounds<Seconds> + Clone,
    ) -> impl DoubleEndedIterator<Item = (Seconds, Counts)> + Clone {
        let steps = self.steps.iter().filter(move |(at, _)| times.contains(at));
        steps.map(|&(at, counts)| (at, self.excuse.apply(at, Counts { failed: self.failures(at, counts), ..counts })))
    }

    pub(crate) fn sum(&self, times: impl RangeBounds<Seconds> + Clone) -> Counts {
        self.steps(times).map(|(_, counts)| counts).sum()
    }

    /// Like [`Self::sum`] from a time on, without reading the steps before it.
    pub(crate) fn since(&self, time: Seconds) -> Counts {
        self.steps(..).rev().take_while(|(at, _)| *at >= time).map(|(_, counts)| counts).sum()
    }

    /// Returns the counts of some steps as they were reported.
    pub(super) fn whole(&self, times: impl RangeBounds<Seconds>) -> Counts {
        self.steps.iter().filter(|(at, _)| times.contains(at)).map(|(_, counts)| *counts).sum()
    }

    /// Returns the time of the latest step in which an operation has succeeded.
    pub(crate) fn last_success(&self) -> Option<Seconds> {
        let kept = self.steps(..).rfind(|(_, counts)| counts.has_success());
        kept.map(|(at, _)| at).or(self.earlier_success)
    }

    /// Whether long times may be those of clients that wait for events, in a protocol that does not tell. Such clients
    /// wait longer when there are fewer events, but no longer in all.
    pub(crate) fn may_be_idle(&self, usual: Option<Usual>, from: Seconds, now: Seconds) -> bool {
        self.since(from).is_unreadable() && usual.is_none_or(|usual| self.has_usual_load(usual, from, now))
    }

    /// Whether its operations since a time have taken no longer in all than is usual.
    pub(crate) fn has_usual_load(&self, usual: Usual, from: Seconds, now: Seconds) -> bool {
        let counts = self.since(from);
        // The first operation that has ended since then began a mean time earlier.
        let elapsed = now.saturating_sub(from) as f32 + counts.mean();
        counts.seconds < UNUSUAL_FACTOR * usual.load * elapsed
    }

    /// Gives a departure its remembered onset, if it goes back about as far as the steps do.
    pub(crate) fn dated(&self, departure: Departure, now: Seconds) -> Departure {
        // Steps expire once a round, and the oldest may look healthy by chance.
        const SLACK: Seconds = 3 * ROUND;
        let may_be_older = departure.onset + KEPT <= now + SLACK;
        match self.onset {
            Some(remembered) if may_be_older && remembered < departure.onset => {
                Departure { onset: remembered, ..departure }
            }
            _ => departure,
        }
    }

    /// Drops the steps before a time.
    pub(super) fn drop_before(&mut self, time: Seconds) {
        while let Some((at, counts)) = self.steps.pop_front_if(|(at, _)| *at < time) {
            if (Counts { failed: self.failures(at, counts), ..counts }).has_success() {
                self.earlier_success = Some(at);
            }
        }
    }

    /// Whether most of its operations usually succeed or, without a usual value, none has failed.
    pub(crate) fn usually_works(&self) -> bool {
        self.usual.map_or(self.failure.is_empty(), |usual| usual.failed_share < MOST)
    }

    /// Ends the current period if it is long enough, or drops it if it was not healthy.
    pub(super) fn learn(&mut self, now: Seconds, is_healthy: bool) {
        let times = self.period..now - now % STEP;
        let length = times.len() as Seconds;
        if is_healthy && length < self.past.next_length() {
            return;
        }
        self.period = times.end;
        let counts = self.sum(times.clone());
        if !is_healthy || counts == Counts::default() {
            return;
        }

        let readable_successes = counts.all - counts.failed - counts.unreadable;
        self.has_waits |= readable_successes >= UNTIMED_MARGIN * counts.timed + SEVERAL as f32;

        // A peer that has come up at last must not be expected to fail.
        let has_always_failed = self.usual.is_some_and(|usual| usual.failed_share >= 1.0);
        if has_always_failed && counts.has_success() {
            self.past = Past::default();
        }
        let mut past = std::mem::take(&mut self.past);
        self.usual = past.add(length, counts, self.steps(times).map(|(_, step)| step));
        self.past = past;
    }
}
