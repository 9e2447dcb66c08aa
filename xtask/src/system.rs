//! Debian's programs and libraries for an architecture: this machine's own, or unpacked packages for another one.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};
use warren_demo_image::Libraries;

use crate::{
    architecture::Architecture,
    debian::Archive,
    run::{capture, find, install_missing, tool_directory},
};

/// The files of a Debian system.
pub(crate) struct System {
    pub(crate) architecture: Architecture,
    /// Its root directory.
    pub(crate) root: PathBuf,
}

impl System {
    /// Returns a system that has the C library and these programs, each given with its package. For another
    /// architecture, it is kept under `name`, and has the release of this machine and thus of its cross compiler.
    pub(crate) fn with(architecture: Architecture, name: &str, programs: &[(&str, &str)]) -> Result<Self> {
        if architecture == Architecture::HOST {
            install_missing(programs)?;
            return Ok(Self { architecture, root: "/".into() });
        }
        let system = Self { architecture, root: tool_directory(&format!("{name}-{}", architecture.debian())) };
        install_missing(&[(&system.emulator(), "qemu-user")])?;
        if !system.root.exists() || programs.iter().any(|(program, _)| system.find(program).is_none()) {
            let release = fs::read_to_string("/etc/os-release")?;
            let suite = release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
            let archive = Archive::binaries(suite.context("this machine names no release")?, architecture.debian())?;
            let packages: Vec<_> = programs.iter().map(|(_, package)| *package).chain(["libc6", "libgcc-s1"]).collect();
            archive.unpack(&archive.with_dependencies(&packages)?, &system.root)?;
            // As on an installed system, `lib` is a link: packages of Debian 12 still have files in both places.
            let merge = "if [ -d lib ]; then cp -a lib/. usr/lib && rm -r lib; fi && ln -s usr/lib lib";
            capture(Command::new("sh").args(["-c", merge]).current_dir(&system.root))?;
        }
        Ok(system)
    }

    fn is_host(&self) -> bool {
        self.architecture == Architecture::HOST
    }

    fn emulator(&self) -> String {
        format!("qemu-{}", self.architecture.machine())
    }

    /// Finds one of its programs.
    pub(crate) fn find(&self, program: &str) -> Option<PathBuf> {
        if self.is_host() {
            return find(program);
        }
        let candidates =
            ["bin", "sbin", "usr/bin", "usr/sbin"].map(|directory| self.root.join(directory).join(program));
        // An absolute link would lead to this machine's program.
        candidates.into_iter().find(|candidate| candidate.symlink_metadata().is_ok_and(|file| file.is_file()))
    }

    /// Returns a command that runs a program with this system's libraries.
    pub(crate) fn command(&self, program: &Path) -> Command {
        if self.is_host() {
            return Command::new(program);
        }
        let mut emulator = Command::new(self.emulator());
        emulator.arg("-L").arg(&self.root).arg(program);
        emulator
    }

    /// Returns the libraries of this system that a program needs.
    pub(crate) fn libraries(&self, program: &Path) -> Result<Libraries> {
        let libraries = if self.is_host() {
            Libraries::of(program)
        } else {
            let mut loader = self.command(&self.root.join(self.architecture.loader()));
            Libraries::listed_by(loader.arg("--list"), program, self.architecture.debian(), &self.root)
        };
        libraries.with_context(|| format!("listing the libraries of {}", program.display()))
    }
}
