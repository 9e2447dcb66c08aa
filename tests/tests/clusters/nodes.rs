//! Node operations, and what happens to services when nodes fail.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    time::Duration,
};

use rustix::process::Signal;
use serde_json::Value;
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, ExternalHost, Process, World, image_name, run, start_second_agent, start_two_nodes,
    until, until_within, wait_both_ready,
};

/// Nodes by hostname.
fn nodes(world: &World) -> BTreeMap<String, Value> {
    let listed = world.warren(&["node", "ls", "--format", "json"]).succeeded();
    let listed: Vec<Value> = serde_json::from_str(&listed).expect("a list");
    listed.into_iter().map(|n| (n["description"]["hostname"].as_str().expect("a name").to_owned(), n)).collect()
}

/// Running containers of a service: the node's name by container id.
fn running(world: &World, service: &str) -> BTreeMap<String, String> {
    let nodes = nodes(world);
    let name = |id: &Value| nodes.iter().find(|(_, node)| node["id"] == *id).map(|(name, _)| name.clone());
    let containers = world.containers(service).into_iter();
    let running = containers.filter(|c| {
        c["status"]["state"] == "CONTAINER_STATE_RUNNING" && c["desiredState"] == "CONTAINER_STATE_RUNNING"
    });
    running.map(|c| (c["id"].as_str().expect("an id").to_owned(), name(&c["nodeId"]).unwrap_or_default())).collect()
}

fn count_on(world: &World, service: &str, node: &str) -> usize {
    running(world, service).values().filter(|on| *on == node).count()
}

/// Waits until a service has `first` containers on node-1 and `second` containers on node-2.
fn until_on(world: &World, service: &str, first: usize, second: usize) {
    until(&format!("{service} has {first} and {second} containers"), || {
        let on = (count_on(world, service, "node-1"), count_on(world, service, "node-2"));
        (on == (first, second)).then_some(())
    });
}

#[test]
fn a_node_is_drained_without_its_services_going_down() {
    let (world, _other, _second) = start_two_nodes("drained", &[]);
    world.create("web", 4, &[], EXIT_ON_SIGTERM);
    world.create("everywhere", 2, &[], EXIT_ON_SIGTERM);
    let global = ["service", "create", "agent", "--image", warren_tests::image_name(), "--global", "--wait", "--"];
    let _ = world.warren(&[&global[..], &["sh", "-c", EXIT_ON_SIGTERM]].concat()).succeeded();
    until_on(&world, "web", 2, 2);
    until_on(&world, "agent", 1, 1);

    let mut drain = world.warren_command();
    drain.args(["node", "drain", "node-2", "--wait", "--timeout", "180"]);
    let mut draining = drain.spawn().expect("it can be run");
    let mut fewest = usize::MAX;
    let ended = until_within(Duration::from_secs(200), "the node is empty", || {
        fewest = fewest.min(running(&world, "web").len());
        draining.try_wait().expect("a child")
    });
    assert!(ended.success());
    assert!(fewest >= 3, "of 4 containers only {fewest} were left");
    until_on(&world, "web", 4, 0);
    until_on(&world, "everywhere", 2, 0);
    until_on(&world, "agent", 1, 0);
    assert!(world.warren(&["node", "ls"]).succeeded().contains("ready, drained"));
    // No new container is placed on the drained node, and `service ps` gives the reason.
    let _ = world.warren(&["service", "create", "late", "--image", "x", "--constraint", "node.hostname==node-2"]);
    until("it says why", || {
        let shown = world.warren(&["service", "ps", "late"]).succeeded();
        (shown.contains("1 drained") && shown.contains("1 not matching node.hostname==node-2")).then_some(())
    });

    let _ = world.warren(&["node", "uncordon", "node-2"]).succeeded();
    until_on(&world, "agent", 1, 1);
    let _ = world.warren(&["service", "scale", "web", "8"]).succeeded();
    until_on(&world, "web", 4, 4);
    // The event records the operator and the client's address.
    let events = world.warren(&["events", "--type", "node."]).succeeded();
    let drained = events.lines().find(|line| line.contains("node.drained")).expect("the event");
    assert!(drained.contains("node-2") && drained.contains("by root at the socket of "), "{events}");
    assert!(events.contains("node.uncordoned"), "{events}");
    let metrics = world.manager_metrics();
    assert!(metrics.sum("warren_events_total", &["type=\"node.drained\""]) >= 1.0);
}

