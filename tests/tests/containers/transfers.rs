//! Backups, restores and moves of volumes, complete and interrupted.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use warren_tests::{Cli, Daemon, EXIT_ON_SIGTERM, Inside, Site, Terminal, World, cluster::leader, run, until};

const MOUNT: [&str; 2] = ["--mount", "data:/data"];

/// Runs `warren` in the test's directory.
struct InDirectory<'a>(&'a World);

impl Cli for InDirectory<'_> {
    const WAIT_TIMEOUT: Option<&'static str> = None;

    fn warren_command(&self) -> Command {
        let mut command = self.0.warren_command();
        command.current_dir(self.0.path(""));
        command
    }
}

/// Returns `warren` with these words, in the test's directory.
fn command(world: &World, line: &str) -> Command {
    let mut command = InDirectory(world).warren_command();
    command.args(line.split(' '));
    command
}

#[track_caller]
fn succeeds(world: &World, line: &str) -> String {
    InDirectory(world).warren_line(line).succeeded()
}

#[track_caller]
fn fails(world: &World, line: &str, code: i32, why: &str) {
    let error = InDirectory(world).warren_line(line).failed(code);
    assert!(error.contains(why), "{line}: {error}");
}

fn spawn(world: &World, line: &str) -> Child {
    command(world, line).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")
}

/// Waits for a client to fail, and returns its error.
#[track_caller]
fn failure(client: Child) -> String {
    let output = client.wait_with_output().expect("it ends");
    assert!(!output.status.success());
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn shell(directory: &Path, script: &str) -> String {
    World::run(Command::new("sh").args(["-ec", script]).current_dir(directory)).succeeded()
}

fn describe(directory: &Path) -> String {
    shell(directory, "find . -printf '%p %M %U:%G %n %T@ %l\n' -type f -exec cksum {} + | sort")
}

/// Writes the directory `tree` and its archive `tree.tgz`, and returns its description.
fn write_tree(world: &World) -> String {
    let script = "mkdir -p tree/sub; cd tree; echo kept > file; ln file sub/again; ln -s file link; seq 200000 > long
                  chown -R 70:71 sub; chmod 750 . sub; tar --posix -czf ../tree.tgz .";
    shell(&world.path(""), script);
    describe(&world.path("tree"))
}

fn field(world: &World, name: &str) -> String {
    let volume: Value = serde_json::from_str(&succeeds(world, "volume inspect data --format json")).expect("JSON");
    volume[name].as_str().expect("a string").to_owned()
}

fn volumes(machine: &World) -> PathBuf {
    machine.path("agent/volumes/data")
}

fn has_entry(directory: &Path, prefix: &str) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
}

fn until_staged(machine: &World, wanted: bool) {
    let what = if wanted { "the node receives data" } else { "the staging directory is gone" };
    until(what, || (has_entry(&volumes(machine), ".transfer-") == wanted).then_some(()));
}

fn until_events(world: &World, kind: &str, count: usize) {
    let seen = || InDirectory(world).warren_line("events").stdout.matches(kind).count();
    until(&format!("{count} events {kind}"), || (seen() == count).then_some(()));
}

/// A file system of 1 MiB.
struct SmallDisk(String);

impl SmallDisk {
    fn on(directory: &Path) -> Self {
        fs::create_dir_all(directory).expect("created");
        let path = directory.display().to_string();
        let _ = run("mount", &["-t", "tmpfs", "-o", "size=1m", "small", &path]).succeeded();
        Self(path)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = run("umount", &["--lazy", &self.0]);
    }
}

