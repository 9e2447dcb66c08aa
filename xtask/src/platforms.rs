//! Tests the packages under systemd and in Kubernetes.

use anyhow::Result;

use crate::{
    architecture::Architecture,
    build_ebpf, build_ui, dist,
    run::{build_tests, nextest, step},
    setup,
};

pub(crate) fn run() -> Result<()> {
    setup::run(setup::Arguments { tests: true, bench: false })?;
    setup::platforms()?;
    build_ebpf::run()?;
    build_ui::run()?;
    build_tests()?;
    dist::run(dist::Arguments { profile: "dev".to_owned(), no_build: true, target: Architecture::HOST })?;
    // One after the other: each agent sees all containers of the machine.
    let tests = ["--test-threads", "1", "--run-ignored", "only", "platforms::"];
    step("systemd and Kubernetes", nextest("e2e").args(tests))
}
