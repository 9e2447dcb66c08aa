//! The files of blobs: `sha256/HEX` for complete ones, and `partial/HEX` during a transfer. All calls block.

use std::{
    collections::BTreeSet,
    fmt,
    fs::{self, File},
    io::{self, Seek as _, Write},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};
use rustix::io::Errno;

use super::error::BlobError;
use crate::state::Digest;

const COMPLETE: &str = "sha256";
const PARTIAL: &str = "partial";
/// Bytes after which a transfer is synced. A sync of the Raft log may have to wait for all unwritten data of the disk.
const SYNC_AFTER: u64 = 8 << 20;

/// A directory of blobs. It is created with the first one.
#[derive(Debug)]
pub(super) struct BlobDirectory {
    pub(super) root: PathBuf,
    /// Bytes of the disk that stay free.
    pub(super) reserve: u64,
}

/// What has been hashed of a blob's files. It only saves work: each use compares it with the files.
#[derive(Debug, Default)]
pub(super) struct Hashed {
    partial: Option<Box<BlobHasher>>,
    complete: Option<(Fingerprint, Instant)>,
}

/// A part of a blob.
#[derive(Debug)]
pub(super) struct BlobChunk {
    /// Size of the whole blob.
    pub(super) size: u64,
    pub(super) offset: u64,
    pub(super) data: Vec<u8>,
}

/// Inode, size and change time of a file.
type Fingerprint = (u64, u64, i64, i64);

struct BlobHasher {
    context: Context,
    length: u64,
}

impl BlobDirectory {
    fn path(&self, kind: &str, digest: &Digest) -> PathBuf {
        self.root.join(kind).join(digest.hex())
    }

    /// Returns all blobs, complete or not.
    pub(super) fn list(&self) -> io::Result<BTreeSet<Digest>> {
        let mut digests = BTreeSet::new();
        for kind in [COMPLETE, PARTIAL] {
            for entry in if_found(fs::read_dir(self.root.join(kind)))?.into_iter().flatten() {
                digests.extend(Digest::from_hex(&entry?.file_name().to_string_lossy()).ok());
            }
        }
        Ok(digests)
    }

    /// Returns the size of a complete blob, without verifying it.
    pub(super) fn size(&self, digest: &Digest) -> io::Result<Option<u64>> {
        length(&self.path(COMPLETE, digest))
    }

    /// Returns the offset at which a transfer resumes.
    pub(super) fn received(&self, digest: &Digest) -> io::Result<u64> {
        Ok(length(&self.path(PARTIAL, digest))?.unwrap_or(0))
    }

    /// Opens a complete blob. Verifies it if it has changed or was not verified within `max_age`, and deletes it if it
    /// is damaged.
    pub(super) fn open(&self, digest: &Digest, hashed: &mut Hashed, max_age: Duration) -> io::Result<Option<File>> {
        let path = self.path(COMPLETE, digest);
        let Some(mut file) = if_found(File::open(&path))? else { return Ok(None) };
        let found = fingerprint(&file)?;
        if hashed.complete.is_some_and(|(known, at)| known == found && at.elapsed() < max_age) {
            return Ok(Some(file));
        }
        let is_intact = match BlobHasher::of(&file) {
            Ok(hasher) => hasher.matches(digest),
            // A bad sector, or a wrong checksum in the file system.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => false,
            Err(error) => return Err(error),
        };
        if !is_intact {
            tracing::warn!(%digest, "blob is damaged; deleting this copy");
            return fs::remove_file(path).map(|()| None);
        }
        hashed.complete = Some((found, Instant::now()));
        file.rewind()?;
        Ok(Some(file))
    }

    /// Appends the part of a chunk that is new, so that concurrent transfers of a blob need not wait for one another.
    /// Returns whether the blob is complete, verified and durable.
    pub(super) fn append(&self, digest: &Digest, hashed: &mut Hashed, chunk: &BlobChunk) -> Result<bool, BlobError> {
        if self.open(digest, hashed, Duration::MAX)?.is_some() {
            return Ok(true);
        }
        let received = self.received(digest)?;
        let known = received.checked_sub(chunk.offset).ok_or_else(|| BlobError::Gap(digest.clone()))?;
        let new = usize::try_from(known).ok().and_then(|known| chunk.data.get(known..)).unwrap_or_default();
        self.create()?;
        self.check_space(chunk.size.saturating_sub(received))?;

        let path = self.path(PARTIAL, digest);
        let mut file = File::options().read(true).append(true).create(true).open(&path)?;
        let mut hasher = match hashed.partial.take() {
            Some(hasher) if hasher.length == received => hasher,
            _ => Box::new(BlobHasher::of(&file)?),
        };
        file.write_all(new)?;
        hasher.write_all(new)?;
        let is_last = hasher.length >= chunk.size;
        if is_last || hasher.length / SYNC_AFTER > received / SYNC_AFTER {
            // After a failed sync, reads may return data that is not on the disk.
            file.sync_data().or_else(|error| fs::remove_file(&path).and(Err(error)))?;
        }
        if !is_last {
            hashed.partial = Some(hasher);
            return Ok(false);
        }
        if !hasher.matches(digest) {
            fs::remove_file(path)?;
            return Err(BlobError::Mismatch(digest.clone()));
        }
        fs::rename(path, self.path(COMPLETE, digest))?;
        File::open(self.root.join(COMPLETE))?.sync_all()?;
        hashed.complete = Some((fingerprint(&file)?, Instant::now()));
        Ok(true)
    }

    /// Deletes a blob, complete or not.
    pub(super) fn remove(&self, digest: &Digest) -> io::Result<()> {
        [COMPLETE, PARTIAL].iter().try_for_each(|kind| if_found(fs::remove_file(self.path(kind, digest))).map(drop))
    }

    fn create(&self) -> io::Result<()> {
        for directory in [self.root.clone(), self.root.join(COMPLETE), self.root.join(PARTIAL)] {
            if !fs::exists(&directory)? {
                warren_durable::private_directory(&directory)?;
                File::open(directory.join(".."))?.sync_all()?;
            }
        }
        Ok(())
    }

    /// Checks that the rest of a blob fits. Each chunk does so, because others write to the disk too.
    fn check_space(&self, needed: u64) -> Result<(), BlobError> {
        let disk = rustix::fs::statvfs(&self.root).map_err(io::Error::from)?;
        let (free, reserve) = (disk.f_bavail.saturating_mul(disk.f_frsize), self.reserve);
        if free < needed.saturating_add(reserve) {
            return Err(BlobError::NoSpace { needed, free, reserve });
        }
        Ok(())
    }
}

impl BlobHasher {
    fn of(file: &File) -> io::Result<Self> {
        let mut hasher = Self { context: Context::new(&SHA256), length: 0 };
        io::copy(&mut io::BufReader::with_capacity(64 << 10, file), &mut hasher)?;
        Ok(hasher)
    }

    fn matches(self, digest: &Digest) -> bool {
        HEXLOWER.encode(self.context.finish().as_ref()) == digest.hex()
    }
}

impl Write for BlobHasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.context.update(bytes);
        self.length += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for BlobHasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BlobHasher").field("length", &self.length).finish_non_exhaustive()
    }
}

fn fingerprint(file: &File) -> io::Result<Fingerprint> {
    file.metadata().map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()))
}

fn length(path: &Path) -> io::Result<Option<u64>> {
    if_found(fs::metadata(path).map(|metadata| metadata.len()))
}

fn if_found<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}
