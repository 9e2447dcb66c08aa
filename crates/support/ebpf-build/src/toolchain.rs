//! Where the toolchain is, and how it is called.

use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use crate::{BINARY, TARGET, cargo_home};

/// The release of Rust that compiles the programs: the first one of the workspace's `rust-version`.
pub const RELEASE: &str = concat!(env!("CARGO_PKG_RUST_VERSION"), ".0");
/// The version of bpf-linker.
pub const LINKER_VERSION: &str = "0.13.0";

/// An installation of Rust.
#[derive(Clone, Debug)]
pub struct Toolchain {
    /// The directory that has its `bin` and `lib`.
    pub(crate) sysroot: PathBuf,
}

impl Toolchain {
    /// Finds [`RELEASE`] with the sources of its standard library: rustup's, or the one in [`Self::private_directory`].
    #[must_use]
    pub fn find() -> Option<Self> {
        let private = || Self::private_directory().map(|sysroot| Self { sysroot });
        Self::of_rustup(RELEASE).filter(Self::has_sources).or_else(|| private().filter(Self::has_sources))
    }

    /// Returns the directory for the toolchain on a machine whose rustup is missing or cannot install it.
    #[must_use]
    pub fn private_directory() -> Option<PathBuf> {
        Some(cargo_home()?.join(format!("warren/rust-{RELEASE}")))
    }

    /// Returns where the toolchain's bpf-linker belongs. One on the search path may use any LLVM, and is ignored.
    #[must_use]
    pub fn linker_path() -> Option<PathBuf> {
        Some(cargo_home()?.join(format!("warren/bpf-linker-{LINKER_VERSION}-rust-{RELEASE}/bin/bpf-linker")))
    }

    /// Returns the directory of its shared libraries, which include LLVM.
    #[must_use]
    pub fn libraries(&self) -> PathBuf {
        self.sysroot.join("lib")
    }

    /// Returns the major version of its LLVM.
    #[must_use]
    pub fn llvm(&self) -> Option<u32> {
        let verbose = output(self.tool("rustc").arg("-vV"))?;
        verbose.lines().find_map(|line| line.strip_prefix("LLVM version: "))?.split('.').next()?.parse().ok()
    }

    /// Returns the command that builds the programs of `workspace` in `directory`; see [`object`](crate::object).
    #[must_use]
    pub fn build(&self, linker: &Path, workspace: &Path, directory: &Path) -> Command {
        let mut cargo = self.tool("cargo");
        cargo
            .current_dir(workspace)
            .args(["build", "--quiet", "--locked", "--profile", "ebpf", "--package", "warren-agent-ebpf"])
            .args(["--bin", BINARY, "--features", "programs", "--target", TARGET, "-Z", "build-std=core"])
            // An incremental build is optimised differently, and the verifier of Linux 6.1 rejects it.
            .env("CARGO_INCREMENTAL", "0")
            .env("CARGO_TARGET_DIR", directory)
            .env("CARGO_BUILD_BUILD_DIR", directory)
            // Unlike the other ways to pass flags, this one is not combined with the user's configuration of cargo.
            .env("CARGO_ENCODED_RUSTFLAGS", self.flags(workspace))
            .env("CARGO_TARGET_BPFEL_UNKNOWN_NONE_LINKER", linker)
            // bpf-linker finds LLVM there.
            .env("LD_LIBRARY_PATH", self.libraries());
        cargo
    }

    /// Returns a command for its `cargo` or `rustc`, which accepts unstable features.
    #[must_use]
    pub fn tool(&self, program: &str) -> Command {
        let programs = self.sysroot.join("bin");
        let mut command = Command::new(programs.join(program));
        // The user, or the cargo that runs this process, has set these for another toolchain and target.
        let profiles = env::vars_os().map(|(name, _)| name);
        let profiles = profiles.filter(|name| name.as_encoded_bytes().starts_with(b"CARGO_PROFILE_"));
        let others = ["CARGO_ENCODED_RUSTFLAGS", "LD_LIBRARY_PATH", "RUSTC_WORKSPACE_WRAPPER", "RUSTDOC", "RUSTFLAGS"];
        for variable in profiles.chain(others.map(OsString::from)) {
            command.env_remove(variable);
        }
        command.env("RUSTC", programs.join("rustc")).env("RUSTC_BOOTSTRAP", "1");
        command
    }

    /// Returns an installed toolchain of rustup.
    pub(crate) fn of_rustup(name: &str) -> Option<Self> {
        let mut rustup = Command::new("rustup");
        // rustup would otherwise download a missing toolchain.
        rustup.args(["run", name, "rustc", "--print", "sysroot"]).env("RUSTUP_AUTO_INSTALL", "0");
        Some(Self { sysroot: output(&mut rustup)?.trim_end().into() })
    }

    pub(crate) fn has_sources(&self) -> bool {
        self.sysroot.join("lib/rustlib/src/rust/library/core/Cargo.toml").exists()
    }

    /// Returns the flags for rustc, separated as cargo expects them.
    ///
    /// The object's BTF names source files. With fixed names for their directories, all machines build the same bytes.
    fn flags(&self, workspace: &Path) -> OsString {
        let mut flags = OsString::from("-Clink-arg=--btf");
        // The last match counts, and the other two may be inside of cargo's home.
        let directories = [
            (cargo_home(), "/cargo"),
            (Some(self.sysroot.clone()), "/rust"),
            (workspace.canonicalize().ok(), "/warren"),
        ];
        for (directory, name) in directories {
            let Some(directory) = directory else { continue };
            flags.push("\x1f--remap-path-prefix=");
            flags.push(directory);
            flags.push(format!("={name}"));
        }
        flags
    }
}

/// Returns a command's standard output; `None` if it fails.
fn output(command: &mut Command) -> Option<String> {
    let output = command.stderr(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
