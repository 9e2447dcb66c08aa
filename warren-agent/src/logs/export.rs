//! Exports the logs of containers by OTLP, from their files. A cursor moves only when the collector has answered, so
//! a line may arrive twice after a crash, but none is skipped without being counted.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use warren_telemetry::{
    Meters,
    otlp::{ContainerLines, LineExporter},
};

use super::{FILE, Owner, cursor::Cursor};

/// Pause after a batch that was not full.
const POLL: Duration = Duration::from_millis(500);
/// Size of the entries in a full batch. Collectors take 4 MiB.
const BATCH_BYTES: usize = 512 << 10;
/// How long a stopping agent waits for an answer. Without one, the next agent sends the batch again.
const LAST_ANSWER: Duration = Duration::from_secs(1);

/// What has become of the lines.
#[derive(Debug, Default)]
pub(super) struct LineCounts {
    exported: AtomicU64,
    refused: AtomicU64,
    rotated: AtomicU64,
}

/// Follows the logs of all containers.
pub(super) struct Tailer {
    directory: PathBuf,
    meters: Meters,
    /// By the container's ID.
    logs: BTreeMap<String, Tailed>,
    /// The log that has filled the last batch. The next batch begins behind it, so that none starves the others.
    last: String,
}

struct Tailed {
    owner: Owner,
    cursor: Cursor,
    is_saved: bool,
    /// Size and time of its newest file when all was read.
    read_at: Option<(u64, SystemTime)>,
    /// Until when an incomplete line at its end is held back, unless the log grows or ends.
    waits_until: Option<SystemTime>,
    has_warned: bool,
}

#[derive(Default)]
struct ExportBatch {
    containers: Vec<ContainerLines>,
    bytes: usize,
    rotated: u64,
}

// === impl LineCounts ===

impl LineCounts {
    pub(super) fn observed_by(meters: &Meters) -> Arc<Self> {
        let counts = Arc::<Self>::default();
        let own = Arc::clone(&counts);
        meters.observe("warren_otlp_log_lines_total", move |report| {
            for (result, count) in [("exported", &own.exported), ("refused", &own.refused), ("rotated", &own.rotated)] {
                report.value(count.load(Ordering::Relaxed), &[("result", result)]);
            }
        });
        counts
    }

    pub(super) fn add_rotated(&self, lines: u64) {
        self.rotated.fetch_add(lines, Ordering::Relaxed);
    }
}

// === impl Tailer ===

impl Tailer {
    pub(super) fn new(directory: PathBuf, meters: Meters) -> Self {
        Self { directory, meters, logs: BTreeMap::new(), last: String::new() }
    }

    /// Exports one batch at a time, until `shutdown` is cancelled.
    pub(super) async fn run(mut self, exporter: LineExporter, counts: Arc<LineCounts>, shutdown: CancellationToken) {
        let give_up = async {
            shutdown.cancelled().await;
            tokio::time::sleep(LAST_ANSWER).await;
        };
        let export = async {
            while !shutdown.is_cancelled() {
                let batch;
                (self, batch) = self.blocking(Self::read).await;
                let lines: u64 = batch.containers.iter().map(|container| container.lines.len() as u64).sum();
                let refused = if lines > 0 { exporter.export(&batch.containers).await } else { 0 };
                (self, ()) = self.blocking(Self::save).await;

                counts.exported.fetch_add(lines - refused, Ordering::Relaxed);
                counts.refused.fetch_add(refused, Ordering::Relaxed);
                counts.add_rotated(batch.rotated);
                if batch.bytes < BATCH_BYTES || lines == refused {
                    shutdown.run_until_cancelled(tokio::time::sleep(POLL)).await;
                }
            }
        };
        tokio::select! {
            () = export => {}
            () = give_up => {}
        }
    }

