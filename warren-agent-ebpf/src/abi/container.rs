//! State of containers as the kernel sees it. Times are `CLOCK_MONOTONIC` nanoseconds; 0 means "not yet". The payload
//! is the container's own command, as opposed to its runtime.

use super::ContainerId;

/// Operations of a runtime, according to its command line.
pub mod operation {
    /// `runc create`
    pub const CREATE: u32 = 1;
    /// `runc start`
    pub const START: u32 = 2;
    /// `runc run`: create and start in one process.
    pub const RUN: u32 = 3;
}

/// States of a container.
pub mod state {
    /// The runtime is creating it.
    pub const CREATING: u32 = 1;
    /// It has been created, but not started.
    pub const CREATED: u32 = 2;
    /// The runtime is starting it.
    pub const STARTING: u32 = 3;
    /// The payload runs.
    pub const RUNNING: u32 = 4;
    /// A stop signal was sent.
    pub const STOPPING: u32 = 5;
    /// Its cgroup is empty.
    pub const EXITED: u32 = 6;
}

/// What has happened to a container, as bits of [`Container::flags`].
pub mod flag {
    /// Its first process has no handler for the stop signal, so the kernel dropped the signal.
    pub const SIGNAL_IGNORED: u32 = 1 << 0;
    /// It was sent SIGKILL from outside the container.
    pub const KILLED: u32 = 1 << 1;
    /// It ended for lack of memory: the OOM killer chose its first process, or chose another one and the first one
    /// failed soon afterwards without being stopped.
    pub const OOM: u32 = 1 << 2;
    /// The runtime failed to create it.
    pub const CREATE_FAILED: u32 = 1 << 3;
    /// It was created, but its payload never ran.
    pub const START_FAILED: u32 = 1 << 4;
    /// The exit of its first process was seen.
    pub const EXIT_SEEN: u32 = 1 << 5;
    /// It was started before the probes, and added by the agent.
    pub const SEEDED: u32 = 1 << 6;
    /// The OOM killer has chosen its first process.
    pub const OOM_FIRST: u32 = 1 << 7;
    /// The OOM killer has chosen another one of its processes, which the container may survive.
    pub const OOM_OTHER: u32 = 1 << 8;
    /// Its processes are not visible to the host, as with gVisor: only its creation can be observed.
    pub const SANDBOXED: u32 = 1 << 9;
    /// It has listened on all of its declared ports.
    pub const READY: u32 = 1 << 10;
}

/// Kinds of [`LifecycleRecord`].
pub mod event {
    /// The runtime's create has finished or failed.
    pub const CREATED: u32 = 1;
    /// The payload was executed.
    pub const STARTED: u32 = 2;
    /// The first stop signal was sent.
    pub const STOP_BEGAN: u32 = 3;
    /// SIGKILL followed a stop signal.
    pub const ESCALATED: u32 = 4;
    /// The first process exited.
    pub const EXITED: u32 = 5;
    /// The last process exited.
    pub const STOPPED: u32 = 6;
    /// The cgroup was removed.
    pub const REMOVED: u32 = 7;
    /// A process of the container has begun or ceased to listen on a TCP port. Further changes within
    /// [`super::HINT_PAUSE_NS`] are not reported.
    pub const LISTENERS_CHANGED: u32 = 8;
    /// The container has listened on all of its declared ports.
    pub const READY: u32 = 9;
}

/// Durations with a histogram, as indices into the map of histograms.
pub mod duration {
    /// From the execution of `runc create` until it exits with 0.
    pub const CREATE: u32 = 0;
    /// From the execution of `runc start` (or `runc run`) until that of the payload.
    pub const START: u32 = 1;
    /// From the first stop signal from outside the container until its cgroup is empty.
    pub const STOP: u32 = 2;
    /// From the execution of the payload until all declared ports have been listened on.
    pub const READY: u32 = 3;
}
/// Number of durations with a histogram.
pub const DURATIONS: u32 = 4;

/// Outcomes that are counted, each at most once per container. The numbers follow those of [`duration`].
pub mod outcome {
    /// The runtime failed to create it.
    pub const CREATE_FAILED: u32 = super::DURATIONS;
    /// Its payload never ran.
    pub const START_FAILED: u32 = CREATE_FAILED + 1;
    /// Its first process had no handler for the stop signal.
    pub const SIGNAL_IGNORED: u32 = CREATE_FAILED + 2;
    /// Its stop needed SIGKILL after another signal.
    pub const ESCALATED: u32 = CREATE_FAILED + 3;
    /// It exited with 0.
    pub const COMPLETED: u32 = CREATE_FAILED + 4;
    /// It exited with another code, even after a stop signal, or crashed.
    pub const ERROR: u32 = CREATE_FAILED + 5;
    /// It ended for lack of memory.
    pub const OOM: u32 = CREATE_FAILED + 6;
    /// It was ended by a signal from outside, or has exited with 128 plus that signal.
    pub const KILLED: u32 = CREATE_FAILED + 7;
    /// First number after these.
    pub const END: u32 = CREATE_FAILED + 8;
}

/// Key of a histogram or a count of a group's containers.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RecordKey {
    /// Group of the containers; see [`super::group`].
    pub group: u32,
    /// One of [`duration`] or [`outcome`].
    pub kind: u16,
    /// 0 if the programs write the value, 1 if the agent does: neither may overwrite what the other adds.
    pub by_agent: u16,
}

