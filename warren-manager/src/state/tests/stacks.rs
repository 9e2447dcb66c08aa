//! The same application in the stacks `default` and `prod`. The ids of its objects are `STACK-NAME`.

use super::*;
use crate::control::{liveness::Health, reconciler, scheduler};

fn stack(name: &str) -> Stack {
    name.parse().expect("a stack")
}

fn secret(of: &str, name: &str, sequence: u32) -> Box<Secret> {
    Box::new(Secret {
        id: format!("{of}-{name}").into(),
        version: 0,
        stack: stack(of),
        kind: v1::SecretKind::Secret,
        name: name.to_owned(),
        labels: BTreeMap::new(),
        created_at: Timestamp(1),
        updated_at: Timestamp(1),
        sequence,
        size: 1,
        sealed: Sealed { key: String::new(), value: String::new() },
    })
}

fn put_key(of: &str, sequence: u32) -> Change {
    Change::PutSecret { secret: secret(of, "key", sequence), expected: Expected::Any }
}

fn create_volume(of: &str, name: &str) -> Change {
    Change::CreateVolume(Box::new(Volume {
        id: format!("{of}-{name}").into(),
        version: 0,
        stack: stack(of),
        name: name.to_owned(),
        options: BTreeMap::new(),
        labels: BTreeMap::new(),
        created_at: Timestamp(1),
        node: None,
        exclusive: true,
        transfers: Default::default(),
        attached: None,
    }))
}

fn plain(of: &str, name: &str) -> Service {
    Service { stack: stack(of), ..service(&format!("{of}-{name}"), name, 1) }
}

