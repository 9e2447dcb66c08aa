//! Settings of the probes.

use std::{path::PathBuf, time::Duration};

use warren_agent_host::paths::HostPaths;

/// Maximum number of DNS ports; the programs compare a packet's ports with this many.
pub const MAX_DNS_PORTS: usize = 4;
/// Maximum number of services or workloads for which the maps have room.
pub const MAX_WORKLOADS: usize = 1000;

/// Settings of the probes.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory where maps, programs and attachments are pinned. It must be on bpffs, which is mounted if necessary.
    pub pin_dir: PathBuf,
    /// Cgroup whose sockets' DNS queries are timed, relative to the cgroup2 mount; `/` is the whole host.
    pub dns_cgroup: PathBuf,
    /// Where the host's cgroups are.
    pub host: HostPaths,
    /// Whether to count only containers that were registered beforehand, instead of all that a known runtime creates.
    pub registered_only: bool,
    /// Time after which a DNS query counts as unanswered.
    pub dns_timeout: Duration,
    /// Failed DNS queries and those slower than this are reported as single events. Zero disables both.
    pub dns_slow: Duration,
    /// Ports treated as DNS; only the first [`MAX_DNS_PORTS`] are used.
    pub dns_ports: Vec<u16>,
    /// Maximum number of services or workloads that are measured one by one, up to [`MAX_WORKLOADS`].
    pub max_workloads: usize,
    /// The optional signals.
    pub signals: Signals,
}

/// Which of the optional signals are enabled.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Signals {
    /// Names of DNS queries.
    pub dns_names: bool,
    /// TCP connections by peer.
    pub tcp_connections: bool,
    /// Requests on TCP connections. They need `tcp_connections`.
    pub requests: bool,
    /// Time that containers wait for a CPU.
    pub runqueue_delay: bool,
    /// Answers to queries for service names.
    pub kernel_answers: bool,
    /// The shortcut of busy connections between containers.
    pub shortcut: bool,
}

impl Signals {
    /// Enables all.
    pub const ALL: Self = Self {
        dns_names: true,
        tcp_connections: true,
        requests: true,
        runqueue_delay: true,
        kernel_answers: true,
        shortcut: true,
    };
}
