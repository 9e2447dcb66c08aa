//! The writable copies of project files. Each belongs to a slot, and once written to, stays until the managers delete it.
//!
//! A copy has one checkout, which the slot's containers share, and more only while different versions of the files are
//! in use. See ADR 50. All functions block.

pub(super) mod restore;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_spec::files::COPY_ID_PREFIX;

use super::{
    carry,
    checkout::{Checkout, Fingerprint},
    delete, kinds, names,
};
use crate::volumes::{STAGING_PREFIX, delete_abandoned};

// In a copy's directory.
const KEY: &str = "key.json";
const CHECKOUTS: &str = "checkouts";
const FILLING: &str = "filling.json";
const DISPLACED: &str = "displaced";
/// Has the path of a directory in its last container.
const TARGET: &str = "target";
/// Exists once a container has written to the copy.
const WRITTEN: &str = "written";

/// Whose copy it is. With names, so that it outlives `compose down`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyKey {
    /// Qualified with its stack.
    pub(crate) service: String,
    pub(crate) slot: u32,
    /// Path in the project.
    pub(crate) source: String,
}

/// What a container wants of a copy.
#[derive(Debug)]
pub(crate) struct CopyRequest {
    pub(crate) container: String,
    pub(crate) key: CopyKey,
    /// Path in the container.
    pub(crate) target: String,
    /// Id of another service's copy, to take over unless the slot has its own.
    pub(crate) inherited: Option<String>,
    pub(crate) digest: String,
    pub(crate) owner: (u32, u32),
    /// Of the container's other mounts, from the top of the copy.
    pub(crate) mount_points: BTreeSet<PathBuf>,
}

/// A copy that a container has written to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WrittenCopy {
    pub(crate) id: String,
    pub(crate) key: CopyKey,
    pub(crate) is_file: bool,
    pub(crate) has_database: bool,
}

/// How far the volume that takes a copy's place has got its files.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Filling {
    volume: PathBuf,
    given: HashSet<Fingerprint>,
    /// Not while a container can add files to the copy.
    is_done: bool,
}

/// The node's writable copies. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct KeptCopies {
    directory: PathBuf,
    index: Arc<Mutex<BTreeMap<String, IndexedCopy>>>,
}

#[derive(Debug)]
struct IndexedCopy {
    key: CopyKey,
    /// Containers that have it, or are about to.
    users: BTreeSet<String>,
    is_discarded: bool,
    /// Locked while its files are read or changed.
    files: Arc<Mutex<CopyFiles>>,
}

/// The directory of one copy.
#[derive(Debug)]
struct CopyFiles(PathBuf);

// === impl KeptCopies ===

impl KeptCopies {
    /// Opens the copies below a directory, and releases those of containers that do not exist.
    pub(super) fn open(directory: PathBuf, exists: impl Fn(&str) -> bool) -> Self {
        let copies = Self { directory, index: Arc::default() };
        delete_abandoned(&copies.directory);
        for id in names(&copies.directory).filter(|name| !name.starts_with(STAGING_PREFIX)) {
            match IndexedCopy::load(copies.directory.join(&id)) {
                Ok(copy) => drop(copies.index.lock().insert(id, copy)),
                Err(error) => {
                    tracing::warn!(copy = id, %error, "cannot read a copy of project files; leaving it alone")
                }
            }
        }
        let users: BTreeSet<_> = copies.index.lock().values().flat_map(|copy| copy.users.clone()).collect();
        users.iter().filter(|user| !exists(user)).for_each(|gone| copies.release(gone));
        copies
    }

    /// Returns the path that a container mounts, until [`Self::release`]. `blob` has the request's digest.
    pub(super) fn acquire(&self, request: &CopyRequest, blob: &Path) -> io::Result<PathBuf> {
        warren_durable::private_directory(&self.directory)?;
        let files = {
            let mut index = self.index.lock();
            let usable = || index.iter().filter(|(_, copy)| !copy.is_discarded);
            let own = usable().find(|(_, copy)| copy.key == request.key);
            let found = own.or_else(|| usable().find(|(id, _)| Some(*id) == request.inherited.as_ref()));
            let id =
                found.map_or_else(|| format!("{COPY_ID_PREFIX}{:032x}", rand::random::<u128>()), |(id, _)| id.clone());
            let directory = self.directory.join(&id);
            let copy = index.entry(id).or_insert_with(|| IndexedCopy::new(request.key.clone(), CopyFiles(directory)));
            copy.key.clone_from(&request.key);
            copy.users.insert(request.container.clone());
            Arc::clone(&copy.files)
        };
        files.lock().acquire(request, blob)
    }

