//! Names the reason why the probes are not loaded, for logs, conditions and metrics, and says what to do about it.
//!
//! The kernel refuses most things with the same `EPERM`. What it means follows from the operation, the kernel's version
//! and the capabilities of this process.

use std::io;

use rustix::{
    io::Errno,
    process::{Resource, getrlimit},
    thread::{CapabilitySet, capabilities},
};

use super::{Error, dns};

/// The oldest kernel on which the probes are tested.
const MIN_KERNEL: (u32, u32) = (5, 10);
/// From this kernel on, the memory of maps does not count against the limit of locked memory.
const KERNEL_WITHOUT_MEMLOCK: (u32, u32) = (5, 11);

/// Why the probes are not loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// They are disabled by a setting.
    Disabled,
    /// The agent was built without them.
    NotBuilt,
    /// The kernel is older than Linux 5.10.
    OldKernel,
    /// The kernel has no type information, or not the expected one.
    NoBtf,
    /// No v2 hierarchy of cgroups is mounted.
    NoCgroup2,
    /// The directory for pins is not on a BPF filesystem.
    NoBpffs,
    /// The BPF filesystem cannot be written.
    BpffsReadOnly,
    /// Another agent uses the pins.
    PinsInUse,
    /// `CAP_BPF` is missing.
    NoCapBpf,
    /// `CAP_PERFMON` is missing.
    NoCapPerfmon,
    /// `CAP_NET_ADMIN` is missing.
    NoCapNetAdmin,
    /// `CAP_SYS_RESOURCE` is missing, which the agent needs to raise the limit of locked memory before Linux 5.11.
    NoCapSysResource,
    /// The limit of locked memory is too low, and cannot be raised.
    MemlockLimit,
    /// Another program is attached to the cgroup or one above it, and allows no others.
    ExclusiveProgram,
    /// The kernel refuses BPF programs although the process has the capabilities.
    NotPermitted,
    /// Anything else.
    Other,
}

impl Reason {
    /// Returns the name for logs, conditions and the label `reason` of metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Disabled => "disabled",
            Self::NotBuilt => "not_built",
            Self::OldKernel => "old_kernel",
            Self::NoBtf => "no_btf",
            Self::NoCgroup2 => "no_cgroup2",
            Self::NoBpffs => "no_bpffs",
            Self::BpffsReadOnly => "bpffs_read_only",
            Self::PinsInUse => "pins_in_use",
            Self::NoCapBpf => "no_cap_bpf",
            Self::NoCapPerfmon => "no_cap_perfmon",
            Self::NoCapNetAdmin => "no_cap_net_admin",
            Self::NoCapSysResource => "no_cap_sys_resource",
            Self::MemlockLimit => "memlock_limit",
            Self::ExclusiveProgram => "exclusive_program",
            Self::NotPermitted => "not_permitted",
            Self::Other => "other",
        }
    }

    /// Returns what to do, unless the error itself says it.
    fn remedy(self) -> Option<&'static str> {
        Some(match self {
            Self::OldKernel => "use Linux 5.10 or later",
            Self::NoBtf => "use a kernel that was built with CONFIG_DEBUG_INFO_BTF=y",
            Self::NoCgroup2 => "boot with systemd.unified_cgroup_hierarchy=1, or mount a cgroup2 filesystem",
            Self::BpffsReadOnly => {
                "mount the BPF filesystem writable, and check that no AppArmor or SELinux policy denies writes to it"
            }
            Self::NoCapBpf => "give the agent the capability CAP_BPF",
            Self::NoCapPerfmon => "give the agent the capability CAP_PERFMON",
            Self::NoCapNetAdmin => "give the agent the capability CAP_NET_ADMIN",
            Self::NoCapSysResource => {
                "give the agent the capability CAP_SYS_RESOURCE, or remove its limit of locked memory (ulimit -l unlimited)"
            }
            Self::MemlockLimit => "remove the agent's limit of locked memory (ulimit -l unlimited)",
            Self::ExclusiveProgram => {
                "another BPF program on this cgroup or one above it allows no others: find it with `bpftool cgroup tree`, \
                 and attach it with BPF_F_ALLOW_MULTI"
            }
            Self::NotPermitted => {
                "check the seccomp profile, the SELinux policy, the user namespace and the kernel's lockdown mode"
            }
            Self::Disabled | Self::NotBuilt | Self::NoBpffs | Self::PinsInUse | Self::Other => return None,
        })
    }

    /// Derives the reason from an error of loading the probes.
    fn of(error: &Error, system: &System) -> Self {
        let errno = errno(error);
        match error {
            Error::NotBuilt => Self::NotBuilt,
            Error::InUse(_) => Self::PinsInUse,
            Error::NotBpffs(_) | Error::MountBpffs { .. } => Self::NoBpffs,
            Error::NoCgroup2(_) => Self::NoCgroup2,
            Error::Cgroup { .. } | Error::UnsupportedFormat(_) => Self::Other,
            _ if errno == Some(Errno::ROFS) => Self::BpffsReadOnly,
            _ if system.kernel < MIN_KERNEL => Self::OldKernel,
            Error::NoBtf(_) | Error::Btf(_) => Self::NoBtf,
            Error::Io { .. } if matches!(errno, Some(Errno::ACCESS | Errno::PERM)) => Self::BpffsReadOnly,
            Error::Io { .. } => Self::Other,
            Error::Load(_) | Error::Program { .. } | Error::Pin { .. } | Error::Map { .. } => {
                Self::of_refusal(error, errno, system)
            }
        }
    }

    /// Derives the reason why the system call `bpf` has failed.
    fn of_refusal(error: &Error, errno: Option<Errno>, system: &System) -> Self {
        // Whatever the error is: without a capability, aya's detection of kernel features concludes that they are
        // missing, and aya fails in other ways later.
        if let Some((_, missing)) = REQUIRED.iter().find(|(any, _)| !system.capabilities.intersects(*any)) {
            return *missing;
        }
        let is_dns = |name: &str| dns::PROBE.programs.iter().any(|program| program.name == name);
        match (errno, error) {
            (Some(Errno::BUSY), _) => Self::ExclusiveProgram,
            // Privileges cannot be the cause: the tracepoint programs need more than the DNS programs, and were
            // attached before them.
            (Some(Errno::PERM), Error::Program { program, .. }) if is_dns(program) => Self::ExclusiveProgram,
            (Some(Errno::PERM), _) if system.kernel < KERNEL_WITHOUT_MEMLOCK && system.is_memlock_limited => {
                if system.capabilities.contains(CapabilitySet::SYS_RESOURCE) {
                    Self::MemlockLimit
                } else {
                    Self::NoCapSysResource
                }
            }
            (Some(Errno::PERM | Errno::ACCESS), _) => Self::NotPermitted,
            _ => Self::Other,
        }
    }
}

