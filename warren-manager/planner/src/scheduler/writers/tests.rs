use std::sync::Arc;

use warren_manager_state::{
    Change, ContainerState, Expected, Mode, SCHEMA, Service, State, Status,
    clock::Timestamp,
    fixtures::{apply, container, founded, node, observe, put, service, volume},
};
use warren_proto::v1::{self, MountType};

use crate::{Health, scheduler::plan};

/// Returns a service that writes to a volume or, with a `/`, to a host path.
fn writing(name: &str, source: &str) -> Service {
    let kind = if source.starts_with('/') { MountType::Bind } else { MountType::Volume };
    let mount = v1::Mount { r#type: kind.into(), source: source.to_owned(), ..Default::default() };
    let mut service = service(name, name, 1);
    Arc::make_mut(&mut service.spec.container).mounts = vec![mount];
    service
}

fn change(state: &mut State, changes: impl IntoIterator<Item = Change>) {
    let replies = apply(state, changes);
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
}

/// Creates a service with a running container on node `a`, both with the same id.
fn run(state: &mut State, service: Service) {
    let id = service.id.to_string();
    let created = Change::CreateContainer(Box::new(container(&id, &service, 1, 1)));
    let assigned = Change::Assign { id: id.as_str().into(), node: "a".into(), at: Timestamp(1) };
    let status = Status { started_at: Some(Timestamp(2)), ..Status::new(ContainerState::Running, "", Timestamp(2)) };
    let started = Change::Observe { id: id.as_str().into(), node: "a".into(), status: Box::new(status) };
    change(state, [put(service), created, assigned, started]);
}

/// Returns a cluster of two nodes in which the service `db` writes to `source`.
fn with_db(source: &str) -> State {
    let nfs = [("type", "nfs"), ("device", ":/export"), ("o", "addr=192.0.2.1")];
    let volumes = [
        volume("data", &[]),
        volume("spare", &[]),
        volume("bound", &[("type", "bind"), ("device", "/srv/db")]),
        volume("nfs", &nfs),
        volume("same-nfs", &nfs),
    ];
    let mut state = founded();
    change(&mut state, [Change::RaiseSchema(SCHEMA)]);
    change(&mut state, ["a", "b"].map(|id| Change::PutNode(Box::new(node(id, 1, 1)))));
    change(&mut state, volumes.map(|volume| Change::CreateVolume(Box::new(volume))));
    run(&mut state, writing("db", source));
    state
}

fn delete_db() -> Change {
    Change::DeleteService { id: "db".into(), expected: Expected::Any, ports_stay: true }
}

/// Returns why the scheduler does not place a new container of a service.
fn obstacle(state: &State, service: Service, slot: u32) -> Option<String> {
    obstacle_while(Health::Ready, state, service, slot)
}

fn obstacle_while(node_a: Health, state: &State, service: Service, slot: u32) -> Option<String> {
    let mut state = state.clone();
    let created = Change::CreateContainer(Box::new(container("new", &service, slot, 9)));
    change(&mut state, [put(service), created]);
    let mut placements = plan(&state, |node| if node.as_str() == "a" { node_a } else { Health::Ready });
    assert_eq!(placements.assignments.len() + placements.refusals.len(), 1);
    placements.refusals.pop().map(|(_, why, _)| why)
}

#[test]
fn a_successor_waits_however_its_predecessor_lost_the_volume() {
    let mut scaled_down = writing("db", "data");
    scaled_down.spec.mode = Mode::Replicated(0);
    let moved_on = Service { generation: 2, ..writing("db", "spare") };
    for route in [delete_db(), put(scaled_down), put(moved_on)] {
        let mut state = with_db("data");
        assert_eq!(obstacle(&state, writing("pg", "data"), 1), None, "both are declared");

        change(&mut state, [route]);
        let why = obstacle(&state, writing("pg", "data"), 1);
        assert_eq!(why.as_deref(), Some("waits for db-1 to end, which writes to volume data"));

        change(&mut state, [observe("db", "a", ContainerState::Shutdown, 5)]);
        assert_eq!(obstacle(&state, writing("pg", "data"), 1), None);
    }
}

#[test]
fn a_service_that_becomes_global_waits_for_its_own_replica() {
    let mut global = writing("db", "data");
    global.spec.mode = Mode::Global;
    assert!(obstacle(&with_db("data"), global, 0).is_some());
}

#[test]
fn the_files_decide_and_not_their_names() {
    for (old, new, waits) in [
        ("data", "spare", false),
        ("/srv/db", "/srv/db/", true),
        ("/srv/db", "/srv/db/18", true),
        ("/srv/db", "/srv/db2", false),
        ("/srv/db", "bound", true),
        ("nfs", "same-nfs", true),
        ("/etc/localtime", "/etc/localtime", false),
    ] {
        let mut state = with_db(old);
        change(&mut state, [delete_db()]);
        assert_eq!(obstacle(&state, writing("pg", new), 1).is_some(), waits, "{old}, then {new}");
    }
}

#[test]
fn a_node_that_is_down_holds_shared_files_but_not_the_paths_of_other_nodes() {
    let after_loss = |source, health| {
        let mut state = with_db(source);
        change(&mut state, [delete_db(), Change::SetNodeDown { id: "a".into(), is_down: true }]);
        obstacle_while(health, &state, writing("pg", source), 1)
    };
    assert!(after_loss("nfs", Health::Down).is_some_and(|why| why.contains("its node a is down")));
    assert_eq!(after_loss("/srv/db", Health::Down), None);
    assert!(after_loss("/srv/db", Health::Ready).is_some(), "it is back, before the state says so");
}

#[test]
fn readers_and_services_that_already_share_the_volume_do_not_wait() {
    let mut state = with_db("data");
    run(&mut state, writing("backup", "data"));
    change(&mut state, [delete_db()]);
    let mut reader = writing("reader", "data");
    Arc::make_mut(&mut reader.spec.container).mounts[0].read_only = true;
    assert_eq!(obstacle(&state, reader, 1), None);
    assert!(obstacle(&state, writing("pg", "data"), 1).is_some(), "that others share it does not count");

    let failed = Status::new(ContainerState::Failed, "", Timestamp(5));
    let status = Box::new(Status { started_at: Some(Timestamp(2)), finished_at: Some(Timestamp(5)), ..failed });
    change(&mut state, [Change::Observe { id: "backup".into(), node: "a".into(), status }]);
    assert_eq!(obstacle(&state, writing("backup", "data"), 1), None);
}

#[test]
fn a_dependency_does_not_wait_for_the_update_that_waits_for_it() {
    let mut state = with_db("data");
    let mut dependant = Service { generation: 2, ..writing("db", "spare") };
    dependant.spec.depends_on = vec![v1::Dependency { name: "pg".to_owned(), condition: 0, optional: false }];
    change(&mut state, [put(writing("pg", "data")), put(dependant)]);
    assert_eq!(obstacle(&state, writing("pg", "data"), 1), None);
}

#[test]
fn a_service_that_hands_over_its_only_volume_stops_first() {
    let mut state = with_db("data");
    let stateless = Service { generation: 2, ..service("db", "db", 1) };
    change(&mut state, [put(stateless.clone())]);
    assert!(state.starts_first(&stateless.stack, &stateless.spec));

    change(&mut state, [put(writing("pg", "data"))]);
    assert!(!state.starts_first(&stateless.stack, &stateless.spec), "its new container may need pg to get ready");
    assert!(obstacle(&state, writing("pg", "data"), 1).is_some());
}
