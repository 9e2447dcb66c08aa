//! Tells a service that rejects what it used to accept from one that a crawler visits.

use std::{
    iter::Sum,
    ops::{Add, Mul},
};

use serde::{Deserialize, Serialize};

/// This share of the requests may be missing just because a report is late.
const JITTER: f32 = 0.15;
/// If this share of the accepted requests is missing, their clients may retry as often as they like.
const COLLAPSE: f32 = 0.8;

/// Numbers of requests, or their rates.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Acceptance {
    /// Those that are not rejected.
    pub accepted: f32,
    /// Those with an error that applications expect.
    pub rejected: f32,
}

impl Acceptance {
    /// Whether rejected requests have taken the place of accepted ones. A crawler's come on top of those, and when
    /// visitors leave, it gets no more.
    #[must_use]
    pub fn displaces(self, expected: Self) -> bool {
        let missing = expected.accepted - self.accepted;
        let added = self.rejected - expected.rejected;
        let is_beyond_chance = missing > (2.0 * expected.accepted.sqrt()).max(JITTER * expected.accepted);
        is_beyond_chance && added >= missing / 2.0 && missing >= (added / 2.0).min(COLLAPSE * expected.accepted)
    }
}

impl Add for Acceptance {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { accepted: self.accepted + other.accepted, rejected: self.rejected + other.rejected }
    }
}

impl Mul<f32> for Acceptance {
    type Output = Self;

    fn mul(self, factor: f32) -> Self {
        Self { accepted: self.accepted * factor, rejected: self.rejected * factor }
    }
}

impl Sum for Acceptance {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Self::add)
    }
}
