//! Clusters of several managers: joining, removal, and recovery from failures.

use std::{
    collections::BTreeSet,
    fs,
    time::{Duration, Instant},
};

use warren_manager::state::SCHEMA;
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, Process, World,
    cluster::{Manager, found, leader, login_arguments, tokens, wait_all_vote},
    image_name, until,
};

/// Starts a cluster of three managers; also returns the worker token.
fn three(world: &World) -> (Vec<Manager>, String) {
    let mut managers: Vec<_> = ["m1", "m2", "m3"].iter().map(|name| Manager::new(world, name)).collect();
    // The first runs before the cluster exists, the second joins before it runs, the third runs before it joins.
    managers[0].start();
    until("it says that it waits", || {
        let (status, body) = world.get(managers[0].metrics_port(), "/ready")?;
        (status == 503 && body.contains("in no cluster yet")).then_some(())
    });
    let waits = managers[0].warren(&["cluster", "info"]).failed(4);
    assert!(waits.contains("this manager is in no cluster yet: run `warren cluster init`"), "{waits}");
    let (manager_token, worker_token) = tokens(&managers[0].cluster(&["init"]).succeeded());
    until("the first leads", || managers[0].info().filter(|info| info["leaderId"] == "1"));
    let first = managers[0].address();
    let _ = managers[1].cluster(&["join", "--token", &manager_token, &first]).succeeded();
    let awaited = managers[0].warren(&["cluster", "info"]).succeeded();
    assert!(awaited.lines().any(|line| line.starts_with("2 ") && line.contains("pending")), "{awaited}");
    managers[1].start();
    managers[2].start();
    let _ = managers[2].cluster(&["join", "--token", &manager_token, &first]).succeeded();
    wait_all_vote(&managers);
    assert!(!managers[0].warren(&["cluster", "info"]).succeeded().contains("pending"));
    (managers, worker_token)
}

/// Joins the world's node to the cluster with a token, and starts its agent.
fn start_agent(world: &mut World, token: &str, manager: &str) {
    world.join(token, manager);
    world.start_agent(&[]);
}

