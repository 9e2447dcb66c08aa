//! Fetches pinned packages from conda-forge, without a conda client.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};

use crate::{
    architecture::Architecture,
    run::{capture, install_missing, step, tool_directory},
};

/// A build of a package for x86-64.
pub(crate) struct CondaPackage {
    /// The path of its archive in the channel, without `.conda`.
    pub(crate) build: &'static str,
    pub(crate) sha256: &'static str,
}

/// What `warren compose config` is compared with. Debian 12 has version 1.
pub(crate) const COMPOSE: CondaPackage = CondaPackage {
    build: "linux-64/docker-compose-5.5.1-hfc2019e_0",
    sha256: "3e0d851dd1a79de75ae7b07d4821179dac2724d870a76b207a6832670bec1bc0",
};

/// The S3 and SFTP server for backups. Debian 12's cannot serve S3.
pub(crate) const RCLONE: CondaPackage = CondaPackage {
    build: "linux-64/rclone-1.73.3-h519d9b9_0",
    sha256: "62d4238a154f04d6c925a80912dc4c7622e7366c8395f6ed819466c99c778dd1",
};

/// Its output and exit codes differ from those of Debian 12's.
pub(crate) const RESTIC: CondaPackage = CondaPackage {
    build: "linux-64/restic-0.18.1-ha8f183a_0",
    sha256: "1e2d4fe6361205cc1e40282284fe616f504999368f5bed1a5791b670a63f451c",
};

/// The Git server of tests, and the application in Go of the benchmark `diagnosis`. Debian does not package it.
pub(crate) const GITEA: CondaPackage = CondaPackage {
    build: "linux-64/gitea-1.25.5-h6950dcc_0",
    sha256: "cc3c56f4561c7ca362adb860708c3b686ff3ecaa31d70242cd59a77dd6c820ec",
};

/// The version from which a test updates to [`GITEA`].
pub(crate) const EARLIER_GITEA: CondaPackage = CondaPackage {
    build: "linux-64/gitea-1.25.4-hc050d84_0",
    sha256: "dadb3e1ce18e642862ec26506ea008a87588ded05932cd6aa085d442c6994d57",
};

pub(crate) const ACTIONLINT: CondaPackage = CondaPackage {
    build: "linux-64/actionlint-1.7.12-h8bc977c_0",
    sha256: "1fff5ee0d83045ef90104ca83f52b4c44feb4ab2036fc7903fe9733f50721209",
};

pub(crate) const CARGO_DENY: CondaPackage = CondaPackage {
    build: "linux-64/cargo-deny-0.19.0-hb17b654_0",
    sha256: "2fde7b941f0dbffabd1bbf73bd28bc7f68b122b3aa096fb8da26feca76000ce8",
};

/// Replaces a directory with the files of some packages, except the `omitted` ones. An interruption leaves no
/// incomplete directory.
pub(crate) fn install(packages: &[CondaPackage], omitted: &[&str], directory: &Path) -> Result<()> {
    let partial = directory.with_added_extension("partial");
    packages.iter().try_for_each(|package| package.unpack(&partial))?;
    omitted.iter().try_for_each(|file| fs::remove_file(partial.join(file)))?;
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    Ok(fs::rename(partial, directory)?)
}

impl CondaPackage {
    /// Returns the program that is named like it, which is fetched if it is missing. Tests expect it among the tools, as
    /// `NAME-VERSION/NAME`. On other architectures it is the machine's own.
    pub(crate) fn program(&self) -> Result<PathBuf> {
        let (directory, _) = self.stem().rsplit_once('-').context("a package has a build")?;
        let (name, _) = directory.rsplit_once('-').context("a package has a version")?;
        if Architecture::HOST != Architecture::Amd64 {
            return Ok(name.into());
        }
        let program = tool_directory(directory).join(name);
        if !program.exists() {
            let unpacked = program.with_file_name("package");
            self.unpack(&unpacked)?;
            fs::rename(unpacked.join("bin").join(name), &program)?;
            fs::remove_dir_all(unpacked)?;
        }
        Ok(program)
    }

    /// Returns `NAME-VERSION-BUILD`.
    fn stem(&self) -> &'static str {
        self.build.split_once('/').map_or(self.build, |(_platform, stem)| stem)
    }

    /// Adds its files to a directory. `CONDA_CHANNEL_ALIAS` names a mirror, as for conda.
    fn unpack(&self, directory: &Path) -> Result<()> {
        let (build, sha256) = (self.stem(), self.sha256);
        install_missing(&[("curl", "curl"), ("python3", "python3"), ("zstd", "zstd")])?;
        let download = directory.join("download");
        fs::create_dir_all(&download)?;
        let command = |name: &str, arguments: &[&str]| {
            let mut command = Command::new(name);
            command.current_dir(&download).args(arguments);
            command
        };

        let server = env::var("CONDA_CHANNEL_ALIAS").unwrap_or_else(|_| "https://conda.anaconda.org".to_owned());
        let archive = format!("{build}.conda");
        let url = format!("{}/conda-forge/{}.conda", server.trim_end_matches('/'), self.build);
        let mut curl = command("curl", &["--fail", "--silent", "--show-error", "--location", "--retry", "3"]);
        step(&format!("fetching {build}"), curl.arg("--output").arg(&archive).arg(url))?;
        let sum = capture(&mut command("sha256sum", &[&archive]))?;
        ensure!(sum.starts_with(sha256), "{archive} does not have the checksum {sha256}");

        capture(&mut command("python3", &["-m", "zipfile", "--extract", &archive, "."]))?;
        let files = format!("pkg-{build}.tar.zst");
        capture(&mut command("tar", &["--extract", "--no-same-owner", "--file", &files, "--directory", ".."]))?;
        Ok(fs::remove_dir_all(&download)?)
    }
}