    /// The file system may hang.
    async fn blocking<T: Send + 'static>(mut self, work: fn(&mut Self) -> T) -> (Self, T) {
        let done = spawn_blocking(move || {
            let result = work(&mut self);
            (self, result)
        });
        done.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
    }

    fn read(&mut self) -> ExportBatch {
        self.list();
        let mut batch = ExportBatch::default();
        let mut turns = Vec::from_iter(&mut self.logs);
        turns.sort_by_key(|(id, _)| **id <= self.last);
        for (id, log) in turns.into_iter().filter(|(_, log)| self.meters.exports_service(&log.owner.name)) {
            if let Err(error) = log.read(id, &self.directory.join(id), &mut batch)
                && error.kind() != io::ErrorKind::Interrupted
                && !std::mem::replace(&mut log.has_warned, true)
            {
                tracing::warn!(container = id, %error, "a log cannot be read for its export; retrying");
            }
            if batch.bytes >= BATCH_BYTES {
                self.last.clone_from(id);
                break;
            }
        }
        batch
    }

    fn list(&mut self) {
        let mut known = std::mem::take(&mut self.logs);
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let Ok(id) = entry.file_name().into_string() else { continue };
            let log = known.remove(&id).or_else(|| Tailed::open(&entry.path()));
            self.logs.extend(log.map(|log| (id, log)));
        }
    }

    fn save(&mut self) {
        for (id, log) in self.logs.iter_mut().filter(|(_, log)| !log.is_saved) {
            log.is_saved = log.cursor.save(&self.directory.join(id)).is_ok();
        }
    }
}

// === impl Tailed ===

impl Tailed {
    fn open(directory: &Path) -> Option<Self> {
        let owner = Owner::read(directory).filter(|owner| !owner.name.is_empty())?;
        let cursor = Cursor::load(directory).unwrap_or(Cursor::OLDEST);
        Some(Self { owner, cursor, is_saved: true, read_at: None, waits_until: None, has_warned: false })
    }

    fn read(&mut self, id: &str, directory: &Path, batch: &mut ExportBatch) -> io::Result<()> {
        let newest = fs::metadata(directory.join(FILE)).and_then(|file| Ok((file.len(), file.modified()?)));
        let newest = Some(newest.unwrap_or((0, SystemTime::UNIX_EPOCH)));
        let is_overdue = self.waits_until.is_some_and(|at| at <= SystemTime::now() || !super::is_written(directory));
        if newest == self.read_at && !is_overdue {
            return Ok(());
        }
        let excerpt = self.cursor.read(directory, BATCH_BYTES - batch.bytes)?;
        self.read_at = newest.filter(|_| excerpt.is_all || excerpt.waits_until.is_some());
        self.waits_until = excerpt.waits_until;
        self.is_saved &= excerpt.end == self.cursor;
        self.cursor = excerpt.end;

        batch.bytes += excerpt.bytes;
        batch.rotated += excerpt.rotated;
        if !excerpt.lines.is_empty() {
            let Owner { name, slot, image, .. } = self.owner.clone();
            batch.containers.push(ContainerLines {
                id: id.to_owned(),
                service: name,
                slot,
                image,
                lines: excerpt.lines,
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logs::{OWNER, writer::Rotating};

    #[test]
    fn a_line_that_waits_for_its_end_is_not_read_again() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut writer = Rotating::new(directory.path().to_owned(), 1000, 2);
        for entry in ["F one", "P tw"] {
            writer.write(format!("{} stdout {entry}\n", prost_types::Timestamp::from(SystemTime::now())).as_bytes());
        }
        fs::write(directory.path().join(OWNER), r#"{"service": "s", "slot": 1, "name": "web"}"#).expect("writable");
        let mut log = Tailed::open(directory.path()).expect("it has an owner");
        let mut lines = || {
            // So any read yields the first line.
            log.cursor = Cursor::OLDEST;
            let mut batch = ExportBatch::default();
            log.read("id", directory.path(), &mut batch).expect("readable");
            batch.containers.iter().map(|container| container.lines.len()).sum::<usize>()
        };
        assert_eq!([lines(), lines()], [1, 0]);
        drop(writer);
        assert_eq!(lines(), 2);
    }
}
