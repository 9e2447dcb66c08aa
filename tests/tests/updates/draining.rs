//! Containers are replaced, scaled and moved under load without losing a request, although the application takes time
//! to listen and exits immediately on SIGTERM.

use std::{
    fs,
    io::{ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    time::{Duration, Instant},
};

use serde_json::Value;
use warren_tests::{
    Cli as _, Inside, Requests, Server, ServiceClients, Target, World,
    cluster::{self, Manager, leader},
    free_port, image_name, start_two_nodes, until, until_within,
};

/// Pause between a client's requests.
const PAUSE: Duration = Duration::from_millis(2);
const WAIT: [&str; 1] = ["--wait"];

fn running(world: &World) -> Vec<String> {
    running_of(world, "api")
}

fn running_of(world: &World, service: &str) -> Vec<String> {
    let all = world.containers(service);
    let running = all.iter().filter(|c| c["status"]["state"] == "CONTAINER_STATE_RUNNING");
    running.map(|container| container["id"].as_str().expect("an id").to_owned()).collect()
}

#[test]
fn updates_scaling_and_drains_lose_no_request() {
    const OTHER_IMAGE: &str = "localhost/warren-demo:2";
    let (world, _other, _second) = start_two_nodes("updates", &[]);
    for namespace in ["warren", "node-2"] {
        let _ = world.ctr_of(namespace, &["images", "tag", image_name(), OTHER_IMAGE]).succeeded();
    }
    let key = world.path("key");
    let set_key = |verb: &str, value: &str| {
        fs::write(&key, value).expect("writable");
        let _ = world.warren(&["secret", verb, "key", &key.display().to_string()]).succeeded();
    };
    set_key("create", "one");
    let mut server = Server { more: "  secrets: [{source: key, env: SECRET}]\n", ..Server::new(1) };
    let _ = world.apply(&server.manifest(), &WAIT).succeeded();
    // This service's name resolves to container addresses, which clients keep for seconds.
    let mut direct = Server { name: "direct", more: "  endpointMode: dnsrr\n", ..Server::new(1) };
    let _ = world.apply(&direct.manifest(), &WAIT).succeeded();

    let load = ServiceClients::start(&world, &server, PAUSE);
    let by_name = Requests::start(&Target::Name("direct.warren".to_owned(), 8000), false, 1, PAUSE);
    (server.version, server.image, direct.version) = (2, OTHER_IMAGE.to_owned(), 2);
    let _ = world.apply(&direct.manifest(), &[]).succeeded();
    let _ = world.apply(&server.manifest(), &WAIT).succeeded();
    load.wait_for_answers(1);
    assert!(load.latest_answers().iter().all(|answer| answer == "version=2 one"), "the old one is gone");
    load.stop_without_loss("another image");

    let load = ServiceClients::start(&world, &server, PAUSE);
    set_key("update", "two");
    until("it has the new value", || {
        load.latest_answers().iter().all(|answer| answer == "version=2 two").then_some(())
    });
    load.stop_without_loss("another secret");
    until("the old one is gone", || (running_of(&world, "direct").len() == 1).then_some(()));
    assert_eq!(by_name.last_answer(), "version=2");
    let outcome = by_name.stop();
    assert!(outcome.failed.is_empty(), "a name that leads to containers: {outcome:?}");

    let load = ServiceClients::start(&world, &server, PAUSE);
    server.replicas = 3;
    let _ = world.apply(&server.manifest(), &WAIT).succeeded();
    let _ = world.warren(&["service", "scale", "api", "1", "--wait"]).succeeded();
    load.stop_without_loss("one to three containers and back");

    let load = ServiceClients::start(&world, &server, PAUSE);
    let node = world.containers("api")[0]["nodeId"].as_str().expect("a node").to_owned();
    let _ = world.warren(&["node", "drain", &node, "--wait", "--timeout", "180"]).succeeded();
    load.stop_without_loss("a drain of its node");
}

#[test]
fn updates_lose_no_request_when_the_leader_dies() {
    let mut world = World::with_containerd("update-leader");
    let mut managers = ["m1", "m2", "m3"].map(|name| Manager::new(&world, name).with(&["--allow-host-path", "/"]));
    let worker_token = cluster::found(&mut managers);
    world.join(&worker_token, &managers[0].address());
    world.start_agent(&[]);
    // Also on a busy machine, the test must see a container that is not ready yet.
    let mut server = Server { delay_ms: 4000, ..Server::new(2) };
    world.use_manager(managers[0].socket());
    let _ = world.apply(&server.manifest(), &WAIT).succeeded();
    type Moment = fn(&Value) -> bool;
    let moments: [(&str, u32, Moment); 2] = [
        ("a container drains", 2, |container| container["desiredState"] == "CONTAINER_STATE_DRAINING"),
        ("the only container's replacement is not ready", 1, |container| {
            let status = &container["status"];
            status["state"] == "CONTAINER_STATE_RUNNING" && status["readiness"]["ipv4"] != true
        }),
    ];
    for (version, (moment, replicas, is_it)) in (2..).zip(moments) {
        let led = leader(&managers);
        world.use_manager(managers[(led + 1) % 3].socket());
        let _ = world.warren(&["service", "scale", "api", &replicas.to_string(), "--wait"]).succeeded();
        let load = ServiceClients::start(&world, &server, PAUSE);
        (server.version, server.replicas) = (version, replicas);
        let _ = world.apply(&server.manifest(), &[]).succeeded();
        until(moment, || world.containers("api").iter().any(is_it).then_some(()));
        managers[led].kill();
        let wait = ["service", "wait", "api", "--timeout", "120"];
        until("another one leads and goes on", || (world.warren(&wait).code == 0).then_some(()));
        load.wait_for_answers(1);
        let expected = format!("version={version}");
        assert!(load.latest_answers().iter().all(|answer| *answer == expected), "the old ones are gone");
        load.stop_without_loss(&format!("the leader dies when {moment}"));
        managers[led].start();
        cluster::wait_caught_up(&managers, led);
    }
}

/// Connects from this local port.
fn connect(from: u16, to: SocketAddr) -> std::io::Result<TcpStream> {
    use rustix::net::{AddressFamily, SocketType, bind, connect, socket, sockopt::set_socket_reuseaddr};

    let socket = socket(AddressFamily::INET, SocketType::STREAM, None)?;
    set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &SocketAddr::from(([0, 0, 0, 0], from)))?;
    connect(&socket, &to)?;
    Ok(TcpStream::from(socket))
}

