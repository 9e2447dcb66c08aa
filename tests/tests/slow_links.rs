//! Managers on links with little bandwidth, a long delay, and loss.

use std::time::Instant;

use warren_tests::{
    Cli as _, Hosts, World,
    cluster::{self, Manager, leader, wait_caught_up},
    until,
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
fn a_distant_manager_commits_and_catches_up() {
    on_distant_links(1);
}

#[test]
fn the_largest_entry_commits_on_distant_links() {
    on_distant_links(19);
}

/// Runs with 2 Mbit/s, 100 ms each way and 1 % loss between the leader and the others.
fn on_distant_links(configs: usize) {
    let world = World::empty("distant");
    let hosts = Hosts::new(&world, 3);
    let mut managers = three_managers(&world, &hosts, &["--profile", "wan", "--snapshot-after", "5"]);
    let led = leader(&managers);
    let lagging = (led + 1) % 3;

    // More entries than the log keeps.
    managers[lagging].stop();
    (0..15).for_each(|number| write(&managers[led], &format!("missed-{number}"), 1, 10_000));
    let _wire = hosts.delay(&world, led, 100, 1);
    hosts.limit(led, Some("2mbit"));
    let term = |manager: &Manager| until("it answers", || manager.info())["term"].as_str().expect("a term").to_owned();
    let before = term(&managers[led]);

    managers[lagging].start();
    wait_caught_up(&managers, lagging);
    write(&managers[led], "large", configs, 300_000);
    (0..3).for_each(|at| wait_caught_up(&managers, at));
    assert_eq!(term(&managers[led]), before, "there was an election");
}