#[test]
fn three_managers_tolerate_the_loss_of_the_leader() {
    let mut world = World::with_containerd("three");
    let (mut managers, worker_token) = three(&world);
    let followers: Vec<usize> = (0..3).filter(|at| *at != leader(&managers)).collect();
    start_agent(&mut world, &worker_token, &managers[followers[0]].address());
    // Any manager answers, including a follower.
    managers[followers[0]].create("web", 2, &[], EXIT_ON_SIGTERM);
    let before = managers[followers[1]].running("web");
    assert_eq!(before.len(), 2, "{before:?}");
    let healthy = managers[followers[0]].warren(&["cluster", "health"]).succeeded();
    for words in ["3 of 3 voters answer; tolerates 1 failure", "1 of 1 are ready", "1 of 1 have all their containers"] {
        assert!(healthy.contains(words), "{healthy}");
    }

    let led = leader(&managers);
    let other = (led + 1) % 3;
    let mut follow = managers[other].warren_command();
    follow.args(["events", "--follow", "--tail", "0", "--type", "service", "--type", "node.labelled"]);
    let followed = Process::start("events", &mut follow, world.directory.path());
    let mut seen = 0;
    until("it is followed", || {
        seen += 1;
        let _ = managers[other].warren(&["node", "label", "node-1", &format!("seen={seen}")]).succeeded();
        followed.log().contains("node.labelled").then_some(())
    });
    managers[led].kill();
    // Writes continue with the other two managers, and containers keep running.
    let began = Instant::now();
    until("a write is acknowledged", || {
        (managers[other].warren(&["service", "scale", "web", "3"]).code == 0).then_some(())
    });
    eprintln!("the next write after the leader's death was acknowledged after {:?}", began.elapsed());
    let after = until("a third runs", || Some(managers[other].running("web")).filter(|running| running.len() == 3));
    assert!(before.iter().all(|container| after.contains(container)), "{before:?} became {after:?}");

    // A client that follows events continues too, and misses no change.
    until("the write is told of", || followed.log().contains("service.updated").then_some(()));
    assert_eq!(followed.log().matches("service.").count(), 1, "{}", followed.log());
    let _ = followed.terminate();
    let health = || managers[other].warren(&["cluster", "health"]);
    let sick = until("it is noticed", || Some(health()).filter(|health| health.stdout.contains(" has not answered ")));
    let voters = format!("2 of 3 voters answer; tolerates 0 failures; manager {} ", led + 1);
    assert!(sick.stdout.contains(&voters), "{sick:?}");
    assert!(sick.failed(1).contains("the cluster is degraded"));
    // The failure is logged once, not at every attempt to reach the manager.
    let now = leader(&managers);
    let told = |what: &str| managers[now].log().lines().filter(|line| line.contains(what)).count();
    until("the leader's log says so", || (told("a manager does not answer") > 0).then_some(()));
    assert_eq!((told("a manager does not answer"), told("HeartbeatWorker")), (1, 0));
    // Without the third manager, the remaining ones would have no quorum, so it cannot be removed.
    let third = managers[3 - led - other].id();
    let refused = managers[other].warren(&["cluster", "rm", &third]).failed(1);
    assert!(refused.contains("only 1 of the 2 remaining voters can be reached"), "{refused}");
    let refused = managers[other].warren(&["node", "demote", &third]).failed(1);
    assert!(refused.contains("which is not a majority"), "{refused}");

    // The manager returns and catches up.
    managers[led].start();
    managers[led].catch_up_with(&managers);
    until("the leader's log says so", || managers[now].log().contains("a manager answers again").then_some(()));
    assert_eq!(managers[led].running("web"), after);
    // All managers crash at once.
    for manager in &mut managers {
        manager.kill();
    }
    for manager in &mut managers {
        manager.start();
    }
    until("they answer again", || (managers[0].running("web") == after).then_some(()));
    managers[1].create("more", 1, &[], EXIT_ON_SIGTERM);
    // Only one manager exports the cluster's metrics; each exports its own.
    let scraped: Vec<_> = managers.iter().map(|manager| world.metrics(manager.metrics_port())).collect();
    let sum = |metric: &str| scraped.iter().map(|metrics| metrics.sum(metric, &[])).sum::<f64>();
    assert_eq!((sum("warren_services_total"), sum("warren_raft_peers_total")), (2.0, 9.0));
    assert_eq!((sum("warren_raft_is_leader"), sum("warren_raft_quorum_ok")), (1.0, 3.0));
    assert_eq!(sum("warren_nodes_total"), 4.0, "a node and three managers");
    // One of three managers has no quorum.
    let led = leader(&managers);
    let (one, two) = ((led + 1) % 3, (led + 2) % 3);
    managers[led].kill();
    managers[one].kill();
    let refused = managers[two].warren(&["service", "scale", "web", "1"]).failed(4);
    assert!(
        refused.contains("the cluster has no leader") || refused.contains("the leader does not answer"),
        "{refused}"
    );
    assert!(managers[two].info().is_some(), "it still says what it knows");
    managers[one].start();
    until("two of three decide", || (managers[two].warren(&["service", "scale", "web", "2"]).code == 0).then_some(()));
    until("one of three went", || (managers[two].running("web").len() == 2).then_some(()));
}

#[test]
fn five_managers_tolerate_the_loss_of_two() {
    let world = World::empty("five");
    let mut managers: Vec<_> = (1..=5).map(|number| Manager::new(&world, &format!("m{number}"))).collect();
    let _ = found(&mut managers);
    let led = leader(&managers);
    let at = |further: usize| (led + further) % 5;
    let write = |manager: &Manager, name: &str| {
        manager.warren(&["service", "create", name, "--image", "x", "--pull", "never", "--replicas", "0"])
    };
    // A write with an unknown outcome may have been committed, in which case the retry reports that the name exists
    // (5).
    let written = |manager: &Manager, name: &str| matches!(write(manager, name).code, 0 | 5).then_some(());
    // The leader and another manager crash at once.
    managers[led].kill();
    managers[at(1)].kill();
    until("three of five decide", || written(&managers[at(2)], "by-three"));
    managers[at(3)].kill();
    assert_eq!(write(&managers[at(2)], "by-two").code, 4);
    for back in [led, at(1), at(3)] {
        managers[back].start();
    }
    until("five decide", || written(&managers[led], "by-five"));
    for manager in &managers {
        manager.catch_up_with(&managers);
        let services = manager.warren(&["service", "ls"]).succeeded();
        assert!(services.contains("by-three") && services.contains("by-five"), "{services}");
    }
}

