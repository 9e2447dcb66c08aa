//! Benchmarks Warren against its alternatives.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::{
    build::{self, PACKAGED},
    build_ebpf, build_ui, kernels, node,
    run::{cargo, step, target},
    setup::{self, Purpose},
};

/// The benchmark, and the programs that it starts.
const PROGRAMS: [&str; 7] =
    ["warren", "warren-agent", "warren-bench", "warren-ingress", "warren-manager", "warren-server", "warren-shop"];

/// The section that needs the kernel's WireGuard, which this machine may lack.
const OVERLAYS: &str = "overlays";

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Any of containers, hundred, network, names, observe, probes, ingress, packets, raft, scale, apply, scrapes,
    /// agents, size, failover, updates, deployments, push, backup, ui, memory, sleep, export, search, datapath.
    /// Named sections are only printed; without any, all run, and their figures are written into
    /// docs/reference/benchmarks.md and README.md. The sections diagnosis and healthy run only by name, and overlays only
    /// alone, in QEMU.
    sections: Vec<String>,
    /// Write the saved figures of the last whole run into the docs, without building or measuring.
    #[arg(long, conflicts_with = "sections")]
    write_saved: bool,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let mut bench = Command::new(target().join(PACKAGED).join("warren-bench"));
    if arguments.write_saved {
        return step("writing the saved figures", bench.arg("--write-saved"));
    }

    setup::with_toolchains(Purpose::Features)?;
    build_ebpf::run()?;
    if arguments.sections.iter().any(|section| section == OVERLAYS) {
        ensure!(arguments.sections.len() == 1, "{OVERLAYS} is measured in QEMU: name no other section with it");
        return kernels::measure(OVERLAYS);
    }

    setup::bench()?;
    build_ui::run()?;
    step("building the programs as they are packaged", &mut build::select(cargo(), PACKAGED, PROGRAMS))?;
    step("measuring", bench.args(&arguments.sections).env("PATH", node::path()?))
}
