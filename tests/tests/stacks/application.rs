//! A typical application from Debian's packages (nginx, an API, Redis and PostgreSQL) on two nodes, operated under
//! load.
//!
//! It must recover from every operation, keep what it has acknowledged, and lose no request during planned changes. The
//! number of requests lost when something is killed is written to stderr, but not asserted.

use std::{
    collections::BTreeSet,
    fs,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde_json::{Value, json};
use warren_tests::{
    Cli as _, ExternalHost, Inside, Process, Registry, RegistryOptions, World, find, free_port, run,
    start_second_agent, until, until_within, wait_both_ready,
};

use crate::security::isolation::virtual_addresses;

/// Number of concurrent clients.
const CLIENTS: usize = 4;
/// Pause between a client's requests.
const PAUSE: Duration = Duration::from_millis(10);

/// An image layer of programs with their shared libraries, and of other files.
pub(crate) struct Layer(tar::Builder<Vec<u8>>, BTreeSet<PathBuf>);

impl Layer {
    pub(crate) fn new() -> Self {
        let mut archive = tar::Builder::new(Vec::new());
        // containerd does not support sparse files in layers.
        archive.sparse(false);
        Self(archive, BTreeSet::new())
    }

    /// Adds a program with its libraries; `to` is its path in the image.
    pub(crate) fn program(&mut self, from: &Path, to: &str) {
        let linked = Command::new("ldd").arg(from).output().expect("ldd");
        for line in String::from_utf8_lossy(&linked.stdout).lines() {
            let words = line.split_whitespace();
            let library = words.map(PathBuf::from).find(|word| word.is_absolute());
            if let Some(library) = library.filter(|library| self.1.insert(library.clone())) {
                self.0
                    .append_path_with_name(library.canonicalize().expect("a library"), relative(&library))
                    .expect("appended");
            }
        }
        self.0
            .append_path_with_name(from.canonicalize().expect("a program"), relative(Path::new(to)))
            .expect("appended");
    }

    pub(crate) fn directory(&mut self, path: &str, owner: u64, mode: u32) {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Directory);
        header.set_mode(mode);
        header.set_uid(owner);
        header.set_gid(owner);
        header.set_size(0);
        self.0.append_data(&mut header, relative(Path::new(path)), &[][..]).expect("appended");
    }

    fn tree(&mut self, from: &Path, to: &str) {
        self.0.append_dir_all(relative(Path::new(to)), from).expect("appended");
    }

    pub(crate) fn file(&mut self, path: &str, mode: u32, content: &str) {
        let mut header = tar::Header::new_gnu();
        header.set_mode(mode);
        header.set_size(content.len() as u64);
        self.0.append_data(&mut header, relative(Path::new(path)), content.as_bytes()).expect("appended");
    }

    pub(crate) fn finished(self) -> Vec<u8> {
        self.0.into_inner().expect("written")
    }
}

fn relative(path: &Path) -> &Path {
    path.strip_prefix("/").unwrap_or(path)
}

/// The newest PostgreSQL on this machine: its directory of programs, and that of its shared files.
pub(crate) fn postgres() -> (PathBuf, PathBuf) {
    let all = fs::read_dir("/usr/lib/postgresql").expect("postgresql is missing: run `cargo xtask setup --tests`");
    let newest = all.flatten().map(|entry| entry.file_name()).max().expect("a version");
    (Path::new("/usr/lib/postgresql").join(&newest), Path::new("/usr/share/postgresql").join(newest))
}

/// Entrypoint of the database image, which creates the database at the first start.
const DATABASE: &str = r#"#!/bin/sh
set -e
if [ ! -s /data/pg/PG_VERSION ]; then
  rm -rf /data/new
  initdb -D /data/new -U app --pwfile=/run/secrets/db-password --auth=scram-sha-256 --locale=C --encoding=UTF8 >&2
  echo 'host all all all scram-sha-256' >> /data/new/pg_hba.conf
  mv /data/new /data/pg
fi
exec postgres -D /data/pg -c listen_addresses='*' -c unix_socket_directories=/tmp "$@"
"#;