#[test]
fn a_backup_is_restored_whole_or_not_at_all() {
    let world = &World::with_warren("backup");
    let (here, tree) = (world.path(""), write_tree(world));
    fails(world, "volume restore data tree.tgz", 3, "use --node to create it");
    succeeds(world, "volume create memory --opt type=tmpfs");
    fails(world, "volume backup memory data.tar", 1, "has type tmpfs");
    succeeds(world, "volume create data");
    fails(world, "volume backup data data.tar", 1, "has no data yet");
    assert!(!has_entry(&here, "data.tar"));
    let mut terminal = Terminal::start(&mut command(world, "volume restore data tree.tgz"), 24, 80);
    assert!(terminal.until("data restored").contains(" %), "), "progress is shown");
    assert!(terminal.ended().success());
    let directory = volumes(world).join(field(world, "id"));
    assert_eq!(describe(&directory), tree);

    let db = Inside::of(world, "db", &MOUNT);
    let backup = InDirectory(world).warren_line("volume backup data data.tar");
    assert!(backup.stderr.contains("warning: volume \"data\" is mounted by db"), "{}", backup.stderr);
    assert_eq!(world.path("data.tar").metadata().expect("written").mode() & 0o777, 0o600);
    assert_eq!(db.shell(world, "echo later > /data/file; touch /data/new").0, 0);
    let later = describe(&directory);
    fails(world, "volume restore data data.tar --force", 1, "`warren service scale db 0 --wait`");
    succeeds(world, "service scale db 0 --wait");
    fails(world, "volume restore data data.tar", 1, "use --force");
    shell(&here, "head -c -1024 data.tar > short.tar");
    fails(world, "volume restore data short.tar --force", 1, "truncated");
    fails(world, "volume restore data tree/long --force", 1, "not a tar archive");

    let _disk = SmallDisk::on(&world.path("small"));
    shell(&here, "echo previous > small/data.tar");
    fails(world, "volume backup data small/data.tar", 1, "No space left");
    assert_eq!(shell(&here, "ls -A small; cat small/data.tar"), "data.tar\nprevious\n");

    // The client dies after the last byte, but before the end of its input. A container has waited meanwhile.
    let mut client = spawn(world, "volume restore data - --force");
    let mut input = client.stdin.take().expect("a pipe");
    input.write_all(&fs::read(world.path("data.tar")).expect("readable")).expect("sent");
    until_staged(world, true);
    fails(world, "volume restore data data.tar --force", 1, "is being restored or moved");
    succeeds(world, "service scale db 1");
    let waits = |it: &Value| it["status"]["message"].to_string().contains("a volume is being restored or moved");
    let _ = world.container_when("db", "it waits", waits);
    client.kill().expect("killed");
    failure(client);
    until("the container starts", || Inside::all(world, "db").pop());
    until_staged(world, false);
    assert_eq!(describe(&directory), later);

    succeeds(world, "service scale db 0 --wait");
    succeeds(world, "volume restore data data.tar --force");
    assert_eq!(describe(&directory), tree);
    let piped = File::create(world.path("piped.tar")).expect("created");
    assert!(command(world, "volume backup data -").stdout(piped).status().expect("it runs").success());
    shell(&here, "mkdir out; tar -xf piped.tar -C out");
    assert_eq!(describe(&world.path("out")), tree);
    until_events(world, "volume.restored", 2);
    let restores =
        |result| world.agent_metrics().sum("warren_volume_operations_total", &["operation=\"restore\"", result]);
    assert_eq!(["result=\"success\"", "result=\"failure\""].map(restores), [2.0, 3.0]);
}

#[test]
fn a_volume_moves_there_and_back_and_survives_an_older_cluster_state() {
    let mut site = Site::new("move", 1, 1).and_cluster();
    let tree = write_tree(&site.world);
    succeeds(&site.world, "volume restore data tree.tgz --node node-0");
    fails(&site.world, "volume restore data tree.tgz --node node-1", 1, "is on node node-0");
    let copies = [0, 1].map(|at| volumes(&site.machines[at]).join(field(&site.world, "id")));
    succeeds(&site.world, "cluster backup state");

    let disk = SmallDisk::on(&volumes(&site.machines[1]));
    fails(&site.world, "volume move data node-1", 1, "No space left");
    until_staged(&site.machines[1], false);
    drop(disk);

    // Each move follows at once, while the last one's original may still wait to be discarded.
    for at in [1, 0, 1] {
        succeeds(&site.world, &format!("volume move data node-{at}"));
        assert_eq!(describe(&copies[at]), tree);
    }
    until("the original is deleted", || (!copies[0].exists()).then_some(()));
    until_staged(&site.machines[0], false);
    until_events(&site.world, "volume.moved", 3);

    site.kill(0, Daemon::Manager);
    fs::remove_dir_all(site.machines[0].path("manager")).expect("removable");
    let _ = site.cluster(0, &["restore", &site.world.path("state").display().to_string()]).succeeded();
    site.start(0, Daemon::Manager);
    let repair = "volume move data node-1";
    until("the old node names the new one", || {
        InDirectory(&site.world).warren_line("volume backup data b").stderr.find(repair)
    });
    until("the record is repaired", || InDirectory(&site.world).warren_line(repair).stdout.find("nothing to copy"));
    assert_eq!(describe(&copies[1]), tree);
    site.world.create("db", 1, &MOUNT, &format!("cp /data/file /data/seen; {EXIT_ON_SIGTERM}"));
    until("a container has the data", || fs::read(copies[1].join("seen")).ok().filter(|seen| seen == b"kept\n"));
    fails(&site.world, "volume move data node-0", 1, "is mounted by db");
}

