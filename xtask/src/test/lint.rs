//! Checks formatting, lints and documentation.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, bail};
use serde_json::Value;

use crate::{
    build_ebpf, conda, node,
    run::{ALL_TESTS, capture, cargo, cargo_for_tests, find, step, toolchain, workspace},
    setup,
};

/// Scripts that are not linted. Remove one from this list when you rework it; add none.
const UNLINTED: [&str; 11] = [
    "deploy/mixin/render.py",
    "deploy/packages/scripts/postinstall.sh",
    "deploy/packages/scripts/postremove.sh",
    "deploy/packages/scripts/preremove.sh",
    "tests/tests/ingress/acme.py",
    "tests/tests/ingress/dns_hook.py",
    "tests/tests/install/packages.sh",
    "tests/tests/install/packages_deb.sh",
    "tests/tests/install/packages_rpm.sh",
    "tests/tests/install/platforms_systemd.sh",
    "tests/tests/ingress/upstream.py",
];

pub(super) fn formatting() -> Result<()> {
    if !toolchain::lints() {
        return Ok(());
    }
    toolchain::install_linters()?;
    step("formatting", cargo().args(["fmt", "--all", "--check"]))
}

/// Lints Rust, TypeScript, Python, shell and the workflows. The tests and the web UI must have been built.
pub(super) fn all() -> Result<()> {
    warnings(["build", "--bins"].into_iter().chain(ALL_TESTS))?;
    if toolchain::lints() {
        kernel_programs()?;
    }
    for (what, script) in [("types of the web UI", "check"), ("lints of the web UI", "lint")] {
        step(what, node::command("npm")?.args(["run", "--silent", script]))?;
    }
    workflows()?;
    scripts()
}

/// Skipped on an architecture for which actionlint is not fetched, unless the machine has it.
fn workflows() -> Result<()> {
    let Some(actionlint) = find(&conda::ACTIONLINT.program()?.to_string_lossy()) else {
        println!("==> the workflows were not linted: that needs actionlint");
        return Ok(());
    };
    step("lints of the workflows", Command::new(actionlint).current_dir(workspace()))
}

fn kernel_programs() -> Result<()> {
    step(
        "lints of the kernel programs",
        cargo()
            .args(["clippy", "--quiet", "--profile", "ebpf", "--package", "warren-agent-ebpf", "--locked"])
            .args(["--bin", warren_ebpf_build::BINARY, "--features", "programs", "--", "--deny", "warnings"])
            // The programs use unstable features. For lints, the stable compiler with this machine as the target is
            // sufficient.
            .env("RUSTC_BOOTSTRAP", "1")
            .env("CARGO_TARGET_DIR", workspace().join("target/ebpf-lints")),
    )
}

/// Fails if clippy warned during this command of cargo, which repeats the warnings of crates that it does not compile
/// again.
pub(super) fn warnings<'a>(build: impl IntoIterator<Item = &'a str>) -> Result<()> {
    if !toolchain::lints() {
        return Ok(());
    }
    println!("==> lints");
    let messages = capture(cargo_for_tests().args(build).args(["--locked", "--message-format=json"]))?;
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    match messages.filter(|message| message["message"]["level"] == "warning").count() {
        0 => Ok(()),
        count => bail!("the build above has {count} warnings"),
    }
}

fn scripts() -> Result<()> {
    let mut git = Command::new("git");
    git.current_dir(workspace()).args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    let files = capture(&mut git)?;
    let of = |wanted: Language| -> Vec<PathBuf> {
        let paths = files.split('\0').filter(|file| !UNLINTED.contains(file)).map(|file| workspace().join(file));
        paths.filter(|path| language(path) == Some(wanted)).collect()
    };
    step("lints of shell scripts", Command::new("shellcheck").args(of(Language::Shell)))?;
    let python = of(Language::Python);
    if !python.is_empty() {
        for (what, command) in [("lints of Python", &["check"][..]), ("formatting of Python", &["format", "--check"])] {
            let mut ruff = Command::new(setup::program(&setup::RUFF)?);
            ruff.current_dir(workspace()).args(command).args(["--no-cache", "--config", ".config/ruff.toml"]);
            step(what, ruff.args(&python))?;
        }
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Language {
    Python,
    Shell,
}

/// Returns the language of a script, by its extension or its first line.
fn language(path: &Path) -> Option<Language> {
    let text = fs::read_to_string(path).ok()?;
    let mut interpreter =
        text.lines().next().and_then(|line| line.strip_prefix("#!/")).unwrap_or_default().split(['/', ' ']);
    let named = |word: &str| match word {
        "py" | "python" | "python3" => Some(Language::Python),
        "sh" | "bash" | "dash" => Some(Language::Shell),
        _ => None,
    };
    path.extension().and_then(|extension| named(extension.to_str()?)).or_else(|| interpreter.find_map(named))
}

/// Type-checks `warren` without agent and manager for macOS, which shows that it makes no Linux-only calls. The compiler
/// of the eBPF programs has the sources of the standard library, so this needs no other toolchain.
pub(super) fn client() -> Result<()> {
    let mut cargo = build_ebpf::toolchain()?.tool("cargo");
    cargo
        .current_dir(workspace())
        .args(["check", "--quiet", "--locked", "--package", "warren-cli", "--no-default-features"])
        .args(["--target", "aarch64-apple-darwin", "-Z", "build-std"])
        // Nothing is linked, so the C code of ring, which needs Apple's SDK, is not compiled.
        .args(["--config", &format!("target.aarch64-apple-darwin.{}.rustc-link-lib=[]", ring_library()?)])
        .env("CARGO_TARGET_DIR", workspace().join("target/client"));
    step("the client for macOS", &mut cargo)
}

/// Returns the name of the library that ring's build script makes; it contains the version.
fn ring_library() -> Result<String> {
    let id = capture(cargo().args(["pkgid", "ring"]))?;
    let version = id.trim().rsplit('@').next().unwrap_or_default();
    Ok(format!("ring_core_{}_", version.replace('.', "_")))
}

pub(super) fn documentation() -> Result<()> {
    step(
        "documentation",
        cargo()
            .args(["doc", "--quiet", "--workspace", "--no-deps", "--locked", "--document-private-items"])
            .envs(toolchain::lints().then_some(("RUSTDOCFLAGS", "--deny warnings"))),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_recognised_by_extension_or_first_line() {
        let of = |file: &str| language(&workspace().join(file));
        assert_eq!(of(".ci/run"), Some(Language::Shell));
        assert_eq!(of("tests/tests/install/packages.sh"), Some(Language::Shell));
        assert_eq!(of("tests/tests/ingress/acme.py"), Some(Language::Python));
        assert_eq!(of("warren-agent-ebpf/src/main.rs"), None);
    }
}
