//! This node's work with the repository of backups (ADR 58).
//!
//! Each task has a thread and a runtime of its own, so it may block. It is cancelled when the manager ends its call.

mod changes;
mod fetch;
mod host_path;
mod overlay;
mod pause;
mod save;
mod view;

use std::{
    io,
    path::{Component, Path, PathBuf},
    time::Duration,
};

use warren_proto::v1::{
    self, backup_task::Work, serve_transfer_request::Message as Answer, serve_transfer_response::Message as Order,
};
use warren_restic::Repository;
use warren_rollout::time::span;

use self::fetch::{Downloads, Fetcher};
pub(crate) use self::pause::{GUARD_COMMAND, guard, resume_abandoned};
use crate::{
    files::KeptCopies,
    health::Checks,
    runtime::Containerd,
    tasks::Board,
    volumes::{TransferPipe, Volumes},
};

/// Below the agent's data directory.
pub(crate) const DIRECTORY: &str = "backup";

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Backups {
    /// For restic's cache, its mount points, and the list of paused containers.
    pub(crate) directory: PathBuf,
    pub(crate) volumes: Volumes,
    pub(crate) copies: KeptCopies,
    pub(crate) board: Board,
    pub(crate) containerd: Containerd,
    pub(crate) checks: Checks,
}

/// Why a task has failed.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Restic(#[from] warren_restic::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the backup command of {service} failed: {why}")]
    Command { service: String, why: String },
    #[error(
        "its changes were not saved within a pause of {0:?}: if the repository answers, raise backup.maxPause or use a backup.command"
    )]
    PauseTooLong(Duration),
    #[error("its containers kept starting or ending, so they could not be paused")]
    Restless,
    #[error("cannot read {}", .0.display())]
    Unreadable(PathBuf),
    #[error("the snapshot lacks {0}")]
    NotInSnapshot(String),
    #[error("it is no longer empty: use --force to replace its content")]
    NotEmpty,
    #[error("the manager has ended the task")]
    Cancelled,
}

/// What outlasts a task's answer.
#[derive(Default)]
struct TaskRemains {
    repository: Option<Repository>,
    downloads: Downloads,
}

impl Backups {
    /// Does a task, and sends its result. Blocks.
    pub(crate) fn perform(&self, task: v1::BackupTask, volume: &str, mut pipe: TransferPipe) {
        let answers = pipe.answers.clone();
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return drop(answers.blocking_send(Answer::Failed(error.to_string()))),
        };
        let mut remains = TaskRemains::default();
        runtime.block_on(async {
            let outcome = self.work(task, volume, &mut pipe, &mut remains).await;
            // An interrupted restic still has its lock, and may write to the staging directory.
            if let Some(repository) = &remains.repository {
                repository.settle().await;
            }
            let _ = answers.send(outcome.unwrap_or_else(|error| Answer::Failed(error.to_string()))).await;
        });
    }

    /// Creates its directory, and returns that without links.
    fn root(&self) -> io::Result<PathBuf> {
        warren_durable::private_directory(&self.directory)?;
        self.directory.canonicalize()
    }

    async fn work(
        &self,
        task: v1::BackupTask,
        volume: &str,
        pipe: &mut TransferPipe,
        remains: &mut TaskRemains,
    ) -> Result<Answer, Error> {
        let open = || Repository::new(task.repository.unwrap_or_default(), Some(&self.directory.join("cache")));
        match task.work {
            None => drop(remains.repository.insert(open()?).key_id().await?),
            Some(Work::Save(task)) => {
                return Ok(Answer::Saved(save::run(self, remains.repository.insert(open()?), &task, pipe).await));
            }
            Some(Work::Fetch(task)) => {
                let ended = pipe.ended.clone();
                let repository = remains.repository.insert(open()?);
                let fetching =
                    Fetcher { backups: self, repository, task: &task, pipe }.run(volume, &mut remains.downloads);
                return ended.run_until_cancelled(fetching).await.ok_or(Error::Cancelled)?.map(Answer::Done);
            }
            Some(Work::Excuse(task)) => {
                let _notice = self.checks.pauses.begin(task.stack.parse().unwrap_or_default());
                let _ = tokio::time::timeout(span(task.limit), await_consent(pipe, v1::VolumeCopy::default())).await;
            }
        }
        Ok(Answer::Done(v1::TransferSummary::default()))
    }
}

/// Tells the manager that the next step can begin, and waits until it agrees.
async fn await_consent(pipe: &mut TransferPipe, copy: v1::VolumeCopy) -> Result<(), Error> {
    pipe.answers.send(Answer::Ready(copy)).await.map_err(|_| Error::Cancelled)?;
    match pipe.orders.recv().await {
        Some(Order::Proceed(true)) => Ok(()),
        _ => Err(Error::Cancelled),
    }
}

/// Joins a directory and a path of a snapshot, which must not lead out of it.
fn below(directory: &Path, path: &str) -> io::Result<PathBuf> {
    let is_plain = Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
    if is_plain {
        Ok(directory.join(path))
    } else {
        Err(io::Error::other(format!("{path:?} is not a path of a volume")))
    }
}
