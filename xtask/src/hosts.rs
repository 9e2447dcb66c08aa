//! Tests the .deb on Debian 13 in QEMU, with that system's own kernel, systemd, AppArmor and container runtimes.

use std::{
    fs,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Result;

use crate::{
    architecture::Architecture,
    debian, dist,
    run::{END_TO_END, capture, install_missing, nextest, step, target, workspace},
    upgrade::{self, LATEST_RELEASE},
};

pub(crate) const TESTS: &str = "install::hosts::";

/// What a server has before Warren is installed. containerd and the rest come with Warren's package, except for what those
/// recommend in turn, from `fuse` on: an emulated processor takes five minutes to install that.
const PACKAGES: &str = "systemd,systemd-sysv,udev,dbus,kmod,iproute2,procps,curl,apparmor,crun,openssh-server,\
                        linux-image-cloud-amd64,initramfs-tools,fuse,criu,python3-pycriu,\
                        sphinx-rtd-theme-common,libjs-sphinxdoc";
const CUSTOMIZE: &str = "xtask/src/hosts/customize.sh";

/// Tests the programs that have been built, with further arguments for nextest.
pub(crate) fn test(arguments: &[String]) -> Result<()> {
    install_missing(&[
        ("qemu-system-x86_64", "qemu-system-x86"),
        ("mmdebstrap", "mmdebstrap"),
        ("mke2fs", "e2fsprogs"),
        (debian::KEYRING, "debian-archive-keyring"),
    ])?;
    dist::run(dist::Arguments { profile: "dev".to_owned(), no_build: true, target: Architecture::HOST, tag: None })?;
    let released = released_package()?;
    let system = system(&dist::deb())?;

    let mut tests = nextest("e2e");
    tests.env("WARREN_SYSTEM", system).env("WARREN_PACKAGE", dist::deb()).env("WARREN_RELEASED_PACKAGE", released);
    // Each machine keeps a processor busy.
    tests.args(END_TO_END).args(["--test-threads", "2", "--run-ignored", "only"]);
    step("Debian 13 in QEMU", tests.args(["--filterset", &format!("test({TESTS})")]).args(arguments))
}

/// Builds the .deb of the latest release with its own units and scripts, unless it exists.
fn released_package() -> Result<PathBuf> {
    let programs = upgrade::build(LATEST_RELEASE)?;
    let package = programs.join("warren.deb");
    if package.exists() {
        return Ok(package);
    }
    let sources = programs.join("sources");
    fs::create_dir_all(&sources)?;
    let mut export = Command::new("sh");
    export.args(["-c", r#"git archive "$0" deploy LICENSE | tar --extract --directory "$1""#, LATEST_RELEASE]);
    capture(export.arg(&sources).current_dir(workspace()))?;
    dist::deb_of(&sources, &programs, &package)?;
    Ok(package)
}

/// Installs the system on a disk, unless one was made of the same recipe. Returns the directory with the disk, the
/// kernel and the initramfs.
fn system(package: &Path) -> Result<PathBuf> {
    let mut recipe = DefaultHasher::new();
    (PACKAGES, fs::read(workspace().join(CUSTOMIZE))?).hash(&mut recipe);
    capture(Command::new("dpkg-deb").arg("--field").arg(package).arg("Recommends"))?.hash(&mut recipe);
    let systems = target().join("hosts");
    let system = systems.join(format!("{:016x}", recipe.finish()));
    if system.exists() {
        return Ok(system);
    }
    if systems.exists() {
        fs::remove_dir_all(&systems)?;
    }
    let (root, made) = (systems.join("root"), systems.join("partial"));
    fs::create_dir_all(&made)?;

    // What mmdebstrap mounts must not outlive an interruption.
    let mut bootstrap = Command::new("unshare");
    bootstrap.args(["--mount", "mmdebstrap", "--quiet", "--variant=minbase", "--skip=cleanup/apt"]);
    bootstrap.arg(format!("--include={PACKAGES}")).arg(format!(r#"--customize-hook=sh {CUSTOMIZE} "$1""#));
    bootstrap.arg("trixie").arg(&root).arg(format!("deb {} trixie main", debian::CURRENT_RELEASES));
    step("installing Debian 13", bootstrap.env("PACKAGE", package).current_dir(workspace()))?;

    for file in ["vmlinuz", "initrd.img"] {
        fs::copy(root.join(file), made.join(file))?;
    }
    let mut format = Command::new("mke2fs");
    format.args(["-q", "-t", "ext4", "-d"]).arg(&root).arg(made.join("disk")).arg("6G");
    step("writing its disk", &mut format)?;
    fs::remove_dir_all(root)?;
    fs::rename(made, &system)?;
    Ok(system)
}
