//! Scheduled backups, with the real restic.

mod advice;
mod machines;
mod mounts;
mod pauses;
mod repositories;
mod turns;

use std::{fs, net::TcpStream, path::Path, process::Command};

use serde_json::Value;
use warren_tests::{Cli as _, Output, Process, World, run, tool, until};

use crate::compose::{Project, error};

const PASSWORD: &str = "correct horse";
pub(crate) const S3_KEY: &str = "the-secret-key-of-s3";

/// `db` appends to two volumes in turn, so at any one moment the first has as many lines as the second, or one more.
const COMPOSE: &str = r"
services:
  db:
    image: $IMAGE
    init: true
    command: sh -c 'while :; do echo >>/a/log; echo >>/b/log; usleep 5000; done'
    volumes: [one:/a, two:/b, cache:/cache]
  web: {image: $IMAGE, init: true, command: sleep 6000, depends_on: [db]}
volumes: {one: , two: , cache: {labels: {warren.io/backup: 'false'}}}
";

impl Project<'_> {
    /// Returns the options for a repository, with files as an editor on Windows saves them.
    pub(crate) fn repository_options(&self, url: &str) -> String {
        self.write("password", format!("\u{feff}{PASSWORD}\r\n"));
        self.write(
            "s3.env",
            format!("# S3\r\nexport AWS_ACCESS_KEY_ID=warren\r\nAWS_SECRET_ACCESS_KEY=\"{S3_KEY}\"\r\n"),
        );
        let directory = self.directory.display();
        let keys = if url.starts_with("s3:") { format!(" --env-file {directory}/s3.env") } else { String::new() };
        format!("--repository {url} --password-file {directory}/password{keys}")
    }

    /// Turns backups on, for a day that no test will see.
    pub(crate) fn enable_backups(&self, url: &str) -> Output {
        let options = self.repository_options(url);
        let schedule = ["backup", "enable", "--schedule", "0 0 29 2 *"];
        self.warren(&Vec::from_iter(schedule.into_iter().chain(options.split(' '))))
    }

    fn directory_repository(&self) -> String {
        self.world.path("repository").display().to_string()
    }

    fn restic(&self, line: &str) -> Command {
        let mut restic = Command::new("restic");
        restic
            .env("RESTIC_PASSWORD", PASSWORD)
            .args(["--no-cache", "--repo", &self.directory_repository()])
            .args(line.split(' '));
        restic
    }

    fn backup(&self, line: &str) -> Output {
        self.warren_line(&format!("backup {line}"))
    }

    /// Waits for the end of the last backup.
    fn last_backup(&self) -> Value {
        until("the backup ends", || {
            let last: Value = serde_json::from_str(&self.backup("inspect --format json").stdout).ok()?;
            (last["state"] != "BACKUP_STATE_RUNNING").then_some(last)
        })
    }

    fn in_db(&self, script: &str) -> String {
        self.warren(&["compose", "exec", "db", "sh", "-ec", script]).succeeded()
    }
}

/// Starts rclone as a server of `directory`.
pub(crate) fn serve(world: &World, protocol: &str, address: &str, directory: &Path, options: &[&str]) -> Process {
    fs::create_dir_all(directory).expect("writable");
    let mut rclone = Command::new(tool("rclone-1.73.3/rclone"));
    rclone.args(["serve", protocol, "--addr", address, "--config", "", "--cache-dir"]).arg(world.path("rclone"));
    let server = Process::start("rclone", rclone.args(options).arg(directory), world.directory.path());
    until("it listens", || TcpStream::connect(address).ok());
    server
}

/// Returns the process id of the restic that an agent runs with this command.
fn restic_of(daemon: &Process, command: &str) -> String {
    let find = || run("pgrep", &["--parent", &daemon.id().to_string(), "--full", &format!(" {command} ")]).stdout;
    until("restic runs", || find().lines().next().map(str::to_owned))
}

/// A restic that is stopped until this is dropped. While stopped, it would outlive its agent and the test.
#[must_use]
struct HungRestic(String);

impl Drop for HungRestic {
    fn drop(&mut self) {
        // The agent may have killed it.
        let _ = run("kill", &["-CONT", &self.0]);
    }
}

/// Stops the agent's restic with this command.
fn hang(world: &World, command: &str) -> HungRestic {
    until("restic is stopped", || {
        let restic = restic_of(world.agent.as_ref()?, command);
        (run("kill", &["-STOP", &restic]).code == 0).then(|| HungRestic(restic))
    })
}

#[test]
fn a_stack_is_backed_up_at_one_moment_and_restored() {
    let world = World::with_warren("backup");
    let project = Project::new(&world, COMPOSE);
    let _ = project.compose("up").succeeded();
    // These are read between the two logs; restic reads two files at a time.
    project.in_db("truncate -s 20M /a/m /a/n /a/o /a/p; echo first >/b/note; chown 7:8 /b; chmod 750 /b");
    assert!(project.enable_backups(&project.directory_repository()).succeeded().contains("Keep outside the cluster"));
    assert!(project.backup("run --wait").succeeded().contains("succeeded: 2 volumes"));
    let backup = project.last_backup();
    let dump = format!("dump {} /volumes/shop/two/note", backup["volumes"][1]["snapshot"].as_str().expect("an id"));
    assert_eq!(World::run(&mut project.restic(&dump)).succeeded(), "first\n");

    let _ = project.backup("restore --stack staging --from shop --wait").succeeded();
    let [a, b] = ["one", "two"]
        .map(|name| world.volume_directory(&format!("staging/{name}")).join("log").metadata().expect("restored").len());
    assert!(b > 0 && (a == b || a == b + 1), "{a} and {b} lines");

    project.in_db("echo second >/b/note; touch /b/later; chown 0:0 /b");
    assert!(error(project.backup("restore --stack shop"), 1).contains("is not empty: use --force"));
    assert!(error(project.backup("restore --stack shop --force --at 24h"), 1).contains("no backup from before"));
    assert!(
        error(project.backup("restore --stack staging --from shop --volume shop/two --force"), 2)
            .contains("not in stack staging")
    );
    let restored = project.backup(&format!(
        "restore --volume shop/two --force --wait --at {}",
        backup["endedAt"].as_str().expect("a time")
    ));
    assert!(restored.succeeded().contains("shop/web"));
    assert_eq!(project.in_db("cat /b/note; ls /b; stat -c '%u:%g %a' /b"), "first\nlog\nnote\n7:8 750\n");

    let metrics = world.manager_metrics();
    assert_eq!(metrics.sum("warren_backups_total", &["result=\"success\""]), 1.0);
    assert!(metrics.sum("warren_backup_last_success_timestamp_seconds", &[]) > 0.0);
}
