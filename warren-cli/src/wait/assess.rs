//! Assesses the rollout of a service from its record and its containers. Pure: no clock, no network.

use std::collections::{BTreeMap, BTreeSet};

use warren_proto::v1::{self, ContainerState, Health, RestartCondition};
use warren_spec::HEALTHY_AFTER;

use crate::objects::{container, node};

/// Progress of a service's rollout.
#[derive(Clone, Debug, Default)]
pub(super) struct Assessment {
    /// Number of containers that should run or have completed.
    pub(super) desired: usize,
    /// Number of containers of the current revision that run (and are healthy, if they have a health check) or have
    /// completed successfully.
    pub(super) ready: usize,
    /// Number of ready containers of earlier revisions.
    pub(super) old: usize,
    /// The container whose failure is the first of the reasons.
    pub(super) failed: Option<v1::Container>,
    /// IDs of the ready containers that run without a health check.
    pub(super) unproven: BTreeSet<String>,
    /// Why the service is not ready, failures first; includes earlier failures in the slots of unproven containers.
    pub(super) reasons: Vec<String>,
    /// Number of containers of earlier revisions or surplus slots that have not ended, on nodes that are not down.
    pub(super) leaving: usize,
    /// Whether a container has failed for good, so that the service cannot become ready.
    pub(super) is_stuck: bool,
}

impl Assessment {
    /// Returns whether all desired containers are ready and no others are left.
    pub(super) fn is_ready(&self) -> bool {
        self.ready == self.desired && self.leaving == 0
    }

