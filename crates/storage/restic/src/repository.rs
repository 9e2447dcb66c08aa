//! The commands of restic, other than `backup`.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, de::DeserializeOwned};
use warren_proto::v1;

use crate::{
    access::Access,
    error::Error,
    process::{POLL, Process, ThreadSetup},
};

/// How long restic may make no progress: while it opens a repository, and while it transfers data.
pub(crate) const OPENING: Duration = Duration::from_secs(45);
pub(crate) const TRANSFERRING: Duration = Duration::from_secs(600);

/// A repository, which need not exist yet. All methods fail with the cause of restic's failure.
#[derive(Debug)]
pub struct Repository {
    pub(crate) access: Arc<Access>,
}

/// A snapshot in a repository.
#[derive(Debug, Deserialize)]
pub struct Snapshot {
    /// Its whole id.
    pub id: String,
    /// When restic began it.
    pub time: pbjson_types::Timestamp,
    #[serde(default)]
    tags: Vec<String>,
}

impl Snapshot {
    /// Whether it has this tag.
    #[must_use]
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own == tag)
    }

    /// Returns the value of its tag `NAME=VALUE`, or nothing.
    #[must_use]
    pub fn tag(&self, name: &str) -> &str {
        self.tags.iter().find_map(|tag| tag.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
    }
}

impl Repository {
    /// Checks the form of the credentials. restic keeps copies of metadata in `cache`.
    pub fn new(repository: v1::BackupRepository, cache: Option<&Path>) -> Result<Self, Error> {
        Ok(Self { access: Arc::new(Access::new(repository, cache)?) })
    }

    /// Returns its directory without links, if it is one of this machine.
    #[must_use]
    pub fn directory(&self) -> Option<PathBuf> {
        let url = &self.access.repository.url;
        Some(Path::new(url.strip_prefix("local:").unwrap_or(url)))
            .filter(|path| path.is_absolute())?
            .canonicalize()
            .ok()
    }