#[test]
fn a_new_manager_accepts_an_unknown_leader() {
    let world = World::empty("newcomer");
    let (mut managers, _) = three(&world);
    // Makes the third manager the leader. A new manager does not know it yet: it gets the oldest log entries first,
    // which were written before the third one joined.
    for id in ["1", "2"] {
        let _ = managers[2].warren(&["node", "demote", id]).succeeded();
    }
    assert_eq!(leader(&managers), 2);
    for id in ["1", "2"] {
        let _ = managers[2].warren(&["node", "promote", id]).succeeded();
    }
    let token = managers[2].warren(&["cluster", "token", "create", "--role", "manager"]).succeeded();
    let mut fourth = Manager::new(&world, "m4");
    let _ = fourth.cluster(&["join", "--token", token.trim(), &managers[2].address()]).succeeded();
    fourth.start();
    until("it votes", || (fourth.voters() == 4).then_some(()));
    fourth.catch_up_with(&managers);
    managers[0].stop();
    // A manager that was removed reports it.
    let _ = managers[2].warren(&["cluster", "rm", "2"]).succeeded();
    until("it says so", || {
        let (_, body) = world.get(managers[1].metrics_port(), "/ready")?;
        body.contains("this manager was removed from the cluster").then_some(())
    });
}

#[test]
fn managers_are_removed_and_replaced() {
    let world = World::empty("replaced");
    let (mut managers, _) = three(&world);
    let led = leader(&managers);
    let other = (led + 1) % 3;
    // When the leader is removed, another manager is elected first.
    let removed = managers[led].id();
    let _ = managers[other].warren(&["cluster", "rm", &removed]).succeeded();
    until("two are left", || (managers[other].voters() == 2).then_some(()));
    // The removed manager is rejected, and a replacement joins under a new id.
    let refused = managers[led].warren(&["service", "ls"]);
    assert_ne!(refused.code, 0, "{}", refused.stdout);
    managers[led].kill();
    let token = managers[other].warren(&["cluster", "token", "create", "--role", "manager"]).succeeded();
    let mut fourth = Manager::new(&world, "m4");
    let _ = fourth.cluster(&["join", "--token", token.trim(), &managers[other].address()]).succeeded();
    fourth.start();
    until("three vote again", || (fourth.voters() == 3).then_some(()));
    assert_eq!(fourth.id(), "4");
    let _ = fourth.warren(&["service", "create", "kept", "--image", "x", "--replicas", "0"]).succeeded();
    assert!(managers[other].warren(&["service", "ls"]).succeeded().contains("kept"));
    let unknown = fourth.warren(&["cluster", "rm", "9"]).failed(3);
    assert!(unknown.contains("there is no manager \"9\""), "{unknown}");
    // A manager can be removed by a request to itself, which succeeds.
    let _ = fourth.warren(&["cluster", "rm", "4"]).succeeded();
    until("two are left", || (managers[other].voters() == 2).then_some(()));
    // A manager that is removed before its first start reports it.
    let mut fifth = Manager::new(&world, "m5");
    let _ = fifth.cluster(&["join", "--token", token.trim(), &managers[other].address()]).succeeded();
    let _ = managers[other].warren(&["cluster", "rm", "5"]).succeeded();
    fifth.start();
    until("it says so", || fifth.log().contains("this manager was removed from the cluster").then_some(()));
    let (status, body) = world.get(fifth.metrics_port(), "/ready").expect("an answer");
    assert!(status == 503 && body.contains("was removed"), "{body}");
}