/// A service with the volume `data`, which restarts when the secret `key` changes.
fn db(of: &str) -> Service {
    let mut db = plain(of, "db");
    let container = Arc::make_mut(&mut db.spec.container);
    let (on_update, r#type) = (v1::OnUpdate::Restart.into(), v1::MountType::Volume.into());
    container.secrets = vec![v1::SecretMount { source: "key".to_owned(), on_update, ..Default::default() }];
    container.mounts = vec![v1::Mount { r#type, source: "data".to_owned(), ..Default::default() }];
    db
}

fn application(of: &str) -> Vec<Change> {
    let certificate = Box::new(TlsCertificate {
        id: format!("{of}-tls").into(),
        version: 0,
        stack: stack(of),
        name: "tls".to_owned(),
        labels: BTreeMap::new(),
        created_at: Timestamp(1),
        updated_at: Timestamp(1),
        hosts: BTreeSet::new(),
        email: String::new(),
        certification: Certification::default(),
    });
    let tls = Some(v1::IngressTls { secret_name: "tls".to_owned(), ..Default::default() });
    let ingress = Box::new(Ingress {
        id: format!("{of}-site").into(),
        version: 0,
        stack: stack(of),
        created_at: Timestamp(1),
        updated_at: Timestamp(1),
        spec: v1::IngressSpec { name: "site".to_owned(), tls, ..Default::default() },
        certification: Certification::default(),
    });
    vec![
        put_key(of, 1),
        create_volume(of, "data"),
        Change::PutCertificate { certificate, secret: Some(secret(of, "tls", 1)), expected: Expected::Absent },
        put(db(of)),
        Change::PutIngress { ingress, expected: Expected::Absent },
    ]
}

fn transact(state: &mut State, changes: impl IntoIterator<Item = Change>) -> Result<u64, String> {
    state.apply(state.revision() + 1, &by_root(changes.into_iter().collect())).map_err(|why| why.to_string())
}

/// A cluster with the nodes `a` and `b`.
fn nodes() -> State {
    let mut state = State { schema: Schema(SCHEMA), ..founded() };
    apply(&mut state, ["a", "b"].map(|id| Change::PutNode(Box::new(node(id, 1, 1)))));
    state
}

/// A cluster with the nodes `a` and `b`, and both stacks.
pub(crate) fn cluster() -> State {
    let mut state = nodes();
    transact(&mut state, ["default", "prod"].map(application).concat()).expect("no name is taken");
    state
}

/// Runs a container of a stack's `db`, with the stack's name as its id.
pub(crate) fn run(state: &mut State, of: &str, node: &str) {
    let create = Change::CreateContainer(Box::new(container(of, &db(of), 1, 1)));
    let assign = Change::Assign { id: of.into(), node: node.into(), at: Timestamp(1) };
    transact(state, [create, assign, observe(of, node, ContainerState::Running, 2)]).expect("it runs");
}

fn remove(state: &mut State, of: &str) {
    let deletions: Vec<_> = state.objects_of(&stack(of)).into_iter().rev().map(Object::deletion).collect();
    transact(state, deletions).expect("nothing is in use");
}

fn restored(state: &State) -> State {
    State::from_bytes(&state.to_bytes().expect("bytes")).expect("a state")
}

/// Creates the missing containers, and returns where the scheduler would place them.
fn placements(state: &mut State) -> scheduler::Placements {
    let plan = reconciler::plan(state, |_| Health::Ready, Timestamp(9));
    apply(state, plan.create.iter().zip(0..).map(|(new, i)| new.change(format!("new-{i}").into(), Timestamp(9))));
    scheduler::plan(state, |_| Health::Ready)
}

#[test]
fn names_are_unique_and_resolved_only_within_a_stack() {
    let mut state = restored(&cluster());
    assert_eq!(state.stacks().into_keys().map(Stack::as_str).collect::<Vec<_>>(), ["default", "prod"]);
    let ids: Vec<_> = state.objects_of(&stack("prod")).into_iter().map(Object::id).collect();
    assert_eq!(ids, ["prod-key", "prod-data", "prod-tls", "prod-db", "prod-site"]);
    for object in state.stacks().into_values().flatten() {
        assert_eq!(state.object_named(object.stack(), object.kind(), object.name()).map(Object::id), Some(object.id()));
    }
    let mut refused = |changes: &[Change]| transact(&mut state, changes.to_vec()).expect_err("it is rejected");
    assert_eq!(refused(&[create_volume("prod", "data")]), r#"volume "prod/data" already exists"#);
    assert!(refused(&[create_volume("test", "data"), put(db("test"))]).contains("there is no secret"));
    assert!(refused(&[put_key("test", 1), put(db("test"))]).contains("there is no volume"));
}

#[test]
fn a_running_stack_is_deleted_in_one_transaction() {
    let mut state = cluster();
    run(&mut state, "default", "a");
    run(&mut state, "prod", "a");
    remove(&mut state, "prod");
    let state = restored(&state);
    assert_eq!(state.stacks().into_values().map(|objects| objects.len()).collect::<Vec<_>>(), [5]);
    let stopping = state.container(&"prod".into()).expect("it still runs");
    assert_eq!((stopping.qualified_service_name().as_str(), state.mounted_volumes(stopping).count()), ("prod/db", 0));
    assert_eq!(
        reconciler::plan(&state, |_| Health::Ready, Timestamp(9)).changes,
        [Change::Remove { id: "prod".into() }]
    );
    assert_eq!(state.events().filter(|it| it.id == format!("{}-{}", it.stack, it.name)).count(), 15);
}

#[test]
fn nodes_hear_of_all_volumes_of_a_large_deleted_stack() {
    let mut state = nodes();
    transact(&mut state, (0..=DELETED_VOLUMES).map(|i| create_volume("prod", &i.to_string()))).expect("created");
    remove(&mut state, "prod");
    assert_eq!(state.volumes_deleted_since(0).count(), DELETED_VOLUMES + 1);
}

#[test]
fn a_volume_of_another_stack_neither_binds_nor_blocks_a_container() {
    for (first, second) in [("default", "prod"), ("prod", "default")] {
        let mut state = cluster();
        run(&mut state, first, "a");
        assert_eq!(placements(&mut state.clone()).assignments, [("new-0".into(), "b".into())]);
        run(&mut state, second, "b");
        let node_of = |of| state.volume_named(&stack(of), "data")?.node.clone();
        assert_eq!([first, second].map(node_of), [Some("a".into()), Some("b".into())]);
    }
}

#[test]
fn a_service_and_its_secret_change_in_one_revision() {
    let mut state = cluster();
    run(&mut state, "prod", "a");
    let mut newer = Service { generation: 2, ..db("prod") };
    Arc::make_mut(&mut newer.spec.container).image = "newer".to_owned();
    transact(&mut state, [put(newer), put_key("prod", 2)]).expect("changed");
    let values = |state: &State, id: &str| -> Vec<_> {
        state.revisions_of(&id.into()).map(|revision| revision.values["secret/key"]).collect()
    };
    assert_eq!((values(&state, "prod-db"), values(&state, "default-db")), (vec![1, 2], vec![1]));
}

#[test]
fn a_secret_replaces_containers_that_a_simultaneous_change_would_keep() {
    let mut state = cluster();
    run(&mut state, "prod", "a");
    let mut listening = db("prod");
    listening.spec.ports = vec![v1::Port { container_port: 80, ..Default::default() }];
    transact(&mut state, [put(listening), put_key("prod", 2)]).expect("changed");
    let plan = reconciler::plan(&state, |_| Health::Ready, Timestamp(9));
    assert_eq!(plan.changes, [Change::Drain { id: "prod".into() }]);
}

#[test]
fn a_secret_stays_until_the_update_that_drops_it_has_finished() {
    let mut state = cluster();
    run(&mut state, "prod", "a");
    let marks = Change::MarkApplied(vec!["prod-key".to_owned(), "unknown".to_owned()]);
    transact(&mut state, [put(Service { generation: 2, ..plain("prod", "db") }), marks]).expect("changed");
    let delete = || Change::DeleteSecret { id: "prod-key".into() };
    assert_eq!(transact(&mut state, [delete()]), Err(r#"secret "prod/key" is in use by db"#.to_owned()));
    assert_eq!(["prod-key", "default-key", "unknown"].map(|id| restored(&state).was_applied(id)), [true, false, false]);
    transact(&mut state, [observe("prod", "a", ContainerState::Shutdown, 3), delete()]).expect("it is unused");
    assert!(!state.was_applied("prod-key"));
}

#[test]
fn earlier_schemas_have_no_trace_of_stacks() {
    let is_written = |change: Change| encode(&by_root(vec![change]), SCHEMA_17 - 1).is_ok();
    assert!(application("default").into_iter().all(is_written));
    assert!(!application("prod").into_iter().any(is_written));
    assert!(!is_written(Change::MarkApplied(Vec::new())));
    let mut traced = Service { trace: "00-1-1-01".to_owned(), ..db("default") };
    traced.spec.allow_from = vec!["prod".to_owned()];
    assert!(!is_written(put(traced)), "a trace does not hide the schema of the spec");
    let mut state = State { schema: Schema(SCHEMA_17 - 1), ..founded() };
    transact(&mut state, application("default")).expect("created");
    let snapshot = String::from_utf8(state.to_bytes().expect("bytes")).expect("JSON");
    assert!(!snapshot.contains("stack") && !snapshot.contains("applied"), "{snapshot}");
}

fn downgrade(node: &str) -> Change {
    Change::SetStackSupport { id: node.into(), supports_stacks: false }
}

#[test]
fn an_agent_without_stacks_gets_only_containers_of_the_default_stack() {
    let mut state = nodes();
    let mut services = ["default", "prod"].map(|of| plain(of, "log"));
    services.iter_mut().for_each(|service| service.spec.mode = Mode::Global);
    apply(&mut state, services.map(put).into_iter().chain([downgrade("a")]));
    let plan = placements(&mut restored(&state));
    assert_eq!(plan.assignments.len(), 3);
    assert!(
        matches!(&plan.refusals[..], [(_, why, _)] if why.contains("1 its agent is too old for stacks")),
        "{plan:?}"
    );
}

#[test]
fn a_container_gets_no_agent_that_would_ignore_its_settings() {
    let mut state = nodes();
    let mut web = plain("default", "web");
    Arc::make_mut(&mut web.spec.container).no_entrypoint = true;
    apply(&mut state, [downgrade("a"), downgrade("b"), put(web)]);
    let plan = placements(&mut state);
    assert!(matches!(&plan.refusals[..], [(_, why, _)] if why.contains("too old for these settings")), "{plan:?}");
}

#[test]
fn an_agent_of_the_last_release_gets_dockers_defaults_but_no_console() {
    for (console, refusals) in [(v1::Console::Unspecified, 0), (v1::Console::Pipes, 1)] {
        let mut state = nodes();
        let mut web = plain("default", "web");
        let container = Arc::make_mut(&mut web.spec.container);
        container.docker_defaults = true;
        container.set_console(console);
        apply(&mut state, [put(web)]);
        assert_eq!(placements(&mut state).refusals.len(), refusals);
    }
}

#[test]
fn volumes_that_a_later_service_combines_get_the_same_node() {
    for (combined, node_count) in [("", 2), ("one two", 1)] {
        let mut state = nodes();
        apply(&mut state, ["one", "two"].map(|name| create_volume("prod", name)));
        for (name, replicas, volumes) in [("db", 1, "one"), ("app", 1, "two"), ("backup", 0, combined)] {
            let mut service = Service { stack: stack("prod"), ..service(name, name, replicas) };
            let r#type = v1::MountType::Volume.into();
            let mount = |source: &str| v1::Mount { r#type, source: source.to_owned(), ..Default::default() };
            Arc::make_mut(&mut service.spec.container).mounts = volumes.split_whitespace().map(mount).collect();
            apply(&mut state, [put(service)]);
        }
        let placed = placements(&mut state).assignments;
        assert_eq!((placed.len(), BTreeSet::from_iter(placed.iter().map(|it| &it.1)).len()), (2, node_count));
    }
}

#[test]
fn containers_of_stacks_leave_a_downgraded_node_and_are_not_given_up_for_it() {
    let mut state = nodes();
    apply(&mut state, ["default", "prod"].map(|of| put(plain(of, "db"))));
    run(&mut state, "default", "a");
    run(&mut state, "prod", "a");
    apply(&mut state, [downgrade("b")]);
    let health = |node: &NodeId| if node.as_str() == "a" { Health::Down } else { Health::Ready };
    assert_eq!(reconciler::plan(&state, health, Timestamp(9)).changes, [Change::Remove { id: "default".into() }]);
    apply(&mut state, [downgrade("a")]);
    assert_eq!(state.containers().map(|it| it.desired).collect::<Vec<_>>(), [Desired::Running, Desired::Removed]);
}