#[test]
fn a_reset_client_can_reconnect_from_its_port() {
    let world = World::with_warren("resets");
    let mut server = Server { env: ", RESETS: \"1\"", delay_ms: 100, ..Server::new(1) };
    let _ = world.apply(&server.manifest(), &WAIT).succeeded();
    let address = server.inspect(&world)["virtualAddresses"][0].as_str().expect("an address").to_owned();
    let ways =
        [SocketAddr::from(([127, 0, 0, 1], server.port)), format!("{address}:8000").parse().expect("an address")];
    let kept = ways.map(|way| {
        let port = free_port();
        (port, way, connect(port, way).expect("connected"))
    });
    server.version = 2;
    let _ = world.apply(&server.manifest(), &[]).succeeded();
    for (port, way, mut connection) in kept {
        let end = connection.read(&mut [0]).expect_err("the container resets it when it ends");
        assert_eq!(end.kind(), ErrorKind::ConnectionReset);
        drop(connection);
        // Connection tracking would otherwise send packets from this port to the old container for another 10 s.
        let mut next = connect(port, way).unwrap_or_else(|error| panic!("{way}: {error}"));
        next.write_all(b"GET / HTTP/1.1\r\nConnection: keep-alive\r\n\r\n").expect("sent");
        let mut answer = vec![0; 1000];
        let length = next.read(&mut answer).expect("answered");
        assert!(String::from_utf8_lossy(&answer[..length]).contains("version=2"), "{way}");
    }
}

