//! One signal: its latest steps, and a summary of its healthy past.

mod rejections;

use std::{collections::VecDeque, ops::RangeBounds};

use serde::{Deserialize, Serialize};

use self::rejections::Displacement;
use super::{
    Counts, Departure, ROUND, STEP, Seconds,
    onset::{self, Mark},
};

/// How long steps are kept.
pub(super) const KEPT: Seconds = 120;
/// How long a signal without traffic is remembered: one that works, and any other.
const REMEMBERED: Seconds = 24 * 3600;
const BRIEFLY: Seconds = 300;
/// The periods of a past. They grow from one round to a minute, so a full past covers half an hour of traffic.
const MIN_PERIODS: usize = 2;
const MAX_PERIODS: usize = 30;
/// The least rises that are unusual, of the share of failures and of the mean time in seconds. Both must also double.
const MIN_SHARE: f32 = 0.02;
const MIN_DELAY: f32 = 0.02;
/// The mean time in seconds that is slow for a signal without a past.
const SLOW: f32 = 1.0;
/// The operations per second of a service that only gets probes and scrapes.
const TRICKLE: f32 = 0.2;
/// A step of many operations counts as this many. One pause makes them all slow, so they say little more than one.
const STEP_WEIGHT: f32 = 4.0;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Track {
    /// Those in which something was counted, oldest first.
    steps: VecDeque<(Seconds, Counts)>,
    /// The time of the latest step, which may be gone.
    pub(crate) last: Seconds,
    /// How most operations have failed in the last step with failures.
    pub(crate) fault: String,
    pub(crate) usual: Option<Usual>,
    /// The healthy periods with traffic, oldest first.
    #[serde(skip)]
    past: VecDeque<Usual>,
    /// When the current period began.
    period: Seconds,
    /// Since when there has been traffic without a long pause.
    pub(crate) steady_since: Seconds,
    /// Whether it has had calls that wait for a job. They are not timed.
    #[serde(default)]
    pub(crate) has_waits: bool,
    /// That of its departure at the last round. It may be older than the steps.
    pub(super) onset: Option<Seconds>,
    /// Set while its rejections count as failures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    displacement: Option<Displacement>,
}

/// The figures of a healthy period, or the medians of several.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usual {
    /// Operations per second.
    pub(crate) rate: f32,
    pub(crate) failed_share: f32,
    #[serde(default)]
    pub(crate) rejected_share: f32,
    /// Seconds per operation.
    pub(crate) mean: f32,
    /// The mean that a fifth of the steps reach.
    high: f32,
    /// Seconds of operations, of running or of waiting, per second.
    pub(crate) load: f32,
}

impl Track {
    pub(super) fn new(at: Seconds) -> Self {
        Self { period: at - at % STEP, ..Self::default() }
    }

    pub(super) fn adopt(&mut self, usual: Usual, last: Seconds) {
        self.usual = Some(usual);
        self.past = [usual; MIN_PERIODS].into();
        self.last = self.last.max(last);
        self.steady_since = self.last;
    }

    pub(super) fn add(&mut self, at: Seconds, counts: Counts) {
        let at = at - at % STEP;
        if at > self.last {
            // The earlier steps are complete now.
            self.judge_rejections(at);
        }
        if at > self.last + ROUND + 2 * STEP {
            self.steady_since = at;
        }
        self.last = self.last.max(at);
        match self.steps.back_mut() {
            Some((latest, sum)) if *latest >= at => *sum = *sum + counts,
            _ => self.steps.push_back((at, counts)),
        }
    }

    pub(crate) fn steps(&self, times: impl RangeBounds<Seconds>) -> impl DoubleEndedIterator<Item = (Seconds, Counts)> {
        let steps = self.steps.iter().filter(move |(at, _)| times.contains(at));
        steps.map(|&(at, counts)| (at, Counts { failed: self.failures(at, counts), ..counts }))
    }

    pub(crate) fn sum(&self, times: impl RangeBounds<Seconds>) -> Counts {
        self.steps(times).map(|(_, counts)| counts).sum()
    }

    pub(crate) fn since(&self, time: Seconds) -> Counts {
        self.steps(..).rev().take_while(|(at, _)| *at >= time).map(|(_, counts)| counts).sum()
    }

    /// Returns since when more operations fail than is `usual`, if they still do.
    pub(crate) fn failing(&self, usual: Option<Usual>, now: Seconds, interval: Seconds) -> Option<Departure> {
        let share = usual.map_or(0.0, |usual| usual.failed_share);
        let marks = self.steps.iter().rev().map(|&(at, counts)| Mark {
            at,
            bad: self.failures(at, counts),
            all: counts.all.max(counts.failed),
        });
        let departure = onset::find(marks, share, 1, now, interval)?;
        (self.since(departure.onset).failed_share() >= unusual_from(share)).then(|| self.dated(departure, now))
    }

