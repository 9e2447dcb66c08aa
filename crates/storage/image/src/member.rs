//! Content that can be read several times, also concurrently.

use std::{
    fs::File,
    io::{self, Read},
    os::unix::fs::FileExt as _,
    sync::Arc,
};

/// A reader of one file of an archive. Each clone has its own position.
#[derive(Clone, Debug)]
pub struct Member {
    storage: Storage,
    offset: u64,
    size: u64,
}

#[derive(Clone, Debug)]
enum Storage {
    File(Arc<File>),
    Memory(Arc<[u8]>),
}

impl Member {
    /// Returns a reader of a whole file, wherever the file's position is.
    ///
    /// # Errors
    ///
    /// If its size cannot be determined.
    pub fn of_file(file: File) -> io::Result<Self> {
        let size = file.metadata()?.len();
        Ok(Self::stored(Arc::new(file), 0, size))
    }

    pub(crate) fn stored(file: Arc<File>, offset: u64, size: u64) -> Self {
        Self { storage: Storage::File(file), offset, size }
    }

    /// Returns the number of bytes that are left to read.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns a reader of what follows the next `bytes` bytes.
    #[must_use]
    pub fn after(&self, bytes: u64) -> Self {
        let bytes = bytes.min(self.size);
        Self { storage: self.storage.clone(), offset: self.offset + bytes, size: self.size - bytes }
    }

    /// Whether it is an uncompressed tar archive.
    #[must_use]
    pub fn is_tar(&self) -> bool {
        let mut header = tar::Header::new_old();
        self.clone().read_exact(header.as_mut_bytes()).is_ok()
            && (header.as_ustar().is_some() || header.as_gnu().is_some())
    }
}

impl From<Vec<u8>> for Member {
    fn from(bytes: Vec<u8>) -> Self {
        Self { size: bytes.len() as u64, offset: 0, storage: Storage::Memory(bytes.into()) }
    }
}

impl Read for Member {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let most = buffer.len().min(usize::try_from(self.size).unwrap_or(usize::MAX));
        let read = match &self.storage {
            Storage::File(file) => file.read_at(&mut buffer[..most], self.offset)?,
            Storage::Memory(bytes) => (&bytes[self.offset as usize..]).read(buffer)?,
        };
        if read == 0 && most > 0 {
            return Err(io::Error::other("the archive is truncated"));
        }
        (self.offset, self.size) = (self.offset + read as u64, self.size - read as u64);
        Ok(read)
    }
}
