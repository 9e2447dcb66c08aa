//! Keeps a deployment's `from` at the last revision that has worked; see ADR 84.
//!
//! A revision may be replaced before it has had enough requests for a verdict. Its containers' counts, which the next
//! deployment reads, can then show that it was failing.

use std::time::Duration;

use warren_manager_state::{Baseline, Deployment, SCHEMA_21};
use warren_proto::v1::{VerdictOutcome, VerdictReason};

use crate::view::ServiceView;

/// A revision that has been in service for longer is taken to have worked. Its present containers may have begun during an
/// outage.
const UNPROVEN_FOR: Duration = Duration::from_secs(24 * 3600);

/// Returns the baseline that a deployment stores for what was `measured` of its old containers.
pub(super) fn baseline(deployment: &Deployment, mut measured: Baseline, view: &ServiceView<'_>) -> Baseline {
    if view.state.schema() < SCHEMA_21 || has_old_worked(deployment, view) {
        measured.has_failed = false;
    }
    measured
}

/// Whether the revision that a deployment replaces is known to have worked, whatever its present containers show.
fn has_old_worked(deployment: &Deployment, view: &ServiceView<'_>) -> bool {
    let earlier = view.state.deployments_of(&deployment.service).rfind(|earlier| earlier.to <= deployment.from);
    let Some(earlier) = earlier else { return deployment.started_at.since(view.service.created_at) > UNPROVEN_FOR };
    let is_proven = earlier.verdict.as_ref().is_some_and(|verdict| verdict.outcome() == VerdictOutcome::NoWorse);
    is_proven || !earlier.is_trial || deployment.started_at.since(earlier.started_at) > UNPROVEN_FOR
}

/// Returns the deployment as it goes on from the revision before its `from`, if that one has failed.
pub(super) fn pass_over_failed(deployment: &Deployment, view: &ServiceView<'_>) -> Option<Deployment> {
    if !has_old_failed(deployment) {
        return None;
    }
    let failed = view.state.deployment_to(&deployment.service, deployment.from)?;
    view.state.kept_revision(&deployment.service, failed.from)?;
    Some(Deployment { from: failed.from, baseline: failed.baseline.clone(), ..deployment.clone() })
}

/// Whether a rollback would only exchange failing requests for those of a revision that has failed as well.
pub(super) fn is_rollback_futile(deployment: &Deployment) -> bool {
    let is_for_requests = deployment.failure().is_some_and(|it| it.reason() == VerdictReason::RequestFailures);
    (is_for_requests || deployment.is_failing) && has_old_failed(deployment)
}

fn has_old_failed(deployment: &Deployment) -> bool {
    deployment.baseline.as_ref().is_some_and(|old| old.has_failed)
}
