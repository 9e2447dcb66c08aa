//! Members stay themselves, and in service, when a manager dies or an address or a hostname changes.

use std::{fs, time::Duration};

use serde_json::Value;
use warren_tests::{Cli as _, Daemon, EXIT_ON_SIGTERM, Site, cluster::leader, run, until, until_within};

use crate::clusters::conditions::until_condition;

/// Allows for several connection timeouts and an election, on a slow machine.
const RECOVERY: Duration = Duration::from_secs(120);

/// Runs the service `db` on a machine. It serves a file of its local volume on the published port 8080.
fn create_database(site: &Site, at: usize) -> Vec<(String, u64)> {
    let constraint = format!("node.hostname=={}", Site::hostname(at));
    let _ = site.world.warren(&["volume", "create", "data"]).succeeded();
    let options =
        ["--constraint", &constraint, "--mount", "type=volume,source=data,target=/data", "--publish", "8080:80"];
    site.world.create(
        "db",
        1,
        &options,
        &format!("echo kept > /data/index.html; httpd -p 80 -h /data; {EXIT_ON_SIGTERM}"),
    );
    until_served(site);
    site.managers[0].running("db")
}

/// Waits until every machine answers on the published port.
fn until_served(site: &Site) {
    for at in 0..site.machines.len() {
        let url = format!("http://{}:8080/", site.address(at));
        let get = || run("curl", &["--silent", "--noproxy", "*", "--max-time", "2", &url]).stdout;
        until_within(RECOVERY, &format!("{url} answers"), || (get() == "kept\n").then_some(()));
    }
}

/// Waits until the node of `db` has a session, which an exec needs, and checks that the container is the same.
fn until_in_session(site: &Site, asked: usize, database: &[(String, u64)]) {
    let manager = &site.managers[asked];
    let read = || manager.warren(&["container", "exec", &database[0].0, "--", "cat", "/data/index.html"]).stdout;
    until_within(RECOVERY, "the node has a session", || (read() == "kept\n").then_some(()));
    assert_eq!(manager.running("db"), database);
}

/// Waits until the cluster has recorded the current addresses of all nodes and managers.
fn until_recorded(site: &Site) {
    let listed = |list: &Value, path| -> Option<Vec<String>> {
        list.as_array()?.iter().map(|it| Some(it.pointer(path)?.as_str()?.to_owned())).collect()
    };
    let managers: Vec<_> = site.managers.iter().map(|manager| manager.address()).collect();
    until_within(RECOVERY, "the managers' addresses are recorded", || {
        (listed(&site.managers[0].info()?["managers"], "/address")? == managers).then_some(())
    });
    let machines: Vec<_> = (0..site.machines.len()).map(|at| site.address(at)).collect();
    until_within(RECOVERY, "the nodes' addresses are recorded", || {
        let nodes = serde_json::from_str(&site.world.warren(&["node", "ls", "--format", "json"]).stdout).ok()?;
        (listed(&nodes, "/description/address")? == machines).then_some(())
    });
}

#[test]
fn an_agent_outlives_the_manager_of_its_machine() {
    let mut site = Site::of_three("any-manager");
    // The first agent has connected before the other managers joined.
    let database = create_database(&site, 0);
    // It takes part in a rotation, so its certificate stays good for the others.
    let _ = site.world.warren(&["cluster", "ca", "rotate"]).succeeded();
    until_within(RECOVERY, "the CA is rotated", || site.managers[0].info()?["rotation"].is_null().then_some(()));

    site.kill(0, Daemon::Manager);
    until_in_session(&site, 1, &database);
    let events = site.managers[leader(&site.managers)].warren(&["events", "--type", "node"]).succeeded();
    assert!(!events.contains("node.down"), "{events}");

    site.kill(0, Daemon::Agent);
    site.start(0, Daemon::Agent);
    until_in_session(&site, 1, &database);
    until_served(&site);

    // It follows that manager to another cluster.
    fs::remove_dir_all(site.machines[0].path("manager")).expect("removable");
    let _ = site.cluster(0, &["init"]).succeeded();
    site.start(0, Daemon::Manager);
    until_within(RECOVERY, "the new cluster has the node", || {
        site.world.warren(&["node", "ls"]).stdout.contains("node-0").then_some(())
    });
}