#[test]
fn nodes_may_reconnect_after_quorum_returns() {
    let mut world = World::with_containerd("majority");
    let (mut managers, worker_token) = three(&world);
    let led = leader(&managers);
    start_agent(&mut world, &worker_token, &managers[led].address());
    let status = |manager: &Manager| {
        let listed = manager.warren(&["node", "ls", "--format", "json"]).stdout;
        let listed: serde_json::Value = serde_json::from_str(&listed).unwrap_or_default();
        listed[0]["status"].as_str().map(str::to_owned)
    };
    until("the node is ready", || status(&managers[led]).filter(|status| status == "NODE_STATUS_READY"));
    for at in [(led + 1) % 3, (led + 2) % 3] {
        managers[at].kill();
    }
    let none_leads = || managers[led].info().is_some_and(|info| info["leaderId"].is_null());
    until("it no longer takes itself for the leader", || none_leads().then_some(()));
    until("the node has no session", || world.get(world.agent_port, "/ready").filter(|(status, _)| *status == 503));
    // The node is silent for longer than its heartbeat timeout, which is suspended while there is no leader.
    std::thread::sleep(Duration::from_secs(12));
    for at in [(led + 1) % 3, (led + 2) % 3] {
        managers[at].start();
    }
    let mut seen = BTreeSet::new();
    until("the node is ready", || {
        seen.extend(status(&managers[led]));
        seen.contains("NODE_STATUS_READY").then_some(())
    });
    assert!(!seen.contains("NODE_STATUS_DOWN"), "{seen:?}");
}

#[test]
fn only_valid_join_tokens_are_accepted() {
    let mut world = World::with_containerd("tokens");
    let mut manager = Manager::new(&world, "m1");
    let (manager_token, worker_token) = tokens(&manager.cluster(&["init"]).succeeded());
    assert!(manager.cluster(&["init"]).failed(5).contains("already has a manager"));
    manager.start();
    let address = manager.address();
    until("it leads", || manager.info().filter(|info| info["leaderId"] == "1"));
    let newcomer = Manager::new(&world, "m2");
    let try_to_join = |token: &str| newcomer.cluster(&["join", "--token", token, &address]);

    assert!(try_to_join("WRN-1-x").failed(2).contains("the token cannot be used"));
    // The token of another cluster contains the digest of that cluster's CA, so this cluster is not trusted.
    let other = Manager::new(&world, "elsewhere");
    let (elsewhere, _) = tokens(&other.cluster(&["init"]).succeeded());
    let refused = try_to_join(&elsewhere).failed(4);
    assert!(refused.contains("belongs to another cluster than the token"), "{refused}");
    // The correct digest with a secret that was never issued.
    let (front, _) = worker_token.rsplit_once('-').expect("parts");
    let (_, secret) = elsewhere.rsplit_once('-').expect("parts");
    let refused = try_to_join(&format!("{front}-{secret}")).failed(6);
    assert!(refused.contains("the token is invalid"), "{refused}");
    // An expired token, and a revoked one.
    let short = ["cluster", "token", "create", "--role", "worker", "--lifetime", "1s"];
    let short = manager.warren(&short).succeeded();
    std::thread::sleep(Duration::from_millis(1100));
    assert!(try_to_join(short.trim()).failed(6).contains("the token is invalid"));
    let rotated = manager.warren(&["cluster", "token", "rotate", "--role", "manager"]).succeeded();
    assert!(try_to_join(&manager_token).failed(6).contains("the token is invalid"));
    let listed = manager.warren(&["cluster", "token", "ls"]).succeeded();
    assert_eq!(listed.matches("manager").count(), 1, "{listed}");
    for token in [&worker_token, rotated.trim()] {
        let (_, secret) = token.rsplit_once('-').expect("parts");
        assert!(!listed.contains(secret), "a secret is shown again: {listed}");
        let state = String::from_utf8_lossy(&everything(&manager.directory.join("manager"))).into_owned();
        assert!(!state.contains(secret), "a secret is kept");
    }
    let wrong = manager.warren(&["cluster", "token", "create", "--role", "worker", "--lifetime", "721h"]).failed(2);
    assert!(wrong.contains("lifetime: must be between 1 s and 30 days"), "{wrong}");

    // A node that joined but never connected can be removed.
    let stranger = newcomer.cluster(&["join", "--token", &worker_token, &address]).succeeded();
    let stranger = stranger.split(' ').nth(4).expect("an id");
    let _ = manager.warren(&["node", "rm", stranger]).succeeded();
    let _ = manager.warren(&["node", "rm", stranger]).failed(3);

    // The node keeps the id under which it joined, and cannot connect after its removal.
    start_agent(&mut world, &worker_token, &address);
    let mut again = World::binary("warren");
    again.args(["cluster", "join", "--token", &worker_token, &address]).arg("--data-dir").arg(world.directory.path());
    assert!(World::run(&mut again).failed(5).contains("already belongs to a cluster"));
    let admitted = manager.warren(&["events", "--type", "node.admitted"]).succeeded();
    assert_eq!(admitted.matches("node.admitted").count(), 2, "{admitted}");
    until("its node is ready", || manager.warren(&["node", "ls"]).stdout.contains("ready").then_some(()));
    manager.create("web", 1, &[], EXIT_ON_SIGTERM);
    // A connected node is removed only with `--force`, and is disconnected immediately: its certificate may be stolen.
    let refused = manager.warren(&["node", "rm", "node-1"]).failed(1);
    assert!(refused.contains("is not down") && refused.contains("--force"), "{refused}");
    let _ = manager.warren(&["node", "rm", "node-1", "--force"]).succeeded();
    let is_reported = |world: &World| {
        let log = world.agent.as_ref().expect("it runs").log();
        log.contains("was removed from it").then_some(())
    };
    until("it is turned out", || is_reported(&world));
    world.agent.take().expect("it runs").terminate();
    world.start_agent(&[]);
    until("it is not admitted", || is_reported(&world));
    assert!(!manager.warren(&["node", "ls"]).succeeded().contains("node-1"));
}

