//! What a stranger on the network of a cluster with default settings finds, reads and can send.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    process::Command,
    time::Duration,
};

use warren_tests::{Inside, Nat, Process, Site, run, until};

use crate::compose::Project;

const PASSWORD: &str = "correct-horse-battery";
/// The database answers with what it is sent, and keeps that.
const COMPOSE: &str = "
services:
  web:
    image: $IMAGE
    init: true
    command: httpd -f -h /etc
    ports: ['8080:80']
    deploy: {placement: {constraints: [node.hostname==node-1]}}
  db:
    image: $IMAGE
    init: true
    command: nc -ll -p 5432 -e tee -a /data/rows
    environment: {PASSWORD: correct-horse-battery}
    volumes: [data:/data]
    deploy: {placement: {constraints: [node.hostname==node-2]}}
volumes: {data: {}}
";
/// Appends each frame on any link of the site's switch to a file.
const CAPTURE: &str = "
import socket, sys
wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
with open(sys.argv[1], 'ab', buffering=0) as file:
    while True: file.write(wire.recv(65536))";

fn open_tcp_ports(address: &str) -> Vec<u16> {
    let address = address.parse().expect("an address");
    let is_open =
        |port: &u16| TcpStream::connect_timeout(&SocketAddr::new(address, *port), Duration::from_secs(5)).is_ok();
    (1..=u16::MAX).filter(is_open).collect()
}

#[test]
fn a_stranger_finds_only_what_is_published_and_reads_and_injects_nothing() {
    let mut site = Site::new("wire", 1, 2);
    site.manager_arguments = vec!["--metrics-addr=0.0.0.0:9464".to_owned()];
    let _home = Nat::at_home(&site, 2);
    let file = site.world.path("capture");
    let mut python = Command::new("python3");
    let _capture = Process::start("capture", python.args(["-c", CAPTURE]).arg(&file), site.world.directory.path());
    until("it captures", || file.exists().then_some(()));
    let site = site.and_cluster();
    let project = Project::new(&site.world, COMPOSE);
    let _ = project.compose("up --wait").succeeded();

    let query = format!("compose exec web sh -c '(echo {PASSWORD}; sleep 1) | nc db 5432'");
    until("the database answers", || project.shell(&query).stdout.contains(PASSWORD).then_some(()));
    let logs = project.shell("compose exec db cat /data/rows").succeeded();
    assert!(logs.contains(PASSWORD), "{logs}");
    // The stranger's own request shows that the capture has all that came before.
    let _ = run("curl", &["--noproxy", "*", &format!("http://{}:8080/last-request", site.address(0))]);
    let captured = until("the request is captured", || {
        Some(String::from_utf8_lossy(&fs::read(&file).ok()?).into_owned()).filter(|all| all.contains("last-request"))
    });
    assert!(!captured.contains(PASSWORD), "the password is on the wire");

    assert_eq!(open_tcp_ports(site.address(0)), [7443, 8080, 9464, 9465]);
    assert_eq!(open_tcp_ports(site.address(1)), [8080, 9465]);
    for at in [0, 1] {
        let status = ["--noproxy", "*", "--output", "/dev/null", "--write-out", "%{http_code}"];
        let url = format!("http://{}:9465/metrics", site.address(at));
        assert_eq!(run("curl", &[&status[..], &[&url]].concat()).stdout, "403");
        // WireGuard answers nobody without a key. Its userspace process has a second port.
        let listed = site.inside(at, || run("ss", &["-ulnpH"])).succeeded();
        let owner = |line: &str| line.split(',').find(|field| field.starts_with("pid=")).map(str::to_owned);
        let wireguard = owner(listed.lines().find(|line| line.contains(":51820")).expect("WireGuard listens"));
        let others = listed.lines().filter(|line| !line.contains(" 169.254.1.1:") && owner(line) != wireguard);
        assert_eq!(Vec::from_iter(others), [""; 0]);
    }

    // The second machine would lead to its own container, and through the overlay to the database.
    let _ = run("ip", &["route", "add", "10.128.0.0/10", "via", site.address(1)]).succeeded();
    for (service, port) in [("shop/web", 80), ("shop/db", 5432)] {
        let address = Inside::only(&site.world, service).addresses[0].parse().expect("an address");
        let connected = TcpStream::connect_timeout(&SocketAddr::new(address, port), Duration::from_secs(2));
        assert!(connected.is_err(), "{service}");
    }
}
