//! Runs all checks that a change must pass before it is merged.

#[cfg(test)]
mod imports;
mod lint;

use std::time::Instant;

use anyhow::Result;

use crate::{
    architecture::Architecture,
    build_ebpf, build_ui, collector, containerd, fuzz, kernels, node,
    run::{both, build_tests, nextest, print_step_times, step},
    setup, sim, upgrade,
};

/// Number of seeds of each scenario; docs/simulation.md says which injected bugs they find. `cargo xtask sim` runs more.
const SEEDS: [(&str, u64); 2] = [("faults", 6), ("deployments", 2)];
/// The kernels to boot. 6.12 is omitted because it has problems in the emulation; see CONTRIBUTING.md.
const KERNELS: [&str; 2] = ["5.10", "6.1"];

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Run only the tests, without formatting and lints.
    #[arg(long)]
    tests_only: bool,
    /// Also run the slow checks: documentation, packages, outside test suites, long load runs, a million fuzzed
    /// requests, an OpenTelemetry Collector, the upgrade from the latest release, the client for macOS, and emulated
    /// kernels.
    #[arg(long)]
    all: bool,
    /// Run only the end-to-end tests, with this version of containerd instead of the machine's.
    #[arg(long, value_name = "VERSION")]
    containerd: Option<containerd::Version>,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let began = Instant::now();
    let result = everything(&arguments);
    print_step_times(began);
    result
}

fn everything(arguments: &Arguments) -> Result<()> {
    let with_lints = !arguments.tests_only && arguments.containerd.is_none();
    if with_lints {
        lint::formatting()?;
    }
    setup::run(setup::Arguments { tests: false, bench: false })?;
    let build = || both(build_ebpf::run, build_ui::run).and_then(|_| build_tests());
    both(build, || setup::tools(setup::Arguments { tests: true, bench: false }))?;
    if arguments.containerd.is_some() {
        return end_to_end(arguments);
    }
    if with_lints {
        lint::all()?;
    }
    // Not in parallel with the end-to-end tests: even at idle priority, they would delay tests that measure time.
    let unit =
        || step("unit and property tests", nextest("default").args(["--filterset", "not package(warren-tests)"]));
    let simulate = |(name, seeds): (&str, u64)| {
        sim::run(sim::Arguments { seeds, first: 1, seed: None, scenario: Some(name.to_owned()) })
    };
    both(unit, || SEEDS.into_iter().try_for_each(simulate))?;
    step("unit tests of the web UI", node::command("npm")?.args(["test", "--silent"]))?;
    end_to_end(arguments)?;
    if arguments.all {
        fuzz::ingress()?;
        if with_lints {
            lint::documentation()?;
            lint::client()?;
        }
        kernels::test(kernels::select(&KERNELS)?, Architecture::HOST, true)?;
    }
    Ok(())
}

/// Runs the end-to-end tests. .config/nextest.toml says which of them are slow, and which run in parallel.
fn end_to_end(arguments: &Arguments) -> Result<()> {
    let mut tests = nextest("e2e");
    tests.args(["--filterset", "package(warren-tests)"]).env("PATH", node::path()?);
    if arguments.all {
        collector::build()?;
        tests.arg("--ignore-default-filter").env(upgrade::VARIABLE, upgrade::build(upgrade::LATEST_RELEASE)?);
    }
    if let Some(version) = arguments.containerd {
        tests.env("PATH", version.path()?);
    }
    step("end-to-end tests", &mut tests)
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs};

    use crate::run::workspace;

    #[test]
    fn tests_named_in_the_specification_exist() {
        let read =
            |file: &str| fs::read_to_string(workspace().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
        let specification = read("SPECIFICATION.md");
        let named: Vec<_> = specification.split('`').filter_map(|word| word.split_once(".rs::")).collect();
        assert!(named.len() > 10, "{named:?}");
        for (file, test) in named {
            let file = format!("{file}.rs");
            assert!(read(&file).contains(&format!("fn {test}(")), "{file} has no test {test}");
        }
        let table = specification.lines().filter(|line| line.starts_with("| ")).skip(1);
        for promise in table {
            let enforced = promise.rsplit('|').nth(1).unwrap_or_default();
            let is_named = ["::", "cargo xtask", "pending"].iter().any(|word| enforced.contains(word));
            assert!(is_named, "nothing is said to enforce {promise}");
        }
    }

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
