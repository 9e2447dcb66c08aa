//! Updates of one replica with a volume, whose old container must stop first. Warren and Docker Compose get the same file.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread::{self, sleep},
    time::{Duration, Instant, SystemTime},
};

use warren_tests::{Cli as _, Docker, World, free_port, image_name, run, tool, until};

use super::{COMMAND, programs};
use crate::{
    measuring::{median, ms},
    report::{Table, count, millis, ratio},
};

pub(super) const KEY: &str = "updates-one-replica";

const ROUNDS: u32 = 7;
/// Milliseconds from the start of the application's process until it listens.
const DELAYS_MS: [u32; 2] = [0, 3000];
/// Time between two requests by one path. They do not wait for one another.
const INTERVAL: Duration = Duration::from_millis(50);
const INGRESS_PORT: u16 = 80;

/// The application, and its Compose file.
struct Project {
    file: PathBuf,
    /// It is touched as the application's process starts.
    mark: PathBuf,
    port: u16,
    delay_ms: u32,
}

/// What happened in the updates of one system.
#[derive(Default)]
struct Updates {
    requests: usize,
    failed: usize,
    /// For each update, the milliseconds from the end of the old process to the start of the new one.
    gaps: Vec<f64>,
    /// For each update, the milliseconds of the slowest request by the first path.
    longest_waits: Vec<f64>,
}

pub(super) fn measure() -> Table {
    let columns = ["requests", "failed", "without a process", "against Compose", "longest wait beyond the start"];
    let mut table = Table::new(KEY, &format!("{ROUNDS} updates, medians"), &columns);
    for delay_ms in DELAYS_MS {
        let (mut own, mut other) = (by_warren(delay_ms), by_docker(delay_ms));
        assert_eq!(own.failed, 0, "requests have failed");
        let (gap, other_gap) = (median(&mut own.gaps), median(&mut other.gaps));
        let wait = median(&mut own.longest_waits) - f64::from(delay_ms);

        let label = |system: &str| format!("{system}, listens after {} s", delay_ms / 1000);
        let counts = |updates: &Updates| [updates.requests, updates.failed].map(|number| count(number as f64));
        table.row(&label("Warren"), counts(&own).into_iter().chain([millis(gap), ratio(gap, other_gap), millis(wait)]));
        let rest = [millis(other_gap), String::new(), String::new()];
        table.row(&label("Docker Compose"), counts(&other).into_iter().chain(rest));
    }
    table
}

fn by_warren(delay_ms: u32) -> Updates {
    let world = World::with_warren("bench-one-replica");
    let project = Project::new(&world, delay_ms);
    let file = project.file.display().to_string();
    let up = || drop(world.warren(&["compose", "--file", &file, "up", "--wait"]).succeeded());
    project.write(0);
    up();
    let _ =
        world.warren_line("ingress create site --stack shop --host 127.0.0.1 --service api --port 8000").succeeded();
    project.update(&[INGRESS_PORT, project.port], up)
}

fn by_docker(delay_ms: u32) -> Updates {
    let world = World::with_containerd("bench-one-replica-docker");
    let (docker, project) = (Docker::start(&world, &[]), Project::new(&world, delay_ms));
    let (program, file) = (tool("docker-compose-5.5.1/docker-compose"), project.file.display().to_string());
    let compose = |arguments: &[&str]| {
        let arguments = [&["--host", &docker.socket, "--file", &file], arguments].concat();
        let _ = run(&program.display().to_string(), &arguments).succeeded();
    };
    project.write(0);
    compose(&["up", "--detach"]);
    let updates = project.update(&[project.port], || compose(&["up", "--detach"]));
    compose(&["down"]);
    updates
}

impl Project {
    fn new(world: &World, delay_ms: u32) -> Self {
        let (file, mark) = (world.path("shop/compose.yaml"), world.path("started"));
        fs::create_dir(world.path("shop")).and_then(|()| fs::write(&mark, "")).expect("writable");
        Self { file, mark, port: free_port(), delay_ms }
    }

    fn write(&self, version: u32) {
        let Self { mark, port, delay_ms, .. } = self;
        let api = serde_json::json!({
            "image": image_name(),
            "command": ["sh", "-c", format!("echo >/started; exec {}", COMMAND.join(" "))],
            "environment": {"VERSION": version.to_string(), "DELAY_MS": delay_ms.to_string()},
            "ports": [format!("{port}:8000")],
            "volumes": ["data:/data", "/usr:/machine:ro", format!("{}:/programs:ro", programs()), format!("{}:/started", mark.display())],
        });
        let compose = serde_json::json!({"services": {"api": api}, "volumes": {"data": {}}});
        fs::write(&self.file, compose.to_string()).expect("writable");
    }

    /// Deploys one version after another by calling `up`, under requests to these ports.
    fn update(&self, ports: &[u16], up: impl Fn()) -> Updates {
        let await_version = |version: u32| {
            let answers = |port: &u16| ask(*port).is_some_and(|body| body.trim() == format!("version={version}"));
            until("the version answers", || ports.iter().all(answers).then_some(()));
        };
        let mut updates = Updates::default();
        await_version(0);
        for version in 1..=ROUNDS {
            let (old, is_done) = (server_process(), &AtomicBool::new(false));
            self.write(version);
            let (ended_at, by_port) = thread::scope(|scope| {
                let end = scope.spawn(|| end_of(&old));
                let clients = Vec::from_iter(ports.iter().map(|port| scope.spawn(move || visit(*port, is_done))));
                up();
                await_version(version);
                is_done.store(true, Ordering::Relaxed);
                let by_port = Vec::from_iter(clients.into_iter().map(|client| client.join().expect("no panic")));
                (end.join().expect("no panic"), by_port)
            });

            let started_at = fs::metadata(&self.mark).and_then(|mark| mark.modified()).expect("a time");
            updates.gaps.push(ms(started_at.duration_since(ended_at).expect("it has started afterwards")));
            updates.longest_waits.push(ms(by_port[0].iter().flatten().copied().max().unwrap_or_default()));
            updates.requests += by_port.iter().map(Vec::len).sum::<usize>();
            updates.failed += by_port.iter().flatten().filter(|took| took.is_none()).count();
        }
        updates
    }
}

fn ask(port: u16) -> Option<String> {
    ureq::get(format!("http://127.0.0.1:{port}/")).call().ok()?.body_mut().read_to_string().ok()
}

/// Sends requests until `is_done`. Returns how long each has taken, or `None` if it has failed.
fn visit(port: u16, is_done: &AtomicBool) -> Vec<Option<Duration>> {
    let mut requests = Vec::new();
    while !is_done.load(Ordering::Relaxed) {
        let began = Instant::now();
        requests.push(thread::spawn(move || ask(port).map(|_| began.elapsed())));
        sleep(INTERVAL);
    }
    requests.into_iter().map(|request| request.join().expect("no panic")).collect()
}

/// Returns the `cmdline` in `/proc` of the one process of the application.
fn server_process() -> PathBuf {
    let mut all = fs::read_dir("/proc").expect("readable").flatten().map(|entry| entry.path().join("cmdline"));
    let wanted = COMMAND.join("\0") + "\0";
    all.find(|file| fs::read_to_string(file).is_ok_and(|line| line == wanted)).expect("it runs")
}

/// Waits until a process has ended, which empties its `cmdline`, and returns when that was.
fn end_of(cmdline: &Path) -> SystemTime {
    while fs::read(cmdline).is_ok_and(|line| !line.is_empty()) {
        sleep(Duration::from_millis(1));
    }
    SystemTime::now()
}