#[test]
fn containers_are_ready_once_their_port_is_reachable() {
    let world = World::with_warren("ready");
    let server = Server { env: ", ADDRESS: \"127.0.0.1\"", ..Server::new(1) };
    let _ = world.apply(&server.manifest(), &[]).succeeded();
    let shown = |what: &str| {
        until(what, || {
            let shown = world.warren(&["service", "ps", "api"]).succeeded();
            shown.contains(what).then_some(shown)
        })
    };
    let _ = shown("not listening on 8000/tcp after ");
    let listed = shown("listens on 127.0.0.1:8000 only");
    assert!(listed.contains("running (not ready)"), "{listed}");
    assert_eq!(server.inspect(&world)["status"]["ready"].as_u64().unwrap_or(0), 0);
    let waited = world.warren(&["service", "wait", "api", "--timeout", "1"]).failed(1);
    assert!(waited.contains("listens on 127.0.0.1:8000 only"), "{waited}");
    for command in [["service", "inspect", "api"].as_slice(), &["why", "api"]] {
        let shown = world.warren(command).succeeded();
        assert!(shown.contains("listens on 127.0.0.1:8000 only"), "{shown}");
    }
    let health = world.warren(&["cluster", "health"]);
    assert!(health.code == 1 && health.stdout.contains("listens on 127.0.0.1:8000 only"), "{health:?}");
    let count = || world.agent_metrics().sum("warren_container_ready_duration_seconds_count", &["source=\"kernel\""]);
    assert!(count() < 0.5, "it was never ready");

    // A container that is not ready is replaced at once; this one listens on all addresses.
    let server = Server { env: "", ..server };
    let _ = world.apply(&server.manifest(), &WAIT).succeeded();
    until("the kernel has timed it", || (count() > 0.5).then_some(()));
    let container = world.container_when("api", "it is ready", |it| it["status"]["readiness"]["ipv4"] == true);
    assert!(container["status"]["readiness"]["ipv6"].as_bool() != Some(true), "it listens on IPv4 alone");
    let took: f64 = container["status"]["kernel"]["readyNanos"].as_str().expect("timed").parse().expect("a number");
    assert!(took / 1e6 >= f64::from(server.delay_ms), "{took} ns");
    let told = world.warren(&["why", "api", "--all"]).succeeded();
    assert!(told.contains("is ready") && told.contains("start process") && told.contains("TYPICAL"), "{told}");
    let names = |kind: &str| warren_tests::run("dig", &["+short", "@169.254.1.1", "api.warren", kind]).stdout;
    assert_eq!((names("A").lines().count(), names("AAAA").lines().count()), (1, 0), "nobody is led to IPv6");
}

/// Listens with two sockets on one port (`SO_REUSEPORT`), and shares them with a child process. On SIGUSR1 the first
/// process closes its own; on each SIGUSR2 the child closes one.
const TWO_LISTENERS: &str = r"
import os, signal, socket
def listen():
    s = socket.socket()
    s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    s.bind(('0.0.0.0', 8000))
    s.listen()
    return s
sockets = [listen(), listen()]
child = os.fork()
if child == 0:
    signal.signal(signal.SIGUSR2, lambda *_: sockets.pop().close())
else:
    signal.signal(signal.SIGUSR1, lambda *_: sockets.clear())
    signal.signal(signal.SIGUSR2, lambda *_: os.kill(child, signal.SIGUSR2))
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
while True:
    signal.pause()
";

