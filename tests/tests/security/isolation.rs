//! Containers of different stacks cannot connect to each other, unless `allowFrom` says so.

mod lagging;
mod networks;
mod probe;

use std::{
    io::{Read as _, Write as _},
    net::IpAddr,
    path::Path,
};

use probe::{connect, echoes, inside, reaches, tcp, udp, udp_socket, unlimit_icmp};
use serde_json::{Value, json};
use warren_agent_network::Attachment;
use warren_tests::{Cli as _, EXIT_ON_SIGTERM, ExternalHost, Inside, World, image_name, run, start_two_nodes, until};

/// Applies a service whose container runs `script`, and then listens on port 80. Returns its [`attachment`].
fn apply_listener(world: &World, service: &str, node: u8, mut spec: Value, script: &str) -> Attachment {
    let (stack, name) = service.split_once('/').expect("a qualified name");
    spec["image"] = json!(image_name());
    spec["command"] = json!(["sh", "-c", format!("{script}\nhttpd -p 80 -h /etc; {EXIT_ON_SIGTERM}")]);
    spec["constraints"] = json!([format!("node.hostname==node-{node}")]);
    spec["healthCheck"] = json!({"type": "http", "endpoint": "http://:80/hostname", "interval": "1s"});
    let manifest = json!({"apiVersion": "warren.io/v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
    let _ = world.apply(&manifest.to_string(), &["--stack", stack, "--wait"]).succeeded();
    attachment(world, service)
}

/// Returns the only container of a service, with the service's virtual addresses after its own.
fn attachment(world: &World, service: &str) -> Attachment {
    let container = Inside::only(world, service);
    let addresses = container.addresses.into_iter().chain(virtual_addresses(world, service));
    let addresses: Vec<_> = addresses.map(|address| address.parse().expect("an address")).collect();
    assert_eq!(addresses.len(), 4, "{addresses:?}");
    Attachment { namespace: format!("/proc/{}/ns/net", container.pid).into(), addresses }
}

/// Returns the virtual addresses of the service with this qualified name.
pub(crate) fn virtual_addresses(world: &World, service: &str) -> Vec<String> {
    let shown = world.warren(&["service", "inspect", service, "--format", "json"]).succeeded();
    let mut shown: Value = serde_json::from_str(&shown).expect("JSON");
    serde_json::from_value(shown["virtualAddresses"].take()).expect("addresses")
}

/// Waits until TCP connections to all addresses of `server` succeed, or all are refused.
fn wait_until_open(client: &Attachment, server: &Attachment, is_open: bool) {
    let follows = |address: &IpAddr| tcp(client, server, *address).is_some() == is_open;
    until("the nodes follow the service", || server.addresses.iter().all(follows).then_some(()));
}

#[test]
fn stacks_are_isolated_on_and_across_nodes_unless_allowed() {
    let (mut world, other, _second) = start_two_nodes("isolation", &[]);
    unlimit_icmp();
    inside(&Path::new("/run/netns").join(other.name()), unlimit_icmp);
    let node = Attachment { namespace: "/proc/thread-self/ns/net".into(), addresses: Vec::new() };
    let apply_db = |allowed: &[&str]| apply_listener(&world, "prod/db", 2, json!({"allowFrom": allowed}), "");
    let db = apply_db(&[]);
    wait_until_open(&node, &db, true);

    // A container's first action is a request to production's database.
    let first = format!("wget -qO /dev/null http://{}/hostname 2>&1 && echo reached", db.addresses[2]);
    let [prod, staging, default] = [("prod/web", "reached"), ("staging/web", "refused"), ("default/web", "refused")]
        .map(|(name, expected)| {
            let container = apply_listener(&world, name, 1, json!({}), &first);
            let log = || world.warren(&["service", "logs", name]).succeeded();
            let log = until("it has logged", || Some(log()).filter(|log| !log.is_empty()));
            assert!(log.contains(expected), "{name}: {log}");
            wait_until_open(&container, &container, true);
            container
        });
    let front = apply_listener(&world, "staging/front", 2, json!({"ports": ["8080:80", "8081:81/udp"]}), "");
    wait_until_open(&staging, &front, true);
    let all = [("prod", &db), ("prod", &prod), ("staging", &staging), ("staging", &front), ("default", &default)];
    let check_all = || {
        for (to, server) in all {
            assert!(reaches(&node, server), "{server:?}");
            for (from, client) in all {
                assert_eq!(reaches(client, server), from == to, "from {client:?} to {server:?}");
            }
        }
    };
    check_all();

    // Published ports are open to other stacks, through the client's node and through the other.
    for address in [ExternalHost::HERE, ExternalHost::THERE] {
        for client in [&prod, &db] {
            assert!(connect(client, format!("{address}:8080").parse().expect("an address")).is_some(), "{address}");
            let socket = udp_socket(client, 0);
            socket.connect((address, 8081)).expect("a route");
            assert!(echoes(&socket, &udp_socket(&front, 81)), "{address}");
        }
    }
    assert!(connect(&prod, (front.addresses[0], 80).into()).is_none(), "its own address stays closed");

    for (allowed, expected) in
        [("staging/web", [true, false, false]), ("staging", [true, true, false]), ("*", [true; 3])]
    {
        assert_eq!(apply_db(&[allowed]).namespace, db.namespace, "the container is not replaced");
        for (client, is_open) in [&staging, &front, &default].into_iter().zip(expected) {
            wait_until_open(client, &db, is_open);
            assert_eq!(reaches(client, &db), is_open, "{allowed}");
        }
        assert!(!reaches(&db, &staging) && !reaches(&staging, &prod), "it opens one service, in one direction");
    }
    let [mut near, mut far] = tcp(&staging, &db, db.addresses[2]).expect("allowed");
    let [flow, server] = udp(&staging, &db, db.addresses[2]);
    assert!(echoes(&flow, &server));
    apply_db(&[]);
    wait_until_open(&staging, &db, false);
    wait_until_open(&front, &db, false);
    assert!(!echoes(&flow, &server), "a UDP flow ends with its permission");
    far.set_read_timeout(Some(probe::TIMEOUT)).expect("a timeout");
    near.write_all(b"?").and_then(|()| far.read_exact(&mut [0])).expect("a TCP connection outlives it");

    // Without managers: the rules outlive the agent, and the next one rebuilds and repairs them.
    world.manager.take().expect("it runs").kill();
    world.agent.take().expect("it runs").kill();
    check_all();
    let flush = || drop(run("nft", &["flush", "chain", "inet", "warren", "isolation"]).succeeded());
    flush();
    assert_eq!([reaches(&staging, &prod), reaches(&staging, &db)], [true, false], "the other node still refuses");
    world.start_agent(&["--advertise-addr", ExternalHost::HERE]);
    wait_until_open(&staging, &prod, false);
    check_all();
    flush();
    wait_until_open(&staging, &prod, false);
}
