//! Which times were reported. This is what tells unknown from zero.

use std::{mem, ops::Range};

use super::archive::{Millis, Tier};

/// The longest time between two reports over which an increase is spread. A longer one leaves a gap.
pub(super) const MAX_PAUSE: Millis = 120_000;
/// How long a node may take to find a new leader, or to send a report that is due.
pub(super) const GRACE: Millis = 15_000;

/// A set of times within the last day, as ordered spans that do not touch.
#[derive(Clone, Debug, Default)]
pub(super) struct Spans {
    all: Vec<Range<Millis>>,
    /// What was pushed since the last save. A segment must not vouch for the times of another, which may get lost.
    unsaved: Vec<Range<Millis>>,
}

/// When a node sends one kind of report.
#[derive(Debug, Default)]
pub(super) struct Cadence {
    pub(super) last_at: Option<Millis>,
    /// The time since the report before the last, unless there was none within [`MAX_PAUSE`].
    pub(super) span: Option<Range<Millis>>,
}

// === impl Spans ===

impl Spans {
    /// Adds a span that this process has seen.
    pub(super) fn push(&mut self, span: Range<Millis>) {
        insert(&mut self.unsaved, span.clone());
        insert(&mut self.all, span);
    }

    /// Adds a span that another process has saved.
    pub(super) fn load(&mut self, span: Range<Millis>) {
        insert(&mut self.all, span);
    }

    pub(super) fn take_unsaved(&mut self) -> Vec<Range<Millis>> {
        mem::take(&mut self.unsaved)
    }

    /// Returns the parts of a span that are not in the set.
    pub(super) fn missing(&self, span: Range<Millis>) -> impl Iterator<Item = Range<Millis>> {
        let starts = [span.start].into_iter().chain(self.within(span.clone()).map(|part| part.end));
        let ends = self.within(span.clone()).map(|part| part.start).chain([span.end]);
        starts.zip(ends).map(|(start, end)| start..end).filter(|part| !part.is_empty())
    }

    /// Returns the parts within a span.
    pub(super) fn within(&self, span: Range<Millis>) -> impl Iterator<Item = Range<Millis>> {
        self.all.iter().map(move |it| it.start.max(span.start)..it.end.min(span.end)).filter(|part| !part.is_empty())
    }

    pub(super) fn seconds_within(&self, span: Range<Millis>) -> f64 {
        self.within(span).map(|part| part.end - part.start).sum::<Millis>() as f64 / 1e3
    }
}

/// Joins a span with those that it touches, and drops those that ended a day before it.
fn insert(spans: &mut Vec<Range<Millis>>, mut span: Range<Millis>) {
    let horizon = Tier::Coarse.oldest_step(span.end) * Tier::Coarse.step();
    spans.retain(|kept| kept.end >= horizon);
    let first = spans.partition_point(|other| other.end < span.start);
    let count = spans[first..].partition_point(|other| other.start <= span.end);
    for other in spans.drain(first..first + count) {
        span = span.start.min(other.start)..span.end.max(other.end);
    }
    spans.insert(first, span);
}

// === impl Cadence ===

impl Cadence {
    /// Notes a report. Returns since when the node was silent, if the report cannot make up for that time.
    pub(super) fn advance(&mut self, now: Millis) -> Option<Millis> {
        let before = self.last_at.replace(now);
        self.span = before.filter(|at| now - at <= MAX_PAUSE).map(|at| at..now);
        self.span.is_none().then(|| before.unwrap_or(0))
    }

    /// Returns the time of the last report, unless the next one is overdue.
    pub(super) fn current(&self, now: Millis) -> Option<Millis> {
        let interval = self.span.as_ref().map_or(0, |span| span.end - span.start);
        self.last_at.filter(|at| now - at <= interval + GRACE)
    }
}
