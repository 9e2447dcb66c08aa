//! Fault injection in a cluster of real processes on simulated machines: managers are killed, networks are partitioned,
//! disks fill up, and everything is restarted. No acknowledged write may be lost, and no container may be affected.

use std::{collections::BTreeSet, time::Duration};

use warren_tests::{
    Cli as _, Daemon, Disk, EXIT_ON_SIGTERM, Hosts, Load, Site, World,
    cluster::{self, Manager, leader, wait_all_vote, wait_caught_up},
    run, until, until_within,
};

const CLIENTS: usize = 4;
/// Number of acknowledged writes between two faults.
const BETWEEN: usize = 40;
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Three machines, each with a manager, an agent, and one container of each of two services.
struct Cluster {
    site: Site,
}

const MACHINES: [usize; 3] = [0, 1, 2];

impl Cluster {
    fn new(name: &str) -> Self {
        let cluster = Self { site: Site::of_three(name) };
        cluster.site.world.create("web", 3, &[], EXIT_ON_SIGTERM);
        cluster.site.world.create("kept", 3, &["--lost-after", "10m"], EXIT_ON_SIGTERM);
        assert_eq!(cluster.tasks().map(|tasks| tasks.len()), [2; 3]);
        cluster
    }

    fn load(&self) -> Load {
        Load::start(CLIENTS, &self.site.managers.iter().map(Manager::socket).collect::<Vec<_>>())
    }

    /// Each machine's containers as containerd lists them, with their process ids.
    fn tasks(&self) -> [Vec<(String, u32)>; 3] {
        MACHINES.map(|at| self.site.machines[at].tasks())
    }

    /// Reconnects the machine `lost`, checks that the others still run the containers that they had `before`, and waits
    /// until each machine has two again.
    fn reconnect(&self, lost: usize, before: &[Vec<(String, u32)>; 3]) {
        self.site.hosts.heal();
        wait_caught_up(&self.site.managers, lost);
        self.site.wait_for_nodes(lost, "READY", 3);
        let now = until("what was replaced has ended", || Some(self.tasks()).filter(|now| now.concat().len() == 6));
        for at in MACHINES.into_iter().filter(|at| *at != lost) {
            assert!(before[at].iter().all(|task| now[at].contains(task)), "{before:?} {now:?}");
        }
        let _ = self.site.world.warren(&["service", "rebalance", "web", "--wait"]).succeeded();
        until("the containers are spread", || (self.tasks().map(|tasks| tasks.len()) == [2; 3]).then_some(()));
    }

    /// Replication lag of the manager `behind` in log entries, as the manager `exporter` reports it.
    fn lag(&self, exporter: usize, behind: usize) -> Option<f64> {
        let line = format!("warren_raft_replication_lag_entries{{peer=\"{}\"}} ", self.site.managers[behind].id());
        let metrics = self.metrics(exporter);
        metrics.lines().find_map(|shown| shown.strip_prefix(&line)?.parse().ok())
    }

    /// Metrics that a manager exports.
    fn metrics(&self, at: usize) -> String {
        let url = format!("http://127.0.0.1:{}/metrics", self.site.managers[at].metrics_port());
        let inside = format!("--net=/run/netns/{}", self.site.hosts.name(at));
        run("nsenter", &[&inside, "busybox", "wget", "-q", "-O", "-", &url]).stdout
    }
}

/// Kills all managers and checks that each of them has every acknowledged write on its disk.
fn has_all(managers: &mut [Manager], acknowledged: &BTreeSet<String>) {
    assert!(acknowledged.len() >= BETWEEN, "only {} writes", acknowledged.len());
    for manager in &*managers {
        manager.catch_up_with(managers);
    }
    for manager in &mut *managers {
        manager.kill();
    }
    for manager in managers {
        let names = manager.services_on_disk();
        let lost: Vec<_> = acknowledged.difference(&names).collect();
        assert!(lost.is_empty(), "of {} acknowledged writes {} are lost: {lost:?}", acknowledged.len(), lost.len());
    }
}

/// Waits until [`BETWEEN`] more writes were acknowledged.
fn more(load: &Load) {
    let before = load.count();
    until_within(MAX_WAIT, "writes go on", || (load.count() >= before + BETWEEN).then_some(()));
}

