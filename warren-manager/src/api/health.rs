//! The cluster's health checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use warren_proto::v1;
use warren_raft::Status;

use super::lookup::Scope;
use crate::{
    blobs::Sizes,
    clock::Timestamp,
    control::liveness::{Condition, Health},
    ids::NodeId,
    messages::convert,
    state::{Container, ContainerState, Desired, Digest, Ingress, Service, State, TlsCertificate},
};

/// How many log entries a manager may lag behind before this is reported.
const BEHIND: u64 = 1000;
/// Time in which other managers answer a new leader.
const FIRST_ANSWER: Duration = Duration::from_secs(5);
/// How long the replacement of a failed container must serve before its service counts as healthy.
const PROVEN: Duration = Duration::from_secs(30);
/// How long a new container may wait for a node before its rollout counts as failing.
const STUCK: Duration = Duration::from_secs(30);
/// How many problems are listed in a message; the others are only counted.
const NAMED: usize = 5;

/// Runs all checks at `now`. Only the leader has the data for them; `leads_for` is how long it has been leading.
/// Objects count only if the caller may see them.
pub(super) fn checks(
    (status, leads_for): (&Status, Duration),
    state: &State,
    now: Timestamp,
    health: impl Fn(&NodeId) -> Health,
    conditions: impl Fn(&NodeId) -> Vec<Condition>,
    of_ingress: impl Fn(&Ingress) -> Vec<String>,
    of_certificate: impl Fn(&TlsCertificate) -> Vec<String>,
) -> Vec<v1::ClusterCheck> {
    let scope = Scope::visible();
    let checks = [
        managers(status, leads_for, state),
        nodes(state, &health, &conditions),
        services(state, &scope, now, &health, &conditions),
    ];
    let ingresses = state
        .ingresses()
        .filter(|it| scope.includes(&it.stack))
        .map(|it| (format!("ingress {}", it.stack.qualify(&it.spec.name)), of_ingress(it)));
    let certificates = state
        .certificates()
        .filter(|it| scope.includes(&it.stack))
        .map(|it| (format!("certificate {}", it.stack.qualify(&it.name)), of_certificate(it)));
    // Nodes run the ingresses, and report their problems.
    let unheard = state.nodes().filter(|node| health(&node.id) == Health::Unknown).count();
    let more = [objects("ingresses", ingresses, unheard), objects("certificates", certificates, 0)];
    checks.into_iter().chain(more.into_iter().flatten()).collect()
}

/// Checks that the answering managers, whose `copies` are given, have all `needed` blobs; `None` if there are none.
/// Lost blobs that only a rollback would need are counted, but are no failure: nobody may be able to push them again.
pub(super) fn blobs(
    state: &State,
    needed: &BTreeSet<Digest>,
    copies: &BTreeMap<u64, Sizes>,
) -> Option<v1::ClusterCheck> {
    // The message has digests of all stacks.
    if !Scope::visible().is_everything() {
        return None;
    }
    let found: BTreeSet<_> = copies.values().flat_map(Sizes::keys).collect();
    let mut troubles = Vec::new();
    let mut report = |what: String, blob: &Digest| {
        troubles.push(format!("{what} needs blob {blob}, which no answering manager has (push it again)"));
    };
    for service in state.services() {
        if let Some((blob, source)) = state.blobs_of(&service.spec.container).find(|(blob, _)| !found.contains(blob)) {
            report(format!("{source} of {}", service.qualified_name()), &blob);
        }
    }
    for (name, named) in state.image_tags() {
        let content = state.image_content(named.digest.as_str());
        if let Some(blob) = content.and_then(|content| content.blobs.iter().find(|blob| !found.contains(blob))) {
            report(format!("image {name}"), blob);
        }
    }
    let only_earlier = troubles.is_empty() && found.len() < needed.len();
    for (id, own) in copies.iter().filter(|(_, own)| own.len() < found.len()) {
        let hostname = state.manager(*id).map_or("", |manager| manager.hostname.as_str());
        troubles.push(format!("manager {id} ({hostname}) has yet to copy {}", found.len() - own.len()));
    }
    let rest = if only_earlier { ", and only earlier revisions may need the others" } else { "" };
    let well = format!("{} of {} are available{rest}", found.len(), needed.len());
    (!needed.is_empty()).then(|| check("blobs", well, 0, &troubles))
}

