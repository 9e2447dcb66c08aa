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

/// The S3 and SFTP server for backups. Debian 12's cannot serve S3.
const RCLONE: CondaPackage = CondaPackage {
    build: "rclone-1.73.3-h519d9b9_0",
    sha256: "62d4238a154f04d6c925a80912dc4c7622e7366c8395f6ed819466c99c778dd1",
};

/// Its output and exit codes differ from those of Debian 12's.
const RESTIC: CondaPackage = CondaPackage {
    build: "restic-0.18.1-ha8f183a_0",
    sha256: "1e2d4fe6361205cc1e40282284fe616f504999368f5bed1a5791b670a63f451c",
};

/// Unpacks programs among the tools, where tests expect them, unless they are there.
pub(crate) fn unpack_test_programs() -> Result<()> {
    for (package, directory, name) in [
        (COMPOSE, "compose-5.5.1", "docker-compose"),
        (RCLONE, "rclone-1.73.3", "rclone"),
        (RESTIC, "restic-0.18.1", "restic"),
    ] {
        let program = tool_directory(directory).join(name);
        if Architecture::HOST == Architecture::Amd64 && !program.exists() {
            let unpacked = program.with_file_name("package");
            package.unpack(&unpacked)?;
            fs::rename(unpacked.join("bin").join(name), program)?;
            fs::remove_dir_all(unpacked)?;
        }
    }
    Ok(())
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
