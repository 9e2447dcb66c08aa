//! Values that only grow, and what it means if one falls.

use warren_proto::v1;

use crate::Distribution;

/// Why a cumulative value can be lower than before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fall {
    /// It has begun at zero again, so all of it is new. The ingress does that when its process is replaced.
    Reset,
    /// It is a sum that has lost a part, so the rest of it is old. The kernel's counts are such sums.
    LostPart,
}

/// A count since some earlier time. Its default is zero.
pub trait Cumulative: Clone + Default {
    /// Returns the difference, unless any part of it would be negative.
    fn minus(&self, before: &Self) -> Option<Self>;

    /// Returns what was counted since an earlier reading.
    #[must_use]
    fn since(&self, before: &Self, fall: Fall) -> Self {
        self.minus(before).unwrap_or_else(|| match fall {
            Fall::Reset => self.clone(),
            Fall::LostPart => Self::default(),
        })
    }
}

impl Cumulative for f64 {
    fn minus(&self, before: &Self) -> Option<Self> {
        (self >= before).then(|| self - before)
    }
}

impl Cumulative for v1::Attempts {
    fn minus(&self, before: &Self) -> Option<Self> {
        Some(Self {
            count: self.count.checked_sub(before.count)?,
            failures: self.failures.checked_sub(before.failures)?,
        })
    }
}

impl Cumulative for Distribution {
    fn minus(&self, before: &Self) -> Option<Self> {
        let has_grown = before.buckets().all(|(bucket, count)| self.get(bucket) >= count);
        has_grown.then(|| self.buckets().map(|(bucket, count)| (bucket, count - before.get(bucket))).collect())
    }
}
