//! Describes the node: its name, resources and software.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use warren_proto::v1;
use warren_telemetry::build;

use crate::{cgroup, membership};

/// Returns the machine's hostname.
#[must_use]
pub fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The node's name: the one that it asks for, and the one under which the cluster knows it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Hostname {
    source: NameSource,
    current: Arc<ArcSwap<String>>,
    /// Why the two differ.
    refusal: Arc<ArcSwapOption<String>>,
}

#[derive(Clone, Debug)]
enum NameSource {
    Fixed(String),
    /// What `warren cluster join --hostname` has stored in this data directory, else the machine's name.
    Machine(PathBuf),
}

impl NameSource {
    fn read(&self) -> String {
        match self {
            Self::Fixed(name) => name.clone(),
            Self::Machine(data_dir) => membership::stored_hostname(data_dir).unwrap_or_else(hostname),
        }
    }
}

impl Hostname {
    /// Returns a name that does not follow the machine's.
    #[must_use]
    pub fn fixed(name: String) -> Self {
        Self::of(NameSource::Fixed(name))
    }

    /// Returns the name that was set when the node of this data directory joined, else the machine's.
    #[must_use]
    pub fn of_node(data_dir: &Path) -> Self {
        Self::of(NameSource::Machine(data_dir.to_owned()))
    }

    fn of(source: NameSource) -> Self {
        Self { current: Arc::new(ArcSwap::from_pointee(source.read())), source, refusal: Arc::default() }
    }

    /// Returns the current name.
    #[must_use]
    pub fn get(&self) -> String {
        String::clone(&self.current.load())
    }

    /// Returns the name to ask for.
    pub(crate) fn wanted(&self) -> String {
        self.source.read()
    }

    /// Takes the name that a manager has registered in answer to a request for `wanted`.
    pub(crate) fn registered(&self, wanted: &str, answer: &v1::RegisterNodeResponse) {
        let description = answer.node.as_ref().and_then(|node| node.description.as_ref());
        let name = description.map_or(wanted, |description| &description.hostname);
        let refusal = || Arc::new(format!("it is not renamed to {wanted}: {}", answer.hostname_refusal));
        self.refusal.store((name != wanted).then(refusal));
        self.current.store(Arc::new(name.to_owned()));
    }

    /// Checks that the node has the name that it has asked for.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.refusal.load().as_deref().cloned().map_or(Ok(()), Err)
    }

    /// Returns a shared reference that follows changes of the name.
    pub(crate) fn shared(&self) -> Arc<ArcSwap<String>> {
        Arc::clone(&self.current)
    }
}

/// Describes this node for its registration, but for hostname and address, which change. Memory is what the kernel
/// manages; cores are those that this process may use. It has a WireGuard key if the agent is set to use that overlay.
#[must_use]
pub fn describe(
    labels: BTreeMap<String, String>,
    probes: v1::ProbeReport,
    wireguard_public_key: Option<String>,
) -> v1::NodeDescription {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let uname = rustix::system::uname();
    v1::NodeDescription {
        hostname: String::new(),
        labels,
        resources: Some(v1::ResourceAmounts { cpu_millis: cores as i64 * 1000, memory_bytes: memory_bytes() }),
        agent_version: build::LONG_VERSION.to_owned(),
        architecture: std::env::consts::ARCH.to_owned(),
        kernel: uname.release().to_string_lossy().into_owned(),
        probes: Some(probes),
        address: String::new(),
        wireguard_public_key: wireguard_public_key.unwrap_or_default(),
        public_address: String::new(),
    }
}

/// How long a starting agent waits for the previous process to release the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Locks an agent's data directory until the returned file is dropped.
///
/// # Errors
///
/// When another agent uses it, or it cannot be opened.
pub(crate) async fn lock(data_dir: &Path) -> io::Result<fs::File> {
    let file = fs::File::open(data_dir)?;
    let began = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(fs::TryLockError::Error(error)) => return Err(error),
            Err(fs::TryLockError::WouldBlock) if began.elapsed() > LOCK_TIMEOUT => {
                return Err(io::Error::other(format!("another agent uses {}", data_dir.display())));
            }
            Err(fs::TryLockError::WouldBlock) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Percentage of the machine's processes that all containers together may use. The rest is reserved for administrators
/// who investigate problems.
const CONTAINERS_PROCESSES: u64 = 80;

/// Limits the number of processes of all containers together. If cgroups cannot count processes on this machine, this
/// only logs a warning.
pub(crate) fn limit_processes(cgroup_parent: &Path) {
    let number = |path: &str| fs::read_to_string(path).ok().and_then(|said| said.trim().parse::<u64>().ok());
    let most = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"].into_iter().filter_map(number).min();
    let Some(most) = most else { return };
    let limited = cgroup::limit(cgroup_parent, "pids", "pids.max", &(most * CONTAINERS_PROCESSES / 100).to_string());
    if let Err(error) = limited {
        tracing::warn!(%error, "cannot limit the number of processes of all containers");
    }
}

/// Lets the containers' reservations of memory take effect. A failure only logs a warning.
pub(crate) fn protect_memory(cgroup_parent: &Path) {
    if let Err(error) = cgroup::protect_children(cgroup_parent) {
        tracing::warn!(%error, "reserved memory is not protected from being reclaimed");
    }
}

/// Returns an init program for containers, if the package tini, catatonit or docker has installed one.
#[must_use]
pub fn init() -> Option<PathBuf> {
    const CANDIDATES: [&str; 5] = [
        "/usr/bin/tini-static",
        "/usr/bin/catatonit",
        "/usr/libexec/catatonit/catatonit",
        "/usr/libexec/docker/docker-init",
        "/usr/bin/docker-init",
    ];
    CANDIDATES.into_iter().map(PathBuf::from).find(|candidate| candidate.is_file())
}

fn memory_bytes() -> i64 {
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<i64>().ok());
    kib.unwrap_or(0) * 1024
}