/// Reads the contents of all files below a directory.
fn everything(directory: &std::path::Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    for entry in std::fs::read_dir(directory).expect("readable").flatten() {
        if entry.path().is_dir() {
            bytes.extend(everything(&entry.path()));
        } else {
            bytes.extend(std::fs::read(entry.path()).unwrap_or_default());
        }
    }
    bytes
}

#[test]
fn followers_forward_exec_and_stats() {
    let mut world = World::with_containerd("follower");
    let (managers, worker_token) = three(&world);
    let led = leader(&managers);
    let (one, two) = ((led + 1) % 3, (led + 2) % 3);
    start_agent(&mut world, &worker_token, &managers[one].address());
    managers[two].create("web", 1, &[], EXIT_ON_SIGTERM);
    // The follower forwards streams in both directions.
    let shown = managers[two].warren(&["container", "exec", "web-1", "--", "echo", "through"]);
    assert_eq!((shown.code, shown.stdout.as_str()), (0, "through\n"), "{}", shown.stderr);
    let stats = managers[two].warren(&["container", "stats", "--once", "--format", "json"]).succeeded();
    assert!(stats.contains("web-1"), "{stats}");
}

#[test]
fn operators_can_log_in_from_other_machines() {
    let mut world = World::with_containerd("operators");
    let (mut managers, worker_token) = three(&world);
    start_agent(&mut world, &worker_token, &managers[0].address());
    // An operator's identity is stored in a directory of their own, and no socket is used.
    let home = world.path("ada");
    let command = || {
        let mut command = World::binary("warren");
        command.arg("--identity").arg(&home).env_remove("WARREN_MANAGER").env_remove("WARREN_LOGIN_TOKEN");
        command
    };
    let ada = |arguments: &[&str]| World::run(command().args(arguments));
    let invite = |name: &str| managers[1].warren(&["operator", "create", name]).succeeded();
    let printed = invite("ada");
    let login = login_arguments(&printed);
    let [_, _, token, address] = login;
    assert!(managers.iter().any(|manager| manager.address() == address), "{printed}");
    // Each kind of token is valid only for its purpose.
    let newcomer = Manager::new(&world, "m4");
    let refused = newcomer.cluster(&["join", "--token", token, address]).failed(2);
    assert!(refused.contains("the token is for an operator: use `warren login`"), "{refused}");
    let refused = ada(&["login", "--token", &worker_token, address]).failed(2);
    assert!(refused.contains("the token is for a node: use `warren cluster join`"), "{refused}");
    assert!(ada(&["--manager", address, "node", "ls"]).failed(6).contains("not logged in"));
    let _ = ada(&login).succeeded();
    assert!(ada(&login).failed(5).contains("already logged in to cluster"));
    let mut again = World::binary("warren");
    again.env("WARREN_LOGIN_TOKEN", token).arg("--identity").arg(world.path("other")).args(["login", address]);
    let again = World::run(&mut again);
    assert!(again.failed(6).contains("the token is invalid, expired or revoked"));

    let create = ["service", "create", "web", "--image", image_name(), "--wait", "--", "sh", "-c", EXIT_ON_SIGTERM];
    let _ = ada(&create).succeeded();
    let shown = ada(&["container", "exec", "web-1", "--", "echo", "through"]);
    assert_eq!((shown.code, shown.stdout.as_str()), (0, "through\n"), "{}", shown.stderr);
    let events = ada(&["events", "--type", "service"]).succeeded();
    assert!(events.contains("service.created") && events.contains("by ada at 127.0.0.1:"), "{events}");
    let listed = invite("bob") + &ada(&["operator", "ls"]).succeeded();
    assert!(listed.contains("has logged in") && listed.contains("login token valid for 23h"), "{listed}");

    // Any manager can be used, and those that are down are skipped.
    managers[0].kill();
    for _ in 0..4 {
        until("another answers", || (ada(&["service", "ls"]).code == 0).then_some(()));
    }
    managers[0].start();
    wait_all_vote(&managers);

    // Access ends when the operator is removed.
    let mut following = Process::start("follow", command().args(["events", "--follow"]), world.directory.path());
    until("she sees what happens", || following.log().contains("bob").then_some(()));
    let _ = managers[2].warren(&["operator", "rm", "ada"]).succeeded();
    until("it ends", || (!following.is_running()).then_some(()));
    let log = following.log();
    assert!(log.trim_end().ends_with("error: you were removed from this cluster"), "{log}");
    assert!(ada(&["service", "ls"]).failed(6).contains("was removed from it"));
    let _ = ada(&["logout"]).succeeded();
    assert!(ada(&["logout"]).failed(6).contains("not logged in"));
    assert!(!world.path("ada").join("identity.pem").exists());
}

