//! The processor architectures that Warren supports, and how to build for another one than this machine's.

use std::{fs, path::PathBuf, process::Command};

use anyhow::{Context as _, Result};

use crate::run::{capture, cargo, install, install_missing, output, step, target};

/// A processor architecture, by its name in Debian or its Rust target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Architecture {
    #[value(name = "x86_64-unknown-linux-gnu", aliases = ["amd64", "x86_64"])]
    Amd64,
    #[value(name = "aarch64-unknown-linux-gnu", aliases = ["arm64", "aarch64"])]
    Arm64,
}

impl Architecture {
    /// This machine's architecture.
    pub(crate) const HOST: Self = if cfg!(target_arch = "aarch64") { Self::Arm64 } else { Self::Amd64 };

    /// Returns its name in Debian and in container images.
    pub(crate) fn debian(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns its name in `uname -m`.
    pub(crate) fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    /// Returns the path of its dynamic loader, relative to a system's root.
    pub(crate) fn loader(self) -> &'static str {
        match self {
            Self::Amd64 => "lib/x86_64-linux-gnu/ld-linux-x86-64.so.2",
            Self::Arm64 => "lib/aarch64-linux-gnu/ld-linux-aarch64.so.1",
        }
    }

    /// Returns its Rust target.
    pub(crate) fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine())
    }

    /// Returns the name of a program of gcc or binutils that works on its files, like `objcopy`.
    pub(crate) fn tool(self, program: &str) -> String {
        if self == Self::HOST { program.to_owned() } else { format!("{}-linux-gnu-{program}", self.machine()) }
    }

    /// Returns its part of cargo's target directory.
    pub(crate) fn directory(self) -> PathBuf {
        if self == Self::HOST { target() } else { target().join(self.target()) }
    }

    /// Returns the directory of its programs of a cargo profile.
    pub(crate) fn programs(self, profile: &str) -> PathBuf {
        self.directory().join(if profile == "dev" { "debug" } else { profile })
    }

    /// Returns a cargo that builds for it. Installs the toolchain if it is missing.
    pub(crate) fn cargo(self) -> Result<Command> {
        let mut cargo = cargo();
        if self == Self::HOST {
            return Ok(cargo);
        }
        let (target, gcc) = (self.target(), self.tool("gcc"));
        install_missing(&[
            (&gcc, &format!("gcc-{}-linux-gnu", self.machine().replace('_', "-"))),
            (
                &format!("/usr/{}-linux-gnu/include/stdio.h", self.machine()),
                &format!("libc6-dev-{}-cross", self.debian()),
            ),
        ])?;
        if !self.has_library("rustc") && output("rustup", &["target", "add", &target]).is_none() {
            println!("rustup has no standard library for {target}: taking Debian's compiler");
            self.install_debians_library()?;
            cargo.env("RUSTC", DEBIAN_RUSTC);
        }
        let linker = format!("CARGO_TARGET_{}_LINKER", target.to_uppercase().replace('-', "_"));
        cargo.env("CARGO_BUILD_TARGET", target).env(linker, gcc);
        Ok(cargo)
    }

    /// Whether a compiler has the standard library for this architecture.
    fn has_library(self, rustc: &str) -> bool {
        let directory = output(rustc, &["--print", "target-libdir", "--target", &self.target()]);
        directory.is_some_and(|directory| fs::read_dir(directory.trim()).is_ok_and(|mut files| files.next().is_some()))
    }

    fn install_debians_library(self) -> Result<()> {
        if self.has_library(DEBIAN_RUSTC) {
            return Ok(());
        }
        let name = self.debian();
        capture(Command::new("dpkg").args(["--add-architecture", name])).context("this needs Debian's multiarch")?;
        step("fetching the list of its packages", Command::new("apt-get").args(["update", "-qq"]))?;
        install(&["rustc-web", &format!("libstd-rust-web-dev:{name}")])
    }
}

const DEBIAN_RUSTC: &str = "/usr/bin/rustc";
