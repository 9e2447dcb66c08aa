//! Managers on links with little bandwidth, a long delay, and loss.

use std::time::Instant;

use warren_tests::{
    Cli as _, Hosts, Metrics, World,
    cluster::{self, Manager, leader, wait_caught_up},
    run, until,
};

fn three_managers(world: &World, hosts: &Hosts, arguments: &[&str]) -> Vec<Manager> {
    let manager = |at| Manager::at(world, &format!("m{at}"), &Hosts::address(at), Some(hosts.name(at))).with(arguments);
    let mut managers: Vec<_> = (0..3).map(manager).collect();
    let _ = cluster::found(&mut managers);
    managers
}

/// Commits one entry with `count` configs of this size. They are stored encrypted, and so cannot be compressed.
fn write(manager: &Manager, prefix: &str, count: usize, bytes: usize) {
    let config = |number| {
        let spec = format!("spec: {{stringData: {}}}", "x".repeat(bytes));
        format!("---\napiVersion: warren.io/v1\nkind: Config\nmetadata: {{name: {prefix}-{number}}}\n{spec}\n")
    };
    let began = Instant::now();
    let _ = manager.apply(&(0..count).map(config).collect::<String>(), &[]).succeeded();
    eprintln!("{} bytes took {:.1?}", count * bytes, began.elapsed());
}

#[test]
fn large_entries_commit_at_20_mbit_with_the_default_profile() {
    let world = World::empty("narrow");
    let hosts = Hosts::new(&world, 3);
    let managers = three_managers(&world, &hosts, &[]);
    (0..3).for_each(|at| hosts.limit(at, Some("20mbit")));
    for (at, manager) in managers.iter().enumerate() {
        write(manager, &format!("at-{at}"), 1, 300_000);
    }
    (0..3).for_each(|at| wait_caught_up(&managers, at));
}

#[test]
fn health_fails_while_commits_stand_still() {
    let world = World::empty("stalled");
    let hosts = Hosts::new(&world, 3);
    let managers = three_managers(&world, &hosts, &["--profile", "wan"]);
    let led = leader(&managers);
    // Heartbeats pass, and full packets vanish.
    let nft = |command: &str| {
        for at in (0..3).filter(|at| *at != led) {
            let _ = run("ip", &["netns", "exec", hosts.name(at), "nft", command]).succeeded();
        }
    };
    nft("table ip hole { chain input { type filter hook input priority 0; meta length > 1400 drop; }; }");
    std::thread::scope(|scope| {
        scope.spawn(|| write(&managers[led], "large", 1, 100_000));
        let health = || managers[led].warren_line("cluster health");
        let stalled = std::panic::catch_unwind(|| {
            until("it is noticed", || {
                Some(health()).filter(|health| health.stdout.contains("nothing has been committed"))
            })
        });
        nft("delete table ip hole");
        assert_eq!(stalled.expect("it is noticed").code, 1);
    });
    until("it is healthy", || (managers[led].warren_line("cluster health").code == 0).then_some(()));
}

#[test]
fn a_distant_manager_commits_and_catches_up() {
    on_distant_links("wan", 1);
}

#[test]
fn the_default_profile_copes_with_distant_links() {
    on_distant_links("lan", 1);
}

#[test]
fn the_largest_entry_commits_on_distant_links() {
    on_distant_links("wan", 19);
}

/// Runs with 2 Mbit/s, 100 ms each way and 1 % loss between the leader and the others.
fn on_distant_links(profile: &str, configs: usize) {
    let world = World::empty("distant");
    let hosts = Hosts::new(&world, 3);
    let mut managers = three_managers(&world, &hosts, &["--profile", profile, "--snapshot-after", "10"]);
    let led = leader(&managers);
    let lagging = (led + 1) % 3;

    // More entries than the log keeps.
    managers[lagging].stop();
    (0..25).for_each(|number| write(&managers[led], &format!("missed-{number}"), 1, 6000));
    let _wire = hosts.delay(&world, led, 100, 1);
    hosts.limit(led, Some("2mbit"));
    let term = |manager: &Manager| until("it answers", || manager.info())["term"].as_str().expect("a term").to_owned();
    let before = term(&managers[led]);

    managers[lagging].start();
    wait_caught_up(&managers, lagging);
    let url = format!("http://127.0.0.1:{}/metrics", managers[lagging].metrics_port());
    let metrics = Metrics::parse(&run("ip", &["netns", "exec", hosts.name(lagging), "curl", "-s", &url]).succeeded());
    assert!(metrics.sum("warren_raft_snapshots_total", &["operation=\"install\""]) > 0.0);
    write(&managers[led], "large", configs, 300_000);
    (0..3).for_each(|at| wait_caught_up(&managers, at));
    // Two retransmissions in a row outlast the election timeout of `lan`.
    assert!(profile == "lan" || term(&managers[led]) == before, "there was an election");
}
