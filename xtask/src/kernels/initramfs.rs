//! Builds the initramfs of the virtual machines.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, bail};

use super::{BOOTS, Tests, package::Package};
use crate::{
    architecture::Architecture,
    run::{END_TO_END, cargo_for_tests, output, step},
    system::System,
};

/// The benchmark, and those of Warren's programs that it starts in a virtual machine.
pub(super) const BENCH: [&str; 4] = ["warren", "warren-agent", "warren-bench", "warren-manager"];
const BUSYBOX: (&str, &str) = ("busybox", "busybox-static");
/// Programs from Debian that a node and the tests need, with their packages.
const PROGRAMS: [(&str, &str); 17] = [
    ("apparmor_parser", "apparmor"),
    BUSYBOX,
    ("dnsmasq", "dnsmasq-base"),
    ("setpriv", "util-linux"),
    ("unshare", "util-linux"),
    ("runc", "runc"),
    ("crun", "crun"),
    ("tini-static", "tini"),
    ("containerd", "containerd"),
    ("containerd-shim-runc-v2", "containerd"),
    ("ctr", "containerd"),
    ("nft", "nftables"),
    ("ip", "iproute2"),
    ("nsenter", "util-linux"),
    ("rpc.nfsd", "nfs-kernel-server"),
    ("rpc.mountd", "nfs-kernel-server"),
    ("exportfs", "nfs-kernel-server"),
];
/// The further programs of the benchmark.
const BENCH_PROGRAMS: [(&str, &str); 6] = [
    ("curl", "curl"),
    ("nginx", "nginx"),
    ("taskset", "util-linux"),
    ("timeout", "coreutils"),
    ("wg", "wireguard-tools"),
    ("wrk", "wrk"),
];
const APPLETS: [&str; 14] = [
    "sh",
    "mount",
    "mkdir",
    "ln",
    "cp",
    "insmod",
    "switch_root",
    "poweroff",
    "uname",
    "sleep",
    "tail",
    "echo",
    "umount",
    "true",
];

/// Kernel modules for a node's file systems, links and nftables rules, and for an NFS server. They are loaded at boot,
/// because there is no modprobe that the kernel could call on demand.
const MODULES: [&str; 29] = [
    "virtio_pci",
    "virtio_blk",
    "ext4",
    "overlay",
    "veth",
    "bridge",
    "sch_ingress",
    "cls_bpf",
    "vxlan",
    "wireguard",
    "nf_tables",
    "nft_chain_nat",
    "nft_nat",
    "nft_masq",
    "nft_ct",
    "nft_objref",
    "nft_numgen",
    "nft_fib_inet",
    "nft_reject_inet",
    "nft_hash",
    "nft_counter",
    "nft_limit",
    "nft_log",
    "nfnetlink_log",
    "nf_conntrack",
    "nf_conntrack_netlink",
    "nfs",
    "nfsv4",
    "nfsd",
];

/// What an initramfs has besides the tests or the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contents {
    /// Only busybox, which is enough to load the eBPF programs.
    Minimal,
    /// Warren, and the programs and kernel modules that a node and its tests need.
    Node,
    /// What `Node` has, but the benchmark in place of the tests. The machine runs the section with this name.
    Bench(&'static str),
}

/// What a machine prints when the benchmark has succeeded.
pub(super) const MEASURED: &str = "MEASURED";

/// Builds the archive shared by all kernels: Debian's programs, Warren, the tests, and the libraries they need.
pub(super) fn programs_archive(architecture: Architecture, contents: Contents, directory: &Path) -> Result<PathBuf> {
    let (packaged, own): (&[_], &[_]) = match contents {
        Contents::Minimal => (&[BUSYBOX], &[]),
        Contents::Node => (&PROGRAMS, &["warren", "warren-agent", "warren-manager"]),
        Contents::Bench(_) => (&[&PROGRAMS[..], &BENCH_PROGRAMS].concat(), &BENCH),
    };
    let system = System::with(architecture, "node", packaged)?;
    let root = directory.join("root");
    if root.exists() {
        fs::remove_dir_all(&root)?;
    }
    for path in ["bin", "t/deps", "proc", "sys", "dev", "tmp", "run", "var/lib/nginx", "new"] {
        fs::create_dir_all(root.join(path))?;
    }
    let mut programs = Vec::new();
    symlink("/run", root.join("var/run"))?;
    // The agent looks for an init program there.
    fs::create_dir_all(root.join("usr"))?;
    symlink("/bin", root.join("usr/bin"))?;
    for (program, _) in packaged {
        let found = system.find(program).with_context(|| format!("{program} is missing"))?;
        fs::copy(&found, root.join("bin").join(program))?;
        programs.push(found);
    }
    fs::create_dir_all(root.join("etc"))?;
    if contents != Contents::Minimal {
        // The NFS server's programs need this file to use the network.
        fs::copy(system.root.join("etc/netconfig"), root.join("etc/netconfig"))
            .context("netconfig, of libtirpc-common, is missing")?;
    }
    for (file, text) in [
        ("hosts", "127.0.0.1 localhost\n"),
        ("exports", ""),
        ("passwd", "root:x:0:0::/:/bin/sh\n"),
        ("group", "root:x:0:\n"),
    ] {
        fs::write(root.join("etc").join(file), text)?;
    }
    for applet in APPLETS {
        symlink("busybox", root.join("bin").join(applet))?;
    }
    let work = if let Contents::Bench(section) = contents {
        format!("/t/warren-bench {section} && echo {MEASURED}\n")
    } else {
        let tests = build_tests(architecture)?;
        strip(architecture, &tests, &root.join("t/deps").join(TESTS))?;
        programs.push(tests);
        tests_of_boots()
    };
    // Powers off without syncing, like a power failure.
    let script = format!("{SECOND}{work}poweroff -nf\n");
    for binary in own {
        let built = architecture.programs("dev").join(binary);
        strip(architecture, &built, &root.join("t").join(binary))?;
        programs.push(built);
    }
    let mut libraries = BTreeMap::new();
    for program in &programs {
        libraries.extend(system.libraries(program)?.files);
    }
    for (path, library) in libraries {
        let copy = root.join(path);
        fs::create_dir_all(copy.parent().context("a library is in a directory")?)?;
        fs::copy(&library, &copy).with_context(|| format!("copying {}", library.display()))?;
    }
    for (name, text) in [("init", FIRST), ("second", script.as_str())] {
        let path = root.join(name);
        fs::write(&path, text)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    }
    pack(&root, &directory.join("programs.cpio"))
}

