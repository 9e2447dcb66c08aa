//! When a rollout last made progress. Waits that the spec asks for count as progress, and repeated attempts do not.

use std::time::Duration;

use warren_proto::v1::{self, ContainerState, Health};

use crate::{
    container::{self, changed_at, slots},
    time::{span, unix},
};

/// Returns the time since the last progress of a service's containers, which must run for `stable`.
pub(crate) fn stalled_for(
    service: &v1::Service,
    containers: &[&v1::Container],
    stable: Duration,
    now: Duration,
) -> Duration {
    let spec = service.spec.clone().unwrap_or_default();
    let (config, template) = (spec.update_config.unwrap_or_default(), spec.container.unwrap_or_default());
    let warm_up = template.health_check.map_or(Duration::ZERO, |check| span(check.start_period) + span(check.interval));
    let mut latest = unix(service.updated_at);
    for slot in slots(containers.iter().copied()).into_values() {
        let (old, attempts) = slot.split_at(slot.partition_point(|it| it.revision < service.revision));
        let stopped = slot.iter().filter(|it| container::status(it).state() == ContainerState::Shutdown);
        latest = stopped.map(|it| changed_at(it) + span(config.delay)).fold(latest, Duration::max);
        let Some((newest, earlier)) = attempts.split_last() else { continue };
        if newest.failures == 0 && earlier.is_empty() {
            let watch = if old.is_empty() { stable } else { stable.max(span(config.monitor) + span(config.delay)) };
            latest = latest.max(first_attempt(newest, warm_up, watch));
        }
    }
    if containers.iter().any(|it| it.desired_state() != ContainerState::Running && !container::has_ended(it)) {
        latest = latest.saturating_add(span(spec.drain_delay) + span(template.stop_timeout));
    }
    now.saturating_sub(latest)
}

/// Returns until when the first container of a revision in its slot counts as making progress. It has `warm_up` to pass
/// a health check, and is watched for `watch` once it is ready.
fn first_attempt(it: &v1::Container, warm_up: Duration, watch: Duration) -> Duration {
    let status = container::status(it);
    match status.state() {
        // The reason why it is pending changes without any progress.
        ContainerState::Pending | ContainerState::Failed | ContainerState::Rejected => unix(it.created_at),
        ContainerState::Running if status.health() == Health::Starting => changed_at(it) + warm_up,
        ContainerState::Running if container::is_ready(it) => {
            changed_at(it).max(unix(status.readiness.and_then(|ready| ready.since))).saturating_add(watch)
        }
        _ => changed_at(it),
    }
}
