//! Runs the simulation of the control plane.

use std::{ops::RangeInclusive, process::Command};

use anyhow::Result;

use crate::{
    run::{both, cargo_for_tests, step, target},
    setup::{self, Purpose},
};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Number of seeds to run.
    #[arg(long, default_value_t = 20)]
    seeds: u64,
    /// First seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Run only this seed, and print each step.
    #[arg(long)]
    seed: Option<u64>,
    /// Run only this scenario: faults, deployments, data, restores or scaling [default: all, or faults with --seed].
    #[arg(long)]
    scenario: Option<String>,
}

/// From this many seeds on, an optimised build of the simulation saves more run time than it adds to the build.
const MANY: u64 = 30;

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    setup::tools(Purpose::Compile)?;
    let mut build = cargo_for_tests();
    build.args(["build", "--quiet", "--workspace", "--bin", "warren-sim", "--locked"]);
    if arguments.seed.is_none() && arguments.seeds >= MANY {
        for package in ["warren-manager", "warren-proto", "warren-raft", "warren-sim"] {
            build.args(["--config", &format!("profile.dev.package.{package}.opt-level=1")]);
        }
    }
    step("building the simulation", &mut build)?;
    let mut sim = Command::new(target().join("debug/warren-sim"));
    sim.args(arguments.scenario.map(|scenario| format!("--scenario={scenario}")));
    match arguments.seed {
        Some(seed) => sim.args(["--seed", &seed.to_string()]),
        None => sim.args(["--quiet", "--seeds", &arguments.seeds.to_string(), "--first", &arguments.first.to_string()]),
    };
    step("simulating the control plane", &mut sim)
}

/// Runs these scenarios side by side, each with its seeds. The simulation must have been built.
pub(crate) fn run_seeds(scenarios: &[(&str, RangeInclusive<u64>)]) -> Result<()> {
    let Some(((scenario, seeds), others)) = scenarios.split_first() else { return Ok(()) };
    let first = seeds.start().to_string();
    let mut sim = Command::new(target().join("debug/warren-sim"));
    sim.args(["--quiet", "--scenario", scenario, "--first", &first, "--seeds", &seeds.clone().count().to_string()]);
    both(|| step(&format!("simulating {scenario} from seed {first}"), &mut sim), || run_seeds(others)).map(drop)
}
