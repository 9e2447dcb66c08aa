//! The metrics of deployments. They are derived from the state, so it does not matter who has ended a deployment.

use std::collections::{BTreeMap, BTreeSet};

use opentelemetry::{
    KeyValue,
    metrics::{Counter, Histogram},
};
use warren_proto::v1::{DeploymentPhase, DeploymentStrategy, VerdictReason};
use warren_telemetry::Meters;

use crate::{
    ids::ServiceId,
    state::{Deployment, State},
};

const ENDS: [DeploymentPhase; 3] =
    [DeploymentPhase::Succeeded, DeploymentPhase::RolledBack, DeploymentPhase::Superseded];
const PAUSED: &str = "paused";

#[derive(Debug)]
pub(crate) struct DeploymentMetrics {
    ended: Counter<u64>,
    rolled_back: Counter<u64>,
    duration: Histogram<f64>,
}

impl DeploymentMetrics {
    /// All counters begin at 0, so that `increase` sees the first rollback.
    pub(super) fn new(meters: &Meters) -> Self {
        let ended = meters.counter("warren_deployments_total");
        let rolled_back = meters.counter("warren_deployments_rolled_back_total");
        for kind in values() {
            for end in ENDS {
                ended.add(0, &[strategy(kind), KeyValue::new("status", phase(end))]);
            }
            for why in values().map(Some).chain([None]) {
                rolled_back.add(0, &[strategy(kind), reason(why)]);
            }
        }
        Self { ended, rolled_back, duration: meters.histogram("warren_deployment_duration_seconds") }
    }

    /// Counts the deployments that have ended, or were undone, between two states.
    pub(crate) fn count(&self, before: &State, after: &State) {
        let events = after.events().rev().take_while(|event| event.revision > before.revision());
        let services: BTreeSet<_> = events.filter(|it| it.kind.starts_with("deployment.")).map(|it| &it.id).collect();
        for service in services.into_iter().map(|id| ServiceId::from(id.as_str())) {
            let mut previous: Option<&Deployment> = None;
            for it in after.deployments_of(&service) {
                // The end of a probation is no second end.
                let had_ended = before.deployment_to(&service, it.to).is_some_and(|known| !known.is_active());
                if let Some(ended_at) = it.ended_at.filter(|_| it.version > before.revision() && !had_ended) {
                    self.ended.add(1, &[strategy(it.strategy), KeyValue::new("status", phase(it.phase))]);
                    self.duration.record(ended_at.since(it.started_at).as_secs_f64(), &[strategy(it.strategy)]);
                }
                let is_new = before.deployments_of(&service).all(|known| known.started_at != it.started_at);
                if is_new && it.restores.is_some() {
                    let undone = previous.unwrap_or(it);
                    let why = undone.failure().map(|verdict| verdict.reason());
                    self.rolled_back.add(1, &[strategy(undone.strategy), reason(why)]);
                }
                previous = Some(it);
            }
        }
    }
}

/// Returns the number of active deployments for each strategy and phase, with their labels.
pub(crate) fn active(state: &State) -> impl Iterator<Item = (u32, [KeyValue; 2])> {
    let phases = || values().filter(|it| !ENDS.contains(it)).map(phase).chain([PAUSED.to_owned()]);
    let mut counts: BTreeMap<(DeploymentStrategy, String), u32> =
        values().flat_map(|kind| phases().map(move |phase| ((kind, phase), 0))).collect();
    for it in state.active_deployments() {
        *counts.entry((it.strategy, if it.paused { PAUSED.to_owned() } else { phase(it.phase) })).or_default() += 1;
    }
    counts.into_iter().map(|((kind, phase), count)| (count, [strategy(kind), KeyValue::new("phase", phase)]))
}

/// Returns the specified values of an enum of the API whose numbers have no gaps.
fn values<E: TryFrom<i32>>() -> impl Iterator<Item = E> {
    (1..).map_while(|number| E::try_from(number).ok())
}

fn strategy(strategy: DeploymentStrategy) -> KeyValue {
    KeyValue::new("strategy", strategy.as_str_name().trim_start_matches("DEPLOYMENT_STRATEGY_").to_lowercase())
}

fn phase(phase: DeploymentPhase) -> String {
    phase.as_str_name().trim_start_matches("DEPLOYMENT_PHASE_").to_lowercase()
}

fn reason(reason: Option<VerdictReason>) -> KeyValue {
    let name = reason.map_or("manual", |reason| reason.as_str_name().trim_start_matches("VERDICT_REASON_"));
    KeyValue::new("reason", name.to_lowercase())
}