/// Capabilities that the probes need on every kernel, any of each set, and the reason if it is missing.
const REQUIRED: [(CapabilitySet, Reason); 3] = [
    (CapabilitySet::BPF.union(CapabilitySet::SYS_ADMIN), Reason::NoCapBpf),
    (CapabilitySet::PERFMON.union(CapabilitySet::SYS_ADMIN), Reason::NoCapPerfmon),
    (CapabilitySet::NET_ADMIN, Reason::NoCapNetAdmin),
];

/// What decides whether the kernel accepts the probes.
#[derive(Clone, Copy, Debug)]
struct System {
    /// Major and minor version.
    kernel: (u32, u32),
    /// Effective capabilities of this process.
    capabilities: CapabilitySet,
    /// Whether this process has a limit of locked memory. aya removes it if it may.
    is_memlock_limited: bool,
}

impl System {
    fn current() -> Self {
        let names = rustix::system::uname();
        Self {
            kernel: version(&names.release().to_string_lossy()).unwrap_or(KERNEL_WITHOUT_MEMLOCK),
            capabilities: capabilities(None).map_or(CapabilitySet::all(), |own| own.effective),
            is_memlock_limited: getrlimit(Resource::Memlock).current.is_some(),
        }
    }
}

/// Parses the major and minor version of a kernel's release, like `6.1.0-30-amd64`.
fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Returns the error code of the system call that failed.
fn errno(error: &Error) -> Option<Errno> {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<io::Error>() {
            return Errno::from_io_error(error);
        }
        cause = error.source();
    }
    None
}

/// Why the probes are not loaded, as a name and as a sentence that begins with it.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Absence {
    /// The name.
    pub reason: Reason,
    message: String,
}

impl Absence {
    /// Explains why the probes could not be loaded. Must be called by the process that has tried it, because the reason
    /// depends on its capabilities.
    #[must_use]
    pub fn of(error: &Error) -> Self {
        Self::new(Reason::of(error, &System::current()), error)
    }

    fn new(reason: Reason, error: &Error) -> Self {
        let cause = error.explain();
        // aya adds the verifier's log, which is empty if the verifier did not run.
        let cause = cause.trim_end().trim_end_matches(". Verifier output:");
        let mut message = format!("{}: {cause}", reason.name());
        if let Some(remedy) = reason.remedy() {
            message.push_str("; ");
            message.push_str(remedy);
        }
        Self { reason, message }
    }

