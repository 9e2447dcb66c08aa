//! Checks `warren compose` against a folder of Compose projects. None of them is built or run.

use std::path::PathBuf;

use anyhow::{Context as _, Result};

use crate::{
    build,
    run::{END_TO_END, nextest, step},
    setup::Purpose,
};

pub(crate) const TESTS: &str = "compose::corpus::";

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Folder with a directory for each project: compose.yaml, expected.json and optionally binds.json.
    folder: PathBuf,
}

pub(crate) fn run(Arguments { folder }: Arguments) -> Result<()> {
    let folder = folder.canonicalize().with_context(|| format!("cannot open {}", folder.display()))?;
    build::tests(Purpose::Features, &END_TO_END)?;
    let mut test = nextest("soak");
    test.args(END_TO_END).args(["--no-capture", "--run-ignored", "only", TESTS]).env("WARREN_COMPOSE_CORPUS", folder);
    step("Compose projects", &mut test)
}
