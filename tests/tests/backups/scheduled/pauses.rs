//! How services are kept from writing, and that they always go on.

use std::{fs, path::PathBuf, process::Command};

use rustix::process::Signal;
use warren_tests::{Cli as _, Process, World, find, run, until};

use super::{Project, error, hang, restic_of};
use crate::scaling::wait_asleep;

/// Its large file is read in each pause, which so lasts long enough to be interfered with.
const BUSY: &str = r"
services:
  db:
    image: $IMAGE
    init: true
    command: sh -c 'httpd -h /etc; truncate -s 300M /data/large; while :; do touch /data/large; usleep 100000; done'
    volumes: [data:/data]
    x-warren:
      health_check: {type: http, endpoint: 'http://:80/group', interval: 500ms, timeout: 2s, retries: 1, start_period: 10s}
      backup: {max_pause: 15s}
      lost_after: 10m
volumes: {data: }
";

fn deploy<'a>(world: &'a World, compose: &str) -> Project<'a> {
    let project = Project::new(world, compose);
    let _ = project.compose("up --wait").succeeded();
    let _ = project.enable_backups(&project.directory_repository()).succeeded();
    project
}

/// Returns the cgroup v2 of the container of `db`.
fn cgroup(project: &Project<'_>) -> PathBuf {
    let id = project.compose("ps -q db").succeeded();
    let parent = project.world.cgroup_parent();
    let candidates = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"]
        .map(|root| PathBuf::from(format!("{root}/{parent}/{}", id.trim())));
    candidates.into_iter().find(|cgroup| cgroup.exists()).expect("a cgroup")
}

#[test]
fn a_pause_ends_whatever_happens_to_restic_or_the_agent() {
    let mut world = World::with_warren("backup-pause");
    let mut agent = world.agent.take().expect("it runs");
    let cgroup = cgroup(&deploy(&world, BUSY));
    let is_frozen =
        || fs::read_to_string(cgroup.join("cgroup.events")).expect("the same container").contains("frozen 1");

    for fault in ["restic hangs", "the agent hangs", "the agent dies", "the guard dies too"] {
        if fault == "the agent dies" {
            // From here on, the limit must not be what ends the pause.
            let _ = Project::new(&world, &BUSY.replace("15s", "10m")).compose("up --wait").succeeded();
        }
        let _ = world.warren_line("backup run").succeeded();
        until("it is paused", || is_frozen().then_some(()));
        let restic = restic_of(&agent, "backup");
        match fault {
            "restic hangs" => drop(run("kill", &["-STOP", &restic]).succeeded()),
            "the agent dies" => agent.signal(Signal::KILL),
            _ => agent.signal(Signal::STOP),
        }
        if fault == "the guard dies too" {
            let _ = run("pkill", &["-KILL", "--parent", &agent.id().to_string(), "--full", "pause-guard"]).succeeded();
        } else {
            until(fault, || (!is_frozen()).then_some(()));
        }
        if fault != "restic hangs" {
            agent.kill();
            world.start_agent(&[]);
            world.wait_ready();
            agent = world.agent.take().expect("it runs");
        }

        let backup = Project::new(&world, BUSY).last_backup();
        assert!(!is_frozen() && backup["state"] == "BACKUP_STATE_PARTIAL", "{fault}: {backup}");
        assert!(fault != "restic hangs" || backup.to_string().contains("within a pause of 15s"), "{backup}");
        assert!(world.warren_line("problems").stdout.contains("lacks volume shop/data"));
    }
    assert_eq!(world.containers("shop/db").len(), 1, "its health checks have not counted");
}

