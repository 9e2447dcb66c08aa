//! Benchmarks Warren against its alternatives.

use anyhow::Result;

use crate::{
    build_ebpf, build_ui, node,
    run::{PACKAGED, build, cargo, step, target},
    setup,
};

/// The benchmark, and the programs that it starts.
const PROGRAMS: [&str; 7] =
    ["warren", "warren-agent", "warren-bench", "warren-ingress", "warren-manager", "warren-server", "warren-shop"];

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Any of containers, hundred, network, names, observe, probes, ingress, packets, raft, scale, apply, scrapes,
    /// agents, failover, updates, deployments, push, backup, ui, memory.
    sections: Vec<String>,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    setup::run(setup::Arguments { tests: true, bench: true })?;
    build_ebpf::run()?;
    build_ui::run()?;
    // Not --quiet: the first optimised build takes many minutes.
    step("building the programs as they are packaged", &mut build(cargo(), PACKAGED, PROGRAMS))?;
    let bench = target().join(PACKAGED).join("warren-bench");
    step("measuring", std::process::Command::new(bench).args(&arguments.sections).env("PATH", node::path()?))
}
