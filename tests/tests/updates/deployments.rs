//! Rolling deployments keep their bounds, give up at their deadline, and can be paused.

use std::collections::BTreeSet;

use serde_json::Value;
use warren_tests::{Cli as _, Inside, Server, World, until};

fn start(world: &World, replicas: u32, more: &'static str) -> Server {
    let server = Server { more, delay_ms: 100, ..Server::new(replicas) };
    let _ = world.apply(&server.manifest(), &[]).succeeded();
    until("it is ready", || (ready(&world.containers("api"), "1").len() == replicas as usize).then_some(()));
    server
}

/// Returns the ids of the containers of a revision that get requests.
fn ready(containers: &[Value], revision: &str) -> BTreeSet<String> {
    let stays = |it: &&Value| it["desiredState"] == "CONTAINER_STATE_RUNNING" && it["revision"] == revision;
    let ready = containers.iter().filter(runs).filter(stays).filter(|it| it["status"]["readiness"]["ipv4"] == true);
    ready.map(|it| it["id"].as_str().expect("an id").to_owned()).collect()
}

fn runs(container: &&Value) -> bool {
    container["status"]["state"] == "CONTAINER_STATE_RUNNING"
}

fn is_in_phase(world: &World, server: &Server, phase: &str) -> Option<()> {
    (server.inspect(world)["deployment"]["phase"] == format!("DEPLOYMENT_PHASE_{phase}")).then_some(())
}

fn events(world: &World) -> Vec<String> {
    let listed = world.warren(&["events"]).succeeded();
    listed.split_whitespace().filter_map(|word| word.strip_prefix("deployment.")).map(str::to_owned).collect()
}

#[test]
fn an_update_uses_its_surge_and_no_more() {
    let world = World::with_warren("surge");
    let server = Server { version: 2, ..start(&world, 5, "  updateConfig: {maxSurge: 25%}\n") };
    let _ = world.apply(&server.manifest(), &[]).succeeded();
    let mut most = 0;
    until("it has succeeded", || {
        let all = world.containers("api");
        most = most.max(all.iter().filter(runs).count());
        assert!(ready(&all, "1").len() + ready(&all, "2").len() >= 5, "{all:?}");
        is_in_phase(&world, &server, "SUCCEEDED")
    });
    let all = world.containers("api");
    assert_eq!((most, all.iter().filter(runs).count(), ready(&all, "2").len()), (7, 5, 5));
    assert_eq!(events(&world), ["started", "succeeded"]);
}

#[test]
fn an_update_that_stays_pending_is_rolled_back_at_its_deadline() {
    let world = World::with_warren("deadline");
    let more = "  constraints: [node.hostname==absent]\n  updateConfig: {progressDeadline: 3s, onFailure: rollback}\n";
    let server = Server { version: 2, more, ..start(&world, 2, "") };
    let before = ready(&world.containers("api"), "1");
    let why = world.apply(&server.manifest(), &["--wait"]).failed(1);
    assert!(why.contains("rolled back: no progress for 3s (a new container is pending: "), "{why}");
    until("the rollback has ended", || is_in_phase(&world, &server, "SUCCEEDED"));
    assert_eq!(ready(&world.containers("api"), "3"), before);
    assert_eq!(events(&world), ["started", "failed", "rolled_back", "started", "succeeded"]);
}

#[test]
fn a_constraint_that_no_node_meets_leaves_the_only_container_serving() {
    let world = World::with_warren("constraint-typo");
    let _ = world.warren_line("volume create data").succeeded();
    let rolls_back = ["--on-failure=rollback", "--progress-deadline=3s"];
    world.create("web", 1, &[&["--mount=data:/data", "--init"], &rolls_back[..]].concat(), "sleep 600");
    let before = Inside::only(&world, "web").pid;

    for typo in ["node.hostname==node-11", "node.labels.zone==eu"] {
        let why = world.warren_line(&format!("service update web --constraint {typo} --wait --timeout 30")).failed(1);
        assert!(why.contains("rolled back: no progress") && why.contains(typo), "{why}");
        assert_eq!(Inside::only(&world, "web").pid, before);
    }
}

#[test]
fn a_paused_update_restarts_old_containers_as_they_were() {
    let world = World::with_warren("pause");
    let server = Server { version: 2, ..start(&world, 2, "  updateConfig: {monitor: 10m}\n") };
    let _ = world.apply(&server.manifest(), &[]).succeeded();
    until("the first is watched", || is_in_phase(&world, &server, "WATCHING"));
    let _ = world.warren(&["service", "pause", "api"]).succeeded();
    // Only the pause holds it from now on.
    let server = Server { more: "  updateConfig: {monitor: 0s}\n", ..server };
    let _ = world.apply(&server.manifest(), &[]).succeeded();
    let before = ready(&world.containers("api"), "1");
    let _ = world.warren(&["container", "kill", "-s", "KILL", "api-2"]).succeeded();
    until("another old one is ready", || {
        let old = ready(&world.containers("api"), "1");
        (old.len() == 2 && old != before).then_some(())
    });
    assert_eq!(ready(&world.containers("api"), "2").len(), 1);
    let _ = world.warren(&["service", "resume", "api"]).succeeded();
    until("it has succeeded", || is_in_phase(&world, &server, "SUCCEEDED"));
    assert_eq!(events(&world), ["started", "paused", "resumed", "succeeded"]);
}