#[test]
fn cluster_commands_can_follow_each_other_without_pauses() {
    let world = World::empty("scripts");
    let mut managers: Vec<_> = ["m1", "m2", "m3"].iter().map(|name| Manager::new(&world, name)).collect();
    managers.iter_mut().for_each(Manager::start);
    for manager in &managers {
        until("it waits", || manager.warren(&["node", "ls"]).stderr.contains("in no cluster yet").then_some(()));
    }
    let cluster = |manager: &Manager, arguments: &[&str]| {
        let directory = manager.directory.display().to_string();
        manager.warren(&[&["cluster"], arguments, &["--data-dir", &directory]].concat())
    };
    // The commands follow each other without pauses: each manager answers as soon as its command has returned.
    let (manager_token, worker_token) = tokens(&cluster(&managers[0], &["init", "--hostname", "alpha"]).succeeded());
    let _ = managers[0].warren(&["service", "ls"]).succeeded();
    let join = |at: usize, by: usize, name: &str| {
        let by = managers[by].address();
        let arguments = ["join", "--token", &manager_token, &by, "--hostname", name];
        let _ = cluster(&managers[at], &arguments).succeeded();
        assert!(managers[at].info().is_some());
    };
    join(1, 0, "beta");
    join(2, 1, "gamma");
    until("all are known", || {
        let info = managers[2].warren(&["cluster", "info"]).stdout;
        ["alpha", "beta", "gamma"].iter().all(|name| info.contains(name)).then_some(())
    });
    // `recover` is refused while a manager uses the data.
    let refused = cluster(&managers[2], &["recover"]).failed(8);
    assert!(refused.contains("a running manager uses ") && refused.contains("stop it first"), "{refused}");

    // A node that has joined, but whose agent was never started. Its hostname is recorded only in the newest schema.
    until("the cluster is of the newest schema", || {
        let info = managers[0].warren(&["cluster", "info"]).succeeded();
        info.lines().any(|line| line.starts_with("schema") && line.ends_with(&format!(" {SCHEMA}"))).then_some(())
    });
    let address = managers[0].address();
    let agent = |arguments: &[&str]| {
        let mut join = World::binary("warren");
        join.args(["cluster", "join", "--token", &worker_token, &address]).args(arguments);
        World::run(&mut join)
    };
    let place = world.path("worker").display().to_string();
    let joined = agent(&["--data-dir", &place]).succeeded();
    let id = joined.split(' ').nth(4).expect("an id").to_owned();
    let listed = managers[1].warren(&["node", "ls"]).succeeded();
    let hostname = fs::read_to_string("/proc/sys/kernel/hostname").expect("readable");
    let is_awaited = |line: &str| line.starts_with(&format!("{}   {} ", &id[..12], hostname.trim()));
    assert!(listed.lines().any(|line| is_awaited(line) && line.contains("pending")), "{listed}");
    let shown = managers[1].warren(&["node", "inspect", &id[..6]]).succeeded();
    assert!(shown.contains("its agent has never connected"), "{shown}");
    let health = managers[1].warren(&["cluster", "health"]);
    assert!(health.stdout.contains("1 joined and never started"), "{}", health.stdout);
    let _ = managers[1].warren(&["node", "rm", &id[..6]]).succeeded();
    assert!(!managers[1].warren(&["node", "ls"]).succeeded().contains("pending"));
    // A timeout of `--wait` is reported, and what the command has created remains.
    let other = world.path("other").display().to_string();
    let late = agent(&["--data-dir", &other, "--wait", "--timeout", "1s"]).failed(1);
    assert!(late.contains("the agent of this machine is configured, but not ready after 1 s"), "{late}");
    let alone = Manager::new(&world, "alone");
    let late = cluster(&alone, &["init", "--wait", "--timeout", "1s"]);
    assert_eq!((late.code, tokens(&late.stdout).0.is_empty()), (1, false), "{}", late.stderr);

    // An agent that starts before its node joins: the command returns when the agent is ready, under the given
    // hostname.
    let mut world = world.and_containerd();
    let place = world.path("waiting");
    let agent_command = world.agent_command();
    let mut words: Vec<_> = agent_command.get_args().map(ToOwned::to_owned).collect();
    let hostname = words.iter().position(|word| word == "--hostname").expect("it has one");
    words.drain(hostname..hostname + 2);
    let mut waiting = World::binary("warren-agent");
    waiting.args(words).arg("--data-dir").arg(place.join("agent"));
    world.agent = Some(Process::start("waiting", &mut waiting, world.directory.path()));
    let place = place.display().to_string();
    let _ = agent(&["--data-dir", &place, "--hostname", "delta", "--wait"]).succeeded();
    let listed = managers[1].warren(&["node", "ls"]).succeeded();
    assert!(listed.lines().any(|line| line.contains(" delta ") && line.contains(" ready ")), "{listed}");
    let _ = world.agent.take().expect("it runs").terminate();

    // An agent that reaches a manager of another cluster logs it.
    let mut another = Manager::new(&world, "another");
    let (_, foreign) = tokens(&another.cluster(&["init"]).succeeded());
    another.start();
    until("it leads", || another.info().filter(|info| info["leaderId"] == "1"));
    let lost = world.path("lost");
    let place = lost.display().to_string();
    let mut join = World::binary("warren");
    join.args(["cluster", "join", "--token", &foreign, &another.address(), "--data-dir", &place]);
    let _ = World::run(&mut join).succeeded();
    std::fs::write(lost.join("agent/managers.json"), format!("[{address:?}]")).expect("writable");
    world.start_agent(&["--data-dir", &lost.join("agent").display().to_string()]);
    let log = until("it says why", || {
        let log = world.agent.as_ref().expect("it runs").log();
        log.contains("not connected to a manager").then_some(log)
    });
    assert!(log.contains("cannot be reached: it belongs to another cluster"), "{log}");
    assert!(!log.contains("transport error") && !log.contains("UnknownIssuer"), "{log}");
}

#[test]
fn lists_larger_than_one_message_are_complete() {
    let mut world = World::empty("lists");
    world.start_manager();
    let label = format!("note={}", "x".repeat(60_000));
    for i in 0..80 {
        let _ = world.warren(&["volume", "create", &format!("v{i}"), "--label", &label]).succeeded();
    }
    let listed = world.warren(&["volume", "ls", "--format", "json"]).succeeded();
    assert_eq!(serde_json::from_str::<serde_json::Value>(&listed).expect("JSON").as_array().map(Vec::len), Some(80));
}
