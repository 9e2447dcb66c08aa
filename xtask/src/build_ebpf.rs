//! Installs a toolchain for the eBPF programs, and builds them where the agent's build expects them.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use warren_ebpf_build::{BINARY, Compiler, linker};

use crate::run::{cargo, install, output, step, tool_directory, workspace};

const LINKER_VERSION: &str = "0.13.0";

/// Installs the toolchain if it is missing.
pub(crate) fn setup() -> Result<()> {
    if Compiler::find().is_none() {
        println!("no compiler here can build the kernel programs: asking rustup for the sources of a nightly one");
        let added = output("rustup", &["component", "add", "rust-src", "--toolchain", "nightly"]);
        if added.is_none() || Compiler::find().is_none() {
            println!("rustup has none: taking Debian's compiler");
            install(&["rustc-web", "rust-web-src", "cargo-web"])?;
        }
    }
    let compiler = Compiler::find().context("no compiler can build the kernel programs")?;
    if linker().is_none() {
        install_linker(compiler.llvm().context("the compiler does not name its version of LLVM")?)?;
    }
    Ok(())
}

/// Installs bpf-linker among cargo's programs, where `cargo install` of Warren finds it too.
fn install_linker(llvm: u32) -> Result<()> {
    if !(21..=23).contains(&llvm) {
        bail!("bpf-linker {LINKER_VERSION} does not know LLVM {llvm}, which the compiler uses");
    }
    let prefix = PathBuf::from(format!("/usr/lib/llvm-{llvm}"));
    if !prefix.join("lib/libLLVM.so").exists() {
        let packages = [format!("llvm-{llvm}-dev"), format!("libpolly-{llvm}-dev")];
        install(&[&packages[0], &packages[1], "libzstd-dev", "zlib1g-dev"])?;
    }
    step(
        "building bpf-linker",
        cargo()
            .args(["install", "bpf-linker", "--version", LINKER_VERSION, "--locked", "--quiet"])
            .args(["--no-default-features", "--features", &format!("llvm-{llvm}")])
            // An unoptimised build is enough: bpf-linker spends its time in LLVM, which is a shared library.
            .args(["--debug", "--root"])
            .arg(warren_ebpf_build::cargo_home().context("cargo has no home directory: set CARGO_HOME")?)
            .env("CARGO_PROFILE_DEV_DEBUG", "false")
            .env("CARGO_TARGET_DIR", tool_directory("build"))
            .env("LLVM_PREFIX", &prefix)
            .env(format!("LLVM_SYS_{llvm}0_PREFIX"), &prefix),
    )
}

pub(crate) fn run() -> Result<()> {
    build(&workspace())
}

/// Builds the programs of this workspace or of a checkout of another commit.
pub(crate) fn build(workspace: &Path) -> Result<()> {
    let compiler =
        Compiler::find().context("no compiler here can build the kernel programs: run `cargo xtask setup`")?;
    let linker = linker().context("bpf-linker is missing: run `cargo xtask setup`")?;
    let directory = workspace.join("target/ebpf");
    step(
        &format!("building the kernel programs with {}", compiler.name()),
        &mut compiler.build(&linker, workspace, &directory),
    )?;
    let bytes = warren_ebpf_build::read_object(&directory)?;
    let object = directory.join(format!("{BINARY}.o"));
    // Write only on changes: a new modification time causes a rebuild of the agent.
    if fs::read(&object).ok().as_deref() != Some(&bytes) {
        fs::write(&object, &bytes).with_context(|| format!("writing {}", object.display()))?;
    }
    println!("    {} bytes in {}", bytes.len(), object.display());
    Ok(())
}
