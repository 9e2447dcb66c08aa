//! nginx and its clients, all on one core: a rate is then the inverse of the CPU time that a request takes.

use std::{fs, path::Path, process::Command};

use warren_tests::{Output, Process, Workload, is_emulated, run, until};

const CORE: &str = "0";
const NGINX: &str = "daemon off; master_process off; user root; pid nginx.pid; error_log stderr; events {} \
                     http { access_log off; keepalive_requests 10000000; sendfile on; \
                     server { listen 8000; root .; location = / { return 200 ok; } } }";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    Kept,
    New,
    Bulk,
}

/// A client, and the URL at which it reaches nginx.
pub(super) struct Route {
    client: Workload,
    url: String,
}

/// Percentages of the CPU samples of client and server.
pub(super) struct Shares {
    pub(super) netfilter: f64,
    pub(super) probes: f64,
}

/// Starts nginx with the network and the cgroup of a process.
pub(super) fn serve(pid: u32, directory: &Path) -> Process {
    fs::write(directory.join("nginx.conf"), NGINX).expect("writable");
    let bulk_bytes = if is_emulated() { 4 << 20 } else { 256 << 20 };
    fs::File::create(directory.join("bulk")).and_then(|file| file.set_len(bulk_bytes)).expect("writable");
    let mut nginx = Command::new("taskset");
    nginx.args(["-c", CORE, "nginx", "-c", "nginx.conf", "-p"]).arg(directory);
    Workload::of(&pid.to_string()).run(|| Process::start("nginx", &mut nginx, directory))
}

impl Route {
    /// Waits until it works. `client` is a name in /proc.
    pub(super) fn new(client: &impl ToString, host: &str) -> Self {
        let route = Self { client: Workload::of(&client.to_string()), url: format!("http://{host}:8000/") };
        let ask = || run("curl", &["--noproxy", "*", "--max-time", "2", &route.url]).stdout;
        until(&format!("{host} answers"), || (route.client.run(ask) == "ok").then_some(()));
        route
    }

    /// Returns requests or MiB per second.
    pub(super) fn rate(&self, load: Load) -> f64 {
        if load == Load::Bulk {
            let speed =
                self.run(&format!("curl --fail --noproxy * -o /dev/null -w %{{speed_download}} {}bulk", self.url), &[]);
            return speed.succeeded().parse::<f64>().expect("a rate") / f64::from(1 << 20);
        }
        // wrk's own duration is in whole seconds. Interrupted, it ends with the next tenth of one.
        until("wrk starts before it is interrupted", || {
            let report = self.wrk("timeout --foreground --signal=INT 0.15", load).stdout;
            report.lines().find_map(|line| line.strip_prefix("Requests/sec:")?.trim().parse().ok())
        })
    }

    pub(super) fn shares(&self, load: Load) -> Shares {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("samples").display().to_string();
        let _ = self
            .wrk(&format!("perf record --no-buildid --event cpu-clock -g --cpu {CORE} --output {file} --"), load)
            .succeeded();
        let script =
            run("perf", &["script", "--input", &file, "--comms", "wrk,nginx", "--fields", "ip,sym"]).succeeded();
        let owners = Vec::from_iter(script.trim().split("\n\n").map(owner));
        assert!(owners.len() > 1000, "perf has taken only {} samples", owners.len());
        let share =
            |wanted| 100.0 * owners.iter().filter(|owner| **owner == wanted).count() as f64 / owners.len() as f64;
        Shares { netfilter: share(Owner::Netfilter), probes: share(Owner::Probes) }
    }

    fn wrk(&self, wrapper: &str, load: Load) -> Output {
        let header = if load == Load::New { "Connection: close" } else { "Connection: keep-alive" };
        let output = self.run(&format!("{wrapper} wrk -t1 -c16 -d2 {} -H", self.url), &[header]);
        let report = &output.stdout;
        assert!(!report.contains("Socket errors") && !report.contains("Non-2xx"), "{report}");
        output
    }

    fn run(&self, line: &str, more: &[&str]) -> Output {
        let words = [&["-c", CORE], &*Vec::from_iter(line.split(' ')), more].concat();
        self.client.run(|| run("taskset", &words))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    Netfilter,
    Probes,
    Other,
}

/// Finds whose time a sample is, by the innermost function that tells: a bridge's hooks go on to forward their packet.
fn owner(stack: &str) -> Owner {
    const PREFIXES: [(Owner, &[&str]); 3] = [
        (Owner::Probes, &["bpf_prog_", "bpf_trace_run", "__cgroup_bpf_run", "cls_bpf_classify"]),
        (Owner::Netfilter, &["nf_hook_slow", "br_nf_"]),
        (Owner::Other, &["br_", "__br_", "net_rx_action"]),
    ];
    let of =
        |function: &str| PREFIXES.into_iter().find(|(_, all)| all.iter().any(|prefix| function.starts_with(prefix)));
    stack.split_whitespace().find_map(of).map_or(Owner::Other, |(owner, _)| owner)
}
