//! Plans for the same application in two stacks.

use std::{collections::BTreeSet, sync::Arc};

use warren_manager_state::{
    clock::Timestamp,
    fixtures::{stacks::*, *},
    *,
};
use warren_proto::v1;

use crate::{Health, reconciler, scheduler};

/// Creates the missing containers, and returns where the scheduler would place them.
fn placements(state: &mut State) -> scheduler::Placements {
    let plan = reconciler::plan(state, |_| Health::Ready, Timestamp(9));
    apply(state, plan.create.iter().zip(0..).map(|(new, i)| new.change(format!("new-{i}").into(), Timestamp(9))));
    scheduler::plan(state, |_| Health::Ready)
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
