//! Fetches pinned packages from conda-forge, without a conda client.

use std::{env, fs, path::Path, process::Command};

use anyhow::{Result, ensure};

use crate::{
    architecture::Architecture,
    run::{capture, install_missing, step, tool_directory},
};

/// A build of a package for x86-64.
pub(crate) struct CondaPackage {
    /// The name of its archive, without `.conda`.
    pub(crate) build: &'static str,
    pub(crate) sha256: &'static str,
}

/// What `warren compose config` is compared with. Debian 12 has version 1.
const COMPOSE: CondaPackage = CondaPackage {
    build: "docker-compose-5.5.1-hfc2019e_0",
    sha256: "3e0d851dd1a79de75ae7b07d4821179dac2724d870a76b207a6832670bec1bc0",
};

/// Unpacks Docker Compose among the tools, where tests expect it, unless it is there.
pub(crate) fn unpack_compose() -> Result<()> {
    let directory = tool_directory("compose-5.5.1");
    let (program, package) = (directory.join("docker-compose"), directory.join("package"));
    if Architecture::HOST != Architecture::Amd64 || program.exists() {
        return Ok(());
    }
    COMPOSE.unpack(&package)?;
    fs::rename(package.join("bin/docker-compose"), program)?;
    Ok(fs::remove_dir_all(package)?)
}

impl CondaPackage {
    /// Adds its files to a directory. `CONDA_CHANNEL_ALIAS` names a mirror, as for conda.
    pub(crate) fn unpack(&self, directory: &Path) -> Result<()> {
        let Self { build, sha256 } = self;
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
        let url = format!("{}/conda-forge/linux-64/{archive}", server.trim_end_matches('/'));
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
