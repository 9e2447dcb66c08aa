//! Benchmark of what `warren-agent observe` costs a node: DNS queries of a container and starts of containers with and
//! without it, in turns, and scrapes of its metrics.
//!
//! After each turn the agent exits and removes its eBPF programs, so that the next one runs without them.

use std::{
    fs,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use aya::maps::{HashMap, Map, MapData};
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use warren_agent_ebpf::abi::{
    container::{DURATIONS, RecordKey},
    dns::{HistogramKey, qtype, rcode},
};
use warren_agent_host::paths::HostPaths;
use warren_agent_probes::{Groups, MAX_WORKLOADS, Maps, Options, Signals};
use warren_histogram::Histogram;
use warren_tests::{Answer, Process, Transport, World, ask, find, free_port, image_name, query, run, until};

use crate::{
    measuring::{median, ms, processor_time, resident_mib, scrape},
    names::{responses, start_unbound},
    report::{Report, Table, count, mib, millis, per_second},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "observe",
    measure,
    programs: &["containerd", "runc", "unbound", "dnsperf"],
    keys: &["observe"],
    headline: Some("time in the eBPF programs per DNS query"),
};

const ROUNDS: usize = 3;
/// Duration of a round of DNS queries.
const SECONDS: &str = "3";
/// Queries per second at which the agent's CPU time is measured.
const RATE: u32 = 100_000;
/// Container that sends the DNS queries.
const CLIENT: &str = "client";
/// Containers that are started in each round.
const STARTS: usize = 30;
/// Further containers that are started in the last round with the agent, to measure its CPU time and memory: if no
/// engine lists a container, the agent waits ten seconds for its name and keeps it in memory meanwhile.
const MORE_STARTS: usize = 300;
/// Interval of starts: a thousand per minute.
const INTERVAL: Duration = Duration::from_millis(60);
const SCRAPES: usize = 20;
const CADVISOR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/cadvisor/usr/bin/cadvisor");

fn measure() -> Report {
    let mut world = World::with_containerd("bench-observe");
    let _ = world.ctr(&["run", "--detach", image_name(), CLIENT, "sleep", "100000"]).succeeded();
    let (_, client) = world.tasks().into_iter().find(|(id, _)| id == CLIENT).expect("it runs");
    let (fastest, in_programs) = queries(&mut world, &cgroup(client));
    let mut tables = vec![fastest, steady_queries(&mut world, &cgroup(client)), starts(&mut world)];

    let title = format!("a scrape as text, median of {SCRAPES}");
    let mut scraped = Table::new("observe", &title, &["time", "CPU time", "size", "memory afterwards"]);
    scrapes(&mut world, "no workloads", &mut scraped);
    record_workloads(&world);
    let collector = silent_collector(&mut world);
    scrapes(&mut world, &format!("{MAX_WORKLOADS} workloads"), &mut scraped);

    tables.extend([scraped, collector]);
    Report::new(tables).with_headline(in_programs, String::new())
}

/// Starts the agent, and returns its process id.
fn start_agent(world: &mut World) -> u32 {
    world.start_observer(&["--detach", "--max-workloads", &MAX_WORKLOADS.to_string()]);
    world.agent.as_ref().expect("it runs").id()
}

/// Stops the agent, which removes its eBPF programs and their counts.
fn stop_agent(world: &mut World) {
    let status = world.agent.take().expect("it runs").terminate();
    assert!(status.success(), "the eBPF programs may still be attached: {status}");
}

/// Returns the directory of a process's cgroup in the v2 hierarchy.
pub(crate) fn cgroup(process: u32) -> PathBuf {
    let membership = fs::read_to_string(format!("/proc/{process}/cgroup")).expect("it runs");
    let path = membership.lines().find_map(|line| line.strip_prefix("0::/")).expect("a cgroup of its own");
    HostPaths::default().cgroup2().expect("the hierarchy is mounted").join(path)
}

/// Calls a function while this process is in another cgroup. The processes that it starts stay there.
pub(crate) fn in_cgroup<T>(other: &Path, work: impl FnOnce() -> T) -> T {
    let move_to = |cgroup: &Path| fs::write(cgroup.join("cgroup.procs"), "0").expect("this process can be moved");
    let own = cgroup(std::process::id());
    move_to(other);
    let result = work();
    move_to(&own);
    result
}

/// Runs dnsperf in a cgroup. Returns the number of responses, and how many there were per second.
fn dnsperf(cgroup: &Path, port: u16, queries: &Path) -> (f64, f64) {
    let (port, queries) = (port.to_string(), queries.to_string_lossy());
    let arguments = ["-s", "127.0.0.1", "-p", &port, "-d", &queries, "-l", SECONDS, "-c", "8", "-q", "200"];
    responses(&in_cgroup(cgroup, || run("dnsperf", &arguments)).succeeded())
}

/// Measures how many DNS queries of a container are answered. `client` is its cgroup.
///
/// Also returns the cell with the time in the eBPF programs per query.
fn queries(world: &mut World, client: &Path) -> (Table, String) {
    let port = world.dns_port;
    let _unbound = start_unbound(world, ("127.0.0.1", port), "  local-data: \"web.warren. 5 IN A 192.0.2.1\"\n");
    until("unbound answers", || (ask(Transport::Udp4, port, 1, "web.warren", 1, 1) == Answer::Code(0)).then_some(()));
    let file = world.path("queries");
    fs::write(&file, "web.warren A\n").expect("writable");

    let (mut without, mut with) = (Vec::new(), Vec::new());
    let (mut used, mut answered, mut counted, mut lost) = (0.0, 0.0, 0.0, 0.0);
    for _ in 0..ROUNDS {
        without.push(dnsperf(client, port, &file).1);
        let agent = start_agent(world);
        let before = processor_time(agent);
        let (responses, rate) = dnsperf(client, port, &file);
        used += processor_time(agent) - before;
        with.push(rate);
        answered += responses;
        counted += counted_queries(world);
        lost += world.agent_metrics().sum("warren_probe_events_lost_total", &[]);
        stop_agent(world);
    }
    // A round of its own, because the kernel's statistics take time too.
    let _statistics = aya::sys::enable_stats(aya::sys::Stats::RunTime).expect("the kernel has statistics");
    start_agent(world);
    let (responses, _) = dnsperf(client, port, &file);
    let in_kernel = world.agent_metrics().sum("warren_probe_run_seconds_total", &["program=\"dns_"]) / responses;
    stop_agent(world);
    let (without, with) = (median(&mut without), median(&mut with));
    let in_programs = format!("{:.1} µs", in_kernel * 1e6);

    let title = format!("DNS queries of dnsperf to unbound, median of {ROUNDS} rounds of {SECONDS} s");
    let mut table = Table::new("observe", &title, &["with the agent", "without it"]);
    table.row("highest rate", [per_second(with), per_second(without)]);
    table.row("CPU time of the agent per million queries", [millis(used / 1e3 / (answered / 1e6))]);
    table.row("time in the eBPF programs per query and its answer", [in_programs.clone()]);
    table.row("queries answered; counted; events lost", [[answered, counted, lost].map(count).join("; ")]);
    (table, in_programs)
}

/// Returns how many queries of [`CLIENT`] the agent has counted as answered.
fn counted_queries(world: &World) -> f64 {
    world.agent_metrics().sum("warren_dns_queries_total", &[&format!("workload=\"{CLIENT}\""), "rcode=\"noerror\""])
}

/// A DNS client and its server. They share a thread and never wait for each other, so that they need less than half
/// the CPU time of dnsperf and a resolver.
struct Pair {
    client: UdpSocket,
    server: UdpSocket,
}

impl Pair {
    /// Queries that are sent at a time.
    const BURST: u32 = 50;

    /// `client` is the cgroup of the client's container.
    fn new(server: (Ipv4Addr, u16), client: &Path) -> Self {
        let server = UdpSocket::bind(server).expect("a free port");
        // A socket stays in the cgroup in which it was created.
        let client = in_cgroup(client, || UdpSocket::bind("127.0.0.1:0").expect("a socket"));
        client.connect(server.local_addr().expect("an address")).expect("connected");
        server.connect(client.local_addr().expect("an address")).expect("connected");
        for socket in [&client, &server] {
            socket.set_read_timeout(Some(Duration::from_secs(5))).expect("a socket option");
        }
        Self { client, server }
    }

    /// Sends and answers `count` queries at even intervals over `duration`. Returns the thread's CPU time in seconds,
    /// which includes that of the kernel and of the eBPF programs.
    fn exchange(&self, count: u32, duration: Duration) -> f64 {
        let used = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("not negative");
        let (mut message, mut received) = (query(0, "web.warren", 1), [0; 512]);
        let (began, before) = (Instant::now(), used());
        for first in (0..count).step_by(Self::BURST as usize) {
            thread::sleep((duration * first / count).saturating_sub(began.elapsed()));
            for id in first..first + Self::BURST {
                message[..2].copy_from_slice(&(id as u16).to_be_bytes());
                self.client.send(&message).expect("sent");
            }
            for _ in 0..Self::BURST {
                let length = self.server.recv(&mut received).expect("a query");
                // The flag of a response.
                received[2] |= 0x80;
                self.server.send(&received[..length]).expect("sent");
            }
            for _ in 0..Self::BURST {
                self.client.recv(&mut received).expect("a response");
            }
        }
        (used() - before).as_secs_f64()
    }
}

/// Measures the CPU time of [`RATE`] DNS queries per second of a container. `client` is its cgroup.
fn steady_queries(world: &mut World, client: &Path) -> Table {
    const DURATION: Duration = Duration::from_secs(3);
    const COUNT: u32 = RATE * DURATION.as_secs() as u32;
    let pairs = [1, 2].map(|i| Pair::new((Ipv4Addr::new(127, 0, 0, i), world.dns_port), client));
    // Returns the queries per second, and the cores that they take.
    let load = || {
        let began = Instant::now();
        let used: f64 = thread::scope(|scope| {
            let threads = pairs.each_ref().map(|pair| scope.spawn(|| pair.exchange(COUNT / 2, DURATION)));
            threads.into_iter().map(|thread| thread.join().expect("no panic")).sum()
        });
        (f64::from(COUNT) / began.elapsed().as_secs_f64(), used / DURATION.as_secs_f64())
    };
    let (mut without, mut with, mut rates, mut counted) = (Vec::new(), Vec::new(), Vec::new(), 0.0);
    for _ in 0..ROUNDS {
        without.push(load().1);
        let agent = start_agent(world);
        let before = processor_time(agent);
        let (rate, cores) = load();
        with.push(cores + (processor_time(agent) - before) / 1e6 / DURATION.as_secs_f64());
        rates.push(rate);
        counted += counted_queries(world);
        stop_agent(world);
    }
    let (without, with) = (median(&mut without) * 100.0, median(&mut with) * 100.0);
    let answered = f64::from(COUNT) * ROUNDS as f64;

    let title = format!("{} DNS queries per second, median of {ROUNDS}", count(f64::from(RATE)));
    let mut table = Table::new("observe", &title, &["with the agent", "without it"]);
    table.row("CPU time", [with, without].map(|percent| format!("{percent:.0} % of a core")));
    table.row("rate that was reached", [per_second(median(&mut rates))]);
    table.row("queries answered; counted", [[answered, counted].map(count).join("; ")]);
    table
}

/// An OCI bundle whose program exits immediately, and a state directory for runc.
struct Runc {
    program: PathBuf,
    bundle: PathBuf,
    state: PathBuf,
    /// Number of containers so far.
    started: usize,
}

impl Runc {
    fn new(world: &World) -> Self {
        let (program, bundle) = (find("runc"), world.path("bundle"));
        for directory in ["bin", "dev", "proc", "sys"] {
            fs::create_dir_all(bundle.join("rootfs").join(directory)).expect("writable");
        }
        // busybox runs the applet that its file name selects, here `true`.
        fs::copy(find("busybox"), bundle.join("rootfs/bin/true")).expect("writable");
        let _ = World::run(Command::new(&program).arg("spec").current_dir(&bundle)).succeeded();
        let path = bundle.join("config.json");
        let mut config: Value = serde_json::from_slice(&fs::read(&path).expect("readable")).expect("JSON");
        config["process"]["terminal"] = json!(false);
        config["process"]["args"] = json!(["/bin/true"]);
        config["linux"]["cgroupsPath"] = json!(format!("{}/start", world.cgroup_parent()));
        fs::write(path, config.to_string()).expect("writable");
        Self { program, bundle, state: world.path("runc"), started: 0 }
    }

    /// Runs containers one after the other. Returns how long each took until it was removed, in milliseconds.
    fn run(&mut self, containers: usize) -> Vec<f64> {
        let run = |_| {
            self.started += 1;
            let mut command = Command::new(&self.program);
            command.arg("--root").arg(&self.state).arg("run").arg("--bundle").arg(&self.bundle);
            // Ids of the usual length.
            command.arg(format!("{:064x}", self.started)).stdin(Stdio::null());
            let began = Instant::now();
            let status = command.status().expect("runc runs");
            let took = began.elapsed();
            assert!(status.success(), "runc run: {status}");
            thread::sleep(INTERVAL.saturating_sub(took));
            ms(took)
        };
        (0..containers).map(run).collect()
    }
}

/// Measures starts of containers.
fn starts(world: &mut World) -> Table {
    let mut runc = Runc::new(world);
    let (mut without, mut with) = (Vec::new(), Vec::new());
    let (mut used, mut memory, mut counted, mut lost) = (f64::NAN, f64::NAN, f64::NAN, f64::NAN);
    for round in 1..=ROUNDS {
        without.extend(runc.run(STARTS));
        let agent = start_agent(world);
        with.extend(runc.run(STARTS));
        if round == ROUNDS {
            let before = processor_time(agent);
            let _ = runc.run(MORE_STARTS);
            (used, memory) = (processor_time(agent) - before, resident_mib(agent));
            // Containers are counted once they have a name, or have waited ten seconds for one.
            thread::sleep(Duration::from_secs(13));
            let metrics = world.agent_metrics();
            counted = metrics.sum("warren_container_start_duration_seconds_count", &[]);
            lost = metrics.sum("warren_probe_events_lost_total", &[]);
        }
        stop_agent(world);
    }
    let (without, with) = (median(&mut without), median(&mut with));
    let [cadvisor_time, cadvisor_used, cadvisor_memory] = cadvisor(world, &mut runc);

    let title = "`runc run` of a program that exits immediately";
    let mut table = Table::new("observe", title, &["with the agent", "with cAdvisor 0.38", "with neither"]);
    table.row("until the container is removed, median", [with, cadvisor_time, without].map(millis));
    // Microseconds per start are milliseconds per 1000 starts.
    table.row("its CPU time per 1000 starts", [used, cadvisor_used].map(|time| millis(time / MORE_STARTS as f64)));
    table.row(&format!("its memory after {} starts", STARTS + MORE_STARTS), [memory, cadvisor_memory].map(mib));
    table.row("starts counted; events lost", [[counted, lost].map(count).join("; ")]);
    table
}

/// Measures cAdvisor, the agent for container metrics that each kubelet contains, with as many starts. It reports other
/// things: the resource usage of containers.
///
/// Returns the median milliseconds of a container, cAdvisor's CPU time in microseconds, and its memory in MiB.
fn cadvisor(world: &World, runc: &mut Runc) -> [f64; 3] {
    let (mut command, port) = (Command::new(CADVISOR), free_port());
    command.args(["-listen_ip=127.0.0.1", &format!("-port={port}")]);
    let process = Process::start("cadvisor", &mut command, world.directory.path());
    until("cAdvisor answers", || world.get(port, "/healthz"));
    let mut times = runc.run(STARTS);
    let before = processor_time(process.id());
    times.extend(runc.run(MORE_STARTS));
    let used = processor_time(process.id()) - before;
    [median(&mut times), used, resident_mib(process.id())]
}

/// Measures an agent with many series whose collector accepts connections, but never responds.
fn silent_collector(world: &mut World) -> Table {
    const PERIOD: Duration = Duration::from_secs(20);
    let collector = TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoint = format!("http://{}", collector.local_addr().expect("an address"));
    let workloads = MAX_WORKLOADS.to_string();
    world.start_observer(&["--max-workloads", &workloads, "--otlp-endpoint", &endpoint, "--otlp-interval-s", "1"]);
    let agent = world.agent.as_ref().expect("it runs").id();
    let memory = [(); 3].map(|()| {
        thread::sleep(PERIOD);
        resident_mib(agent)
    });
    let began = Instant::now();
    stop_agent(world);
    let exit = began.elapsed().as_secs_f64();

    let title = format!("{workloads} workloads, and an OTLP collector that never responds");
    let mut table = Table::new("observe", &title, &["result"]);
    table.row(&format!("memory, every {} s (not an upper bound)", PERIOD.as_secs()), [memory.map(mib).join("; ")]);
    table.row("from SIGTERM until the agent exits", [format!("{exit:.1} s")]);
    table
}

/// Returns a histogram of a hundred durations between `shortest` and five times that.
fn durations(shortest: Duration) -> Histogram {
    let mut histogram = Histogram::EMPTY;
    for i in 0..100 {
        histogram.observe((shortest + shortest * i / 25).as_nanos() as u64);
    }
    histogram
}

/// Writes measurements of [`MAX_WORKLOADS`] workloads into the maps of the eBPF programs, as if their containers had
/// been started and stopped, and had sent DNS queries. The agent exports 20 series of each: 4 durations and 8 outcomes of
/// containers, and 3 durations, 3 counts and 2 failures of DNS queries.
fn record_workloads(world: &World) {
    const QUERIES: [(u8, u8); 3] =
        [(qtype::A, rcode::NOERROR), (qtype::AAAA, rcode::NXDOMAIN), (qtype::A, rcode::SERVFAIL)];
    let options = Options {
        pin_dir: world.pins(),
        dns_cgroup: "/".into(),
        host: HostPaths::default(),
        registered_only: false,
        dns_timeout: Duration::from_secs(2),
        dns_slow: Duration::ZERO,
        dns_ports: vec![world.dns_port],
        max_workloads: MAX_WORKLOADS,
        signals: Signals { kernel_answers: false, shortcut: false, ..Signals::ALL },
    };
    let maps = Maps::open(&options).expect("the eBPF programs load");
    let mut groups = Groups::load(&maps, &options);
    let open = |name: &str| {
        let pin = maps.directory().join(name);
        MapData::from_pin(pin).and_then(Map::from_map_data).expect("a map")
    };
    let mut of_containers: HashMap<_, RecordKey, Histogram> =
        open("CONTAINER_DURATIONS").try_into().expect("histograms");
    let mut of_queries: HashMap<_, HistogramKey, Histogram> = open("DNS_DURATIONS").try_into().expect("histograms");
    let (lifecycle, dns) = (durations(Duration::from_millis(50)), durations(Duration::from_micros(200)));
    for i in 0..MAX_WORKLOADS {
        let name = format!("namespace-{}/workload-{i}/app", i % 20);
        let group = groups.number(&maps, &name).expect("there is room");
        // The agent removes workloads without a container.
        maps.register(&format!("{i:064x}"), group, 0, &[]).expect("there is room");
        for kind in 0..DURATIONS as u16 {
            of_containers.insert(RecordKey { group, kind, by_agent: 0 }, lifecycle, 0).expect("there is room");
        }
        for (qtype, rcode) in QUERIES {
            let key = HistogramKey { group, qtype, rcode, ..HistogramKey::default() };
            of_queries.insert(key, dns, 0).expect("there is room");
        }
    }
}

/// Measures scrapes of an agent that is started for them.
fn scrapes(world: &mut World, what: &str, table: &mut Table) {
    let agent = start_agent(world);
    for (name, encoding) in [("uncompressed", "identity"), ("with gzip", "gzip")] {
        let before = processor_time(agent);
        let (lengths, mut times): (Vec<_>, Vec<_>) = (0..SCRAPES)
            .map(|_| scrape(world.agent_port, "text/plain", encoding))
            .map(|(body, took)| (body.len(), took))
            .unzip();
        let used = (processor_time(agent) - before) / 1e3 / SCRAPES as f64;
        let size = lengths.last().copied().unwrap_or_default() as f64 / 1e6;
        let cells = [millis(median(&mut times)), millis(used), format!("{size:.2} MB"), mib(resident_mib(agent))];
        table.row(&format!("{what}, {name}"), cells);
    }
    stop_agent(world);
}
