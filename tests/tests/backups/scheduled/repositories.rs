//! Kinds of repositories, and their failures. None of those damages an earlier backup.

use std::{fs, path::Path, process::Command};

use rustix::process::Signal;
use serde_json::Value;
use warren_tests::{Cli as _, Disk, Process, Webhook, World, run, tool, until};

use super::{COMPOSE, PASSWORD, Project, S3_KEY, error, restic_of, serve};

fn count(directory: &Path) -> usize {
    fs::read_dir(directory).expect("readable").count()
}

fn use_later_restic() {
    let path = format!("{}:{}", tool("restic-0.18.1").display(), std::env::var("PATH").expect("set"));
    // SAFETY: each test has its own process, and this one has started no thread yet.
    unsafe { std::env::set_var("PATH", path) };
}

#[test]
fn failures_of_debians_restic_are_explained() {
    failures_are_explained(World::with_warren("backup-faults"));
}

#[test]
fn failures_of_a_later_restic_are_explained() {
    use_later_restic();
    failures_are_explained(World::with_warren("backup-later"));
}

fn failures_are_explained(world: World) {
    let project = Project::new(&world, COMPOSE);
    let repository = world.path("repository");
    let disk = Disk::new(&repository, 64);
    let _ = project.compose("up").succeeded();
    project.in_db("echo first >/b/note");
    let _ = project.enable_backups(&project.directory_repository()).succeeded();
    let _ = project.backup("run --wait").succeeded();
    assert_eq!(count(&repository.join("snapshots")), 2, "the draft is gone");
    let fails_with = |line: &str, cause: &str| {
        let failure = error(project.backup(line), 1);
        assert!(failure.contains(cause), "{failure}");
    };
    fails_with(&format!("enable --repository {} --password-file s3.env", repository.display()), "wrong password");

    disk.fill();
    fails_with("run --wait", "is full");
    project.in_db("echo second >/b/note");
    let _ = project.backup("restore --volume shop/two --force --wait").succeeded();
    assert_eq!(project.in_db("cat /b/note"), "first\n");
    disk.free();

    // It takes its lock, and then waits for a password that never comes.
    let pipe = world.path("pipe").display().to_string();
    let _ = run("mkfifo", &[&pipe]).succeeded();
    let holder = Process::start(
        "holder",
        &mut project.restic(&format!("key passwd --new-password-file {pipe}")),
        world.directory.path(),
    );
    until("it is locked", || {
        (World::run(&mut project.restic("list locks --no-lock")).stdout.len() >= 64).then_some(())
    });
    fails_with("run --wait", &format!("is locked by PID {}", holder.id()));
    holder.kill();

    assert!(project.backup("enable --keep-daily 14").succeeded().contains("7 last, 14 daily, 4 weekly, 6 monthly"));
    let _ = project.backup("enable --keep-last 1 --keep-daily 0 --keep-weekly 0 --keep-monthly 0").succeeded();
    let _ = project.backup("run --wait").succeeded();
    assert_eq!(count(&repository.join("snapshots")), 2, "the first backup has expired");
    assert!(project.backup("check").succeeded().starts_with("no errors"));

    let _ = project
        .shell("for pack in ../repository/data/*/*; do printf rot | dd of=$pack bs=1 seek=20 conv=notrunc; done")
        .succeeded();
    fails_with("check", "the check has failed");
    assert!(project.warren_line("problems --format json").stdout.contains("backup_damaged"));
    project.in_db("echo third >/b/note");
    fails_with("restore --stack shop --force --wait", "no volume was changed");
    assert_eq!(project.in_db("cat /b/note"), "third\n");
}

