//! Benchmark of the ingress: `warren-ingress` against nginx, HAProxy and Caddy as reverse proxies, in turns. The
//! backend and h2load run on the same machine, so each proxy gets the CPU time that they leave: rates differ less than
//! the CPU time per request.
//!
//! Each proxy has as many workers as the machine has processors, which is the default of `warren-ingress`, HAProxy,
//! Caddy and Debian's nginx. None writes an access log, all set the same request headers, and all reuse connections to
//! the backend.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    process::Command,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use warren_proto::v1;
use warren_tests::{Ingress, Process, World, find, free_port, until};

use crate::{
    measuring::{median, ms, percentile, processor_time, resident_mib},
    report::{Report, Table, count, mib, millis, per_second},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "ingress",
    measure,
    programs: &["nginx", "haproxy", "caddy", "h2load"],
    keys: &["ingress", "ingress-changes"],
    headline: Some("HTTP/1.1 requests through the ingress"),
};

const ROUNDS: usize = 3;
/// Host of all requests, in the certificate.
const HOST: &str = "bench.test";
/// Size of a response's body in bytes.
const BODY: usize = 1024;
/// Size of `/large` in bytes.
const LARGE: usize = 4 << 20;
/// Idle connections arrive in batches. The ingress keeps only an eighth as many as it may open files.
const BATCH: usize = 200;
const BATCHES: usize = 11;

/// A kind of requests.
struct Workload {
    name: &'static str,
    is_tls: bool,
    path: &'static str,
    /// Arguments of h2load for the highest rate.
    full: &'static [&'static str],
    /// Arguments of h2load for measuring latency at 1600 requests per second, which is below each proxy's capacity.
    steady: Option<&'static [&'static str]>,
}

const WORKLOADS: [Workload; 5] = [
    Workload {
        name: "HTTP/1.1, 64 connections",
        is_tls: false,
        path: "/",
        full: &["--h1", "--clients=64", "--duration=2"],
        steady: Some(&["--h1", "--clients=16", "--rps=100", "--duration=2"]),
    },
    Workload {
        name: "HTTP/1.1 over TLS, 64 connections",
        is_tls: true,
        path: "/",
        full: &["--h1", "--clients=64", "--duration=2"],
        steady: Some(&["--h1", "--clients=16", "--rps=100", "--duration=2"]),
    },
    Workload {
        name: "HTTP/1.1, responses of 4 MiB, 4 connections",
        is_tls: false,
        path: "/large",
        full: &["--h1", "--clients=4", "--requests=300"],
        steady: None,
    },
    Workload {
        name: "HTTP/2 over TLS, 8 connections with 8 concurrent requests each",
        is_tls: true,
        path: "/",
        full: &["--clients=8", "--max-concurrent-streams=8", "--duration=2"],
        steady: Some(&["--clients=16", "--rps=100", "--duration=2"]),
    },
    Workload {
        name: "TLS handshakes, each with one request over HTTP/1.1",
        is_tls: true,
        path: "/",
        // One request for each client: with more, h2load would resume its TLS session.
        full: &["--h1", "--clients=500", "--requests=500"],
        steady: None,
    },
];

/// Responds to all requests. Words in capitals are replaced by [`start`].
const BACKEND: &str = r#"daemon off; user root; worker_processes 1; pid DIRECTORY/backend.pid; error_log stderr;
events { worker_connections 4096; }
http {
  access_log off; keepalive_requests 1000000000; keepalive_time 1d;
  server {
    listen 127.0.0.1:PLAIN_PORT backlog=1024;
    location / { default_type text/plain; return 200 "RESPONSE"; }
    location /large { root DIRECTORY; sendfile on; }
  }
}
"#;

const NGINX: &str = r#"daemon off; user www-data; worker_processes WORKERS; pid DIRECTORY/nginx.pid; error_log stderr;
events { worker_connections 12000; }
http {
  access_log off; keepalive_requests 1000000000; keepalive_time 1d;
  upstream backend {
    server 127.0.0.1:BACKEND_PORT; keepalive 512; keepalive_requests 1000000000; keepalive_time 1d;
  }
  server {
    listen 127.0.0.1:PLAIN_PORT backlog=1024; listen 127.0.0.1:TLS_PORT ssl http2 backlog=1024;
    ssl_certificate DIRECTORY/tls.pem; ssl_certificate_key DIRECTORY/tls.pem; ssl_protocols TLSv1.2 TLSv1.3;
    location / {
      proxy_pass http://backend; proxy_http_version 1.1; proxy_max_temp_file_size 0;
      proxy_set_header Connection ""; proxy_set_header Host $http_host;
      proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme;
      proxy_set_header X-Forwarded-Host $http_host; proxy_set_header X-Real-IP $remote_addr;
    }
  }
}
"#;

