//! Runs the soak test with its database, for any time and with any seed.

use anyhow::Result;

use crate::{
    build,
    run::{END_TO_END, nextest, step},
    setup::Purpose,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Duration of the run.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: u32,
    /// Seed that determines the faults and their order.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

pub(crate) fn run(Arguments { minutes, seed }: Arguments) -> Result<()> {
    build::tests(Purpose::Features, &END_TO_END)?;
    let mut test = nextest("soak");
    test.args(END_TO_END).args(["--no-capture", "soak::the_cluster_loses_no_row"]);
    test.env("WARREN_SOAK_MINUTES", minutes.to_string()).env("WARREN_SOAK_SEED", seed.to_string());
    step(&format!("soak test with seed {seed}"), &mut test)
}
