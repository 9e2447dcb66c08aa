//! This node's work with the repository of backups (ADR 58).
//!
//! Each task has a thread and a runtime of its own, so it may block. It is cancelled when the manager ends its call.

mod changes;
mod overlay;
mod pause;
mod save;
mod view;

use std::{
    fs, io,
    path::{Component, Path, PathBuf},
    time::Duration,
};

use warren_proto::v1::{
    self, backup_task::Work, serve_transfer_request::Message as Answer, serve_transfer_response::Message as Order,
};
use warren_restic::Repository;
use warren_rollout::time::span;

pub(crate) use self::pause::{GUARD_COMMAND, guard, resume_abandoned};
use crate::{
    health::Checks,
    runtime::Containerd,
    tasks::Board,
    volumes::{self, Staging, TransferPipe, Volumes},
};

/// Below the agent's data directory.
pub(crate) const DIRECTORY: &str = "backup";

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Backups {
    /// For restic's cache, its mount points, and the list of paused containers.
    pub(crate) directory: PathBuf,
    pub(crate) volumes: Volumes,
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
    #[error("the snapshot has no directory {0}")]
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
    staging: Option<Staging>,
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
                let fetching =
                    self.fetch(remains.repository.insert(open()?), &task, volume, pipe, &mut remains.staging);
                ended.run_until_cancelled(fetching).await.ok_or(Error::Cancelled)??;
            }
            Some(Work::Excuse(task)) => {
                let _notice = self.checks.pauses.begin(task.stack.parse().unwrap_or_default());
                let _ = tokio::time::timeout(span(task.limit), await_consent(pipe, v1::VolumeCopy::default())).await;
            }
        }
        Ok(Answer::Done(v1::TransferSummary::default()))
    }

    /// Downloads a volume's content while containers go on with the old one, and then exchanges the two.
    async fn fetch(
        &self,
        repository: &Repository,
        task: &v1::FetchTask,
        volume: &str,
        pipe: &mut TransferPipe,
        staging: &mut Option<Staging>,
    ) -> Result<(), Error> {
        let shared = self.volumes.reserve(volume, false)?;
        let path = shared.path();
        await_consent(pipe, volumes::inspect(&path)?).await?;

        let staging = staging.insert(Staging::new(&path)?);
        fs::create_dir(staging.scratch())?;
        let target = staging.scratch().canonicalize()?;
        let restored = below(&target, &task.path)?;
        repository.restore(&task.snapshot, &task.path, &target).await?;
        // Any node can write a snapshot, and a link in it must not lead to this node's own files.
        if !restored.is_dir() || restored.canonicalize()? != restored {
            return Err(Error::NotInSnapshot(task.path.clone()));
        }
        staging.sync()?;
        await_consent(pipe, v1::VolumeCopy::default()).await?;

        drop(shared);
        let _exclusive = self.volumes.reserve(volume, true)?;
        if !task.force && volumes::inspect(&path)?.has_files {
            return Err(Error::NotEmpty);
        }
        if task.confirms {
            await_consent(pipe, v1::VolumeCopy::default()).await?;
        }
        Ok(staging.replace(|content| fs::rename(&restored, content))?)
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
