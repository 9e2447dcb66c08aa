//! Agents and managers that crash: no acknowledged write is lost, nothing is counted twice, and containers keep
//! running.

use std::{
    process::Command,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
    time::Duration,
};

use warren_tests::{Cli as _, EXIT_ON_SIGTERM, World, run, until};

fn counts(world: &World) -> [f64; 3] {
    let metrics = world.agent_metrics();
    ["create", "start", "stop"]
        .map(|operation| metrics.sum(&format!("warren_container_{operation}_duration_seconds_count"), &[]))
}

#[test]
fn killing_the_agent_affects_no_container_or_count() {
    let mut world = World::with_warren("agent-9");
    world.create("web", 3, &[], EXIT_ON_SIGTERM);
    let before = world.tasks();
    assert_eq!(before.len(), 3);
    assert_eq!(counts(&world), [3.0, 3.0, 0.0]);

    world.agent.take().expect("it runs").kill();
    // A container exits while no agent runs; the kernel counts its stop.
    let victim = &before[0].0;
    assert_eq!(world.ctr(&["tasks", "kill", "--signal", "SIGTERM", victim]).code, 0);
    until("it has ended", || (!world.tasks().iter().any(|(id, _)| id == victim)).then_some(()));
    let date = Command::new("date").args(["-u", "+%Y-%m-%dT%H:%M:%S"]).output().expect("date runs").stdout;
    let ended_by = String::from_utf8_lossy(&date).trim().to_owned();
    // Ensures that the next agent starts in a later second than the one in which the container exited.
    thread::sleep(Duration::from_millis(1100));

    world.start_agent(&[]);
    world.wait_ready();
    until("it was replaced", || (world.tasks().len() == 3).then_some(()));
    let record = world.container_when("web", "its end is known", |c| c["id"] == victim.as_str());
    let finished_at = record["status"]["finishedAt"].as_str().expect("a time");
    assert!(finished_at[..ended_by.len()] <= *ended_by, "it ended by {ended_by} and is said to at {finished_at}");
    let after = world.tasks();
    for survivor in &before[1..] {
        assert!(after.contains(survivor), "{survivor:?} is not among {after:?}");
    }
    assert_eq!(counts(&world), [4.0, 4.0, 1.0]);
    until("the manager has the counts", || {
        let metrics = world.manager_metrics();
        (metrics.sum("warren_container_stop_duration_seconds_count", &[]) == 1.0
            && metrics.sum("warren_container_create_duration_seconds_count", &[]) == 4.0)
            .then_some(())
    });
    assert_eq!(world.manager_metrics().sum("warren_agent_session_reconnects_total", &["node=\"node-1\""]), 1.0);
}

#[test]
fn acknowledged_services_survive_killing_the_manager() {
    let mut world = World::with_warren("manager-9");
    world.create("web", 3, &[], EXIT_ON_SIGTERM);
    let before = world.tasks();

    // Services are created while the manager is killed: those that were acknowledged must exist, others may.
    let mut acknowledged = vec!["web".to_owned()];
    for round in 0..3 {
        let victim = world.manager.take().expect("it runs");
        let count = AtomicUsize::new(0);
        let created = thread::scope(|scope| {
            let creator = scope.spawn(|| {
                let mut created = Vec::new();
                for i in 0..200 {
                    let name = format!("s-{round}-{i}");
                    let arguments = ["service", "create", &name, "--image", "nowhere", "--replicas", "0"];
                    if world.warren(&arguments).code != 0 {
                        break;
                    }
                    created.push(name);
                    count.store(created.len(), Relaxed);
                }
                created
            });
            // Three rounds write more entries than the interval between snapshots.
            until("services are created", || (count.load(Relaxed) >= 40).then_some(()));
            thread::sleep(Duration::from_millis(7 * round));
            victim.kill();
            creator.join().expect("no panic")
        });
        assert!(!created.is_empty() && created.len() < 200, "the manager died in between: {}", created.len());
        acknowledged.extend(created);
        world.start_manager();
        let listed = world.warren(&["service", "ls"]).succeeded();
        for name in &acknowledged {
            assert!(listed.contains(&format!(" {name} ")), "{name} is lost:\n{listed}");
        }
    }
    until("the agent is back in session", || {
        (world.manager_metrics().sum("warren_agent_sessions", &[]) == 1.0).then_some(())
    });
    assert_eq!(world.tasks(), before, "no container was touched");
    until("the kernel's counts are back", || {
        let metrics = world.manager_metrics();
        (metrics.sum("warren_container_start_duration_seconds_count", &[]) == 3.0).then_some(())
    });
    // The log is longer than the interval between snapshots, so part of the state came from one.
    assert!(world.path("manager/raft/snapshot/current.snapshot").exists());
}

