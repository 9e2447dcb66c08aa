//! What a machine with a public address and default settings shows to others.

use std::{fs, process::Command};

use warren_tests::{Cli as _, Daemon, ExternalHost, Hosts, Inside, Site, World, run, until};

const METRICS_PORTS: [u16; 2] = [9464, 9465];

fn status_of(address: &str, port: u16, path: &str) -> Vec<String> {
    let options =
        ["--silent", "--noproxy", "*", "--max-time", "5", "--output", "/dev/null", "--write-out", "%{http_code}"];
    options.map(str::to_owned).into_iter().chain([format!("http://{address}:{port}{path}")]).collect()
}

/// Returns the statuses with which the first machine's manager and agent answer this thread.
fn statuses(site: &Site, options: &[&str], path: &str) -> [String; 2] {
    METRICS_PORTS.map(|port| {
        let arguments = status_of(site.address(0), port, path);
        run("curl", &[options, &Vec::from_iter(arguments.iter().map(String::as_str))].concat()).stdout
    })
}

fn statuses_in(container: &Inside, site: &Site, path: &str) -> [String; 2] {
    METRICS_PORTS.map(|port| {
        let arguments = status_of(site.address(0), port, path);
        container.enter(&Vec::from_iter(["curl"].into_iter().chain(arguments.iter().map(String::as_str))))
    })
}

#[test]
fn metrics_are_for_members_and_private_networks_but_not_for_strangers_or_containers() {
    const PRIVATE: &str = "192.168.7.7";
    let mut site = Site::new("audience", 1, 1);
    site.manager_arguments = vec!["--metrics-addr=0.0.0.0:9464".to_owned()];
    let mut site = site.and_cluster();
    let _ = run("ip", &["addr", "add", PRIVATE, "dev", "lo"]).succeeded();
    let containers = [0, 1].map(|at| {
        let constraint = format!("node.hostname=={}", Site::hostname(at));
        Inside::of(&site.world, &format!("client{at}"), &["--constraint", &constraint])
    });

    assert_eq!(statuses(&site, &[], "/metrics"), ["403"; 2]);
    assert_eq!(statuses(&site, &[], "/findings")[1], "403");
    assert_eq!(statuses(&site, &[], "/health"), ["200"; 2]);
    let checks = || run("curl", &["--noproxy", "*", &format!("http://{}:9465/ready", site.address(0))]).succeeded();
    assert!(!checks().contains("containerd") && site.inside(0, checks).contains("containerd"), "{}", checks());
    assert_eq!(statuses(&site, &["--interface", PRIVATE], "/metrics"), ["200"; 2]);
    for (at, container) in containers.iter().enumerate() {
        assert_eq!(site.inside(at, || statuses(&site, &[], "/metrics")), ["200"; 2], "node {at}");
        assert_eq!(statuses_in(container, &site, "/metrics"), ["403"; 2], "a container of node {at}");
        assert_eq!(statuses_in(container, &site, "/health"), ["200"; 2], "a container of node {at}");
    }

    let allow = format!("--metrics-allow={},10.128.0.0/10", Hosts::ROUTER);
    site.manager_arguments.push(allow.clone());
    site.agent_arguments.push(allow);
    for daemon in [Daemon::Manager, Daemon::Agent] {
        site.kill(0, daemon);
        site.start(0, daemon);
    }
    until("the stranger is admitted", || (statuses(&site, &[], "/metrics") == ["200"; 2]).then_some(()));
    for container in &containers {
        until("the container is admitted", || (statuses_in(container, &site, "/metrics") == ["200"; 2]).then_some(()));
    }
}

/// A machine between a neighbour on its public link and a host of its private network, which both route through it.
struct Gateway {
    world: World,
    neighbour: ExternalHost,
    _private: Namespace,
}

struct Namespace(String);

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = run("ip", &["netns", "del", &self.0]);
    }
}

fn ip(arguments: &str) {
    let _ = run("ip", &Vec::from_iter(arguments.split(' '))).succeeded();
}

impl Gateway {
    const PRIVATE_HOSTS: [&str; 2] = ["10.9.0.2", "fd09::2"];

    fn new(name: &str, routes: bool) -> Self {
        let world = World::empty(name);
        let neighbour = ExternalHost::new(&world);
        let (public, private) = (neighbour.name(), format!("{}-lan", neighbour.name()));
        ip(&format!("netns add {private}"));
        ip(&format!("link add lan type veth peer name lan netns {private}"));
        ip("link set lan up");
        ip(&format!("-n {private} link set lan up"));
        ip("addr add 10.9.0.1/24 dev lan");
        ip(&format!("-n {private} addr add 10.9.0.2/24 dev lan"));
        for (host, link, network) in [(public, "wire", "2001:db8:"), (&private, "lan", "fd09:")] {
            ip(&format!("addr add {network}:1/64 dev {link} nodad"));
            ip(&format!("-n {host} addr add {network}:2/64 dev {link} nodad"));
            ip(&format!("-n {host} route add default via {network}:1"));
        }
        ip(&format!("-n {public} route add default via {}", ExternalHost::HERE));
        ip(&format!("-n {private} route add default via 10.9.0.1"));
        for family in ["ipv4", "ipv6"] {
            fs::write(format!("/proc/sys/net/{family}/conf/all/forwarding"), u8::from(routes).to_string())
                .expect("a setting");
        }

        let mut world = world.and_containerd();
        world.start_manager();
        world.start_agent(&["--advertise-addr", ExternalHost::HERE]);
        world.wait_ready();
        world.create("web", 1, &["--publish", "8080:80"], "echo hello >/tmp/index.html; exec httpd -f -p 80 -h /tmp");
        let gateway = Self { world, neighbour, _private: Namespace(private) };
        gateway.await_published_port();
        gateway
    }

    fn await_published_port(&self) {
        until("the published port answers", || (self.neighbour.fetch("192.0.2.1:8080") == "hello").then_some(()));
    }

    /// Returns for each family whether the neighbour reaches the private host.
    fn routes(&self) -> [bool; 2] {
        let is_answered = |ping: &mut Command| ping.output().expect("busybox").status.success();
        Self::PRIVATE_HOSTS
            .map(|host| is_answered(self.neighbour.command("busybox").args(["ping", "-c1", "-W3", host])))
    }
}

#[test]
fn a_machine_that_has_not_routed_between_its_networks_does_not_begin_to() {
    let mut gateway = Gateway::new("unrouted", false);
    assert_eq!(gateway.routes(), [false; 2]);
    let reach = format!("container exec web -- ping -c1 -W10 {}", Gateway::PRIVATE_HOSTS[0]);
    let _ = gateway.world.warren_line(&reach).succeeded();

    // The next agent finds forwarding enabled, and no rules.
    gateway.world.agent.take().expect("it runs").kill();
    let _ = run("nft", &["flush", "ruleset"]).succeeded();
    gateway.world.start_agent(&["--advertise-addr", ExternalHost::HERE]);
    gateway.await_published_port();
    assert_eq!(gateway.routes(), [false; 2], "after a restart");

    gateway.world.agent.take().expect("it runs").kill();
    let agent = gateway.world.agent_command();
    let _ = World::run(World::binary("warren-agent").arg("reset").args(agent.get_args().skip(1))).succeeded();
    assert_eq!(gateway.routes(), [false; 2], "after a reset");
}

#[test]
fn a_router_goes_on_routing() {
    let gateway = Gateway::new("routed", true);
    until("the neighbour reaches the private host", || (gateway.routes() == [true; 2]).then_some(()));
}
