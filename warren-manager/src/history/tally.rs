//! What the history counts.

use std::ops::{Index, Range};

use serde::{Deserialize, Serialize};
use warren_measurements::Distribution;

const BUCKETS: Range<i32> = Distribution::BUCKETS;
const COUNTERS: usize = Count::ReportedMillis as usize + 1;
/// Number of values of a [`Tally`]: its counters, then its buckets.
pub(super) const COLUMNS: usize = COUNTERS + (BUCKETS.end - BUCKETS.start) as usize;

/// What a [`Tally`] is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Topic {
    Usage,
    Creates,
    Starts,
    Readiness,
    Stops,
    Queries,
    /// HTTP requests from the ingress.
    Requests,
    /// Requests from any client.
    Served,
    /// TCP connections from the ingress.
    Streams,
    /// TCP connections to a peer.
    Peer(Box<str>),
    /// Requests to a peer.
    Calls(Box<str>),
    /// Failed lookups of a DNS name.
    Name {
        name: Box<str>,
        reason: Box<str>,
    },
    /// The part of `Served` that was rejected.
    Rejected,
}

/// The counters of a [`Tally`]. Those that grow together are neighbours, which makes frames shorter.
///
/// Saved segments have their positions: another order needs another `KIND` of segment.
#[derive(Clone, Copy, Debug)]
pub(super) enum Count {
    SentBytes,
    ReceivedBytes,
    /// Requests, queries or connects, including those that failed.
    Attempts,
    /// Failures other than the next four.
    Failed,
    Refused,
    TimedOut,
    Unreachable,
    Unanswered,
    Retransmits,
    CpuMicros,
    /// Memory times its duration: unlike a gauge, this adds up over both containers and steps.
    KibSeconds,
    /// The time that a node's usage covers.
    ReportedMillis,
}

/// Counters, and a histogram of durations. Sums saturate, because nodes can report any number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    counters: [u64; COUNTERS],
    pub(super) durations: Distribution,
}

// === impl Topic ===

impl Topic {
    /// Returns the topic that stands for all peers, or for all names.
    pub(super) fn unnamed(&self) -> Self {
        match self {
            Self::Peer(_) => Self::Peer("other".into()),
            Self::Calls(_) => Self::Calls("other".into()),
            Self::Name { .. } => Self::Name { name: "other".into(), reason: "other".into() },
            _ => self.clone(),
        }
    }

    /// Whether both count towards one limit. The many DNS names of a crawler must not displace its database.
    pub(super) fn shares_limit_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Peer(own), Self::Peer(other)) | (Self::Calls(own), Self::Calls(other)) => {
                own.contains('.') == other.contains('.')
            }
            (Self::Name { .. }, Self::Name { .. }) => true,
            _ => false,
        }
    }

    pub(super) fn heap_size(&self) -> usize {
        match self {
            Self::Peer(name) | Self::Calls(name) => name.len(),
            Self::Name { name, reason } => name.len() + reason.len(),
            _ => 0,
        }
    }
}

// === impl Tally ===

impl Tally {
    pub(super) fn of(counts: &[(Count, u64)]) -> Self {
        let mut tally = Self::default();
        counts.iter().for_each(|(count, amount)| tally.add(*count as usize, *amount));
        tally
    }

    pub(super) fn add(&mut self, column: usize, amount: u64) {
        match self.counters.get_mut(column) {
            Some(counter) => *counter = counter.saturating_add(amount),
            None => self.durations.add(BUCKETS.start + (column - COUNTERS) as i32, amount),
        }
    }

    /// Subtracts from a counter. Leaves buckets as they are.
    pub(super) fn subtract(&mut self, column: usize, amount: u64) {
        if let Some(counter) = self.counters.get_mut(column) {
            *counter = counter.saturating_sub(amount);
        }
    }

    /// Returns a copy without the durations.
    pub(super) fn only_counters(&self) -> Self {
        Self { counters: self.counters, durations: Distribution::EMPTY }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (counter, amount) in self.counters.iter_mut().zip(other.counters) {
            *counter = counter.saturating_add(amount);
        }
        self.durations.merge(&other.durations);
    }

    /// Returns the columns that are not zero.
    pub(super) fn cells(&self) -> impl Iterator<Item = (usize, u64)> {
        let counters = self.counters.iter().copied().enumerate().filter(|(_, amount)| *amount > 0);
        let column = |bucket: i32| COUNTERS + (bucket - BUCKETS.start) as usize;
        counters.chain(self.durations.buckets().map(move |(bucket, count)| (column(bucket), count)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.cells().next().is_none()
    }

    pub(super) fn failures(&self) -> f64 {
        [Count::Failed, Count::Refused, Count::TimedOut, Count::Unreachable, Count::Unanswered]
            .iter()
            .map(|it| self[*it] as f64)
            .sum()
    }

    /// Returns at least the failures, which may be counted a step later than their attempts.
    pub(super) fn attempts(&self) -> f64 {
        self.failures().max(self[Count::Attempts] as f64)
    }

    pub(super) fn failure_share(&self) -> Option<f64> {
        (self.attempts() > 0.0).then(|| self.failures() / self.attempts())
    }
}

impl From<Distribution> for Tally {
    fn from(durations: Distribution) -> Self {
        Self { durations, ..Self::default() }
    }
}

impl Index<Count> for Tally {
    type Output = u64;

    fn index(&self, count: Count) -> &u64 {
        &self.counters[count as usize]
    }
}
