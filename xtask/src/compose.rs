//! Checks `warren compose` against a folder of Compose projects. None of them is built or run.

use std::path::PathBuf;

use anyhow::{Context as _, Result};

use crate::{
    build_ebpf,
    run::{build_tests, nextest, step},
    setup,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Folder with a directory for each project: compose.yaml, expected.json and optionally binds.json.
    folder: PathBuf,
}

pub(crate) fn run(Arguments { folder }: Arguments) -> Result<()> {
    let folder = folder.canonicalize().with_context(|| format!("cannot open {}", folder.display()))?;
    setup::run(setup::Arguments { tests: true, bench: false })?;
    build_ebpf::run()?;
    build_tests()?;
    let mut test = nextest("soak");
    test.args(["--no-capture", "--run-ignored", "only", "compose_corpus::"]).env("WARREN_COMPOSE_CORPUS", folder);
    step("Compose projects", &mut test)
}
