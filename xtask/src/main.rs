//! Development tasks. `cargo xtask up` runs Warren, `cargo xtask test` tests it; both install what the machine
//! needs.

mod architecture;
mod bench;
mod build;
mod build_ebpf;
mod build_ui;
mod collector;
mod compose;
mod conda;
mod containerd;
mod debian;
mod deny;
mod dist;
mod drivers;
mod fuzz;
mod hosts;
mod kernels;
mod mixin;
mod network;
mod node;
mod platforms;
mod run;
mod screenshots;
mod setup;
mod sim;
mod soak;
mod system;
mod test;
mod up;
mod upgrade;

use std::process::ExitCode;

use clap::Parser;

#[derive(Debug, Parser)]
#[command(name = "cargo xtask", about, args_override_self = true)]
enum Command {
    /// Install missing tools: containerd, runc, protoc, the eBPF toolchain, Node. Safe to run again.
    Setup(setup::Arguments),
    /// Build the eBPF programs that the agent embeds.
    BuildEbpf,
    /// Build the pages of the web UI that `warren` embeds.
    BuildUi,
    /// Run a manager, an agent and a demo on this machine until Ctrl-C.
    Up(up::Arguments),
    /// Run the checks of CI: lints, unit tests, a short simulation, and the core of the end-to-end tests.
    Test(test::Arguments),
    /// Simulate managers, agents and operators with random faults. A seed determines each run.
    Sim(sim::Arguments),
    /// Test a cluster of real processes under load with random faults, for an hour.
    Soak(soak::Arguments),
    /// Test each parser of untrusted data with a million malformed inputs.
    Fuzz(fuzz::Arguments),
    /// Test in QEMU with other kernels: the eBPF programs, cgroup v2, WireGuard and NFS.
    Kernels(kernels::Arguments),
    /// Test the packages under systemd and in a Kubernetes cluster. Needs micromamba.
    Platforms,
    /// Test an upgrade of a running cluster from an earlier release or commit.
    Upgrade(upgrade::Arguments),
    /// Read and plan a folder of Compose projects, without running them.
    Compose(compose::Arguments),
    /// Check the dependencies for advisories, licences and bans.
    Deny,
    /// Render dashboards and alerts from deploy/mixin.
    Mixin,
    /// Build packages: an archive, a .deb, an .rpm, the agent's container image and its Helm chart.
    Dist(dist::Arguments),
    /// Build the .deb, and install or upgrade it on this machine.
    Install(dist::Arguments),
    /// Run a demo shop on three nodes for five minutes, then break a small site, and take screenshots of the web UI.
    Screenshots(screenshots::Arguments),
    /// Benchmark Warren against its alternatives.
    Bench(bench::Arguments),
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Setup(arguments) => setup::run(arguments),
        Command::BuildEbpf => build_ebpf::run(),
        Command::BuildUi => build_ui::run(),
        Command::Up(arguments) => up::run(arguments),
        Command::Test(arguments) => test::run(arguments),
        Command::Sim(arguments) => sim::run(arguments),
        Command::Soak(arguments) => soak::run(arguments),
        Command::Fuzz(arguments) => fuzz::run(arguments),
        Command::Kernels(arguments) => kernels::run(arguments),
        Command::Platforms => platforms::run(),
        Command::Upgrade(arguments) => test::upgrade(&arguments.from),
        Command::Compose(arguments) => compose::run(arguments),
        Command::Deny => deny::run(),
        Command::Mixin => mixin::run(),
        Command::Dist(arguments) => dist::run(arguments),
        Command::Install(arguments) => dist::install(arguments),
        Command::Screenshots(arguments) => screenshots::run(arguments),
        Command::Bench(arguments) => bench::run(arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
