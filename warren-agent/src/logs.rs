//! Containers' logs. A separate process writes each container's output to files that are rotated, so that neither the
//! agent nor a slow reader can block the container.
//!
//! A line of a file is `TIME STREAM F|P TEXT`, the format of the Kubernetes container runtime interface (CRI), which
//! log collectors support. P marks a partial line, which was too long or has no end.

mod cursor;
mod entries;
mod export;
mod index;
mod reader;
mod writer;

pub(crate) use entries::parse as parse_entry;
pub(crate) use reader::{Query, read};
pub use writer::{COMMAND, write};

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio_util::sync::CancellationToken;
use warren_proto::v1;
use warren_telemetry::{Meters, otlp::LineExporter};

use self::{
    cursor::Cursor,
    export::{LineCounts, Tailer},
};
use crate::{cgroup, disk};

/// Name of a container's newest log file. Older files have a number appended, from 1 on.
const FILE: &str = "log";
/// File with the container's [`Owner`] as JSON, because the log outlives the container.
const OWNER: &str = "owner.json";
/// File with the number of entries that could not be written, as eight bytes in little-endian order.
const LOST: &str = "lost";
/// Empty file that marks a log as kept, for an agent that has not heard from a manager since its start.
const KEPT: &str = "kept";
/// Longest interval between removals of old logs.
const COLLECT: Duration = Duration::from_secs(10);

/// CPU limit of all log writers together: the node's cores divided by the first number, but at least the second in
/// thousandths of a core. It is needed because containers' own CPU limits do not cover the writing of their logs.
const WRITERS_SHARE: u64 = 4;
const WRITERS_AT_LEAST: u64 = 500;

/// Settings of containers' logs.
#[derive(Clone, Debug)]
pub struct Options {
    /// Holds a directory for each container.
    pub directory: PathBuf,
    /// Size in bytes at which a log file is rotated.
    pub max_bytes: u64,
    /// Number of log files kept per container.
    pub files: u32,
    /// How long logs are kept after their container has ended.
    pub keep: Duration,
    /// Total size in bytes of the logs of ended containers; beyond it, the oldest are removed.
    pub max_ended_bytes: u64,
    /// Cgroup of the log writers. They are not in their containers' cgroups, because they still write the last output
    /// when those are gone.
    pub cgroup: PathBuf,
    /// Whether the logs are exported by OTLP.
    pub is_exported: bool,
}

/// Which service a container belongs to.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Owner {
    /// The service's id.
    pub(crate) service: String,
    /// The container's slot; 0 for a global service.
    pub(crate) slot: u32,
    /// Cgroup of the log writer; if empty, it stays where it was started.
    #[serde(default)]
    pub(crate) writer: PathBuf,
    /// The service's qualified name.
    #[serde(default)]
    name: String,
    #[serde(default)]
    image: String,
}

impl Owner {
    fn read(directory: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(directory.join(OWNER)).ok()?).ok()
    }
}

/// The logs of all containers. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Logs {
    options: Options,
    /// Path of this program, determined at the start: once an upgrade has replaced the file, the kernel reports it as
    /// deleted.
    program: PathBuf,
    /// The containers whose logs do not expire; `None` until a manager has named them.
    kept: Arc<Mutex<Option<BTreeSet<String>>>>,
    meters: Meters,
    lines: Arc<LineCounts>,
}

