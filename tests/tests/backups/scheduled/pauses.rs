//! How services are kept from writing, and that they always go on.

use std::{fs, path::PathBuf, process::Command};

use rustix::process::Signal;
use warren_tests::{Cli as _, Process, World, run, until};

use super::{Project, error, restic_of};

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
