//! Updates of services, and drains of nodes.

use super::*;

#[test]
fn a_changed_spec_replaces_one_container_at_a_time() {
    let mut world = World::new(&["a", "b"]);
    apply(&mut world.state, [put(service("s", "web", 4))]);
    world.settle();
    let mut changed = service("s", "web", 4);
    changed.generation = 2;
    Arc::make_mut(&mut changed.spec.container).image = "newer".to_owned();
    apply(&mut world.state, [put(changed)]);
    for _ in 0..40 {
        world.cycle();
        let running = world.live().iter().filter(|c| c.status.state == ContainerState::Running).count();
        assert!(running >= 3, "{running} of 4 are up");
        world.agents_obey();
    }
    assert_eq!(world.live().len(), 4);
    assert!(world.live().iter().all(|c| c.revision.number == 2));
}

#[test]
fn containers_that_do_not_serve_do_not_block_updates() {
    let mut world = World::new(&["a"]);
    let mut web = service("s", "web", 2);
    web.spec.resources.reservations.cpu_millis = 60_000;
    apply(&mut world.state, [put(web)]);
    world.settle();
    let states = |world: &World| world.live().iter().map(|c| c.status.state).collect::<Vec<_>>();
    assert_eq!(states(&world), [ContainerState::Running, ContainerState::New], "the second does not fit");
    let mut smaller = service("s", "web", 2);
    smaller.generation = 2;
    apply(&mut world.state, [put(smaller)]);
    world.settle();
    assert_eq!(states(&world), [ContainerState::Running, ContainerState::Running]);
    assert!(world.live().iter().all(|c| c.revision.number == 2));

    let mut global = World::new(&["a", "b"]);
    let mut agent = service("s", "agent", 0);
    agent.spec.mode = Mode::Global;
    apply(&mut global.state, [put(agent.clone())]);
    global.settle();
    global.down = vec!["a"];
    agent.generation = 2;
    apply(&mut global.state, [put(agent)]);
    global.settle();
    let on = |world: &World, node: &str| {
        let node = node.into();
        world.live().iter().find(|c| c.pinned.as_ref() == Some(&node)).map(|c| c.revision.number)
    };
    assert_eq!((on(&global, "a"), on(&global, "b")), (Some(1), Some(2)));
    global.down.clear();
    global.settle();
    assert_eq!((on(&global, "a"), on(&global, "b")), (Some(2), Some(2)));
}

/// Changes the service, which then has a new revision.
fn changed(world: &mut World, change: impl FnOnce(&mut Service)) {
    let mut next = Service::clone(world.state.service(&"s".into()).expect("it is there"));
    next.generation += 1;
    change(&mut next);
    apply(&mut world.state, [put(next)]);
}

fn of_revision(world: &World, number: u64) -> usize {
    world.live().iter().filter(|container| container.revision.number == number).count()
}

#[test]
fn the_new_container_is_ready_before_the_old_drains() {
    let mut world = World::new(&["a"]);
    apply(&mut world.state, [put(service("s", "web", 1))]);
    world.settle();
    changed(&mut world, |_| {});
    let plan = world.cycle();
    assert_eq!((plan.create.len(), plan.changes.len()), (1, 0), "{plan:?}");
    assert_eq!((of_revision(&world, 1), of_revision(&world, 2)), (1, 1));
    assert_eq!(world.plan(), ReconcilePlan::default(), "the new one is not ready");
    let unheard = super::plan(&world.state, |_| Health::Unknown, Timestamp(world.now));
    assert_eq!(unheard, ReconcilePlan::default(), "a new leader has not heard from the node, where the old one serves");
    let new = world.live().into_iter().find(|container| container.revision.number == 2).expect("it was made");
    apply(&mut world.state, [observe(new.id.as_str(), "a", ContainerState::Running, world.now)]);
    let plan = world.cycle();
    assert!(matches!(plan.changes.as_slice(), [Change::Drain { .. }]), "{plan:?}");
    assert_eq!(world.plan(), ReconcilePlan::default(), "nodes confirm, and then it is removed");
    world.settle();
    assert_eq!((of_revision(&world, 1), of_revision(&world, 2), world.reachable()), (0, 1, 1));
}