/// Checks that objects of a kind, given with their problems, have none; `None` if there are no objects. `unheard` is
/// the number of nodes that may know of more problems.
fn objects(
    kind: &str,
    objects: impl Iterator<Item = (String, Vec<String>)>,
    unheard: usize,
) -> Option<v1::ClusterCheck> {
    let (mut all, mut well, mut troubles) = (0, 0, Vec::new());
    for (name, problems) in objects {
        all += 1;
        well += usize::from(problems.is_empty());
        troubles.extend(problems.into_iter().map(|problem| format!("{name}: {problem}")));
    }
    let so_far = if unheard == 0 { "" } else { " so far, but not all nodes have been heard from" };
    (all > 0).then(|| check(kind, format!("{well} of {all} have no problems{so_far}"), unheard, &troubles))
}

/// Sums up a check. It is ok only if there are no troubles, and no objects whose state is `unknown`.
fn check(name: &str, well: String, unknown: usize, troubles: &[String]) -> v1::ClusterCheck {
    let mut message = well;
    for trouble in troubles.iter().take(NAMED) {
        message = format!("{message}; {trouble}");
    }
    if troubles.len() > NAMED {
        message = format!("{message}; and {} more", troubles.len() - NAMED);
    }
    v1::ClusterCheck {
        name: name.to_owned(),
        ok: troubles.is_empty() && unknown == 0,
        unknown: troubles.is_empty() && unknown > 0,
        message,
    }
}

fn managers(status: &Status, leads_for: Duration, state: &State) -> v1::ClusterCheck {
    let (mut voters, mut answering, mut awaited) = (0, 0, 0);
    let mut troubles = Vec::new();
    for member in &status.members {
        let hostname = state.manager(member.id).map_or("", |manager| manager.hostname.as_str());
        let named = format!("manager {} ({hostname})", member.id);
        let silent_for = status.heard.get(&member.id).copied();
        let answers = status.answers(member.id);
        let behind = status.lag.get(&member.id).copied().unwrap_or(0);
        match silent_for {
            _ if answers && behind > BEHIND => troubles.push(format!("{named} is {behind} log entries behind")),
            _ if answers => {}
            None if leads_for < FIRST_ANSWER => awaited += 1,
            None => troubles.push(format!("{named} has not answered this leader yet")),
            Some(silent) => troubles.push(format!("{named} has been silent for {} s", silent.as_secs())),
        }
        if member.voter {
            voters += 1;
            answering += usize::from(answers);
        }
    }
    if status.is_joint {
        troubles.push("a change of the voting managers is not complete".to_owned());
    }
    let spare = answering.saturating_sub(voters / 2 + 1);
    let plural = if spare == 1 { "" } else { "s" };
    let not_yet = if awaited == 0 { String::new() } else { format!(", {awaited} not heard from yet") };
    let well = format!("{answering} of {voters} voters answer{not_yet}; tolerates {spare} failure{plural}");
    check("managers", well, awaited, &troubles)
}

fn nodes(
    state: &State,
    health: impl Fn(&NodeId) -> Health,
    conditions: impl Fn(&NodeId) -> Vec<Condition>,
) -> v1::ClusterCheck {
    let (mut ready, mut unknown) = (0, 0);
    let mut troubles = Vec::new();
    for node in state.nodes() {
        let (hostname, conditions) = (&node.description.hostname, conditions(&node.id));
        match health(&node.id) {
            Health::Ready => {
                ready += 1;
                if !conditions.is_empty() {
                    troubles.push(format!("{hostname} has {}", convert::described(&conditions)));
                }
            }
            Health::Unknown => unknown += 1,
            Health::NotReady => {
                troubles.push(format!("{hostname} is not ready ({})", convert::described(&conditions)));
            }
            other => troubles.push(format!("{hostname} is {}", other.name())),
        }
    }
    troubles.sort();
    let not_yet = if unknown == 0 { String::new() } else { format!(", {unknown} not heard from yet") };
    let awaited = match state.awaited_nodes().count() {
        0 => String::new(),
        awaited => format!(", {awaited} joined and never started"),
    };
    check("nodes", format!("{ready} of {} are ready{not_yet}{awaited}", state.nodes().count()), unknown, &troubles)
}

