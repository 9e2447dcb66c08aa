//! Autoscaling, in words.

use warren_proto::v1::{self, ScalingPhase};
use warren_rollout::time::span;
use warren_spec::coarse;

use crate::output;

/// Returns whether a service sleeps. One without `autoscale` is awake.
pub(crate) fn phase(service: &v1::Service) -> ScalingPhase {
    service.scaling.as_ref().map_or(ScalingPhase::Awake, v1::Scaling::phase)
}

/// Explains a count of ready containers, like ` (asleep)`.
pub(crate) fn suffix(service: &v1::Service) -> &'static str {
    match phase(service) {
        ScalingPhase::Asleep => " (asleep)",
        ScalingPhase::Waking => " (waking)",
        _ => "",
    }
}

/// Describes the settings, like `0 to 8 replicas, 0.5 cores each, sleeps after 15m`.
pub(crate) fn settings(autoscale: &v1::Autoscale) -> String {
    let bounds = format!("{} to {} replicas", autoscale.min_replicas(), autoscale.max_replicas());
    let cpu = autoscale.cpu_millis.map(|millis| format!("{} cores each", millis as f64 / 1000.0));
    let requests = autoscale.requests_per_second.map(|rate| format!("{rate} requests/s each"));
    let sleep = autoscale.idle_after.map(|after| format!("sleeps after {}", coarse(span(Some(after)))));
    Vec::from_iter([Some(bounds), cpu, requests, sleep].into_iter().flatten()).join(", ")
}

/// Says what the autoscaler has done last, and what it sees now.
pub(crate) fn summary(scaling: &v1::Scaling) -> Option<String> {
    let last = (!scaling.last_change.is_empty())
        .then(|| format!("{} ({})", scaling.last_change, output::ago(scaling.changed_at.as_ref())));
    let now = (!scaling.remark.is_empty()).then(|| format!("now {}", scaling.remark));
    last.into_iter().chain(now).reduce(|last, now| format!("{last}; {now}"))
}
