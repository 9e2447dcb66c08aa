//! Test suites of other projects, run against the ingress. They contain what its authors did not think of.

use std::{collections::BTreeMap, fs, net::TcpStream, path::Path, process::Command, time::Instant};

use regex::Regex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use warren_tests::{Ingress, Output, Process, World, find, free_port, run, until};

/// Size of the file `/large` in bytes.
const LARGE: usize = 1 << 20;

/// Starts nginx with a server of these settings, in which `DIRECTORY` is that of the world.
pub(crate) fn nginx(world: &World, name: &str, port: u16, server: &str) -> Process {
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let paths: String = paths.iter().map(|path| format!("{path}_temp_path DIRECTORY/{name}-{path}; ")).collect();
    let text = format!(
        "daemon off; master_process off; user root; pid DIRECTORY/{name}.pid; error_log stderr;\n\
         events {{ worker_connections 4096; }}\n\
         http {{ access_log off; {paths}\n\
         server {{ listen 127.0.0.1:{port}; {server} }} }}\n"
    );
    let file = world.path(&format!("{name}.conf"));
    fs::write(&file, text.replace("DIRECTORY", &world.directory.path().to_string_lossy())).expect("writable");
    let mut command = Command::new(find("nginx"));
    command.args(["-e", "stderr", "-c"]).arg(file);
    let process = Process::start(name, &mut command, world.directory.path());
    until("nginx listens", || TcpStream::connect(("127.0.0.1", port)).ok());
    process
}

/// Starts nginx as a server of the files `/small` and `/large`, and returns its port. It answers uploads to `/upload`
/// before it has received them.
fn files(world: &World) -> (Process, u16) {
    let directory = world.path("files");
    fs::create_dir(&directory).expect("writable");
    for (name, size) in [("small", 1000), ("large", LARGE)] {
        fs::write(directory.join(name), "x".repeat(size)).expect("writable");
    }
    let port = free_port();
    let server = "client_max_body_size 0; keepalive_requests 1000000; root DIRECTORY/files; \
                  location /upload { return 200 \"ok\"; }";
    (nginx(world, "files", port, server), port)
}

/// Returns a certificate with its private key in PEM.
pub(crate) fn certificate() -> String {
    let made = rcgen::generate_simple_self_signed(vec!["a.example".to_owned()]).expect("a certificate");
    made.cert.pem() + &made.signing_key.serialize_pem()
}

/// Returns the command of a suite that keeps a processor busy. It has a lower priority than the ingress.
fn suite(program: &str) -> Command {
    let mut command = Command::new("nice");
    command.arg(find(program));
    command
}

/// h2load of nghttp2: more requests at a time than the ingress accepts on a connection, small windows, and uploads
/// whose response does not wait for the end.
#[test]
fn http2_clients_get_all_responses() {
    let world = World::empty("h2load");
    let (_files, port) = files(&world);
    let ingress = Ingress::start(&world, port, &certificate());
    let upload = format!("--data={}", world.path("files/large").display());
    for (path, requests, arguments) in [
        ("small", 5000, &["--clients=4", "--max-concurrent-streams=1000"][..]),
        (
            "large",
            100,
            &["--clients=2", "--max-concurrent-streams=50", "--window-bits=14", "--connection-window-bits=16"][..],
        ),
        ("upload", 100, &["--clients=4", "--max-concurrent-streams=10", &upload][..]),
    ] {
        let url = format!("https://127.0.0.1:{}/{path}", ingress.ports[1]);
        let mut h2load = suite("h2load");
        let report = World::run(h2load.arg(format!("--requests={requests}")).args(arguments).arg(url)).succeeded();
        let complete = format!("{requests} succeeded, 0 failed, 0 errored, 0 timeout");
        assert!(report.contains(&complete) && report.contains(&format!(" {requests} 2xx")), "{path}: {report}");
    }
}

/// slowhttptest: more slow clients than the ingress has connections for. Others are served.
#[test]
fn slow_clients_do_not_keep_others_waiting() {
    let world = World::empty("slowhttptest");
    let (_files, port) = files(&world);
    // With 1600 open files, the ingress accepts 200 connections, and at most 100 from one client.
    let usual = getrlimit(Resource::Nofile);
    let few = Rlimit { current: Some(1600), maximum: usual.maximum };
    setrlimit(Resource::Nofile, few).expect("fewer files");
    let mut ingress = Ingress::start(&world, port, &certificate());
    setrlimit(Resource::Nofile, usual).expect("as before");
    let url = |path| format!("http://127.0.0.1:{}/{path}", ingress.ports[0]);
    let modes = [
        ("headers", &["-H"][..]),
        ("body", &["-B"][..]),
        ("read", &["-X", "-w", "512", "-y", "1024", "-n", "1", "-z", "32"][..]),
    ];
    for (name, mode) in modes {
        let mut slow = suite("slowhttptest");
        // They stay for five seconds.
        slow.args(mode).args(["-c", "400", "-r", "400", "-i", "1", "-l", "5", "-u", &url("large")]);
        let mut slow = Process::start(name, &mut slow, world.directory.path());
        let mut answered = 0;
        while slow.is_running() {
            let began = Instant::now();
            // From another address.
            let curl =
                run("curl", &["--silent", "--fail", "--max-time", "60", "--interface", "127.0.0.2", &url("small")]);
            assert_eq!(curl.succeeded().len(), 1000, "{name}, after {:?}", began.elapsed());
            answered += 1;
        }
        // If curl had to wait until the slow clients leave, it would get only one or two answers.
        assert!(answered > 5, "slow {name}: {answered} requests, {}", slow.log());
    }
    assert!(ingress.process.is_running());
}