    /// The probes are disabled by a setting.
    #[must_use]
    pub fn disabled() -> Self {
        Self { reason: Reason::Disabled, message: "eBPF probes are disabled with --no-probes".to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use aya::{EbpfError, maps::MapError, programs::ProgramError, sys::SyscallError};

    use super::*;

    const ROOT: System = System { kernel: (6, 1), capabilities: CapabilitySet::all(), is_memlock_limited: true };

    fn without(missing: CapabilitySet) -> System {
        System { capabilities: CapabilitySet::all().difference(missing), ..ROOT }
    }

    fn refused(errno: Errno) -> SyscallError {
        SyscallError { call: "bpf", io_error: errno.into() }
    }

    fn program(program: &'static str, errno: Errno) -> Error {
        Error::Program { program, source: Box::new(ProgramError::SyscallError(refused(errno))) }
    }

    fn map(errno: Errno) -> Error {
        let created = MapError::CreateError { name: "META".to_owned(), io_error: errno.into() };
        Error::Load(Box::new(EbpfError::MapError(created)))
    }

    fn pins(errno: Errno) -> Error {
        Error::Io { action: "creating", path: PathBuf::from("/sys/fs/bpf/warren"), source: errno.into() }
    }

    #[test]
    fn each_error_has_a_reason() {
        let old = |kernel| System { kernel, ..ROOT };
        let unprivileged = System { kernel: (5, 10), ..without(CapabilitySet::SYS_RESOURCE) };
        let admin = CapabilitySet::SYS_ADMIN;
        for (error, system, expected) in [
            (Error::NoBtf(Errno::NOENT.into()), ROOT, "no_btf"),
            (Error::Btf("malformed".to_owned()), ROOT, "no_btf"),
            (Error::NoBtf(Errno::NOENT.into()), old((4, 19)), "old_kernel"),
            (map(Errno::INVAL), old((5, 7)), "old_kernel"),
            (Error::NoCgroup2(PathBuf::from("/sys/fs/cgroup")), ROOT, "no_cgroup2"),
            (Error::NotBpffs(PathBuf::from("/tmp")), ROOT, "no_bpffs"),
            (pins(Errno::ROFS), ROOT, "bpffs_read_only"),
            (pins(Errno::ACCESS), ROOT, "bpffs_read_only"),
            (pins(Errno::NOSPC), ROOT, "other"),
            (map(Errno::PERM), without(CapabilitySet::BPF.union(admin)), "no_cap_bpf"),
            (program("on_exec", Errno::PERM), without(CapabilitySet::PERFMON.union(admin)), "no_cap_perfmon"),
            (program("dns_egress", Errno::PERM), without(CapabilitySet::NET_ADMIN), "no_cap_net_admin"),
            // CAP_SYS_ADMIN includes both.
            (map(Errno::PERM), without(CapabilitySet::BPF.union(CapabilitySet::PERFMON)), "not_permitted"),
            (map(Errno::PERM), unprivileged, "no_cap_sys_resource"),
            (map(Errno::PERM), old((5, 10)), "memlock_limit"),
            (map(Errno::PERM), System { is_memlock_limited: false, ..old((5, 10)) }, "not_permitted"),
            (program("dns_ingress", Errno::PERM), ROOT, "exclusive_program"),
            (program("dns_egress", Errno::BUSY), ROOT, "exclusive_program"),
            (program("on_exec", Errno::PERM), ROOT, "not_permitted"),
            (program("on_exec", Errno::INVAL), ROOT, "other"),
        ] {
            assert_eq!(Reason::of(&error, &system).name(), expected, "{error:?} {system:?}");
        }
    }

    #[test]
    fn the_message_has_reason_cause_and_remedy() {
        let message = Absence::new(Reason::NoCapPerfmon, &program("on_exec", Errno::PERM)).to_string();
        assert!(message.starts_with("no_cap_perfmon: attaching the eBPF program on_exec: "), "{message}");
        assert!(message.ends_with("; give the agent the capability CAP_PERFMON"), "{message}");
    }

    #[test]
    fn kernel_versions_are_parsed() {
        for (release, expected) in
            [("6.1.0-30-amd64", Some((6, 1))), ("5.10.223", Some((5, 10))), ("6.18-rc1", Some((6, 18))), ("x", None)]
        {
            assert_eq!(version(release), expected, "{release}");
        }
    }
}
