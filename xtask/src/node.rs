//! Finds or installs Node, which builds and tests the web UI.

use std::{env, ffi::OsString, path::PathBuf, process::Command};

use anyhow::{Context as _, Result, ensure};

use crate::{
    architecture::Architecture,
    build_ebpf::NO_HOME,
    conda::{self, CondaPackage},
    run::{capture, install_missing, workspace},
};

/// The tests run only on x86-64, and their tools need a later Node than the build does.
const RUNS_TESTS: bool = matches!(Architecture::HOST, Architecture::Amd64);
/// The oldest major and minor version that works. Debian 12 has 18.
const OLDEST: (u32, u32) = if RUNS_TESTS { (20, 19) } else { (18, 0) };

/// Node with npm, and the libraries that it links.
const PACKAGES: [CondaPackage; 7] = [
    CondaPackage {
        build: "linux-64/icu-78.3-py310h44b86e0_2",
        sha256: "9f07834f0c546ab14d885ce0366285f61f44e326c0edd1fc63b8294e113ae432",
    },
    CondaPackage {
        build: "linux-64/libgcc-16.2.0-ha9f2e26_7",
        sha256: "e031634c3a928f9594eba868bc46ef5230d6571a364a0c63215b06c4563bfcea",
    },
    CondaPackage {
        build: "linux-64/libstdcxx-16.2.0-h934c35e_7",
        sha256: "fa7018298629fc429971fffd6ecba3d27a7b02e4e890d6a93ea01ffebe8cb745",
    },
    CondaPackage {
        build: "linux-64/libuv-1.52.1-h280c20c_1",
        sha256: "67761d0206f84140047a367eaf9befe03a7e157a29ee25aee0047b40801cc6b6",
    },
    CondaPackage {
        build: "linux-64/libzlib-1.3.2-h25fd6f3_3",
        sha256: "eb8a0db0aa570124f7d2a93d7c7f596e3390df5e047818d873baad32985fc736",
    },
    CondaPackage {
        build: "linux-64/nodejs-22.22.3-h273caaf_0",
        sha256: "9516dbc3101c01d319286f4d8c51623b9ff7484614aafa66edcb35eccfef0b85",
    },
    CondaPackage {
        build: "linux-64/openssl-3.6.5-h781a0a9_0",
        sha256: "9c1533f1cf784f0e250919c0c9762d0b0e6bc727a79290ffb7cea1ceca1d038c",
    },
];

/// Installs Node, unless the machine has a recent one with npm.
pub(crate) fn setup() -> Result<()> {
    if check().is_ok() {
        return Ok(());
    }
    let (major, minor) = OLDEST;
    println!("Node {major}.{minor} or later with npm is missing: it builds the web UI");
    if !RUNS_TESTS {
        install_missing(&[("node", "nodejs"), ("npm", "npm")])?;
        return check().context("install a later Node from https://nodejs.org");
    }
    let directory = directory()?;
    // Its openssl would hide the machine's on the `PATH` of tests.
    conda::install(&PACKAGES, &["bin/openssl"], &directory)?;
    check().with_context(|| format!("the Node in {} does not work", directory.display()))
}

/// Returns a `PATH` on which the Node from [`setup`], if there is one, comes first.
pub(crate) fn path() -> Result<OsString> {
    let rest = env::var_os("PATH").unwrap_or_default();
    let own = Some(directory()?.join("bin")).filter(|own| own.exists());
    Ok(env::join_paths(own.into_iter().chain(env::split_paths(&rest)))?)
}

/// Returns a command that runs `node` or `npm` in ui/.
pub(crate) fn command(program: &str) -> Result<Command> {
    let mut command = Command::new(program);
    command.current_dir(workspace().join("ui")).env("PATH", path()?).env("npm_config_update_notifier", "false");
    Ok(command)
}

/// Not among the tools, because crates/observe/ui/build.rs must also find it during `cargo install`.
fn directory() -> Result<PathBuf> {
    Ok(warren_ebpf_build::cargo_home().context(NO_HOME)?.join("warren/node"))
}

fn check() -> Result<()> {
    let version = capture(command("node")?.arg("--version"))?;
    ensure!(is_recent(&version), "this machine has {}", version.trim());
    capture(command("npm")?.arg("--version")).map(drop)
}

fn is_recent(version: &str) -> bool {
    let mut numbers = version.trim_start_matches('v').split('.').map_while(|number| number.parse::<u32>().ok());
    numbers.next().zip(numbers.next()).is_some_and(|version| version >= OLDEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert_eq!(["v20.19.0\n", "v22.1.0\n", "v100.0.0\n"].map(is_recent), [true; 3]);
        assert_eq!(["v9.20.0\n", "v16.20.4\n", ""].map(is_recent), [false; 3]);
    }
}
