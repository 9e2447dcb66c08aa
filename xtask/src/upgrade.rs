//! Tests an upgrade from the programs of an earlier release or commit.

use std::{fs, path::PathBuf, process::Command};

use anyhow::{Context as _, Result};

use crate::{
    build_ebpf,
    run::{build_tests, cargo, nextest, output, step, target, workspace},
    setup,
};

const PROGRAMS: [&str; 4] = ["warren", "warren-agent", "warren-ingress", "warren-manager"];
/// Environment variable that tells the tests where these programs are.
pub(crate) const VARIABLE: &str = "WARREN_PREVIOUS";

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Git tag or commit to upgrade from [default: the latest release]
    from: Option<String>,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let from = arguments.from.or_else(latest_release).context("there is no release yet: name a commit")?;
    setup::run(setup::Arguments { tests: true, bench: false })?;
    build_ebpf::run()?;
    let programs = build(&from)?;
    build_tests()?;
    step(&format!("upgrading from {from}"), nextest().args(["--profile", "e2e", "upgrade::"]).env(VARIABLE, programs))
}

/// Returns the latest tag like `v1.2.3` before the current commit.
pub(crate) fn latest_release() -> Option<String> {
    git(&["describe", "--tags", "--abbrev=0", "--match", "v[0-9]*", "HEAD^"])
}

fn git(arguments: &[&str]) -> Option<String> {
    Some(output("git", &[&["-C", workspace().to_str()?], arguments].concat())?.trim().to_owned())
}

/// Builds the programs of a tag or commit, unless they exist, and returns their directory. Must precede the build of the
/// current programs, whose files it replaces.
pub(crate) fn build(revision: &str) -> Result<PathBuf> {
    let commit = git(&["rev-parse", "--verify", &format!("{revision}^{{commit}}")]);
    let commit = commit.with_context(|| format!("{revision} is neither a tag nor a commit"))?;
    let directory = target().join("previous").join(&commit);
    let (sources, programs) = (directory.join("sources"), directory.join("bin"));
    if PROGRAMS.iter().all(|program| programs.join(program).exists()) {
        return Ok(programs);
    }
    fs::create_dir_all(&programs)?;
    if !sources.exists() {
        let mut clone = Command::new("git");
        step("cloning", clone.args(["clone", "--quiet", "--shared", "--no-checkout"]).args([&workspace(), &sources]))?;
    }
    step(
        &format!("checking out {revision}"),
        Command::new("git").current_dir(&sources).args(["checkout", "--quiet", &commit]),
    )?;
    let earlier = |arguments: &[&str]| {
        let mut command = cargo();
        // Reuses the compiled dependencies of the current programs. A different debug level keeps the artifacts of
        // Warren's own crates separate.
        command.current_dir(&sources).env("CARGO_TARGET_DIR", target()).env("CARGO_PROFILE_DEV_DEBUG", "limited");
        command.args(arguments);
        command
    };
    step(&format!("building the kernel programs of {revision}"), &mut earlier(&["xtask", "build-ebpf"]))?;
    let mut all = earlier(&["build", "--quiet", "--workspace", "--locked"]);
    step(&format!("building {revision}"), all.args(PROGRAMS.iter().flat_map(|program| ["--bin", program])))?;
    for program in PROGRAMS {
        fs::copy(target().join("debug").join(program), programs.join(program))?;
    }
    fs::remove_dir_all(sources)?;
    Ok(programs)
}
