//! Freezes containers for a limited time.
//!
//! A process of its own, the guard, freezes them and thaws them: when its input ends, which it also does if the agent
//! dies, or when the time is up. If the guard dies, the agent thaws them, and if both die, the next agent.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, ExitCode, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::volumes::delete_abandoned;

/// First argument that makes this program run as the guard.
pub(crate) const GUARD_COMMAND: &str = "pause-guard";
/// How the names of the files begin that hold a [`PauseOrder`] for the next agent.
const RECORD: &str = "paused-";
/// The guard's line of output, unless that is an error.
const FROZEN: &str = "frozen";
const POLL: Duration = Duration::from_millis(1);

/// Frozen containers. Dropping it thaws them.
pub(super) struct Pause {
    guard: Child,
    order: PauseOrder,
    _record: Option<NamedTempFile>,
}

#[derive(Serialize, Deserialize)]
struct PauseOrder {
    cgroups: Vec<PathBuf>,
    limit: Duration,
}

// === impl Pause ===

impl Pause {
    /// Returns when all processes in the cgroups are frozen.
    pub(super) fn begin(cgroups: Vec<PathBuf>, limit: Duration, directory: &Path) -> io::Result<Self> {
        let order = PauseOrder { cgroups, limit };
        let line = serde_json::to_string(&order)? + "\n";
        // A full disk must not prevent a backup.
        let record =
            NamedTempFile::with_prefix_in(RECORD, directory).ok().filter(|file| fs::write(file, &line).is_ok());
        // This path outlasts an upgrade, and `pkill warren` does not match it.
        let mut command = Command::new("/proc/self/exe");
        command.arg(GUARD_COMMAND).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut pause = Self { guard: command.spawn()?, order, _record: record };

        let pipes = pause.guard.stdin.as_mut().zip(pause.guard.stdout.as_mut());
        let (input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
        input.write_all(line.as_bytes())?;
        match BufReader::new(output).lines().next().transpose()?.as_deref() {
            Some(FROZEN) => Ok(pause),
            why => Err(io::Error::other(format!("cannot pause its containers: {}", why.unwrap_or("no answer")))),
        }
    }

    /// Thaws the containers. Returns whether they were frozen until now.
    pub(super) fn end(mut self) -> bool {
        // This closes its input first.
        self.guard.wait().is_ok_and(|status| status.success())
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        let _ = self.guard.wait();
        self.order.thaw();
    }
}

// === impl PauseOrder ===

impl PauseOrder {
    fn freeze(&self, deadline: Instant) -> io::Result<()> {
        loop {
            // Again each time: with v1, a process that forks can leave the cgroup freezing for ever.
            self.cgroups.iter().try_for_each(|cgroup| set_frozen(cgroup, true))?;
            if self.cgroups.iter().all(|cgroup| is_frozen(cgroup)) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(io::Error::other(format!("a process was not frozen within {:?}", self.limit)));
            }
            thread::sleep(POLL);
        }
    }

    fn thaw(&self) {
        for cgroup in &self.cgroups {
            // Fails only for a container that is gone.
            let _ = set_frozen(cgroup, false);
        }
    }
}

fn set_frozen(cgroup: &Path, is_frozen: bool) -> io::Result<()> {
    let v1 = cgroup.join("freezer.state");
    let written = if v1.exists() {
        fs::write(v1, if is_frozen { "FROZEN" } else { "THAWED" })
    } else {
        fs::write(cgroup.join("cgroup.freeze"), if is_frozen { "1" } else { "0" })
    };
    if cgroup.exists() { written } else { Ok(()) }
}

fn is_frozen(cgroup: &Path) -> bool {
    let says = |file, state| fs::read_to_string(cgroup.join(file)).is_ok_and(|text| text.contains(state));
    says("cgroup.events", "frozen 1") || says("freezer.state", "FROZEN") || !cgroup.exists()
}

/// Runs the guard. It succeeds if its input has ended in time.
pub(crate) fn guard(_: &str) -> ExitCode {
    let line = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    let Ok(order) = serde_json::from_str::<PauseOrder>(&line) else { return ExitCode::FAILURE };
    let (report_end, input_ended) = mpsc::channel();
    thread::spawn(move || report_end.send(io::stdin().read(&mut [0])));

    let deadline = Instant::now() + order.limit;
    let answer = order.freeze(deadline).map_or_else(|error| error.to_string(), |()| FROZEN.to_owned());
    // The agent may be gone.
    let _ = writeln!(io::stdout(), "{answer}");
    let is_in_time = input_ended.recv_timeout(deadline.saturating_duration_since(Instant::now())).is_ok();
    order.thaw();
    if is_in_time { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Thaws the containers that an earlier agent and its guard have left frozen, and deletes the copies of that pause.
pub(crate) fn resume_abandoned(directory: &Path) {
    delete_abandoned(directory);
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    for record in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(RECORD)) {
        if let Ok(order) = serde_json::from_slice::<PauseOrder>(&fs::read(record.path()).unwrap_or_default()) {
            order.thaw();
        }
        let _ = fs::remove_file(record.path());
    }
}
