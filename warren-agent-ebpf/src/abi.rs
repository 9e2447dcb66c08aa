//! Data layouts and constants that the kernel programs and the agent share.
//!
//! [`HASH`] identifies them. It is part of the path where maps are pinned, so programs never use maps with another
//! layout: aya does not compare existing pins with the maps' definitions. Counts are copied between layouts; see
//! [`COUNTS`].

pub mod answers;
pub mod attempts;
pub mod container;
pub mod counter;
pub mod dns;
pub mod provisional;
pub mod requests;
pub mod runqueue;
pub mod shortcut;
pub mod tcp;

use core::mem::{align_of, size_of};

/// Length of a container id as a map key, in bytes. containerd allows 76.
pub const ID_LEN: usize = 80;
/// A container id, zero-padded.
pub type ContainerId = [u8; ID_LEN];

/// Groups that containers and DNS queries are accounted to. The agent assigns their numbers; these are reserved.
pub mod group {
    /// Processes outside of containers.
    pub const HOST: u32 = 0;
    /// Containers whose service or workload is not known.
    pub const UNASSIGNED: u32 = 1;
    /// Shared group for whatever exceeds the maximum number of groups or histograms.
    pub const OVERFLOW: u32 = 2;
    /// First number that the agent assigns.
    pub const FIRST_ASSIGNED: u32 = 3;
}

/// Field offsets of the running kernel's structures, in bytes. The agent reads them from the kernel's BTF and writes
/// them into the programs' read-only data before loading, so that the verifier sees constants: Rust has no CO-RE.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offsets {
    /// `task_struct.real_parent`
    pub task_real_parent: u32,
    /// `task_struct.tgid`
    pub task_tgid: u32,
    /// `task_struct.pid`
    pub task_pid: u32,
    /// `task_struct.exit_code`
    pub task_exit_code: u32,
    /// `task_struct.signal`
    pub task_signal: u32,
    /// `task_struct.mm`
    pub task_mm: u32,
    /// `task_struct.cgroups`
    pub task_cgroups: u32,
    /// `task_struct.thread_pid`
    pub task_thread_pid: u32,
    /// `task_struct.cred`
    pub task_cred: u32,
    /// `cred.cap_effective`: 64 bits, whether as two words (before 6.3) or one.
    pub cred_cap_effective: u32,
    /// `cred.user_ns`
    pub cred_user_ns: u32,
    /// `user_namespace.level`: 0 is the initial namespace.
    pub user_namespace_level: u32,
    /// `pid.level`: depth of the PID namespace.
    pub pid_level: u32,
    /// `signal_struct.live`: threads of the group still alive.
    pub signal_live: u32,
    /// `mm_struct.arg_start`
    pub mm_arg_start: u32,
    /// `mm_struct.arg_end`
    pub mm_arg_end: u32,
    /// `css_set.dfl_cgrp`: the task's cgroup in the v2 hierarchy.
    pub css_set_dfl_cgrp: u32,
    /// `cgroup.kn`
    pub cgroup_kn: u32,
    /// `cgroup.root`
    pub cgroup_root: u32,
    /// `cgroup.level`
    pub cgroup_level: u32,
    /// `cgroup.self.parent`. `self` is the first member, so this also leads to the parent's `struct cgroup`.
    pub cgroup_parent: u32,
    /// `cgroup_root.hierarchy_id`: 0 is the v2 hierarchy.
    pub root_hierarchy_id: u32,
    /// `kernfs_node.id`: what user space sees as the directory's inode number.
    pub kernfs_id: u32,
    /// `sock_common.skc_num`: the local port, in host byte order. `struct sock` begins with its `sock_common`.
    pub sock_num: u32,
    /// `sock_common.skc_family`
    pub sock_family: u32,
    /// `sock_common.skc_rcv_saddr`
    pub sock_rcv_saddr: u32,
    /// `sock_common.skc_v6_rcv_saddr`; 0 in a kernel without IPv6.
    pub sock_v6_rcv_saddr: u32,
}

/// Settings that the agent writes into the programs before they are loaded.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// Identifies the tracepoint programs and their settings. They count while the map `ON_DUTY` has this value.
    pub build: u64,
    /// Failed DNS queries and those slower than this are reported on the ring buffer; in nanoseconds, 0 disables both.
    pub dns_slow_ns: u64,
    /// Timeout of DNS queries in nanoseconds; 0 for none. The agent counts those that have been pending for longer,
    /// even if an answer arrives later.
    pub dns_timeout_ns: u64,
    /// Ports treated as DNS, in network byte order; 0 marks an unused entry.
    pub dns_ports: [u16; 4],
    /// 1: only registered containers are tracked. 0: all containers of known runtimes are.
    pub registered_only: u32,
    /// 1: the OOM tracepoint's argument is a PID (5.10), not a task (6.1 and later).
    pub oom_argument_is_pid: u32,
    /// 1: the DNS programs record names.
    pub dns_names: u32,
    /// 1: the DNS programs record the addresses in answers, which name the peers of TCP connections.
    pub tcp_connections: u32,
}