#[test]
fn writes_to_mapped_files_are_of_one_moment_too() {
    /// Counts in a plain file, and in a mapped one whose times do not show it.
    const COUNTER: &str = "
import mmap, os, sys, time
open(sys.argv[1] + '/cgroup.procs', 'w').write('0')
def mapped(name):
    open(name, 'wb').write(bytes(8))
    return mmap.mmap(os.open(name, os.O_RDWR), 8)
first, plain = mapped('a'), os.open('z', os.O_WRONLY | os.O_CREAT)
for count in range(10**9):
    first[:] = count.to_bytes(8, 'little')
    os.pwrite(plain, first[:], 0)
    time.sleep(0.001)
";
    let world = World::with_warren("backup-mapped");
    let project = deploy(&world, &BUSY.replace("300M", "1M"));
    let directory = world.volume_directory("shop/data");
    let mut python = Command::new("python3");
    let _counter = Process::start(
        "counter",
        python.args(["-c", COUNTER]).arg(cgroup(&project)).current_dir(&directory),
        world.directory.path(),
    );
    until("it counts", || directory.join("z").exists().then_some(()));

    let _ = project.backup("run --wait").succeeded();
    let _ = project.backup("restore --stack copy --from shop --wait").succeeded();
    let count = |name| {
        fs::read(world.volume_directory("copy/data").join(name)).expect("restored").try_into().expect("a number")
    };
    let [mapped, plain] = ["a", "z"].map(count).map(u64::from_le_bytes);
    assert!(mapped.abs_diff(plain) <= 1, "{mapped} and {plain}");
}

#[test]
fn a_service_can_dump_or_stop_instead() {
    const COMPOSE: &str = r#"
services:
  db:
    image: $IMAGE
    init: true
    command: sh -c 'while :; do touch /data/1 /data/2; rm /data/1 /data/2; usleep 1000; done'
    volumes: [dumped:/data]
    x-warren: {backup: {command: [sh, -c, "cp /rows /data/dump"]}}
  stopped:
    image: $IMAGE
    command: sh -c 'trap "echo clean >/data/state; exit" TERM; echo open >/data/state; sleep 6000 & wait'
    volumes: [closed:/data]
    x-warren: {backup: {mode: stop}}
volumes: {dumped: , closed: }
"#;
    let world = World::with_warren("backup-modes");
    let project = deploy(&world, COMPOSE);
    let failure = error(project.backup("run --wait"), 1);
    assert!(failure.contains("is partial: volume shop/dumped") && failure.contains("/rows"), "{failure}");

    project.in_db("echo rows >/rows");
    let _ = project.backup("run --wait").succeeded();
    let [closed, dumped] = [0, 1].map(|at| project.last_backup()["volumes"][at].clone());
    assert!(closed["pause"].is_string() && dumped["pause"].is_null() && dumped["live"] == true, "{closed} {dumped}");
    assert_eq!(project.compose("exec stopped cat /data/state").succeeded(), "open\n");

    let _ = project.backup("restore --stack copy --from shop --wait").succeeded();
    let read = |volume, file| fs::read_to_string(world.volume_directory(volume).join(file)).expect("restored");
    assert_eq!([read("copy/dumped", "dump"), read("copy/closed", "state")], ["rows\n", "clean\n"]);
}

#[test]
fn a_sleeping_service_is_woken_only_for_its_dump() {
    const COMPOSE: &str = r#"
x-sleeper: &sleeper {image: $IMAGE, init: true, expose: [80], command: "sh -c 'echo rows >/data/rows; exec httpd -f'"}
services:
  dumped:
    <<: *sleeper
    volumes: [dumped:/data]
    x-warren: {autoscale: {idleAfter: 5s}, backup: {command: [cp, /data/rows, /data/dump]}}
  plain:
    <<: *sleeper
    volumes: [plain:/data]
    x-warren: {autoscale: {idleAfter: 5s}}
volumes: {dumped: , plain: }
"#;
    let world = World::with_warren("backup-asleep");
    let project = deploy(&world, COMPOSE);
    wait_asleep(&world, "shop/dumped");
    wait_asleep(&world, "shop/plain");

    let _ = project.backup("run --wait").succeeded();
    let wakes = world.warren_line("events --all-stacks --type service.woke").succeeded();
    assert!(wakes.contains("dumped") && !wakes.contains("plain"), "{wakes}");
    let _ = project.backup("restore --stack copy --from shop --wait").succeeded();
    let read = |volume, file| fs::read_to_string(world.volume_directory(volume).join(file)).expect("restored");
    assert_eq!([read("copy/dumped", "dump"), read("copy/plain", "rows")], ["rows\n"; 2]);
}

