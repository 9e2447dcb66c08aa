use std::collections::BTreeMap;

use warren_findings::LastRequests;
use warren_manager_planner::Condition;
use warren_manager_state::{
    BackupChange, Change, ContainerState, NewContainer, Status,
    fixtures::{apply, container, enable_backups, founded, nightly_backup, node, observe, put, service, volume},
};
use warren_spec::Stack;

use super::{managers::FIRST_ANSWER, *};
use crate::{
    Everything,
    causes::{Surveyed, keep_unanswered},
};

/// Manager 1 leads two voters and a learner. `heard` has the seconds since each has answered, and `lag` is that of 2.
fn leader(heard: &[(u64, u64)], lag: u64) -> Quorum {
    let heard = BTreeMap::from_iter(heard.iter().map(|(id, seconds)| (*id, Duration::from_secs(*seconds))));
    let managers = (1..=4).map(|id| ManagerStatus {
        id,
        is_voter: id != 4,
        answers: id == 1 || heard.get(&id).is_some_and(|silence| *silence < FIRST_ANSWER),
        silent_for: heard.get(&id).copied(),
        lag: if id == 2 { lag } else { 0 },
        stopped: None,
    });
    Quorum { managers: managers.collect(), is_joint: false, last_log_index: 5000, applied_index: 5000 }
}

/// Returns the kinds of the problems of `web` with these measurements, worst first.
fn kinds_with(state: &State, surveyed: Surveyed) -> Vec<String> {
    let now = Timestamp(100_000);
    let survey = &Survey { services: [("web".to_owned(), surveyed)].into(), ..Default::default() };
    let mut problems = services::section(state, &Everything, now, |_| Health::Ready, |_| vec![]).problems;
    measurements::Measured { state, scope: &Everything, survey, now, leads_for: Duration::MAX }.complete(&mut problems);
    problem::sort(&mut problems);
    problems.into_iter().map(|problem| problem.kind).collect()
}

fn unremarkable() -> Surveyed {
    let last_requests = LastRequests::Succeeded;
    Surveyed { fault: None, is_at_ingress: true, findings: Vec::new(), last_requests, is_silent: false }
}

#[test]
fn cluster_health_names_silent_and_lagging_managers() {
    let state = State::default();
    let said = |heard: &[(u64, u64)], lag| {
        let check = managers::section(&leader(heard, lag), FIRST_ANSWER, &state).row();
        (check.ok, check.message)
    };
    let well = (true, "3 of 3 voters answer; tolerates 1 failure".to_owned());
    assert_eq!(said(&[(2, 0), (3, 1), (4, 0)], 1000), well);
    let behind = "3 of 3 voters answer; tolerates 1 failure; manager 2 () is 1001 log entries behind";
    assert_eq!(said(&[(2, 0), (3, 1), (4, 0)], 1001), (false, behind.to_owned()));
    let silent = "2 of 3 voters answer; tolerates 0 failures; manager 3 () has been silent for 7 s; \
                      manager 4 () has not answered this leader yet";
    assert_eq!(said(&[(2, 0), (3, 7)], 0), (false, silent.to_owned()));
    let joint = Quorum { is_joint: true, ..leader(&[(2, 0), (3, 0), (4, 0)], 0) };
    assert!(!managers::section(&joint, FIRST_ANSWER, &state).row().ok);
    let new = managers::section(&leader(&[(2, 0)], 0), Duration::from_secs(1), &state).row();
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
    let found = services::section(&state, &Everything, Timestamp(9), |_| Health::Ready, |_| vec![]).row();
    assert!(!found.ok);
    assert_eq!(found.message, "1 of 2 have all their containers; web has 1 of 2 containers ready");
    let found = services::section(&state, &Everything, Timestamp(9), |_| Health::Down, |_| vec![]).row();
    assert_eq!(
        found.message, "1 of 2 have all their containers; web has 0 of 2 containers ready",
        "nobody knows of it"
    );

    let found =
        nodes::section(&state, |id| if id.as_str() == "a" { Health::Ready } else { Health::Down }, |_| vec![]).row();
    assert!(!found.ok && found.message.starts_with("1 of 7 are ready; "), "{}", found.message);
    assert!(found.message.ends_with(" is down; and 1 more"), "{}", found.message);
    assert!(nodes::section(&state, |_| Health::Ready, |_| vec![]).row().ok);
    let full = || Condition {
        kind: "disk_full".to_owned(),
        message: "3 MiB left".to_owned(),
        since: Timestamp(1),
        blocks: true,
    };
    let of_a = |id: &NodeId| if id.as_str() == "a" { vec![full()] } else { vec![] };
    let health = |id: &NodeId| if id.as_str() == "a" { Health::NotReady } else { Health::Ready };
    let found = nodes::section(&state, health, of_a).row();
    let hostname = &state.node(&"a".into()).expect("a node").description.hostname;
    let said = format!("6 of 7 are ready; {hostname} is not ready (disk_full: 3 MiB left)");
    assert_eq!((found.ok, found.message), (false, said));
    let found = nodes::section(&state, |_| Health::Ready, |_| vec![Condition { blocks: false, ..full() }]).row();
    assert!(!found.ok && found.message.contains(" has disk_full: "), "{}", found.message);
    // A new leader has not heard from any node.
    let found = nodes::section(&state, |_| Health::Unknown, |_| vec![]).row();
    assert_eq!((found.ok, found.unknown, &*found.message), (false, true, "0 of 7 are ready, 7 not heard from yet"));
    let found = services::section(&state, &Everything, Timestamp(9), |_| Health::Unknown, |_| vec![]).row();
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
            starts_after: false,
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
            services::section(&slot(restart, &history), &Everything, Timestamp(9), |_| Health::Ready, |_| vec![]).row();
        assert_eq!(found.ok, ok, "{restart:?} {history:?}: {}", found.message);
    }
}

