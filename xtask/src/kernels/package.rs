//! Downloads kernels from Debian's archive.

use std::{
    fs,
    os::unix::fs::symlink,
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
        let modules = fs::read_dir(root.join("lib/modules")).ok()?.next()?.ok()?;
        let release = modules.file_name().into_string().ok()?;
        // Later packages keep the image with the modules, and copy it to /boot when they are installed.
        let images = [root.join(format!("boot/vmlinuz-{release}")), modules.path().join("vmlinuz")];
        let image = images.into_iter().find(|image| image.exists())?;
        Some(Self { root: root.to_owned(), image, release })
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
    packages.retain(|package| package.starts_with("linux-") && package.contains("-cloud-"));
    archive.unpack(&packages, &root)?;
    if !root.join("lib").exists() {
        symlink("usr/lib", root.join("lib"))?;
    }
    Package::unpacked(&root).with_context(|| format!("{packages:?} have no kernel"))
}
