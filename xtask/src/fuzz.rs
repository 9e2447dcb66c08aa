//! Runs the fuzz tests: all parsers of untrusted data with malformed inputs.

use anyhow::Result;

use crate::run::{nextest, step};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Number of inputs for each parser.
    #[arg(long, default_value_t = 1_000_000)]
    inputs: u64,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let mut tests = nextest();
    tests.args(["--retries", "0", "arbitrary_input"]).env("WARREN_FUZZ_INPUTS", arguments.inputs.to_string());
    step(&format!("giving each parser {} inputs", arguments.inputs), &mut tests)
}