#[test]
fn acknowledged_writes_survive_repeated_leader_failures() {
    let mut cluster = Cluster::new("killed");
    let before = cluster.tasks();
    let load = cluster.load();
    for _ in 0..4 {
        more(&load);
        let led = leader(&cluster.site.managers);
        cluster.site.managers[led].kill();
        more(&load);
        cluster.site.managers[led].start();
        wait_caught_up(&cluster.site.managers, led);
    }
    let (acknowledged, longest) = load.stop();
    eprintln!("{} writes; the longest time without one was {longest:?}", acknowledged.len());
    assert_eq!(cluster.tasks(), before);
    has_all(&mut cluster.site.managers, &acknowledged);
    assert_eq!(cluster.tasks(), before);
}

#[test]
fn managers_and_nodes_recover_from_network_partitions() {
    let mut cluster = Cluster::new("cut");
    let kept = cluster.site.managers[0].running("kept");
    let before = cluster.tasks();
    let load = cluster.load();
    more(&load);
    // The leader is cut off: the others continue, and it neither acknowledges writes nor answers reads that may be
    // stale.
    let led = leader(&cluster.site.managers);
    let metrics = cluster.metrics(led);
    assert!(metrics.contains("\nwarren_raft_is_leader 1\n") && !metrics.contains("\nwarren_services_total 0\n"));
    cluster.site.hosts.cut_off(led);
    more(&load);
    let refused = cluster.site.managers[led].warren(&["service", "ls"]);
    assert_eq!(refused.code, 4, "{}{}", refused.stdout, refused.stderr);
    // The old leader no longer reports that it leads, nor the cluster's metrics, which the new leader exports.
    until_within(MAX_WAIT, "it knows that it does not lead", || {
        let metrics = cluster.metrics(led);
        let is_over = ["\nwarren_raft_is_leader 0\n", "\nwarren_services_total 0\n", "\nwarren_raft_quorum_ok 0\n"];
        is_over.iter().all(|line| metrics.contains(line)).then_some(())
    });
    assert!(!cluster.metrics(led).contains("\nwarren_telemetry_age_seconds{"), "they would grow, and cause an alert");
    cluster.reconnect(led, &before);
    // A follower is cut off.
    let before = cluster.tasks();
    let led = leader(&cluster.site.managers);
    let follower = (led + 1) % 3;
    assert!(cluster.metrics(led).contains("\nwarren_raft_quorum_ok 1\n"));
    cluster.site.hosts.cut_off(follower);
    more(&load);
    assert_eq!(cluster.site.managers[follower].warren(&["service", "ls"]).code, 4);
    // The leader reports the lag of each follower, and the other one's is smaller.
    let lag = cluster.lag(led, follower).expect("of a follower");
    assert!(lag >= BETWEEN as f64, "{lag}");
    assert!(cluster.lag(led, (led + 2) % 3).is_some_and(|other| other < lag));
    // It is disconnected for long enough that its node is down: its containers keep running.
    // That of `web` is replaced on another node, and stopped when the node returns.
    cluster.site.wait_for_nodes(led, "DOWN", 1);
    until_within(MAX_WAIT, "web runs elsewhere", || (cluster.tasks().concat().len() == 7).then_some(()));
    more(&load);
    assert_eq!(cluster.tasks()[follower], before[follower]);
    cluster.reconnect(follower, &before);
    until_within(MAX_WAIT, "it is as near as the other", || {
        cluster.lag(leader(&cluster.site.managers), follower).filter(|lag| *lag < BETWEEN as f64)
    });
    assert_eq!(cluster.site.managers[0].running("kept"), kept);
    let before = cluster.tasks();
    // All machines are disconnected.
    MACHINES.into_iter().for_each(|at| cluster.site.hosts.unplug(at));
    until_within(MAX_WAIT, "nobody decides", || {
        cluster.site.managers.iter().all(|manager| manager.warren(&["service", "ls"]).code == 4).then_some(())
    });
    cluster.site.hosts.heal();
    more(&load);
    let (acknowledged, longest) = load.stop();
    eprintln!("{} writes; the longest time without one was {longest:?}", acknowledged.len());
    assert_eq!(cluster.tasks(), before);
    assert_eq!(cluster.site.managers[0].running("web").len(), 3);
    has_all(&mut cluster.site.managers, &acknowledged);
}

