//! Decides whether Rust code is linted. Each release of Rust adds lints, so only one release can be the judge.

use std::{env, process::Command, sync::LazyLock};

use anyhow::Result;

use super::{output, step};

/// The release whose warnings are errors: the workspace's `rust-version`.
pub(crate) const LINTING_RELEASE: &str = env!("CARGO_PKG_RUST_VERSION");

/// Whether this machine's compiler is of [`LINTING_RELEASE`], or `XTASK_ALWAYS_LINT` is set.
pub(crate) fn lints() -> bool {
    static LINTS: LazyLock<bool> =
        LazyLock::new(|| output("rustc", &["--version"]).is_some_and(|version| is_of(&version, LINTING_RELEASE)));
    *LINTS || env::var_os("XTASK_ALWAYS_LINT").is_some()
}

fn is_of(version: &str, release: &str) -> bool {
    let number = version.split(' ').nth(1).and_then(|number| number.rsplit_once('.'));
    // A beta or a nightly has other lints than the release of its number.
    number.is_some_and(|(minor, patch)| minor == release && patch.parse::<u32>().is_ok())
}

pub(crate) fn has_clippy() -> bool {
    output("clippy-driver", &["--version"]).is_some()
}

/// Installs clippy and rustfmt, which rustup's minimal profile lacks.
pub(crate) fn install_linters() -> Result<()> {
    if has_clippy() && output("rustfmt", &["--version"]).is_some() {
        return Ok(());
    }
    step("installing clippy and rustfmt", Command::new("rustup").args(["component", "add", "clippy", "rustfmt"]))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::run::workspace;

    #[test]
    fn only_one_release_lints() {
        let lints = |number| is_of(&format!("rustc {number} (59807616e 2026-04-14)\n"), "1.95");
        assert_eq!(["1.95.0", "1.95.1"].map(lints), [true; 2]);
        assert_eq!(["1.96.0", "1.950.0", "1.95.0-nightly", "1.95.0-beta.2"].map(lints), [false; 4]);
    }

    #[test]
    fn the_workflows_use_that_release() {
        let workflow = fs::read_to_string(workspace().join(".github/workflows/xtask.yml")).expect("readable");
        for setting in ["image: rust:", "RUSTUP_TOOLCHAIN: "] {
            assert!(workflow.contains(&format!("{setting}{LINTING_RELEASE}.")), "{setting}");
        }
    }
}
