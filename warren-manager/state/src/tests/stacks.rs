use super::*;
use crate::fixtures::stacks::*;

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
fn nodes_hear_of_all_volumes_of_a_large_deleted_stack() {
    let mut state = nodes();
    transact(&mut state, (0..=DELETED_VOLUMES).map(|i| create_volume("prod", &i.to_string()))).expect("created");
    remove(&mut state, "prod");
    assert_eq!(state.volumes_deleted_since(0).count(), DELETED_VOLUMES + 1);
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
