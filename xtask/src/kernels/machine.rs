//! The virtual machine that QEMU emulates for each architecture.

use std::{path::Path, process::Command};

use crate::architecture::Architecture;

/// Kernel parameters of all boots. Without `norandmaps`, QEMU would translate a program again each time it is started.
const PARAMETERS: &str = "quiet panic=-1 mitigations=off norandmaps init_on_alloc=0";

/// Returns QEMU's program and its package.
pub(super) fn emulator(architecture: Architecture) -> (&'static str, &'static str) {
    match architecture {
        Architecture::Amd64 => ("qemu-system-x86_64", "qemu-system-x86"),
        Architecture::Arm64 => ("qemu-system-aarch64", "qemu-system-arm"),
    }
}

/// Returns the command that boots a kernel with one more parameter, and prints its console.
pub(super) fn command(
    architecture: Architecture,
    processors: u8,
    kernel: &Path,
    initramfs: &Path,
    parameter: &str,
) -> Command {
    let (machine, processor, console) = match architecture {
        // Vector instructions and five levels of page tables are slow to emulate.
        Architecture::Amd64 => ("q35", "qemu64", "ttyS0"),
        // That of a Raspberry Pi 4.
        Architecture::Arm64 => ("virt", "cortex-a72", "ttyAMA0"),
    };
    let mut qemu = Command::new(emulator(architecture).0);
    qemu.args(["-machine", machine, "-cpu", processor, "-m", "3000", "-smp", &processors.to_string()])
        // A single thread for all processors: with two threads, a kernel that patches its own code may execute a
        // half-written patch.
        .args(["-accel", "tcg,thread=single", "-nographic", "-no-reboot", "-net", "none"])
        .args(["-append", &format!("console={console} {PARAMETERS} {parameter}")])
        .arg("-kernel")
        .arg(kernel)
        .arg("-initrd")
        .arg(initramfs);
    qemu
}
