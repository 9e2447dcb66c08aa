//! Fetches programs from conda-forge that need no other package, and so no conda client.

use std::{env, fs, process::Command};

use anyhow::{Result, ensure};

use crate::{
    architecture::Architecture,
    run::{capture, install_missing, step, tool_directory},
};

/// A build of a package for x86-64.
pub(crate) struct CondaPackage {
    /// The program in its `bin`.
    program: &'static str,
    /// Its directory among the tools, which tests know too.
    directory: &'static str,
    /// The name of its archive, without `.conda`.
    build: &'static str,
    sha256: &'static str,
}

/// What `warren compose config` is compared with. Debian 12 has version 1.
pub(crate) const COMPOSE: CondaPackage = CondaPackage {
    program: "docker-compose",
    directory: "compose-5.5.1",
    build: "docker-compose-5.5.1-hfc2019e_0",
    sha256: "3e0d851dd1a79de75ae7b07d4821179dac2724d870a76b207a6832670bec1bc0",
};

impl CondaPackage {
    /// Unpacks the program among the tools, unless it is there. `CONDA_CHANNEL_ALIAS` names a mirror, as for conda.
    pub(crate) fn unpack(&self) -> Result<()> {
        let Self { program, build, sha256, .. } = self;
        let directory = tool_directory(self.directory);
        if Architecture::HOST != Architecture::Amd64 || directory.join(program).exists() {
            return Ok(());
        }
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
        capture(&mut command("tar", &["--extract", "--no-same-owner", "--file", &format!("pkg-{build}.tar.zst")]))?;
        fs::rename(download.join("bin").join(program), directory.join(program))?;
        Ok(fs::remove_dir_all(&download)?)
    }
}