#[test]
fn interrupted_transfers_through_a_follower_leave_the_original_whole() {
    let mut site = Site::of_three("interrupted");
    let first_leader = leader(&site.managers);
    let [source, target] = [1, 2].map(|next| (first_leader + next) % 3);
    site.world.use_manager(site.managers[source].socket());
    write_tree(&site.world);
    succeeds(&site.world, &format!("volume restore data tree.tgz --node node-{source}"));
    let [original, copy] = [source, target].map(|at| volumes(&site.machines[at]).join(field(&site.world, "id")));
    // Far more than all queues hold, and enough to catch a transfer under way.
    shell(&original, "head -c 400M /dev/zero > ballast");
    let (before, node) = (describe(&original), field(&site.world, "nodeId"));

    let backup = spawn(&site.world, "volume backup data data.tar");
    until("the draft grows", || shell(&site.world.path(""), "find . -maxdepth 1 -name '*.partial' -size +0").pop());
    kill_process(Pid::from_child(&backup), Signal::INT).expect("signalled");
    failure(backup);
    assert!(!has_entry(&site.world.path(""), ".warren-") && !site.world.path("data.tar").exists());

    let move_line = format!("volume move data node-{target}");
    let victims =
        [None, Some((source, Daemon::Agent)), Some((target, Daemon::Agent)), Some((first_leader, Daemon::Manager))];
    for (round, victim) in victims.into_iter().enumerate() {
        let mut client = spawn(&site.world, &move_line);
        until_staged(&site.machines[target], true);
        match victim {
            None => client.kill().expect("killed"),
            Some((at, daemon)) => site.kill(at, daemon),
        }
        let error = failure(client);
        until_events(&site.world, "volume.transfer_failed", round + 1);
        if let Some((at, Daemon::Agent)) = victim {
            assert!(error.contains(&format!("on node node-{at}: the connection to the node was lost")), "{error}");
            if at == source {
                fails(&site.world, "volume backup data data.tar", 4, &format!("on node node-{at}: the node"));
            }
            site.start(at, Daemon::Agent);
            site.inside(at, || site.machines[at].wait_ready());
        }
        until_staged(&site.machines[target], false);
        assert_eq!((field(&site.world, "nodeId"), copy.exists()), (node.clone(), false), "{victim:?}");
    }
    assert_eq!(describe(&original), before);

    shell(&original, "truncate -s 30M ballast");
    let before = describe(&original);
    until("the volume moves", || InDirectory(&site.world).warren_line(&move_line).stdout.find("moved to"));
    assert_eq!(describe(&copy), before);

    // A client that stops reading holds up nothing but its own backup.
    let mut stalled = spawn(&site.world, "volume backup data -");
    stalled.stdout.as_mut().expect("a pipe").read_exact(&mut [0; 512]).expect("it has begun");
    until("the original is deleted", || (!original.exists()).then_some(()));
    succeeds(&site.world, &format!("volume restore other tree.tgz --node node-{target}"));
    let rest = stalled.wait_with_output().expect("it ends");
    assert!(rest.status.success() && rest.stdout.len() > 30 << 20);
    until_events(&site.world, "volume.backed_up", 1);
}