    /// Returns since when operations take longer than is `usual`, if they still do.
    pub(crate) fn slow(&self, usual: Option<Usual>, now: Seconds, interval: Seconds) -> Option<Departure> {
        // The few probes of a night say nothing about the pages of the morning.
        let rate = self.since(now.saturating_sub(2 * ROUND)).all / (2 * ROUND) as f32;
        let limit = slow_from(usual.filter(|usual| usual.rate >= TRICKLE || rate < 10.0 * usual.rate));
        let marks = self.steps.iter().rev().filter(|(_, counts)| counts.timed > 0.0).map(|&(at, counts)| {
            let all = counts.timed.min(STEP_WEIGHT);
            Mark { at, bad: if counts.mean() > limit { all } else { 0.0 }, all }
        });
        let departure = onset::find(marks, 0.0, if interval < ROUND { 3 } else { 2 }, now, interval)?;
        let is_slow = self.since(departure.onset).mean() > limit && !self.may_be_idle(usual, departure.onset, now);
        is_slow.then(|| self.dated(departure, now))
    }

    /// Whether long times may be those of clients that wait for events. These wait longer when there are fewer, but no
    /// longer in all.
    pub(crate) fn may_be_idle(&self, usual: Option<Usual>, from: Seconds, now: Seconds) -> bool {
        let counts = self.since(from);
        let seconds = now.saturating_sub(from) as f32 + counts.mean();
        counts.is_unreadable() && usual.is_none_or(|usual| counts.seconds < 2.0 * usual.load * seconds)
    }

    /// Gives a departure that goes back about as far as the steps its remembered onset.
    fn dated(&self, departure: Departure, now: Seconds) -> Departure {
        let remembered =
            self.onset.filter(|onset| *onset < departure.onset && departure.onset + KEPT <= now + 3 * ROUND);
        Departure { onset: remembered.unwrap_or(departure.onset), ..departure }
    }

    /// Returns since when operations fail, or else are slow.
    pub(crate) fn departure(&self, usual: Option<Usual>, now: Seconds, interval: Seconds) -> Option<Departure> {
        self.failing(usual, now, interval).or_else(|| self.slow(usual, now, interval))
    }

    pub(super) fn note_onset(&mut self, now: Seconds, interval: Seconds) {
        if interval >= ROUND {
            // The next step is far off.
            self.judge_rejections(self.last + interval);
        }
        self.onset = self.departure(self.usual, now, interval).map(|departure| departure.onset);
    }

    /// Drops old steps, and returns whether the track is worth keeping. Replicas are many, and only compared with each other.
    pub(super) fn expire(&mut self, now: Seconds, is_replica: bool) -> bool {
        let kept = if is_replica { KEPT / 2 } else { KEPT - ROUND };
        while self.steps.pop_front_if(|(at, _)| *at + kept < now).is_some() {}
        let works = !is_replica && self.usual.map_or(self.fault.is_empty(), |usual| usual.failed_share < 0.5);
        now < self.last + if works { REMEMBERED } else { BRIEFLY }
    }

    /// Ends the current period if it is long enough, or drops it if it was not healthy.
    pub(super) fn learn(&mut self, now: Seconds, is_healthy: bool) {
        let times = self.period..now - now % STEP;
        if is_healthy && times.len() < (ROUND - STEP) as usize + 2 * self.past.len().saturating_sub(4) {
            return;
        }
        self.period = times.end;
        let counts = self.sum(times.clone());
        if !is_healthy || counts == Counts::default() {
            return;
        }

        self.has_waits |= counts.all - counts.failed - counts.unreadable >= 1.1 * counts.timed + 3.0;
        // A peer that has come up at last must not be expected to fail.
        if counts.failed < counts.all && self.usual.is_some_and(|usual| usual.failed_share >= 1.0) {
            self.past.clear();
        }
        if self.past.len() == MAX_PERIODS {
            self.past.pop_front();
        }
        let seconds = times.len() as f32;
        self.past.push_back(Usual {
            rate: counts.all / seconds,
            failed_share: counts.failed_share(),
            rejected_share: counts.rejected_share(),
            mean: counts.mean(),
            high: quantile(0.8, self.steps(times).map(|(_, step)| step.mean())),
            load: counts.seconds / seconds,
        });
        let median = |figure: fn(&Usual) -> f32| quantile(0.5, self.past.iter().map(figure));
        self.usual = (self.past.len() >= MIN_PERIODS).then(|| Usual {
            rate: median(|period| period.rate),
            failed_share: median(|period| period.failed_share),
            rejected_share: median(|period| period.rejected_share),
            mean: median(|period| period.mean),
            high: median(|period| period.high),
            load: median(|period| period.load),
        });
    }
}

/// Returns the least share of failures or rejections that is unusual.
fn unusual_from(usual: f32) -> f32 {
    (2.0 * usual).min(usual.midpoint(1.0)) + MIN_SHARE
}

/// Returns the mean time in seconds above which a step is slow.
pub(super) fn slow_from(usual: Option<Usual>) -> f32 {
    usual.map_or(SLOW, |usual| (2.0 * usual.mean).max(1.5 * usual.high).max(usual.mean + MIN_DELAY))
}

/// Rounds down: of two periods, the better one is the usual.
fn quantile(quantile: f32, values: impl Iterator<Item = f32>) -> f32 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f32::total_cmp);
    values.get((values.len().saturating_sub(1) as f32 * quantile) as usize).copied().unwrap_or_default()
}
