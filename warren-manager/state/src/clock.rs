//! Interfaces for time and randomness, which a simulation replaces.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};

/// A point in time: milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Returns the time `duration` later.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Returns the time since `earlier`; zero if that is in the future, because clocks may step.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Returns the same point in time on a clock that is `millis` milliseconds ahead.
    #[must_use]
    pub fn shifted(self, millis: i64) -> Self {
        Self(self.0.saturating_add_signed(millis))
    }

    /// Converts to the system's type.
    #[must_use]
    pub fn to_system(self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.0)
    }

    /// Converts to protobuf.
    #[must_use]
    pub fn to_proto(self) -> pbjson_types::Timestamp {
        pbjson_types::Timestamp { seconds: (self.0 / 1000) as i64, nanos: (self.0 % 1000) as i32 * 1_000_000 }
    }

    /// Converts from protobuf. Times before the epoch become the epoch.
    #[must_use]
    pub fn from_proto(time: &pbjson_types::Timestamp) -> Self {
        let seconds = u64::try_from(time.seconds).unwrap_or(0);
        let millis = u64::try_from(time.nanos).unwrap_or(0) / 1_000_000;
        Self(seconds.saturating_mul(1000).saturating_add(millis))
    }
}

/// Source of time and randomness. Timers are tokio's, which a simulation controls too.
pub trait Environment: Send + Sync + fmt::Debug + 'static {
    /// Returns the current time.
    fn now(&self) -> Timestamp;
    /// Returns a random number.
    fn random(&self) -> u128;
}