/// Starts Warren, and returns a directory. With a file `armed` there, restic's second pass waits while `gate` exists.
fn gate_restic(world: &mut World) -> PathBuf {
    let programs = world.path("programs");
    fs::create_dir(&programs).expect("writable");
    let script = format!(
        r#"#!/bin/sh
d=$(dirname "$0")
case " $* " in *" backup "*)
    if [ -e $d/armed ] && ! mkdir $d/first 2>/dev/null; then mv $d/armed $d/gate; while [ -e $d/gate ]; do sleep 0.1; done; fi
esac
exec {} "$@""#,
        find("restic").display()
    );
    fs::write(programs.join("restic"), script).expect("writable");
    let _ = World::run(Command::new("chmod").arg("+x").arg(programs.join("restic"))).succeeded();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").expect("a path"));
    world.start_manager();
    world.agent = Some(Process::start("agent", world.agent_command().env("PATH", path), world.directory.path()));
    world.wait_ready();
    programs
}

#[test]
fn restic_reads_many_unchanged_files_after_the_pause() {
    /// Like SQLite, it writes to a file and has a journal beside it.
    const COMPOSE: &str = r"
services:
  db:
    image: $IMAGE
    init: true
    command: sh -c 'cd /data; mkdir -p a/b; while :; do touch journal note; echo >>a/b/log; echo >>z; rm journal; usleep 5000; done'
    volumes: [data:/data]
volumes: {data: }
";
    let mut world = World::with_containerd("backup-overlay");
    let programs = gate_restic(&mut world);
    let project = deploy(&world, COMPOSE);
    project.in_db("cd /data; mkdir many; (cd many; seq 3000 | xargs touch); ln -s z link; echo old >still; chown 7:8 . note; chmod 640 note");
    // After this, those files are old.
    let _ = project.backup("run --wait").succeeded();

    for (meanwhile, expected) in [
        ("touch later", "before 3000 old"),
        // These spoil the copies, so there is another pause.
        ("echo new >still", "after 3000 new"),
        ("rm many/1", "after 2999 new"),
    ] {
        project.in_db("echo before >/data/note; rm -f /data/later");
        let _ = fs::remove_dir(programs.join("first"));
        fs::write(programs.join("armed"), "").expect("writable");
        let _ = project.backup("run").succeeded();
        until("restic waits", || programs.join("gate").exists().then_some(()));
        project.in_db(&format!("cd /data; echo after >note; {meanwhile}"));
        fs::remove_file(programs.join("gate")).expect("removable");
        assert_eq!(project.last_backup()["state"], "BACKUP_STATE_SUCCEEDED");

        let _ = project.backup("restore --stack copy --from shop --force --wait").succeeded();
        let copy = world.volume_directory("copy/data");
        let look = "test ! -e later; echo $(cat note; ls many | wc -l; cat still; readlink link; stat -c %u:%g .; stat -c %u:%a note)";
        let found = World::run(Command::new("sh").args(["-ec", look]).current_dir(&copy)).succeeded();
        assert_eq!(found, format!("{expected} z 7:8 7:640\n"));
        let [first, second] = ["a/b/log", "z"].map(|name| copy.join(name).metadata().expect("restored").len());
        assert!(first == second || first == second + 1, "{first} and {second} lines");
    }
}

#[test]
fn a_stop_ends_at_its_limit_without_a_leader() {
    let mut world = World::with_warren("backup-stop");
    let compose =
        BUSY.replace("max_pause: 15s", "max_pause: 10s, mode: stop").replace("httpd", "echo >>/data/starts; httpd");
    let first = cgroup(&deploy(&world, &compose));
    let starts = world.volume_directory("shop/data").join("starts");

    let _ = world.warren_line("backup run").succeeded();
    until("it is stopped", || (!first.exists()).then_some(()));
    let _backup = hang(&world, "backup");
    until("its successor waits on the node", || {
        world.warren_line("service ps shop/db").stdout.contains("waits for a backup").then_some(())
    });
    let manager = world.manager.take().expect("it runs");
    manager.signal(Signal::STOP);
    until("it runs again", || (fs::read(&starts).expect("readable").len() == 2).then_some(()));
    manager.kill();
}
