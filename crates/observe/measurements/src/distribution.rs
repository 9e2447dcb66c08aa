//! A sparse histogram of durations, and its quantiles.

use std::ops::Range;

use warren_histogram::{FIRST_INDEX, Histogram, SCALE, SLOTS};
use warren_proto::v1;
use warren_telemetry::Exponential;

/// Durations in the buckets of the kernel's histograms: bucket `i` is `(2^(i/8), 2^((i+1)/8)]` seconds. Sums saturate,
/// because nodes can report any number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    /// Those that are not empty, in ascending order.
    buckets: Vec<(i32, u64)>,
}

impl Distribution {
    /// The buckets from 1 µs to 1024 s. Other durations count in the first or the last.
    pub const BUCKETS: Range<i32> = FIRST_INDEX..FIRST_INDEX + SLOTS as i32;
    /// There are `2^SCALE` buckets for each power of two.
    pub const SCALE: i32 = SCALE;
    /// No observations.
    pub const EMPTY: Self = Self { buckets: Vec::new() };

    /// Adds observations to a bucket.
    pub fn add(&mut self, bucket: i32, count: u64) {
        let bucket = bucket.clamp(Self::BUCKETS.start, Self::BUCKETS.end - 1);
        match self.position(bucket) {
            Ok(at) => self.buckets[at].1 = self.buckets[at].1.saturating_add(count),
            Err(at) if count > 0 => self.buckets.insert(at, (bucket, count)),
            Err(_) => {}
        }
    }

    /// Adds all observations of `other`.
    pub fn merge(&mut self, other: &Self) {
        if self.buckets.is_empty() {
            self.buckets.clone_from(&other.buckets);
        } else {
            other.buckets().for_each(|(bucket, count)| self.add(bucket, count));
        }
    }

    /// Returns the buckets that are not empty, in ascending order, each with its observations.
    pub fn buckets(&self) -> impl Iterator<Item = (i32, u64)> {
        self.buckets.iter().copied()
    }

    /// Returns the number of observations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets().map(|(_, count)| count).fold(0, u64::saturating_add)
    }

    /// Estimates the sum of the observations in seconds. It is off by at most 4.5 %.
    #[must_use]
    pub fn sum(&self) -> f64 {
        self.buckets().map(|(bucket, count)| seconds(f64::from(bucket) + 0.5) * count as f64).sum()
    }

    /// Estimates a quantile in seconds; `None` without observations. Within a bucket it interpolates exponentially, as
    /// Prometheus 3 does for native histograms. It is off by at most 9 %.
    #[must_use]
    pub fn quantile(&self, quantile: f64) -> Option<f64> {
        let mut rank = quantile * self.count() as f64;
        for (bucket, count) in self.buckets() {
            if rank <= count as f64 {
                return Some(seconds(f64::from(bucket) + rank / count as f64));
            }
            rank -= count as f64;
        }
        None
    }

    /// Returns the number, the median and the 99th percentile of the observations, if there are any.
    #[must_use]
    pub fn summary(&self) -> Option<v1::DurationSummary> {
        Some(v1::DurationSummary { count: self.count(), p50: self.quantile(0.5)?, p99: self.quantile(0.99)? })
    }

    /// Returns the observations that may be within a limit in seconds, and those that are above it for certain.
    #[must_use]
    pub fn split(&self, limit: f64) -> (Self, Self) {
        let first_above = self.buckets.partition_point(|(bucket, _)| seconds(f64::from(*bucket)) < limit);
        let (within, above) = self.buckets.split_at(first_above);
        (Self { buckets: within.to_vec() }, Self { buckets: above.to_vec() })
    }

    /// Like the second part of [`Self::split`]. It allocates nothing if there are none, as is usual.
    #[must_use]
    pub fn above(&self, limit: f64) -> Self {
        let is_above = |(bucket, _): &(i32, u64)| seconds(f64::from(*bucket)) >= limit;
        self.buckets.iter().copied().rev().take_while(is_above).collect()
    }

    /// Returns the bytes that it has allocated.
    #[must_use]
    pub fn heap_size(&self) -> usize {
        self.buckets.capacity() * size_of::<(i32, u64)>()
    }

    pub(crate) fn get(&self, bucket: i32) -> u64 {
        self.position(bucket).map_or(0, |at| self.buckets[at].1)
    }

    fn position(&self, bucket: i32) -> Result<usize, usize> {
        self.buckets.binary_search_by_key(&bucket, |(bucket, _)| *bucket)
    }
}

/// Returns the duration at which a bucket begins, or one within it.
fn seconds(bucket: f64) -> f64 {
    (bucket / f64::from(1 << SCALE)).exp2()
}

impl FromIterator<(i32, u64)> for Distribution {
    fn from_iter<I: IntoIterator<Item = (i32, u64)>>(buckets: I) -> Self {
        let buckets = buckets.into_iter();
        let mut distribution = Self { buckets: Vec::with_capacity(buckets.size_hint().0) };
        buckets.for_each(|(bucket, count)| distribution.add(bucket, count));
        distribution.buckets.shrink_to_fit();
        distribution
    }
}

impl From<&Histogram> for Distribution {
    fn from(histogram: &Histogram) -> Self {
        Self::BUCKETS.zip(histogram.slots).collect()
    }
}

impl From<&Exponential> for Distribution {
    /// The observations of a coarser bucket count in its middle.
    fn from(histogram: &Exponential) -> Self {
        let rescale = |index: i32| match SCALE - histogram.scale {
            finer_by @ 1.. => (2 * index + 1) << (finer_by - 1),
            finer_by => index >> -finer_by,
        };
        (histogram.offset..).map(rescale).zip(histogram.buckets.iter().copied()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_interpolated_within_their_bucket() {
        // From 1 s to 1.09 s, and from 2 s to 2.18 s.
        let distribution = Distribution::from_iter([(8, 10), (0, 10)]);
        let milliseconds = |quantile| distribution.quantile(quantile).map(|seconds| (seconds * 1e3).round());
        assert_eq!([0.25, 0.5, 0.75, 1.0].map(milliseconds), [1044.0, 1091.0, 2089.0, 2181.0].map(Some));
        assert_eq!(Distribution::EMPTY.quantile(0.5), None);
    }

    #[test]
    fn other_scales_are_converted() {
        let converted = |scale, offset| {
            let histogram = Exponential { scale, offset, buckets: vec![1, 2], sum: 0.0, exemplars: Default::default() };
            Distribution::from(&histogram).buckets
        };
        assert_eq!(converted(0, -1), [(-4, 1), (4, 2)]);
        assert_eq!(converted(4, -2), [(-1, 3)]);
        assert_eq!(converted(3, 900), [(79, 3)]);
    }
}