impl Logs {
    /// Creates the logs, and limits the CPU time of their writers.
    #[must_use]
    pub fn new(options: Options, meters: &Meters) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get) as u64;
        let most = (cores * 1000 / WRITERS_SHARE).max(WRITERS_AT_LEAST);
        if let Err(error) = cgroup::limit_cpu(&options.cgroup, most) {
            tracing::warn!(%error, "cannot limit the CPU time of log writers");
        }
        let (directory, counted) = (options.directory.clone(), Mutex::new(Counted::default()));
        meters.observe("warren_log_lines_lost_total", move |report| {
            report.value(counted.lock().update(&directory), &[]);
        });
        Self {
            options,
            program: std::env::current_exe().unwrap_or_default(),
            kept: Arc::default(),
            meters: meters.clone(),
            lines: LineCounts::observed_by(meters),
        }
    }

    pub(crate) fn directory(&self, container: &str) -> PathBuf {
        self.options.directory.join(container)
    }

    /// Returns the container with this ID, or the only one with logs whose ID starts with it.
    pub(crate) fn find(&self, id: &str) -> Option<String> {
        if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return None;
        }
        if self.directory(id).exists() {
            return Some(id.to_owned());
        }
        let entries = fs::read_dir(&self.options.directory).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let mut found = names.filter(|name| name.starts_with(id));
        found.next().filter(|_| found.next().is_none())
    }

    /// Returns the containers of a service that have logs, with their slots.
    pub(crate) fn containers_of_service(&self, service: &str) -> Vec<(String, u32)> {
        let entries = fs::read_dir(&self.options.directory).into_iter().flatten().flatten();
        let of_service = |entry: fs::DirEntry| {
            let owner = Owner::read(&entry.path()).filter(|owner| owner.service == service)?;
            Some((entry.file_name().to_str()?.to_owned(), owner.slot))
        };
        entries.filter_map(of_service).collect()
    }

    /// Returns a container, and the others of its service that have logs.
    pub(crate) fn siblings(&self, container: &str) -> BTreeSet<String> {
        let of_service =
            Owner::read(&self.directory(container)).map(|owner| self.containers_of_service(&owner.service));
        of_service.into_iter().flatten().map(|(id, _)| id).chain([container.to_owned()]).collect()
    }

    /// Whether a container's output may still be on its way to its log.
    pub(crate) fn is_written(&self, container: &str) -> bool {
        is_written(&self.directory(container))
    }

    /// Reads all lines of a container that has ended.
    pub(crate) fn for_each_line(&self, container: &str, visit: impl FnMut(&[u8])) -> std::io::Result<()> {
        reader::for_each_line(&self.directory(container), visit)
    }

    /// Returns the URI to which the runtime sends a container's output. It makes the runtime start this program as a
    /// log writer.
    pub(crate) fn uri(&self, container: &str, assignment: &v1::Assignment) -> std::io::Result<String> {
        let directory = self.directory(container);
        fs::create_dir_all(&directory)?;
        self.write_owner(&directory, assignment)?;
        if self.is_exported(&assignment.service_name) && !directory.join(FILE).exists() {
            // So that lines count which are rotated away before the first export.
            Cursor::default().save(&directory)?;
        }
        let argument = writer::argument(&directory, self.options.max_bytes, self.options.files);
        Ok(format!("binary://{}?{COMMAND}={}", escaped(&self.program.to_string_lossy()), escaped(&argument)))
    }

    /// Completes the owner of a container that an agent of an earlier version has started.
    pub(crate) fn adopt(&self, assignment: &v1::Assignment) {
        let directory = self.directory(&assignment.container_id);
        if self.options.is_exported
            && Owner::read(&directory).is_some_and(|owner| owner.name.is_empty())
            && let Err(error) = self.write_owner(&directory, assignment)
        {
            tracing::warn!(container = assignment.container_id, %error, "a container's log will not be exported");
        }
    }

    fn write_owner(&self, directory: &Path, assignment: &v1::Assignment) -> std::io::Result<()> {
        let owner = Owner {
            service: assignment.service_id.clone(),
            slot: assignment.slot,
            writer: self.options.cgroup.clone(),
            name: assignment.service_name.clone(),
            image: assignment.spec.as_ref().map(|spec| spec.image.clone()).unwrap_or_default(),
        };
        fs::write(directory.join(OWNER), serde_json::to_vec(&owner)?)
    }

    /// Exports the logs until `shutdown` is cancelled.
    pub(crate) async fn export(self, exporter: LineExporter, shutdown: CancellationToken) {
        Tailer::new(self.options.directory, self.meters).run(exporter, self.lines, shutdown).await;
    }

    fn is_exported(&self, service: &str) -> bool {
        self.options.is_exported && self.meters.exports_service(service)
    }

    /// Returns the number of a log's lines that wait for their export.
    fn unexported(&self, directory: &Path) -> u64 {
        let owner = Owner::read(directory).filter(|owner| self.is_exported(&owner.name));
        owner.and_then(|_| Cursor::load(directory)).map_or(0, |cursor| cursor.count_rest(directory))
    }

    /// Records that a container has ended: its log expires from now on, however long ago it was last written.
    pub(crate) fn ended(&self, container: &str) {
        let owner = fs::File::options().write(true).open(self.directory(container).join(OWNER));
        // A container that never started has no such file.
        let _ = owner.and_then(|owner| owner.set_modified(SystemTime::now()));
    }

    /// Sets the containers whose logs do not expire, and are the last to be removed for room.
    pub(crate) fn keep(&self, containers: Vec<String>) {
        *self.kept.lock() = Some(containers.into_iter().collect());
    }

    /// Returns whether a container's log is kept, and updates its mark.
    fn sync_mark(&self, container: &str) -> bool {
        let mark = self.directory(container).join(KEPT);
        let named = self.kept.lock().as_ref().map(|kept| kept.contains(container));
        let is_marked = mark.exists();
        if named == Some(!is_marked) {
            // If this fails, the next sweep tries again.
            let _ = if is_marked { fs::remove_file(mark) } else { fs::write(mark, "") };
        }
        named.unwrap_or(is_marked)
    }

    /// Removes expired logs of ended containers until `shutdown` is cancelled, and the oldest others while they are too
    /// large in total or the disk is full. `lives` returns whether a container has not ended.
    pub(crate) async fn collect(
        self,
        lives: impl Fn(&str) -> bool + Clone + Send + 'static,
        shutdown: CancellationToken,
    ) {
        let mut tick = tokio::time::interval(COLLECT.min(self.options.keep / 2).max(Duration::from_millis(100)));
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while shutdown.run_until_cancelled(tick.tick()).await.is_some() {
            let (logs, lives) = (self.clone(), lives.clone());
            // The file system may hang. A panic is logged.
            let swept = tokio::task::spawn_blocking(move || {
                logs.sweep(lives, || disk::has_room(&logs.options.directory));
            });
            if shutdown.run_until_cancelled(swept).await.is_none() {
                return;
            }
        }
    }

    fn sweep(&self, lives: impl Fn(&str) -> bool, has_room: impl Fn() -> bool) {
        let mut ended = Vec::new();
        for entry in fs::read_dir(&self.options.directory).into_iter().flatten().flatten() {
            let path = entry.path();
            let is_kept = self.sync_mark(&entry.file_name().to_string_lossy());
            // The writer may not have written the last output yet.
            if !lives(&entry.file_name().to_string_lossy()) && !is_written(&path) {
                ended.push((is_kept, last_written(&path).unwrap_or(SystemTime::UNIX_EPOCH), size(&path), path));
            }
        }
        ended.sort();
        let mut left: u64 = ended.iter().map(|(_, _, size, _)| size).sum();
        let mut for_room = 0;
        for (is_kept, at, size, path) in ended {
            let is_old = !is_kept && at.elapsed().unwrap_or_default() >= self.options.keep;
            if !is_old && left <= self.options.max_ended_bytes && has_room() {
                break;
            }
            let unexported = self.unexported(&path);
            // If this fails, the next sweep tries again.
            if fs::remove_dir_all(path).is_ok() {
                self.lines.add_rotated(unexported);
                left -= size;
                for_room += usize::from(!is_old);
            }
        }
        if for_room > 0 {
            tracing::warn!(containers = for_room, "logs of ended containers were removed early to make room");
        }
    }
}