/// Pushes the application's images to the registry.
pub(crate) fn push_images(world: &World, registry: &Registry) {
    let (lib, share) = postgres();
    let push = |name: &str, tag: &str, layer: Layer, set: &[(&str, Value)]| {
        let _ = registry.push_with(&world.path("demo.tar"), name, tag, &[layer.finished()], |config| {
            config["config"]["Env"] = json!(["PATH=/usr/lib/postgresql/bin:/usr/bin:/usr/sbin:/bin"]);
            config["config"]["User"] = json!("demo");
            for (key, value) in set {
                config["config"][*key] = value.clone();
            }
        });
    };

    let mut layer = Layer::new();
    layer.program(&find("nginx"), "/usr/sbin/nginx");
    for directory in ["/var/log/nginx", "/var/lib/nginx", "/run"] {
        layer.directory(directory, 0, 0o755);
    }
    let command = json!(["/usr/sbin/nginx", "-g", "daemon off;"]);
    push("nginx", "1", layer, &[("Cmd", command), ("User", json!("")), ("StopSignal", json!("SIGQUIT"))]);

    let mut layer = Layer::new();
    layer.program(&find("redis-server"), "/usr/bin/redis-server");
    layer.directory("/data", 1000, 0o700);
    let command = json!([
        "redis-server",
        "--appendonly",
        "yes",
        "--dir",
        "/data",
        "--protected-mode",
        "no",
        "--bind",
        "*",
        "-::*"
    ]);
    push("redis", "7", layer, &[("Cmd", command)]);

    let mut layer = Layer::new();
    // PostgreSQL locates its shared files relative to its own path.
    let at = lib.display().to_string();
    for program in ["postgres", "initdb", "pg_isready"] {
        layer.program(&lib.join("bin").join(program), &format!("{at}/bin/{program}"));
    }
    layer.tree(&lib.join("lib"), &format!("{at}/lib"));
    layer.tree(&share, &share.display().to_string());
    layer.directory("/data", 1000, 0o700);
    layer.file("/usr/bin/start-database", 0o755, DATABASE);
    let path = json!([format!("PATH={at}/bin:/usr/bin:/bin")]);
    let command = json!(["/usr/bin/start-database"]);
    push("postgres", "15", layer, &[("Cmd", command), ("Env", path), ("StopSignal", json!("SIGINT"))]);

    let mut layer = Layer::new();
    let api = World::binary("warren-application");
    layer.program(Path::new(api.get_program()), "/usr/bin/api");
    push("api", "1", layer, &[("Cmd", json!(["/usr/bin/api"]))]);
}

/// Pushes the application's images, and `guestbook:1`, whose `/cgi-bin/sign?N` adds a row to PostgreSQL.
pub(crate) fn push_guestbook(world: &World, registry: &Registry) {
    const SIGN: &str = r#"#!/bin/sh
psql -qc "INSERT INTO guests VALUES ($QUERY_STRING)" || exec printf 'Status: 500 Internal Server Error\r\n\r\n'
printf 'Content-Length: 2\r\n\r\nok'
"#;
    push_images(world, registry);
    let mut layer = Layer::new();
    layer.program(&postgres().0.join("bin/psql"), "/bin/psql");
    layer.file("/www/cgi-bin/sign", 0o755, SIGN);
    let _ = registry.push_with(&world.path("demo.tar"), "guestbook", "1", &[layer.finished()], |_| {});
}

/// Returns the application's manifest, with nginx published on `port`.
pub(crate) fn manifest(registry: &Registry, port: u16) -> String {
    let manifest = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/application.yaml")).expect("readable");
    let manifest = manifest.replace("REGISTRY", &registry.host).replace("PORT", &port.to_string());
    let (lib, _) = postgres();
    manifest.replace("/usr/lib/postgresql/bin", &format!("{}/bin", lib.display()))
}

/// Time and result of a request.
#[derive(Clone, Debug)]
struct Asked {
    at: Instant,
    answer: Result<String, String>,
}

