//! Downloads content while containers go on with the old one, and then exchanges the two. Any node can write a
//! snapshot, so no link in one is followed.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::UNIX_EPOCH,
};

use rustix::fs::OFlags;
use warren_proto::v1;
use warren_restic::{Repository, ThreadSetup};
use warren_rollout::time::unix;

use super::{
    Backups, Error, await_consent, below,
    host_path::{HostPath, HostStaging},
    view,
};
use crate::{
    disk::open_plainly,
    files::{CopyKey, RestoredCopy},
    volumes::{self, Staging, TransferPipe},
};

pub(super) struct Fetcher<'a> {
    pub(super) backups: &'a Backups,
    pub(super) repository: &'a Repository,
    pub(super) task: &'a v1::FetchTask,
    pub(super) pipe: &'a mut TransferPipe,
}

/// Directories that must outlast restic.
#[derive(Default)]
pub(super) struct Downloads {
    own: Option<Staging>,
    of_host: Option<HostStaging>,
}

impl Fetcher<'_> {
    pub(super) async fn run(mut self, volume: &str, downloads: &mut Downloads) -> Result<v1::TransferSummary, Error> {
        let displaced = match &self.task.mount {
            None => self.volume(volume, &mut downloads.own).await.map(|()| None)?,
            Some(mount) if mount.host_path => self.host_path(mount, &mut downloads.of_host).await?,
            Some(mount) => self.copy(mount, &mut downloads.own).await?,
        };
        Ok(v1::TransferSummary { warnings: Vec::from_iter(displaced.map(|path| path.display().to_string())), bytes: 0 })
    }

    async fn volume(&mut self, id: &str, staging: &mut Option<Staging>) -> Result<(), Error> {
        let shared = self.backups.volumes.reserve(id, false)?;
        let path = shared.path();
        await_consent(self.pipe, volumes::inspect(&path)?).await?;

        let staging = staging.insert(Staging::new(&path)?);
        let restored = self.download_directory(staging).await?;
        await_consent(self.pipe, v1::VolumeCopy::default()).await?;

        drop(shared);
        let _exclusive = self.backups.volumes.reserve(id, true)?;
        self.confirm(volumes::inspect(&path)?.has_files).await?;
        Ok(staging.replace(|content| fs::rename(&restored, content))?)
    }

    /// Returns where the files are that had to make way.
    async fn copy(&mut self, mount: &v1::BackupMount, staging: &mut Option<Staging>) -> Result<Option<PathBuf>, Error> {
        let copies = &self.backups.copies;
        let key = CopyKey::of(mount);
        await_consent(self.pipe, v1::VolumeCopy::default()).await?;

        let staging = staging.insert(Staging::new(&copies.directory_for(&mount.copy_id)?)?);
        let saved = self.download_directory(staging).await?;
        let restored = RestoredCopy::extract(&saved, staging.scratch().with_file_name("copy"), key.clone())?;
        await_consent(self.pipe, v1::VolumeCopy::default()).await?;

        copies.await_unused(&key)?;
        self.confirm(false).await?;
        let keeps_since = self.task.keeps_since.map(|time| UNIX_EPOCH + unix(Some(time)));
        Ok(copies.install(&mount.copy_id, restored, keeps_since)?)
    }

    async fn host_path(
        &mut self,
        mount: &v1::BackupMount,
        staging: &mut Option<HostStaging>,
    ) -> Result<Option<PathBuf>, Error> {
        let root = self.backups.root()?;
        let check = || HostPath::check(&mount.source, &self.backups.volumes.policy, &root, self.repository);
        let path = check()?;
        let keeps = self.task.keeps_since.is_some() && path.is_near(&root)?;
        let needs_force = !keeps || self.task.may_be_intact;
        await_consent(self.pipe, v1::VolumeCopy { has_files: needs_force && path.has_files()?, ..Default::default() })
            .await?;

        let directory = staging.insert(path.stage(&root)?).path.clone();
        let restored = self.download(&directory).await?;
        await_consent(self.pipe, v1::VolumeCopy::default()).await?;

        // The download may have taken hours.
        let path = check()?;
        path.check_kind(&restored)?;
        let has_files = path.has_files()?;
        self.confirm(needs_force && has_files).await?;
        // One for all attempts, since an interrupted one has told nobody.
        let all_displaced = below(&root.join("displaced"), &self.task.path)?;
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        let displaced = (keeps && has_files).then(|| all_displaced.join(now.to_string()));
        if displaced.is_some() {
            fs::create_dir_all(&all_displaced)?;
        }
        path.replace(&restored, staging.take().ok_or(Error::Cancelled)?, displaced.as_deref())?;
        Ok(Some(all_displaced).filter(|directory| keeps && directory.exists()))
    }

    async fn download_directory(&self, staging: &Staging) -> Result<PathBuf, Error> {
        fs::create_dir(staging.scratch())?;
        let restored = self.download(&staging.scratch().canonicalize()?).await?;
        if restored.is_dir() { Ok(restored) } else { Err(Error::NotInSnapshot(self.task.path.clone())) }
    }

    /// Returns the path of the content, which is a file or a directory, and on disk.
    async fn download(&self, directory: &Path) -> Result<PathBuf, Error> {
        let restored = below(directory, &self.task.path)?;
        // Open from the start, so that `syncfs` reports all failed writes.
        let file_system = open_plainly(directory, OFlags::DIRECTORY)?;
        let target = self.backups.root()?.join("download");
        let view = (directory.to_owned(), target.clone());
        let setup: ThreadSetup = Arc::new(move || view::enter_writable(&view.0, &view.1));
        self.repository.restore_after(Some(setup), &self.task.snapshot, &self.task.path, &target).await?;

        let found = open_plainly(&restored, OFlags::PATH).and_then(|file| file.metadata());
        if !found.is_ok_and(|found| found.is_dir() || found.is_file()) {
            return Err(Error::NotInSnapshot(self.task.path.clone()));
        }
        rustix::fs::syncfs(file_system).map_err(io::Error::from)?;
        Ok(restored)
    }

    /// Waits for the leader's decision, unless the exchange would replace files that it must not.
    async fn confirm(&mut self, has_files: bool) -> Result<(), Error> {
        if has_files && !self.task.force {
            return Err(Error::NotEmpty);
        }
        await_consent(self.pipe, v1::VolumeCopy::default()).await?;
        Ok(())
    }
}
