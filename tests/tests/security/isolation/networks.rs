//! What Compose projects expect of the network: aliases, networks within a stack, and Docker's ways with names and
//! with containers that are not ready.

use std::{
    io::{Read as _, Write as _},
    net::{IpAddr, SocketAddr},
    path::Path,
};

use hickory_proto::op::{Message, ResponseCode};
use serde_json::{Value, json};
use warren_agent_network::Attachment;
use warren_tests::{Cli as _, EXIT_ON_SIGTERM, ExternalHost, Inside, World, image_name, query, start_two_nodes, until};

use super::{
    attachment,
    probe::{TIMEOUT, connect, echoes, inside, reaches, tcp, udp_socket, unlimit_icmp},
    wait_until_open,
};

fn object(kind: &str, name: &str, spec: &Value) -> String {
    json!({"apiVersion": "warren.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}).to_string()
}

fn workload(kind: &str, name: &str, node: u8, mut spec: Value, script: &str) -> String {
    spec["image"] = json!(image_name());
    spec["command"] = json!(["sh", "-c", script]);
    spec["constraints"] = json!([format!("node.hostname==node-{node}")]);
    spec["dockerDns"] = json!(true);
    object(kind, name, &spec)
}

fn service(name: &str, node: u8, spec: Value, script: &str) -> String {
    workload("Service", name, node, spec, &format!("{script}\n{EXIT_ON_SIGTERM}"))
}

fn ingress(service: &str) -> String {
    object(
        "Ingress",
        service,
        &json!({"rules": [{"paths": [{"path": "/", "serviceName": service, "servicePort": 80}]}]}),
    )
}

fn apply_to_shop(world: &World, objects: &[String]) {
    let _ = world.apply(&objects.join("\n---\n"), &["--stack", "shop"]).succeeded();
}

fn this_node() -> Attachment {
    Attachment { namespace: "/proc/thread-self/ns/net".into(), addresses: Vec::new() }
}

fn at(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse().expect("an address"), port)
}

/// Whether this container answers a request for its hostname.
fn is_answered_by(container: &Inside, client: &Attachment, to: SocketAddr) -> bool {
    let (Some(mut stream), mut response) = (connect(client, to), String::new()) else { return false };
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let sent = stream.write_all(b"GET /hostname HTTP/1.0\r\nHost: shop\r\n\r\n");
    sent.and_then(|()| stream.read_to_string(&mut response)).is_ok() && response.contains(&container.id[..12])
}

/// Looks up a name as nginx does with `resolver 127.0.0.11`: without a search domain, on a connected socket.
fn ask_as_nginx(client: &Attachment, name: &str) -> Message {
    let (socket, mut answer) = (udp_socket(client, 0), [0; 512]);
    socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    socket.connect("127.0.0.11:53").and_then(|()| socket.send(&query(1, name, 1))).expect("a route");
    let length = socket.recv(&mut answer).expect("an answer");
    Message::from_vec(&answer[..length]).expect("a DNS message")
}

#[test]
fn a_project_finds_its_names_and_keeps_its_networks_apart() {
    let (world, other, _second) = start_two_nodes("networks", &[]);
    unlimit_icmp();
    inside(&Path::new("/run/netns").join(other.name()), unlimit_icmp);
    let db_in = |network: &str| {
        let ports = ["8080:80", "127.0.0.1:8081:80", "20000-21000:20000-21000/udp"];
        let spec =
            json!({"networks": [network], "internal": true, "aliases": ["my_db", "db.shop.test"], "ports": ports});
        service("db", 2, spec, "httpd -p 80 -h /etc")
    };
    let fetch = "wget -qO /dev/null http://db/hostname 2>&1 && echo reached; echo done";
    let job = |name| workload("Job", name, 1, json!({"networks": [name], "dependsOn": {"db": "ready"}}), fetch);
    // `httpd` binds only to numeric addresses.
    let first = "exec 2>&1; nslookup -type=a my_db. && set -- $(grep -w web /etc/hosts) && httpd -p $1:80 -h /etc && \
                 wget -qO- http://web/hostname && echo bound; echo done";
    let api = service("api", 1, json!({"networks": ["front", "back"]}), "");
    let web = service("web", 1, json!({"networks": ["front"]}), first);
    apply_to_shop(&world, &[web, api, job("front"), job("back"), db_in("back"), ingress("db")]);
    for (kind, name, expected) in [("service", "web", "bound"), ("job", "front", "refused"), ("job", "back", "reached")]
    {
        let log = || world.warren(&[kind, "logs", &format!("shop/{name}")]).stdout;
        let log = until("it has logged", || Some(log()).filter(|log| log.contains("done")));
        assert!(log.contains(expected), "{name}: {log}");
    }

    let [mut web, api, db] = ["shop/web", "shop/api", "shop/db"].map(|service| attachment(&world, service));
    // It listens only on IPv4.
    web.addresses.retain(IpAddr::is_ipv4);
    for (client, server) in [(&web, &api), (&api, &web), (&api, &db), (&db, &api), (&db, &db)] {
        wait_until_open(client, server, true);
        assert!(reaches(client, server), "at ports that no service declares");
    }
    assert!(!reaches(&web, &db) && !reaches(&db, &web));
    let outside = Attachment { addresses: vec![at(ExternalHost::HERE, 0).ip()], ..this_node() };
    assert_eq!([&db, &api].map(|client| tcp(client, &outside, outside.addresses[0]).is_some()), [false, true]);
    assert_eq!(ask_as_nginx(&db, "outside.test").metadata.response_code, ResponseCode::NXDomain);

    let [in_api, in_db] = ["shop/api", "shop/db"].map(|service| Inside::only(&world, service));
    for name in ["db", "My_DB", "db.shop.test"] {
        assert_eq!(in_api.shell(&world, &format!("wget -qO- http://{name}/hostname")).1.trim(), &in_db.id[..12]);
        // The kernel answers on the first node, the resolver on the second.
        for client in [&api, &db] {
            assert_eq!(ask_as_nginx(client, name).answers[0].data.ip_addr(), Some(db.addresses[2]), "{name}");
        }
    }
    assert!(connect(&db, at("127.0.0.11", 53)).is_some(), "long answers need TCP");

    assert!(is_answered_by(&in_db, &this_node(), at("127.0.0.1", 8081)));
    assert!(connect(&web, at(ExternalHost::HERE, 8081)).is_none());
    for node in [ExternalHost::HERE, ExternalHost::THERE] {
        until("the ingress answers", || is_answered_by(&in_db, &web, at(node, 80)).then_some(()));
        assert!(is_answered_by(&in_db, &web, at(node, 8080)));
        for port in [20_000, 20_567, 21_000] {
            let socket = udp_socket(&web, 0);
            socket.connect(at(node, port)).expect("a route");
            assert!(echoes(&socket, &udp_socket(&db, port)), "{node}:{port}");
        }
    }

    // The container is not replaced.
    apply_to_shop(&world, &[db_in("front")]);
    wait_until_open(&web, &db, true);
}

#[test]
fn an_unready_container_gets_connections_only_while_none_is_ready() {
    let world = World::with_warren("unready");
    let web = |version: &str| {
        let check =
            json!({"type": "exec", "command": ["test", "-e", "/tmp/ready"], "interval": "1s", "startPeriod": "10m"});
        let spec = json!({"serveUnready": true, "ports": ["8080:80"], "healthCheck": check, "drainDelay": "1m"});
        service("web", 1, spec, &format!("httpd -p 80 -h /etc # {version}"))
    };
    apply_to_shop(&world, &[web("old"), ingress("web")]);
    let (old, client) = (Inside::only(&world, "shop/web"), attachment(&world, "shop/web"));
    let paths = [(client.addresses[2], 80).into(), at("127.0.0.1", 8080), at("127.0.0.1", 80)];
    let gets_all = |container: &Inside| paths.repeat(10).iter().all(|to| is_answered_by(container, &this_node(), *to));
    let set_ready = |container: &Inside| assert_eq!(container.shell(&world, ": > /tmp/ready").0, 0);
    until("the unready container answers", || gets_all(&old).then_some(()));
    set_ready(&old);
    let _ = world.container_when("shop/web", "it is ready", |it| it["status"]["readiness"]["ipv4"] == true);

    apply_to_shop(&world, &[web("new")]);
    let new = until("a new container runs", || Inside::all(&world, "shop/web").into_iter().find(|it| it.id != old.id));
    until("the node lists it", || ask_as_nginx(&client, &new.id[..12]).answers.pop());
    assert!(gets_all(&old));
    set_ready(&new);
    until("the old container gets nothing", || gets_all(&new).then_some(()));
    assert!(is_answered_by(&old, &this_node(), at(&old.addresses[0], 80)), "it is still draining");
}
