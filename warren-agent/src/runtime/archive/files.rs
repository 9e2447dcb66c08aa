//! Random access to the files in a tar archive. One that is compressed or comes from a pipe can only be read in order,
//! so its files are copied to a temporary file first.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, BufReader, Read, Seek as _},
    os::{
        fd::AsFd as _,
        unix::fs::{FileExt as _, FileTypeExt as _},
    },
    path::{Component, Path, PathBuf},
    sync::Arc,
};

use crate::{
    disk,
    runtime::{Error, manifest::MAX_DOCUMENT},
};

/// Maximum number of files, which is more than a thousand images have.
const MAX_FILES: usize = 100_000;

/// A reader of one file of an archive.
#[derive(Clone)]
pub(super) enum Member {
    Stored { file: Arc<File>, offset: u64, size: u64 },
    Generated(io::Cursor<Vec<u8>>),
}

/// The files of an archive, by their paths.
pub(super) struct Archive {
    name: String,
    members: HashMap<PathBuf, Member>,
    /// Docker stores a layer once, and links to it wherever else it occurs.
    links: HashMap<PathBuf, PathBuf>,
}

impl Member {
    /// Returns its size in bytes, if nothing has been read.
    pub(super) fn size(&self) -> u64 {
        match self {
            Self::Stored { size, .. } => *size,
            Self::Generated(bytes) => bytes.get_ref().len() as u64,
        }
    }
}

impl Read for Member {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Stored { file, offset, size } => {
                let most = buffer.len().min(usize::try_from(*size).unwrap_or(usize::MAX));
                let read = file.read_at(&mut buffer[..most], *offset)?;
                if read == 0 && most > 0 {
                    return Err(io::Error::other("the archive is truncated"));
                }
                (*offset, *size) = (*offset + read as u64, *size - read as u64);
                Ok(read)
            }
            Self::Generated(bytes) => bytes.read(buffer),
        }
    }
}

impl Archive {
    /// Opens a file, or standard input for `-`.
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let (name, opened) = if path.as_os_str() == "-" {
            ("standard input".to_owned(), io::stdin().as_fd().try_clone_to_owned().map(File::from))
        } else {
            (path.display().to_string(), File::open(path))
        };
        let mut archive = Self { name, members: HashMap::new(), links: HashMap::new() };
        let failed = |source| Error::Io { action: "reading", path: path.to_owned(), source };
        let file = Arc::new(opened.map_err(failed)?);
        let kind = file.metadata().map_err(failed)?.file_type();
        if !(kind.is_file() || kind.is_fifo() || kind.is_socket()) {
            return Err(archive.bad("it is not a regular file or a pipe"));
        }
        let mut magic = Vec::new();
        (&*file).take(4).read_to_end(&mut magic).map_err(failed)?;
        let stream = BufReader::new(magic.as_slice().chain(&*file));
        let unsupported = |tool| format!("it is compressed with {tool}: use `{tool} -dc FILE | warren image import -`");
        match magic.as_slice() {
            [] => return Err(archive.bad("it is empty")),
            [0x1f, 0x8b, ..] => archive.spool(flate2::bufread::MultiGzDecoder::new(stream))?,
            [0x28, 0xb5, 0x2f, 0xfd] => archive.spool(zstd::Decoder::with_buffer(stream).map_err(failed)?)?,
            [0xfd, b'7', b'z', b'X'] => return Err(archive.bad(unsupported("xz"))),
            [b'B', b'Z', b'h', _] => return Err(archive.bad(unsupported("bzip2"))),
            _ if !kind.is_file() => archive.spool(stream)?,
            _ => {
                (&*file).rewind().map_err(failed)?;
                let mut tar = tar::Archive::new(&*file);
                archive.list(tar.entries_with_seek(), &file, |entry| Ok(entry.raw_file_position()))?;
            }
        }
        Ok(archive)
    }

    fn spool(&mut self, stream: impl Read) -> Result<(), Error> {
        /// Most that is read after the archive's end, so that the writer of a pipe can finish its padding.
        const MAX_PADDING: u64 = 1 << 20;
        // Not /tmp, which is often in memory.
        let directory = PathBuf::from(std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into()));
        let failed = |source| Error::Io { action: "extracting the archive to", path: directory.clone(), source };
        let file = Arc::new(tempfile::tempfile_in(&directory).map_err(failed)?);
        let mut tar = tar::Archive::new(stream);
        self.list(tar.entries(), &file, |entry| {
            if disk::is_tight(&directory, entry.size()) {
                return Err(Error::NoRoom(format!("{} is too full to extract it: set TMPDIR", directory.display())));
            }
            let offset = (&*file).stream_position().map_err(failed)?;
            io::copy(entry, &mut &*file).map_err(failed)?;
            Ok(offset)
        })?;
        io::copy(&mut tar.into_inner().take(MAX_PADDING), &mut io::sink()).map_err(|error| self.bad(error))?;
        Ok(())
    }

    /// Adds the entries of a tar archive. `locate` returns the offset of an entry's content in `file`.
    fn list<'a, R: Read>(
        &mut self,
        entries: io::Result<tar::Entries<'a, R>>,
        file: &Arc<File>,
        locate: impl Fn(&mut tar::Entry<'a, R>) -> Result<u64, Error>,
    ) -> Result<(), Error> {
        let name = self.name.clone();
        // The library's message would quote the file's bytes.
        let invalid = |_: io::Error| Error::bad_image(&name, "it is not a tar archive, or is truncated");
        for (count, entry) in entries.map_err(invalid)?.enumerate() {
            if count == MAX_FILES {
                return Err(self.bad(format!("it has more than {MAX_FILES} files")));
            }
            let mut entry = entry.map_err(invalid)?;
            let path = normalized(&entry.path().map_err(invalid)?);
            let kind = entry.header().entry_type();
            if kind.is_file() {
                let member = Member::Stored { file: Arc::clone(file), size: entry.size(), offset: locate(&mut entry)? };
                self.members.insert(path, member);
            } else if let Some(target) = entry.link_name().map_err(invalid)? {
                let target = if kind.is_symlink() { path.with_file_name(&*target) } else { target.into_owned() };
                self.links.insert(path, normalized(&target));
            }
        }
        Ok(())
    }

    /// Returns what messages call the archive.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn bad(&self, why: impl ToString) -> Error {
        Error::bad_image(&self.name, why)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.member(name).is_ok()
    }

    pub(super) fn member(&self, name: &str) -> Result<Member, Error> {
        let path = normalized(Path::new(name));
        let member = self.members.get(&path).or_else(|| self.members.get(self.links.get(&path)?));
        member.cloned().ok_or_else(|| self.bad(format!("{name} is missing")))
    }

    pub(super) fn insert(&mut self, name: &str, member: Member) {
        self.members.insert(name.into(), member);
    }

    /// Reads a manifest, index or configuration.
    pub(super) fn read(&self, name: &str) -> Result<Vec<u8>, Error> {
        let mut member = self.member(name)?;
        if member.size() > MAX_DOCUMENT {
            return Err(self.bad(format!("{name} is too large")));
        }
        let mut bytes = Vec::new();
        member.read_to_end(&mut bytes).map_err(|error| self.bad(error))?;
        Ok(bytes)
    }
}

/// Resolves `.` and `..` in a path, relative to the archive's root.
fn normalized(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => normal.push(name),
            Component::ParentDir => drop(normal.pop()),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    normal
}
