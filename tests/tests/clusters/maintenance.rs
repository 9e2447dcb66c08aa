//! Rotation of the CA, locked managers, and changes of a manager's vote.

use std::{fs, time::Duration};

use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, World,
    cluster::{self, Manager, leader, wait_all_vote},
    run, until, until_within,
};

use crate::backups::state_recovery::{create_without_waiting, one};

#[test]
fn the_ca_is_rotated_without_interruption() {
    let mut world = World::with_containerd("authority");
    let mut managers: Vec<_> = ["m1", "m2", "m3"].iter().map(|name| Manager::new(&world, name)).collect();
    let worker_token = cluster::found(&mut managers);
    world.join(&worker_token, &managers[0].address());
    world.start_agent(&[]);
    managers[0].create("web", 2, &[], EXIT_ON_SIGTERM);
    let before = managers[0].running("web");
    let identities = |managers: &[Manager]| {
        let own = managers.iter().map(|manager| manager.directory.join("manager/identity/identity.pem"));
        let all = own.chain([world.path("agent/identity/identity.pem")]);
        all.map(|path| fs::read_to_string(path).expect("an identity")).collect::<Vec<_>>()
    };
    // An identity file holds its own certificate, followed by those of the CAs.
    let authorities = |identity: &str| identity.matches("BEGIN CERTIFICATE").count() - 1;
    let old = identities(&managers);
    let operator = |name: &str, arguments: &[&str]| {
        World::run(World::binary("warren").arg("--identity").arg(world.path(name)).args(arguments))
    };
    for name in ["ada", "bob"] {
        let printed = managers[1].warren(&["operator", "create", name]).succeeded();
        let _ = operator(name, &cluster::login_arguments(&printed)).succeeded();
        let _ = operator(name, &["node", "ls"]).succeeded();
    }
    let _ = managers[1].warren(&["cluster", "ca", "rotate"]).succeeded();
    let again = managers[1].warren(&["cluster", "ca", "rotate"]).failed(1);
    assert!(again.contains("is already in progress"), "{again}");
    // The rotation waits for operators that have logged in until they use the cluster or are removed.
    let waits_for = || managers[0].info().map(|info| info["rotation"]["waitsFor"].clone());
    let both = serde_json::json!(["operator ada", "operator bob"]);
    let orders = [both.clone(), serde_json::json!(["operator bob", "operator ada"])];
    until("it waits for operators alone", || waits_for().filter(|waits| orders.contains(waits)));
    // Makes the operator's last refresh two minutes old.
    let _ = run("touch", &["-d", "2 minutes ago", &world.path("ada/managers.json").display().to_string()]).succeeded();
    until("it waits for one of them", || {
        let _ = operator("ada", &["node", "ls"]).succeeded();
        waits_for().filter(|waits| *waits == serde_json::json!(["operator bob"]))
    });
    let _ = managers[2].warren(&["operator", "rm", "bob"]).succeeded();
    until_within(Duration::from_secs(60), "every member has followed", || {
        let _ = operator("ada", &["node", "ls"]).succeeded();
        managers[0].info()?["rotation"].is_null().then_some(())
    });
    until_within(Duration::from_secs(60), "nobody believes the old one", || {
        let now = identities(&managers);
        let done = now.iter().zip(&old).all(|(new, old)| {
            let last = |identity: &str| identity.rsplit("-----BEGIN CERTIFICATE-----").next().map(str::to_owned);
            authorities(new) == 1 && last(new) != last(old)
        });
        done.then_some(())
    });
    // All members still reach each other, also over new connections.
    // New connections between managers can take so long that another one becomes the leader.
    until("it is scaled", || (managers[2].warren(&["service", "scale", "web", "3"]).code == 0).then_some(()));
    until("a third runs", || (managers[2].running("web").len() == 3).then_some(()));
    assert!(before.iter().all(|container| managers[2].running("web").contains(container)));
    for manager in &mut managers {
        manager.kill();
        manager.start();
    }
    until("they answer again", || (managers[0].running("web").len() == 3).then_some(()));
    until_within(Duration::from_secs(60), "the node is in session", || {
        managers[0].warren(&["node", "ls"]).stdout.contains("ready").then_some(())
    });
    let _ = operator("ada", &["node", "ls"]).succeeded();
    // Certificates and tokens of the old CA are rejected.
    assert!(operator("bob", &["node", "ls"]).failed(6).contains("if it is the right cluster, log in again"));
    let refused = Manager::new(&world, "m4").cluster(&["join", "--token", &worker_token, &managers[0].address()]);
    assert!(refused.stderr.contains("belongs to another cluster than the token"), "{}", refused.stderr);
    let token = managers[0].warren(&["cluster", "token", "create", "--role", "manager"]).succeeded();
    let mut fourth = Manager::new(&world, "m5");
    let _ = fourth.cluster(&["join", "--token", token.trim(), &managers[0].address()]).succeeded();
    fourth.start();
    until("four vote", || (fourth.voters() == 4).then_some(()));
}

