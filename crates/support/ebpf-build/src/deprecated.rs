//! Paths that releases have exported. Warren does not use them.
#![expect(deprecated, reason = "it defines them")]

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{Toolchain, cargo_home};

/// A compiler that can build `core` for the BPF target.
#[deprecated = "use `Toolchain`: the programs are not tested with these compilers"]
#[derive(Clone, Copy, Debug)]
pub enum Compiler {
    /// rustup's nightly toolchain.
    Nightly,
    /// Debian's stable compiler.
    Debian,
}

impl Compiler {
    /// Returns the first compiler of this machine that has the sources of the standard library.
    #[must_use]
    pub fn find() -> Option<Self> {
        [Self::Nightly, Self::Debian].into_iter().find(|compiler| compiler.toolchain().has_sources())
    }

    /// Returns a description for people.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Nightly => "rustup's nightly with rust-src",
            Self::Debian => "Debian's rustc with its sources",
        }
    }

    /// See [`Toolchain::llvm`].
    #[must_use]
    pub fn llvm(self) -> Option<u32> {
        self.toolchain().llvm()
    }

    /// See [`Toolchain::build`].
    #[must_use]
    pub fn build(self, linker: &Path, workspace: &Path, directory: &Path) -> Command {
        self.toolchain().build(linker, workspace, directory)
    }

    /// See [`Toolchain::tool`].
    #[must_use]
    pub fn tool(self, program: &str) -> Command {
        self.toolchain().tool(program)
    }

    fn toolchain(self) -> Toolchain {
        match self {
            Self::Nightly => Toolchain::of_rustup("nightly").unwrap_or(Toolchain { sysroot: "/nonexistent".into() }),
            Self::Debian => Toolchain { sysroot: "/usr".into() },
        }
    }
}

/// Finds any bpf-linker on the search path, or among cargo's programs.
#[deprecated = "use `Toolchain::linker_path`"]
#[must_use]
pub fn linker() -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = env::split_paths(&path).chain(cargo_home().map(|home| home.join("bin")));
    directories.map(|directory| directory.join("bpf-linker")).find(|candidate| candidate.is_file())
}