const HAPROXY: &str = "global
  nbthread WORKERS
  maxconn 10100
  no strict-limits
defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
frontend all
  bind 127.0.0.1:PLAIN_PORT
  bind 127.0.0.1:TLS_PORT ssl crt DIRECTORY/tls.pem alpn h2,http/1.1
  option forwardfor
  http-request set-header X-Forwarded-Proto http unless { ssl_fc }
  http-request set-header X-Forwarded-Proto https if { ssl_fc }
  http-request set-header X-Forwarded-Host %[req.hdr(host)]
  http-request set-header X-Real-IP %[src]
  default_backend all
backend all
  http-reuse always
  server one 127.0.0.1:BACKEND_PORT
";

/// Caddy sets the `X-Forwarded-*` headers by default. The number of its workers is in its environment.
const CADDY: &str = "{
  admin off
  auto_https off
}
(proxy) {
  bind 127.0.0.1
  reverse_proxy 127.0.0.1:BACKEND_PORT {
    header_up X-Real-IP {remote_host}
    transport http {
      keepalive_idle_conns_per_host 512
    }
  }
}
http://:PLAIN_PORT {
  import proxy
}
https://HOST_NAME:TLS_PORT {
  import proxy
  tls DIRECTORY/tls.pem DIRECTORY/tls.pem
}
";

/// Measurements of a proxy with a load.
#[derive(Default)]
struct Figures {
    /// Requests per second at full load.
    rates: Vec<f64>,
    /// CPU time per request at full load, in microseconds.
    costs: Vec<f64>,
    /// Latency of each request at the low rate, in milliseconds.
    latencies: Vec<f64>,
}

/// A running server.
struct HttpServer {
    name: &'static str,
    process: Process,
    /// For HTTP and HTTPS.
    ports: [u16; 2],
    /// For each of [`WORKLOADS`].
    figures: [Figures; WORKLOADS.len()],
}

/// Returns the number before `unit` in a report of h2load.
fn number(report: &str, unit: &str) -> f64 {
    let before = report.split_once(unit).and_then(|(before, _)| before.rsplit(' ').next()?.parse::<f64>().ok());
    before.unwrap_or_else(|| panic!("h2load does not say {unit:?}: {report}"))
}

impl HttpServer {
    fn new(name: &'static str, process: Process, ports: [u16; 2]) -> Self {
        Self { name, process, ports, figures: Default::default() }
    }

    /// Waits until it responds as the backend does.
    fn wait_ready(&self, world: &World) {
        until(&format!("{} responds", self.name), || {
            let (status, body) = world.get(self.ports[0], "/")?;
            (status == 200 && body.len() == BODY).then_some(())
        });
    }

    /// Returns the IDs of the process and its children.
    fn processes(&self) -> Vec<u32> {
        let process = self.process.id();
        let children = fs::read_to_string(format!("/proc/{process}/task/{process}/children")).expect("it runs");
        children.split_whitespace().map(|child| child.parse().expect("a process id")).chain([process]).collect()
    }

    /// CPU time that its processes have used so far, in microseconds.
    fn processor_time(&self) -> f64 {
        self.processes().into_iter().map(processor_time).sum()
    }

    /// Returns the memory of its processes in MiB, without connections, and after the first and the last batch.
    fn idle_memory(&self) -> [f64; 3] {
        let memory = || self.processes().into_iter().map(resident_mib).sum();
        let before = memory();
        let connect = |i: usize| {
            // One client may have only half of the ingress's connections.
            let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
            socket.bind(&SocketAddr::from(([127, 0, 1, 1 + (i % 100) as u8], 0)).into()).expect("an address");
            socket.connect(&SocketAddr::from(([127, 0, 0, 1], self.ports[0])).into()).expect("it listens");
            let mut stream = TcpStream::from(socket);
            stream.write_all(format!("GET / HTTP/1.1\r\nhost: {HOST}\r\n\r\n").as_bytes()).expect("it reads");
            stream.read_exact(&mut [0; BODY]).expect("it responds");
            stream
        };
        let mut connections: Vec<_> = (0..BATCH).map(connect).collect();
        let with = memory();
        for _ in 1..BATCHES {
            std::thread::sleep(std::time::Duration::from_secs(2));
            connections.extend((0..BATCH).map(connect));
        }
        [before, with, memory()]
    }

