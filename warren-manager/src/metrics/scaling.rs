//! The metrics of services with `autoscale`. They are derived from the state, so it does not matter who has scaled one.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use warren_histogram::Histogram;
use warren_proto::v1::ScalingPhase;
use warren_telemetry::{Series, exponential};

use super::per_object::PerObject;
use crate::{clock::Timestamp, state::State};

const CHANGES: &str = "warren_autoscale_changes_total";

#[derive(Debug)]
pub(crate) struct ScalingMetrics {
    up: PerObject,
    down: PerObject,
    /// By the qualified name of the service.
    wakes: Mutex<BTreeMap<String, Histogram>>,
}

impl ScalingMetrics {
    pub(super) fn new() -> Self {
        Self {
            up: PerObject::new(CHANGES, "service", &[("direction", "up")]),
            down: PerObject::new(CHANGES, "service", &[("direction", "down")]),
            wakes: Mutex::default(),
        }
    }

    /// Counts what has happened between two states, the second of which is that of `now`.
    pub(crate) fn count(&self, before: &State, after: &State, now: Timestamp) {
        for (service, scaling) in after.autoscaled().filter(|(service, _)| !service.spec.is_idle()) {
            let Some(earlier) = before.scaling(&service.id) else { continue };
            if scaling.desired() != earlier.desired() {
                let direction = if scaling.desired() > earlier.desired() { &self.up } else { &self.down };
                direction.add(&service.qualified_name(), 1);
            }
            if (earlier.phase, scaling.phase) == (ScalingPhase::Waking, ScalingPhase::Awake) {
                let mut wakes = self.wakes.lock();
                let took = now.since(scaling.changed_at).as_nanos() as u64;
                wakes.entry(service.qualified_name()).or_insert(Histogram::EMPTY).observe(took);
            }
        }
    }

    /// Returns the series of the services that have `autoscale`, and forgets the others.
    pub(crate) fn series(&self, state: &State, is_leader: bool) -> Vec<Series> {
        let names = Vec::from_iter(state.autoscaled().map(|(service, _)| service.qualified_name()));
        let names = BTreeSet::from_iter(names.iter().map(String::as_str));
        let mut wakes = self.wakes.lock();
        wakes.retain(|name, _| names.contains(name.as_str()));
        let wakes = wakes.iter().map(|(name, times)| {
            Series::new("warren_service_wake_duration_seconds", &[("service", name)], exponential(times).into())
        });
        wakes.chain(self.up.series(&names, is_leader)).chain(self.down.series(&names, is_leader)).collect()
    }
}