#[test]
fn managers_find_each_other_at_new_addresses() {
    let mut site = Site::of_three("renumbered");
    let database = create_database(&site, 1);

    // A majority moves, and each is where the other is expected.
    let (first, second) = (site.address(0).to_owned(), site.address(1).to_owned());
    site.set_address(0, &second);
    site.set_address(1, &first);
    for at in 0..3 {
        // In place of the DHCP clients' gratuitous ARP.
        let _ = site.inside(at, || run("ip", &["neighbour", "flush", "dev", "wire"])).succeeded();
    }
    until_recorded(&site);

    (0..3).for_each(|at| site.renumber(at));
    for at in 1..3 {
        let said = site.cluster(at, &["join", &site.managers[0].address()]).succeeded();
        assert!(said.contains("manager stays a member"), "{said}");
    }
    until_recorded(&site);
    until_in_session(&site, 2, &database);
    until_served(&site);
}

#[test]
fn a_worker_follows_its_own_address_and_that_of_its_only_manager() {
    let mut site = Site::new("moved", 1, 1).and_cluster();
    let database = create_database(&site, 1);
    site.renumber(1);
    until_recorded(&site);
    until_served(&site);

    let gone = site.managers[0].address();
    site.renumber(0);
    let token = site.world.warren(&["cluster", "token", "create", "--role", "worker"]).succeeded();
    let refused = site.cluster(1, &["join", "--token", token.trim(), &gone]).failed(4);
    assert!(!refused.contains("delete"), "{refused}");
    let said = site.cluster(1, &["join", "--token", token.trim(), &site.managers[0].address(), "--wait"]).succeeded();
    assert!(said.contains("stays the same node"), "{said}");
    until_recorded(&site);
    until_in_session(&site, 0, &database);

    // The manager's backup is restored at yet another address.
    let backup = site.world.path("backup").display().to_string();
    let _ = site.world.warren(&["cluster", "backup", &backup]).succeeded();
    site.kill(0, Daemon::Manager);
    fs::remove_dir_all(site.machines[0].path("manager")).expect("removable");
    site.renumber(0);
    let _ = site.cluster(0, &["restore", &backup]).succeeded();
    site.start(0, Daemon::Manager);
    until("the manager answers", || site.managers[0].info());
    let _ = site.cluster(1, &["join", &site.managers[0].address()]).succeeded();
    until_in_session(&site, 0, &database);
    until_served(&site);

    let _ = site.world.warren(&["node", "rm", "node-1", "--force"]).succeeded();
    let token = site.world.warren(&["cluster", "token", "create", "--role", "worker"]).succeeded();
    let refused = site.cluster(1, &["join", "--token", token.trim(), &site.managers[0].address()]).failed(5);
    assert!(refused.contains("was removed") && !refused.contains("delete"), "{refused}");
}

#[test]
fn a_renamed_machine_keeps_its_name_while_a_service_depends_on_it() {
    let mut site = Site::new("renamed", 1, 0).and_cluster();
    let database = create_database(&site, 0);
    site.kill(0, Daemon::Agent);
    site.rename(0, "pantry");
    site.start(0, Daemon::Agent);
    let said = until_condition(&site.world, "node-0", "hostname_kept", true);
    assert!(said.contains("pantry") && said.contains("service db") && !said.contains("node rm"), "{said}");
    until_in_session(&site, 0, &database);

    let id = |name| {
        let shown = site.world.warren(&["node", "inspect", name, "--format", "json"]).stdout;
        serde_json::from_str::<Value>(&shown).ok().map(|node| node["id"].clone())
    };
    let before = id("node-0").expect("a node");
    let _ = site.world.warren(&["service", "rm", "db"]).succeeded();
    assert_eq!(until_within(RECOVERY, "the node is renamed", || id("pantry")), before);
    let _ = until_condition(&site.world, "pantry", "hostname_kept", false);

    site.rename(0, "cellar");
    assert_eq!(until("the running agent follows", || id("cellar")), before);
    until("the manager follows", || (site.managers[0].info()?["managers"][0]["hostname"] == "cellar").then_some(()));
}

#[test]
fn a_wiped_machine_replaces_its_former_manager() {
    let mut site = Site::new("wiped", 3, 0).and_cluster();
    site.power_off(2);
    for directory in ["manager", "agent"] {
        fs::remove_dir_all(site.machines[2].path(directory)).expect("it is there");
    }
    site.wait_for_nodes(0, "DOWN", 1);
    let removed = site.world.warren_line("node rm node-2");

    site.power_on(2);
    let token = site.world.warren_line("cluster token create --role manager").succeeded();
    let _ = site.cluster(2, &["join", "--token", token.trim(), &site.managers[0].address()]).succeeded();
    until("it votes in place of the third", || {
        let info = site.managers[2].info()?;
        let ids: String = info["managers"].as_array()?.iter().filter_map(|manager| manager["id"].as_str()).collect();
        (ids == "124" && site.managers[2].voters() == 3).then_some(())
    });
    assert!(removed.stderr.contains("`warren cluster rm 3`"), "{removed:?}");
}
