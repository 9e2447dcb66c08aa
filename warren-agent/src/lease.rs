//! Leases of services and exclusive volumes. If no manager has confirmed the node for as long as a lease, its
//! containers are killed: soon afterwards they may run on another node. Times are measured since boot, not by the wall
//! clock.
//!
//! The agent kills them. If it has crashed or hangs, the process that writes the container's log does.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_proto::v1;

/// Time between the stop signal and SIGKILL for a container whose lease has expired.
pub(crate) const GRACE: Duration = Duration::from_secs(3);
/// How long after the lease the log writer kills the container if the agent has not.
const OVERDUE: Duration = Duration::from_secs(5);
/// How long a starting container waits for the node's first renewal.
pub(crate) const FIRST_RENEWAL: Duration = Duration::from_secs(20);
/// Status message of a container that was stopped because its lease expired.
pub(crate) const EXPIRED: &str =
    "its lease has expired, because no manager was reachable; it may run on another node now";

/// Returns the time since boot, including time spent suspended.
pub(crate) fn since_boot() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or_default())
}

/// Returns how long a container may run without contact to a manager: the shortest of the leases of its service and its
/// exclusive volumes.
pub(crate) fn of(assignment: &v1::Assignment) -> Option<Duration> {
    let own = assignment.spec.as_ref().and_then(|spec| spec.lease).and_then(|lease| Duration::try_from(lease).ok());
    let exclusive = assignment.volumes.iter().filter(|volume| volume.exclusive);
    exclusive.filter_map(|volume| warren_spec::lease(&volume.driver_options)).chain(own).min()
}

/// Whether managers may replace a container on another node while this one cannot be reached, although it must never
/// run twice.
pub(crate) fn can_move(assignment: &v1::Assignment) -> bool {
    let is_nfs = |volume: &v1::Volume| volume.driver_options.get("type").is_some_and(|kind| kind.starts_with("nfs"));
    of(assignment).is_some() || assignment.volumes.iter().any(|volume| volume.exclusive && is_nfs(volume))
}

/// When a manager last confirmed this node, as time since boot; `None` if none has since boot. Also kept in a file, for
/// a restarted agent and for the log writers. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Leases {
    path: PathBuf,
    renewed: Arc<Mutex<Option<Duration>>>,
}

impl Leases {
    /// Reads the last renewal from a file, which need not exist.
    pub(crate) fn open(path: PathBuf) -> Self {
        let renewed = read(&path);
        Self { path, renewed: Arc::new(Mutex::new(renewed)) }
    }

    /// Records a confirmation by a manager. `at` is when the request was sent, as time since boot.
    pub(crate) fn renew(&self, at: Duration) {
        let mut renewed = self.renewed.lock();
        let latest = renewed.map_or(at, |known| known.max(at));
        *renewed = Some(latest);
        let new = self.path.with_extension("new");
        let text = format!("{} {}", boot_id(), latest.as_millis());
        let written = fs::write(&new, text).and_then(|()| fs::rename(&new, &self.path));
        if let Err(error) = written {
            // Without this record, containers may be killed too early, but never too late.
            tracing::warn!(path = %self.path.display(), %error, "cannot save the renewal of leases");
        }
    }

    /// Whether a lease has expired.
    pub(crate) fn is_expired(&self, lease: Duration) -> bool {
        let renewed = *self.renewed.lock();
        renewed.is_none_or(|renewed| since_boot() > renewed + lease)
    }

    /// Returns what a log writer needs to kill the container with this first process.
    pub(crate) fn guarded(&self, pid: u32, lease: Duration) -> LeaseGuard {
        LeaseGuard { pid, started: started(pid), lease_ms: lease.as_millis() as u64, renewals: self.path.clone() }
    }
}

/// Returns an id that changes with every boot.
fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

/// Reads the time from the file; `None` if it is from an earlier boot.
fn read(path: &Path) -> Option<Duration> {
    let text = fs::read_to_string(path).ok()?;
    let (boot, at) = text.split_once(' ')?;
    (boot == boot_id()).then(|| at.parse().ok().map(Duration::from_millis))?
}

/// Returns when a process started, in clock ticks since boot: the kernel may reuse its PID for another process.
fn started(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}

/// What a log writer needs to kill a container whose lease has expired, even if the agent is gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseGuard {
    pid: u32,
    started: Option<u64>,
    lease_ms: u64,
    /// File in which the agent records renewals.
    renewals: PathBuf,
}

impl LeaseGuard {
    const FILE: &str = "guard.json";

    /// Stores this in the directory of the container's log, for the log writer.
    pub(crate) fn store(&self, directory: &Path) -> io::Result<()> {
        fs::write(directory.join(Self::FILE), serde_json::to_vec(self)?)
    }

    /// Reads what [`Self::store`] has written.
    pub(crate) fn of(directory: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(directory.join(Self::FILE)).ok()?).ok()
    }

    /// Kills the container if its lease is overdue. Returns whether it did.
    pub(crate) fn kill_if_overdue(&self) -> bool {
        let lease = Duration::from_millis(self.lease_ms) + OVERDUE;
        let is_overdue = read(&self.renewals).is_none_or(|renewed| since_boot() > renewed + lease);
        let pid = i32::try_from(self.pid).ok().and_then(rustix::process::Pid::from_raw);
        let Some(pid) = pid.filter(|_| is_overdue && self.started.is_some() && started(self.pid) == self.started)
        else {
            return false;
        };
        // It is PID 1 of its namespace, so the kernel kills all other processes with it.
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_container_is_killed_when_its_lease_expires() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("leases");
        let leases = Leases::open(path.clone());
        let lease = Duration::from_secs(10);
        let ago = |seconds| since_boot().saturating_sub(Duration::from_secs(seconds));
        assert!(leases.is_expired(lease), "no manager has confirmed it since the machine was started");
        leases.renew(ago(11));
        assert!(leases.is_expired(lease));
        leases.renew(ago(9));
        assert!(!leases.is_expired(lease) && !Leases::open(path.clone()).is_expired(lease));
        leases.renew(ago(20));
        assert!(!leases.is_expired(lease), "an answer that comes late takes nothing back");
        let text = fs::read_to_string(&path).expect("it is kept");
        fs::write(&path, format!("another-{text}")).expect("writable");
        assert!(Leases::open(path).is_expired(lease), "of an earlier start of the machine");
        leases.renew(ago(9));

        let mut process = Command::new("sleep").arg("100").spawn().expect("sleep");
        let guarded = leases.guarded(process.id(), Duration::from_secs(1));
        guarded.store(directory.path()).expect("writable");
        let guarded = LeaseGuard::of(directory.path()).expect("it was stored");
        assert!(!LeaseGuard { lease_ms: 5000, ..guarded.clone() }.kill_if_overdue(), "it is not overdue");
        assert!(!LeaseGuard { started: Some(1), ..guarded.clone() }.kill_if_overdue(), "it is another process");
        assert!(guarded.kill_if_overdue());
        assert!(!process.wait().expect("it has ended").success());
        assert!(!guarded.kill_if_overdue(), "it is gone");
    }
}
