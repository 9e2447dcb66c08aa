//! Benchmark of `warren backup run` against `restic backup` of the same directory, each to an empty repository on the
//! same disk, and of the pause of later backups.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    ops::Range,
    path::Path,
    process::Command,
};

use serde_json::Value;
use tempfile::TempDir;
use warren_tests::{Cli as _, World};

use crate::{
    measuring::{median, peak_mib, timed},
    report::{Report, Table, mib, millis, ratio},
    section::Section,
};

pub(crate) const SECTION: Section =
    Section { name: "backup", measure, programs: &["containerd", "restic"], keys: &["backup"], headline: None };

const MB: u64 = 1_000_000;
const ROUNDS: usize = 3;
/// While there is a file `/busy`, it rewrites ten files every second.
const WRITER: &str = "while :; do if [ -e /busy ]; then for n in $(seq 10); do dd if=/dev/urandom of=/data/$n bs=1000000 count=1; done; fi; sleep 1; done";

fn measure() -> Report {
    let world = World::with_warren("bench-backup");
    fs::write(world.path("password"), "bench").expect("writable");
    let _ = world.warren_line("volume create data").succeeded();
    world.create("db", 1, &["--mount", "data:/data"], WRITER);
    let directory = world.volume_directory("data");
    let peaks = || [&world.manager, &world.agent].map(|process| process.as_ref().and_then(peak_mib).expect("it runs"));

    fill(&directory, 0..100);
    by_warren(&world);
    let small = peaks();
    fill(&directory, 100..1000);

    let title = format!("1 GB in 1000 files, median of {ROUNDS}");
    let mut times = Table::new("backup", &title, &["Warren", "first `restic backup`", "ratio"]);
    for what in ["at rest", "while 1 % of the files keep changing"] {
        let rounds: Vec<_> =
            (0..ROUNDS).map(|_| [by_hand(&world, &directory), by_warren(&world), pause(&world)]).collect();
        let [restic, warren, pause] =
            [0, 1, 2].map(|at| median(&mut Vec::from_iter(rounds.iter().map(|round| round[at]))));
        times.row(&format!("first backup, {what}"), [millis(warren), millis(restic), ratio(warren, restic)]);
        times.row("its pause", [millis(pause)]);
        let _ = world.warren_line("container exec db-1 touch /busy").succeeded();
    }
    times.row("the pause of a later backup, with the same changes", [millis(later_pause(&world))]);

    let mut memory = Table::new("backup", "peak resident memory, without restic", &["manager", "agent"]);
    memory.row("after 100 MB", small.map(mib));
    memory.row("after 1 GB", peaks().map(mib));
    drop(world);
    Report::new([times, memory, many_files()])
}

fn many_files() -> Table {
    const JOURNALED: &str = "while :; do touch /data/journal; echo >>/data/db; rm /data/journal; usleep 100000; done";
    let world = World::with_warren("bench-files");
    fs::write(world.path("password"), "bench").expect("writable");
    let _ = world.warren_line("volume create data").succeeded();
    world.create("db", 1, &["--mount", "data:/data"], JOURNALED);
    let mut table =
        Table::new("backup", &format!("one busy file with a journal, median of {ROUNDS}"), &["pause", "whole backup"]);

    let volume = world.volume_directory("data");
    for (what, files) in [("alone", 0), ("with 150,000 unchanged files in 150 directories", 150_000)] {
        for number in 0..files {
            let directory = volume.join((number / 1000).to_string());
            fs::create_dir_all(&directory).expect("writable");
            fs::write(directory.join(number.to_string()), number.to_string()).expect("writable");
        }
        let _repository = use_empty_repository(&world);
        back_up(&world);
        let (mut times, mut pauses): (Vec<_>, Vec<_>) = (0..ROUNDS).map(|_| (back_up(&world), pause(&world))).unzip();
        table.row(what, [median(&mut pauses), median(&mut times)].map(millis));
    }
    table
}

fn fill(directory: &Path, names: Range<u32>) {
    for name in names {
        let mut file = File::create(directory.join(name.to_string())).expect("writable");
        io::copy(&mut File::open("/dev/urandom").expect("readable").take(MB), &mut file).expect("writable");
    }
}

fn by_hand(world: &World, directory: &Path) -> f64 {
    let repository = tempfile::tempdir_in(world.directory.path()).expect("a directory");
    let restic = |command| {
        let mut restic = Command::new("restic");
        restic.env("RESTIC_PASSWORD_FILE", world.path("password")).env("RESTIC_CACHE_DIR", world.path("cache"));
        restic.args([command, "--quiet", "--repo"]).arg(repository.path());
        restic
    };
    let _ = World::run(&mut restic("init")).succeeded();
    timed(restic("backup").arg(directory))
}

fn by_warren(world: &World) -> f64 {
    let _repository = use_empty_repository(world);
    back_up(world)
}

/// Returns the median pause of backups into a repository that has earlier ones, whose index restic loads in the pause.
fn later_pause(world: &World) -> f64 {
    let _repository = use_empty_repository(world);
    back_up(world);

    // A later backup may be over between two rounds of the writer, and then pauses nothing.
    let pauses = (0..5 * ROUNDS).map(|_| {
        back_up(world);
        pause(world)
    });
    let mut pauses: Vec<_> = pauses.filter(|time| *time > 0.0).take(ROUNDS).collect();
    assert_eq!(pauses.len(), ROUNDS, "too few backups have paused the writer");
    median(&mut pauses)
}

/// Makes the cluster use a new repository, which exists until the result is dropped.
fn use_empty_repository(world: &World) -> TempDir {
    let repository = tempfile::tempdir_in(world.directory.path()).expect("a directory");
    let mut enable = world.warren_command();
    enable
        .args(["backup", "enable", "--repository"])
        .arg(repository.path())
        .arg("--password-file")
        .arg(world.path("password"));
    let _ = World::run(&mut enable).succeeded();
    repository
}

fn back_up(world: &World) -> f64 {
    timed(world.warren_command().args(["backup", "run", "--wait"]))
}

/// Returns the pause of the last backup, in milliseconds.
fn pause(world: &World) -> f64 {
    let last: Value =
        serde_json::from_str(&world.warren_line("backup inspect --format json").succeeded()).expect("JSON");
    let seconds = last["volumes"][0]["pause"].as_str().unwrap_or("0s").trim_end_matches('s');
    seconds.parse::<f64>().expect("a duration") * 1000.0
}
