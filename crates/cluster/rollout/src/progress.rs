//! When a rollout last made progress. A start and the waits that the spec asks for count as progress, and repeated
//! attempts do not.

use std::time::Duration;

use warren_proto::v1::{self, ContainerState, Health, ReadinessCondition, health_check::Check};

use crate::{
    container::{self, changed_at, slots},
    restart::{Exit, HEALTHY_AFTER},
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
        } else if earlier.last().is_some_and(|failed| is_getting_further(newest, failed, now)) {
            latest = Duration::MAX;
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

/// Whether a container has been starting for long, after one that has failed at once, as without its database. No crash
/// loop looks like that, whether it is fast or slow.
fn is_getting_further(retry: &v1::Container, failed: &v1::Container, now: Duration) -> bool {
    let has_lasted = now.saturating_sub(changed_at(retry)) >= HEALTHY_AFTER;
    container::is_starting(retry) && has_lasted && Exit::from(failed).ran_for < HEALTHY_AFTER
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
        _ if container::is_downloading(it) || container::is_starting(it) => Duration::MAX,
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