/// Checks that every service has its desired number of containers that are ready or have completed.
fn services(
    state: &State,
    scope: &Scope,
    now: Timestamp,
    health: impl Fn(&NodeId) -> Health,
    conditions: impl Fn(&NodeId) -> Vec<Condition>,
) -> v1::ClusterCheck {
    let mut cut_off = BTreeMap::new();
    for node in state.nodes().filter(|node| conditions(&node.id).iter().any(|it| it.kind == "network_failed")) {
        let serving = state.containers_on(&node.id).filter(|it| it.status.serves() && it.desired == Desired::Running);
        cut_off.extend(serving.map(|container| (&container.service, &node.description.hostname)));
    }
    let (mut whole, mut unknown) = (0, 0);
    let mut troubles = Vec::new();
    let services = || state.services_without_jobs().filter(|it| scope.includes(&it.stack));
    for service in services() {
        let status = convert::status(service, state, &health);
        if let Some(trouble) = service_trouble(service, &status, state, now) {
            troubles.push(trouble);
        } else if let Some(node) = cut_off.get(&service.id) {
            troubles
                .push(format!("{} may be unreachable on {node}, whose network has failed", service.qualified_name()));
        } else if status.unknown > 0 {
            unknown += 1;
        } else {
            whole += 1;
        }
    }
    troubles.sort();
    let not_yet = if unknown == 0 { String::new() } else { format!(", {unknown} on nodes not heard from yet") };
    let well = format!("{whole} of {} have all their containers{not_yet}", services().count());
    check("services", well, unknown, &troubles)
}

/// Whether the latest failure in a container's slot is that of one that ran and left no exit code, as when its machine
/// restarts. That is no reason to doubt the application.
fn follows_reboot(container: &Container, state: &State) -> bool {
    let slot =
        state.containers_of(&container.service).filter(|it| it.slot == container.slot && it.pinned == container.pinned);
    let failed = slot.filter(|it| it.status.state.is_failure()).max_by_key(|it| it.created_at);
    failed.is_some_and(|it| it.status.started_at.is_some() && it.status.exit_code.is_none())
}

/// Describes what is known to be wrong with a service.
fn service_trouble(service: &Service, status: &v1::ServiceStatus, state: &State, now: Timestamp) -> Option<String> {
    let name = service.qualified_name();
    let may_end = service.spec.restart.condition() != v1::RestartCondition::Any;
    let is_done = |it: &Container| may_end && it.status.state == ContainerState::Complete;
    let newest = convert::newest(service, state).into_values();
    let (serving, others): (Vec<_>, Vec<_>) =
        newest.filter(|it| it.desired == Desired::Running && !is_done(it)).partition(|it| it.status.serves());
    let reasons = others.iter().map(|it| match it.status.why_not_ready() {
        Some(why) => warren_spec::not_ready_after(why, now.since(it.status.serves_since())),
        None => it.status.message.clone(),
    });
    let why = reasons.filter(|why| !why.is_empty()).min().map_or(String::new(), |why| format!(" ({why})"));
    let well = status.ready + status.completed;
    if well + status.unknown < status.desired {
        return Some(format!("{name} has {well} of {} containers ready{why}", status.desired));
    }
    let mut restarted = serving.iter().filter(|it| it.failures > 0 && now < it.status.serves_since().after(PROVEN));
    if let Some(new) = restarted.find(|it| !follows_reboot(it, state)) {
        let (failures, plural) = (new.failures, if new.failures == 1 { "" } else { "s" });
        return Some(format!("{name}: a container restarted after {failures} failure{plural} and is not stable yet"));
    }
    // While the old container of a slot serves, the number of ready containers does not show that the new one is stuck.
    let is_stuck = |it: &Container| match it.status.state {
        ContainerState::Pending => now.since(it.status.changed_at) > STUCK,
        state => state.is_terminal(),
    };
    if others.iter().any(|it| it.failures > 0 || is_stuck(it)) {
        return Some(format!("rollout of {name} is failing; old containers still serve{why}"));
    }
    if let Some(deployment) = state.active_deployment(&service.id).filter(|it| it.failure().is_some()) {
        return Some(format!("rollout of {name} is failing ({})", deployment.message()));
    }
    status.mixed_images.then(|| format!("{name} runs different images under one name (`warren service ps {name}`)"))
}

#[cfg(test)]
mod tests {
    use warren_raft::Member;

    use super::*;
    use crate::state::{
        Change, NewContainer,
        tests::{apply, container, founded, node, observe, put, service},
    };