#[test]
fn unassigned_containers_are_removed() {
    let mut world = World::with_warren("orphans");
    world.create("web", 2, &[], EXIT_ON_SIGTERM);
    world.agent.take().expect("it runs").kill();
    let _ = world.warren(&["service", "rm", "web"]).succeeded();
    // A container that was never assigned by a manager is removed too.
    let stranger = world.ctr(&["run", "--detach", warren_tests::image_name(), "stranger"]);
    assert_eq!(stranger.code, 0, "{}", stranger.stderr);
    assert_eq!(world.tasks().len(), 3);
    world.start_agent(&[]);
    until("all are gone", || world.leftovers().is_empty().then_some(()));
    // So is one that is created while the agent runs.
    let stranger = world.ctr(&["run", "--detach", warren_tests::image_name(), "another-stranger"]);
    assert_eq!(stranger.code, 0, "{}", stranger.stderr);
    until("it is gone too", || world.leftovers().is_empty().then_some(()));
    let listed = world.warren(&["container", "ls", "--all", "--format", "json"]).succeeded();
    until("their records too", || {
        (world.warren(&["container", "ls", "--all", "--format", "json"]).stdout.trim() == "[]").then_some(())
    });
    drop(listed);
}

#[test]
fn containers_stay_reachable_when_the_agents_files_are_unreadable() {
    let mut world = World::with_warren("files");
    world.create("web", 1, &["--publish", "8080:80"], "hostname > /tmp/index.html; exec httpd -f -p 80 -h /tmp");
    let answers = |what: &str| {
        let fetch = ["timeout", "2", "busybox", "wget", "-q", "-O", "-", "http://127.0.0.1:8080/"];
        until(what, || Some(run("busybox", &fetch).stdout).filter(|answer| answer.trim().len() == 12))
    };
    let before = (answers("it answers"), world.tasks());
    world.agent.take().expect("it runs").kill();
    let files = std::fs::read_dir(world.path("agent/containers")).expect("readable").flatten();
    for file in files {
        std::fs::write(file.path(), "{\"written\": \"by another version\"}").expect("writable");
    }
    world.start_agent(&[]);
    world.wait_ready();
    world.wait_for_reports(1);
    assert_eq!((answers("it still answers"), world.tasks()), before);
}

#[test]
fn containers_and_counts_survive_a_restart_of_containerd() {
    let mut world = World::with_warren("containerd");
    world.create("web", 2, &[], EXIT_ON_SIGTERM);
    let before = world.tasks();
    world.stop_containerd();
    until("the agent says so", || {
        let (status, body) = world.get(world.agent_port, "/ready")?;
        (status == 503 && body.contains("containerd")).then_some(())
    });
    world.start_containerd();
    world.wait_ready();
    assert_eq!(world.tasks(), before);
    let _ = world.warren(&["service", "rm", "web", "--wait"]).succeeded();
    until("nothing is left", || world.leftovers().is_empty().then_some(()));
    assert_eq!(counts(&world), [2.0, 2.0, 2.0]);
}

#[test]
fn an_idle_cluster_writes_nothing() {
    let world = World::with_warren("idle");
    world.create("web", 1, &[], EXIT_ON_SIGTERM);
    let index = || world.manager_metrics().sum("warren_raft_log_index", &[]);
    // Waits for the last reports of the container's durations and of the node to be written.
    let mut before = index();
    until("nothing more is to be written", || {
        world.wait_for_reports(1);
        let now = index();
        (std::mem::replace(&mut before, now) == now).then_some(())
    });
    // Longer than any of the manager's timeouts.
    world.wait_for_reports(5);
    assert_eq!(index(), before, "heartbeats and telemetry must not reach the log");
    let (status, body) = world.get(world.manager_port, "/ready").expect("an answer");
    assert_eq!(status, 200, "{body}");
    assert_eq!(world.manager_metrics().sum("warren_raft_quorum_ok", &[]), 1.0);
}