#[test]
fn a_replacement_must_prove_itself_after_a_crash_but_not_after_a_reboot() {
    for (exit_code, ok) in [(Some(1), false), (None, true)] {
        let mut state = slot(v1::RestartCondition::Any, &[(ContainerState::Running, 0), (ContainerState::Running, 1)]);
        let mut status = Status::new(ContainerState::Failed, "", Timestamp(3));
        (status.started_at, status.exit_code) = (Some(Timestamp(1)), exit_code);
        apply(&mut state, [Change::Observe { id: "c1".into(), node: "a".into(), status: Box::new(status) }]);
        let found = services::section(&state, &Everything, Timestamp(9), |_| Health::Ready, |_| vec![]).row();
        assert_eq!(found.ok, ok, "{}", found.message);
    }
}

#[test]
fn a_service_is_not_ok_on_a_node_that_is_silent_or_cut_off() {
    let state = slot(v1::RestartCondition::Any, &[(ContainerState::Running, 0)]);
    let found = services::section(&state, &Everything, Timestamp(9), |_| Health::Unknown, |_| vec![]).row();
    assert_eq!((found.ok, found.unknown), (false, true));
    let found = objects::section(
        "ingresses",
        "ingress",
        ProblemKind::IngressFaulty,
        [(&Stack::DEFAULT, "site", Default::default())].into_iter(),
        1,
    )
    .expect("a check")
    .row();
    assert_eq!((found.ok, found.unknown), (false, true));
    let failed =
        Condition { kind: "network_failed".to_owned(), message: String::new(), since: Timestamp(1), blocks: true };
    let found =
        services::section(&state, &Everything, Timestamp(9), |_| Health::NotReady, |_| vec![failed.clone()]).row();
    assert_eq!((found.ok, found.unknown), (false, false));
    assert!(found.message.ends_with("web may be unreachable on a, whose network has failed"), "{}", found.message);
}

#[test]
fn a_service_that_only_starts_is_no_reason_for_alarm() {
    for (reached, after_s, expected) in [
        (ContainerState::Starting, 9, v1::Severity::Info),
        (ContainerState::Starting, 90, v1::Severity::Critical),
        (ContainerState::Failed, 9, v1::Severity::Critical),
    ] {
        let state = slot(v1::RestartCondition::Any, &[(reached, 0)]);
        let found = services::section(&state, &Everything, Timestamp(after_s * 1000), |_| Health::Ready, |_| vec![]);
        assert_eq!(found.problems[0].severity(), expected, "{reached:?} after {after_s} s");
    }
}

#[test]
fn a_service_that_starts_after_a_restore_is_no_reason_for_alarm() {
    use v1::Severity::{Critical, Info};
    for (restarted, at_s, expected) in [("web", 609, Info), ("web", 690, Critical), ("other/web", 609, Critical)] {
        let mut state = slot(v1::RestartCondition::Any, &[(ContainerState::Starting, 0)]);
        let restore = v1::BackupRestore {
            ended_at: Some(Timestamp(600_000).to_proto()),
            services: vec![restarted.to_owned()],
            ..Default::default()
        };
        apply(&mut state, [Change::Backup(BackupChange::RecordRestore(Box::new(restore)))]);

        let found = services::section(&state, &Everything, Timestamp(at_s * 1000), |_| Health::Ready, |_| vec![]);
        assert_eq!(found.problems[0].severity(), expected, "{restarted} at {at_s} s");
    }
}

#[test]
fn containers_that_each_last_a_minute_are_a_crash_loop_until_one_lasts() {
    let mut state = slot(v1::RestartCondition::Any, &[(ContainerState::Running, 0), (ContainerState::Running, 1)]);
    let kinds = |state: &State, second: u64| {
        let problems = services::of_applications(state, &Everything, Timestamp(second * 1000));
        Vec::from_iter(problems.into_iter().map(|problem| problem.kind))
    };
    for id in ["c1", "c2"] {
        assert!(kinds(&state, 100).is_empty());
        let mut status = Status::new(ContainerState::Failed, "", Timestamp(60_000));
        status.exit_code = Some(1);
        apply(&mut state, [Change::Observe { id: id.into(), node: "a".into(), status: Box::new(status) }]);
    }
    assert_eq!(kinds(&state, 100), ["crash_loop"]);
    assert!(kinds(&state, 300).is_empty());
}

