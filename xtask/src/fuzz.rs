//! Runs the fuzz tests: all parsers of untrusted data with malformed inputs.

use std::process::Command;

use anyhow::Result;

use crate::{
    run::{nextest, step},
    setup::{self, Purpose},
};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Number of inputs for each parser.
    #[arg(long, default_value_t = INPUTS)]
    inputs: u64,
}

const INPUTS: u64 = 1_000_000;

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    setup::tools(Purpose::UnitTests)?;
    step(&format!("giving each parser {} inputs", arguments.inputs), &mut tests("arbitrary_input", arguments.inputs))
}

/// Fuzzes only the ingress's HTTP server, from the parser to the container: anybody on the internet can reach it.
pub(crate) fn ingress() -> Result<()> {
    let mut test = tests("server::tests::arbitrary_input", INPUTS);
    step(&format!("giving the ingress {INPUTS} requests"), test.args(["--filterset", "package(warren-ingress)"]))
}

/// Returns the command that runs the tests whose names contain `name`, each with this many inputs.
fn tests(name: &str, inputs: u64) -> Command {
    let mut tests = nextest("fuzz");
    tests.arg(name).env("WARREN_FUZZ_INPUTS", inputs.to_string());
    tests
}
