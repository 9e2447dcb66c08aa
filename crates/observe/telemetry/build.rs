//! Passes the Git commit to the crate as `WARREN_REVISION`.
//!
//! Unoptimised builds get `dev` instead. Nearly all crates depend on this one, so each commit would rebuild them.

use std::{env, process::Command};

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let revision = if is_release { commit().unwrap_or_else(|| "unknown".to_owned()) } else { "dev".to_owned() };
    println!("cargo:rustc-env=WARREN_REVISION={revision}");
}

/// Returns the commit that is checked out, and has this script run again when it changes.
fn commit() -> Option<String> {
    // Git appends to this file at every commit and checkout.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    if std::path::Path::new(&log).exists() {
        println!("cargo:rerun-if-changed={log}");
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