#[test]
fn a_container_is_ready_while_any_of_its_sockets_listens() {
    let world = World::with_warren("listeners");
    let libraries = "/machine/lib/x86_64-linux-gnu";
    let command = [
        &format!("{libraries}/ld-linux-x86-64.so.2"),
        "--library-path",
        libraries,
        "/machine/bin/python3",
        "-c",
        TWO_LISTENERS,
    ];
    let manifest = serde_json::json!({
        "apiVersion": "warren.io/v1", "kind": "Service", "metadata": {"name": "api"},
        "spec": {
            "image": image_name(), "command": command, "env": {"PYTHONHOME": "/machine"},
            "volumes": ["/usr:/machine:ro"], "ports": [{"containerPort": 8000}],
        }
    });
    let _ = world.apply(&manifest.to_string(), &["--wait"]).succeeded();
    let pid = Inside::only(&world, "api").pid;
    let child = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).expect("readable");
    let sockets = |pid: &str| {
        let open = fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs").flatten();
        let names = open.filter_map(|entry| fs::read_link(entry.path()).ok());
        names.filter(|name| name.to_string_lossy().starts_with("socket:")).count()
    };
    let kill = |signal: &str| drop(world.warren(&["container", "kill", "-s", signal, "api-1"]).succeeded());
    let is_ready = || world.containers("api")[0]["status"]["readiness"]["ipv4"] == true;
    kill("USR1");
    until("only the child listens", || (sockets(&pid.to_string()) == 0).then_some(()));
    kill("USR2");
    until("one socket is left", || (sockets(child.trim()) == 1).then_some(()));
    world.wait_for_reports(1);
    assert!(is_ready(), "one socket still listens");
    kill("USR2");
    until("it is no longer ready", || (!is_ready()).then_some(()));
    let events = world.warren(&["events", "--type", "container.not_ready"]).succeeded();
    assert_eq!(events.matches("not listening on 8000/tcp").count(), 1, "{events}");
}

#[test]
fn a_container_that_does_not_listen_in_time_has_failed() {
    let world = World::with_warren("silent");
    let more = "  readyTimeout: 3s\n  restartPolicy: {condition: none}\n";
    let server = Server { env: ", ADDRESS: \"127.0.0.1\"", delay_ms: 100, more, ..Server::new(1) };
    let _ = world.apply(&server.manifest(), &[]).succeeded();
    let why = "listens on 127.0.0.1:8000 only (not on 0.0.0.0 or ::) after 3 s";
    until("it has failed", || world.warren(&["service", "ps", "api", "--all"]).stdout.contains(why).then_some(()));
    assert_eq!(running(&world), Vec::<String>::new());
}

#[test]
fn a_failed_update_keeps_the_old_container_running() {
    let world = World::with_warren("failing");
    let mut server = Server { more: "  restartPolicy: {condition: any, delay: 100ms}\n", ..Server::new(1) };
    let _ = world.apply(&server.manifest(), &WAIT).succeeded();
    let before = running(&world);
    let load = ServiceClients::start(&world, &server, PAUSE);
    // The new version exits immediately.
    (server.version, server.env) = (2, ", PORT: \"none\"");
    until("waiting names the failure", || {
        let why = world.apply(&server.manifest(), &["--wait", "--timeout", "6"]);
        assert_eq!(why.code, 1, "{why:?}");
        why.stderr.contains("exited with code 1").then_some(())
    });
    until("it was tried again", || (world.containers("api").len() > 2).then_some(()));
    assert!(running(&world).contains(&before[0]), "the old one goes on");
    // A corrected version replaces the failing one.
    (server.version, server.env) = (3, "");
    let _ = world.apply(&server.manifest(), &WAIT).succeeded();
    load.stop_without_loss("an update that fails, and one that does not");
    assert!(!running(&world).contains(&before[0]));
}

#[test]
fn conflicting_containers_are_stopped_before_being_replaced() {
    let world = World::with_warren("order");
    let most = |server: &Server| {
        let mut most = 0;
        let _ = world.apply(&server.manifest(), &[]).succeeded();
        until_within(Duration::from_secs(60), "it is replaced", || {
            let all = world.containers("api");
            // A successor that is only prepared has a pid too.
            let started = all.iter().filter(|c| c["status"]["startedAt"].is_string());
            let live = started.filter(|c| !c["status"]["exitCode"].is_number());
            most = most.max(live.count());
            let current = server.inspect(&world)["revision"].clone();
            let is_new = |c: &Value| c["revision"] == current && c["status"]["readiness"]["ipv4"] == true;
            (all.iter().any(is_new) && running(&world).len() == 1).then_some(())
        });
        most
    };
    let mut server = Server::new(1);
    assert_eq!(most(&server), 1);
    server.version = 2;
    assert_eq!(most(&server), 2, "the new one is started first");
    (server.version, server.more) = (3, "  updateConfig: {order: stop-first}\n");
    assert_eq!(most(&server), 1, "as its manifest says");
    let _ = world.warren(&["volume", "create", "data"]).succeeded();
    let manifest = server.manifest().replace("volumes: [", "volumes: [\"data:/data\", ");
    let _ = world.apply(&manifest.replace("  updateConfig: {order: stop-first}\n", ""), &["--wait"]).succeeded();
    let _ = world.warren(&["service", "restart", "api"]).succeeded();
    let mut most = 0;
    until_within(Duration::from_secs(60), "it is restarted", || {
        most = most.max(running(&world).len());
        let current = server.inspect(&world)["revision"].clone();
        let all = world.containers("api");
        let is_new = |c: &Value| c["revision"] == current && c["status"]["readiness"]["ipv4"] == true;
        all.iter().any(is_new).then_some(())
    });
    assert_eq!(most, 1, "two would write to one volume");
}

