//! Benchmark of requests lost during updates and other operations. The application listens after a delay and
//! exits immediately on SIGTERM. Warren runs on two nodes and is measured by every path to a service; Docker
//! Swarm and docker-compose by a published host port, the only path that they have without the kernel's IPVS.

mod one_replica;

use std::{fs, net::SocketAddr, path::Path, time::Duration};

use warren_tests::{
    Cli as _, Docker, Outcome, Requests, Server, ServiceClients, Target, World,
    cluster::{self, Manager, leader},
    free_port, image_name, run, start_two_nodes, until, until_within,
};

use crate::{
    report::{Report, Table, count},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "updates",
    measure,
    programs: &["containerd", "dockerd", "docker-compose"],
    keys: &["updates", one_replica::KEY],
    headline: Some("requests lost in updates, scaling and drains"),
};

/// Minimum number of requests by each path in each operation.
const REQUESTS: usize = 5000;
/// With one replica, no other can take its requests. The section `deployments` has updates with several turns.
const REPLICAS: u32 = 1;
const MAX_WAIT: Duration = Duration::from_secs(600);
/// Delay before the application listens.
const DELAY_MS: u32 = 3000;
/// Pause between a client's requests.
const PAUSE: Duration = Duration::from_micros(300);
const OTHER_IMAGE: &str = "localhost/warren-demo:2";

/// A change of a service, and what its clients saw meanwhile.
#[derive(Debug)]
struct Operation {
    name: &'static str,
    replicas: u32,
    /// By path and kind of connection.
    outcomes: Vec<(String, Outcome)>,
}

impl Operation {
    fn sum(&self, amount: fn(&Outcome) -> usize) -> usize {
        self.outcomes.iter().map(|(_, outcome)| amount(outcome)).sum()
    }

    fn requests(&self) -> usize {
        self.sum(|outcome| outcome.requests)
    }

    fn lost(&self) -> usize {
        self.sum(|outcome| outcome.failed.values().sum())
    }

    fn add_to(&self, table: &mut Table) {
        let numbers = [self.replicas as usize, self.requests(), self.lost(), self.sum(|outcome| outcome.repeated)];
        table.row(self.name, numbers.map(|number| count(number as f64)));
    }
}

fn measure() -> Report {
    let number = |variable: &str| std::env::var(variable).ok().and_then(|text| text.parse().ok());
    let requests = number("WARREN_BENCH_REQUESTS").unwrap_or(REQUESTS);
    // If set, measures only services with this number of replicas, and does not compare with Docker.
    let only = number("WARREN_BENCH_REPLICAS").and_then(|replicas| u32::try_from(replicas).ok());

    let replicas = only.unwrap_or(REPLICAS);
    let mut operations = warren(replicas, requests);
    operations.push(failover(replicas, requests));
    let lossy: Vec<_> = operations.iter().filter(|operation| operation.lost() > 0).collect();
    assert!(lossy.is_empty(), "requests were lost: {lossy:#?}");
    let sent: usize = operations.iter().map(Operation::requests).sum();

    let mut tables = vec![tabulate("Warren", &operations)];
    if only.is_none() {
        tables.push(tabulate("another environment, through a published port", &docker()));
    }
    tables.push(one_replica::measure());
    Report::new(tables).with_headline(format!("0 of {}", count(sent as f64)), String::new())
}

fn tabulate(title: &str, operations: &[Operation]) -> Table {
    let mut table = Table::new("updates", title, &["replicas", "requests", "lost", "retried"]);
    for operation in operations {
        operation.add_to(&mut table);
    }
    table
}

