//! Finds a toolchain for the eBPF programs, and builds them: for `cargo xtask build-ebpf` and the agent's build script.
//! Installs nothing.
//!
//! The toolchain is a Rust compiler with the sources of the standard library, and bpf-linker with an LLVM at least as
//! new as the compiler's.

mod strip;

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

const TARGET: &str = "bpfel-unknown-none";
/// Name of the binary target that contains the programs.
pub const BINARY: &str = "warren-probes";

/// A compiler that can build `core` for the BPF target.
#[derive(Clone, Copy, Debug)]
pub enum Compiler {
    /// rustup's nightly toolchain.
    Nightly,
    /// Debian's stable compiler, with `RUSTC_BOOTSTRAP`.
    Debian,
}

impl Compiler {
    /// Returns the first compiler of this machine that has the sources of the standard library.
    #[must_use]
    pub fn find() -> Option<Self> {
        [Self::Nightly, Self::Debian].into_iter().find(|compiler| {
            let sysroot = compiler.ask(&["--print", "sysroot"]).map(|path| PathBuf::from(path.trim()));
            sysroot.is_some_and(|sysroot| sysroot.join("lib/rustlib/src/rust/library/core/Cargo.toml").exists())
        })
    }

    /// Returns a description for people.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Nightly => "rustup's nightly with rust-src",
            Self::Debian => "Debian's rustc with its sources",
        }
    }

    /// Returns the major version of its LLVM.
    #[must_use]
    pub fn llvm(self) -> Option<u32> {
        let verbose = self.ask(&["-vV"])?;
        verbose.lines().find_map(|line| line.strip_prefix("LLVM version: "))?.split('.').next()?.parse().ok()
    }

    /// Returns the command that builds the programs of `workspace` in `directory`; see [`object`].
    #[must_use]
    pub fn build(self, linker: &Path, workspace: &Path, directory: &Path) -> Command {
        let mut cargo = self.tool("cargo");
        cargo
            .current_dir(workspace)
            .args(["build", "--quiet", "--locked", "--profile", "ebpf", "--package", "warren-agent-ebpf"])
            .args(["--bin", BINARY, "--features", "programs", "--target", TARGET, "-Z", "build-std=core"])
            // An incremental build is optimised differently, and the verifier of Linux 6.1 rejects it.
            .env("CARGO_INCREMENTAL", "0")
            .env("CARGO_TARGET_DIR", directory)
            .env("CARGO_BUILD_BUILD_DIR", directory)
            .env("CARGO_TARGET_BPFEL_UNKNOWN_NONE_RUSTFLAGS", "-C link-arg=--btf")
            .env("CARGO_TARGET_BPFEL_UNKNOWN_NONE_LINKER", linker);
        cargo
    }

    /// Returns a command for `cargo` or `rustc`.
    #[must_use]
    pub fn tool(self, program: &str) -> Command {
        let mut command = match self {
            Self::Nightly => Command::new(program),
            Self::Debian => Command::new(Path::new("/usr/bin").join(program)),
        };
        // The cargo that runs this process has set these for its own toolchain and target.
        for variable in
            ["CARGO_ENCODED_RUSTFLAGS", "RUSTC", "RUSTC_WORKSPACE_WRAPPER", "RUSTDOC", "RUSTFLAGS", "RUSTUP_TOOLCHAIN"]
        {
            command.env_remove(variable);
        }
        match self {
            // rustup would otherwise download a missing toolchain.
            Self::Nightly => command.arg("+nightly").env("RUSTUP_AUTO_INSTALL", "0"),
            Self::Debian => command.env("RUSTC", "/usr/bin/rustc").env("RUSTC_BOOTSTRAP", "1"),
        };
        command
    }

    /// Returns the output of `rustc`.
    fn ask(self, arguments: &[&str]) -> Option<String> {
        let output = self.tool("rustc").args(arguments).stderr(Stdio::null()).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

/// Returns cargo's home directory, in whose `bin` bpf-linker is found even if that is not on the search path.
#[must_use]
pub fn cargo_home() -> Option<PathBuf> {
    env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".cargo")))
}

/// Finds bpf-linker.
#[must_use]
pub fn linker() -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = env::split_paths(&path).chain(cargo_home().map(|home| home.join("bin")));
    directories.map(|directory| directory.join("bpf-linker")).find(|candidate| candidate.is_file())
}

/// Returns the file that [`Compiler::build`] writes in `directory`.
#[must_use]
pub fn object(directory: &Path) -> PathBuf {
    directory.join(TARGET).join("ebpf").join(BINARY)
}

/// Reads that file, without its sections for debuggers.
pub fn read_object(directory: &Path) -> io::Result<Vec<u8>> {
    let path = object(directory);
    let stripped = |built: Vec<u8>| strip::without_dwarf(&built).ok_or_else(|| io::Error::other("not a valid object"));
    fs::read(&path).and_then(stripped).map_err(|error| io::Error::other(format!("reading {}: {error}", path.display())))
}
