//! Paths behind an ingress, and the ports and keys that a node holds for ingresses.

use std::{
    fs,
    io::{self, Write as _},
    net::TcpStream,
};

use rustix::process::{Pid, Signal, kill_process};
use warren_tests::{Cli as _, World, until};

use crate::ingress::serving::{curl, page};

const REWRITES: &str = "\
apiVersion: warren.io/v1
kind: Ingress
metadata: {name: site}
spec:
  rules:
  - paths:
    - {path: /tool, pathType: Exact, replacePath: /tool/, redirect: {}}
    - {path: /dav, pathType: Exact, replacePath: /files/dav/, redirect: {}}
    - {path: /tool, replacePath: /, rewriteLocation: true, serviceName: one, servicePort: 80}
    - {path: /plain, replacePath: /, serviceName: one, servicePort: 80}
";

#[test]
fn redirects_keep_their_slashes_and_prefixes() {
    let world = World::with_warren("routes");
    page(&world, "one");
    let _ = world.apply(REWRITES, &[]).succeeded();
    until("it answers", || (curl(&["--location", "http://a.example/tool/sub"]).stdout == "one\n").then_some(()));
    for (from, to) in [("tool?a", "tool/?a"), ("dav", "files/dav/"), ("tool/sub", "tool/sub/"), ("plain/sub", "sub/")] {
        let [from, to] = [from, to].map(|path| format!("http://a.example/{path}"));
        assert_eq!(curl(&["--output", "/dev/null", "--write-out", "%{redirect_url}", &from]).stdout, to);
    }
    let printed = world.warren(&["ingress", "inspect", "site", "--format", "yaml"]).succeeded();
    assert_eq!(world.apply(&printed, &[]).succeeded(), "ingress site unchanged\n");
    let refused = world.apply(&REWRITES.replace("replacePath: /, rewrite", "rewrite"), &[]).failed(2);
    assert!(refused.contains("rewriteLocation: is only allowed with replacePath"), "{refused}");
}

#[test]
fn the_ports_are_free_after_the_last_ingress() {
    let world = World::with_warren("routes-ports");
    page(&world, "one");
    let _ = world.warren(&["ingress", "create", "site", "--service", "one", "--port", "80"]).succeeded();
    until("it answers", || (curl(&["http://a.example/"]).stdout == "one\n").then_some(()));
    let create = ["service", "create", "tls", "--image", warren_tests::image_name(), "--replicas", "0"];
    until("the node has reported its ports", || {
        let created = world.warren(&[&create[..], &["--publish", "443:80"]].concat());
        let _ = world.warren(&["service", "rm", "tls", "--wait"]);
        created.stderr.contains("listens on 443/tcp").then_some(())
    });

    let _ = world.warren(&["ingress", "rm", "site"]).succeeded();
    world.create("two", 1, &["--publish", "80:80"], "echo two > /tmp/index.html; exec httpd -f -p 80 -h /tmp");
    until("the service has the port", || (curl(&["http://a.example/"]).stdout == "two\n").then_some(()));
    until("the process has ended", || world.ingress_processes().is_empty().then_some(()));
}

#[test]
fn connections_wait_while_a_killed_ingress_is_replaced() {
    let mut world = World::with_warren("routes-killed");
    page(&world, "one");
    let _ = world.warren(&["ingress", "create", "site", "--service", "one", "--port", "80"]).succeeded();
    until("it answers", || (curl(&["http://a.example/"]).stdout == "one\n").then_some(()));
    world.agent.take().expect("it runs").kill();
    world.start_agent(&[]);
    world.wait_ready();
    until("the agent has found the process", || {
        (world.agent_metrics().sum("warren_ingress_requests_total", &[]) >= 1.0).then_some(())
    });

    let agent = world.agent.as_ref().expect("it runs");
    agent.signal(Signal::STOP);
    let process = Pid::from_raw(world.ingress_processes()[0].cast_signed()).expect("an ID");
    kill_process(process, Signal::KILL).expect("it runs");
    until("it has ended", || world.ingress_processes().is_empty().then_some(()));
    let client = TcpStream::connect("127.0.0.1:80");
    agent.signal(Signal::CONT);
    let mut client = client.expect("the port stays open");
    client.write_all(b"GET / HTTP/1.0\r\n\r\n").expect("sent");
    assert!(io::read_to_string(client).expect("a response").ends_with("one\n"));
}

#[test]
fn only_nodes_that_serve_ingresses_get_their_keys() {
    let mut world = World::with_containerd("routes-keys");
    world.start_manager();
    world.start_agent(&["--no-ingress"]);
    world.wait_ready();
    page(&world, "one");
    let made = rcgen::generate_simple_self_signed(vec!["a.example".to_owned()]).expect("a certificate");
    let pem = world.path("site.pem").display().to_string();
    fs::write(&pem, made.cert.pem() + &made.signing_key.serialize_pem()).expect("writable");
    let _ = world.warren(&["secret", "create", "site", &pem]).succeeded();
    let create = ["ingress", "create", "site", "--service", "one", "--port", "80", "--tls-secret", "site"];
    let _ = world.warren(&create).succeeded();
    // The key would have come no later than this container.
    page(&world, "two");
    let deliveries = |world: &World| world.manager_metrics().sum("warren_secret_deliveries_total", &[]);
    assert_eq!(deliveries(&world), 0.0);

    let _ = world.agent.take().expect("it runs").terminate();
    world.start_agent(&[]);
    until("it has the key", || (curl(&["--cacert", &pem, "https://a.example/"]).stdout == "one\n").then_some(()));
    assert!(deliveries(&world) >= 1.0);
}
