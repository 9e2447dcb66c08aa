//! Benchmarks of Warren against its alternatives, in one run. Prints the measurements without judging them.
//!
//! Run by `cargo xtask bench`, which builds everything optimised first.

mod apply;
mod backup;
mod deployments;
mod failover;
mod hundred;
mod ingress;
mod names;
mod network;
mod observe;
mod peers;
mod probes;
mod push;
mod scale;
mod updates;

use std::{
    fs::File,
    hint::black_box,
    io::{self, Write as _},
    net::{TcpListener, TcpStream},
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use aya::{Ebpf, EbpfLoader, TestRun as _, TestRunOptions, programs::CgroupSkb};
use warren_agent::probes::{OBJECT, program_names};
use warren_agent_ebpf::abi::Config;
use warren_proto::v1;
use warren_raft::{Disconnected, Files, Freeze, Node, Options, Profile, StateMachine, Unobserved};
use warren_tests::{Cli as _, DnsServer, Transport, World, ask, image_name, run_scenario, until};

fn main() {
    /// Name, function, and the programs that it needs.
    type Section = (&'static str, fn(), &'static [&'static str]);
    const SECTIONS: [Section; 20] = [
        ("containers", containers, &["containerd", "runc"]),
        ("hundred", hundred::measure, &["containerd", "crun", "dockerd"]),
        ("network", network::measure, &["containerd", "iptables", "/usr/lib/cni/bridge"]),
        ("names", names::measure, &["containerd", "dnsmasq", "unbound", "dnsperf"]),
        ("observe", observe::measure, &["containerd", "runc", "unbound", "dnsperf"]),
        ("probes", probes::measure, &["containerd", "nginx", "ab", "redis-server", "redis-benchmark"]),
        ("ingress", ingress::measure, &["nginx", "haproxy", "caddy", "h2load"]),
        ("packets", packets, &[]),
        ("raft", raft, &[]),
        ("scale", scale::measure, &[]),
        ("apply", apply::measure, &[]),
        ("scrapes", scale::scrapes, &[]),
        ("agents", scale::idle_agents, &[]),
        ("failover", failover::measure, &["containerd", "dockerd"]),
        ("updates", updates::measure, &["containerd", "dockerd", "docker-compose"]),
        ("deployments", deployments::measure, &["containerd", "dockerd"]),
        ("push", push::measure, &["containerd", "skopeo", "docker-registry"]),
        ("backup", backup::measure, &["containerd", "restic"]),
        ("ui", ui, &["containerd", "node", "chromium-headless-shell"]),
        ("memory", memory, &["containerd"]),
    ];
    let wanted: Vec<String> = std::env::args().skip(1).collect();
    let is_wanted = |name: &str| wanted.is_empty() || wanted.iter().any(|wanted| wanted == name);
    if let Some(unknown) = wanted.iter().find(|wanted| SECTIONS.iter().all(|(name, ..)| name != wanted)) {
        let names = SECTIONS.map(|(name, ..)| name).join(", ");
        eprintln!("error: there is nothing called {unknown} to measure; there are {names}");
        std::process::exit(2);
    }
    for (name, _, programs) in SECTIONS.iter().filter(|(name, ..)| is_wanted(name)) {
        if let Some(missing) = programs.iter().find(|program| warren_tests::find_program(program).is_none()) {
            eprintln!(
                "error: {name} needs {missing}, which is missing: `cargo xtask setup --tests --bench` installs it"
            );
            std::process::exit(1);
        }
    }
    println!("{}", machine());
    for (name, measure, _) in SECTIONS {
        if is_wanted(name) {
            // On its own thread, since it may switch to its own network namespace.
            std::thread::spawn(measure).join().expect("it measures");
        }
    }
}

/// Describes the machine that the benchmarks run on.
fn machine() -> String {
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": ")).map_or("?", |m| m.1);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let date = Command::new("date").arg("-Is").output().map(|output| output.stdout).unwrap_or_default();
    format!(
        "machine  {cores} x {model}, kernel {}\ndate     {}\nload     {}\ncommand  cargo xtask bench\n",
        kernel.trim(),
        String::from_utf8_lossy(&date).trim(),
        load.trim()
    )
}

fn median(samples: &mut [f64]) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples.get(samples.len() / 2).copied().unwrap_or(f64::NAN)
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

const SCRIPT: &str = "trap 'exit 0' TERM; while :; do sleep 1 & wait $!; done";
const CONTAINERS: usize = 25;

/// Measures creating and starting a container: Warren against containerd's own client, in turns on the same containerd.
fn containers() {
    let world = World::with_warren("bench");
    let (mut by_ctr, mut by_warren, mut running, mut in_agent) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for i in 0..CONTAINERS {
        let id = format!("ctr-{i}");
        // In its own containerd namespace: the agent removes unknown containers from its namespace.
        let ctr = |arguments: &[&str]| {
            let mut all = vec!["--namespace", "bench"];
            all.extend(arguments);
            assert_eq!(world.ctr(&all).code, 0, "{arguments:?}");
        };
        if i == 0 {
            ctr(&["images", "import", &world.path("demo.tar").to_string_lossy()]);
        }
        let began = Instant::now();
        ctr(&["run", "--detach", image_name(), &id, "sh", "-c", SCRIPT]);
        by_ctr.push(ms(began.elapsed()));
        ctr(&["tasks", "kill", "--signal", "SIGKILL", &id]);
        until("it has ended", || {
            (world.ctr(&["--namespace", "bench", "tasks", "delete", &id]).code == 0).then_some(())
        });
        ctr(&["containers", "delete", &id]);

        let name = format!("warren-{i}");
        let began = Instant::now();
        world.create(&name, 1, &[], SCRIPT);
        by_warren.push(ms(began.elapsed()));
        let container = &world.containers(&name)[0];
        let known: v1::Container = serde_json::from_value(container.clone()).expect("a container");
        let created = known.created_at.unwrap_or_default();
        let started = known.status.and_then(|status| status.started_at).unwrap_or_default();
        let took = (started.seconds - created.seconds) as f64 * 1e3 + f64::from(started.nanos - created.nanos) / 1e6;
        running.push(took);
        let nanos =
            |what: &str| container["status"]["runtime"][what].as_str().and_then(|text| text.parse::<f64>().ok());
        in_agent.push((nanos("createNanos").unwrap_or(f64::NAN) + nanos("startNanos").unwrap_or(f64::NAN)) / 1e6);
        let _ = world.warren(&["service", "rm", &name, "--wait"]).succeeded();
    }
    let (ctr, warren, agent) = (median(&mut by_ctr), median(&mut by_warren), median(&mut in_agent));
    let running = median(&mut running);
    println!("create and start one container, median of {CONTAINERS}, in turns");
    println!("  ctr run --detach                            {ctr:8.1} ms");
    println!(
        "  warren: until it runs                       {running:8.1} ms   {:.2} of ctr (goal: at most 1.10)",
        running / ctr
    );
    println!(
        "  warren service create --wait                {warren:8.1} ms   {:.2} of ctr: until all nodes send it requests",
        warren / ctr
    );
    println!("  of that, the agent's calls to containerd    {agent:8.1} ms\n");
}

fn load_programs() -> Ebpf {
    let config = Config { dns_ports: [53u16.to_be(), 0, 0, 0], ..Config::default() };
    let mut loader = EbpfLoader::new();
    loader.override_global("CONFIG", &config, true);
    let mut ebpf = loader.load(OBJECT).expect("the object loads");
    for name in ["dns_egress", "dns_ingress", "empty"] {
        let program: &mut CgroupSkb = ebpf.program_mut(name).expect("there").try_into().expect("its kind");
        program.load().expect("the verifier accepts it");
    }
    ebpf
}

const REPEATS: u32 = 300_000;
const ROUNDS: usize = 7;

/// Measures the time that the BPF packet programs take per packet, by the kernel's own clock.
fn packets() {
    let ebpf = load_programs();
    let cost = |program: &str, packet: &[u8]| {
        let loaded: &CgroupSkb = ebpf.program(program).expect("there").try_into().expect("its kind");
        let mut rounds: Vec<f64> = (0..ROUNDS)
            .map(|_| {
                let options = TestRunOptions { data_in: Some(packet), repeat: REPEATS, ..TestRunOptions::default() };
                loaded.test_run(options).expect("it runs").duration.as_nanos() as f64
            })
            .collect();
        median(&mut rounds)
    };
    let ipv4 = |protocol: u8, payload: &[u8]| {
        let mut frame = vec![0; 12];
        frame.extend([8, 0, 0x45, 0]);
        frame.extend((20 + payload.len() as u16).to_be_bytes());
        frame.extend([0, 0, 0, 0, 64, protocol, 0, 0, 127, 0, 0, 1, 127, 0, 0, 1]);
        frame.extend(payload);
        frame
    };
    let message = b"\x00\x07\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x03www\x07example\x04test\x00\x00\x01\x00\x01";
    let udp = |from: u16, to: u16, answer: bool| {
        let mut segment = Vec::new();
        for word in [from, to, 8 + message.len() as u16, 0] {
            segment.extend(word.to_be_bytes());
        }
        segment.extend(message);
        if answer {
            segment[8 + 2] = 0x81;
        }
        ipv4(17, &segment)
    };
    let mut web = vec![0; 1020];
    web[..4].copy_from_slice(&[0x9c, 0x40, 0x01, 0xbb]);
    web[12] = 0x50;
    let web = ipv4(6, &web);
    let empty = cost("empty", &web);
    println!("ns a packet, median of {ROUNDS} rounds of {REPEATS}; against an empty program");
    println!("  empty program                               {empty:8.0} ns");
    for (what, program, packet) in [
        ("egress, not DNS", "dns_egress", &web),
        ("ingress, not DNS", "dns_ingress", &web),
        ("egress, a DNS query (sent again)", "dns_egress", &udp(4000, 53, false)),
        ("ingress, a DNS answer (to nobody)", "dns_ingress", &udp(53, 4000, true)),
    ] {
        let ns = cost(program, packet);
        println!("  {what:42}  {ns:8.0} ns   +{:.0} ns", ns - empty);
    }
    println!();
    live();
}

const QUERIES: u16 = 5000;
const CONNECTIONS: usize = 5000;

/// Measures the BPF programs where they are attached, by the kernel's run-time statistics: with whole queries and whole
/// containers, which `BPF_PROG_TEST_RUN` cannot produce. Every figure includes the overhead of the statistics' clock.
fn live() {
    let statistics = aya::sys::enable_stats(aya::sys::Stats::RunTime);
    let Ok(_statistics) = statistics else {
        println!("live: SKIPPED, the kernel keeps no statistics of BPF programs\n");
        return;
    };
    let mut world = World::with_containerd("live");
    let _server = DnsServer::start(world.dns_port);
    world.start_observer(&[]);
    for id in 0..QUERIES {
        let _ = ask(Transport::Udp4, world.dns_port, id, "ok.test", 1, 1);
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    for _ in 0..CONNECTIONS {
        let _client = TcpStream::connect(address).expect("connected");
        drop(listener.accept().expect("accepted"));
    }
    for i in 0..10 {
        let id = format!("live-{i}");
        assert_eq!(world.ctr(&["run", "--detach", image_name(), &id, "sh", "-c", SCRIPT]).code, 0);
        assert_eq!(world.ctr(&["tasks", "kill", "--signal", "SIGTERM", &id]).code, 0);
        until("it has ended", || (world.ctr(&["tasks", "delete", &id]).code == 0).then_some(()));
    }
    let metrics = world.agent_metrics();
    println!(
        "ns a run where they are attached: {QUERIES} queries with their answers, {CONNECTIONS} TCP connections, 10 containers, and what else happened"
    );
    for program in program_names() {
        let label = format!("program=\"{program}\"");
        let runs = metrics.sum("warren_probe_runs_total", &[&label]);
        let ns = metrics.sum("warren_probe_run_seconds_total", &[&label]) * 1e9;
        println!("  {program:42}  {:8.0} ns   {runs:.0} runs", ns / runs.max(1.0));
    }
    println!();
}

/// State machine that applies nothing.
struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, _index: u64, command: &str) -> io::Result<String> {
        Ok(black_box(command.len()).to_string())
    }

    fn freeze(&self) -> Freeze {
        Box::new(|| Ok(Vec::new()))
    }

    fn restore(&mut self, _state: &[u8]) -> io::Result<()> {
        Ok(())
    }
}

