//! Benchmark of how long a rolling update takes on one node, from the command until it returns. Warren's service is under
//! load. Swarm's is not, because it needs the kernel's IPVS to balance a port over replicas.

use std::time::{Duration, Instant};

use warren_tests::{Cli as _, Connections, Docker, Server, ServiceClients, World};

use crate::{
    report::{Report, Table, count, ratio},
    section::Section,
    updates::swarm_server,
};

pub(crate) const SECTION: Section = Section {
    name: "deployments",
    measure,
    programs: &["containerd", "dockerd"],
    keys: &["deployments"],
    headline: Some("update 10 replicas one at a time; all at once"),
};

const REPLICAS: u32 = 10;
const RUNS: usize = 3;
/// Pause between a client's requests.
const PAUSE: Duration = Duration::from_millis(20);
/// Each kind of update, with Warren's settings and Swarm's `--update-parallelism`.
const KINDS: [(&str, &str, &str); 2] =
    [("one at a time", "", "1"), ("all at once", "  updateConfig: {maxSurge: 100%}\n", "0")];

fn measure() -> Report {
    let title = format!("{REPLICAS} replicas, median of {RUNS}");
    let mut table = Table::new("deployments", &title, &["Warren", "failed requests", "Docker Swarm", "ratio"]);
    let mut own_times = Vec::new();
    let mut swarm_times = Vec::new();
    for (kind, settings, parallelism) in KINDS {
        let theirs = swarm(parallelism);
        let mut row = |label: &str, connections: &[Connections]| {
            let (own, failed, requests) = warren(settings, connections);
            assert_eq!(failed, 0, "some of {requests} requests have failed in updates {label}, of {own:.1} s each");
            let failures =
                if connections.is_empty() { String::new() } else { format!("{failed} of {}", count(requests as f64)) };
            table.row(label, [format!("{own:.1} s"), failures, format!("{theirs:.1} s"), ratio(own, theirs)]);
            own
        };
        let own = row(kind, &[Connections::New, Connections::Kept]);
        row(&format!("{kind}, if no client keeps its connection"), &[Connections::New]);
        row(&format!("{kind}, without traffic"), &[]);

        own_times.push(format!("{own:.1} s"));
        swarm_times.push(format!("{theirs:.1} s"));
    }
    Report::new([table]).with_headline(own_times.join("; "), format!("Docker Swarm: {}", swarm_times.join("; ")))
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
fn warren(settings: &'static str, connections: &[Connections]) -> (f64, usize, usize) {
    let world = World::with_warren("bench-deployments");
    let server = Server { delay_ms: 0, more: settings, ..Server::new(REPLICAS) };
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
    let load = ServiceClients::with_connections(&world, &server, PAUSE, connections);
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
