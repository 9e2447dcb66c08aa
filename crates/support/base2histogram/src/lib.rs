//! Histograms for the internal statistics of openraft and raft-log.
//!
//! Replaces the published crate of the same name (`[patch.crates-io]` in the workspace's manifest), with only the API
//! that those two use. The published crate computes tables for sixteen resolutions when the first histogram is created,
//! although only one is used: 26 MB, two thirds of the memory of an idle manager. Here the bounds of a bucket are
//! computed on demand.
//!
//! Warren does not read these statistics; its own metrics are in `warren-telemetry`.

use std::{fmt, marker::PhantomData};

/// Base-2 logarithm of the number of buckets per power of two. A bucket's width is at most a quarter of its lower
/// bound.
const SUBDIVISION: u32 = 2;
/// Values below this have a bucket each.
const EXACT: u64 = 1 << SUBDIVISION;
const BUCKETS: usize = (64 - SUBDIVISION as usize) << SUBDIVISION | EXACT as usize;

/// Counts of values in buckets whose width grows with the value. `T` is unused: it only keeps the type compatible with
/// that of the published crate.
#[derive(Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: Vec<u64>,
    marks: PhantomData<T>,
}

/// Returns the index of a value's bucket.
fn bucket(value: u64) -> usize {
    if value < EXACT {
        return value as usize;
    }
    let exponent = value.ilog2();
    let within = (value >> (exponent - SUBDIVISION)) & (EXACT - 1);
    (((exponent - SUBDIVISION + 1) as usize) << SUBDIVISION) + within as usize
}

/// Returns the smallest value and the width of a bucket.
fn bounds(bucket: usize) -> (u64, u64) {
    let octave = (bucket >> SUBDIVISION) as u32;
    let within = bucket as u64 & (EXACT - 1);
    match octave {
        0 => (within, 1),
        _ => ((EXACT + within) << (octave - 1), 1 << (octave - 1)),
    }
}

impl<T> Histogram<T> {
    /// Creates an empty histogram.
    #[must_use]
    pub fn new() -> Self {
        Self { counts: Vec::new(), marks: PhantomData }
    }

    /// Counts a value.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Counts a value `n` times.
    pub fn record_n(&mut self, value: u64, n: u64) {
        if self.counts.is_empty() {
            self.counts = vec![0; BUCKETS];
        }
        let count = &mut self.counts[bucket(value)];
        *count = count.saturating_add(n);
    }

    /// Returns the number of counted values.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.counts.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// Estimates the value that the share `p` (0 to 1) of all values does not exceed; 0 without values.
    #[must_use]
    pub fn percentile(&self, p: f64) -> u64 {
        let rank = ((self.total() as f64 * p).ceil() as u64).max(1);
        let mut before = 0u64;
        for (bucket, count) in self.counts.iter().enumerate().filter(|(_, count)| **count > 0) {
            if before.saturating_add(*count) >= rank {
                let (least, width) = bounds(bucket);
                // Assumes that values are distributed evenly within a bucket.
                let share = (rank - before) as f64 / *count as f64;
                return least + ((width - 1) as f64 * share) as u64;
            }
            before += count;
        }
        0
    }

    /// Returns common percentiles.
    #[must_use]
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.total(),
            p0_1: self.percentile(0.001),
            p1: self.percentile(0.01),
            p5: self.percentile(0.05),
            p10: self.percentile(0.1),
            p50: self.percentile(0.5),
            p90: self.percentile(0.9),
            p99: self.percentile(0.99),
            p99_9: self.percentile(0.999),
        }
    }
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> fmt::Debug for Histogram<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Histogram").field("percentiles", &self.percentile_stats()).finish_non_exhaustive()
    }
}

/// Percentiles of a [`Histogram`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "a field's name is its meaning")]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { samples, p10, p50, p90, p99, p99_9, .. } = self;
        write!(f, "{samples} samples, p10 {p10}, p50 {p50}, p90 {p90}, p99 {p99}, p99.9 {p99_9}")
    }
}

/// Text summary of several histograms, one line each.
#[derive(Clone, Debug, Default)]
pub struct AsciiChart {
    lines: Vec<(String, PercentileStats)>,
}

impl AsciiChart {
    /// Creates an empty chart.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a histogram under a name.
    #[must_use]
    pub fn add(mut self, name: impl Into<String>, histogram: Histogram) -> Self {
        self.lines.push((name.into(), histogram.percentile_stats()));
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lines.iter().try_for_each(|(name, stats)| writeln!(f, "{name}: {stats}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_contiguous_and_contain_their_values() {
        let mut next = 0u128;
        for index in 0..BUCKETS {
            let (least, width) = bounds(index);
            assert_eq!(u128::from(least), next, "bucket {index}");
            assert_eq!((bucket(least), bucket(least + (width - 1))), (index, index));
            next = u128::from(least) + u128::from(width);
        }
        assert_eq!(next, 1 << 64);
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn percentiles_are_accurate_to_25_percent() {
        let mut histogram = Histogram::<()>::new();
        assert_eq!(histogram.percentile(0.5), 0);
        for value in 1..=10_000 {
            histogram.record(value);
        }
        histogram.record_n(1_000_000, 10);
        assert_eq!(histogram.total(), 10_010);
        let stats = histogram.percentile_stats();
        for (found, exact) in [(stats.p10, 1001), (stats.p50, 5005), (stats.p90, 9009)] {
            assert!(found.abs_diff(exact) <= exact / 4, "{found} for {exact}");
        }
        assert!(histogram.percentile(1.0).abs_diff(1_000_000) <= 250_000);
    }
}
