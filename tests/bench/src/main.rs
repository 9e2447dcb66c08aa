//! Benchmarks of Warren against its alternatives, in one run. Reports the measurements without judging them.
//!
//! Run by `cargo xtask bench`, which builds everything optimised first. Each section runs in a child process, which
//! saves its report as JSON. Only a run of all sections writes the docs, so that they never mix figures of several runs.

mod agents;
mod apply;
mod backup;
mod child;
mod containers;
mod datapath;
mod deployments;
mod diagnosis;
mod export;
mod failover;
mod hundred;
mod ingress;
mod measuring;
mod memory;
mod names;
mod network;
mod observe;
mod packets;
mod pages;
mod peers;
mod probes;
mod push;
mod raft;
mod report;
mod scale;
mod scrapes;
mod search;
mod section;
mod simulated;
mod size;
mod sleep;
mod ui;
mod updates;

use std::{
    env, fs, io,
    path::Path,
    process::{Command, ExitCode},
    time::{Duration, Instant},
};

use crate::{pages::Reports, report::Report, section::Section};

/// In the order in which they run, which is that of the README's rows.
const SECTIONS: &[Section] = &[
    containers::SECTION,
    hundred::SECTION,
    failover::SECTION,
    deployments::SECTION,
    updates::SECTION,
    datapath::SECTION,
    ingress::SECTION,
    memory::SECTION,
    sleep::SECTION,
    observe::SECTION,
    export::SECTION,
    search::SECTION,
    probes::SECTION,
    packets::SECTION,
    names::SECTION,
    network::SECTION,
    raft::SECTION,
    scale::SECTION,
    apply::SECTION,
    scrapes::SECTION,
    agents::SECTION,
    size::SECTION,
    push::SECTION,
    backup::SECTION,
    ui::SECTION,
];

/// These take a quarter of an hour or more each, and run only by name.
const LONG_SECTIONS: &[Section] = &[diagnosis::SECTION, diagnosis::HEALTHY, datapath::overlays::SECTION];

/// Followed by a section's name and the file for its report, it makes this program that section's process.
const CHILD_FLAG: &str = "--child";
/// Directories of reports, beside this program. A run of some sections leaves those of the last whole run alone.
const WHOLE_RUN: &str = "bench/whole";
const PARTIAL_RUN: &str = "bench/partial";
/// The file in such a directory with the line on hardware, kernel and profile.
const MACHINE_FILE: &str = "machine.txt";

fn main() -> ExitCode {
    let program = env::current_exe().expect("a path");
    let arguments: Vec<String> = env::args().skip(1).collect();
    let result = match arguments.as_slice() {
        [] => measure_all(&program),
        [flag] if flag == "--write-saved" => write_saved(&program.with_file_name(WHOLE_RUN)),
        [flag, name, file] if flag == CHILD_FLAG => section_named(name).measure_into(Path::new(file)),
        names => measure_some(&program, names),
    };

    if let Err(error) = result {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Finds a section, or exits with a usage error.
fn section_named(name: &str) -> &'static Section {
    SECTIONS.iter().chain(LONG_SECTIONS).find(|section| section.name == name).unwrap_or_else(|| {
        let names: Vec<_> = SECTIONS.iter().chain(LONG_SECTIONS).map(|section| section.name).collect();
        eprintln!("error: unknown section {name}; choose from {}", names.join(", "));
        std::process::exit(2)
    })
}

fn measure_all(program: &Path) -> io::Result<()> {
    pages::check(SECTIONS)?;
    let sections: Vec<_> = SECTIONS.iter().collect();
    let directory = program.with_file_name(WHOLE_RUN);
    let mut failures = measure(program, &sections, &directory)?;

    if let Err(error) = write_saved(&directory) {
        failures.push(format!("writing the docs: {error}; fix that, then run `cargo xtask bench --write-saved`"));
    }
    fail_if_any(&failures)
}

fn measure_some(program: &Path, names: &[String]) -> io::Result<()> {
    let sections: Vec<_> = names.iter().map(|name| section_named(name)).collect();
    let failures = measure(program, &sections, &program.with_file_name(PARTIAL_RUN))?;
    fail_if_any(&failures)
}

fn fail_if_any(failures: &[String]) -> io::Result<()> {
    if failures.is_empty() {
        return Ok(());
    }
    Err(io::Error::other(format!("these parts failed:\n  {}", failures.join("\n  "))))
}

/// Runs sections and prints their tables. Replaces `directory` with their reports, and returns a line for each failure.
fn measure(program: &Path, sections: &[&Section], directory: &Path) -> io::Result<Vec<String>> {
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    fs::create_dir_all(directory)?;

    let machine = describe_machine(program);
    fs::write(directory.join(MACHINE_FILE), &machine)?;
    println!("{machine}\nLoad average: {}", fs::read_to_string("/proc/loadavg").unwrap_or_default());

    let mut failures = Vec::new();
    for section in sections {
        println!("## {}\n", section.name);
        let began = Instant::now();
        let file = section.file(directory);
        match measure_in_child(program, section, &file) {
            Ok(report) => {
                for table in &report.tables {
                    println!("{}\n", table.to_markdown());
                }
            }
            Err(error) => {
                // A section that was interrupted may still have saved figures.
                let _ = fs::remove_file(&file);
                println!("Not measured: {error}.\n");
                failures.push(format!("{}: {error}", section.name));
            }
        }
        println!("`{}` took {} s.\n", section.name, began.elapsed().as_secs());
    }
    println!("The results are saved in {}.", directory.display());
    Ok(failures)
}

fn measure_in_child(program: &Path, section: &Section, file: &Path) -> io::Result<Report> {
    section.check_programs()?;
    // What the build or the previous section has written must not slow this one's disk.
    rustix::fs::sync();
    let minutes = if LONG_SECTIONS.iter().any(|long| long.name == section.name) { 90 } else { 15 };
    child::run(Command::new(program).args([CHILD_FLAG, section.name]).arg(file), Duration::from_secs(60 * minutes))?;
    Report::load(file)
}

/// Writes the docs from the reports in a directory.
fn write_saved(directory: &Path) -> io::Result<()> {
    let machine = fs::read_to_string(directory.join(MACHINE_FILE))
        .map_err(|error| io::Error::other(format!("no run is saved in {}: {error}", directory.display())))?;

    let mut reports = Reports::new();
    for section in SECTIONS {
        let file = section.file(directory);
        if file.exists() {
            reports.insert(section.name, Report::load(&file)?);
        }
    }
    pages::write(SECTIONS, &reports, &machine)?;
    println!("Wrote docs/reference/benchmarks.md and README.md.");
    Ok(())
}

/// Returns one line on hardware, kernel and profile.
fn describe_machine(program: &Path) -> String {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or("unknown processor", |(_, name)| name);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);

    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let kernel = release.trim().split('-').next().unwrap_or_default();

    // Cargo names the directory of a build after its profile, except for `dev`.
    let directory = program.parent().and_then(|directory| directory.file_name()?.to_str()).unwrap_or("unknown");
    let profile = if directory == "debug" { "dev" } else { directory };
    format!("Measured in one run on {cores} cores ({model}), kernel {kernel}, profile `{profile}`.")
}
