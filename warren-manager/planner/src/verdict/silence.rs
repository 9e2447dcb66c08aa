//! For how long the containers of a cohort have owed responses without giving any.

use std::collections::BTreeMap;

use warren_manager_state::ids::{ContainerId, NodeId};

/// Periods from which it is more than a request that a sample has met by chance.
const BEGUN: u32 = 2;
/// Periods from which it is more than a cold start.
const LONG: u32 = 15;

/// What has happened since a cohort's last response.
#[derive(Debug, Default)]
pub(super) struct Silence {
    /// Those in which requests have waited. Others do not count: a node may have stopped reporting.
    periods: u32,
    given_up: u64,
    /// The requests that were open at the end of the last of those periods.
    open: u64,
    /// The open requests in the samples of the current period.
    reported: BTreeMap<(ContainerId, NodeId), u64>,
    has_responded: bool,
}

impl Silence {
    pub(super) fn note_response(&mut self) {
        *self = Self { has_responded: true, ..Self::default() };
    }

    /// Adds a sample without a response.
    pub(super) fn note_waiting(&mut self, (container, node): (&ContainerId, &NodeId), open: u64, given_up: u64) {
        if !self.has_responded && (open > 0 || given_up > 0) {
            self.reported.insert((container.clone(), node.clone()), open);
            self.given_up = self.given_up.saturating_add(given_up);
        }
    }

    pub(super) fn end_period(&mut self) {
        self.has_responded = false;
        if let Some(open) = std::mem::take(&mut self.reported).into_values().reduce(u64::saturating_add) {
            self.periods += 1;
            self.open = open;
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.periods >= BEGUN
    }

    pub(super) fn is_long(&self) -> bool {
        self.periods >= LONG
    }

    /// Returns about how many requests have had no response. One that the kernel has timed out may be open too.
    pub(super) fn requests(&self) -> u64 {
        self.given_up.max(self.open)
    }
}
