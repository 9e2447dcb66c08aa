//! What commands report while nodes, managers or containers fail.

use rustix::process::Signal;
use serde_json::Value;
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, Output, World,
    cluster::{Manager, found, leader},
    image_name, start_two_nodes, until,
};

/// Repeats a command until it prints these words.
fn until_printed(world: &World, line: &str, words: &str) -> Output {
    until(words, || Some(world.warren_line(line)).filter(|output| output.stdout.contains(words)))
}

/// Applies a service `web` of three replicas that run a script, and waits for it. `more` is added to its spec.
fn apply_web(world: &World, script: &str, more: &str) -> Output {
    let spec = format!("image: {}, replicas: 3, command: [sh, -c, {script:?}], {more}", image_name());
    let manifest = format!("apiVersion: warren.io/v1\nkind: Service\nmetadata: {{name: web}}\nspec: {{{spec}}}\n");
    world.apply(&manifest, &["--wait", "--timeout", "100"])
}

#[test]
fn a_node_that_is_down_is_named_and_not_waited_for() {
    let (world, _other, second) = start_two_nodes("status-down", &[]);
    let script = format!("echo hello; {EXIT_ON_SIGTERM}");
    let _ = apply_web(&world, &script, "").succeeded();
    world.create("bound", 1, &["--constraint", "node.hostname==node-2"], &script);
    // Its session stays open, like that of a machine without power.
    second.signal(Signal::STOP);
    let _ = until_printed(&world, "node ls", "down");

    let logs = world.warren_line("service logs web");
    assert!(logs.stdout.contains("@node-1 ") && logs.stdout.contains("hello"), "{logs:?}");
    let said = logs.failed(4);
    assert!(said.contains("logs of web-") && said.contains("on node node-2: the node is down"), "{said}");
    let said = world.warren_line("container exec bound-1 true").failed(4);
    assert!(said.contains("container bound-1 on node node-2: the node is down"), "{said}");
    let said = world.warren_line("container stats bound-1 --once").failed(4);
    assert!(said.contains("node node-2 is down"), "{said}");
    let said = world.warren_line("service wait bound --timeout 1").failed(1);
    assert!(said.contains("(0 of 1 containers ready): bound-1 is on node-2, which is down"), "{said}");

    let _ = apply_web(&world, &script, "").succeeded();
    let _ = world.warren_line("service wait web --timeout 100").succeeded();
    let listed = world.warren_line("service ps web").succeeded();
    assert!(listed.contains("running (node down)") && !listed.contains("stopping"), "{listed}");
    let _ = world.warren_line("service scale web 1 --wait").succeeded();
    let _ = world.warren_line("service restart web --wait").succeeded();
    let drained = world.warren_line("node drain node-2 --wait");
    assert!(drained.stderr.contains("node-2 is down, and may still run bound-1, web-"), "{drained:?}");
    assert_eq!(drained.succeeded(), "node-2 drained\n");
    second.kill();
}

#[test]
fn health_is_unknown_until_nodes_are_heard_from() {
    let mut world = World::with_warren("status-unknown");
    world.create("web", 1, &[], EXIT_ON_SIGTERM);
    world.manager.take().expect("it runs").kill();
    world.agent.take().expect("it runs").kill();
    world.start_manager();
    let health = world.warren_line("cluster health");
    let unknown = health.stdout.lines().filter(|line| line.contains(" unknown "));
    let unknown: Vec<_> = unknown.filter_map(|line| line.split(' ').next()).collect();
    assert_eq!((health.code, unknown), (1, vec!["nodes", "services"]), "{health:?}");
    for (line, words) in [("service ls", "0/1 (1 unknown)"), ("service ps web", "running (node unknown)")] {
        let listed = world.warren_line(line).succeeded();
        assert!(listed.contains(words), "{listed}");
    }
    let said = world.warren_line("service wait web --timeout 1").failed(1);
    assert!(said.contains("web-1 is on node-1, which has not been heard from yet"), "{said}");
    world.start_agent(&[]);
    until("all is well", || (world.warren_line("cluster health").code == 0).then_some(()));
}

