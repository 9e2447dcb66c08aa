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
    let mut demo = Command::new(target().join("debug/warren-scenario"));
    if let Some(directory) = arguments.serve {
        demo.args(["3", "serve.ts"]).env("UI_ASSETS", absolute(directory)?);
    } else {
        install_missing(&[("pngquant", "pngquant")])?;
        demo.args(["3", "screenshots.ts"]).arg(absolute(target())?.join("screenshots"));
        demo.arg(workspace().join("docs/images/ui.png"));
    }
    // The demo receives Ctrl-C too, and needs time to remove its cluster.
    ctrlc::set_handler(|| ()).context("signals cannot be handled")?;
    step("running the demo", demo.env("PATH", node::path()?))
}
