//! Installs what is missing, and builds the eBPF programs, the web UI and Warren, side by side where they can be.

use std::process::Command;

use anyhow::Result;

use crate::{
    build_ebpf, build_ui,
    run::{both, cargo, cargo_for_tests, step},
    setup::{self, Purpose},
};

/// The profile of the programs that users get.
pub(crate) const PACKAGED: &str = "packaged";

/// Makes a cargo command build these programs. Only they are linked: each takes minutes with [`PACKAGED`]. Their
/// dependencies have the same features as in a build of the whole workspace.
pub(crate) fn select(mut cargo: Command, profile: &str, programs: impl IntoIterator<Item = &'static str>) -> Command {
    // Not --quiet: the first build takes minutes.
    cargo.args(["build", "--locked", "--workspace", "--profile", profile]);
    cargo.args(programs.into_iter().flat_map(|program| ["--bin", program]));
    cargo
}

/// Builds the programs of `cargo xtask up`. Unless they are optimised, they are those of the tests.
pub(crate) fn demo(is_optimised: bool) -> Result<()> {
    let build = |program| match is_optimised {
        true => select(cargo(), "release", [program]),
        false => select(cargo_for_tests(), "dev", [program]),
    };
    let pages = || {
        if let Err(error) = build_ui::run() {
            println!("warning: continuing without building the web UI: {error:#}");
        }
        Ok(())
    };
    embedded(build("warren-ingress"), pages)?;
    step("building Warren", &mut build("warren"))
}

/// Builds all programs, and the tests that these arguments of cargo select. Installs their tools meanwhile.
pub(crate) fn tests(purpose: Purpose, selection: &[&str]) -> Result<()> {
    embedded(select(cargo_for_tests(), "dev", ["warren-ingress"]), build_ui::run)?;
    let build = || step("building", cargo_for_tests().args(["build", "--locked", "--bins"]).args(selection));
    both(build, || setup::tools(purpose)).map(drop)
}

/// Builds what the programs embed. The eBPF programs wait for downloads and often keep just one processor busy, so the
/// ingress, which embeds only the pages, is built beside them.
fn embedded(mut ingress: Command, pages: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    let with_protoc = || {
        setup::tools(Purpose::Build)?;
        pages()?;
        step("building the ingress", &mut ingress)
    };
    both(with_protoc, build_ebpf::run).map(drop)
}
