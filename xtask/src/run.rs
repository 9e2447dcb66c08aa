//! Runs commands and reports progress.

use std::{
    env,
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};

/// The workspace's directory.
pub(crate) fn workspace() -> PathBuf {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest.parent().map_or_else(|| manifest.to_owned(), Path::to_owned)
}

/// Cargo's target directory.
pub(crate) fn target() -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| workspace().join("target"), PathBuf::from)
}

/// Returns a command for the cargo that runs this program, in the workspace's directory.
pub(crate) fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(workspace());
    // `cargo run` has set these for this program. The build script of ring watches them, so it and all that depends on
    // it would be compiled again after each use of cargo without this program.
    for (name, _) in env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    command
}

/// The profile of the programs that users get.
pub(crate) const PACKAGED: &str = "packaged";

/// Returns the command that builds these programs. Only they are linked: each takes minutes with [`PACKAGED`]. Their
/// dependencies have the same features as in a build of the whole workspace.
pub(crate) fn build(profile: &str, programs: impl IntoIterator<Item = &'static str>) -> Command {
    let mut command = cargo();
    command.args(["build", "--locked", "--workspace", "--profile", profile]);
    command.args(programs.into_iter().flat_map(|program| ["--bin", program]));
    command
}

/// Builds all programs and tests. Always the whole workspace: a selection of packages enables fewer features, and would
/// compile everything again.
pub(crate) fn build_tests() -> Result<()> {
    step("building", cargo().args(["build", "--quiet", "--workspace", "--bins", "--tests", "--locked"]))
}

/// Returns the command that runs tests, each in its own process.
pub(crate) fn nextest() -> Command {
    let mut command = cargo();
    command.args(["nextest", "run", "--workspace", "--locked"]);
    command
}

/// Runs a command, and prints what it does and how long it took.
pub(crate) fn step(what: &str, command: &mut Command) -> Result<()> {
    println!("==> {what}");
    let began = Instant::now();
    let status = command.status().with_context(|| format!("{} cannot be run", name(command)))?;
    took(what, began.elapsed());
    if !status.success() {
        bail!("{what} failed: {} ended with {status}", name(command));
    }
    Ok(())
}

/// Steps that have run so far, with their durations.
static STEP_TIMES: Mutex<Vec<(String, Duration)>> = Mutex::new(Vec::new());

/// Prints and records a step's duration.
pub(crate) fn took(what: &str, time: Duration) {
    println!("    {:.1} s", time.as_secs_f64());
    STEP_TIMES.lock().unwrap_or_else(PoisonError::into_inner).push((what.to_owned(), time));
}

/// Prints the duration of each step, and the time since `began`.
pub(crate) fn print_step_times(began: Instant) {
    let parts = STEP_TIMES.lock().unwrap_or_else(PoisonError::into_inner);
    println!("==> times");
    for (what, time) in parts.iter().map(|(what, time)| (what.as_str(), *time)).chain([("together", began.elapsed())]) {
        println!("    {:>7.1} s  {what}", time.as_secs_f64());
    }
}

/// Returns a command's standard output; `None` if it cannot be run or fails.
pub(crate) fn output(program: impl AsRef<OsStr>, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).stderr(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Finds a program on the search path and in the sbin directories, which root's `PATH` may lack.
pub(crate) fn find(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = env::split_paths(&path).chain(["/usr/sbin", "/sbin", "/usr/local/sbin"].map(PathBuf::from));
    directories.map(|directory| directory.join(program)).find(|candidate| candidate.is_file())
}

fn name(command: &Command) -> String {
    command.get_program().to_string_lossy().into_owned()
}

/// Installs Debian packages without starting their services. On other systems, fails with the list of packages to
/// install.
pub(crate) fn install(packages: &[&str]) -> Result<()> {
    if packages.is_empty() {
        return Ok(());
    }
    if find("apt-get").is_none() || !is_debian() {
        bail!(
            "this is no Debian system: install these (names of Debian packages), then try again: {}",
            packages.join(" ")
        );
    }
    let apt = || {
        let mut command = Command::new("apt-get");
        // RUNLEVEL=1 keeps packages from starting their services.
        command.env("DEBIAN_FRONTEND", "noninteractive").env("RUNLEVEL", "1");
        command
    };
    step("updating the list of packages", apt().args(["update", "-qq"]))?;
    step(
        &format!("installing {}", packages.join(" ")),
        apt().args(["install", "-y", "-qq", "--no-install-recommends"]).args(packages),
    )
}

fn is_debian() -> bool {
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    release
        .lines()
        .any(|line| matches!(line.split_once('='), Some(("ID" | "ID_LIKE", value)) if value.contains("debian")))
}
