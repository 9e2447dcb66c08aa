//! Runs commands and reports progress.

pub(crate) mod toolchain;

use std::{
    env,
    ffi::OsStr,
    fs,
    panic::resume_unwind,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use parking_lot::Mutex;

/// The workspace's directory.
pub(crate) fn workspace() -> PathBuf {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest.parent().map_or_else(|| manifest.to_owned(), Path::to_owned)
}

/// Cargo's target directory.
pub(crate) fn target() -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| workspace().join("target"), PathBuf::from)
}

/// Directory of a downloaded tool: in the workspace, where tests expect it, even if `CARGO_TARGET_DIR` is set.
pub(crate) fn tool_directory(name: &str) -> PathBuf {
    workspace().join("target/tools").join(name)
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

/// Variables that control builds and tests. All others that begin with `WARREN_` are settings of the programs.
const TEST_VARIABLES: [&str; 5] =
    ["WARREN_BLESS", "WARREN_EBPF_OBJECT", "WARREN_FUZZ_INPUTS", "WARREN_GUIDE", "WARREN_SIM_LOG"];

/// Returns the cargo that builds and runs tests, without the caller's settings for Warren.
///
/// It compiles Warren's crates with clippy's driver, which lints them on the way. `cargo clippy` would check them and
/// all their dependencies a second time.
pub(crate) fn cargo_for_tests() -> Command {
    let mut command = cargo();
    if toolchain::lints() && toolchain::has_clippy() {
        command.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");
    }
    for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()).filter(|name| is_setting(name)) {
        command.env_remove(name);
    }
    command
}

fn is_setting(variable: &str) -> bool {
    (variable.starts_with("WARREN_") || variable.starts_with("OTEL_")) && !TEST_VARIABLES.contains(&variable)
}

/// cargo's arguments for the end-to-end tests. Without `--package`, which would enable fewer features of the
/// dependencies, and compile them again.
pub(crate) const END_TO_END: [&str; 2] = ["--features=warren-tests/e2e", "--test=e2e"];
/// cargo's arguments for the unit tests and the end-to-end tests.
pub(crate) const ALL_TESTS: [&str; 2] = [END_TO_END[0], "--tests"];

/// Returns the command that runs tests, each in its own process, with a profile of .config/nextest.toml.
pub(crate) fn nextest(profile: &str) -> Command {
    let mut command = cargo_for_tests();
    command.args(["nextest", "run", "--locked", "--profile", profile]);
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

/// Runs two functions at the same time, and returns the results when both have ended.
pub(crate) fn both<A, B: Send>(a: impl FnOnce() -> Result<A>, b: impl FnOnce() -> Result<B> + Send) -> Result<(A, B)> {
    thread::scope(|scope| {
        let b = scope.spawn(b);
        let a = a();
        let b = b.join().unwrap_or_else(|panic| resume_unwind(panic));
        Ok((a?, b?))
    })
}

/// Steps that have run so far, with their durations.
static STEP_TIMES: Mutex<Vec<(String, Duration)>> = Mutex::new(Vec::new());

/// Prints and records a step's duration.
pub(crate) fn took(what: &str, time: Duration) {
    println!("    {:.1} s", time.as_secs_f64());
    STEP_TIMES.lock().push((what.to_owned(), time));
}

/// Prints the duration of each step, and the time since `began`.
pub(crate) fn print_step_times(began: Instant) {
    let parts = STEP_TIMES.lock();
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

/// Returns a command's standard output, or an error with what it wrote to standard error.
pub(crate) fn capture(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("{} cannot be run", name(command)))?;
    if !output.status.success() {
        bail!("{} failed: {}", name(command), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn name(command: &Command) -> String {
    command.get_program().to_string_lossy().into_owned()
}

/// Installs the packages of those programs that are missing. Each entry is a program and its package.
pub(crate) fn install_missing(programs: &[(&str, &str)]) -> Result<()> {
    let missing = programs.iter().filter(|(program, _)| find(program).is_none()).map(|(_, package)| *package);
    install(&missing.collect::<Vec<_>>())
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
    // Also makes threads take turns, because apt fails while another one runs.
    static HAS_UPDATED: Mutex<bool> = Mutex::new(false);
    let mut has_updated = HAS_UPDATED.lock();
    if !*has_updated {
        step("updating the list of packages", apt().args(["update", "-qq"]))?;
        *has_updated = true;
    }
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