/// Sends a request and returns the body of the response.
fn ask(port: u16, path: &str) -> Result<String, String> {
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    let failed = |what: &str, error: std::io::Error| format!("{what}: {error}");
    let mut stream =
        TcpStream::connect_timeout(&address, Duration::from_secs(3)).map_err(|e| failed("connecting", e))?;
    stream.set_read_timeout(Some(Duration::from_secs(10))).expect("it is a socket");
    let request = format!("GET {path} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).map_err(|e| failed("asking", e))?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).map_err(|e| failed("reading", e))?;
    let (head, body) = answer.split_once("\r\n\r\n").ok_or("no whole answer")?;
    let status = head.split(' ').nth(1).unwrap_or_default();
    if status == "200" { Ok(body.trim_end().to_owned()) } else { Err(format!("status {status}")) }
}

/// Clients that request `/hit` until they are stopped.
struct Load {
    end: Arc<AtomicBool>,
    asked: Arc<Mutex<Vec<Asked>>>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(port: u16) -> Self {
        let (end, asked) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
        let client = |_| {
            let (end, asked) = (Arc::clone(&end), Arc::clone(&asked));
            std::thread::spawn(move || {
                while !end.load(Ordering::Relaxed) {
                    let at = Instant::now();
                    let answer = ask(port, "/hit");
                    asked.lock().push(Asked { at, answer });
                    std::thread::sleep(PAUSE);
                }
            })
        };
        let clients = (0..CLIENTS).map(client).collect();
        Self { end, asked, clients }
    }

    fn since(&self, at: Instant) -> Vec<Asked> {
        let asked = self.asked.lock();
        asked.iter().filter(|one| one.at >= at).cloned().collect()
    }

    /// Runs an operation, waits until fifty requests in a row succeed, and returns how many were lost, which it also
    /// writes to stderr.
    fn during(&self, what: &str, operation: impl FnOnce()) -> usize {
        const IN_A_ROW: usize = 50;
        let began = Instant::now();
        operation();
        let done = Instant::now();
        until_within(Duration::from_secs(60), &format!("it answers after: {what}"), || {
            let asked = self.since(done);
            let row = asked.iter().rev().take_while(|one| one.answer.is_ok()).count();
            (row >= IN_A_ROW).then_some(())
        });
        let asked = self.since(began);
        let lost: Vec<_> = asked.iter().filter_map(|one| one.answer.as_ref().err()).collect();
        let mut kinds: Vec<_> = lost.iter().map(|why| why.as_str()).collect::<BTreeSet<_>>().into_iter().collect();
        kinds.truncate(4);
        // Written to stderr directly, which the test harness does not capture.
        let mut stderr = std::io::stderr();
        let (seconds, all) = (began.elapsed().as_secs_f64(), asked.len());
        let _ = writeln!(stderr, "application: {what}: lost {} of {all} in {seconds:.1} s {kinds:?}", lost.len());
        lost.len()
    }

    /// Like [`Self::during`], but panics if a request was lost.
    fn without_loss(&self, what: &str, operation: impl FnOnce()) {
        assert_eq!(self.during(what, operation), 0, "lost by {what}");
    }

    /// Stops the clients and returns the numbers that were acknowledged.
    fn stop(mut self) -> Vec<i64> {
        self.end.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.join().expect("the client did not panic");
        }
        let asked = self.asked.lock();
        asked.iter().filter_map(|one| number(one.answer.as_ref().ok()?)).collect()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.end.store(true, Ordering::Relaxed);
    }
}

/// Number of entries in a directory; 0 if it does not exist.
fn entries(path: &Path) -> usize {
    fs::read_dir(path).into_iter().flatten().flatten().count()
}

/// Whether a path is a cgroup of this name without child cgroups.
fn is_empty_group(path: &str, name: &str) -> bool {
    let mut below = fs::read_dir(path).into_iter().flatten().flatten();
    path.ends_with(&format!("/{name}")) && !below.any(|entry| entry.path().is_dir())
}

fn number(answer: &str) -> Option<i64> {
    answer.split(' ').find_map(|word| word.strip_prefix("n=")?.parse().ok())
}

/// Whether `count` responses in a row contain `what`.
fn all_say(port: u16, count: usize, what: &str) -> bool {
    (0..count).all(|_| ask(port, "/hit").is_ok_and(|answer| answer.contains(what)))
}

