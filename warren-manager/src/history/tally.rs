//! What the history counts.

use std::ops::{Index, Range};

use warren_proto::v1;

/// There are `2^SCALE` buckets for each power of two.
const SCALE: i32 = 1;
/// The buckets from 1 µs to 1024 s, as in the kernel's histograms.
const BUCKETS: Range<i32> = -20 << SCALE..10 << SCALE;
const COUNTERS: usize = Count::ReportedMillis as usize + 1;
/// Number of values of a [`Tally`]: its counters, then its buckets.
pub(super) const COLUMNS: usize = COUNTERS + (BUCKETS.end - BUCKETS.start) as usize;

/// What a [`Tally`] is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Usage,
    Creates,
    Starts,
    Readiness,
    Stops,
    Queries,
    /// HTTP requests from the ingress.
    Requests,
    /// TCP connections from the ingress.
    Streams,
    /// TCP connections to a peer.
    Peer(Box<str>),
    /// Failed lookups of a DNS name.
    Name {
        name: Box<str>,
        reason: Box<str>,
    },
}

/// The counters of a [`Tally`]. Those that grow together are neighbours, which makes frames shorter.
#[derive(Clone, Copy, Debug)]
pub(super) enum Count {
    SentBytes,
    ReceivedBytes,
    /// Requests, queries or connects, including those that failed.
    Attempts,
    /// Failures other than the next three.
    Failed,
    Refused,
    TimedOut,
    Unreachable,
    Retransmits,
    CpuMicros,
    /// Memory times its duration: unlike a gauge, this adds up over both containers and steps.
    KibSeconds,
    /// The time that a node's usage covers.
    ReportedMillis,
}

/// Counters, and a histogram of durations. Sums saturate, because nodes can report any number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tally([u64; COLUMNS]);

// === impl Topic ===

impl Topic {
    /// Returns the topic that stands for all peers, or for all names.
    pub(super) fn unnamed(&self) -> Self {
        match self {
            Self::Peer(_) => Self::Peer("other".into()),
            Self::Name { .. } => Self::Name { name: "other".into(), reason: "other".into() },
            _ => self.clone(),
        }
    }

    /// Whether both count towards one limit. The many DNS names of a crawler must not displace its database.
    pub(super) fn shares_limit_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Peer(own), Self::Peer(other)) => own.contains('.') == other.contains('.'),
            (Self::Name { .. }, Self::Name { .. }) => true,
            _ => false,
        }
    }

    pub(super) fn heap_size(&self) -> usize {
        match self {
            Self::Peer(name) => name.len(),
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
        self.0[column] = self.0[column].saturating_add(amount);
    }

    pub(super) fn subtract(&mut self, column: usize, amount: u64) {
        self.0[column] = self.0[column].saturating_sub(amount);
    }

    /// Returns the difference, unless one of its columns would be negative.
    pub(super) fn checked_sub(mut self, other: &Self) -> Option<Self> {
        for (column, amount) in other.cells() {
            self.0[column] = self.0[column].checked_sub(amount)?;
        }
        Some(self)
    }

    pub(super) fn merge(&mut self, other: &Self) {
        other.cells().for_each(|(column, amount)| self.add(column, amount));
    }

    /// Adds the observations in a bucket of an exponential histogram of seconds.
    pub(crate) fn observe(&mut self, scale: i32, index: i32, count: u64) {
        let bucket = if scale >= SCALE { index >> (scale - SCALE) } else { index << (SCALE - scale) };
        self.add(COUNTERS + (bucket.clamp(BUCKETS.start, BUCKETS.end - 1) - BUCKETS.start) as usize, count);
    }

    /// Returns the columns that are not zero.
    pub(super) fn cells(&self) -> impl Iterator<Item = (usize, u64)> {
        self.0.iter().copied().enumerate().filter(|(_, amount)| *amount > 0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.cells().next().is_none()
    }

    /// Returns the buckets that are not empty.
    pub(super) fn buckets(&self) -> impl Iterator<Item = (i32, u64)> {
        BUCKETS.zip(self.0[COUNTERS..].iter().copied()).filter(|(_, count)| *count > 0)
    }

    pub(super) fn failures(&self) -> f64 {
        [Count::Failed, Count::Refused, Count::TimedOut, Count::Unreachable].iter().map(|it| self[*it] as f64).sum()
    }

    /// Returns at least the failures, which may be counted a step later than their attempts.
    pub(super) fn attempts(&self) -> f64 {
        self.failures().max(self[Count::Attempts] as f64)
    }

    pub(super) fn failure_share(&self) -> Option<f64> {
        (self.attempts() > 0.0).then(|| self.failures() / self.attempts())
    }

    /// Returns the number and the quantiles of the durations, if there are any.
    pub(crate) fn summary(&self) -> Option<v1::DurationSummary> {
        let count = self.buckets().map(|(_, count)| count).fold(0, u64::saturating_add);
        let quantile = |share: f64| {
            let mut rank = share * count as f64;
            self.buckets().find_map(|(bucket, count)| {
                let within = rank / count as f64;
                rank -= count as f64;
                (within <= 1.0).then(|| ((f64::from(bucket) + within) / f64::from(1 << SCALE)).exp2())
            })
        };
        Some(v1::DurationSummary { count, p50: quantile(0.5)?, p99: quantile(0.99)? })
    }
}

impl Default for Tally {
    fn default() -> Self {
        Self([0; COLUMNS])
    }
}

impl Index<Count> for Tally {
    type Output = u64;

    fn index(&self, count: Count) -> &u64 {
        &self.0[count as usize]
    }
}
