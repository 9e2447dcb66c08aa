//! The slow checks that `cargo xtask test --all` adds. No part repeats the default set or another part.

use anyhow::Result;

use super::{lint, report::Report};
use crate::{architecture::Architecture, collector, fuzz, kernels, node, upgrade};

/// The kernels to boot. 6.12 is omitted because it has problems in the emulation; see CONTRIBUTING.md.
const KERNELS: [&str; 2] = ["5.10", "6.1"];

// Filters among the end-to-end tests that .config/nextest.toml leaves out by default. All others are in `Part::Load`.
const UPGRADE: &str = "test(/^upgrade::/)";
const PACKAGES: &str = "test(/^packages::/)";
const GUIDES: &str = "test(/^manual::/)";
const SUITES: &str =
    "test(/^collector::/) | test(/^compose::differential::/) | test(/^framing::/) | test(/^suites::/) | test(/^ui::/)";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Part {
    /// Upgrades from earlier releases, which are built for that.
    Upgrade,
    /// The .deb and the .rpm, `cargo install`, the documentation, and a type check of the client for macOS.
    Packages,
    /// Outside test suites, Docker Compose, an OpenTelemetry Collector, accessibility, and a million fuzzed requests.
    Suites,
    /// The transcripts of the guides.
    Guides,
    /// Linux 5.10 and 6.1 in QEMU.
    Kernels,
    /// Long runs under load.
    Load,
}

impl Part {
    /// Runs it. The tests must have been built.
    pub(super) fn run(self, with_lints: bool, report: &mut Report) -> Result<()> {
        match self {
            Self::Upgrade => upgrade::TESTED_RELEASES.into_iter().try_for_each(|release| {
                let programs = upgrade::build(release)?;
                report.run(&format!("upgrading from {release}"), "e2e", |tests| upgrade::select(tests, &programs))
            }),
            Self::Packages => {
                slow_tests("packages", PACKAGES, report)?;
                if with_lints {
                    lint::documentation()?;
                    lint::client()?;
                }
                Ok(())
            }
            Self::Suites => {
                collector::build()?;
                slow_tests("outside test suites", SUITES, report)?;
                fuzz::ingress()
            }
            Self::Guides => slow_tests("transcripts of the guides", GUIDES, report),
            Self::Kernels => kernels::test(kernels::select(&KERNELS)?, Architecture::HOST, true),
            Self::Load => slow_tests(
                "long runs under load",
                &format!("not ({UPGRADE} | {PACKAGES} | {SUITES} | {GUIDES})"),
                report,
            ),
        }
    }
}

fn slow_tests(what: &str, filter: &str, report: &mut Report) -> Result<()> {
    let filter = format!("package(warren-tests) & not default() & ({filter})");
    let path = node::path()?;
    report.run(what, "e2e", |tests| {
        tests.args(["--ignore-default-filter", "--filterset", &filter]).env("PATH", path);
    })
}
