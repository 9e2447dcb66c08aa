//! One unpacked version of project files that containers can write to, with what is needed to tell their writes.

use std::{
    collections::{BTreeSet, HashMap},
    fs::{self, File, Metadata},
    io,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use warren_spec::files::ROOT;

use super::{
    kinds, names,
    tree::{Listing, Tree},
};
use crate::{
    archive::unpack_project_files,
    disk::{self, open_plainly},
};

/// Written last: a checkout without it is unfinished, or is being deleted.
const RECORD: &str = "record.json";
/// Directory with an empty file for each container that mounts the checkout.
const USERS: &str = "users";

/// A short hash. Records have no paths of containers' files, which need not be UTF-8.
pub(super) type Fingerprint = u64;

#[derive(Debug)]
pub(super) struct Checkout {
    directory: PathBuf,
    pub(super) tree: Tree,
    pub(super) record: CheckoutRecord,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CheckoutRecord {
    pub(super) digest: String,
    /// User and group.
    pub(super) owner: (u32, u32),
    /// Orders the checkouts of a copy.
    pub(super) sequence: u64,
    /// Where containers have other mounts inside it. The runtime creates these, and to remove one would unmount it.
    pub(super) mount_points: BTreeSet<PathBuf>,
    /// The project's files, by path.
    originals: HashMap<Fingerprint, Original>,
    /// The [`identity`] of each file that it had in common with another checkout when one was made from the other,
    /// with its [`stamp`] at that time.
    pub(super) shared: HashMap<Fingerprint, Fingerprint>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Original {
    /// Of its type, mode and content.
    version: Fingerprint,
    /// Of its size and time when it was unpacked.
    stamp: Fingerprint,
}

fn fingerprint(parts: &[&[u8]]) -> Fingerprint {
    let digest = parts.iter().fold(Sha256::new(), |hash, part| hash.chain_update(part)).finalize();
    digest.iter().take(8).fold(0, |number, byte| number << 8 | Fingerprint::from(*byte))
}

pub(super) fn key(path: &Path) -> Fingerprint {
    fingerprint(&[path.as_os_str().as_bytes()])
}

pub(super) fn stamp(found: &Metadata) -> Fingerprint {
    fingerprint(&[&found.len().to_le_bytes(), &found.mtime().to_le_bytes(), &found.mtime_nsec().to_le_bytes()])
}

/// Identifies a file at a path, whatever is written into it. Directories cannot be linked, so all are the same.
pub(super) fn identity(path: &Path, found: &Metadata) -> Fingerprint {
    if found.is_dir() {
        return key(path);
    }
    // A new file may get the inode of a deleted one.
    let born = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    fingerprint(&[path.as_os_str().as_bytes(), &found.ino().to_le_bytes(), &born.as_nanos().to_le_bytes()])
}

impl Original {
    /// Reads a file that no container has had yet.
    fn read(path: &Path, found: &Metadata) -> io::Result<Self> {
        let content = match found.file_type() {
            kind if kind.is_file() => warren_image::digest_of(File::open(path)?)?.into(),
            kind if kind.is_symlink() => fs::read_link(path)?.into_os_string(),
            _ => Default::default(),
        };
        Ok(Self { version: fingerprint(&[&found.mode().to_le_bytes(), content.as_bytes()]), stamp: stamp(found) })
    }
}

impl Checkout {
    /// Unpacks a blob into a new directory. The checkout counts once it is saved.
    pub(super) fn unpack(directory: PathBuf, blob: &Path, digest: &str, owner: (u32, u32)) -> io::Result<Self> {
        fs::create_dir_all(directory.join(USERS))?;
        let content = unpack_project_files(File::open(blob)?, &directory, owner)?;
        let tree = Tree::at(&content)?;
        let mut originals = HashMap::new();
        for (path, found) in tree.list()? {
            let whole: PathBuf = content.iter().chain(&path).collect();
            originals.insert(key(&path), Original::read(&whole, &found)?);
        }
        let (mount_points, shared) = Default::default();
        let record = CheckoutRecord { digest: digest.to_owned(), owner, sequence: 0, mount_points, originals, shared };
        Ok(Self { directory, tree, record })
    }

    /// Returns the checkout in a directory; `None` if it is unfinished.
    pub(super) fn load(directory: PathBuf) -> io::Result<Option<Self>> {
        let record = match fs::read(directory.join(RECORD)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => serde_json::from_slice(&bytes?)?,
        };
        Ok(Some(Self { tree: Tree::at(&directory.join(ROOT))?, directory, record }))
    }

    /// Moves a checkout out of a snapshot, without its containers. Leaves an unfinished one, and any link in its place.
    pub(super) fn extract(saved: &Path, directory: &Path) -> io::Result<()> {
        let found = |name| open_plainly(&saved.join(name), OFlags::PATH).and_then(|file| file.metadata());
        if found(RECORD).is_ok_and(|record| record.is_file())
            && found(ROOT).is_ok_and(|root| root.is_dir() || root.is_file())
        {
            fs::create_dir_all(directory.join(USERS))?;
            [ROOT, RECORD].iter().try_for_each(|name| fs::rename(saved.join(name), directory.join(name)))?;
        }
        Ok(())
    }

    pub(super) fn save(&self) -> io::Result<()> {
        warren_durable::replace(&self.directory.join(RECORD), &serde_json::to_vec(&self.record)?)
    }

    /// Deletes it. The record goes first, so that after a crash no missing file is taken for a container's deletion.
    pub(super) fn delete(self) -> io::Result<()> {
        fs::remove_file(self.directory.join(RECORD))?;
        File::open(&self.directory)?.sync_all()?;
        super::delete(&self.directory);
        Ok(())
    }

    /// Returns the path that containers mount.
    pub(super) fn content(&self) -> PathBuf {
        self.directory.join(ROOT)
    }

    pub(super) fn users(&self) -> impl Iterator<Item = String> + use<> {
        names(&self.directory.join(USERS))
    }

    pub(super) fn is_used(&self) -> bool {
        self.users().next().is_some()
    }

    pub(super) fn add_user(&self, container: &str) -> io::Result<()> {
        fs::write(self.directory.join(USERS).join(container), "")
    }

    pub(super) fn remove_user(&self, container: &str) -> io::Result<()> {
        disk::removed(fs::remove_file(self.directory.join(USERS).join(container)))
    }

    /// Returns what the project has at a path, for comparison with another checkout.
    pub(super) fn version(&self, path: &Path) -> Option<Fingerprint> {
        self.record.originals.get(&key(path)).map(|original| original.version)
    }

    /// Records that a file of the project now is that of another checkout, with the time at which that was unpacked.
    pub(super) fn take_stamp(&mut self, path: &Path, from: &Self) {
        if let Some((own, other)) = self.record.originals.get_mut(&key(path)).zip(from.record.originals.get(&key(path)))
        {
            own.stamp = other.stamp;
        }
    }

    /// Whether a container has created or changed this file. Directories and the files of processes hold no data.
    pub(super) fn is_written(&self, path: &Path, found: &Metadata) -> bool {
        let is_original = match self.record.originals.get(&key(path)) {
            Some(original) => original.stamp == stamp(found),
            None => found.len() == 0 && self.record.mount_points.contains(path),
        };
        !found.is_dir() && !kinds::is_of_a_process(path, found) && !is_original
    }

    /// Whether a file that it shares with another checkout has been written into since, through either of them.
    pub(super) fn is_rewritten(&self, path: &Path, found: &Metadata) -> bool {
        !found.is_dir() && self.record.shared.get(&identity(path, found)).is_some_and(|then| *then != stamp(found))
    }

    /// Whether it has a file that would keep a second process from starting.
    pub(super) fn has_process_files(&self) -> bool {
        self.tree.list().is_ok_and(|listing| listing.iter().any(|(path, found)| kinds::is_of_a_process(path, found)))
    }

    /// Whether containers have created, changed or deleted any file.
    pub(super) fn has_writes(&self, listing: &Listing) -> bool {
        let remaining = listing.keys().filter(|path| self.version(path).is_some()).count();
        remaining < self.record.originals.len() || listing.iter().any(|(path, found)| self.is_written(path, found))
    }
}
