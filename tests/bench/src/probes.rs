//! Benchmark of what all probes together cost the applications of a node, where they run most often: for each new TCP
//! connection, for each segment, and at each context switch.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    process::Command,
    thread,
    time::Instant,
};

use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
use warren_agent_probes::Maps;
use warren_tests::{Inside, Process, Workload, World, until};

use crate::{
    measuring::{median, percentile},
    observe::{cgroup, in_cgroup},
    report::{Report, Table, per_second},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "probes",
    measure,
    programs: &["containerd", "nginx", "ab", "h2load", "redis-server", "redis-benchmark"],
    keys: &["probes", "probes-time"],
    headline: None,
};

/// Many short rounds, because a virtual machine's speed changes by more than the probes cost.
const ROUNDS: usize = 11;
const REQUESTS: u32 = 10_000;
const ROUND_TRIPS: u32 = 50_000;
const BULK_MIB: u32 = 1024;
const NGINX: &str = "daemon off; master_process off; pid nginx.pid; error_log stderr; events {} \
                     http { access_log off; server { listen 8000; return 200 ok; } \
                     server { listen 8002 http2; keepalive_requests 100000; return 200 ok; } }";
const CALLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../drivers/calls.py");

fn measure() -> Report {
    let mut world = World::with_warren("bench-probes");
    let [client, server] = ["client", "server"].map(|name| Inside::of(&world, name, &[]));
    let url = format!("http://{}:8000/", server.addresses[0]);
    fs::write(world.path("nginx.conf"), NGINX).expect("writable");
    let _nginx = start(&world, &server, &["nginx", "-c", "nginx.conf", "-p", "."]);
    let _redis = start(&world, &server, &["redis-server", "--save", "", "--protected-mode", "no"]);
    until("nginx answers", || (client.enter(&["curl", "--silent", "--noproxy", "*", &url]) == "ok").then_some(()));

    let (mut with, mut without) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        // Each goes first in every other round.
        for has_probes in [round % 2 == 0, round % 2 == 1] {
            restart_agent(&mut world, has_probes);
            let rates = in_cgroup(&cgroup(client.pid), || {
                [
                    requests(&client, &[&url]),
                    requests(&client, &["-k", &url]),
                    commands(&client, &server),
                    bulk(&client, &server),
                    switches(),
                ]
            });
            if has_probes {
                assert_measured(&world);
                with.push(rates);
            } else {
                without.push(rates);
            }
        }
    }

    let title = format!("{ROUNDS} pairs of rounds");
    let mut table = Table::new("probes", &title, &["without probes", "with them, median ratio", "quartiles"]);
    let loads = [
        "requests to nginx, a new connection each",
        "requests to nginx on kept connections",
        "commands to Redis from 50 clients",
        "MiB of one bulk transfer",
        "context switches over a pipe",
    ];
    for (at, load) in loads.into_iter().enumerate() {
        let mut ratios: Vec<_> = with.iter().zip(&without).map(|(with, without)| with[at] / without[at]).collect();
        let [low, ratio, high] = [25, 50, 75].map(|percent| percentile(&mut ratios, percent));
        let rate = median(&mut without.iter().map(|rates| rates[at]).collect::<Vec<_>>());
        table.row(load, [per_second(rate), format!("{ratio:.2}"), format!("{low:.2} to {high:.2}")]);
    }

    restart_agent(&mut world, true);
    let _grpc = start(&world, &server, &["/usr/bin/python3", CALLS, "serve", "7000"]);
    Report::new([table, time_in_programs(&world, &client, &server.addresses[0])])
}

/// Measures the time that the programs take for one request, by the kernel's statistics.
fn time_in_programs(world: &World, client: &Inside, server: &str) -> Table {
    let title = "one of 16 requests at once, at client and server together";
    let mut table = Table::new("probes-time", title, &["in all programs", "in those for requests"]);
    let Ok(_statistics) = aya::sys::enable_stats(aya::sys::Stats::RunTime) else {
        table.row("the kernel keeps no statistics", ["-", "-"].map(str::to_owned));
        return table;
    };
    let count = &REQUESTS.to_string();
    let loads: [(_, &[&str]); 3] = [
        ("HTTP/1 to nginx", &["ab", "-qk", "-c", "16", "-n", count, &format!("http://{server}:8000/")]),
        ("HTTP/2 to nginx", &["h2load", "-m", "16", "-n", count, &format!("http://{server}:8002/")]),
        ("gRPC with grpcio", &["/usr/bin/python3", CALLS, &format!("{server}:7000"), "ok", count, "16"]),
    ];
    let seconds = || {
        let metrics = world.agent_metrics();
        ["program=", "program=\"request_"].map(|programs| metrics.sum("warren_probe_run_seconds_total", &[programs]))
    };
    for (load, command) in loads {
        let before = seconds();
        in_cgroup(&cgroup(client.pid), || client.enter(command));
        let after = seconds();
        table.row(load, [0, 1].map(|at| format!("{:.2} µs", (after[at] - before[at]) * 1e6 / f64::from(REQUESTS))));
    }
    table
}