/// Returns the script that runs the tests of the boot which the kernel's parameters name.
fn tests_of_boots() -> String {
    let mut script = String::from("read -r told < /proc/cmdline\ncase \"$told\" in\n");
    for boot in BOOTS {
        script.push_str(&format!("*{}*)\n", boot.parameter));
        for suite in boot.suites {
            let name = suite.name;
            let tests = match suite.tests {
                Tests::Except(tests) => {
                    let skipped: String = tests.iter().map(|test| format!(" --skip {test}")).collect();
                    format!("{name}::{skipped}")
                }
                Tests::Only(tests) => format!("--include-ignored {}", tests.join(" ")),
            };
            script.push_str(&format!("/t/deps/{TESTS} --test-threads 1 {tests} && echo 'PASSED {name}'\n"));
        }
        script.push_str(";;\n");
    }
    script + "esac\n"
}

/// Builds the archive of a kernel's modules, numbered in load order.
pub(super) fn modules_archive(package: &Package) -> Result<PathBuf> {
    let Package { root, release, .. } = package;
    let root = root.display().to_string();
    step("finding the modules", Command::new("depmod").args(["--basedir", &root, release]))?;
    let mut modules = Vec::new();
    for name in MODULES {
        // Returns nothing for a module that is built into this kernel or part of another module.
        let shown = output("modprobe", &["--dirname", &root, "--set-version", release, "--show-depends", name]);
        for line in shown.unwrap_or_default().lines() {
            let path = line.strip_prefix("insmod ").map(|path| PathBuf::from(path.trim()));
            modules.extend(path.filter(|path| !modules.contains(path)));
        }
    }
    let directory = package.root.join("initramfs");
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    fs::create_dir_all(directory.join("modules"))?;
    for (index, module) in modules.iter().enumerate() {
        let compressed = module.extension().is_some_and(|extension| extension == "xz");
        let copy = directory.join(format!("modules/{index:03}.ko"));
        if compressed {
            let unpacked = Command::new("xz").args(["--decompress", "--stdout"]).arg(module).output()?;
            fs::write(copy, unpacked.stdout)?;
        } else {
            fs::copy(module, copy)?;
        }
    }
    pack(&directory, &package.root.join("modules.cpio"))
}

/// Packs a directory as an initramfs archive, which is not compressed: decompression is slow in an emulated machine.
fn pack(directory: &Path, archive: &Path) -> Result<PathBuf> {
    let script =
        format!("cd {} && find . | cpio --create --format newc --quiet > {}", directory.display(), archive.display());
    step(&format!("packing {}", archive.display()), Command::new("sh").args(["-c", &script]))?;
    Ok(archive.to_owned())
}

/// First stage: copies the system to a tmpfs and switches to it, because pivot_root does not work on the initramfs.
const FIRST: &str = "#!/bin/sh
export PATH=/bin
for module in /modules/*; do [ -e $module ] && insmod $module; done
mount -t tmpfs -o size=2000M root /new
for entry in bin etc lib lib64 usr var t second; do [ -e /$entry ] && cp -a /$entry /new/; done
mkdir -p /new/proc /new/sys /new/dev /new/tmp /new/run
exec switch_root /new /second
";

const SECOND: &str = "#!/bin/sh
export PATH=/bin RUST_BACKTRACE=0 EMULATED=1
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t securityfs security /sys/kernel/security
mount -t devtmpfs dev /dev
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t bpf bpf /sys/fs/bpf
mkdir -p /dev/pts
ln -s /proc/self/fd /dev/fd
busybox ip link set lo up
echo \"KERNEL $(uname -r)\"
";

fn strip(architecture: Architecture, from: &Path, to: &Path) -> Result<()> {
    let status = Command::new(architecture.tool("strip")).arg("-o").arg(to).arg(from).status()?;
    if !status.success() {
        bail!("{} cannot be stripped", from.display());
    }
    Ok(())
}

/// Name of the program that contains all end-to-end tests.
const TESTS: &str = "e2e";

/// Builds the end-to-end tests and the programs, and returns the tests' executable.
fn build_tests(architecture: Architecture) -> Result<PathBuf> {
    println!("==> building the end-to-end tests");
    let mut cargo = if architecture == Architecture::HOST { cargo_for_tests() } else { architecture.cargo()? };
    let built = cargo
        .args(["build", "--quiet", "--locked", "--bins"])
        .args(END_TO_END)
        .args(["--message-format", "json-render-diagnostics"])
        .stderr(Stdio::inherit())
        .output()?;
    let messages = String::from_utf8_lossy(&built.stdout);
    let executable = messages.lines().rev().find_map(|line| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        (message["target"]["name"] == TESTS).then(|| message["executable"].as_str().map(PathBuf::from))?
    });
    executable.filter(|_| built.status.success()).context("they were not built")
}
