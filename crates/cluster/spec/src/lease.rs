//! Leases of exclusive volumes, from the volumes' options.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

/// Volume option with the duration of its lease, in seconds.
pub const LEASE: &str = "lease";
/// Valid lease durations, in seconds. Nodes renew their leases every few seconds.
pub const LEASES: RangeInclusive<u64> = 10..=86_400;

/// Returns how long a node may use an exclusive volume without contact to a manager, from the volume's options. `None`
/// means no limit: the options have no valid lease.
#[must_use]
pub fn lease(options: &BTreeMap<String, String>) -> Option<Duration> {
    let seconds = options.get(LEASE)?.parse().ok()?;
    LEASES.contains(&seconds).then_some(Duration::from_secs(seconds))
}
