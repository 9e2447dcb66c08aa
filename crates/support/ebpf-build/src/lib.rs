//! Finds the toolchain for the eBPF programs, and builds them: for `cargo xtask build-ebpf` and the agent's build script.
//! Installs nothing.
//!
//! What a kernel's verifier accepts depends on the instructions that the compiler chooses. So there is one toolchain,
//! whichever Rust builds the rest of Warren: the release [`RELEASE`] with the sources of its standard library, and a
//! bpf-linker that uses the LLVM of that release. See ADR 72.

mod strip;
mod toolchain;

use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

pub use toolchain::{LINKER_VERSION, RELEASE, Toolchain};

const TARGET: &str = "bpfel-unknown-none";
/// Name of the binary target that contains the programs.
pub const BINARY: &str = "warren-probes";

/// Returns cargo's home directory. Tools that `cargo install` of Warren must find are kept below it.
#[must_use]
pub fn cargo_home() -> Option<PathBuf> {
    env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".cargo")))
}

/// Returns the file that [`Toolchain::build`] writes in `directory`.
#[must_use]
pub fn object(directory: &Path) -> PathBuf {
    directory.join(TARGET).join("ebpf").join(BINARY)
}

/// Reads that file, without its sections for debuggers.
pub fn read_object(directory: &Path) -> io::Result<Vec<u8>> {
    let path = object(directory);
    let stripped = |built: Vec<u8>| strip::without_dwarf(&built).ok_or_else(|| io::Error::other("not a valid object"));
    fs::read(&path).and_then(stripped).map_err(|error| io::Error::other(format!("reading {}: {error}", path.display())))
}
