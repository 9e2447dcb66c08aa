//! Fault injection in a cluster of real processes on simulated machines: managers are killed, networks are partitioned,
//! disks fill up, and everything is restarted. No acknowledged write may be lost, and no container may be affected.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use warren_tests::{
    EXIT_ON_SIGTERM, Hosts, Load, Process, World,
    cluster::{self, Manager, leader, wait_all_vote, wait_caught_up},
    image_name, run, until_within,
};

const CLIENTS: usize = 4;
/// Number of acknowledged writes between two faults.
const BETWEEN: usize = 40;
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Three managers and two nodes, each on its own simulated machine.
struct Cluster {
    managers: Vec<Manager>,
    agents: Vec<Process>,
    hosts: Hosts,
    world: World,
}

/// Indices of the nodes' machines.
const NODES: [usize; 2] = [3, 4];

impl Cluster {
    fn new(name: &str) -> Self {
        let world = World::empty(name);
        let hosts = Hosts::new(&world, 5);
        let world = world.and_containerd();
        let manager = |at: usize| Manager::at(&world, &format!("m{at}"), &Hosts::address(at), Some(hosts.name(at)));
        let mut managers: Vec<_> = (0..3).map(manager).collect();
        let token = cluster::found(&mut managers);
        for at in NODES {
            let place = world.path(&node(at)).display().to_string();
            let mut join = World::binary("warren");
            join.args(["cluster", "join", "--token", &token, &managers[0].address(), "--data-dir", &place]);
            let mut inside = std::process::Command::new("nsenter");
            inside.arg(format!("--net=/run/netns/{}", hosts.name(at))).arg(join.get_program()).args(join.get_args());
            let _ = World::run(&mut inside).succeeded();
        }
        let agents = NODES.map(|at| start_agent(&world, &hosts, at)).into();
        let cluster = Self { managers, agents, hosts, world };
        cluster.nodes_are("ready", NODES.len());
        for (name, more) in [("web", &[][..]), ("kept", &["--lost-after", "10m"])] {
            let create = ["service", "create", name, "--image", image_name(), "--replicas", "4", "--wait"];
            let create = [&create[..], more, &["--", "sh", "-c", EXIT_ON_SIGTERM]].concat();
            let _ = cluster.managers[0].warren(&create).succeeded();
        }
        // Both nodes run containers that could move to the other.
        for at in NODES {
            assert_eq!(cluster.tasks_of(at).len(), 4, "{:?}", cluster.tasks());
        }
        cluster
    }

    fn load(&self) -> Load {
        Load::start(CLIENTS, &self.managers.iter().map(Manager::socket).collect::<Vec<_>>())
    }

    fn nodes_are(&self, status: &str, count: usize) {
        until_within(MAX_WAIT, &format!("{count} nodes are {status}"), || {
            let nodes = self.managers[0].warren(&["node", "ls"]).stdout;
            (nodes.matches(status).count() == count).then_some(())
        });
    }

    /// A node's containers as containerd lists them, with their process ids.
    fn tasks_of(&self, at: usize) -> Vec<String> {
        let listed = self.world.ctr_of(&node(at), &["tasks", "ls"]).succeeded();
        // The width of a column depends on the other lines.
        let unpadded = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let mut tasks: Vec<_> = listed.lines().skip(1).map(unpadded).collect();
        tasks.sort();
        tasks
    }

    /// Containers of all nodes.
    fn tasks(&self) -> [Vec<String>; 2] {
        NODES.map(|at| self.tasks_of(at))
    }

    /// Replication lag of the manager `behind` in log entries, as the manager `exporter` reports it.
    fn lag(&self, exporter: usize, behind: usize) -> Option<f64> {
        let line = format!("warren_raft_replication_lag_entries{{peer=\"{}\"}} ", self.managers[behind].id());
        let metrics = self.metrics(exporter);
        metrics.lines().find_map(|shown| shown.strip_prefix(&line)?.parse().ok())
    }