/// Returns the size of a container's log directory in bytes.
fn size(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum()
}

/// Numbers of lost entries: the total, and the latest one of each container.
#[derive(Debug, Default)]
struct Counted {
    all: u64,
    by_container: BTreeMap<OsString, u64>,
}

impl Counted {
    /// Adds what the writers of the logs in `directory` have lost since the last call, and returns the total.
    fn update(&mut self, directory: &Path) -> u64 {
        let known = std::mem::take(&mut self.by_container);
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let lost = lost(&entry.path());
            self.all += lost.saturating_sub(known.get(&entry.file_name()).copied().unwrap_or(0));
            self.by_container.insert(entry.file_name(), lost);
        }
        self.all
    }
}

/// Whether a container's log writer still runs: it holds a lock on the file [`LOST`].
fn is_written(directory: &Path) -> bool {
    let count = fs::File::open(directory.join(LOST));
    count.is_ok_and(|count| matches!(count.try_lock_shared(), Err(fs::TryLockError::WouldBlock)))
}

/// Returns how many entries of a container could not be written.
fn lost(directory: &Path) -> u64 {
    fs::read(directory.join(LOST)).ok().and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes)
}

fn last_written(directory: &Path) -> Option<SystemTime> {
    let modified = |path: &Path| path.metadata().and_then(|metadata| metadata.modified()).ok();
    let newest = [FILE, OWNER].into_iter().filter_map(|name| modified(&directory.join(name))).max();
    newest.or_else(|| modified(directory))
}