#[test]
fn a_new_leader_drains_containers_before_stopping_them() {
    let mut world = World::new(&["a"]);
    apply(&mut world.state, [put(service("s", "web", 2))]);
    world.settle();
    let mut web = Service::clone(world.state.service(&"s".into()).expect("it is there"));
    web.spec.mode = Mode::Replicated(1);
    apply(&mut world.state, [put(web)]);
    let plan = plan(&world.state, |_| Health::Unknown, Timestamp(world.now));
    assert!(matches!(plan.changes.as_slice(), [Change::Drain { .. }]), "{plan:?}");
}

#[test]
fn a_superseded_update_keeps_the_proven_revision() {
    let mut world = World::new(&["a"]);
    let mut web = service("s", "web", 1);
    web.spec.update_config.get_or_insert_default().monitor = Some(Duration::from_secs(60).into());
    apply(&mut world.state, [put(web)]);
    world.settle();
    world.now += 100_000;
    changed(&mut world, |_| {});
    world.cycle();
    let second = world.live().into_iter().find(|container| container.revision.number == 2).expect("it was made");
    apply(&mut world.state, [observe(second.id.as_str(), "a", ContainerState::Running, world.now)]);
    changed(&mut world, |_| {});
    let plan = world.cycle();
    assert_eq!(plan.changes, [Change::Drain { id: second.id.clone() }], "it has been ready for a moment only");
    assert_eq!(of_revision(&world, 1), 1);
}

#[test]
fn a_failing_update_keeps_serving_containers() {
    for (condition, tries) in [(RestartCondition::Any, 4), (RestartCondition::Never, 1)] {
        let mut world = World::new(&["a"]);
        let mut web = service("s", "web", 2);
        web.spec.restart.set_condition(condition);
        apply(&mut world.state, [put(web)]);
        world.settle();
        changed(&mut world, |_| {});
        for _ in 0..tries {
            world.cycle();
            let new = world.live().into_iter().find(|container| container.revision.number == 2).expect("it was made");
            world.fail(&new.id);
            assert_eq!(world.cycle().create, [], "not before its time");
            world.now += 400_000;
        }
        assert_eq!(of_revision(&world, 1), 2, "{condition:?}");
        if condition == RestartCondition::Never {
            assert_eq!(world.cycle(), ReconcilePlan::default(), "it is given up, in the other slot too");
        }
        changed(&mut world, |_| {});
        world.settle();
        assert_eq!((of_revision(&world, 1), of_revision(&world, 3)), (0, 2), "the next one does it");
    }
}

#[test]
fn conflicting_containers_are_stopped_first() {
    let port = v1::Port {
        container_port: 80,
        host_port: 80,
        publish_mode: v1::PublishMode::Host.into(),
        ..Default::default()
    };
    let mount = |read_only| v1::Mount {
        r#type: v1::MountType::Bind.into(),
        source: "/srv".to_owned(),
        target: "/data".to_owned(),
        read_only,
        ..Default::default()
    };
    type Shape = Box<dyn Fn(&mut Service)>;
    let shapes: [(Shape, bool); 8] = [
        (Box::new(|_| {}), true),
        (Box::new(move |it| it.spec.ports = vec![port.clone()]), false),
        (Box::new(|it| Arc::make_mut(&mut it.spec.container).set_network(v1::NetworkMode::Host)), false),
        (Box::new(move |it| Arc::make_mut(&mut it.spec.container).mounts = vec![mount(false)]), false),
        (Box::new(move |it| Arc::make_mut(&mut it.spec.container).mounts = vec![mount(true)]), true),
        (
            Box::new(move |it| {
                Arc::make_mut(&mut it.spec.container).mounts = vec![mount(false)];
                it.spec.update_config.get_or_insert_default().set_order(UpdateOrder::StartFirst);
            }),
            true,
        ),
        (Box::new(|it| it.spec.update_config.get_or_insert_default().set_order(UpdateOrder::StopFirst)), false),
        (
            Box::new(|it| {
                Arc::make_mut(&mut it.spec.container).lease = Some(pbjson_types::Duration { seconds: 20, nanos: 0 });
                it.spec.update_config.get_or_insert_default().set_order(UpdateOrder::StartFirst);
            }),
            false,
        ),
    ];
    for (number, (shape, starts_first)) in shapes.iter().enumerate() {
        let mut world = World::new(&["a"]);
        let mut web = service("s", "web", 1);
        shape(&mut web);
        apply(&mut world.state, [put(web)]);
        world.settle();
        changed(&mut world, |_| {});
        let plan = world.cycle();
        assert_eq!((plan.create.len() == 1, plan.changes.is_empty()), (*starts_first, *starts_first), "{number}");
        world.settle();
        assert_eq!((of_revision(&world, 2), world.reachable()), (1, 1), "{number}");
    }
}

