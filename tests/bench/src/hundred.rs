//! Benchmark of a service with a hundred replicas, from its creation until all are healthy: Warren against Docker Swarm
//! on the same machine, in turns, with the same image, command and health check.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use warren_tests::{Cli as _, Docker, World, image_name, until_within};

use crate::{
    measuring::{SCRIPT, median},
    report::{Report, Table, ratio},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "hundred",
    measure,
    programs: &["containerd", "crun", "dockerd"],
    keys: &["hundred"],
    headline: Some("start 100 containers on one node, until all are healthy"),
};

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

fn measure() -> Report {
    let can_use_crun = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let mut with_runc = Vec::new();
    let mut with_crun = Vec::new();
    let mut by_docker = Vec::new();
    for _ in 0..ROUNDS {
        with_runc.push(warren("runc"));
        by_docker.push(docker());
        if can_use_crun {
            with_crun.push(warren("crun"));
        }
    }

    let own = median(&mut with_runc);
    let swarm = median(&mut by_docker);
    let cells = |mut times: Vec<f64>| {
        let middle = median(&mut times);
        [format!("{middle:.1} s"), format!("{:.1} to {:.1} s", times[0], times[ROUNDS - 1]), ratio(middle, swarm)]
    };

    let title = format!("{REPLICAS} containers until all are healthy, {ROUNDS} rounds");
    let mut table = Table::new("hundred", &title, &["median", "range", "ratio to Docker Swarm"]);
    table.row("`docker service create`", cells(by_docker));
    table.row("`warren service create`", cells(with_runc));
    let label = "the same with `--oci-runtime crun`";
    if can_use_crun {
        table.row(label, cells(with_crun));
    } else {
        table.row(label, ["not measured: crun refuses hybrid cgroups".to_owned()]);
    }
    Report::new([table]).with_headline(format!("{own:.1} s"), format!("Docker Swarm: {swarm:.1} s"))
}
