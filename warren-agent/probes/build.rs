//! Embeds the eBPF programs.
//!
//! They are those in `WARREN_EBPF_OBJECT` or from `cargo xtask build-ebpf`. Without these, as in `cargo
//! install`, this script builds them; without a toolchain for that, the agent is built without them.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use warren_ebpf_build::{RELEASE, Toolchain};

fn main() {
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    let manifest = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets CARGO_MANIFEST_DIR"));
    let probes = probes(&manifest.join("../.."), &out_dir).unwrap_or_else(|why| {
        println!("cargo:warning=building without kernel timings: {why}");
        Vec::new()
    });
    fs::write(out_dir.join("probes.o"), probes).expect("OUT_DIR is writable");
}

/// Returns the eBPF programs, or why there are none and what to do.
fn probes(workspace: &Path, out_dir: &Path) -> Result<Vec<u8>, String> {
    println!("cargo:rerun-if-env-changed=WARREN_EBPF_OBJECT");
    let named = env::var_os("WARREN_EBPF_OBJECT").map(PathBuf::from);
    let is_named = named.is_some();
    let object = named.unwrap_or_else(|| workspace.join("target/ebpf/warren-probes.o"));
    // While this file is missing, cargo runs the script at every build, which then finds a new toolchain too.
    println!("cargo:rerun-if-changed={}", object.display());
    if !is_named && !object.exists() {
        return build_probes(workspace, &out_dir.join("ebpf"));
    }
    fs::read(&object).map_err(|error| format!("{} cannot be read: {error}", object.display()))
}

fn build_probes(workspace: &Path, directory: &Path) -> Result<Vec<u8>, String> {
    const REMEDY: &str = "run `cargo xtask setup` in a clone of Warren, then build again";
    let toolchain = Toolchain::find().ok_or(format!("Rust {RELEASE} with rust-src is not installed; {REMEDY}"))?;
    let linker = Toolchain::linker_path().filter(|linker| linker.exists());
    let linker = linker.ok_or(format!("the bpf-linker for Rust {RELEASE} is not installed; {REMEDY}"))?;
    if !toolchain.build(&linker, workspace, directory).status().is_ok_and(|status| status.success()) {
        return Err("the eBPF programs cannot be compiled; `cargo xtask build-ebpf` in a clone shows why".to_owned());
    }
    warren_ebpf_build::read_object(directory).map_err(|error| error.to_string())
}
