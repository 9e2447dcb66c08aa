//! The list of crates inside each program, with which `cargo audit bin` and image scanners find known vulnerabilities.

use anyhow::Result;
use flate2::{Compression, write::ZlibEncoder};
use serde_json::{Value, json};

use super::dependencies::Crate;

/// Name of the ELF section that contains the list.
pub(super) const SECTION: &str = ".dep-v0";

/// Returns the section's content in the format of cargo-auditable: JSON, compressed with zlib
/// (<https://github.com/rust-secure-code/cargo-auditable/blob/master/PARSING.md>). The field `format` is omitted, which
/// tells readers that procedural macros are listed like linked crates.
pub(super) fn section(crates: &[Crate<'_>]) -> Result<Vec<u8>> {
    let package = |it: &Crate<'_>| {
        json!({
            "name": it.text("name"),
            "version": it.text("version"),
            "source": source(it),
            "dependencies": it.dependencies,
            "root": it.is_root,
        })
    };
    let packages: Vec<Value> = crates.iter().map(package).collect();
    let mut compressed = ZlibEncoder::new(Vec::new(), Compression::best());
    serde_json::to_writer(&mut compressed, &json!({ "packages": packages }))?;
    Ok(compressed.finish()?)
}

fn source(it: &Crate<'_>) -> &'static str {
    match it.text("source") {
        "" => "local",
        "registry+https://github.com/rust-lang/crates.io-index" => "crates.io",
        git if git.starts_with("git+") => "git",
        _ => "registry",
    }
}