#[test]
fn a_briefly_ready_revision_replaces_no_other_containers() {
    let mut world = World::new(&["a", "b"]);
    let mut web = service("s", "web", 3);
    web.spec.update_config = None;
    apply(&mut world.state, [put(web)]);
    world.settle();
    world.now += 60_000;
    changed(&mut world, |_| {});
    // In each attempt, the new container is ready for three seconds and then fails.
    for _ in 0..20 {
        world.cycle();
        let new = world.live().into_iter().find(|it| it.revision.number == 2);
        if let Some((id, node)) = new.and_then(|new| Some((new.id.clone(), new.node.clone()?))) {
            apply(&mut world.state, [observe(id.as_str(), node.as_str(), ContainerState::Running, world.now)]);
            world.cycle();
            world.now += 3_000;
            world.cycle();
            world.fail(&id);
        }
        world.now += 1_000;
        assert_eq!(of_revision(&world, 1), 3, "all of before serve");
    }
    // After failures, a container must be ready for longer before it counts as stable.
    let id = loop {
        world.cycle();
        match world.live().into_iter().find(|it| it.revision.number == 2 && it.node.is_some()) {
            Some(new) => break new.id.clone(),
            None => world.now += 10_000,
        }
    };
    let node = world.state.container(&id).and_then(|new| new.node.clone()).expect("a node");
    apply(&mut world.state, [observe(id.as_str(), node.as_str(), ContainerState::Running, world.now)]);
    for (after, drained) in [(10_000, 0), (25_000, 1)] {
        world.now += after;
        let plan = world.cycle();
        assert_eq!(
            plan.changes.iter().filter(|change| matches!(change, Change::Drain { .. })).count(),
            drained,
            "{plan:?}"
        );
    }
}

#[test]
fn without_room_for_both_the_old_container_stops_first() {
    let mut world = World::new(&["a"]);
    let mut web = service("s", "web", 1);
    web.spec.resources.reservations.cpu_millis = 60_000;
    apply(&mut world.state, [put(web)]);
    world.settle();
    changed(&mut world, |_| {});
    let refuse = |world: &mut World| {
        world.cycle();
        let new = world.live().into_iter().find(|it| it.node.is_none()).expect("it waits");
        let (id, at) = (new.id.clone(), Timestamp(world.now));
        apply(&mut world.state, [Change::Refuse { id, message: "no room".to_owned(), at }]);
        world.cycle()
    };
    let plan = refuse(&mut world);
    assert!(matches!(plan.changes.as_slice(), [Change::Drain { .. }]), "{plan:?}");
    world.settle();
    assert_eq!((of_revision(&world, 1), of_revision(&world, 2)), (0, 1));
    // A container that fits on no node replaces nothing.
    changed(&mut world, |it| it.spec.resources.reservations.cpu_millis = 1_000_000);
    let plan = refuse(&mut world);
    assert_eq!(plan, ReconcilePlan::default());
    assert_eq!(of_revision(&world, 2), 1);
}

