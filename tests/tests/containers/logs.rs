//! Container logs: how they are collected, shown and removed.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Child, Command, Stdio},
    sync::mpsc,
    time::Duration,
};

use warren_tests::{
    Cli as _, Inside, Process, World,
    cluster::{self, Manager},
    image_name, until,
};

/// Shell script that prints its hostname, then counts until SIGTERM.
const COUNTS: &str = "echo begin $(hostname); echo trouble >&2; printf 'no end'; trap 'exit 0' TERM; \
    i=0; while :; do i=$((i+1)); echo; echo line $i; sleep 0.1; done";

fn logs(world: &World, arguments: &[&str]) -> (String, String) {
    let output = world.warren(arguments);
    assert_eq!(output.code, 0, "{}", output.stderr);
    (output.stdout, output.stderr)
}

/// A client with `--follow`, and the lines that it prints.
struct Follower {
    child: Child,
    lines: mpsc::Receiver<String>,
}

impl Follower {
    fn start(world: &World, arguments: &[&str]) -> Self {
        let mut command: Command = world.warren_command();
        command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().expect("warren");
        let stdout = BufReader::new(child.stdout.take().expect("a pipe"));
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { child, lines }
    }

    fn until(&self, what: &str, mut enough: impl FnMut(&str) -> bool) -> Vec<String> {
        let mut seen = Vec::new();
        loop {
            let line = self.lines.recv_timeout(Duration::from_secs(60)).unwrap_or_else(|_| panic!("{what}: {seen:?}"));
            seen.push(line);
            if enough(seen.last().map_or("", String::as_str)) {
                return seen;
            }
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn logs_cover_all_replicas_and_survive_restarts() {
    let mut world = World::with_warren("logs");
    world.create("talk", 2, &[], COUNTS);
    let all = Inside::all(&world, "talk");
    let (one, two) = (&all[0], &all[1]);
    let short = |container: &Inside| container.id[..12].to_owned();
    until("both have written", || {
        let (stdout, _) = logs(&world, &["service", "logs", "talk"]);
        all.iter().all(|c| stdout.contains(&format!("{} | line 3", short(c)))).then_some(())
    });
    let (stdout, stderr) = logs(&world, &["service", "logs", "talk"]);
    for container in &all {
        assert!(stdout.contains(&format!("@node-1 {} | begin {}", short(container), short(container))), "{stdout}");
        assert!(stderr.contains(&format!("{} | trouble", short(container))), "{stderr}");
        assert!(!stdout.contains("trouble"));
    }
    let (stdout, stderr) = logs(&world, &["container", "logs", &one.id]);
    assert!(stdout.starts_with(&format!("begin {}\nno end\nline 1\n\nline 2\n", short(one))), "{stdout}");
    assert_eq!(stderr, "trouble\n");
    let (stdout, _) = logs(&world, &["container", "logs", &one.id, "--tail", "4", "--timestamps"]);
    let times: Vec<_> = stdout.lines().map(|line| line.split(' ').next().unwrap_or_default().to_owned()).collect();
    assert_eq!(times.len(), 4, "{stdout}");
    let (since, _) = logs(&world, &["container", "logs", &one.id, "--timestamps", "--since", &times[2]]);
    assert!(since.starts_with(&times[2]) && !since.contains(&times[1]), "{since}");
    let (nothing, _) = logs(&world, &["container", "logs", &one.id, "--since", "2099-01-01T00:00:00Z"]);
    assert_eq!(nothing, "");

    // Restarts of the agent and of containerd lose no line and do not block the container.
    let number = |line: &str| line.rsplit(' ').next().and_then(|number| number.parse::<u32>().ok());
    world.agent.take().expect("it runs").kill();
    world.stop_containerd();
    std::thread::sleep(Duration::from_millis(500));
    world.start_containerd();
    world.start_agent(&[]);
    world.wait_ready();
    let follower = Follower::start(&world, &["service", "logs", "talk", "--follow", "--tail", "2"]);
    let _ = follower.until("both go on", |line| line.contains(&short(two)) && number(line).is_some_and(|n| n > 20));
    let (whole, _) = logs(&world, &["container", "logs", &one.id]);
    let numbers: Vec<_> = whole.lines().filter(|line| line.starts_with("line ")).filter_map(number).collect();
    assert_eq!(numbers, (1..=numbers.len() as u32).collect::<Vec<_>>(), "none is missing and none twice");

    // A client with `--follow` also shows new containers, and the log of a container that has exited can still be read.
    let _ = world.warren(&["service", "scale", "talk", "3", "--wait"]).succeeded();
    let third = Inside::all(&world, "talk").into_iter().find(|c| all.iter().all(|known| known.id != c.id));
    let third = third.expect("a third one");
    let _ = follower.until("the third is heard", |line| line.contains(&format!("{} | begin", short(&third))));
    let once = [
        "service",
        "create",
        "once",
        "--image",
        image_name(),
        "--restart",
        "never",
        "--wait",
        "--",
        "sh",
        "-c",
        "echo done; exit 3",
    ];
    let _ = world.warren(&once);
    let ended = world.container_when("once", "it ended", |c| c["status"]["exitCode"] == 3);
    let id = ended["id"].as_str().expect("an id");
    until("its log can be read", || (logs(&world, &["container", "logs", id, "--follow"]).0 == "done\n").then_some(()));
    let unknown = world.warren(&["service", "logs", "nobody"]).failed(3);
    assert!(unknown.contains("there is no service \"nobody\""), "{unknown}");
}

#[test]
fn heavy_logging_neither_blocks_containers_nor_fills_disks() {
    let mut world = World::empty("flood").and_containerd();
    world.start_manager();
    world.start_agent(&["--log-max-mb", "0.1", "--log-files", "3", "--keep-logs-h", "0.0005"]);
    world.wait_ready();
    // Writes about 30 MB, then creates a file.
    let script = "i=0; while [ $i -lt 30 ]; do head -c 1000000 /dev/zero | tr '\\0' x | fold -w 99; i=$((i+1)); done; \
        touch /tmp/through; trap 'exit 0' TERM; while :; do sleep 0.05; done";
    world.create("flood", 1, &[], script);
    let inside = Inside::only(&world, "flood");
    until("it got through", || {
        std::path::Path::new(&format!("/proc/{}/root/tmp/through", inside.pid)).exists().then_some(())
    });
    let directory = world.path("agent/logs").join(&inside.id);
    let files = until("all files are there", || {
        // There may be fewer files during a rotation.
        let entries = fs::read_dir(&directory).expect("a directory").flatten();
        let files: Vec<_> = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("log")).collect();
        assert!(files.len() <= 3, "{files:?}");
        (files.len() == 3).then_some(files)
    });
    for file in files {
        assert!(file.metadata().expect("a file").len() <= 100_000, "{file:?}");
    }
    let (last, _) = logs(&world, &["container", "logs", &inside.id, "--tail", "1"]);
    assert!(last.starts_with("xxxx"), "{last}");
    let _ = world.warren(&["service", "rm", "flood", "--wait"]).succeeded();
    until("its log is gone after a while", || (!directory.exists()).then_some(()));
}

#[test]
fn the_nodes_search_logs() {
    let world = World::with_warren("log-search");
    let script = "echo '-x [Error 1'; seq 20000; head -c 40000 /dev/zero | tr '\\0' x; echo ' error 2'; \
        trap 'exit 0' TERM; until [ -e /tmp/go ]; do sleep 0.05; done; echo hay; echo 'error 3'; sleep 1000 & wait";
    world.create("web", 1, &[], script);
    let found = |line: &str| -> Vec<String> {
        let output = world.warren_line(line).succeeded();
        output
            .lines()
            .map(|line| line.rsplit(" | ").next().unwrap_or_default().trim_start_matches('x').to_owned())
            .collect()
    };
    until("all is written", || (found("service logs web --grep error") == [" error 2"]).then_some(()));
    assert_eq!(found("stack logs --grep ERROR --ignore-case"), ["-x [Error 1", " error 2"]);
    assert_eq!(logs(&world, &["container", "logs", "web-1", "--grep", "-x [E"]).0, "-x [Error 1\n");
    // A client that only filtered the tail would find nothing.
    assert_eq!(found("service logs web --grep 1999 --tail 2"), ["19998", "19999"]);

    let follower = Follower::start(&world, &["container", "logs", "web-1", "--follow", "--grep", "error 3"]);
    let _ = world.warren_line("container exec web-1 -- touch /tmp/go").succeeded();
    assert_eq!(follower.until("the new match", |line| line == "error 3").len(), 1);
    let (stamped, _) = logs(&world, &["container", "logs", "web-1", "--grep", "hay", "--timestamps"]);
    let time = stamped.split(' ').next().expect("a time");
    assert_eq!(found(&format!("service logs web --until {time} --tail 1")), [" error 2"]);

    for (options, why) in [
        (["--until=1m", "--follow"], "--follow"),
        (["--grep", "a\nb"], "line break"),
        (["--since=1s", "--until=1h"], "before"),
    ] {
        let refused = world.warren(&[&["service", "logs", "web"][..], &options].concat());
        assert!(refused.code == 2 && refused.stderr.contains(why), "{}", refused.stderr);
    }
}

#[test]
fn long_log_lines_are_not_split() {
    let world = World::with_warren("long-lines");
    let script = "head -c 40000 /dev/zero | tr '\\0' x; echo END; echo a; echo b; trap 'exit 0' TERM; while :; do sleep 0.05; done";
    world.create("long", 1, &[], script);
    let id = Inside::only(&world, "long").id;
    let whole = format!("{}END\na\nb\n", "x".repeat(40_000));
    until("all is written", || logs(&world, &["container", "logs", &id]).0.ends_with("a\nb\n").then_some(()));
    assert_eq!(logs(&world, &["container", "logs", &id]).0, whole);
    assert_eq!(logs(&world, &["container", "logs", &id, "-n", "3"]).0, whole);
    assert_eq!(logs(&world, &["container", "logs", &id, "-n", "2"]).0, "a\nb\n");
    // The timestamp and prefix appear only at the beginning of a line.
    for arguments in [&["service", "logs", "long"][..], &["service", "logs", "long", "-t", "-n", "3"]] {
        let (stdout, _) = logs(&world, arguments);
        let lengths: Vec<_> = stdout.lines().map(|line| line.rsplit(" | ").next().unwrap_or_default().len()).collect();
        assert_eq!(lengths, [40_003, 1, 1]);
    }
    let follower = Follower::start(&world, &["container", "logs", &id, "--follow"]);
    assert_eq!(follower.until("the last line", |line| line == "b").len(), 3);
}

#[test]
fn logs_stay_readable_after_scaling_to_zero() {
    let world = World::with_warren("kept-logs");
    let script = "echo from $(hostname); trap 'exit 0' TERM; while :; do sleep 0.05; done";
    world.create("l", 2, &[], script);
    until("both have written", || (logs(&world, &["service", "logs", "l"]).0.lines().count() == 2).then_some(()));
    let before = logs(&world, &["service", "logs", "l", "-t"]).0;
    let _ = world.warren(&["service", "scale", "l", "0", "--wait"]).succeeded();
    until("no container is left", || world.containers("l").is_empty().then_some(()));
    let mut kept: Vec<_> = logs(&world, &["service", "logs", "l", "-t"]).0.lines().map(str::to_owned).collect();
    kept.sort();
    let mut expected: Vec<_> = before.lines().map(str::to_owned).collect();
    expected.sort();
    assert_eq!(kept, expected, "with times, slots, node and container as they were");
    // The log of one container can also be read, by its former name or ID.
    let first = before.lines().find(|line| line.contains(" l-1@")).expect("a line of the first");
    let id = first.rsplit(' ').next().expect("its hostname");
    for name in [id, "l-1"] {
        assert_eq!(logs(&world, &["container", "logs", name]).0, format!("from {id}\n"));
    }
    for name in ["l-3", "none", "../l"] {
        let unknown = world.warren(&["container", "logs", name]).failed(3);
        assert!(unknown.contains(&format!("there is no container {name:?}")), "{unknown}");
    }
    // Lines of new containers are added, each once.
    let _ = world.warren(&["service", "scale", "l", "1", "--wait"]).succeeded();
    until("the new one has written", || (logs(&world, &["service", "logs", "l"]).0.lines().count() == 3).then_some(()));
}

#[test]
fn following_logs_resumes_after_an_agent_restart() {
    let mut world = World::with_warren("logs-resume");
    let script = "trap 'exit 0' TERM; i=0; while :; do echo line $i; i=$((i+1)); sleep 0.1; done";
    world.create("web", 1, &[], script);
    let file = world.path("followed");
    let mut follower = world
        .warren_command()
        .args(["service", "logs", "-f", "web"])
        .stdout(fs::File::create(&file).expect("writable"))
        .spawn()
        .expect("warren");
    let lines = || fs::read_to_string(&file).expect("readable").lines().count();
    until("some are followed", || (lines() > 5).then_some(()));
    world.agent.take().expect("it runs").kill();
    let before = lines();
    world.start_agent(&[]);
    world.wait_ready();
    until("it goes on", || (lines() > before + 30).then_some(()));
    follower.kill().expect("a child");
    let _ = follower.wait();
    // Each line appears once, in order.
    let text = fs::read_to_string(&file).expect("readable");
    let numbers: Vec<u32> = text.lines().filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
    let expected: Vec<u32> = (0..).take(numbers.len()).collect();
    assert_eq!(numbers, expected);
}

#[test]
fn logs_of_ended_containers_share_a_size_limit() {
    let mut world = World::with_containerd("ended");
    world.start_manager();
    world.start_agent(&["--ended-logs-max-mb", "0.03"]);
    world.wait_ready();
    for name in ["first", "second"] {
        world.create(
            name,
            1,
            &[],
            "head -c 20000 /dev/zero | tr '\\0' x; echo; trap 'exit 0' TERM; while :; do sleep 0.05; done",
        );
        let id = Inside::only(&world, name).id;
        until("it has written", || (logs(&world, &["container", "logs", &id]).0.len() >= 20_000).then_some(()));
        let _ = world.warren(&["service", "scale", name, "0", "--wait"]).succeeded();
    }
    let kept = |name: &str| logs(&world, &["service", "logs", name]).0.len();
    until("the older one's is removed", || (kept("first") == 0).then_some(()));
    assert!(kept("second") >= 20_000);
    // Log writers run in their own cgroup, which has a CPU limit.
    let writing = Inside::of(&world, "writing", &[]);
    let writer = fs::read_dir("/proc").expect("a directory").flatten().find(|process| {
        let command = fs::read(process.path().join("cmdline")).unwrap_or_default();
        let command = String::from_utf8_lossy(&command);
        command.contains("container-log") && command.contains(&writing.id)
    });
    let cgroups = writer.expect("a writer").path().join("cgroup");
    let own = format!("{}-logs", world.cgroup_parent());
    until("it has moved", || {
        fs::read_to_string(&cgroups).expect("it runs").lines().any(|line| line.ends_with(&own)).then_some(())
    });
    let limited = world.cgroups().into_iter().filter(|path| path.to_string_lossy().ends_with(&own));
    let quota = |directory: std::path::PathBuf| {
        let said =
            ["cpu.max", "cpu.cfs_quota_us"].iter().find_map(|file| fs::read_to_string(directory.join(file)).ok());
        said?.split_whitespace().next()?.parse::<u64>().ok()
    };
    assert!(limited.filter_map(quota).any(|quota| quota >= 50_000), "{own}");
}

#[test]
fn following_a_service_fails_when_its_manager_stops_leading() {
    let mut world = World::with_containerd("logs-leader");
    let mut managers = ["m1", "m2", "m3"].map(|name| Manager::new(&world, name));
    let token = cluster::found(&mut managers);
    world.join(&token, &managers[0].address());
    world.start_agent(&[]);
    let create = ["service", "create", "talk", "--image", image_name(), "--wait", "--", "sh", "-c", COUNTS];
    let _ = managers[0].warren(&create).succeeded();

    let leader = &managers[cluster::leader(&managers)];
    let mut command = leader.warren_command();
    let mut client = Process::start("logs", command.args(["service", "logs", "-f", "talk"]), world.directory.path());
    until("it follows", || client.log().contains("line 1").then_some(()));
    let _ = leader.warren(&["node", "demote", &leader.id()]).succeeded();
    until("it ends", || (!client.is_running()).then_some(()));
    assert!(client.log().contains("this manager no longer leads"), "{}", client.log());
    assert_eq!(client.wait().code(), Some(4));
}