#[test]
fn an_unresponsive_node_delays_updates_only_briefly() {
    let (world, _other, second) = start_two_nodes("silent", &[]);
    let mut server = Server { more: "  constraints: [node.hostname==node-1]\n", ..Server::new(1) };
    let _ = world.apply(&server.manifest(), &WAIT).succeeded();
    // Stops the agent's process. The node is not yet known to be down.
    second.signal(rustix::process::Signal::STOP);
    server.version = 2;
    let _ = world.apply(&server.manifest(), &["--wait", "--timeout", "60"]).succeeded();
    second.signal(rustix::process::Signal::CONT);
}

#[test]
fn a_draining_container_runs_until_all_nodes_confirm() {
    let (world, _other, second) = start_two_nodes("confirmed", &[]);
    let more = "  constraints: [node.hostname==node-1]\n  drainDelay: 0s\n  updateConfig: {monitor: 0s}\n";
    let mut server = Server { more, delay_ms: 100, ..Server::new(1) };
    let _ = world.apply(&server.manifest(), &WAIT).succeeded();
    let before = running(&world);
    let stopped = Instant::now();
    second.signal(rustix::process::Signal::STOP);
    server.version = 2;
    let _ = world.apply(&server.manifest(), &[]).succeeded();
    let drains = |container: &Value| container["desiredState"] == "CONTAINER_STATE_DRAINING";
    until("the old one drains", || world.containers("api").iter().any(drains).then_some(()));
    world.wait_for_reports(1);
    // On a slow machine, the other node may be down by now: it has been silent for ten seconds.
    let runs = running(&world).contains(&before[0]);
    assert!(runs || stopped.elapsed() > Duration::from_secs(8), "the other node may still send connections there");
    second.signal(rustix::process::Signal::CONT);
    until_within(Duration::from_secs(60), "it is stopped", || (!running(&world).contains(&before[0])).then_some(()));
}

#[test]
fn a_drain_waits_for_a_slow_request_and_a_slow_upload() {
    let world = World::with_warren("in-flight");
    let more = "  updateConfig: {monitor: 0s}\n";
    let server = Server { more, delay_ms: 0, env: ", LATENCY_MS: \"4000\"", ..Server::new(1) };
    let _ = world.apply(&server.manifest(), &WAIT).succeeded();
    let [mut client, _idle] =
        [(); 2].map(|()| until("it is published", || TcpStream::connect(("127.0.0.1", server.port)).ok()));
    client.write_all(b"POST / HTTP/1.1\r\nConnection: close\r\n").expect("open");

    let _ = world.apply(&Server { version: 2, ..server }.manifest(), &[]).succeeded();
    let drains = |container: &Value| container["desiredState"] == "CONTAINER_STATE_DRAINING";
    until("the old one drains", || world.containers("api").iter().any(drains).then_some(()));
    world.wait_for_reports(2);
    client.write_all(b"\r\n").expect("open");
    let response = std::io::read_to_string(client).expect("a response");
    assert!(response.ends_with("version=1\n"), "{response:?}");
    until("the old one has stopped", || (running(&world).len() == 1).then_some(()));
}
