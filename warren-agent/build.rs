//! Embeds the helper program that containers with secrets in their environment start with.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

fn main() {
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    let manifest = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets CARGO_MANIFEST_DIR"));
    build_env_helper(&manifest.join("helper/env.rs"), &out_dir.join("env"));
}

/// Builds the helper as a static program, because an image may have another C library or none.
fn build_env_helper(source: &Path, out: &Path) {
    println!("cargo:rerun-if-changed={}", source.display());
    let rustc = env::var_os("RUSTC").expect("cargo sets RUSTC");
    let target = env::var_os("TARGET").expect("cargo sets TARGET");
    let linker = env::var_os("RUSTC_LINKER").map(|linker| {
        let mut option = std::ffi::OsString::from("linker=");
        option.push(linker);
        option
    });
    let built = Command::new(rustc)
        .args(linker.iter().flat_map(|linker| [std::ffi::OsStr::new("-C"), linker]))
        .args(["--edition", "2024", "--crate-name", "env", "--target"])
        .arg(target)
        .args([
            "-C",
            "opt-level=s",
            "-C",
            "panic=abort",
            "-C",
            "strip=symbols",
            "-C",
            "target-feature=+crt-static",
            "-o",
        ])
        .args([out, source])
        .status();
    assert!(built.is_ok_and(|status| status.success()), "{} cannot be built", source.display());
}
