//! Builds the programs of an earlier release or commit, to test an upgrade from them.

use std::{
    fs,
    ops::Range,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};

use crate::{
    build_ebpf,
    run::{capture, cargo, step, target, workspace},
};

/// The commit of the latest release.
pub(crate) const LATEST_RELEASE: &str = "8b0f8f6b";
/// The commits of all releases.
pub(crate) const RELEASES: [&str; 6] = [LATEST_RELEASE, "e4a45f6c", "a7b61abe", "7c1a21c4", "7d7bbf7", "482b44c"];
/// In the name of each test that applies to the releases before the latest, whose programs do not run beside today's.
pub(crate) const CONVERSION_TESTS: &str = "::conversion::";
/// Environment variable that tells the tests where the earlier programs are.
pub(crate) const VARIABLE: &str = "WARREN_PREVIOUS";

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Git tag or commit to upgrade from; by default the latest release.
    #[arg(default_value = LATEST_RELEASE)]
    pub(crate) from: String,
}

fn git(directory: &Path) -> Command {
    let mut git = Command::new("git");
    git.current_dir(directory);
    git
}

/// Returns whether a tag or commit is from before the latest release.
pub(crate) fn needs_conversion(revision: &str) -> bool {
    // Git answers "no" with the exit code 1. For an unknown revision, the build fails with the cause.
    capture(git(&workspace()).args(["merge-base", "--is-ancestor", LATEST_RELEASE, revision])).is_err()
}

/// Builds the programs of a tag or commit, unless they exist, and returns their directory.
pub(crate) fn build(revision: &str) -> Result<PathBuf> {
    let commit = capture(git(&workspace()).args(["rev-parse", "--verify", &format!("{revision}^{{commit}}")]));
    let commit = commit.ok().with_context(|| format!("{revision} is neither a tag nor a commit of this clone"))?;
    let (previous, commit) = (target().join("previous"), commit.trim());
    let (sources, programs) = (previous.join("sources"), previous.join(commit));
    if programs.exists() {
        return Ok(programs);
    }
    if sources.exists() {
        fs::remove_dir_all(&sources)?;
    }
    capture(git(&workspace()).args(["clone", "--quiet", "--shared", "--no-checkout", "."]).arg(&sources))?;
    capture(git(&sources).args(["checkout", "--quiet", commit]))?;
    adopt_profile(&sources.join("Cargo.toml"))?;
    build_ebpf::build(&sources)?;
    let mut build = cargo();
    build.current_dir(&sources).args(["build", "--quiet", "--workspace", "--locked"]);
    // The first release has no ingress.
    let ingress =
        fs::read_to_string(sources.join("Cargo.lock"))?.contains("warren-ingress").then_some("warren-ingress");
    for program in ["warren", "warren-agent", "warren-manager"].into_iter().chain(ingress) {
        build.args(["--bin", program]);
    }
    build
        // Shares compiled dependencies with the current programs. Without debug assertions, Warren's own crates get other
        // file names than theirs.
        .env("CARGO_BUILD_BUILD_DIR", target())
        .env("CARGO_PROFILE_DEV_DEBUG_ASSERTIONS", "false")
        .env("CARGO_INCREMENTAL", "0")
        .env("CARGO_TARGET_DIR", sources.join("target"))
        .env_remove("WARREN_EBPF_OBJECT");
    step(&format!("building {revision}"), &mut build)?;
    fs::rename(sources.join("target/debug"), &programs)?;
    fs::remove_dir_all(sources)?;
    Ok(programs)
}

/// Gives another manifest of the workspace the current profile `dev`, so that both compile dependencies alike.
fn adopt_profile(manifest: &Path) -> Result<()> {
    let profile =
        |text: &str| -> Option<Range<usize>> { Some(text.find("[profile.dev]")?..text.find("[profile.release]")?) };
    let (current, mut other) = (fs::read_to_string(workspace().join("Cargo.toml"))?, fs::read_to_string(manifest)?);
    if let Some((wanted, replaced)) = profile(&current).zip(profile(&other)) {
        other.replace_range(replaced, &current[wanted]);
    }
    Ok(fs::write(manifest, other)?)
}