    fn h2load(&self, load: &Workload, arguments: &[&str]) -> String {
        let (scheme, port) = if load.is_tls { ("https", self.ports[1]) } else { ("http", self.ports[0]) };
        let mut command = Command::new(find("h2load"));
        command
            .args(arguments)
            .arg(format!("--connect-to=127.0.0.1:{port}"))
            .arg(format!("{scheme}://{HOST}:{port}{}", load.path));
        let report = World::run(&mut command).succeeded();
        for none in [" 0 failed, 0 errored, 0 timeout", " 0 3xx, 0 4xx, 0 5xx"] {
            assert!(report.contains(none), "requests to {} failed: {report}", self.name);
        }
        report
    }

    fn measure(&mut self, world: &World) {
        for (i, load) in WORKLOADS.iter().enumerate() {
            let before = self.processor_time();
            let report = self.h2load(load, load.full);
            let used = self.processor_time() - before;
            self.figures[i].rates.push(number(&report, " req/s"));
            self.figures[i].costs.push(used / number(&report, " done,"));
            let Some(steady) = load.steady else { continue };
            let log = world.path("requests");
            let option = format!("--log-file={}", log.display());
            let _ = self.h2load(load, &[steady, &[option.as_str()]].concat());
            // Start, status and duration in microseconds of each request.
            let requests = fs::read_to_string(&log).expect("a log");
            let latencies = requests.lines().filter_map(|line| line.split('\t').nth(2)?.parse::<f64>().ok());
            self.figures[i].latencies.extend(latencies.map(|microseconds| microseconds / 1e3));
            // h2load appends to it.
            fs::remove_file(&log).expect("it is there");
        }
    }
}

/// Starts a program whose last argument is its configuration file.
fn start(
    world: &World,
    name: &'static str,
    program: &[&str],
    template: &str,
    workers: &str,
    backend: u16,
) -> HttpServer {
    let ports = [free_port(), free_port()];
    let configuration = template
        .replace("DIRECTORY", &world.directory.path().to_string_lossy())
        .replace("WORKERS", workers)
        .replace("HOST_NAME", HOST)
        .replace("RESPONSE", &"x".repeat(BODY))
        .replace("BACKEND_PORT", &backend.to_string())
        .replace("PLAIN_PORT", &ports[0].to_string())
        .replace("TLS_PORT", &ports[1].to_string());
    let file = world.path(&format!("{name}.conf"));
    fs::write(&file, configuration).expect("writable");
    let mut command = Command::new(find(program[0]));
    command.args(&program[1..]).arg(file).env("GOMAXPROCS", workers);
    // Caddy keeps files there.
    for variable in ["HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME"] {
        command.env(variable, world.directory.path());
    }
    HttpServer::new(name, Process::start(name, &mut command, world.directory.path()), ports)
}

/// Measures how long the ingress takes to apply a changed configuration with a thousand ingresses, each with a
/// certificate, and a tenth with a regular expression.
fn changes(ingress: &Ingress) -> Table {
    let mut config = ingress.config.clone();
    let model = config.ingresses.remove(0);
    config.ingresses = (0..1000)
        .map(|i| {
            let mut spec = model.spec.clone().expect("a spec");
            (spec.name, spec.rules[0].host) = (format!("site-{i}"), format!("site-{i}.test"));
            if i % 10 == 0 {
                spec.rules[0].paths[0].path = format!(r"/users/\d+/{i}");
                spec.rules[0].paths[0].set_path_type(v1::PathType::RegularExpression);
            }
            v1::IngressEntry { spec: Some(spec), ..Default::default() }
        })
        .collect();
    let mut times: Vec<_> = (1..=21)
        .map(|slot| {
            config.services[0].endpoints[0].slot = slot;
            ms(ingress.configure(config.clone()))
        })
        .collect();

    let mut table = Table::new("ingress-changes", "a configuration with 1000 rules", &["time to apply it"]);
    table.row("the first load", [millis(times[0])]);
    table.row("a change, median of 20", [millis(median(&mut times[1..]))]);
    table
}