    /// Metrics that a manager exports.
    fn metrics(&self, at: usize) -> String {
        let url = format!("http://127.0.0.1:{}/metrics", self.managers[at].metrics_port());
        let inside = format!("--net=/run/netns/{}", self.hosts.name(at));
        run("nsenter", &[&inside, "busybox", "wget", "-q", "-O", "-", &url]).stdout
    }
}

/// Kills all managers and checks that each of them has every acknowledged write on its disk.
fn has_all(managers: &mut [Manager], acknowledged: &BTreeSet<String>) {
    assert!(acknowledged.len() >= BETWEEN, "only {} writes", acknowledged.len());
    for manager in &*managers {
        until_within(MAX_WAIT, "it has caught up", || manager.has_caught_up().then_some(()));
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

fn node(at: usize) -> String {
    format!("node-{at}")
}

fn start_agent(world: &World, hosts: &Hosts, at: usize) -> Process {
    let place = world.path(&format!("{}/agent", node(at))).display().to_string();
    let address = Hosts::address(at);
    world.start_other_agent(&node(at), hosts.name(at), &["--data-dir", &place, "--advertise-addr", &address])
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
        let led = leader(&cluster.managers);
        cluster.managers[led].kill();
        more(&load);
        cluster.managers[led].start();
        wait_caught_up(&cluster.managers, led);
    }
    let (acknowledged, longest) = load.stop();
    eprintln!("{} writes; the longest time without one was {longest:?}", acknowledged.len());
    assert_eq!(cluster.tasks(), before);
    has_all(&mut cluster.managers, &acknowledged);
    assert_eq!(cluster.tasks(), before);
}

#[test]
fn managers_and_nodes_recover_from_network_partitions() {
    let mut cluster = Cluster::new("cut");
    let before = cluster.tasks();
    let load = cluster.load();
    more(&load);
    // The leader is cut off: the others continue, and it neither acknowledges writes nor answers reads that may be
    // stale.
    let led = leader(&cluster.managers);
    let metrics = cluster.metrics(led);
    assert!(metrics.contains("\nwarren_raft_is_leader 1\n") && !metrics.contains("\nwarren_services_total 0\n"));
    cluster.hosts.cut_off(led);
    more(&load);
    let refused = cluster.managers[led].warren(&["service", "ls"]);
    assert_eq!(refused.code, 4, "{}{}", refused.stdout, refused.stderr);
    // The old leader no longer reports that it leads, nor the cluster's metrics, which the new leader exports.
    until_within(MAX_WAIT, "it knows that it does not lead", || {
        let metrics = cluster.metrics(led);
        let is_over = ["\nwarren_raft_is_leader 0\n", "\nwarren_services_total 0\n", "\nwarren_raft_quorum_ok 0\n"];
        is_over.iter().all(|line| metrics.contains(line)).then_some(())
    });
    assert!(!cluster.metrics(led).contains("\nwarren_telemetry_age_seconds{"), "they would grow, and cause an alert");
    cluster.hosts.heal();
    wait_caught_up(&cluster.managers, led);
    // A follower is cut off.
    let led = leader(&cluster.managers);
    let follower = (led + 1) % 3;
    assert!(cluster.metrics(led).contains("\nwarren_raft_quorum_ok 1\n"));
    cluster.hosts.cut_off(follower);
    more(&load);
    assert_eq!(cluster.managers[follower].warren(&["service", "ls"]).code, 4);
    // The leader reports the lag of each follower, and the other one's is smaller.
    let lag = cluster.lag(led, follower).expect("of a follower");
    assert!(lag >= BETWEEN as f64, "{lag}");
    assert!(cluster.lag(led, (led + 2) % 3).is_some_and(|other| other < lag));
    cluster.hosts.heal();
    wait_caught_up(&cluster.managers, follower);
    until_within(MAX_WAIT, "it is as near as the other", || {
        cluster.lag(leader(&cluster.managers), follower).filter(|lag| *lag < BETWEEN as f64)
    });
    // Leader elections did not affect any container.
    assert_eq!(cluster.tasks(), before);
    // A node is disconnected for long enough to be down: its containers keep running.
    // Those of `web` are replaced on the other node, and stopped when the node returns.
    let (lost, other) = (NODES[0], NODES[1]);
    let kept: BTreeSet<_> = cluster.managers[0].running("kept").into_iter().collect();
    cluster.hosts.cut_off(lost);
    cluster.nodes_are("down", 1);
    until_within(MAX_WAIT, "web runs elsewhere", || (cluster.tasks_of(other).len() == 6).then_some(()));
    more(&load);
    assert_eq!(cluster.tasks_of(lost), before[0]);
    cluster.hosts.heal();
    cluster.nodes_are("ready", 2);
    until_within(MAX_WAIT, "what was replaced has ended", || (cluster.tasks_of(lost).len() == 2).then_some(()));
    assert_eq!(cluster.managers[0].running("kept").into_iter().collect::<BTreeSet<_>>(), kept);
    let before = cluster.tasks();
    assert!(before[0].iter().all(|task| kept.iter().any(|(id, _)| task.starts_with(id))), "{before:?} {kept:?}");
    // All machines are disconnected.
    (0..5).for_each(|at| ip_down(&cluster.hosts, at));
    until_within(MAX_WAIT, "nobody decides", || {
        cluster.managers.iter().all(|manager| manager.warren(&["service", "ls"]).code == 4).then_some(())
    });
    (0..5).for_each(|at| ip_up(&cluster.hosts, at));
    more(&load);
    let (acknowledged, longest) = load.stop();
    eprintln!("{} writes; the longest time without one was {longest:?}", acknowledged.len());
    assert_eq!(cluster.tasks(), before);
    assert_eq!(cluster.managers[0].running("web").len(), 4);
    has_all(&mut cluster.managers, &acknowledged);
}

fn ip_down(hosts: &Hosts, at: usize) {
    let _ = run("ip", &["-n", hosts.name(at), "link", "set", "wire", "down"]).succeeded();
}

fn ip_up(hosts: &Hosts, at: usize) {
    let _ = run("ip", &["-n", hosts.name(at), "link", "set", "wire", "up"]).succeeded();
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
        cluster.managers[at].stop();
        more(&load);
        cluster.managers[at].start();
        wait_caught_up(&cluster.managers, at);
    }
    for at in NODES {
        let _ = cluster.agents.remove(0).terminate();
        let agent = start_agent(&cluster.world, &cluster.hosts, at);
        until_within(MAX_WAIT, "the node is in session again", || {
            let log = agent.log();
            (log.matches("connected to the manager").count() >= 2).then_some(())
        });
        cluster.agents.push(agent);
        more(&load);
    }
    let (acknowledged, longest) = load.stop();
    eprintln!("{} writes; the longest time without one was {longest:?}", acknowledged.len());
    wait_all_vote(&cluster.managers);
    assert_eq!(cluster.tasks(), before);
    has_all(&mut cluster.managers, &acknowledged);
    assert_eq!(cluster.tasks(), before);
}

/// A small file system, unmounted when dropped.
struct Disk(std::path::PathBuf);

impl Disk {
    fn new(place: &Path, mib: u32) -> Self {
        fs::create_dir_all(place).expect("writable");
        let place_text = place.display().to_string();
        let options = format!("size={mib}m");
        let _ = run("mount", &["-t", "tmpfs", "-o", &options, "tmpfs", &place_text]).succeeded();
        Self(place.to_owned())
    }

    /// Uses up the free space.
    fn fill(&self) {
        let file = self.0.join("ballast");
        let _ = run("dd", &["if=/dev/zero", &format!("of={}", file.display()), "bs=4k"]);
    }

    fn free(&self) {
        fs::remove_file(self.0.join("ballast")).expect("there");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = run("umount", &["-l", &self.0.display().to_string()]);
    }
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
    managers[follower].kill();
    disks[follower].free();
    managers[follower].start();
    wait_caught_up(&managers, follower);
    more(&load);
    let (acknowledged, longest) = load.stop();
    eprintln!("{} writes; the longest time without one was {longest:?}", acknowledged.len());
    has_all(&mut managers, &acknowledged);
    drop(managers);
}
