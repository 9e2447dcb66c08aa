//! Downloads packages of any Debian release and architecture. apt verifies them; the machine's own sources and packages
//! do not change.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};

use crate::run::{capture, install_missing, step, tool_directory};

pub(crate) const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";
pub(crate) const CURRENT_RELEASES: &str = "http://deb.debian.org/debian";
/// Where a release moves some time after the end of its support, as the one with Linux 5.10 will.
const RETIRED_RELEASES: &str = "http://archive.debian.org/debian";

/// The list of packages of one Debian release.
pub(crate) struct Archive {
    /// Where apt keeps its sources and lists.
    directory: PathBuf,
    suite: String,
    architecture: String,
}

impl Archive {
    /// Fetches the list of binary packages of a release like `trixie` or `trixie-backports`, for an architecture like `arm64`.
    pub(crate) fn binaries(suite: &str, architecture: &str) -> Result<Self> {
        Self::fetch("deb", suite, architecture)
    }

    /// Fetches the list of source packages of a release.
    pub(crate) fn sources(suite: &str) -> Result<Self> {
        Self::fetch("deb-src", suite, "all")
    }

    fn fetch(kind: &str, suite: &str, architecture: &str) -> Result<Self> {
        // Ubuntu has it as a package.
        install_missing(&[("apt-get", "apt"), (KEYRING, "debian-archive-keyring")])?;
        let directory = tool_directory("apt").join(format!("{suite}-{architecture}"));
        fs::create_dir_all(directory.join("lists/partial"))?;
        // No package counts as installed.
        fs::write(directory.join("status"), "")?;
        let archive = Self { directory, suite: suite.to_owned(), architecture: architecture.to_owned() };
        archive.update(kind, CURRENT_RELEASES).or_else(|_| archive.update(kind, RETIRED_RELEASES))?;
        Ok(archive)
    }

    fn update(&self, kind: &str, server: &str) -> Result<()> {
        let suite = self.suite.as_str();
        // Backports depend on packages of their release.
        let suites = suite.strip_suffix("-backports").into_iter().chain([suite]);
        let source = |suite| format!("{kind} [signed-by={KEYRING}] {server} {suite} main\n");
        fs::write(self.directory.join("sources.list"), suites.map(source).collect::<String>())?;
        step(&format!("fetching the package list of Debian {suite}"), self.apt().arg("update"))
    }

    fn apt(&self) -> Command {
        let (directory, architecture) = (self.directory.display(), &self.architecture);
        let mut command = Command::new("apt-get");
        command.arg("--quiet=2");
        for option in [
            &format!("Dir::Etc::SourceList={directory}/sources.list"),
            "Dir::Etc::SourceParts=/dev/null",
            &format!("Dir::State::Lists={directory}/lists"),
            &format!("Dir::State::status={directory}/status"),
            &format!("APT::Architecture={architecture}"),
            &format!("APT::Architectures={architecture}"),
            "Dir::Cache::pkgcache=",
            "Dir::Cache::srcpkgcache=",
            "Acquire::Languages=none",
            // apt's sandbox user `_apt` cannot write to these directories.
            "APT::Sandbox::User=root",
        ] {
            command.arg(format!("--option={option}"));
        }
        command
    }

    /// Returns these packages and all that they depend on.
    pub(crate) fn with_dependencies(&self, packages: &[&str]) -> Result<Vec<String>> {
        let install = ["install", "--simulate", "--no-install-recommends", "--target-release", &self.suite];
        let plan = capture(self.apt().args(install).args(packages))?;
        Ok(plan.lines().filter_map(|line| Some(line.strip_prefix("Inst ")?.split(' ').next()?.to_owned())).collect())
    }

    /// Unpacks packages into `directory`, which exists only when that has succeeded.
    pub(crate) fn unpack(&self, packages: &[impl AsRef<str>], directory: &Path) -> Result<()> {
        let packages: Vec<&str> = packages.iter().map(AsRef::as_ref).collect();
        let downloads = self.download(&["download"], &packages)?;
        let unpacked = self.directory.join("downloads/unpacked");
        for package in downloads {
            capture(Command::new("dpkg-deb").arg("--extract").arg(package).arg(&unpacked))?;
        }
        if directory.exists() {
            fs::remove_dir_all(directory)?;
        }
        fs::create_dir_all(directory.parent().context("a directory has a parent")?)?;
        // `mv` also moves between file systems.
        capture(Command::new("mv").arg(unpacked).arg(directory))?;
        Ok(fs::remove_dir_all(self.directory.join("downloads"))?)
    }

    /// Downloads a source package, and returns the archive with its upstream sources.
    pub(crate) fn upstream_sources(&self, package: &str) -> Result<PathBuf> {
        let mut files = self.download(&["source", "--download-only"], &[package])?.into_iter();
        files.find(|path| path.to_string_lossy().ends_with(".orig.tar.gz")).context("apt fetched no sources")
    }

    /// Runs apt in an empty directory, and returns the files that it has written there.
    fn download(&self, command: &[&str], packages: &[&str]) -> Result<Vec<PathBuf>> {
        let downloads = self.directory.join("downloads");
        if downloads.exists() {
            fs::remove_dir_all(&downloads)?;
        }
        fs::create_dir(&downloads)?;
        let what = match packages {
            [one] => format!("fetching {one}"),
            many => format!("fetching {} packages", many.len()),
        };
        step(&what, self.apt().current_dir(&downloads).args(command).args(packages))?;
        fs::read_dir(&downloads)?.map(|entry| Ok(entry?.path())).collect()
    }
}
