//! The next container is made ready while the old one serves, and starts when that has ended.

use rustix::process::Signal;
use warren_tests::{Registry, RegistryOptions};

use super::*;

/// Returns a cluster with a registry, which has the image `app:2` with a layer that the node lacks, and its digest.
pub(super) fn with_registry(name: &str) -> (World, Registry, String) {
    let mut world = World::with_containerd(name);
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    let empty_tar = [vec![0; 1024]];
    let _ = registry.push_with(&world.path("demo.tar"), "app", "2", &empty_tar, |_| {});
    let layer = registry.put_blob("app", &empty_tar[0]);
    registry.start_warren(&mut world);
    (world, registry, layer)
}

fn await_container(world: &World, what: &str) {
    until(what, || world.warren_line("service ps shop/app").succeeded().contains(what).then_some(()));
}

#[test]
fn the_old_container_serves_during_a_pull() {
    let (world, registry, _) = with_registry("one-pull");
    let shop = Shop::open(&world, "", Release::new(1));
    let clients = [INGRESS, PUBLISHED].map(visitors);

    // The manager needs the registry first.
    let agent = world.agent.as_ref().expect("it runs");
    agent.signal(Signal::STOP);
    let _ = world.warren_line(&format!("service update shop/app --image {}/app:2", registry.host)).succeeded();
    registry.pause();
    agent.signal(Signal::CONT);
    await_container(&world, "pulling");
    clients.iter().for_each(|visitors| await_answers(visitors, 50));
    assert_eq!(shop.log(), ["start 1"]);

    registry.resume();
    let _ = world.warren_line("service wait shop/app").succeeded();
    clients.into_iter().for_each(assert_none_failed);
    assert_eq!(shop.log(), ["start 1", "stop 1", "start 1"]);
}

#[test]
fn the_old_container_stays_if_the_next_one_cannot_be_pulled_created_or_placed() {
    let (world, registry, layer) = with_registry("one-unprepared");
    let mut shop = Shop::open(&world, "", Release::new(1));
    let clients = visitors(INGRESS);

    std::fs::write(registry.blob(&layer), "damaged").expect("writable");
    let pull = world.warren_line(&format!("service update shop/app --image {}/app:2 --wait", registry.host));
    assert!(pull.code == 1 && pull.stderr.contains("rolled back"), "{pull:?}");

    shop.rewrite("user: nobody-at-all");
    assert!(shop.up(Release::new(2), "--wait").failed(1).contains("rolled back"));

    shop.rewrite("mem_reservation: 900g\n    x-warren: {update_config: {progress_deadline: 10s}}");
    let _ = shop.up(Release::new(3), "--wait").failed(1);

    assert_none_failed(clients);
    assert_eq!(shop.log(), ["start 1"]);
}

#[test]
fn a_prepared_container_does_not_start_beside_the_old_one_when_the_agent_restarts() {
    let mut world = World::with_warren("one-agent");
    let more = "x-warren: {drain_delay: 1h}";
    let _ = Shop::open(&world, more, Release::new(1)).up(Release::new(2), "--detach").succeeded();
    await_container(&world, "draining");

    world.agent.take().expect("it runs").kill();
    world.start_agent(&[]);
    world.wait_ready();
    await_container(&world, "waits for the previous container to end");
    let _ = world.warren_line("service update shop/app --drain-delay 0s").succeeded();
    until("the next one serves", || (visit(INGRESS).body == "2").then_some(()));
    let shop = Shop { project: Project::new(&world, ""), world: &world };
    assert_eq!(shop.log(), ["start 1", "stop 1", "start 2"]);
}