/// sslscan: the TLS versions and ciphers that the ingress offers.
#[test]
fn tls_offers_nothing_weak() {
    let world = World::empty("sslscan");
    let (_files, port) = files(&world);
    let ingress = Ingress::start(&world, port, &certificate());
    let address = format!("127.0.0.1:{}", ingress.ports[1]);
    let report = World::run(suite("sslscan").args(["--xml=-", "--sni-name=a.example", &address])).succeeded();
    let all = |pattern: &str| -> Vec<String> {
        let pattern = Regex::new(pattern).expect("valid");
        pattern.captures_iter(&report).map(|found| found[1].to_owned()).collect()
    };
    assert_eq!(all(r#"<protocol type="\w+" version="([\d.]+)" enabled="1""#), ["1.2", "1.3"], "{report}");
    let ciphers = all(r#"<cipher [^>]* cipher="([^"]+)""#);
    let is_strong = |cipher: &String| cipher.contains("GCM") || cipher.contains("CHACHA20");
    assert!(ciphers.len() > 4 && ciphers.iter().all(is_strong), "{ciphers:?}");
    assert_eq!(all(r#"(<heartbleed [^>]* vulnerable="1"|<renegotiation supported="1")"#), [""; 0], "{report}");
}

/// testssl.sh: protocols, classes of ciphers, and the known vulnerabilities that it checks in seconds.
#[test]
fn tls_has_no_known_vulnerability() {
    let world = World::empty("testssl");
    let (_files, port) = files(&world);
    let ingress = Ingress::start(&world, port, &certificate());
    let mut testssl = suite("testssl");
    testssl.args(["--quiet", "--warnings", "off", "--nodns", "none", "--ip", "127.0.0.1", "--jsonfile"]);
    testssl.arg(world.path("report.json")).args([
        "--protocols",
        "--standard",
        "--renegotiation",
        "--crime",
        "--lucky13",
    ]);
    let output = World::run(testssl.arg(format!("a.example:{}", ingress.ports[1])));
    let report = fs::read(world.path("report.json")).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    let findings: Vec<serde_json::Value> = serde_json::from_slice(&report).expect("JSON");
    let with = |severities: &[&str]| -> Vec<_> {
        findings.iter().filter(|finding| severities.iter().any(|it| finding["severity"] == *it)).collect()
    };
    assert!(with(&["OK"]).len() > 10 && with(&["LOW", "MEDIUM", "HIGH", "CRITICAL"]).is_empty(), "{findings:#?}");
}

/// Returns WebSocket messages to their sender. Its argument is the port.
const ECHO: &str = r#"
import asyncio, sys
from websockets.asyncio.server import serve

async def echo(socket):
    async for message in socket:
        await socket.send(message)

async def main():
    async with serve(echo, "127.0.0.1", int(sys.argv[1]), max_size=None) as server:
        await server.serve_forever()

asyncio.run(main())
"#;

/// Returns a command for a Python program with a module that `cargo xtask setup` has unpacked.
fn python(mut command: Command, module: &str, program: &str) -> Command {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/tools").join(module);
    assert!(tools.exists(), "{} is missing: run `cargo xtask setup --tests`", tools.display());
    command.env("PYTHONPATH", tools).args(["-c", program]);
    command
}

/// Autobahn's tests: WebSocket connections through the ingress are like those without it.
#[test]
fn websockets_are_not_changed() {
    let world = World::empty("websockets");
    let port = free_port();
    let mut echo = python(Command::new("python3"), "websockets", ECHO);
    let _echo = Process::start("echo", echo.arg(port.to_string()), world.directory.path());
    until("it listens", || TcpStream::connect(("127.0.0.1", port)).ok());
    let ingress = Ingress::start(&world, port, &certificate());
    // Returns the cases that fail.
    let run = |port: u16| {
        let mut suite = python(Command::new("python3"), "kosoku", "from kosoku._cli import main; main()");
        suite.args(["--parallelism", "4", "--outdir"]).arg(world.path("report"));
        // Those with long messages and with compression take minutes.
        suite.args(["9.3.*", "9.4.*", "12.*", "13.*"].into_iter().flat_map(|cases| ["--exclude", cases]));
        let Output { code, stdout, stderr } = World::run(suite.arg(format!("127.0.0.1:{port}")));
        assert!(stdout.contains("wrote reports for 283 cases"), "exit code {code}: {stdout}{stderr}");
        let failed = stderr.lines().filter_map(|line| line.strip_prefix("  ")?.split_once(": behavior="));
        failed.map(|(case, how)| (case.to_owned(), how.to_owned())).collect::<BTreeMap<_, _>>()
    };
    let (direct, forwarded) = (run(port), run(ingress.ports[0]));
    let new: Vec<_> = forwarded.iter().filter(|(case, _)| !direct.contains_key(*case)).collect();
    assert!(new.is_empty(), "{new:?}; also without the ingress: {direct:?}");
}