#[test]
fn only_the_majority_side_of_a_partition_answers() {
    let world = World::empty("split");
    let hosts = Hosts::new(&world, 5);
    let manager = |at: usize| Manager::at(&world, &format!("m{at}"), &Hosts::address(at), Some(hosts.name(at)));
    let mut managers: Vec<_> = (0..5).map(manager).collect();
    let _ = cluster::found(&mut managers);
    let load = Load::start(CLIENTS, &managers.iter().map(Manager::socket).collect::<Vec<_>>());
    more(&load);
    // First with the leader in the minority, then in the majority.
    for led_by_two in [true, false] {
        let led = leader(&managers);
        let two = if led_by_two { [led, (led + 1) % 5] } else { [(led + 1) % 5, (led + 2) % 5] };
        two.iter().for_each(|at| hosts.cut_off(*at));
        more(&load);
        for (at, manager) in managers.iter().enumerate() {
            let expected = if two.contains(&at) { 4 } else { 0 };
            until_within(MAX_WAIT, "only those in the majority answer", || {
                (manager.warren(&["service", "ls"]).code == expected).then_some(())
            });
        }
        hosts.heal();
        two.iter().for_each(|at| wait_caught_up(&managers, *at));
        more(&load);
    }
    let (acknowledged, longest) = load.stop();
    eprintln!("{} writes; the longest time without one was {longest:?}", acknowledged.len());
    has_all(&mut managers, &acknowledged);
}

#[test]
fn a_rolling_restart_loses_no_acknowledged_write() {
    let mut cluster = Cluster::new("rolling");
    let before = cluster.tasks();
    let load = cluster.load();
    for at in 0..3 {
        more(&load);
        cluster.site.managers[at].stop();
        more(&load);
        cluster.site.managers[at].start();
        wait_caught_up(&cluster.site.managers, at);
    }
    for at in MACHINES {
        let _ = cluster.site.machines[at].agent.take().expect("it runs").terminate();
        cluster.site.start(at, Daemon::Agent);
        cluster.site.inside(at, || cluster.site.machines[at].wait_ready());
        more(&load);
    }
    let (acknowledged, longest) = load.stop();
    eprintln!("{} writes; the longest time without one was {longest:?}", acknowledged.len());
    wait_all_vote(&cluster.site.managers);
    assert_eq!(cluster.tasks(), before);
    has_all(&mut cluster.site.managers, &acknowledged);
    assert_eq!(cluster.tasks(), before);
}

#[test]
fn a_full_disk_stops_one_manager_and_nothing_else() {
    let world = World::empty("full");
    let mut managers: Vec<_> = (0..3).map(|at| Manager::new(&world, &format!("m{at}"))).collect();
    let disks: Vec<_> = managers.iter().map(|manager| Disk::new(&manager.directory.join("manager"), 64)).collect();
    let _ = cluster::found(&mut managers);
    let load = Load::start(CLIENTS, &managers.iter().map(Manager::socket).collect::<Vec<_>>());
    more(&load);
    // The leader's disk is full: it cannot write, its health check reports it, and another manager becomes the leader.
    let led = leader(&managers);
    disks[led].fill();
    until_within(MAX_WAIT, "its health says so", || {
        let (status, body) = world.get(managers[led].metrics_port(), "/health")?;
        (status == 503 && body.contains("No space left")).then_some(())
    });
    more(&load);
    managers[led].kill();
    disks[led].free();
    managers[led].start();
    wait_caught_up(&managers, led);
    // A follower's disk is full.
    let follower = (leader(&managers) + 1) % 3;
    disks[follower].fill();
    more(&load);
    until_within(MAX_WAIT, "its health says so", || {
        world.get(managers[follower].metrics_port(), "/health").filter(|(status, _)| *status == 503)
    });
    until("the leader names the cause", || {
        managers[(follower + 1) % 3].warren_line("cluster health").stdout.contains("No space left").then_some(())
    });
    // It needs no help.
    disks[follower].free();
    wait_caught_up(&managers, follower);
    more(&load);
    let (acknowledged, longest) = load.stop();
    eprintln!("{} writes; the longest time without one was {longest:?}", acknowledged.len());
    has_all(&mut managers, &acknowledged);
    drop(managers);
}
