//! The number of replicas follows the load.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use warren_tests::{Cli as _, Requests, Server, Target, World, until, until_within};

use super::{events, inspect};

fn desired(world: &World, service: &str) -> u64 {
    inspect(world, service)["status"]["desired"].as_u64().unwrap_or(0)
}

#[test]
fn cpu_adds_replicas() {
    let world = World::with_warren("scale-cpu");
    let options = ["--init", "--limit-cpu", "0.1", "--autoscale-max", "2", "--autoscale-cpu", "0.02"];
    world.create("busy", 1, &options, "while :; do :; done");

    until("it has two", || (inspect(&world, "busy")["status"]["ready"] == 2).then_some(()));
    let why = world.warren_line("why busy").succeeded();
    assert!(why.contains("busy: scaled from 1 to 2: 0.") && why.contains("cores, target 0.02 for each"), "{why}");
}

#[test]
fn the_count_outlasts_apply_and_rollback_and_scale_says_what_it_does() {
    let world = World::with_warren("scale-kept");
    let more = "  autoscale: {max: 3, requestsPerSecond: 100}\n";
    let server = Server { delay_ms: 0, more, ..Server::new(1) };
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();

    let scaled = world.warren_line("service scale api 2 --wait");
    assert!(scaled.code == 0 && scaled.stderr.contains("autoscaling goes on from there: 1 to 3"), "{scaled:?}");
    let refusal = world.warren_line("service scale api 4").failed(1);
    assert!(refusal.contains("autoscaled between 1 and 3"), "{refusal}");

    assert!(world.apply(&server.manifest(), &[]).succeeded().contains("unchanged"));
    let _ = world.apply(&Server { version: 2, ..server }.manifest(), &["--wait"]).succeeded();
    let _ = world.warren_line("service rollback api --wait").succeeded();
    let _ = world.warren_line("stack rollback default --wait").succeeded();
    assert_eq!(desired(&world, "api"), 2);
    assert_eq!(events(&world, "service.scaled", "api"), ["scaled from 1 to 2: on request"]);

    let _ = world.warren_line("service update api --reset autoscale --wait").succeeded();
    assert_eq!(desired(&world, "api"), 1);
}

#[test]
fn a_tenfold_load_is_followed_up_and_down_without_oscillation() {
    let world = World::with_warren("scale-tenfold");
    let more = "  autoscale: {max: 12, requestsPerSecond: 15}\n";
    let server = Server { delay_ms: 500, more, ..Server::new(1) };
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
    let target = Target::Address(SocketAddr::from(([127, 0, 0, 1], server.port)));
    // Each makes almost 10 requests per second.
    let clients = |count| Requests::start(&target, false, count, Duration::from_millis(100));
    let base = clients(1);
    until("the load is steady", || (base.answered() > 200).then_some(()));
    assert_eq!(desired(&world, "api"), 1);

    let (crowd, began) = (clients(9), Instant::now());
    until("it has enough replicas", || (desired(&world, "api") >= 6).then_some(()));
    eprintln!("scaled up after {:?}", began.elapsed());
    until("the crowd has stayed for a while", || (crowd.answered() > 4000).then_some(()));
    let crowd = crowd.stop();
    until_within(Duration::from_secs(600), "it is back", || (desired(&world, "api") == 1).then_some(()));
    until("the others have ended", || (world.tasks().len() == 1).then_some(()));

    let changes = events(&world, "service.scaled", "api");
    let count = |change: &String| change.split([' ', ':']).nth(4).and_then(|to| to.parse().ok()).expect("a number");
    let counts: Vec<u32> = changes.iter().map(count).collect();
    let peak = counts.iter().max().expect("a change");
    let (up, down) = counts.split_at(counts.iter().position(|count| count == peak).expect("it is there"));
    assert!(*peak <= 7 && up.is_sorted() && down.iter().rev().is_sorted(), "{changes:#?}");
    for outcome in [crowd, base.stop()] {
        assert!(outcome.failed.is_empty(), "{outcome:?}");
    }
}

#[test]
fn a_worker_that_finishes_its_job_does_not_hold_up_the_next_replica() {
    let world = World::with_warren("scale-lingering");
    world.create("worker", 2, &["--stop-timeout", "10m"], "trap '' TERM; sleep 6000");
    let _ = world.warren_line("service scale worker 1").succeeded();
    until("one is stopping", || {
        world.containers("worker").iter().any(|it| it["desiredState"] == "CONTAINER_STATE_REMOVED").then_some(())
    });

    let _ = world.warren_line("service scale worker 2").succeeded();
    until("two run beside it", || (world.tasks().len() == 3).then_some(()));
}