#[test]
fn an_application_under_load_keeps_all_acknowledged_data() {
    let world = World::empty("application");
    let other = ExternalHost::new(&world);
    let mut world = world.and_containerd();
    let registry = Registry::start(
        &world,
        "registry",
        RegistryOptions { address: Some(ExternalHost::HERE), ..Default::default() },
    );
    push_images(&world, &registry);
    let plain = ["--registry-plain", registry.host.as_str()];
    let start_manager = |world: &mut World| {
        let mut command = world.manager_command();
        command.args(plain);
        world.start_manager_as(command);
    };
    let first = [&["--advertise-addr", ExternalHost::HERE], &plain[..]].concat();
    start_manager(&mut world);
    world.start_agent(&first);
    let second: Process = start_second_agent(&world, &other, &plain);
    world.wait_ready();
    wait_both_ready(&world);

    let port = free_port();
    let manifest = manifest(&registry, port);
    let apply = |world: &World, manifest: &str| {
        let _ = world.apply(manifest, &["--wait", "--timeout", "180"]).succeeded();
    };
    // Applies everything at once, in an order that ignores dependencies: services wait for what does not exist yet.
    apply(&world, &manifest);
    let answer = ask(port, "/hit").expect("it is ready");
    assert!(answer.starts_with("hello n=1 version=1 key=first-key by="), "{answer}");

    let load = Load::start(port);
    let warren = |world: &World, arguments: &[&str]| world.warren(arguments).succeeded();
    let _ = load.during("nothing", || std::thread::sleep(Duration::from_secs(2)));
    load.without_loss("scaling the API from 2 to 4", || {
        let _ = warren(&world, &["service", "scale", "api", "4", "--wait"]);
    });
    load.without_loss("scaling it back to 2", || {
        let _ = warren(&world, &["service", "scale", "api", "2", "--wait"]);
    });
    load.without_loss("an update of the API", || apply(&world, &manifest.replace("VERSION: 1", "VERSION: 2")));
    until("only the new version answers", || all_say(port, 20, " version=2 ").then_some(()));
    load.without_loss("another secret for the API", || {
        let key = world.path("key");
        fs::write(&key, "second-key").expect("writable");
        let _ = warren(&world, &["secret", "update", "api-key", &key.display().to_string()]);
        let _ = warren(&world, &["service", "wait", "api", "--timeout", "120"]);
    });
    until("only the new key is used", || all_say(port, 20, " key=second-key ").then_some(()));
    load.without_loss("a restart of nginx", || {
        let _ = warren(&world, &["service", "restart", "front", "--wait"]);
    });
    load.without_loss("draining a node", || {
        let _ = warren(&world, &["node", "drain", "node-2", "--wait"]);
    });
    load.without_loss("having it back, and scaling to 4", || {
        let _ = warren(&world, &["node", "uncordon", "node-2"]);
        let _ = warren(&world, &["service", "scale", "api", "4", "--wait"]);
    });
    let _ = load.during("an API container killed", || {
        let _ = warren(&world, &["container", "kill", "api-1"]);
        let _ = warren(&world, &["service", "wait", "api", "--timeout", "60"]);
    });
    let _ = load.during("the database killed", || {
        let _ = warren(&world, &["container", "kill", "db-1"]);
        let _ = warren(&world, &["service", "wait", "db", "--timeout", "120"]);
    });
    let _ = load.during("the manager killed and started", || {
        world.manager.take().expect("it runs").kill();
        std::thread::sleep(Duration::from_secs(1));
        start_manager(&mut world);
        wait_both_ready(&world);
    });
    let _ = load.during("the agent killed and started", || {
        world.agent.take().expect("it runs").kill();
        std::thread::sleep(Duration::from_secs(1));
        world.start_agent(&first);
        world.wait_ready();
    });

    // Acknowledged numbers were stored, and each was given out once.
    let acknowledged = load.stop();
    let unique: BTreeSet<_> = acknowledged.iter().collect();
    assert_eq!(unique.len(), acknowledged.len(), "a number was given out twice");
    let kept: usize = ask(port, "/count").expect("it answers").parse().expect("a number");
    assert!(kept > acknowledged.len(), "{kept} are kept, {} were acknowledged", acknowledged.len());
    assert!(acknowledged.len() > 1000, "{} requests are no load", acknowledged.len());

    // Everything can be removed and leaves nothing behind.
    let _ = warren(&world, &["service", "rm", "front", "api", "redis", "db", "--wait"]);
    let _ = warren(&world, &["volume", "rm", "db", "redis"]);
    let _ = warren(&world, &["secret", "rm", "db-password", "api-key"]);
    let _ = warren(&world, &["config", "rm", "greeting", "nginx.conf"]);
    until("nothing is left of its containers", || {
        // The other agent's own cgroup, which held its containers, may remain.
        let is_left = |left: &String| !left.strip_prefix("cgroup ").is_some_and(|path| is_empty_group(path, "node-2"));
        world.leftovers().iter().all(|left| !is_left(left)).then_some(())
    });
    until("nothing is left on the other node", || {
        world.ctr_of("node-2", &["containers", "ls", "-q"]).succeeded().trim().is_empty().then_some(())
    });
    until("nor of its volumes", || (entries(&world.path("agent/volumes/data")) == 0).then_some(()));
    assert!(ask(port, "/hit").is_err(), "the port is nobody's");
    let rules = run("nft", &["list", "ruleset"]).succeeded();
    assert!(!rules.contains(&port.to_string()), "{rules}");
    assert_eq!(entries(&world.path("netns")), 0, "a network namespace is left");
    let secrets = fs::read_dir(world.path("secrets")).into_iter().flatten().flatten();
    assert!(secrets.into_iter().all(|entry| entries(&entry.path()) == 0), "files of secrets are left");
    drop(second);
}