    /// Waits until its interrupted processes have ended.
    pub async fn settle(&self) {
        while Arc::strong_count(&self.access) > 1 {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Creates it.
    pub async fn init(&self) -> Result<(), Error> {
        self.run(&["init"], OPENING).await.map(drop)
    }

    /// Returns the id of the password's key. That writes a lock, and so proves that this machine can write.
    pub async fn key_id(&self) -> Result<String, Error> {
        #[derive(Deserialize)]
        struct Key {
            id: String,
            current: bool,
        }
        if self.version().await? < [0, 14] {
            return Err(Error::NotInstalled);
        }
        let keys: Vec<Key> = parse(&self.run(&["key", "list", "--json"], OPENING).await?)?;
        Ok(keys.into_iter().find(|key| key.current).ok_or(Error::WrongPassword)?.id)
    }

    /// Lets another password open it too.
    pub async fn add_key(&self, user: &str, password: &str) -> Result<(), Error> {
        let file = self.access.file("new-password", password)?;
        self.run(&["key", "add", "--user", user, "--new-password-file", &file], OPENING).await.map(drop)
    }

    /// Returns its snapshots, oldest first.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>, Error> {
        let listed = self.run(&["snapshots", "--json", "--no-lock"], OPENING).await?;
        let mut snapshots: Vec<Snapshot> = parse::<Option<_>>(&listed)?.unwrap_or_default();
        snapshots.sort_by_key(|snapshot| (snapshot.time.seconds, snapshot.time.nanos));
        Ok(snapshots)
    }

    /// Returns the content of a file in a snapshot.
    pub async fn dump(&self, snapshot: &str, path: &str) -> Result<Vec<u8>, Error> {
        self.run(&["dump", "--quiet", "--no-lock", "--", snapshot, &format!("/{path}")], TRANSFERRING).await
    }

    /// Restores a path of a snapshot to that path below `target`. It takes no lock, so that it also works with a
    /// repository that is full, read-only or locked.
    pub async fn restore(&self, snapshot: &str, path: &str, target: &Path) -> Result<(), Error> {
        self.restore_after(None, snapshot, path, target).await
    }

    /// Like [`Self::restore`], with a `setup` that runs before restic starts.
    pub async fn restore_after(
        &self,
        setup: Option<ThreadSetup>,
        snapshot: &str,
        path: &str,
        target: &Path,
    ) -> Result<(), Error> {
        let path = format!("/{path}");
        let target = target.to_string_lossy();
        let mut arguments = vec!["restore", "--quiet", "--no-lock", "--include", &path, "--target", &target];
        if self.version().await? >= [0, 15] {
            arguments.push("--sparse");
        }
        arguments.extend(["--", snapshot]);
        self.run_once(&arguments, TRANSFERRING, setup).await.map(drop)
    }

    /// Removes snapshots. Their data stays until [`Self::prune`].
    pub async fn forget(&self, snapshots: &[&str]) -> Result<(), Error> {
        /// Fits on a command line.
        const AT_ONCE: usize = 1000;
        for some in snapshots.chunks(AT_ONCE) {
            self.run(&[&["forget", "--quiet", "--"], some].concat(), TRANSFERRING).await?;
        }
        Ok(())
    }

    /// Deletes the data that no snapshot needs.
    pub async fn prune(&self) -> Result<(), Error> {
        self.run(&["prune", "--quiet"], TRANSFERRING).await.map(drop)
    }

    /// Verifies its structure, and a random share of its data.
    pub async fn check(&self, percent: u32) -> Result<(), Error> {
        let data = if percent < 100 { format!("--read-data-subset={percent}%") } else { "--read-data".to_owned() };
        self.run(&["check", "--quiet", &data], TRANSFERRING).await.map(drop)
    }

    /// Verifies that it has the files which its snapshots need, with their sizes. It reads none of the data.
    pub async fn check_structure(&self) -> Result<(), Error> {
        // The lock would exclude all other users. Without it, their pruning can look like damage.
        match self.run(&["check", "--quiet", "--with-cache", "--no-lock"], TRANSFERRING).await {
            Err(Error::Failed(_)) => self.run(&["check", "--quiet", "--with-cache"], TRANSFERRING).await.map(drop),
            outcome => outcome.map(drop),
        }
    }

    /// Like [`Self::check_structure`], but other snapshots may lack data that the index no longer lists.
    pub async fn check_snapshots(&self, snapshots: &[&str]) -> Result<(), Error> {
        match self.check_structure().await {
            // restic names the faults of its index and its files before those of snapshots. So the index is right, and
            // `stats` fails if these need what it lacks.
            Err(Error::Failed(first)) if first.starts_with("error for tree") => {
                let stats = ["stats", "--quiet", "--no-lock", "--mode", "raw-data", "--"];
                self.run(&[&stats, snapshots].concat(), TRANSFERRING).await.map(drop)
            }
            outcome => outcome,
        }
    }

    /// If an attempt meets a lock, repeats it without those that are 30 minutes old, or whose process on this machine has
    /// ended.
    pub(crate) async fn despite_stale_locks<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        match attempt().await {
            Err(Error::Locked(_)) => self.run_once(&["unlock"], OPENING, None).await?,
            outcome => return outcome,
        };
        attempt().await
    }

    /// Returns restic's major and minor version.
    async fn version(&self) -> Result<[u32; 2], Error> {
        let text = String::from_utf8_lossy(&self.run_once(&["version"], OPENING, None).await?).into_owned();
        let mut numbers = text.split([' ', '.']).skip(1).map_while(|number| number.parse().ok());
        numbers.next().zip(numbers.next()).map(Into::into).ok_or(Error::NotInstalled)
    }

    async fn run(&self, arguments: &[&str], patience: Duration) -> Result<Vec<u8>, Error> {
        self.despite_stale_locks(|| self.run_once(arguments, patience, None)).await
    }

    async fn run_once(
        &self,
        arguments: &[&str],
        patience: Duration,
        setup: Option<ThreadSetup>,
    ) -> Result<Vec<u8>, Error> {
        let mut command = self.access.command()?;
        command.args(arguments).stdin(Stdio::null());
        let mut process = Process::start(&self.access, command, setup).await?;
        process.wait(&[0], patience).await?;
        // In version 0.18, that is no reason for `forget` to fail.
        if process.complaints.iter().any(|line| line.contains("unable to remove")) {
            return Err(Error::of_output(&process.complaints));
        }
        Ok(process.output)
    }
}

/// Parses the last line of an output. Notices may precede it.
pub(crate) fn parse<T: DeserializeOwned>(output: &[u8]) -> Result<T, Error> {
    let last = output.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    serde_json::from_slice(last).map_err(|error| Error::Failed(format!("unexpected output: {error}")))
}
