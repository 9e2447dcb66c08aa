//! Checks the dependencies against deny.toml and RustSec's advisories.

use std::process::Command;

use anyhow::Result;

use crate::{
    conda,
    run::{step, workspace},
};

pub(crate) fn run() -> Result<()> {
    let mut deny = Command::new(conda::CARGO_DENY.program()?);
    step("checking the dependencies", deny.current_dir(workspace()).args(["--locked", "--workspace", "check"]))
}
