//! Runs the demo shop on a cluster of three nodes, and takes screenshots of the web UI or serves it.

use std::{
    path::{PathBuf, absolute},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};

use crate::{
    build, node,
    run::{END_TO_END, install_missing, step, target, workspace},
    setup::Purpose,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Take no screenshots, and serve the pages in this directory until Ctrl-C. `cargo xtask build-ui` writes target/ui.
    #[arg(long, value_name = "DIRECTORY")]
    serve: Option<PathBuf>,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "this must run as root: it runs containers and loads BPF programs");
    build::tests(Purpose::Features, &END_TO_END)?;
    // A scenario receives Ctrl-C too, and needs time to remove its cluster.
    ctrlc::set_handler(|| ()).context("signals cannot be handled")?;
    if let Some(directory) = arguments.serve {
        return step("running the demo", scenario(3, "serve.ts")?.env("UI_ASSETS", absolute(directory)?));
    }

    install_missing(&[("pngquant", "pngquant")])?;
    let (all, docs) = (absolute(target())?.join("screenshots"), workspace().join("docs/images"));
    step("running the demo", scenario(3, "screenshots.ts")?.args([&all, &docs.join("ui.png")]))?;
    step("breaking a site", scenario(1, "outage-screenshots.ts")?.args([&all, &docs.join("ui-outage.png")]))
}

/// Returns the command that runs a script of ui/tests on a cluster of its own.
fn scenario(nodes: u8, script: &str) -> Result<Command> {
    let mut command = Command::new(target().join("debug/warren-scenario"));
    command.args([&nodes.to_string(), script]).env("PATH", node::path()?);
    Ok(command)
}
