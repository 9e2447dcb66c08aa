//! Benchmark of how long connections fail after one of three machines is lost, and of the cost of watching for that.

use std::{
    net::{SocketAddr, TcpStream},
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;
use warren_tests::{Cli as _, Server, Site, cluster::leader, run, until};

use crate::{
    measuring::{median, ms, processor_time},
    report::{Table, millis, per_second},
};

const ROUNDS: usize = 5;
/// Interval between connections, and the time after which one has failed: before its SYN is repeated.
const INTERVAL: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_millis(500);
/// Number of connections after each loss. They end before a leader would mark the node down.
const CONNECTIONS: usize = 400;
const IDLE: Duration = Duration::from_secs(20);

pub(crate) fn measure() -> [Table; 2] {
    let site = Site::new("bench-peers", 3, 0).and_cluster_with(&["--overlay=vxlan"]);
    // The outages of several rounds may add up until the node is down. Its replica must stay.
    let server = Server { more: "  lostAfter: 10m\n", ..Server::new(3) };
    let _ = site.world.apply(&server.manifest(), &["--wait"]).succeeded();

    let title = "from the loss to the last failed connection";
    let mut outages = Table::new("lost-machine", title, &["rounds", "median", "longest"]);
    for (whose, offset) in [("a follower's machine", 1), ("the leader's machine", 0)] {
        let round = |_| ms(lose(&site, (leader(&site.managers) + offset) % 3, server.port));
        let mut samples: Vec<_> = (0..ROUNDS).map(round).collect();
        let middle = median(&mut samples);
        outages.row(whose, [ROUNDS.to_string(), millis(middle), millis(samples[ROUNDS - 1])]);
    }

    let before = usage(&site);
    thread::sleep(IDLE);
    let after = usage(&site);
    let [packets, processor] = [0, 1].map(|i| (after[i] - before[i]) / IDLE.as_secs_f64());

    let mut watching = Table::new("lost-machine", "an idle node of the three", &["result"]);
    watching.row("packets to the overlay", [per_second(packets)]);
    watching.row("CPU of its whole agent", [format!("{:.2} % of a core", processor * 100.0)]);
    [outages, watching]
}

/// Disconnects a machine for a while. Returns the time until the last connection that fails begins.
fn lose(site: &Site, lost: usize, port: u16) -> Duration {
    assert!(!site.machines[lost].tasks().is_empty(), "the machine runs a replica");
    let entry = SocketAddr::new(site.address((lost + 1) % 3).parse().expect("an address"), port);
    site.hosts.unplug(lost);
    let unplugged = Instant::now();
    let attempt = |_| {
        thread::sleep(INTERVAL);
        let began = unplugged.elapsed();
        thread::spawn(move || TcpStream::connect_timeout(&entry, TIMEOUT).is_err().then_some(began))
    };
    let attempts: Vec<_> = (0..CONNECTIONS).map(attempt).collect();
    let last = attempts.into_iter().filter_map(|attempt| attempt.join().expect("no panic")).max();
    site.hosts.heal();
    for (at, machine) in site.machines.iter().enumerate() {
        site.inside(at, || machine.wait_ready());
        let silent = || machine.agent_metrics().sum("warren_network_silent_peers", &[]);
        site.inside(at, || until("all peers answer", || (silent() == 0.0).then_some(())));
    }
    site.wait_for_nodes(0, "READY", 3);
    last.expect("some connections went to the lost machine")
}

/// Returns the packets that the first machine has sent to the overlay, and its agent's CPU time in seconds.
fn usage(site: &Site) -> [f64; 2] {
    let link = site.inside(0, || run("ip", &["-json", "-stats", "link", "show", "warren-vxlan"])).succeeded();
    let link: Value = serde_json::from_str(&link).expect("JSON");
    let agent = site.machines[0].agent.as_ref().expect("it runs");
    [link[0]["stats64"]["tx"]["packets"].as_f64().expect("a count"), processor_time(agent.id()) / 1e6]
}