    fn leader(heard: &[(u64, u64)], lag: u64) -> Status {
        let member = |id| Member { id, address: format!("{id}:7443"), voter: id != 4 };
        Status {
            id: 1,
            term: 1,
            leader: Some(1),
            is_leader: true,
            last_log_index: 5000,
            applied_index: 5000,
            quorum_age: Some(Duration::ZERO),
            members: (1..=4).map(member).collect(),
            is_joint: false,
            lag: BTreeMap::from([(2, lag)]),
            leader_silent_for: None,
            stopped: BTreeMap::new(),
            heard: heard.iter().map(|(id, seconds)| (*id, Duration::from_secs(*seconds))).collect(),
            failure: None,
        }
    }

    #[test]
    fn cluster_health_names_silent_and_lagging_managers() {
        let state = State::default();
        let said = |heard: &[(u64, u64)], lag| {
            let check = managers(&leader(heard, lag), FIRST_ANSWER, &state);
            (check.ok, check.message)
        };
        let well = (true, "3 of 3 voters answer; tolerates 1 failure".to_owned());
        assert_eq!(said(&[(2, 0), (3, 1), (4, 0)], 1000), well);
        let behind = "3 of 3 voters answer; tolerates 1 failure; manager 2 () is 1001 log entries behind";
        assert_eq!(said(&[(2, 0), (3, 1), (4, 0)], 1001), (false, behind.to_owned()));
        let silent = "2 of 3 voters answer; tolerates 0 failures; manager 3 () has been silent for 7 s; \
                      manager 4 () has not answered this leader yet";
        assert_eq!(said(&[(2, 0), (3, 7)], 0), (false, silent.to_owned()));
        let joint = Status { is_joint: true, ..leader(&[(2, 0), (3, 0), (4, 0)], 0) };
        assert!(!managers(&joint, FIRST_ANSWER, &state).ok);
        let new = managers(&leader(&[(2, 0)], 0), Duration::from_secs(1), &state);
        let not_yet = "2 of 3 voters answer, 2 not heard from yet; tolerates 0 failures";
        assert_eq!((new.ok, new.unknown, &*new.message), (false, true, not_yet));
    }

    #[test]
    fn cluster_health_names_unhealthy_nodes_and_services() {
        let mut state = founded();
        let (web, mut job) = (service("s1", "web", 2), service("s2", "job", 1));
        job.spec.restart.set_condition(v1::RestartCondition::Never);
        let (running, done) = (container("c1", &web, 1, 1), container("c2", &job, 1, 1));
        let nodes = ["a", "b", "c", "d", "e", "f", "g"];
        let added = nodes.iter().map(|id| Change::PutNode(Box::new(node(id, 1000, 1))));
        apply(&mut state, added.chain([put(web), put(job)]));
        apply(&mut state, [running, done].map(|container| Change::CreateContainer(Box::new(container))));
        apply(&mut state, ["c1", "c2"].map(|id| Change::Assign { id: id.into(), node: "a".into(), at: Timestamp(1) }));
        apply(
            &mut state,
            [observe("c1", "a", ContainerState::Running, 2), observe("c2", "a", ContainerState::Complete, 2)],
        );
        let found = services(&state, &Scope::Everything, Timestamp(9), |_| Health::Ready, |_| vec![]);
        assert!(!found.ok);
        assert_eq!(found.message, "1 of 2 have all their containers; web has 1 of 2 containers ready");
        let found = services(&state, &Scope::Everything, Timestamp(9), |_| Health::Down, |_| vec![]);
        assert_eq!(
            found.message, "1 of 2 have all their containers; web has 0 of 2 containers ready",
            "nobody knows of it"
        );

        let found =
            super::nodes(&state, |id| if id.as_str() == "a" { Health::Ready } else { Health::Down }, |_| vec![]);
        assert!(!found.ok && found.message.starts_with("1 of 7 are ready; "), "{}", found.message);
        assert!(found.message.ends_with(" is down; and 1 more"), "{}", found.message);
        assert!(super::nodes(&state, |_| Health::Ready, |_| vec![]).ok);
        let full = || Condition {
            kind: "disk_full".to_owned(),
            message: "3 MiB left".to_owned(),
            since: Timestamp(1),
            blocks: true,
        };
        let of_a = |id: &NodeId| if id.as_str() == "a" { vec![full()] } else { vec![] };
        let health = |id: &NodeId| if id.as_str() == "a" { Health::NotReady } else { Health::Ready };
        let found = super::nodes(&state, health, of_a);
        let hostname = &state.node(&"a".into()).expect("a node").description.hostname;
        let said = format!("6 of 7 are ready; {hostname} is not ready (disk_full: 3 MiB left)");
        assert_eq!((found.ok, found.message), (false, said));
        let found = super::nodes(&state, |_| Health::Ready, of_a);
        assert!(!found.ok && found.message.contains(" has disk_full: "), "{}", found.message);
        // A new leader has not heard from any node.
        let found = super::nodes(&state, |_| Health::Unknown, |_| vec![]);
        assert_eq!((found.ok, found.unknown, &*found.message), (false, true, "0 of 7 are ready, 7 not heard from yet"));
        let found = services(&state, &Scope::Everything, Timestamp(9), |_| Health::Unknown, |_| vec![]);
        assert_eq!(found.message, "1 of 2 have all their containers; web has 0 of 2 containers ready");
    }