    /// Returns those of a container's copies that have been written to.
    pub(crate) fn written(&self, container: &str) -> Vec<WrittenCopy> {
        let written = self.used_by(container).into_iter().filter(|(_, _, files)| files.lock().is_written());
        written.map(|(id, key, files)| files.lock().describe(id, key)).collect()
    }

    /// Returns the copies that are known to have been written to. Does not wait for those that are being changed.
    pub(crate) fn inventory(&self) -> Vec<v1::StoredCopy> {
        let index = self.index.lock();
        let written =
            index.iter().filter(|(id, copy)| !copy.is_discarded && self.directory.join(id).join(WRITTEN).exists());
        let describe = |(id, copy): (&String, &IndexedCopy)| {
            let CopyKey { service, slot, source } = copy.key.clone();
            let target = fs::read_to_string(self.directory.join(id).join(TARGET)).unwrap_or_default();
            v1::StoredCopy { id: id.clone(), service, slot, source, target }
        };
        written.map(describe).collect()
    }

    /// Passes on the writes of a container that has no process any more, and deletes the copies that have none.
    pub(super) fn release(&self, container: &str) {
        for (id, _, files) in self.used_by(container) {
            let files = files.lock();
            let is_written = files.is_written();
            if let Err(error) = files.release(container) {
                tracing::warn!(container, %error, "cannot pass on writes to project files; the next start tries again");
            }
            if let Some(copy) = self.index.lock().get_mut(&id) {
                copy.users.remove(container);
                copy.is_discarded |= copy.users.is_empty() && !is_written;
            }
        }
        self.delete_discarded();
    }

    /// Gives a volume the files of the copy whose place it takes, unless it has got them before.
    pub(crate) fn fill_volume(&self, id: &str, volume: &Path) -> io::Result<()> {
        let files = self.index.lock().get(id).filter(|copy| !copy.is_discarded).map(|copy| Arc::clone(&copy.files));
        files.map_or(Ok(()), |files| files.lock().fill_volume(volume))
    }

    /// Keeps new containers from these copies, and marks them for [`Self::delete_discarded`]. Does not block.
    pub(crate) fn discard(&self, ids: &[String]) {
        self.index.lock().iter_mut().for_each(|(id, copy)| copy.is_discarded |= ids.contains(id));
    }

    pub(crate) fn delete_discarded(&self) {
        let unused: Vec<_> =
            self.index.lock().extract_if(.., |_, copy| copy.is_discarded && copy.users.is_empty()).collect();
        for (id, copy) in unused {
            if let Err(error) = copy.files.lock().delete() {
                tracing::warn!(copy = id, %error, "project files could not be deleted");
            }
        }
    }

    fn used_by(&self, container: &str) -> Vec<(String, CopyKey, Arc<Mutex<CopyFiles>>)> {
        let index = self.index.lock();
        let own = index.iter().filter(|(_, copy)| copy.users.contains(container));
        own.map(|(id, copy)| (id.clone(), copy.key.clone(), Arc::clone(&copy.files))).collect()
    }
}

// === impl IndexedCopy ===

impl IndexedCopy {
    fn new(key: CopyKey, files: CopyFiles) -> Self {
        Self { key, users: BTreeSet::new(), is_discarded: false, files: Arc::new(Mutex::new(files)) }
    }

    fn load(directory: PathBuf) -> io::Result<Self> {
        let key = serde_json::from_slice(&fs::read(directory.join(KEY))?)?;
        let files = CopyFiles(directory);
        let users = files.checkouts()?.iter().flat_map(Checkout::users).collect();
        Ok(Self { users, ..Self::new(key, files) })
    }
}

// === impl CopyFiles ===

impl CopyFiles {
    /// Returns its checkouts, oldest first, and deletes unfinished ones.
    fn checkouts(&self) -> io::Result<Vec<Checkout>> {
        let mut all = Vec::new();
        for directory in names(&self.0.join(CHECKOUTS)).map(|name| self.0.join(CHECKOUTS).join(name)) {
            match Checkout::load(directory.clone())? {
                Some(checkout) => all.push(checkout),
                None => delete(&directory),
            }
        }
        all.sort_by_key(|checkout| checkout.record.sequence);
        Ok(all)
    }

