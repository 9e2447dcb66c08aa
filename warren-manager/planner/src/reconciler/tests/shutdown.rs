//! Which containers leave a node that is shutting down.

use warren_manager_state::Readiness;

use super::*;
use crate::drain::has_moving;

fn shutting_down(leaving: &NodeId) -> impl Fn(&NodeId) -> Standing {
    move |node| match node == leaving {
        true => Standing { is_shutting_down: true, ..Health::NotReady.into() },
        false => Health::Ready.into(),
    }
}

/// Whether the only container of a service moves, by the plan and by what its node waits for.
fn moves(nodes: &[&'static str], change: impl FnOnce(&mut Service)) -> bool {
    let mut world = World::new(nodes);
    let mut web = service("s", "web", 1);
    change(&mut web);
    apply(&mut world.state, [put(web)]);
    world.settle();
    let leaving = world.live()[0].node.clone().expect("it runs");
    let standing = shutting_down(&leaving);
    let now = Timestamp(world.now);
    let plan = plan(&world.state, &standing, now);
    let is_planned = !plan.create.is_empty() || !plan.changes.is_empty();
    assert_eq!(has_moving(&world.state, &leaving, &standing, now.into()), is_planned);
    is_planned
}

fn mounting(kind: v1::MountType, read_only: bool) -> impl FnOnce(&mut Service) {
    let mount = v1::Mount { r#type: kind.into(), target: "/data".to_owned(), read_only, ..Default::default() };
    move |service| Arc::make_mut(&mut service.spec.container).mounts.push(mount)
}

#[test]
fn only_what_has_no_data_and_another_node_moves() {
    assert!(moves(&["a", "b"], |_| {}));
    assert!(moves(&["a", "b"], mounting(v1::MountType::Tmpfs, false)));
    assert!(moves(&["a", "b"], mounting(v1::MountType::Bind, true)));

    assert!(!moves(&["a"], |_| {}));
    assert!(!moves(&["a", "b"], mounting(v1::MountType::Bind, false)));
    assert!(!moves(&["a", "b"], |service| service.spec.mode = Mode::Global));
    assert!(!moves(&["a", "b"], |service| service.spec.lost_after = Some(Duration::from_secs(300).into())));
    assert!(!moves(&["a", "b"], |service| {
        service.spec.update_config.get_or_insert_default().set_order(UpdateOrder::StopFirst);
    }));
}

#[test]
fn a_successor_that_is_still_starting_outlasts_the_container_that_its_node_stops() {
    let mut world = World::new(&["a", "b"]);
    apply(&mut world.state, [put(service("s", "web", 1))]);
    world.settle();
    let old = world.live()[0].clone();
    let leaving = old.node.clone().expect("it runs");
    let other = if leaving.as_str() == "a" { "b" } else { "a" };
    let now = Timestamp(world.now);
    let creation = plan(&world.state, shutting_down(&leaving), now).create.remove(0).change("new".into(), now);
    apply(&mut world.state, [creation, Change::Assign { id: "new".into(), node: other.into(), at: now }]);

    let mut status = Box::new(old.status.clone());
    status.readiness = Some(Readiness { ipv4: false, ipv6: false, message: String::new(), since: now });
    apply(&mut world.state, [Change::Observe { id: old.id.clone(), node: leaving.clone(), status }]);
    assert_eq!(
        plan(&world.state, shutting_down(&leaving), now).changes,
        [Change::RemoveUnready { id: old.id.clone() }]
    );
}
