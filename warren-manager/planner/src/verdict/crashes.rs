//! Compares failed containers and OOM kills, which are too rare for a test of significance.

use std::{collections::BTreeMap, time::Duration};

use warren_manager_state::{Container, ContainerState, Status};
use warren_proto::v1;

use super::{comparison::Cohort, evidence::Subject};

/// One event may be an accident.
const MIN_EVENTS: f64 = 2.0;
/// Old containers that ended this long before a deployment began still count.
const LOOK_BACK: Duration = Duration::from_secs(600);

/// Returns the numbers of events of the new and of the old containers, if the new ones are worse: if the share of
/// their slots with events is over twice as large, plus `threshold`. Slots count, because in a shared outage an old
/// container fails once, and its new successors again and again.
pub(super) fn compare(
    subject: Subject,
    containers: &[&Container],
    threshold: f64,
    events: impl Fn(&Container) -> u64,
) -> Option<(f64, f64)> {
    let [(new, new_share), (old, old_share)] = [Cohort::New, Cohort::Old].map(|cohort| {
        let (mut count, mut slots) = (0.0, BTreeMap::<_, bool>::new());
        for container in containers.iter().filter(|it| counts_for(subject, cohort, it)) {
            let events = events(container);
            count += events as f64;
            *slots.entry((container.slot, &container.pinned)).or_default() |= events > 0;
        }
        (count, slots.values().filter(|is_hit| **is_hit).count() as f64 / slots.len().max(1) as f64)
    });
    (new >= MIN_EVENTS && new_share > 2.0 * old_share + threshold).then_some((new, old))
}

/// Whether a container's events count for a cohort.
pub(super) fn counts_for(subject: Subject, cohort: Cohort, container: &Container) -> bool {
    let is_recent = container.status.finished_at.is_none_or(|at| subject.started_at.since(at) < LOOK_BACK);
    subject.cohort(container) == Some(cohort) && is_recent
}

/// Returns how often a container has failed. One that was lost with its node has no exit code, and is not to blame.
pub(super) fn failures(container: &Container) -> u64 {
    let status = &container.status;
    let has_failed = match status.state {
        ContainerState::Failed => status.exit_code.is_some() || has_invalid_program(status),
        state => state == ContainerState::Rejected,
    };
    u64::from(status.restarts) + u64::from(has_failed)
}

/// Whether the runtime could not execute a container's program. Only its words tell this from the failures of a node
/// or a registry, which may pass.
fn has_invalid_program(status: &Status) -> bool {
    status.started_at.is_none()
        && v1::ExecFailed::PROGRAM_QUOTES.iter().any(|(opening, _)| status.message.contains(opening))
}
