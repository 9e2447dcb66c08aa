//! Runs all checks that a change must pass before it is merged.

#[cfg(test)]
mod imports;

use std::{panic::resume_unwind, thread, time::Instant};

use anyhow::Result;

use crate::{
    build_ebpf, fuzz, kernels,
    run::{build_tests, cargo, nextest, print_step_times, step, workspace},
    setup, sim, upgrade,
};

/// Number of seeds to simulate. Of the injected bugs in docs/simulation.md, the first six seeds find at least four.
/// `cargo xtask sim` runs more.
const SEEDS: u64 = 6;
/// The kernels to boot. 6.12 is omitted because it has problems in the emulation; see CONTRIBUTING.md.
const KERNELS: [&str; 2] = ["5.10", "6.1"];

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Run only the tests, without formatting, lints and documentation.
    #[arg(long)]
    tests_only: bool,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let began = Instant::now();
    let result = everything(arguments);
    print_step_times(began);
    result
}

fn everything(arguments: Arguments) -> Result<()> {
    setup::run(setup::Arguments { tests: false, bench: false })?;
    // The tools of the tests are installed while the compiler runs.
    let (kernels, previous) = thread::scope(|scope| {
        let installing = scope.spawn(|| {
            setup::run(setup::Arguments { tests: true, bench: false })?;
            // An error is reported last: the other tests need no kernels.
            anyhow::Ok(kernels::select(&KERNELS).and_then(kernels::fetch))
        });
        build_ebpf::run()?;
        if !arguments.tests_only {
            lint()?;
        }
        let previous = upgrade::latest_release().map(|release| upgrade::build(&release)).transpose()?;
        build_tests()?;
        anyhow::Ok((installing.join().unwrap_or_else(|panic| resume_unwind(panic))?, previous))
    })?;
    step("unit and property tests", nextest().args(["--filterset", "not package(warren-tests)"]))?;
    // Not in parallel with the end-to-end tests: even at idle priority, fuzzing and simulation delay timing tests.
    thread::scope(|scope| {
        let fuzzing = scope.spawn(fuzz::ingress);
        sim::run(sim::Arguments { seeds: SEEDS, first: 1, seed: None })?;
        fuzzing.join().unwrap_or_else(|panic| resume_unwind(panic))
    })?;
    // .config/nextest.toml defines which tests run in parallel.
    let end_to_end = ["--profile", "e2e", "--filterset", "package(warren-tests) & kind(test)"];
    step("end-to-end tests", nextest().args(end_to_end).envs(previous.map(|programs| (upgrade::VARIABLE, programs))))?;
    kernels::test(kernels?, true)
}

/// Checks formatting, lints and documentation.
fn lint() -> Result<()> {
    step("formatting", cargo().args(["fmt", "--all", "--check"]))?;
    step(
        "lints",
        cargo().args(["clippy", "--quiet", "--workspace", "--all-targets", "--locked", "--", "--deny", "warnings"]),
    )?;
    step(
        "lints of the kernel programs",
        cargo()
            .args(["clippy", "--quiet", "--profile", "ebpf", "--package", "warren-agent-ebpf", "--locked"])
            .args(["--bin", build_ebpf::BINARY, "--features", "programs", "--", "--deny", "warnings"])
            // The programs use unstable features. For lints, the stable compiler with this machine as the target is
            // sufficient.
            .env("RUSTC_BOOTSTRAP", "1")
            .env("CARGO_TARGET_DIR", workspace().join("target/ebpf-lints")),
    )?;
    step(
        "documentation",
        cargo()
            .args(["doc", "--quiet", "--workspace", "--no-deps", "--locked", "--document-private-items"])
            .env("RUSTDOCFLAGS", "--deny warnings"),
    )
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs};

    use super::workspace;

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