/// Value of the map `ON_DUTY` while the agent copies counts: programs only count the events that they miss.
pub const PAUSED: u64 = u64::MAX;

/// Registration of a container, which the agent adds before the runtime creates the container.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Registration {
    /// Signals that begin a stop, one bit per number; 0 stands for [`container::DEFAULT_STOP_SIGNALS`].
    pub stop_signals: u64,
    /// Group that the container is accounted to; see [`group`].
    pub group: u32,
    /// Always 0.
    pub _reserved: u32,
    /// TCP ports on which the container must listen to be ready; 0 marks an unused entry.
    pub ports: [u16; container::MAX_PORTS],
}

/// Metadata that the agent stores beside the maps: which counts they hold, and which programs update them. The programs
/// do not use it.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Meta {
    /// Random id of this set of maps.
    pub epoch: u64,
    /// Hash of the programs and their configuration.
    pub programs: u64,
    /// Increases each time a layout copies another one's counts. The highest generation has the valid counts. Starts at
    /// 1.
    pub generation: u64,
    /// Format of the counts; see [`COUNTS`].
    pub counts: u64,
}

/// Version of the counts' format, which agents with other layouts read. Within a version, counters and durations keep
/// their indices (new ones are added at the end), histograms keep their slots, and keys keep their fields. Any other
/// change needs a new version, and code that reads the previous one.
///
/// Version 1 counted containers per node, and had group names of 64 bytes.
pub const COUNTS: u64 = 2;

/// Length of a group's name in bytes.
pub const GROUP_NAME_LEN: usize = 256;
/// A group's name, zero-padded.
pub type GroupName = [u8; GROUP_NAME_LEN];

/// Counters of a cgroup's files, which the agent sums by group: CPU time, throttling and pressure.
pub type Usage = [u64; 7];

/// Write-ahead record of a query that the agent is counting as a timeout. All zeros if there is none.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SweepIntent {
    /// The query.
    pub query: dns::PendingKey,
    /// When it was sent; 0 if there is no intent.
    pub sent_ns: u64,
    /// Key of the timeout counter.
    pub key: dns::HistogramKey,
    /// Value of that counter once this query is counted.
    pub count: u64,
}

/// Command names of container runtimes, as the first eight bytes of a task's name.
pub const RUNTIMES: [&str; 4] = ["runc", "crun", "youki", "runsc"];

/// Increased when a layout changes its meaning but not its size.
const REVISION: u64 = 3;

const fn fnv1a(hash: u64, value: u64) -> u64 {
    let bytes = value.to_le_bytes();
    let mut hash = hash;
    let mut i = 0;
    while i < bytes.len() {
        hash = (hash ^ bytes[i] as u64).wrapping_mul(0x0100_0000_01b3);
        i += 1;
    }
    hash
}

const fn layout<T>(hash: u64) -> u64 {
    fnv1a(fnv1a(hash, size_of::<T>() as u64), align_of::<T>() as u64)
}

/// Declares the types of a module that cross the kernel boundary, and defines `LAYOUT`, the module's part of [`HASH`].
/// They must be `repr(C)` and consist of integers only, with all padding in named fields.
macro_rules! shared {
    ($($type:ty),+ $(,)?) => {
        pub(super) const LAYOUT: u64 = {
            let mut hash = 0;
            $(hash = $crate::abi::layout::<$type>(hash);)+
            hash
        };
        $(
            // SAFETY: any bytes are a value of such a type, and it has no uninitialised ones.
            #[cfg(feature = "user")]
            unsafe impl aya::Pod for $type {}
        )+
    };
}
use shared;

shared!(Offsets, Config, Registration, Meta, SweepIntent);

/// FNV-1a over the sizes, alignments and limits of everything that crosses the kernel boundary.
pub const HASH: u64 = {
    let mut hash = fnv1a(0xcbf2_9ce4_8422_2325, REVISION);
    hash = fnv1a(hash, LAYOUT);
    hash = fnv1a(hash, container::LAYOUT);
    hash = fnv1a(hash, dns::LAYOUT);
    hash = fnv1a(hash, provisional::LAYOUT);
    hash = fnv1a(hash, tcp::LAYOUT);
    hash = fnv1a(hash, requests::LAYOUT);
    hash = fnv1a(hash, runqueue::LAYOUT);
    hash = fnv1a(hash, answers::LAYOUT);
    hash = fnv1a(hash, attempts::LAYOUT);
    hash = fnv1a(hash, shortcut::LAYOUT);
    hash = layout::<Usage>(hash);
    hash = layout::<GroupName>(hash);
    hash = layout::<warren_histogram::Histogram>(hash);
    hash = fnv1a(hash, warren_histogram::FIRST_INDEX as u64);
    hash = fnv1a(hash, counter::COUNT as u64);
    hash = fnv1a(hash, container::outcome::END as u64);
    hash
};
