//! Runs tests with other kernels and with cgroup v2 only. Boots Debian's cloud
//! kernels in QEMU, without KVM, with an initramfs that contains these tests.

mod initramfs;
mod machine;
mod package;

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    fs::{self, File},
    panic::resume_unwind,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use parking_lot::Mutex;

use self::{initramfs::Contents, package::Package};
use crate::{
    architecture::Architecture,
    build, build_ebpf,
    run::{capture, cargo_for_tests, install_missing, step, target, took},
    setup::{self, Purpose},
};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Kernel versions: 5.10, 6.1, 6.12, or `backports` for that of Debian 13's backports [default: all; 6.1 for another architecture].
    versions: Vec<String>,
    /// Run only the tests that depend most on the kernel, as `cargo xtask test --all` does.
    #[arg(long)]
    short: bool,
    /// Only load the eBPF programs, as `cargo xtask test` does on two of the kernels.
    #[arg(long, conflicts_with = "short")]
    load: bool,
    /// Architecture of the virtual machines, `amd64` or `arm64`. For another one than this machine's, Warren is
    /// cross-compiled, and only one boot runs, with the tests of --short.
    #[arg(long, value_enum, default_value_t = Architecture::HOST, hide_possible_values = true)]
    arch: Architecture,
}

/// A kernel, and the Debian suite that contains it.
pub(crate) struct Kernel {
    version: &'static str,
    suite: &'static str,
    /// Number of processors of its machine. With two, Linux 6.12 often crashes in QEMU 7.2, also without Warren.
    processors: u8,
    /// Boots for [`Arguments::short`], in order.
    short: &'static [Boot],
    /// All boots, in order.
    boots: &'static [Boot],
}

/// One boot of a virtual machine.
struct Boot {
    /// Additional kernel parameter, from which the initramfs determines the tests to run. Empty for the default boot.
    parameter: &'static str,
    suites: &'static [Suite],
    disk: Disk,
}

/// Disk of a virtual machine.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disk {
    None,
    New,
    /// The disk of the previous boot, which ended with a power failure.
    Kept,
}

/// Which boots a run has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// See [`Arguments::load`].
    Load,
    /// See [`Arguments::short`].
    Short,
    Full,
}

const LOAD: Boot = Boot { parameter: "warren.tests=load", suites: &[LOADING], disk: Disk::None };
const DEFAULT_BOOT: Boot = Boot { parameter: "", suites: &SUITES, disk: Disk::None };
/// Loads all eBPF programs, and checks what they read from kernel structures, which differ between versions.
const SHORT: Boot = Boot {
    parameter: "warren.tests=short",
    suites: &[
        LOADING,
        PACKETS,
        RESOLVER,
        APPARMOR,
        FAILING_NAMES,
        CONNECTIONS,
        REQUESTS,
        CONTENTION,
        ANSWERS,
        SHORTCUT,
        ISOLATION,
        WAKING,
        GUARDS,
        Suite {
            name: "install::machines",
            tests: Tests::Only(&["a_container_and_its_dns_query", "chosen_oci_runtime", "a_small_board"]),
        },
        Suite {
            name: "probes::lifecycle",
            tests: Tests::Only(&[
                "runc_operations",
                "oom_kills",
                "drops_capabilities",
                "until_a_container_listens",
                "crun_operations",
            ]),
        },
    ],
    disk: Disk::None,
};
/// Disables IPv6 at boot, which has other effects than disabling it with sysctl.
const WITHOUT_IPV6: Boot = Boot {
    parameter: "ipv6.disable=1",
    suites: &[Suite { name: "networking::drift", tests: Tests::Only(&["a_node_without_ipv6"]) }],
    disk: Disk::None,
};
/// Disables the memory controller, as Raspberry Pi OS does.
const WITHOUT_MEMORY: Boot = Boot {
    parameter: "cgroup_disable=memory",
    suites: &[Suite { name: "install::machines", tests: Tests::Only(&["a_small_board"]) }],
    disk: Disk::None,
};
const POWER_FAILURE: Boot = Boot {
    parameter: "warren.power=cut",
    suites: &[Suite { name: "clusters::reboot", tests: Tests::Only(&["until_the_power_is_cut"]) }],
    disk: Disk::New,
};
const POWER_RESTORED: Boot = Boot {
    parameter: "warren.power=back",
    suites: &[Suite { name: "clusters::reboot", tests: Tests::Only(&["after_power_loss"]) }],
    disk: Disk::Kept,
};
/// All boots. The default one is last, because its empty parameter matches every kernel command line.
const BOOTS: [&Boot; 7] =
    [&LOAD, &SHORT, &WITHOUT_IPV6, &WITHOUT_MEMORY, &POWER_FAILURE, &POWER_RESTORED, &DEFAULT_BOOT];