#[test]
fn commits_are_stalled_only_while_no_entry_is_applied() {
    let mut commits = CommitWatch::default();
    let rounds = [(4998, false), (4998, true), (4999, false), (5000, false), (5000, false)];
    for (round, (applied_index, is_stalled)) in (0..).zip(rounds) {
        let quorum = Quorum { applied_index, ..leader(&[], 0) };
        let stalled_for = commits.stalled_for(&quorum, Duration::from_secs(6 * round));
        assert_eq!(managers::stalled_commits(&quorum, stalled_for).is_some(), is_stalled);
    }
}

#[test]
fn failing_requests_come_before_other_outages_and_do_not_end_their_cause() {
    use v1::{
        FindingKind::{CpuThrottling, DiskFull, OomKills},
        Severity::{Critical, Info, Warning},
    };
    let state = slot(v1::RestartCondition::Any, &[(ContainerState::Failed, 0)]);
    let fault = v1::Fault { severity: Critical.into(), failed_share: Some(1.0), ..Default::default() };
    let findings = [(CpuThrottling, Info), (OomKills, Warning), (DiskFull, Warning), (DiskFull, Warning)];
    let findings = findings.map(|(kind, severity)| v1::Finding {
        kind: kind.into(),
        severity: severity.into(),
        ..Default::default()
    });

    let kinds = kinds_with(&state, Surveyed { fault: Some(fault), findings: findings.into(), ..unremarkable() });
    assert_eq!(kinds, ["requests_failing", "service_degraded", "oom_kills", "disk_full"]);
}

#[test]
fn a_backup_is_overdue_until_one_is_complete() {
    let mut state = founded();
    apply(
        &mut state,
        [enable_backups(), Change::CreateVolume(Box::new(volume("data", &[]))), nightly_backup(0, &["data"])],
    );
    let kinds = |state: &State, hour: u64| {
        let problems = backups::problems(state, &Everything, Timestamp(hour * 3_600_000));
        Vec::from_iter(problems.into_iter().map(|problem| problem.kind))
    };
    assert!(kinds(&state, 24 + 9).is_empty());
    assert_eq!(kinds(&state, 24 + 10), ["backup_overdue"]);
    apply(&mut state, [nightly_backup(1, &["!data"])]);
    assert_eq!(kinds(&state, 24 + 10), ["backup_overdue", "backup_partial"]);
    apply(&mut state, [nightly_backup(2, &["data"])]);
    assert!(kinds(&state, 48 + 10).is_empty());
}

#[test]
fn an_outage_lasts_while_no_container_serves() {
    let state = slot(v1::RestartCondition::Any, &[(ContainerState::Failed, 0)]);
    let last_requests = LastRequests::Failed { age: Duration::from_secs(90) };
    assert_eq!(
        kinds_with(&state, Surveyed { last_requests, ..unremarkable() }),
        ["service_degraded", "requests_failing"]
    );
    assert_eq!(kinds_with(&state, unremarkable()), ["service_degraded"]);
}

#[test]
fn a_finding_lasts_while_its_node_is_silent() {
    let state = slot(v1::RestartCondition::Any, &[(ContainerState::Running, 0)]);
    let name = state.services().map(|service| service.spec.name.as_str()).collect();
    let none = v1::ServiceFindings { name, ..Default::default() };
    let earlier = [v1::ServiceFindings { findings: vec![Default::default()], ..none.clone() }];
    for (silent, kept) in [("a", 1), ("another", 0)] {
        let mut found = v1::GetFindingsResponse {
            services: vec![none.clone()],
            gaps: vec![Default::default()],
            ..Default::default()
        };
        silent.clone_into(&mut found.gaps[0].hostname);
        keep_unanswered(&mut found, &earlier, &state);
        assert_eq!(found.services[0].findings.len(), kept);
    }
}

#[test]
fn a_failed_backup_ends_no_problem() {
    let mut state = founded();
    apply(&mut state, [enable_backups(), Change::CreateVolume(Box::new(volume("data", &[])))]);
    for (day, error, cleanup_error) in [(0, "", "locked"), (1, "unreachable", "")] {
        let Change::Backup(BackupChange::Record(backup)) = nightly_backup(day, &["!data"]) else { unreachable!() };
        state.put_backup(&v1::Backup {
            error: error.to_owned(),
            cleanup_error: cleanup_error.to_owned(),
            state: v1::BackupState::Failed.into(),
            ..*backup
        });
    }
    let kinds = backups::problems(&state, &Everything, Timestamp(0)).into_iter().map(|problem| problem.kind);
    assert_eq!(Vec::from_iter(kinds), ["backup_failed", "backup_cleanup_failed", "backup_partial"]);
}
