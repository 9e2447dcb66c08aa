//! Compares the requests of a service's callers before and since its new containers serve. They stand in for results that
//! the kernel cannot read.

use std::collections::{BTreeMap, BTreeSet};

use warren_manager_state::ids::{ContainerId, ServiceId};
use warren_measurements::{Cumulative as _, Distribution, Fall};
use warren_proto::v1;

use super::{
    comparison::{Cohort, Comparison, Conclusion},
    growth::Growth,
    traffic::has_slowed,
};

/// Number of periods in which the diagnosis finds another culprit, if there is one.
const HEARING: u32 = 8;

/// The requests that the callers of a deployment's service have served.
#[derive(Debug)]
pub(super) struct Callers {
    pub(super) services: BTreeSet<ServiceId>,
    pub(super) failures: Comparison,
    /// By cohort.
    times: [Distribution; 2],
    /// For how many periods the failures have looked worse.
    suspect_periods: u32,
    latest: BTreeMap<ContainerId, (Option<v1::Attempts>, Distribution)>,
}

impl Callers {
    pub(super) fn new() -> Self {
        Self {
            services: BTreeSet::new(),
            failures: Comparison::outgoing(),
            times: Default::default(),
            suspect_periods: 0,
            latest: BTreeMap::new(),
        }
    }

    pub(super) fn forget_readings(&mut self) {
        self.latest.clear();
    }

    /// Adds what a caller's container has served since its previous sample. `cohort` gets the blame.
    pub(super) fn record(&mut self, container: &ContainerId, served: v1::ServedSample, cohort: Option<Cohort>) {
        let (requests, durations) = self.latest.entry(container.clone()).or_default();
        let before = std::mem::replace(durations, served.latency_buckets.into_iter().collect());
        let growth = Growth::read(requests, served.requests.unwrap_or_default(), Fall::LostPart);
        // Callers are older than the deployment.
        let cohort = if matches!(growth, Growth::Undated(_)) { Some(Cohort::Old) } else { cohort };
        if let Some(cohort) = cohort {
            growth.add_to(&mut self.failures, cohort);
            self.times[cohort as usize].merge(&durations.since(&before, Fall::LostPart));
        }
    }

    pub(super) fn end_period(&mut self) {
        self.failures.end_period();
        let is_suspect = self.failures.clone().conclude(0.0).conclusion >= Conclusion::Doubtful;
        self.suspect_periods = if is_suspect { self.suspect_periods + 1 } else { 0 };
    }

    /// Whether their failures are old enough for the diagnosis to have seen them.
    pub(super) fn are_heard(&self) -> bool {
        self.suspect_periods >= HEARING
    }

    pub(super) fn have_slowed(&self) -> bool {
        has_slowed(&self.times)
    }
}