/// Like `World::settle`, but also records for each container without a node that it cannot be placed, as the controller
/// does.
fn settle_refusing(world: &mut World) {
    for _ in 0..20 {
        world.cycle();
        let at = Timestamp(world.now);
        let waiting = world.live().into_iter().filter(|it| it.node.is_none());
        let refusals: Vec<_> =
            waiting.map(|it| Change::Refuse { id: it.id.clone(), message: "no room".to_owned(), at }).collect();
        apply(&mut world.state, refusals);
        world.agents_obey();
    }
}

#[test]
fn the_only_node_is_drained_of_all_its_containers() {
    let mut world = World::new(&["a"]);
    apply(&mut world.state, [put(service("s", "web", 3))]);
    world.settle();
    apply(&mut world.state, [set("a", Availability::Drained)]);
    settle_refusing(&mut world);
    assert_eq!((world.reachable(), world.live().len()), (0, 3), "they wait for a node");
    apply(&mut world.state, [set("a", Availability::Active)]);
    world.settle();
    assert_eq!(world.reachable(), 3);
}

#[test]
fn a_down_node_does_not_block_an_update() {
    let mut world = World::new(&["a", "b", "c"]);
    let mut web = service("s", "web", 3);
    web.spec.resources.reservations.cpu_millis = 60_000;
    apply(&mut world.state, [put(web)]);
    world.settle();
    world.down = vec!["c"];
    settle_refusing(&mut world);
    changed(&mut world, |_| {});
    settle_refusing(&mut world);
    assert_eq!(world.reachable(), 2);
    let up = |it: &&Arc<Container>| it.node.as_ref().is_some_and(|node| node.as_str() != "c");
    let numbers: Vec<_> = world.live().iter().filter(up).map(|it| it.revision.number).collect();
    assert_eq!(numbers, [2, 2]);
}

#[test]
fn updates_without_spare_capacity_still_wait_for_stability() {
    let mut world = World::new(&["a", "b", "c"]);
    let mut web = service("s", "web", 3);
    web.spec.resources.reservations.cpu_millis = 60_000;
    web.spec.update_config.get_or_insert_default().monitor = Some(Duration::from_secs(5).into());
    apply(&mut world.state, [put(web)]);
    settle_refusing(&mut world);
    world.down = vec!["c"];
    settle_refusing(&mut world);
    changed(&mut world, |_| {});
    settle_refusing(&mut world);
    let serving = |world: &World, number| {
        let live = world.live();
        let is_up = |it: &&Arc<Container>| it.node.as_ref().is_some_and(|node| world.health(node) == Health::Ready);
        live.iter().filter(is_up).filter(|it| it.revision.number == number).count()
    };
    assert_eq!((serving(&world, 1), serving(&world, 2)), (1, 1));
    world.now += 5_000;
    settle_refusing(&mut world);
    assert_eq!((serving(&world, 1), serving(&world, 2)), (0, 2));
}

#[test]
fn nodes_drain_even_if_a_new_revision_is_unschedulable() {
    let mut world = World::new(&["a", "b"]);
    apply(&mut world.state, [put(service("s", "web", 2))]);
    world.settle();
    changed(&mut world, |it| it.spec.resources.reservations.cpu_millis = 1_000_000);
    settle_refusing(&mut world);
    assert_eq!(of_revision(&world, 1), 2, "it replaces nothing");
    for (node, left) in [("b", 1), ("a", 0)] {
        apply(&mut world.state, [set(node, Availability::Drained)]);
        settle_refusing(&mut world);
        assert_eq!(of_revision(&world, 1), left, "{node}");
    }
}

#[test]
fn a_full_node_does_not_block_global_updates() {
    let mut world = World::new(&["a", "b"]);
    apply(&mut world.state, [Change::PutNode(Box::new(node("0", 10, 1 << 40)))]);
    let mut agent = service("s", "agent", 1);
    agent.spec.mode = Mode::Global;
    agent.spec.resources.reservations.cpu_millis = 100;
    apply(&mut world.state, [put(agent)]);
    settle_refusing(&mut world);
    changed(&mut world, |_| {});
    settle_refusing(&mut world);
    assert_eq!((of_revision(&world, 1), world.reachable()), (0, 2));
}
