//! Which containers leave a node that is shutting down.

use super::*;
use crate::drain::has_moving;

/// Whether the only container of a service moves, by the plan and by what its node waits for.
fn moves(nodes: &[&'static str], change: impl FnOnce(&mut Service)) -> bool {
    let mut world = World::new(nodes);
    let mut web = service("s", "web", 1);
    change(&mut web);
    apply(&mut world.state, [put(web)]);
    world.settle();
    let leaving = world.live()[0].node.clone().expect("it runs");
    let standing = |node: &NodeId| match *node == leaving {
        true => Standing { is_shutting_down: true, ..Health::NotReady.into() },
        false => Health::Ready.into(),
    };
    let now = Timestamp(world.now);
    let plan = plan(&world.state, standing, now);
    let is_planned = !plan.create.is_empty() || !plan.changes.is_empty();
    assert_eq!(has_moving(&world.state, &leaving, &standing, now.into()), is_planned);
    is_planned
}

fn mounting(kind: v1::MountType, read_only: bool) -> impl FnOnce(&mut Service) {
    let mount = v1::Mount { r#type: kind.into(), target: "/data".to_owned(), read_only, ..Default::default() };
    move |service| service.spec.container.mounts.push(mount)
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
}