    /// Says how many containers are ready: during an update, new and old ones apart.
    pub(super) fn counts(&self) -> String {
        let (ready, desired) = (self.ready.min(self.desired), self.desired);
        match self.old {
            0 => format!("{ready} of {desired} containers ready"),
            1 => format!("{ready} of {desired} new containers ready, 1 old one still serves"),
            old => format!("{ready} of {desired} new containers ready, {old} old ones still serve"),
        }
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

/// Returns whether the restart policy does not restart an ended container.
pub(crate) fn is_final(policy: v1::RestartPolicy, ended: &v1::Container) -> bool {
    let failed = container::has_failed(ended);
    match policy.condition() {
        RestartCondition::Never => true,
        RestartCondition::OnFailure if !failed => true,
        _ => failed && policy.max_attempts > 0 && failures_in_a_row(ended) >= policy.max_attempts,
    }
}

/// Returns the number of consecutive failures, including this one, as the manager counts them.
fn failures_in_a_row(ended: &v1::Container) -> u32 {
    let status = container::status(ended);
    let millis = |at: &pbjson_types::Timestamp| at.seconds * 1000 + i64::from(at.nanos) / 1_000_000;
    let ran = status.started_at.as_ref().zip(status.finished_at.as_ref()).map(|(from, to)| millis(to) - millis(from));
    let ran_well = ran.is_some_and(|ran| u128::try_from(ran).is_ok_and(|ran| ran >= HEALTHY_AFTER.as_millis()));
    if ran_well { 1 } else { ended.failures + 1 }
}

/// Why a container failed, in words.
pub(crate) fn failure(container: &v1::Container) -> String {
    let status = container::status(container);
    let oom = if status.oom_killed { " (out of memory)" } else { "" };
    match (status.message.as_str(), status.exit_code) {
        ("", Some(code)) => format!("exited with code {code}{oom}"),
        ("", None) => format!("{}{oom}", container::state_name(status.state())),
        (message, _) => format!("{message}{oom}"),
    }
}

/// Groups the containers of a service by slot, those of a global service by node. Newest last.
pub(crate) fn slots<'a>(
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

/// Assesses the rollout of a service.
pub(super) fn assess<'a>(service: &v1::Service, containers: impl IntoIterator<Item = &'a v1::Container>) -> Assessment {
    let desired = service.status.unwrap_or_default().desired as usize;
    let policy = service.spec.as_ref().and_then(|spec| spec.restart).unwrap_or_default();
    let slots = slots(containers.into_iter().filter(|it| !is_abandoned(service, it)));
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
        match slot_state(service, policy, newest) {
            SlotState::Ready => assessment.ready += 1,
            SlotState::RunningUnchecked => {
                assessment.ready += 1;
                assessment.unproven.insert(newest.id.clone());
                if let Some(before) = before {
                    failures.push((*before, again(newest, before)));
                }
            }
            SlotState::Failed(why) => {
                failures.push((*newest, why));
                assessment.is_stuck |= is_final(policy, newest);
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
    assessment.failed = failures.first().map(|(container, _)| v1::Container::clone(container));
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

fn slot_state(service: &v1::Service, policy: v1::RestartPolicy, newest: &v1::Container) -> SlotState {
    let (name, status) = (container::name(newest), container::status(newest));
    // With these policies, a container that completes is done.
    let may_end = matches!(policy.condition(), RestartCondition::Never | RestartCondition::OnFailure);
    if let Some(node) = silent_node(service, newest) {
        return SlotState::Waits(format!("{name} is on {}", node::silent(node)));
    }
    if newest.revision != service.revision {
        return SlotState::Waits(format!("{name} still runs the previous revision"));
    }
    if newest.desired_state() != ContainerState::Running {
        return SlotState::Waits(format!("{name} is being replaced"));
    }
    if let Some(why) = container::why_not_ready(newest) {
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
pub(super) enum End {
    /// Some containers have not ended.
    NotYet(String),
    /// All have ended: the first nonzero exit code, or 0.
    Exited(i32),
    /// A container could not be run.
    Failed(String),
}

/// Returns the outcome of a service whose containers run to completion.
pub(super) fn end<'a>(service: &v1::Service, containers: impl IntoIterator<Item = &'a v1::Container>) -> End {
    let desired = service.status.unwrap_or_default().desired as usize;
    let policy = service.spec.as_ref().and_then(|spec| spec.restart).unwrap_or_default();
    let slots = slots(containers.into_iter().filter(|it| !is_abandoned(service, it)));
    let (mut code, mut ended) = (0, 0);
    for ((number, _), slot) in &slots {
        let Some(newest) = slot.last().filter(|_| *number == 0 || *number as usize <= desired) else { continue };
        if newest.revision != service.revision || !container::has_ended(newest) || !is_final(policy, newest) {
            let state = match silent_node(service, newest) {
                Some(node) => format!("on {}", node::silent(node)),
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
mod tests {
    use super::*;
    use ContainerState::{Assigned, Complete, Failed, Rejected, Running, Starting};

    fn service(desired: u32, condition: RestartCondition) -> v1::Service {
        let restart = v1::RestartPolicy { condition: condition.into(), ..Default::default() };
        v1::Service {
            spec: Some(v1::ServiceSpec { restart: Some(restart), ..Default::default() }),
            status: Some(v1::ServiceStatus { desired, ..Default::default() }),
            revision: 2,
            ..Default::default()
        }
    }

    /// A container: its slot, revision and state.
    fn one((slot, revision, state): (u32, u64, ContainerState)) -> v1::Container {
        let status = v1::ContainerStatus { state: state.into(), ..Default::default() };
        v1::Container {
            id: format!("{slot}-{revision}-{}", state as i32),
            service_name: "web".to_owned(),
            slot,
            revision,
            desired_state: Running.into(),
            status: Some(status),
            ..Default::default()
        }
    }

    #[test]
    fn a_service_is_ready_once_fully_updated_or_completed() {
        use RestartCondition::{Any, Never, OnFailure};
        for (desired, restart, states, ready, stuck) in [
            (2, Any, &[(1, 2, Running), (2, 2, Running)][..], true, false),
            (2, Any, &[(1, 2, Running), (2, 2, Starting)], false, false),
            (2, Any, &[(1, 2, Running), (2, 2, Running), (3, 2, Running)], false, false),
            (2, Any, &[(1, 2, Running), (2, 2, Running), (3, 2, Failed)], true, false),
            (2, Any, &[(1, 1, Running), (2, 1, Running)], false, false),
            (2, Any, &[(1, 2, Running), (2, 1, Running)], false, false),
            (1, Any, &[(1, 2, Running), (1, 1, Running)], false, false),
            (1, Any, &[(1, 2, Running), (1, 1, Failed)], true, false),
            (0, Any, &[], true, false),
            (1, Any, &[], false, false),
            (1, Any, &[(1, 2, Complete)], false, false),
            (1, Any, &[(1, 2, Failed)], false, false),
            (1, Never, &[(1, 2, Complete)], true, false),
            (1, Never, &[(1, 1, Complete), (1, 2, Failed)], false, true),
            (1, Never, &[(1, 1, Failed)], false, false),
            (1, OnFailure, &[(1, 2, Complete)], true, false),
            (2, Never, &[(1, 2, Complete), (2, 2, Running)], true, false),
            (2, Never, &[(1, 2, Rejected), (2, 2, Running)], false, true),
            (1, OnFailure, &[(1, 2, Failed)], false, false),
        ] {
            let containers: Vec<_> = states.iter().copied().map(one).collect();
            let found = assess(&service(desired, restart), &containers);
            assert_eq!(
                (found.is_ready(), found.is_stuck),
                (ready, stuck),
                "{desired} {restart:?} {states:?} {found:?}"
            );
            let explained = !found.reasons.is_empty() || found.leaving > 0;
            assert_eq!(explained, !ready, "{found:?}");
        }
    }

    #[test]
    fn containers_on_silent_nodes_are_not_ready_and_not_waited_for_once_down() {
        let with = |desired, down| v1::Service {
            silent_nodes: vec![v1::SilentNode { id: "n".to_owned(), hostname: "node-2".to_owned(), down }],
            ..service(desired, RestartCondition::Any)
        };
        let mut lost = v1::Container { id: "0".to_owned(), node_id: "n".to_owned(), ..one((1, 2, Running)) };
        assert_eq!(assess(&with(1, true), [&lost]).reasons, ["web-1 is on node-2, which is down"]);
        assert!(!assess(&with(1, false), [&lost]).is_ready());
        lost.set_desired_state(ContainerState::Removed);
        let replacement = one((1, 2, Running));
        assert!(assess(&with(1, true), [&lost, &replacement]).is_ready());
        assert!(!assess(&with(1, false), [&lost, &replacement]).is_ready());
        assert!(!assess(&with(1, true), [&lost]).is_ready());
        assert!(assess(&with(0, true), [&lost]).is_ready());
    }

    #[test]
    fn a_service_is_stuck_after_its_last_attempt() {
        let mut web = service(1, RestartCondition::Any);
        web.spec.as_mut().and_then(|spec| spec.restart.as_mut()).expect("a policy").max_attempts = 3;
        let mut failed = one((1, 2, Failed));
        failed.status.as_mut().expect("a status").exit_code = Some(3);
        failed.failures = 1;
        assert!(!assess(&web, [&failed]).is_stuck);
        failed.failures = 2;
        let found = assess(&web, [&failed]);
        assert!(found.is_stuck);
        assert_eq!(found.reasons, ["web-1 failed: exited with code 3"]);
        let mut next = one((1, 2, Running));
        next.failures = 2;
        next.created_at = Some(pbjson_types::Timestamp { seconds: 9, nanos: 0 });
        let found = assess(&web, [&failed, &next]);
        assert!(found.is_ready() && found.unproven.contains(&next.id));
        assert_eq!(found.reasons, ["web-1 failed 2 times in a row, last: exited with code 3"]);
        next.status.as_mut().expect("a status").health = Health::Healthy.into();
        let found = assess(&web, [&failed, &next]);
        assert!(found.is_ready() && found.unproven.is_empty() && found.reasons.is_empty(), "{found:?}");
    }

    #[test]
    fn a_job_ends_with_its_first_nonzero_exit_code() {
        let job = service(2, RestartCondition::Never);
        let exited = |slot, code| {
            let mut container = one((slot, 2, if code == 0 { Complete } else { Failed }));
            container.status.as_mut().expect("a status").exit_code = Some(code);
            container
        };
        let not_yet = |why: &str| End::NotYet(why.to_owned());
        assert_eq!(end(&job, [&exited(1, 0)]), not_yet("1 not created yet"));
        assert_eq!(end(&job, [&exited(1, 0), &one((2, 2, Assigned))]), not_yet("web-2 is assigned"));
        assert_eq!(end(&job, [&exited(1, 0), &exited(2, 0)]), End::Exited(0));
        assert_eq!(end(&job, [&exited(1, 4), &exited(2, 5)]), End::Exited(4));
        let mut rejected = one((2, 2, Rejected));
        rejected.status.as_mut().expect("a status").message = "no such image".to_owned();
        assert_eq!(end(&job, [&exited(1, 0), &rejected]), End::Failed("web-2 failed: no such image".to_owned()));
        let restarted = service(2, RestartCondition::OnFailure);
        assert_eq!(end(&restarted, [&exited(1, 0), &exited(2, 1)]), not_yet("web-2 is failed"));
    }
}