const MEASURED: Duration = Duration::from_secs(3);

fn fdatasyncs(directory: &Path) -> f64 {
    let mut file = File::create(directory.join("sync")).expect("a file");
    let (began, mut count) = (Instant::now(), 0);
    while began.elapsed() < MEASURED {
        file.write_all(&[7; 256]).expect("writable");
        file.sync_data().expect("syncs");
        count += 1;
    }
    f64::from(count) / began.elapsed().as_secs_f64()
}

async fn writes(node: &Node, clients: usize) -> f64 {
    let count = Arc::new(AtomicU64::new(0));
    let began = Instant::now();
    let tasks: Vec<_> = (0..clients)
        .map(|_| {
            let (node, count) = (node.clone(), Arc::clone(&count));
            tokio::spawn(async move {
                while began.elapsed() < MEASURED {
                    node.propose("x".repeat(256)).await.expect("commits");
                    count.fetch_add(1, Ordering::Relaxed);
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("no panic");
    }
    count.load(Ordering::Relaxed) as f64 / began.elapsed().as_secs_f64()
}

/// Measures durable Raft writes against the disk's rate of `fdatasync`.
fn raft() {
    // On the disk of the build directory: /tmp may be a tmpfs.
    let own = std::env::current_exe().expect("a path");
    let directory = tempfile::tempdir_in(own.parent().expect("a directory")).expect("a directory");
    let before = fdatasyncs(directory.path());
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    let (one, many) = runtime.block_on(async {
        let options = Options {
            id: 1,
            address: "nowhere".to_owned(),
            profile: Profile::Lan,
            snapshot_after: 1_000_000,
            snapshot_after_bytes: u64::MAX,
        };
        let node = {
            let files = Arc::new(Files::new(directory.path().join("raft")));
            Node::start(&options, files, Box::new(Nothing), Arc::new(Disconnected), Arc::new(Unobserved)).await
        };
        let node = node.expect("starts");
        node.recovered().await.expect("recovers");
        let rates = (writes(&node, 1).await, writes(&node, 64).await);
        node.shutdown().await;
        rates
    });
    let after = fdatasyncs(directory.path());
    let disk = f64::midpoint(before, after);
    println!("durable Raft writes of 256 bytes, one voter, {} s each", MEASURED.as_secs());
    println!("  the disk's fdatasync, one after another     {disk:8.0} /s   (before {before:.0}, after {after:.0})");
    println!("  1 client                                    {one:8.0} /s   {:.2} of the disk", one / disk);
    println!("  64 clients                                  {many:8.0} /s   {:.2} of the disk\n", many / disk);
}

/// Returns the CPU time that a process has used so far, in microseconds.
fn processor_time(pid: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
    let (_, fields) = stat.rsplit_once(") ").expect("a name");
    // utime and stime, in hundredths of a second.
    fields.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<f64>().expect("a number") * 1e4).sum()
}

/// Requests metrics. Returns the response's body, and how long it took in milliseconds.
fn scrape(port: u16, accept: &str, encoding: &str) -> (Vec<u8>, f64) {
    let request = ureq::get(format!("http://127.0.0.1:{port}/metrics")).header("accept", accept);
    let began = Instant::now();
    let mut response = request.header("accept-encoding", encoding).call().expect("it responds");
    let body = response.body_mut().with_config().read_to_vec().expect("it is complete");
    (body, ms(began.elapsed()))
}

/// Runs a command, and returns how long it took in milliseconds.
fn timed(command: &mut Command) -> f64 {
    // Neither waits for the disk to write what was there before.
    rustix::fs::sync();
    let began = Instant::now();
    let _ = World::run(command).succeeded();
    ms(began.elapsed())
}

fn peak_mib(process: &warren_tests::Process) -> Option<f64> {
    memory_mib(process.id(), "VmHWM:")
}

fn resident_mib(pid: u32) -> f64 {
    memory_mib(pid, "VmRSS:").unwrap_or(f64::NAN)
}

/// Reads a field of a running process's status.
fn memory_mib(pid: u32, field: &str) -> Option<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.trim().strip_suffix("kB")?.trim().parse().ok());
    kib.map(|kib: f64| kib / 1024.0)
}

/// Measures the web UI's size, its time to first content, and what it costs a manager.
fn ui() {
    assert!(run_scenario(1, "bench.ts", &[]).success(), "ui/tests/bench.ts failed");
}

/// Measures the memory of an idle manager and an idle agent with three containers.
fn memory() {
    let world = World::with_warren("memory");
    world.create("web", 3, &[], SCRIPT);
    std::thread::sleep(Duration::from_secs(10));
    let resident =
        |process: &Option<warren_tests::Process>| process.as_ref().map_or(f64::NAN, |p| resident_mib(p.id()));
    println!("resident memory, three containers, 10 s idle");
    println!("  manager                                     {:8.1} MiB  (goal: 25)", resident(&world.manager));
    println!("  agent                                       {:8.1} MiB  (goal: 25)", resident(&world.agent));
}
