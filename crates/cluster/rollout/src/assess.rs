//! Compares the containers of a service with its spec, slot by slot.

use std::time::Duration;

use warren_proto::v1::{self, ContainerState, Health, RestartCondition};

use crate::container::{self, failure, is_final, silent, slots};

/// Progress of a service's rollout.
#[derive(Clone, Debug, Default)]
pub(crate) struct Assessment<'a> {
    /// Number of containers that should run or have completed.
    pub(crate) desired: usize,
    /// Number of containers of the current revision that run (and are healthy, if they have a health check) or have
    /// completed successfully.
    pub(crate) ready: usize,
    /// Number of ready containers of earlier revisions.
    pub(crate) old: usize,
    /// The container whose failure is the first of the reasons.
    pub(crate) failed: Option<&'a v1::Container>,
    /// The ready containers that run without a health check.
    pub(crate) unproven: Vec<&'a v1::Container>,
    /// Why the service is not ready, failures first; includes earlier failures in the slots of unproven containers.
    pub(crate) reasons: Vec<String>,
    /// Number of containers of earlier revisions or surplus slots that have not ended, on nodes that are not down.
    pub(crate) leaving: usize,
    /// A container that has failed for good or stays unhealthy, so that the service cannot become ready.
    pub(crate) stuck: Option<&'a v1::Container>,
}

impl Assessment<'_> {
    /// Returns whether all desired containers are ready and no others are left.
    pub(crate) fn is_ready(&self) -> bool {
        self.ready == self.desired && self.leaving == 0
    }
}

/// Returns the node of a container that has not ended, if it is silent.
fn silent_node<'a>(service: &'a v1::Service, it: &v1::Container) -> Option<&'a v1::SilentNode> {
    service.silent_nodes.iter().find(|node| node.id == it.node_id && !container::has_ended(it))
}

/// Returns whether a container should stop, but is on a node that is down and may never report that.
fn is_abandoned(service: &v1::Service, it: &v1::Container) -> bool {
    it.desired_state() != ContainerState::Running && silent_node(service, it).is_some_and(|node| node.down)
}

fn serves(service: &v1::Service, it: &v1::Container) -> bool {
    container::runs(it) && container::is_ready(it) && silent_node(service, it).is_none()
}

/// Assesses the rollout of a service.
pub(crate) fn assess<'a>(
    service: &v1::Service,
    containers: impl IntoIterator<Item = &'a v1::Container>,
    now: Duration,
) -> Assessment<'a> {
    let desired = service.status.unwrap_or_default().desired as usize;
    let policy = service.spec.as_ref().and_then(|spec| spec.restart).unwrap_or_default();
    let slots = slots(containers.into_iter().filter(|it| !is_abandoned(service, it)));
    let template = service.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let is_wanted = |slot: u32| slot == 0 || slot as usize <= desired;
    let mut assessment = Assessment { desired, ..Assessment::default() };
    let (mut failures, mut waits) = (Vec::new(), Vec::new());
    for ((number, _), slot) in &slots {
        let Some((newest, older)) = slot.split_last() else { continue };
        assessment.leaving += older.iter().filter(|container| !container::has_ended(container)).count();
        if !is_wanted(*number) {
            if !container::has_ended(newest) {
                assessment.leaving += 1;
                waits.push(format!("{} is stopping", container::name(newest)));
            }
            continue;
        }
        assessment.old += slot.iter().filter(|it| it.revision < service.revision && serves(service, it)).count();
        let is_current = newest.revision == service.revision;
        let before = older.last().filter(|it| is_current && it.revision == newest.revision && newest.failures > 0);
        match slot_state(service, policy, newest, now) {
            SlotState::Ready => assessment.ready += 1,
            SlotState::RunningUnchecked => {
                assessment.ready += 1;
                assessment.unproven.push(newest);
                if let Some(before) = before {
                    failures.push((*before, again(newest, before)));
                }
            }
            SlotState::Failed(why) => {
                failures.push((*newest, why));
                // An unhealthy container still runs, but is about to fail, or is never replaced.
                let is_lost = if container::has_ended(newest) {
                    is_final(policy, newest)
                } else {
                    policy.condition() == RestartCondition::Never || template.is_some_and(container::keeps_unhealthy)
                };
                assessment.stuck = assessment.stuck.or(is_lost.then_some(newest));
            }
            SlotState::Waits(why) => match before.filter(|_| silent_node(service, newest).is_none()) {
                Some(before) => failures.push((*before, again(newest, before))),
                None => waits.push(why),
            },
        }
    }
    let seen = slots.keys().filter(|(slot, _)| is_wanted(*slot)).count();
    if seen < desired {
        waits.push(format!("{} not created yet", desired - seen));
    }
    assessment.failed = failures.first().map(|(container, _)| *container);
    assessment.reasons = failures.into_iter().map(|(_, why)| why).chain(waits).collect();
    assessment
}