#[test]
fn requests_are_not_routed_to_down_nodes() {
    let (world, _other, second) = start_two_nodes("unreachable", &[]);
    let server = "hostname > /tmp/index.html; exec httpd -f -p 80 -h /tmp";
    world.create("web", 2, &["--publish", "8090:80"], server);
    until_on(&world, "web", 1, 1);
    let answer = || {
        let fetch = ["timeout", "3", "busybox", "wget", "-q", "-O", "-", "http://127.0.0.1:8090/"];
        run("busybox", &fetch).stdout.trim().to_owned()
    };
    let mut answered = BTreeSet::new();
    let both_answer = |answered: &mut BTreeSet<String>| {
        answered.clear();
        until("both answer", || {
            answered.insert(answer());
            answered.remove("");
            (answered.len() == 2).then_some(())
        });
    };
    both_answer(&mut answered);
    // Makes both the agent and the containers of the node unreachable.
    second.signal(Signal::STOP);
    let _ = run("ip", &["link", "set", "wire", "down"]).succeeded();
    let (mut lost, mut all) = (0, 0);
    until("it is known to be down", || {
        all += 1;
        lost += usize::from(answer().is_empty());
        (nodes(&world)["node-2"]["status"] == "NODE_STATUS_DOWN").then_some(())
    });
    eprintln!("{lost} of {all} requests were lost until the node was known to be down");
    // Until the rules are updated, every other request still succeeds, so this requires 20 successes in a row.
    let know = || (0..20).all(|_| !answer().is_empty()).then_some(());
    until_within(Duration::from_secs(60), "the rules know it", know);
    let lost = (0..200).filter(|_| answer().is_empty()).count();
    assert_eq!(lost, 0, "of 200 requests after that");
    let _ = run("ip", &["link", "set", "wire", "up"]).succeeded();
    second.signal(Signal::CONT);
    wait_both_ready(&world);
    both_answer(&mut answered);
}

#[test]
fn cordoned_nodes_and_label_constraints_restrict_scheduling() {
    let (world, _other, second) = start_two_nodes("cordoned", &["--label", "disk=slow"]);
    world.create("web", 2, &[], EXIT_ON_SIGTERM);
    until_on(&world, "web", 1, 1);
    let _ = world.warren(&["node", "cordon", "node-2"]).succeeded();
    let _ = world.warren(&["service", "scale", "web", "4"]).succeeded();
    until_on(&world, "web", 3, 1);
    let _ = world.warren(&["node", "uncordon", "node-2"]).succeeded();

    // Labels from an agent's configuration are separate from those set by operators.
    let labels = |name: &str| nodes(&world)[name]["labels"].clone();
    assert_eq!(labels("node-2"), serde_json::json!({"agent/disk": "slow"}));
    let _ = world.warren(&["node", "label", "node-2", "disk=fast", "zone=eu"]).succeeded();
    assert_eq!(labels("node-2"), serde_json::json!({"agent/disk": "slow", "disk": "fast", "zone": "eu"}));
    world.create("own", 2, &["--constraint", "node.labels.agent/disk==slow"], EXIT_ON_SIGTERM);
    until_on(&world, "own", 1, 1);
    world.create("fast", 2, &["--constraint", "node.labels.disk==fast"], EXIT_ON_SIGTERM);
    until_on(&world, "fast", 0, 2);
    world.create("slow", 2, &["--constraint", "node.labels.disk!=fast"], EXIT_ON_SIGTERM);
    until_on(&world, "slow", 2, 0);
    // Containers leave a node that no longer satisfies their service's constraints.
    let _ = world.warren(&["node", "label", "node-1", "disk=fast"]).succeeded();
    let _ = world.warren(&["node", "label", "node-2", "disk-"]).succeeded();
    assert_eq!(labels("node-2"), serde_json::json!({"agent/disk": "slow", "zone": "eu"}));
    until_on(&world, "fast", 2, 0);
    until_on(&world, "slow", 0, 2);
    for (wrong, why) in [
        (vec!["node", "label", "node-2", "nonsense"], "is neither NAME=VALUE nor NAME-"),
        (vec!["node", "label", "node-2", "-x=1"], "unexpected argument"),
        (vec!["node", "label", "node-2", "a b=1"], "must be 1 to 128 letters"),
        (vec!["node", "label", "node-2", "agent/disk=fast"], "is reserved for labels that the agent sets"),
        (vec!["service", "create", "x", "--image", "x", "--constraint", "zone==eu"], "--constraint: is not"),
        (vec!["service", "create", "x", "--image", "x", "--lost-after", "25h"], "--lost-after: is not between"),
    ] {
        let refused = world.warren(&wrong);
        assert_eq!(refused.code, 2, "{wrong:?}: {}", refused.stderr);
        assert!(refused.stderr.contains(why), "{wrong:?}: {}", refused.stderr);
    }
    let _ = world.warren(&["node", "drain", "nobody"]).failed(3);
    // It may still be deleting a task, whose shim would outlive a kill.
    let _ = second.terminate();
}