#[test]
fn the_application_runs_twice_as_two_stacks() {
    let world = World::empty("twice");
    let other = ExternalHost::new(&world);
    let mut world = world.and_containerd();
    let options = RegistryOptions { address: Some(ExternalHost::HERE), ..Default::default() };
    let registry = Registry::start(&world, "registry", options);
    push_images(&world, &registry);
    let plain = ["--registry-plain", registry.host.as_str()];
    let mut manager = world.manager_command();
    manager.args(plain);
    world.start_manager_as(manager);
    world.start_agent(&[&["--advertise-addr", ExternalHost::HERE], &plain[..]].concat());
    let _second = start_second_agent(&world, &other, &plain);
    world.wait_ready();
    wait_both_ready(&world);

    // Only the published port differs.
    let (prod, staging) = (free_port(), free_port());
    let apply = |stack: &str, port: u16| {
        world.apply(&manifest(&registry, port), &["--stack", stack, "--wait", "--timeout", "180"])
    };
    let _ = apply("prod", prod).succeeded();
    let clash = apply("staging", prod);
    assert!(clash.code != 0 && clash.stderr.contains("prod") && clash.stderr.contains("staging"), "{}", clash.stderr);
    let _ = apply("staging", staging).succeeded();

    // Each has its own Redis, PostgreSQL and secrets.
    let hit = |port| number(&ask(port, "/hit").expect("it answers")).expect("a number");
    assert_eq!([prod, prod, staging, prod].map(hit), [1, 2, 1, 3]);
    assert_eq!([prod, staging].map(|port| ask(port, "/count").expect("it answers")), ["3", "1"]);
    let file = world.path("input").display().to_string();
    fs::write(&file, "staging-key").expect("writable");
    let _ = world.warren(&["secret", "update", "--stack", "staging", "api-key", &file]).succeeded();
    let _ = world.warren(&["service", "wait", "staging/api", "--timeout", "120"]).succeeded();
    until("staging has the new key", || all_say(staging, 20, " key=staging-key ").then_some(()));
    assert!(all_say(prod, 20, " key=first-key "));

    for (stack, name, port) in
        [("prod", "db", 5432), ("prod", "redis", 6379), ("staging", "db", 5432), ("staging", "redis", 6379)]
    {
        let service = format!("{stack}/{name}");
        let mut hosts = [Inside::only(&world, &service).addresses, virtual_addresses(&world, &service)].concat();
        hosts.push(format!("{name}.{stack}.warren"));
        let script =
            format!("for host in {}; do nc -w 5 $host {port} -e true 2>&1 && echo open; done", hosts.join(" "));
        for own in ["prod", "staging"] {
            for client in [1, 2].map(|slot| format!("{own}/api-{slot}")) {
                let said = world.warren(&["container", "exec", &client, "--", "sh", "-c", &script]).stdout;
                let expected = if own == stack { "open" } else { "Connection refused" };
                assert_eq!(said.matches(expected).count(), hosts.len(), "from {client} to {hosts:?}: {said}");
            }
        }
    }

    // Removing one leaves the other whole.
    let _ = world.warren(&["stack", "rm", "staging", "--volumes"]).succeeded();
    until("staging is gone", || ask(staging, "/count").err());
    assert_eq!(hit(prod), 24);
}