#[test]
fn a_job_that_succeeds_at_its_second_attempt_is_healthy() {
    let world = World::with_warren("status-job");
    let _ = world.warren_line("volume create data").succeeded();
    let options = ["--restart", "on-failure", "--mount", "type=volume,source=data,target=/data"];
    world.create("job", 1, &options, "test -e /data/tried || { touch /data/tried; exit 1; }");
    let _ = world.warren_line("service wait job --timeout 100").succeeded();
    assert_eq!(world.containers("job").len(), 2);
    let health = world.warren_line("cluster health").succeeded();
    assert!(health.contains("1 of 1 have all their containers"), "{health}");
}

#[test]
fn a_failing_update_shows_the_old_containers_and_the_output_of_the_new() {
    let world = World::with_warren("status-update");
    let _ = apply_web(&world, EXIT_ON_SIGTERM, "").succeeded();
    let said = apply_web(&world, "echo no database >&2; exit 3", "restartPolicy: {delay: 10m}").failed(1);
    for words in [
        "(0 of 3 new containers ready, 3 old ones still serve): the next attempt comes after the timeout",
        "last output of web-1:\n  no database",
    ] {
        assert!(said.contains(words), "{said}");
    }
    let _ = until_printed(&world, "why web", "last output:\n     no database");
}

#[test]
fn a_drain_names_what_cannot_move_before_it_stops_it() {
    let (world, _other, _second) = start_two_nodes("status-drain", &[]);
    let _ = world.warren_line("node cordon node-2").succeeded();
    let _ = world.warren_line("volume create data").succeeded();
    world.create("db", 1, &["--mount", "type=volume,source=data,target=/data"], EXIT_ON_SIGTERM);
    world.create("web", 1, &[], EXIT_ON_SIGTERM);
    let _ = world.warren_line("node uncordon node-2").succeeded();
    let drained = world.warren_line("node drain node-1 --wait");
    assert_eq!(drained.stderr, "warning: the drain stops db-1, which cannot move: its volume data is on this node\n");
    assert_eq!(drained.succeeded(), "node-1 drained\n");
    let planned = world.warren_line("node drain node-2 --dry-run");
    assert!(planned.stderr.contains("web-1, which cannot move: no suitable node"), "{planned:?}");
    assert_eq!(world.warren_line("node ls").succeeded().matches("drained").count(), 1);
}

#[test]
fn commands_wait_for_an_election() {
    let world = World::empty("status-election");
    // The elections of this profile are long enough for the command to begin during one.
    let mut managers = ["m1", "m2", "m3"].map(|name| Manager::new(&world, name).with(&["--profile", "edge"]));
    let _ = found(&mut managers);
    let led = leader(&managers);
    managers[led].kill();
    let follower = &managers[(led + 1) % 3];
    let _ = follower.warren(&["volume", "create", "data"]).succeeded();
    let health = follower.warren(&["cluster", "health"]);
    assert!(health.code == 1 && health.stdout.contains("2 of 3 voters answer"), "{health:?}");
}

#[test]
fn many_pending_containers_are_counted_for_people_and_listed_for_programs() {
    let mut world = World::empty("status-pending");
    world.start_manager();
    // The variable makes the lists longer than a page.
    let create = format!("service create web --image {} --replicas 1500 --env A={}", image_name(), "a".repeat(2500));
    let _ = world.warren_line(&create).succeeded();
    let listed = until_printed(&world, "service ps web", "and 500 more that are pending").stdout;
    assert!(listed.contains(" web-1000 ") && !listed.contains(" web-1001 "));
    let told = world.warren_line("why web").succeeded();
    assert!(told.starts_with("web-1 ") && told.ends_with("and 1490 more that are pending\n"), "{told}");
    let all = world.warren_line("service ps web --format json").succeeded();
    let all: Vec<Value> = serde_json::from_str(&all).expect("JSON");
    assert!(all.iter().map(|it| it["slot"].as_u64()).eq((1..=1500).map(Some)));
}