#[test]
fn lost_after_delays_replacement_of_lost_containers() {
    let (world, other, second) = start_two_nodes("lost", &[]);
    world.create("patient", 2, &["--lost-after", "1h"], EXIT_ON_SIGTERM);
    world.create("hasty", 2, &[], EXIT_ON_SIGTERM);
    until_on(&world, "patient", 1, 1);
    until_on(&world, "hasty", 1, 1);
    let before = running(&world, "patient");
    let tasks = || -> BTreeSet<String> {
        world.ctr_of("node-2", &["tasks", "ls", "-q"]).succeeded().lines().map(str::to_owned).collect()
    };
    let first = tasks();
    assert_eq!(first.len(), 2);

    second.kill();
    until_within(Duration::from_secs(60), "the node is down", || {
        world.warren(&["node", "ls"]).succeeded().contains("down").then_some(())
    });
    until("the hasty one's container is replaced", || (count_on(&world, "hasty", "node-1") == 2).then_some(()));
    assert_eq!(running(&world, "patient"), before, "it waits");
    assert_eq!(tasks(), first, "its containers go on without it");
    // The state of containers on a node that is down is unknown.
    let shown = world.warren(&["service", "ps", "patient"]).succeeded();
    assert_eq!(shown.matches(" running (node down) ").count(), 1, "{shown}");
    let listed = world.warren(&["service", "ls"]).succeeded();
    let counted = |service: &str| listed.lines().find(|line| line.contains(service)).expect("its line").to_owned();
    assert!(counted(" patient ").contains(" 1/2 ") && counted(" hasty ").contains(" 2/2 "), "{listed}");

    // When the node returns, its containers that were replaced are removed; the others keep running.
    let _second = start_second_agent(&world, &other, &[]);
    wait_both_ready(&world);
    until("what was replaced is gone", || (tasks().len() == 1).then_some(()));
    assert_eq!(running(&world, "patient"), before);
    until_on(&world, "hasty", 2, 0);
    let events = world.warren(&["events"]).succeeded();
    assert!(events.contains("node.down") && events.contains("node.ready"), "{events}");
    let assigned: Vec<_> = events.lines().filter(|line| line.contains("container.assigned")).collect();
    assert_eq!(assigned.iter().filter(|line| line.contains(" to node-2")).count(), 2, "{events}");
    assert_eq!(assigned.iter().filter(|line| line.contains(" to node-1")).count(), 3, "{events}");
    let latest = world.warren(&["events", "--tail", "3"]).succeeded();
    assert!(latest.lines().count() == 3 && events.ends_with(&latest), "{latest} is not the end of {events}");
}

/// Appends its hostname and the machine's uptime to a file on the volume, every 100 ms.
const OWNER: &str = "while :; do echo \"$(hostname) $(cut -d' ' -f1 /proc/uptime)\" >> /data/beats; sleep 0.1; done";

