//! `restic backup`, in two steps: opening a repository takes most of a second, for which no container need be paused.
//!
//! restic reads its list of exclusions after it has opened the repository, and before it reads any file. So a list that
//! does not end holds it there.

use std::{
    io::{self, PipeWriter, Write as _},
    path::{Path, PathBuf},
};

use serde::Deserialize;

use crate::{
    error::Error,
    process::{MAX_LINES, POLL, Process, ThreadSetup},
    repository::{OPENING, Repository, TRANSFERRING, parse},
};

/// The exit code for a snapshot that lacks some files.
const INCOMPLETE: i32 = 3;

/// What to back up.
pub struct BackupOptions<'a> {
    /// What becomes the root of the snapshot.
    pub root: &'a Path,
    /// Paths below it.
    pub paths: Vec<&'a str>,
    /// Only files that have changed since the last snapshot with this hostname and these paths are read.
    pub hostname: &'a str,
    /// The snapshot's tags.
    pub tags: &'a [String],
    /// Runs before restic starts.
    pub setup: Option<ThreadSetup>,
}

/// A restic that has opened its repository, and has not read any file yet.
#[derive(Debug)]
pub struct PendingBackup {
    process: Process,
    exclusions: PipeWriter,
}

/// A new snapshot.
#[derive(Debug, Deserialize)]
pub struct Summary {
    /// Its id, or a prefix of that.
    pub snapshot_id: String,
    /// Size of its files.
    pub total_bytes_processed: u64,
    /// Bytes that were new to the repository, before compression.
    pub data_added: u64,
    /// The files that it lacks: they could not be read, or were deleted meanwhile.
    #[serde(skip)]
    pub unread: Vec<PathBuf>,
}

impl Repository {
    /// Starts a backup, and returns when restic is about to read the files.
    pub async fn prepare_backup(&self, options: &BackupOptions<'_>) -> Result<PendingBackup, Error> {
        self.despite_stale_locks(|| self.try_prepare_backup(options)).await
    }

    async fn try_prepare_backup(&self, options: &BackupOptions<'_>) -> Result<PendingBackup, Error> {
        let (stdin, mut exclusions) = io::pipe()?;
        // Once this is read, restic has arrived.
        exclusions.write_all(b"\n")?;
        let mut command = self.access.command()?;
        command
            .args(["backup", "--json", "--quiet", "--exclude-file", "/dev/stdin"])
            .args(["--host", options.hostname, "--tag", &options.tags.join(","), "--"])
            .args(&options.paths)
            .current_dir(options.root)
            .stdin(stdin);
        let mut process = Process::start(&self.access, command, options.setup.clone()).await?;

        let arrival = async {
            while rustix::io::ioctl_fionread(&exclusions).is_ok_and(|unread| unread > 0) {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::select! {
            Err(error) = process.wait(&[], OPENING) => Err(error),
            () = arrival => Ok(PendingBackup { process, exclusions }),
        }
    }
}

impl PendingBackup {
    /// Lets restic read the files, and returns the snapshot.
    pub async fn run(self) -> Result<Summary, Error> {
        #[derive(Deserialize)]
        struct FileError {
            item: PathBuf,
            during: String,
        }
        let Self { mut process, exclusions } = self;
        drop(exclusions);
        let status = process.wait(&[0, INCOMPLETE], TRANSFERRING).await?;

        let errors = process.complaints.iter().filter_map(|line| serde_json::from_str::<FileError>(line).ok());
        // The scan only estimates the size.
        let unread: Vec<_> = errors.filter(|error| error.during != "scan").map(|error| error.item).collect();
        if !status.success() && (unread.is_empty() || process.complaints.len() == MAX_LINES) {
            return Err(Error::of_output(&process.complaints));
        }
        Ok(Summary { unread, ..parse(&process.output)? })
    }
}
