//! Benchmark of `warren service logs --grep`, against `grep` on the same files.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use warren_tests::{Cli as _, World, until};

use crate::{
    measuring::{SCRIPT, median, resident_mib, timed_output},
    report::{Report, Table, mib},
    section::Section,
};

pub(crate) const SECTION: Section =
    Section { name: "search", measure, programs: &["containerd", "grep"], keys: &["search"], headline: None };

const ROUNDS: usize = 9;

/// Writes an access log that takes 300 MB on the node, with an error in every 100,000 lines.
const WRITE: &str = r#"awk 'BEGIN { for (n = 1; n <= 2000000; n++) printf "10.0.%d.%d - - \"GET /orders/%d?page=%d HTTP/1.1\" %s \"Mozilla/5.0 (X11; Linux x86_64) Firefox/128.0\"\n", n % 251, n % 241, n, n % 17, n % 100000 ? "200 5120" : "500 deadlock detected" }'; echo written"#;

/// What is searched for: a row's name, the text, and whether the case is ignored.
const SEARCHES: [(&str, &str, bool); 3] = [
    ("20 matches", "deadlock", false),
    ("the same with `--ignore-case`", "DEADLOCK", true),
    ("a text that nearly matches every line", "Mozilla/5.0 (X11; Linux x86_64) Firefox/129.0", false),
];

fn measure() -> Report {
    let mut world = World::with_warren("search");
    world.agent.take().expect("it runs").kill();
    world.start_agent(&["--log-max-mb=100", "--log-files=5"]);
    world.wait_ready();
    world.create("web", 1, &[], &format!("{WRITE}; {SCRIPT}"));
    let last_line = || world.warren_line("service logs web --tail 1").succeeded();
    until("the log is written", || last_line().contains("written").then_some(()));

    let files = files_in(&world.path("agent/logs"));
    let megabytes = files.iter().map(|file| file.metadata().expect("it exists").len()).sum::<u64>() / 1_000_000;
    let agent = world.agent.as_ref().expect("it runs").id();
    let memory_before = resident_mib(agent);

    let title = format!("{megabytes} MB of logs, median of {ROUNDS}");
    let mut table = Table::new("search", &title, &["`warren service logs --grep`", "`grep -F`", "ratio"]);
    for (row, text, ignores_case) in SEARCHES {
        let case = ignores_case.then_some("--ignore-case");
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            let (took, lines) =
                search(world.warren_command().args(["service", "logs", "web", "--grep", text]).args(case));
            let (grep_took, grep_lines) = search(Command::new("grep").args(["-F", text]).args(case).args(&files));
            assert_eq!(lines, grep_lines, "{text}");
            ours.push(took);
            theirs.push(grep_took);
        }
        let (ours, theirs) = (median(&mut ours), median(&mut theirs));
        table.row(row, [format!("{ours:.0} ms"), format!("{theirs:.0} ms"), format!("{:.2}", ours / theirs)]);
    }
    let memory = format!("{}; {}", mib(memory_before), mib(resident_mib(agent)));
    table.row("the agent's memory before; after", [memory, String::new(), String::new()]);
    Report::new([table])
}

/// Returns the milliseconds that a command takes, and the number of its lines. Into `/dev/null`, grep would stop at its
/// first match.
fn search(command: &mut Command) -> (f64, usize) {
    let (took, output) = timed_output(command);
    // That is how grep says that nothing matches.
    let has_found_nothing = output.status.code() == Some(1) && output.stderr.is_empty();
    assert!(output.status.success() || has_found_nothing, "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    (took, String::from_utf8_lossy(&output.stdout).lines().count())
}

/// Returns the files of all containers' logs.
fn files_in(logs: &Path) -> Vec<PathBuf> {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_log = |file: &PathBuf| file.file_stem().is_some_and(|stem| stem == "log");
    entries(logs).flat_map(|container| Vec::from_iter(entries(&container))).filter(is_log).collect()
}
