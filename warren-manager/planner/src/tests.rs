//! Plans for the same application in two stacks.

use std::{collections::BTreeSet, sync::Arc};

use warren_manager_state::{
    clock::Timestamp,
    fixtures::{stacks::*, *},
    ids::NodeId,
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
