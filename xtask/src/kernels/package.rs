//! Downloads kernels from Debian's archive.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

use super::Kernel;
use crate::{architecture::Architecture, debian::Archive};

/// An unpacked kernel package.
pub(super) struct Package {
    /// Its directory.
    pub(super) root: PathBuf,
    /// The kernel image.
    pub(super) image: PathBuf,
    /// The kernel's release, as shown by `uname -r`.
    pub(super) release: String,
}

impl Package {
    fn unpacked(root: &Path) -> Option<Self> {
        let files = fs::read_dir(root.join("boot")).ok()?;
        files.flatten().find_map(|entry| {
            let release = entry.file_name().to_str()?.strip_prefix("vmlinuz-")?.to_owned();
            Some(Self { root: root.to_owned(), image: entry.path(), release })
        })
    }
}

/// Downloads and unpacks the current cloud kernel of a Debian release, if this has not been done yet.
pub(super) fn fetch(kernel: &Kernel, architecture: Architecture, directory: &Path) -> Result<Package> {
    let root = directory.join(kernel.version);
    if let Some(package) = Package::unpacked(&root) {
        return Ok(package);
    }
    let archive = Archive::binaries(kernel.suite, architecture.debian())?;
    let mut packages = archive.with_dependencies(&[&format!("linux-image-cloud-{}", architecture.debian())])?;
    packages.retain(|package| package.starts_with("linux-image-"));
    archive.unpack(&packages, &root)?;
    Package::unpacked(&root).with_context(|| format!("{packages:?} have no kernel"))
}