fn warren(replicas: u32, requests: usize) -> Vec<Operation> {
    let (mut world, _other, _second) = start_two_nodes("bench-updates", &[]);
    for namespace in ["warren", "node-2"] {
        let _ = world.ctr_of(namespace, &["images", "tag", image_name(), OTHER_IMAGE]).succeeded();
    }
    let key = world.path("key");
    let set = |world: &World, verb: &str, value: &str| {
        fs::write(&key, value).expect("writable");
        let _ = world.warren(&["secret", verb, "key", &key.display().to_string()]).succeeded();
    };
    set(&world, "create", "one");
    let mut server =
        Server { delay_ms: DELAY_MS, more: "  secrets: [{source: key, env: SECRET}]\n", ..Server::new(replicas) };
    let wait = ["--wait", "--timeout", "120"];
    let _ = world.apply(&server.manifest(), &wait).succeeded();

    let mut operations = Vec::new();
    let mut measured = |world: &mut World, server: &Server, name: &'static str, act: &mut dyn FnMut(&mut World)| {
        let load = ServiceClients::start(world, server, PAUSE);
        act(world);
        until_within(MAX_WAIT, "there are enough requests", || (load.fewest() >= requests).then_some(()));
        operations.push(Operation { name, replicas, outcomes: load.stop() });
    };
    measured(&mut world, &server.clone(), "another environment", &mut |world| {
        server.version = 2;
        let _ = world.apply(&server.manifest(), &wait).succeeded();
    });
    measured(&mut world, &server.clone(), "another image", &mut |world| {
        server.image = OTHER_IMAGE.to_owned();
        let _ = world.apply(&server.manifest(), &wait).succeeded();
    });
    measured(&mut world, &server.clone(), "another secret", &mut |world| {
        set(world, "update", "two");
        let _ = world.warren(&["service", "wait", "api", "--timeout", "120"]).succeeded();
    });
    let more = (replicas + 2).to_string();
    let _ = world.warren(&["service", "scale", "api", &more, "--wait"]).succeeded();
    measured(&mut world, &server.clone(), "scaled down by two", &mut |world| {
        let _ = world.warren(&["service", "scale", "api", &replicas.to_string(), "--wait"]).succeeded();
    });
    measured(&mut world, &server.clone(), "a node drained", &mut |world| {
        let containers = world.containers("api");
        let running = containers.iter().find(|container| container["status"]["state"] == "CONTAINER_STATE_RUNNING");
        let node = running.expect("one runs")["nodeId"].as_str().expect("a node").to_owned();
        let _ = world.warren(&["node", "drain", &node, "--wait", "--timeout", "120"]).succeeded();
        let _ = world.warren(&["node", "uncordon", &node]).succeeded();
    });
    let front = Server { name: "front", ..Server::new(1) };
    let _ = world.apply(&nginx(front.port), &["--wait"]).succeeded();
    measured(&mut world, &front, "another environment, behind nginx", &mut |world| {
        server.version = 4;
        let _ = world.apply(&server.manifest(), &wait).succeeded();
    });
    let _ = world.warren(&["service", "rm", "front", "--wait"]).succeeded();
    measured(&mut world, &server.clone(), "`kill -9` of the only manager, and an update", &mut |world| {
        world.manager.take().expect("it runs").kill();
        std::thread::sleep(Duration::from_secs(1));
        world.start_manager();
        server.version = 3;
        until("the manager answers", || (world.apply(&server.manifest(), &wait).code == 0).then_some(()));
    });
    operations
}

/// Manifest of nginx in front of the application, with the basic configuration of its documentation.
fn nginx(port: u16) -> String {
    let libraries = "/machine/lib/x86_64-linux-gnu";
    // By default, Debian's nginx keeps these files in a directory that the image lacks.
    let paths =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path /tmp/{kind};"));
    let http = format!("{} server {{ listen 8000; location / {{ proxy_pass http://api:8000; }} }}", paths.join(" "));
    format!(
        "apiVersion: warren.io/v1\nkind: Config\nmetadata: {{name: nginx.conf}}\nspec:\n  stringData: |\n    \
         user demo; error_log stderr; pid /tmp/nginx.pid; events {{}}\n    http {{ access_log off; {http} }}\n---\n\
         apiVersion: warren.io/v1\nkind: Service\nmetadata: {{name: front}}\nspec:\n  image: {}\n  \
         command: [{libraries}/ld-linux-x86-64.so.2, --library-path, {libraries}, /machine/sbin/nginx, -e, stderr, \
         -c, /nginx.conf, -g, daemon off;]\n  volumes: [\"/usr:/machine:ro\"]\n  stopSignal: QUIT\n  \
         configs: [{{source: nginx.conf, target: /nginx.conf}}]\n  ports: [{{containerPort: 8000, hostPort: {port}}}]\n",
        image_name()
    )
}

/// Kills the leader of three managers during an update, while the old container drains.
fn failover(replicas: u32, requests: usize) -> Operation {
    let mut world = World::with_containerd("bench-updates-leader");
    let mut managers = ["m1", "m2", "m3"].map(|name| Manager::new(&world, name).with(&["--allow-host-path", "/"]));
    let worker_token = cluster::found(&mut managers);
    let led = leader(&managers);
    let other = &managers[(led + 1) % 3];
    world.join(&worker_token, &other.address());
    world.use_manager(other.socket());
    world.start_agent(&[]);
    let mut server = Server { delay_ms: DELAY_MS, ..Server::new(replicas) };
    let _ = world.apply(&server.manifest(), &["--wait", "--timeout", "120"]).succeeded();
    let load = ServiceClients::start(&world, &server, PAUSE);
    server.version = 2;
    let _ = world.apply(&server.manifest(), &[]).succeeded();
    until("a container drains", || {
        let all = world.containers("api");
        all.iter().any(|container| container["desiredState"] == "CONTAINER_STATE_DRAINING").then_some(())
    });
    managers[led].kill();
    let wait = ["service", "wait", "api", "--timeout", "120"];
    until("another one leads and goes on", || (world.warren(&wait).code == 0).then_some(()));
    until_within(MAX_WAIT, "there are enough requests", || (load.fewest() >= requests).then_some(()));
    Operation { name: "`kill -9` of the leader of three, in an update", replicas, outcomes: load.stop() }
}

