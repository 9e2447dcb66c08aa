//! Copies in backups. A snapshot has a copy's whole directory, so the restored one knows which files are the project's,
//! and its next container gets the current version of those.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;
use warren_proto::v1;
use warren_spec::{Stack, files::COPY_ID_PREFIX};

use super::{CHECKOUTS, CopyFiles, CopyKey, DISPLACED, IndexedCopy, KEY, KeptCopies, WRITTEN};
use crate::files::{carry, checkout::Checkout, names};

/// How long a container that has ended may take to release its copy.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

/// A copy from a backup, before it takes its place.
pub(crate) struct RestoredCopy {
    key: CopyKey,
    directory: PathBuf,
    checkout: Checkout,
}

impl CopyKey {
    pub(crate) fn of(mount: &v1::BackupMount) -> Self {
        let replica = mount.replicas.first().cloned().unwrap_or_default();
        let stack: Stack = mount.stack.parse().unwrap_or_default();
        Self { service: stack.qualify(&replica.service), slot: replica.slot, source: mount.source.clone() }
    }
}

impl RestoredCopy {
    /// Moves the checkouts of a `saved` copy to a new directory.
    pub(crate) fn extract(saved: &Path, directory: PathBuf, key: CopyKey) -> io::Result<Self> {
        for name in names(&saved.join(CHECKOUTS)) {
            Checkout::extract(&saved.join(CHECKOUTS).join(&name), &directory.join(CHECKOUTS).join(&name))?;
        }
        let checkout = CopyFiles(directory.clone()).merge_unused()?;
        let checkout = checkout.ok_or_else(|| io::Error::other("the snapshot has no project files"))?;
        fs::write(directory.join(KEY), serde_json::to_vec(&key)?)?;
        fs::write(directory.join(WRITTEN), "")?;
        Ok(Self { key, directory, checkout })
    }
}

impl KeptCopies {
    /// Returns the directory of a copy, if that has been written to by now.
    pub(crate) fn written_directory(&self, key: &CopyKey) -> Option<PathBuf> {
        let (id, _) = self.with_key(key).into_iter().find(|(_, files)| files.lock().is_written())?;
        Some(self.directory.join(id))
    }

    /// Returns where a new copy will be.
    pub(crate) fn directory_for(&self, id: &str) -> io::Result<PathBuf> {
        if !id.starts_with(COPY_ID_PREFIX) || id.contains('/') {
            return Err(io::Error::other(format!("{id:?} is not the id of a copy")));
        }
        warren_durable::private_directory(&self.directory)?;
        Ok(self.directory.join(id))
    }

    pub(crate) fn await_unused(&self, key: &CopyKey) -> io::Result<()> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while self.index.lock().values().any(|copy| copy.key == *key && !copy.users.is_empty()) {
            if Instant::now() > deadline {
                return Err(io::Error::other("a container still mounts it: wait until it has stopped"));
            }
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// Puts a restored copy in place of its slot's. With `keeps_since`, it [rescues](carry::rescue) what that has.
    /// Returns the directory of displaced files, if there are new ones.
    pub(crate) fn install(
        &self,
        id: &str,
        restored: RestoredCopy,
        keeps_since: Option<SystemTime>,
    ) -> io::Result<Option<PathBuf>> {
        // There are two after a crash in this function.
        let formers = self.with_key(&restored.key);
        let displaced = restored.directory.join(DISPLACED);
        for (former, files) in &formers {
            if let Some((checkout, since)) = files.lock().merge_unused()?.zip(keeps_since) {
                carry::rescue(&checkout, &restored.checkout, since, &displaced.join(former))?;
            }
        }
        let has_displaced = displaced.exists();
        restored.checkout.tree.sync()?;

        let directory = self.directory_for(id)?;
        let displaced = directory.join(DISPLACED);
        fs::rename(&restored.directory, &directory)?;
        self.index.lock().insert(id.to_owned(), IndexedCopy::new(restored.key, CopyFiles(directory)));
        let formers: Vec<_> = formers.into_iter().map(|(former, _)| former).collect();
        for earlier in formers.iter().map(|former| self.directory.join(former).join(DISPLACED)) {
            for name in names(&earlier).filter(|name| !displaced.join(name).exists()) {
                fs::create_dir_all(&displaced)?;
                fs::rename(earlier.join(&name), displaced.join(&name))?;
            }
        }
        restored.checkout.tree.sync()?;
        self.discard(&formers);
        self.delete_discarded();
        Ok(has_displaced.then_some(displaced))
    }

    fn with_key(&self, key: &CopyKey) -> Vec<(String, Arc<Mutex<CopyFiles>>)> {
        let index = self.index.lock();
        let own = index.iter().filter(|(_, copy)| copy.key == *key && !copy.is_discarded);
        own.map(|(id, copy)| (id.clone(), Arc::clone(&copy.files))).collect()
    }
}
