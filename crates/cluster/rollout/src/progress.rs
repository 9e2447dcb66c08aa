//! When a rollout last made progress. Waits that the spec asks for count as progress, and repeated attempts do not.

use std::time::Duration;

use warren_proto::v1::{self, ContainerState, Health, ReadinessCondition, health_check::Check};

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
    let mut latest = unix(service.updated_at);
    for slot in slots(containers.iter().copied()).into_values() {
        let (old, attempts) = slot.split_at(slot.partition_point(|it| it.revision < service.revision));
        let stopped = slot.iter().filter(|it| container::status(it).state() == ContainerState::Shutdown);
        latest = stopped.map(|it| changed_at(it) + span(config.delay)).fold(latest, Duration::max);
        let Some((newest, earlier)) = attempts.split_last() else { continue };
        if newest.failures == 0 && earlier.is_empty() {
            let watch = if old.is_empty() { stable } else { stable.max(span(config.monitor) + span(config.delay)) };
            latest = latest.max(first_attempt(newest, &template, watch));
        }
    }
    if containers.iter().any(|it| it.desired_state() != ContainerState::Running && !container::has_ended(it)) {
        /// The longest drain without `drain_delay`.
        const MAX_DRAIN: Duration = Duration::from_secs(35);
        let is_draining = containers.iter().any(|container| container.desired_state() == ContainerState::Draining);
        let drain = if is_draining && spec.drain_delay.is_none() { MAX_DRAIN } else { span(spec.drain_delay) };
        latest = latest.saturating_add(drain + span(template.stop_timeout));
    }
    now.saturating_sub(latest)
}

/// Returns until when the first container of a revision in its slot counts as making progress. It is watched for
/// `watch` once it is ready.
fn first_attempt(it: &v1::Container, template: &v1::ContainerSpec, watch: Duration) -> Duration {
    let status = container::status(it);
    let check = template.health_check.clone().unwrap_or_default();
    // Only the node knows the timing of an image's check. It ends the wait by reporting the container as unhealthy.
    let is_open_ended = check.keep_unhealthy || matches!(check.check, Some(Check::Image(_)));
    match status.state() {
        // The reason why it is pending changes without any progress.
        ContainerState::Pending | ContainerState::Failed | ContainerState::Rejected => unix(it.created_at),
        _ if container::is_downloading(it) => Duration::MAX,
        ContainerState::Running if is_open_ended && matches!(status.health(), Health::Starting | Health::Unhealthy) => {
            Duration::MAX
        }
        ContainerState::Running if status.health() == Health::Starting => {
            changed_at(it) + span(check.start_period) + span(check.interval)
        }
        ContainerState::Running if container::is_ready(it) => {
            changed_at(it).max(unix(status.readiness.and_then(|ready| ready.since))).saturating_add(watch)
        }
        ContainerState::Running if template.readiness() == ReadinessCondition::Settled => {
            changed_at(it) + span(template.ready_timeout)
        }
        _ => changed_at(it),
    }
}
