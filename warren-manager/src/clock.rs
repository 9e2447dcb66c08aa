//! Real time and randomness, which the state and the planner must not have.

use std::time::{SystemTime, UNIX_EPOCH};

pub use warren_manager_state::clock::{Environment, Timestamp};

/// The system's clock and random number generator.
#[derive(Clone, Copy, Debug, Default)]
pub struct System;

impl Environment for System {
    fn now(&self) -> Timestamp {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Timestamp(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }

    fn random(&self) -> u128 {
        rand::random()
    }
}