/// Key of a duration or outcome of a container that has no group yet.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct UnnamedKey {
    /// The container's cgroup.
    pub cgroup: u64,
    /// One of [`duration`] or [`outcome`].
    pub kind: u32,
    /// Always 0.
    pub _reserved: u32,
}

/// A duration or outcome of a container that has no group yet. The agent adds it to the container's group later.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unnamed {
    /// When it was recorded.
    pub at_ns: u64,
    /// The duration; 0 for an outcome.
    pub duration_ns: u64,
    /// Where the agent is about to add it; all zeros if it has not begun.
    pub to: RecordKey,
    /// Count that the agent is about to write there: of the outcome, or of the duration's slot.
    pub count: u64,
    /// Sum of the durations that the agent is about to write there.
    pub sum_ns: u64,
    /// The container's id.
    pub id: ContainerId,
}

/// Maximum number of declared TCP ports that are tracked per container; further ones are ignored.
pub const MAX_PORTS: usize = 8;

/// Minimum time between two reports of changed listeners of a container, in nanoseconds: one that opens and closes
/// listeners all the time must not fill the ring buffer.
pub const HINT_PAUSE_NS: u64 = 50_000_000;

/// A listening TCP socket of a container. Its key is the socket's address in the kernel: a socket that several
/// processes share counts once, and several sockets on one port count separately.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The container's cgroup.
    pub cgroup: u64,
    /// When it began to listen.
    pub at_ns: u64,
    /// Its local address. An IPv4 address is in the first four bytes.
    pub address: [u8; 16],
    /// `AF_INET` or `AF_INET6`.
    pub family: u16,
    /// Its port, in host byte order.
    pub port: u16,
    /// Always 0.
    pub _reserved: u32,
}

/// Signals that begin a stop by default: INT, QUIT, KILL and TERM.
pub const DEFAULT_STOP_SIGNALS: u64 = 1 << 2 | 1 << 3 | 1 << 9 | 1 << 15;

/// An operation of a runtime that is in progress.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// When the runtime was executed.
    pub began_ns: u64,
    /// The container's cgroup; 0 until it is known.
    pub cgroup: u64,
    /// Copied into the container; see [`super::Registration::stop_signals`].
    pub stop_signals: u64,
    /// One of [`operation`].
    pub kind: u32,
    /// Group that the container is accounted to.
    pub group: u32,
    /// Depth of the container's cgroup.
    pub level: u32,
    /// Initial flags of the container; see [`flag`].
    pub flags: u32,
    /// Copied into the container; see [`super::Registration::ports`].
    pub ports: [u16; MAX_PORTS],
    /// The container's id.
    pub id: ContainerId,
}

/// A container. Its key is the id of its v2 cgroup.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Container {
    /// When the runtime that creates it was executed.
    pub create_began_ns: u64,
    /// When its cgroup was created, or its first task was attached.
    pub cgroup_made_ns: u64,
    /// When the runtime's create exited.
    pub create_ended_ns: u64,
    /// When the runtime that starts it was executed.
    pub start_began_ns: u64,
    /// When its payload was executed.
    pub payload_ns: u64,
    /// When the first stop signal was sent.
    pub stop_began_ns: u64,
    /// When SIGKILL was first sent from outside the container.
    pub kill_ns: u64,
    /// When its first process exited.
    pub exited_ns: u64,
    /// When its cgroup became empty.
    pub emptied_ns: u64,
    /// When the OOM killer last chose one of its processes.
    pub oom_ns: u64,
    /// Signals that begin a stop, one bit per number.
    pub stop_signals: u64,
    /// When a change of its listeners was last reported.
    pub hinted_ns: u64,
    /// Its declared TCP ports; 0 marks an unused entry.
    pub ports: [u16; MAX_PORTS],
    /// 1 for each port that has been listened on.
    pub listened: [u8; MAX_PORTS],
    /// One of [`state`].
    pub state: u32,
    /// Process id of its first process, in the initial namespace.
    pub init_tgid: u32,
    /// Bits of [`flag`].
    pub flags: u32,
    /// The signal that began the stop.
    pub stop_signal: u32,
    /// Wait status of its first process: exit code in bits 8 to 15, signal in bits 0 to 6.
    pub exit_status: u32,
    /// Group that it is accounted to.
    pub group: u32,
    /// The operation that created it; one of [`operation`].
    pub operation: u32,
    /// Number of its processes that the OOM killer has chosen.
    pub oom_kills: u32,
    /// Its id.
    pub id: ContainerId,
}

/// Size of a [`Container`] in words of eight bytes. The programs clear it word by word.
pub const CONTAINER_WORDS: usize = size_of::<Container>() / 8;

/// A record of the lifecycle ring buffer.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LifecycleRecord {
    /// When it happened.
    pub at_ns: u64,
    /// The container's cgroup; 0 if its creation failed before it had one.
    pub cgroup: u64,
    /// Duration that ends with this event; 0 if there is none.
    pub duration_ns: u64,
    /// One of [`event`].
    pub kind: u32,
    /// Always 0.
    pub _reserved: u32,
    /// State of the container after the event.
    pub container: Container,
}

super::shared!(Container, LifecycleRecord, Operation, Listener, RecordKey, UnnamedKey, Unnamed);