fn measure() -> Report {
    // As the agent does: with a low limit of open files, the ingress accepts only a few connections of one client.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("it may be raised");
    let world = World::empty("bench-ingress");
    let workers = std::thread::available_parallelism().map_or(1, usize::from).to_string();
    let made = rcgen::generate_simple_self_signed(vec![HOST.to_owned()]).expect("a certificate");
    let certificate = made.cert.pem() + &made.signing_key.serialize_pem();
    fs::write(world.path("tls.pem"), &certificate).expect("writable");
    fs::write(world.path("large"), vec![b'x'; LARGE]).expect("writable");

    let nginx = ["nginx", "-e", "stderr", "-c"];
    let backend = start(&world, "backend", &nginx, BACKEND, &workers, 0);
    backend.wait_ready(&world);
    let port = backend.ports[0];
    let changes = changes(&Ingress::start(&world, free_port(), &certificate));
    let ingress = Ingress::start(&world, port, &certificate);
    let mut proxies = [
        HttpServer::new("warren-ingress", ingress.process, ingress.ports),
        start(&world, "nginx", &nginx, NGINX, &workers, port),
        start(&world, "haproxy", &["haproxy", "-db", "-f"], HAPROXY, &workers, port),
        start(&world, "caddy", &["caddy", "run", "--adapter", "caddyfile", "--config"], CADDY, &workers, port),
    ];
    proxies.iter().for_each(|proxy| proxy.wait_ready(&world));
    let memory = memory_table(&proxies);
    for _ in 0..ROUNDS {
        proxies.iter_mut().for_each(|proxy| proxy.measure(&world));
    }

    let requests = requests_table(&mut proxies);
    let [own_rate, nginx_rate, ..] = proxies.each_mut().map(|proxy| per_second(median(&mut proxy.figures[0].rates)));

    // SIGKILL would leave nginx's workers running. After a panic, `Process` sends SIGTERM too.
    for server in proxies.into_iter().chain([backend]) {
        server.process.terminate();
    }
    Report::new([requests, memory, changes]).with_headline(own_rate, format!("nginx: {nginx_rate}"))
}

/// Measures the memory that each proxy needs for idle connections.
fn memory_table(proxies: &[HttpServer; 4]) -> Table {
    let sizes = proxies.each_ref().map(HttpServer::idle_memory);
    let all = BATCH * BATCHES;
    let each = |from: usize, added: usize| {
        sizes.map(|mib| format!("{:.1} KiB", (mib[from + 1] - mib[from]) * 1024.0 / added as f64))
    };

    let mut table = Table::new("ingress", "memory", &proxies.each_ref().map(|proxy| proxy.name));
    table.row("without connections", sizes.map(|[before, ..]| mib(before)));
    table.row(&format!("with {} idle connections", count(all as f64)), sizes.map(|[.., with]| mib(with)));
    table.row(&format!("for each of the first {BATCH}, just after its request"), each(0, BATCH));
    table.row(&format!("for each further one, with {BATCH} more every 2 s"), each(1, all - BATCH));
    table
}

/// Sums up the rounds: medians of rates and CPU times, and the latencies of all rounds together.
fn requests_table(proxies: &mut [HttpServer; 4]) -> Table {
    let mut columns = vec![""];
    columns.extend(proxies.iter().map(|proxy| proxy.name));
    let mut table = Table::new("ingress", &format!("median of {ROUNDS}"), &columns);

    for (at, load) in WORKLOADS.iter().enumerate() {
        let mut add_row = |label: &str, quantity: &str, cell: fn(&mut Figures) -> String| {
            let mut cells = vec![quantity.to_owned()];
            cells.extend(proxies.iter_mut().map(|proxy| cell(&mut proxy.figures[at])));
            table.row(label, cells);
        };
        add_row(load.name, "requests per second", |figures| count(median(&mut figures.rates)));
        // Microseconds per request are milliseconds per 1000 requests.
        add_row("", "CPU time per 1000", |figures| millis(median(&mut figures.costs)));
        if load.steady.is_some() {
            add_row("", "p99 latency", |figures| millis(percentile(&mut figures.latencies, 99)));
        }
    }
    table
}
