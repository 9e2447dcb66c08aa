//! Benchmark of resolving service names: Warren against dnsmasq and unbound with the same records on the same address,
//! in turns. dnsperf sends the queries over a container's link, and each server gets the CPU time that it leaves.

use std::{fmt::Write as _, fs, process::Command};

use warren_tests::{Cli as _, Inside, Process, World, free_port, run, until};

use crate::{
    measuring::{median, percentile},
    report::{Report, Table, count, millis, ratio},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "names",
    measure,
    programs: &["containerd", "dnsmasq", "unbound", "dnsperf"],
    keys: &["names"],
    headline: None,
};

const ROUNDS: usize = 3;
const SECONDS: &str = "3";
/// Queries per second for measuring latency: far below the capacity of each server.
const RATE: &str = "5000";
/// The node's address for its containers.
const GATEWAY: &str = "169.254.1.1";
const SERVICES: usize = 20;

/// A DNS server, its port, and its measurements.
struct Server {
    name: &'static str,
    port: u16,
    /// Responses per second at full load.
    rates: Vec<f64>,
    /// Latency of each response at the low rate, in milliseconds.
    latencies: Vec<f64>,
}

impl Server {
    fn new(name: &'static str, port: u16) -> Self {
        Self { name, port, rates: Vec::new(), latencies: Vec::new() }
    }

    fn measure(&mut self, client: &Inside, queries: &str) {
        let port = self.port.to_string();
        let command = ["dnsperf", "-s", GATEWAY, "-p", &port, "-d", queries, "-l", SECONDS];
        let dnsperf = |load: &[&str]| client.enter(&[&command[..], load].concat());
        self.rates.push(responses(&dnsperf(&["-c", "8", "-q", "200"])).1);
        let each = dnsperf(&["-Q", RATE, "-v"]);
        let latency = |line: &str| line.strip_prefix("> NOERROR ")?.rsplit(' ').next()?.parse::<f64>().ok();
        self.latencies.extend(each.lines().filter_map(latency).map(|seconds| seconds * 1e3));
    }
}

/// Returns the number of responses in a report of dnsperf, and how many there were per second. All must be successful.
pub(crate) fn responses(report: &str) -> (f64, f64) {
    let line = |name: &str| {
        let found = report.lines().find_map(|line| line.trim().strip_prefix(name));
        found.unwrap_or_else(|| panic!("dnsperf does not say {name:?}: {report}")).trim()
    };
    let codes = line("Response codes:");
    assert!(codes.starts_with("NOERROR") && codes.contains("(100.00%)"), "{report}");
    let completed: Option<f64> = line("Queries completed:").split(' ').next().and_then(|count| count.parse().ok());
    (completed.expect("a number"), line("Queries per second:").parse().expect("a number"))
}

/// Starts unbound with these records of the domain `warren`.
pub(crate) fn start_unbound(world: &World, (address, port): (&str, u16), local_data: &str) -> Process {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let configuration = format!(
        "server:\n  interface: {address}@{port}\n  access-control: 0.0.0.0/0 allow\n  \
         num-threads: {threads}\n  do-daemonize: no\n  username: \"\"\n  \
         chroot: \"\"\n  pidfile: \"\"\n  use-syslog: no\n  directory: \"{}\"\n  local-zone: \"warren.\" static\n{local_data}",
        world.directory.path().display()
    );
    let path = world.path("unbound.conf");
    fs::write(&path, configuration).expect("writable");
    Process::start("unbound", Command::new("unbound").args(["-d", "-c"]).arg(path), world.directory.path())
}

fn measure() -> Report {
    let mut world = World::empty("bench-dns").and_containerd();
    world.start_manager();
    // Otherwise the resolver's rate limit would reject most queries.
    world.start_agent(&["--dns-rate", "100000000"]);
    world.wait_ready();
    let names: Vec<String> = (0..SERVICES).map(|i| format!("web-{i}")).collect();
    for name in &names {
        world.create(name, 1, &["--stop-timeout", "0"], "exec sleep 100000");
    }
    // All servers get the same names and addresses.
    let (mut hosts, mut local_data, mut queries) = (String::new(), String::new(), String::new());
    for name in &names {
        for kind in ["A", "AAAA"] {
            let ask = || run("dig", &["@169.254.1.1", "+short", &format!("{name}.warren"), kind]).succeeded();
            let address = until("the name is known", || Some(ask().trim().to_owned()).filter(|text| !text.is_empty()));
            let _ = writeln!(hosts, "{address} {name}.warren");
            let _ = writeln!(local_data, "  local-data: \"{name}.warren. 5 IN {kind} {address}\"");
            let _ = writeln!(queries, "{name}.warren {kind}");
        }
    }
    let write = |file: &str, text: &str| {
        let path = world.path(file);
        fs::write(&path, text).expect("writable");
        path.to_string_lossy().into_owned()
    };
    let (hosts, queries) = (write("hosts", &hosts), write("queries", &queries));
    let (dnsmasq_port, unbound_port) = (free_port(), free_port());
    let mut dnsmasq = Command::new("dnsmasq");
    dnsmasq.args(["--keep-in-foreground", "--no-resolv", "--no-hosts", "--bind-interfaces", "--conf-file=/dev/null"]);
    dnsmasq.args([
        format!("--addn-hosts={hosts}"),
        format!("--port={dnsmasq_port}"),
        format!("--listen-address={GATEWAY}"),
    ]);
    let _dnsmasq = Process::start("dnsmasq", &mut dnsmasq, world.directory.path());
    let _unbound = start_unbound(&world, (GATEWAY, unbound_port), &local_data);

    let client = Inside::only(&world, &names[0]);
    let mut servers =
        [Server::new("dnsmasq", dnsmasq_port), Server::new("unbound", unbound_port), Server::new("Warren", 53)];
    for server in &servers {
        let dig = ["dig", &format!("@{GATEWAY}"), "-p", &server.port.to_string(), "+short", "web-0.warren", "A"];
        until("the server answers", || client.enter(&dig).parse::<std::net::IpAddr>().ok());
    }
    for _ in 0..ROUNDS {
        servers.iter_mut().for_each(|server| server.measure(&client, &queries));
    }

    let title = format!("{ROUNDS} rounds of {SECONDS} s");
    let mut columns = Vec::from_iter(servers.iter().map(|server| server.name));
    columns.push("against the better one");
    let mut table = Table::new("names", &title, &columns);

    let [dnsmasq, unbound, own] = servers.each_mut().map(|server| median(&mut server.rates));
    let cells = [count(dnsmasq), count(unbound), count(own), ratio(own, dnsmasq.max(unbound))];
    table.row("queries per second, median", cells);
    for percent in [50, 99] {
        let [dnsmasq, unbound, own] = servers.each_mut().map(|server| percentile(&mut server.latencies, percent));
        let cells = [millis(dnsmasq), millis(unbound), millis(own), ratio(own, dnsmasq.min(unbound))];
        table.row(&format!("p{percent} latency at {RATE} queries per second"), cells);
    }
    Report::new([table])
}