    /// A service with one slot on node `a`, whose containers have these states and numbers of earlier failures.
    fn slot(restart: v1::RestartCondition, history: &[(ContainerState, u32)]) -> State {
        let (mut state, mut web) = (founded(), service("s1", "web", 1));
        web.spec.restart.set_condition(restart);
        apply(&mut state, [Change::PutNode(Box::new(node("a", 1000, 1))), put(web)]);
        for (at, &(reached, failures)) in (1..).zip(history) {
            let id = format!("c{at}");
            let new = NewContainer {
                id: id.as_str().into(),
                service: "s1".into(),
                generation: 1,
                slot: 1,
                pinned: None,
                failures,
                beside: Some("c1".into()),
                at: Timestamp(at),
            };
            let assign = Change::Assign { id: new.id.clone(), node: "a".into(), at: new.at };
            apply(&mut state, [Change::Create(new), assign, observe(&id, "a", reached, at)]);
        }
        state
    }

    #[test]
    fn a_container_that_has_completed_fails_only_if_it_should_keep_running() {
        use ContainerState::{Complete, Failed, Running, Starting};
        use v1::RestartCondition::{Any, OnFailure};
        for (restart, history, ok) in [
            (OnFailure, [(Failed, 0), (Complete, 1)], true),
            (OnFailure, [(Failed, 0), (Failed, 1)], false),
            (Any, [(Running, 0), (Starting, 0)], true),
            (Any, [(Running, 0), (Failed, 0)], false),
            (Any, [(Running, 0), (Complete, 0)], false),
        ] {
            let found =
                services(&slot(restart, &history), &Scope::Everything, Timestamp(9), |_| Health::Ready, |_| vec![]);
            assert_eq!(found.ok, ok, "{restart:?} {history:?}: {}", found.message);
        }
    }

    #[test]
    fn a_replacement_must_prove_itself_after_a_crash_but_not_after_a_reboot() {
        for (exit_code, ok) in [(Some(1), false), (None, true)] {
            let mut state =
                slot(v1::RestartCondition::Any, &[(ContainerState::Running, 0), (ContainerState::Running, 1)]);
            let mut status = crate::state::Status::new(ContainerState::Failed, "", Timestamp(3));
            (status.started_at, status.exit_code) = (Some(Timestamp(1)), exit_code);
            apply(&mut state, [Change::Observe { id: "c1".into(), node: "a".into(), status: Box::new(status) }]);
            let found = services(&state, &Scope::Everything, Timestamp(9), |_| Health::Ready, |_| vec![]);
            assert_eq!(found.ok, ok, "{}", found.message);
        }
    }

    #[test]
    fn a_service_is_not_ok_on_a_node_that_is_silent_or_cut_off() {
        let state = slot(v1::RestartCondition::Any, &[(ContainerState::Running, 0)]);
        let found = services(&state, &Scope::Everything, Timestamp(9), |_| Health::Unknown, |_| vec![]);
        assert_eq!((found.ok, found.unknown), (false, true));
        let found = objects("ingresses", [("site".to_owned(), vec![])].into_iter(), 1).expect("a check");
        assert_eq!((found.ok, found.unknown), (false, true));
        let failed =
            Condition { kind: "network_failed".to_owned(), message: String::new(), since: Timestamp(1), blocks: true };
        let found = services(&state, &Scope::Everything, Timestamp(9), |_| Health::NotReady, |_| vec![failed.clone()]);
        assert_eq!((found.ok, found.unknown), (false, false));
        assert!(found.message.ends_with("web may be unreachable on a, whose network has failed"), "{}", found.message);
    }
}
