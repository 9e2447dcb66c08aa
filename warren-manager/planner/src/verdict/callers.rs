//! Compares the failures of a service's callers before and since its new containers serve. They stand in for results that
//! the kernel cannot read.

use std::collections::{BTreeMap, BTreeSet};

use warren_manager_state::ids::{ContainerId, ServiceId};
use warren_measurements::Fall;
use warren_proto::v1;

use super::{
    comparison::{Cohort, Comparison},
    growth::Growth,
};

/// The requests that the callers of a deployment's service have served.
#[derive(Debug)]
pub(super) struct Callers {
    pub(super) services: BTreeSet<ServiceId>,
    pub(super) failures: Comparison,
    latest: BTreeMap<ContainerId, Option<v1::Attempts>>,
}

impl Callers {
    pub(super) fn new() -> Self {
        Self { services: BTreeSet::new(), failures: Comparison::outgoing(), latest: BTreeMap::new() }
    }

    pub(super) fn forget_readings(&mut self) {
        self.latest.clear();
    }

    /// Adds what a caller's container has served since its previous sample. `cohort` gets the blame.
    pub(super) fn record(&mut self, container: &ContainerId, served: v1::Attempts, cohort: Option<Cohort>) {
        match Growth::read(self.latest.entry(container.clone()).or_default(), served, Fall::LostPart) {
            // Callers are older than the deployment.
            Growth::Undated(past) => self.failures.count_earlier(past),
            Growth::Grown(ratio) => cohort.into_iter().for_each(|cohort| self.failures.count(cohort, ratio)),
        }
    }
}