    fn acquire(&self, request: &CopyRequest, blob: &Path) -> io::Result<PathBuf> {
        let key = serde_json::to_vec(&request.key)?;
        if !fs::read(self.0.join(KEY)).is_ok_and(|stored| stored == key) {
            fs::create_dir_all(&self.0)?;
            warren_durable::replace(&self.0.join(KEY), &key)?;
        }
        let mut all = self.checkouts()?;
        let fits = |checkout: &Checkout| {
            checkout.record.digest == request.digest
                && checkout.record.owner == request.owner
                && (checkout.users().any(|user| user == request.container) || !checkout.has_process_files())
        };
        let mut checkout = match all.iter().rposition(fits) {
            Some(fitting) => all.swap_remove(fitting),
            None => self.check_out(all, request, blob)?,
        };
        if !checkout.record.mount_points.is_superset(&request.mount_points) {
            checkout.record.mount_points.extend(request.mount_points.iter().cloned());
            checkout.save()?;
        }
        let target = self.0.join(TARGET);
        if checkout.content().is_dir() && !fs::read_to_string(&target).is_ok_and(|stored| stored == request.target) {
            warren_durable::replace(&target, request.target.as_bytes())?;
        }
        // After a rollback, the copy gets files that the volume in its place does not have yet.
        if let Some(filled) = self.filling()?.filter(|filling| filling.is_done) {
            self.save_filling(&Filling { is_done: false, ..filled })?;
        }
        checkout.add_user(&request.container)?;
        self.merge_unused()?;
        Ok(checkout.content())
    }

    /// Makes a checkout of another version, with the writes in the latest of the `earlier` ones.
    fn check_out(&self, mut earlier: Vec<Checkout>, request: &CopyRequest, blob: &Path) -> io::Result<Checkout> {
        let directory = self.0.join(CHECKOUTS).join(format!("{:016x}", rand::random::<u64>()));
        let mut new = Checkout::unpack(directory, blob, &request.digest, request.owner)?;
        if let Some(mut latest) = earlier.pop() {
            if earlier.is_empty() {
                latest.record.shared.clear();
            }
            new.record.sequence = latest.record.sequence + 1;
            carry::fork(&mut latest, &mut new)?;
            latest.save()?;
        }
        new.tree.sync()?;
        new.save()?;
        Ok(new)
    }

    fn release(&self, container: &str) -> io::Result<()> {
        self.checkouts()?.iter().try_for_each(|checkout| checkout.remove_user(container))?;
        self.merge_unused()?;
        self.filling()?.filter(|begun| begun.volume.exists()).map_or(Ok(()), |begun| self.fill_volume(&begun.volume))
    }

    /// Merges the checkouts without containers into the latest one in use, or else the latest, and returns that one.
    fn merge_unused(&self) -> io::Result<Option<Checkout>> {
        let (mut used, mut unused): (Vec<_>, Vec<_>) = self.checkouts()?.into_iter().partition(Checkout::is_used);
        let Some(heir) = used.pop().or_else(|| unused.pop()) else { return Ok(None) };
        for ended in unused {
            carry::merge(&ended, &heir, &self.0.join(DISPLACED))?;
            ended.delete()?;
        }
        Ok(Some(heir))
    }

    /// Whether a container has ever written to it. If that cannot be told, it counts as written, and so is kept.
    fn is_written(&self) -> bool {
        let look = || -> io::Result<bool> {
            for checkout in self.checkouts()? {
                if checkout.has_writes(&checkout.tree.list()?) {
                    return fs::write(self.0.join(WRITTEN), "").map(|()| true);
                }
            }
            Ok(false)
        };
        self.0.join(WRITTEN).exists() || self.0.join(DISPLACED).exists() || look().unwrap_or(true)
    }

    fn describe(&self, id: String, key: CopyKey) -> WrittenCopy {
        let checkouts = self.checkouts().unwrap_or_default();
        let has_database = checkouts.iter().any(|checkout| {
            checkout.tree.list().unwrap_or_default().iter().any(|(path, found)| {
                let named = if path.as_os_str().is_empty() { Path::new(&key.source) } else { path };
                kinds::is_of_a_database(named) && checkout.is_written(path, found)
            })
        });
        WrittenCopy {
            id,
            key,
            is_file: checkouts.last().is_some_and(|latest| latest.content().is_file()),
            has_database,
        }
    }

    fn filling(&self) -> io::Result<Option<Filling>> {
        match fs::read(self.0.join(FILLING)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
        }
    }

    fn fill_volume(&self, volume: &Path) -> io::Result<()> {
        let Filling { mut given, is_done, .. } =
            self.filling()?.filter(|begun| begun.volume == volume).unwrap_or_default();
        if is_done {
            return Ok(());
        }
        let Some(checkout) = self.merge_unused()? else { return Ok(()) };
        carry::fill(&checkout, volume, &mut given)?;
        self.save_filling(&Filling { volume: volume.to_owned(), given, is_done: !checkout.is_used() })
    }

    fn save_filling(&self, filling: &Filling) -> io::Result<()> {
        warren_durable::replace(&self.0.join(FILLING), &serde_json::to_vec(filling)?)
    }

    fn delete(&self) -> io::Result<()> {
        self.checkouts()?.into_iter().try_for_each(Checkout::delete)?;
        delete(&self.0);
        Ok(())
    }
}