pub(crate) static KERNELS: [Kernel; 4] = [
    // The only one of these kernels whose `mark_victim` tracepoint passes a pid instead of a task.
    Kernel { version: "5.10", suite: "bullseye", processors: 2, short: &[SHORT], boots: &[DEFAULT_BOOT] },
    Kernel {
        version: "6.1",
        suite: "bookworm",
        processors: 2,
        short: &[SHORT, WITHOUT_IPV6, WITHOUT_MEMORY, POWER_FAILURE, POWER_RESTORED],
        boots: &[DEFAULT_BOOT, WITHOUT_IPV6, WITHOUT_MEMORY, POWER_FAILURE, POWER_RESTORED],
    },
    Kernel { version: "6.12", suite: "trixie", processors: 1, short: &[SHORT], boots: &[DEFAULT_BOOT] },
    Kernel { version: "backports", suite: "trixie-backports", processors: 1, short: &[SHORT], boots: &[DEFAULT_BOOT] },
];

/// How long one test may take. A whole boot has no limit: it takes from ten minutes to an hour, depending on the kernel and
/// on the machine that emulates it.
const TEST_TIMEOUT: Duration = Duration::from_secs(1200);
/// Time after which a kernel that has not started the tests counts as crashed. That usually takes under half a minute.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// A test suite to run in the virtual machine, with a selection of its tests: some need programs that the initramfs
/// lacks, or a real processor.
struct Suite {
    name: &'static str,
    tests: Tests,
}

enum Tests {
    /// All tests except those whose names contain one of these strings.
    Except(&'static [&'static str]),
    /// Only the tests whose names contain one of these strings.
    Only(&'static [&'static str]),
}

const LOADING: Suite = Suite { name: "probes::loading", tests: Tests::Only(&["every_program_loads"]) };
const PACKETS: Suite = Suite { name: "probes::packets", tests: Tests::Except(&["embedded_ebpf_object"]) };
const RESOLVER: Suite = Suite { name: "probes::dns", tests: Tests::Only(&["to_a_real_resolver"]) };
const APPARMOR: Suite = Suite { name: "images::registries", tests: Tests::Only(&["apparmor_confines"]) };
const FAILING_NAMES: Suite = Suite { name: "probes::failing_names", tests: Tests::Only(&["unanswered_names"]) };
const CONNECTIONS: Suite =
    Suite { name: "probes::connections", tests: Tests::Only(&["bytes_are_exact", "peers_from_dns"]) };
const REQUESTS: Suite = Suite {
    name: "probes::requests",
    tests: Tests::Only(&["however_they_end", "calls_of_tonic", "without_the_reader_of_http2"]),
};
const CONTENTION: Suite =
    Suite { name: "probes::contention", tests: Tests::Only(&["observed_workload_that_run_out", "a_busy_observed"]) };
const ANSWERS: Suite = Suite { name: "networking::answers", tests: Tests::Only(&["names_resolve_while"]) };
const SHORTCUT: Suite = Suite { name: "networking::shortcut", tests: Tests::Only(&["until_a_rule_drops_it"]) };
const ISOLATION: Suite = Suite { name: "security::isolation", tests: Tests::Only(&["before_it_is_listed"]) };
const WAKING: Suite = Suite { name: "scaling::sleeping", tests: Tests::Only(&["a_refused_client"]) };
const GUARDS: Suite = Suite {
    name: "networking::connectivity",
    tests: Tests::Only(&["container_addresses_are", "other_hosts_reach_only"]),
};
const SUITES: [Suite; 18] = [
    SHORTCUT,
    LOADING,
    WAKING,
    GUARDS,
    REQUESTS,
    ISOLATION,
    FAILING_NAMES,
    CONNECTIONS,
    CONTENTION,
    ANSWERS,
    PACKETS,
    RESOLVER,
    APPARMOR,
    Suite {
        name: "probes::lifecycle",
        tests: Tests::Except(&[
            "older_than_the_probes",
            "from_the_configured_signal",
            "one_agent_at_a_time",
            "kernel_durations_match",
        ]),
    },
    // Limits and usage are read from cgroup v2 files here.
    Suite { name: "containers::spec", tests: Tests::Only(&["limits_and_reservations"]) },
    Suite { name: "monitoring::stats", tests: Tests::Only(&["container_stats"]) },
    // Uses the kernel's WireGuard.
    Suite { name: "networking::connectivity", tests: Tests::Only(&["is_encrypted"]) },
    // Uses the kernel's NFS server.
    Suite { name: "containers::volumes", tests: Tests::Only(&["nfs_export"]) },
];

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let is_foreign = arguments.arch != Architecture::HOST;
    let kernels =
        if is_foreign && arguments.versions.is_empty() { select(&["6.1"]) } else { select(&arguments.versions) }?;
    setup::with_toolchains(Purpose::Build)?;
    build_ebpf::run()?;
    let depth = match arguments {
        Arguments { load: true, .. } => Depth::Load,
        Arguments { short: true, .. } => Depth::Short,
        _ => Depth::Full,
    };
    test(kernels, arguments.arch, depth)
}

