//! What the record of a container says, and how messages put it.

use std::{collections::BTreeMap, time::Duration};

use warren_proto::v1;

use crate::{restart::Exit, time::unix};

/// Start of the message of a container whose image is being downloaded, or unpacked after that.
pub const DOWNLOADING: &str = "pulling the image: ";

fn state(container: &v1::Container) -> v1::ContainerState {
    container.status.as_ref().map(v1::ContainerStatus::state).unwrap_or_default()
}

/// Returns when a container entered its state, by the leader's clock.
#[must_use]
pub fn changed_at(container: &v1::Container) -> Duration {
    unix(container.status.as_ref().and_then(|status| status.changed_at))
}

/// Returns whether a container has ended.
#[must_use]
pub fn has_ended(container: &v1::Container) -> bool {
    state(container) >= v1::ContainerState::Complete
}

/// Returns whether a container has ended with a failure.
#[must_use]
pub fn has_failed(container: &v1::Container) -> bool {
    state(container) >= v1::ContainerState::Failed
}

/// Returns whether a container runs, and should.
#[must_use]
pub fn runs(container: &v1::Container) -> bool {
    state(container) == v1::ContainerState::Running && container.desired_state() == v1::ContainerState::Running
}

/// Returns whether a container's image is being downloaded or unpacked. Its node ends a download that stalls.
pub(crate) fn is_downloading(container: &v1::Container) -> bool {
    let status = status(container);
    status.state() == v1::ContainerState::Preparing && status.downloading
}

/// Returns whether a container runs and is starting, on a node that still tells. That node ends a start that takes too long.
#[must_use]
pub fn is_starting(container: &v1::Container) -> bool {
    let startup = status(container).startup;
    runs(container) && container.silent_node.is_none() && startup.is_some_and(|startup| startup.is_starting)
}

/// Returns a container's status.
#[must_use]
pub fn status(container: &v1::Container) -> v1::ContainerStatus {
    container.status.clone().unwrap_or_default()
}

/// Returns whether a container gets requests while it runs; `true` if its agent does not report readiness.
#[must_use]
pub fn is_ready(container: &v1::Container) -> bool {
    status(container).readiness.is_none_or(|ready| ready.ipv4 || ready.ipv6)
}

/// Returns why a running container gets no requests, and since when; `None` if it gets requests or does not run.
#[must_use]
pub fn why_not_ready(container: &v1::Container, now: Duration) -> Option<String> {
    let status = status(container);
    let readiness = status.readiness.clone().filter(|ready| !ready.ipv4 && !ready.ipv6)?;
    let since = readiness.since.or(status.started_at).map(|since| now.saturating_sub(unix(Some(since))));
    let is_it = status.state() == v1::ContainerState::Running && !readiness.message.is_empty();
    is_it.then(|| {
        since.map(|since| warren_spec::not_ready_after(&readiness.message, since)).unwrap_or(readiness.message)
    })
}

/// Returns a state's name in lower case, without the prefix `CONTAINER_STATE_`.
#[must_use]
pub fn state_name(state: v1::ContainerState) -> String {
    state.as_str_name().trim_start_matches("CONTAINER_STATE_").to_ascii_lowercase()
}

/// A container's name in messages. Those of a global service have no slot, so their short ID is added.
#[must_use]
pub fn name(container: &v1::Container) -> String {
    let name = name_of(&container.service_name, container.slot);
    if container.slot == 0 { format!("{name} ({})", warren_spec::short_id(&container.id)) } else { name }
}

/// A container's name in tables, next to its ID: its service and slot.
#[must_use]
pub fn name_of(service: &str, slot: u32) -> String {
    if slot == 0 { service.to_owned() } else { format!("{service}-{slot}") }
}

/// Names a silent node and its state, like `node-2, which is down`.
#[must_use]
pub fn silent(node: &v1::SilentNode) -> String {
    format!("{}, which {}", node.hostname, if node.down { "is down" } else { "has not been heard from yet" })
}

/// Returns whether the restart policy does not restart an ended container.
#[must_use]
pub fn is_final(policy: v1::RestartPolicy, ended: &v1::Container) -> bool {
    Exit::from(ended).restart_after(&policy).is_none()
}

/// Returns whether containers with this spec keep running when they are unhealthy.
#[must_use]
pub fn keeps_unhealthy(spec: &v1::ContainerSpec) -> bool {
    spec.health_check.as_ref().is_some_and(|check| check.keep_unhealthy)
}

/// Why a container failed, in words.
#[must_use]
pub fn failure(container: &v1::Container) -> String {
    let status = status(container);
    let oom = if status.oom_killed { " (out of memory)" } else { "" };
    match (status.message.as_str(), status.exit_code) {
        ("", Some(code)) => format!("exited with code {code}{oom}"),
        ("", None) => format!("{}{oom}", state_name(status.state())),
        (message, _) => format!("{message}{oom}"),
    }
}

/// Groups the containers of a service by slot, those of a global service by node. Newest last.
#[must_use]
pub fn slots<'a>(
    containers: impl IntoIterator<Item = &'a v1::Container>,
) -> BTreeMap<(u32, &'a str), Vec<&'a v1::Container>> {
    let mut slots = BTreeMap::<_, Vec<&v1::Container>>::new();
    for container in containers {
        let node = if container.slot == 0 { container.node_id.as_str() } else { "" };
        slots.entry((container.slot, node)).or_default().push(container);
    }
    let created = |container: &v1::Container| container.created_at.map(|at| (at.seconds, at.nanos));
    for slot in slots.values_mut() {
        slot.sort_by(|a, b| (a.revision, created(a), &a.id).cmp(&(b.revision, created(b), &b.id)));
    }
    slots
}
