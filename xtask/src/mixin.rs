//! Renders the Prometheus rules and Grafana dashboards from the mixin.

use std::process::Command;

use anyhow::Result;

use crate::{
    run::{step, workspace},
    setup,
};

pub(crate) fn run() -> Result<()> {
    setup::program(&setup::JSONNET)?;
    step("rendering deploy/mixin", Command::new("python3").arg(workspace().join("deploy/mixin/render.py")))
}