/// Whether some boot runs this ignored test.
pub(crate) fn runs_ignored(test: &str) -> bool {
    let mut suites = BOOTS.into_iter().flat_map(|boot| boot.suites);
    suites.any(|suite| matches!(suite.tests, Tests::Only(names) if names.iter().any(|name| test.contains(name))))
}

/// Returns the kernels with these versions; all if there are none.
pub(crate) fn select(versions: &[impl AsRef<str>]) -> Result<Vec<&'static Kernel>> {
    let known = || KERNELS.each_ref().map(|kernel| kernel.version).join(", ");
    let with = |version: &str| {
        let kernel = KERNELS.iter().find(|kernel| kernel.version == version);
        kernel.with_context(|| format!("unknown kernel version {version}: choose from {}", known()))
    };
    match versions {
        [] => Ok(KERNELS.iter().collect()),
        _ => versions.iter().map(AsRef::as_ref).collect::<BTreeSet<_>>().into_iter().map(with).collect(),
    }
}

fn directory(architecture: Architecture) -> PathBuf {
    target().join("kernels").join(architecture.debian())
}

/// Downloads kernels, and returns each with its package and its initramfs.
fn prepare(
    kernels: Vec<&Kernel>,
    architecture: Architecture,
    contents: Contents,
) -> Result<Vec<(&Kernel, Package, PathBuf)>> {
    let directory = directory(architecture);
    fs::create_dir_all(&directory)?;
    install_missing(&[machine::emulator(architecture), ("cpio", "cpio"), ("strip", "binutils")])?;
    if contents != Contents::Minimal {
        install_missing(&[("depmod", "kmod"), ("xz", "xz-utils"), ("mke2fs", "e2fsprogs")])?;
    }
    let programs = initramfs::programs_archive(architecture, contents, &directory)?;
    let mut machines = Vec::new();
    for kernel in kernels {
        let package = package::fetch(kernel, architecture, &directory)?;
        let modules = match contents {
            Contents::Minimal => Vec::new(),
            Contents::Node | Contents::Bench(_) => fs::read(initramfs::modules_archive(&package)?)?,
        };
        let initramfs = directory.join(format!("{}.initramfs", kernel.version));
        // The kernel unpacks concatenated archives.
        fs::write(&initramfs, [fs::read(&programs)?, modules].concat())?;
        machines.push((kernel, package, initramfs));
    }
    Ok(machines)
}

/// Runs a section of the benchmark with Linux 6.1 on one emulated processor, and prints its results. Warren's programs are
/// those of the tests, so it suits only what the kernel does for them.
pub(crate) fn measure(section: &'static str) -> Result<()> {
    step("building the programs", &mut build::select(cargo_for_tests(), "dev", initramfs::BENCH))?;
    let (_, package, initramfs) = prepare(select(&["6.1"])?, Architecture::HOST, Contents::Bench(section))?.remove(0);

    println!("==> measuring in QEMU");
    let mut qemu = machine::command(Architecture::HOST, 1, &package.image, &initramfs, "");
    // Its clock counts 2 ns for each instruction, so the figures do not depend on this machine's speed or load.
    let console = capture(qemu.args(["-icount", "shift=1"]))?;
    // The firmware leaves escape sequences before the first line.
    println!("{}", &console[console.find(STARTED).unwrap_or(0)..]);
    ensure!(console.contains(initramfs::MEASURED), "{section} was not measured");
    Ok(())
}

