//! Runs the tiers, once their tests are built.

use std::{ffi::OsString, fs, ops::RangeInclusive};

use anyhow::Result;
use clap::ValueEnum as _;

use super::{
    all_of, lint,
    part::Part,
    report::Report,
    specification,
    tiers::{Tier, Tiers},
    unit,
};
use crate::{
    architecture::Architecture,
    collector, containerd, fuzz, hosts,
    kernels::{self, Depth},
    node, platforms,
    run::{ALL_TESTS, END_TO_END, both, find, step},
    sim, upgrade,
};

/// A scenario of the simulation, with seeds; docs/simulation.md says which injected bugs they find.
type Seeds = (&'static str, RangeInclusive<u64>);
const CORE_SEEDS: [Seeds; 3] = [("faults", 5..=5), ("deployments", 1..=1), ("data", 1..=1)];
const FEATURE_SEEDS: [Seeds; 6] = [
    ("faults", 1..=4),
    ("faults", 6..=6),
    ("deployments", 2..=2),
    ("data", 2..=2),
    ("restores", 1..=2),
    ("scaling", 2..=3),
];

/// The tests that `--area` and `--containerd` choose from.
const BOTH_TIERS: [Tier; 2] = [Tier::Core, Tier::Part(Part::Features)];

/// The kernels on which the core loads the eBPF programs: the oldest one, and that of Debian 13.
const CORE_KERNELS: [&str; 2] = ["5.10", "6.12"];

/// Which end-to-end tests get a second try.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Retries {
    #[default]
    None,
    /// Those that the [`specification`] does not cite.
    Uncited,
}

/// One run of end-to-end tests.
#[derive(Debug, Default)]
struct Run {
    filter: String,
    retries: Retries,
    environment: Vec<(&'static str, OsString)>,
}

pub(super) struct Runner<'a> {
    pub(super) tiers: &'a Tiers,
    pub(super) report: &'a mut Report,
    pub(super) with_lints: bool,
    /// Further arguments for nextest. With any, a part runs only its end-to-end tests.
    pub(super) nextest: &'a [String],
}

impl Runner<'_> {
    /// Runs the unit tests of Rust and of the web UI, beside the lints.
    pub(super) fn unit_tests(&mut self) -> Result<()> {
        let others = || {
            if self.with_lints {
                lint::all()?;
            }
            step("unit tests of the web UI", node::command("npm")?.args(["test", "--silent"]))
        };
        let selection = [&ALL_TESTS[..], &["--filterset", "not package(warren-tests)"]].concat();
        both(|| self.report.unit_tests("unit and property tests", &selection), others).map(drop)
    }

    pub(super) fn core(&mut self, retries: Retries) -> Result<()> {
        let run = Run { filter: self.tiers.filter(&[Tier::Core]), retries, ..Run::default() };
        // The simulation has its own clock, so a busy machine does not disturb it as it would the other tests.
        all_of([
            both(|| sim::run_seeds(&CORE_SEEDS), load_on_other_kernels).map(drop),
            self.end_to_end("end-to-end tests of the core", run),
        ])
    }

    /// Runs an area's tests of both tiers.
    pub(super) fn area(&mut self, area: &str) -> Result<()> {
        let filter = format!("{} & test(/^{area}::/)", self.tiers.filter(&BOTH_TIERS));
        self.end_to_end(&format!("end-to-end tests of {area}"), Run { filter, ..Run::default() })
    }

    pub(super) fn part(&mut self, part: Part) -> Result<()> {
        match part {
            Part::Upgrade => all_of(upgrade::RELEASES.map(|release| self.upgrade(release))),
            Part::Kernels => kernels::test(kernels::KERNELS.iter().collect(), Architecture::HOST, Depth::Short),
            Part::Hosts => hosts::test(self.nextest),
            Part::Platforms => platforms::test(self.nextest),
            _ if !self.nextest.is_empty() => self.tests_of(part),
            Part::Features => all_of([self.benchmark(), sim::run_seeds(&FEATURE_SEEDS), self.tests_of(part)]),
            Part::Suites => all_of([self.tests_of(part), fuzz::ingress()]),
            Part::Packages if self.with_lints => all_of([self.tests_of(part), lint::documentation(), lint::client()]),
            Part::Packages | Part::Guides | Part::Load => self.tests_of(part),
        }
    }

    fn tests_of(&mut self, part: Part) -> Result<()> {
        if part == Part::Suites {
            collector::build()?;
        }
        let filter = self.tiers.filter(&[Tier::Part(part)]);
        self.end_to_end(&format!("end-to-end tests of the part {part}"), Run { filter, ..Run::default() })
    }

    pub(super) fn upgrade(&mut self, release: &str) -> Result<()> {
        let mut filter = self.tiers.filter(&[Tier::Part(Part::Upgrade)]);
        if upgrade::needs_conversion(release) {
            filter = format!("({filter}) & test({})", upgrade::CONVERSION_TESTS);
        }
        let environment = vec![(upgrade::VARIABLE, upgrade::build(release)?.into())];
        self.end_to_end(&format!("upgrading from {release}"), Run { filter, environment, ..Run::default() })
    }

    pub(super) fn with_containerd(&mut self, version: containerd::Version, with_slow: bool) -> Result<()> {
        let mut tiers = Vec::from(BOTH_TIERS);
        let mut environment = vec![("PATH", version.path()?)];
        if with_slow {
            collector::build()?;
            tiers = Part::value_variants().iter().copied().map(Tier::Part).chain([Tier::Core]).collect();
            environment.push((upgrade::VARIABLE, upgrade::build(upgrade::LATEST_RELEASE)?.into()));
        }
        self.end_to_end("end-to-end tests", Run { filter: self.tiers.filter(&tiers), environment, ..Run::default() })
    }

    /// Tests and lints the benchmark, which the default run does not build.
    fn benchmark(&mut self) -> Result<()> {
        let selection = unit::select("bench")?;
        self.report.unit_tests("unit tests of the benchmark", &selection)?;
        if self.with_lints {
            lint::warnings(["test", "--no-run"].into_iter().chain(selection.iter().map(String::as_str)))?;
        }
        Ok(())
    }

    /// .config/nextest.toml says which tests run in parallel.
    fn end_to_end(&mut self, what: &str, run: Run) -> Result<()> {
        // The caller's `--filterset` narrows a default filter, but would widen another `--filterset`.
        let mut settings = format!("[profile.e2e]\ndefault-filter = '{}'\n", run.filter);
        if run.retries == Retries::Uncited {
            settings += &specification::retry_uncited()?;
        }
        let file = tempfile::NamedTempFile::new()?;
        fs::write(&file, settings)?;

        let path = node::path()?;
        self.report.run(what, "e2e", |tests| {
            tests.args(END_TO_END).arg(format!("--tool-config-file=xtask:{}", file.path().display()));
            tests.args(self.nextest).env("PATH", path).envs(run.environment);
        })
    }
}

fn load_on_other_kernels() -> Result<()> {
    if find("apt-get").is_none() {
        println!("==> the eBPF programs were not loaded on other kernels: fetching those needs apt");
        return Ok(());
    }
    kernels::test(kernels::select(&CORE_KERNELS)?, Architecture::HOST, Depth::Load)
}