#[test]
fn an_exclusive_volume_has_one_user_despite_partitions() {
    let (mut world, _other, second) = start_two_nodes("leased", &[]);
    let shared = world.path("shared");
    fs::create_dir(&shared).expect("writable");
    let device = format!("device={}", shared.display());
    let volume = ["volume", "create", "data", "--exclusive", "--lease", "10s", "--opt", "type=bind", "--opt", &device];
    let _ = world.warren(&volume).succeeded();
    let _ = world.warren(&["node", "cordon", "node-1"]).succeeded();
    world.create("db", 1, &["--mount", "data:/data", "--stop-timeout", "1m"], OWNER);
    until_on(&world, "db", 0, 1);
    // A service can have a lease without a volume.
    world.create("single", 1, &["--lease", "10s"], EXIT_ON_SIGTERM);
    let _ = world.warren(&["node", "uncordon", "node-1"]).succeeded();

    // Without its agent, only the log writer can stop the container on this node.
    second.kill();
    let tasks = || world.ctr_of("node-2", &["tasks", "ls"]).succeeded();
    assert!(tasks().contains("RUNNING"));
    until_within(Duration::from_secs(60), "its container is killed", || (!tasks().contains("RUNNING")).then_some(()));
    until_within(Duration::from_secs(120), "another node has it", || {
        (count_on(&world, "db", "node-1") == 1).then_some(())
    });
    let beats = || -> Vec<(String, f64)> {
        let text = fs::read_to_string(shared.join("beats")).expect("readable");
        let beat = |line: &str| line.split_once(' ').map(|(who, at)| (who.to_owned(), at.parse().expect("seconds")));
        text.lines().filter_map(beat).collect()
    };
    let first = beats()[0].0.clone();
    until("the other one writes", || beats().iter().any(|(who, _)| *who != first).then_some(()));
    let beats = beats();
    let last = beats.iter().filter(|(who, _)| *who == first).map(|(_, at)| *at).fold(0.0, f64::max);
    let next = beats.iter().filter(|(who, _)| *who != first).map(|(_, at)| *at).fold(f64::MAX, f64::min);
    assert!(last < next, "both wrote: one until {last}, the other from {next} on");
    until("another node has the single one, too", || (count_on(&world, "single", "node-1") == 1).then_some(()));
    for service in ["db", "single"] {
        let shown = world.warren(&["service", "ps", service, "--all"]).succeeded();
        assert!(shown.contains("its lease has expired"), "{shown}");
    }
    let _ = world.warren(&["service", "rm", "single", "--wait"]).succeeded();

    // An agent that reaches no manager stops the container itself, without waiting for its long stop timeout.
    let runs_here = |world: &World| world.tasks().len();
    assert_eq!(runs_here(&world), 1);
    let before = world.tasks();
    assert!(world.agent.take().expect("it runs").terminate().success());
    // The wall clock of this agent stands still. The lease must expire nevertheless.
    let now = run("date", &["+%F %T"]).succeeded();
    let mut agent = world.agent_command();
    agent
        .args(["--advertise-addr", ExternalHost::HERE])
        .env("FAKETIME", now.trim())
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    agent.env("LD_PRELOAD", "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1");
    world.agent = Some(Process::start("agent", &mut agent, world.directory.path()));
    world.wait_ready();
    world.wait_for_reports(2);
    assert_eq!(world.tasks(), before, "another agent knows of the lease");
    world.manager.take().expect("it runs").kill();
    until_within(Duration::from_secs(50), "it has ended", || (runs_here(&world) == 0).then_some(()));
    world.start_manager();
    until_within(Duration::from_secs(120), "it runs again", || (runs_here(&world) == 1).then_some(()));
}

#[test]
fn a_node_is_draining_while_a_job_runs_and_the_wait_names_it() {
    let world = World::with_warren("draining");
    let _ = world.warren(&["job", "run", "--name", "long", "--detach", image_name(), "--", "sleep", "600"]).succeeded();
    until("the job runs", || world.warren(&["job", "ls"]).succeeded().contains("running").then_some(()));

    let mut command = world.warren_command();
    let drain = Process::start("drain", command.args(["node", "drain", "node-1", "--wait"]), world.directory.path());
    until("the wait names the job", || drain.log().contains("node-1 still runs long-1").then_some(()));
    assert!(world.warren(&["node", "ls"]).succeeded().contains("ready, draining"));
}
