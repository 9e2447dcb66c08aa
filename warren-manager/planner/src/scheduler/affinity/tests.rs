use warren_manager_state::{
    Change, ContainerState, Expected, SCHEMA, Service, Status,
    clock::Timestamp,
    fixtures::{apply, container, founded, node, put, service},
};
use warren_proto::v1;

use super::*;
use crate::{Health, scheduler::plan};

/// Returns a service that mounts `.:/code`.
fn with_code(name: &str) -> Service {
    let mount = v1::Mount {
        r#type: v1::MountType::Files.into(),
        source: ".".to_owned(),
        target: "/code".to_owned(),
        ..Default::default()
    };
    let mut service = service(name, name, 1);
    Arc::make_mut(&mut service.spec.container).mounts = vec![mount];
    service
}

/// Adds a container of `web` on node `b`.
fn add_container(state: &mut State, id: &str, status: Status) {
    let created = Change::CreateContainer(Box::new(container(id, &with_code("web"), 1, status.changed_at.0)));
    let assigned = Change::Assign { id: id.into(), node: "b".into(), at: status.changed_at };
    let observed = Change::Observe { id: id.into(), node: "b".into(), status: Box::new(status) };
    let replies = apply(state, [created, assigned, observed]);
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
}

/// Returns a cluster with `web` and `worker`, in which `web` has written to its copy on node `b`.
fn after_writes(writer: ContainerState, has_database: bool) -> State {
    let mut state = founded();
    apply(&mut state, [Change::RaiseSchema(SCHEMA), put(with_code("web")), put(with_code("worker"))]);
    apply(&mut state, ["a", "b"].map(|id| Change::PutNode(Box::new(node(id, 1, 1)))));
    let copy =
        v1::WrittenCopy { id: "copy-1".to_owned(), target: "/code".to_owned(), slot: 1, is_file: false, has_database };
    let status =
        Status { started_at: Some(Timestamp(1)), written_copies: vec![copy], ..Status::new(writer, "", Timestamp(1)) };
    add_container(&mut state, "first", status);
    state
}

#[test]
fn a_slot_stays_with_its_writes_until_it_keeps_failing_to_start_there() {
    for (failures, expected) in [(MAX_FAILURES - 1, "b"), (MAX_FAILURES, "a")] {
        let mut state = after_writes(ContainerState::Failed, false);
        add_container(&mut state, "second", Status::new(ContainerState::Failed, "", Timestamp(2)));
        let next = Container { failures, ..container("next", &with_code("web"), 1, 3) };
        apply(&mut state, [Change::CreateContainer(Box::new(next))]);
        assert_eq!(plan(&state, |_| Health::Ready).assignments, [("next".into(), expected.into())]);
    }
}

#[test]
fn a_copy_goes_to_the_renamed_service_and_not_to_its_sibling() {
    let mut state = after_writes(ContainerState::Running, false);
    let deleted = Change::DeleteService { id: "web".into(), expected: Expected::Any, ports_stay: true };
    apply(&mut state, [deleted, put(with_code("www"))]);
    let inherited = ["worker", "www"].map(|name| state.inheritance(&container("new", &with_code(name), 1, 2)).len());
    assert_eq!(inherited, [0, 1]);
}

#[test]
fn containers_overlap_on_a_copy_unless_it_has_a_database_or_their_users_differ() {
    for (has_database, user, overlap) in [(false, "", true), (true, "", false), (false, "1001", false)] {
        let mut next = with_code("web");
        Arc::make_mut(&mut next.spec.container).user = user.to_owned();
        assert_eq!(after_writes(ContainerState::Running, has_database).starts_first(&next.stack, &next.spec), overlap);
    }
}

#[test]
fn a_node_can_report_copies_after_a_restore_or_when_it_is_new() {
    for (reporter, is_restored, expected) in [("b", true, "b"), ("b", false, "a"), ("c", false, "c")] {
        let mut state = after_writes(ContainerState::Running, false);
        apply(&mut state, [Change::PutNode(Box::new(node("c", 1, 1)))]);
        if is_restored {
            state.await_inventories();
        }
        let [id, service, source, target] = ["copy-2", "worker", ".", "/code"].map(String::from);
        let report =
            state.copies_report(&reporter.into(), vec![v1::StoredCopy { id, service, slot: 1, source, target }]);
        apply(&mut state, report.map(Change::Inventory));

        apply(&mut state, [Change::CreateContainer(Box::new(container("next", &with_code("worker"), 1, 2)))]);
        assert_eq!(plan(&state, |_| Health::Ready).assignments, [("next".into(), expected.into())]);
    }
}
