//! Runs all checks that a change must pass before it is merged.

#[cfg(test)]
mod imports;
mod lint;
mod part;
mod report;
mod specification;

use std::time::Instant;

use anyhow::{Result, ensure};
use clap::ValueEnum as _;

use crate::{
    build_ebpf, build_ui, collector, containerd, node,
    run::{both, build_tests, print_step_times, step},
    setup, sim, upgrade,
};
use part::Part;
use report::Report;

/// Number of seeds of each scenario; docs/simulation.md says which injected bugs they find. `cargo xtask sim` runs more.
const SEEDS: [(&str, u64); 3] = [("faults", 6), ("deployments", 2), ("data", 2)];

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Run only the tests, without formatting and lints.
    #[arg(long)]
    tests_only: bool,
    /// Also run the slow checks of every --part, and retry no test.
    #[arg(long)]
    all: bool,
    /// Run only this part of the slow checks; may be repeated.
    #[arg(long = "part", value_name = "PART", conflicts_with_all = ["all", "containerd"])]
    parts: Vec<Part>,
    /// Run only the end-to-end tests, with this version of containerd instead of the machine's.
    #[arg(long, value_name = "VERSION")]
    containerd: Option<containerd::Version>,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let began = Instant::now();
    let mut report = Report::default();
    let result = everything(&arguments, &mut report);
    report.print();
    print_step_times(began);
    result
}

fn everything(arguments: &Arguments, report: &mut Report) -> Result<()> {
    let with_lints = !arguments.tests_only && arguments.containerd.is_none();
    if with_lints {
        lint::formatting()?;
    }
    setup::run(setup::Arguments { tests: false, bench: false })?;
    let build = || both(build_ebpf::run, build_ui::run).and_then(|_| build_tests());
    both(build, || setup::tools(setup::Arguments { tests: true, bench: false }))?;
    if let Some(version) = arguments.containerd {
        return with_containerd(version, arguments.all, report);
    }
    let mut outcomes = Vec::new();
    if arguments.parts.is_empty() {
        unit_tests(with_lints, report)?;
        outcomes.push(end_to_end_and_simulation(!arguments.all, report));
    }
    // A failure does not hide those of later parts.
    let parts = if arguments.all { Part::value_variants() } else { &arguments.parts };
    outcomes.extend(parts.iter().map(|part| part.run(with_lints, report)));
    let failures: Vec<_> = outcomes.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\nerror: "));
    Ok(())
}

/// Runs the unit tests of Rust and of the web UI, beside the lints.
fn unit_tests(with_lints: bool, report: &mut Report) -> Result<()> {
    let rust = || {
        report.run("unit and property tests", "default", |tests| {
            tests.args(["--filterset", "not package(warren-tests)"]);
        })
    };
    let others = || {
        if with_lints {
            lint::all()?;
        }
        step("unit tests of the web UI", node::command("npm")?.args(["test", "--silent"]))
    };
    both(rust, others).map(drop)
}

/// Runs the end-to-end tests of the default set. .config/nextest.toml says which run in parallel.
fn end_to_end_and_simulation(may_retry: bool, report: &mut Report) -> Result<()> {
    let path = node::path()?;
    let retries = may_retry.then(specification::retry_uncited).transpose()?;
    let mut end_to_end = |what: &str, filter: &str| {
        report.run(what, "e2e", |tests| {
            tests.args(["--filterset", &format!("package(warren-tests) & {filter}")]).args(&retries).env("PATH", &path);
        })
    };
    // Even at idle priority, the simulation would delay the tests that measure time.
    let alone = end_to_end("end-to-end tests that need the machine to themselves", "group(alone)");
    let simulate = || SEEDS.into_iter().try_for_each(|(scenario, seeds)| sim::run_when_idle(scenario, seeds));
    let others = both(|| end_to_end("end-to-end tests", "not group(alone)"), simulate);
    alone.and(others.map(drop))
}

fn with_containerd(version: containerd::Version, with_slow: bool, report: &mut Report) -> Result<()> {
    let previous =
        with_slow.then(|| collector::build().and_then(|()| upgrade::build(upgrade::LATEST_RELEASE))).transpose()?;
    let path = version.path()?;
    report.run("end-to-end tests", "e2e", |tests| {
        tests.args(["--filterset", "package(warren-tests)"]).env("PATH", path);
        if let Some(previous) = previous {
            tests.arg("--ignore-default-filter").env(upgrade::VARIABLE, previous);
        }
    })
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs};

    use crate::run::workspace;

    #[test]
    fn all_end_to_end_tests_are_compiled() {
        let directory = workspace().join("tests/tests");
        let main = fs::read_to_string(directory.join("main.rs")).expect("readable");
        for file in fs::read_dir(directory).expect("readable").flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            let module = name.strip_suffix(".rs").filter(|module| *module != "main");
            assert!(module.is_none_or(|module| main.contains(&format!("\nmod {module};\n"))), "main.rs lacks {name}");
        }
    }

    #[test]
    fn no_banned_crate_is_locked() {
        let read = |file: &str| -> toml::Table {
            fs::read_to_string(workspace().join(file)).expect("readable").parse().expect("TOML")
        };
        let (deny, lock) = (read("deny.toml"), read("Cargo.lock"));
        let banned = deny["bans"]["deny"].as_array().expect("a list").iter().map(|ban| ban["crate"].clone());
        let locked = lock["package"].as_array().expect("a list").iter();
        let locked: BTreeSet<&str> = locked.filter_map(|package| package["name"].as_str()).collect();
        assert!(locked.contains("tokio"), "the lock file is not read right");
        let found: Vec<_> = banned.filter(|name| name.as_str().is_some_and(|name| locked.contains(name))).collect();
        assert!(found.is_empty(), "{found:?}");
    }
}
