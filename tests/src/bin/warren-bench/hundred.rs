//! Benchmark of a service with a hundred replicas, from its creation until all are healthy: Warren against Docker Swarm
//! on the same machine, in turns, with the same image, command and health check.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use warren_tests::{Cli as _, Docker, World, image_name, until_within};

use crate::{SCRIPT, median};

const REPLICAS: &str = "100";
const ROUNDS: usize = 3;
const MAX_WAIT: Duration = Duration::from_secs(300);
/// Pause between two polls, on both sides. Each poll runs a program, which takes CPU time from what is measured.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Polls until all replicas are healthy. The growing pauses of `until_within` would add up to a second to the result.
fn wait_until_healthy(count_healthy: impl Fn() -> usize) {
    let began = Instant::now();
    while count_healthy().to_string() != REPLICAS {
        assert!(began.elapsed() < MAX_WAIT, "never within {MAX_WAIT:?}: all are healthy");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns Warren's time in seconds, with this OCI runtime.
fn warren(runtime: &str) -> f64 {
    let mut world = World::with_containerd("bench-100");
    world.start_manager();
    world.start_agent(&["--oci-runtime", runtime]);
    world.wait_ready();
    let began = Instant::now();
    let create = ["service", "create", "web", "--image", image_name(), "--replicas", REPLICAS];
    let health = ["--health", "exec:true", "--health-interval", "1s"];
    let command = ["--", "sh", "-c", SCRIPT];
    let _ = world.warren(&[&create[..], &health, &command].concat()).succeeded();
    wait_until_healthy(|| {
        let containers = world.containers("web");
        containers.iter().filter(|container| container["status"]["health"] == "HEALTH_HEALTHY").count()
    });
    let took = began.elapsed().as_secs_f64();
    let _ = world.warren(&["service", "rm", "web", "--wait", "--timeout", "300"]).succeeded();
    took
}

/// Returns Docker Swarm's time in seconds.
fn docker() -> f64 {
    let world = World::with_containerd("bench-docker");
    let docker = Docker::start(&world, &[]);
    let _ = docker.run(&["swarm", "init", "--advertise-addr", "127.0.0.1"]).succeeded();
    let began = Instant::now();
    let create = ["service", "create", "--name", "web", "--replicas", REPLICAS, "--detach", "--no-resolve-image"];
    let health = ["--health-cmd", "true", "--health-interval", "1s"];
    let _ = docker.run(&[&create[..], &health, &[image_name(), "sh", "-c", SCRIPT]].concat()).succeeded();
    wait_until_healthy(|| docker.run(&["ps", "--quiet", "--filter", "health=healthy"]).succeeded().lines().count());
    let took = began.elapsed().as_secs_f64();
    let _ = docker.run(&["service", "rm", "web"]).succeeded();
    until_within(MAX_WAIT, "all are gone", || {
        docker.run(&["ps", "--all", "--quiet"]).succeeded().trim().is_empty().then_some(())
    });
    let _ = docker.run(&["swarm", "leave", "--force"]);
    took
}

pub(crate) fn measure() {
    compare("runc");
    if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        compare("crun");
    } else {
        println!("crun: SKIPPED, it refuses hybrid cgroups\n");
    }
}

/// Compares Warren with this OCI runtime to Docker with runc.
fn compare(runtime: &str) {
    let rounds: Vec<_> = (0..ROUNDS).map(|_| (warren(runtime), docker())).collect();
    println!("{REPLICAS} containers of one service on one node, from its creation to all healthy, in turns");
    for (warren, docker) in &rounds {
        println!("  warren service create, {runtime} {warren:5.1} s    docker service create {docker:5.1} s");
    }
    let mut ratios: Vec<_> = rounds.iter().map(|(warren, docker)| warren / docker).collect();
    println!("  median of the ratios: {:.2} of docker (goal: 0.25)\n", median(&mut ratios));
}
