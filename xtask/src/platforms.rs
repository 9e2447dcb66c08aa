//! Tests the packages under systemd and in Kubernetes.

use anyhow::Result;

use crate::{
    architecture::Architecture,
    build, dist,
    run::{END_TO_END, nextest, step},
    setup::{self, Purpose},
};

pub(crate) const TESTS: &str = "install::platforms::";

pub(crate) fn run() -> Result<()> {
    build::tests(Purpose::Features, &END_TO_END)?;
    test(&[])
}

/// Tests the programs that have been built, with further arguments for nextest.
pub(crate) fn test(arguments: &[String]) -> Result<()> {
    setup::platforms()?;
    dist::run(dist::Arguments { profile: "dev".to_owned(), no_build: true, target: Architecture::HOST, tag: None })?;
    // One after the other: each agent sees all containers of the machine.
    let tests = ["--test-threads", "1", "--run-ignored", "only", "--filterset", &format!("test({TESTS})")];
    step("systemd and Kubernetes", nextest("e2e").args(END_TO_END).args(tests).args(arguments))
}