/// Measures an update through a host port, with new and with kept connections.
fn by_port(port: u16, update: impl FnOnce(), is_done: impl Fn() -> bool) -> Vec<(String, Outcome)> {
    let target = Target::Address(SocketAddr::from(([127, 0, 0, 1], port)));
    let clients = [false, true].map(|keep| Requests::start(&target, keep, 2, PAUSE));
    for requests in &clients {
        until_within(MAX_WAIT, "it answers", || (requests.answered() > 100).then_some(()));
    }
    update();
    until_within(MAX_WAIT, "the new version answers", || is_done().then_some(()));
    for requests in &clients {
        let before = requests.answered();
        until_within(MAX_WAIT, "it answers", || (requests.answered() > before + 1000).then_some(()));
    }
    clients.into_iter().map(|requests| (String::new(), requests.stop())).collect()
}

/// Runs `warren-server` in an image without libraries, with this machine's `/usr` and [`programs`] mounted.
const COMMAND: [&str; 4] = [
    "/machine/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2",
    "--library-path",
    "/machine/lib/x86_64-linux-gnu",
    "/programs/warren-server",
];

fn programs() -> String {
    Path::new(World::binary("warren-server").get_program()).parent().expect("a directory").display().to_string()
}

/// Founds a swarm, and runs `warren-server` in it as the service `api`.
pub(crate) fn swarm_server(docker: &Docker, options: &[&str]) {
    let _ = docker.run(&["swarm", "init", "--advertise-addr", "127.0.0.1"]).succeeded();
    let programs = format!("--mount=type=bind,source={},target=/programs,readonly", programs());
    let create =
        ["service", "create", "--name=api", "--mount=type=bind,source=/usr,target=/machine,readonly", &programs];
    let _ = docker.run(&[&create, options, &[image_name()], &COMMAND].concat()).succeeded();
}

fn docker() -> [Operation; 2] {
    let world = World::with_containerd("bench-updates-docker");
    let docker = Docker::start(&world, &[]);
    let is_version = |port: u16, version: u32| {
        let address = format!("http://127.0.0.1:{port}/");
        run("curl", &["-s", "-m", "2", &address]).stdout.trim() == format!("version={version}")
    };

    let port = free_port();
    let (publish, delay) = (format!("mode=host,published={port},target=8000"), format!("DELAY_MS={DELAY_MS}"));
    swarm_server(&docker, &["--detach", "--publish", &publish, "--env", "VERSION=1", "--env", &delay]);
    let outcomes = by_port(
        port,
        || drop(docker.run(&["service", "update", "--detach", "--env-add", "VERSION=2", "api"]).succeeded()),
        || is_version(port, 2),
    );
    let swarm = Operation { name: "Docker Swarm", replicas: 1, outcomes };
    let _ = docker.run(&["service", "rm", "api"]).succeeded();
    let _ = docker.run(&["swarm", "leave", "--force"]);

    let port = free_port();
    let file = world.path("docker-compose.yml");
    let compose = |version: u32| {
        let (command, programs) = (COMMAND.map(|word| format!("{word:?}")), programs());
        let text = format!(
            "version: '3'\nservices:\n  api:\n    image: {}\n    command: [{}]\n    environment: {{VERSION: '{version}', DELAY_MS: '{DELAY_MS}'}}\n    \
             ports: ['{port}:8000']\n    volumes: ['/usr:/machine:ro', '{programs}:/programs:ro']\n",
            image_name(),
            command.join(", ")
        );
        fs::write(&file, text).expect("writable");
        let file = file.display().to_string();
        let _ = run(
            "docker-compose",
            &["--host", &docker.socket, "--file", &file, "--project-name", "bench", "up", "--detach"],
        )
        .succeeded();
    };
    compose(1);
    let outcomes = by_port(port, || compose(2), || is_version(port, 2));
    let file = file.display().to_string();
    let _ = run(
        "docker-compose",
        &["--host", &docker.socket, "--file", &file, "--project-name", "bench", "down", "--timeout", "1"],
    );
    [swarm, Operation { name: "docker-compose", replicas: 1, outcomes }]
}