#[test]
fn a_locked_manager_waits_for_its_unlock_key() {
    let world = World::empty("locked");
    let (mut manager, _) = one(&world, "m1");
    let key_file = manager.directory.join("manager/secrets.key");
    let open = fs::read_to_string(&key_file).expect("a key");
    let printed = manager.warren(&["cluster", "autolock", "on"]).succeeded();
    let key = printed.split_whitespace().find(|word| word.starts_with("WRNKEY-1-")).expect("a key").to_owned();
    until("its key is locked", || (fs::read_to_string(&key_file).expect("a key") != open).then_some(()));
    assert_eq!(manager.warren(&["cluster", "unlock-key"]).succeeded().trim(), key);
    manager.kill();

    manager.start();
    let refused = until("it waits", || {
        let asked = manager.warren(&["service", "ls"]);
        asked.stderr.contains("is locked").then_some(asked)
    });
    assert!(refused.failed(4).contains("`warren cluster unlock`"));
    let unlock = |key: &str| {
        let mut command = manager.warren_command();
        World::run(command.args(["cluster", "unlock"]).env("WARREN_UNLOCK_KEY", key))
    };
    assert!(unlock("WRNKEY-1-wrong").failed(6).contains("the unlock key is wrong"));
    let _ = unlock(&key).succeeded();
    until("it leads", || manager.info().filter(|info| info["leaderId"] == "1"));
    assert!(unlock(&key).failed(1).contains("not locked"));
    // After the unlock key is rotated, the old one is invalid.
    let rotated = manager.warren(&["cluster", "unlock-key", "--rotate"]).succeeded().trim().to_owned();
    assert_ne!(rotated, key);
    // A manager that joins a locked cluster locks its own key too.
    let token = manager.warren(&["cluster", "token", "create", "--role", "manager"]).succeeded();
    let mut second = Manager::new(&world, "m2");
    let _ = second.cluster(&["join", "--token", token.trim(), &manager.address()]).succeeded();
    second.start();
    let key_of_second = second.directory.join("manager/secrets.key");
    until("it is locked", || fs::read_to_string(&key_of_second).ok()?.contains("locked").then_some(()));
    // Nor can a backup be restored without the unlock key.
    let file = world.path("backup").display().to_string();
    let _ = manager.warren(&["cluster", "backup", &file]).succeeded();
    let elsewhere = Manager::new(&world, "elsewhere");
    assert!(elsewhere.cluster(&["restore", &file]).failed(6).contains("give the unlock key"));
    let _ = elsewhere.cluster(&["restore", &file, "--unlock-key", &rotated]).succeeded();

    manager.kill();
    let mut command = manager.command();
    command.env("WARREN_UNLOCK_KEY", &key);
    assert!(World::run(&mut command).failed(8).contains("the unlock key is wrong"));
    let mut manager = manager.with(&["--unlock-key", &rotated]);
    manager.start();
    until("both vote", || (manager.voters() == 2).then_some(()));
    let _ = manager.warren(&["cluster", "autolock", "off"]).succeeded();
    until("its key is open", || fs::read_to_string(&key_file).ok()?.contains("open").then_some(()));
    assert!(manager.warren(&["cluster", "unlock-key"]).failed(1).contains("autolock is off"));
}

#[test]
fn managers_can_be_demoted_and_promoted() {
    let world = World::empty("voters");
    let mut managers: Vec<_> = ["m1", "m2", "m3"].iter().map(|name| Manager::new(&world, name)).collect();
    let _ = cluster::found(&mut managers);
    let led = leader(&managers);
    let other = (led + 1) % 3;
    let id = managers[led].id();
    // A leader hands over before it is demoted.
    let _ = managers[other].warren(&["node", "demote", &id]).succeeded();
    until("two vote", || (managers[other].voters() == 2).then_some(()));
    assert_ne!(leader(&managers), led);
    create_without_waiting(&managers[led], "web", 0, &[]);
    cluster::wait_caught_up(&managers, led);
    // It remains a learner after a restart.
    managers[led].kill();
    managers[led].start();
    cluster::wait_caught_up(&managers, led);
    create_without_waiting(&managers[led], "more", 0, &[]);
    assert_eq!(managers[led].voters(), 2);
    let _ = managers[led].warren(&["node", "promote", &id]).succeeded();
    wait_all_vote(&managers);
    assert!(managers[other].warren(&["node", "demote", "9"]).failed(3).contains("there is no manager"));
    let several = managers[other].warren(&["node", "demote", &hostname()]).failed(2);
    assert!(several.contains("give the number of one"), "{several}");
    let events = managers[other].warren(&["events", "--type", "manager"]).succeeded();
    assert!(events.contains("manager.demoted") && events.contains("manager.promoted"), "{events}");
}

fn hostname() -> String {
    run("uname", &["-n"]).succeeded().trim().to_owned()
}
