//! Builds the pages of the web UI where the build of `warren` expects them.

use std::fs;

use anyhow::{Context as _, Result};

use crate::{
    node,
    run::{step, target, workspace},
};

pub(crate) fn run() -> Result<()> {
    node::setup()?;
    install_packages()?;
    step("building the web UI", node::command("node")?.arg("build.mjs").arg(workspace().join(target()).join("ui")))
}

/// Installs the locked npm packages, unless that has been done for the same lock file.
fn install_packages() -> Result<()> {
    let lock = fs::read(workspace().join("ui/package-lock.json")).context("reading ui/package-lock.json")?;
    let installed = workspace().join("ui/node_modules/.installed-lock.json");
    if fs::read(&installed).is_ok_and(|installed| installed == lock) {
        return Ok(());
    }
    // This often runs as root, and no package needs its install script.
    let install = ["ci", "--ignore-scripts", "--include=dev", "--no-audit", "--no-fund"];
    step("fetching the web UI's packages", node::command("npm")?.args(install))?;
    Ok(fs::write(installed, lock)?)
}