/// Builds the tests, downloads kernels, and boots them.
pub(crate) fn test(kernels: Vec<&Kernel>, architecture: Architecture, depth: Depth) -> Result<()> {
    let contents = if depth == Depth::Load { Contents::Minimal } else { Contents::Node };
    let machines = prepare(kernels, architecture, contents)?;
    let directory = directory(architecture);
    let mut rows = Vec::new();
    for machine in &machines {
        let kernel = machine.0;
        let boots = match depth {
            Depth::Load => &[LOAD],
            _ if architecture != Architecture::HOST => &[SHORT],
            Depth::Short => kernel.short,
            Depth::Full => kernel.boots,
        };
        rows.extend(sequences(boots).map(|row| (machine, row)));
    }
    // The longest first, so that all processors are used until the end.
    rows.sort_by_key(|(_, row)| Reverse(row.len()));
    let rows = Mutex::new(rows.into_iter());
    let boot_rows = || -> Result<()> {
        loop {
            let next = rows.lock().next();
            let Some(((kernel, package, initramfs), row)) = next else { return Ok(()) };
            boot_all(row, |one| {
                let qemu = machine::command(architecture, kernel.processors, &package.image, initramfs, one.parameter);
                boot(kernel, one, qemu, &directory)
            })
            .with_context(|| format!("Linux {}; see the logs in {}", kernel.version, directory.display()))?;
        }
    };
    // One virtual machine per processor: QEMU emulates all of its CPUs in one thread.
    let processors = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let running: Vec<_> = (0..processors).map(|_| scope.spawn(boot_rows)).collect();
        running.into_iter().try_for_each(|machine| machine.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })
}

/// Splits boots into sequences (rows) that can run in parallel with each other: only a boot that keeps a disk depends
/// on the one before it.
fn sequences(boots: &[Boot]) -> impl Iterator<Item = &[Boot]> {
    boots.chunk_by(|_, next| next.disk == Disk::Kept)
}

/// First output of the initramfs.
const STARTED: &str = "KERNEL ";
/// Start of the line that the test harness prints when a test begins, and when a suite ends.
const TEST_LINE: &str = "test ";
/// Maximum number of boots of a kernel that crashes.
const ATTEMPTS: u32 = 3;
/// Size of a disk in bytes. The file is sparse.
const DISK_SIZE: u64 = 2 << 30;

/// How a boot ended.
enum End {
    Passed,
    /// The kernel crashed.
    Crashed,
    /// These suites did not pass.
    Failed(String),
}

/// Boots a row of [`sequences`]. After a crash, it starts again with the first boot, which makes the disk, because
/// the tests have changed what is on it. A test that fails is not retried.
fn boot_all(row: &[Boot], mut boot: impl FnMut(&Boot) -> Result<End>) -> Result<()> {
    let (mut next, mut crashed) = (0, 0);
    while let Some(one) = row.get(next) {
        match boot(one)? {
            End::Passed => {
                next += 1;
                continue;
            }
            End::Crashed => {
                // QEMU 7.2 without KVM occasionally corrupts a kernel, even before our programs are loaded. A crash
                // caused by them would recur.
                crashed += 1;
                println!("    the kernel crashed ({crashed} of {ATTEMPTS} times)");
                if crashed == ATTEMPTS {
                    bail!("the kernel crashes");
                }
            }
            End::Failed(suites) => bail!("{suites} did not pass"),
        }
        next = 0;
    }
    Ok(())
}