#[test]
fn no_backup_succeeds_on_data_that_the_repository_has_lost() {
    let world = World::with_warren("backup-pack");
    let project = Project::new(&world, COMPOSE);
    let _ = project.compose("up").succeeded();
    let hash = project.in_db("head -c 2000000 /dev/urandom >/b/note; md5sum /b/note");
    let _ = project.enable_backups(&project.directory_repository()).succeeded();
    let _ = project.backup("run --wait").succeeded();
    let first = project.last_backup();
    let _ = project.backup("enable --keep-last 1 --keep-daily 0 --keep-weekly 0 --keep-monthly 0").succeeded();

    let pack = project.shell("ls -S ../repository/data/*/* | head -1").succeeded();
    for damage in ["truncate -s -1000", "rm"] {
        let _ = project.shell(&format!("{damage} {pack}")).succeeded();
        let failure = error(project.backup("run --wait"), 1);
        assert!(failure.contains("the repository may be damaged"), "{failure}");
    }
    assert!(project.backup("ls").succeeded().contains(first["id"].as_str().expect("an id")), "nothing expires");

    // The guide's advice.
    let _ = World::run(&mut project.restic("rebuild-index")).succeeded();
    let _ = project.backup("run --wait");
    let _ = project.backup("run --wait").succeeded();
    project.in_db("rm /b/note");
    let _ = project.backup("restore --stack shop --force --wait").succeeded();
    assert_eq!(project.in_db("md5sum /b/note"), hash);
}

#[test]
fn an_unreachable_bucket_and_a_lost_leader_are_reported_without_credentials() {
    let mut world = World::with_warren("backup-s3");
    let start_server = |world: &World| {
        serve(world, "s3", "127.0.0.1:9000", &world.path("s3"), &["--auth-key", &format!("warren,{S3_KEY}")])
    };
    let server = start_server(&world);
    let hook = Webhook::start("127.0.0.1");
    let project = Project::new(&world, COMPOSE);
    let _ = project.compose("up").succeeded();
    project.in_db("echo first >/b/note");
    let _ = project.warren_line(&format!("notifier create team --url {}/hook", hook.url)).succeeded();
    let _ = project.enable_backups("s3:http://127.0.0.1:9000/bucket").succeeded();

    let _ = project.warren(&["backup", "enable", "--schedule", "*/2 * * * * *"]).succeeded();
    restic_of(world.agent.as_ref().expect("it runs"), "backup");
    let _ = project.warren(&["backup", "enable", "--schedule", "0 0 29 2 *"]).succeeded();
    assert_eq!(project.last_backup()["state"], "BACKUP_STATE_SUCCEEDED");
    project.in_db("echo second >/b/note");

    server.signal(Signal::STOP);
    let mut seen = String::new();
    for (operation, command) in [("run", "backup"), ("restore --stack shop --force", "restore")] {
        let _ = world.warren_line(&format!("backup {operation}")).succeeded();
        let restic = restic_of(world.agent.as_ref().expect("it runs"), command);
        seen += &run("ps", &["-ww", "-o", "args", &restic]).succeeded();
        seen += &world.manager.as_ref().expect("it runs").log();
        world.manager.take().expect("it runs").kill();
        world.start_manager();
        until("its restic has ended", || (!Path::new("/proc").join(&restic).exists()).then_some(()));
    }
    until("both have failed", || {
        (world.warren_line("backup ls").stdout.matches("the leader has changed").count() == 2).then_some(())
    });
    let project = Project::new(&world, COMPOSE);
    assert_eq!(project.in_db("cat /b/note"), "second\n");

    server.kill();
    let failure = error(project.backup("run --wait"), 1);
    assert!(failure.contains("the repository is unreachable"), "{failure}");
    let tells = |(_, notification): &(_, Value)| notification.to_string().contains("backup_failed");
    until("the notifier is told", || hook.notifications("/hook").iter().any(tells).then_some(()));

    let server = start_server(&world);
    let _ = project.backup("restore --stack shop --force --wait").succeeded();
    assert_eq!(project.in_db("cat /b/note"), "first\n");
    seen.extend(["events", "backup ls", "backup ls --format json"].map(|line| project.warren_line(line).succeeded()));
    seen.extend([&world.manager, &world.agent].into_iter().flatten().map(Process::log));
    assert!(!seen.contains(PASSWORD) && !seen.contains(S3_KEY));
    assert_eq!(run("grep", &["-rle", PASSWORD, "-e", S3_KEY, &world.path("manager").display().to_string()]).code, 1);

    server.signal(Signal::STOP);
    let mut command = world.warren_command();
    let check = std::thread::spawn(move || World::run(command.args(["backup", "check"])));
    restic_of(world.manager.as_ref().expect("it runs"), "snapshots");
    let _ = project.backup("disable").succeeded();
    server.kill();
    let ended = check.join().expect("no panic").stderr;
    assert!(ended.contains("backups were turned off"), "{ended}");
}