/// Percent-encodes everything that may have a meaning in a URI.
fn escaped(text: &str) -> String {
    const SPECIAL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'_').remove(b'-');
    utf8_percent_encode(text, SPECIAL).to_string()
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn the_oldest_logs_are_deleted_first() {
        let root = tempfile::tempdir().expect("a directory");
        let logs = Logs {
            options: Options {
                directory: root.path().to_owned(),
                max_bytes: 0,
                files: 0,
                keep: Duration::from_secs(3600),
                max_ended_bytes: 2000,
                cgroup: PathBuf::new(),
                is_exported: false,
            },
            program: PathBuf::new(),
            meters: Meters::new(&warren_telemetry::Identity { service: "test", instance: String::new() }, &[]),
            lines: Arc::default(),
            kept: Arc::default(),
        };
        let make = |name: &str, minutes: u64| {
            let directory = logs.directory(name);
            fs::create_dir(&directory).expect("writable");
            fs::write(directory.join(FILE), [b'x'; 900]).expect("writable");
            let file = File::options().write(true).open(directory.join(FILE)).expect("there");
            file.set_modified(SystemTime::now() - Duration::from_secs(60 * minutes)).expect("its own");
        };
        let left = || {
            let mut names: Vec<_> =
                fs::read_dir(root.path()).expect("there").flatten().map(|entry| entry.file_name()).collect();
            names.sort();
            names.into_iter().map(|name| name.into_string().expect("UTF-8")).collect::<Vec<_>>().join(" ")
        };
        for (name, minutes) in [("a", 30), ("b", 20), ("c", 10), ("d", 100), ("lives", 200)] {
            make(name, minutes);
        }
        let lives = |id: &str| id == "lives";
        logs.sweep(lives, || true);
        assert_eq!(left(), "b c lives", "one is too old, and one too many");
        // It stops removing as soon as there is room.
        let checks = std::cell::Cell::new(0);
        logs.sweep(lives, || checks.replace(checks.get() + 1) > 0);
        assert_eq!(left(), "c lives");
        logs.sweep(lives, || false);
        assert_eq!(left(), "lives");
        // A kept log outlasts newer ones, also after a restart of the agent.
        for (name, minutes) in [("a", 30), ("b", 20), ("job", 100)] {
            make(name, minutes);
        }
        logs.keep(vec!["job".to_owned()]);
        logs.sweep(lives, || true);
        Logs { kept: Arc::default(), ..logs.clone() }.sweep(lives, || true);
        assert_eq!(left(), "b job lives");
        logs.keep(Vec::new());
        logs.sweep(lives, || true);
        assert_eq!(left(), "b lives");
    }
}
