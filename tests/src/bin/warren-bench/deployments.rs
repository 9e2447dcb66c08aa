//! Benchmark of how long a rolling update takes on one node, from the command until it returns. Warren's service is under
//! load. Swarm's is not, because it needs the kernel's IPVS to balance a port over replicas.

use std::time::{Duration, Instant};

use warren_tests::{Cli as _, Docker, Server, ServiceClients, World};

use crate::updates::swarm_server;

const REPLICAS: u32 = 10;
const RUNS: usize = 3;
/// Pause between a client's requests.
const PAUSE: Duration = Duration::from_millis(20);
/// Each kind of update, with Warren's settings and Swarm's `--update-parallelism`.
const KINDS: [(&str, &str, &str); 2] =
    [("one at a time", "", "1"), ("all at once", "  updateConfig: {maxSurge: 100%}\n", "0")];

pub(crate) fn measure() {
    println!("update of {REPLICAS} replicas, new containers first; median of {RUNS}");
    println!("| | Warren | failed requests | Docker Swarm | Warren / Swarm |\n|---|---|---|---|---|");
    for (kind, settings, parallelism) in KINDS {
        let ((own, failed, requests), theirs) = (warren(settings), swarm(parallelism));
        println!("| {kind} | {own:.1} s | {failed} of {requests} | {theirs:.1} s | {:.2} |", own / theirs);
        assert_eq!(failed, 0, "requests have failed");
    }
    println!();
}

/// Returns the median time of updates to a new value of a variable, in seconds.
fn timed(update: impl Fn(&str)) -> f64 {
    let mut times: [Duration; RUNS] = std::array::from_fn(|run| {
        let began = Instant::now();
        update(&format!("VERSION={}", run + 2));
        began.elapsed()
    });
    times.sort_unstable();
    times[RUNS / 2].as_secs_f64()
}

/// Returns the seconds of an update, and the numbers of failed and of all requests.
fn warren(settings: &'static str) -> (f64, usize, usize) {
    let world = World::with_warren("bench-deployments");
    let server = Server { delay_ms: 0, more: settings, ..Server::new(REPLICAS) };
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
    let load = ServiceClients::start(&world, &server, PAUSE);
    let took =
        timed(|variable| drop(world.warren(&["service", "update", "api", "--env", variable, "--wait"]).succeeded()));
    let outcomes = load.stop();
    let failed = outcomes.iter().flat_map(|(_, outcome)| outcome.failed.values()).sum();
    (took, failed, outcomes.iter().map(|(_, outcome)| outcome.requests).sum())
}

fn swarm(parallelism: &str) -> f64 {
    let world = World::with_containerd("bench-deployments-docker");
    let docker = Docker::start(&world, &[]);
    let (replicas, parallelism) = (format!("--replicas={REPLICAS}"), format!("--update-parallelism={parallelism}"));
    swarm_server(&docker, &[&replicas, &parallelism, "--update-order=start-first", "--env=DELAY_MS=0"]);
    let took =
        timed(|variable| drop(docker.run(&["service", "update", "--quiet", "--env-add", variable, "api"]).succeeded()));
    let _ = docker.run(&["swarm", "leave", "--force"]);
    took
}