fn again(newest: &v1::Container, before: &v1::Container) -> String {
    let times = if newest.failures == 1 { "once".to_owned() } else { format!("{} times in a row", newest.failures) };
    format!("{} failed {times}, last: {}", container::name(newest), failure(before))
}

/// State of the newest container of a slot.
enum SlotState {
    Ready,
    /// It runs, but has no health check.
    RunningUnchecked,
    Failed(String),
    Waits(String),
}

fn slot_state(service: &v1::Service, policy: v1::RestartPolicy, newest: &v1::Container, now: Duration) -> SlotState {
    let (name, status) = (container::name(newest), container::status(newest));
    // With these policies, a container that completes is done.
    let may_end = matches!(policy.condition(), RestartCondition::Never | RestartCondition::OnFailure);
    if let Some(node) = silent_node(service, newest) {
        return SlotState::Waits(format!("{name} is on {}", silent(node)));
    }
    if newest.revision != service.revision {
        return SlotState::Waits(format!("{name} still runs the previous revision"));
    }
    if newest.desired_state() != ContainerState::Running {
        return SlotState::Waits(format!("{name} is being replaced"));
    }
    if let Some(why) = container::why_not_ready(newest, now) {
        return SlotState::Waits(format!("{name} is not ready: {why}"));
    }
    let is_checked = matches!(status.health(), Health::Starting | Health::Unhealthy);
    if status.state() == ContainerState::Running && !is_checked && !container::is_ready(newest) {
        return SlotState::Waits(format!("{name} is not ready yet"));
    }
    match (status.state(), status.health()) {
        (ContainerState::Running, Health::Unspecified) => SlotState::RunningUnchecked,
        (ContainerState::Running, Health::Healthy) => SlotState::Ready,
        (ContainerState::Running, Health::Starting) => {
            let why = Some(status.health_message).filter(|why| !why.is_empty());
            SlotState::Waits(format!(
                "{name} has not passed a health check{}",
                why.map_or(String::new(), |why| format!(": {why}"))
            ))
        }
        (ContainerState::Running, Health::Unhealthy) => {
            SlotState::Failed(format!("{name} is unhealthy: {}", status.health_message))
        }
        (ContainerState::Complete, _) if may_end => SlotState::Ready,
        // Its restart policy restarts it.
        (ContainerState::Complete, _) => SlotState::Failed(format!("{name} has ended, with code 0")),
        (state, _) if state >= ContainerState::Complete => {
            SlotState::Failed(format!("{name} failed: {}", failure(newest)))
        }
        (state, _) => {
            let why = if status.message.is_empty() { String::new() } else { format!(": {}", status.message) };
            SlotState::Waits(format!("{name} is {}{why}", container::state_name(state)))
        }
    }
}

/// Outcome of a service whose containers run to completion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// Some containers have not ended.
    NotYet(String),
    /// All have ended: the first nonzero exit code, or 0.
    Exited(i32),
    /// A container could not be run.
    Failed(String),
}

/// Returns the outcome of a service whose containers run to completion.
pub fn end<'a>(service: &v1::Service, containers: impl IntoIterator<Item = &'a v1::Container>) -> End {
    let desired = service.status.unwrap_or_default().desired as usize;
    let policy = service.spec.as_ref().and_then(|spec| spec.restart).unwrap_or_default();
    let slots = slots(containers.into_iter().filter(|it| !is_abandoned(service, it)));
    let (mut code, mut ended) = (0, 0);
    for ((number, _), slot) in &slots {
        let Some(newest) = slot.last().filter(|_| *number == 0 || *number as usize <= desired) else { continue };
        if newest.revision != service.revision || !container::has_ended(newest) || !is_final(policy, newest) {
            let state = match silent_node(service, newest) {
                Some(node) => format!("on {}", silent(node)),
                None => container::state_name(container::status(newest).state()),
            };
            return End::NotYet(format!("{} is {state}", container::name(newest)));
        }
        ended += 1;
        match container::status(newest).exit_code {
            Some(own) if code == 0 => code = own,
            Some(_) => {}
            None => return End::Failed(format!("{} failed: {}", container::name(newest), failure(newest))),
        }
    }
    if ended < desired { End::NotYet(format!("{} not created yet", desired - ended)) } else { End::Exited(code) }
}

#[cfg(test)]
mod tests;
