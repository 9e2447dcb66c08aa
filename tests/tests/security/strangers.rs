//! What a machine with a public address and default settings shows to others.

use warren_tests::{Daemon, Hosts, Inside, Site, run, until};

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
