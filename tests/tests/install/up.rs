//! `cargo xtask up`, as described in the README.

use std::time::Duration;

use rustix::process::Signal;
use warren_tests::{Cli as _, Process, World, run, until, until_within};

use crate::ingress::serving::curl;

#[test]
fn up_touches_nothing_that_is_not_its_own() {
    let mut world = World::empty("up-own");
    let precious = world.path("up/precious");
    std::fs::create_dir(world.path("up")).expect("writable");
    std::fs::write(&precious, "kept").expect("writable");
    let refused = World::run(&mut world.up_command()).failed(1);
    assert!(refused.contains("contains unrelated files"), "{refused}");
    assert!(precious.exists());
    let _ = World::run(world.up_command().args(["--name", "../x"])).failed(1);

    // Another manager uses the same socket and has a service.
    std::fs::remove_dir_all(world.path("up")).expect("removable");
    world.start_manager();
    let _ = world.warren(&["service", "create", "theirs", "--image", "x", "--replicas", "0"]).succeeded();
    let refused = World::run(&mut world.up_command()).failed(1);
    assert!(refused.contains("a manager answers on"), "{refused}");
    assert!(world.warren(&["service", "ls"]).succeeded().contains(" theirs "));
}

#[test]
fn up_cleans_up_when_its_manager_is_unreachable() {
    let world = World::empty("up-deaf");
    // The demo then takes another port.
    let _web_server = std::net::TcpListener::bind("0.0.0.0:80").expect("a free port");
    let up = Process::start("up", &mut world.up_command(), world.directory.path());
    until("it is up", || up.log().contains("Warren is up.").then_some(()));
    std::fs::remove_file(world.path("w.sock")).expect("removable");
    up.signal(Signal::INT);
    let log = world.path("up.log");
    let _ = up.terminate();
    let log = std::fs::read_to_string(log).expect("a log");
    assert!(log.contains("nothing is left"), "{log}");
    assert!(!world.path("up").exists() && !world.pins().exists());
    let processes = std::fs::read_dir("/proc").expect("a directory").flatten();
    let directory = world.directory.path().to_string_lossy().into_owned();
    let left: Vec<String> = processes
        .filter_map(|entry| std::fs::read_to_string(entry.path().join("cmdline")).ok())
        .filter(|command| command.contains(&directory))
        .collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn up_builds_its_programs_shows_durations_and_leaves_nothing_behind() {
    let world = World::empty("up");
    let network = || {
        let rules = run("nft", &["list", "ruleset"]).succeeded();
        rules + &["link", "address", "route"].map(|what| run("ip", &["-oneline", what]).succeeded()).concat()
    };
    let before = network();
    // A target directory without programs. cargo takes the compiled crates from that of the tests.
    let tests = std::env::current_exe().expect("a path");
    let compiled = tests.ancestors().nth(3).expect("target/debug/deps");
    let empty = tempfile::tempdir_in(compiled).expect("writable");
    let mut command = world.up_command_that_builds();
    command.env("CARGO_TARGET_DIR", empty.path()).env("CARGO_BUILD_BUILD_DIR", compiled);
    let mut up = Process::start("up", &mut command, world.directory.path());
    until_within(Duration::from_secs(900), "it is up", || {
        assert!(up.is_running());
        up.log().contains("demo-3").then_some(())
    });
    let log = up.log();
    let timed = |state: &str, timings: usize| {
        log.lines().filter(|line| line.contains(state) && line.matches(" ms").count() == timings).count()
    };
    assert_eq!([timed(" running ", 2), timed("demo-1 ", 3), timed(" DNS ", 1)], [3, 1, 1], "{log}");
    let answer = curl(&["--header", "Host: demo.localhost", "http://127.0.0.1/"]).succeeded();
    assert!(answer.starts_with("hello from "), "{answer}");
    let (ui, token) = log.split_whitespace().find_map(|word| word.split_once("/#token=")).expect("the web UI's link");
    let page = curl(&[ui]).succeeded();
    assert!(page.contains("/assets/main-"), "{page}");
    let session = curl(&["--header", &format!("Origin: {ui}"), "--data", token, &format!("{ui}/session")]).succeeded();
    assert!(session.contains("\"key\""), "{session}");
    let (_, text) = world.get(world.manager_port, "/metrics").expect("metrics");
    assert!(text.contains("warren_services_total 1"));
    let log = world.path("up.log");
    let status = up.terminate();
    assert!(status.success());
    let log = std::fs::read_to_string(log).expect("a log");
    assert!(log.contains("nothing is left"), "{log}");
    assert!(!world.path("up").exists() && !world.pins().exists());
    assert_eq!(network(), before);
    until("the ingress has ended", || world.ingress_processes().is_empty().then_some(()));
}

#[test]
fn up_cleans_up_after_its_output_is_closed() {
    let world = World::empty("up-unread");
    let mut command = world.up_command();
    command.stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::piped());
    let mut up = command.spawn().expect("it starts");
    until("it is up", || world.warren(&["service", "ps", "demo"]).stdout.contains("running").then_some(()));
    // As when Ctrl-C ends a `tee` that reads the output first.
    drop((up.stdout.take(), up.stderr.take()));
    let pid = rustix::process::Pid::from_raw(up.id() as i32).expect("a pid");
    rustix::process::kill_process(pid, Signal::INT).expect("it runs");
    let status = up.wait().expect("it ends");
    assert!(status.success(), "{status}");
    assert!(!world.path("up").exists() && !world.pins().exists());
}
