//! Runs the tiers, once their tests are built.

use std::ops::RangeInclusive;

use anyhow::Result;
use clap::ValueEnum as _;

use super::{
    lint,
    part::Part,
    report::Report,
    specification,
    tiers::{Tier, Tiers},
    unit,
};
use crate::{
    architecture::Architecture,
    collector, containerd, fuzz, kernels, node,
    run::{ALL_TESTS, END_TO_END, both, step},
    sim, upgrade,
};

/// A scenario of the simulation, with seeds; docs/simulation.md says which injected bugs they find.
type Seeds = (&'static str, RangeInclusive<u64>);
const CORE_SEEDS: [Seeds; 3] = [("faults", 5..=5), ("deployments", 1..=1), ("data", 1..=1)];
const FEATURE_SEEDS: [Seeds; 4] = [("faults", 1..=4), ("faults", 6..=6), ("deployments", 2..=2), ("data", 2..=2)];

/// The tests that `--area` and `--containerd` choose from.
const BOTH_TIERS: [Tier; 2] = [Tier::Core, Tier::Part(Part::Features)];

/// The kernels to boot. 6.12 is omitted because it has problems in the emulation; see CONTRIBUTING.md.
const KERNELS: [&str; 2] = ["5.10", "6.1"];

pub(super) struct Runner<'a> {
    pub(super) tiers: &'a Tiers,
    pub(super) report: &'a mut Report,
    pub(super) with_lints: bool,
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

    pub(super) fn core(&mut self, may_retry: bool) -> Result<()> {
        let retries = may_retry.then(specification::retry_uncited).transpose()?;
        let filter = self.tiers.filter(&[Tier::Core]);
        sim::run_seeds(&CORE_SEEDS).and(self.end_to_end("end-to-end tests of the core", &filter, retries.as_slice()))
    }

    /// Runs an area's tests of both tiers, with further `arguments` for nextest.
    pub(super) fn area(&mut self, area: &str, arguments: &[String]) -> Result<()> {
        let filter = format!("{} & test(/^{area}::/)", self.tiers.filter(&BOTH_TIERS));
        self.end_to_end(&format!("end-to-end tests of {area}"), &filter, arguments)
    }

    /// Runs only the end-to-end tests of a part, with further `arguments` for nextest.
    pub(super) fn tests_of(&mut self, part: Part, arguments: &[String]) -> Result<()> {
        let filter = self.tiers.filter(&[Tier::Part(part)]);
        if part == Part::Suites {
            collector::build()?;
        }
        if part == Part::Upgrade {
            let filter = format!("{filter} | test({})", upgrade::TESTS);
            return upgrade::TESTED_RELEASES.into_iter().try_for_each(|release| {
                let programs = upgrade::build(release)?;
                self.report.run(&format!("upgrading from {release}"), "e2e", |tests| {
                    tests
                        .args(END_TO_END)
                        .args(["--filterset", &filter])
                        .args(arguments)
                        .env(upgrade::VARIABLE, programs);
                })
            });
        }
        self.end_to_end(&format!("end-to-end tests of the part {part}"), &filter, arguments)
    }

    pub(super) fn part(&mut self, part: Part) -> Result<()> {
        match part {
            Part::Features => self.benchmark().and(sim::run_seeds(&FEATURE_SEEDS)).and(self.tests_of(part, &[])),
            Part::Kernels => kernels::test(kernels::select(&KERNELS)?, Architecture::HOST, true),
            Part::Suites => self.tests_of(part, &[]).and(fuzz::ingress()),
            Part::Packages if self.with_lints => {
                self.tests_of(part, &[]).and(lint::documentation()).and(lint::client())
            }
            Part::Packages | Part::Upgrade | Part::Guides | Part::Load => self.tests_of(part, &[]),
        }
    }

    pub(super) fn with_containerd(&mut self, version: containerd::Version, with_slow: bool) -> Result<()> {
        let mut tiers = Vec::from(BOTH_TIERS);
        let mut environment = vec![("PATH", version.path()?)];
        if with_slow {
            collector::build()?;
            tiers = Part::value_variants().iter().copied().map(Tier::Part).chain([Tier::Core]).collect();
            environment.push((upgrade::VARIABLE, upgrade::build(upgrade::LATEST_RELEASE)?.into()));
        }
        self.report.run("end-to-end tests", "e2e", |tests| {
            tests.args(END_TO_END).args(["--filterset", &self.tiers.filter(&tiers)]).envs(environment);
        })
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
    fn end_to_end(&mut self, what: &str, filter: &str, arguments: &[String]) -> Result<()> {
        let path = node::path()?;
        self.report.run(what, "e2e", |tests| {
            tests.args(END_TO_END).args(["--filterset", filter]).args(arguments).env("PATH", path);
        })
    }
}