/// Boots a kernel and prints its output, or the results of its tests if all have passed.
fn boot(kernel: &Kernel, boot_as: &Boot, mut qemu: Command, directory: &Path) -> Result<End> {
    let Boot { parameter, suites, disk } = boot_as;
    println!("==> Linux {} in QEMU {parameter}", kernel.version);
    let began = Instant::now();
    let log = directory
        .join(format!("{}.log", format!("{} {parameter}", kernel.version).trim_end().replace([' ', '='], "-")));
    let image = directory.join(format!("{}.ext4", kernel.version));
    if *disk == Disk::New {
        File::create(&image)?.set_len(DISK_SIZE)?;
        step("making a disk", Command::new("mke2fs").args(["-q", "-F", "-t", "ext4"]).arg(&image))?;
    }
    if *disk != Disk::None {
        qemu.arg("-drive").arg(format!("file={},format=raw,if=virtio", image.display()));
    }
    let mut qemu = qemu.stdin(Stdio::null()).stdout(File::create(&log)?).spawn()?;
    let console = || fs::read(&log).map(|printed| String::from_utf8_lossy(&printed).replace('\r', ""));
    let (mut test_lines, mut progressed_at) = (0, began);
    let ended = loop {
        if qemu.try_wait()?.is_some() {
            break true;
        }
        let printed = console()?;
        // Other output is no progress: a kernel that hangs goes on printing warnings.
        let count = printed.lines().filter(|line| line.starts_with(TEST_LINE)).count();
        if count != test_lines {
            (test_lines, progressed_at) = (count, Instant::now());
        }
        let (since, timeout) =
            if printed.contains(STARTED) { (progressed_at, TEST_TIMEOUT) } else { (began, START_TIMEOUT) };
        if since.elapsed() > timeout {
            println!("    Linux {} has made no progress for {} s, and is stopped", kernel.version, timeout.as_secs());
            qemu.kill()?;
            qemu.wait()?;
            break false;
        }
        thread::sleep(Duration::from_millis(200));
    };
    let printed = console()?;
    let crashed = !printed.contains(STARTED) || printed.contains("Kernel panic") || printed.contains("Oops");
    let failed: Vec<&str> =
        suites.iter().map(|suite| suite.name).filter(|name| !printed.contains(&format!("PASSED {name}\n"))).collect();
    if crashed || !ended || !failed.is_empty() {
        println!("{printed}");
        return Ok(if crashed { End::Crashed } else { End::Failed(failed.join(", ")) });
    }
    // The firmware leaves escape sequences before the first line.
    let printed = &printed[printed.find(STARTED).unwrap_or(0)..];
    for line in printed.lines().filter(|line| line.starts_with(STARTED) || line.starts_with(TEST_LINE)) {
        println!("    {line}");
    }
    took(&format!("Linux {} {parameter}", kernel.version), began.elapsed());
    Ok(End::Passed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::workspace;

    /// A suite without tests passes.
    #[test]
    fn each_selected_test_exists() {
        for suite in BOOTS.into_iter().flat_map(|boot| boot.suites) {
            let file = workspace().join("tests/tests").join(suite.name.replace("::", "/"));
            let submodules = fs::read_dir(&file).into_iter().flatten().flatten().map(|entry| entry.path());
            let files = submodules.chain([file.with_extension("rs")]);
            let code: String = files.map(|file| fs::read_to_string(file).expect("readable")).collect();
            let (Tests::Except(names) | Tests::Only(names)) = suite.tests;
            for name in names {
                let exists = code.lines().any(|line| line.starts_with("fn ") && line.contains(name));
                assert!(exists, "{} has no test {name}", suite.name);
            }
        }
    }

    #[test]
    fn only_a_crashed_boot_is_repeated_from_the_one_that_made_its_disk() {
        let (short, cut, back) = (SHORT.parameter, POWER_FAILURE.parameter, POWER_RESTORED.parameter);
        let boots = [SHORT, POWER_FAILURE, POWER_RESTORED, WITHOUT_IPV6];
        let rows: Vec<Vec<_>> = sequences(&boots).map(|row| row.iter().map(|boot| boot.parameter).collect()).collect();
        assert_eq!(rows, [vec![short], vec![cut, back], vec![WITHOUT_IPV6.parameter]]);

        let run = |ends: &[End]| {
            let (mut booted, mut ends) = (Vec::new(), ends.iter());
            let result = boot_all(&[POWER_FAILURE, POWER_RESTORED], |one| {
                booted.push(one.parameter);
                Ok(match ends.next() {
                    Some(End::Crashed) => End::Crashed,
                    Some(End::Failed(suites)) => End::Failed(suites.clone()),
                    Some(End::Passed) | None => End::Passed,
                })
            });
            (result.is_ok(), booted)
        };
        let failed = || End::Failed("reboot".to_owned());
        assert_eq!(run(&[]), (true, vec![cut, back]));
        assert_eq!(run(&[End::Crashed, End::Crashed]), (true, vec![cut, cut, cut, back]));
        assert_eq!(run(&[End::Passed, End::Crashed]), (true, vec![cut, back, cut, back]));
        assert_eq!(run(&[End::Passed, failed()]), (false, vec![cut, back]));
        assert_eq!(run(&[End::Crashed, End::Crashed, End::Crashed]), (false, vec![cut, cut, cut]));
    }
}