/// Restarts the agent with new probes or none. Its containers keep running.
fn restart_agent(world: &mut World, has_probes: bool) {
    let _ = world.agent.take().expect("it runs").terminate();
    Maps::remove(&world.pins()).expect("the probes are removed");
    world.start_agent(if has_probes { &[] } else { &["--no-probes"] });
    world.wait_ready();
}

/// Checks that the probes have done the work whose cost is measured.
fn assert_measured(world: &World) {
    let metrics = world.agent_metrics();
    let connects = metrics.sum("warren_tcp_connects_total", &["service=\"client\""]);
    assert!(connects >= f64::from(REQUESTS), "only {connects} connections were counted");
    let served = metrics.sum("warren_container_requests_total", &["service=\"server\""]);
    assert!(served >= f64::from(3 * REQUESTS), "only {served} requests were counted");
    assert!(metrics.sum("warren_probe_up", &["probe=\"runqueue\""]) > 0.0, "context switches are not probed");
}

/// Starts a program of the machine with the network and cgroup of a container.
fn start(world: &World, container: &Inside, words: &[&str]) -> Process {
    let directory = world.directory.path();
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).current_dir(directory);
    Workload::of(&container.pid.to_string()).run(|| Process::start(words[0], &mut command, directory))
}

/// Returns the requests per second of `ab` with these further arguments.
fn requests(client: &Inside, arguments: &[&str]) -> f64 {
    let report = client.enter(&[&["ab", "-q", "-c", "16", "-n", &REQUESTS.to_string()], arguments].concat());
    let figure = |name: &str| report.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    assert_eq!(figure("Failed requests:"), Some("0"), "{report}");
    figure("Requests per second:").and_then(|rate| rate.parse().ok()).expect("a rate")
}

/// Returns the commands per second of 50 clients of Redis.
fn commands(client: &Inside, server: &Inside) -> f64 {
    let count = (2 * REQUESTS).to_string();
    let report = client.enter(&["redis-benchmark", "-h", &server.addresses[0], "-t", "get", "-n", &count, "--csv"]);
    report.lines().last().and_then(|row| row.split('"').nth(3)?.parse().ok()).expect("a rate")
}

/// Returns the MiB per second of one connection.
fn bulk(client: &Inside, server: &Inside) -> f64 {
    let listener = Workload::of(&server.pid.to_string()).run(|| TcpListener::bind((&*server.addresses[0], 0)));
    let listener = listener.expect("a free port");
    let sender = Workload::of(&client.pid.to_string()).run(|| TcpStream::connect(listener.local_addr()?));
    let mut sender = sender.expect("it listens");
    let (mut receiver, _) = listener.accept().expect("a client");
    let (sent, mut received) = (vec![0; 1 << 20], vec![0; 1 << 20]);
    let began = Instant::now();
    thread::scope(|scope| {
        scope.spawn(|| (0..BULK_MIB).for_each(|_| sender.write_all(&sent).expect("sent")));
        (0..BULK_MIB).for_each(|_| receiver.read_exact(&mut received).expect("received"));
    });
    f64::from(BULK_MIB) / began.elapsed().as_secs_f64()
}

/// Returns the context switches per second of two threads on one processor that pass a byte back and forth.
fn switches() -> f64 {
    let mut processor = CpuSet::new();
    processor.set(sched_getcpu());
    let [(from_first, mut to_second), (from_second, to_first)] = [(); 2].map(|()| io::pipe().expect("a pipe"));
    to_second.write_all(&[0]).expect("sent");
    let began = Instant::now();
    thread::scope(|scope| {
        for (mut from, mut to) in [(&from_second, &to_second), (&from_first, &to_first)] {
            scope.spawn(move || {
                sched_setaffinity(None, &processor).expect("a thread may choose its processor");
                for _ in 0..ROUND_TRIPS {
                    from.read_exact(&mut [0]).and_then(|()| to.write_all(&[0])).expect("passed on");
                }
            });
        }
    });
    f64::from(2 * ROUND_TRIPS) / began.elapsed().as_secs_f64()
}
