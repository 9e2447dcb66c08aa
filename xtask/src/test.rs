//! Runs all checks that a change must pass before it is merged.

#[cfg(test)]
mod imports;
mod lint;
mod part;
mod report;
mod runner;
mod specification;
mod tiers;
mod unit;

use std::{fs, time::Instant};

use anyhow::{Result, ensure};
use clap::{ArgGroup, ValueEnum as _, builder::PossibleValuesParser};

use crate::{
    build, build_ebpf, containerd,
    run::{ALL_TESTS, END_TO_END, print_step_times, toolchain, workspace},
    setup::{self, Purpose},
};
use part::Part;
use report::Report;
use runner::{Retries, Runner};
use tiers::Tiers;

#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("selection").conflicts_with_all(["all", "containerd"])))]
pub(crate) struct Arguments {
    /// Run only the tests, without formatting and lints.
    #[arg(long)]
    tests_only: bool,
    /// Also run every --part, and retry no test.
    #[arg(long)]
    all: bool,
    /// Run only this part of --all; may be repeated.
    #[arg(long = "part", value_name = "PART", group = "selection")]
    parts: Vec<Part>,
    /// Run only this area's end-to-end tests, of the core and of the part `features`.
    #[arg(long, value_name = "NAME", group = "selection", value_parser = PossibleValuesParser::new(areas()))]
    area: Option<String>,
    /// Run only the unit tests of this crate, like `manager`.
    #[arg(long, value_name = "CRATE", group = "selection")]
    unit: Option<String>,
    /// Run only the end-to-end tests, with this version of containerd instead of the machine's.
    #[arg(long, value_name = "VERSION")]
    containerd: Option<containerd::Version>,
    /// Arguments for `cargo nextest run`, like a word of a test's name, or `--stress-count 20`.
    #[arg(last = true, requires = "selection")]
    nextest: Vec<String>,
}

/// What a run consists of, unless it has only one crate's unit tests.
#[derive(Clone, Copy, Debug)]
enum Selection<'a> {
    Default,
    All,
    Parts(&'a [Part]),
    Area(&'a str),
    Containerd { version: containerd::Version, with_slow: bool },
}

impl Arguments {
    fn selection(&self) -> Selection<'_> {
        match self {
            Self { containerd: Some(version), all, .. } => Selection::Containerd { version: *version, with_slow: *all },
            Self { area: Some(area), .. } => Selection::Area(area),
            Self { all: true, .. } => Selection::All,
            Self { parts, .. } if !parts.is_empty() => Selection::Parts(parts),
            _ => Selection::Default,
        }
    }
}

impl Selection<'_> {
    fn has_lints(self) -> bool {
        matches!(self, Self::Default | Self::All | Self::Parts(_))
    }

    fn build(self) -> Result<()> {
        let (purpose, tests) = match self {
            Self::Default => (Purpose::Core, ALL_TESTS),
            Self::All => (Purpose::AllTests, ALL_TESTS),
            Self::Parts(parts) => (parts.iter().map(|part| part.purpose()).fold(Purpose::Core, Ord::max), END_TO_END),
            Self::Area(_) | Self::Containerd { with_slow: false, .. } => (Purpose::Features, END_TO_END),
            Self::Containerd { with_slow: true, .. } => (Purpose::AllTests, END_TO_END),
        };
        build::tests(purpose, &tests)
    }

    fn run(self, mut runner: Runner<'_>) -> Result<()> {
        match self {
            Self::Default => runner.unit_tests().and_then(|()| runner.core(Retries::Uncited)),
            Self::All => {
                runner.unit_tests()?;
                all_of([runner.core(Retries::None), Self::Parts(Part::value_variants()).run(runner)])
            }
            Self::Parts(parts) => all_of(parts.iter().map(|part| runner.part(*part))),
            Self::Area(area) => runner.area(area),
            Self::Containerd { version, with_slow } => runner.with_containerd(version, with_slow),
        }
    }
}

/// Fails with all errors, so that one does not hide the later ones.
fn all_of(outcomes: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let failures: Vec<_> = outcomes.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\nerror: "));
    Ok(())
}

/// Returns the folders of the end-to-end tests.
fn areas() -> Vec<String> {
    let entries = fs::read_dir(workspace().join("tests/tests")).into_iter().flatten().flatten();
    let mut areas: Vec<_> = entries
        .filter(|entry| entry.path().is_dir())
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    areas.sort();
    areas
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let began = Instant::now();
    let mut report = Report::default();
    if let Some(name) = &arguments.unit {
        let selection = unit::select(name)?;
        setup::tools(Purpose::UnitTests)?;
        build_ebpf::run()?;
        return report.unit_tests(&format!("unit tests of {name}"), &[selection, arguments.nextest].concat());
    }

    ensure!(
        arguments.nextest.is_empty() || !arguments.parts.contains(&Part::Kernels),
        "the part kernels does not use nextest"
    );
    ensure!(rustix::process::geteuid().is_root(), "the end-to-end tests need root; plain `cargo test` does not");

    let (selection, nextest) = (arguments.selection(), &arguments.nextest);
    let with_lints = selection.has_lints() && !arguments.tests_only && nextest.is_empty();
    if with_lints {
        lint::formatting()?;
    }
    selection.build()?;
    let tiers = Tiers::read()?;
    let outcome = selection.run(Runner { tiers: &tiers, report: &mut report, with_lints, nextest });

    report.print();
    print_step_times(began);
    if with_lints && !toolchain::lints() {
        println!("==> the Rust code was not linted: that needs Rust {}", toolchain::LINTING_RELEASE);
    }
    if matches!(selection, Selection::Default) {
        tiers.print_rest();
    }
    outcome
}

/// Tests an upgrade from a tag or commit.
pub(crate) fn upgrade(from: &str) -> Result<()> {
    Selection::Parts(&[Part::Upgrade]).build()?;
    Runner { tiers: &Tiers::read()?, report: &mut Report::default(), with_lints: false, nextest: &[] }.upgrade(from)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn all_end_to_end_tests_are_compiled() {
        let mut directories = vec![workspace().join("tests/tests")];
        while let Some(directory) = directories.pop() {
            let parents = [directory.join("main.rs"), directory.join("mod.rs"), directory.with_extension("rs")];
            let parent = parents.iter().find_map(|file| fs::read_to_string(file).ok()).unwrap_or_default();
            for path in fs::read_dir(&directory).expect("readable").map(|entry| entry.expect("readable").path()) {
                let is_module =
                    path.extension().is_some_and(|extension| extension == "rs") || path.join("mod.rs").exists();
                if is_module && !parents.contains(&path) {
                    let declaration = format!("mod {};", path.file_stem().expect("a name").display());
                    let is_declared = parent.lines().any(|line| line.trim_start_matches("pub(crate) ") == declaration);
                    assert!(is_declared, "no module declares {}", path.display());
                }
                directories.extend(path.is_dir().then_some(path));
            }
        }
    }

    #[test]
    fn each_part_runs_nightly() {
        let workflow = fs::read_to_string(workspace().join(".github/workflows/nightly.yml")).expect("readable");
        let parts: Vec<_> = Part::value_variants().iter().map(Part::to_string).collect();
        assert!(workflow.contains(&format!("part: [{}]", parts.join(", "))), "{parts:?}");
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
