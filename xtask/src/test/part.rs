//! The checks that `cargo xtask test --all` adds.

use std::fmt;

use clap::ValueEnum;

use crate::setup::Purpose;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Part {
    /// The other end-to-end tests of each area, more seeds of the simulation, and the benchmark's unit tests.
    Features,
    /// Upgrades from earlier releases, which are built for that.
    Upgrade,
    /// The .deb and the .rpm, `cargo install`, the documentation, and a type check of the client for macOS.
    Packages,
    /// Outside test suites, Docker Compose, an OpenTelemetry Collector, accessibility, and a million fuzzed requests.
    Suites,
    /// The transcripts of the guides.
    Guides,
    /// Linux 5.10, 6.1, 6.12 and the kernel of Debian 13's backports, in QEMU.
    Kernels,
    /// The .deb on Debian 13 in QEMU: an upgrade, reboots, limits and confinement.
    Hosts,
    /// The packages under systemd, and the chart in a Kubernetes cluster of two nodes.
    Platforms,
    /// Long runs under load.
    Load,
}

impl Part {
    /// Returns which tools it needs.
    pub(super) fn purpose(self) -> Purpose {
        match self {
            Self::Upgrade | Self::Kernels => Purpose::Core,
            Self::Features | Self::Guides | Self::Hosts | Self::Platforms | Self::Load => Purpose::Features,
            Self::Packages | Self::Suites => Purpose::AllTests,
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