#[test]
fn a_new_cluster_finds_the_backups_on_an_sftp_server() {
    let storage = tempfile::tempdir().expect("a directory");
    // restic 0.14 cannot do that through this server.
    let _ = World::run(
        Command::new("restic")
            .env("RESTIC_PASSWORD", PASSWORD)
            .args(["init", "-r"])
            .arg(storage.path().join("backups")),
    )
    .succeeded();
    for is_first in [true, false] {
        let world = World::with_warren("backup-sftp");
        let project = Project::new(&world, COMPOSE);
        let _ = project.shell("ssh-keygen -q -t ed25519 -N '' -f key").succeeded();
        let public = project.directory.join("key.pub").display().to_string();
        let _server = serve(&world, "sftp", "127.0.0.1:2222", storage.path(), &["--authorized-keys", &public]);
        let _ = project.shell("ssh-keyscan -p 2222 127.0.0.1 >hosts").succeeded();
        let _ = project
            .enable_backups("sftp://me@127.0.0.1:2222/backups --ssh-key-file key --ssh-known-hosts-file hosts")
            .succeeded();
        if is_first {
            let _ = project.compose("up").succeeded();
            project.in_db("echo first >/b/note");
            let _ = project.backup("run --wait").succeeded();
        } else {
            assert!(project.backup("ls").succeeded().contains("of another cluster"));
            assert!(project.backup("restore --stack shop").stderr.contains("is of another cluster"));
            let _ = project.compose("up --wait").succeeded();
            assert_eq!(project.in_db("cat /b/note"), "first\n");
        }
    }
}

#[test]
fn a_missing_bucket_is_created_and_a_full_one_is_a_problem() {
    use_later_restic();
    let world = World::with_warren("backup-bucket");
    let _disk = Disk::new(&world.path("s3"), 2);
    let _server =
        serve(&world, "s3", "127.0.0.1:9000", &world.path("s3"), &["--auth-key", &format!("warren,{S3_KEY}")]);
    let project = Project::new(&world, COMPOSE);
    let _ = project.compose("up --wait").succeeded();
    project.in_db("echo first >/b/note");
    let options = project.repository_options("s3:http://127.0.0.1:9000/bucket");
    let enable = |key: &str, more: &str| {
        project.write("s3.env", format!("AWS_ACCESS_KEY_ID=warren\nAWS_SECRET_ACCESS_KEY={key} # new\n{more}"));
        project.backup(&format!("enable --schedule @yearly {options}"))
    };
    // restic retries these only while it looks up the region.
    assert!(error(enable("another-key", ""), 1).contains("check its credentials"));
    let _ = enable(S3_KEY, "").succeeded();
    let _ = enable(S3_KEY, "AWS_REGION=eu-west-1").succeeded();
    let _ = project.backup("run --wait").succeeded();

    project.in_db("head -c 4000000 /dev/urandom >/b/note");
    let _ = project.backup("run").succeeded();
    until("it is a problem", || project.warren_line("problems").stdout.contains("free space").then_some(()));
    let _ = project.backup("restore --stack shop --force --wait").succeeded();
    assert_eq!(project.in_db("cat /b/note"), "first\n");
}

#[test]
fn data_that_only_an_old_backup_has_lost_spoils_no_later_one() {
    let world = World::with_warren("backup-old-loss");
    let project = Project::new(&world, COMPOSE);
    let _ = project.compose("up").succeeded();
    project.in_db("head -c 2000000 /dev/urandom >/b/note");
    let _ = project.enable_backups(&project.directory_repository()).succeeded();
    let _ = project.backup("run --wait").succeeded();
    project.in_db("echo second >/b/note");
    let _ = project.shell("rm $(ls -S ../repository/data/*/* | head -1)").succeeded();
    let _ = World::run(&mut project.restic("rebuild-index")).succeeded();

    // The first stores again what it shares with the old one.
    let _ = project.backup("run --wait");
    let _ = project.backup("run --wait").succeeded();
    assert!(error(project.backup("check"), 1).contains("the check has failed"));
    project.in_db("rm /b/note");
    let _ = project.backup("restore --stack shop --force --wait").succeeded();
    assert_eq!(project.in_db("cat /b/note"), "second\n");
}
