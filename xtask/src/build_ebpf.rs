//! Installs the toolchain for the eBPF programs, and builds them where the agent's build expects them.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use warren_ebpf_build::{BINARY, LINKER_VERSION, RELEASE, Toolchain};

use crate::{
    architecture::Architecture,
    conda::{self, CondaPackage},
    run::{capture, step, tool_directory, workspace},
};

pub(crate) const NO_HOME: &str = "cargo has no home directory: set CARGO_HOME";

/// conda-forge's copy of the Rust project's own build of [`RELEASE`].
const RUST: [CondaPackage; 3] = [
    CondaPackage {
        build: "linux-64/rust-1.95.0-h53717f1_1",
        sha256: "0f7965acec00e5b35d7b4748ea0da57249ab3db2177d13eb87909c0a142148b5",
    },
    CondaPackage {
        build: "noarch/rust-std-x86_64-unknown-linux-gnu-1.95.0-h2c6d0dc_1",
        sha256: "5d2e2b38a6d2a7653afc93706da04a5a14a6de9834cd34c0a2f4d7af619a3bc6",
    },
    CondaPackage {
        build: "noarch/rust-src-1.95.0-unix_1",
        sha256: "a7b1e29ef7ed01394b4df8a74dc26a75b51107cad1a9a3140b784ae12e78c97e",
    },
];

/// Installs what is missing of the toolchain.
pub(crate) fn setup() -> Result<()> {
    linker(&toolchain()?).map(drop)
}

/// Returns the compiler, which is installed if it is missing: by rustup, or else from conda-forge.
pub(crate) fn toolchain() -> Result<Toolchain> {
    // A release that rustup has already only gets the sources. Installing it again may replace its programs, which may be
    // building the rest of Warren right now.
    let with_added_sources = || {
        let mut rustup = Command::new("rustup");
        rustup.args(["component", "add", "rust-src", "--toolchain", RELEASE]).env("RUSTUP_AUTO_INSTALL", "0");
        capture(&mut rustup).ok().and_then(|_| Toolchain::find())
    };
    if let Some(toolchain) = Toolchain::find().or_else(with_added_sources) {
        return Ok(toolchain);
    }
    let mut rustup = Command::new("rustup");
    rustup.args(["toolchain", "install", RELEASE, "--profile=minimal", "--component=rust-src", "--no-self-update"]);
    if let Err(error) = step(&format!("installing Rust {RELEASE}, which compiles the eBPF programs"), &mut rustup) {
        ensure!(Architecture::HOST == Architecture::Amd64, "{error:#}; see https://rustup.rs");
        println!("{error:#}; taking Rust {RELEASE} from conda-forge");
        conda::install(&RUST, &[], &Toolchain::private_directory().context(NO_HOME)?)?;
    }
    Toolchain::find().with_context(|| format!("Rust {RELEASE} was installed without its sources"))
}

/// Returns the toolchain's bpf-linker, which is built if it is missing.
fn linker(toolchain: &Toolchain) -> Result<PathBuf> {
    let linker = Toolchain::linker_path().context(NO_HOME)?;
    if linker.exists() {
        return Ok(linker);
    }
    let llvm = toolchain.llvm().context("the compiler does not name its version of LLVM")?;
    // bpf-linker would look for an installation of LLVM. The compiler has only the shared library, which is enough.
    let mut flags = OsString::from(format!("-Clink-arg=-lLLVM-{llvm}-rust-{RELEASE}-stable\x1f-Lnative="));
    flags.push(toolchain.libraries());

    let mut cargo = toolchain.tool("cargo");
    cargo
        .args(["install", "bpf-linker", "--version", LINKER_VERSION, "--locked", "--quiet"])
        .args(["--no-default-features", "--features", &format!("llvm-{llvm},no-llvm-linking")])
        // An unoptimised build is enough: bpf-linker spends its time in LLVM.
        .args(["--debug", "--root"])
        .arg(linker.ancestors().nth(2).context("it is in a directory `bin`")?)
        .env("CARGO_PROFILE_DEV_DEBUG", "false")
        .env("CARGO_TARGET_DIR", tool_directory("build"))
        .env("CARGO_ENCODED_RUSTFLAGS", flags);
    step("building bpf-linker", &mut cargo)?;
    Ok(linker)
}

pub(crate) fn run() -> Result<()> {
    build(&workspace())
}

/// Builds the programs of this workspace or of a checkout of another commit, and first their toolchain if it is missing.
pub(crate) fn build(workspace: &Path) -> Result<()> {
    let toolchain = toolchain()?;
    let directory = workspace.join("target/ebpf");
    step(
        &format!("building the kernel programs with Rust {RELEASE}"),
        &mut toolchain.build(&linker(&toolchain)?, workspace, &directory),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conda_forge_gives_the_release_that_rust_version_names() {
        for package in RUST {
            assert!(package.build.contains(&format!("-{RELEASE}-")), "{}", package.build);
        }
    }
}
