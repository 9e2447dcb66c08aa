use super::*;
use crate::fixtures::{one, service};
use ContainerState::{Assigned, Complete, Failed, Rejected, Running, Starting};

fn assess<'a>(service: &v1::Service, containers: impl IntoIterator<Item = &'a v1::Container>) -> Assessment<'a> {
    super::assess(service, containers, Duration::ZERO)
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
            (found.is_ready(), found.stuck.is_some()),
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
    assert!(assess(&web, [&failed]).stuck.is_none());
    failed.failures = 2;
    let found = assess(&web, [&failed]);
    assert!(found.stuck.is_some());
    assert_eq!(found.reasons, ["web-1 failed: exited with code 3"]);
    let mut next = one((1, 2, Running));
    next.failures = 2;
    next.created_at = Some(pbjson_types::Timestamp { seconds: 9, nanos: 0 });
    let found = assess(&web, [&failed, &next]);
    assert!(found.is_ready() && found.unproven.contains(&&next));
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
