//! Loads and pins the kernel probes, opens them again, and reads what they have counted.
//!
//! Programs, their attachments and their maps are pinned, so they outlive the agent: a restarted agent opens the pins
//! and continues with the counts in the kernel. Programs are replaced only if they or their configuration have changed.
//! The maps stay, unless their layout has changed: then their counts are copied.
//!
//! Each probe declares its programs, maps and series in its own module, and `catalog` lists them. A program that the kernel
//! refuses takes its *part* of a probe with it, or else the probe; only without a required probe do none run.
//!
//! - Durations, exits and queries are recorded per *group*: a service, or a workload of another engine. While a
//!   container's workload is not known, its durations and exit wait in a map until the agent adds them to its group;
//!   all else counts for a provisional group, which becomes an alias of the workload and is merged into it after the
//!   container has ended.
//! - DNS queries are also tallied by name. Each second, the agent judges the tallies against the workload's search
//!   list, and adds them once to a pinned ledger.
//! - `pinned_maps!` lists each map once, with how it is copied, merged and cleaned up. A cgroup's link gets a new
//!   program atomically; the programs of tracepoints hand over through the map `ON_DUTY`.
//! - Field offsets of kernel structures come from the running kernel's BTF, and are written to the programs' read-only
//!   data before loading.
//! - Maps, programs and attachments are pinned under `<pin dir>/<hash of the layouts>`. An agent reuses them if
//!   programs and configuration are the same; otherwise it replaces the programs and keeps the maps. If the layouts
//!   differ, it creates new maps in `<hash>-new`, adds the existing counts, and renames that directory. Each such
//!   migration increases a generation number that is stored with the maps: if several layouts exist, the one with the
//!   highest has the valid counts.
//! - With `warren-agent run`, only registered containers are counted, and the DNS and TCP programs are attached to the
//!   containers' parent cgroup. In observe mode, everything is counted, and they are attached to the root cgroup.

mod answers;
mod attempts;
mod attributes;
mod bpffs;
mod btf;
mod catalog;
mod dns;
mod events;
mod groups;
mod invoke;
mod lifecycle;
mod links;
mod loader;
mod maps;
mod migrate;
mod names;
mod object;
mod offsets;
mod options;
pub mod peers;
mod pinned;
mod probe;
mod provisional;
mod reason;
mod report;
mod requests;
mod runqueue;
mod saturation;
mod service;
mod shortcut;
mod source;
mod starts;
mod survivors;
mod sweep;
mod tcp;
mod unnamed;
mod usage;

pub use answers::Answers;
pub use catalog::program_names;
pub use events::{DnsEvent, LifecycleEvent, LifecycleEventKind, decode_name, drain_dns, drain_lifecycle};
pub use groups::{GroupLabels, Groups, RETENTION};
pub use lifecycle::LISTENERS_PART;
pub use maps::{DnsStatistics, Maps};
pub use names::SearchList;
pub use object::OBJECT;
pub use options::{MAX_DNS_PORTS, MAX_WORKLOADS, Options, Signals};
pub use reason::{Absence, Reason};
pub use report::{log_lifecycle, report_dns};
pub use saturation::Saturation;
pub use service::{Events, Labelled, read_events, start_sweep};
pub use shortcut::{Endpoints, LastPacket, LinkKind, Shortcut};
pub use source::{ProbeSource, ProbesAbsent};
pub use starts::boot_time;
pub use sweep::monotonic_now;
pub use tcp::expire_peers;
pub use usage::settle_usage;
pub use warren_telemetry::{describe, exponential};

use std::{io, path::PathBuf};

use aya::{EbpfError, maps::MapError, programs::ProgramError};

/// Why the probes do not work.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The agent was built without the kernel programs.
    #[error("this agent was built without its eBPF programs: run `cargo xtask build-ebpf` and build it again")]
    NotBuilt,
    /// The kernel's BTF is missing.
    #[error("the running kernel has no type information (/sys/kernel/btf/vmlinux)")]
    NoBtf(#[source] io::Error),
    /// The kernel's BTF does not contain what it should.
    #[error("the running kernel's type information (/sys/kernel/btf/vmlinux) is unusable: {0}")]
    Btf(String),
    /// The v2 cgroup hierarchy is not mounted.
    #[error("no cgroup2 filesystem is mounted on {}: containers cannot be told apart in the kernel", .0.display())]
    NoCgroup2(PathBuf),
    /// The cgroup to attach to cannot be used.
    #[error("{action} the cgroup {path}", path = path.display())]
    Cgroup {
        /// What was tried.
        action: &'static str,
        /// Its directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// An operation on the pins or their directory failed.
    #[error("{action} {path}", path = path.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// Its path.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The directory for pins is not on a BPF filesystem.
    #[error("{} is not on a BPF filesystem, where pins must be: use a directory below /sys/fs/bpf", .0.display())]
    NotBpffs(PathBuf),
    /// No BPF filesystem is mounted at the usual mount point, and this process cannot mount it.
    #[error("no BPF filesystem is mounted on {path}: use `mount -t bpf bpf {path}`", path = path.display())]
    MountBpffs {
        /// The mount point.
        path: PathBuf,
        /// Why it could not be mounted.
        #[source]
        source: io::Error,
    },
    /// Another agent uses the same pins.
    #[error("another agent uses the pins in {}", .0.display())]
    InUse(PathBuf),
    /// The object with the programs could not be loaded.
    #[error("loading the eBPF programs")]
    Load(#[from] Box<EbpfError>),
    /// A program could not be loaded or attached.
    #[error("attaching the eBPF program {program}")]
    Program {
        /// Its name.
        program: &'static str,
        /// The cause.
        #[source]
        source: Box<ProgramError>,
    },
    /// A program or its attachment could not be pinned.
    #[error("pinning {}", path.display())]
    Pin {
        /// Path of the pin.
        path: PathBuf,
        /// The cause.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// Counts are in a format that this version does not support.
    #[error("the eBPF counters have unsupported format version {0}")]
    UnsupportedFormat(u64),
    /// A map could not be read or written.
    #[error("accessing the BPF map {map}")]
    Map {
        /// Its name.
        map: &'static str,
        /// The cause.
        #[source]
        source: MapError,
    },
}

impl Error {
    /// Returns a function that adds the name of a map to an error.
    fn map(map: &'static str) -> impl Fn(MapError) -> Self + Copy {
        move |source| Self::Map { map, source }
    }

    /// Describes it in one line. Of a verifier's log, that has the conclusion, where [`describe`] has the beginning.
    fn explain(&self) -> String {
        let Self::Program { program, source } = self else { return describe(self) };
        let ProgramError::LoadError { io_error, verifier_log } = &**source else { return describe(self) };

        let log = verifier_log.to_string();
        let before_statistics = log.split("verification time ").next().unwrap_or_default();
        match before_statistics.trim_end().lines().next_back() {
            Some(conclusion) => format!("the kernel refuses the eBPF program {program}: {io_error}: {conclusion}"),
            None => format!("the kernel refuses the eBPF program {program}: {io_error}"),
        }
    }
}
